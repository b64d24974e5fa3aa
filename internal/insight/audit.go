package insight

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
)

// AuditEntries converts a process's audit entries for the API.
func AuditEntries(entries []audit.Entry) []*activityv1.AuditEntry {
	out := make([]*activityv1.AuditEntry, len(entries))
	for i, e := range entries {
		out[i] = &activityv1.AuditEntry{
			Time: timestamppb.New(e.Time), Actor: &e.Actor, Peer: &e.Peer, Action: &e.Action, Object: &e.Object,
			Result: new(string(e.Result)), Detail: &e.Detail,
		}
	}
	return out
}

package doctor

import (
	"strings"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// fieldPresence describes whether an agent reports a status field.
type fieldPresence uint8

const (
	noField   fieldPresence = iota // the fact does not come from the status
	present                        // reported
	explained                      // absent for a known reason
	absent                         // absent without a reason
)

// peersField is the status field in which an agent reports its contact with other tablets.
const peersField = "peers"

// statusPath maps the name of an analysis fact to its status field. All contact facts map to
// peersField.
func statusPath(fact string) string {
	if _, name, ok := strings.Cut(fact, "'s "); ok {
		fact = name
	}
	if strings.HasSuffix(fact, " contact") {
		return peersField
	}
	return fact
}

// notApplicable reports whether a field does not apply to a tablet in its reported role, so that
// its absence is expected.
func notApplicable(s *tabletv1.FullStatus, path string) bool {
	replication := s.GetReplication()
	replicates := replication == nil || replication.Configured == nil || replication.GetConfigured()
	isPrimary := s.OwnType == nil || s.GetOwnType() == topov1.TabletType_TABLET_TYPE_PRIMARY
	switch path {
	case "server.commit_blocked_for", "lease.term", "lease.left", "lease.leadership_left":
		return !isPrimary
	case "lease.confirmations", "lease.granted_term", "lease.granted_left", "lease.revoked_term", "lease.lapsed_at",
		"lease.lapse_reason", "host.paused_until", "redo.oldest_at":
		return true // unset on a healthy tablet
	}
	return !replicates && (strings.HasPrefix(path, "replication.") || strings.HasPrefix(path, "lag."))
}

// presenceOf looks up a status field by its dotted proto path, such as server.disk_read_only.
func presenceOf(s *tabletv1.FullStatus, path string) fieldPresence {
	m := s.ProtoReflect()
	names := strings.Split(path, ".")
	for i, name := range names {
		f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
		last := i == len(names)-1
		if f == nil || f.IsMap() {
			return noField
		}
		isSection := f.Message() != nil && f.Message().ParentFile() == m.Descriptor().ParentFile()
		switch {
		case !last && f.Message() == nil:
			return noField
		case last && isSection && name != peersField:
			return noField // facts "host" and "lease" mean topology records
		case m.Has(f) && last:
			return present
		case m.Has(f):
			m = m.Get(f).Message()
			continue
		}
		// Most fields come from the server, so no agent can report them while it does not respond.
		_, silent := s.GetUnknowns()["server"]
		if server := s.GetServer(); server != nil && server.Responding != nil {
			silent = !server.GetResponding()
		}
		if silent || notApplicable(s, path) {
			return explained
		}
		// A reason given for a message applies to all of its fields.
		for n := len(names); n > 0; n-- {
			if _, ok := s.GetUnknowns()[strings.Join(names[:n], ".")]; ok {
				return explained
			}
		}
		return absent
	}
	return noField
}

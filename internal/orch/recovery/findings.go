package recovery

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// Observer identifies the control node that has read a Shard.
type Observer struct {
	// Name is the node's name. Release is the version of its binary.
	Name, Release string
	// Now is when it read the statuses.
	Now time.Time
}

// Findings analyzes the shard and returns the findings for one tablet.
func (o Observer) Findings(s Shard, alias string) []analysis.Finding {
	in := evidence.Input{
		Observer: o.Name, Release: o.Release, Keyspace: s.Keyspace, Shard: s.Record, RecordsAt: o.Now,
		Reports: map[string]evidence.Observation{},
	}
	for name, t := range s.Tablets {
		in.Tablets = append(in.Tablets, t.Record)
		in.Reports[name] = evidence.Observation{
			Record: t.Record, Status: t.Status, ReceivedAt: o.Now, Unreachable: t.Unreachable,
			Rejected: t.Rejected, Since: o.Now,
			TriedAt: o.Now,
		}
	}
	all := analysis.Analyze(evidence.Build(in, o.Now))
	return slices.DeleteFunc(all, func(f analysis.Finding) bool { return f.Tablet != alias })
}

// StuckReason returns why a cloned tablet will never replicate from the primary. It returns "" if
// it still might or if that is unknown.
func (o Observer) StuckReason(s Shard, alias string) string {
	t, ok := s.Tablets[alias]
	switch {
	case !ok:
		return "the tablet is no longer in the shard"
	case s.Record.GetPrimary() == alias:
		return "the tablet is now the primary"
	}
	// Analyze it as a replica, because the replication rules ignore RESTORE tablets.
	t.Record = proto.CloneOf(t.Record)
	t.Record.Type = topov1.TabletType_TABLET_TYPE_REPLICA.Enum()
	s.Tablets = maps.Clone(s.Tablets)
	s.Tablets[alias] = t
	for _, f := range o.Findings(s, alias) {
		switch f.Code {
		case analysis.ErrantTransactions, analysis.ReplicaDiverged, analysis.ReplicaNeedsClone, analysis.ReplicaFailing,
			analysis.ReplicaDataDamaged:
			if f.Status != analysis.Unknown {
				return fmt.Sprintf("the cloned tablet cannot replicate from the primary (%s: %s); if the "+
					"orchestrator does not reclone it, run \"pelorus tablet clone %s\"", f.Code, f.Description, alias)
			}
		}
	}
	return ""
}

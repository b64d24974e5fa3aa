package recovery

import (
	"slices"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// maskedErrant returns an errant GTID of a MariaDB replica that its position no longer shows,
// because the replica has continued to replicate. Such a replica also lacks the primary's
// transaction with the same sequence number. The result is "" if there is none or it cannot be
// determined.
//
// gtid_binlog_state holds the last GTID from each server. A GTID that originated on the replica is
// legitimate only if it belongs to an earlier term. A server that has the current term's first
// transaction has all of those, so only such servers are used for comparison.
func (s Shard) maskedErrant(alias string, others []string) string {
	t := s.Tablets[alias]
	sv := t.Status.GetServer()
	if t.gtidFlavor() != gtid.MariaDB || sv.GetServerId() == 0 {
		return ""
	}
	state, ok := binlogState(sv)
	if !ok {
		return ""
	}
	for _, mine := range state {
		// Only the replica's own server ID marks a transaction that was written on it.
		if mine.Server != sv.GetServerId() {
			continue
		}
		for _, other := range others {
			if other != alias && s.lacks(s.Tablets[other], mine) {
				return mine.String()
			}
		}
	}
	return ""
}

// lacks reports whether t has reached the current term and is certain not to have the given earlier
// transaction.
func (s Shard) lacks(t Tablet, old gtid.Triple) bool {
	return s.reachedCurrentTerm(t) == fact.True && t.lacksGTID(old)
}

// lacksGTID reports whether a GTID is in neither the position nor the binlog state of a MariaDB
// server. It returns false if the state was not reported.
func (t Tablet) lacksGTID(old gtid.Triple) bool {
	listed, ok := binlogState(t.Status.GetServer())
	if !ok {
		return false
	}
	position, _ := t.Executed().Domains()
	return !slices.ContainsFunc(append(listed, position...), func(l gtid.Triple) bool {
		return l.Domain == old.Domain && l.Server == old.Server && l.Seq >= old.Seq
	})
}

// reachedCurrentTerm reports whether t has the first transaction of the current term, and therefore
// all earlier ones.
func (s Shard) reachedCurrentTerm(t Tablet) fact.Truth {
	if t.Status == nil {
		return fact.Unknown
	}
	return is(t.Status.PrimaryTerm, func(term uint64) bool { return term >= s.Record.GetTerm() })
}

// binlogState parses a server's gtid_binlog_state. It returns false if the state is unknown.
func binlogState(sv *tabletv1.ServerStatus) ([]gtid.Triple, bool) {
	if sv == nil || sv.BinlogState == nil {
		return nil, false
	}
	list, err := gtid.ParseTriples(sv.GetBinlogState())
	return list, err == nil
}

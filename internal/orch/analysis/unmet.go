package analysis

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// require returns holds. If it is the first false requirement of a precondition, the formatted text
// becomes the finding's reason. Use it only for operands of a conjunction. Avoid values that change
// with every report, because each new reason is logged and sent to hooks.
func (s *analyzer) require(holds fact.Truth, format string, args ...any) fact.Truth {
	if s.trace != nil && s.trace.unmet == "" && holds.IsFalse() {
		s.trace.unmet = fmt.Sprintf(format, args...)
	}
	return holds
}

// shown returns the value of a fact for use in a reason.
func shown[T any](f fact.Fact[T]) any {
	if v, known := f.Get(); known {
		return v
	}
	return "unknown"
}

func shownType[T fmt.Stringer](f fact.Fact[T]) string {
	return strings.ToLower(strings.TrimPrefix(fmt.Sprint(shown(f)), "TABLET_TYPE_"))
}

// requireOfReplicas is require for a condition on the replicas. It appends the state of each.
func (s *analyzer) requireOfReplicas(holds fact.Truth, problem string, state func(*evidence.Tablet) string) fact.Truth {
	if !holds.IsFalse() {
		return holds
	}
	var states []string
	for _, t := range s.snapshot.Tablets {
		switch {
		case t == s.primary:
		case fact.Holds(t.Status.Server.Responding).IsFalse():
			states = append(states, t.Alias+": server down")
		default:
			states = append(states, fmt.Sprintf("%s: %s, %s", t.Alias, shownType(t.Type), state(t)))
		}
	}
	if len(states) == 0 {
		return s.require(holds, "the shard has no replicas")
	}
	return s.require(holds, "%s (%s)", problem, strings.Join(states, "; "))
}

func (s *analyzer) receiverState(t *evidence.Tablet) string {
	switch {
	case t.ReplicatesFrom(s.primary).IsFalse():
		return "its source is not the primary"
	case t.LostSource().IsTrue():
		return "connection lost"
	}
	return fmt.Sprint("Replica_IO_Running=", shown(t.Status.Replication.Receiver))
}

func diskState(t *evidence.Tablet) string {
	sv := t.Status.Server
	switch {
	case fact.Holds(sv.DiskReadOnly).IsTrue():
		return "disk read-only"
	case fact.AtMost(sv.DiskFreeBytes, MinCandidateFreeBytes-1).IsTrue():
		return fmt.Sprintf("less than %d MiB free", MinCandidateFreeBytes>>20)
	case fact.Above(sv.DiskBlockedFor, MaxHealthyCommitTime).IsTrue():
		return "disk writes blocked"
	}
	return "no disk problem reported"
}

func (s *analyzer) requireWitnesses(holds fact.Truth) fact.Truth {
	return s.requireOfReplicas(holds, "too few replicas confirm the failure", s.receiverState)
}

func (s *analyzer) requireDisk(holds fact.Truth) fact.Truth {
	return s.requireOfReplicas(holds, "no promotable replica has a healthy disk", diskState)
}

func (s *analyzer) requireTerm(holds fact.Truth, t *evidence.Tablet) fact.Truth {
	return s.require(holds, "the agent of %s is in term %v, but the shard is in term %v",
		t.Alias, shown(t.Status.Term), shown(s.snapshot.Term))
}

func (s *analyzer) requireLeaseExpired() fact.Truth {
	return s.require(s.primaryHoldsLease().Not(), "%s still holds the primary lease", s.primary.Alias)
}

func (s *analyzer) requireSemiSync() fact.Truth {
	return s.require(s.semiSync(), "the shard does not use semi-sync, so a failover could lose commits")
}

package recovery

import (
	"cmp"
	"fmt"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// NewRestore returns the record for a tablet that leaves service for a clone and gets the type
// previous back afterward. A failover no longer waits for that tablet, so the record bounds what
// the tablet has acknowledged. The bound is absent if the primary did not report its position.
func NewRestore(s Shard, previous topov1.TabletType) *topov1.Restore {
	r := &topov1.Restore{PreviousType: &previous}
	position := s.Tablets[s.Record.GetPrimary()].Executed()
	// A tablet that sent no ACKs needs no bound.
	if position.Known() && durability.Acknowledges(&topov1.Tablet{Type: &previous}) {
		r.Term, r.Position = new(s.Record.GetTerm()), new(position.String())
	}
	return r
}

// checkRestorePositions verifies that best has every commit of the current term that a tablet may
// have acknowledged before it left service for a clone. The promotion position covers earlier
// terms.
func (c *selection) checkRestorePositions(best string, force bool) error {
	s := c.shard
	if !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		return nil
	}
	for _, alias := range s.aliases() {
		t := s.Tablets[alias]
		restore := t.Record.GetRestore()
		// A record of an earlier term is covered by the promotion position.
		if restore == nil || !durability.Restoring(t.Record) || restore.GetTerm() != s.Record.GetTerm() {
			continue
		}
		required := t.position(restore.Position)
		if !required.Known() || c.contains(best, required) {
			continue
		}
		problem := fmt.Sprintf("%s lacks transactions that %s may have acknowledged before its clone began: has %s, "+
			"needs %s", best, alias, cmp.Or(c.all[best].String(), "nothing"), required)
		if !force {
			return errcode.New(errcode.RefusedByState,
				problem+". Bring back "+s.Record.GetPrimary()+", or accept the data loss with --force")
		}
		c.notes = append(c.notes, "forced although "+problem)
	}
	return nil
}

// starved reports whether the primary is known to complete no commit for lack of a semi-sync ACK.
func (s Shard) starved() bool {
	status := s.Tablets[s.Record.GetPrimary()].Status
	ss := status.GetSemiSync()
	// An unreported number of replicas is not zero.
	lacksReplicas := ss.GetSourceEnabled() && ss.Clients != nil && ss.GetClients() < durability.Acks
	return status.GetWritesSuspended() || ss.GetWaitingForAck() || lacksReplicas
}

// suspended reports whether the primary has suspended writes in the current term to donate a clone.
func (s Shard) suspended() bool {
	primary := s.Tablets[s.Record.GetPrimary()]
	return primary.Status.GetWritesSuspended() && fact.And(primary.Responding(), s.reachedCurrentTerm(primary)).IsTrue()
}

package recovery

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// The replicas' reported positions cover the transactions acknowledged in the current term, but not
// those that the term started with. The current primary may be the only replica that acknowledged
// those, and the previous primary may no longer have them. MariaDB truncates its last commits when
// it restarts as a replica after a crash, and any server may return with an empty disk.

// checkPromotionPosition verifies that best contains the position that the current primary had when
// it was elected.
func (c *selection) checkPromotionPosition(best string, force bool) error {
	old := c.shard.Record.GetPrimary()
	// The primary's own report is checked first, because the shard record may lack the position.
	required, advice := c.shard.pendingPrimaryPosition(),
		"Wait for "+old+" to apply them (\"pelorus status\" shows what blocks it)"
	if !required.Known() || covers(c.all[best], required) == fact.True {
		required, advice = c.shard.promotionPosition(), "Bring back "+old+" or another tablet that has them"
		if !required.Known() || c.hasPromotionPosition(best, required) {
			return nil
		}
		if required.Flavor() == gtid.MariaDB {
			advice += " (a former primary saves the transactions that crash recovery truncates; see \"pelorus " +
				"tablet errant\")"
		}
	}
	problem := fmt.Sprintf("%s lacks transactions that %s received before it was elected and that may have been "+
		"acknowledged: has %s, needs %s", best, old, cmp.Or(c.all[best].String(), "nothing"), required)
	if !force {
		return errcode.New(errcode.RefusedByState, problem+". "+advice+", or accept the data loss with --force")
	}
	c.notes = append(c.notes, "forced although "+problem)
	return nil
}

// pendingPrimaryPosition returns the received position of a primary that has not yet started its
// term. The result is unknown if it has started or did not report one. The shard record may lack
// this information, for example after a rebuild of the topology.
func (s Shard) pendingPrimaryPosition() gtid.Position {
	primary := s.Tablets[s.Record.GetPrimary()]
	rep := primary.Status.GetReplication()
	if rep == nil || s.reachedCurrentTerm(primary) == fact.True {
		return gtid.Position{}
	}
	return primary.position(rep.Received)
}

// promotionPosition returns the current term's promotion position from the shard record. It is
// unknown if the record has none. It is also unknown without semi-sync, where losing transactions
// that only the primary has is accepted.
func (s Shard) promotionPosition() gtid.Position {
	in := s.Record.GetPromotionPosition()
	// A position that is tagged with another term says nothing about this one.
	if in.GetTerm() != s.Record.GetTerm() || !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		return gtid.Position{}
	}
	for _, alias := range s.aliases() { // the primary may no longer be registered
		if required := s.Tablets[alias].position(in.Position); required.Known() {
			return required
		}
	}
	return gtid.Position{}
}

// hasPromotionPosition reports whether a replica contains the promotion position. A replica that
// has the term's first transaction always qualifies, because an operator may have promoted the
// primary with less.
func (c *selection) hasPromotionPosition(alias string, required gtid.Position) bool {
	t, mine := c.shard.Tablets[alias], c.all[alias]
	// A replica's reported term covers only what it has applied. One that has received all that a
	// server in the current term has also has the term's first transaction.
	references, _ := c.referencePositions(alias)
	if c.shard.reachedCurrentTerm(t) == fact.True || slices.ContainsFunc(references, func(p gtid.Position) bool {
		return mine.Contains(p).IsTrue()
	}) {
		return true
	}
	return c.contains(alias, required)
}

// contains reports whether a replica has received all transactions of a position.
func (c *selection) contains(alias string, required gtid.Position) bool {
	t, mine := c.shard.Tablets[alias], c.all[alias]
	// A MariaDB server may have passed the sequence number with different transactions, such as the
	// last ones of its own term as primary.
	lasts, _ := required.Domains()
	diverged := covers(t.Executed(), required) == fact.True && slices.ContainsFunc(lasts, t.lacksGTID)
	return covers(mine, required) == fact.True && !diverged
}

package recovery

import (
	"fmt"
	"slices"
	"strings"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// InPrimaryCells reports whether a keyspace's primaries belong in a cell. Without primary cells,
// they belong in any.
func InPrimaryCells(keyspace *topov1.Keyspace, cell string) bool {
	cells := keyspace.GetPrimaryCells().GetNames()
	return len(cells) == 0 || slices.Contains(cells, cell)
}

// CanHavePrimaryIn reports whether the records of a shard's tablets allow a primary in one of the
// cells. An empty list allows any cell.
func CanHavePrimaryIn(cells []string, tablets []*topov1.Tablet) bool {
	return len(cells) == 0 || slices.ContainsFunc(tablets, func(t *topov1.Tablet) bool {
		return Promotable(t) && slices.Contains(cells, t.GetCell())
	})
}

// isOutside reports whether a tablet is outside the primary cells.
func (s Shard) isOutside(t Tablet) bool { return !InPrimaryCells(s.Keyspace, t.Record.GetCell()) }

// outsideNotes returns a plan's note about a new primary outside the primary cells, or nil.
func (s Shard) outsideNotes(next string) []string {
	if !s.isOutside(s.Tablets[next]) {
		return nil
	}
	return []string{fmt.Sprintf("%s is outside the primary cells (%s); the orchestrator moves the primary back "+
		"when a replica there is healthy", next, strings.Join(s.Keyspace.GetPrimaryCells().GetNames(), ", "))}
}

// PlanReturn plans the planned reparent that moves a primary back to the primary cells. Unlike
// PlanSwitchover, it fails if no replica there can take over.
func PlanReturn(s Shard) (Plan, error) {
	// The primary cells may have changed since the finding.
	if old, ok := s.Tablets[s.Record.GetPrimary()]; !ok || !s.isOutside(old) {
		return Plan{}, errcode.Refused("the primary of shard %s is not outside the primary cells", s.Path())
	}
	next, err := bestSuccessor(s, false, func(t Tablet) bool {
		return !s.isOutside(t) && !slices.Contains(s.Keyspace.GetVacatingTablets().GetNames(), t.Record.GetAlias())
	})
	if err != nil {
		return Plan{}, err
	}
	return PlanSwitchover(s, next, false)
}

// preferPrimaryCells replaces the choice of next, and of the replica from which it catches up, if
// next is outside the primary cells and a candidate inside can get all of its transactions. The
// choice stands if the alternative could lose a transaction or prolong the outage.
func (c *selection) preferPrimaryCells(next, from string) (string, string) {
	if !c.shard.isOutside(c.shard.Tablets[next]) {
		return next, from
	}
	inside, source, notes := c.alternative(next, from, func(t Tablet) bool {
		return !c.shard.isOutside(t) && t.diskSpace() != diskFull
	})
	if inside == "" {
		return next, from
	}
	// A replica passes on only what it has applied. If the candidate cannot connect to it, every
	// attempt at the failover would fail in the same way.
	if source != "" && (c.shard.Tablets[source].applierStalled() || c.shard.Tablets[inside].cannotReach(source)) {
		return next, from
	}
	c.notes = append(c.notes, notes...)
	return inside, source
}

// cannotReach reports whether the tablet's agent is known to get no response from another tablet's
// server.
func (t Tablet) cannotReach(alias string) bool {
	return slices.ContainsFunc(t.Status.GetPeers().GetList(), func(p *tabletv1.Peer) bool {
		failed := p.GetServer() == tabletv1.Contact_CONTACT_REFUSED || p.GetServer() == tabletv1.Contact_CONTACT_SILENT
		return p.GetAlias() == alias && failed
	})
}

package reconcile

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// The reconciler places a replica of each shard in the spec's primary cells, and stores the list in
// the keyspace record. It is the orchestrator that moves a primary back to those cells.

// isPrimaryCell reads the keyspace record and not the spec. If an operator has changed the record,
// the orchestrator would otherwise undo the reconciler's reparents.
func (k *keyspace) isPrimaryCell(cell string) bool {
	return recovery.InPrimaryCells(k.seen.Record, cell)
}

// primaryCellsFirst returns the cells with the spec's primary cells at the front.
func (p *pass) primaryCellsFirst(cells []string) []string {
	return slices.SortedStableFunc(slices.Values(cells), func(a, b string) int {
		return trueFirst(slices.Contains(p.spec.PrimaryCells, a), slices.Contains(p.spec.PrimaryCells, b))
	})
}

// lacksPrimaryCell reports whether the spec has primary cells, and c counts no tablet in them.
func (p *pass) lacksPrimaryCell(c census) bool {
	hasTablet := func(cell string) bool { return c.byCell[cell] > 0 }
	return len(p.spec.PrimaryCells) > 0 && !slices.ContainsFunc(p.spec.PrimaryCells, hasTablet)
}

// moveToPrimaryCell replaces one of the replicas that c counts with one in a primary cell. It
// reports whether that has a place.
func (s *shard) moveToPrimaryCell(c census) (isPlaced bool) {
	// The fullest cell gives up a replica. The primary moves only if it is the only tablet.
	m := slices.MinFunc(c.kept, func(a, b *member) int {
		return cmp.Or(trueFirst(!a.isPrimary, !b.isPrimary), c.byCell[b.cell()]-c.byCell[a.cell()])
	})
	successor, obstacle := s.addTablet(replica, s.spec.PrimaryCells, ", to replace "+m.name()+" in a primary cell")
	if successor == nil {
		s.note(waiting, s.path, "cannot move a replica to a primary cell: %s", obstacle)
		return false
	}
	m.Replaced = new(true)
	return true
}

// reconcilePrimaryCells stores the spec's primary cells once every shard has a replica in them.
func (k *keyspace) reconcilePrimaryCells() {
	want := k.spec.PrimaryCells
	switch {
	case slices.Equal(k.seen.Record.GetPrimaryCells().GetNames(), want):
		k.finish(taskPrimaryCells)
		return
	case !k.has(taskPrimaryCells):
		k.note(drift, k.name, "its primary cells differ from the spec")
		return
	}
	for _, s := range k.selectShards((*shard).serves) {
		var records []*topov1.Tablet
		for _, t := range s.seen.Tablets {
			records = append(records, t.Record)
		}
		if s.seen.Record.GetTerm() > 0 && !recovery.CanHavePrimaryIn(want, records) {
			k.note(waiting, s.path, "it has no promotable replica in the primary cells yet")
			return
		}
	}
	req := &controlv1.UpdateKeyspaceRequest{Name: &k.name, PrimaryCells: &topov1.NameList{Names: want}}
	k.call(k.name, req, "set the primary cells to [%s]", strings.Join(want, ", "))
}

// publishVacating tells the orchestrator which tablets in the primary cells must not get the
// primary back. It knows nothing about hosts, and the reconciler would move the primary away again.
func (k *keyspace) publishVacating(shards []*shard) {
	var want []string
	for _, s := range shards {
		for _, m := range s.members {
			isInside := slices.Contains(k.seen.Record.GetPrimaryCells().GetNames(), m.cell())
			if isInside && (m.isDrained() || s.whyReplace(m) != "") {
				want = append(want, m.name())
			}
		}
	}
	slices.Sort(want)
	if !slices.Equal(k.seen.Record.GetVacatingTablets().GetNames(), want) {
		req := &controlv1.UpdateKeyspaceRequest{Name: &k.name, VacatingTablets: &topov1.NameList{Names: want}}
		k.call(k.name+"/vacating", req, "set the tablets that must not get a primary back to [%s]",
			strings.Join(want, ", "))
	}
}

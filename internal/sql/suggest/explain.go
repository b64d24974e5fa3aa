package suggest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func (p *problem) percent(calls uint64) string {
	return fmt.Sprintf("%.1f%%", 100*float64(calls)/float64(max(p.calls, 1)))
}

// explain returns the proposal for table i. env has the result of all moves.
func (p *problem) explain(env plan.Env, a assignment, i int) Table {
	t := p.tables[i]
	o := t.options[a[i]]
	out := Table{
		Name: t.def.Name, Placement: o.placement(), Column: o.key(), Vindex: o.target.Vindex.Type, Size: t.size,
		Changes: a[i] != 0,
	}
	switch {
	case out.Changes:
		out.Reasons = slices.Concat(p.whyMoves(a, i), keyNotes(env, t.def))
	case o.cost >= largeCost:
		out.Reasons = p.whyStays(a, i)
	}
	return out
}

func (p *problem) whyMoves(a assignment, i int) (reasons []string) {
	t := p.tables[i]
	o := t.options[a[i]]
	switch {
	case t.isFixed:
		reasons = []string{"You chose this placement."}
	case o.target.Reference:
		reasons = []string{"It is small, rarely written, and used with sharded tables. Each shard gets a copy."}
	case t.large == "":
		reasons = []string{"It is small, but its rows are used together with those of a sharded table.", t.spreads(o)}
	default:
		reasons = []string{t.large, t.spreads(o)}
	}

	unmoved := slices.Clone(a)
	unmoved[i] = 0
	var neighbors, objects []string
	var all, one uint64
	for _, x := range t.terms {
		v := p.judge(x, a)
		isTogether := v.fault == nil && !v.remote && v.reach <= AfterLookup
		for _, j := range x.tables {
			isSharded := p.tables[j].options[a[j]].placement() == Sharded
			if isTogether && isSharded && j != i {
				neighbors = append(neighbors, p.tables[j].def.Name)
			}
		}
		if f := p.judge(x, unmoved).fault; f != nil && v.fault == nil {
			objects = append(objects, f.Object)
		}
		if x.query != nil {
			all += x.query.Calls
			if v.reach <= PinnedShard {
				one += x.query.Calls
			}
		}
	}
	if neighbors != nil {
		reasons = append(reasons, "Its rows are on a shard with the related rows of "+list(neighbors)+".")
	}
	if objects != nil {
		reasons = append(reasons, "The placement suits "+list(objects)+".")
	}
	if all > 0 {
		reasons = append(reasons, fmt.Sprintf("%d of the %s that %s it %s one shard without a global index.", one,
			prose.Count(all, "call"), prose.Pick(all, "uses", "use"), prose.Pick(one, "reaches", "reach")))
	}
	return reasons
}

// spreads says how a sharding key divides the rows.
func (t *table) spreads(o option) string {
	column := o.key()
	key := t.def.PrimaryKey()
	switch {
	case key != nil && len(key.Parts) == 1 && position(*key, column) == 0:
		return column + " is the primary key, so the rows spread evenly."
	case isUnique(t.def, column):
		return column + " is unique, so the rows spread evenly."
	case t.size.Distinct[column] > 0:
		return fmt.Sprintf("Rows with the same %s stay together. The column has about %d values or more.", column,
			t.size.Distinct[column])
	}
	return fmt.Sprintf("Rows with the same %s stay together. The number of its values is unknown.", column)
}

// whyStays says what keeps a table that should move in its place.
func (p *problem) whyStays(a assignment, i int) (reasons []string) {
	t := p.tables[i]
	if t.obstacles != nil {
		return t.obstacles
	}
	if len(t.options) == 1 {
		return []string{"No column has a suitable type and enough different values for a sharding key."}
	}
	var best assignment
	for o := 1; o < len(t.options); o++ {
		if next := p.propagate(a, i, byte(o)); best == nil || p.total(next) < p.total(best) {
			best = next
		}
	}
	for _, x := range p.terms {
		if !p.breaks(x, best) {
			continue
		}
		var reason string
		if x.query != nil {
			reason = fmt.Sprintf("Gateways would refuse %.200s. Fix: change that statement.", x.query.Text)
		} else {
			reason = describe(p.judge(x, best).fault)
		}
		if !slices.Contains(reasons, reason) {
			reasons = append(reasons, reason)
		}
	}
	for j, other := range p.tables {
		if best[j] != a[j] && other.options[best[j]].cost >= faultCost {
			reasons = append(reasons, other.obstacles...)
		}
	}
	if reasons == nil {
		return []string{"The search has ended without a placement for it. Run it again for this table alone."}
	}
	return reasons
}

// list joins a few distinct items, and counts the others.
func list(items []string) string {
	const most = 4
	items = slices.Compact(slices.Sorted(slices.Values(items)))
	if len(items) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:most], ", "), len(items)-most)
	}
	return strings.Join(items, ", ")
}

// keyNotes says how the table's AUTO_INCREMENT column and unique keys will work.
func keyNotes(env plan.Env, def *catalog.Table) (notes []string) {
	t := env.VSchema.Database(env.Database).Table(def.Name)
	if t == nil || t.Err() != nil {
		return nil
	}
	auto := env.AutoColumn(t)
	if auto != "" {
		notes = append(notes, "Gateways fill the AUTO_INCREMENT column "+auto+".")
	}
	indexes := env.GlobalIndexes(t)
	for _, k := range env.GlobalKeys(t) {
		if globalindex.ForKey(indexes, k.Name) != nil {
			notes = append(notes, "Unique key "+k.Name+" gets a global index.")
		} else {
			notes = append(notes, "Each write of unique key "+k.Name+" checks the other shards.")
		}
	}
	return notes
}

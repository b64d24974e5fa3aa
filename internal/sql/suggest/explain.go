package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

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
	case o.penalty > 0:
		out.Reasons = p.whyStays(t)
	}
	for _, s := range t.queries {
		out.Calls += s.Calls
		share := float64(s.Calls) / float64(t.calls)
		out.Before.add(share, s.before.cost)
		out.After.add(share, s.after.cost)
		// A join is never the worse for reading a reference table, which every shard has.
		isConcerned := out.Placement == Sharded || s.written == t
		if out.Changes && isConcerned && s.becomesWorse() {
			out.WorseCalls += s.Calls
		}
	}
	return out
}

// becomesWorse reports whether the proposal makes a statement fail, or need all shards. Other
// costs, such as a counter or an index entry, come with most keys, and more shards divide them.
func (s *statement) becomesWorse() bool {
	if s.before.reach == Refused {
		return false
	}
	return s.after.reach == Refused || s.after.scatters && !s.before.scatters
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
	var neighbors, objects, inert []string
	for _, x := range t.terms {
		v := p.judge(x, a)
		isTogether := v.suitsServers() && !v.remote && v.reach <= AfterLookup
		for _, j := range x.tables {
			isSharded := p.tables[j].options[a[j]].placement() == Sharded
			if isTogether && isSharded && j != i {
				neighbors = append(neighbors, p.tables[j].def.Name)
			}
		}
		if before := p.judge(x, unmoved); !before.suitsServers() && v.suitsServers() {
			objects = append(objects, cmp.Or(before.fault, before.inert).Object)
		}
		if v.inert != nil {
			inert = append(inert, v.inert.Object)
		}
	}
	var one uint64
	for _, s := range t.queries {
		if s.after.reach <= PinnedShard {
			one += s.Calls
		}
	}
	if neighbors != nil {
		reasons = append(reasons, "Its rows are on a shard with the related rows of "+list(neighbors)+".")
	}
	if objects != nil {
		reasons = append(reasons, "The placement suits "+list(objects)+".")
	}
	if inert != nil {
		reasons = append(reasons, "Gateways will run "+list(inert)+", which is slower.")
	}
	if all := t.calls; all > 0 {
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
	case len(o.target.Columns) > 1:
		return column + " are unique together, so the rows spread evenly. None of them has enough values alone."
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
func (p *problem) whyStays(t *table) []string {
	if len(t.options) == 1 {
		return []string{"No column has a suitable type and enough different values for a sharding key."}
	}
	hasKeys := slices.ContainsFunc(t.terms, func(x *term) bool { return x.key != nil })
	if p.forImport && hasKeys {
		return append(t.obstacles,
			"No foreign key may span shards during move-tables. If that is the obstacle, shard the table afterward.")
	}
	return t.obstacles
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

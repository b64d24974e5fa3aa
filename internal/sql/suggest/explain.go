package suggest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func (p *problem) percent(calls uint64) string {
	return fmt.Sprintf("%.1f%%", 100*float64(calls)/float64(max(p.calls, 1)))
}

func (t *table) proposal(o option) Table {
	return Table{Name: t.def.Name, Placement: o.placement, Column: o.column, Vindex: o.vindex, Size: t.size}
}

// explain describes each table's option by what the table would lose with its other options.
func (p *problem) explain(a assignment) (out []Table) {
	for i, t := range p.tables {
		o := t.options[a[i]]
		entry := t.proposal(o)
		entry.Reasons = []string{t.summary(o)}
		if needs := p.requiredBy(a, i); needs != nil {
			entry.Reasons = append(entry.Reasons, "The placement suits "+list(needs)+".")
		}
		var all, one uint64
		for _, x := range t.terms {
			if x.query != nil {
				all += x.query.Calls
				if p.judge(x, a).reach <= PinnedShard {
					one += x.query.Calls
				}
			}
		}
		if all > 0 {
			entry.Reasons = append(entry.Reasons,
				fmt.Sprintf("%d of the %s that %s it %s one shard without a global index.", one,
					prose.Count(all, "call"), prose.Pick(all, "uses", "use"), prose.Pick(one, "reaches", "reach")))
		}
		out = append(out, entry)
	}
	return out
}

func (t *table) summary(o option) string {
	key := t.def.PrimaryKey()
	switch {
	case len(t.options) == 1:
		return "You chose this placement."
	case o.placement != Sharded && len(t.options) == 2:
		return "No column has a suitable type and enough different values for a sharding key."
	case o.placement == Reference:
		return "Every shard has a copy, so foreign keys and joins to it stay on one shard. Writes go to all shards."
	case o.placement == Pinned:
		return "All rows stay on one shard, because each sharding key breaks an object or costs more than it saves."
	case key != nil && len(key.Parts) == 1 && position(*key, o.column) == 0:
		return o.column + " is the primary key, so the rows spread evenly."
	case isUnique(t.def, o.column):
		return o.column + " is unique, so the rows spread evenly."
	case t.size.Distinct[o.column] > 0:
		return fmt.Sprintf("Rows with the same %s stay together. The column has about %d values or more.", o.column,
			t.size.Distinct[o.column])
	}
	return fmt.Sprintf("Rows with the same %s stay together. The number of its values is unknown.", o.column)
}

// requiredBy returns the stored objects that work now, but not if table i alone got another key.
func (p *problem) requiredBy(a assignment, i int) (objects []string) {
	other := slices.Clone(a)
	for _, x := range p.tables[i].terms {
		if x.query != nil || p.judge(x, a).fault != nil {
			continue
		}
		for o, alternative := range p.tables[i].options {
			other[i] = byte(o)
			if alternative.placement != Sharded {
				continue
			}
			if f := p.judge(x, other).fault; f != nil && !slices.Contains(objects, f.Object) {
				objects = append(objects, f.Object)
			}
		}
	}
	return objects
}

// list joins a few items, and counts the others.
func list(items []string) string {
	const most = 4
	if len(items) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:most], ", "), len(items)-most)
	}
	return strings.Join(items, ", ")
}

// obstacles returns the objects that only the better assignment breaks, and the tables that it
// places differently.
func (p *problem) obstacles(chosen, better assignment) (objects []string, tables []Table) {
	for _, x := range p.terms {
		if x.query != nil || p.judge(x, chosen).fault != nil {
			continue
		}
		if f := p.judge(x, better).fault; f != nil && !slices.Contains(objects, describe(f)) {
			objects = append(objects, describe(f))
		}
	}
	for i, t := range p.tables {
		if objects != nil && chosen[i] != better[i] {
			tables = append(tables, t.proposal(t.options[better[i]]))
		}
	}
	return objects, tables
}

// keyNotes says how the table's AUTO_INCREMENT column and unique keys will work.
func keyNotes(env plan.Env, def *catalog.Table) (notes []string) {
	t := env.VSchema.Database(env.Database).Table(def.Name)
	if t == nil || t.Err() != nil {
		return nil
	}
	auto := env.AutoColumn(t)
	if auto != "" {
		notes = append(notes, "Gateways fill the AUTO_INCREMENT column "+auto+", so it needs no auto_increment entry.")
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

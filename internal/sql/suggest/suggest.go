// Package suggest proposes a sharded vschema for the tables of a database.
//
// Each table is sharded by one column, copied to every shard, or pinned to one shard. A local
// search minimizes a sum of costs for the tables' sizes, the observed queries and the stored
// objects. The package has no routing rules of its own: package planner judges each query, and
// package constraint each foreign key, trigger and routine. See docs/guides/vschema-suggest.md.
package suggest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Input is what is known about a database.
type Input struct {
	Catalog *catalog.Database
	Current *vschema.Document // its sequences are kept; may be nil
	Sizes   map[string]Size   // by table
	Queries []Query
	// Fixed has the user's choices by table: a column name, Reference or Pinned.
	Fixed     map[string]string
	NoIndexes bool
}

// Size holds estimates for one table. Zero means empty or unknown.
type Size struct {
	Rows, Bytes int64
	Distinct    map[string]int64 // number of different values, by column
}

// Placements of a table. Reference and Pinned are also values of Input.Fixed.
const (
	Sharded   = "sharded"
	Reference = "reference"
	Pinned    = "pinned"
)

// Result is a vschema with its reasons.
type Result struct {
	VSchema *vschema.Document
	Tables  []Table // largest first
	Indexes []Index
	// Queries lists the statements that use the tables, most calls first. Their Reach assumes that
	// the global indexes have been built.
	Queries []Outcome
	// Skipped counts the calls that mention a table but cannot be planned for any vschema.
	Skipped  uint64
	Warnings []string
	// Obstacles lists the objects that rule out a clearly better vschema, each with its fix.
	// Unobstructed describes that vschema.
	Obstacles    []string
	Unobstructed []Table
}

// Table is the proposal for one table.
type Table struct {
	Name, Placement string
	Column, Vindex  string // if it is sharded
	Size            Size
	Reasons         []string
}

// Outcome says where a statement would run.
type Outcome struct {
	Query
	Reach Reach
}

// Suggest computes a proposal. The result depends only on the input. It fails if the database has
// no tables, or if Fixed names a table or column that does not exist or cannot be used.
func Suggest(in Input) (*Result, error) {
	p, err := newProblem(in)
	if err != nil {
		return nil, err
	}
	out := &Result{Skipped: p.skipped}
	chosen := p.solve(faultCost)
	out.Tables = p.explain(chosen)
	if relaxed := p.solve(relaxedFaultCost); p.total(relaxed, 0) < p.total(chosen, 0)-worthReporting {
		out.Obstacles, out.Unobstructed = p.obstacles(chosen, relaxed)
	}
	d := &design{doc: p.document(chosen, p.everyTable()), source: in.Catalog, tables: p.defs}
	out.Warnings = p.optOut(d)
	if !in.NoIndexes {
		out.Indexes = p.addIndexes(d, chosen)
	}
	env := d.env(p.mode)
	for _, q := range p.queries {
		out.Queries = append(out.Queries, Outcome{q.Query, q.reach(env)})
	}
	for i, t := range p.tables {
		out.Tables[i].Reasons = append(out.Tables[i].Reasons, keyNotes(env, t.def)...)
		out.Warnings = append(out.Warnings, t.warnings(t.options[chosen[i]])...)
	}
	if !slices.ContainsFunc(out.Tables, func(t Table) bool { return t.Placement == Sharded }) {
		out.Warnings = append(out.Warnings, "no table is sharded, so more shards would add no capacity")
	}
	keepSequences(d.doc, in)
	out.VSchema = d.doc
	return out, nil
}

// Hidden reports whether a table belongs to an online schema change and not to the application.
func Hidden(table string) bool { return strings.HasPrefix(table, "_plr_") }

// applicationTables returns the base tables that need a placement, largest first.
func applicationTables(in Input) ([]*catalog.Table, error) {
	current := cmp.Or(in.Current, new(vschema.Document))
	lookups := map[string]bool{}
	for _, v := range current.Vindexes {
		lookups[strings.TrimPrefix(v.Params["table"], in.Catalog.Name+".")] = v.Owner != ""
	}
	var out []*catalog.Table
	for _, t := range in.Catalog.Tables() {
		sequence := t.Sequence || current.Tables[t.Name].Type == vschema.TypeSequence
		auxiliary := sequence || Hidden(t.Name) || lookups[t.Name]
		if t.View == nil && !auxiliary {
			out = append(out, t)
		}
	}
	if out == nil {
		return nil, errors.New("the keyspace has no tables")
	}
	for name := range in.Fixed {
		if !slices.ContainsFunc(out, func(t *catalog.Table) bool { return t.Name == name }) {
			return nil, fmt.Errorf("the keyspace has no table %s", name)
		}
	}
	slices.SortStableFunc(out, func(a, b *catalog.Table) int {
		return cmp.Compare(in.Sizes[b.Name].Rows, in.Sizes[a.Name].Rows)
	})
	return out, nil
}

// keepSequences copies the sequences that tables already use. They stay in their database.
func keepSequences(doc *vschema.Document, in Input) {
	for name, old := range cmp.Or(in.Current, new(vschema.Document)).Tables {
		t, placed := doc.Tables[name]
		if !placed || old.AutoIncrement == nil {
			continue
		}
		t.AutoIncrement = new(*old.AutoIncrement)
		if !strings.Contains(t.AutoIncrement.Sequence, ".") {
			t.AutoIncrement.Sequence = in.Catalog.Name + "." + t.AutoIncrement.Sequence
		}
		doc.Tables[name] = t
	}
}

// optOut adds the shard_local settings for stored code that no placement can satisfy, and returns a
// warning for each object. It never opts out of a foreign key, whose rows would lose their parents.
func (p *problem) optOut(d *design) (warnings []string) {
	before := d.faults()
	left := before
	try := func(list *[]vschema.Feature, f vschema.Feature, store func()) {
		old := *list
		*list = append(slices.Clip(old), f)
		store()
		if now := d.faults(); len(now) < len(left) {
			left = now
			return
		}
		*list = old
		store()
	}
	if len(left) > 0 {
		try(&d.doc.ShardLocal, vschema.Routines, func() {})
	}
	for _, t := range p.tables {
		entry := d.doc.Tables[t.def.Name]
		store := func() { d.doc.Tables[t.def.Name] = entry }
		if len(left) > 0 && len(t.def.Triggers) > 0 {
			try(&entry.ShardLocal, vschema.Triggers, store)
		}
	}
	for _, f := range before {
		effect := "The vschema opts out with shard_local, so the object sees only the rows of one shard."
		if slices.ContainsFunc(left, func(g *constraint.Fault) bool { return g.Object == f.Object }) {
			effect = "The vschema is refused until the object is changed."
		}
		warnings = append(warnings, describe(f)+" "+effect)
	}
	return warnings
}

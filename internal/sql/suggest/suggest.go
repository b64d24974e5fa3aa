// Package suggest proposes which tables of a database to shard, and by which columns.
//
// Large tables are sharded. Small ones stay as they are, unless joins or stored code need them
// beside a sharded one. A local search from the present placement minimizes the statements, commits
// and round trips of the observed calls, with the weights in weights.go. The package has no rules
// of its own for what works: package planner judges each query, package constraint each trigger and
// routine, and package placement each foreign key and move. See docs/guides/vschema-suggest.md.
package suggest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Input is what is known about a database.
type Input struct {
	// Schema must have the catalogs of placement.Related.
	Schema   constraint.Schema
	Database string
	Sizes    map[string]Size // by table
	Queries  []Query

	// A table is large if it has at least MinBytes, or if Tables names it. If both are zero, that
	// follows from its share of the database.
	MinBytes int64
	Tables   []string
	// Fixed has the user's choices by table: column names with commas, Reference or Unsharded.
	Fixed     map[string]string
	NoIndexes bool
	// ForImport asks for the vschema of another keyspace, to which all tables will move at once.
	ForImport bool
}

// Size holds estimates for one table. Zero means empty or unknown.
type Size struct {
	Rows, Bytes int64
	Distinct    map[string]int64 // number of different values, by column
}

// Placements of a table. Reference and Unsharded are also values of Input.Fixed.
const (
	Sharded   = "sharded"
	Reference = "reference"
	Unsharded = "unsharded"
)

// Result is a proposal with its reasons.
type Result struct {
	Tables []Table // largest first
	// Statements must run in order. For an import there are only those that create indexes.
	Statements []Statement
	VSchema    *vschema.Document // only for an import
	// Queries lists the statements that use the tables, most calls first. Their Reach assumes that
	// the global indexes have been built.
	Queries []Outcome
	// Skipped counts the calls that mention a table but cannot be planned for any vschema.
	Skipped  uint64
	Warnings []string
	Shards   int // for which the costs are estimated
}

// Table is the proposal for one table.
type Table struct {
	Name, Placement string
	Column, Vindex  string // if it is sharded; several columns are separated by commas
	Size            Size
	Changes         bool // the table has another placement now
	// Reasons is empty for a table that stays as it is, unless it is large and unsharded.
	Reasons []string

	// Calls counts the observed calls that use the table. WorseCalls counts those that would begin
	// to fail or to need all shards, and is zero unless the table changes.
	Calls, WorseCalls uint64
	Before, After     Cost // the averages of the Calls
}

// Harmful reports whether the table's new placement makes most of its calls worse.
func (t Table) Harmful() bool { return t.WorseCalls > t.Calls/2 }

// Statement is ALTER TABLE ... SHARD BY or CREATE GLOBAL INDEX. A unique key needs no statement,
// because it gets a global index by itself.
type Statement struct {
	SQL     string // without a database
	Table   string
	Index   string // the name of the index that it creates, if any
	Reasons []string
}

// Outcome says where a statement would run, and what a call costs.
type Outcome struct {
	Query
	Reach         Reach
	Before, After Cost // zero where gateways refuse it
}

// Suggest computes a proposal. The result depends only on the input. It fails if the database has
// no tables, or if the input names a table or column that does not exist or cannot be used.
func Suggest(in Input) (*Result, error) {
	p, err := newProblem(in)
	if err != nil {
		return nil, err
	}
	r := p.findRoute()
	after, err := spread(r.after, in.Database)
	if err != nil {
		return nil, err
	}
	d := p.whole(after)
	var indexes []Statement
	if !in.NoIndexes {
		indexes = slices.Concat(p.indexQueries(d, r.reached), p.indexForeignKeys(d))
	}
	out := &Result{Skipped: p.skipped, Shards: p.shards}
	present := p.whole(p.present).env(p.mode)
	env := d.env(p.mode)
	for _, q := range p.queries {
		q.before = p.estimate(q, present)
		q.after = p.estimate(q, env)
		out.Queries = append(out.Queries, Outcome{q.Query, q.after.reach, q.before.cost, q.after.cost})
		if q.after.reach == Refused {
			out.Warnings = append(out.Warnings, fmt.Sprintf("gateways would refuse %.200s", q.Text))
		}
	}
	for i := range p.tables {
		out.Tables = append(out.Tables, p.explain(env, r.reached, i))
		out.Warnings = append(out.Warnings, p.tables[i].warnings(r.reached[i])...)
	}
	if in.ForImport {
		out.VSchema = p.importDocument(r.reached)
	}
	for _, group := range r.order {
		s := Statement{Table: p.tables[group[0]].def.Name}
		var moves []string
		for _, i := range group {
			t := p.tables[i]
			if i != group[0] {
				s.Reasons = append(s.Reasons, t.def.Name+" must move at the same time:")
			}
			s.Reasons = append(s.Reasons, out.Tables[i].Reasons...)
			moves = append(moves, t.shardBy(r.reached[i]))
		}
		s.SQL = "ALTER TABLE " + strings.Join(moves, ", ")
		out.Statements = append(out.Statements, s)
	}
	out.Statements = append(out.Statements, indexes...)
	return out, nil
}

// Hidden reports whether a table belongs to an online schema change and not to the application.
func Hidden(table string) bool { return strings.HasPrefix(table, reserved.HelperTablePrefix) }

// applicationTables returns the base tables that hold the application's rows, largest first.
func applicationTables(in Input, db *catalog.Database, current *vschema.Document) ([]*catalog.Table, error) {
	lookups := map[string]bool{}
	for _, v := range current.Vindexes {
		lookups[strings.TrimPrefix(v.Params["table"], db.Name+".")] = v.Owner != ""
	}
	var out []*catalog.Table
	for _, t := range db.Tables() {
		sequence := t.Sequence || current.Tables[t.Name].Type == vschema.TypeSequence
		auxiliary := sequence || Hidden(t.Name) || lookups[t.Name]
		if t.View == nil && !auxiliary {
			out = append(out, t)
		}
	}
	if out == nil {
		return nil, errors.New("the database has no tables")
	}
	for _, name := range append(slices.Sorted(maps.Keys(in.Fixed)), in.Tables...) {
		if !slices.ContainsFunc(out, func(t *catalog.Table) bool { return t.Name == name }) {
			return nil, fmt.Errorf("the database has no table %s", name)
		}
	}
	slices.SortStableFunc(out, func(a, b *catalog.Table) int {
		return cmp.Compare(in.Sizes[b.Name].Rows, in.Sizes[a.Name].Rows)
	})
	return out, nil
}

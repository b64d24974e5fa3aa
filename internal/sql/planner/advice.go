package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Advice says how a statement could avoid using all shards of a table.
type Advice struct {
	Table  string // keyspace.table
	Column string // on which a lookup vindex would route the statement; "" if there is none
	Text   string
}

// Advise returns advice for the tables that p, the plan of stmt, reads on all shards. It considers
// the conditions "column = value" and "column IN (values)" that are combined with AND.
func Advise(p *plan.Plan, src []byte, stmt parse.Statement) (out []Advice) {
	usesRows := p.Class == plan.Read || p.Class == plan.Write
	// DDL uses all shards by its nature.
	if !usesRows || !p.Scatters() {
		return nil
	}
	bound, err := semantics.Bind(src, stmt, (&builder{env: p.Env}).names())
	if err != nil {
		return nil
	}
	var compared comparisons
	for _, block := range bound.Blocks {
		compared.add(block.Unit, block.Where)
		compared.addJoins(block.Unit, block.From)
	}
	var sharded []*semantics.Source
	for _, s := range bound.Sources {
		if isSharded(s) && len(s.Table.ColumnVindexes) > 0 {
			sharded = append(sharded, s)
		}
	}
	var followers []Advice // for tables that are joined by a vindex column
	for _, s := range sharded {
		advice := Advice{Table: s.Table.String()}
		key := strings.Join(s.Table.ColumnVindexes[0].Columns, ", ")
		restricted := vindexAmong(s, compared.constant)
		column, unique := compared.lookupColumn(s)
		switch {
		case restricted != nil && len(sharded) > 1:
			// Another table is probably the cause.
			continue
		case restricted != nil:
			// The only table has the right condition, so the vindex cannot map its value.
			advice.Text = fmt.Sprintf("The condition on %s does not select shards. Compare the column with a value "+
				"of its own type and collation.", strings.Join(restricted.Columns, ", "))
		case unique:
			advice.Column = column
			advice.Text = fmt.Sprintf("A consistent_lookup_unique vindex on %s.%s would route this "+
				"statement to the shard that has the row. So would a condition on %s.", s.Table.Name, column, key)
		case column != "":
			advice.Column = column
			advice.Text = fmt.Sprintf("A consistent_lookup vindex on %s.%s would route this "+
				"statement, if few rows share a value. So would a condition on %s.", s.Table.Name, column, key)
		default:
			advice.Text = fmt.Sprintf("No condition selects shards of %s. Add %s = ... or an IN list.",
				s.Table.Name, key)
			// Routing the table that it is joined with would route this one too.
			if vindexAmong(s, compared.joined) != nil {
				followers = append(followers, advice)
				continue
			}
		}
		if !slices.Contains(out, advice) { // a table may occur twice
			out = append(out, advice)
		}
	}
	if out == nil && followers != nil { // a condition on any one of them is enough
		return followers[:1]
	}
	return out
}

// comparisons lists the columns that a statement equates with values and with other columns.
type comparisons struct{ constant, joined []*semantics.Column }

// addJoins records the comparisons in the joins of f, which may be nil.
func (c *comparisons) addJoins(u *semantics.Unit, f *semantics.From) {
	if f == nil {
		return
	}
	for _, pair := range f.Using {
		// USING and NATURAL equate columns without an ON clause.
		c.joined = append(c.joined, pair[:]...)
	}
	c.add(u, f.On)
	c.addJoins(u, f.Left)
	c.addJoins(u, f.Right)
}

// add records the comparisons that must all be true for e to be true.
func (c *comparisons) add(u *semantics.Unit, e parse.Expr) {
	switch x := semantics.Unparen(e).(type) {
	case *parse.InExpr:
		listsValues := !x.Not && x.Query == nil && all(x.List, isConstant)
		if column := u.ColumnOf(x.Expr); column != nil && listsValues {
			c.constant = append(c.constant, column)
		}
	case *parse.Binary:
		left, right := u.ColumnOf(x.Left), u.ColumnOf(x.Right)
		switch {
		case x.Op == "AND":
			c.add(u, x.Left)
			c.add(u, x.Right)
		case x.Op != "=":
			// A vindex cannot use a range, and a branch of OR need not be true.
		case left != nil && right != nil:
			c.joined = append(c.joined, left, right)
		case left != nil && isConstant(x.Right):
			c.constant = append(c.constant, left)
		case right != nil && isConstant(x.Left):
			c.constant = append(c.constant, right)
		}
	}
}

func isConstant(e parse.Expr) bool {
	switch semantics.Unparen(e).(type) {
	case *parse.Literal, *parse.Param:
		return true
	}
	return false
}

// vindexAmong returns a vindex of s whose columns are all among columns, or nil.
func vindexAmong(s *semantics.Source, columns []*semantics.Column) *vschema.ColumnVindex {
	for i, cv := range s.Table.ColumnVindexes {
		if all(cv.Columns, func(name string) bool { return slices.Contains(columns, s.Column(name)) }) {
			return &s.Table.ColumnVindexes[i]
		}
	}
	return nil
}

// lookupColumn returns a column of s that is compared with a value. It prefers a unique key, and
// then the first column of any index.
func (c *comparisons) lookupColumn(s *semantics.Source) (name string, unique bool) {
	best := -1
	for _, column := range c.constant {
		if column.Source != s {
			continue
		}
		if rank := indexRank(s.Def, column.Name); rank > best {
			name = column.Name
			best = rank
		}
	}
	return name, best == rankUnique
}

// Results of indexRank. An index suggests that few rows share a value.
const (
	rankUnindexed = iota
	rankIndexed
	rankUnique
)

// indexRank rates a column of t, which may be nil, as the column of a lookup vindex.
func indexRank(t *catalog.Table, column string) int {
	if t == nil {
		return rankUnindexed
	}
	rank := rankUnindexed
	for _, index := range t.Indexes {
		// A later column of an index says nothing about how selective it is alone.
		if len(index.Parts) == 0 || !strings.EqualFold(index.Parts[0].Column, column) {
			continue
		}
		if index.Unique && len(index.Parts) == 1 {
			return rankUnique
		}
		rank = rankIndexed
	}
	return rank
}

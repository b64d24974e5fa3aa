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
	if p.Class != plan.Read && p.Class != plan.Write || !p.Scatters() {
		return nil
	}
	bound, err := semantics.Bind(src, stmt, (&builder{env: p.Env}).names())
	if err != nil {
		return nil
	}
	var c comparisons
	for _, b := range bound.Blocks {
		c.add(b.Unit, b.Where)
		c.addJoins(b.Unit, b.From)
	}
	var sharded []*semantics.Source
	for _, s := range bound.Sources {
		if s.Kind == semantics.Sharded && len(s.Table.ColumnVindexes) > 0 {
			sharded = append(sharded, s)
		}
	}
	var fallback []Advice
	for _, s := range sharded {
		a := Advice{Table: s.Table.String()}
		key := strings.Join(s.Table.ColumnVindexes[0].Columns, ", ")
		routed := c.vindexOn(s, c.constant)
		switch column, unique := c.lookupColumn(s); {
		case routed != nil && len(sharded) > 1:
			continue
		case routed != nil:
			a.Text = fmt.Sprintf("The condition on %s does not select shards. Compare the column with a value "+
				"of its own type and collation.", strings.Join(routed.Columns, ", "))
		case unique:
			a.Column, a.Text = column, fmt.Sprintf("A consistent_lookup_unique vindex on %s.%s would route this "+
				"statement to the shard that has the row. So would a condition on %s.", s.Table.Name, column, key)
		case column != "":
			a.Column, a.Text = column, fmt.Sprintf("A consistent_lookup vindex on %s.%s would route this "+
				"statement, if few rows share a value. So would a condition on %s.", s.Table.Name, column, key)
		default:
			a.Text = fmt.Sprintf("No condition selects shards of %s. Add %s = ... or an IN list.", s.Table.Name, key)
			if c.vindexOn(s, c.joined) != nil { // it follows the table that it is joined with
				fallback = append(fallback, a)
				continue
			}
		}
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	if out == nil && fallback != nil {
		return fallback[:1]
	}
	return out
}

// comparisons lists the columns that a statement equates with values and with other columns.
type comparisons struct{ constant, joined []*semantics.Column }

func (c *comparisons) addJoins(u *semantics.Unit, f *semantics.From) {
	if f == nil {
		return
	}
	for _, pair := range f.Using {
		c.joined = append(c.joined, pair[:]...)
	}
	c.add(u, f.On)
	c.addJoins(u, f.Left)
	c.addJoins(u, f.Right)
}

func (c *comparisons) add(u *semantics.Unit, e parse.Expr) {
	switch x := semantics.Unparen(e).(type) {
	case *parse.InExpr:
		column := u.ColumnOf(x.Expr)
		if column != nil && !x.Not && x.Query == nil && !slices.ContainsFunc(x.List, isNotConstant) {
			c.constant = append(c.constant, column)
		}
	case *parse.Binary:
		left, right := u.ColumnOf(x.Left), u.ColumnOf(x.Right)
		switch {
		case x.Op == "AND":
			c.add(u, x.Left)
			c.add(u, x.Right)
		case x.Op != "=":
		case left != nil && right != nil:
			c.joined = append(c.joined, left, right)
		case left != nil && !isNotConstant(x.Right):
			c.constant = append(c.constant, left)
		case right != nil && !isNotConstant(x.Left):
			c.constant = append(c.constant, right)
		}
	}
}

func isNotConstant(e parse.Expr) bool {
	switch semantics.Unparen(e).(type) {
	case *parse.Literal, *parse.Param:
		return false
	}
	return true
}

// vindexOn returns a vindex of s whose columns are all among columns, or nil.
func (*comparisons) vindexOn(s *semantics.Source, columns []*semantics.Column) *vschema.ColumnVindex {
	for i, cv := range s.Table.ColumnVindexes {
		if !slices.ContainsFunc(cv.Columns, func(name string) bool {
			return !slices.Contains(columns, s.Column(name))
		}) {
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
			name, best = column.Name, rank
		}
	}
	return name, best == 2
}

// indexRank is 2 for a column that is a unique key, 1 for the first column of an index, and else 0.
func indexRank(t *catalog.Table, column string) (rank int) {
	for i := 0; t != nil && i < len(t.Indexes); i++ {
		if index := &t.Indexes[i]; len(index.Parts) > 0 && strings.EqualFold(index.Parts[0].Column, column) {
			rank = 1
			if index.Unique && len(index.Parts) == 1 {
				return 2
			}
		}
	}
	return rank
}

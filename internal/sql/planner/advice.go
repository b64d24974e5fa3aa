package planner

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Advice says how a statement could avoid using all shards of a table.
type Advice struct {
	Table  string // database.table
	Column string // of the global index that would route the statement, separated by commas; may be ""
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
	// The rows of a table with a condition can supply the keys of the tables that it is joined
	// with.
	suppliesKeys := slices.ContainsFunc(sharded, func(s *semantics.Source) bool {
		return routingColumns(p.Env, s, compared.constant) != nil
	})
	var followers []Advice // for tables that are joined by a vindex column
	for _, s := range sharded {
		advice := Advice{Table: s.Table.String()}
		key := strings.Join(s.Table.ColumnVindexes[0].Columns, ", ")
		restricted := routingColumns(p.Env, s, compared.constant)
		follows := routingColumns(p.Env, s, compared.joined) != nil
		index := indexAmong(s, compared.constant)
		if index == nil && suppliesKeys && !follows {
			index = indexAmong(s, compared.joined)
		}
		switch {
		case restricted != nil && len(sharded) > 1:
			// Another table is probably the cause.
			continue
		case restricted != nil:
			// The only table has the right condition, so its value cannot be mapped.
			advice.Text = fmt.Sprintf("The condition on %s does not select shards. Compare the column with a value "+
				"of its own type and collation.", strings.Join(restricted, ", "))
		case follows && suppliesKeys:
			continue
		case index != nil:
			advice.Column = strings.Join(columnsOf(*index), ", ")
			advice.Text = "A condition on " + key + " would select the shard. " + adviseIndex(p.Env, s, *index)
		default:
			advice.Text = fmt.Sprintf("No condition selects shards of %s. Add %s = ... or an IN list.",
				s.Table.Name, key)
			// Routing the table that it is joined with would route this one too.
			if follows {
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
	switch x := semantics.Unparen(e).(type) {
	case *parse.Literal, *parse.Param:
		return true
	case *parse.Unary:
		return isConstant(x.Expr)
	case *parse.FuncCall:
		isEncoding := x.Name == "UNHEX" || x.Name == "UUID_TO_BIN"
		return isEncoding && all(x.Args, isConstant)
	}
	return false
}

// routingColumns returns the columns of a vindex or a readable global index of s that are all among
// columns, or nil.
func routingColumns(env plan.Env, s *semantics.Source, columns []*semantics.Column) []string {
	var keys [][]string
	for _, cv := range s.Table.ColumnVindexes {
		keys = append(keys, cv.Columns)
	}
	for _, x := range searchableIndexes(env, s) {
		var names []string
		for _, c := range partColumns(s, x) {
			names = append(names, c.Name)
		}
		keys = append(keys, names)
	}
	for _, key := range keys {
		if all(key, func(name string) bool { return slices.Contains(columns, s.Column(name)) }) {
			return key
		}
	}
	return nil
}

func columnsOf(index catalog.Index) (names []string) {
	for _, part := range index.Parts {
		names = append(names, part.Column)
	}
	return names
}

// indexAmong returns the index of s, on some of the columns, that is likely to find the fewest
// rows. It has no name if the table lacks it. It is nil if none of the columns is of s.
func indexAmong(s *semantics.Source, columns []*semantics.Column) *catalog.Index {
	if s.Def == nil {
		return nil
	}
	isListed := func(name string) bool { return slices.Contains(columns, s.Column(name)) }
	// An index that is unique or declared global needs no statement. Any other shows that few rows
	// share a value.
	rank := func(index *catalog.Index) int {
		if index.Unique || index.Global {
			return math.MaxInt
		}
		return len(index.Parts)
	}
	var best *catalog.Index
	for i := range s.Def.Indexes {
		index := &s.Def.Indexes[i]
		comparesValues := index.Type != "FULLTEXT" && index.Type != "SPATIAL"
		isBetter := best == nil || rank(index) > rank(best)
		if comparesValues && isBetter && all(columnsOf(*index), isListed) {
			best = index
		}
	}
	if best != nil {
		return best
	}
	own := slices.DeleteFunc(slices.Clone(columns), func(c *semantics.Column) bool {
		return c.Source != s || c.Def == nil
	})
	if len(own) == 0 {
		return nil
	}
	// A later column of an index says nothing about how selective it is alone.
	column := own[max(0, slices.IndexFunc(own, logical.Indexed))]
	return new(globalindex.On(column.Def))
}

// adviseIndex says what keeps an index of s from routing statements. It need not exist yet.
func adviseIndex(env plan.Env, s *semantics.Source, index catalog.Index) string {
	subject := s.Table.Name + " (" + strings.Join(columnsOf(index), ", ") + ")"
	if reason := globalindex.Obstacle(env.Schema(), s.Table, index); reason != "" {
		return "No global index on " + subject + " can route this statement, because " + reason + "."
	}
	if index.Global || env.Schema().Scope(s.Table, index) == plan.GlobalKey {
		return "The global index on " + subject + " will route this statement, but is still being built."
	}
	// The statement comes last, so that it can be copied.
	return "If few rows share a value, so would this index: " +
		globalindex.DeclareSQL(s.Table.Database.Name, s.Def, index)
}

package planner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Limits for the indexes of a temporary table. InnoDB allows keys of 3072 bytes and 16 columns.
const (
	maxKeyBytes   = 3000
	maxKeyColumns = 16
	maxIndexes    = 6
	keyPrefix     = 60 // characters; fits TINYTEXT in any character set
)

// fitsKey reports whether an index can hold the whole values of the columns, which may include nil.
func fitsKey(columns ...*semantics.Column) bool {
	const maxFixedBytes, maxCharBytes = 16, 4
	size := 0
	for _, c := range columns {
		if c == nil { // a part that is an expression
			return false
		}
		if semantics.Classify(c.Type).Class == semantics.Text && c.Type.Length == 0 { // TEXT or BLOB
			return false
		}
		size += max(maxFixedBytes, maxCharBytes*c.Type.Length)
	}
	return size <= maxKeyBytes && len(columns) < maxKeyColumns // leaves room for the tie breaker
}

// indexColumns returns the columns of an index, with nil for an expression.
func indexColumns(s *semantics.Source, index *catalog.Index) (columns []*semantics.Column) {
	for _, part := range index.Parts {
		columns = append(columns, s.Column(part.Column))
	}
	return columns
}

// primaryKey returns the key that keeps r's rows in the order of their table, or nil.
func primaryKey(r *logical.Route) []*semantics.Column {
	s := r.Inputs[0]
	// The key is not unique among groups, joined rows, or the versions of a row.
	repeatsKeys := r.Grouped || len(r.Sources()) > 1 || s.Def.Versioned
	if repeatsKeys || s.Def.PrimaryKey() == nil {
		return nil
	}
	columns := indexColumns(s, s.Def.PrimaryKey())
	if !fitsKey(columns...) {
		return nil
	}
	return columns
}

// addTieBreaker adds a digest of the sharding key to t if two shards may have the same primary key.
// It returns the name of that column, or "".
func (t *tableBuilder) addTieBreaker(r *logical.Route, primary []*semantics.Column) string {
	s := r.Inputs[0]
	// The rows of any other table come from one server, which has enforced the key.
	if primary == nil || !isSharded(s) {
		return ""
	}
	var parts []string
	for _, c := range s.Columns {
		// Even within the primary key, 'a' and 'A' may be equal and yet be on different shards.
		separatesShards := slices.Contains(primary, c) && c.Type.Collation == ""
		if s.Table.Primary().Index(c.Name) >= 0 && !separatesShards {
			parts = append(parts, "HEX(CAST("+columnName(c)+" AS BINARY))")
		}
	}
	if parts == nil {
		return ""
	}
	// The column is invisible, so that a star in the final query does not show it.
	digest := plan.GatherColumn{
		Name: "_key" + strconv.Itoa(t.Number+1), Type: catalog.ParseType("int unsigned", ""),
		Default: "0", Invisible: true,
	}
	t.add(digest, plan.FixedText("CRC32(CONCAT_WS(',', "+strings.Join(parts, ", ")+"))"))
	return digest.Name
}

// findJoinColumns finds the columns that the final query equates with values from other rows.
func (g *gatherer) findJoinColumns() {
	g.Walk(g.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		// The final query does not evaluate this condition.
		if g.parts.Omits(u, n) {
			return false
		}
		// A comparison with a constant reads the table once, which is cheaper than building an
		// index.
		mark := func(side, other parse.Expr) {
			if c := u.ColumnOf(side); c != nil && !g.IsConstant(semantics.Expr{Unit: u, Node: other}) {
				g.joined[c.Origin()] = true
			}
			g.noteKey(u.ColumnOf(side), u, other)
		}
		switch x := n.(type) {
		case *parse.Binary:
			if x.Op == "=" || x.Op == "<=>" {
				mark(x.Left, x.Right)
				mark(x.Right, x.Left)
			}
		case *parse.InExpr:
			// The server looks up each left value in the subquery's column.
			if q := u.Queries[x.Query]; q != nil && len(q.Outputs) > 0 {
				g.joined[q.Outputs[0].Column] = true
				g.notePair(q.Outputs[0].Column, u.ColumnOf(x.Expr))
			}
		}
		return true
	})
	// The equalities of USING and NATURAL have no nodes.
	for _, s := range g.Selects {
		s.Join.Each(func(j *logical.Join) {
			for _, cond := range j.Conds {
				if !cond.Pushed {
					g.joined[cond.Pair[0]] = true
					g.joined[cond.Pair[1]] = true
					g.notePair(cond.Pair[0], cond.Pair[1])
				}
			}
		})
	}
}

// A server converts a key to the type of the index in which it looks the key up, and so can find
// other rows than a comparison would: the INT 2 for a subquery that returns 2.4, or a single BIGINT
// for a string that equals several as a double. Where the types differ, the final query therefore
// gets an index only if the client's table has one. noteKey and notePair find such columns.

// noteKey adds c, which may be nil, to g.converting if its equality with key converts the key.
func (g *gatherer) noteKey(c *semantics.Column, u *semantics.Unit, key parse.Expr) {
	hasSubquery := false
	parse.Walk(key, func(n parse.Node) bool {
		_, isQuery := n.(parse.Query)
		hasSubquery = hasSubquery || isQuery
		return !hasSubquery
	})
	if c == nil || !hasSubquery && u.ColumnOf(key) == nil {
		return
	}
	inner, result := resultOf(u, key)
	own, other := semantics.Classify(c.Type), inner.TypeOf(result)
	// The server repeats the comparison for the rows that it has found, unless the key is constant.
	mayBeRounded := hasSubquery && (other.Class != own.Class || other.Scale > own.Scale)
	if mayBeRounded || differInClass(own, other) {
		g.converting[c.Origin()] = true
	}
}

// notePair is noteKey for both sides of an equality of two columns, which may be nil.
func (g *gatherer) notePair(a, b *semantics.Column) {
	if a != nil && b != nil && differInClass(semantics.Classify(a.Type), semantics.Classify(b.Type)) {
		g.converting[a.Origin()], g.converting[b.Origin()] = true, true
	}
}

func differInClass(a, b semantics.Type) bool {
	return a.Class != b.Class && a.Class != semantics.Unknown && b.Class != semantics.Unknown
}

// indexes returns the index definitions of r's temporary table.
func (g *gatherer) indexes(r *logical.Route, stored layout, tieBreaker string) (out []catalog.Index) {
	primary := stored.primary
	startsIndex := map[*semantics.Column]bool{}
	add := func(index catalog.Index, columns ...*semantics.Column) {
		for _, c := range columns {
			part := catalog.IndexPart{Column: g.names[c]}
			if !fitsKey(c) {
				part.Prefix = keyPrefix
			}
			index.Parts = append(index.Parts, part)
		}
		out = append(out, index)
		startsIndex[columns[0]] = true
	}
	if primary != nil {
		add(catalog.Index{Name: "PRIMARY", Unique: true}, primary...)
		if tieBreaker != "" {
			out[0].Parts = append(out[0].Parts, catalog.IndexPart{Column: tieBreaker})
		}
	}
	// ONLY_FULL_GROUP_BY accepts SELECT name ... GROUP BY email only if email is a unique key.
	for _, index := range r.Inputs[0].Def.Indexes {
		if !g.parts.Dependencies || !index.Unique {
			continue
		}
		columns := indexColumns(r.Inputs[0], &index)
		gathered := all(columns, func(c *semantics.Column) bool { return g.names[c] != "" })
		isPrimary := tieBreaker == "" && slices.Equal(columns, primary)
		if gathered && fitsKey(columns...) && !isPrimary {
			add(catalog.Index{Unique: true}, columns...)
		}
	}
	// Without these, a join would scan the table once for each row of the other side.
	for _, c := range r.Columns {
		isLookedUp := g.joined[c] && !slices.Contains(stored.unindexed, c)
		if !isLookedUp || startsIndex[c] || len(out) >= maxIndexes {
			continue
		}
		// A server can look up any part of an index, if the query fixes the parts before it.
		isIndexed := c.Def != nil && c.Source.Def.IsIndexed(c.Name)
		if g.converting[c] && !isIndexed {
			continue
		}
		// Servers reject an index on a type such as JSON, or on CHAR(0).
		if semantics.Classify(c.Type).Class != semantics.Unknown && !strings.HasSuffix(c.Type.SQL, "(0)") {
			add(catalog.Index{}, c)
		}
	}
	return out
}

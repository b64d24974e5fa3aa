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
	size := 0
	for _, c := range columns {
		if c == nil || semantics.Classify(c.Type).Class == semantics.Text && c.Type.Length == 0 {
			return false
		}
		size += max(16, 4*c.Type.Length)
	}
	return size <= maxKeyBytes && len(columns) < maxKeyColumns
}

func indexColumns(s *semantics.Source, x *catalog.Index) (columns []*semantics.Column) {
	for _, part := range x.Parts {
		columns = append(columns, s.Column(part.Column))
	}
	return columns
}

// primaryKey returns the key that keeps r's rows in the order of their table, or nil.
func primaryKey(r *logical.Route) []*semantics.Column {
	s := r.Inputs[0]
	if r.Grouped || len(r.Sources()) > 1 || s.Def.PrimaryKey() == nil || s.Def.Versioned {
		return nil
	}
	columns := indexColumns(s, s.Def.PrimaryKey())
	if !fitsKey(columns...) {
		return nil
	}
	return columns
}

// tieBreaker adds a digest of the sharding key to t if two shards may have the same primary key. It
// returns the text that extends the key's column list.
func (t *tableBuilder) tieBreaker(r *logical.Route, primary []*semantics.Column) string {
	var parts []string
	s := r.Inputs[0]
	for _, c := range s.Columns {
		if s.Kind == semantics.Sharded && s.Table.Primary().Index(c.Name) >= 0 &&
			(!slices.Contains(primary, c) || c.Type.Collation != "") {
			parts = append(parts, "HEX(CAST("+columnName(c)+" AS BINARY))")
		}
	}
	if primary == nil || parts == nil {
		return ""
	}
	c := plan.GatherColumn{
		Name: "_key" + strconv.Itoa(t.Number+1), Type: catalog.ParseType("int unsigned", ""),
		Default: "0", Invisible: true,
	}
	t.add(c, plan.FixedText("CRC32(CONCAT_WS(',', "+strings.Join(parts, ", ")+"))"))
	return c.Name
}

// findJoinColumns finds the columns that the final query equates with values from other rows.
func (g *gatherer) findJoinColumns() {
	g.Walk(g.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if g.split.Omits(u, n) {
			return false
		}
		switch x := n.(type) {
		case *parse.Binary:
			for _, sides := range [][2]parse.Expr{{x.Left, x.Right}, {x.Right, x.Left}} {
				if c := u.ColumnOf(sides[0]); c != nil && (x.Op == "=" || x.Op == "<=>") &&
					!g.IsConstant(semantics.Expr{Unit: u, Node: sides[1]}) {
					g.joined[c.Origin()] = true
				}
			}
		case *parse.InExpr:
			if q := u.Queries[x.Query]; q != nil && len(q.Outputs) > 0 {
				g.joined[q.Outputs[0].Column] = true
			}
		}
		return true
	})
	for _, s := range g.Selects {
		s.Join.Each(func(j *logical.Join) {
			for _, c := range j.Conds {
				if !c.Pushed {
					g.joined[c.Pair[0]], g.joined[c.Pair[1]] = true, true
				}
			}
		})
	}
}

func (g *gatherer) indexes(r *logical.Route, primary []*semantics.Column, tieBreaker string) (out []catalog.Index) {
	leading := map[*semantics.Column]bool{}
	add := func(index catalog.Index, columns ...*semantics.Column) {
		for _, c := range columns {
			part := catalog.IndexPart{Column: g.names[c]}
			if !fitsKey(c) {
				part.Prefix = keyPrefix
			}
			index.Parts = append(index.Parts, part)
		}
		out = append(out, index)
		leading[columns[0]] = true
	}
	if primary != nil {
		add(catalog.Index{Name: "PRIMARY", Unique: true}, primary...)
		if tieBreaker != "" {
			out[0].Parts = append(out[0].Parts, catalog.IndexPart{Column: tieBreaker})
		}
	}
	for _, x := range r.Inputs[0].Def.Indexes {
		columns := indexColumns(r.Inputs[0], &x)
		if g.split.Dependencies && x.Unique && fitsKey(columns...) &&
			(tieBreaker != "" || !slices.Equal(columns, primary)) &&
			!slices.ContainsFunc(columns, func(c *semantics.Column) bool { return g.names[c] == "" }) {
			add(catalog.Index{Unique: true}, columns...)
		}
	}
	for _, c := range r.Columns {
		if g.joined[c] && !leading[c] && len(out) < maxIndexes &&
			semantics.Classify(c.Type).Class != semantics.Unknown &&
			!strings.HasSuffix(c.Type.SQL, "(0)") {
			add(catalog.Index{}, c)
		}
	}
	return out
}

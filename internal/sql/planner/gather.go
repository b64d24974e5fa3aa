package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// gatherer lowers a logical.Decomposition to a Gather.
type gatherer struct {
	*analysis
	split    *logical.Decomposition
	op       *plan.Gather
	names    map[*semantics.Column]string // in the temporary tables
	computed map[semantics.Expr]string    // replacements for the expressions that routes compute
	joined   map[*semantics.Column]bool   // columns by which the final query may look up rows
	err      error
}

// gather plans any query or DO.
func (a *analysis) gather() (*plan.Plan, error) {
	g := &gatherer{
		analysis: a, op: &plan.Gather{CalcFound: a.CalcFound()}, names: map[*semantics.Column]string{},
		computed: map[semantics.Expr]string{}, joined: map[*semantics.Column]bool{},
	}
	if limit := a.Root.Unparen().Limit; limit != nil {
		g.op.HasOffset = limit.Offset != nil || limit.Raw // the parser does not analyze a raw clause
	}
	if err := g.chooseServer(); err != nil {
		return nil, err
	}
	g.split = a.Decompose(func(s *semantics.Source) bool {
		return s.Stored() && !s.Open || databaseColumn(s) != ""
	}, !a.b.env.Mode.MariaDB)
	g.findJoinColumns()
	for _, r := range g.split.Routes {
		g.op.Tables = append(g.op.Tables, g.table(r))
	}
	g.op.Final = g.finalEdits(a.Unit, a.Root.Node).compile(a.b.statementSpan())
	for i := 0; !a.Root.Open && i < len(a.Root.Outputs); i++ {
		g.op.Origins = append(g.op.Origins, originOf(a.Root.Outputs[i].Column))
	}
	if g.err != nil {
		return nil, g.err
	}
	if j := g.join(); j != nil {
		return &plan.Plan{Root: j, Strategy: "join", Reason: "the gateway pairs rows with equal integer keys"}, nil
	}
	return &plan.Plan{Root: g.op, Strategy: "gather", Reason: "one server combines the rows of several shards"}, nil
}

// chooseServer selects the keyspace that runs the final query. It must have the stored functions,
// and the tables that the catalog lacks, which are the session's temporary tables.
func (g *gatherer) chooseServer() error {
	required := map[string]bool{}
	for _, s := range g.Sources {
		if !s.Stored() {
			continue
		}
		k := s.Table.Keyspace
		if s.Open && k.Sharded {
			return errcode.New(errcode.MissingTable, k.Name, s.Table.Name)
		}
		if s.Open || slices.Contains(g.Whole, s) {
			required[k.Name] = true
		}
		if g.op.Keyspace == "" || k.Name == g.b.env.Keyspace {
			g.op.Keyspace = k.Name
		}
	}
	g.Walk(g.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && props.IsStored(f, g.b.env.Mode) {
			name := cmp.Or(f.Schema.Name, g.b.env.Keyspace)
			if u.View != nil {
				required[u.View.Table.Keyspace.Name] = true
			} else if g.b.keyspace(name) != nil {
				required[name] = true
			}
		}
		return true
	})
	names := slices.Collect(sortedKeys(required))
	if len(names) > 1 {
		return errcode.New(errcode.CrossKeyspace, strings.Join(names, ", "))
	}
	g.op.Keyspace = cmp.Or(slices.Concat(names, []string{g.op.Keyspace}, g.b.keyspaceNames())...)
	g.op.Session = len(names) > 0 || g.hasInto() ||
		props.UsesOf(g.Root.Node, g.b.env.Mode)&(props.UsesUserVars|props.UsesLocks|props.SetsLastInsertID) != 0
	return nil
}

func originOf(c *semantics.Column) plan.Origin {
	if c == nil || c.Source.Table == nil {
		return plan.Origin{}
	}
	return plan.Origin{Keyspace: c.Source.Table.Keyspace.Name, Table: c.Source.Name, OrgTable: c.Source.Table.Name, OrgName: c.Name}
}

// alias returns the name of r's temporary table in the final query. A table keeps its own name if
// that is unambiguous without a database name.
func (g *gatherer) alias(r *logical.Route) string {
	s := r.Inputs[0]
	if len(r.Sources()) > 1 || slices.ContainsFunc(g.Sources, func(o *semantics.Source) bool {
		return o.Name == s.Name && o.Table != nil && o.Schema != s.Schema && o.Block.View == s.Block.View
	}) {
		return "`_t" + strconv.Itoa(slices.Index(g.split.Routes, r)+1) + "`"
	}
	return value.Ident(s.Name)
}

func (g *gatherer) tableName(r *logical.Route) *plan.Text {
	return plan.TableText(slices.Index(g.split.Routes, r))
}

// tableBuilder collects the columns of one temporary table and the select items that fill them.
type tableBuilder struct {
	*plan.GatherTable
	alias string
	items []*plan.Text
}

// maxName is the length in characters of the longest column name.
const maxName = 64

func (t *tableBuilder) add(c plan.GatherColumn, e *plan.Text) {
	t.Columns, t.items = append(t.Columns, c), append(t.items, transferText(e, &c.Type))
}

// compute adds a column for an expression and returns its qualified name.
func (t *tableBuilder) compute(kind string, typ catalog.Type, e *plan.Text) string {
	name := "_" + strings.ToLower(kind) + strconv.Itoa(len(t.Columns)+1)
	t.add(plan.GatherColumn{Name: name, Type: typ, Nullable: true}, e)
	return t.alias + "." + name
}

func (g *gatherer) table(r *logical.Route) *plan.GatherTable {
	t := &tableBuilder{GatherTable: &plan.GatherTable{Number: len(g.op.Tables)}, alias: g.alias(r)}
	var labels []string
	for _, s := range r.Sources() {
		labels = append(labels, s.Name)
	}
	t.Label = strings.Join(labels, ", ")
	if s := r.Inputs[0]; s.Kind == semantics.System {
		t.Like = "SELECT * FROM information_schema." + value.Ident(s.Ref.Table.Name.Name) + " LIMIT 0"
		t.Input = g.fetch(r, []*plan.Text{plan.FixedText("*")}, false)
		return t.GatherTable
	}
	if slices.Contains(g.Whole, r.Inputs[0]) {
		g.clone(t, r.Inputs[0])
		t.Input = g.fetch(r, t.items, false)
		return t.GatherTable
	}
	primary := primaryKey(r)
	for _, s := range r.Sources() {
		for _, c := range s.Columns {
			if slices.Contains(r.Columns, c) || slices.Contains(primary, c) {
				t.add(g.define(r, c, len(t.Columns)), plan.FixedText(columnName(c)))
			}
		}
	}
	u := r.Select.Unit
	for _, m := range r.Matches {
		score := t.compute("match", catalog.ParseType("double", ""), g.shardText(r, u, m))
		g.computed[semantics.Expr{Unit: u, Node: m}] = "COALESCE(" + score + ", 0)"
	}
	for i, f := range r.Partials {
		call := semantics.Expr{Unit: u, Node: f}
		same := func(o *parse.FuncCall) bool {
			return g.Same(u, f, o) && (f.Name != "AVG" || g.UseOfAverage(r.Select, f) == g.UseOfAverage(r.Select, o))
		}
		if at := slices.IndexFunc(r.Partials[:i], same); at >= 0 {
			g.computed[call] = g.computed[semantics.Expr{Unit: u, Node: r.Partials[at]}]
		} else {
			g.computed[call] = g.partial(t, r, f)
		}
	}
	if !slices.ContainsFunc(t.Columns, func(c plan.GatherColumn) bool { return !c.Invisible }) {
		t.compute("row"+strconv.Itoa(len(g.op.Tables))+"_", catalog.ParseType("tinyint", ""), plan.FixedText("1"))
	}
	for _, p := range r.KeyFilters {
		t.KeyFilters = append(t.KeyFilters, g.probe(p))
	}
	t.Indexes = g.indexes(r, primary, t.tieBreaker(r, primary))
	t.Input = g.fetch(r, t.items, len(t.KeyFilters) > 0)
	return t.GatherTable
}

// define returns the n-th column of r's temporary table, which is a copy of c.
func (g *gatherer) define(r *logical.Route, c *semantics.Column, n int) plan.GatherColumn {
	out := plan.GatherColumn{
		Name: c.Name, Type: *c.Type, Nullable: c.Def.Nullable || !slices.Contains(r.Inputs, c.Source),
		Origin: originOf(c),
	}
	if len(r.Sources()) > 1 {
		if out.Name = c.Source.Name + "." + c.Name; len(out.Name) > maxName {
			out.Name = "_column" + strconv.Itoa(n+1)
		}
	}
	// DEFAULT(column) leaves its column unresolved.
	if c.Def.Invisible || g.Unresolved[strings.ToLower(c.Name)] {
		out.Default = c.Def.DefaultSQL()
	}
	// MariaDB requires an invisible column to have a default.
	hasDefault := out.Nullable || out.Default != ""
	out.Invisible = c.Def.Invisible && (hasDefault || !g.b.env.Mode.MariaDB)
	g.names[c] = out.Name
	return out
}

// partial adds the partial results of an aggregate to t. It returns the expression that combines
// them into a value of the aggregate's type.
func (g *gatherer) partial(t *tableBuilder, r *logical.Route, f *parse.FuncCall) string {
	u, arg := r.Select.Unit, plan.FixedText("*")
	if !f.Star {
		arg = g.shardText(r, u, f.Args[0])
	}
	column := func(function string, typ catalog.Type) string {
		return t.compute(function, typ, plan.Wrap(function+"(", arg, ")"))
	}
	count := func() string { return column("COUNT", catalog.ParseType("bigint", "")) }
	switch {
	case f.Name == "MIN" || f.Name == "MAX":
		return f.Name + "(" + column(f.Name, *u.ColumnOf(f.Args[0]).Type) + ")"
	case f.Star && r.Optional():
		return "CAST(COALESCE(SUM(COALESCE(" + count() + ", 1)), 0) AS SIGNED)"
	case f.Name == "COUNT":
		return "CAST(COALESCE(SUM(" + count() + "), 0) AS SIGNED)"
	}
	typ, x := "double", u.TypeOf(f.Args[0])
	if x.Class == semantics.Exact {
		typ = fmt.Sprintf("decimal(%d,%d)", min(x.Digits+x.Scale+semantics.SumDigits, semantics.MaxPrecision), x.Scale)
	}
	sum := "SUM(" + column("SUM", catalog.ParseType(typ, "")) + ")"
	if f.Name == "SUM" {
		return sum
	}
	use := g.UseOfAverage(r.Select, f)
	if use == logical.Printed || x.Class != semantics.Exact || g.b.env.Mode.MariaDB {
		return "(" + sum + " / SUM(" + count() + "))"
	}
	// MySQL rounds a quotient to its scale, but truncates an average to a multiple of nine digits.
	return fmt.Sprintf("TRUNCATE(%s * 1.0000000000000000 / SUM(%s), %d)", sum, count(), (x.Scale+12)/9*9)
}

func (g *gatherer) probe(p logical.KeyFilter) plan.KeyFilter {
	out := g.probeTarget(p.Column, p.Operator, p.Type)
	for _, r := range p.After {
		out.After = append(out.After, slices.Index(g.split.Routes, r))
	}
	out.Source = "a subquery"
	var values *plan.Text
	switch {
	case p.From != nil:
		out.Source, out.Copied = columnName(p.From), g.names[p.From]
		values = plan.Wrap("DISTINCT "+value.Ident(g.names[p.From])+" AS v FROM ", g.tableName(p.After[0]), "")
	case p.Type != nil:
		values = plan.Wrap("(", g.finalText(p.Query.Unit, p.Query.Node), ") AS v")
	case p.Operator == ">=": // the final query compares the exact value
		values = plan.Wrap("FLOOR((", g.finalText(p.Query.Unit, p.Query.Node), ")) - 1.0 AS v")
	default:
		values = plan.Wrap("CEILING((", g.finalText(p.Query.Unit, p.Query.Node), ")) + 1.0 AS v")
	}
	if p.From == nil { // merging the derived table would repeat the subquery
		values = plan.Wrap("", values, " LIMIT 1")
	}
	// IS NOT NULL would also reject zero dates in some versions.
	out.Values = plan.Wrap("SELECT ", transferText(plan.FixedText("v"), &out.Type), " FROM (SELECT ")
	out.Values.Add(plan.Wrap("", values, ") AS k WHERE NOT (v <=> NULL)"))
	return out
}

// probeTarget returns a KeyFilter of c without its values. typ is nil for rounded numbers.
func (g *gatherer) probeTarget(c *semantics.Column, operator string, typ *catalog.Type) plan.KeyFilter {
	p := plan.KeyFilter{
		Type: *cmp.Or(typ, new(catalog.ParseType("decimal(65,1)", ""))), Column: columnName(c), Operator: operator,
		Indexed: logical.Indexed(c), Rows: c.Source.Def.Rows,
	}
	if key, lookup := g.VindexOn(c); key != nil && operator == "IN" && key.Accepts(0, typ) {
		p.Vindex, p.Lookup = key.Reader(), lookup
	}
	return p
}

// join returns a Join that replaces the Gather, if the final query only pairs the rows of two
// routes by integer keys. It returns nil otherwise.
func (g *gatherer) join() *plan.Join {
	pairs := g.split.Equijoin()
	if pairs == nil || g.op.Session || g.op.CalcFound || g.b.client != nil {
		return nil
	}
	routes := g.split.Routes
	var items [2][]*plan.Text
	for i, r := range routes {
		for _, c := range r.Columns {
			items[i] = append(items[i], plan.FixedText(columnName(c)))
		}
	}
	j := &plan.Join{
		Left: g.fetch(routes[0], items[0], false), Right: g.fetch(routes[1], items[1], true),
		KeyFilter: g.probeTarget(pairs[0][1], "IN", pairs[0][0].Type), Outer: routes[1].Optional(), Fallback: g.op,
	}
	var on []string
	for _, pair := range pairs {
		j.LeftKeys = append(j.LeftKeys, slices.Index(routes[0].Columns, pair[0]))
		j.RightKeys = append(j.RightKeys, slices.Index(routes[1].Columns, pair[1]))
		on = append(on, columnName(pair[0])+" = "+columnName(pair[1]))
	}
	j.On = strings.Join(on, " AND ")
	for _, o := range g.Root.Outputs {
		r := g.split.RouteOf[o.Column.Source]
		j.Columns = append(j.Columns, plan.JoinColumn{
			Right: r == routes[1], Index: slices.Index(r.Columns, o.Column), Name: o.Name,
		})
	}
	return j
}

package planner

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// pushDown returns a plan in which shards run the client's statement, or nil if there is none.
func (n *insertPlanner) pushDown() *plan.Plan {
	op, t := n.op, n.op.Table
	if n.target.Kind != semantics.Sharded || len(t.ColumnVindexes) != 1 || len(t.Primary().Columns) != 1 ||
		t.Primary().Vindex.NeedsLookup() || op.Searches || !n.selfContained() || n.b.env.AutoColumn(t) != "" ||
		n.b.env.Unbound || n.keyPosition() < 0 || n.hasSubquery() {
		return nil
	}
	if c := n.def.Column(t.Primary().Columns[0]); c != nil && (c.Generated != "" || !shardkey.KnowsCharset(c.Charset)) {
		return nil
	}
	if op.Select {
		return n.pushSelect()
	}
	f, ok := n.b.env.Key(t, t.Primary()).Writer().(vindex.Functional)
	if !ok || len(op.Rows) != 1 {
		return nil
	}
	e := n.rows()[0][n.keyPosition()]
	_, isParam := e.(*parse.Param)
	lit, isLit := e.(*parse.Literal)
	v, ok := n.b.valueOf(e)
	if !isParam && (!isLit || !alwaysMaps(f, lit)) || !ok || v.Const != nil {
		return nil
	}
	fast := &plan.Fast{
		Keyspace: t.Keyspace.Name, Kind: plan.ByValue, Vindex: f, Value: v,
		Rewrite: n.ed.rewrite(n.b.statementSpan()), Strict: true,
	}
	return &plan.Plan{Class: plan.Write, Fast: fast, Guards: n.b.guards, Strategy: "push", Reason: "one row"}
}

// keyPosition returns the position in each row of a single-column sharding key, or -1.
func (n *insertPlanner) keyPosition() int {
	key := n.op.Table.Primary()
	return slices.IndexFunc(n.op.Columns, func(name string) bool {
		return key != nil && len(key.Columns) == 1 && strings.EqualFold(name, key.Columns[0])
	})
}

// hasSubquery reports whether the statement has a query other than that of INSERT ... SELECT.
func (n *insertPlanner) hasSubquery() bool {
	return slices.ContainsFunc(n.Root.Block.Exprs, func(e parse.Expr) bool { return containsQuery(e) })
}

// pushSelect pushes down an INSERT ... SELECT that copies the sharding key unchanged, so that each
// row stays on its shard.
func (n *insertPlanner) pushSelect() *plan.Plan {
	b, t := n.b, n.op.Table
	a, err := b.analyze(n.stmt.Query)
	if err != nil {
		return nil
	}
	v, in := a.route(), a.Root.Unparen().Block
	if v == nil || in == nil || in.Open || len(in.Outputs) != len(n.op.Columns) || hasOuterJoin(in.From) ||
		in.Rollup() || in.Grouped() && len(in.Group) == 0 { // these can make the key NULL
		return nil
	}
	c, to := in.Outputs[n.keyPosition()].Column, n.def.Column(t.Primary().Columns[0])
	if c == nil || c.Def == nil || to == nil || c.Source.Kind != semantics.Sharded ||
		c.Def.Definition() != to.Definition() || c.Def.Nullable && !to.Nullable {
		return nil
	}
	from := c.Source.Table
	if from.Primary().Index(c.Name) != 0 ||
		!shardkey.Colocated(b.env.Key(t, t.Primary()), b.env.Key(from, from.Primary())) {
		return nil
	}
	if v.fast != nil {
		return b.push(plan.Write, v, n.ed.rewrite(b.statementSpan()))
	}
	p := a.merge(v, a.qualify())
	if p == nil || !n.op.Returning.Empty() || n.op.Upsert != nil || a.checkDistributable() != nil {
		return nil
	}
	if _, independent := p.Root.(*plan.Route); !independent || in.Limit != nil {
		return nil
	}
	return &plan.Plan{
		Class: plan.Write, Strategy: "write", Reason: "each row stays on its shard",
		Root: &plan.Route{Keyspace: v.keyspace, Dest: v.dest, Write: true, Text: n.ed.compile(b.statementSpan())},
	}
}

func hasOuterJoin(f *semantics.From) bool {
	return f != nil && (f.Outer || hasOuterJoin(f.Left) || hasOuterJoin(f.Right))
}

// subqueriesLocal reports whether the shard of each row can evaluate the subqueries of x, which is
// the statement without some of its clauses.
func (n *insertPlanner) subqueriesLocal(x parse.InsertStmt) bool {
	if n.op.Copies != nil || n.target.IsView() {
		return false
	}
	all, rows := x.Rows, n.rows()
	for i := range max(1, len(all)) {
		x.Rows, x.Query = all[i:min(i+1, len(all))], nil
		a, err := n.b.analyze(&x)
		if err != nil {
			return false
		}
		// The stored key equals a literal only if it needs no conversion.
		if at := n.keyPosition(); at >= 0 && len(rows) > 0 && x.Bulk == nil && n.b.env.AutoColumn(n.op.Table) == "" &&
			(!n.op.Resolves() || n.selfContained()) {
			a.Assume(a.Sources[0].Column(n.op.Columns[at]), semantics.Expr{Unit: a.Unit, Node: rows[i][at]})
		}
		if a.route() == nil {
			return false
		}
	}
	return true
}

// planSource plans the gathering of the tables that the rows read.
func (n *insertPlanner) planSource() (err error) {
	x, op, plain := n.stmt, n.op, &editor{b: n.b}
	if slices.ContainsFunc(x.Returning, func(i parse.SelectItem) bool {
		return i.Expr != nil && n.readsTables(i.Expr)
	}) &&
		!n.subqueriesLocal(parse.InsertStmt{Table: x.Table, Returning: x.Returning}) {
		return errcode.New(errcode.CrossShardSubquery, "in RETURNING")
	}
	switch {
	case op.Select:
		if props.UsesOf(x.Query, n.b.env.Mode)&props.SetsLastInsertID != 0 {
			return errcode.New(errcode.Unsupported, "LAST_INSERT_ID(expr) in an INSERT ... SELECT across shards",
				"set the value in a separate statement")
		}
		for _, item := range n.extra {
			end := n.Root.Block.Nested[0].Unparen().Block.Select.ItemsEnd
			plain.put(parse.Span{Start: end, End: end}, plan.Wrap(", ", item, " "))
		}
		op.Staged = true
		op.Source, err = n.b.gatherLocked(plain.compile(x.Query.Range()), op.Table.Keyspace.Name)
	case slices.ContainsFunc(slices.Concat(n.rows()...), n.readsTables):
		return n.gatherValues()
	default:
		op.Source = &plan.Gather{Keyspace: op.Table.Keyspace.Name, Session: true}
	}
	return err
}

// readsTables reports whether e has a subquery with a table.
func (n *insertPlanner) readsTables(e parse.Expr) (found bool) {
	n.Walk(e, func(u *semantics.Unit, node parse.Node) bool {
		found = found || u.Tables[node] != nil && u.Tables[node].Ref != nil
		return !found
	})
	return found
}

// gatherValues plans rows with subqueries as the row constructors of a DO statement.
func (n *insertPlanner) gatherValues() (err error) {
	const verb = "DO "
	op, text, separator := n.op, plan.FixedText(verb), ""
	for i, row := range op.Rows {
		text.Add(plan.FixedText(separator + "(" + strconv.Itoa(i+1)))
		for _, v := range row {
			text.Add(plan.Wrap(", ", cmp.Or(v.Text, plan.FixedText("DEFAULT")), ""))
		}
		separator = "), "
	}
	if op.Source, err = n.b.gatherLocked(plan.Wrap("", text, ")"), op.Table.Keyspace.Name); err != nil {
		return err
	}
	op.Source.Final = op.Source.Final.TrimPrefix(verb)
	op.Staged = op.Staged || op.Searches || !n.subqueriesLocal(*n.stmt)
	for _, s := range n.Sources {
		if s != n.target && s.Table != nil && s.Table.String() == n.target.Table.String() &&
			!n.b.env.Mode.MariaDB && !n.inDerivedTable(s) {
			return errcode.New(errcode.InsertReadsTarget, n.target.Name)
		}
	}
	return nil
}

// inDerivedTable reports whether s is inside a derived table, view or common table expression.
func (n *insertPlanner) inDerivedTable(s *semantics.Source) bool {
	return s.Block.Unit != n.Unit || slices.ContainsFunc(n.Sources, func(d *semantics.Source) bool {
		return d.Kind == semantics.Derived && d.Block.Unit == n.Unit &&
			d.Node.Range().Start <= s.Node.Range().Start && s.Node.Range().End <= d.Node.Range().End
	})
}

// gatherLocked is like subplan, but always gathers, and reads the latest rows with shared locks as
// an INSERT does. keyspace runs a query that names no other.
func (b *builder) gatherLocked(t *plan.Text, keyspace string) (*plan.Gather, error) {
	sub, stmt, err := b.derive(t)
	if err != nil {
		return nil, err
	}
	a, err := sub.analyze(stmt)
	if err != nil {
		return nil, err
	}
	a.guardPositions()
	if err := a.checkDistributable(); err != nil {
		return nil, err
	}
	p, err := a.gather()
	if err != nil {
		return nil, err
	}
	g := plan.AsGather(p.Root)
	if len(g.Tables) == 0 && !g.Session {
		g.Keyspace = keyspace
	}
	for _, table := range g.Tables {
		if r := table.Input; !r.Lock && table.Like == "" {
			r.Lock, r.Text = true, plan.Wrap("", r.Text, " LOCK IN SHARE MODE")
		}
	}
	return g, nil
}

// viewTable returns the table behind the columns that an INSERT into a view assigns.
func (n *insertPlanner) viewTable() (table *semantics.Source, err error) {
	refuse := func(what string) error {
		return errcode.New(errcode.Unsupported, "INSERT into a view "+what, "insert into its table")
	}
	if len(n.stmt.Returning) > 0 || n.stmt.RowAlias.Name != "" {
		return nil, refuse("with RETURNING or a row alias")
	}
	for _, name := range n.listedColumns() {
		if n.target.Column(name) == nil {
			return nil, errcode.New(errcode.InsertUnknownColumn, name)
		}
	}
	seen := map[*semantics.Column]bool{}
	for _, c := range n.target.Columns {
		for ; c != nil && c.Source.IsView() && c.Source.Def.View.Updatable; c = viewColumn(c) {
			if option := c.Source.Def.View.CheckOption; option == "LOCAL" || option == "CASCADED" {
				return nil, refuse("with CHECK OPTION")
			}
			if block := c.Source.Query.Unparen().Block; block == nil || len(block.Sources) != 1 {
				return nil, refuse("of several tables")
			} else if block.Where != nil && n.stmt.Replace && !n.b.env.Mode.MariaDB {
				return nil, refuse("with WHERE by REPLACE") // MySQL protects the rows that it hides
			}
		}
		if c == nil || !c.Source.Stored() || seen[c] {
			return nil, errcode.New(errcode.NotInsertable, n.target.Name)
		}
		table, seen[c] = c.Source, true
	}
	if table == nil {
		return nil, errcode.New(errcode.NotInsertable, n.target.Name)
	}
	return table, nil
}

// viewColumn returns the column that a view's column selects, or nil for an expression.
func viewColumn(c *semantics.Column) *semantics.Column {
	return c.Source.Query.Outputs[slices.Index(c.Source.Columns, c)].Column
}

// tableColumn returns the name that a column of the target has in the table that stores it.
func (n *insertPlanner) tableColumn(name string) string {
	for c := n.target.Column(name); c != nil && c.Source.IsView(); {
		c = viewColumn(c)
		name = c.Name
	}
	return name
}

// alwaysMaps reports whether v maps every literal of this kind to a shard, so that a single-row
// INSERT needs no check.
func alwaysMaps(v vindex.Vindex, lit *parse.Literal) bool {
	switch v.Type() {
	case "xxhash", "binary", "binary_md5", "unicode_loose_md5", "unicode_loose_xxhash":
		return true
	case "hash", "reverse_bits", "numeric":
		return lit.Kind == parse.LitInt
	}
	return false
}

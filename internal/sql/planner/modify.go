package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// modifier builds a Modify.
type modifier struct {
	*dmlPlanner
	op    *plan.Modify
	ed    *editor      // edits of the client's text for Select
	items []*plan.Text // of Select
	// encoded lists the values that need SelectedValue.Bytes.
	encoded []*plan.SelectedValue
	// exposed lists the extra select items of each view that contains a target.
	exposed  map[*semantics.Source][]string
	optional []*semantics.Source // see ModifyTarget.Ambiguous
	err      error
}

func (c *dmlPlanner) modifyPlan(op *plan.Modify, reason string) *plan.Plan {
	return &plan.Plan{Class: plan.Write, Root: op, Strategy: "write", Reason: reason}
}

func (c *dmlPlanner) invalidPlan() *plan.Plan {
	return c.modifyPlan(&plan.Modify{Check: c.check()}, "a server reports why the statement is invalid")
}

// modify plans the statement as a Modify. direct may be nil.
func (c *dmlPlanner) modify(direct *plan.Route, reason string) (_ *plan.Plan, err error) {
	if c.Root.Block.Grouped() || len(c.Root.Block.Windows) > 0 ||
		slices.ContainsFunc(c.Root.Block.Order, func(t semantics.Term) bool { return t.Expr == nil }) {
		return c.invalidPlan(), nil // a query would accept these
	}
	m := &modifier{dmlPlanner: c, ed: c.uncommented(), exposed: map[*semantics.Source][]string{}}
	m.op = &plan.Modify{
		Check: c.check(), Direct: direct, Delete: c.verb == "DELETE", Unrestricted: c.unrestricted(),
		Ignore: c.ignores(),
		Simple: len(c.Blocks) == 1 && len(c.Sources) == 1 && len(c.Unresolved)+len(c.Positions) == 0 &&
			c.Root.Limit == nil && len(c.Root.OrderBy) == 0,
	}
	lockNested(m.ed, c.Root.Node)
	for _, t := range c.targets {
		if err := m.checkTarget(t); err != nil {
			return nil, err
		}
		m.op.Targets = append(m.op.Targets, m.lower(t))
	}
	query := m.query()
	if m.err != nil {
		return nil, m.err
	}
	if m.op.Select, err = c.b.subplan(query); err != nil {
		return nil, err
	}
	if c.b.env.Mode.MariaDB && correlatesByText(c.Tree.Statement) {
		disableSubqueryCache(m.op.Select.Root)
	}
	return c.modifyPlan(m.op, reason), nil
}

func (c *dmlPlanner) ignores() bool {
	return slices.ContainsFunc(c.options, func(o parse.SelectOption) bool { return o.Name == "IGNORE" })
}

// uncommented returns an editor that removes the delimiters of executable comments, which a part of
// the statement may contain unpaired.
func (c *dmlPlanner) uncommented() *editor {
	ed, src := &editor{b: c.b}, c.b.src
	if !bytes.Contains(src, []byte("/*!")) && !bytes.Contains(src, []byte("/*M!")) {
		return ed
	}
	words := parse.Lexemes(src, c.b.env.Mode)
	for i := 1; i < len(words); i++ {
		if gap := (parse.Span{Start: words[i-1].End, End: words[i].Start}); bytes.ContainsRune(gap.Text(src), '*') {
			ed.replace(gap, " ")
		}
	}
	return ed
}

// checkTarget refuses a table whose rows cannot be changed by key.
func (m *modifier) checkTarget(t *dmlTarget) error {
	unsupported := func(what, next string) error { return errcode.New(errcode.Unsupported, m.verb+" "+what, next) }
	switch {
	case t.Def == nil && t.Kind == semantics.Unsharded && !hasCopies(t.Source):
		return unsupported("of a temporary or missing table, using tables of other keyspaces,",
			"copy the rows that it needs into a temporary table first")
	case t.Def == nil:
		return errcode.New(errcode.MissingTable, t.Table.Keyspace.Name, t.Table.Name)
	case !m.op.Delete && m.tracks(t) && cmp.Or(t.Def.Engine, "InnoDB") != "InnoDB":
		return unsupported("of a key of a table that cannot roll back", "use ENGINE=InnoDB")
	case m.history || containsWord(t.Ref.Extra.Text(t.Block.Src), "PORTION"):
		return unsupported("of history or of a portion of a period, in this form,", "change one shard at a time")
	}
	outer := false
	for s := t.Source; s != nil; s = s.Block.View {
		m.op.Joined = m.op.Joined || len(s.Block.Sources) > 1
		outer = outer || !slices.Contains(m.Selects[s.Block].Join.Inputs, s)
		if s.IsView() && (!m.op.Delete && checksRows(s) && m.checkingView(t) == "" ||
			len(s.Query.Unparen().OrderBy) > 0 && m.Root.Limit != nil && len(m.Root.OrderBy) == 0) {
			return unsupported("across shards through a view with CHECK OPTION or ORDER BY", "write to its table")
		}
	}
	if outer && !slices.ContainsFunc(t.Def.Columns, func(c catalog.Column) bool { return !c.Nullable }) {
		m.optional = append(m.optional, t.Source)
	}
	return nil
}

// lower adds the select items of a target and returns its operator.
func (m *modifier) lower(t *dmlTarget) *plan.ModifyTarget {
	env := m.b.env
	out := &plan.ModifyTarget{
		Table: t.Table, At: len(m.items), Tracked: m.tracks(t), Counted: m.raisesCounter(t),
		Unique: t.changedKeys(env.GlobalKeys(t.Table)), Ambiguous: slices.Contains(m.optional, t.Source),
	}
	out.View, m.op.KeylessView = m.checkingView(t), m.Root.Limit != nil && m.hidesKeys(t)
	key, unique := plan.RowKey(t.Def)
	for _, i := range key {
		c := t.Columns[i]
		m.items = append(m.items, transferText(plan.FixedText(m.expose(c)), c.Type))
		if !t.changes(c.Name) {
			out.Kept = append(out.Kept, i)
		} else if out.Tracked && c.Def.Generated == "" && !triggerAssigns(t.Def, c.Name, env.Mode) &&
			slices.ContainsFunc(t.set, func(a assignment) bool { return a.column == c }) {
			out.Assigned, m.op.Sequential = append(out.Assigned, i), env.Mode.MariaDB
		}
	}
	if t.Kind == semantics.Sharded {
		for _, name := range t.Table.Primary().Columns {
			if c := t.Column(name); c != nil { // the executor reports a missing column
				m.items = append(m.items, plan.FixedText(plan.VindexItem(m.expose(c), c.Type)))
			}
		}
		if out.Moves = t.changes(t.Table.Primary().Columns...); out.Moves {
			out.Unique = env.GlobalKeys(t.Table) // another writer's probe can miss a row that moves
		}
	}
	out.Stepwise = !unique || out.Moves || len(m.returns) > 0 || m.changesState() ||
		m.op.Ignore && (out.Tracked || hasCopies(t.Source)) ||
		len(t.changedKeys(env.UniqueKeys(t.Table))) > 0 ||
		slices.ContainsFunc(t.Def.Triggers, func(g catalog.Trigger) bool { return g.Event == m.verb }) ||
		slices.ContainsFunc(t.Def.ForeignKeys, func(k catalog.ForeignKey) bool { return k.ParentTable == t.Def.Name })
	(&splitter{modifier: m, target: t, out: out}).split()
	for i := range out.Values {
		if out.Values[i].Bytes != 0 {
			m.encoded = append(m.encoded, &out.Values[i])
		}
	}
	return out
}

// query returns the text of Modify.Select.
func (m *modifier) query() *plan.Text {
	order := m.order()
	m.readTargets()
	var items, from []*plan.Text
	alias := func(i int) string { return "_c" + strconv.Itoa(i+1) }
	for i, item := range m.items {
		items = append(items, plan.Wrap("", item, " AS "+alias(i)))
	}
	for _, t := range m.from {
		from = append(from, m.ed.compile(t.Range()))
	}
	q := new(plan.Text).AddClause("SELECT ", ", ", items).AddClause(" FROM ", ", ", from)
	if where := m.Root.Block.Where; where != nil {
		q.Add(plan.Wrap(" WHERE ", m.ed.compile(where.Range()), ""))
	}
	q.AddClause(" ORDER BY ", ", ", order)
	if m.Root.Limit != nil {
		q.Add(plan.Wrap(" ", m.ed.compile(m.Root.Limit.Span), ""))
	} else if len(m.encoded) > 0 { // LIMIT makes the server evaluate the derived table once
		q.Add(plan.FixedText(limitClause(allRows)))
	}
	q.Add(plan.FixedText(" FOR UPDATE"))
	if len(m.encoded) > 0 {
		outer := "SELECT _rows.*"
		for i, v := range m.encoded {
			v.Bytes = len(m.items) + 2*i
			outer += strings.ReplaceAll(", CAST(? AS BINARY), CAST(CHARSET(?) AS BINARY)", "?", alias(v.At))
		}
		q = plan.Wrap(outer+" FROM (", q, ") AS _rows")
	}
	if m.Root.With != nil {
		return new(plan.Text).AddClause("", " ", []*plan.Text{m.ed.compile(m.Root.With.Span), q})
	}
	return q
}

// order returns the sort keys of Select. If the order matters and no secondary index provides one,
// a server visits the rows in the order of the primary key.
func (m *modifier) order() (keys []*plan.Text) {
	for _, item := range m.Root.OrderBy {
		keys = append(keys, m.ed.compile(item.Span))
	}
	t := m.targets[0]
	key, unique := plan.RowKey(t.Def)
	if !unique || m.Root.Limit == nil && !m.op.Targets[0].Stepwise {
		return keys
	}
	if len(keys) > 0 {
		if c := m.Root.Block.Order[0].Column; c != nil && c.Def != nil && logical.Indexed(c) {
			return keys
		}
	} else if m.Root.Limit != nil { // sorting by another key would read and lock every matching row
		if c := m.indexedFilter(); c != nil && c.Source == t.Source && c != t.Columns[key[0]] {
			return []*plan.Text{plan.FixedText(m.expose(c))}
		}
	}
	for _, i := range key {
		keys = append(keys, plan.FixedText(m.expose(t.Columns[i])))
	}
	return keys
}

// indexedFilter returns the first column in WHERE that an index starts with, or nil.
func (c *dmlPlanner) indexedFilter() (found *semantics.Column) {
	parse.Walk(c.Root.Block.Where, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if column := baseColumn(c.ColumnOf(x)); column != nil && column.Def != nil && logical.Indexed(column) {
				found = cmp.Or(found, column)
			}
		case parse.Query, *parse.FuncCall:
			return false
		}
		return true
	})
	return found
}

func (c *dmlPlanner) unrestricted() bool { return c.Root.Limit == nil && c.indexedFilter() == nil }

// lockNested makes the queries nested in root take shared locks, as they do in a write on a single
// server. They then read the latest committed rows instead of the transaction's snapshot.
func lockNested(ed *editor, root parse.Node) {
	arms := map[parse.Node]bool{}
	parse.Walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SetOpStmt:
			arms[x.Left], arms[x.Right] = true, true
		case *parse.SelectStmt:
			if n == root || x.Lock != nil || len(x.From) == 0 {
				break
			}
			ed.insert(x.End, " LOCK IN SHARE MODE")
			if arms[x] {
				ed.insert(x.Start, "(")
				ed.insert(x.End, ")")
			}
		}
		return true
	})
}

// check returns the statement in a form that a server of the first target's keyspace can prepare.
// Derived tables stand in for the tables of other keyspaces. The text is empty if the targets are
// in several keyspaces.
func (c *dmlPlanner) check() *plan.Route {
	r := &plan.Route{Keyspace: c.b.env.Keyspace, Dest: plan.Dest{Kind: plan.DestAny}, Text: new(plan.Text)}
	if len(c.targets) > 0 {
		r.Keyspace = c.targets[0].Table.Keyspace.Name
	} else if at := slices.IndexFunc(c.Sources, func(s *semantics.Source) bool { return s.Table != nil }); at >= 0 {
		r.Keyspace = c.Sources[at].Table.Keyspace.Name
	}
	if slices.ContainsFunc(c.targets, func(t *dmlTarget) bool { return t.Table.Keyspace.Name != r.Keyspace }) {
		return r
	}
	if v := c.route(); v != nil && v.fast != nil { // the other shards may be down
		r.Dest = destOf(v.fast)
	}
	ed, foreign := &editor{b: c.b}, map[string]bool{}
	for _, s := range c.Sources {
		if s.Table != nil && s.Block.View == nil && s.Table.Keyspace.Name != r.Keyspace {
			if s.Def == nil || s.Node != s.Ref {
				return r
			}
			ed.replace(s.Ref.Span, standIn(s))
			foreign[s.Name] = true
		}
	}
	ed.dropSchemas(c.Root.Node, func(t parse.TableName) bool { return foreign[t.Name.Name] })
	for _, e := range c.qualify().edits {
		ed.put(e.span, e.with)
	}
	r.Text = ed.compile(c.b.statementSpan())
	return r
}

// describeModify is Describe for an UPDATE or DELETE that runs as a Modify, whose targets must not
// be replaced by derived tables. It returns nil for other statements.
func describeModify(src []byte, stmt parse.Statement, env plan.Env) (text []byte, keyspace string) {
	b := &builder{src: src, env: env}
	var p *plan.Plan
	switch stmt.(type) {
	case *parse.UpdateStmt, *parse.DeleteStmt:
		p, _ = b.statement(stmt) // execution reports the error
	}
	if p == nil {
		return nil, ""
	}
	m, ok := p.Root.(*plan.Modify)
	if !ok {
		return nil, ""
	}
	if text = m.Check.Text.Append(nil, src, nil); len(text) == 0 {
		text = []byte("DO 0")
		for _, x := range parse.Lexemes(src, env.Mode) {
			if string(x.Text(src)) == "?" {
				text = append(text, ", ?"...)
			}
		}
	}
	return text, m.Check.Keyspace
}

package planner

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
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

func (d *dmlPlanner) modifyPlan(op *plan.Modify, reason string) *plan.Plan {
	return &plan.Plan{Class: plan.Write, Root: op, Reason: reason}
}

// invalidPlan returns a plan that only has a server prepare the statement, for the usual error.
func (d *dmlPlanner) invalidPlan() *plan.Plan {
	return d.modifyPlan(&plan.Modify{Check: d.check()}, "a server reports why the statement is invalid")
}

// modify plans the statement as a Modify.
func (d *dmlPlanner) modify(reason string) (_ *plan.Plan, err error) {
	// A write allows no aggregates, windows or ORDER BY 1. The query for its rows would accept
	// them.
	block := d.Root.Block
	ordersByPosition := slices.ContainsFunc(block.Order, func(t semantics.Term) bool { return t.Expr == nil })
	if block.Grouped() || len(block.Windows) > 0 || ordersByPosition {
		return d.invalidPlan(), nil
	}

	// If a row matches, the query and the write by key find every error of such a statement.
	oneTable := len(d.Blocks) == 1 && len(d.Sources) == 1
	resolved := len(d.Unresolved) == 0 && len(d.Positions) == 0
	unordered := d.Root.Limit == nil && len(d.Root.OrderBy) == 0

	m := &modifier{dmlPlanner: d, ed: d.b.uncommented(), exposed: map[*semantics.Source][]string{}}
	m.op = &plan.Modify{
		Check: d.check(), Simple: oneTable && resolved && unordered,
		Delete: d.verb == "DELETE", Ignore: d.ignores(), Unrestricted: d.unrestricted(),
	}
	lockNested(m.ed, d.Root.Node)
	d.orderAliases()
	for _, t := range d.targets {
		if err := m.checkTarget(t); err != nil {
			return nil, err
		}
		// The select items name the target's columns without its database.
		if hasNamesake(t.Source, t.Block.Sources) {
			return nil, refuseNamesakes()
		}
		m.op.Targets = append(m.op.Targets, m.lower(t))
	}
	m.planKeys()
	m.op.DeletedKey = m.deletedKey()
	m.op.Describe = m.describeReturning()
	if d.b.env.Replayable && oneTable {
		m.avoidCoveringIndex()
	}
	query := m.query() // after the targets, which add its select items
	if m.err != nil {
		return nil, m.err
	}
	d.b.root().write = &selectForWrite{
		ordered: len(d.Root.OrderBy) > 0, ownLocks: props.TakesRowLocks(d.Root.Node), readOnly: d.readOnlyTables(),
	}
	m.op.Select, err = d.b.subplan(query)
	d.b.root().write = nil
	if err != nil {
		return nil, err
	}
	// A query may reuse the result of a subquery where the write would evaluate it again.
	if d.b.env.Mode.MariaDB && correlatesByText(d.Tree.Statement) {
		// The queries of an OrderedLock are planned later, and would use the cache.
		if ordered, ok := m.op.Select.Root.(*plan.OrderedLock); ok {
			m.op.Select.Root = ordered.Input
		}
		disableSubqueryCache(m.op.Select.Root)
	}
	return d.modifyPlan(m.op, reason), nil
}

// avoidCoveringIndex makes Select name a column that no index has. A server may otherwise scan a
// whole index that covers the query, and wait for rows that the client's write would never visit.
func (m *modifier) avoidCoveringIndex() {
	t := m.targets[0]
	for i := range t.Def.Columns {
		c := &t.Def.Columns[i]
		if c.Generated == "" && !keyed.IsInIndex(t.Def, c) {
			m.items = append(m.items, plan.FixedText("ISNULL("+m.expose(t.Columns[i])+")"))
			return
		}
	}
}

// orderAliases puts the targets in the order of FROM if two of them are one table. A server writes
// them in that order, so the later alias wins if both assign a column of one row.
func (d *dmlPlanner) orderAliases() {
	if !slices.ContainsFunc(d.targets, d.hasOtherAlias) {
		return
	}
	position := func(t *dmlTarget) int { return slices.Index(d.Sources, t.Source) }
	slices.SortFunc(d.targets, func(x, y *dmlTarget) int { return cmp.Compare(position(x), position(y)) })
}

// hasOtherAlias reports whether an UPDATE also changes the table of t under another name.
func (d *dmlPlanner) hasOtherAlias(t *dmlTarget) bool {
	d.Meter.Scan(len(d.targets))
	isAlias := func(other *dmlTarget) bool { return other != t && other.Def == t.Def }
	return d.verb == "UPDATE" && slices.ContainsFunc(d.targets, isAlias)
}

// describeReturning returns plan.Modify.Describe. The targets must have been lowered.
func (m *modifier) describeReturning() *plan.Text {
	hasValues := slices.ContainsFunc(m.op.Targets, func(t *plan.ModifyTarget) bool { return len(t.Values) > 0 })
	if len(m.returns) == 0 || !hasValues || m.op.Check.Text.Empty() {
		return nil
	}
	ed := m.standIns(m.op.Check.Database)
	ed.edits = append(ed.edits, m.b.uncommented().edits...)
	var items, from []*plan.Text
	for _, item := range m.returns {
		items = append(items, ed.compile(item.Span))
	}
	for _, table := range m.from {
		from = append(from, ed.compile(table.Range()))
	}
	query := new(plan.Text)
	if m.Root.With != nil {
		query = plan.Wrap("", ed.compile(m.Root.With.Span), " ")
	}
	query.AddClause("SELECT ", ", ", items).AddClause(" FROM ", ", ", from).AddFixed(" LIMIT 0")
	return query
}

func (d *dmlPlanner) ignores() bool {
	return slices.ContainsFunc(d.options, func(o parse.SelectOption) bool { return o.Name == "IGNORE" })
}

// uncommented returns an editor that removes the delimiters of executable comments, which a part of
// the statement may contain unpaired.
func (b *builder) uncommented() *editor {
	ed := &editor{b: b}
	src := b.src
	if !bytes.Contains(src, []byte("/*!")) && !bytes.Contains(src, []byte("/*M!")) {
		return ed
	}
	// The contents of such a comment are tokens, so its delimiters lie in the gaps between tokens.
	tokens := parse.Lexemes(src, b.env.Mode)
	for i := 1; i < len(tokens); i++ {
		gap := parse.Span{Start: tokens[i-1].End, End: tokens[i].Start}
		if bytes.ContainsRune(gap.Text(src), '*') {
			ed.replace(gap, " ")
		}
	}
	return ed
}

// checkTarget refuses a table whose rows cannot be changed by key. It also records how the joins
// and views around the table affect the rows of Select.
func (m *modifier) checkTarget(t *dmlTarget) error {
	unsupported := func(what, next string) error { return errcode.New(errcode.Unsupported, m.verb+" "+what, next) }
	switch {
	case t.Def == nil && t.Kind == semantics.Unsharded && !hasCopies(t.Source):
		// The catalog does not know the keys of a temporary table.
		return unsupported("of a temporary or missing table, using tables of other keyspaces,",
			"copy the rows that it needs into a temporary table first")
	case t.Def == nil && m.b.isTemporary(t.Table.Database.Name, t.Table.Name): // a view means the permanent table
		return errcode.New(errcode.HiddenByTemporary, t.Table.String())
	case t.Def == nil:
		return errcode.New(errcode.MissingTable, t.Table.Database.Name, t.Table.Name)
	case !m.op.Delete && m.tracks(t) && cmp.Or(t.Def.Engine, "InnoDB") != "InnoDB":
		// The gateway writes first, and undoes the write if another shard has a duplicate.
		return unsupported("of a key of a table that cannot roll back", "use ENGINE=InnoDB")
	case m.hasOtherAlias(t) && !hasRowKey(t.Def):
		// After the first write, nothing would identify a row for the second.
		return unsupported("of a table without a primary key through two aliases, across shards,",
			"give "+t.Table.String()+" a primary key, or use one statement for each alias")
	case m.b.limitsDeletedRows(m.Root.Node, t.Table):
		return refuseLimitOfDeletedRows()
	case m.history || constraint.HasPortion(t.Source):
		// A write by key would change the whole current row instead.
		return unsupported("of history or of a portion of a period, in this form,", "change one shard at a time")
	}

	outerJoined := false
	for s := t.Source; s != nil; s = s.Block.View {
		m.op.Joined = m.op.Joined || len(s.Block.Sources) > 1
		outerJoined = outerJoined || !slices.Contains(m.Selects[s.Block].Join.Inputs, s)
		if !s.IsView() {
			continue
		}
		// A write to the table itself would bypass the view's condition.
		skipsCheck := !m.op.Delete && checksRows(s) && m.checkingView(t) == ""
		// The order of the view would choose the rows for LIMIT, but Select sorts by the key.
		usesViewOrder := len(s.Query.Unparen().OrderBy) > 0 && m.Root.Limit != nil && len(m.Root.OrderBy) == 0
		if skipsCheck || usesViewOrder {
			return unsupported("across shards through a view with CHECK OPTION or ORDER BY", "write to its table")
		}
	}
	// Without a NOT NULL column, a stored row of NULLs looks like one that the outer join has
	// added.
	if outerJoined && all(t.Def.Columns, func(c catalog.Column) bool { return c.Nullable }) {
		m.optional = append(m.optional, t.Source)
	}
	return nil
}

// limitsDeletedRows reports whether stmt is a DELETE IGNORE with LIMIT on MariaDB that may skip a
// parent in table t. MariaDB does not count such a row, and goes on beyond those that a query with
// that LIMIT would select.
func (b *builder) limitsDeletedRows(stmt parse.Statement, t *vschema.Table) bool {
	x, isDelete := stmt.(*parse.DeleteStmt)
	if !isDelete || x.Limit == nil {
		return false
	}
	hasLocalChildren := len(b.env.Catalog.Database(t.Database.Name).Children(t.Name)) > 0
	hasChildren := hasLocalChildren || len(b.env.Children(t)) > 0
	return b.env.Mode.MariaDB && props.IgnoresErrors(x) && hasChildren
}

func refuseLimitOfDeletedRows() error {
	return errcode.New(errcode.Unsupported, "on MariaDB, DELETE IGNORE with LIMIT of a parent table in this form",
		"remove the LIMIT, or exclude the rows that have children with NOT EXISTS")
}

func hasRowKey(t *catalog.Table) bool {
	_, unique := plan.RowKey(t)
	return unique
}

// lower adds the select items of a target and returns its operator.
func (m *modifier) lower(t *dmlTarget) *plan.ModifyTarget {
	env := m.b.env
	out := &plan.ModifyTarget{
		Table: t.Table, View: m.checkingView(t), At: len(m.items), Tracked: m.tracks(t), Counted: m.raisesCounter(t),
		Unique: t.changedKeys(env.GlobalKeys(t.Table)), Indexes: t.changedIndexes(env),
		Ambiguous: slices.Contains(m.optional, t.Source),
		// Only a confirmed temporary table has a definition.
		Temporary: env.Catalog.Database(t.Table.Database.Name).IsTemporary(t.Table.Name) &&
			env.Catalog.Table(t.Table.Database.Name, t.Table.Name) != nil,
	}
	m.op.KeylessView = m.Root.Limit != nil && m.hidesKeys(t)

	// The key finds the row for the write. Afterwards, a tracked row must be found again.
	key, unique := plan.RowKey(t.Def)
	for _, i := range key {
		c := t.Columns[i]
		m.items = append(m.items, plan.FixedText(exact.SelectStored(m.expose(c), c.Type)))
		if !t.changes(c.Name) {
			out.Kept = append(out.Kept, i)
			continue
		}
		assigned := slices.ContainsFunc(t.set, func(a assignment) bool { return a.column == c })
		serverComputes := c.Def.Generated != "" || env.Props().TriggerAssigns(t.Def, c.Name)
		if out.Tracked && assigned && !serverComputes {
			// A later assignment copies the new value to a variable, so it must see the earlier
			// ones.
			out.Assigned = append(out.Assigned, i)
			m.op.Sequential = env.Mode.MariaDB
		}
	}
	// The sharding key tells the executor which shard has the row.
	if isSharded(t.Source) {
		shardingKey := t.Table.Primary().Columns
		for _, name := range shardingKey {
			if c := t.Column(name); c != nil { // the executor reports a missing column
				m.items = append(m.items, plan.FixedText(plan.VindexItem(m.expose(c), c.Type)))
			}
		}
		out.Moves = t.changes(shardingKey...)
		if out.Moves { // another writer's uniqueness check can miss a row that moves
			out.Unique = env.GlobalKeys(t.Table)
		}
	}
	// Identical rows of a table without a key can only be changed with LIMIT 1.
	// A redo record must omit a row that IGNORE has skipped, because its parent may arrive later.
	maySkipOrphan := m.op.Ignore && !m.op.Delete && len(t.Def.ForeignKeys) > 0
	out.Stepwise = !unique || maySkipOrphan || m.needsRowOrder(t, out)

	(&assignmentPlanner{modifier: m, target: t, out: out}).planAssignments()
	for i := range out.Values {
		// Their extra columns follow the items of all targets; see query.
		if out.Values[i].Bytes != 0 {
			m.encoded = append(m.encoded, &out.Values[i])
		}
	}
	return out
}

// needsRowOrder reports whether the rows of a target must change one at a time, in order, because
// the client could tell the difference from a batch.
func (m *modifier) needsRowOrder(t *dmlTarget, op *plan.ModifyTarget) bool {
	// Through a foreign key to the same table, one row can affect the next.
	refersToItself := func(k catalog.ForeignKey) bool { return k.ParentTable == t.Def.Name }
	return m.observesRows(t, op) || slices.ContainsFunc(t.Def.ForeignKeys, refersToItself)
}

// observesRows is needsRowOrder for all reasons but foreign keys.
func (m *modifier) observesRows(t *dmlTarget, op *plan.ModifyTarget) bool {
	if op.Moves || len(m.returns) > 0 || m.changesState() {
		return true
	}
	// A batch does not show which of its rows IGNORE has skipped.
	if m.op.Ignore && (op.Tracked || hasCopies(t.Source)) {
		return true
	}
	// SET id = id + 1 fails or succeeds depending on the order.
	if len(t.changedKeys(m.b.env.UniqueKeys(t.Table))) > 0 {
		return true
	}
	// Through a trigger, one row can affect the next.
	return slices.ContainsFunc(t.Def.Triggers, func(x catalog.Trigger) bool { return x.Event == m.verb })
}

// query returns the text of Modify.Select.
func (m *modifier) query() *plan.Text {
	// The sort keys may expose more columns, so they must be known before the views are written.
	order := m.order()
	m.readTargets()

	alias := func(i int) string { return "_c" + strconv.Itoa(i+1) }
	var items, from []*plan.Text
	for i, item := range m.items {
		items = append(items, plan.Wrap("", item, " AS "+alias(i)))
	}
	for _, table := range m.from {
		from = append(from, m.ed.compile(table.Range()))
	}
	query := new(plan.Text).AddClause("SELECT ", ", ", items).AddClause(" FROM ", ", ", from)
	if where := m.Root.Block.Where; where != nil {
		query.Add(plan.Wrap(" WHERE ", m.filter(semantics.Expr{Unit: m.Root.Unit, Node: where}, m.ed), ""))
	}
	query.AddClause(" ORDER BY ", ", ", order)
	if m.Root.Limit != nil {
		query.Add(plan.Wrap(" ", m.ed.compile(m.Root.Limit.Span), ""))
	} else if len(m.encoded) > 0 { // LIMIT makes the server evaluate the derived table below once
		query.AddFixed(limitClause(allRows))
	}
	// The rows must not change between this query and the writes.
	query.AddFixed(m.writeLockClause())

	// A string would be converted to character_set_results, so its bytes and character set are
	// selected too. They come from a derived table, because repeating UUID() gives another value.
	if len(m.encoded) > 0 {
		outer := "SELECT _rows.*"
		for i, v := range m.encoded {
			v.Bytes = len(m.items) + 2*i
			stored := "CAST(" + alias(v.At) + " AS BINARY)"
			if v.IsDocument {
				stored = exact.Select("_rows."+alias(v.At), &catalog.Type{Kind: value.KindJSON})
			}
			outer += fmt.Sprintf(", %s, CAST(CHARSET(%s) AS BINARY)", stored, alias(v.At))
		}
		query = plan.Wrap(outer+" FROM (", query, ") AS _rows")
	}
	if m.Root.With != nil {
		return plan.JoinTexts([]*plan.Text{m.ed.compile(m.Root.With.Span), query}, " ")
	}
	return query
}

// filter returns a condition of Select, in the form that props.Recheck requires. where belongs to
// the write or to a view around its target, and ed has the edits of that text.
func (m *modifier) filter(where semantics.Expr, ed *editor) *plan.Text {
	if m.op.Joined { // a server runs such a write like a query
		return ed.compile(where.Node.Range())
	}
	env := m.b.env
	pieces := props.Recheck{
		Write: m.Statement, Target: m.targets[0].Source, Mode: env.Mode,
		Function: func(f *parse.FuncCall) *catalog.Routine {
			if env.Props().ChangesState(f) {
				return nil
			}
			return env.Catalog.Database(cmp.Or(f.Schema.Name, env.Database)).Function(f.Name)
		},
	}.Filter(where)
	text := new(plan.Text)
	for _, piece := range pieces {
		if span, isSpan := piece.(parse.Span); isSpan {
			text.Add(ed.compile(span))
		} else {
			text.AddFixed(piece.(string))
		}
	}
	return text
}

// order returns the sort keys of Select. If the order matters and no secondary index provides one,
// a server visits the rows in the order of the primary key.
func (m *modifier) order() (keys []*plan.Text) {
	for _, item := range m.Root.OrderBy {
		keys = append(keys, m.ed.compile(item.Span))
	}
	t := m.targets[0]
	rowKey, unique := plan.RowKey(t.Def)
	orderMatters := m.Root.Limit != nil || m.op.Targets[0].Stepwise
	// Otherwise the rows may come in any order, or have no key to sort by.
	if !unique || !orderMatters {
		return keys
	}
	if len(keys) > 0 {
		// The server can read this index in order. More sort keys would make it sort, and lock, all
		// matching rows.
		if c := m.Root.Block.Order[0].Column; c != nil && logical.Indexed(c) {
			return keys
		}
	} else if m.Root.Limit != nil {
		// For the same reason, DELETE ... WHERE created < ? LIMIT 100 follows the index on created.
		if c := m.indexedFilter(); c != nil && c.Source == t.Source && c != t.Columns[rowKey[0]] {
			return []*plan.Text{plan.FixedText(m.expose(c))}
		}
	}
	// The key breaks ties, so that all shards together are read in one server's order.
	for _, i := range rowKey {
		keys = append(keys, plan.FixedText(m.expose(t.Columns[i])))
	}
	return keys
}

// indexedFilter returns the first column in WHERE that an index starts with, or nil.
func (d *dmlPlanner) indexedFilter() (found *semantics.Column) {
	d.b.walk(d.Root.Block.Where, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if column := baseColumn(d.ColumnOf(x)); column != nil && logical.Indexed(column) {
				found = cmp.Or(found, column)
			}
		case parse.Query, *parse.FuncCall: // an index does not help with YEAR(created) = 2020
			return false
		}
		return true
	})
	return found
}

// unrestricted reports whether sql_safe_updates forbids the statement. The servers cannot tell,
// because they see only writes by key.
func (d *dmlPlanner) unrestricted() bool { return d.Root.Limit == nil && d.indexedFilter() == nil }

// lockNested makes the queries nested in root take shared locks, as they do in a write on a single
// server. They then read the latest committed rows instead of the transaction's snapshot.
func lockNested(ed *editor, root parse.Node) {
	isArm := map[parse.Node]bool{}
	parse.Walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SetOpStmt:
			isArm[x.Left] = true
			isArm[x.Right] = true
		case parse.Query:
			clause, span := semantics.MissingSharedLock(x, ed.b.env.Mode), x.Range()
			if n == root || clause == "" { // the caller locks the root
				break
			}
			ed.insert(span.End, clause)
			if isArm[x] { // an arm of UNION can have a locking clause only in parentheses
				ed.insert(span.Start, "(")
				ed.insert(span.End, ")")
			}
		}
		return true
	})
}

// check returns the statement in a form that a server of the first target's database can prepare.
// Derived tables stand in for the tables of other databases. The text is empty if the targets are
// in several databases.
func (d *dmlPlanner) check() *plan.Route {
	route := &plan.Route{Database: d.b.env.Database, Dest: plan.Dest{Kind: plan.DestAny}, Text: new(plan.Text)}
	// An invalid statement may have no target. Any of its tables then selects the database.
	if len(d.targets) > 0 {
		route.Database = d.targets[0].Table.Database.Name
	} else if at := slices.IndexFunc(d.Sources, func(s *semantics.Source) bool { return s.Table != nil }); at >= 0 {
		route.Database = d.Sources[at].Table.Database.Name
	}
	// A stand-in cannot be a target, because a derived table is not updatable.
	if !all(d.targets, func(t *dmlTarget) bool { return t.Table.Database.Name == route.Database }) {
		return route
	}
	if shards := d.route(); shards.singleShard() { // the other shards may be down
		route.Dest = destOf(shards.fast)
	}
	if ed := d.standIns(route.Database); ed != nil {
		route.Text = ed.compile(d.b.statementSpan())
	}
	return route
}

// standIns returns the edits that replace the tables outside a database with derived tables. It
// returns nil if that is impossible.
func (d *dmlPlanner) standIns(database string) *editor {
	ed := &editor{b: d.b}
	replaced := map[string]bool{}
	for _, s := range d.Sources {
		if s.Table == nil || s.Block.View != nil || s.Table.Database.Name == database {
			continue
		}
		if s.Def == nil || s.Node != s.Ref { // its columns are unknown, or it is in TABLE t
			return nil
		}
		// A derived table has no database, by which a column could tell it from another table.
		if hasNamesake(s, d.Sources) {
			return nil
		}
		ed.replace(s.Ref.Span, standIn(s))
		replaced[s.Name] = true
	}
	ed.dropSchemas(d.Root.Node, func(t parse.TableName) bool { return replaced[t.Name.Name] })
	// These come last, so that a stand-in wins over a new name for the same table.
	ed.edits = append(ed.edits, d.qualify().edits...)
	return ed
}

// describeModify is Describe for an UPDATE or DELETE that runs as a Modify, whose targets must not
// be replaced by derived tables. It returns nil for other statements.
func (b *builder) describeModify(stmt parse.Statement) (text []byte, database string) {
	src := b.src
	switch stmt.(type) {
	case *parse.UpdateStmt, *parse.DeleteStmt:
	default:
		return nil, ""
	}
	// The plan's Check is the statement with stand-ins for the tables that are only read.
	p, err := b.statement(stmt)
	if err != nil { // execution reports it
		return nil, ""
	}
	op, ok := p.Root.(*plan.Modify)
	if !ok {
		return nil, ""
	}
	if !op.Check.Text.Empty() {
		return op.Check.Text.Append(nil, src, nil), op.Check.Database
	}
	// No server can prepare the statement. This one has no result either, and as many parameters.
	text = []byte("DO 0")
	for _, token := range parse.Lexemes(src, b.env.Mode) {
		if string(token.Text(src)) == "?" {
			text = append(text, ", ?"...)
		}
	}
	return text, op.Check.Database
}

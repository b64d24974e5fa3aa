package planner

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// insertPlanner contains the state for planning one INSERT or REPLACE.
type insertPlanner struct {
	*analysis
	stmt   *parse.InsertStmt
	target *semantics.Source
	def    *catalog.Table // nil for a temporary table
	op     *plan.Insert
	ed     *editor
	extra  []*plan.Text // select items for Upsert.Sources
	// mustStage is true if the shards must get constants; see plan.Env.Replayable.
	mustStage bool
}

// insert plans INSERT and REPLACE.
func (b *builder) insert(x *parse.InsertStmt) (*plan.Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "INSERT")
	}
	a, err := b.analyze(x)
	if err != nil {
		return nil, err
	}
	target := a.Root.Block.Sources[0]
	// A table of a system schema. The server decides whether it may be written.
	if target.Table == nil {
		return b.anyShardPlan(plan.Write, "system table"), nil
	}
	events := []string{"INSERT"}
	if x.Replace || len(x.OnDuplicate) > 0 { // these can fire any trigger
		events = nil
	}
	if err := b.checkCopies(target.Table, events...); err != nil {
		return nil, err
	}
	if err := b.checkOpaqueView(target); err != nil {
		return nil, err
	}

	// A table on one shard needs the gateway only to generate keys or to use other shards.
	onOneShard := target.Stored() && !isSharded(target) && !hasCopies(target)
	onOneShard = onOneShard && !needsKeyWork(b.env, x, target.Table)
	throughPlainView := target.IsView() && a.viewsNeedNoGateway()
	shardSuffices := onOneShard && b.env.AutoColumn(target.Table) == "" || throughPlainView
	// Staging turns the rows into constants. It needs the definition, which a temporary table
	// lacks.
	isRewritten := b.env.Replayable && target.Def != nil
	// A statement that is off the list only for its duplicates needs just a search for those.
	resolvesDuplicates := x.Ignore || len(x.OnDuplicate) > 0
	mustStage := isRewritten && !(resolvesDuplicates && b.hasKnownRows(x, target.Def))
	hasClientList := len(x.Columns) > 0 && !b.env.FillsNewTable
	omitsColumns := b.env.Mode.MariaDB && x.Query != nil && !hasClientList
	// CREATE TABLE ... SELECT has added the column list, which only a staging table can do without.
	hasAddedList := omitsColumns && len(x.Columns) > 0 && target.Def != nil
	mustStage = mustStage || hasAddedList && a.insertsExpressions()
	if shardSuffices && !mustStage && !isRewritten {
		if shard := a.route(); shard.singleShard() {
			return b.push(plan.Write, shard, a.qualify().rewrite(b.statementSpan())), nil
		}
	}

	ins := &insertPlanner{analysis: a, stmt: x, target: target, ed: a.qualify(), mustStage: mustStage, op: &plan.Insert{
		Replace: x.Replace, Ignore: x.Ignore, Bulk: x.Bulk, Select: x.Query != nil, OmitsColumns: omitsColumns,
	}}
	// Each step needs the ones before it. Whether a shard can run the statement as it is follows
	// only from the keys and the ON DUPLICATE KEY UPDATE clause.
	if err := ins.findTable(); err != nil {
		return nil, err
	}
	if err := ins.planText(); err != nil {
		return nil, err
	}
	if err := ins.planUpsert(); err != nil {
		return nil, err
	}
	ins.planKeys()
	ins.findNeeded()
	stagingShard, err := ins.pinOfRows()
	if err != nil {
		return nil, err
	}
	canRunAsItIs := stagingShard == nil && !mustStage && !isRewritten
	if p := ins.pushDown(); p != nil && canRunAsItIs {
		return p, nil
	}
	if err := ins.planSource(); err != nil {
		return nil, err
	}
	ins.op.Staged = ins.op.Staged || mustStage
	// In VALUES (NEXTVAL(ids), 'a'), the row's own shard would use its copy of the sequence.
	if stagingShard != nil {
		ins.op.Staged = true
		if ins.op.Source.Final == nil { // a gather has chosen its server already
			ins.op.Source.Database = stagingShard.database.Name
			ins.op.Source.Pinned = stagingShard.id
		}
	}
	if err := ins.stageWithSequence(); err != nil {
		return nil, err
	}
	ins.op.SharesTriggerVariable = ins.sharesTriggerVariable()
	evaluatesRowsTogether := ins.op.Select || len(ins.op.Rows) > 1 && ins.op.Source.Final != nil
	if ins.op.SharesTriggerVariable && evaluatesRowsTogether {
		return nil, errcode.New(errcode.Unsupported,
			"across shards, an INSERT with a query that shares a changing variable with its trigger",
			"copy the variable to another one first, or insert one row at a time")
	}
	// Without slots, or with batches, the plan contains this statement's own values or offsets.
	reusable := len(b.slots) > 0 && x.Bulk == nil
	return &plan.Plan{
		Class: plan.Write, Root: ins.op, NoCache: !reusable || len(b.slots) > maxCachedValues,
		Reason: "each row goes to its shard",
	}, nil
}

// insertsExpressions reports whether the query of an INSERT may select more than plain columns.
func (a *analysis) insertsExpressions() bool {
	block := a.Root.Block.Nested[0].Unparen().Block
	return block == nil || slices.ContainsFunc(block.Outputs, func(o *semantics.Output) bool { return o.Column == nil })
}

// sharesTriggerVariable returns plan.Insert.SharesTriggerVariable.
func (ins *insertPlanner) sharesTriggerVariable() bool {
	// Without a tree, the effects are those of the triggers alone.
	write := props.Statement{Class: plan.Write, Tables: []string{ins.op.Table.String()}}
	triggers := ins.b.env.Props().EffectsOf(write, 0)
	if triggers == nil {
		return false
	}
	// As a read, the statement has the effects of its own text and of the functions that it calls.
	values := props.Statement{Src: ins.b.src, Tree: ins.stmt, Class: plan.Read}
	return triggers.SharesVariable(ins.b.env.Props().EffectsOf(values, props.UsesOf(ins.stmt, ins.b.env.Mode)))
}

// maxCachedValues is the maximum number of literals in an INSERT whose plan is cached. Each adds
// about 100 bytes to the plan.
const maxCachedValues = 256

// findTable determines the table and the columns that receive the rows.
func (ins *insertPlanner) findTable() (err error) {
	op, env := ins.op, ins.b.env
	stored := ins.target
	if stored.IsView() {
		if stored, err = ins.viewTable(); err != nil {
			return err
		}
	}
	op.Table = stored.Table
	op.Copies = plan.Copies(stored.Table)
	if op.Copies != nil { // all writers start at the source, whichever copy they name
		op.Table = op.Copies[0]
	}
	for _, table := range op.Copies {
		ins.b.recordTable(table.Database.Name, table.Name)
	}
	// The shards' statements always list their columns, with the names that the table has.
	op.Columns = ins.listedColumns()
	op.ImpliesColumns = len(op.Columns) > len(ins.stmt.Columns)+len(ins.stmt.Set)
	for i, name := range op.Columns {
		op.Columns[i] = ins.tableColumn(name)
	}
	op.Keys = env.UniqueKeys(op.Table)
	op.Indexes = env.GlobalIndexes(op.Table)

	// A table that the catalog lacks may be a temporary one, unless a spread database declares it.
	database := op.Table.Database
	ins.def = env.Catalog.Table(database.Name, op.Table.Name)
	mustExist := database.Sharded && database.Table(op.Table.Name) == op.Table || env.EnforcesKeys(op.Table)
	if ins.def == nil && mustExist && env.Catalog.Database(database.Name) != nil {
		return errcode.New(errcode.MissingTable, database.Name, op.Table.Name)
	}
	return nil
}

// listedColumns returns the columns for which the rows have values, as the target names them. The
// result is nil if they are unknown.
func (ins *insertPlanner) listedColumns() (names []string) {
	x := ins.stmt
	for _, c := range x.Columns {
		names = append(names, c.Name)
	}
	for _, set := range x.Set {
		names = append(names, set.Column.Name.Name)
	}
	if names != nil {
		return names
	}
	switch {
	case len(x.Rows) > 0 && len(x.Rows[0].Values) == 0: // VALUES ()
		return []string{}
	case ins.target.IsView() && len(ins.target.Def.Columns) == 0: // see catalog.View.Flagged
		for _, c := range ins.target.Columns {
			names = append(names, c.Name)
		}
	case ins.target.Def != nil:
		for _, c := range ins.target.Def.Columns {
			if !c.Invisible {
				names = append(names, c.Name)
			}
		}
	case ins.target.Table.Authoritative: // the vschema lists all columns
		for _, c := range ins.target.Table.Columns {
			names = append(names, c.Name)
		}
	}
	return names
}

// planText divides the statement into the parts from which the shards' statements are built.
func (ins *insertPlanner) planText() error {
	x, op := ins.stmt, ins.op
	// The rows can go to a table of another name, so t.a and the columns of a view become plain
	// columns of that table. Subqueries keep their names.
	ins.b.walk(x, func(n parse.Node) bool {
		ref, isRef := n.(*parse.ColumnRef)
		if !isRef {
			_, isQuery := n.(parse.Query)
			return !isQuery
		}
		c := ins.ColumnOf(ref)
		if c == nil || c.Source != ins.target {
			return true
		}
		if (ref.Table.Name.Name != "" || ins.target.IsView()) && ins.renames(ref) {
			// An earlier edit of the qualifier would take precedence.
			ins.ed.edits = slices.DeleteFunc(ins.ed.edits, func(e edit) bool { return e.span == ref.Table.Span })
			ins.ed.replace(ref.Span, value.Ident(ins.tableColumn(c.Name)))
		}
		return true
	})
	// The executor puts a table name, the columns and each shard's rows between these parts.
	op.Head = ins.ed.compile(parse.Span{End: x.Table.Start})
	op.Partition = ins.ed.compile(x.Partition)
	op.Returning = ins.ed.compile(x.ReturningSpan)
	if x.Bulk != nil { // the executor parses these rows one batch at a time
		return nil
	}
	for i, values := range ins.rows() {
		// A shard would count the rows of its own statement, and report another number.
		if op.Columns != nil && len(values) != len(op.Columns) {
			return errcode.New(errcode.ColumnCount, i+1)
		}
		row := make([]plan.InsertValue, len(values))
		for j, e := range values {
			row[j] = ins.b.insertValue(e)
			// The gateway can route by a constant. Any other value is an expression for a server.
			if row[j].Default || row[j].Known {
				continue
			}
			row[j].Text = ins.ed.compile(e.Range())
			// Each copy of a reference table could compute another value.
			op.Staged = op.Staged || op.Copies != nil
		}
		op.Rows = append(op.Rows, row)
	}
	return nil
}

// renames reports whether a reference to the target may be evaluated for a table of another name.
func (ins *insertPlanner) renames(ref *parse.ColumnRef) bool {
	// The rows may be staged in a temporary table.
	x := ins.stmt
	inSet := len(x.Set) > 0 && ref.End <= x.Set[len(x.Set)-1].End
	if ref.End <= x.RowsSpan.End || inSet {
		return true
	}
	// The later clauses run on the table itself and on its copies.
	schema := ref.Table.Schema.Name
	differs := func(t *vschema.Table) bool {
		return t.Name != ins.target.Name || schema != "" && schema != t.Database.Name
	}
	return differs(ins.op.Table) || slices.ContainsFunc(ins.op.Copies, differs)
}

// rows returns the expressions of the VALUES or SET clause.
func (ins *insertPlanner) rows() (rows [][]parse.Expr) {
	if len(ins.stmt.Set) > 0 {
		// INSERT ... SET a = 1, b = 2 has one row.
		var row []parse.Expr
		for _, set := range ins.stmt.Set {
			row = append(row, set.Value)
		}
		return [][]parse.Expr{row}
	}
	for _, row := range ins.stmt.Rows {
		rows = append(rows, row.Values)
	}
	return rows
}

// keyColumns returns the positions of the columns of the vindexes, unique keys and global indexes.
// It includes the keys that each shard enforces only if withLocalKeys is set. Positions may repeat.
func (ins *insertPlanner) keyColumns(withLocalKeys bool) (out []int) {
	for _, cv := range ins.op.Table.ColumnVindexes {
		for _, name := range cv.Columns {
			if at := ins.def.ColumnIndex(name); at >= 0 { // the executor reports a missing column
				out = append(out, at)
			}
		}
	}
	for _, key := range ins.op.Keys {
		if withLocalKeys || key.Scope != plan.LocalKey {
			out = append(out, key.Columns...)
		}
	}
	for _, x := range ins.op.Indexes {
		out = append(out, x.Columns...)
	}
	return out
}

// selfContained reports whether a new row concerns no shard but its own: it has no lookup rows, and
// no duplicate can be elsewhere.
func (ins *insertPlanner) selfContained() bool {
	isLocal := func(k plan.UniqueKey) bool { return k.Scope == plan.LocalKey }
	return len(ins.op.Table.Owned()) == 0 && all(ins.op.Keys, isLocal)
}

// findNeeded determines what the gateway must know about each row.
func (ins *insertPlanner) findNeeded() {
	op := ins.op
	autoColumn := ins.b.env.AutoColumn(op.Table)

	// A shard resolves only the conflicts that it can see.
	op.Searches = op.Resolves() && !ins.selfContained()
	// Nor does it know the remote children of a row that it replaces.
	op.Searches = op.Searches || len(op.KeyWork.Children) > 0
	if upsert := op.Upsert; upsert != nil {
		// If it copies the whole sharding key from the new row, the existing row stays on its
		// shard. With a global index, Copied can have other columns, and the row may need an entry.
		copiesOnlyShardingKey := ins.selfContained() && len(op.Indexes) == 0 && !ins.copiesRemoteKey()
		if copiesOnlyShardingKey && len(upsert.Copied) == len(ins.keyColumns(false)) {
			upsert.Copied = nil
		}
		// The gateway may have to turn the upsert into an UPDATE of the existing row.
		mayBecomeUpdate := upsert.Remote || upsert.Changes || len(upsert.Copied) > 0
		// A result set does not show whether a generated key was stored.
		hidesOutcome := !op.Returning.Empty() && autoColumn != ""
		// A replay must meet the same row, although the keys before its own are not locked.
		serverGenerates := ins.def.AutoIncrement() != nil && autoColumn == ""
		needsAddress := ins.b.env.Replayable && (len(op.Keys) > 1 || serverGenerates)
		needsExistingRow := mayBecomeUpdate || hidesOutcome || needsAddress
		op.Searches = op.Searches || needsExistingRow
	}

	// A search tries all keys in the server's order, including the local ones.
	// One also precedes the error for a row that lacks its parent, but may be a duplicate.
	maySearch := op.Searches || op.Resolves() && len(op.KeyWork.Parents) > 0
	op.Needed = append(ins.keyColumns(maySearch), ins.neededForKeys()...)
	if op.Upsert != nil {
		op.Needed = append(op.Needed, op.Upsert.Copied...)
	}
	// The gateway fills this column, or reports its value as the insert ID.
	if at := ins.def.ColumnIndex(autoColumn); at >= 0 {
		op.Needed = append(op.Needed, at)
	}
	if c := ins.def.AutoIncrement(); c != nil {
		op.Needed = append(op.Needed, ins.def.ColumnIndex(c.Name))
	}
	slices.Sort(op.Needed)
	op.Needed = slices.Compact(op.Needed)
	// With a constant default, a row that omits the column can be routed without staging.
	op.Defaults = map[int]plan.ValueRef{}
	for _, at := range op.Needed {
		if ref, ok := constantDefault(&ins.def.Columns[at]); ok {
			op.Defaults[at] = ref
		}
	}

	// Each copy of a reference table could compute another default.
	if op.Copies != nil && ins.def != nil {
		isComputed := func(c catalog.Column) bool { return c.DefaultIsExpr }
		op.Staged = op.Staged || slices.ContainsFunc(ins.def.Columns, isComputed)
	}
}

// constantDefault returns the value that a column has if a row omits it.
func constantDefault(c *catalog.Column) (plan.ValueRef, bool) {
	computed := c.Generated != "" || c.DefaultIsExpr
	dependsOnMode := c.Default == "" && !c.Nullable // an error, or the implicit default of the type
	if computed || dependsOnMode || c.DefaultMayBeInexact() {
		return plan.ValueRef{}, false
	}
	// The catalog has the default as a literal. Read it as a row with one value.
	src := []byte("(" + cmp.Or(c.Default, "NULL") + ")")
	rows, err := BulkRows(src, parse.Span{End: len(src)}, parse.Mode{})
	if err != nil || rows[0][0].Value.Const == nil {
		return plan.ValueRef{}, false
	}
	ref := rows[0][0].Value
	// The catalog is in UTF-8, whatever the session uses.
	ref.Const.UTF8 = utf8.RuneCount(ref.Const.Raw) < len(ref.Const.Raw)
	return ref, true
}

// BulkRows returns the rows of one batch from Insert.Bulk. The values are copied and do not refer
// to slots in src.
func BulkRows(src []byte, batch parse.Span, mode parse.Mode) ([][]plan.InsertValue, error) {
	parsed, err := parse.Rows(src, batch, mode)
	if err != nil {
		return nil, err
	}
	// A builder without slots turns every literal into a constant.
	b := &builder{src: src, env: plan.Env{Mode: mode}}
	rows := make([][]plan.InsertValue, len(parsed))
	for i, row := range parsed {
		rows[i] = make([]plan.InsertValue, 0, len(row.Values))
		for _, e := range row.Values {
			v := b.insertValue(e)
			// The planner has not seen these rows, so nothing would gather the subquery's tables.
			if !v.Default && !v.Known && containsQuery(e) {
				return nil, errcode.New(errcode.Unsupported, "a subquery in the rows of a very long INSERT",
					"insert fewer rows at a time")
			}
			rows[i] = append(rows[i], v)
		}
	}
	return rows, nil
}

// insertValue describes one value of a row.
func (b *builder) insertValue(e parse.Expr) plan.InsertValue {
	// DEFAULT(a) is an ordinary expression, which may name another column.
	if d, ok := e.(*parse.Default); ok && d.Column.Name == "" {
		return plan.InsertValue{Default: true}
	}
	v := plan.InsertValue{Text: &plan.Text{}}
	b.addSource(v.Text, e.Range().Start, e.Range().End)
	v.Value, v.Known = b.valueOf(e)
	return v
}

// isSelfAssignment reports whether an assignment leaves the column unchanged. The forms are id = id
// and id = LAST_INSERT_ID(id), which an upsert uses to return the ID of the existing row.
func isSelfAssignment(set parse.Assignment) bool {
	e := set.Value
	if arg := lastInsertIDArgument(e); arg != nil {
		e = arg
	}
	// A qualified name may belong to the row alias or to a table of the query.
	c, ok := semantics.Unparen(e).(*parse.ColumnRef)
	return ok && c.Table.Name.Name == "" && strings.EqualFold(c.Name.Name, set.Column.Name.Name)
}

// isVindexColumn reports whether a vindex of the table reads the column.
func isVindexColumn(t *vschema.Table, name string) bool {
	return slices.ContainsFunc(t.ColumnVindexes, func(cv vschema.ColumnVindex) bool { return cv.Index(name) >= 0 })
}

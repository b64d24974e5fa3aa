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
func (ins *insertPlanner) pushDown() *plan.Plan {
	op, table, env := ins.op, ins.op.Table, ins.b.env
	// One column of the row must determine the shard, without a lookup.
	if !isSharded(ins.target) || len(table.ColumnVindexes) != 1 || ins.keyPosition() < 0 {
		return nil
	}
	primary := table.Primary()
	if primary.Vindex.NeedsLookup() || env.Unbound {
		return nil
	}
	// The gateway must have nothing to check, claim, generate or read elsewhere.
	usesOtherShards := op.Searches || !ins.selfContained() || len(op.Indexes) > 0
	usesOtherShards = usesOtherShards || !op.KeyWork.Empty()
	if usesOtherShards || env.AutoColumn(table) != "" || ins.hasSubquery() {
		return nil
	}
	// The stored key must follow from the given one. A server replaces characters that the column's
	// character set lacks.
	if c := ins.def.Column(primary.Columns[0]); c != nil && (c.Generated != "" || !shardkey.KnowsCharset(c.Charset)) {
		return nil
	}
	if op.Select {
		return ins.pushSelect()
	}

	writer, ok := env.Key(table, primary).Writer().(vindex.Functional)
	// Several rows may belong to several shards, also in later statements of the same form.
	if !ok || len(op.Rows) != 1 {
		return nil
	}
	// An expression such as 1 + 1 must be evaluated by a server first.
	key := ins.rows()[0][ins.keyPosition()]
	switch x := key.(type) {
	case *parse.Param:
	case *parse.Literal:
		if !alwaysMaps(writer, x) {
			return nil
		}
	default:
		return nil
	}
	// For a keyword such as NULL, the general plan applies the column's rules.
	ref, ok := ins.b.valueOf(key)
	if !ok || ref.Const != nil {
		return nil
	}
	fast := &plan.Fast{
		Database: table.Database.Name, Kind: plan.ByValue, Vindex: writer, Value: ref,
		Rewrite: ins.ed.rewrite(ins.b.statementSpan()), Strict: true,
	}
	return &plan.Plan{Class: plan.Write, Fast: fast, Guards: ins.b.guards, Reason: "one row"}
}

// keyPosition returns the position in each row of a single-column sharding key, or -1.
func (ins *insertPlanner) keyPosition() int {
	key := ins.op.Table.Primary()
	if key == nil || len(key.Columns) != 1 {
		return -1
	}
	return slices.IndexFunc(ins.op.Columns, func(name string) bool { return strings.EqualFold(name, key.Columns[0]) })
}

// hasSubquery reports whether the statement has a query other than that of INSERT ... SELECT.
func (ins *insertPlanner) hasSubquery() bool {
	return slices.ContainsFunc(ins.Root.Block.Exprs, containsQuery)
}

// pushSelect pushes down an INSERT ... SELECT that copies the sharding key unchanged, so that each
// row stays on its shard.
func (ins *insertPlanner) pushSelect() *plan.Plan {
	b, table := ins.b, ins.op.Table
	query, err := b.analyze(ins.stmt.Query)
	if err != nil {
		return nil
	}
	// The query must itself stay within shards, and must be a single SELECT.
	shards := query.route()
	block := query.Root.Unparen().Block
	if shards == nil || block == nil {
		return nil
	}
	if block.Open || len(block.Outputs) != len(ins.op.Columns) { // the position of the key is unknown
		return nil
	}
	// These can return a row whose key is NULL, which belongs to another shard.
	if hasOuterJoin(block.From) || block.Rollup() || block.Scalar() {
		return nil
	}

	from := block.Outputs[ins.keyPosition()].Column
	to := ins.def.Column(table.Primary().Columns[0])
	if from == nil || from.Def == nil || to == nil {
		return nil
	}
	// A conversion, also from NULL to an implicit default, would change the keyspace ID.
	converts := from.Def.Definition() != to.Definition() || from.Def.Nullable && !to.Nullable
	if converts || !isSharded(from.Source) {
		return nil
	}
	// The copied column must be the source's own sharding key, under an equivalent vindex.
	source := from.Source.Table
	if source.Primary().Index(from.Name) != 0 ||
		!shardkey.SameShard(b.env.Key(table, table.Primary()), b.env.Key(source, source.Primary())) {
		return nil
	}
	// The query has chosen the default database without regard to the table that receives its rows.
	if table.Database.Name == b.env.Database {
		shards.database = b.env.Database
		if shards.singleShard() {
			shards.fast.Database = b.env.Database
		}
	}
	if shards.singleShard() {
		return b.push(plan.Write, shards, ins.ed.rewrite(b.statementSpan()))
	}

	// On several shards, the gateway must have nothing to merge, neither before nor after the
	// write.
	read := query.merge(shards, query.qualify())
	if read == nil || query.checkDistributable() != nil {
		return nil
	}
	// Any operator above the route, such as for DISTINCT, combines the rows of several shards.
	if _, independent := read.Root.(*plan.Route); !independent || block.Limit != nil {
		return nil
	}
	if !ins.op.Returning.Empty() || ins.op.Upsert != nil {
		return nil
	}
	if search := shards.dest.Search; search != nil {
		search.Counted = false // REPLACE can count one row twice
	}
	route := &plan.Route{
		Database: shards.database, Dest: shards.dest, Write: true, Text: ins.ed.compile(b.statementSpan()),
	}
	return &plan.Plan{Class: plan.Write, Root: route, Reason: "each row stays on its shard"}
}

func hasOuterJoin(f *semantics.From) bool {
	if f == nil {
		return false
	}
	return f.Outer || hasOuterJoin(f.Left) || hasOuterJoin(f.Right)
}

// subqueriesLocal reports whether the shard of each row can evaluate the subqueries of x, which is
// the statement without some of its clauses.
func (ins *insertPlanner) subqueriesLocal(x parse.InsertStmt) bool {
	// Copies must not each evaluate a subquery, and the analysis below needs a plain table.
	if ins.op.Copies != nil || ins.target.IsView() {
		return false
	}
	// The row's key is that of its literal unless the gateway may generate one, or may send the row
	// to the shard of a duplicate.
	rows := ins.rows()
	at := ins.keyPosition()
	listsKey := at >= 0 && len(rows) > 0 && x.Bulk == nil
	mayRedirect := ins.op.Resolves() && !ins.selfContained()
	knowsKey := listsKey && !mayRedirect && ins.b.env.AutoColumn(ins.op.Table) == ""

	// Each row is analyzed as a statement of its own. SET and SELECT have no Rows, but need one
	// pass.
	x.Query = nil
	allRows := x.Rows
	for i := range max(1, len(allRows)) {
		x.Rows = allRows[i:min(i+1, len(allRows))]
		a, err := ins.b.analyze(&x)
		if err != nil {
			return false
		}
		if knowsKey { // then VALUES (5, (SELECT ... WHERE customer_id = 5)) is local
			a.Assume(a.Sources[0].Column(ins.op.Columns[at]), semantics.Expr{Unit: a.Unit, Node: rows[i][at]})
		}
		if a.route() == nil {
			return false
		}
	}
	return true
}

// planSource plans the gathering of the tables that the rows read.
func (ins *insertPlanner) planSource() (err error) {
	x, op := ins.stmt, ins.op
	// RETURNING is evaluated by the shard that stores the row, after any gathering.
	returnsSubquery := slices.ContainsFunc(x.Returning, func(item parse.SelectItem) bool {
		return item.Expr != nil && ins.readsTables(item.Expr)
	})
	if returnsSubquery && !ins.subqueriesLocal(parse.InsertStmt{Table: x.Table, Returning: x.Returning}) {
		return errcode.New(errcode.CrossShardSubquery, "in RETURNING")
	}

	if !op.Select {
		if slices.ContainsFunc(slices.Concat(ins.rows()...), ins.readsTables) {
			return ins.gatherValues()
		}
		// There is nothing to gather, but the executor may still need a server to stage the rows.
		op.Source = &plan.Gather{Database: op.Table.Database.Name, Session: true}
		return nil
	}
	if props.UsesOf(x.Query, ins.b.env.Mode)&props.SetsLastInsertID != 0 {
		return errcode.New(errcode.Unsupported, "LAST_INSERT_ID(expr) in an INSERT ... SELECT across shards",
			"set the value in a separate statement")
	}
	if err := ins.checkDocuments(x.Query); err != nil {
		return err
	}
	// The query is planned again by itself, so it starts from the client's text without edits.
	ed := &editor{b: ins.b}
	for _, item := range ins.extra {
		end := ins.Root.Block.Nested[0].Unparen().Block.Select.ItemsEnd
		ed.put(parse.Span{Start: end, End: end}, plan.Wrap(", ", item, " "))
	}
	op.Staged = true
	query := ed.compile(x.Query.Range())
	if op.Source, err = ins.b.gatherLocked(query, op.Table.Database.Name); err != nil {
		return err
	}
	// The plan serves all isolation levels.
	if op.UnlockedSource, err = ins.b.gatherText(query, false); err != nil {
		return err
	}
	op.UnlockedSource.Database = op.Source.Database
	return nil
}

// readsTables reports whether e has a subquery with a table.
func (ins *insertPlanner) readsTables(e parse.Expr) (found bool) {
	ins.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		if s := u.Tables[n]; s != nil && s.Ref != nil { // a derived table has no Ref
			found = true
		}
		return !found
	})
	return found
}

// gatherValues plans rows with subqueries as the row constructors of a DO statement.
func (ins *insertPlanner) gatherValues() (err error) {
	// DO (1, a, b), (2, c, d) is a statement that the planner can gather. Without the verb, its
	// final query is a VALUES list for the staging table, in which each row starts with its number.
	const verb = "DO "
	op := ins.op
	for _, e := range slices.Concat(ins.rows()...) {
		if err := ins.checkDocuments(e); err != nil {
			return err
		}
	}
	var rows []*plan.Text
	for i, row := range op.Rows {
		values := []*plan.Text{plan.FixedText(strconv.Itoa(i + 1))}
		for _, v := range row {
			values = append(values, cmp.Or(v.Text, plan.FixedText("DEFAULT")))
		}
		rows = append(rows, plan.Wrap("(", plan.JoinTexts(values, ", "), ")"))
	}
	op.Source, err = ins.b.gatherLocked(new(plan.Text).AddClause(verb, ", ", rows), op.Table.Database.Name)
	if err != nil {
		return err
	}
	op.Source.Final = op.Source.Final.TrimPrefix(verb)
	// If each shard can evaluate its own rows, the gathered tables are needed only for staging.
	op.Staged = op.Staged || op.Searches || !ins.subqueriesLocal(*ins.stmt)

	// MySQL rejects a subquery that reads the target directly. With a gathered copy, it would not.
	if ins.b.env.Mode.MariaDB {
		return nil
	}
	for _, s := range ins.Sources {
		readsTarget := s != ins.target && s.Table != nil && s.Table.String() == ins.target.Table.String()
		if readsTarget && !ins.inDerivedTable(s) {
			return errcode.New(errcode.InsertReadsTarget, ins.target.Name)
		}
	}
	return nil
}

// inDerivedTable reports whether s is inside a derived table, view or common table expression.
func (ins *insertPlanner) inDerivedTable(s *semantics.Source) bool {
	if s.Block.Unit != ins.Unit { // views and WITH queries have units of their own
		return true
	}
	inner := s.Node.Range()
	return slices.ContainsFunc(ins.Sources, func(derived *semantics.Source) bool {
		if derived.Kind != semantics.Derived || derived.Block.Unit != ins.Unit {
			return false
		}
		outer := derived.Node.Range()
		return outer.Start <= inner.Start && inner.End <= outer.End
	})
}

// gatherText is like subplan, but always gathers. locksAll is as in logical.Tree.
func (b *builder) gatherText(t *plan.Text, locksAll bool) (*plan.Gather, error) {
	sub, stmt, err := b.derive(t)
	if err != nil {
		return nil, err
	}
	a, err := sub.analyze(stmt)
	if err != nil {
		return nil, err
	}
	a.LocksAll = locksAll
	a.guardPositions()
	if err := a.checkDistributable(); err != nil {
		return nil, err
	}
	a.requestSizes()
	p, err := a.gather()
	if err != nil {
		return nil, err
	}
	return plan.AsGather(p.Root), nil
}

// gatherLocked is like gatherText, but reads the latest rows with shared locks as an INSERT does.
// database runs a query that names no other.
func (b *builder) gatherLocked(t *plan.Text, database string) (*plan.Gather, error) {
	gather, err := b.gatherText(t, true)
	if err != nil {
		return nil, err
	}
	if len(gather.Tables) == 0 && !gather.Session { // nothing ties the query to a server
		gather.Database = database
	}
	for _, table := range gather.Tables {
		// A query with its own locking clause keeps it. information_schema has no row locks.
		if route := table.Input; !route.HasLockClause && table.Like == "" {
			route.Lock, route.HasLockClause = true, true
			route.Text.AddFixed(" LOCK IN SHARE MODE")
		}
	}
	return gather, nil
}

// viewTable returns the table behind the columns that an INSERT into a view assigns.
func (ins *insertPlanner) viewTable() (table *semantics.Source, err error) {
	refuse := func(what string) error {
		return errcode.New(errcode.Unsupported, "INSERT into a view "+what, "insert into its table")
	}
	// The shards insert into the table, so the gateway must report what a server would about the
	// view.
	if len(ins.stmt.Returning) > 0 || ins.stmt.RowAlias.Name != "" {
		return nil, refuse("with RETURNING or a row alias")
	}
	for _, name := range ins.listedColumns() {
		if ins.target.Column(name) == nil {
			return nil, errcode.New(errcode.InsertUnknownColumn, name)
		}
	}
	seen := map[*semantics.Column]bool{}
	for _, c := range ins.target.Columns {
		for ; c != nil && c.Source.IsView() && c.Source.Def.View.Updatable; c = viewColumn(c) {
			block := c.Source.Query.Unparen().Block
			switch {
			case checksRows(c.Source):
				// An insert into the table would not check the view's condition.
				return nil, refuse("with CHECK OPTION")
			case block == nil || len(block.Sources) != 1:
				return nil, refuse("of several tables")
			case block.Where != nil && ins.stmt.Replace && !ins.b.env.Mode.MariaDB:
				// MySQL protects the rows that the view hides from being replaced.
				return nil, refuse("with WHERE by REPLACE")
			}
		}
		// A view is insertable only if all its columns are distinct columns of the table.
		if c == nil || !c.Source.Stored() || seen[c] {
			return nil, errcode.New(errcode.NotInsertable, ins.target.Name)
		}
		seen[c] = true
		table = c.Source
	}
	if table == nil {
		return nil, errcode.New(errcode.NotInsertable, ins.target.Name)
	}
	return table, nil
}

// viewColumn returns the column that a view's column selects, or nil for an expression.
func viewColumn(c *semantics.Column) *semantics.Column {
	return c.Source.Query.Outputs[slices.Index(c.Source.Columns, c)].Column
}

// tableColumn returns the name that a column of the target has in the table that stores it.
func (ins *insertPlanner) tableColumn(name string) string {
	// viewTable has checked that no view computes a column.
	c := ins.target.Column(name)
	for c != nil && c.Source.IsView() {
		c = viewColumn(c)
		name = c.Name
	}
	return name
}

// alwaysMaps reports whether v maps every literal of this kind to a shard, so that a single-row
// INSERT needs no check.
func alwaysMaps(v vindex.Vindex, lit *parse.Literal) bool {
	// The first group hashes any bytes. The second rejects a string such as 'x', for which a server
	// would store 0.
	switch v.Type() {
	case "xxhash", "binary", "binary_md5", "unicode_loose_md5", "unicode_loose_xxhash",
		"uca400_xxhash", "uca520_xxhash", "uca900_xxhash", "uca1400_xxhash":
		return true
	case "hash", "reverse_bits", "numeric":
		return lit.Kind == parse.LitInt
	}
	return false
}

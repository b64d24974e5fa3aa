package planner

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file plans which rows a statement locks, on which shard, and in which order. See
// docs/design/locking.md.

// selectForWrite describes the UPDATE or DELETE for which a builder plans Modify.Select.
type selectForWrite struct {
	ordered  bool     // the client wrote ORDER BY
	ownLocks bool     // the client wrote a locking clause, in a subquery
	readOnly []string // the names of the joined tables that do not change
}

// BuildLockQuery plans one of the texts of a plan.OrderedLock, after the executor has filled it in.
// env is that of the statement's plan. The result runs with src as its input. If gather is set, it
// is a Gather even if one shard has all the rows.
func BuildLockQuery(src []byte, env plan.Env, gather bool) (op plan.Op, err error) {
	b := newBuilder(src, nil, env)
	b.claimsByKey = true
	text := plan.FixedText(string(src))
	err = b.meter.Run(func() (err error) {
		if gather {
			op, err = b.gatherText(text, false)
			return err
		}
		p, err := b.subplan(text)
		if err == nil {
			op = p.Root
		}
		return err
	})
	return op, err
}

// lockedReferences returns the reference tables that a locking clause applies to. Two sessions
// exclude each other only if they lock the same copy of a row, so the statement must use the copy
// that writers lock first.
func (b *builder) lockedReferences(sources []*semantics.Source) (locked []*semantics.Source) {
	// The locks that the planner adds to the query of a write only keep its inputs from changing.
	// Any copy does that, because a writer needs them all.
	if write := b.root().write; write != nil && !write.ownLocks {
		return nil
	}
	for _, s := range sources {
		if s.Kind == semantics.Reference && logical.Locked(s) {
			locked = append(locked, s)
		}
	}
	return locked
}

// redirectToOriginals changes each reference table that is copied from an unsharded database, so
// that it stands for the table in that database. Writers lock that table first.
func redirectToOriginals(references []*semantics.Source) {
	for _, s := range references {
		// The name of a table in a view cannot be edited.
		if original := s.Table.Source; original != nil && s.Block.View == nil && !original.Database.Sharded {
			s.Table = original
			s.Kind = semantics.Unsharded
		}
	}
}

// locksCopies reports whether the client's query locks rows of a reference table exclusively, and
// would lock the same rows on each copy.
func (a *analysis) locksCopies() bool {
	// SKIP LOCKED could find other rows free on another copy.
	isExclusive := func(s *semantics.Source) bool {
		return s.Kind == semantics.Reference && s.Block.Locking.Update && waitOf(s.Block.Locking) != plan.SkipLocked
	}
	if a.b.client != nil || !slices.ContainsFunc(a.FirstCopies, isExclusive) {
		return false
	}
	changesState := a.hasInto() || a.CalcFound() || a.callsStored()
	return a.Effect == logical.Pure && !changesState && !a.b.private
}

// lockOnAllCopies sets plan.Plan.LocksCopies. The shared locks that a server takes by itself, as
// for a foreign key or under SERIALIZABLE, are on its own copy, and must conflict with FOR UPDATE
// too.
func (b *builder) lockOnAllCopies(p *plan.Plan) {
	if fast := p.Fast; fast != nil {
		if fast.Kind != plan.AnyShard {
			return
		}
		text := cmp.Or(fast.Rewrite, (&editor{b: b}).compile(b.statementSpan()))
		p.Root = &plan.Route{Database: fast.Database, Dest: destOf(fast), Text: text, Lock: true}
		p.Fast = nil
	}
	p.LocksCopies = true
}

// hidesRowsFromLocks reports whether the query stands for a part of a write or for an expression,
// and has a locking clause that a server would not pass on to all tables below it. A server
// passes it only into a view that it merges, and never into that view's subqueries. MySQL also
// rejects a clause that reaches information_schema through a view.
func (a *analysis) hidesRowsFromLocks() bool {
	if !a.b.env.LocksInFunctions && a.b.root().write == nil {
		return false
	}
	return slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool {
		if s.Kind == semantics.System {
			return s.Block.View != nil && s.Block.Locking != nil
		}
		return s.Query != nil && s.Block.Locking != nil && hasUnlockedTable(s)
	})
}

// hasUnlockedTable reports whether a derived source reads a table that neither a locking clause
// inside it covers, nor one of the query that uses it.
func hasUnlockedTable(derived *semantics.Source) (found bool) {
	query := derived.Query
	query.Walk(query.Node, func(u *semantics.Unit, n parse.Node) bool {
		s := u.Tables[n]
		if s == nil || !s.Stored() {
			return !found
		}
		// The binder gives the block of any view the clause of the query that uses it.
		hasOwnClause := s.Block.Lock != nil || s.Block.View == nil && logical.Locked(s)
		isMerged := updatable(derived) && s.Block == query.Unparen().Block
		found = found || !hasOwnClause && !isMerged
		return !found
	})
	return found
}

// lockPlanner builds a plan.OrderedLock for one block of a statement.
type lockPlanner struct {
	*analysis
	block   *semantics.Block
	from    []parse.TableExpr
	tables  []*semantics.Source // those of the block's inner join
	keyEnds []int               // for each of tables, where its columns end in op.Keys
	order   []semantics.Term
	op      *plan.OrderedLock
}

// orderReadLocks returns the OrderedLock for a query on several shards, without its Input. It
// returns nil if the query needs none, or if none can be built. shards may be nil.
func (a *analysis) orderReadLocks(shards *routing) *plan.OrderedLock {
	block := a.lockingBlock()
	if block == nil || a.CalcFound() {
		return nil
	}
	l := a.newLockPlanner(block, block.Select.From)
	if l == nil || shards != nil && shards.byUniqueValue() {
		return nil
	}
	op := l.op
	op.Wait = waitOf(block.Locking)
	op.LocksAll = all(a.Sources, func(s *semantics.Source) bool { return !s.Stored() || logical.Locked(s) })
	op.Exclusive = all(block.Locking.Parts, func(p parse.LockPart) bool { return p.Strength == "FOR UPDATE" })

	// Otherwise ORDER BY and LIMIT apply to other rows than those that are locked.
	combinesRows := block.Grouped() || block.Distinct() || block.Having() != nil
	if !combinesRows && len(block.Windows) == 0 && block.Select.Qualify == nil {
		l.order = block.Order
		count, offset, ok := a.Bounds(block.Query)
		if ok && count == 0 {
			return nil
		}
		if ok && count+offset <= plan.MaxLockLimit {
			op.Rows = count + offset
			op.Count = count
		}
	}
	if write := a.b.root().write; write != nil && op.Wait != plan.SkipLocked {
		// The claims would not know which of the tables need only shared locks.
		if len(block.Sources) > 1 {
			return nil
		}
		// The planner has added this order for the writes, and not for the locks.
		if !write.ordered && op.Rows == 0 {
			l.order = nil
		}
	}
	// A statement that never waits cannot deadlock, so only its LIMIT matters.
	if op.Rows == 0 && op.Wait != plan.Waits {
		return nil
	}
	// INTO returns no rows that could be counted, and must not assign twice.
	if a.hasInto() && op.Wait != plan.SkipLocked {
		return nil
	}
	isOrdered := len(l.order) > 0
	if !l.chooseOrder() {
		return nil
	}
	if op.Rows > 0 {
		l.planFinal(isOrdered)
	}
	l.planClaims(a.b.uncommented().compile(block.Locking.Span), l.noWaitClause(block.Locking))
	l.planJoinedClaims()
	l.noteList(shards)
	return op
}

// orderWriteLocks returns the OrderedLock for an UPDATE or DELETE without LIMIT that each of
// several shards runs, or nil.
func (d *dmlPlanner) orderWriteLocks(shards *routing) *plan.OrderedLock {
	// A claim would lock joined tables exclusively, and its subqueries would start the
	// transaction's snapshot.
	if len(d.Sources) != 1 || d.history || shards.byUniqueValue() {
		return nil
	}
	l := d.newLockPlanner(d.Root.Block, d.from)
	if l == nil {
		return nil
	}
	l.order = l.block.Order
	if !l.chooseOrder() {
		return nil
	}
	l.planClaims(plan.FixedText("FOR UPDATE"), "FOR UPDATE NOWAIT")
	l.noteList(shards)
	return l.op
}

// noteList sets Listed and InListOrder. shards may be nil.
func (l *lockPlanner) noteList(shards *routing) {
	// A lookup would cost a query.
	if shards == nil || shards.dest.Kind != plan.DestIn || shards.dest.Lookup != nil {
		return
	}
	l.op.Listed = &plan.Route{Database: shards.database, Dest: shards.dest, Lock: true}
	if shards.in == nil || len(l.order) == 0 {
		return
	}
	listed := l.ColumnOf(shards.in.Expr)
	isNumber := listed != nil && semantics.Classify(listed.Type).Class == semantics.Exact
	l.op.InListOrder = isNumber && l.order[0].Column == listed && !l.order[0].Desc
	l.op.ListsKeys = l.op.InListOrder && len(l.op.Keys) == 1 && l.op.Keys[0].Name == columnName(listed)
}

// noWaitClause returns a locking clause with NOWAIT, or "" if it has several parts or an option.
func (l *lockPlanner) noWaitClause(clause *parse.LockClause) string {
	part := clause.Parts[0]
	if len(clause.Parts) > 1 || part.Wait != "" {
		return ""
	}
	text := part.Strength
	if !clause.Update && !l.b.env.Mode.MariaDB { // MySQL's LOCK IN SHARE MODE takes no options
		text = "FOR SHARE"
	}
	separator := " OF "
	for _, table := range part.Of {
		text += separator + value.Ident(table.Name.Name)
		separator = ", "
	}
	return text + " NOWAIT"
}

// lockingBlock returns the SELECT whose locks are to be ordered, or nil.
func (a *analysis) lockingBlock() *semantics.Block {
	isOwnSelect := func(b *semantics.Block) bool { return b != nil && b.Select != nil && b.Unit == a.Unit }
	// SKIP LOCKED may return any rows that are free, so it does not matter what becomes of them, as
	// in UPDATE job JOIN (SELECT id FROM job LIMIT 10 FOR UPDATE SKIP LOCKED) AS next USING (id).
	for _, b := range a.Blocks {
		skips := b.Locking != nil && waitOf(b.Locking) == plan.SkipLocked
		// A WITH query has a unit of its own, but unlike a view it is in the statement's text.
		isEditable := b.Select != nil && b.View == nil
		if skips && isEditable && b.Limit != nil {
			return b
		}
	}
	b := a.Root.Unparen().Block
	// Modify.Select can have a derived table of which it returns every row; see modifier.query.
	if a.b.root().write != nil && isOwnSelect(b) && b.Locking == nil {
		if len(b.Sources) == 1 && b.Sources[0].Query != nil {
			b = b.Sources[0].Query.Unparen().Block
		}
	}
	if !isOwnSelect(b) || b.Locking == nil {
		return nil
	}
	return b
}

// waitOf returns what a locking clause does about a locked row.
func waitOf(clause *parse.LockClause) plan.LockWait {
	switch {
	case slices.ContainsFunc(clause.Parts, func(p parse.LockPart) bool { return p.Wait == " SKIP LOCKED" }):
		return plan.SkipLocked
	case all(clause.Parts, func(p parse.LockPart) bool { return p.Wait == " NOWAIT" }):
		return plan.NoWait
	}
	return plan.Waits
}

// newLockPlanner returns a planner whose operator has its Keys. It returns nil if the rows of the
// block cannot be claimed by key, or if it has at most one.
func (a *analysis) newLockPlanner(block *semantics.Block, from []parse.TableExpr) *lockPlanner {
	if a.b.root().claimsByKey || !a.canRunInParts() {
		return nil
	}
	// The conditions are evaluated three times, and must agree.
	for _, table := range from {
		if a.EffectOf(block.Unit, table) != logical.Pure {
			return nil
		}
	}
	if block.Where != nil && a.EffectOf(block.Unit, block.Where) != logical.Pure {
		return nil
	}
	l := &lockPlanner{analysis: a, block: block, from: from, op: &plan.OrderedLock{}}
	l.tables = slices.Clone(a.Selects[block].Join.Inputs)
	if all(l.tables, a.HasOneRow) || !all(l.tables, l.addKey) {
		return nil
	}
	return l
}

// canRunInParts reports whether parts of the statement mean the same when they are planned by
// themselves, and run on another connection than the session's.
func (a *analysis) canRunInParts() bool {
	if a.b.root().private || a.Effect == logical.Serial || a.callsStored() {
		return false
	}
	// The plan of a part does not know what information_schema may show. A table that the catalog
	// lacks may be temporary.
	isKnown := func(s *semantics.Source) bool {
		return a.partsCanName(s) && s.Kind != semantics.System && !s.Open
	}
	// The candidates are read without locks, and the text of a view cannot be edited.
	locksInView := slices.ContainsFunc(a.Blocks, func(b *semantics.Block) bool {
		return b.View != nil && b.Lock != nil
	})
	// A full-text search has an order of its own, and needs its own index.
	searches := false
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		_, isMatch := n.(*parse.Match)
		searches = searches || isMatch
		return !searches
	})
	return all(a.Sources, isKnown) && !locksInView && !searches
}

// partsCanName reports whether the name of s means the same after the text of withClause.
func (a *analysis) partsCanName(s *semantics.Source) bool {
	if s.CTE == nil {
		return true
	}
	with := a.Root.With
	if with == nil || with.Recursive {
		return false
	}
	for i := range with.CTEs {
		if s.CTE == &with.CTEs[i] {
			return true
		}
	}
	return false
}

// withClause returns the statement's WITH clause, up to the last query that the block can refer to.
// It is empty if there is none.
func (l *lockPlanner) withClause(ed *editor) *plan.Text {
	clause := new(plan.Text)
	with := l.Root.With
	if with == nil {
		return clause
	}
	visible := parse.Span{Start: with.Start}
	for _, cte := range with.CTEs {
		if cte.End <= l.from[0].Range().Start {
			visible.End = cte.End
		}
	}
	if visible.End == 0 {
		return clause
	}
	return plan.Wrap("", ed.compile(visible), " ")
}

// addKey adds the columns that identify a row of s, and reports whether it has such columns.
func (l *lockPlanner) addKey(s *semantics.Source) bool {
	hasRowLocks := s.Stored() && s.Def != nil && s.Def.View == nil
	if !hasRowLocks || cmp.Or(s.Def.Engine, "InnoDB") != "InnoDB" {
		return false
	}
	positions, unique := plan.RowKey(s.Def)
	var key []*semantics.Column
	for _, i := range positions {
		key = append(key, s.Columns[i])
	}
	if !unique || !all(key, l.hasExactLiteral) {
		return false
	}
	// With the sharding key, a claim goes to the row's shard alone.
	if isSharded(s) {
		for _, name := range s.Table.Primary().Columns {
			c := s.Column(name)
			if c != nil && l.hasExactLiteral(c) && !slices.Contains(key, c) {
				key = append(key, c)
			}
		}
	}
	for _, c := range key {
		l.op.Keys = append(l.op.Keys, lockColumn(c, false))
	}
	l.keyEnds = append(l.keyEnds, len(l.op.Keys))
	return true
}

func lockColumn(c *semantics.Column, desc bool) plan.LockColumn {
	return plan.LockColumn{Name: columnName(c), Type: *c.Type, Nullable: c.Def.Nullable, Desc: desc}
}

// hasExactLiteral reports whether a value of c, written as a literal, equals the stored value.
func (l *lockPlanner) hasExactLiteral(c *semantics.Column) bool {
	switch c.Type.Kind {
	case value.KindFloat, value.KindDouble, value.KindJSON, value.KindGeometry, value.KindVector:
		return false
	}
	// Local time is ambiguous in the hour that repeats when daylight saving time ends.
	return c.Type.Base != "timestamp" || l.b.env.HasFixedZone()
}

// chooseOrder completes l.order, and reports whether the statement needs the operator and can have
// it.
func (l *lockPlanner) chooseOrder() bool {
	// ORDER BY NULL sorts nothing.
	l.order = slices.DeleteFunc(slices.Clone(l.order), func(term semantics.Term) bool {
		_, constant := semantics.Unparen(term.Expr).(*parse.Literal)
		return constant
	})
	if len(l.order) > 0 {
		return all(l.order, l.dependsOnKeys)
	}
	for _, s := range l.tables {
		if c := l.ListedKey(s); c != nil {
			l.order = []semantics.Term{{Column: c, Output: -1}}
			return true
		}
	}
	if l.op.Rows > 0 {
		return true
	}
	// In a join, the order depends on which table a server reads first.
	if len(l.tables) == 1 {
		for _, c := range l.RangedKey(l.tables[0]) {
			l.order = append(l.order, semantics.Term{Column: c, Output: -1})
			l.op.ScansRange = true
		}
	}
	return l.op.ScansRange
}

// dependsOnKeys reports whether all result rows with the same Keys have the same value of a term.
func (l *lockPlanner) dependsOnKeys(term semantics.Term) bool {
	if term.Column != nil {
		return slices.Contains(l.tables, term.Column.Source)
	}
	if term.Expr == nil || containsQuery(term.Expr) || l.EffectOf(l.block.Unit, term.Expr) != logical.Pure {
		return false
	}
	depends := true
	l.b.walk(term.Expr, func(n parse.Node) bool {
		if x, ok := n.(*parse.ColumnRef); ok {
			// The query for the candidates lacks the aliases of the select list.
			ref := l.block.Refs[x]
			isColumn := ref.Column != nil && ref.Output == nil
			depends = depends && isColumn && slices.Contains(l.tables, ref.Column.Source)
		}
		return depends
	})
	return depends
}

// planFinal sets Final and Bounds for a block with LIMIT. isOrdered is true if it has ORDER BY.
func (l *lockPlanner) planFinal(isOrdered bool) {
	// The candidates lack the rows that are not committed. A statement that must return the very
	// first rows therefore reads the whole range up to the last claim, which also locks its gaps.
	readsRange := isOrdered && l.op.Wait != plan.SkipLocked
	filter := plan.FilterText()
	ed := &editor{b: l.b}
	if readsRange {
		for _, term := range l.order {
			if term.Column == nil || !sortsLikeLiterals(term.Column) {
				break
			}
			l.op.Bounds = append(l.op.Bounds, lockColumn(term.Column, term.Desc))
		}
		if len(l.op.Bounds) == 0 {
			return
		}
		// A scan of a covering index locks the row after the range before it compares it. Otherwise
		// a server compares the index entry first. With a primary key, the claims have this
		// condition too, and so have shown that the user may read its column.
		if s := l.order[0].Column.Source; s.Def.PrimaryKey() != nil {
			filter.AddFixed(l.readsWholeRow(s))
		}
	} else {
		filter = l.byPrimaryKeys(ed)
	}
	if where := l.block.Where; where != nil {
		span := where.Range()
		ed.insert(span.Start, "(")
		ed.put(parse.Span{Start: span.End, End: span.End}, plan.Wrap(") AND ", filter, " "))
	} else {
		end := l.block.Select.FromSpan.End
		ed.put(parse.Span{Start: end, End: end}, plan.Wrap(" WHERE ", filter, " "))
	}
	l.op.Final = ed.compile(l.b.statementSpan())
}

// sortsLikeLiterals reports whether < compares c with a literal as ORDER BY compares its values. An
// ENUM, for example, sorts by position.
func sortsLikeLiterals(c *semantics.Column) bool {
	class := semantics.Classify(c.Type).Class
	// KindNull is MariaDB's UUID, INET4 or INET6.
	return class == semantics.Exact || isTimeOrText(class) || c.Type.Kind == value.KindNull
}

// byPrimaryKeys adds the edits that make a server find the rows of a list of Keys through the
// primary keys, because it locks every row that it reads. It returns the condition for the list.
func (l *lockPlanner) byPrimaryKeys(ed *editor) *plan.Text {
	condition := plan.FilterText()
	for _, s := range l.tables {
		primary := s.Def.PrimaryKey()
		if primary == nil {
			continue
		}
		hints := s.Ref.Hints
		if hints.End == 0 {
			hints = parse.Span{Start: s.Ref.End, End: s.Ref.End}
		}
		ed.replace(hints, " FORCE INDEX (PRIMARY) ")
		condition.AddFixed(l.readsWholeRow(s))
	}
	return condition
}

// readsWholeRow returns a further condition on s that is always true, or "". In spite of FORCE
// INDEX, a server scans the whole key of a small table if the query reads no other column.
func (l *lockPlanner) readsWholeRow(s *semantics.Source) string {
	isOther := func(c *semantics.Column) bool {
		isKey := slices.ContainsFunc(l.op.Keys, func(k plan.LockColumn) bool { return k.Name == columnName(c) })
		return !isKey && c.Def.Generated == ""
	}
	indexed := map[*semantics.Column]bool{}
	for _, index := range s.Def.Indexes {
		for _, part := range index.Parts {
			indexed[s.Column(part.Column)] = true
		}
	}
	at := slices.IndexFunc(s.Columns, func(c *semantics.Column) bool { return isOther(c) && !indexed[c] })
	if at < 0 {
		at = slices.IndexFunc(s.Columns, isOther)
	}
	if at < 0 {
		return ""
	}
	return strings.ReplaceAll(" AND (? IS NULL OR ? IS NOT NULL)", "?", columnName(s.Columns[at]))
}

// planClaims sets Candidates, Claim and TryClaim. clause is the locking clause, and noWait is the
// result of noWaitClause for it.
func (l *lockPlanner) planClaims(clause *plan.Text, noWait string) {
	op := l.op
	unlocked := l.b.uncommented()
	// Each use of a WITH query has a unit of its own.
	seen := map[*semantics.Unit]bool{}
	for _, b := range l.Blocks {
		if b.View != nil || seen[b.Unit] {
			continue
		}
		seen[b.Unit] = true
		for _, q := range b.Queries {
			if q.Lock != nil {
				unlocked.replace(q.Lock.Span, "")
			}
		}
	}
	var order []*plan.Text
	for _, term := range l.order {
		var key *plan.Text
		if term.Column != nil {
			key = plan.FixedText(columnName(term.Column))
		} else {
			key = unlocked.compile(term.Expr.Range())
		}
		if term.Desc {
			key.AddFixed(" DESC")
		}
		order = append(order, key)
	}
	columns := slices.Concat(op.Keys, op.Bounds)
	op.Candidates = l.selectColumns(unlocked, columns, nil)
	op.Candidates.AddClause(" ORDER BY ", ", ", order)

	locked := l.b.uncommented()
	filter := l.byPrimaryKeys(locked)
	op.Claim = l.selectColumns(locked, columns, filter)
	op.Claim.Add(plan.Wrap(" ", clause, ""))
	if noWait != "" {
		op.TryClaim = l.selectColumns(locked, columns, filter)
		op.TryClaim.AddFixed(" " + noWait)
	}
}

// planJoinedClaims sets Joined.
func (l *lockPlanner) planJoinedClaims() {
	if len(l.tables) == 1 {
		return
	}
	ed := l.b.uncommented()
	l.byPrimaryKeys(ed)
	parts := l.block.Locking.Parts
	from := 0
	for i, s := range l.tables {
		joined := plan.JoinedLock{From: from, To: l.keyEnds[i]}
		from = joined.To
		at := slices.IndexFunc(parts, func(part parse.LockPart) bool { return logical.Covers(part, s) })
		if at < 0 || parts[at].Wait != " SKIP LOCKED" {
			continue
		}
		joined.Claim = plan.Wrap("SELECT 1 FROM ", ed.compile(s.Ref.Span), " WHERE ")
		joined.Claim.Add(plan.FilterText())
		joined.Claim.AddFixed(l.readsWholeRow(s) + " " + parts[at].Strength + parts[at].Wait)
		l.op.Joined = append(l.op.Joined, joined)
	}
}

// selectColumns returns a query for some columns of the block's rows. filter is a further
// condition, or nil.
func (l *lockPlanner) selectColumns(ed *editor, columns []plan.LockColumn, filter *plan.Text) *plan.Text {
	var items, from, where []*plan.Text
	for i, c := range columns {
		items = append(items, plan.FixedText(exact.Select(c.Name, &c.Type)+" AS _k"+strconv.Itoa(i+1)))
	}
	for _, table := range l.from {
		from = append(from, ed.compile(table.Range()))
	}
	if l.block.Where != nil {
		where = append(where, plan.Wrap("(", ed.compile(l.block.Where.Range()), ")"))
	}
	if filter != nil {
		where = append(where, filter)
	}
	query := l.withClause(ed).AddClause("SELECT ", ", ", items).AddClause(" FROM ", ", ", from)
	return query.AddClause(" WHERE ", " AND ", where)
}

// readOnlyTables returns the names of the tables that a multi-table write only reads. It returns
// nil if a locking clause cannot name all of the statement's tables.
func (d *dmlPlanner) readOnlyTables() (names []string) {
	seen := map[string]bool{}
	for _, s := range d.Root.Block.Sources {
		// The columns of a view that cannot be updated are no targets.
		isReadOnlyView := s.IsView() && !updatable(s)
		if !s.Stored() && !isReadOnlyView || seen[s.Name] {
			return nil
		}
		seen[s.Name] = true
		if !slices.ContainsFunc(d.targets, func(t *dmlTarget) bool { return t.Source == s }) {
			names = append(names, s.Name)
		}
	}
	return names
}

// writeLockClause returns the locking clause of Modify.Select. As on one server, the tables that
// are only read get shared locks.
func (d *dmlPlanner) writeLockClause() string {
	var tables []string
	hasFunction := false
	for _, s := range d.Root.Block.Sources {
		switch s.Node.(type) {
		case *parse.TableFunc:
			hasFunction = true
		case *parse.TableRef:
			tables = append(tables, value.Ident(s.Name))
		}
	}
	if hasFunction && !d.b.env.Mode.MariaDB { // MySQL rejects a clause that includes a JSON_TABLE
		return " FOR UPDATE OF " + strings.Join(tables, ", ")
	}
	readOnly := d.readOnlyTables()
	// MariaDB has no OF. There, gatherer.lockClause gives whole routes a shared lock.
	if len(readOnly) == 0 || d.b.env.Mode.MariaDB {
		return " FOR UPDATE"
	}
	var written, read []string
	for _, t := range d.targets {
		written = append(written, value.Ident(t.Name))
	}
	for _, name := range readOnly {
		read = append(read, value.Ident(name))
	}
	return " FOR UPDATE OF " + strings.Join(written, ", ") + " FOR SHARE OF " + strings.Join(read, ", ")
}

// onlyReadsForWrite reports whether r joins only tables that the write of Modify.Select does not
// change.
func (g *gatherer) onlyReadsForWrite(r *logical.Route) bool {
	write := g.b.root().write
	// A subquery with the client's own clause may use the same name for another table.
	if write == nil || write.ownLocks {
		return false
	}
	return all(r.Sources(), func(s *semantics.Source) bool {
		for s.Block.View != nil { // the statement names only the outermost view
			s = s.Block.View
		}
		return slices.Contains(write.readOnly, s.Name)
	})
}

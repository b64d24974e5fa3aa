package dml

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file enforces the parent's side of remote foreign keys. A parent is written first. That
// waits for the shared locks of all children that are being written, and keeps new ones out, so the
// search that follows finds every child. See docs/design/foreign-keys.md.

const (
	// childPageRows limits the children that one level of a cascade keeps in memory. Each shard's
	// page has at least minChildPageRows.
	childPageRows    = 1000
	minChildPageRows = 50
)

// cascade is one level of a change that spreads through foreign keys: rows of one table that have
// been deleted, or one row that has been updated.
type cascade struct {
	table   *storedTable
	changes []rowChange
	cause   *cascade // nil for rows that the statement itself has changed
	depth   int      // the number of causes
	// unchecked is true if the changes had the role stamp.Unchecked.
	unchecked bool
	// isSurveyed is true if a survey has shown that none of the rows restricts another.
	isSurveyed bool
}

func (c *cascade) deletes() bool { return c.changes[0].after == nil }

func parentColumns(key *vschema.ForeignKey) []string { return key.ParentColumns }

// followChildren restricts, deletes or updates the children of rows that the statement has written.
func (t *storedTable) followChildren(ctx context.Context, work plan.KeyWork, changes []rowChange) error {
	c := &cascade{table: t, changes: changes}
	return c.follow(ctx, work.Children)
}

// descend continues the cascade with changes that it has made to rows of t.
func (c *cascade) descend(ctx context.Context, t *storedTable, changes []rowChange) error {
	next := &cascade{table: t, changes: changes, cause: c, depth: c.depth + 1}
	return next.follow(ctx, t.env.Children(t.table))
}

// follow applies the actions of the keys to the children of the changed rows.
func (c *cascade) follow(ctx context.Context, keys []*vschema.ForeignKey) error {
	for _, key := range c.table.inServerOrder(keys, parentColumns) {
		var parents []*storedRow
		for _, change := range c.changes {
			// As in InnoDB, another spelling counts as another value.
			if c.deletes() || c.table.differs(change, key.ParentColumns) {
				parents = append(parents, change.before)
			}
		}
		if len(parents) == 0 {
			continue
		}
		// Nothing says where the rows of an invalid entry are.
		if err := key.Child.Err(); err != nil {
			return err
		}
		l, err := c.table.lookUp(key, key.ParentColumns, key.Child, key.Columns)
		if err != nil {
			return err
		}
		if l == nil {
			continue
		}
		l.seeksChildren = true
		l.session.NoteRemovedParent()
		for batch := range slices.Chunk(l.distinct(parents), maxLookupValues) {
			if err := c.newAction(l, batch).apply(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// action is what one key does to the children of some parents. Its storedTable is the child.
type action struct {
	*keyLookup
	cascade *cascade
	parents []*storedRow // as they were before their change
	rule    vschema.Action
	// assigned is keyLookup with only the columns that an update of the children assigns.
	assigned *keyLookup
}

func (c *cascade) newAction(l *keyLookup, parents []*storedRow) *action {
	a := &action{keyLookup: l, cascade: c, parents: parents, rule: l.key.Action(c.deletes())}
	// A server refuses to update a table that the cascade has already updated, to rule out loops.
	for level := c; level != nil && !a.deletesChildren(); level = level.cause {
		if !level.deletes() && level.table.table == l.table {
			a.rule = vschema.Restrict
		}
	}
	a.assigned = l
	// InnoDB passes on only the columns that have changed, so a child keeps its own spelling of the
	// others. The SQL layer passes on all.
	if a.copiesValues() && !c.table.checksKeysInSQL() {
		changed := *l
		changed.columns = nil
		changed.sources = nil
		for i, at := range l.sources {
			if !sameValue(c.changes[0].before.values[at], c.changes[0].after.values[at]) {
				changed.columns = append(changed.columns, l.columns[i])
				changed.sources = append(changed.sources, at)
			}
		}
		a.assigned = &changed
	}
	return a
}

func (a *action) deletesChildren() bool { return a.rule == vschema.Cascade && a.cascade.deletes() }

// role returns the role of the action's writes. A replica has the key, and so repeats the action
// by itself when it changes the parents.
func (a *action) role() stamp.Role {
	if a.cascade.unchecked {
		return stamp.Plain
	}
	return stamp.Implied
}

// copiesValues reports whether the children get the new values of their parent.
func (a *action) copiesValues() bool { return a.rule == vschema.Cascade && !a.cascade.deletes() }

func (a *action) restricted() error {
	return a.from.keyError(errno.RowIsReferenced, a.key, a.key.Child)
}

// childShard is a shard that can have children.
type childShard struct {
	shard exec.ShardRef
	where []byte // selects them
	// isSearched is true after the first page, which has waited for the commits of new children.
	isSearched bool
}

// apply fails if there is a child that restricts its parent, and otherwise changes all children.
func (a *action) apply(ctx context.Context) error {
	// With neither gap locks nor a snapshot, no query can show that the search has missed no child.
	if a.session.MayReadUncommitted(a.key.Child.Database.Name) {
		return errcode.New(errcode.Unsupported,
			"removing a parent of the remote foreign key "+a.key.Name+
				" under READ UNCOMMITTED, or an isolation level that stored code has set,",
			"begin the transaction from the client, with READ COMMITTED or a higher level")
	}
	if err := a.applyToFound(ctx); err != nil || !a.mayMissChildren(a.key) {
		return err
	}
	shards, err := a.childShards(ctx, a.parents, a.childrenOf)
	if err != nil {
		return err
	}
	missed := make([]bool, len(shards)) // one element for each goroutine
	err = a.onParts(len(shards), func(i int) (err error) {
		missed[i], err = a.lockMissed(ctx, shards[i])
		return err
	})
	if err != nil || !slices.Contains(missed, true) {
		return err
	}
	return a.applyToFound(ctx)
}

// applyToFound is apply for the children that a locking read finds.
func (a *action) applyToFound(ctx context.Context) error {
	if a.rule == vschema.Restrict && a.hasChangedChild() {
		return a.restricted()
	}
	for {
		// KILL QUERY can arrive between two queries, when there is none to kill.
		if err := a.session.Interrupted(); err != nil {
			return err
		}
		shards, err := a.childShards(ctx, a.parents, a.childrenOf)
		if err != nil {
			return err
		}
		moves := a.cascadeMoves
		switch {
		case a.rule == vschema.Restrict:
			return a.failIfAny(ctx, shards, a.restricted)
		case a.cascade.depth+1 >= plan.MaxCascadeDepth:
			return a.failIfAny(ctx, shards, func() error { return a.from.tooDeep(a.key) })
		case !a.hasColumns(): // the servers may be ahead of the catalog
			return a.failIfAny(ctx, shards, func() error {
				return errcode.New(errcode.MissingTable, a.table.Database.Name, a.table.Name)
			})
		case !a.needsRows():
			err = a.writeAll(ctx, shards)
		case a.deletesChildren():
			err = a.forEachPage(ctx, shards, func(page []*storedRow) error { return a.delete(ctx, page) })
		default:
			err = a.writeInOrder(ctx, shards)
		}
		// Another key of the cascade may have moved a child to a shard that had none.
		if err != nil || a.cascadeMoves == moves {
			return err
		}
	}
}

// hasChangedChild reports whether a row that the cascade is still changing was a child before. On a
// server it still is, so a row that refers to itself restricts its own deletion.
func (a *action) hasChangedChild() bool {
	for level := a.cascade; level != nil; level = level.cause {
		columns := level.table.positions(a.columns)
		if level.isSurveyed || level.table.table != a.table || slices.Contains(columns, -1) {
			continue
		}
		for _, change := range level.changes {
			values := pick(change.before.values, columns)
			isParent := func(parent *storedRow) bool {
				return slices.EqualFunc(values, pick(parent.values, a.sources), sameValue)
			}
			if slices.ContainsFunc(a.parents, isParent) {
				return true
			}
		}
	}
	return false
}

// hasColumns reports whether the catalog has the key's columns in the searched table.
func (l *keyLookup) hasColumns() bool { return !slices.Contains(l.positions(l.columns), -1) }

// childShards returns the shards that can have children of parents. condition selects the children
// of some of them.
func (l *keyLookup) childShards(
	ctx context.Context, parents []*storedRow, condition func([]*storedRow) ([]byte, error),
) (shards []childShard, _ error) {
	// No child can move meanwhile, because it would have to lock its parent.
	parts, _, err := l.route(ctx, parents)
	if err != nil {
		return nil, err
	}
	for _, part := range parts {
		where, err := condition(part.rows)
		if err != nil {
			return nil, err
		}
		shards = append(shards, childShard{shard: part.shard, where: where})
	}
	return shards, nil
}

// hasChild reports whether a shard has a child, and takes a shared lock on the first.
func (l *keyLookup) hasChild(ctx context.Context, s childShard) (found bool, err error) {
	err = l.probe(ctx, s.shard, l.probeSQL(1, s.where, l.shareMode()), func([][]byte) error {
		found = true
		return nil
	})
	return found, err
}

// failIfAny returns the result of failure if one of the shards has a child.
func (l *keyLookup) failIfAny(ctx context.Context, shards []childShard, failure func() error) error {
	found := make([]bool, len(shards)) // one element for each goroutine
	err := l.onParts(len(shards), func(i int) (err error) {
		found[i], err = l.hasChild(ctx, shards[i])
		return err
	})
	if err == nil && slices.Contains(found, true) {
		return failure()
	}
	return err
}

// childrenOf returns the condition for the children of parents that the action has yet to change.
func (a *action) childrenOf(parents []*storedRow) ([]byte, error) {
	where, err := a.condition(parents, false)
	if err != nil || !a.copiesValues() {
		return where, err
	}
	// After a change from 'ann' to 'Ann', the updated children would still match.
	updated, err := a.assigned.condition([]*storedRow{a.cascade.changes[0].after}, true)
	return fmt.Appendf(nil, "(%s) AND NOT (%s)", where, updated), err
}

// needsRows reports whether the gateway has more to do for a child than to change it in place.
func (a *action) needsRows() bool {
	if a.deletesChildren() {
		return len(a.env.Children(a.table)) > 0 || len(a.table.Owned()) > 0
	}
	assigned, changed := a.positions(a.assigned.columns), a.changedColumns()
	changes := func(columns []int) bool {
		return slices.ContainsFunc(columns, func(at int) bool { return slices.Contains(changed, at) })
	}
	canReadPageAgain := a.rowKeyUnique && !changes(a.rowKey)
	if !canReadPageAgain && len(a.keptColumns()) > 0 {
		return true
	}
	if changes(a.vindexColumns) {
		return true
	}
	for _, key := range a.env.Children(a.table) {
		if changes(a.positions(key.ParentColumns)) {
			return true
		}
	}

	// A key that contains NULL needs no parent, no uniqueness check and no entry.
	becomesNull := func(at int) bool { return a.rule == vschema.SetNull && slices.Contains(assigned, at) }
	for _, key := range a.otherKeys() {
		if columns := a.positions(key.Columns); changes(columns) && !slices.ContainsFunc(columns, becomesNull) {
			return true
		}
	}
	for _, key := range a.env.GlobalKeys(a.table) {
		isNull := func(part catalog.IndexPart) bool { return becomesNull(a.def.ColumnIndex(part.Column)) }
		if changes(key.Columns) && !slices.ContainsFunc(key.Parts, isNull) {
			return true
		}
	}
	return slices.ContainsFunc(a.env.GlobalIndexes(a.table), func(x *globalindex.Index) bool {
		isNull := func(part globalindex.Part) bool { return becomesNull(part.Column) }
		return changes(x.Watched) && !slices.ContainsFunc(x.Parts, isNull)
	})
}

// otherKeys returns the child's remote keys other than that of the action.
func (a *action) otherKeys() []*vschema.ForeignKey {
	isOwn := func(key *vschema.ForeignKey) bool { return key == a.key }
	return slices.DeleteFunc(slices.Clone(a.env.ForeignKeys(a.table)), isOwn)
}

// writeAll changes the children in place, one page at a time.
func (a *action) writeAll(ctx context.Context, shards []childShard) error {
	return a.forEachPage(ctx, shards, func(page []*storedRow) error {
		if a.deletesChildren() {
			return a.asParentError(a.writeByKey(ctx, page, a.deleteSQL, a.role()))
		}
		return a.asParentError(a.updatePage(ctx, page))
	})
}

// noSafeUpdates keeps the client's setting from refusing a statement that the client has not sent.
const noSafeUpdates = "sql_safe_updates = OFF"

// newValues returns what the children get in the assigned columns.
func (a *action) newValues() [][]byte {
	if !a.copiesValues() {
		return make([][]byte, len(a.sources))
	}
	return pick(a.cascade.changes[0].after.values, a.assigned.sources)
}

// updateSQL returns the statement that updates the children for which where holds.
func (a *action) updateSQL(where []byte) ([]byte, error) {
	var set []string
	for i, v := range a.newValues() {
		source, target := a.copiedColumns(i)
		literal, err := literalToStore(v, &source.Type, &target.Type)
		if err != nil {
			return nil, err
		}
		set = append(set, value.Ident(a.assigned.columns[i])+" = "+string(literal))
	}
	// A cascade leaves these alone, and so does an UPDATE that assigns them.
	for at := range a.def.Columns {
		if a.def.Columns[at].OnUpdate != "" {
			set = append(set, a.quotedColumn(at)+" = "+a.quotedColumn(at))
		}
	}
	// Without strict mode, a value that does not fit would be cut, and the child would be an
	// orphan.
	settings := []string{noSafeUpdates, "sql_mode = 'STRICT_ALL_TABLES,ALLOW_INVALID_DATES'"}
	if a.session.MariaDB() { // its cascades skip CHECK, and MySQL allows none on these columns
		settings = append(settings, "check_constraint_checks = OFF")
	}
	return fmt.Appendf(nil, "%s %s SET %s WHERE %s",
		a.verbWith("UPDATE", settings...), qualifiedName(a.table), strings.Join(set, ", "), where), nil
}

// lockPage locks about size children on all shards together, and returns their keys. unfinished has
// the shards that may have more.
func (l *keyLookup) lockPage(
	ctx context.Context, shards []childShard, size int,
) (rows []*storedRow, unfinished []childShard, _ error) {
	if err := l.session.Interrupted(); err != nil || len(shards) == 0 {
		return nil, nil, err
	}
	l.keysOnly = true
	defer func() { l.keysOnly = false }()
	limit := max(size/len(shards), minChildPageRows)
	pages := make([][]*storedRow, len(shards)) // one element for each goroutine
	var mu sync.Mutex                          // guards the memory account
	err := l.onParts(len(shards), func(i int) error {
		s := shards[i]
		query, inputColumns := l.lockQuery(l.hint, s.where, fmt.Sprint(" LIMIT ", limit))
		result, err := l.queryChildren(ctx, s, query)
		if result == nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		pages[i], err = l.readRows(s.shard, result, inputColumns)
		return err
	})
	for i, s := range shards {
		if len(pages[i]) == limit {
			s.isSearched = true
			unfinished = append(unfinished, s)
		}
	}
	return slices.Concat(pages...), unfinished, err
}

// queryChildren runs a lockQuery for children. The result is nil if there can be none.
func (l *keyLookup) queryChildren(ctx context.Context, s childShard, query exec.Query) (exec.Rows, error) {
	query.ChecksKey = !s.isSearched
	query.SeeksChildren = !s.isSearched
	result, err := l.session.Query(ctx, s.shard, query)
	// DDL may be about to create the table or the key's column, which then has no values.
	if errno.Is(err, errno.NoSuchTable, errno.BadField) {
		if found, probeErr := l.hasChild(ctx, s); !found {
			return nil, probeErr
		}
	}
	if err != nil {
		return nil, err
	}
	return result, nil
}

// forEachPage locks the children and passes them to write, after which they must no longer match.
func (a *action) forEachPage(ctx context.Context, shards []childShard, write func([]*storedRow) error) error {
	for len(shards) > 0 {
		page, unfinished, err := a.lockPage(ctx, shards, childPageRows)
		if err == nil && len(page) > 0 {
			err = write(page)
		}
		if err != nil {
			return err
		}
		shards = unfinished
	}
	return nil
}

// deleteSQL is like action.updateSQL for a deletion. It never fails.
func (t *storedTable) deleteSQL(where []byte) ([]byte, error) {
	return fmt.Appendf(nil, "DELETE FROM %s WHERE %s", qualifiedName(t.table), where), nil
}

// writeByKey deletes or updates locked children. statement returns the write for a condition.
func (t *storedTable) writeByKey(
	ctx context.Context, rows []*storedRow, statement func(where []byte) ([]byte, error), role stamp.Role,
) error {
	for _, batch := range t.batchesOfRows(rows) {
		where, err := t.match(t.rowKey, batch.keys...)
		if err != nil {
			return err
		}
		sql, err := statement(where)
		if err != nil {
			return err
		}
		// Without a unique key, the condition also matches identical rows outside the batch. They
		// are children too, and must not use up the limit.
		limit := exec.NoLimit
		if t.rowKeyUnique {
			limit = batch.limit()
		}
		sql = append(sql, limit...)
		if err := t.writeCopies(ctx, batch.shard, ownWrite{sql, where}, role); err != nil {
			return err
		}
	}
	return nil
}

func deletionsOf(rows []*storedRow) []rowChange {
	changes := make([]rowChange, len(rows))
	for i, row := range rows {
		changes[i].before = row
	}
	return changes
}

// delete deletes locked children, and continues the cascade with them.
func (a *action) delete(ctx context.Context, rows []*storedRow) error {
	if err := a.deleteChildren(ctx, rows, a.role()); err != nil {
		return err
	}
	return a.cascade.descend(ctx, a.storedTable, deletionsOf(rows))
}

// deleteChildren deletes locked children with their lookup rows.
func (t *storedTable) deleteChildren(ctx context.Context, rows []*storedRow, role stamp.Role) error {
	if err := t.writeByKey(ctx, rows, t.deleteSQL, role); err != nil {
		return err
	}
	return t.followChanges(ctx, deletionsOf(rows))
}

// writeInOrder updates the children one at a time. Like a server it follows their primary key, as
// far as one page from each shard reaches.
func (a *action) writeInOrder(ctx context.Context, shards []childShard) error {
	conditions := map[exec.ShardRef][]byte{}
	for _, s := range shards {
		conditions[s.shard] = s.where
	}
	for len(shards) > 0 {
		rows, unfinished, err := a.lockPage(ctx, shards, childPageRows)
		if err != nil {
			return err
		}
		slices.SortStableFunc(rows, a.compareKeys)
		progressed := false
		for _, row := range rows {
			changed, err := a.writeRow(ctx, row, conditions[row.shard])
			if err != nil {
				return err
			}
			progressed = progressed || changed
		}
		// Rows that an update leaves as they are would match for ever.
		if !progressed {
			return nil
		}
		shards = unfinished
	}
	return nil
}

// compareKeys orders rows by their row key. Values other than integers are compared as bytes.
func (t *storedTable) compareKeys(a, b *storedRow) int {
	for _, at := range t.rowKey {
		order := bytes.Compare(a.values[at], b.values[at])
		switch t.def.Columns[at].Kind {
		case value.KindInt:
			order = cmp.Compare(int64(parseID(a.values[at])), int64(parseID(b.values[at])))
		case value.KindUint:
			order = cmp.Compare(parseID(a.values[at]), parseID(b.values[at]))
		}
		if order != 0 {
			return order
		}
	}
	return 0
}

// writeRow updates one row of a page, and reports whether that had an effect. isChild is the
// condition that has found it.
func (a *action) writeRow(ctx context.Context, found *storedRow, isChild []byte) (changed bool, _ error) {
	if err := a.session.Interrupted(); err != nil {
		return false, err
	}
	where, err := a.match(a.rowKey, pick(found.values, a.rowKey))
	if err != nil {
		return false, err
	}
	// The cascade of an earlier row can have deleted or changed it. A move also needs all columns.
	rows, err := a.lockRows(ctx, found.shard, fmt.Appendf(nil, "(%s) AND (%s)", where, isChild), " LIMIT 1")
	if err != nil || len(rows) == 0 {
		return false, err
	}
	change, err := a.update(ctx, rows[0], where)
	if err != nil {
		return false, a.asParentError(err)
	}
	return a.differs(change, a.columns), a.cascade.descend(ctx, a.storedTable, []rowChange{change})
}

// update updates one locked child, which where selects, and does all that an UPDATE of it would do
// except for its own children.
func (a *action) update(ctx context.Context, row *storedRow, where []byte) (change rowChange, _ error) {
	if err := a.checkNewValues(ctx); err != nil {
		return change, err
	}
	sql, err := a.updateSQL(where)
	if err != nil {
		return change, err
	}
	if err := a.writeCopies(ctx, row.shard, ownWrite{append(sql, " LIMIT 1"...), where}, a.role()); err != nil {
		return change, err
	}
	// The columns of the foreign key can be part of the key that identifies the row.
	expected := slices.Clone(row.values)
	for i, v := range a.newValues() {
		expected[a.def.ColumnIndex(a.assigned.columns[i])] = v
	}
	if where, err = a.match(a.rowKey, pick(expected, a.rowKey)); err != nil {
		return change, err
	}
	rows, err := a.lockRows(ctx, row.shard, where, " LIMIT 1")
	if err != nil {
		return change, err
	}
	if len(rows) == 0 {
		return change, a.cannotMove("the server computes a part of the key that identifies it")
	}

	change = rowChange{before: row, after: rows[0]}
	if kept := a.keptColumns(); !slices.EqualFunc(pick(row.values, kept), pick(change.after.values, kept), sameValue) {
		return change, a.errRecomputed()
	}
	changes := []rowChange{change}
	if err := a.followChanges(ctx, changes); err != nil {
		return change, err
	}
	if change.after.shard != row.shard {
		a.cascadeMoves++
		// The statement may have selected the row under its old key, and have yet to delete it.
		a.logMove(change.before, change.after.shard)
	}
	a.indexes = a.env.GlobalIndexes(a.table)
	if err := a.claimChanged(ctx, a.env.GlobalKeys(a.table), changes); err != nil {
		return change, err
	}
	return change, a.checkNewParents(ctx, a.otherKeys(), changes)
}

// asParentError returns the error that a server reports for the statement's own table if a child
// rejects an update. It has no value of the child, which the user may not be allowed to read.
func (a *action) asParentError(err error) error {
	server, ok := errors.AsType[*wire.MySQLError](err)
	if ok && rejectsValue(server, a.session.MariaDB()) {
		return a.errRejectedChild(server.Errno)
	}
	if !ok || server.Errno != errno.DuplicateEntry {
		return err
	}
	top := a.cascade
	for top.cause != nil {
		top = top.cause
	}
	row := cmp.Or(top.changes[0].after, top.changes[0].before)
	var record []string
	for _, at := range top.table.rowKey {
		record = append(record, printable(row.values[at], top.table.def.Columns[at].Collation == ""))
	}
	key := strings.TrimPrefix(parseDuplicate(server.Message).key, a.table.Name+".")
	return wire.Errorf(errno.CascadeDuplicate,
		"Foreign key constraint for table '%s', record '%.192s' "+
			"would lead to a duplicate entry in table '%s', key '%s'",
		top.table.table.Name, strings.Join(record, "-"), a.table.Name, key)
}

func (t *storedTable) tooDeep(key *vschema.ForeignKey) error {
	if t.session.MariaDB() {
		return wire.Errorf(errno.EngineMessage, "Got error 193 '%.200s' from InnoDB", t.describeKey(key))
	}
	return wire.Errorf(errno.CascadeTooDeep,
		"Foreign key cascade delete/update exceeds max depth of %d.", plan.MaxCascadeDepth)
}

// keysOfReplaced returns the remote keys whose children lose their parent if row replaces another.
func (ins *inserter) keysOfReplaced(replaced *storedRow, row *insertRow) plan.KeyWork {
	work := ins.op.KeyWork
	// InnoDB treats the old row as deleted. The SQL layer keeps the children of a value that the
	// new row has too.
	if ins.checksKeysInSQL() {
		work.Children = slices.DeleteFunc(slices.Clone(work.Children), func(key *vschema.ForeignKey) bool {
			return !ins.differs(rowChange{replaced, &row.storedRow}, key.ParentColumns)
		})
	}
	return work
}

// roleOfReplaced returns the role of the write that deletes a row for REPLACE. If some of its
// children stay, a replica must not look at any, and gets the changes to the others from the log.
func (ins *inserter) roleOfReplaced(replaced *storedRow, row *insertRow) stamp.Role {
	if len(ins.keysOfReplaced(replaced, row).Children) < len(ins.op.KeyWork.Children) {
		return stamp.Unchecked
	}
	return stamp.Plain
}

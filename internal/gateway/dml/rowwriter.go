package dml

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// maxBatchRows limits the rows that one statement changes by key.
const maxBatchRows = 250

// rowWriter changes the selected rows of one target of a plan.Modify.
type rowWriter struct {
	*storedTable
	modify  *modification
	target  *plan.ModifyTarget
	copies  []tableCopy // of a reference table, except the first
	batches []*keyBatch
	// located has the shard of each selected row, if the table's primary vindex is a lookup.
	located []exec.ShardRef
	// mayBeRekeyed is true if the write of an earlier target can change the keys of the rows.
	mayBeRekeyed bool
}

// tableCopy is a reference table on one shard.
type tableCopy struct {
	shard exec.ShardRef
	name  string
}

// keyBatch is rows of one shard that get the same assignments.
type keyBatch struct {
	shard exec.ShardRef
	row   [][]byte // the first selected row, which supplies the values
	keys  [][][]byte
}

// limit returns the LIMIT clause for the batch. Without a unique key, one key matches all identical
// rows, of which the client's own LIMIT may have selected only some.
func (b *keyBatch) limit() string { return " LIMIT " + strconv.Itoa(len(b.keys)) }

// batchesOf divides the row keys of each shard into batches without assignments.
func batchesOf(keys map[exec.ShardRef][][][]byte) (batches []*keyBatch) {
	for _, shard := range exec.SortedShards(keys) {
		for part := range slices.Chunk(keys[shard], maxBatchRows) {
			batches = append(batches, &keyBatch{shard: shard, keys: part})
		}
	}
	return batches
}

func (t *storedTable) batchesOfRows(rows []*storedRow) []*keyBatch {
	keys := map[exec.ShardRef][][][]byte{}
	for _, row := range rows {
		keys[row.shard] = append(keys[row.shard], pick(row.values, t.rowKey))
	}
	return batchesOf(keys)
}

// rowDigest identifies a list of values on one shard.
type rowDigest [sha256.Size]byte

func digest(shard exec.ShardRef, values [][]byte) rowDigest {
	text := []byte(shard.Shard)
	for _, v := range values {
		// The flag separates NULL from '', and the length ('a', 'bc') from ('ab', 'c').
		text = fmt.Appendf(text, " %t%d:%s", v == nil, len(v), v)
	}
	return sha256.Sum256(text)
}

// newRowWriter returns a writer that has the batches of all selected rows.
func (m *modification) newRowWriter(ctx context.Context, target *plan.ModifyTarget) (_ *rowWriter, err error) {
	w := &rowWriter{modify: m, target: target}
	for _, table := range plan.Copies(target.Table) {
		shards, err := m.session.Shards(table.Database.Name)
		if err != nil {
			return nil, err
		}
		for _, shard := range shards {
			ref := exec.ShardRef{Database: table.Database.Name, Shard: shard.Name}
			w.copies = append(w.copies, tableCopy{ref, table.Name})
		}
	}
	if len(w.copies) > 0 { // the batches themselves go to the first
		w.copies = w.copies[1:]
	}
	w.storedTable, err = m.storedTable(target.Table)
	if err != nil {
		return nil, err
	}
	// Whichever copy the client names, the source is written first. Its locks put concurrent
	// writers in one order.
	if source := target.Table.Source; source != nil {
		w.table = source
		w.shards, err = m.session.Shards(source.Database.Name)
		if err != nil {
			return nil, err
		}
	}
	w.indexes = target.Indexes
	// Only a move, an entry and a uniqueness check need the other columns, which can be large.
	w.keysOnly = !target.Moves && len(target.Unique) == 0 && len(target.Indexes) == 0
	if placedByLookup(w.table) && len(w.shards) > 1 {
		if w.located, err = w.locateSelected(ctx); err != nil {
			return nil, err
		}
	}
	return w, w.collect(ctx)
}

func allNull(values [][]byte) bool {
	return !slices.ContainsFunc(values, func(v []byte) bool { return v != nil })
}

// collect divides the selected rows into batches.
func (w *rowWriter) collect(ctx context.Context) error {
	seen := w.modify.joinedRows // by key
	if seen == nil {
		seen = map[rowDigest]bool{}
	}
	filling := map[rowDigest]*keyBatch{} // by assigned values
	for i, row := range w.modify.selected.rows {
		key := row[w.target.At:][:len(w.rowKey)]
		// An outer join that finds no row gives NULLs. They are certain not to be a stored row if
		// the key is NOT NULL, or if no shard could have such a row.
		nullKey := allNull(key)
		if nullKey && w.rowKeyUnique {
			continue
		}
		shard, err := w.shardOfSelected(i)
		if err != nil && nullKey {
			continue
		}
		if err != nil {
			return err
		}

		count := 1
		if w.modify.op.Joined {
			// A join returns a row once for each partner, but a server changes it only once.
			id := digest(shard, key)
			if seen[id] {
				continue
			}
			seen[id] = true
			count, err = w.countIdentical(ctx, shard, key)
			if err != nil {
				return err
			}
		}
		// The table has a row of NULLs, and nothing shows whether the join has matched it.
		if nullKey && count > 0 && w.target.Ambiguous {
			return errcode.New(errcode.Unsupported, "changing a row of NULLs through an outer join across shards",
				"give "+w.table.String()+" a primary key")
		}

		// Rows can share a statement if it has the same literals. Two values can have the same text
		// and still differ in their digits, their bytes, their instant or their ENUM member.
		var assigned [][]byte
		for _, v := range w.target.Values {
			for _, at := range [...]int{v.At, v.Precise, v.Double, v.Bytes, v.Instant, v.Member} {
				assigned = append(assigned, row[cmp.Or(at, v.At)])
			}
		}
		id := digest(shard, assigned)
		// Each identical row adds its key again, which raises the batch's LIMIT.
		for range count {
			batch := filling[id]
			if batch == nil || w.target.Stepwise || len(batch.keys) == maxBatchRows {
				batch = &keyBatch{shard: shard, row: row}
				filling[id] = batch
				w.batches = append(w.batches, batch)
			}
			batch.keys = append(batch.keys, key)
		}
	}
	return nil
}

// shardOfSelected returns the shard that has the target's part of the nth selected row.
func (w *rowWriter) shardOfSelected(n int) (exec.ShardRef, error) {
	primary := w.table.Primary()
	row := w.modify.selected.rows[n]
	switch {
	case len(w.table.Pinned) > 0:
		return w.shardOf(w.table.Pinned)
	case primary == nil || !w.table.Database.Sharded: // a reference table starts at its first copy
		return w.firstShard(), nil
	case placedByLookup(w.table) && len(w.shards) == 1:
		return w.firstShard(), nil
	case placedByLookup(w.table) && w.located[n] == exec.ShardRef{}:
		values := vindex.Format(w.shardingValues(row))
		return exec.ShardRef{}, errcode.New(errcode.NoShardForValue, w.table.Name, values, primary.Columns[0])
	case placedByLookup(w.table):
		return w.located[n], nil
	}
	keyspaceID, err := w.computeKeyspaceID(primary, w.shardingValues(row))
	if err != nil {
		return exec.ShardRef{}, err
	}
	return w.shardOf(keyspaceID)
}

// shardingValues returns the target's sharding key in a selected row. A merged or gathered row no
// longer shows where it came from, so the query returns that key after the row key.
func (w *rowWriter) shardingValues(row [][]byte) []vindex.Value {
	values := make([]vindex.Value, len(w.table.Primary().Columns))
	for i := range values {
		at := w.target.At + len(w.rowKey) + i
		typ := &w.def.Columns[w.vindexColumns[i]].Type
		values[i] = vindexInput(typ, &w.modify.selected.cols[at], row[at])
	}
	return values
}

// countIdentical returns how many rows have a key. A join selects all identical rows or none.
func (w *rowWriter) countIdentical(ctx context.Context, shard exec.ShardRef, key [][]byte) (int, error) {
	if w.rowKeyUnique {
		return 1, nil
	}
	rows, err := w.lockBatch(ctx, &keyBatch{shard: shard, keys: [][][]byte{key}}, w.rowKey, exec.NoLimit)
	return len(rows), err
}

// lockBatch locks and returns the rows whose columns have the batch's keys.
func (t *storedTable) lockBatch(
	ctx context.Context, batch *keyBatch, columns []int, limit string,
) ([]*storedRow, error) {
	where, err := t.match(columns, batch.keys...)
	if err != nil {
		return nil, err
	}
	return t.lockRows(ctx, batch.shard, where, limit)
}

// writeAll writes the batches in order.
func (w *rowWriter) writeAll(ctx context.Context) error {
	if len(w.batches) == 0 && !w.target.Returning.Empty() {
		return w.describeReturning(ctx)
	}
	if !w.target.SurveysTogether {
		return w.writeBatches(ctx, w.batches)
	}
	for roots := range slices.Chunk(w.batches, maxSurveyRoots) {
		if err := w.deleteSurveyed(ctx, roots); err != nil {
			return err
		}
	}
	return nil
}

func (w *rowWriter) writeBatches(ctx context.Context, batches []*keyBatch) error {
	for _, batch := range batches {
		// KILL QUERY can arrive between two queries, when there is none to kill.
		if err := w.session.Interrupted(); err != nil {
			return err
		}
		for _, part := range w.onCurrentShards(batch) {
			if err := w.write(ctx, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// write changes the rows of one batch.
func (w *rowWriter) write(ctx context.Context, batch *keyBatch) error {
	if w.mayBeRekeyed {
		if err := w.checkPresent(ctx, batch); err != nil {
			return err
		}
	}
	// A DELETE can meet a conflict elsewhere only through a foreign key.
	mayConflict := !w.modify.op.Delete || len(w.target.KeyWork.Children) > 0
	switch {
	case !w.target.Tracked:
		return w.send(ctx, batch)
	case w.modify.op.Ignore && mayConflict:
		return w.trackOrSkip(ctx, batch)
	}
	return w.track(ctx, batch)
}

// describeReturning gets the columns of RETURNING, which the client needs even if no row matches.
func (w *rowWriter) describeReturning(ctx context.Context) error {
	if w.modify.returned.cols != nil { // see modification.describeReturned
		return nil
	}
	// There is no row to supply the values that the query computes.
	nulls := slices.Repeat([]string{"NULL"}, len(w.target.Values))
	items := w.target.Returning.Fill(nil, plan.Bindings{Src: w.input.Src, Slots: w.input.Slots, Tables: nulls})
	sql := fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", items, value.Ident(w.target.Table.Name))
	result, err := w.session.Query(ctx, w.modify.home, exec.Query{SQL: sql, Lock: true})
	if err != nil {
		return err
	}
	return w.modify.addResult(result)
}

// trackOrSkip is track for one row under IGNORE. A conflict on another shard skips the row.
func (w *rowWriter) trackOrSkip(ctx context.Context, batch *keyBatch) error {
	// The row's own shard has accepted the change by the time the conflict shows, so it must be
	// possible to undo it.
	m := w.modify
	before := m.totals
	returned := len(m.returned.rows)
	err := w.attempt(ctx, func() error { return w.track(ctx, batch) })
	// MariaDB's DELETE also skips a row whose cascade is too deep.
	isTooDeep := m.op.Delete && w.session.MariaDB() && errno.Is(err, errno.EngineMessage)
	if !isTooDeep && !errno.Is(err, errno.DuplicateEntry, errno.NoParentRow, errno.RowIsReferenced) {
		return err
	}
	if w.target.CannotSkip {
		return errcode.New(errcode.Unsupported,
			"DELETE IGNORE that skips a row because of another shard, after a BEFORE DELETE trigger that uses tables",
			"leave out IGNORE, and select only the rows without children")
	}
	// A skipped row counts as matched, but not as changed.
	m.totals = before
	m.returned.rows = m.returned.rows[:returned]
	m.matched++
	m.skipped++
	if isTooDeep { // the engine adds a warning of its own
		m.warnings++
		w.warn(wire.Errorf(errno.RowIsReferenced, "The cascade exceeds %d levels", plan.MaxCascadeDepth))
	}
	if w.session.CountsMatchedRows() && !m.op.Delete {
		m.affected++
	}
	// MariaDB's UPDATE skips it silently.
	warns := m.op.Delete || !w.session.MariaDB()
	if server, ok := errors.AsType[*wire.MySQLError](err); ok && warns {
		m.warnings++
		w.warn(server)
	}
	return nil
}

// track changes a batch, and then updates what depends on its rows' old and new values.
func (w *rowWriter) track(ctx context.Context, batch *keyBatch) error {
	if w.target.KeyWork.Survey != nil {
		return w.deleteSurveyed(ctx, []*keyBatch{batch})
	}
	oldRows, err := w.lockBatch(ctx, batch, w.rowKey, batch.limit())
	if err != nil {
		return err
	}
	// The query has locked the row, so no other session can have removed it.
	if len(oldRows) == 0 && w.target.Moves {
		return w.cannotMove("the statement changes it twice, or it is not on its key's shard")
	}
	changedBefore := w.modify.changed
	missingParent, err := w.sendMovable(ctx, batch, oldRows)
	if err != nil {
		return err
	}
	// The values were the same, IGNORE has skipped the rows, or a cascade has deleted them.
	if w.modify.changed == changedBefore || len(oldRows) == 0 {
		return nil
	}

	changes := make([]rowChange, len(oldRows))
	for i := range oldRows {
		changes[i].before = oldRows[i]
	}
	// Only the server knows the new values, after conversions, triggers and generated columns.
	if !w.modify.op.Delete {
		if err := w.readNewRows(ctx, batch, changes); err != nil {
			return err
		}
	}
	if err := w.followChanges(ctx, changes); err != nil {
		return err
	}
	// The row has stayed on the shard that lacks its parent, so the error was real.
	if missingParent != nil && changes[0].after.shard == batch.shard {
		return missingParent
	}

	// The entries of a deleted row become orphans, and it needs no parent.
	if !w.modify.op.Delete {
		w.lastUpdated = changes[len(changes)-1].after
		// The entries come first, because a cascade can search the table through them.
		if err := w.claimChanged(ctx, w.target.Unique, changes); err != nil {
			return err
		}
	}
	if err := w.followChildren(ctx, w.target.KeyWork, changes); err != nil || w.modify.op.Delete {
		return err
	}
	return w.checkNewParents(ctx, w.target.KeyWork.Parents, changes)
}

// sendMovable is send for rows that may move. If the old shard lacks a row's new parent, it repeats
// the statement without foreign key checks and returns that error as missingParent. The new shard
// checks the keys when it receives the row.
func (w *rowWriter) sendMovable(
	ctx context.Context, batch *keyBatch, oldRows []*storedRow,
) (missingParent *wire.MySQLError, err error) {
	if !w.target.Moves || len(w.def.ForeignKeys) == 0 {
		return nil, w.send(ctx, batch)
	}
	before := w.modify.totals
	warnings := w.session.Diagnostics()
	earlier := len(*warnings)
	err = w.send(ctx, batch)
	// IGNORE hides the error, and would skip a row whose parent exists on its new shard.
	mayHaveSkipped := w.modify.op.Ignore && w.modify.changed == before.changed
	if err == nil && mayHaveSkipped {
		err = w.findMissingParent(ctx, batch)
	}
	if !errno.Is(err, errno.NoParentRow) {
		return nil, err
	}
	missingParent, _ = errors.AsType[*wire.MySQLError](err)
	*warnings = (*warnings)[:earlier]

	// Turning the checks off also turns off ON UPDATE CASCADE, which children would need.
	err = w.forEachChildTable(ctx, oldRows[0], func(child *storedTable, _ []*storedRow) error {
		return w.cannotMove("its shard lacks the new parent, and rows of " + child.table.Name + " refer to it")
	})
	if err != nil {
		return nil, err
	}
	w.modify.totals = before
	return missingParent, w.send(ctx, batch, noForeignKeyChecks)
}

// findMissingParent returns the error about a missing parent that IGNORE has suppressed, or nil. It
// tries the statement without IGNORE and undoes it, because MariaDB gives no warning.
func (w *rowWriter) findMissingParent(ctx context.Context, batch *keyBatch) error {
	clauses, err := w.clauses(batch)
	if err != nil {
		return err
	}
	sql := append([]byte("UPDATE "+value.Ident(w.table.Name)), clauses...)
	err = w.attempt(ctx, func() error {
		_, err := exec.WriteInternal(ctx, w.session, batch.shard, sql, stamp.Plain)
		if errno.Is(err, errno.NoParentRow) {
			return err
		}
		// IGNORE has rightly covered any other error about data or constraints.
		ignorable := errno.InClass(err, errno.ClassCardinality, errno.ClassData, errno.ClassConstraint) ||
			errno.FailsStrictWrite(errno.Of(err), w.session.MariaDB())
		if err == nil || ignorable {
			return errUndo
		}
		return err
	})
	if errors.Is(err, errUndo) {
		return nil
	}
	return err
}

// keyVariable names the user variable in which an UPDATE leaves the new value of a key column.
func keyVariable(column int) string { return "@_pelorus_key" + strconv.Itoa(column) }

// readNewRows sets the rows after the changes.
func (w *rowWriter) readNewRows(ctx context.Context, batch *keyBatch, changes []rowChange) error {
	if !w.target.Stepwise {
		return w.readByOldKeys(ctx, batch, changes)
	}
	// The batch has one row, whose key may have changed. The statement has left the new values of
	// the assigned key columns in user variables.
	key := pick(changes[0].before.values, w.target.Kept)
	if len(w.target.Assigned) > 0 {
		var variables []string
		for _, at := range w.target.Assigned {
			variables = append(variables, keyVariable(at))
		}
		sql := "SELECT " + strings.Join(variables, ", ") + " LIMIT 1"
		query := exec.Query{SQL: []byte(sql), Lock: true, Internal: true}
		err := exec.ForEachRow(ctx, w.session, batch.shard, query, func(row [][]byte) error {
			key = append(key, exec.CloneRow(row)...)
			return nil
		})
		if err != nil {
			return err
		}
	}
	columns := slices.Concat(w.target.Kept, w.target.Assigned)
	rows, err := w.lockBatch(ctx, &keyBatch{shard: batch.shard, keys: [][][]byte{key}}, columns, " LIMIT 2")
	if err != nil {
		return err
	}
	// Rows that agree in the whole row key are interchangeable. Those that agree in a part are not.
	ambiguous := len(rows) > 1 && len(key) < len(w.rowKey)
	if len(rows) == 0 || ambiguous {
		return w.cannotMove("the server computes a part of the key that identifies it")
	}
	changes[0].after = rows[0]
	return nil
}

// readByOldKeys is readNewRows for a statement that assigns no column of the row key.
func (w *rowWriter) readByOldKeys(ctx context.Context, batch *keyBatch, changes []rowChange) error {
	rows, err := w.lockBatch(ctx, batch, w.rowKey, batch.limit())
	if err != nil {
		return err
	}
	// The two reads need not return the rows in the same order.
	byKey := map[rowDigest]*storedRow{}
	for _, row := range rows {
		byKey[digest(batch.shard, pick(row.values, w.rowKey))] = row
	}
	for i := range changes {
		change := &changes[i]
		change.after = byKey[digest(batch.shard, pick(change.before.values, w.rowKey))]
		if change.after == nil { // in a way that the planner could not see
			return w.cannotMove("its primary key has changed")
		}
	}
	return nil
}

// verb returns the text before the table's name in the statement for a batch.
func (w *rowWriter) verb(settings []string) string {
	ignore := " "
	if w.sendsIgnore() {
		ignore = " IGNORE "
	}
	if w.modify.op.Delete {
		return "DELETE" + ignore + "FROM "
	}
	return w.verbWith("UPDATE", settings...) + ignore
}

// clauses returns the text after the table's name in the statement for a batch.
func (w *rowWriter) clauses(batch *keyBatch) (sql []byte, err error) {
	// What the shard cannot compute goes in as literals. Every copy, and a replay after a failover,
	// then stores the same values.
	bindings := plan.Bindings{Src: w.input.Src, Slots: w.input.Slots}
	for _, v := range w.target.Values {
		literal, err := w.selectedLiteral(v, w.modify.selected.cols, batch.row)
		if err != nil {
			return nil, asValueError(err)
		}
		bindings.Tables = append(bindings.Tables, string(literal))
	}
	if !w.modify.op.Delete {
		sql = w.target.Set.Fill([]byte(" SET "), bindings)
	}
	// An UPDATE cannot return the new key. Assignments run from left to right, so one more at the
	// end can copy it into a variable, while it assigns the column to itself.
	for _, at := range w.target.Assigned {
		name := w.quotedColumn(at)
		sql = fmt.Appendf(sql, ", %s = IF((%s := %s) <=> NULL, %[1]s, %[1]s)",
			name, keyVariable(at), exact.SelectStored(name, &w.def.Columns[at].Type))
	}
	where, err := w.match(w.rowKey, batch.keys...)
	if err != nil {
		return nil, err
	}
	sql = fmt.Appendf(sql, " WHERE %s%s", where, batch.limit())
	if !w.target.Returning.Empty() {
		sql = append(sql, " RETURNING "...)
	}
	return w.target.Returning.Fill(sql, bindings), nil
}

// send runs the statement for a batch on its shard, and then on the other copies of the table.
func (w *rowWriter) send(ctx context.Context, batch *keyBatch, settings ...string) error {
	clauses, err := w.clauses(batch)
	if err != nil {
		return err
	}
	verb := w.verb(settings)
	statementFor := func(table string) []byte { return append([]byte(verb+value.Ident(table)), clauses...) }

	earlierWarnings := len(*w.session.Diagnostics())
	before := w.modify.totals
	// Writing through the view makes the server enforce its CHECK OPTION.
	query := exec.Query{SQL: statementFor(cmp.Or(w.target.View, w.table.Name)), Write: true, Serial: true}
	query.Role = w.firstCopyRole()
	query.Temporary = w.target.Temporary
	query.Target = keyed.Target{Database: w.env.Catalog.Database(w.table.Database.Name), Table: w.def}
	if query.Locked, err = w.match(w.rowKey, batch.keys...); err != nil {
		return err
	}
	// A replica has the parent that this shard lacks, and must pass the change on to the children.
	if slices.Contains(settings, noForeignKeyChecks) {
		query.Role |= stamp.Checked
	}
	result, err := w.session.Query(ctx, batch.shard, query)
	if err != nil {
		return err
	}
	if err := w.modify.addResult(result); err != nil {
		return err
	}
	affected := w.modify.affected - before.affected
	warnings := w.modify.warnings - before.warnings
	w.dropDeprecations(earlierWarnings)

	// The locks on the first copy keep other writers out, so the rest can be written at once.
	limit := exec.MaxParallel
	// The copies in two databases can be on one shard, to which the transaction has one connection.
	if slices.ContainsFunc(w.copies, func(c tableCopy) bool { return c.shard.Database != w.copies[0].shard.Database }) {
		limit = 1
	}
	return fanout.Earliest(limit, w.copies, func(_ int, other tableCopy) error {
		ok, err := exec.WriteShard(ctx, w.session, other.shard, exec.Query{
			SQL: statementFor(other.name), Write: true, Internal: true, Role: stamp.Copy, Locked: query.Locked,
		})
		if err != nil {
			return err
		}
		// A foreign key can protect a row only on the shard that has its children. IGNORE would
		// hide that error and let the copies drift apart.
		sameOutcome := ok.Affected == affected && uint64(ok.Warnings) == warnings
		if w.modify.op.Ignore && !sameOutcome {
			return errcode.New(errcode.CopiesDiffer, w.table.String(), "IGNORE skips a row on only some shards")
		}
		return nil
	})
}

// dropDeprecations removes the last statement's warnings about syntax that the gateway has added or
// repeated. earlier is the number of warnings before that statement.
func (w *rowWriter) dropDeprecations(earlier int) {
	// MySQL warns about each ":=" that clauses has added. The client's own syntax causes the same
	// warnings in every batch, of which those of the first are kept.
	added := len(w.target.Assigned)
	firstBatch := w.modify.statements == 1
	list := w.session.Diagnostics()
	kept := (*list)[:earlier]
	for _, warning := range (*list)[earlier:] {
		unwanted := warning.Code == errno.DeprecatedSyntax && (!firstBatch || added > 0)
		if !unwanted {
			kept = append(kept, warning)
			continue
		}
		added--
		w.modify.warnings--
	}
	*list = kept
}

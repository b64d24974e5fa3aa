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

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// maxBatchRows limits the rows that one statement changes by key.
const maxBatchRows = 250

// rowWriter changes the selected rows of one target of a plan.Modify.
type rowWriter struct {
	*storedTable
	m       *modification
	op      *plan.ModifyTarget
	copies  []tableCopy // of a reference table, except the first
	batches []*keyBatch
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

func (m *modification) newRowWriter(ctx context.Context, op *plan.ModifyTarget) (_ *rowWriter, err error) {
	w := &rowWriter{m: m, op: op}
	for _, t := range plan.Copies(op.Table) {
		shards, err := m.s.Shards(t.Keyspace.Name)
		if err != nil {
			return nil, err
		}
		for _, sh := range shards {
			w.copies = append(w.copies, tableCopy{exec.ShardRef{Keyspace: t.Keyspace.Name, Shard: sh.Name}, t.Name})
		}
	}
	w.copies = w.copies[min(1, len(w.copies)):]
	if w.storedTable, err = m.storedTable(op.Table); err != nil {
		return nil, err
	}
	if source := op.Table.Source; source != nil {
		w.table = source
		if w.shards, err = m.s.Shards(source.Keyspace.Name); err != nil {
			return nil, err
		}
	}
	w.narrow = !op.Moves && len(op.Unique) == 0
	return w, w.collect(ctx)
}

// collect divides the selected rows into batches.
func (w *rowWriter) collect(ctx context.Context) error {
	seen, open := map[[sha256.Size]byte]bool{}, map[[sha256.Size]byte]*keyBatch{}
	for _, row := range w.m.selected.rows {
		key := row[w.op.At:][:len(w.key)]
		null := !slices.ContainsFunc(key, func(v []byte) bool { return v != nil })
		if null && w.unique {
			continue // an outer join found no row
		}
		shard, err := w.shardOfSelected(row)
		if err != nil && null {
			continue
		} else if err != nil {
			return err
		}
		count := 1
		if w.m.op.Joined {
			id := digest(shard, key)
			if seen[id] {
				continue
			}
			seen[id] = true
			if count, err = w.multiplicity(ctx, shard, key); err != nil {
				return err
			}
		}
		if null && count > 0 && w.op.Ambiguous {
			return errcode.New(errcode.Unsupported, "changing a row of NULLs through an outer join across shards",
				"give "+w.table.String()+" a primary key")
		}
		var values [][]byte
		for _, v := range w.op.Values {
			values = append(values, row[v.At], row[cmp.Or(v.Precise, v.Bytes, v.At)])
		}
		id := digest(shard, values)
		for range count {
			if b := open[id]; b == nil || w.op.Stepwise || len(b.keys) == maxBatchRows {
				open[id] = &keyBatch{shard: shard, row: row}
				w.batches = append(w.batches, open[id])
			}
			open[id].keys = append(open[id].keys, key)
		}
	}
	return nil
}

func digest(shard exec.ShardRef, values [][]byte) [sha256.Size]byte {
	text := []byte(shard.Shard)
	for _, v := range values {
		text = fmt.Appendf(text, " %t%d:%s", v == nil, len(v), v)
	}
	return sha256.Sum256(text)
}

// shardOfSelected returns the shard that holds the target's part of a selected row.
func (w *rowWriter) shardOfSelected(row [][]byte) (exec.ShardRef, error) {
	primary := w.table.Primary()
	switch {
	case len(w.table.Pinned) > 0:
		return w.shardOf(w.table.Pinned)
	case primary == nil || !w.table.Keyspace.Sharded:
		return exec.ShardRef{Keyspace: w.table.Keyspace.Name, Shard: w.shards[0].Name}, nil
	}
	values := make([]vindex.Value, len(primary.Columns))
	for i := range values {
		at := w.op.At + len(w.key) + i
		values[i] = vindexInput(&w.def.Columns[w.mapped[i]].Type, &w.m.selected.cols[at], row[at])
	}
	id, err := w.keyspaceID(primary, values)
	if err != nil {
		return exec.ShardRef{}, err
	}
	return w.shardOf(id)
}

// multiplicity returns how many rows have a key. A join selects all identical rows or none.
func (w *rowWriter) multiplicity(ctx context.Context, shard exec.ShardRef, key [][]byte) (int, error) {
	if w.unique {
		return 1, nil
	}
	rows, err := w.readBatch(ctx, &keyBatch{shard: shard, keys: [][][]byte{key}}, w.key, exec.NoLimit)
	return len(rows), err
}

func (w *rowWriter) readBatch(ctx context.Context, b *keyBatch, columns []int, limit string) ([]*storedRow, error) {
	where, err := w.match(columns, b.keys...)
	if err != nil {
		return nil, err
	}
	return w.readSome(ctx, b.shard, where, limit)
}

func (b *keyBatch) limit() string { return " LIMIT " + strconv.Itoa(len(b.keys)) }

func (w *rowWriter) writeAll(ctx context.Context) error {
	if len(w.batches) == 0 && !w.op.Returning.Empty() { // the client still needs the columns
		items := w.op.Returning.Fill(nil, plan.Bindings{
			Src: w.in.Src, Slots: w.in.Slots, Tables: slices.Repeat([]string{"NULL"}, len(w.op.Values)),
		})
		rows, err := w.s.Query(ctx, w.m.home, exec.Query{
			SQL: fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", items, value.Ident(w.op.Table.Name)), Lock: true,
		})
		if err != nil {
			return err
		}
		return w.m.addResult(rows)
	}
	for _, b := range w.batches {
		err := w.m.s.Interrupted()
		switch {
		case err != nil:
		case !w.op.Tracked:
			err = w.send(ctx, b)
		case w.m.op.Ignore && !w.m.op.Delete:
			err = w.trackOrIgnore(ctx, b)
		default:
			err = w.track(ctx, b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// trackOrIgnore is track for one row of UPDATE IGNORE. A conflict on another shard skips the row.
func (w *rowWriter) trackOrIgnore(ctx context.Context, b *keyBatch) error {
	before := w.m.totals
	err := w.attempt(ctx, func() error { return w.track(ctx, b) })
	my, _ := errors.AsType[*wire.MySQLError](err)
	if !errno.Is(err, errno.DuplicateEntry, errno.NoParentRow) {
		return err
	}
	w.m.totals = before
	w.m.matched++
	if w.m.s.CountsMatchedRows() {
		w.m.affected++
	}
	if !w.s.MariaDB() {
		w.m.warnings++
		list := w.m.s.Diagnostics()
		*list = append(*list, Warning{Level: "Warning", Code: my.Errno, Text: my.Message})
	}
	return nil
}

// track changes a batch, and then updates what depends on its rows' old and new values.
func (w *rowWriter) track(ctx context.Context, b *keyBatch) error {
	before, err := w.readBatch(ctx, b, w.key, b.limit())
	if err != nil {
		return err
	}
	if len(before) == 0 && w.op.Moves {
		return w.cannotMove("the statement changes it twice, or it is not on its key's shard")
	}
	start := w.m.totals
	orphaned, err := w.sendMovable(ctx, b, before)
	if err != nil || w.m.updated == start.updated {
		return err
	}
	changes := make([]rowChange, len(before))
	for i := range before {
		changes[i].before = before[i]
	}
	if !w.m.op.Delete {
		if err := w.readBack(ctx, b, changes); err != nil {
			return err
		}
	}
	if err := w.changed(ctx, changes); err != nil {
		return err
	}
	if orphaned != nil && changes[0].after.shard == b.shard {
		return orphaned
	}
	for _, c := range changes {
		w.lastUpdated = c.after
		keys := slices.DeleteFunc(slices.Clone(w.op.Unique), func(k plan.UniqueKey) bool {
			return digest(b.shard, pick(c.before.values, k.Columns)) ==
				digest(c.after.shard, pick(c.after.values, k.Columns))
		})
		if len(keys) > 0 {
			if err := w.checkUnique(ctx, w.table, keys, []storedRow{*c.after}); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendMovable is send for rows that may move. If the old shard lacks a row's new parent, it repeats
// the statement without foreign key checks and returns that error as orphaned. The new shard checks
// the keys when it receives the row.
func (w *rowWriter) sendMovable(
	ctx context.Context, b *keyBatch, before []*storedRow,
) (orphaned *wire.MySQLError, err error) {
	if !w.op.Moves || len(w.def.ForeignKeys) == 0 {
		return nil, w.send(ctx, b)
	}
	start, warnings := w.m.totals, w.m.s.Diagnostics()
	earlier := len(*warnings)
	if err = w.send(ctx, b); err == nil && w.m.op.Ignore && w.m.updated == start.updated {
		err = w.ignoredOrphan(ctx, b)
	}
	if !errno.Is(err, errno.NoParentRow) {
		return nil, err
	}
	*warnings = (*warnings)[:earlier]
	orphaned, _ = errors.AsType[*wire.MySQLError](err)
	if err := w.forEachChild(ctx, before[0], func(child *storedTable, _ *storedRow) error {
		return w.cannotMove("its shard lacks the new parent, and rows of " + child.table.Name + " refer to it")
	}); err != nil {
		return nil, err
	}
	w.m.totals = start
	return orphaned, w.send(ctx, b, noForeignKeyChecks)
}

// ignoredOrphan returns the error about a missing parent that IGNORE has suppressed, or nil. It
// tries the statement without IGNORE and undoes it, because MariaDB gives no warning.
func (w *rowWriter) ignoredOrphan(ctx context.Context, b *keyBatch) error {
	_, tail, err := w.statement(b, nil)
	if err != nil {
		return err
	}
	undo := errors.New("undo")
	err = w.attempt(ctx, func() error {
		_, err := exec.WriteInternal(ctx, w.s, b.shard, append([]byte("UPDATE "+value.Ident(w.table.Name)), tail...))
		if my, ok := errors.AsType[*wire.MySQLError](err); err == nil ||
			ok && my.Errno != errno.NoParentRow && (strings.HasPrefix(my.State, "2") || strictState(my.Errno) != "") {
			return undo // IGNORE covers other errors about data and constraints
		}
		return err
	})
	if errors.Is(err, undo) {
		return nil
	}
	return err
}

// keyVariable names the user variable in which an UPDATE leaves the new value of a key column.
func keyVariable(column int) string { return "@_pelorus_key" + strconv.Itoa(column) }

// readBack sets the new rows of the changes.
func (w *rowWriter) readBack(ctx context.Context, b *keyBatch, changes []rowChange) error {
	if !w.op.Stepwise { // the keys are unchanged
		return w.pair(ctx, b, changes)
	}
	key := pick(changes[0].before.values, w.op.Kept)
	if len(w.op.Assigned) > 0 {
		var names []string
		for _, i := range w.op.Assigned {
			names = append(names, keyVariable(i))
		}
		q := exec.Query{SQL: []byte("SELECT " + strings.Join(names, ", ") + " LIMIT 1"), Lock: true, Internal: true}
		if err := exec.ForEachRow(ctx, w.s, b.shard, q, func(row [][]byte) error {
			key = append(key, exec.CloneRow(row, 0)...)
			return nil
		}); err != nil {
			return err
		}
	}
	rows, err := w.readBatch(ctx, &keyBatch{shard: b.shard, keys: [][][]byte{key}},
		slices.Concat(w.op.Kept, w.op.Assigned), " LIMIT 2")
	if err != nil {
		return err
	}
	if len(rows) == 0 || len(rows) > 1 && len(key) < len(w.key) {
		return w.cannotMove("the server computes a part of the key that identifies it")
	}
	changes[0].after = rows[0]
	return nil
}

func (w *rowWriter) pair(ctx context.Context, b *keyBatch, changes []rowChange) error {
	rows, err := w.readBatch(ctx, b, w.key, b.limit())
	byKey := map[[sha256.Size]byte]*storedRow{}
	for _, row := range rows {
		byKey[digest(b.shard, pick(row.values, w.key))] = row
	}
	for i, c := range changes {
		if changes[i].after = byKey[digest(b.shard, pick(c.before.values, w.key))]; changes[i].after == nil {
			return cmp.Or(err, w.cannotMove("its primary key has changed"))
		}
	}
	return err
}

// statement returns the text before and after the table's name in the statement for a batch.
func (w *rowWriter) statement(b *keyBatch, settings []string) (head string, tail []byte, err error) {
	fill := plan.Bindings{Src: w.in.Src, Slots: w.in.Slots}
	for _, v := range w.op.Values {
		literal, err := w.selectedLiteral(v, w.m.selected.cols, b.row)
		if err != nil {
			return "", nil, errcode.Wrap(errcode.GatherValue, err)
		}
		fill.Tables = append(fill.Tables, string(literal))
	}
	ignore := " "
	if w.m.op.Ignore {
		ignore = " IGNORE "
	}
	head = "DELETE" + ignore + "FROM "
	if !w.m.op.Delete {
		head, tail = w.verbWith("UPDATE", settings...)+ignore, w.op.Set.Fill([]byte(" SET "), fill)
	}
	for _, i := range w.op.Assigned {
		name := w.columnName(i)
		tail = fmt.Appendf(tail, ", %s = IF((%s := %s) <=> NULL, %[1]s, %[1]s)",
			name, keyVariable(i), exact.Select(name, &w.def.Columns[i].Type))
	}
	where, err := w.match(w.key, b.keys...)
	tail = fmt.Appendf(tail, " WHERE %s%s", where, b.limit())
	if !w.op.Returning.Empty() {
		tail = append(tail, " RETURNING "...)
	}
	return head, w.op.Returning.Fill(tail, fill), err
}

// send runs the statement for a batch on its shard, and then on the other copies of the table.
func (w *rowWriter) send(ctx context.Context, b *keyBatch, settings ...string) error {
	head, tail, err := w.statement(b, settings)
	if err != nil {
		return err
	}
	sql := func(table string) []byte { return append([]byte(head+value.Ident(table)), tail...) }
	earlier, start := len(*w.m.s.Diagnostics()), w.m.totals
	rows, err := w.s.Query(ctx, b.shard, exec.Query{SQL: sql(cmp.Or(w.op.View, w.table.Name)), Write: true, Serial: true})
	if err != nil {
		return err
	}
	if err := w.m.addResult(rows); err != nil {
		return err
	}
	raised := w.m.warnings - start.warnings
	w.dropDeprecations(earlier)
	var g errgroup.Group
	g.SetLimit(exec.MaxParallel)
	for _, c := range w.copies {
		g.Go(func() error {
			ok, err := exec.WriteInternal(ctx, w.s, c.shard, sql(c.name))
			if err == nil && w.m.op.Ignore &&
				(ok.Affected != w.m.affected-start.affected || uint64(ok.Warnings) != raised) {
				return errcode.New(errcode.CopiesDiffer, w.table.String(), "IGNORE skips a row on only some shards")
			}
			return err
		})
	}
	return g.Wait()
}

// dropDeprecations removes the last statement's warnings about syntax that the gateway has added or
// repeated. They follow the first earlier warnings.
func (w *rowWriter) dropDeprecations(earlier int) {
	list, added := w.m.s.Diagnostics(), len(w.op.Assigned)
	kept := slices.DeleteFunc((*list)[earlier:], func(x Warning) bool {
		if x.Code != errno.DeprecatedSyntax || w.m.statements == 1 && added == 0 {
			return false
		}
		added--
		w.m.warnings--
		return true
	})
	*list = (*list)[:earlier+len(kept)]
}

// addResult reads and closes the response to one statement, and adds it to the totals.
func (m *modification) addResult(rows exec.Rows) error {
	if m.returned.cols == nil && len(rows.Columns()) > 0 {
		m.returned.cols = slices.Clone(rows.Columns())
	}
	for rows.Next() {
		m.mem.Rows-- // the row was counted when it was selected
		row, err := m.mem.CopyRow(rows.Values())
		if err != nil {
			return exec.CloseWithError(rows, err)
		}
		m.returned.rows = append(m.returned.rows, row)
		m.updated++
	}
	ok := rows.OK()
	if err := exec.CloseWithError(rows, rows.Err()); err != nil {
		return err
	}
	matched, updated := ok.Affected, ok.Affected
	// "Rows matched: 1  Changed: 1  Warnings: 0", in the language of lc_messages
	if numbers := strings.FieldsFunc(ok.Info, func(c rune) bool { return c < '0' || c > '9' }); len(numbers) >= 3 {
		matched, _ = strconv.ParseUint(numbers[0], 10, 64) // they have only digits
		updated, _ = strconv.ParseUint(numbers[1], 10, 64)
	}
	m.totals = totals{
		affected: m.affected + ok.Affected, matched: m.matched + matched, updated: m.updated + updated,
		warnings: m.warnings + uint64(ok.Warnings), insertID: cmp.Or(ok.InsertID, m.insertID),
		statements: m.statements + 1,
	}
	return nil
}

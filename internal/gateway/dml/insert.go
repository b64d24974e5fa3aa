package dml

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// inserter is the execution state of one Insert. See docs/design/insert.md.
type inserter struct {
	*storedTable
	op     *plan.Insert
	listed []string    // the columns for which the statement has values
	auto   *autoValues // nil if the gateway generates no values
	// columns are those of the current batch: listed, and the ones that the gateway fills.
	columns []string
	single  bool // the statement has one row and no query
	insertTotals
}

// insertRow is a new row. Its storedRow has the values of the plan's Needed columns, or of all
// columns if the row is staged.
type insertRow struct {
	storedRow
	number    int      // in the statement, from 1
	texts     [][]byte // SQL for each of inserter.columns
	staged    bool
	id        []byte       // keyspace ID
	sources   [][]byte     // SQL for each of the plan's Upsert.Sources
	requested vindex.Value // the client's value for the AUTO_INCREMENT column
	generated uint64       // 0 if the client's value is used
}

// insert routes each row to its shard and inserts it.
func (r *run) insert(ctx context.Context, op *plan.Insert, sink exec.Sink) (_ wire.OK, err error) {
	n := &inserter{op: op, listed: op.Columns, single: len(op.Rows) == 1}
	if err := n.openTable(ctx, r); err != nil {
		return wire.OK{}, err
	}
	if n.auto = r.autoIncrement(op.Table, len(op.Rows)); n.auto != nil {
		n.auto.ignore = op.Ignore
	}
	r.executor.LockInOrder()
	err = r.executor.Atomic(ctx, op.Staged || op.Bulk != nil, func() error {
		switch {
		case op.Select:
			return n.stage(ctx, nil, n.write)
		case op.Bulk != nil:
			return n.writeBulk(ctx)
		}
		return n.writeValues(ctx, op.Rows)
	})
	n.auto.finish(ctx, err)
	if err != nil {
		return wire.OK{}, err
	}
	if op.Upsert != nil && op.Upsert.SetsCounter && n.duplicates > 0 || n.counterStale {
		r.syncCounter(ctx, op.Table)
	}
	return n.respond(sink)
}

// openTable reads the table's definition from the catalog, or for a temporary table from a server.
func (n *inserter) openTable(ctx context.Context, r *run) (err error) {
	t := n.op.Table
	if t.Keyspace.Sharded || r.env.Catalog.Table(t.Keyspace.Name, t.Name) != nil {
		n.storedTable, err = r.storedTable(t)
		return err
	}
	if n.op.Searches {
		return errcode.New(errcode.CrossShardSubquery, "in an upsert of a temporary table")
	}
	n.storedTable = &storedTable{run: r, table: t, def: &catalog.Table{Name: t.Name}}
	if n.shards, err = r.s.Shards(t.Keyspace.Name); err != nil {
		return err
	}
	columns, err := n.columnTypes(ctx, "*")
	for _, c := range columns {
		n.def.Columns = append(n.def.Columns, catalog.Column{Name: c.Name, Type: c.Type, Nullable: true})
		if n.op.Columns == nil {
			n.listed = append(n.listed, c.Name)
		}
	}
	return err
}

func (n *inserter) firstShard() exec.ShardRef {
	return exec.ShardRef{Keyspace: n.table.Keyspace.Name, Shard: n.shards[0].Name}
}

// writeBulk inserts the rows of a large statement. Only one batch at a time is kept in parsed form.
func (n *inserter) writeBulk(ctx context.Context) error {
	each := func(f func([][]plan.InsertValue) error) error {
		count := 0
		for _, span := range n.op.Bulk {
			rows, err := planner.BulkRows(n.in.Src, span, n.s.Mode())
			for _, row := range rows {
				count++
				if len(row) != len(n.listed) {
					return errcode.New(errcode.ColumnCount, count)
				}
			}
			if err == nil {
				err = f(rows)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	if n.auto != nil { // clients assume that generated values are consecutive
		if err := each(func(values [][]plan.InsertValue) error {
			rows, _ := n.predict(values)
			n.auto.rows, n.auto.missing = n.auto.rows+len(rows), n.auto.missing+countMissing(rows)
			return nil
		}); err != nil {
			return err
		}
	}
	return each(func(values [][]plan.InsertValue) error { return n.writeValues(ctx, values) })
}

// countMissing returns how many rows ask for a generated value.
func countMissing(rows []*insertRow) (count int) {
	for _, row := range rows {
		if row.requested.Kind == vindex.Null || string(row.requested.Raw) == "0" {
			count++
		}
	}
	return count
}

// writeValues inserts rows of the VALUES clause.
func (n *inserter) writeValues(ctx context.Context, values [][]plan.InsertValue) error {
	rows, certain := n.predict(values)
	if certain && !n.op.Staged {
		return n.write(ctx, rows)
	}
	return n.executor.Atomic(ctx, true, func() error {
		staged, err := n.stageValues(ctx, rows)
		if err == nil {
			return n.write(ctx, staged)
		}
		// A single server would have met a duplicate key in an earlier row first.
		if half := len(values) / 2; half > 0 && isRowError(err) && n.op.Source.Final == nil &&
			!n.env.Conversion.Lenient {
			if err := n.writeValues(ctx, values[:half]); err != nil {
				return err
			}
			return n.writeValues(ctx, values[half:])
		}
		return err
	})
}

// isRowError reports whether a server rejected the values of a row.
func isRowError(err error) bool {
	return errno.Is(err, errno.NoDefault, errno.IncorrectValue, errno.CheckViolated) ||
		errno.InClass(err, errno.ClassWarning, errno.ClassData, errno.ClassConstraint, errno.ClassSignal)
}

// write inserts one batch of rows. It begins a transaction unless one statement suffices.
func (n *inserter) write(ctx context.Context, rows []*insertRow) error {
	if n.auto != nil && n.op.Bulk == nil {
		n.auto.missing = countMissing(rows)
	}
	start := n.auto.mark()
	if count, err := n.coveredRows(ctx, rows); err != nil {
		return err
	} else if count == len(rows) {
		if err := n.place(ctx, rows); err != nil {
			return err
		}
		if n.oneStatement(rows) {
			return n.writePlaced(ctx, rows)
		}
	}
	n.auto.rewind(start)
	return n.executor.Atomic(ctx, true, func() error { return n.writeInOrder(ctx, rows) })
}

// oneStatement reports whether the rows need nothing but one statement on one shard.
func (n *inserter) oneStatement(rows []*insertRow) bool {
	if n.op.Searches || n.op.Copies != nil || len(n.table.ColumnVindexes) > 1 ||
		len(rows) > 1 && n.tracksOutcomes(rows) {
		return false
	}
	return !slices.ContainsFunc(rows, func(row *insertRow) bool { return row.shard != rows[0].shard }) &&
		!slices.ContainsFunc(n.op.Keys, func(k plan.UniqueKey) bool {
			return k.Scope == plan.GlobalKey && len(n.shards) > 1 && len(n.candidates(&k, rows)) > 0
		})
}

// tracksOutcomes reports whether the gateway must know which of the rows are duplicates.
func (n *inserter) tracksOutcomes(rows []*insertRow) bool {
	op := n.op
	return op.Searches || op.Upsert != nil && op.Upsert.Sources > 0 || op.Ignore && !op.Returning.Empty() ||
		op.Resolves() && !op.Replace && slices.ContainsFunc(rows, func(row *insertRow) bool {
			return row.generated != 0
		})
}

// errConflict reports that a row met an existing row which the gateway had not expected.
var errConflict = errors.New("a row has a duplicate key")

const (
	// insertFanout is the number of parts into which a batch with a duplicate is divided.
	insertFanout = 16
	// maxSerialRows is the largest batch that goes row by row into a table without transactions.
	maxSerialRows = 256
)

// coveredRows returns how many of the rows, at least one, need no AUTO_INCREMENT reservation but
// that of the first. A later one would leave a different gap if an earlier row is not inserted.
func (n *inserter) coveredRows(ctx context.Context, rows []*insertRow) (int, error) {
	if n.auto == nil || n.table.AutoIncrement != nil {
		return len(rows), nil
	}
	defer n.auto.rewind(n.auto.mark())
	for i, row := range rows {
		if _, _, err := n.auto.next(ctx, row.requested); err != nil && i == 0 {
			return 0, err
		} else if err != nil {
			return i, nil //nolint:nilerr // the row reports it in its turn
		}
		n.auto.frozen = true
	}
	return len(rows), nil
}

// writeInOrder has the effect of inserting the rows one after another.
func (n *inserter) writeInOrder(ctx context.Context, rows []*insertRow) error {
	for len(rows) > 0 {
		count, err := n.coveredRows(ctx, rows)
		if err = cmp.Or(err, n.s.Interrupted()); err == nil {
			err = n.writeOrDivide(ctx, rows[:count])
		}
		if err != nil {
			return err
		}
		rows = rows[count:]
	}
	return nil
}

// writeOrDivide first tries to write the rows together. If the outcome depends on their order, it
// undoes that and divides them.
func (n *inserter) writeOrDivide(ctx context.Context, rows []*insertRow) error {
	if len(rows) == 1 {
		return n.writeRow(ctx, rows[0])
	}
	undoable := n.transactional()
	// The response to RETURNING does not show which rows were duplicates.
	if !n.changesState && (!n.op.Searches || n.op.Returning.Empty()) &&
		(undoable || len(rows) > maxSerialRows && !n.op.Resolves() && len(n.env.GlobalKeys(n.table)) == 0) {
		start, totals := n.auto.mark(), n.insertTotals
		err := n.attempt(ctx, func() error { return n.writeTogether(ctx, rows) })
		if !undoable || !isRowError(err) && !errors.Is(err, errConflict) {
			return err
		}
		n.auto.rewind(start)
		n.insertTotals = totals
	}
	for part := range slices.Chunk(rows, (len(rows)+insertFanout-1)/insertFanout) {
		if err := n.writeInOrder(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// transactional reports whether a write to the table can be undone.
func (n *inserter) transactional() bool { return n.def.Engine == "" || n.def.Engine == "InnoDB" }

func (n *inserter) writeTogether(ctx context.Context, rows []*insertRow) error {
	if err := n.place(ctx, rows); err != nil {
		return err
	}
	for i := 0; n.op.Searches && i < len(n.op.Keys); i++ {
		if shards, err := n.locate(ctx, &n.op.Keys[i], rows); err != nil || len(shards) > 0 {
			return cmp.Or(err, errConflict)
		}
	}
	return n.writePlaced(ctx, rows)
}

func (n *inserter) writeRow(ctx context.Context, row *insertRow) error {
	rows := []*insertRow{row}
	if err := n.place(ctx, rows); err != nil {
		return err
	}
	if n.op.Searches {
		return n.resolve(ctx, row)
	}
	if !n.transactional() {
		if err := n.checkKeys(ctx, rows); err != nil {
			return err
		}
	}
	return n.firstDuplicate(ctx, rows, n.writePlaced(ctx, rows))
}

// firstDuplicate returns err, unless the row also has a duplicate in an earlier key than the one
// that err names.
func (n *inserter) firstDuplicate(ctx context.Context, row []*insertRow, err error) error {
	if !errno.Is(err, errno.DuplicateEntry) {
		return err
	}
	named := slices.IndexFunc(n.op.Keys, func(k plan.UniqueKey) bool { return errno.NamesKey(err, k.Name) })
	for i := range named {
		if k := &n.op.Keys[i]; k.Scope != plan.LocalKey {
			if first := n.checkUnique(ctx, n.table, n.op.Keys[i:i+1], n.candidates(k, row)); errno.Is(first,
				errno.DuplicateEntry) {
				return first
			}
		}
	}
	return err
}

// writePlaced sends rows to their shards, checks their keys and writes their lookup rows.
func (n *inserter) writePlaced(ctx context.Context, rows []*insertRow) error {
	allNew, err := n.send(ctx, rows)
	switch {
	case err != nil:
		return err
	case allNew || n.op.Replace && !n.op.Searches:
		return n.complete(ctx, rows, nil)
	case n.op.Searches || len(rows) > 1 && n.tracksOutcomes(rows):
		return errConflict
	case len(rows) == 1:
		n.auto.skip()
		n.keepCopiedID(rows[0])
	case n.auto != nil: // only the shards know which explicit values they have stored
		n.counterStale, n.auto.hasExplicit = true, false
	}
	return n.updateVindexes(ctx, rows, nil)
}

// complete does what remains after the shards have inserted the rows and deleted replaced.
func (n *inserter) complete(ctx context.Context, rows []*insertRow, replaced []*storedRow) error {
	if err := n.checkKeys(ctx, rows); err != nil {
		return err
	}
	for _, row := range rows {
		n.firstID = cmp.Or(n.firstID, row.generated)
	}
	return n.updateVindexes(ctx, rows, replaced)
}

// candidates returns the rows whose value of a key may exist already.
func (n *inserter) candidates(k *plan.UniqueKey, rows []*insertRow) (out []storedRow) {
	search := n.keySearch(n.table, k)
	hasCounter := n.auto != nil && slices.Contains(k.Columns, n.def.ColumnIndex(n.auto.column)) &&
		(n.single || n.op.Upsert == nil || !n.op.Upsert.SetsCounter)
	for _, row := range rows {
		if (!hasCounter || row.generated == 0 || k.Scope == plan.LocalKey && n.table.AutoIncrement != nil) &&
			!search.hasNull(row.storedRow) {
			out = append(out, row.storedRow)
		}
	}
	return out
}

func (n *inserter) checkKeys(ctx context.Context, rows []*insertRow) error {
	for i := range n.op.Keys {
		if k := &n.op.Keys[i]; k.Scope == plan.GlobalKey {
			if err := n.checkUnique(ctx, n.table, n.op.Keys[i:i+1], n.candidates(k, rows)); err != nil {
				return err
			}
		}
	}
	return nil
}

// updateVindexes maintains the owned lookup vindexes and verifies the other functional ones.
func (n *inserter) updateVindexes(ctx context.Context, rows []*insertRow, replaced []*storedRow) error {
	for i := 1; i < len(n.table.ColumnVindexes); i++ {
		cv := &n.table.ColumnVindexes[i]
		if cv.Vindex.NeedsLookup() && !cv.Owned {
			continue // the owner's row may follow later
		}
		var removed, added []lookupRow
		for _, row := range rows {
			added = append(added, lookupRow{values: pick(row.inputs, n.positions(cv.Columns)), id: row.id})
		}
		for _, row := range replaced {
			old, err := n.entry(cv, row)
			if err != nil {
				return err
			}
			if len(added) == 1 && bytes.Equal(old.id, added[0].id) && formatLookup(old) == formatLookup(added[0]) {
				added = nil
			} else {
				removed = append(removed, old)
			}
		}
		if err := n.maintain(ctx, cv, removed, added); err != nil {
			return err
		}
	}
	return nil
}

func formatLookup(row lookupRow) (out string) {
	for _, v := range row.values {
		out += fmt.Sprintf("%t%q", v.Kind == vindex.Null, v.Raw)
	}
	return out
}

// duplicateValue extracts the value from "Duplicate entry 'x' for key 'y'".
func duplicateValue(message string) string {
	_, rest, ok := strings.Cut(message, "'")
	if !ok {
		return message
	}
	if at := strings.LastIndex(rest, "' for key"); at >= 0 {
		return rest[:at]
	}
	return rest
}

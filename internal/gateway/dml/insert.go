package dml

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// inserter is the execution state of one Insert. See docs/design/insert.md.
//
// A row passes through these steps: predict or stage finds its values, place finds its shard,
// lockNewParents locks its parents, send writes it, and complete claims its entries, checks its
// keys and writes its lookup rows.
type inserter struct {
	*storedTable
	op     *plan.Insert
	listed []string    // the columns for which the statement has values
	auto   *autoValues // nil if the gateway generates no values
	// columns are those of the current batch: listed, and the ones that the gateway fills.
	columns   []string
	singleRow bool // the statement has one row and no query
	// isDivided is true if the rows may go out in several statements, which share a transaction.
	isDivided bool
	// isTemporary is true if def has only the names and types of the columns.
	isTemporary bool
	// lockedKeys are the foreign keys whose parents writeChild has locked for that row.
	lockedKeys []*vschema.ForeignKey
	insertTotals
}

// insertRow is a new row. Its storedRow has the values of the plan's Needed columns, or of all
// columns if the row is staged.
type insertRow struct {
	storedRow
	number          int      // in the statement, from 1
	texts           [][]byte // SQL for each of inserter.columns
	staged          bool
	keyspaceID      []byte
	sources         [][]byte     // SQL for each of the plan's Upsert.Sources and Upsert.Calls
	requested       vindex.Value // the client's value for the AUTO_INCREMENT column
	generated       uint64       // 0 if the client's value is used
	unchecked       bool         // its parents must be checked after it has been written
	awayFromParents bool         // it goes to another row's shard, only to be skipped there
	role            stamp.Role   // of the statement that replaces other rows with it
	counted         bool         // as a use of its key; a row can be placed several times
	// ambiguous is true if a staged TIMESTAMP would change on its way through the session's time
	// zone, because it is in the hour that repeats when daylight saving time ends.
	ambiguous bool
}

const (
	// insertFanout is the number of parts into which a batch with a duplicate is divided.
	insertFanout = 16
	// maxSerialRows is the largest batch that goes row by row into a table without transactions.
	maxSerialRows = 256
)

// errConflict reports that a row met an existing row which the gateway had not expected.
var errConflict = errors.New("a row has a duplicate key")

// insert routes each row to its shard and inserts it.
func (r *run) insert(ctx context.Context, op *plan.Insert, sink exec.Sink) (wire.OK, error) {
	ins := &inserter{op: op, listed: op.Columns, singleRow: len(op.Rows) == 1}
	if err := ins.openTable(ctx, r); err != nil {
		return wire.OK{}, err
	}
	ins.indexes = op.Indexes
	ins.auto = r.autoIncrement(op.Table, len(op.Rows))
	if ins.auto != nil {
		ins.auto.ignore = op.Ignore
	}
	r.executor.LockInOrder()

	// These statements are known to need several queries. For any other, write begins a transaction
	// only after it has seen the rows, so that a row for one shard costs one round trip.
	severalQueries := op.Staged || op.Bulk != nil
	ins.isDivided = severalQueries
	// Otherwise a server gets the client's own values for the client's own columns.
	reliesOnCatalog := severalQueries || op.Searches || op.ImpliesColumns
	atomic := r.executor.Atomic
	if reliesOnCatalog {
		atomic = r.writeByCatalog
	}
	err := atomic(ctx, severalQueries, func() error {
		switch {
		case op.Select:
			return ins.stage(ctx, nil, ins.write)
		case op.Bulk != nil:
			return ins.writeBulk(ctx)
		}
		return ins.writeValues(ctx, op.Rows)
	})
	ins.auto.finish(ctx, err)
	if err != nil {
		return wire.OK{}, err
	}

	// After ON DUPLICATE KEY UPDATE id = id + 100, only the shard knows the highest value.
	assignedCounter := op.Upsert != nil && op.Upsert.SetsCounter && ins.duplicates > 0
	if assignedCounter || ins.counterStale {
		r.syncCounter(ctx, op.Table)
	}
	return ins.respond(sink)
}

// openTable reads the table's definition from the catalog, or for a temporary table from a server.
func (ins *inserter) openTable(ctx context.Context, r *run) (err error) {
	table := ins.op.Table
	// The catalog lacks a session's temporary tables, which count as unsharded.
	temporary := table.Placement() == vschema.Unsharded && r.env.Catalog.Table(table.Database.Name, table.Name) == nil
	if !temporary {
		ins.storedTable, err = r.storedTable(table)
		return err
	}
	// The search for conflicting rows needs the table's keys, which only the catalog has.
	if ins.op.Searches {
		return errcode.New(errcode.CrossShardSubquery, "in an upsert of a temporary table")
	}
	ins.isTemporary = true
	ins.storedTable = &storedTable{run: r, table: table, def: &catalog.Table{Name: table.Name}}
	ins.shards, err = r.session.Shards(table.Database.Name)
	if err != nil {
		return err
	}
	columns, err := ins.columnTypes(ctx, "*")
	for _, c := range columns {
		// The defaults are unknown, so NOT NULL is left for the table itself to enforce.
		ins.def.Columns = append(ins.def.Columns, catalog.Column{Name: c.Name, Type: c.Type, Nullable: true})
		if ins.op.Columns == nil {
			ins.listed = append(ins.listed, c.Name)
		}
	}
	return err
}

// writeBulk inserts the rows of a large statement. Only one batch at a time is kept in parsed form.
func (ins *inserter) writeBulk(ctx context.Context) error {
	// Clients assume that the generated values of one statement are consecutive. A first pass
	// counts the rows, so that one reservation covers all batches.
	if ins.auto != nil {
		err := ins.forEachBulkBatch(func(values [][]plan.InsertValue) error {
			rows, _ := ins.predict(values)
			ins.auto.totalRows += len(rows)
			ins.auto.missing += countMissing(rows)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return ins.forEachBulkBatch(func(values [][]plan.InsertValue) error { return ins.writeValues(ctx, values) })
}

// forEachBulkBatch parses each batch of the plan's Bulk and passes its rows to f.
func (ins *inserter) forEachBulkBatch(f func([][]plan.InsertValue) error) error {
	number := 0
	for _, span := range ins.op.Bulk {
		rows, err := planner.BulkRows(ins.input.Src, span, ins.session.Mode())
		if err != nil {
			return err
		}
		// The planner has not parsed these rows, so it could not check their length.
		for _, row := range rows {
			number++
			if len(row) != len(ins.listed) {
				return errcode.New(errcode.ColumnCount, number)
			}
		}
		if err := f(rows); err != nil {
			return err
		}
	}
	return nil
}

// countMissing returns how many rows ask for a generated value, with NULL or 0.
func countMissing(rows []*insertRow) (count int) {
	for _, row := range rows {
		if row.requested.Kind == vindex.Null || string(row.requested.Raw) == "0" {
			count++
		}
	}
	return count
}

// writeValues inserts rows of the VALUES clause.
func (ins *inserter) writeValues(ctx context.Context, values [][]plan.InsertValue) error {
	rows, certain := ins.predict(values)
	if certain && !ins.op.Staged {
		return ins.write(ctx, rows)
	}
	// Staging evaluates all rows before any is written, but a row must see what the triggers of the
	// earlier rows have assigned, and a trigger must not see what later rows assign.
	if ins.op.SharesTriggerVariable && len(values) > 1 {
		return ins.executor.Atomic(ctx, true, func() error {
			for row := range slices.Chunk(values, 1) {
				if err := ins.writeValues(ctx, row); err != nil {
					return err
				}
			}
			return nil
		})
	}
	// A key such as 1 + 1 or 'too long' has no shard until a server has evaluated and converted it.
	return ins.writeByCatalog(ctx, true, func() error {
		staged, err := ins.stageValues(ctx, rows)
		if err == nil {
			return ins.write(ctx, staged)
		}
		// Staging rejected a row, but a single server would first have met any duplicate key in an
		// earlier row. Writing the halves in turn finds the first error. Rows with subqueries are
		// one text that cannot be divided. Without strict mode, a row that is alone can fail where
		// it would only have caused a warning.
		divisible := len(values) > 1 && ins.op.Source.Final == nil && !ins.env.Conversion.Lenient
		if !divisible || !isRowError(err) {
			return err
		}
		half := len(values) / 2
		if err := ins.writeValues(ctx, values[:half]); err != nil {
			return err
		}
		return ins.writeValues(ctx, values[half:])
	})
}

// isRowError reports whether a server rejected the values of a row. Such an error undoes only the
// statement, so the transaction can go on.
func isRowError(err error) bool {
	// MySQL gives these three the general SQLSTATE HY000.
	return errno.Is(err, errno.NoDefault, errno.IncorrectValue, errno.CheckViolated) ||
		errno.InClass(err, errno.ClassWarning, errno.ClassData, errno.ClassConstraint, errno.ClassSignal)
}

// write inserts one batch of rows. It begins a transaction unless one statement suffices.
func (ins *inserter) write(ctx context.Context, rows []*insertRow) error {
	if ins.auto != nil && ins.op.Bulk == nil { // writeBulk has counted them over all batches
		ins.auto.missing = countMissing(rows)
	}
	if err := ins.checkKeyColumns(rows); err != nil {
		return err
	}
	if ins.canLockAhead(rows) {
		return ins.writeChild(ctx, rows)
	}
	start := ins.auto.mark()
	covered, err := ins.coveredRows(ctx, rows)
	if err != nil {
		return err
	}
	// The shards are known only after the values have been generated, because the AUTO_INCREMENT
	// column can be the sharding key.
	if covered == len(rows) {
		if err := ins.place(ctx, rows); err != nil {
			return err
		}
		if ins.oneStatement(rows) {
			return ins.writePlaced(ctx, rows)
		}
	}
	// writeInOrder generates the values again, because a skipped row passes its value to the next.
	ins.auto.rewind(start)
	ins.isDivided = true
	return ins.executor.Atomic(ctx, true, func() error { return ins.writeInOrder(ctx, rows) })
}

// oneStatement reports whether the placed rows need nothing but one statement on one shard.
func (ins *inserter) oneStatement(rows []*insertRow) bool {
	writesElsewhere := ins.op.Copies != nil || len(ins.table.ColumnVindexes) > 1
	if ins.op.Searches || writesElsewhere || ins.lacksChangedCount() {
		return false
	}
	// The locks on the parents must last until the rows are committed.
	if ins.hasParents(rows) {
		return false
	}
	// The response would not show which rows were duplicates, so the batch may have to be undone.
	if len(rows) > 1 && ins.tracksOutcomes(rows) {
		return false
	}
	if slices.ContainsFunc(rows, func(row *insertRow) bool { return row.shard != rows[0].shard }) {
		return false
	}
	// A claim or a uniqueness check follows the write, and its failure must undo it.
	if slices.ContainsFunc(rows, func(row *insertRow) bool { return ins.needsEntry(&row.storedRow) }) {
		return false
	}
	checksOtherShards := len(ins.shards) > 1 && slices.ContainsFunc(ins.op.Keys, func(key plan.UniqueKey) bool {
		return key.Scope == plan.GlobalKey && len(ins.candidates(&key, rows)) > 0
	})
	return !checksOtherShards
}

// tracksOutcomes reports whether the gateway must know which of the rows are duplicates.
func (ins *inserter) tracksOutcomes(rows []*insertRow) bool {
	op := ins.op
	switch {
	case op.Searches:
		return true
	case op.Upsert != nil && op.Upsert.Sources+len(op.Upsert.Calls) > 0:
		// The assignments contain values of the staged row, so they differ for each duplicate.
		return true
	case op.Resolves() && ins.refersToItself():
		// A row that was not inserted may have been taken for the parent of a later one.
		return true
	case op.Ignore && ins.env.Replayable:
		// A redo record must omit the skipped rows, which a replay might be able to insert.
		return true
	case op.Ignore && !op.Returning.Empty():
		// The returned rows are matched to the sent rows by position, which a skipped row shifts.
		return true
	case op.Resolves() && !op.Replace:
		// A duplicate does not use up its generated value: the next row gets it. REPLACE inserts
		// every row.
		return slices.ContainsFunc(rows, func(row *insertRow) bool { return row.generated != 0 })
	}
	return false
}

// coveredRows returns how many of the rows, at least one, need no AUTO_INCREMENT reservation but
// that of the first. A later one would leave a different gap if an earlier row is not inserted.
func (ins *inserter) coveredRows(ctx context.Context, rows []*insertRow) (int, error) {
	// Only among rows that all get generated values does the first value determine the others.
	differs := func(row *insertRow) bool { return ins.serverGenerates(row) != ins.serverGenerates(rows[0]) }
	if ins.env.Replayable && slices.ContainsFunc(rows, differs) {
		return slices.IndexFunc(rows, differs), nil
	}
	// A sequence makes no promise about its gaps.
	if ins.auto == nil || ins.table.AutoIncrement != nil {
		return len(rows), nil
	}
	// This is a dry run. It keeps only the reservation of the first row, which place will use.
	start := ins.auto.mark()
	defer ins.auto.rewind(start)
	for i, row := range rows {
		_, _, err := ins.auto.next(ctx, row.requested)
		if err != nil && i == 0 {
			return 0, err
		}
		if err != nil {
			return i, nil //nolint:nilerr // the row reserves, or reports its error, when it is the first
		}
		ins.auto.frozen = true
	}
	return len(rows), nil
}

// writeInOrder has the effect of inserting the rows one after another. It must run in a
// transaction.
func (ins *inserter) writeInOrder(ctx context.Context, rows []*insertRow) error {
	for len(rows) > 0 {
		covered, err := ins.coveredRows(ctx, rows)
		if err != nil {
			return err
		}
		// KILL QUERY can arrive between two queries, when there is none to kill.
		if err := ins.session.Interrupted(); err != nil {
			return err
		}
		if err := ins.writeOrDivide(ctx, rows[:covered]); err != nil {
			return err
		}
		rows = rows[covered:]
	}
	return nil
}

// writeOrDivide first tries to write the rows together. If the outcome depends on their order, it
// undoes that and divides them.
func (ins *inserter) writeOrDivide(ctx context.Context, rows []*insertRow) error {
	if len(rows) == 1 {
		return ins.writeRow(ctx, rows[0])
	}
	undoable := ins.transactional()
	// RETURNING does not show which rows of a batch were duplicates.
	needsOutcomes := ins.op.Searches && !ins.op.Returning.Empty()
	// A batch that cannot be undone must not contain conflicts that the gateway handles. If a row
	// fails, later rows may already be on other shards, which only a large batch is worth.
	noConflicts := !ins.op.Resolves() && len(ins.env.GlobalKeys(ins.table)) == 0
	canBatch := undoable || (noConflicts && len(rows) > maxSerialRows)
	// In VALUES (1, @v := 5), (4, @v := @v + 1), each row must see the effect of the one before.
	if canBatch && !needsOutcomes && !ins.changesState {
		start := ins.auto.mark()
		totals := ins.insertTotals
		err := ins.attempt(ctx, func() error { return ins.writeTogether(ctx, rows) })
		// The shards ran their parts independently, so the error need not be that of the first row
		// that fails.
		dependsOnOrder := isRowError(err) || errors.Is(err, errConflict)
		if !undoable || !dependsOnOrder {
			return err
		}
		ins.auto.rewind(start)
		ins.insertTotals = totals
	}
	// Parts without a duplicate succeed at once, so a few duplicates cost few round trips.
	partSize := (len(rows) + insertFanout - 1) / insertFanout
	for part := range slices.Chunk(rows, partSize) {
		if err := ins.writeInOrder(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// transactional reports whether a write to the table can be undone. The engine of a temporary table
// is unknown, and is taken to be InnoDB.
func (ins *inserter) transactional() bool { return ins.def.Engine == "" || ins.def.Engine == "InnoDB" }

// writeTogether writes rows with one statement per shard. It fails with errConflict if one of them
// lacks a parent, or is a duplicate that the gateway must handle.
func (ins *inserter) writeTogether(ctx context.Context, rows []*insertRow) error {
	if err := ins.place(ctx, rows); err != nil {
		return err
	}
	// Only a row that is alone can be skipped, or have its error compared with others.
	violated, err := ins.lockNewParents(ctx, rows)
	if violated != nil {
		return errConflict
	}
	if err != nil {
		return err
	}
	if ins.op.Searches {
		// A row's own shard would not notice an existing row on another shard.
		for i := range ins.op.Keys {
			shards, err := ins.locate(ctx, &ins.op.Keys[i], rows)
			if err != nil {
				return err
			}
			if len(shards) > 0 {
				return errConflict
			}
		}
	}
	return ins.writePlaced(ctx, rows)
}

// writeRow writes one row, and handles a duplicate as a single server would.
func (ins *inserter) writeRow(ctx context.Context, row *insertRow) error {
	rows := []*insertRow{row}
	if err := ins.place(ctx, rows); err != nil {
		return err
	}
	violated, err := ins.lockNewParents(ctx, rows)
	switch {
	case violated != nil:
		return ins.writeOrphan(ctx, row, violated, err)
	case err != nil:
		return err
	case ins.op.Searches:
		return ins.resolve(ctx, row)
	}
	return ins.writeUnsearched(ctx, row)
}

// writeUnsearched writes one placed row without first looking for the rows that conflict with it.
func (ins *inserter) writeUnsearched(ctx context.Context, row *insertRow) error {
	rows := []*insertRow{row}
	// The usual check follows the write, which is too late if the write cannot be undone.
	if !ins.transactional() {
		if err := ins.checkGlobalKeys(ctx, rows); err != nil {
			return err
		}
	}
	err := ins.writePlaced(ctx, rows)
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		// A single server names the first key that the row violates. The row's shard could not see
		// a duplicate of an earlier key on another shard.
		err = cmp.Or(ins.earlierDuplicate(ctx, row, ins.keysBefore(server)), err)
	}
	// Another client has supplied the value before this row was written. A single server would
	// have refused that client, but here its row may be committed already. This is decided only
	// for a row that is alone, because in VALUES (NULL), (5) the second row is the duplicate.
	if ins.isGeneratedDuplicate(err, row) && ins.canRegenerate() {
		return ins.regenerate()
	}
	return err
}

// isGeneratedDuplicate reports whether err says that another row has the generated value of row.
func (ins *inserter) isGeneratedDuplicate(err error, row *insertRow) bool {
	server, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || server.Errno != errno.DuplicateEntry {
		return false
	}
	reported := parseDuplicate(server.Message)
	// A trigger can violate a key of the same name in another table.
	if !reported.hasPart(strconv.FormatUint(row.generated, 10)) {
		return false
	}
	return slices.ContainsFunc(ins.op.Keys, func(key plan.UniqueKey) bool {
		return reported.names(key.Name) && ins.expectsNewValue(&key, row)
	})
}

// keysBefore returns the unique keys that a server checks before the unique or local foreign key
// that an error is about. It returns none for any other error.
func (ins *inserter) keysBefore(violation *wire.MySQLError) []plan.UniqueKey {
	position := 0 // in the table's indexes
	switch {
	case violation.Errno == errno.DuplicateEntry:
		reported := parseDuplicate(violation.Message)
		position = slices.IndexFunc(ins.def.Indexes, func(x catalog.Index) bool { return reported.names(x.Name) })
	case violation.Errno == errno.NoParentRow && !ins.checksKeysInSQL():
		// InnoDB checks a foreign key just before it writes the key's index.
		position = ins.indexOfLocalKey(constraintOf(violation.Message))
	}
	earlier := ins.def.Indexes[:max(position, 0)]
	return slices.DeleteFunc(slices.Clone(ins.op.Keys), func(key plan.UniqueKey) bool {
		return !slices.ContainsFunc(earlier, func(x catalog.Index) bool { return x.Name == key.Name })
	})
}

// earlierDuplicate returns error 1062 if row has a duplicate on another shard in one of the keys.
// Otherwise it returns nil.
func (ins *inserter) earlierDuplicate(ctx context.Context, row *insertRow, keys []plan.UniqueKey) error {
	for i := range keys {
		key := &keys[i]
		if key.Scope == plan.LocalKey { // the row's shard has checked it
			continue
		}
		// The statement fails in any case, so a check that cannot decide is not worth reporting.
		err := ins.checkUnique(ctx, key, ins.candidates(key, []*insertRow{row}))
		if errno.Is(err, errno.DuplicateEntry) {
			return err
		}
	}
	return nil
}

// writePlaced sends rows to their shards, checks their keys and writes their lookup rows.
func (ins *inserter) writePlaced(ctx context.Context, rows []*insertRow) error {
	affectedBefore := ins.affected
	allNew, err := ins.send(ctx, rows)
	if err != nil {
		return err
	}
	// Without Searches, each row that REPLACE deletes is on the new row's shard and has no lookup
	// rows, so its server has done all that is needed.
	replacedLocally := ins.op.Replace && !ins.op.Searches
	if allNew || replacedLocally {
		return ins.complete(ctx, rows, nil)
	}

	// From here on, a shard has met a duplicate.
	needsOutcomes := len(rows) > 1 && ins.tracksOutcomes(rows)
	switch {
	case ins.op.Searches || needsOutcomes:
		return errConflict
	case len(rows) == 1:
		ins.auto.skip()
		ins.keepCopiedID(rows[0])
	case ins.auto != nil:
		// Only the shards know which explicit values they have stored. The counter must not pass
		// one that they skipped.
		ins.counterStale = true
		ins.auto.hasExplicit = false
	}
	// The response does not say which rows were inserted, so all get entries. A row that is alone
	// needs none if it was skipped, or has updated another. Without Searches, that update has
	// changed no indexed column, and no key needs a check.
	affected := ins.affected - affectedBefore
	mayHaveInserted := affected == 1 || affected > 1 && len(rows) > 1
	if mayHaveInserted {
		if err := ins.claimAndCheck(ctx, nil, storedRows(rows), allChanged); err != nil {
			return err
		}
	}
	return ins.updateVindexes(ctx, rows, nil)
}

// complete does what remains after the shards have inserted the rows and deleted replaced.
func (ins *inserter) complete(ctx context.Context, rows []*insertRow, replaced []*storedRow) error {
	ins.provesWithClaims = ins.canProveEarly(rows)
	if err := ins.claimAndCheck(ctx, ins.op.Keys, storedRows(rows), allChanged); err != nil {
		return err
	}
	if err := ins.checkUnchecked(ctx, rows); err != nil {
		return err
	}
	// LAST_INSERT_ID() is the first generated value of a row that was really inserted.
	for _, row := range rows {
		ins.firstID = cmp.Or(ins.firstID, row.generated)
	}
	return ins.updateVindexes(ctx, rows, replaced)
}

func storedRows(rows []*insertRow) []storedRow {
	out := make([]storedRow, len(rows))
	for i, row := range rows {
		out[i] = row.storedRow
	}
	return out
}

// hasFreshValue reports whether a key of row contains a value that the statement has generated for
// it, and that no earlier row of the statement can have taken.
func (ins *inserter) hasFreshValue(key *plan.UniqueKey, row *insertRow) bool {
	if row.generated == 0 || !slices.Contains(key.Columns, ins.def.ColumnIndex(ins.auto.column)) {
		return false
	}
	// An earlier row's assignment, such as id = id + 3, may have taken the value.
	upsert := ins.op.Upsert
	return upsert == nil || !upsert.SetsCounter || ins.singleRow
}

// expectsNewValue reports whether a duplicate of row in a key is a reason to generate again.
func (ins *inserter) expectsNewValue(key *plan.UniqueKey, row *insertRow) bool {
	return key.Scope == plan.GlobalKey && ins.hasFreshValue(key, row)
}

// candidates returns the rows whose value of a key the gateway must look for.
func (ins *inserter) candidates(key *plan.UniqueKey, rows []*insertRow) (out []storedRow) {
	// A client can supply a value after it was generated, and before its row is written. Only the
	// gateway can notice that across shards. A shard or a lookup table refuses the second row.
	skipsGenerated := key.Scope != plan.GlobalKey
	if key.Scope == plan.LocalKey && ins.table.AutoIncrement != nil {
		// A sequence does not advance past the values that clients supply, so the shard may have
		// it.
		skipsGenerated = false
	}
	search := ins.keySearch(key)
	for _, row := range rows {
		isNew := skipsGenerated && ins.hasFreshValue(key, row)
		if !isNew && !search.hasNull(row.storedRow) {
			out = append(out, row.storedRow)
		}
	}
	return out
}

// checkGlobalKeys runs the uniqueness check for rows that are not written yet, in the keys that
// neither a shard nor a lookup table enforces.
func (ins *inserter) checkGlobalKeys(ctx context.Context, rows []*insertRow) error {
	for i := range ins.op.Keys {
		key := &ins.op.Keys[i]
		if key.Scope != plan.GlobalKey {
			continue
		}
		if err := ins.checkUnique(ctx, key, ins.candidates(key, rows)); err != nil {
			return err
		}
	}
	return nil
}

// updateVindexes maintains the owned lookup vindexes and verifies the other functional ones.
func (ins *inserter) updateVindexes(ctx context.Context, rows []*insertRow, replaced []*storedRow) error {
	// The first vindex is the primary one, which has placed the rows.
	for i := 1; i < len(ins.table.ColumnVindexes); i++ {
		cv := &ins.table.ColumnVindexes[i]
		if cv.Vindex.NeedsLookup() && !cv.Owned {
			continue // the owner's row, and with it the lookup row, may follow later
		}
		columns := ins.positions(cv.Columns)
		var removed, added []lookupRow
		for _, row := range rows {
			added = append(added, lookupRow{values: pick(row.inputs, columns), keyspaceID: row.keyspaceID})
		}
		for _, row := range replaced {
			old, err := ins.lookupRowOf(ctx, cv, row)
			if err != nil {
				return err
			}
			// A REPLACE that keeps the value and the shard leaves the lookup row alone. Autocommit
			// lookup rows are never deleted, so inserting it again would be a duplicate.
			if len(added) == 1 && old.equal(added[0]) {
				added = nil
			} else {
				removed = append(removed, old)
			}
		}
		if err := ins.maintain(ctx, cv, removed, added); err != nil {
			return err
		}
	}
	return nil
}

package dml

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file checks the child's side of remote foreign keys. The transaction that gives a row a
// parent takes a shared lock on that parent, and keeps it until it has committed. See
// docs/design/foreign-keys.md.

func childColumns(key *vschema.ForeignKey) []string { return key.Columns }

// lockParents locks the parent of each row, and returns error 1452 if one has none. lock is the
// locking clause.
func (t *storedTable) lockParents(
	ctx context.Context, key *vschema.ForeignKey, rows []*storedRow, lock string,
) error {
	columns := t.positions(key.Columns)
	needsParent := func(row *storedRow) bool { return !hasNull(pick(row.values, columns)) }
	if slices.Contains(columns, -1) || !slices.ContainsFunc(rows, needsParent) {
		return nil
	}
	if key.Parent.Err() == nil { // otherwise its database is missing
		l, err := t.lookUp(key, key.Columns, key.Parent, key.ParentColumns)
		if err != nil {
			return err
		}
		if l != nil {
			l.mayGuess = true
			found, err := l.lockAll(ctx, l.distinct(rows), lock)
			if found || err != nil {
				return err
			}
		}
	}
	return t.keyError(errno.NoParentRow, key, key.Parent)
}

// lockAll locks a match for each of the rows, and reports whether all have one.
func (l *keyLookup) lockAll(ctx context.Context, rows []*storedRow, lock string) (bool, error) {
	parts, fixed, err := l.route(ctx, rows)
	if err != nil {
		return false, err
	}
	missing, err := l.lockMatches(ctx, rows, parts, lock)
	if hint := l.guessed; hint != nil && len(missing) > 0 {
		if err := hint.Withdraw(ctx, err); err != nil {
			return false, err
		}
		l.mayGuess = false
		l.guessed = nil
		return l.lockAll(ctx, missing, lock)
	}
	l.reportOutcome(len(missing) == 0)
	// A parent that was moving can have been missed on both shards. Its move has ended by now,
	// because the query on its old shard has waited for that.
	if err == nil && len(missing) > 0 && !fixed {
		missing, err = l.lockMatches(ctx, missing, l.everywhere(missing), lock)
	}
	return len(missing) == 0, err
}

// lockMatches looks for the rows of each part on its shard, and returns those of rows for which no
// shard has a match.
func (l *keyLookup) lockMatches(
	ctx context.Context, rows []*storedRow, parts []shardPart, lock string,
) (missing []*storedRow, _ error) {
	size := maxLookupValues
	if l.session.TablesLocked() { // a statement can then name a table only once
		size = 1
	}
	matched := make([][]*storedRow, len(parts)) // one element for each goroutine
	err := l.onParts(len(parts), func(n int) error {
		for batch := range slices.Chunk(parts[n].rows, size) {
			found, err := l.lockBatch(ctx, parts[n].shard, batch, lock)
			if err != nil {
				return err
			}
			matched[n] = append(matched[n], found...)
		}
		return nil
	})
	hasMatch := map[*storedRow]bool{}
	for _, row := range slices.Concat(matched...) {
		hasMatch[row] = true
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row *storedRow) bool { return hasMatch[row] }), err
}

// lockBatch returns the rows that have a match on the shard, with one query.
func (l *keyLookup) lockBatch(
	ctx context.Context, shard exec.ShardRef, rows []*storedRow, lock string,
) (found []*storedRow, err error) {
	// Each value has a SELECT of its own. Only the server can tell which values equal a row under
	// their collation, and of the rows of a key that is not unique, one is enough.
	selects := make([][]byte, len(rows))
	for i := range rows {
		where, err := l.condition(rows[i:i+1], false)
		if err != nil {
			return nil, err
		}
		selects[i] = l.probeSQL(i, where, lock)
	}
	err = l.probe(ctx, shard, unionAll(selects), func(values [][]byte) error {
		i, err := labelOf(values)
		if err == nil {
			found = append(found, rows[i])
		}
		return err
	})
	return found, err
}

// unionAll combines one or more queries of probeSQL.
func unionAll(selects [][]byte) []byte {
	if len(selects) == 1 {
		return selects[0]
	}
	return slices.Concat([]byte("("), bytes.Join(selects, []byte(") UNION ALL (")), []byte(")"+exec.NoLimit))
}

// labelOf decodes a row of probeSQL.
func labelOf(values [][]byte) (int, error) {
	label, err := exact.Scalar(values[0])
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(label))
}

// parentGuess is the state of a search that may go to the remembered shard of a single value.
type parentGuess struct {
	mayGuess bool
	// These are set once placesByIndex has asked for a guess.
	guessIndex *globalindex.Index
	guessHash  []byte
	guessed    *exec.Hint // nil if it has got none
}

// guess returns the position of the shard that probably has the only one of hashes. For several
// values, one read of the index is cheaper than the risk that a guess is wrong.
func (l *keyLookup) guess(x *globalindex.Index, hashes [][]byte) (at int, ok bool) {
	if !l.mayGuess || len(hashes) != 1 {
		return 0, false
	}
	l.guessIndex = x
	l.guessHash = hashes[0]
	l.guessed = l.executor.GuessShard(x, hashes[0], l.shards)
	if l.guessed == nil {
		return 0, false
	}
	return l.guessed.Position, true
}

// reportOutcome records whether the shards from route had the parent.
func (l *keyLookup) reportOutcome(found bool) {
	switch {
	case l.guessed != nil && !found:
		l.executor.MissedRow(l.guessIndex, l.guessHash)
	case l.guessed == nil && found:
		l.executor.FoundRow(l.guessIndex, l.guessHash)
	}
}

// gaveWay is the key under which a statement memoizes that it has been undone for a locked parent.
const gaveWay = "parent locked"

// checkParents is lockParents for rows that are already written. It can fail with a
// *ContendedError.
func (t *storedTable) checkParents(ctx context.Context, key *vschema.ForeignKey, rows []*storedRow) error {
	// A statement gives way only once, or a parent that is updated all the time could starve it.
	if !t.waitsForParents {
		_, t.waitsForParents = t.session.Memoized(gaveWay)
	}
	if t.waitsForParents {
		return t.lockParents(ctx, key, rows, t.shareMode())
	}
	// A transaction that is deleting the parent would find the written row and wait for it. A
	// single server has no such deadlock, because it checks a key before it writes the key's index.
	err := t.lockParents(ctx, key, rows, t.shareMode()+" NOWAIT")
	if !errno.Is(err, errno.LockNoWait, errno.LockWaitTimeout) {
		return err
	}
	t.session.Memoize(gaveWay, nil)
	await := func(ctx context.Context) error {
		// The next attempt reports or ignores a missing parent.
		return exceptMissingParent(t.lockParents(ctx, key, rows, t.shareMode()))
	}
	return &ContendedError{Key: t.table.String() + "." + key.Name, Await: await}
}

func exceptMissingParent(err error) error {
	if errno.Is(err, errno.NoParentRow) {
		return nil
	}
	return err
}

// checkNewParents checks the parents of the updated rows whose value of one of the keys has
// changed.
func (t *storedTable) checkNewParents(ctx context.Context, keys []*vschema.ForeignKey, changes []rowChange) error {
	for _, key := range t.inServerOrder(keys, childColumns) {
		var rows []*storedRow
		for _, change := range changes {
			if t.differs(change, key.Columns) {
				rows = append(rows, change.after)
			}
		}
		if err := t.checkParents(ctx, key, rows); err != nil {
			return err
		}
	}
	return nil
}

// differs reports whether an update has changed the bytes of one of the named columns.
func (t *storedTable) differs(change rowChange, names []string) bool {
	return slices.ContainsFunc(t.positions(names), func(at int) bool {
		return at >= 0 && !sameValue(change.before.values[at], change.after.values[at])
	})
}

// holdParents locks the parents of a row that is about to move to another shard. The deletion of a
// parent could otherwise read the new shard before the row arrives, and the old one after it has
// left.
func (t *storedTable) holdParents(ctx context.Context, row *storedRow) error {
	for _, key := range t.env.ForeignKeys(t.table) {
		// A row that was already an orphan may move.
		if err := exceptMissingParent(t.checkParents(ctx, key, []*storedRow{row})); err != nil {
			return err
		}
	}
	return nil
}

// hasParents reports whether one of the rows has a value that needs a parent.
func (ins *inserter) hasParents(rows []*insertRow) bool {
	return slices.ContainsFunc(ins.op.KeyWork.Parents, func(key *vschema.ForeignKey) bool {
		return len(ins.referring(key, rows)) > 0
	})
}

// refersToItself reports whether a new row can be the parent of another.
func (ins *inserter) refersToItself() bool {
	isSelfReference := func(key *vschema.ForeignKey) bool { return key.Parent == key.Child }
	return slices.ContainsFunc(ins.op.KeyWork.Parents, isSelfReference)
}

// referring returns the new rows whose parent must exist before the first of them is written. As on
// a server, a row can also refer to itself or to an earlier one.
func (ins *inserter) referring(key *vschema.ForeignKey, rows []*insertRow) (out []*storedRow) {
	columns := ins.positions(key.Columns)
	if slices.Contains(columns, -1) {
		return nil
	}
	parentColumns := ins.positions(key.ParentColumns)
	isSelfReference := key.Parent == key.Child && !slices.Contains(parentColumns, -1)
	written := map[rowDigest]bool{}
	for _, row := range rows {
		if isSelfReference {
			written[digest(exec.ShardRef{}, pick(row.values, parentColumns))] = true
		}
		values := pick(row.values, columns)
		if !hasNull(values) && !written[digest(exec.ShardRef{}, values)] {
			out = append(out, &row.storedRow)
		}
	}
	return out
}

// checkKeyColumns refuses rows whose value of a remote key the gateway cannot know.
func (ins *inserter) checkKeyColumns(rows []*insertRow) error {
	for _, key := range ins.op.KeyWork.Parents {
		for _, name := range key.Columns {
			at := ins.def.ColumnIndex(name)
			if at < 0 && indexOfName(ins.listed, name) >= 0 {
				return errcode.New(errcode.InsertUnknownColumn, name)
			}
			if at < 0 || !ins.def.Columns[at].AutoIncrement || ins.auto != nil {
				continue
			}
			asksForValue := func(row *insertRow) bool {
				return row.values[at] == nil || string(row.values[at]) == "0" && !ins.env.Conversion.KeepsZero
			}
			if slices.ContainsFunc(rows, asksForValue) {
				return errcode.New(errcode.Unsupported,
					"generating a value for column "+name+" of foreign key "+key.Name+", which spans shards,",
					"specify the value")
			}
		}
	}
	return nil
}

// lockNewParents locks the parents of placed rows. If one is missing, it returns error 1452 and the
// key. The rows must not be written yet: a transaction that is deleting a parent would find them,
// and each would wait for the other.
func (ins *inserter) lockNewParents(ctx context.Context, rows []*insertRow) (*vschema.ForeignKey, error) {
	for _, key := range ins.inServerOrder(ins.op.KeyWork.Parents, childColumns) {
		if slices.Contains(ins.lockedKeys, key) {
			continue
		}
		err := ins.lockParents(ctx, key, ins.referring(key, rows), ins.shareMode())
		if errno.Is(err, errno.NoParentRow) {
			return key, err
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// writeOrphan gives a row the outcome that it has on a server, after lockNewParents has returned
// key and missing for it.
func (ins *inserter) writeOrphan(ctx context.Context, row *insertRow, key *vschema.ForeignKey, missing error) error {
	totals := ins.insertTotals
	err := missing
	// A server first rejects invalid values, and InnoDB first resolves a duplicate. So the row is
	// tried, and complete undoes it if it gets that far.
	if !ins.op.Resolves() || !ins.checksKeysInSQL() {
		row.unchecked = true
		err = ins.attempt(ctx, func() error {
			if ins.op.Resolves() { // only a search shows for certain whether the row is a duplicate
				return ins.resolve(ctx, row)
			}
			return ins.writeUnsearched(ctx, row)
		})
		row.unchecked = false
	}
	if !ins.op.Resolves() && ins.meetsKeyFirst(key, err) {
		return missing
	}
	server, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || server.Errno != errno.NoParentRow || !ins.op.Ignore {
		return err
	}

	totals.returned.cols = ins.returned.cols // RETURNING has columns even if all rows are skipped
	ins.insertTotals = totals
	ins.auto.skip()
	ins.records++
	// The info string counts the row as a duplicate only if InnoDB has rejected it.
	if ins.checksKeysInSQL() {
		ins.rejected++
	} else {
		ins.duplicates++
	}
	if !ins.singleRow { // see noteInsertID
		if column := ins.def.AutoIncrement(); column != nil {
			ins.lastID = parseID(row.values[ins.def.ColumnIndex(column.Name)])
		}
	}
	ins.warnings++
	ins.warn(server)
	return nil
}

// meetsKeyFirst reports whether err is about a duplicate that a server finds only after it has
// checked a foreign key.
func (ins *inserter) meetsKeyFirst(key *vschema.ForeignKey, err error) bool {
	server, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || server.Errno != errno.DuplicateEntry {
		return false
	}
	if ins.checksKeysInSQL() {
		return true
	}
	// InnoDB writes the indexes in turn, and checks a key just before it writes the key's index.
	reported := parseDuplicate(server.Message)
	position := slices.IndexFunc(ins.op.Keys, func(unique plan.UniqueKey) bool { return reported.names(unique.Name) })
	own := indexFor(ins.def, key.Columns)
	if position < 0 || own < 0 {
		return false
	}
	isOwn := func(unique plan.UniqueKey) bool { return unique.Name == ins.def.Indexes[own].Name }
	return slices.ContainsFunc(ins.op.Keys[:position+1], isOwn)
}

// indexOfLocalKey returns the position of the index of a local foreign key, or -1. If the name is
// unknown and so empty, it returns the first position that is possible.
func (t *storedTable) indexOfLocalKey(name string) int {
	var positions []int
	for _, key := range t.def.ForeignKeys {
		if name == "" || key.Name == name {
			positions = append(positions, indexFor(t.def, key.Columns))
		}
	}
	if len(positions) == 0 {
		return -1
	}
	return slices.Min(positions)
}

// checkUnchecked checks the parents of the written rows for which that was not possible before.
func (ins *inserter) checkUnchecked(ctx context.Context, rows []*insertRow) error {
	for _, row := range rows {
		if !row.unchecked {
			continue
		}
		for _, key := range ins.inServerOrder(ins.op.KeyWork.Parents, childColumns) {
			if err := ins.checkParents(ctx, key, []*storedRow{&row.storedRow}); err != nil {
				return err
			}
		}
	}
	return nil
}

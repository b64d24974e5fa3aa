package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file runs REPLACE, INSERT IGNORE and upserts whose conflicting row can be on another shard
// than the new one.

// conflict is a locked row that has the same value of a unique key as a new row.
type conflict struct {
	*storedRow
	where []byte // selects the row on its shard
	// inFirstKey is true if it conflicts in the key that a server checks first.
	inFirstKey bool
	// locked selects the same row, as keyed.Statement.Locked.
	locked []byte
}

// locate returns the shards on which one of the rows may meet an existing value of a key. It takes
// no locks, because locking a missing value would block the neighboring ones.
func (ins *inserter) locate(ctx context.Context, key *plan.UniqueKey, rows []*insertRow) ([]exec.ShardRef, error) {
	search := ins.keySearch(key)
	found := make([]exec.ShardRef, len(ins.shards)) // one element for each goroutine
	candidates := ins.candidates(key, rows)
	// A row that has not claimed its entry yet is missed, like one that is written a moment later.
	if err := ins.consultIndex(ctx, search, candidates); err != nil {
		return nil, err
	}
	for batch := range search.batches(candidates) {
		err := ins.onPossibleShards(search, batch, func(i int, shard exec.ShardRef, relevant []storedRow) error {
			// An uncommitted row counts, and so does a locked table. The locking read that follows
			// waits for the other transaction, as a single server would.
			exists, err := search.peek(ctx, shard, relevant, PeekUncommitted)
			if exists || errors.Is(err, ErrLocked) {
				found[i] = shard
				return nil
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(found, func(shard exec.ShardRef) bool { return shard == exec.ShardRef{} }), nil
}

// lockConflicts locks and returns the rows that conflict with row, in the order of the keys.
func (ins *inserter) lockConflicts(ctx context.Context, row *insertRow) (conflicts []conflict, err error) {
	for i := range ins.op.Keys {
		// REPLACE deletes every conflicting row. IGNORE and upserts act on the first.
		if len(conflicts) > 0 && !ins.op.Replace {
			break
		}
		key := &ins.op.Keys[i]
		shards, err := ins.locate(ctx, key, []*insertRow{row})
		if err != nil {
			return nil, err
		}
		for _, shard := range shards {
			where, err := ins.keySearch(key).condition([]storedRow{row.storedRow})
			if err != nil {
				return nil, err
			}
			rows, err := ins.lockRows(ctx, shard, where, exec.NoLimit)
			if err != nil {
				return nil, err
			}
			if len(rows) == 0 {
				// The row has vanished, and the read has locked the gap in its place. Two writers
				// that both have this lock would deadlock when they insert.
				if ins.transactional() {
					return nil, ins.restart()
				}
				continue
			}
			// The client has not chosen this value, so the other row is not its to change.
			if ins.expectsNewValue(key, row) {
				if ins.canRegenerate() {
					return nil, ins.regenerate()
				}
				return nil, ins.keySearch(key).duplicate(ctx, row.storedRow)
			}
			// One existing row can match in several keys.
			known := slices.ContainsFunc(conflicts, func(c conflict) bool {
				return c.shard == shard && slices.EqualFunc(c.values, rows[0].values, sameValue)
			})
			if !known {
				locked, err := ins.byColumns(key, rows[0], where)
				if err != nil {
					return nil, err
				}
				found := conflict{storedRow: rows[0], where: where, inFirstKey: i == 0, locked: locked}
				conflicts = append(conflicts, found)
			}
		}
	}
	return conflicts, nil
}

// byColumns returns conflict.locked for a row that where has found in a key. A check runs with the
// gateway's privileges, so it must not evaluate the expressions of a user's index.
func (ins *inserter) byColumns(key *plan.UniqueKey, row *storedRow, where []byte) ([]byte, error) {
	switch {
	case !slices.ContainsFunc(key.Parts, func(part catalog.IndexPart) bool { return part.Expression != "" }):
		return where, nil
	case ins.rowKeyUnique:
		return ins.match(ins.rowKey, pick(row.values, ins.rowKey))
	}
	return []byte{}, nil
}

// restart returns the error that makes the session undo the statement and run it again.
func (ins *inserter) restart() error { return &ContendedError{Key: ins.table.String()} }

// maxRegenerations limits the attempts that find a generated value taken. A sequence can be any
// distance behind the values that clients have supplied.
const maxRegenerations = 16

func (ins *inserter) canRegenerate() bool {
	return ins.transactional() && ins.session.Regenerations() < maxRegenerations
}

// regenerate is like restart, but the statement gets other generated values. All of them change, so
// that they stay consecutive.
func (ins *inserter) regenerate() error {
	return &ContendedError{Key: ins.table.String(), Regenerate: true}
}

// resolve writes one placed row of a REPLACE, INSERT IGNORE or upsert.
func (ins *inserter) resolve(ctx context.Context, row *insertRow) error {
	// A server would find these rows itself if they were all on its shard.
	conflicts, err := ins.lockConflicts(ctx, row)
	if err != nil {
		return err
	}
	if len(conflicts) == 0 || ins.op.Replace {
		return ins.replace(ctx, row, conflicts)
	}
	existing := conflicts[0]
	ins.auto.skip()
	// Such a server looks for the new row's parents before it finds the duplicate, and they are on
	// the new row's shard.
	checksParentsFirst := len(ins.def.ForeignKeys) > 0 && ins.checksKeysInSQL()
	missesParents := checksParentsFirst && existing.shard != row.shard
	if ins.needsUpdate(row, existing) || missesParents && ins.op.Upsert != nil {
		return ins.update(ctx, row, existing)
	}
	row.awayFromParents = missesParents
	defer func() { row.awayFromParents = false }()

	// The statement goes to the shard of the existing row. Its server finds the locked row and does
	// not insert the new one, but it fires BEFORE INSERT triggers, which must not use the tables of
	// the wrong shard.
	if existing.shard != row.shard && ins.triggerUses("SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL") {
		return ins.triggerError()
	}
	row.shard = existing.shard
	ins.keepCopiedID(row)
	if ins.needsAddress(existing) && row.generated != 0 {
		at := ins.def.ColumnIndex(ins.auto.column)
		row.texts[indexOfName(ins.columns, ins.auto.column)] = existing.values[at]
	}
	before := ins.insertTotals
	if _, err := ins.send(ctx, []*insertRow{row}); err != nil {
		return err
	}
	affected := ins.affected - before.affected
	if affected == 1 {
		// CLIENT_FOUND_ROWS has counted an unchanged row, which send takes for an inserted one.
		ins.duplicates = before.duplicates + 1
	}
	// The shard reports no insert ID for an unchanged row. In a statement of several rows, a single
	// server reports that of the existing row.
	unchanged := ins.op.Upsert != nil && affected != 2
	if column := ins.def.AutoIncrement(); column != nil && unchanged && !ins.singleRow {
		ins.lastID = parseID(existing.values[ins.def.ColumnIndex(column.Name)])
	}
	return nil
}

// needsUpdate reports whether the shard of the existing row cannot run an upsert by itself.
func (ins *inserter) needsUpdate(row *insertRow, existing conflict) bool {
	upsert := ins.op.Upsert
	if upsert == nil {
		return false
	}
	if upsert.Remote || upsert.Changes {
		return true
	}
	if ins.needsAddress(existing) && !ins.canTakeID(row) {
		return true
	}
	// The common k = VALUES(k) changes no key if both rows have the same k.
	return slices.ContainsFunc(upsert.Copied, func(at int) bool {
		return !sameValue(row.values[at], existing.values[at])
	})
}

// needsAddress reports whether a replay of an upsert could meet another row than existing. Another
// transaction may by then have taken the new row's value of an earlier key.
func (ins *inserter) needsAddress(existing conflict) bool {
	return ins.env.Replayable && ins.op.Upsert != nil && !existing.inFirstKey
}

// canTakeID reports whether an upsert has the same effect if row gets the ID of the existing row in
// the place of a generated one. A replay does that through insert_id if the server generates it.
func (ins *inserter) canTakeID(row *insertRow) bool {
	first := ins.op.Keys[0].Columns
	if len(first) != 1 || !ins.def.Columns[first[0]].AutoIncrement || ins.op.Upsert.SetsCounter {
		return false
	}
	isRead := slices.ContainsFunc(ins.op.Upsert.Parts, func(p plan.UpsertPart) bool { return p.Inserted == first[0] })
	isReported := ins.serverGenerates(row) && ins.op.Upsert.ReportsRow
	return !isRead && (row.generated != 0 || isReported)
}

// serverGenerates reports whether the shard generates an AUTO_INCREMENT value for row.
func (ins *inserter) serverGenerates(row *insertRow) bool {
	column := ins.def.AutoIncrement()
	if column == nil || ins.auto != nil {
		return false
	}
	given := row.values[ins.def.ColumnIndex(column.Name)]
	return given == nil || string(given) == "0"
}

// keepCopiedID prevents the reuse of a duplicate row's generated value if a shard runs an upsert
// that copies the value into the existing row, as in id = VALUES(id).
func (ins *inserter) keepCopiedID(row *insertRow) {
	upsert := ins.op.Upsert
	if row.generated == 0 || upsert == nil || !upsert.SetsCounter {
		return
	}
	at := ins.def.ColumnIndex(ins.auto.column)
	if slices.ContainsFunc(upsert.Parts, func(part plan.UpsertPart) bool { return part.Inserted == at }) {
		ins.auto.assigned(row.generated)
	}
}

// triggerUses reports whether a BEFORE INSERT trigger contains one of the keywords.
func (ins *inserter) triggerUses(keywords ...string) bool {
	for _, trigger := range ins.def.Triggers {
		// Only these fire for a row that turns out to be a duplicate.
		if trigger.Timing != "BEFORE" || trigger.Event != "INSERT" {
			continue
		}
		for _, token := range parse.Lexemes([]byte(trigger.Body), ins.session.Mode()) {
			if slices.Contains(keywords, token.Word) {
				return true
			}
		}
	}
	return false
}

func (ins *inserter) triggerError() error {
	return errcode.New(errcode.Unsupported,
		"resolving a duplicate key across shards in "+ins.table.String()+", which has a BEFORE INSERT trigger,",
		"use separate INSERT and UPDATE statements")
}

// replace inserts row in place of the conflicts, of which there may be none.
func (ins *inserter) replace(ctx context.Context, row *insertRow, conflicts []conflict) error {
	// Each deleted row, and the new one, counts as one affected row.
	expectedAffected := ins.affected + uint64(len(conflicts)) + 1
	var replaced []*storedRow
	row.role = stamp.Plain
	defer ins.moves.truncate(len(ins.moves.order))
	ins.targets = []*plan.ModifyTarget{{Table: ins.table}} // see logMove
	for i, c := range conflicts {
		// The cascade of an earlier conflict can have deleted, changed or moved this one.
		if i > 0 && len(ins.op.KeyWork.Children) > 0 {
			shard := ins.moves.shardOf(ins.movedRow(pick(c.values, ins.rowKey)), c.shard)
			rows, err := ins.lockRows(ctx, shard, c.where, " LIMIT 1")
			if err != nil {
				return err
			}
			if len(rows) == 0 {
				expectedAffected--
				continue
			}
			c.storedRow = rows[0]
		}
		hasChildren := len(ins.keysOfReplaced(c.storedRow, row).Children) > 0
		// The REPLACE itself deletes a row on its shard. But the children of that row must go
		// before the new row exists, which can have the same value and can be a child itself.
		if c.shard == row.shard && !hasChildren {
			row.role |= ins.roleOfReplaced(c.storedRow, row)
			replaced = append(replaced, c.storedRow)
			continue
		}
		if err := ins.deleteReplaced(ctx, c, row); err != nil {
			return err
		}
		// The replaced row, or one that its cascade has deleted, may be a parent of the new row.
		row.unchecked = row.unchecked || hasChildren
		// To a search by the key, the row has moved.
		if c.shard != row.shard && ins.table.Primary() != nil {
			if err := ins.noteArrival(c.storedRow, row.shard); err != nil {
				return err
			}
		}
		replaced = append(replaced, c.storedRow)
		ins.affected++
		ins.duplicates++
	}

	// The search took no locks, so another row can have arrived since. A restart finds that row,
	// but is possible only if the writes so far can be undone.
	canRestart := ins.transactional()
	rows := []*insertRow{row}
	inserted, err := ins.send(ctx, rows)
	switch {
	case err != nil:
	case ins.affected > expectedAffected && canRestart:
		// The shard has replaced or updated such a row, without the gateway's part of the work.
		return ins.restart()
	case inserted || ins.op.Replace:
		// A server counts an identical row only once, unless the table has children. This shard
		// does not know that it has.
		if len(ins.op.KeyWork.Children) > 0 && ins.affected < expectedAffected {
			ins.affected++
			ins.duplicates++
		}
		err = ins.complete(ctx, rows, replaced)
		// Without lookup tables, the error comes from the uniqueness check, and so from a row that
		// the next search will find.
		arrivedElsewhere := errno.Is(err, errno.DuplicateEntry) && len(ins.table.Owned()) == 0
		if arrivedElsewhere && canRestart {
			return ins.restart()
		}
	default: // the shard has skipped the row
		ins.auto.skip()
	}
	// Any other duplicate is either such a race or a real error, for example from a trigger or an
	// orphaned lookup row. Only a real error persists.
	if errno.Is(err, errno.DuplicateEntry) && canRestart && ins.countRestart() < maxRestarts {
		return ins.restart()
	}
	return err
}

// deleteConflict deletes a row on all its copies, and follows none of its remote keys.
func (ins *inserter) deleteConflict(ctx context.Context, c conflict, role stamp.Role) error {
	sql := fmt.Appendf(nil, "DELETE FROM %s WHERE %s", value.Ident(ins.table.Name), c.where)
	query := exec.Query{SQL: sql, Write: true, Serial: true, Locked: c.locked, Role: role | ins.firstCopyRole()}
	if err := exec.ForEachRow(ctx, ins.session, c.shard, query, discardRow); err != nil {
		return err
	}
	return ins.writeOtherCopies(ctx, ownWrite{sql, c.locked})
}

// maxRestarts limits how often a duplicate key is attributed to a race.
const maxRestarts = 8

// countRestart records a restart and returns the number of earlier ones.
func (ins *inserter) countRestart() (earlier int) {
	// Only memoized results outlive an attempt. Each attempt has left one, which is returned once.
	for {
		if _, ok := ins.session.Memoized("restart"); !ok {
			ins.session.Memoize("restart", nil)
			return earlier
		}
		earlier++
	}
}

// update runs the assignments of an upsert as an UPDATE of the existing row. The UPDATE moves the
// row, maintains its lookup rows and checks its keys.
func (ins *inserter) update(ctx context.Context, row *insertRow, existing conflict) error {
	if ins.lacksChangedCount() {
		return errcode.New(errcode.Unsupported,
			"with CLIENT_FOUND_ROWS, an upsert that changes a key or reads other shards in another user's stored code",
			"use separate INSERT and UPDATE statements there, or grant the caller the privileges for it")
	}
	if err := ins.checkTriggersTriable(row, existing); err != nil {
		return err
	}
	// VALUES(c) can name any column, but only the keys of an unstaged row are known.
	columns := ins.columns
	if !row.staged {
		unstaged := ins.columns
		staged, err := ins.stageValues(ctx, []*insertRow{row})
		columns = ins.columns
		ins.columns = unstaged // for the rest of the batch
		if err != nil {
			return err
		}
		if row.generated != 0 { // the staging table generates no values
			at := ins.def.ColumnIndex(ins.auto.column)
			staged[0].values[at] = row.values[at]
			staged[0].texts[indexOfName(columns, ins.auto.column)] = row.values[at]
		}
		row = staged[0]
	}
	row, err := ins.tryInsert(ctx, columns, row, existing.shard)
	if err != nil {
		return err
	}
	if row == nil { // IGNORE has skipped it
		ins.records++
		ins.rejected++
		return ins.describeReturning(ctx)
	}

	clauses, err := ins.updateClauses(row, existing)
	if err != nil {
		return err
	}
	verb := "UPDATE "
	if ins.op.Ignore {
		verb = "UPDATE IGNORE "
	}
	earlierWarnings := len(*ins.session.Diagnostics())
	response, updated, err := ins.runNested(ctx, append([]byte(verb), clauses...))
	ins.renumberSince(earlierWarnings, err, row)
	if err != nil {
		return err
	}

	_, changedRows := exec.UpdateCounts(response)
	changed := response.Affected > 0 && changedRows > 0
	ins.records++
	ins.warnings += int(response.Warnings)
	ins.affected += response.Affected
	if changed { // an upsert counts a changed row twice
		ins.affected++
	}
	// Duplicates counts the updated rows, but under IGNORE the rows that were left alone.
	isDuplicate := response.Affected > 0
	if ins.op.Ignore {
		isDuplicate = !changed
	}
	if isDuplicate {
		ins.duplicates++
	}

	// The insert ID is the argument of LAST_INSERT_ID(x) if there is one, and otherwise the ID of
	// the existing row. A statement of one row that changes nothing reports none.
	ins.lastID = response.InsertID
	if column := ins.def.AutoIncrement(); column != nil && (changed || !ins.singleRow) {
		at := ins.def.ColumnIndex(column.Name)
		id := parseID(existing.values[at])
		if changed && updated != nil && updated.values[at] != nil { // the assignments may have set it
			id = parseID(updated.values[at])
			ins.auto.assigned(id)
		}
		ins.lastID = cmp.Or(ins.lastID, id)
	}

	// MariaDB warns about a duplicate key that IGNORE skips in an upsert, but not in an UPDATE.
	// Finding the warning takes a second run, which must leave no trace.
	mayHaveSkipped := ins.op.Ignore && !changed
	repeatable := !ins.changesState && ins.transactional()
	if mayHaveSkipped && repeatable && ins.session.MariaDB() {
		skipped, err := ins.warnIfViolated(ctx, append([]byte("UPDATE "), clauses...))
		if err != nil {
			return err
		}
		if skipped { // RETURNING has a row that stays as it was, but not one that IGNORE skips
			return ins.describeReturning(ctx)
		}
	}
	if ins.op.Returning.Empty() {
		return nil
	}
	if mayHaveSkipped && !repeatable {
		return errcode.New(errcode.Unsupported, "RETURNING in this upsert with IGNORE", "select the row afterwards")
	}
	return ins.returnUpdated(ctx, existing, updated)
}

// renumberSince gives the error of a nested UPDATE, which may be nil, and its warnings the number
// of the row for which it has run. earlier is the number of warnings before it.
func (ins *inserter) renumberSince(earlier int, err error, row *insertRow) {
	warnings := *ins.session.Diagnostics()
	for i := earlier; i < len(warnings); i++ {
		warnings[i].Text, _ = renumber(warnings[i].Text, []*insertRow{row})
	}
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		server.Message, _ = renumber(server.Message, []*insertRow{row})
	}
}

// warnIfViolated finds out whether an UPDATE IGNORE skipped its row because of a unique or foreign
// key, which MariaDB reports for an upsert but not for an UPDATE. sql is that UPDATE without
// IGNORE. It is tried and undone, and such an error becomes a warning. skipped is also true for a
// CHECK constraint, about which the UPDATE has warned.
func (ins *inserter) warnIfViolated(ctx context.Context, sql []byte) (skipped bool, err error) {
	err = ins.attempt(ctx, func() error {
		_, _, err := ins.runNested(ctx, sql)
		return cmp.Or(err, errUndo)
	})
	violatesKey := errno.Is(err, errno.DuplicateEntry, errno.NoParentRow, errno.RowIsReferenced)
	if server, ok := errors.AsType[*wire.MySQLError](err); ok && violatesKey {
		ins.warnings++
		ins.warn(server)
	}
	// The run with IGNORE has already dealt with any other fault of the row.
	if isRowError(err) || errors.Is(err, errUndo) {
		return violatesKey || errno.Is(err, errno.MariaDBCheckViolated), nil
	}
	return false, err
}

// appendPartValue appends the constant for a part that reads a column of type typ. v is a result of
// exact.Select. mayBeAmbiguous is as insertRow.ambiguous.
func (ins *inserter) appendPartValue(
	dst []byte, part plan.UpsertPart, v []byte, typ *catalog.Type, mayBeAmbiguous bool,
) ([]byte, error) {
	isMember := typ.Kind == value.KindEnum || typ.Kind == value.KindSet
	needsInstant := typ.Base == "timestamp" && v != nil && mayBeAmbiguous
	isRounded := part.IsComputed && typ.Kind == value.KindDouble && typ.Length > 0
	if err := checkConstant(part.Use, v, typ, true); err != nil {
		return nil, err
	}
	isStoredNull := v == nil && part.Use.Role == plan.RoleStored
	switch {
	case part.Use.CopiesEnum() && exact.IsEnumError(v, typ):
		return appendEnumError(dst, part.Use.Target)
	// In flags | VALUES(flags), a SET stands for its bits. Its literal is that number.
	case isMember && part.AsNumber:
		number, err := exact.AppendLiteral(nil, v, typ)
		// MySQL computes with it as a DOUBLE. A longer number would lose bits in that form.
		const exactDigits = 15
		isDouble := !ins.session.MariaDB() && v != nil && len(number) <= exactDigits
		if isDouble {
			number = append(number, "e0"...)
		}
		return append(dst, number...), err
	case isMember && !part.AsText:
		return nil, errcode.New(errcode.Unsupported,
			"an ENUM or SET of the new row in this expression of ON DUPLICATE KEY UPDATE",
			"write CONCAT(value) for its text, or value | 0 for its number")
	case isStoredNull:
		return append(dst, "NULL"...), nil
	case part.NeedsColumn, isRounded && v != nil:
		return nil, errcode.New(errcode.Unsupported,
			"a new value whose digits, format or collation matter in this expression of ON DUPLICATE KEY UPDATE",
			"use separate INSERT and UPDATE statements")
	case needsInstant && part.StoredAsTimestamp:
		return ins.appendInstant(dst, v)
	// MySQL compares and chooses TIMESTAMPs by their local time.
	case needsInstant && (ins.session.MariaDB() || !part.AsText):
		return nil, errRepeatedHour()
	}
	if typ.Kind == value.KindFloat && part.Use.Role == plan.RoleNumber {
		typ = &catalog.Type{Kind: value.KindDouble} // as an integer, a FLOAT constant is not rounded
	}
	dst, err := exact.AppendOperand(dst, v, typ)
	isTemporal := typ.Kind == value.KindDate || typ.Kind == value.KindDateTime || typ.Kind == value.KindTime
	if part.StoredAsYear && isTemporal {
		dst = append(dst, " + 0"...)
	}
	return dst, err
}

// updateClauses returns what follows the verb in the UPDATE that stands for an upsert.
func (ins *inserter) updateClauses(row *insertRow, existing conflict) (sql []byte, err error) {
	sql = []byte(qualifiedName(ins.table) + " SET ")
	for _, part := range ins.op.Upsert.Parts {
		at := part.Inserted
		if at < 0 {
			sql = ins.appendUpsertPart(sql, part, row)
			continue
		}
		// VALUES(c) and new.c mean nothing in an UPDATE, so they become the new row's value.
		sql, err = ins.appendPartValue(append(sql, ' '), part, row.values[at], &ins.def.Columns[at].Type, row.ambiguous)
		if err != nil {
			return nil, err
		}
	}
	sql = append(sql, " WHERE "...)
	sql = append(sql, existing.where...)

	// The unique key identifies the row. The sharding key keeps the planner from using all shards.
	if primary := ins.table.Primary(); primary != nil {
		for _, at := range ins.positions(primary.Columns) {
			sql, err = appendEquals(append(sql, " AND "...), &ins.def.Columns[at], existing.values[at], false)
			if err != nil {
				return nil, err
			}
		}
	}
	return sql, nil
}

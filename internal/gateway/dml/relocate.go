package dml

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

const noForeignKeyChecks = "foreign_key_checks = OFF"

// relocate moves an updated row to the shard of keyspaceID, unless it is there already. It claims
// the entries of the children that follow, but not those of the row itself.
func (t *storedTable) relocate(ctx context.Context, row *storedRow, keyspaceID []byte) error {
	to, err := t.shardOf(keyspaceID)
	if err != nil {
		return err
	}
	if to == row.shard {
		return t.claimChildren(ctx, row, nil)
	}
	// The parent goes first, because the new shard checks the foreign keys of its children.
	onOldShard := *row
	if err := t.reinsert(ctx, row, to); err != nil {
		return err
	}
	// A single target changes each of its rows once, and can have more than fit in memory.
	if len(t.targets) > 1 {
		t.logMove(&onOldShard, to)
	}
	// ON UPDATE CASCADE has given the children the new key, but has left them on the old shard.
	return t.forEachChildTable(ctx, &onOldShard, func(childTable *storedTable, children []*storedRow) error {
		for _, child := range children {
			if !childTable.canFollow(ctx, child, keyspaceID) {
				return t.cannotMove("rows of " + childTable.table.Name + " refer to it")
			}
			if err := childTable.relocate(ctx, child, keyspaceID); err != nil {
				return err
			}
		}
		return childTable.claimMoved(ctx, children)
	})
}

// canFollow reports whether a child row can move with a parent that now has keyspaceID.
func (t *storedTable) canFollow(ctx context.Context, child *storedRow, keyspaceID []byte) bool {
	// The cascade has overwritten the old values, without which lookup rows cannot be found.
	primary := t.table.Primary()
	if primary == nil || len(t.table.Owned()) > 0 {
		return false
	}
	// If the cascade has not changed the child's sharding key, the child belongs on the old shard.
	ids, err := t.mapKeyspaceIDs(ctx, t.shardingKey(child))
	return err == nil && bytes.Equal(ids[0], keyspaceID)
}

func (t *storedTable) cannotMove(reason string) error {
	return errcode.New(errcode.RowMove, t.table.String(), reason)
}

// checkMovable refuses to move a row if DELETE and INSERT would have effects that UPDATE lacks.
func (t *storedTable) checkMovable() error {
	switch {
	case t.keysOnly: // the planner expected no move, so the other columns were not read
		return t.cannotMove("stored code changed its sharding key")
	case t.def.Versioned: // the row's history would stay behind
		return t.cannotMove("the table is system-versioned")
	case t.def.Drift.OfColumns(): // a column that the catalog lacks would lose its value
		return t.cannotMove("the shards disagree about the table's definition")
	}
	database := t.env.Catalog.Database(t.table.Database.Name)
	for _, trigger := range t.def.Triggers {
		// No session can turn a trigger off. Only its changes to the row can be undone.
		if trigger.Event != "UPDATE" {
			if !props.OnlyEditsRow(database, trigger, t.session.Mode()) {
				return t.cannotMove("that would fire " + trigger.Event + " trigger " + trigger.Name +
					", which uses more than its row")
			}
			continue
		}
		// An UPDATE trigger has fired on the old shard. A row that it wrote with the new key, such
		// as an audit entry, would be misplaced there.
		for _, token := range parse.Lexemes([]byte(trigger.Body), t.session.Mode()) {
			callsCode := database.Function(token.Name) != nil || token.Word == "CALL"
			if callsCode || database.Table(token.Name) != nil {
				return t.cannotMove("trigger " + trigger.Name + " may use tables on the row's old shard")
			}
		}
	}
	return nil
}

type tableOnShard struct {
	table string
	shard exec.ShardRef
}

// checkColumns returns an error unless a copy by the catalog's columns has all values of a row that
// was read on a shard. No fence can promise that, because DDL can also run in a procedure or
// directly on a server.
func (t *storedTable) checkColumns(ctx context.Context, shard exec.ShardRef) error {
	key := tableOnShard{t.def.Name, shard}
	if t.checkedColumns[key] {
		return nil
	}
	hasColumns, err := t.session.HasColumns(ctx, shard, t.def)
	if err != nil {
		return err
	}
	if !hasColumns {
		return t.cannotMove("the shards disagree about the table's definition")
	}
	if t.checkedColumns == nil {
		t.checkedColumns = map[tableOnShard]bool{}
	}
	t.checkedColumns[key] = true
	return nil
}

// reinsert deletes a row from its shard and inserts it on another, which checks its keys. The row
// stays as it is, so a merged binlog needs only the UPDATE that has changed it in place.
func (t *storedTable) reinsert(ctx context.Context, row *storedRow, to exec.ShardRef) error {
	if err := t.checkMovable(); err != nil {
		return err
	}
	if err := t.checkColumns(ctx, row.shard); err != nil {
		return err
	}
	if err := t.holdParents(ctx, row); err != nil {
		return err
	}
	where, err := t.match(t.rowKey, pick(row.values, t.rowKey))
	if err != nil {
		return err
	}
	stored, err := t.copyOf(ctx, row)
	if err != nil {
		return err
	}
	mayBeEdited := slices.ContainsFunc(t.def.Triggers, isBeforeInsert)
	if mayBeEdited {
		if err := t.checkKeyIsFree(ctx, to, where); err != nil {
			return err
		}
	}
	// The row lives on, so ON DELETE actions must not run. Without a unique key, identical rows
	// match too, and only one of them moves.
	remove := fmt.Appendf(nil, "%s FROM %s WHERE %s LIMIT 1",
		t.verbWith("DELETE", noForeignKeyChecks), t.sqlName(), where)
	ok, err := t.writeOwn(ctx, row.shard, ownWrite{remove, where}, stamp.Implied)
	if err != nil {
		return t.explainSignal(err)
	}
	// The row would end up on both shards. A cascade gets no count, but has just read the row by
	// this key.
	if ok.Affected != 1 && !t.linked {
		return t.cannotMove("its key does not identify it")
	}
	if err := t.noteArrival(row, to); err != nil {
		return err
	}
	row.shard = to
	insert := fmt.Appendf(nil, "%s INTO %s (%s) VALUES (%s)", t.verbWith("INSERT", stored.settings...),
		t.sqlName(), strings.Join(stored.names, ","), strings.Join(stored.values, ","))
	if _, err := t.writeOwn(ctx, to, ownWrite{sql: insert}, stamp.Implied); err != nil {
		return t.explainSignal(err)
	}
	if !mayBeEdited {
		return t.checkGenerated(ctx, row, where)
	}
	return t.undoEdits(ctx, row, stored, where)
}

// checkGenerated returns an error if the new shard has computed another value for a stored
// generated column of a moved row. The copy does not run in the session's SQL mode.
func (t *storedTable) checkGenerated(ctx context.Context, row *storedRow, where []byte) error {
	var generated []int
	for at := range t.def.Columns {
		if t.def.Columns[at].Stored {
			generated = append(generated, at)
		}
	}
	if len(generated) == 0 {
		return nil
	}
	found, err := t.lockRows(ctx, row.shard, where, " LIMIT 1")
	if err != nil {
		return err
	}
	if len(found) == 0 || !slices.EqualFunc(pick(found[0].values, generated), pick(row.values, generated), sameValue) {
		return t.cannotMove("a stored generated column would get another value")
	}
	return nil
}

// noteArrival tells the statements of other transactions that row is now on another shard.
func (t *storedTable) noteArrival(row *storedRow, to exec.ShardRef) error {
	if len(t.env.GlobalKeys(t.table)) > 0 {
		if err := t.session.NoteVacated(row.shard); err != nil {
			return err
		}
	}
	// The row key may contain the sharding key, which changes with each move.
	shardingKey := t.positions(t.table.Primary().Columns)
	identity := slices.DeleteFunc(slices.Clone(t.rowKey), func(at int) bool { return slices.Contains(shardingKey, at) })
	switch {
	case !t.rowKeyUnique: // any of its values can change, so all such rows count as one
		identity = nil
	case len(identity) == 0:
		identity = t.rowKey
	}
	return t.session.NoteArrival(to, t.table, pick(row.values, identity))
}

// explainSignal replaces the error of a trigger that the client's statement would not have fired.
func (t *storedTable) explainSignal(err error) error {
	const userDefined = "45" // the class of SQLSTATE that SIGNAL conventionally uses
	if my, ok := errors.AsType[*wire.MySQLError](err); ok && strings.HasPrefix(my.State, userDefined) {
		return t.cannotMove("one of its triggers rejects that")
	}
	return err
}

// checkKeyIsFree returns an error unless where, which has the key of a row that is about to arrive,
// can find only that row. If a trigger changed the key, the INSERT would not notice a duplicate,
// and undoEdits would overwrite it.
func (t *storedTable) checkKeyIsFree(ctx context.Context, to exec.ShardRef, where []byte) error {
	if !t.rowKeyUnique {
		return t.cannotMove("the table has a BEFORE INSERT trigger, but no unique key")
	}
	others, err := t.lockRows(ctx, to, where, exec.NoLimit)
	if err == nil && len(others) > 0 {
		return t.cannotMove("another row has its new key")
	}
	return err
}

// undoEdits restores the values of a moved row that BEFORE INSERT triggers have changed.
func (t *storedTable) undoEdits(ctx context.Context, row *storedRow, stored rowCopy, where []byte) error {
	isIntact := func() (bool, error) {
		found, err := t.lockRows(ctx, row.shard, where, exec.NoLimit)
		if err == nil && len(found) != 1 {
			err = t.cannotMove("a trigger would change its key")
		}
		return err == nil && slices.EqualFunc(found[0].values, row.values, sameValue), err
	}
	if intact, err := isIntact(); intact || err != nil {
		return err
	}

	// The UPDATE triggers have fired for the client's statement, and now fire again.
	database := t.env.Catalog.Database(t.table.Database.Name)
	for _, trigger := range t.def.Triggers {
		if !props.OnlyEditsRow(database, trigger, t.session.Mode()) {
			return t.cannotMove("that would fire trigger " + trigger.Name + " twice")
		}
	}
	// All columns are assigned, so that none gets the current time by ON UPDATE.
	assignments := make([]string, len(stored.names))
	for i, name := range stored.names {
		assignments[i] = name + " = " + stored.values[i]
	}
	update := fmt.Appendf(nil, "%s %s SET %s WHERE %s", t.verbWith("UPDATE", stored.settings...),
		t.sqlName(), strings.Join(assignments, ", "), where)
	if _, err := t.writeOwn(ctx, row.shard, ownWrite{update, where}, stamp.Implied); err != nil {
		return t.explainSignal(err)
	}
	if intact, err := isIntact(); intact || err != nil {
		return err
	}
	return t.cannotMove("its INSERT triggers change it, and its UPDATE triggers prevent undoing that")
}

// rowCopy is the SQL that stores a row unchanged: columns, their values, and settings for verbWith.
type rowCopy struct{ names, values, settings []string }

func (t *storedTable) copyOf(ctx context.Context, row *storedRow) (_ rowCopy, err error) {
	// The session's mode may reject a stored zero date, or generate a value in place of 0.
	settings := []string{"sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"}
	var copied []int
	for at := range t.def.Columns {
		if t.def.Columns[at].Generated == "" { // the new shard computes any other, and rejects a value
			copied = append(copied, at)
		}
	}
	// UTC has no repeated hour that would make a TIMESTAMP ambiguous. But a generated column may
	// depend on the session's time zone.
	needsInstants := false
	if len(copied) == len(t.def.Columns) {
		settings = append(settings, "time_zone = '+00:00'")
	} else if needsInstants, err = t.isAmbiguous(ctx, row.shard, row.values, copied); err != nil {
		return rowCopy{}, err
	}
	var names, values []string
	for _, at := range copied {
		column := &t.def.Columns[at]
		literal, err := exact.AppendLiteral(nil, row.values[at], &column.Type)
		if err != nil {
			return rowCopy{}, t.cannotMove(err.Error())
		}
		if needsInstants && column.Base == "timestamp" {
			if literal, err = t.appendInstant(nil, row.values[at]); err != nil {
				return rowCopy{}, err
			}
		}
		names = append(names, value.Ident(column.Name))
		values = append(values, string(literal))
	}
	return rowCopy{names: names, values: values, settings: settings}, nil
}

// forEachChildTable calls f for each foreign key through which rows on parent's shard refer to it,
// with those rows.
func (t *storedTable) forEachChildTable(
	ctx context.Context, parent *storedRow, f func(*storedTable, []*storedRow) error,
) error {
	// The catalog lists a foreign key only at its child table.
	for _, def := range t.env.Catalog.Database(t.table.Database.Name).Tables() {
		for _, fk := range def.ForeignKeys {
			if fk.ParentDatabase != "" || fk.ParentTable != t.def.Name {
				continue
			}
			table := t.table.Database.Table(def.Name)
			parentColumns := t.positions(fk.ParentColumns)
			// If the children cannot be read, there may be some, and a move would orphan them.
			if table == nil || slices.Contains(parentColumns, -1) {
				return t.cannotMove("rows of " + def.Name + " may refer to it")
			}
			childTable, err := t.storedTable(table)
			if err != nil {
				return err
			}
			children, err := childTable.lockReferring(ctx, parent.shard, fk.Columns, pick(parent.values, parentColumns))
			if err != nil {
				return err
			}
			if len(children) == 0 {
				continue
			}
			if err := f(childTable, children); err != nil {
				return err
			}
		}
	}
	return nil
}

// lockReferring locks and returns the rows whose foreign key has the given values.
func (t *storedTable) lockReferring(
	ctx context.Context, shard exec.ShardRef, columns []string, values [][]byte,
) (_ []*storedRow, err error) {
	where := []byte("TRUE")
	for i, name := range columns {
		if values[i] == nil { // a foreign key that contains NULL refers to no row
			return nil, nil
		}
		where, err = appendEquals(append(where, " AND "...), t.def.Column(name), values[i], false)
		if err != nil {
			return nil, err
		}
	}
	return t.lockRows(ctx, shard, where, exec.NoLimit)
}

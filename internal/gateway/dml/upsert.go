package dml

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file has the parts of an upsert that the UPDATE which stands for it would omit: the checks
// and triggers of the new row, and RETURNING.

// trialVariable names the user variable by which a trial shows that it has met the existing row.
const trialVariable = "@_pelorus_trial"

// newValueVariable names the user variable in which a trial leaves a column of the new row.
func newValueVariable(column int) string { return "@_pelorus_new" + strconv.Itoa(column) }

func isBeforeInsert(trigger catalog.Trigger) bool {
	return trigger.Timing == "BEFORE" && trigger.Event == "INSERT"
}

// checkTriggersTriable refuses the BEFORE INSERT triggers that tryInsert cannot run. Of their
// effects, it keeps only errors and the values of the new row.
func (ins *inserter) checkTriggersTriable(row *insertRow, existing conflict) error {
	if !slices.ContainsFunc(ins.def.Triggers, isBeforeInsert) {
		return nil
	}
	writes := ins.triggerUses("INSERT", "REPLACE", "UPDATE", "DELETE", "CALL")
	readsWrongShard := existing.shard != row.shard && ins.triggerUses("SELECT")
	if writes || readsWrongShard || !ins.transactional() {
		return ins.triggerError()
	}
	database := ins.env.Catalog.Database(ins.table.Database.Name)
	for _, trigger := range ins.def.Triggers {
		if !isBeforeInsert(trigger) {
			continue
		}
		tokens := parse.Lexemes([]byte(trigger.Body), ins.session.Mode())
		for i, token := range tokens {
			// A stored function can write. One of another database has a qualified name.
			isCall := token.Name != "" && tokens.At(i+1).Word == "("
			isStored := tokens.At(i-1).Word == "." || database.Function(token.Name) != nil
			mayAssignVariable := token.Variable != "" && ins.changesState
			if isCall && isStored || mayAssignVariable {
				return ins.triggerError()
			}
		}
	}
	return nil
}

// tryInsert does what a server does with a new row before it finds the duplicate: it fires the
// BEFORE INSERT triggers and tests the CHECK constraints. row is staged and has texts for columns.
// shard has the existing row, which must be locked. The result is the row as the triggers have left
// it, or nil if IGNORE skips it. No table changes.
func (ins *inserter) tryInsert(
	ctx context.Context, columns []string, row *insertRow, shard exec.ShardRef,
) (*insertRow, error) {
	read := ins.columnsAfterTriggers()
	// The connection can still have the variables of an earlier trial.
	trial := strconv.FormatInt(rand.Int64(), 10)
	query := exec.Query{SQL: ins.trialSQL(columns, row, read, trial), Write: true, Serial: true}

	// Staging has already warned about the values.
	dropWarnings := ins.session.MarkWarnings()
	earlier := len(*ins.session.Diagnostics())
	result, err := ins.session.Query(ctx, shard, query)
	var response wire.OK
	if err == nil {
		response, err = exec.FinishWrite(result, nil)
	}
	warnings := slices.Clone((*ins.session.Diagnostics())[earlier:])
	dropWarnings()

	server, rejected := errors.AsType[*wire.MySQLError](err)
	// MariaDB's IGNORE skips a row that violates CHECK only if the statement has other rows.
	skipsViolation := ins.op.Ignore && !ins.singleRow
	switch {
	case err == nil && response.Affected > 0: // a trigger has changed the key, so it is no duplicate
		return nil, ins.triggerError()
	case err == nil:
		for _, w := range warnings {
			if ins.rejectsRow(w) {
				ins.warnings++
				*ins.session.Diagnostics() = append(*ins.session.Diagnostics(), w)
			}
		}
		return nil, nil
	case !rejected:
		return nil, err
	case server.Errno == errno.MariaDBCheckViolated && skipsViolation:
		ins.warnings++
		ins.warn(server)
		return nil, nil
	case server.Errno != errno.ValueOutOfRange:
		server.Message, _ = renumber(server.Message, []*insertRow{row})
		return nil, err
	case !slices.ContainsFunc(ins.def.Triggers, isBeforeInsert):
		return row, nil
	}

	items := []string{"CAST(" + trialVariable + " AS BINARY)"}
	for _, at := range read {
		items = append(items, newValueVariable(at))
	}
	// The staged row may be memoized for another attempt, which fires the triggers again.
	triggered := *row
	triggered.values = slices.Clone(row.values)
	query = exec.Query{SQL: []byte("SELECT " + strings.Join(items, ", ") + " LIMIT 1"), Lock: true, Internal: true}
	err = exec.ForEachRow(ctx, ins.session, shard, query, func(values [][]byte) error {
		if string(values[0]) != trial { // the overflow was in a trigger
			return server
		}
		for i, v := range exec.CloneRow(values[1:]) {
			triggered.values[read[i]] = v
		}
		return nil
	})
	if err == nil && !row.ambiguous {
		triggered.ambiguous, err = ins.isAmbiguous(ctx, shard, triggered.values, read)
	}
	return &triggered, err
}

// columnsAfterTriggers returns the positions of the new row's columns that the assignments read,
// and that a BEFORE INSERT trigger may have changed.
func (ins *inserter) columnsAfterTriggers() (columns []int) {
	if !slices.ContainsFunc(ins.def.Triggers, isBeforeInsert) {
		return nil
	}
	for _, part := range ins.op.Upsert.Parts {
		at := part.Inserted
		// The gateway has the final value of the AUTO_INCREMENT column.
		if at >= 0 && !ins.def.Columns[at].AutoIncrement && !slices.Contains(columns, at) {
			columns = append(columns, at)
		}
	}
	return columns
}

// trialSQL returns an upsert of row that fails with error 1690 once it has met the existing row.
// Its only assignment copies trial and the columns in read to user variables, and then overflows.
// Failing there keeps the UPDATE triggers from firing, and needs no savepoint.
func (ins *inserter) trialSQL(columns []string, row *insertRow, read []int, trial string) []byte {
	// The new row's parents need not be on the shard of the existing row.
	sql := []byte(ins.verbWith("INSERT", noForeignKeyChecks))
	if ins.op.Ignore {
		sql = append(sql, " IGNORE"...)
	}
	sql = value.AppendIdent(append(sql, " INTO "...), ins.table.Name)
	sql = ins.render(sql, ins.op.Partition)
	sql = appendNames(sql, columns)
	sql = fmt.Appendf(sql, " VALUES (%s)", bytes.Join(row.texts, []byte(", ")))

	assignable := slices.IndexFunc(ins.def.Columns, func(c catalog.Column) bool { return c.Generated == "" })
	sql = fmt.Appendf(sql, " ON DUPLICATE KEY UPDATE %s = EXP(1000", ins.quotedColumn(assignable))
	// LENGTH must evaluate its argument. ISNULL would skip an assignment that cannot give NULL.
	const term = " + COALESCE(LENGTH(%s := %s), 0)"
	sql = fmt.Appendf(sql, term, trialVariable, trial)
	for _, at := range read {
		encoded := exact.SelectStored("VALUES("+ins.quotedColumn(at)+")", &ins.def.Columns[at].Type)
		sql = fmt.Appendf(sql, term, newValueVariable(at), encoded)
	}
	return append(sql, ')')
}

// returnUpdated evaluates RETURNING for the row that an upsert has met. updated is that row after
// the change, or nil if the gateway did not have to read it.
func (ins *inserter) returnUpdated(ctx context.Context, existing conflict, updated *storedRow) (err error) {
	row := cmp.Or(updated, existing.storedRow)
	// Without a unique row key, the old values of all columns would no longer find the row.
	where := existing.where
	if updated != nil || ins.rowKeyUnique {
		where, err = ins.match(ins.rowKey, pick(row.values, ins.rowKey))
		if err != nil {
			return err
		}
	}
	// A row that has not changed can be newer than the transaction's snapshot, so the read locks.
	sql := fmt.Appendf(nil, "SELECT %s FROM %s WHERE %s LIMIT 1 FOR UPDATE",
		ins.returningItems(), value.Ident(ins.table.Name), where)
	result, err := ins.session.Query(ctx, row.shard, exec.Query{SQL: sql, Lock: true})
	if err != nil {
		return err
	}
	part := &shardInsert{}
	if err := ins.receive(part, result); err != nil {
		return err
	}
	if len(part.returned) == 0 {
		return errcode.New(errcode.Unsupported,
			"RETURNING in an upsert that reads other shards and changes the row's key", "select the row afterwards")
	}
	ins.returned.rows = append(ins.returned.rows, part.returned...)
	ins.warnings += int(part.ok.Warnings)
	*ins.session.Diagnostics() = append(*ins.session.Diagnostics(), part.warnings...)
	return nil
}

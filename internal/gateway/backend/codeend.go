package backend

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// A server does not report whether stored code has committed or rolled back. It does count each
// kind of statement that a session runs, also inside stored code. This file derives the outcome
// from those counters, so that it does not depend on the definitions that the gateway has read.

// sessionCounters has the status variables of a server's session that are not zero. It is nil if
// they are unknown.
type sessionCounters map[string]uint64

const (
	// engineRollbacks counts the rollbacks of statements and transactions, whatever their cause.
	engineRollbacks = "Handler_rollback"
	// autocommitFlag is 1 if autocommit is on. Turning it on commits, and no variable counts that.
	autocommitFlag = "autocommit"
)

// readCounters returns nil counters if the session's settings have truncated or converted them.
func readCounters(ctx context.Context, c *pool.Conn) (sessionCounters, error) {
	_, rows, err := c.QueryAll(ctx, "SHOW SESSION STATUS WHERE LEFT(Variable_name, 4) = 'Com_' AND Value <> '0' "+
		"OR Variable_name = '"+engineRollbacks+"'")
	// SHOW obeys sql_select_limit. The row of engineRollbacks is the last one.
	if err != nil || len(rows) == 0 || rows[len(rows)-1][0].String() != engineRollbacks {
		return nil, err
	}
	counters := sessionCounters{autocommitFlag: 0}
	if c.Status()&wire.StatusAutocommit != 0 {
		counters[autocommitFlag] = 1
	}
	for _, row := range rows {
		n, parseErr := strconv.ParseUint(row[1].String(), 10, 64)
		if parseErr != nil {
			return nil, nil
		}
		counters[row[0].String()] = n
	}
	return counters, nil
}

// codeOutcome is what has become of the changes that preceded codeSavepoint, once that is gone.
type codeOutcome uint8

const (
	codeUnknown     codeOutcome = iota
	codeRolledBack              // all of them are undone
	codeEnded                   // all of them are committed, or all are undone
	codeUncommitted             // none is committed, but some may remain in the open transaction
)

// outcomeBetween compares the counters from before stored code with those from after the gateway's
// failed attempt to release codeSavepoint. inTxn is true if the server has an open transaction.
func outcomeBetween(before, after sessionCounters, inTxn bool) codeOutcome {
	if before == nil || after == nil {
		if inTxn {
			return codeUnknown
		}
		return codeEnded
	}
	hasChanged := func(names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return after[name] != before[name] })
	}
	mayHaveCommitted := false
	for name := range after {
		mayHaveCommitted = mayHaveCommitted || hasChanged(name) && !neverCommits(name)
	}
	// MySQL has the same counters for temporary tables, whose statements do not commit.
	changedTables := hasChanged("Com_create_table", "Com_drop_table")
	mayHaveRolledBack := hasChanged(engineRollbacks, "Com_rollback")
	// The use of an earlier savepoint removes codeSavepoint too. One release is the gateway's.
	usedSavepoints := hasChanged("Com_rollback_to_savepoint") ||
		after["Com_release_savepoint"] > before["Com_release_savepoint"]+1
	hasCommitCause := mayHaveCommitted || changedTables

	switch {
	case hasCommitCause && !mayHaveRolledBack && !usedSavepoints:
		return codeEnded
	case !hasCommitCause && mayHaveRolledBack && !usedSavepoints:
		return codeRolledBack
	case !mayHaveCommitted && (mayHaveRolledBack || usedSavepoints):
		return codeUncommitted
	case !inTxn || !usedSavepoints || hasChanged("Com_commit", "Com_begin", "Com_rollback"):
		return codeEnded
	}
	return codeUnknown
}

// neverCommits reports whether the statements that a counter counts are known not to commit. The
// caller must consider CREATE TABLE and DROP TABLE itself.
func neverCommits(counter string) bool {
	switch name := strings.TrimPrefix(counter, "Com_"); name {
	case engineRollbacks, "select", "do", "insert", "insert_select", "replace", "replace_select", "update",
		"update_multi", "delete", "delete_multi", "call_procedure", "compound_sql", "set_option", "signal", "resignal",
		"get_diagnostics", "prepare_sql", "execute_sql", "execute_immediate", "dealloc_sql", "savepoint",
		"release_savepoint", "rollback_to_savepoint", "rollback", "create_temporary_table", "drop_temporary_table",
		"create_table", "drop_table", "admin_commands", "change_db":
		return true
	default:
		return strings.HasPrefix(name, "show_") || strings.HasPrefix(name, "stmt_")
	}
}

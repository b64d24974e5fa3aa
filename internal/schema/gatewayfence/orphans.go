package gatewayfence

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file deals with statements that go on after their sender has died or given up.

// LockHeader names the lock in etcd under which `schema apply` sends a statement to an agent. It is
// no field of the request, because a repeated request must be the same but has another lock.
const LockHeader = "Pelorus-Statement-Lock"

// markPrefix and a connection's ID form the named lock that BeginStatement takes.
const markPrefix = "'pelorus_statement_'"

// isOrphanSQL is a condition on a row of the process list. Every fence waits for the busy
// connections of flavor.AccountPrefix for which no gateway answers. This adds those that are about
// to run a statement, and those that show another definer, as an adopted server's code can have.
const isOrphanSQL = "IS_USED_LOCK(CONCAT(" + markPrefix + ", id)) IS NOT NULL " +
	"OR command IN ('Query', 'Execute') AND id <> CONNECTION_ID() " +
	"AND INSTR(user, '" + flavor.AccountPrefix + "') <> 1 " +
	"AND (" + isForeignSQL + " OR user IN (" + selectDefiners + "ROUTINES WHERE ROUTINE_SCHEMA" + isOfClients + ") " +
	"OR user IN (" + selectDefiners + "TRIGGERS WHERE TRIGGER_SCHEMA" + isOfClients + ") " +
	// A view calls a function with SQL SECURITY INVOKER as its own definer.
	"OR user IN (" + selectDefiners + "VIEWS WHERE TABLE_SCHEMA" + isOfClients + "))"

// isForeignSQL selects accounts that Pelorus has not created. Each may be a definer that the server
// no longer lists, because a call goes on after its procedure has been dropped. That includes an
// adopted server's own administrator, even if the agent logs in with that account.
const isForeignSQL = "db" + isOfClients + " AND user NOT IN ('system user', " +
	"'pelorus_app', 'pelorus_dba', 'pelorus_repl', 'pelorus_stream')"

const selectDefiners = "SELECT SUBSTRING_INDEX(DEFINER, '@', 1) FROM information_schema."

// BeginStatement marks conn until it is closed, and then fails unless the lock of LockHeader is
// still held. A fence with Change.Orphans after the end of that lock thus finds the statement, or
// else it never runs.
func BeginStatement(ctx context.Context, t *topo.Topo, conn *client.Conn, lock string) error {
	ctx, cancel := t.WithTimeout(ctx, serverTimeout, 1)
	defer cancel()
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM DUAL WHERE GET_LOCK(CONCAT("+markPrefix+", CONNECTION_ID()), 0)")
	if err != nil {
		return err
	}
	if len(rows) == 0 {
		return fmt.Errorf("mark connection %d: another has its named lock; repeat the command", conn.ConnectionID())
	}
	if _, err := t.Get(ctx, topo.LocksRange+lock); err != nil {
		return fmt.Errorf("confirm the statement's lock in etcd (repeat the command): %w", err)
	}
	return nil
}

package writeblock

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxListedTables limits the tables that an error names.
const maxListedTables = 4

// drain runs an action that needs exclusive locks on tables of one server. It kills the connections
// that are known to hold one of the tables for longer than drainTimeout.
type drain struct {
	Blocker
	primary  *shards.Primary
	database string
	tables   []string
	// concurrency is the number of tables that are locked at once.
	concurrency int
	// killSuspects also kills idle transactions in the database if no holder is known. It is for
	// removing a write block, where giving up would leave the tables unwritable.
	killSuspects bool
	// holdersOf, if set, yields the databases and tables whose holders are killed instead.
	holdersOf iter.Seq2[string, []string]

	// pending holds the tables whose action is in progress.
	pending sync.Map
	// own holds the IDs of the drain's connections. On the source of an import, their account is
	// not among the trusted ones, because administrators' statements use it too.
	own sync.Map
	// blocked lists the tables that were pending after drainTimeout, and sessions the possible
	// causes.
	blocked  []string
	sessions []blockers.Session
}

// run calls fn for each table, like eachTable.
func (d *drain) run(ctx context.Context, fn func(ctx context.Context, conn *client.Conn, name string) error) error {
	done := make(chan error, 1)
	go func() {
		done <- d.eachTable(ctx, d.primary, d.tables, d.concurrency,
			func(ctx context.Context, conn *client.Conn, name string) error {
				d.own.Store(fmt.Sprint(conn.ConnectionID()), true)
				d.pending.Store(name, true)
				defer d.pending.Delete(name)
				return fn(ctx, conn, name)
			})
	}()
	timer := time.NewTimer(drainTimeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
	}
	// The transactions have had their time to finish, and other writers are queued behind the
	// locks.
	for _, name := range d.tables {
		if _, ok := d.pending.Load(name); ok {
			d.blocked = append(d.blocked, name)
		}
	}
	var findErr error
	if d.holdersOf == nil {
		findErr = d.killHolders(ctx, d.database, d.tables)
	} else {
		for database, tables := range d.holdersOf {
			if findErr = d.killHolders(ctx, database, tables); findErr != nil || len(done) > 0 {
				break
			}
		}
	}
	if err := <-done; err != nil {
		return errors.Join(err, findErr)
	}
	return nil
}

// killHolders kills the old transactions that hold tables, and records the remaining ones.
func (d *drain) killHolders(ctx context.Context, database string, tables []string) error {
	sessions, findErr := blockers.Find(ctx, d.query, database, tables)
	suspectDatabase := ""
	if d.killSuspects {
		suspectDatabase = database
	}
	d.sessions = blockers.KillWith(sessions, suspectDatabase, d.Trusted, func(user, id string) error {
		if _, isOwn := d.own.Load(id); isOwn {
			return nil
		}
		_, err := d.query(ctx, "KILL CONNECTION "+id)
		source := d.primary.Tablet.GetSourceOf().GetImport().GetSource()
		isForwarded := source != nil && (external.IsForwardingAccount(user) || user == source.GetUser())
		if err != nil && isForwarded {
			return external.KillAs(ctx, source, d.Login, user, id)
		}
		return err
	})
	return findErr
}

// explain turns a lock timeout of run into an error that names the tables and connections. It is
// permanent if a client is in the way, because every further attempt would stall the other writers
// again.
func (d *drain) explain(ctx context.Context, err error) error {
	if err == nil || len(d.blocked) == 0 {
		return err
	}
	// The cutover's own sessions are listed too if the server is slow to create the triggers.
	sessions := blockers.Without(d.sessions, d.Login.User)
	timedOut := errno.Is(err, errno.LockWaitTimeout) || ctx.Err() != nil && len(sessions) > 0
	if !timedOut {
		return fmt.Errorf("%s had not finished the write block of table %s: %w",
			d.primary.Tablet.GetAlias(), prose.List(d.blocked, maxListedTables), err)
	}
	tables, cause, byClient := blockers.Describe(ctx, d.query, d.database, sessions, d.blocked)
	if !byClient {
		return fmt.Errorf("cannot lock table %s on %s: %s", tables, d.primary.Tablet.GetAlias(), cause)
	}
	return run.Refused(
		"cannot lock table %s on %s: %s; end the transaction or KILL its connection on that server, then "+
			"switch traffic again", tables, d.primary.Tablet.GetAlias(), cause)
}

// query implements blockers.Query.
func (d *drain) query(ctx context.Context, sql string) ([][]string, error) {
	return d.AdminQuery(ctx, d.primary, sql)
}

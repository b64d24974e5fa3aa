package backend

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file serves the stored code that the gateway runs; see package stored. Each of its
// statements is a step of the client's command.

// BeginStep returns a function that releases what one step has reserved. A loop could otherwise
// use up the gateway's memory before its command ends.
func (b *Backend) BeginStep() (end func()) {
	reserved := b.commandBytes.Load()
	return func() {
		if n := b.commandBytes.Swap(reserved) - reserved; n > 0 {
			b.Memory.Release(int(n))
		}
	}
}

// BeginUndoable returns a function that must be called once the steps since then have been rolled
// back. They then no longer count as parts of the command that have written.
func (b *Backend) BeginUndoable() (undone func()) {
	before := b.command
	return func() {
		if b.commits == before.commits {
			b.command = before
		}
	}
}

// ForgetSavepoint removes a savepoint of the gateway's own, and any later ones. The shards keep it
// until the next one of that name, which spares a round trip.
func (b *Backend) ForgetSavepoint(name string) {
	if i := slices.Index(b.Tx.savepoints, savepointName(name)); i >= 0 {
		b.Tx.savepoints = b.Tx.savepoints[:i]
	}
}

// FixTime gives all steps the same NOW() until release is called, unless an outer call has done so.
func (b *Backend) FixTime() (release func()) {
	if b.fixedTime != 0 {
		return func() {}
	}
	b.fixedTime = time.Now().UnixMicro()
	return func() { b.fixedTime = 0 }
}

// LocksSourceRows reports whether INSERT ... SELECT in a database locks the rows that it reads.
func (b *Backend) LocksSourceRows(database string) bool { return takesGapLocks(b.levelIn(database)) }

// ClearVariables sets user variables to NULL on the connections that the session holds. The pools
// reset the others.
func (b *Backend) ClearVariables(names []string) {
	assignments := make([]string, len(names))
	for i, name := range names {
		assignments[i] = "@" + value.Ident(name) + " = NULL"
	}
	for _, p := range b.Tx.shardSessions {
		if _, err := p.Conn.Exec(b.ctx, "SET "+strings.Join(assignments, ", ")); err != nil {
			_ = p.Conn.Kill() // it may be closed already; its next use ends the transaction
		}
	}
}

// StoreInColumn has a server convert a literal, by storing it in a temporary table under the
// session's settings. It returns the values of items for the stored row. The connection is outside
// the transaction, which may be read-only and must remain safe to replay.
func (b *Backend) StoreInColumn(
	definition, literal string, ignores bool, items string,
) (row [][]byte, warnings []Warning, err error) {
	const table = "pelorus_conversion"
	insert := "INSERT INTO "
	if ignores {
		insert = "INSERT IGNORE INTO "
	}
	err = b.withPooledConn("", plan.HealthyShard, func(ctx context.Context, c *pool.Conn) error {
		if c.ReadOnly() || b.Settings != nil && b.Settings.ReadOnly {
			defer func() { _ = c.Kill() }() // no other statement may run without the access mode
			if _, err := c.Exec(ctx, "SET SESSION TRANSACTION READ WRITE"); err != nil {
				return err
			}
		}
		// The key satisfies sql_require_primary_key.
		create := "CREATE TEMPORARY TABLE " + table + " (pelorus_key INT PRIMARY KEY, " + definition + ") ENGINE=InnoDB"
		if _, err := c.Exec(ctx, create); err != nil {
			return err
		}
		defer func() {
			if _, err := c.Exec(ctx, "DROP TEMPORARY TABLE "+table); err != nil {
				c.Dirty = true
			}
		}()
		ok, err := c.Exec(ctx, insert+table+" VALUES (1, "+literal+")")
		if err != nil {
			return err
		}
		warnings = nil
		if ok.Warnings > 0 {
			warnings = b.Warnings(c, nil)
		}
		_, rows, err := QueryAll(ctx, c, "SELECT "+items+" FROM "+table+" LIMIT 1", 1)
		if err == nil && len(rows) != 1 {
			return wire.ErrMalformed
		}
		if err == nil {
			row = rows[0]
		}
		return err
	})
	return row, warnings, err
}

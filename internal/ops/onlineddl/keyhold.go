package onlineddl

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file keeps clients away from a table while its foreign keys are converted. ALTER TABLE locks
// the table and then its parents, so it deadlocks with a transaction that uses them in the other
// order. And gateways refuse to write a table whose shards have different keys.

// relatives returns the other tables of its database that have a foreign key, local or remote, to
// or from a table.
func relatives(s constraint.Schema, database, table string) (names []string) {
	if def := s.Catalog.Table(database, table); def != nil {
		for _, key := range def.ForeignKeys {
			if key.ParentDatabase == "" {
				names = append(names, key.ParentTable)
			}
		}
		for _, child := range s.Catalog.Database(database).Children(table) {
			names = append(names, child.Table)
		}
	}
	if t := s.VSchema.Database(database).Table(table); t != nil {
		for _, key := range slices.Concat(t.ForeignKeys, t.Children) {
			if key.Parent.Database.Name == key.Child.Database.Name {
				names = append(names, key.Parent.Name, key.Child.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == table })
}

// whileHeld calls alter while the gateways buffer the statements on some tables and their relatives,
// and has them read the definitions before they go on. If a long transaction is in the way,
// the result is a lock wait timeout, and alter is not called.
func (j *job) whileHeld(
	ctx context.Context, database string, tables, relatives []string, servers []keyServer, alter func() error,
) error {
	a := &attempt{job: j, c: shadow.Change{SchemaChange: &migrationv1.SchemaChange{
		DatabaseName: &database, Table: &tables[0], Parents: slices.Concat(tables[1:], relatives),
	}}}
	gateways, _ := bus.Gateways(ctx, j.Topo) // without them, the announcements only wait less
	a.replyTime = bus.ReplyTime(len(gateways))

	a.drain(ctx)
	stopBuffering := a.buffer(ctx, bus.Buffer)
	defer func() {
		stopBuffering()
		// No table was replaced, so older transactions can go on.
		a.announce(context.WithoutCancel(ctx), bus.SchemaChange{Phase: bus.Resume})
	}()
	_ = retry.Sleep(ctx, transactionGrace) // the statements check ctx
	if err := shards.Lock(len(servers), func(i int) error {
		if servers[i].conn.IsMariaDB() { // its ALTER TABLE does not lock the relatives
			return awaitUnused(ctx, servers[i].conn, tables...)
		}
		return awaitUnused(ctx, servers[i].conn, slices.Concat(tables, relatives)...)
	}); err != nil {
		return err
	}
	// No open transaction has the locks that ALTER TABLE needs, so their statements can wait too.
	stopBuffering()
	stopBuffering = a.buffer(ctx, bus.Hold)
	defer j.announceAltered(context.WithoutCancel(ctx), database, tables)
	return alter()
}

// awaitUnused waits for the transactions that have used the tables. It locks one table at a time,
// because holding one while it waits for another would cause the very deadlock.
func awaitUnused(ctx context.Context, conn *client.Conn, tables ...string) error {
	for _, table := range tables {
		err := conn.ExecAll(ctx, "LOCK TABLES "+value.Ident(table)+" WRITE", "UNLOCK TABLES")
		// A key can refer to a table that was dropped. ALTER TABLE reports any error that matters.
		if errno.IsLockConflict(err) {
			return fmt.Errorf("wait for the transactions on table %s: %w", table, err)
		}
	}
	return nil
}

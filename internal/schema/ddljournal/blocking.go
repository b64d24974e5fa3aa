package ddljournal

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file decides about an ALTER TABLE of a large table that no migration can run.

// alterCost says how long the journal would keep applications from an altered table.
type alterCost uint8

// The costs. The journal stores them.
const (
	// The zero value is the cost of a statement that needed no examination, as on a small table.
	_ alterCost = iota
	// costMetadata means that every shard has been found to run the statement without reading rows.
	costMetadata
	// costBlocking means that writes wait while the rows of a large table are read.
	costBlocking
)

// mayBlock reports whether the client has accepted that writes wait for the statement.
func (x *execution) mayBlock() bool {
	lock := ddl.Method(x.ddl, "LOCK")
	locksTable := x.HoldsLocks || lock == "SHARED" || lock == "EXCLUSIVE"
	return x.AllowBlocking || locksTable
}

// admitOffline sets x.cost, or returns errcode.WouldBlock if the statement would block writes
// without the client's consent. refusal is the reason why it is no migration.
func (x *execution) admitOffline(ctx context.Context, d *decision, table string, refusal error) error {
	// A migration refuses a remote key that the rows would violate. Blocking would not help then.
	if !x.mayBlock() {
		key, err := d.ViolatedKey(x.queryAsReader(ctx, d))
		if err != nil {
			return err
		}
		if key != nil {
			return violation(foreignKeyOf(key, d.before.Catalog.Database(key.Child.Database.Name).Flavor))
		}
	}
	onlyMetadata, err := x.changesOnlyMetadata(ctx, d, table)
	switch {
	case onlyMetadata:
		x.cost = costMetadata
		return nil
	case x.mayBlock():
		x.cost = costBlocking
		return nil
	case err == nil, errcode.Has(err, errcode.NotOnline), errors.Is(err, ddl.ErrDirect):
		return errcode.New(errcode.WouldBlock, table, rowdata.Message(refusal))
	case errno.IsLockConflict(err):
		return fmt.Errorf("%w: %s", errStale, err.Error())
	}
	// A mistake in the statement gets the server's own error.
	if text, isServers := shadow.ServerMessage(err); isServers {
		return &wire.MySQLError{Errno: errno.Of(err), State: errno.StateOf(err), Message: text.Quote(rowdata.Show)}
	}
	return fmt.Errorf("try the statement on an empty copy of table %s: %w", table, err)
}

// changesOnlyMetadata asks all shards, because each counts the instant changes of its own table.
func (x *execution) changesOnlyMetadata(ctx context.Context, d *decision, table string) (bool, error) {
	return x.askShards(ctx, d, table, func(c *Conn, change shadow.Change) (bool, error) {
		return shadow.ChangesOnlyMetadata(ctx, c.Conn, c.queryTexts, change)
	})
}

// askShards reports whether a trial of the statement on an empty copy of its table returns true on
// all shards that have rows of the table. It returns false if the statement cannot be tried.
func (x *execution) askShards(
	ctx context.Context, d *decision, table string, trial func(*Conn, shadow.Change) (bool, error),
) (bool, error) {
	// The trial runs on other connections, which would wait for the session's locks, and have
	// neither its character set nor the variables of SET STATEMENT.
	set, isSet := x.Tree.(*parse.SetStmt)
	hasOwnSettings := isSet && !onlyLimitsTime(set)
	needsCharset := x.NotUTF8 && !isASCII(string(d.SQL))
	if x.HoldsLocks || hasOwnSettings || needsCharset {
		return false, nil
	}
	// The copy would look for the parent of a new key in its own database.
	if alter, err := ddl.ParseAlter(x.withoutSettings(), x.Mode); err == nil && alter.ForeignParent(x.database) != "" {
		return false, nil
	}
	record := &migrationv1.SchemaChange{
		Table: &table, Sql: new(string(d.SQL[x.ddl.Start:])), Plain: new(true),
		SkipForeignKeyChecks: new(!x.checksKeys),
	}
	if !isSet { // the statement may start inside a version comment
		record.Sql = new(string(d.SQL))
	}
	shards := shardNames(d.db)
	if shard := d.onlyShardOf(table); shard != "" {
		shards = []string{shard}
	}
	reported := make([][2]string, len(shards))
	if err := fanout.All(fanout.Shards, shards, func(i int, shard string) error {
		return withConn(ctx, x.client, AsClient, x.Session, x.database, shard, func(c *Conn) error {
			_, rows, err := c.QueryAll(ctx, "SELECT CAST(@@sql_mode AS BINARY), CAST(@@time_zone AS BINARY) LIMIT 1")
			if err == nil {
				reported[i] = [2]string{rows[0][0].String(), rows[0][1].String()}
			}
			return err
		})
	}); err != nil {
		return false, err
	}
	settings, err := ddl.CommonSettings(reported)
	if err != nil {
		return false, err
	}
	record.SqlMode, record.TimeZone = &settings[0], &settings[1]

	var hasFailed atomic.Bool
	err = fanout.All(fanout.Shards, shards, func(_ int, shard string) error {
		c, err := x.client.Connect(ctx, AsSystem, Session{}, x.database, shard)
		if err != nil {
			return err
		}
		defer c.Release(false) // it keeps other settings and a named lock
		ddlnote.Hide(c.Conn)
		if err := c.ExecAll(ctx, move.SessionSQL()...); err != nil {
			return err
		}
		// The catalog, which has the servers' name of the database, may not be loaded.
		names, err := c.queryTexts(ctx, "SELECT DATABASE()")
		if err != nil {
			return err
		}
		change := shadow.Change{SchemaChange: proto.CloneOf(record)}
		change.Database = &names[0][0]
		passes, err := trial(c, change)
		if !passes {
			hasFailed.Store(true)
		}
		return err
	})
	return err == nil && !hasFailed.Load(), err
}

// queryTexts implements blockers.Query.
func (c *Conn) queryTexts(ctx context.Context, sql string) ([][]string, error) {
	_, rows, err := c.QueryAll(ctx, sql)
	texts := make([][]string, len(rows))
	for i, row := range rows {
		for _, v := range row {
			texts[i] = append(texts[i], v.String())
		}
	}
	return texts, err
}

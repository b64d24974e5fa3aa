package movement

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has what workflows do to the tables of global indexes. Package ops/indexes builds them.

const (
	indexLockTTL = 10 * time.Second
	// indexDDLSession limits the wait for a metadata lock, behind which the gateways' claims queue.
	indexDDLSession = "SET SESSION lock_wait_timeout = 2"
)

// ServingPrimaries returns the primaries of the serving shards that have a database.
func (d Deps) ServingPrimaries(ctx context.Context, database string) ([]*shards.Primary, error) {
	db, err := d.Topo.ResolveDatabase(ctx, database)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, s := range db.Shards {
		names = append(names, s.GetName())
	}
	return d.Primaries(ctx, db.Keyspace, names, true)
}

// WithIndexLock runs fn while no other control node changes the index tables in the keyspace of a
// database. A build looks for running workflows while it holds this lock. A running workflow that
// has taken the lock once therefore meets no DDL of a build afterwards.
func (d Deps) WithIndexLock(ctx context.Context, database string, fn func(context.Context) error) error {
	stored, err := d.Topo.Database(ctx, database)
	if err != nil {
		return err
	}
	lock, err := d.Topo.Lock(ctx, "indexes/"+stored.Keyspace, "a change of global indexes", indexLockTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	ctx, done := lock.Context(ctx)
	defer done()
	return fn(ctx)
}

// awaitIndexDDL lets a build finish a change that it has made on only some of the shards that a
// reshard is about to compare.
func (j *Job) awaitIndexDDL(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		return nil
	}
	keyspace, _, _ := strings.Cut(j.ID, ".")
	return j.WithIndexLock(ctx, keyspace, func(context.Context) error { return nil })
}

// onServingPrimaries calls fn with a session in the database on each of its serving primaries. A
// shard that fails does not stop the others.
func (d Deps) onServingPrimaries(ctx context.Context, database string, fn func(*client.Conn) error) error {
	dbName, err := d.Database(ctx, database)
	if err != nil {
		return err
	}
	primaries, err := d.ServingPrimaries(ctx, database)
	if err != nil {
		return err
	}
	visit := func(p *shards.Primary) error {
		conn, err := shards.Dial(ctx, p.Tablet, d.Login)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := conn.InitDB(ctx, dbName); err != nil {
			return err
		}
		return fn(conn)
	}
	return cmp.Or(shards.ForEach(ctx, len(primaries), func(i int) error {
		if err := visit(primaries[i]); err != nil {
			return fmt.Errorf("%s: %w", primaries[i].Path(), err)
		}
		return nil
	})...)
}

// RunIndexSteps runs the steps, in order, on each serving shard.
func (d Deps) RunIndexSteps(ctx context.Context, database string, steps []globalindex.Step) error {
	return d.onServingPrimaries(ctx, database, func(conn *client.Conn) error {
		if _, err := conn.Exec(ctx, indexDDLSession); err != nil {
			return err
		}
		for _, step := range steps {
			if err := RunIndexStep(ctx, conn, step); err != nil {
				return fmt.Errorf("%.80s: %w", step.SQL, err)
			}
		}
		return nil
	})
}

// RunIndexStep runs a step in a session on one shard.
func RunIndexStep(ctx context.Context, conn *client.Conn, step globalindex.Step) error {
	sql, err := step.SQLFor(func(sql string) (string, error) {
		_, rows, err := conn.QueryAll(ctx, sql)
		if len(rows) == 0 {
			return "", err
		}
		return rows[0][0].String(), err
	})
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, sql)
	return step.Check(err)
}

// AnnounceIndexTables tells the gateways that index tables have changed. One that misses it learns
// of the change from the servers, so a failure is ignored.
func (d Deps) AnnounceIndexTables(ctx context.Context, database string, names []string) {
	_ = bus.Announce(ctx, d.Topo, bus.SchemaChange{Database: database, Verb: "ALTER", Object: "TABLE", Names: names})
}

// DropIndexTables drops index tables on all serving shards. If a shard fails, the tables are still
// retired on the others, which is enough for gateways to stop reading them.
func (d Deps) DropIndexTables(ctx context.Context, database string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	defer d.AnnounceIndexTables(ctx, database, names)
	var retire, drop []globalindex.Step
	for _, name := range names {
		steps := globalindex.DropSteps(name)
		last := len(steps) - 1
		retire = append(retire, steps[:last]...)
		drop = append(drop, steps[last])
	}
	if err := d.RunIndexSteps(ctx, database, retire); err != nil {
		return fmt.Errorf("retire global indexes: %w", err)
	}
	if err := d.RunIndexSteps(ctx, database, drop); err != nil {
		return fmt.Errorf("drop global indexes: %w", err)
	}
	return nil
}

// IndexTables returns the sorted names of the index tables that a serving shard has, and for whose
// indexed table match returns true. A nil match selects all. With an error, the result has those of
// the shards that have answered.
func (d Deps) IndexTables(ctx context.Context, database string, match func(table string) bool) ([]string, error) {
	var mu sync.Mutex
	found := map[string]bool{}
	err := d.onServingPrimaries(ctx, database, func(conn *client.Conn) error {
		_, rows, err := conn.QueryAll(ctx, globalindex.ListSQL("table_name, table_comment", ""))
		mu.Lock()
		defer mu.Unlock()
		for _, row := range rows {
			identities := catalog.ParseIndexComment(row[1].String())
			matches := func(id catalog.IndexIdentity) bool { return match(id.Table) }
			if match == nil || slices.ContainsFunc(identities, matches) {
				found[row[0].String()] = true
			}
		}
		return err
	})
	return slices.Sorted(maps.Keys(found)), err
}

// DropIndexesOf drops the index tables that IndexTables returns.
func (d Deps) DropIndexesOf(ctx context.Context, database string, match func(table string) bool) error {
	return d.WithIndexLock(ctx, database, func(ctx context.Context) error {
		names, listErr := d.IndexTables(ctx, database, match)
		return cmp.Or(d.DropIndexTables(ctx, database, names), listErr)
	})
}

// dropTargetIndexes must precede the start of streams into another database, because the rows that
// they write get no entries. A reshard moves the entries with the rows.
func (j *Job) dropTargetIndexes(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	fillsShards := move.AcrossDatabases(m) || move.Imports(m) && !move.IsReverse(m)
	if w.Dry() || !fillsShards {
		return nil
	}
	for _, part := range move.Parts(m) {
		database := move.TargetDatabase(part)
		isFilled := func(table string) bool { return move.FillsTable(m, database, table) }
		if err := j.DropIndexesOf(ctx, database, isFilled); err != nil {
			return err
		}
		w.Progress()
	}
	return nil
}

package changefeed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// agentRequest builds the request for the agents, without a position.
func (d Deps) agentRequest(
	ctx context.Context, db *movement.Database, req *controlv1.WatchChangesRequest, keys vindex.KeyRange,
) (*changev1.ReadChangesRequest, error) {
	out := &changev1.ReadChangesRequest{
		Database: new(db.DBName), AllTables: new(len(req.GetTables()) == 0), KeyRange: new(keys.Name()),
		RefusesCascades: new(!req.GetWithoutCascades()),
	}
	for _, t := range req.GetTables() {
		if slices.ContainsFunc(out.Tables, func(o *changev1.TableFilter) bool { return o.GetName() == t.GetName() }) {
			return nil, fmt.Errorf("%w: table %s is listed twice", topo.ErrInvalid, t.GetName())
		}
		out.Tables = append(out.Tables, &changev1.TableFilter{Name: t.Name, Columns: t.GetColumns()})
	}
	requireKeys := req.GetRequireKeys() || req.GetSnapshot()
	if requireKeys || !keys.IsComplete() {
		addPlacements(db.Doc, db.Home(), nil, out)
		if !db.Spread && !keys.IsComplete() {
			return nil, fmt.Errorf("%w: database %s is not sharded; omit the key range", topo.ErrInvalid, db.Name)
		}
	}
	if req.Cursor == nil && !out.GetAllTables() { // a cursor may cover tables and columns that were since dropped
		return out, d.checkTablesExist(ctx, db, out, requireKeys)
	}
	return out, nil
}

// addPlacements tells the agents where the rows of the requested tables belong. For a request of
// all tables, it adds those that the vschema declares and those in existing.
func addPlacements(doc *vschema.Document, home []byte, existing []string, req *changev1.ReadChangesRequest) {
	if req.GetAllTables() {
		req.Tables = nil
		names := slices.AppendSeq(slices.Clone(existing), maps.Keys(doc.Tables))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			req.Tables = append(req.Tables, &changev1.TableFilter{Name: &name})
		}
	}
	for _, t := range req.Tables {
		t.Placement = movement.PrimaryVindex(doc, t.GetName())
		t.Pinned = doc.KeyspaceID(t.GetName(), home)
	}
}

// prepareSnapshot completes a request that has a snapshot, for the primary of one shard.
func (w *watch) prepareSnapshot(ctx context.Context, p *shards.Primary, req *changev1.ReadChangesRequest) error {
	w.mu.Lock()
	home := w.cursor.home()
	req.SkipsCopies = new(!w.cursor.GetCompact())
	w.mu.Unlock()
	// Undeclared tables need their keyspace ID only if the snapshot is limited to some.
	isLimited := func(progress *changev1.SnapshotProgress) bool { return progress.KeyRange != nil }
	var existing []string
	if req.GetAllTables() && (!w.cursor.keys.IsComplete() || slices.ContainsFunc(req.GetSnapshot(), isLimited)) {
		conn, err := shards.Dial(ctx, p.Tablet, w.Movement.Login)
		if err != nil {
			return err
		}
		defer conn.Close()
		if existing, err = movement.UnmovedTables(ctx, conn, req.GetDatabase(), nil); err != nil {
			return err
		}
	}
	// A table may have been declared since the feed started. The vschema is read last, so that a
	// new sharded table is not taken for an undeclared one.
	doc, err := w.Movement.VSchemaDocument(ctx, w.cursor.GetDatabase())
	if err != nil {
		return err
	}
	addPlacements(doc, home, existing, req)
	return nil
}

// shardingColumns caches the vschema for marking the sharding columns of rows.
type shardingColumns struct {
	doc      *vschema.Document
	loadedAt time.Time
	// statementAt is when the feed last sent a statement.
	statementAt time.Time
}

// vschemaDelay is how long after a statement its change of the vschema is expected.
const vschemaDelay = time.Minute

// markShardingColumns sets Column.sharding. It reads the vschema again, at most once a second, when
// a sharded database has a table that it lacks, or a statement may have changed it. The caller must
// hold w.mu.
func (w *watch) markShardingColumns(ctx context.Context, list []*changev1.Transaction) {
	cache := &w.sharding
	for _, t := range list {
		if len(t.GetStatements()) > 0 {
			cache.statementAt = time.Now()
			cache.loadedAt = time.Time{}
		}
		for _, rows := range t.GetRows() {
			mayBeOld := cache.lacks(rows.GetTable()) || time.Since(cache.statementAt) < vschemaDelay
			if mayBeOld && time.Since(cache.loadedAt) > time.Second {
				limited, cancel := context.WithTimeout(ctx, idleTimeout)
				if doc, err := w.Movement.VSchemaDocument(limited, w.cursor.GetDatabase()); err == nil {
					cache.doc = doc // a feed continues while etcd is down
				}
				cancel()
				cache.loadedAt = time.Now()
			}
			names := movement.PrimaryVindex(cache.doc, rows.GetTable()).GetColumns()
			for _, c := range rows.GetColumns() {
				if slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, c.GetName()) }) {
					c.Sharding = new(true)
				}
			}
		}
	}
}

func (c *shardingColumns) lacks(table string) bool {
	_, declared := c.doc.Tables[table]
	return c.doc.Sharded && !declared
}

// checkTablesExist rejects tables and columns that the database does not have, since they would
// never produce changes.
func (d Deps) checkTablesExist(
	ctx context.Context, db *movement.Database, req *changev1.ReadChangesRequest, requireKeys bool,
) error {
	names, err := servingShards(db, vindex.KeyRange{})
	if err != nil {
		return err
	}
	p, err := shards.FindPrimary(ctx, d.Movement.Topo, db.Keyspace, names[0])
	if err != nil {
		return err
	}
	conn, err := shards.Dial(ctx, p.Tablet, d.Movement.Login)
	if err != nil {
		return fmt.Errorf("connect to the primary of %s: %w", p.Path(), err)
	}
	defer conn.Close()
	for _, t := range req.GetTables() {
		list, err := tabledef.Load(ctx, conn, req.GetDatabase(), []string{t.GetName()})
		if err != nil && !errors.Is(err, tabledef.ErrNoTable) {
			return err
		}
		at := slices.IndexFunc(list, func(o *move.Table) bool { return o.Name == t.GetName() })
		if at < 0 || reserved.IsIndexTable(t.GetName()) {
			return fmt.Errorf("%w: database %s has no table %s", topo.ErrInvalid, db.Name, t.GetName())
		}
		if _, err := list[at].Project(t.GetColumns()); err != nil {
			return fmt.Errorf("%w: %w", topo.ErrInvalid, err)
		}
		if err := cdc.CheckKeys(list[at], t); err != nil && requireKeys {
			return fmt.Errorf("%w: %w", topo.ErrInvalid, err)
		}
	}
	return nil
}

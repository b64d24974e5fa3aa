package changefeed

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// agentRequest builds the request for the agents, without a position.
func (d Deps) agentRequest(
	ctx context.Context, req *controlv1.WatchChangesRequest, keys vindex.KeyRange,
) (*changev1.ReadChangesRequest, error) {
	database, err := d.Movement.Database(ctx, req.GetKeyspace())
	if err != nil {
		return nil, fmt.Errorf("keyspace %s: %w", req.GetKeyspace(), err)
	}
	out := &changev1.ReadChangesRequest{
		Database: &database, AllTables: proto.Bool(len(req.GetTables()) == 0), KeyRange: proto.String(keys.Name()),
	}
	for _, t := range req.GetTables() {
		if slices.ContainsFunc(out.Tables, func(o *changev1.TableFilter) bool { return o.GetName() == t.GetName() }) {
			return nil, fmt.Errorf("%w: table %s is listed twice", topo.ErrInvalid, t.GetName())
		}
		out.Tables = append(out.Tables, &changev1.TableFilter{Name: t.Name, Columns: t.GetColumns()})
	}
	requireKeys := req.GetRequireKeys() || req.GetSnapshot()
	if requireKeys || !keys.IsComplete() {
		sharded, err := d.addPlacements(ctx, req.GetKeyspace(), out)
		if err != nil {
			return nil, err
		}
		if !sharded && !keys.IsComplete() {
			return nil, fmt.Errorf("%w: keyspace %s is not sharded; omit the key range", topo.ErrInvalid,
				req.GetKeyspace())
		}
	}
	if req.Cursor == nil && !out.GetAllTables() { // a cursor may cover tables and columns that were since dropped
		return out, d.checkTablesExist(ctx, req.GetKeyspace(), out, requireKeys)
	}
	return out, nil
}

// addPlacements tells the agents where the rows of the requested tables belong.
func (d Deps) addPlacements(
	ctx context.Context, keyspace string, req *changev1.ReadChangesRequest,
) (sharded bool, _ error) {
	doc, err := d.Movement.VSchemaDocument(ctx, keyspace)
	if err != nil {
		return false, err
	}
	if req.GetAllTables() {
		req.Tables = nil
		for name := range doc.Tables {
			req.Tables = append(req.Tables, &changev1.TableFilter{Name: &name})
		}
	}
	for _, t := range req.Tables {
		t.Placement = movement.PrimaryVindex(doc, t.GetName())
		if id := doc.Tables[t.GetName()].Pinned; id != "" {
			t.Pinned, _ = hex.DecodeString(id) // validated with the vschema
		}
	}
	return doc.Sharded, nil
}

// shardingColumns caches the vschema for marking the sharding columns of rows.
type shardingColumns struct {
	doc      *vschema.Document
	loadedAt time.Time
}

// markShardingColumns sets Column.sharding. It reads the vschema again, at most once a second, when
// a sharded keyspace has a table that it lacks. The caller must hold w.mu.
func (w *watch) markShardingColumns(ctx context.Context, list []*changev1.Transaction) {
	cache := &w.sharding
	for _, t := range list {
		for _, rows := range t.GetRows() {
			if cache.lacks(rows.GetTable()) && time.Since(cache.loadedAt) > time.Second {
				limited, cancel := context.WithTimeout(ctx, idleTimeout)
				if doc, err := w.Movement.VSchemaDocument(limited, w.cursor.GetKeyspace()); err == nil {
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

// checkTablesExist rejects tables and columns that the keyspace does not have, since they would
// never produce changes.
func (d Deps) checkTablesExist(
	ctx context.Context, keyspace string, req *changev1.ReadChangesRequest, requireKeys bool,
) error {
	names, err := d.servingShards(ctx, keyspace, vindex.KeyRange{})
	if err != nil {
		return err
	}
	p, err := movement.FindPrimary(ctx, d.Movement.Topo, keyspace, names[0])
	if err != nil {
		return err
	}
	conn, err := movement.Dial(ctx, p.Tablet, d.Movement.Login)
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
		if at < 0 || catalog.IsIndexTable(t.GetName()) {
			return fmt.Errorf("%w: keyspace %s has no table %s", topo.ErrInvalid, keyspace, t.GetName())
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

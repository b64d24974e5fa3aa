package changefeed

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/migrate"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
)

// agentRequest builds the request for the agents, without a position.
func (d Deps) agentRequest(
	ctx context.Context, req *controlv1.WatchChangesRequest, keys vindex.KeyRange,
) (*changev1.ReadChangesRequest, error) {
	database, err := d.Migrate.Database(ctx, req.GetKeyspace())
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
	if req.Cursor == nil && !out.GetAllTables() { // a cursor may cover tables and columns that were since dropped
		if err := d.checkTablesExist(ctx, req.GetKeyspace(), out); err != nil {
			return nil, err
		}
	}
	if keys.IsComplete() {
		return out, nil
	}
	doc, err := d.Migrate.VSchemaDocument(ctx, req.GetKeyspace())
	if err != nil {
		return nil, err
	}
	if !doc.Sharded {
		return nil, fmt.Errorf("%w: keyspace %s is not sharded; omit the key range", topo.ErrInvalid, req.GetKeyspace())
	}
	if out.GetAllTables() {
		for name := range doc.Tables {
			out.Tables = append(out.Tables, &changev1.TableFilter{Name: &name})
		}
	}
	for _, t := range out.Tables {
		t.Placement = migrate.PrimaryVindex(doc, t.GetName())
	}
	return out, nil
}

// checkTablesExist rejects tables and columns that the keyspace does not have, since they would
// never produce changes.
func (d Deps) checkTablesExist(ctx context.Context, keyspace string, req *changev1.ReadChangesRequest) error {
	names, err := d.servingShards(ctx, keyspace, vindex.KeyRange{})
	if err != nil {
		return err
	}
	p, err := migrate.FindPrimary(ctx, d.Migrate.Topo, keyspace, names[0])
	if err != nil {
		return err
	}
	conn, err := migrate.Dial(ctx, p.Tablet, d.Migrate.Login)
	if err != nil {
		return fmt.Errorf("connect to the primary of %s: %w", p.Path(), err)
	}
	defer conn.Close()
	for _, t := range req.GetTables() {
		list, err := diff.Tables(ctx, conn, req.GetDatabase(), []string{t.GetName()})
		if err != nil && !errors.Is(err, diff.ErrNoTable) {
			return err
		}
		at := slices.IndexFunc(list, func(o *move.Table) bool { return o.Name == t.GetName() })
		if at < 0 {
			return fmt.Errorf("%w: keyspace %s has no table %s", topo.ErrInvalid, keyspace, t.GetName())
		}
		if _, err := list[at].Project(t.GetColumns()); err != nil {
			return fmt.Errorf("%w: %w", topo.ErrInvalid, err)
		}
	}
	return nil
}

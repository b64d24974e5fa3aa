package changes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
)

// request is what agents are asked for, without a position.
func (d Deps) request(ctx context.Context, req *controlv1.WatchChangesRequest, keys vindex.KeyRange) (*changev1.ReadChangesRequest, error) {
	database, err := d.Rows.Database(ctx, req.GetKeyspace())
	if err != nil {
		return nil, fmt.Errorf("keyspace %s: %w", req.GetKeyspace(), err)
	}
	out := &changev1.ReadChangesRequest{Database: &database, AllTables: proto.Bool(len(req.GetTables()) == 0), KeyRange: proto.String(keys.Name())}
	for _, t := range req.GetTables() {
		if slices.ContainsFunc(out.Tables, func(o *changev1.TableFilter) bool { return o.GetName() == t.GetName() }) {
			return nil, fmt.Errorf("%w: table %s is named twice", topo.ErrInvalid, t.GetName())
		}
		out.Tables = append(out.Tables, &changev1.TableFilter{Name: t.Name, Columns: t.GetColumns()})
	}
	if req.Cursor == nil && !out.GetAllTables() { // behind a cursor there may be tables and columns that are no more
		if err := d.exist(ctx, req.GetKeyspace(), out); err != nil {
			return nil, err
		}
	}
	if keys.Whole() {
		return out, nil
	}
	doc, err := d.Rows.Document(ctx, req.GetKeyspace())
	if err != nil {
		return nil, err
	}
	if !doc.Sharded {
		return nil, fmt.Errorf("%w: the rows of %s have no keyspace ids, since it is not sharded: leave the key range out", topo.ErrInvalid, req.GetKeyspace())
	}
	if out.GetAllTables() {
		for name := range doc.Tables {
			out.Tables = append(out.Tables, &changev1.TableFilter{Name: &name})
		}
	}
	for _, t := range out.Tables {
		t.Placement = moves.PlacedBy(doc, t.GetName())
	}
	return out, nil
}

// exist refuses tables and columns that a keyspace does not have: nothing would ever come of them.
func (d Deps) exist(ctx context.Context, keyspace string, want *changev1.ReadChangesRequest) error {
	names, err := d.serving(ctx, keyspace, vindex.KeyRange{})
	if err != nil {
		return err
	}
	p, err := servers.Find(ctx, d.Rows.Topo, keyspace, names[0])
	if err != nil {
		return err
	}
	conn, err := servers.Dial(ctx, p.Tablet, d.Rows.Login)
	if err != nil {
		return fmt.Errorf("the server of %s: %w", p.Path(), err)
	}
	defer conn.Close()
	for _, t := range want.GetTables() {
		list, err := diff.Tables(ctx, conn, want.GetDatabase(), []string{t.GetName()})
		if err != nil && !errors.Is(err, diff.ErrNoTable) {
			return err
		}
		at := slices.IndexFunc(list, func(o *move.Table) bool { return o.Name == t.GetName() })
		if at < 0 {
			return fmt.Errorf("%w: keyspace %s has no table %s", topo.ErrInvalid, keyspace, t.GetName())
		}
		if _, err := list[at].Pick(t.GetColumns()); err != nil {
			return fmt.Errorf("%w: %w", topo.ErrInvalid, err)
		}
	}
	return nil
}

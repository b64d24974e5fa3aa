package undolog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// pairBytes estimates the memory of a pair without its images.
const pairBytes = 100

// ReadPart implements the API.
func (s *Service) ReadPart(
	ctx context.Context, request *connect.Request[undov1.ReadPartRequest],
	out *connect.ServerStream[undov1.ReadPartResponse],
) error {
	conn, release, err := s.connect(ctx, true)
	if err != nil {
		return err
	}
	defer release()
	req := request.Msg
	kind := gtid.MySQL
	if conn.IsMariaDB() {
		kind = gtid.MariaDB
	}
	from, err := gtid.Parse(kind, req.GetPosition())
	if err != nil {
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	end, err := dump.End(ctx, conn)
	if err != nil {
		return err
	}

	r := &partReader{Service: s, ctx: ctx, req: req, views: map[*event.Table]view{}}
	// A completed move has dropped the tables here. The binlog alone does not tell a UUID from a
	// binary string, for example, or which foreign keys cascade.
	r.successors = map[string]*client.Conn{}
	for database, shard := range req.GetDefinedOn() {
		successor, err := s.cfg.DialPrimary(ctx, shard, req.GetStreamPasswords()[shard])
		if err != nil {
			return fmt.Errorf("read the definitions of database %s on %s: %w", database, shard, err)
		}
		defer successor.Close()
		r.successors[database] = successor
	}
	cfg := tailer.Config[[]*undov1.Images]{From: from, Decode: r.decode, Wanted: r.isWanted}
	var id tailer.ID
	sent := false
	visit := func(txn *tailer.Txn[[]*undov1.Images]) error {
		if !r.isWanted(txn.ID) {
			return nil
		}
		sent = true
		if err := out.Send(&undov1.ReadPartResponse{Images: txn.Rows}); err != nil || txn.More {
			return err
		}
		id = txn.ID
		r.end = txn.End()
		return errEnough
	}
	restart := func() error {
		if !sent {
			return nil
		}
		return out.Send(&undov1.ReadPartResponse{Restart: new(true)})
	}
	if err := scan(ctx, s, cfg, end, visit, restart); err != nil {
		return err
	}
	if id == (tailer.ID{}) {
		return connect.NewError(connect.CodeNotFound, errors.New("the binlog lacks transaction "+req.GetGtid()))
	}
	elsewhere := cascades.Elsewhere{
		Successors: slices.Collect(maps.Values(r.successors)),
		FormerKeys: func(matter func([]cascades.Key) bool) ([]cascades.Key, error) {
			return r.formerKeys(conn, from, matter)
		},
	}
	// The tailer's goroutine, which has written r.triggers, has ended.
	unrecorded, err := s.cfg.Cascades.Read(ctx, id, r.triggers, elsewhere, func(images *undov1.Images) error {
		return out.Send(&undov1.ReadPartResponse{Images: []*undov1.Images{images}})
	})
	if err != nil {
		return fmt.Errorf("read the rows that foreign keys changed: %w", err)
	}
	return out.Send(&undov1.ReadPartResponse{Unrecorded: append(unrecorded, r.suspects...)})
}

// partReader decodes the rows of one transaction.
type partReader struct {
	*Service
	ctx      context.Context
	req      *undov1.ReadPartRequest
	views    map[*event.Table]view
	triggers cascades.Triggers
	// end is the position after the transaction, once that has been found.
	end event.Coordinates
	// suspects has the tables that may have had a cascading key of which no definition remains.
	suspects []string
	// successors has a session for each entry of ReadPartRequest.defined_on.
	successors map[string]*client.Conn
}

// view is the result of cdc.LoggedColumns.
type view struct {
	columns   []*changev1.Column
	positions []int
}

func (r *partReader) isWanted(id tailer.ID) bool { return id.String() == r.req.GetGtid() }

// describe returns the present definition of a table, or nil if it does not exist.
func (r *partReader) describe(t *event.Table) (*move.Table, error) {
	successor := r.successors[t.Database]
	if successor == nil {
		return r.cfg.Describe(r.ctx, t.Database, t.Name)
	}
	current, err := tabledef.LoadOne(r.ctx, successor, t.Database, t.Name)
	if errors.Is(err, tabledef.ErrNoTable) {
		return nil, nil
	}
	return current, err
}

func (r *partReader) viewOf(t *event.Table) (view, error) {
	if v, known := r.views[t]; known {
		return v, nil
	}
	current, err := r.describe(t)
	if err != nil {
		return view{}, err
	}
	var v view
	if v.columns, v.positions, err = cdc.LoggedColumns(t, current); err != nil {
		return view{}, err
	}
	r.views[t] = v
	return v, nil
}

func (r *partReader) decode(all []*undov1.Images, rows *event.Rows) (_ []*undov1.Images, size int, _ error) {
	t := rows.Table
	if !isUserTable(t, r.req.GetDatabases()) {
		return all, 0, nil
	}
	r.triggers.Add(rows)
	v, err := r.viewOf(t)
	if err != nil {
		return all, 0, err
	}
	images := &undov1.Images{Database: &t.Database, Table: &t.Name, Columns: v.columns}
	for rows.Next() {
		before, beforeErr := rowimage.FromEvent(rows.Before(), v.columns, v.positions)
		after, afterErr := rowimage.FromEvent(rows.After(), v.columns, v.positions)
		if err := errors.Join(beforeErr, afterErr); err != nil {
			return all, 0, fmt.Errorf("read a row of %s.%s: %w", t.Database, t.Name, err)
		}
		images.Rows = append(images.Rows, &undov1.ImagePair{Before: before, After: after})
		size += pairBytes + len(before) + len(after)
	}
	return append(all, images), size, rows.Err()
}

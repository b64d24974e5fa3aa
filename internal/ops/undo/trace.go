package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// trace sets the field displacement of the tables.
func (c *cluster) trace(ctx context.Context, parts undo.Parts, tables []*table) error {
	requests := map[string]*undov1.TraceTablesRequest{}
	byShard := map[string][]*table{}
	for _, t := range tables {
		witnesses, err := c.witnessesOf(ctx, t, parts.Committed())
		if err != nil {
			return err
		}
		for _, shard := range witnesses {
			byShard[shard] = append(byShard[shard], t)
			requests[shard] = &undov1.TraceTablesRequest{Since: timestamppb.New(parts.Committed())}
			if part := parts[shard]; part != nil {
				requests[shard] = &undov1.TraceTablesRequest{Gtid: part.Gtid, Position: part.Position}
			}
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(byShard)) {
		if err := c.traceOn(ctx, shard, requests[shard], byShard[shard]); err != nil {
			return err
		}
	}
	return nil
}

// witnessesOf returns shards whose binlogs together have all DDL on a table since a time. All
// shards of a database run its DDL, so one is enough unless the database may have left it.
func (c *cluster) witnessesOf(ctx context.Context, t *table, since time.Time) ([]string, error) {
	db := c.databases[t.database]
	earliest := since.Add(-maxClockSkew)
	hasAlwaysServed := slices.ContainsFunc(db.Shards, func(s *topov1.Shard) bool {
		return db.Keyspace+"/"+s.GetName() == t.shard && s.GetServedUntil().AsTime().Before(earliest)
	})
	mayHaveLeft := !db.IsPermanent() && db.Record.GetMovedAt().AsTime().After(earliest)
	if hasAlwaysServed && !mayHaveLeft {
		return []string{t.shard}, nil
	}
	witnesses, err := c.shardsOf(ctx, t.database, since)
	if err != nil {
		return nil, err
	}
	// In this order, a shard that is deleted between the readings counts in both.
	keyspace, _, err := c.Movement.Topo.Keyspace(ctx, db.Keyspace)
	if err != nil {
		return nil, err
	}
	if keyspace.GetDeletedShardsServedUntil().AsTime().After(earliest) {
		return nil, refusef("table %s may have been renamed on a shard that has been deleted with its binlog; "+
			"add --by-name to write to what has the names now", t)
	}
	return witnesses, nil
}

// traceOn is trace for one shard. req says where the search starts.
func (c *cluster) traceOn(ctx context.Context, shard string, req *undov1.TraceTablesRequest, tables []*table) error {
	for _, t := range tables {
		traced := &undov1.TracedTable{Database: &c.databases[t.database].DBName, Table: &t.name}
		for _, column := range t.Columns {
			traced.Columns = append(traced.Columns, column.GetName())
		}
		req.Tables = append(req.Tables, traced)
	}
	agent, _, err := c.agentOf(ctx, shard)
	if err != nil {
		return err
	}
	res, err := agent.TraceTables(ctx, connect.NewRequest(req))
	if err == nil && len(res.Msg.GetChanges()) != len(req.Tables) {
		err = fmt.Errorf("the agent has not described all %d tables", len(req.Tables))
	}
	if err != nil {
		return fmt.Errorf("search %s for renamed tables, which --by-name would skip: %w", shard, err)
	}
	for i, t := range tables {
		t.displacement = cmp.Or(t.displacement, res.Msg.GetChanges()[i])
	}
	return nil
}

// guardNames traces the tables, and returns a function that refuses the undo if their names have
// changed since. The undo must call that while it holds their metadata locks. It usually reads only
// the new part of the binlog, because clients may be waiting for the rows.
func (s *Service) guardNames(
	ctx context.Context, c *cluster, parts undo.Parts, tables []*table,
) (recheck func(context.Context) error, err error) {
	byShard := map[string][]*table{}
	for _, t := range tables {
		home := c.definedOn(t.shard, parts[t.shard])[c.databases[t.database].DBName]
		shard := cmp.Or(home, t.shard)
		byShard[shard] = append(byShard[shard], t)
	}
	positions := map[string]string{}
	for shard := range byShard {
		if positions[shard], err = c.positionOf(ctx, shard); err != nil {
			return nil, fmt.Errorf("read the position of %s: %w", shard, err)
		}
	}
	recheck = func(ctx context.Context) error {
		now := s.newCluster()
		for shard, position := range positions {
			if err := now.load(ctx, shard); err != nil {
				return err
			}
			req := &undov1.TraceTablesRequest{Position: &position}
			if err := c.traceOn(ctx, shard, req, byShard[shard]); err != nil {
				return err
			}
		}
		for _, t := range tables {
			if t.displacement != "" {
				return refusef("table %s has changed during the undo, because %s; try again", t, t.displacement)
			}
			if hasMoved(c.databases[t.database], now.databases[t.database]) {
				return refusef("database %s has moved to other shards during the undo; try again", t.database)
			}
		}
		return nil
	}
	return recheck, c.trace(ctx, parts, tables)
}

// hasMoved reports whether a cutover lies between two readings of a database. now may be nil.
func hasMoved(before, now *topo.ResolvedDatabase) bool {
	isSame := func(a, b *topov1.Shard) bool {
		return a.GetName() == b.GetName() && a.GetServedUntil().AsTime().Equal(b.GetServedUntil().AsTime())
	}
	return now == nil || !slices.EqualFunc(before.Shards, now.Shards, isSame) ||
		!before.Record.GetMovedAt().AsTime().Equal(now.Record.GetMovedAt().AsTime())
}

// positionOf returns the GTID position of the primary of a "keyspace/shard".
func (c *cluster) positionOf(ctx context.Context, shard string) (string, error) {
	keyspace, name, _ := strings.Cut(shard, "/")
	p, err := shards.FindPrimary(ctx, c.Movement.Topo, keyspace, name)
	if err != nil {
		return "", err
	}
	conn, err := shards.Dial(ctx, p.Tablet, c.Movement.Login)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	position, err := tailer.Position(ctx, conn)
	return position.String(), err
}

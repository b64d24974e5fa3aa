package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
)

// trace sets the field displacement of the tables. All shards of a table run its DDL, so it asks
// one on which the transaction ran, and the present home if the database has left that.
func (c *cluster) trace(ctx context.Context, parts undo.Parts, tables []*table) error {
	byShard := map[string][]*table{}
	for _, t := range tables {
		byShard[t.shard] = append(byShard[t.shard], t)
		if home := c.definedOn(t.shard, parts[t.shard])[c.databases[t.database].DBName]; home != "" {
			byShard[home] = append(byShard[home], t)
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(byShard)) {
		req := &undov1.TraceTablesRequest{Since: timestamppb.New(parts.Committed())}
		if part := parts[shard]; part != nil {
			req = &undov1.TraceTablesRequest{Gtid: part.Gtid, Position: part.Position}
		}
		for _, t := range byShard[shard] {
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
		for i, t := range byShard[shard] {
			t.displacement = cmp.Or(t.displacement, res.Msg.GetChanges()[i])
		}
	}
	return nil
}

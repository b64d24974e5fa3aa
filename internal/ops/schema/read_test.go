package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
)

// limitedAgent has the given tables, and describes at most 5,000 in a response, as an agent does.
type limitedAgent struct {
	tabletv1connect.TabletServiceClient
	tables []string
}

func (a limitedAgent) Agent(*topov1.Tablet) tabletv1connect.TabletServiceClient { return a }

func (a limitedAgent) GetSchema(
	_ context.Context, req *connect.Request[tabletv1.GetSchemaRequest],
) (*connect.Response[tabletv1.GetSchemaResponse], error) {
	names := req.Msg.GetTables()
	if len(names) == 0 {
		names = a.tables
	}
	if len(names) > 5000 && !req.Msg.GetSizesOnly() {
		return nil, connect.NewError(connect.CodeResourceExhausted, errors.New("too many tables"))
	}
	resp := &tabletv1.GetSchemaResponse{}
	for _, name := range names {
		table := &tabletv1.TableSchema{Name: &name}
		if !req.Msg.GetSizesOnly() {
			table.CreateStatement = new("CREATE TABLE " + name)
		}
		resp.Tables = append(resp.Tables, table)
	}
	return connect.NewResponse(resp), nil
}

func TestDescribeFiftyThousandTables(t *testing.T) {
	var agent limitedAgent
	for i := range 50_001 {
		agent.tables = append(agent.tables, fmt.Sprint("t", i))
	}
	got, err := Client{Agents: agent}.Describe(t.Context(), shards.Primary{}, "shop", nil)
	isDescribed := func(table *tabletv1.TableSchema, name string) bool {
		return table.GetCreateStatement() == "CREATE TABLE "+name
	}
	if err != nil || !slices.EqualFunc(got, agent.tables, isDescribed) {
		t.Errorf("got %d tables, want the definitions of %d: %v", len(got), len(agent.tables), err)
	}
}

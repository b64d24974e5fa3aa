package control

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/control/sizes"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// tableSizesTimeout limits the wait for the sizes of one database's tables.
const tableSizesTimeout = 15 * time.Second

// databaseService implements DatabaseService. MoveDatabase is in database_move.go.
type databaseService struct {
	*Server
	gateways *insight.Cluster
}

// resolve reads a database that clients can use, with its shards.
func (s databaseService) resolve(ctx context.Context, name string) (*topo.ResolvedDatabase, error) {
	d, err := s.database(ctx, name)
	if err != nil {
		return nil, err
	}
	shards, err := s.Topo.Shards(ctx, d.Keyspace)
	return d.Resolve(shards), err
}

// summary describes a database without its size and load.
func (s databaseService) summary(ctx context.Context, d *topo.ResolvedDatabase) *controlv1.DatabaseSummary {
	out := &controlv1.DatabaseSummary{
		Name: &d.Name, Keyspace: &d.Keyspace, Home: new(hex.EncodeToString(d.Home())), Spread: &d.Spread,
		State:    new(strings.ToLower(strings.TrimPrefix(d.Record.GetState().String(), "DATABASE_STATE_"))),
		Sharding: new("manual"), CreatedAt: d.Record.GetCreatedAt(),
	}
	if home := d.HomeShard(); home != nil {
		out.HomeShard = home.Name
	}
	if d.Record.GetSharding() == topov1.Sharding_SHARDING_AUTO {
		out.Sharding = new("auto")
	}
	if databases.IsMoving(ctx, s.Topo, d.Record) {
		out.Move = new(d.Record.GetMove().GetWorkflow())
	}
	return out
}

// addLoads sets the load of the databases, unless no gateway answers.
func (s databaseService) addLoads(
	ctx context.Context, list ...*controlv1.DatabaseSummary,
) (*controlv1.GatewayCoverage, error) {
	loads, coverage, err := s.gateways.DatabaseLoads(ctx)
	if err != nil || len(coverage.GetAnswered()) == 0 {
		return coverage, err
	}
	for _, d := range list {
		load := loads[d.GetName()]
		d.QueriesPerSecond = new(load.GetQueriesPerSecond())
		d.QuerySecondsPerSecond = new(load.GetQuerySecondsPerSecond())
	}
	return coverage, nil
}

// ListDatabases implements the API.
func (s databaseService) ListDatabases(
	ctx context.Context, req *connect.Request[controlv1.ListDatabasesRequest],
) (*connect.Response[controlv1.ListDatabasesResponse], error) {
	reading, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	keyspaces, err := s.Topo.Keyspaces(reading)
	if only := req.Msg.GetKeyspace(); only != "" && err == nil {
		keyspaces = []string{only}
		_, err = s.keyspace(reading, only)
	}
	if err != nil {
		return nil, err
	}
	resp := new(controlv1.ListDatabasesResponse)
	for _, keyspace := range keyspaces {
		all, err := s.Topo.Databases(reading, keyspace)
		if errors.Is(err, topo.ErrNotFound) {
			continue // deleted concurrently
		}
		if err != nil {
			return nil, err
		}
		shards, err := s.Topo.Shards(reading, keyspace)
		if err != nil {
			return nil, err
		}
		for _, d := range all {
			resp.Databases = append(resp.Databases, s.summary(reading, d.Resolve(shards)))
		}
	}
	s.addSizes(ctx, resp.GetDatabases())
	slices.SortFunc(resp.Databases, func(a, b *controlv1.DatabaseSummary) int {
		return cmp.Compare(a.GetName(), b.GetName())
	})
	resp.Gateways, err = s.addLoads(ctx, resp.GetDatabases()...)
	return respond(resp, err)
}

// addSizes sets the sizes that the cache knows.
func (s databaseService) addSizes(ctx context.Context, list []*controlv1.DatabaseSummary) {
	views := s.Fleet.Keyspaces()
	byKeyspace := map[string]map[string]sizes.Total{}
	for _, d := range list {
		keyspace := d.GetKeyspace()
		if byKeyspace[keyspace] == nil {
			byKeyspace[keyspace] = s.sizes.Databases(ctx, s.Agents.Agent, views, keyspace)
		}
		if total, isKnown := byKeyspace[keyspace][d.GetName()]; isKnown {
			d.Tables = new(uint32(total.Tables))
			d.Bytes = &total.Bytes
		}
	}
}

// GetDatabase implements the API.
func (s databaseService) GetDatabase(
	ctx context.Context, req *connect.Request[controlv1.GetDatabaseRequest],
) (*connect.Response[controlv1.GetDatabaseResponse], error) {
	reading, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	d, err := s.resolve(reading, req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	doc, err := vschema.Parse(d.VSchema)
	if err != nil {
		return nil, errcode.Wrap(errcode.InvalidVSchema, err, d.Name)
	}
	resp := &controlv1.GetDatabaseResponse{Database: s.summary(reading, d)}
	others, err := s.Topo.Databases(reading, d.Keyspace)
	if err != nil {
		return nil, err
	}
	for _, other := range others {
		if other.Name != d.Name && bytes.Equal(other.Home(), d.Home()) {
			resp.Beside = append(resp.Beside, other.Name)
		}
	}
	s.addTables(ctx, resp, d, doc)
	resp.Gateways, err = s.addLoads(ctx, resp.GetDatabase())
	return respond(resp, err)
}

// addTables lists the tables of the home shard, with their placements and sizes.
func (s databaseService) addTables(
	ctx context.Context, resp *controlv1.GetDatabaseResponse, d *topo.ResolvedDatabase, doc *vschema.Document,
) {
	byShard, warnings := s.tableSizes(ctx, d)
	resp.Warnings = warnings
	atHome, isKnown := byShard[d.HomeShard().GetName()]
	if !isKnown {
		return
	}
	var total uint64
	for name := range atHome {
		t := describeTable(d, doc, name)
		resp.Tables = append(resp.Tables, t)
		var size, rows uint64
		isComplete := true
		for _, shard := range d.Shards {
			tables, isKnown := byShard[shard.GetName()]
			total += tables[name].GetDataBytes()
			if holdsRows(d, doc, name, shard.GetName()) {
				isComplete = isComplete && isKnown
				size += tables[name].GetDataBytes()
				rows += tables[name].GetRowsEstimate()
			}
		}
		// A sum that lacks a shard would look like a smaller table.
		if isComplete {
			t.Bytes = &size
			t.Rows = &rows
		}
	}
	slices.SortFunc(resp.Tables, func(a, b *controlv1.DatabaseTable) int {
		return cmp.Compare(a.GetName(),
			b.GetName())
	})
	resp.Database.Tables = new(uint32(len(atHome)))
	if len(warnings) == 0 {
		resp.Database.Bytes = &total
	}
}

// describeTable returns a table without its size.
func describeTable(d *topo.ResolvedDatabase, doc *vschema.Document, name string) *controlv1.DatabaseTable {
	t := &controlv1.DatabaseTable{Name: &name, Placement: new("unsharded")}
	switch placement := doc.Placement(name); {
	case !d.Spread, databases.FollowsHome(doc, name):
	case placement == vschema.Sharded:
		t.Placement = new("sharded")
		t.Columns = movement.PrimaryVindex(doc, name).GetColumns()
	case placement == vschema.Reference:
		t.Placement = new("reference")
	default:
		t.Placement = new("pinned")
	}
	return t
}

// holdsRows reports whether a shard's part of a table counts toward its size. Of a reference table,
// the home's copy does.
func holdsRows(d *topo.ResolvedDatabase, doc *vschema.Document, table, shard string) bool {
	switch placement := doc.Placement(table); {
	case !d.Spread, placement == vschema.Sharded:
		return true
	case placement == vschema.Reference:
		return d.IsHome(shard)
	}
	keys, err := vindex.ParseShardName(shard)
	return err == nil && keys.Contains(doc.KeyspaceID(table, d.Home()))
}

// tableSizes returns a database's base tables by shard and name, and a warning for each shard that
// has not answered.
func (s databaseService) tableSizes(
	ctx context.Context, d *topo.ResolvedDatabase,
) (byShard map[string]map[string]*tabletv1.TableSchema, warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, tableSizesTimeout)
	defer cancel()
	find := shards.NewPrimaryFinder(s.Topo, len(d.Shards))
	results := make([][]*tabletv1.TableSchema, len(d.Shards))
	errs := make([]error, len(d.Shards))
	fanout.Do(maxParallelShards, d.Shards, func(i int, shard *topov1.Shard) {
		p, err := find(ctx, d.Keyspace, shard.GetName())
		if err != nil {
			errs[i] = err
			return
		}
		resp, err := s.Agents.Agent(p.Tablet).GetSchema(ctx,
			connect.NewRequest(&tabletv1.GetSchemaRequest{Database: &d.DBName, SizesOnly: new(true)}))
		errs[i] = err
		if err == nil {
			results[i] = resp.Msg.GetTables()
		}
	})
	byShard = map[string]map[string]*tabletv1.TableSchema{}
	for i, shard := range d.Shards {
		if errs[i] != nil {
			warnings = append(warnings, fmt.Sprintf("the tables on shard %s are unknown: %v", shard.GetName(), errs[i]))
			continue
		}
		tables := map[string]*tabletv1.TableSchema{}
		for _, t := range results[i] {
			isView := t.DataBytes == nil
			if !isView && !reserved.IsIndexTable(t.GetName()) {
				tables[t.GetName()] = t
			}
		}
		byShard[shard.GetName()] = tables
	}
	return byShard, warnings
}

func (s databaseService) client() databases.Client {
	return databases.Client{Topo: s.Topo, Fence: s.schemas().Fence().Require}
}

// CreateDatabase implements the API.
func (s databaseService) CreateDatabase(
	ctx context.Context, req *connect.Request[controlv1.CreateDatabaseRequest],
) (*connect.Response[controlv1.CreateDatabaseResponse], error) {
	m := req.Msg
	def := databases.Definition{Name: m.GetName(), Keyspace: m.GetKeyspace(), Sharding: topov1.Sharding_SHARDING_MANUAL}
	if m.GetAutoSharding() {
		def.Sharding = topov1.Sharding_SHARDING_AUTO
	}
	if m.GetCharacterSet() != "" {
		def.Options = append(def.Options, &topov1.DatabaseOption{Name: new("CHARSET"), Value: m.CharacterSet})
	}
	if m.GetCollation() != "" {
		def.Options = append(def.Options, &topov1.DatabaseOption{Name: new("COLLATE"), Value: m.Collation})
	}
	result, err := s.client().Create(ctx, def)
	exists := errcode.Has(err, errcode.DatabaseExists)
	mayExist := m.GetIfNotExists() || isRetry(ctx)
	if err != nil && (!exists || !mayExist) {
		return nil, err
	}
	d, err := s.resolve(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CreateDatabaseResponse{
		Database: s.summary(ctx, d), Existed: &exists, Warnings: messages(result.Warnings),
	}), nil
}

// AdoptDatabase implements the API.
func (s databaseService) AdoptDatabase(
	ctx context.Context, req *connect.Request[controlv1.AdoptDatabaseRequest],
) (*connect.Response[controlv1.AdoptDatabaseResponse], error) {
	m := req.Msg
	result, err := s.client().Adopt(ctx, m.GetName(), m.GetKeyspace(), m.GetShard())
	isDone := errcode.Has(err, errcode.DatabaseExists) && isRetry(ctx)
	if err != nil && !isDone {
		return nil, err
	}
	d, err := s.resolve(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.AdoptDatabaseResponse{
		Database: s.summary(ctx, d), Warnings: messages(result.Warnings),
	}), nil
}

// DropDatabase implements the API.
func (s databaseService) DropDatabase(
	ctx context.Context, req *connect.Request[controlv1.DropDatabaseRequest],
) (*connect.Response[controlv1.DropDatabaseResponse], error) {
	if err := topo.ValidateDatabaseName(req.Msg.GetName()); err != nil {
		return nil, err
	}
	result, err := s.client().Drop(ctx, req.Msg.GetName(), databases.DropOptions{User: "database drop"})
	if errcode.Has(err, errcode.DatabaseMissing) && req.Msg.GetIfExists() {
		return connect.NewResponse(new(controlv1.DropDatabaseResponse)), nil
	}
	return respond(&controlv1.DropDatabaseResponse{Tables: &result.Tables, Warnings: messages(result.Warnings)}, err)
}

// Package advisor gathers what the schema tools need from a running keyspace: definitions, sizes
// and observed queries. It suggests a vschema with package sql/suggest, and compares shards with
// one another and with a schema file with package sql/schemadiff. It changes nothing.
package advisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/suggest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Sources of observed queries.
const fromGateways, fromServers, fromFile, fromNone = "gateways", "servers", "file", "none"

// sampledRows is the number of rows per table and shard in which different values are counted.
const sampledRows = 10_000

// Advisor answers the requests of the schema tools. The keyspace of a request must exist.
type Advisor struct {
	schema.Client
	// Definitions returns the client that reads CREATE statements from a tablet's agent.
	Definitions func(*topov1.Tablet) tabletv1connect.DefinitionServiceClient
	// Gateways supplies the statement digests of all gateways.
	Gateways *insight.Cluster
}

// SuggestVSchema proposes a placement for each table, from its keys, its size and the queries.
func (a Advisor) SuggestVSchema(
	ctx context.Context, m *controlv1.SuggestVSchemaRequest,
) (*controlv1.SuggestVSchemaResponse, error) {
	name := m.GetKeyspace()
	primaries, shards, err := a.servingPrimaries(ctx, name)
	if err != nil {
		return nil, err
	}
	in := suggest.Input{Fixed: m.GetPlacements(), NoIndexes: m.GetNoLookups(), Sizes: map[string]suggest.Size{}}
	if in.Catalog, err = a.ReadCatalog(ctx, name, shards...); err != nil {
		return nil, err
	}
	current, _, err := a.Topo.VSchema(ctx, name)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	if in.Current, err = vschema.Parse(current.GetJson()); err != nil {
		return nil, err
	}
	out := new(controlv1.SuggestVSchemaResponse)
	if in.Queries, err = a.observedQueries(ctx, m, in.Catalog, primaries, out); err != nil {
		return nil, err
	}
	for _, p := range primaries {
		if err := a.addSizes(ctx, p, in.Catalog, in.Sizes); err != nil {
			return nil, fmt.Errorf("measure the tables of %s/%s: %w", name, p.Shard, err)
		}
	}
	result, err := suggest.Suggest(in)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("suggest a vschema for %s: %w", name, err))
	}
	if in.Current.Sharded {
		out.Warnings = append(out.Warnings, name+" is already sharded; apply the vschema to a new keyspace and "+
			"move the tables there")
	}
	describeSuggestion(result, out)
	return out, nil
}

// servingPrimaries returns the primaries and names of a keyspace's serving shards.
func (a Advisor) servingPrimaries(ctx context.Context, keyspace string) ([]schema.Primary, []string, error) {
	shards, err := a.Topo.Shards(ctx, keyspace)
	if err != nil {
		return nil, nil, err
	}
	var names []string
	for _, shard := range shards {
		if shard.GetServing() {
			names = append(names, shard.GetName())
		}
	}
	primaries, err := a.Primaries(ctx, keyspace, names)
	return primaries, names, err
}

// observedQueries returns the queries of the requested source. It sets the source and warnings in
// out.
func (a Advisor) observedQueries(
	ctx context.Context, m *controlv1.SuggestVSchemaRequest, db *catalog.Database, primaries []schema.Primary,
	out *controlv1.SuggestVSchemaResponse,
) ([]suggest.Query, error) {
	out.Source = new(m.GetSource())
	switch source := m.GetSource(); {
	case m.Queries != nil && (source == "" || source == fromFile):
		out.Source = new(fromFile)
		queries, err := suggest.ParseQueries(m.GetQueries(), constraint.ModeOf(db))
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("read the file of queries: %w", err))
		}
		return queries, nil
	case m.Queries != nil || !slices.Contains([]string{"", fromGateways, fromServers, fromNone}, source):
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("pass either a file of queries, or the source gateways, servers or none"))
	case source == fromNone:
		return nil, nil
	case source == fromServers:
		return a.serverDigests(ctx, db, primaries)
	}
	queries, err := a.gatewayDigests(ctx, db.Name, out)
	if err != nil || m.GetSource() == fromGateways {
		return queries, err
	}
	// The servers also count what the gateways send them, so the two sources cannot be added.
	out.Source = new(fromGateways)
	direct, err := a.serverDigests(ctx, db, primaries)
	switch seen := suggest.Calls(db, queries); {
	case err != nil && seen == 0:
		out.Warnings = append(out.Warnings, err.Error())
	case err == nil && suggest.Calls(db, direct) > 2*seen*uint64(len(primaries)):
		out.Source = new(fromServers)
		queries = direct
	}
	return queries, nil
}

// gatewayDigests returns the statements of sessions in the keyspace, and of others that name it.
func (a Advisor) gatewayDigests(
	ctx context.Context, keyspace string, out *controlv1.SuggestVSchemaResponse,
) (queries []suggest.Query, _ error) {
	for i, filter := range []*controlv1.ListDigestsRequest{{Keyspace: &keyspace}, {Search: &keyspace}} {
		filter.Order = controlv1.DigestOrder_DIGEST_ORDER_CALLS.Enum()
		filter.Limit = new(uint32(insight.MaxListed))
		res, err := a.Gateways.Digests(ctx, filter, nil)
		if err != nil {
			return nil, err
		}
		for _, d := range res.GetDigests() {
			if i == 0 || d.GetKeyspace() != keyspace &&
				strings.Contains(strings.ReplaceAll(d.GetText(), "`", ""), " "+keyspace+".") {
				queries = append(queries, suggest.Query{Text: d.GetText(), Calls: d.GetCalls() - d.GetErrors()})
			}
		}
		for _, g := range res.GetGateways().GetMissing() {
			if i == 0 {
				out.Warnings = append(out.Warnings, "gateway "+g.GetName()+" did not report: "+g.GetReason())
			}
		}
	}
	return queries, nil
}

// serverDigests returns the statements that the primaries' performance_schema has counted.
func (a Advisor) serverDigests(
	ctx context.Context, db *catalog.Database, primaries []schema.Primary,
) (queries []suggest.Query, _ error) {
	sql := "SELECT DIGEST_TEXT, COUNT_STAR - SUM_ERRORS FROM performance_schema.events_statements_summary_by_digest " +
		"WHERE SCHEMA_NAME = " + value.String(db.DBName) + " ORDER BY COUNT_STAR DESC, DIGEST"
	for _, p := range primaries {
		on := false
		err := a.QueryPages(ctx, p, "SELECT @@performance_schema AND @@performance_schema_digests_size <> 0",
			func(row []string) { on = row[0] == "1" })
		if err == nil && !on {
			return nil, errcode.Refused("performance_schema is off on %s, so it has no query digests; pass a "+
				"file with --queries", p.Tablet.GetAlias())
		}
		if err == nil {
			err = a.QueryPages(ctx, p, sql, func(row []string) {
				queries = append(queries, suggest.Query{Text: row[0], Calls: uint64(number(row[1]))})
			})
		}
		if err != nil {
			return nil, fmt.Errorf("read the query digests of %s: %w", p.Tablet.GetAlias(), err)
		}
	}
	return queries, nil
}

// number returns the count in a field, or 0 if it is NULL.
func number(field string) int64 {
	n, _ := strconv.ParseInt(field, 10, 64)
	return max(n, 0)
}

// addSizes adds the estimates of one shard to sizes. The server's statistics can be out of date,
// and the first rows of a table can be untypical. Each figure is the greater of the two.
func (a Advisor) addSizes(
	ctx context.Context, p schema.Primary, db *catalog.Database, sizes map[string]suggest.Size,
) error {
	agent := a.Agents.Agent(p.Tablet)
	tables, err := agent.GetSchema(ctx, connect.NewRequest(&tabletv1.GetSchemaRequest{SizesOnly: new(true)}))
	if err != nil {
		return err
	}
	indexed := map[[2]string]int64{}
	if err := a.QueryPages(ctx, p, "SELECT TABLE_NAME, COLUMN_NAME, CARDINALITY FROM information_schema.STATISTICS "+
		"WHERE SEQ_IN_INDEX = 1 AND TABLE_SCHEMA = "+value.String(db.DBName)+" ORDER BY TABLE_NAME, INDEX_NAME",
		func(row []string) { indexed[[2]string{row[0], row[1]}] = number(row[2]) }); err != nil {
		return err
	}
	for _, t := range tables.Msg.GetTables() {
		def := db.Table(t.GetName())
		ordinary := def != nil && def.View == nil && !def.Sequence
		if !ordinary || suggest.Hidden(def.Name) {
			continue
		}
		var columns []string
		counts := "COUNT(*)"
		items := "1 AS _plr_row"
		for i := range def.Columns {
			if c := &def.Columns[i]; suggest.CanBeKey(c) && def.Drift == nil {
				columns = append(columns, c.Name)
				items = items + ", " + value.Ident(c.Name)
				counts += ", COUNT(DISTINCT " + value.Ident(c.Name) + ")"
			}
		}
		// The prefix of the alias keeps this statement out of later proposals.
		sql := fmt.Sprintf("SELECT CONCAT_WS(' ', %s) FROM (SELECT %s FROM %s LIMIT %d) _plr_sample", counts, items,
			value.Ident(def.Name), sampledRows)
		row, err := a.ReadColumn(ctx, p, db.DBName, sql, true)
		fields := strings.Fields(strings.Join(row, ""))
		if err != nil || len(fields) != len(columns)+1 {
			return fmt.Errorf("table %s: %w", def.Name, cmp.Or(err, errors.New("the server returned no counts")))
		}
		size := sizes[def.Name]
		rows := number(fields[0])
		if size.Distinct == nil {
			size.Distinct = map[string]int64{}
		}
		estimate := rows
		if rows == sampledRows {
			estimate = max(rows, int64(t.GetRowsEstimate()))
		}
		for i, column := range columns {
			distinct := number(fields[i+1])
			if rows == sampledRows {
				distinct = max(distinct, indexed[[2]string{def.Name, column}])
			}
			size.Distinct[column] = max(size.Distinct[column], distinct, min(rows, 1))
		}
		size.Rows, size.Bytes = size.Rows+estimate, size.Bytes+int64(t.GetDataBytes())
		sizes[def.Name] = size
	}
	return nil
}

func describeSuggestion(r *suggest.Result, out *controlv1.SuggestVSchemaResponse) {
	tables := func(list []suggest.Table) (converted []*controlv1.SuggestedTable) {
		for _, t := range list {
			entry := &controlv1.SuggestedTable{
				Name: &t.Name, Placement: &t.Placement, Rows: &t.Size.Rows, Bytes: &t.Size.Bytes, Reasons: t.Reasons,
			}
			if t.Placement == suggest.Sharded {
				entry.Column, entry.Vindex = &t.Column, &t.Vindex
			}
			converted = append(converted, entry)
		}
		return converted
	}
	out.Vschema = new(r.VSchema.Encode())
	out.Tables = tables(r.Tables)
	out.Unobstructed = tables(r.Unobstructed)
	out.Warnings = append(out.Warnings, r.Warnings...)
	out.Obstacles = r.Obstacles
	for _, x := range r.Indexes {
		out.Indexes = append(out.Indexes, &controlv1.SuggestedIndex{
			Table: &x.Table, Column: &x.Column, CreateIndex: &x.Create, Reason: &x.Reason,
		})
	}
	var calls uint64
	byReach := map[suggest.Reach]uint64{}
	for _, q := range r.Queries {
		calls, byReach[q.Reach] = calls+q.Calls, byReach[q.Reach]+q.Calls
		out.Queries = append(out.Queries,
			&controlv1.QueryReach{Text: &q.Text, Calls: &q.Calls, Reach: new(q.Reach.String())})
	}
	for _, reach := range slices.Sorted(maps.Keys(byReach)) {
		out.Reaches = append(out.Reaches, &controlv1.QueryReach{Calls: new(byReach[reach]), Reach: new(reach.String())})
	}
	out.Calls = &calls
	out.SkippedCalls = &r.Skipped
	if calls > 0 {
		out.OneShardShare = new(float64(byReach[suggest.OneShard]+byReach[suggest.PinnedShard]) / float64(calls))
	}
}

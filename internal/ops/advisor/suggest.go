// Package advisor gathers what the schema tools need from a running database: definitions, sizes
// and observed queries. It suggests placements with package sql/suggest, and compares shards with
// one another and with a schema file with package sql/schemadiff. Only an Applier changes anything.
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
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/suggest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Sources of observed queries.
const fromGateways, fromServers, fromFile, fromNone = "gateways", "servers", "file", "none"

const (
	// sampledRows is the number of rows per table and shard in which different values are counted.
	sampledRows = 10_000
	// steadyAfter is how long a statement must have been recurring to count toward a table's
	// growth. Otherwise one bulk load would be extrapolated over weeks.
	steadyAfter = time.Hour
	// The gateways are asked up to digestAttempts times, since a busy one can miss a deadline or
	// lose its registration for a moment.
	digestAttempts, digestRetryDelay = 3, time.Second
)

// Advisor answers the requests of the schema tools. The database of a request must exist.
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
	name := m.GetDatabase()
	primaries, err := shards.Primaries(ctx, a.Topo, name, nil)
	if err != nil {
		return nil, err
	}
	in := suggest.Input{
		Database: name, Sizes: map[string]suggest.Size{}, MinBytes: m.GetMinBytes(), Tables: m.GetTables(),
		Fixed: m.GetPlacements(), NoIndexes: m.GetNoLookups(), ForImport: !m.GetInPlace(),
	}
	if in.Schema, err = a.ReadRelated(ctx, name); err != nil {
		return nil, err
	}
	db := in.Schema.Catalog.Database(name)
	placed := in.Schema.VSchema.Database(name)
	out := new(controlv1.SuggestVSchemaResponse)
	if in.Queries, err = a.observedQueries(ctx, m, db, primaries, out); err != nil {
		return nil, err
	}
	for _, p := range primaries {
		if err := a.addSizes(ctx, p, db, placed.Document(), in.Sizes); err != nil {
			return nil, fmt.Errorf("measure the tables of %s/%s: %w", name, p.Shard, err)
		}
	}
	result, err := suggest.Suggest(in)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("suggest a vschema for %s: %w", name, err))
	}
	if m.GetInPlace() && len(result.Statements) > 0 && len(placed.Input().Shards) == 1 {
		out.Warnings = append(out.Warnings, "the keyspace has one shard, so the rows spread only with a reshard")
	}
	describeSuggestion(result, out)
	return out, nil
}

// observedQueries returns the queries of the requested source. It sets the source and warnings in
// out.
func (a Advisor) observedQueries(
	ctx context.Context, m *controlv1.SuggestVSchemaRequest, db *catalog.Database, primaries []shards.Primary,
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

	out.Source = new(fromGateways)
	queries, coverage, err := a.gatewayDigests(ctx, db.Name)
	if err != nil {
		return nil, fmt.Errorf("read the query digests of the gateways: %w", err)
	}
	gaps := gapsIn(coverage)
	hasGateways := len(coverage.GetAnswered())+len(coverage.GetMissing()) > 0
	// A proposal without the queries looks as plausible as one with them, and is much worse.
	unreadable := errcode.Refused("the query digests cannot be read: %s; repeat the command, or pass --queries, "+
		"--source servers, --source none, or --source gateways to use those that report", strings.Join(gaps, "; "))
	out.Warnings = append(out.Warnings, gaps...)
	switch {
	case m.GetSource() == fromGateways && len(coverage.GetAnswered()) > 0:
		return queries, nil
	case m.GetSource() == fromGateways, hasGateways && len(gaps) > 0:
		return nil, unreadable
	}

	// The servers also count what the gateways send them, so the two sources cannot be added.
	direct, err := a.serverDigests(ctx, db, primaries)
	switch seen := suggest.Calls(db, queries); {
	case err == nil && suggest.Calls(db, direct) > 2*seen*uint64(len(primaries)):
		out.Source = new(fromServers)
		queries = direct
	case !hasGateways:
		return nil, unreadable
	case err != nil && seen == 0:
		out.Warnings = append(out.Warnings, "the gateways have seen no queries on the database, and the servers "+
			"could not add any: "+err.Error())
	}
	return queries, nil
}

// gapsIn says why the gateways' digests are incomplete. It returns nil if they are complete.
func gapsIn(coverage *controlv1.GatewayCoverage) (gaps []string) {
	for _, g := range coverage.GetMissing() {
		gaps = append(gaps, "gateway "+g.GetName()+" did not report: "+g.GetReason())
	}
	// A starved gateway loses its registration, and is then not even missing.
	if len(gaps) == 0 && len(coverage.GetAnswered()) == 0 {
		return []string{"no gateway is registered"}
	}
	return gaps
}

// gatewayDigests returns the statements of sessions in the database, and of others that name it.
func (a Advisor) gatewayDigests(
	ctx context.Context, database string,
) (queries []suggest.Query, coverage *controlv1.GatewayCoverage, _ error) {
	for i, filter := range []*controlv1.ListDigestsRequest{{Keyspace: &database}, {Search: &database}} {
		filter.Order = controlv1.DigestOrder_DIGEST_ORDER_CALLS.Enum()
		filter.Limit = new(uint32(insight.MaxListed))
		res, err := a.Gateways.Digests(ctx, filter, nil)
		for attempt := 1; attempt < digestAttempts && gapsIn(res.GetGateways()) != nil; attempt++ {
			_ = retry.Sleep(ctx, digestRetryDelay) // the call checks ctx
			res, err = a.Gateways.Digests(ctx, filter, nil)
		}
		if err != nil {
			return nil, nil, err
		}
		if gapsIn(coverage) == nil || i == 0 {
			coverage = res.GetGateways()
		}
		for _, d := range res.GetDigests() {
			namesDatabase := strings.Contains(strings.ReplaceAll(d.GetText(), "`", ""), " "+database+".")
			if i == 0 || d.GetKeyspace() != database && namesDatabase {
				first := d.GetFirstSeen().AsTime()
				queries = append(queries, suggest.Query{
					Text: d.GetText(), Calls: d.GetCalls() - d.GetErrors(),
					RowsPerDay: rowsPerDay(d.GetRowsAffected(), d.GetLastSeen().AsTime().Sub(first), time.Since(first)),
				})
			}
		}
	}
	return queries, coverage, nil
}

// rowsPerDay returns suggest.Query.RowsPerDay for a statement that first ran age ago, and for the
// last time active later.
func rowsPerDay(rows uint64, active, age time.Duration) float64 {
	if active < steadyAfter {
		return 0
	}
	// The age comes from two clocks.
	return float64(rows) * 24 / max(age, active).Hours()
}

// serverDigests returns the statements that the primaries' performance_schema has counted.
func (a Advisor) serverDigests(
	ctx context.Context, db *catalog.Database, primaries []shards.Primary,
) (queries []suggest.Query, _ error) {
	sql := "SELECT DIGEST_TEXT, COUNT_STAR - SUM_ERRORS, SUM_ROWS_AFFECTED, " +
		"TIMESTAMPDIFF(SECOND, FIRST_SEEN, LAST_SEEN), TIMESTAMPDIFF(SECOND, FIRST_SEEN, NOW()) " +
		"FROM performance_schema.events_statements_summary_by_digest " +
		"WHERE SCHEMA_NAME = " + value.String(db.DBName) + " ORDER BY COUNT_STAR DESC, DIGEST"
	for _, p := range primaries {
		on := false
		err := a.QueryPages(ctx, p, "SELECT @@performance_schema AND @@performance_schema_digests_size <> 0",
			func(row []string) { on = row[0] == "1" })
		if err == nil && !on {
			return nil, errcode.Refused("%s keeps no query digests, because performance_schema is off or "+
				"performance_schema_digests_size is 0; pass a file with --queries", p.Tablet.GetAlias())
		}
		if err == nil {
			err = a.QueryPages(ctx, p, sql, func(row []string) {
				active := time.Duration(number(row[3])) * time.Second
				age := time.Duration(number(row[4])) * time.Second
				queries = append(queries, suggest.Query{
					Text: row[0], Calls: uint64(number(row[1])),
					RowsPerDay: rowsPerDay(uint64(number(row[2])), active, age),
				})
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
	ctx context.Context, p shards.Primary, db *catalog.Database, doc *vschema.Document, sizes map[string]suggest.Size,
) error {
	agent := a.Agents.Agent(p.Tablet)
	tables, err := agent.GetSchema(ctx,
		connect.NewRequest(&tabletv1.GetSchemaRequest{Database: &db.DBName, SizesOnly: new(true)}))
	if err != nil {
		return err
	}
	indexed := map[[2]string]int64{}
	if err := a.QueryPages(ctx, p, "SELECT TABLE_NAME, COLUMN_NAME, CARDINALITY FROM information_schema.STATISTICS "+
		"WHERE SEQ_IN_INDEX = 1 AND TABLE_SCHEMA = "+value.String(db.DBName)+" ORDER BY TABLE_NAME, INDEX_NAME",
		func(row []string) { indexed[[2]string{row[0], row[1]}] = number(row[2]) }); err != nil {
		return err
	}
	read := func(ctx context.Context, sql string) ([]string, error) {
		return a.ReadColumn(ctx, p, db.DBName, sql, true)
	}
	for _, t := range tables.Msg.GetTables() {
		def := db.Table(t.GetName())
		ordinary := def != nil && def.View == nil && !def.Sequence
		if !ordinary || suggest.Hidden(def.Name) {
			continue
		}
		// Only a sharded table has other rows on another shard.
		if sizes[def.Name].Rows > 0 && doc.Placement(def.Name) != vschema.Sharded {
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
			value.Ident(def.Name)+move.NoView, sampledRows)
		row, err := read(ctx, sql)
		fields := strings.Fields(strings.Join(row, ""))
		if err != nil || len(fields) != len(columns)+1 {
			return fmt.Errorf("table %s: %w", def.Name, cmp.Or(err, errors.New("the server returned no counts")))
		}
		rows := number(fields[0])
		if rows == 0 { // the empty copies of an unsharded table do not add to its size
			continue
		}
		size := sizes[def.Name]
		if size.Distinct == nil {
			size.Distinct = map[string]int64{}
		}
		estimate := rows
		if rows == sampledRows {
			estimate = max(rows, int64(t.GetRowsEstimate()))
		}
		for i, column := range columns {
			distinct := number(fields[i+1])
			// Values that hardly repeat in the sample are unlikely to do so in the other rows, or
			// on other shards. Other values may be the same everywhere.
			if isNearlyUnique := 10*distinct >= 9*rows; isNearlyUnique {
				size.Distinct[column] += int64(float64(estimate) * float64(distinct) / float64(rows))
				continue
			}
			if rows == sampledRows {
				distinct = max(distinct, indexed[[2]string{def.Name, column}])
			}
			if rows == sampledRows && distinct < suggest.ManyValues {
				counted, err := countInIndex(ctx, read, def, def.Column(column))
				if err != nil {
					return fmt.Errorf("count the values of %s.%s: %w", def.Name, column, err)
				}
				distinct = max(distinct, counted)
			}
			size.Distinct[column] = max(size.Distinct[column], distinct, 1)
		}
		size.Rows += estimate
		size.Bytes += int64(t.GetDataBytes())
		sizes[def.Name] = size
	}
	return nil
}

// describeCost returns nil for the zero value, which stands for no call that can run.
func describeCost(c suggest.Cost) *controlv1.CallCost {
	if c == (suggest.Cost{}) {
		return nil
	}
	return &controlv1.CallCost{Statements: &c.Statements, Commits: &c.Commits, RoundTrips: &c.RoundTrips}
}

func describeSuggestion(r *suggest.Result, out *controlv1.SuggestVSchemaResponse) {
	for _, t := range r.Tables {
		entry := &controlv1.SuggestedTable{
			Name: &t.Name, Placement: &t.Placement, Rows: &t.Size.Rows, Bytes: &t.Size.Bytes, Reasons: t.Reasons,
			Changes: &t.Changes, Calls: &t.Calls, WorseCalls: &t.WorseCalls, Harmful: new(t.Harmful()),
			Before: describeCost(t.Before), After: describeCost(t.After),
		}
		if t.Placement == suggest.Sharded {
			entry.Column = &t.Column
			entry.Vindex = &t.Vindex
		}
		out.Tables = append(out.Tables, entry)
	}
	if r.VSchema != nil {
		out.Vschema = new(r.VSchema.Encode())
	}
	out.Warnings = append(out.Warnings, r.Warnings...)
	for _, s := range r.Statements {
		statement := &controlv1.SuggestedStatement{Sql: &s.SQL, Table: &s.Table, Reasons: s.Reasons}
		if s.Index != "" {
			statement.Index = &s.Index
		}
		out.Statements = append(out.Statements, statement)
	}
	var calls uint64
	byReach := map[suggest.Reach]uint64{}
	for _, q := range r.Queries {
		calls, byReach[q.Reach] = calls+q.Calls, byReach[q.Reach]+q.Calls
		out.Queries = append(out.Queries, &controlv1.QueryReach{
			Text: &q.Text, Calls: &q.Calls, Reach: new(q.Reach.String()),
			Before: describeCost(q.Before), After: describeCost(q.After),
		})
	}
	for _, reach := range slices.Sorted(maps.Keys(byReach)) {
		out.Reaches = append(out.Reaches, &controlv1.QueryReach{Calls: new(byReach[reach]), Reach: new(reach.String())})
	}
	out.Calls = &calls
	out.AssumedShards = new(uint32(r.Shards))
	out.SkippedCalls = &r.Skipped
	if calls > 0 {
		out.OneShardShare = new(float64(byReach[suggest.OneShard]+byReach[suggest.PinnedShard]) / float64(calls))
	}
}

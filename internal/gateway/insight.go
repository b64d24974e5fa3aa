package gateway

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"time"

	rpc "connectrpc.com/connect"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	rulesTimeout = 3 * time.Second
	// backlogTimeout limits how long an unreachable etcd delays the exit of the gateway.
	backlogTimeout = 3 * time.Second
	// explainTimeout limits the wait for the schemas of a statement that is to be explained.
	explainTimeout = 2 * time.Second
)

// awaitRules loads the query rules at the start, and fails only when ctx is done. A gateway without
// them would run blocked statements and audit no table. It needs etcd for its accounts anyway.
func (g *gateway) awaitRules(ctx context.Context) error {
	sometimes := rate.Sometimes{Interval: time.Minute}
	return retry.Poll(ctx, time.Second, func() (bool, error) {
		err := g.reloadRules(ctx)
		if err != nil && ctx.Err() == nil {
			sometimes.Do(func() {
				g.log.Warn("cannot read the query rules; serving no client until etcd responds", "error", err)
			})
		}
		return err == nil, nil
	})
}

// watchRules keeps the query rules up to date until ctx is done. While etcd is unreachable, the
// last rules stay in force.
func (g *gateway) watchRules(ctx context.Context) {
	for range g.topo.WatchRange(ctx, topo.QueryRulesRange) {
		_ = retry.Poll(ctx, time.Second, func() (bool, error) { // it fails only with ctx
			return g.reloadRules(ctx) == nil, nil
		})
	}
}

// reloadRules reads and applies the query rules and the choice of audited tables. The lock keeps
// older rules from replacing newer.
func (g *gateway) reloadRules(ctx context.Context) error {
	g.rulesMu.Lock()
	defer g.rulesMu.Unlock()
	ctx, cancel := g.topo.WithTimeout(ctx, rulesTimeout, 3)
	defer cancel()
	records, _, err := g.topo.QueryRules(ctx)
	if err != nil {
		return err
	}
	g.rules.Load(records, g.log)
	audited, err := g.topo.AuditedTables(ctx)
	if err != nil {
		return err
	}
	g.rulesLoads++
	g.shared.AuditedTables.Store(g.shared.AuditedTables.Load().Next(audited, g.rulesLoads))
	return g.crashes.Sync(ctx)
}

// httpAddress returns the address at which peers reach the HTTP port. If the port listens on all
// interfaces and no certificate names the host, that is the interface towards etcd.
func (g *gateway) httpAddress() string {
	addr := g.node.Advertise(g.cfg.HTTP)
	host, port, _ := net.SplitHostPort(addr) // Validate has checked it
	if host != "" && !net.ParseIP(host).IsUnspecified() {
		return addr
	}
	endpoint := g.cfg.Etcd[0]
	if _, rest, ok := strings.Cut(endpoint, "://"); ok {
		endpoint = rest
	}
	conn, err := net.DialTimeout("udp", endpoint, time.Second) // this sends nothing
	if err != nil {
		return addr
	}
	defer conn.Close()
	return net.JoinHostPort(conn.LocalAddr().(*net.UDPAddr).IP.String(), port)
}

// insightService implements gatewayv1connect.InsightServiceHandler.
type insightService struct{ g *gateway }

// GetDigests implements the API.
func (s insightService) GetDigests(
	ctx context.Context, req *rpc.Request[gatewayv1.GetDigestsRequest],
) (*rpc.Response[gatewayv1.GetDigestsResponse], error) {
	return rpc.NewResponse(s.g.digests.Digests(req.Msg, func(sample digests.Sample) []*controlv1.VindexAdvice {
		if sample.Type < plan.Scatter || ctx.Err() != nil {
			return nil
		}
		p, _ := s.g.explain(sample.Sample, sample.Database, sample.Mode) // without a plan, there is no advice
		return p.GetAdvice()
	})), nil
}

// GetBacklog implements the API.
func (s insightService) GetBacklog(
	_ context.Context, req *rpc.Request[gatewayv1.GetBacklogRequest],
) (*rpc.Response[gatewayv1.GetBacklogResponse], error) {
	backlog := &gatewayv1.Backlog{Gateway: &s.g.id, Batches: s.g.digests.Backlog(req.Msg)}
	return rpc.NewResponse(&gatewayv1.GetBacklogResponse{Backlog: backlog}), nil
}

// leaveBacklog hands the digests that no control node has collected to the history. It runs after
// the last session has ended, when the HTTP port may already belong to a successor.
func (g *gateway) leaveBacklog(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, backlogTimeout)
	defer cancel()
	g.digests.CompleteBatch(time.Now())
	backlog := &gatewayv1.Backlog{Gateway: &g.id, Batches: g.digests.Unconfirmed()}
	if err := insight.LeaveBacklog(ctx, g.topo, backlog); err != nil {
		g.log.Warn("the history of query digests will lack this gateway's last statements", "error", err)
	}
}

// GetKeyCounts implements the API.
func (s insightService) GetKeyCounts(
	_ context.Context, req *rpc.Request[gatewayv1.GetKeyCountsRequest],
) (*rpc.Response[gatewayv1.GetKeyCountsResponse], error) {
	res := s.g.digests.HotDatabases(req.Msg)
	keys, uses := s.g.hotKeys.Hottest(time.Unix(req.Msg.GetSince(), 0))
	res.Uses = &uses
	databases := s.g.targets.Current().Databases
	for _, key := range keys {
		if len(res.Keys) == insight.MaxHotSpots {
			break
		}
		if only := req.Msg.GetDatabase(); only != "" && only != key.Database {
			continue
		}
		hot := &controlv1.HotKey{
			Database: validText(key.Database), Table: validText(key.Table), Columns: key.Columns, Uses: &key.Uses,
			Value: validText(vindex.Format(key.Values).Quote(rowdata.Show)),
		}
		// The shard is looked up now, because a reshard may have moved the key.
		if db := databases[key.Database]; db != nil {
			if sh := db.Find(key.KeyspaceID); sh != nil {
				hot.Keyspace = &sh.Keyspace.Name
				hot.Shard = &sh.Name
			}
		}
		res.Keys = append(res.Keys, &gatewayv1.KeyCount{Key: hot, KeyspaceId: key.KeyspaceID})
	}
	return rpc.NewResponse(res), nil
}

// GetTraffic implements the API.
func (s insightService) GetTraffic(
	_ context.Context, req *rpc.Request[gatewayv1.GetTrafficRequest],
) (*rpc.Response[gatewayv1.GetTrafficResponse], error) {
	return rpc.NewResponse(s.g.digests.Traffic(req.Msg.GetIntervals())), nil
}

// GetDatabaseLoads implements InsightService.
func (s insightService) GetDatabaseLoads(
	context.Context, *rpc.Request[gatewayv1.GetDatabaseLoadsRequest],
) (*rpc.Response[gatewayv1.GetDatabaseLoadsResponse], error) {
	return rpc.NewResponse(s.g.digests.DatabaseLoads()), nil
}

// GetSlowQueries implements the API.
func (s insightService) GetSlowQueries(
	context.Context, *rpc.Request[gatewayv1.GetSlowQueriesRequest],
) (*rpc.Response[gatewayv1.GetSlowQueriesResponse], error) {
	return rpc.NewResponse(&gatewayv1.GetSlowQueriesResponse{Queries: s.g.digests.SlowQueries()}), nil
}

// GetRuleCounts implements the API.
func (s insightService) GetRuleCounts(
	context.Context, *rpc.Request[gatewayv1.GetRuleCountsRequest],
) (*rpc.Response[gatewayv1.GetRuleCountsResponse], error) {
	list := append(s.g.rules.Status(), s.g.crashes.Status()...)
	for _, st := range list {
		if id, err := insight.ParseDigest(st.GetRule().GetDigest()); err == nil {
			if sample, ok := s.g.digests.Sample(id, ""); ok {
				st.Text = new(sample.Text)
			}
		}
	}
	return rpc.NewResponse(&gatewayv1.GetRuleCountsResponse{Rules: list}), nil
}

// Explain implements the API.
func (s insightService) Explain(
	ctx context.Context, req *rpc.Request[gatewayv1.ExplainRequest],
) (*rpc.Response[gatewayv1.ExplainResponse], error) {
	query, res := req.Msg.GetQuery(), new(gatewayv1.ExplainResponse)
	id, err := insight.ParseDigest(query.GetDigest())
	if err != nil {
		mode := parse.Mode{MariaDB: s.g.shared.MariaDB, Version: rewrite.VersionNumber(s.g.shared.ServerVersion)}
		s.g.loadSchemasOf(ctx, query.GetSql(), query.GetKeyspace(), mode)
		res.Plan, err = s.g.explain(query.GetSql(), query.GetKeyspace(), mode)
	} else if sample, known := s.g.digests.Sample(id, query.GetKeyspace()); known && sample.Type == plan.Local {
		res.Plan = &controlv1.QueryPlan{
			PlanType: new(plan.Local.String()), Reason: new("answered by the gateway"),
			Root: &controlv1.PlanNode{Operator: new("Gateway")},
		}
	} else if known {
		s.g.loadSchemasOf(ctx, sample.Sample, sample.Database, sample.Mode)
		res.Plan, err = s.g.explain(sample.Sample, sample.Database, sample.Mode)
		hideLimits(res.Plan.GetRoot())
	}
	if err != nil {
		res.Problem = validText(err.Error())
	}
	return rpc.NewResponse(res), nil
}

// hideLimits removes the invented row counts from the plan of a sample.
func hideLimits(n *controlv1.PlanNode) {
	if n.GetOperator() == "Limit" {
		n.Detail = nil
	}
	for _, in := range n.GetInputs() {
		hideLimits(in)
	}
}

// loadSchemasOf brings the databases that a statement names up to date. This gateway may never have
// used them, and without their columns, views and global indexes it would show another plan than
// the one that runs.
func (g *gateway) loadSchemasOf(ctx context.Context, text, database string, mode parse.Mode) {
	stmt, err := parse.Parse([]byte(text), mode)
	if err != nil { // explain reports it
		return
	}
	snap := g.targets.Current()
	env := plan.Env{VSchema: snap.VSchema, Catalog: snap.Catalog, Database: database, Mode: mode}
	names := map[string]bool{database: true}
	for _, need := range planner.NeedsOf(stmt, env) {
		db := snap.VSchema.Database(need.Database)
		if db == nil {
			continue
		}
		names[db.Name] = true
		for _, linked := range plan.Linked(db.Table(need.Table)) {
			names[linked.Database.Name] = true
		}
	}

	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for name := range names {
		wg.Go(func() { _ = g.schemas.Load(ctx, name, false) }) // most plans need no schema
	}
	wg.Wait()
}

// planned is a statement with its plan.
type planned struct {
	*plan.Plan
	sql   []byte
	slots []parse.Slot
	stmt  parse.Statement
}

// planText plans a statement as for a new session in database. It contacts no server.
func (g *gateway) planText(text, database string, mode parse.Mode) (*planned, error) {
	sql := []byte(text)
	slots, ok := parse.Slots(sql, mode)
	if !ok || text == "" {
		return nil, errors.New("it has a syntax error, or is too long to be kept")
	}
	stmt, err := parse.Parse(sql, mode)
	if err != nil {
		return nil, err
	}
	snap := g.targets.Current()
	p, err := planner.Build(sql, slots, stmt,
		plan.Env{VSchema: snap.VSchema, Catalog: snap.Catalog, Database: database, Mode: mode})
	if err != nil {
		return nil, err
	}
	return &planned{Plan: p, sql: sql, slots: slots, stmt: stmt}, nil
}

// explain describes the result of planText.
func (g *gateway) explain(text, database string, mode parse.Mode) (*controlv1.QueryPlan, error) {
	p, err := g.planText(text, database, mode)
	if err != nil {
		return nil, err
	}
	out := &controlv1.QueryPlan{PlanType: new(p.Type().String()), Reason: validText(p.Reason), Root: planNode(p.Tree())}
	for _, table := range p.Tables {
		out.Tables = append(out.Tables, *validText(table))
	}
	for _, a := range planner.Advise(p.Plan, p.sql, p.stmt) {
		out.Advice = append(out.Advice,
			&controlv1.VindexAdvice{Table: validText(a.Table), Column: validText(a.Column), Text: validText(a.Text)})
	}
	return out, nil
}

func planNode(n plan.Node) *controlv1.PlanNode {
	out := &controlv1.PlanNode{
		Operator: &n.Operator, Detail: validText(n.Detail), Sql: validText(n.SQL), Scatter: &n.Scatter,
	}
	for _, in := range n.Inputs {
		out.Inputs = append(out.Inputs, planNode(in))
	}
	return out
}

// validText returns s as a protobuf string, or nil if it is empty.
func validText(s string) *string {
	if s == "" {
		return nil
	}
	return new(strings.ToValidUTF8(s, "?"))
}

package gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	rpc "connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/sqltext"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// These limit the EXPLAIN statements of one request.
const (
	maxExplainedRoutes, maxExplainedShards = 16, 8
	serverExplainTimeout                   = 5 * time.Second
)

// activityService implements GatewayActivityService.
type activityService struct{ g *gateway }

// checkouts returns the server connections by their clients' IDs.
func (s activityService) checkouts() map[uint32][]*activityv1.Checkout {
	byClient := map[uint32][]*activityv1.Checkout{}
	for _, p := range s.g.targets.Pools() {
		for _, c := range p.Checkouts() {
			byClient[c.Client] = append(byClient[c.Client], &activityv1.Checkout{
				Server: new(p.Addr()), ConnectionId: new(uint64(c.Connection)),
				Age: durationpb.New(time.Since(c.Since)), Stamp: new(uint64(c.Since.UnixMicro())),
			})
		}
	}
	return byClient
}

// ReadClients implements the API.
func (s activityService) ReadClients(
	_ context.Context, req *rpc.Request[activityv1.ReadClientsRequest],
) (*rpc.Response[activityv1.ReadClientsResponse], error) {
	res := new(activityv1.ReadClientsResponse)
	checkouts := s.checkouts()
	for _, c := range s.g.shared.Clients.List() {
		info := c.Info()
		idle := info.Command == "Sleep"
		held := checkouts[info.ID]
		if idle && len(held) == 0 {
			continue
		}
		slices.SortFunc(held, func(a, b *activityv1.Checkout) int { return cmp.Compare(a.GetStamp(), b.GetStamp()) })
		res.Clients = append(res.Clients, &activityv1.Client{Checkouts: held, Session: &activityv1.Session{
			ConnectionId: new(uint64(info.ID)), User: validText(info.User), Host: validText(info.Host),
			Database: validText(info.Database), Idle: &idle, Time: durationpb.New(info.Time),
			Statement: validText(sqltext.Display(c.LastText(), req.Msg.GetLiterals())),
		}})
	}
	return rpc.NewResponse(res), nil
}

// EndClient implements the API. Like KILL on a gateway, it lets a commit in progress finish.
func (s activityService) EndClient(
	_ context.Context, req *rpc.Request[activityv1.EndClientRequest],
) (*rpc.Response[activityv1.EndClientResponse], error) {
	id := req.Msg.GetConnectionId()
	isListed := func(c *activityv1.Checkout) bool { return c.GetStamp() == req.Msg.GetStamp() }
	c := s.g.shared.Clients.Find(id)
	if c == nil || !slices.ContainsFunc(s.checkouts()[c.ID()], isListed) {
		return nil, rpc.NewError(rpc.CodeNotFound,
			fmt.Errorf("connection %d has already finished the listed work; list the sessions again", id))
	}
	c.Session().Kill(false)
	return rpc.NewResponse(&activityv1.EndClientResponse{}), nil
}

// ReadGatewayAudit implements the API.
func (s activityService) ReadGatewayAudit(
	context.Context, *rpc.Request[activityv1.ReadGatewayAuditRequest],
) (*rpc.Response[activityv1.ReadGatewayAuditResponse], error) {
	return rpc.NewResponse(&activityv1.ReadGatewayAuditResponse{Entries: insight.AuditEntries(s.g.audit.Recent())}), nil
}

// ExplainRoutes implements the API.
func (s activityService) ExplainRoutes(
	ctx context.Context, req *rpc.Request[activityv1.ExplainRoutesRequest],
) (*rpc.Response[activityv1.ExplainRoutesResponse], error) {
	query := req.Msg.GetRequest().GetQuery()
	text := query.GetSql()
	database := query.GetKeyspace()
	mode := parse.Mode{MariaDB: s.g.shared.MariaDB, Version: rewrite.VersionNumber(s.g.shared.ServerVersion)}
	if id, err := insight.ParseDigest(query.GetDigest()); err == nil {
		sample, known := s.g.digests.Sample(id, database)
		if !known {
			return nil, errcode.New(errcode.NoSuchDigest, query.GetDigest())
		}
		text, database, mode = sample.Sample, sample.Database, sample.Mode
	}
	s.g.loadSchemasOf(ctx, text, database, mode)
	p, err := s.g.planText(text, database, mode)
	if err != nil {
		return nil, errcode.New(errcode.BadQueryRequest, "the statement has no plan: "+err.Error())
	}
	routes := p.routes()
	if len(routes) == 0 {
		return nil, errcode.New(errcode.BadQueryRequest, "servers explain only a SELECT, UPDATE or DELETE on tables")
	}
	for i, r := range routes {
		if i < maxExplainedRoutes {
			s.explainRoute(ctx, r, req.Msg.GetRequest().GetShard())
		} else {
			missShard(r, "all shards", "the plan has too many routes")
		}
	}
	return rpc.NewResponse(&activityv1.ExplainRoutesResponse{Routes: routes}), nil
}

// routes returns the queries that the shards would get, without the conditions that depend on the
// rows of other routes.
func (p *planned) routes() (routes []*activityv1.RoutePlan) {
	// Behind EXPLAIN, another statement could change its meaning, as ANALYZE would.
	switch p.stmt.(type) {
	case parse.Query, *parse.UpdateStmt, *parse.DeleteStmt:
	default:
		return nil
	}
	add := func(database string, template *plan.Text) {
		text := p.sql
		if template != nil {
			text = template.Append(nil, p.sql, p.slots)
		}
		routes = append(routes, &activityv1.RoutePlan{Database: &database, Sql: validText(string(text))})
	}
	var walk func(plan.Op)
	walk = func(op plan.Op) {
		switch op := op.(type) {
		case *plan.Route:
			add(op.Database, op.Text)
		case *plan.Seek: // its other route is incomplete without the keys
			walk(op.Keys)
		default:
			for _, input := range op.Inputs() {
				walk(input)
			}
		}
	}
	if p.Fast == nil {
		walk(p.Root)
	} else if p.Fast.Database != "" {
		add(p.Fast.Database, p.Fast.Rewrite)
	}
	return routes
}

func missShard(r *activityv1.RoutePlan, name, reason string) {
	r.Missing = append(r.Missing, &activityv1.Missing{Name: &name, Reason: validText(reason)})
}

// explainRoute adds the plans of the primaries to r. If only is not empty, it selects one shard.
func (s activityService) explainRoute(ctx context.Context, r *activityv1.RoutePlan, only string) {
	var shards []*discovery.Shard
	if db := s.g.targets.Current().Databases[r.GetDatabase()]; db != nil {
		shards = slices.DeleteFunc(slices.Clone(db.Shards), func(sh *discovery.Shard) bool {
			return only != "" && sh.Name != only
		})
	}
	if len(shards) == 0 {
		missShard(r, cmp.Or(only, "all shards"), "no such shard serves database "+r.GetDatabase())
	}
	if extra := len(shards) - maxExplainedShards; extra > 0 {
		missShard(r, prose.Count(extra, "further shard"), "select one with `pelorus queries explain --shard`")
		shards = shards[:maxExplainedShards]
	}
	for _, sh := range shards {
		if err := explainOnShard(ctx, sh, r); err != nil {
			missShard(r, sh.Name, rowdata.Reveal(err)) // only admins get the response
		}
	}
}

func explainOnShard(ctx context.Context, sh *discovery.Shard, r *activityv1.RoutePlan) error {
	if sh.Primary == nil {
		return errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, serverExplainTimeout)
	defer cancel()
	conn, err := sh.Primary.Pool.Acquire(ctx, pool.Request{
		Use: pool.Held, Identity: backend.SharedIdentity(sh.Keyspace.Name), Database: sh.Database.OnServers(),
		Settings: &pool.Settings{
			SQL: "SET NAMES utf8mb4, SESSION lock_wait_timeout = 1, SESSION innodb_lock_wait_timeout = 1",
			Key: "explain",
		},
	})
	if err != nil {
		return err
	}
	// An optimizer may call stored functions. Closing the connection rolls their writes back.
	defer conn.Discard()
	if _, err := conn.Exec(ctx, "START TRANSACTION"); err != nil {
		return err
	}
	columns, rows, err := conn.QueryAll(ctx, "EXPLAIN FORMAT=TRADITIONAL "+r.GetSql())
	if err != nil {
		return err
	}
	r.Columns = []string{"shard"}
	for _, c := range columns {
		r.Columns = append(r.Columns, c.Name)
	}
	for _, row := range rows {
		values := []string{sh.Name}
		for _, v := range row {
			values = append(values, strings.ToValidUTF8(v.String(), "?"))
		}
		r.Rows = append(r.Rows, &activityv1.PlanRow{Values: values})
	}
	return nil
}

package control

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/control/sessions"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// activityTimeout limits the wait for one process, and surveyTimeout that for all of one role.
	activityTimeout, surveyTimeout = 4 * time.Second, 10 * time.Second
	// actionTimeout limits the ending of a session, and one gateway's EXPLAIN statements.
	actionTimeout = 20 * time.Second
	// maxParallelReads limits the processes that are asked at once. Most of a read is waiting.
	maxParallelReads             = 256
	maxSessions, maxAuditEntries = 2000, 5000
)

// activityService implements ActivityService.
type activityService struct {
	*Server
	cluster *insight.Cluster
	peers   *http.Client // for other control nodes
}

func newActivityService(s *Server, cluster *insight.Cluster) activityService {
	return activityService{s, cluster, transport.Dialer{Node: s.Security.Node, Role: certs.Control}.Client()}
}

// gaps lists the processes that a response does not cover.
type gaps []*activityv1.Missing

func (g *gaps) add(name, reason string) {
	*g = append(*g, &activityv1.Missing{Name: &name, Reason: new(strings.ToValidUTF8(reason, "?"))})
}

// askAll calls ask concurrently for each index below n. It adds the processes that fail.
func (g *gaps) askAll(ctx context.Context, n int, ask func(ctx context.Context, i int) (name string, _ error)) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	names := make([]string, n)
	errs := make([]error, n)
	fanout.Do(maxParallelReads, names, func(i int, _ string) {
		ctx, cancel := context.WithTimeout(ctx, activityTimeout)
		defer cancel()
		names[i], errs[i] = ask(ctx, i)
	})
	for i, err := range errs {
		if connect.CodeOf(err) == connect.CodeUnimplemented {
			g.add(names[i], "its release does not report this")
		} else if err != nil {
			g.add(names[i], prose.Clip(err.Error(), 300))
		}
	}
}

// callableGateways returns the gateways that can be asked, and adds the others to missing.
func (s activityService) callableGateways(ctx context.Context, missing *gaps) []insight.Gateway {
	gateways, others, err := s.cluster.Gateways(ctx)
	if err != nil {
		missing.add("all gateways", err.Error())
	}
	for _, g := range others {
		missing.add(g.GetName(), g.GetReason())
	}
	return gateways
}

// listedServer is a tablet with its entry in a response.
type listedServer struct {
	*activityv1.Server
	record *topov1.Tablet
}

// listServers returns the tablets of a keyspace, or of all for "".
func (s activityService) listServers(ctx context.Context, keyspace string) (list []listedServer, _ error) {
	status, err := s.status(ctx, keyspace)
	for _, ks := range status.GetKeyspaces() {
		for _, shard := range ks.GetShards() {
			primary := shard.GetShard().GetPrimary()
			for _, t := range shard.GetTablets() {
				summary := summarizeTablet(t, primary, nil)
				list = append(list, listedServer{record: t.GetTablet(), Server: &activityv1.Server{
					Tablet: summary.Alias, Shard: new(ks.GetName() + "/" + shard.GetName()),
					Primary: new(summary.GetAlias() == primary), Lag: summary.GetLag(),
				}})
			}
		}
	}
	return list, err
}

// GetActivity implements the API.
func (s activityService) GetActivity(
	ctx context.Context, req *connect.Request[activityv1.GetActivityRequest],
) (*connect.Response[activityv1.GetActivityResponse], error) {
	tablets, err := s.listServers(ctx, req.Msg.GetKeyspace())
	if err != nil {
		return nil, err
	}
	var missing gaps
	gateways := s.callableGateways(ctx, &missing)
	literals := access.MayReadRows(ctx)
	out := &activityv1.GetActivityResponse{Servers: make([]*activityv1.Server, len(tablets))}

	threads := make([]sessions.Server, len(tablets))
	missing.askAll(ctx, len(tablets), func(ctx context.Context, i int) (string, error) {
		t := tablets[i]
		out.Servers[i] = t.Server
		threads[i] = sessions.Server{Tablet: t.GetTablet(), Shard: t.GetShard(), Addr: topo.ServerAddr(t.record)}
		asked := time.Now()
		res, err := s.Agents.Activity(t.record).ReadServer(ctx,
			connect.NewRequest(&activityv1.ReadServerRequest{Literals: &literals}))
		if err != nil {
			return t.GetTablet(), err
		}
		t.Load = res.Msg.GetLoad()
		threads[i].Threads = res.Msg.GetThreads()
		threads[i].NotBefore = asked.Add(-res.Msg.GetAge().AsDuration())
		if n := res.Msg.GetOmitted(); n > 0 {
			err = fmt.Errorf("the list lacks its %s", prose.Count(n, "newest thread"))
		}
		return t.GetTablet(), err
	})

	clients := make([]sessions.Gateway, len(gateways))
	missing.askAll(ctx, len(gateways), func(ctx context.Context, i int) (string, error) {
		g := gateways[i]
		res, err := g.Activity.ReadClients(ctx, connect.NewRequest(&activityv1.ReadClientsRequest{Literals: &literals}))
		if err == nil {
			clients[i] = sessions.Gateway{Name: g.Name, NotAfter: time.Now(), Clients: res.Msg.GetClients()}
		}
		return g.Name, err
	})

	out.Sessions = slices.DeleteFunc(sessions.Join(threads, clients), func(one *activityv1.Session) bool {
		return req.Msg.GetKeyspace() != "" && len(one.GetShards()) == 0
	})
	if extra := len(out.Sessions) - maxSessions; extra > 0 {
		missing.add(prose.Count(extra, "further session"), "the list is too long")
		out.Sessions = out.Sessions[:maxSessions]
	}
	out.Missing = missing
	return connect.NewResponse(out), nil
}

// EndSession implements the API. The process that has the session checks the ID's stamp.
func (s activityService) EndSession(
	ctx context.Context, req *connect.Request[activityv1.EndSessionRequest],
) (*connect.Response[activityv1.EndSessionResponse], error) {
	id, err := sessions.ParseID(req.Msg.GetId())
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	ctx, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	if id.Kind == sessions.OnGateway {
		return respond(&activityv1.EndSessionResponse{}, s.endClient(ctx, id))
	}
	return respond(&activityv1.EndSessionResponse{}, s.endThread(ctx, id))
}

func (s activityService) endClient(ctx context.Context, id sessions.ID) error {
	gateways, _, err := s.cluster.Gateways(ctx)
	for _, g := range gateways {
		if g.Name == id.Process {
			_, err := g.Activity.EndClient(ctx,
				connect.NewRequest(&activityv1.EndClientRequest{ConnectionId: &id.Connection, Stamp: &id.Stamp}))
			return err
		}
	}
	return cmp.Or(err, errcode.New(errcode.RecordMissing, "gateway", id.Process))
}

func (s activityService) endThread(ctx context.Context, id sessions.ID) error {
	tablets, err := s.listServers(ctx, "")
	for _, t := range tablets {
		if t.GetTablet() == id.Process {
			_, err := s.Agents.Activity(t.record).EndThread(ctx,
				connect.NewRequest(&activityv1.EndThreadRequest{ConnectionId: &id.Connection, Stamp: &id.Stamp}))
			return err
		}
	}
	return cmp.Or(err, errcode.New(errcode.RecordMissing, "tablet", id.Process))
}

// ExplainOnServers implements the API. It tries one gateway after another, because only some may
// know a digest.
func (s activityService) ExplainOnServers(
	ctx context.Context, req *connect.Request[activityv1.ExplainOnServersRequest],
) (*connect.Response[activityv1.ExplainOnServersResponse], error) {
	gateways, _, err := s.cluster.Gateways(ctx)
	for _, g := range gateways {
		attempt, cancel := context.WithTimeout(ctx, actionTimeout)
		var res *connect.Response[activityv1.ExplainRoutesResponse]
		res, err = g.Activity.ExplainRoutes(attempt,
			connect.NewRequest(&activityv1.ExplainRoutesRequest{Request: req.Msg}))
		cancel()
		if err == nil {
			return connect.NewResponse(&activityv1.ExplainOnServersResponse{Routes: res.Msg.GetRoutes()}), nil
		}
		if errcode.Has(err, errcode.BadQueryRequest) {
			break
		}
	}
	return nil, cmp.Or(err, errcode.New(errcode.StatisticsMissing, "any", "no gateway is registered"))
}

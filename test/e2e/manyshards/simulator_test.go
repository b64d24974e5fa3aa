package manyshards

import (
	"context"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// statusInterval is twice that of a real agent, to leave the CPU to the control node.
const statusInterval = time.Second

// simulator runs one primary for each shard. It is the agent of all of them, and finds the tablet
// of a request by the port on which that arrived.
type simulator struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	t *testing.T
	// byShard and byAgentPort do not change once the tablets are listening.
	byShard     map[string]*tablet
	byAgentPort map[int]*tablet
	running     sync.WaitGroup
	logged      sync.Map

	// mu also guards the state of the tablets.
	mu sync.Mutex
	// counts lists each number of serving shards that the topology has had since the start.
	counts []int
}

// tablet is a simulated primary.
type tablet struct {
	record *topov1.Tablet
	model  *model
	// upstream is the model of the shards whose streams write to this one.
	upstream *model

	term, demotedIn uint64
	serving         bool
	streams         []*tabletv1.StreamStatus
	// writes lists the statements that would have changed a real server.
	writes []string
}

// simulate creates the keyspace with serving sources and with targets, and runs their tablets until
// the test ends.
func simulate(t *testing.T, tp *topo.Topo, sources, targets []string) *simulator {
	s := &simulator{t: t, byShard: map[string]*tablet{}, byAgentPort: map[int]*tablet{}}
	ofSources, ofTargets := startModel(t), startModel(t)
	t.Cleanup(s.running.Wait)
	mux := http.NewServeMux()
	mux.Handle(tabletv1connect.NewTabletServiceHandler(s, connect.WithInterceptors(s.logUnimplemented())))
	agents := &http.Server{Handler: mux, Protocols: new(http.Protocols)}
	agents.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(func() { _ = agents.Close() })

	var serve []func()
	for i, shard := range slices.Concat(sources, targets) {
		tab := &tablet{model: ofSources, upstream: ofTargets, term: 1, serving: i < len(sources)}
		if !tab.serving {
			tab.model, tab.upstream = ofTargets, ofSources
		}
		agent, agentPort := listen(t)
		server, serverPort := listen(t)
		uid := uint32(i + 1)
		tab.record = &topov1.Tablet{
			Alias: new(topo.Alias("zone1", uid)), Cell: new("zone1"), Uid: &uid, Keyspace: new(keyspace), Shard: &shard,
			Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), RegisteredAt: timestamppb.Now(),
			Host: new("127.0.0.1"), AgentPort: new(uint32(agentPort)), MysqlPort: new(uint32(serverPort)),
			Flavor: new(servers.MySQL), ServerVersion: &tab.model.version,
			// A starting gateway waits for a server that has a socket. It falls back to the port.
			MysqlSocket: new("/nonexistent/mysql.sock"),
		}
		s.byShard[shard] = tab
		s.byAgentPort[agentPort] = tab
		serve = append(serve, func() { _ = agents.Serve(agent) }, func() { s.acceptSessions(server, tab) })
	}
	for _, f := range serve {
		s.running.Go(f)
	}
	s.register(tp)
	s.running.Go(func() { s.followShards(tp) })
	s.running.Go(func() { s.followMovements(tp) })
	return s
}

func listen(t *testing.T) (_ net.Listener, port int) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, l.Addr().(*net.TCPAddr).Port
}

// register writes the records that agents and `shard init` would. The tablets come first, so that
// the control node never finds a shard without its primary.
func (s *simulator) register(tp *topo.Topo) {
	ctx := s.t.Context()
	must(s.t, clusterversion.Create(ctx, tp, upgrade.Own()))
	must(s.t, tp.CreateKeyspace(ctx, &topov1.Keyspace{
		Name: new(keyspace), Durability: topov1.Durability_DURABILITY_NONE.Enum(),
	}))
	var shards []*topov1.Shard
	var g errgroup.Group
	g.SetLimit(64)
	for name, tab := range s.byShard {
		g.Go(func() error { return tp.CreateTablet(ctx, tab.record) })
		shards = append(shards, &topov1.Shard{
			Keyspace: new(keyspace), Name: &name, Term: new(tab.term), Primary: tab.record.Alias,
			Serving: new(tab.serving), CreatedAt: timestamppb.Now(),
		})
	}
	must(s.t, g.Wait())
	for batch := range slices.Chunk(shards, topo.ShardsPerTxn) {
		must(s.t, tp.CreateShards(ctx, keyspace, func([]*topov1.Shard) ([]*topov1.Shard, error) { return batch, nil }))
	}
}

// followShards gives each tablet the term and the serving state of its shard.
func (s *simulator) followShards(tp *topo.Topo) {
	for view := range tp.WatchKeyspace(s.t.Context(), keyspace) {
		s.mu.Lock()
		serving := 0
		for name, shard := range view.Shards {
			tab := s.byShard[name]
			tab.term = shard.GetTerm()
			tab.serving = shard.GetServing()
			if tab.serving {
				serving++
			}
		}
		s.counts = slices.Compact(append(s.counts, serving))
		s.mu.Unlock()
	}
}

// followMovements makes the sources of a running movement report a stream that has copied all rows.
func (s *simulator) followMovements(tp *topo.Topo) {
	for movements := range tp.WatchMovements(s.t.Context()) {
		s.mu.Lock()
		for _, tab := range s.byShard {
			tab.streams = nil
		}
		for _, m := range movements {
			if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
				continue
			}
			streams := []*tabletv1.StreamStatus{{
				Workflow: m.Workflow, Generation: m.Generation, Copied: new(true), Established: new(true),
			}}
			for _, source := range m.GetSources() {
				s.byShard[source.GetShard()].streams = streams
			}
		}
		s.mu.Unlock()
	}
}

func (s *simulator) servingCounts() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.counts)
}

// expect fails the test unless each of the shards has received a write that contains text.
func (s *simulator) expect(t *testing.T, shards []string, text string) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, shard := range shards {
		writes := s.byShard[shard].writes
		if !slices.ContainsFunc(writes, func(sql string) bool { return strings.Contains(sql, text) }) {
			t.Fatalf("shard %s has received no %q, only %.100q", shard, text, writes)
		}
	}
}

// logOnce logs a message unless one with the same beginning was logged before.
func (s *simulator) logOnce(message string) {
	if _, seen := s.logged.LoadOrStore(message[:min(len(message), 40)], true); !seen && s.t.Context().Err() == nil {
		s.t.Logf("simulator: %.300s", message)
	}
}

func (s *simulator) logUnimplemented() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			resp, err := next(ctx, req)
			if connect.CodeOf(err) == connect.CodeUnimplemented {
				s.logOnce("refused " + path.Base(req.Spec().Procedure))
			}
			return resp, err
		}
	}
}

func (s *simulator) tablet(ctx context.Context) *tablet {
	return s.byAgentPort[ctx.Value(http.LocalAddrContextKey).(*net.TCPAddr).Port]
}

// status reports little. What it leaves out is unknown, and so starts no recovery.
func (s *simulator) status(ctx context.Context) *tabletv1.FullStatus {
	tab := s.tablet(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	// A cutover starts a new term, which makes the old primary writable for the reverse streams.
	fenced := tab.demotedIn == tab.term
	rec := tab.record
	return &tabletv1.FullStatus{
		Alias: rec.Alias, Keyspace: rec.Keyspace, Shard: rec.Shard, TopoType: rec.Type, OwnType: rec.Type,
		AgentVersion: new(version.Version), TakenAt: timestamppb.Now(), Term: new(tab.term), PrimaryAlias: rec.Alias,
		Fenced: &fenced, AppAccountLocked: new(!tab.serving), Streams: &tabletv1.StreamsStatus{List: tab.streams},
		Server: &tabletv1.ServerStatus{
			Running: new(true), Responding: new(true), ReadOnly: &fenced, Flavor: rec.Flavor,
			Version: rec.ServerVersion, Executed: &tab.model.position,
		},
	}
}

func (s *simulator) GetFullStatus(
	ctx context.Context, _ *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: s.status(ctx)}), nil
}

func (s *simulator) WatchStatus(
	ctx context.Context, _ *connect.Request[tabletv1.WatchStatusRequest],
	stream *connect.ServerStream[tabletv1.WatchStatusResponse],
) error {
	return retry.Poll(ctx, statusInterval, func() (bool, error) {
		return false, stream.Send(&tabletv1.WatchStatusResponse{Status: s.status(ctx)})
	})
}

func (s *simulator) Demote(
	ctx context.Context, req *connect.Request[tabletv1.DemoteRequest],
) (*connect.Response[tabletv1.DemoteResponse], error) {
	tab := s.tablet(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	tab.demotedIn = req.Msg.GetTerm()
	return connect.NewResponse(&tabletv1.DemoteResponse{Position: &tab.model.position}), nil
}

func (s *simulator) UndoDemote(
	ctx context.Context, _ *connect.Request[tabletv1.UndoDemoteRequest],
) (*connect.Response[tabletv1.UndoDemoteResponse], error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tablet(ctx).demotedIn = 0
	return connect.NewResponse(&tabletv1.UndoDemoteResponse{}), nil
}

func (s *simulator) ExecuteSql(
	ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest],
) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	r := s.execute(s.tablet(ctx), req.Msg.GetSql())
	if r.err != nil {
		return nil, r.err
	}
	resp := &tabletv1.ExecuteSqlResponse{}
	for _, c := range r.columns {
		resp.Columns = append(resp.Columns, &tabletv1.Column{Name: &c.Name})
	}
	for _, values := range r.rows {
		row := &tabletv1.Row{}
		for _, v := range values {
			row.Values = append(row.Values, &tabletv1.Value{Text: v})
		}
		resp.Rows = append(resp.Rows, row)
	}
	return connect.NewResponse(resp), nil
}

// GetSchema lists no tables. Workflows use it only for their sizes.
func (*simulator) GetSchema(
	context.Context, *connect.Request[tabletv1.GetSchemaRequest],
) (*connect.Response[tabletv1.GetSchemaResponse], error) {
	return connect.NewResponse(&tabletv1.GetSchemaResponse{}), nil
}

func (*simulator) ReadObjects(
	context.Context, *connect.Request[tabletv1.ReadObjectsRequest],
) (*connect.Response[tabletv1.ReadObjectsResponse], error) {
	return connect.NewResponse(&tabletv1.ReadObjectsResponse{}), nil
}

func (*simulator) ApplyObjects(
	context.Context, *connect.Request[tabletv1.ApplyObjectsRequest],
) (*connect.Response[tabletv1.ApplyObjectsResponse], error) {
	return connect.NewResponse(&tabletv1.ApplyObjectsResponse{}), nil
}

func (*simulator) StopServer(
	context.Context, *connect.Request[tabletv1.StopServerRequest],
) (*connect.Response[tabletv1.StopServerResponse], error) {
	return connect.NewResponse(&tabletv1.StopServerResponse{}), nil
}

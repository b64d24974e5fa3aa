// Package orchtest simulates a shard for tests. Each server is a set of transactions, with an agent
// that serves the real RPC protocol, on a TCP port or on an in-memory connection.
//
// It models only what reparents depend on: positions, receivers, read_only and terms. It executes
// no SQL.
package orchtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/request"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Model holds the simulated servers of one shard and their replication topology.
type Model struct {
	Keyspace, Shard string
	mu              sync.Mutex
	servers         map[string]*Server
}

// Server is a simulated server and its agent. The Model's mutex protects its fields.
type Server struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	model    *Model
	http     *http.Server
	listener net.Listener
	Record   *topov1.Tablet

	alive         bool
	mute          bool // the agent does not respond
	readOnly      bool
	fenced        bool
	source        string // alias
	receiver      bool
	blocked       bool   // remote fencing cannot set read_only
	applierStuck  bool   // receives but does not apply
	losesRelayLog bool   // loses unapplied transactions at the next WaitPosition
	stalledSource string // no data arrives from this source
	pendingPolls  int    // statuses that will still omit the last commit
	term          uint64
	settings
	cloneState
	demoted   uint64        // the term in which the agent was demoted
	grantLeft time.Duration // remaining time of its lease grant
	// received and applied count transactions by originating server UUID.
	received, applied map[string]uint64
	fail              map[string]error
	hang              map[string]bool
	calls             []string
	// SQL lists the statements passed to ExecuteSql.
	SQL []string
	// Transactions are the IDs of unresolved cross-shard transactions.
	Transactions []string
	statements   request.Memory
	// IdleSessions is returned by Demote.
	IdleSessions []uint32
	// broken is the statement which fails.
	broken string
	// wake is closed and replaced on every state change, and called on every RPC.
	wake, called chan struct{}
	// awaited counts, by RPC name, the calls that Await has consumed.
	awaited map[string]int
}

// New creates a shard of read-only replicas without a source and registers them in the topology.
// Their agents listen on TCP ports.
func New(t *testing.T, tp *topo.Topo, keyspace, shard string, aliases ...string) *Model {
	t.Helper()
	return newModel(t, tp, keyspace, shard, aliases, func() (net.Listener, int) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		return l, l.Addr().(*net.TCPAddr).Port
	})
}

func newModel(
	t *testing.T, tp *topo.Topo, keyspace, shard string, aliases []string, listen func() (l net.Listener, port int),
) *Model {
	t.Helper()
	w := &Model{Keyspace: keyspace, Shard: shard, servers: make(map[string]*Server)}
	for _, alias := range aliases {
		cell, uid, err := topo.ParseAlias(alias)
		if err != nil {
			t.Fatal(err)
		}
		s := &Server{
			model: w, alive: true, readOnly: true, received: map[string]uint64{}, applied: map[string]uint64{},
			fail: map[string]error{}, hang: map[string]bool{},
			wake: make(chan struct{}), called: make(chan struct{}), awaited: map[string]int{},
		}
		mux := http.NewServeMux()
		mux.Handle(tabletv1connect.NewTabletServiceHandler(s, connect.WithInterceptors(s.faultInterceptor())))
		s.http = &http.Server{Handler: s.muteHandler(mux), Protocols: new(http.Protocols)}
		s.http.Protocols.SetHTTP1(true)
		s.http.Protocols.SetUnencryptedHTTP2(true)
		var agentPort int
		s.listener, agentPort = listen()
		var serving sync.WaitGroup
		serving.Go(func() { _ = s.http.Serve(s.listener) }) // returns when Close is called
		t.Cleanup(func() { s.Close(); serving.Wait() })
		s.Record = &topov1.Tablet{
			Alias: &alias, Cell: &cell, Uid: &uid, Keyspace: &keyspace, Shard: &shard,
			Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Host: new("127.0.0.1"),
			MysqlPort: new(10_000 + uid), AgentPort: new(uint32(agentPort)),
			Flavor:       new("mysql"),
			RegisteredAt: timestamppb.Now(),
		}
		w.mu.Lock()
		w.servers[alias] = s
		w.mu.Unlock()
		if err := tp.CreateTablet(t.Context(), s.Record); err != nil {
			t.Fatal(err)
		}
	}
	return w
}

// SetPrimary makes alias the primary of the given term and points all other servers at it, as a
// completed reparent would.
func (w *Model) SetPrimary(alias string, term uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for a, s := range w.servers {
		s.term, s.readOnly, s.source, s.receiver = term, a != alias, alias, true
		s.settings = settings{
			isPrimary: a == alias, primaryTerm: term, semiSyncSource: a == alias, semiSyncReplica: a != alias,
			storedTerm: term, storedPrimary: alias,
		}
		if a == alias {
			s.source, s.receiver = "", false
		}
		s.changed()
	}
}

// Do modifies a server under the model's mutex.
func (w *Model) Do(alias string, fn func(s *Server)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fn(w.servers[alias])
	w.settle()
	w.servers[alias].changed()
}

// Kill stops the server. Its agent keeps running.
func (s *Server) Kill() { s.alive = false }

// Mute makes all calls fail without a response from the agent.
func (s *Server) Mute() { s.mute = true }

// Close stops the agent permanently, so that connections to it are refused.
func (s *Server) Close() { _, _ = s.listener.Close(), s.http.Close() }

// Unmute reverses Mute.
func (s *Server) Unmute() { s.mute = false }

// Fence leaves a primary fenced, as if a control node had died during a planned reparent.
func (s *Server) Fence() { s.readOnly, s.fenced = true, true }

// StopReceiving stops the receiver as an operator would.
func (s *Server) StopReceiving() { s.receiver = false }

// Lag stops data from arriving from the current source, although the receiver keeps running.
func (s *Server) Lag() { s.stalledSource = s.source }

// StopApplying stalls the applier. The receiver keeps running.
func (s *Server) StopApplying() { s.applierStuck = true }

// LoseRelayLog makes the server lose its unapplied transactions at the next WaitPosition, as a
// MariaDB restart does.
func (s *Server) LoseRelayLog() { s.losesRelayLog = true }

// BreakSQL makes one statement fail.
func (s *Server) BreakSQL(sql string) { s.broken = sql }

// Fail makes the named RPC, such as "Promote", return err. A nil err clears the fault.
func (s *Server) Fail(call string, err error) { s.fail[call] = err }

// SetLeaseGrant sets the remaining time that the agent reports for its lease grant to the current
// primary.
func (s *Server) SetLeaseGrant(d time.Duration) { s.grantLeft = d }

// Hang sets whether future calls of the named RPC, such as "StopReceiver", block until they are
// canceled.
func (s *Server) Hang(call string, hangs bool) { s.hang[call] = hangs }

// Write commits a transaction on this server, whatever its role, and replicates it.
func (s *Server) Write() {
	s.applied[s.uuid()]++
	s.received[s.uuid()] = s.applied[s.uuid()]
}

// Commit starts a commit that waits for its semi-sync ACK for the given number of status requests.
// Replicas receive it immediately.
func (s *Server) Commit(polls int) {
	s.Write()
	s.pendingPolls = polls
}

// committed returns the transactions that the server reports as executed.
func (s *Server) committed() map[string]uint64 {
	if s.pendingPolls == 0 {
		return s.applied
	}
	s.pendingPolls--
	done := maps.Clone(s.applied)
	done[s.uuid()]--
	return done
}

// settle propagates transactions from sources to their replicas.
func (w *Model) settle() {
	for range w.servers { // enough rounds for the longest chain
		for _, s := range w.servers {
			source := w.servers[s.source]
			if source == nil || !s.alive || !source.alive {
				continue
			}
			if s.receiver && s.stalledSource != s.source {
				for uuid, n := range source.applied {
					s.received[uuid] = max(s.received[uuid], n)
				}
			}
			if !s.applierStuck {
				for uuid, n := range s.received {
					s.applied[uuid] = max(s.applied[uuid], n)
				}
			}
		}
	}
}

// View is the state of a server that tests can inspect.
type View struct {
	ReadOnly, Receiver bool
	// Demoted is the term in which the agent was demoted. It must not become writable again in that
	// term.
	Demoted uint64
	Source  string
	Term    uint64
	Applied string
	Calls   []string
	SQL     []string
	// Alive is false while the server is down.
	Alive        bool
	Transactions []string
}

// Refused reports whether a connection to the given server address would be refused.
func (w *Model) Refused(_ context.Context, addr string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.servers {
		if strings.HasSuffix(addr, ":"+strconv.FormatUint(uint64(s.Record.GetMysqlPort()), 10)) {
			return !s.alive
		}
	}
	return true
}

// Inspect returns the state of a server.
func (w *Model) Inspect(alias string) View {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.servers[alias]
	return View{
		ReadOnly: s.readOnly, Receiver: s.receiver, Demoted: s.demoted, Source: s.source, Term: s.term,
		Applied: formatGTIDSet(s.applied),
		Calls:   append([]string(nil), s.calls...), SQL: append([]string(nil), s.SQL...),
		Alive: s.alive, Transactions: slices.Clone(s.Transactions),
	}
}

// Await waits for a call of the named RPC that no earlier Await has consumed.
func (w *Model) Await(t *testing.T, alias, call string) {
	t.Helper()
	for {
		w.mu.Lock()
		s := w.servers[alias]
		n, wake := 0, s.called
		for _, name := range s.calls {
			if name == call {
				n++
			}
		}
		arrived := n > s.awaited[call]
		if arrived {
			s.awaited[call]++
		}
		w.mu.Unlock()
		if arrived {
			return
		}
		select {
		case <-wake:
		case <-t.Context().Done():
			t.Fatalf("%s got no call of %s", alias, call)
		}
	}
}

func (s *Server) changed() {
	close(s.wake)
	s.wake = make(chan struct{})
}

func (s *Server) uuid() string {
	return fmt.Sprintf("00000000-0000-0000-0000-%012d", s.Record.GetUid())
}

// formatGTIDSet formats transaction counts as a MySQL GTID set.
func formatGTIDSet(counts map[string]uint64) string {
	text := ""
	for uuid, n := range counts {
		if n > 0 {
			text += fmt.Sprintf("%s:1-%d,", uuid, n)
		}
	}
	if text != "" {
		text = text[:len(text)-1]
	}
	return text
}

// muteHandler returns a plain HTTP error, rather than a response from the agent, while the agent is
// muted.
func (s *Server) muteHandler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.model.mu.Lock()
		mute := s.mute
		s.model.mu.Unlock()
		if mute {
			http.Error(w, "the agent is gone", http.StatusServiceUnavailable)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// faultInterceptor records each call and injects the configured failures and hangs.
func (s *Server) faultInterceptor() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			name := req.Spec().Procedure[len("/pelorus.tablet.v1.TabletService/"):]
			s.model.mu.Lock()
			s.calls = append(s.calls, name)
			close(s.called)
			s.called = make(chan struct{})
			fail, hang := s.fail[name], s.hang[name]
			s.model.mu.Unlock()
			if hang {
				<-ctx.Done()
				return nil, connect.NewError(connect.CodeCanceled, ctx.Err())
			}
			if fail != nil {
				return nil, fail
			}
			return next(ctx, req)
		}
	}
}

// act runs fn under the mutex if the server is alive and the term is not stale. It then propagates
// replication.
func (s *Server) act(term uint64, fn func() error) error {
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	if term != 0 && term < s.term {
		return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("term %d is over, %d is the newest",
			term, s.term))
	}
	if !s.alive {
		return connect.NewError(connect.CodeUnavailable, errors.New("the server is dead"))
	}
	s.term = max(s.term, term)
	err := fn()
	s.model.settle()
	s.changed()
	return err
}

func (s *Server) status() *tabletv1.FullStatus {
	st := &tabletv1.FullStatus{
		Alias: s.Record.Alias, Term: new(s.term), TakenAt: timestamppb.Now(),
		AgentVersion: proto.String(version.Version),
		Fenced:       new(s.fenced), Server: &tabletv1.ServerStatus{
			Responding: new(s.alive), Running: new(s.alive),
		},
	}
	s.reportClone(st)
	if !s.alive {
		return st
	}
	st.Server.Flavor, st.Server.ReadOnly, st.Server.ServerUuid = new("mysql"), new(s.readOnly),
		new(s.uuid())
	if !s.readOnly {
		st.Server.CommitBlockedFor = durationpb.New(0)
	}
	st.Server.Version, st.Server.Executed = new("9.7.4"), new(formatGTIDSet(s.committed()))
	st.Server.StuckCommits = proto.Uint32(0)
	st.Replication = &tabletv1.ReplicationStatus{Configured: new(s.source != "")}
	if source := s.model.servers[s.source]; source != nil {
		if s.receiver {
			st.Lag = &tabletv1.LagStatus{SecondsBehind: proto.Uint64(0), HeartbeatLag: durationpb.New(0)}
		}
		yes := map[bool]string{true: "Yes", false: "No"}
		st.Replication.Receiver, st.Replication.Applier = new(yes[s.receiver]), new("Yes")
		st.Replication.SourceHost, st.Replication.SourcePort = source.Record.Host, source.Record.MysqlPort
		st.Replication.Received, st.Replication.Applied = new(formatGTIDSet(s.received)),
			new(formatGTIDSet(s.applied))
	}
	s.reportSettings(st)
	return st
}

// GetFullStatus implements the service.
func (s *Server) GetFullStatus(
	context.Context, *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: s.status()}), nil
}

// WatchStatus implements the service.
func (s *Server) WatchStatus(
	ctx context.Context, _ *connect.Request[tabletv1.WatchStatusRequest],
	stream *connect.ServerStream[tabletv1.WatchStatusResponse],
) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for {
		s.model.mu.Lock()
		status, wake, mute := s.status(), s.wake, s.mute
		s.model.mu.Unlock()
		if mute {
			return connect.NewError(connect.CodeUnavailable, errors.New("the agent is gone"))
		}
		if err := stream.Send(&tabletv1.WatchStatusResponse{Status: status}); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-wake:
		case <-tick.C:
		}
	}
}

// Promote implements the service.
func (s *Server) Promote(
	_ context.Context, req *connect.Request[tabletv1.PromoteRequest],
) (*connect.Response[tabletv1.PromoteResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		s.source, s.receiver, s.readOnly, s.fenced = "", false, false, false
		s.settings = settings{isPrimary: true, primaryTerm: req.Msg.GetTerm(), semiSyncSource: req.Msg.GetSemiSync()}
		for uuid, n := range s.received {
			s.applied[uuid] = max(s.applied[uuid], n)
		}
		s.applied[s.uuid()]++ // the term's first transaction
		s.received[s.uuid()] = s.applied[s.uuid()]
		return nil
	})
	return connect.NewResponse(&tabletv1.PromoteResponse{}), err
}

// Demote implements the service. The agent records the demotion even if its server is dead.
func (s *Server) Demote(
	_ context.Context, req *connect.Request[tabletv1.DemoteRequest],
) (*connect.Response[tabletv1.DemoteResponse], error) {
	resp := &tabletv1.DemoteResponse{}
	s.model.mu.Lock()
	s.demoted = max(s.demoted, req.Msg.GetTerm())
	s.model.mu.Unlock()
	err := s.act(req.Msg.GetTerm(), func() error {
		s.readOnly, s.fenced, s.isPrimary = true, true, false
		resp.Position, resp.IdleSessions = new(formatGTIDSet(s.applied)), &topov1.IdleSessions{
			Ids: s.IdleSessions,
		}
		return nil
	})
	return connect.NewResponse(resp), err
}

// UndoDemote implements the service.
func (s *Server) UndoDemote(
	_ context.Context, req *connect.Request[tabletv1.UndoDemoteRequest],
) (*connect.Response[tabletv1.UndoDemoteResponse], error) {
	s.model.mu.Lock()
	s.demoted = 0
	s.model.mu.Unlock()
	err := s.act(req.Msg.GetTerm(), func() error { s.readOnly, s.fenced, s.isPrimary = false, false, true; return nil })
	return connect.NewResponse(&tabletv1.UndoDemoteResponse{}), err
}

// SetSource implements the service.
func (s *Server) SetSource(
	_ context.Context, req *connect.Request[tabletv1.SetSourceRequest],
) (*connect.Response[tabletv1.SetSourceResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		s.source, s.receiver, s.readOnly = req.Msg.GetSourceAlias(), true, true
		s.isPrimary, s.semiSyncSource, s.semiSyncReplica = false, false, req.Msg.GetAcks()
		return nil
	})
	return connect.NewResponse(&tabletv1.SetSourceResponse{}), err
}

// StopReceiver implements the service.
func (s *Server) StopReceiver(
	_ context.Context, req *connect.Request[tabletv1.StopReceiverRequest],
) (*connect.Response[tabletv1.StopReceiverResponse], error) {
	resp := &tabletv1.StopReceiverResponse{}
	err := s.act(req.Msg.GetTerm(), func() error {
		s.receiver = false
		resp.Received, resp.Applied = new(formatGTIDSet(s.received)), new(formatGTIDSet(s.applied))
		resp.ConfirmedFor = durationpb.New(s.grantLeft)
		return nil
	})
	return connect.NewResponse(resp), err
}

// StartReceiver implements the service.
func (s *Server) StartReceiver(
	_ context.Context, req *connect.Request[tabletv1.StartReceiverRequest],
) (*connect.Response[tabletv1.StartReceiverResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error { s.receiver = s.source != ""; return nil })
	return connect.NewResponse(&tabletv1.StartReceiverResponse{}), err
}

// WaitPosition implements the service. It never waits, because simulated replication is
// instantaneous.
func (s *Server) WaitPosition(
	_ context.Context, req *connect.Request[tabletv1.WaitPositionRequest],
) (*connect.Response[tabletv1.WaitPositionResponse], error) {
	resp := &tabletv1.WaitPositionResponse{}
	err := s.act(0, func() error {
		if s.losesRelayLog {
			s.received = maps.Clone(s.applied)
		}
		have, err := parseCounts(formatGTIDSet(s.applied))
		if err != nil {
			return err
		}
		want, err := parseCounts(req.Msg.GetPosition())
		if err != nil {
			return err
		}
		reached := true
		for uuid, n := range want {
			reached = reached && have[uuid] >= n
		}
		resp.Reached, resp.Position = &reached, new(formatGTIDSet(s.applied))
		return nil
	})
	return connect.NewResponse(resp), err
}

// ExecuteSql implements the service. It records the statement, or fails if BreakSQL named it.
func (s *Server) ExecuteSql(
	ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest],
) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	call, err := request.Read(req.Header(), req.Spec().Procedure, req.Msg)
	if err != nil {
		return nil, err
	}
	call.ID = cmp.Or(call.ID, request.NewID())
	err = s.statements.Do(ctx, call, time.Time{}, func(context.Context) (bool, error) {
		err := s.execute(req)
		return err == nil, err
	})
	return connect.NewResponse(&tabletv1.ExecuteSqlResponse{}), err
}

// RetryTransaction implements the service. The transaction commits.
func (s *Server) RetryTransaction(
	_ context.Context, req *connect.Request[tabletv1.RetryTransactionRequest],
) (*connect.Response[tabletv1.RetryTransactionResponse], error) {
	return connect.NewResponse(&tabletv1.RetryTransactionResponse{}), s.resolve(req.Msg.GetTxnId())
}

// DiscardTransaction implements the service.
func (s *Server) DiscardTransaction(
	_ context.Context, req *connect.Request[tabletv1.DiscardTransactionRequest],
) (*connect.Response[tabletv1.DiscardTransactionResponse], error) {
	return connect.NewResponse(&tabletv1.DiscardTransactionResponse{}), s.resolve(req.Msg.GetTxnId())
}

func (s *Server) resolve(txnID string) error {
	return s.act(0, func() error {
		i := slices.Index(s.Transactions, txnID)
		if i < 0 {
			return connect.NewError(connect.CodeNotFound, errors.New("no such transaction"))
		}
		s.Transactions = slices.Delete(s.Transactions, i, i+1)
		return nil
	})
}

func (s *Server) execute(req *connect.Request[tabletv1.ExecuteSqlRequest]) error {
	return s.act(0, func() error {
		if s.broken != "" && s.broken == req.Msg.GetSql() {
			return connect.NewError(connect.CodeInvalidArgument,
				errors.New("1064 (42000): you have an error in your SQL syntax"))
		}
		s.SQL = append(s.SQL, req.Msg.GetSql())
		return nil
	})
}

// StartServer implements the service.
func (s *Server) StartServer(
	context.Context, *connect.Request[tabletv1.StartServerRequest],
) (*connect.Response[tabletv1.StartServerResponse], error) {
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	s.alive = true
	return connect.NewResponse(&tabletv1.StartServerResponse{}), nil
}

// StopServer implements the service.
func (s *Server) StopServer(
	context.Context, *connect.Request[tabletv1.StopServerRequest],
) (*connect.Response[tabletv1.StopServerResponse], error) {
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	s.alive = false
	return connect.NewResponse(&tabletv1.StopServerResponse{}), nil
}

// parseCounts is the inverse of formatGTIDSet. It also accepts the canonical form, which may be
// reordered and may have single numbers.
func parseCounts(text string) (map[string]uint64, error) {
	counts := make(map[string]uint64)
	if text == "" {
		return counts, nil
	}
	parsed, err := gtid.ParseSet(text)
	if err != nil {
		return nil, err
	}
	for line := range strings.SplitSeq(parsed.String(), ",") {
		uuid, rng, _ := strings.Cut(strings.TrimSpace(line), ":")
		_, last, found := strings.Cut(rng, "-")
		if !found {
			last = rng
		}
		if counts[uuid], err = strconv.ParseUint(last, 10, 64); err != nil {
			return nil, err
		}
	}
	return counts, nil
}

package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	osexec "os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/damage"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/fitness"
	"github.com/pelorusdb/pelorus/internal/agent/health"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// newBareAgent returns an agent with no running server. Its persisted term is 4, and the shard
// record is in term 5.
func newBareAgent(t *testing.T) (*Agent, *service, *partitionableStore) {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	topoStore := &partitionableStore{Store: store}
	a := &Agent{
		cfg: Config{Alias: "zone1-101", Keyspace: "shop", Shard: "-80", Dir: t.TempDir()},
		log: slog.New(slog.NewTextHandler(io.Discard, nil)), topo: topo.New(topoStore),
		op: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		role: roleState{voter: lease.NewVoter(keeper.Boottime())},
	}
	a.watchdog, a.fitness = a.newWatchdog(dba.Config{}), fitness.New(nil, a.cfg.Dir)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(a.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}))
	must(a.topo.CreateShard(t.Context(), &topov1.Shard{
		Keyspace: new("shop"), Name: new("-80"), Term: proto.Uint64(5),
		Primary: new("zone1-102"),
	}))
	var err error
	a.stateFile, err = statefile.Open(a.cfg.Dir)
	must(err)
	must(a.stateFile.Update(func(st *statefile.State) { st.Term = 4 }))
	a.rejoin, err = rejoin.New(rejoin.Config{
		Dir: a.cfg.Dir, Alias: a.cfg.Alias, Server: newServer(t, a.cfg.Dir), Tablet: rejoinAdapter{a}, Log: a.log,
	})
	must(err)
	return a, &service{Rejoin: a.rejoin, agent: a}, topoStore
}

// newServer returns a stopped server with no data directory.
func newServer(t *testing.T, dir string) *mysqld.Server {
	t.Helper()
	srv, err := mysqld.New(t.Context(), mysqld.Config{
		Dir: dir, Binary: servers.Binary(t, servers.Flavors()[0]), Port: 1, Bind: "127.0.0.1", ServerID: 101,
	})
	if err != nil {
		t.Fatal(err)
	}
	return srv
}

// termRule describes how an RPC is protected against stale and nonexistent terms.
type termRule string

const (
	// rejectsBadTerm means that the request's term is validated and persisted before the RPC acts.
	rejectsBadTerm termRule = "rejects an invalid term"
	// declinesBadTerm means that an invalid term yields a negative response instead of an error.
	declinesBadTerm termRule = "declines an invalid term in its response"
	// readOnlyRPC means that the RPC changes nothing.
	readOnlyRPC termRule = "changes nothing"
	// termIndependent means that the RPC changes state unrelated to a term, on behalf of the
	// operator or of the caller that created the state.
	termIndependent termRule = "is independent of the term"
)

// termRules covers every RPC of the tablet service.
var termRules = map[string]termRule{
	"GetFullStatus": readOnlyRPC, "WatchStatus": readOnlyRPC, "WaitPosition": readOnlyRPC, "GetSchema": readOnlyRPC,
	"ListTransactions": readOnlyRPC, "ListErrant": readOnlyRPC, "ReadErrant": readOnlyRPC,
	"SendData": readOnlyRPC, // only sends a copy; InstallClone checks the term
	"Promote":  rejectsBadTerm, "Demote": rejectsBadTerm, "UndoDemote": rejectsBadTerm, "SetSource": rejectsBadTerm,
	"StopReceiver": rejectsBadTerm, "StartReceiver": rejectsBadTerm,
	"FenceServer": rejectsBadTerm, "SetSemiSync": rejectsBadTerm, "SaveErrant": rejectsBadTerm, "Clone": rejectsBadTerm,
	"InstallClone":       rejectsBadTerm,
	"GetStreamPassword":  readOnlyRPC,
	"ConfirmLeadership":  declinesBadTerm,
	"StartServer":        termIndependent, // the server starts fenced and gets its role from the topology
	"StopServer":         termIndependent, // can only stop writes
	"ExecuteSql":         termIndependent, // equivalent to an administrator's session on the server
	"RetryTransaction":   termIndependent, // acts only on the primary, which consults the coordinator
	"DiscardTransaction": termIndependent, // likewise, at the operator's request
	"AbandonClone":       termIndependent, // affects only a clone that is not installed
	"SetDivergence":      termIndependent, // describes the data, whichever tablet is primary
	"SortIndexes":        termIndependent, // changes no row and logs nothing
	"ReadObjects":        termIndependent,
	"ApplyObjects":       termIndependent, // acts only on the writable primary
	"ReassignDefiners":   termIndependent, // acts only on the writable primary
}

// TestEveryRPCHasTermRule verifies that every RPC with a term rejects stale and nonexistent terms
// and does not persist them. A new RPC must be added to termRules.
func TestEveryRPCHasTermRule(t *testing.T) {
	methods := tabletv1.File_pelorus_tablet_v1_tablet_proto.Services().ByName("TabletService").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		name, hasTerm := string(m.Name()), m.Input().Fields().ByName("term") != nil
		r, known := termRules[name]
		if !known {
			t.Errorf("%s has no rule", name)
		}
		if byTerm := r == rejectsBadTerm || r == declinesBadTerm; hasTerm != byTerm {
			t.Errorf("%s: its request has a term: %v, and it %s", name, hasTerm, r)
		}
		if !hasTerm {
			continue
		}
		t.Run(name, func(t *testing.T) {
			a, s, topoStore := newBareAgent(t)
			for _, call := range []struct {
				what        string
				term        uint64
				unreachable bool
			}{
				{"a stale term", 3, false},
				{"the next term, which has not begun", 6, false},
				{"a nonexistent term", 1 << 63, false},
				{"a nonexistent term with the topology unreachable", 1 << 63, true},
			} {
				topoStore.unreachable.Store(call.unreachable)
				if refused, err := callWithTerm(t, s, name, call.term); !refused {
					t.Errorf("%s is not refused: %v", call.what, err)
				}
				if got := a.stateFile.State(); got != (statefile.State{Term: 4}) {
					t.Errorf("after %s the persistent state is %+v", call.what, got)
				}
			}
		})
	}
	if len(termRules) != methods.Len() {
		t.Errorf("%d rules for %d calls", len(termRules), methods.Len())
	}
}

// callWithTerm invokes the named RPC and reports whether it was rejected because of its term.
func callWithTerm(t *testing.T, s *service, name string, term uint64) (refused bool, err error) {
	t.Helper()
	method := reflect.ValueOf(s).MethodByName(name)
	req := reflect.New(method.Type().In(1).Elem())
	msg := reflect.New(req.Elem().FieldByName("Msg").Type().Elem())
	req.Elem().FieldByName("Msg").Set(msg)
	msg.Elem().FieldByName("Term").Set(reflect.ValueOf(&term))
	if f := msg.Elem().FieldByName("Alias"); f.IsValid() {
		f.Set(reflect.ValueOf(new("zone1-102")))
	}
	out := method.Call([]reflect.Value{reflect.ValueOf(t.Context()), req})
	err, _ = out[1].Interface().(error)
	if answer, ok := out[0].Interface().(*connect.Response[tabletv1.ConfirmLeadershipResponse]); ok {
		return err == nil && answer.Msg.GetRefusal() != "" && answer.Msg.ConfirmedFor == nil, err
	}
	code := connect.CodeOf(err)
	return code == connect.CodeFailedPrecondition || code == connect.CodeAborted, err
}

// TestValidateTerm checks which request terms the agent accepts.
func TestValidateTerm(t *testing.T) {
	for name, tt := range map[string]struct {
		term, seen        uint64
		unreachable, gone bool
		want              connect.Code // 0 if the term is accepted
	}{
		"known":                                 {term: 4},
		"known from the cached view":            {term: 9, seen: 9},
		"equal to the shard record":             {term: 5},
		"above the record":                      {term: 6, want: connect.CodeFailedPrecondition},
		"a shard that was deleted":              {term: 5, gone: true, want: connect.CodeFailedPrecondition},
		"known, topology unreachable":           {term: 4, unreachable: true},
		"next term, topology unreachable":       {term: 5, unreachable: true},
		"two terms ahead, topology unreachable": {term: 6, unreachable: true, want: connect.CodeAborted},
		"largest term, topology unreachable":    {term: 1<<64 - 1, unreachable: true, want: connect.CodeAborted},
		"cached term, topology unreachable":     {term: 6, seen: 6, unreachable: true},
	} {
		t.Run(name, func(t *testing.T) {
			a, _, topoStore := newBareAgent(t)
			if tt.seen > 0 {
				a.role.view = &topo.ShardView{Shard: &topov1.Shard{Term: &tt.seen}}
			}
			if tt.gone {
				a.cfg.Shard = "80-"
			}
			topoStore.unreachable.Store(tt.unreachable)
			err := a.validateTerm(t.Context(), tt.term)
			if got := connect.CodeOf(err); (err == nil) != (tt.want == 0) || err != nil && got != tt.want {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
}

// TestGrantedTermIsPersisted verifies that a tablet refuses lease grants for terms older than one
// it has granted.
func TestGrantedTermIsPersisted(t *testing.T) {
	a, s, _ := newBareAgent(t)
	for _, tt := range []struct {
		term, newer uint64
	}{{4, 0}, {5, 0}, {4, 5}} {
		r, err := s.ConfirmLeadership(t.Context(),
			connect.NewRequest(&tabletv1.ConfirmLeadershipRequest{Alias: new("zone1-102"), Term: &tt.term}))
		if err != nil || (r.Msg.ConfirmedFor != nil) != (tt.newer == 0) || r.Msg.GetNewerTerm() != tt.newer {
			t.Errorf("term %d: %v, %v", tt.term, r, err)
		}
	}
	if got := a.stateFile.State().Term; got != 5 {
		t.Errorf("persisted term is %d", got)
	}
}

// TestReconcileDoesNotFenceDuringDemote verifies that the reconcile loop does not disconnect
// clients while Demote is draining them.
func TestReconcileDoesNotFenceDuringDemote(t *testing.T) {
	a, _, _ := newBareAgent(t)
	a.srv, a.registry = newServer(t, a.cfg.Dir), prometheus.NewRegistry()
	a.rewinder = a.newRewinder()
	a.damage = damage.New(a.srv, a.cfg.Alias, a.log)
	a.role.view = &topo.ShardView{
		Shard: &topov1.Shard{Term: proto.Uint64(5), Primary: &a.cfg.Alias},
		Tablets: map[string]*topov1.Tablet{
			a.cfg.Alias: {Alias: &a.cfg.Alias, Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum()},
		},
	}
	if err := a.stateFile.Revoke(func(st *statefile.State) { st.Term, st.DemotedTerm = 5, 5 }); err != nil {
		t.Fatal(err)
	}
	a.demoting.Add(1)
	if err := a.reconcileOnce(t.Context(), &mysqld.RestartBackoff{}); err != nil {
		t.Errorf("during the demotion: %v", err)
	}
	a.demoting.Add(-1)
	// The error about the missing data directory shows that the pass reached the server.
	if err := a.reconcileOnce(t.Context(), &mysqld.RestartBackoff{}); err == nil ||
		!strings.Contains(err.Error(), "is missing") {
		t.Errorf("after the demotion: %v", err)
	}
}

// logLines is a writer that sends each log line to the channel.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

// TestRemovedTabletDoesNotRegister verifies that a tablet stopped by the removal of its shard does
// not register again until the shard exists. A new tablet may register before its shard is created.
func TestRemovedTabletDoesNotRegister(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, stopped := range []bool{false, true} {
		a, _, _ := newBareAgent(t)
		a.srv, a.cfg.Shard, a.cfg.Type = newServer(t, a.cfg.Dir), "80-", "replica"
		logged := make(logLines, 10)
		a.log = slog.New(slog.NewTextHandler(logged, nil))
		if err := a.stateFile.Update(func(st *statefile.State) { st.Stopped = stopped }); err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() { defer close(done); _ = a.register(t.Context(), l, false, func() {}) }()
		first := <-logged
		if _, _, err := a.topo.TabletByAlias(t.Context(), a.cfg.Alias); errors.Is(err, topo.ErrNotFound) != stopped ||
			strings.Contains(first, "a stopped tablet is not registered") != stopped {
			t.Errorf("stopped: %v, its record: %v, its log: %s", stopped, err, first)
		}
		if err := a.topo.CreateShard(t.Context(),
			&topov1.Shard{Keyspace: &a.cfg.Keyspace, Name: &a.cfg.Shard}); err != nil {
			t.Fatal(err)
		}
		<-done
		if _, _, err := a.topo.TabletByAlias(t.Context(), a.cfg.Alias); err != nil {
			t.Errorf("stopped: %v, when there is a shard: %v", stopped, err)
		}
	}
}

// TestStopOnFullDisk verifies that the server is shut down, and not left writable and unmanaged,
// when the agent cannot persist the stopped flag.
func TestStopOnFullDisk(t *testing.T) {
	a, s, _ := newBareAgent(t)
	a.srv, a.db, a.hostMonitor = newServer(t, t.TempDir()), dba.Open(dba.Config{}), health.NewHostMonitor()
	cmd := osexec.Command("/bin/sh", "-c", "read end", "/usr/sbin/mysqld",
		"--defaults-file="+filepath.Join(a.srv.Dir(), "my.cnf"))
	if _, err := cmd.StdinPipe(); err != nil { // it is never written to
		t.Fatal(err)
	}
	if err := errors.Join(os.RemoveAll(a.cfg.Dir), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = errors.Join(cmd.Process.Kill(), cmd.Wait()) }() // already exited unless the test fails
	running, err := a.srv.Find()
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.StopServer(t.Context(), connect.NewRequest(&tabletv1.StopServerRequest{KeepDown: new(true)}))
	if err == nil || !strings.Contains(err.Error(), "a restarted agent would start it again") {
		t.Errorf("the failure was not reported: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := running.Wait(ctx); err != nil {
		t.Errorf("the server was not asked to shut down: %v", err)
	}
}

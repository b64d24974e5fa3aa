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
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/vitals"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/servers"
)

// bare is an agent of a shard whose record is of term 5, without a server that runs. It remembers term 4.
func bare(t *testing.T) (*Agent, *service, *farStore) {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	far := &farStore{Store: store}
	a := &Agent{
		cfg: Config{Alias: "zone1-101", Keyspace: "shop", Shard: "-80", Dir: t.TempDir()}, log: slog.New(slog.NewTextHandler(io.Discard, nil)), topo: topo.New(far),
		op: make(chan struct{}, 1), wake: make(chan struct{}, 1), witness: lease.NewWitness(keeper.Boottime()),
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(a.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: proto.String("shop")}))
	must(a.topo.CreateShard(t.Context(), &topov1.Shard{Keyspace: proto.String("shop"), Name: proto.String("-80"), Term: proto.Uint64(5), Primary: proto.String("zone1-102")}))
	var err error
	a.memory, err = memory.Open(a.cfg.Dir)
	must(err)
	must(a.memory.Change(func(st *memory.State) { st.Term = 4 }))
	a.rejoin, err = rejoin.New(rejoin.Config{Dir: a.cfg.Dir, Alias: a.cfg.Alias, Server: newServer(t, a.cfg.Dir), Tablet: tablet{a}, Log: a.log})
	must(err)
	return a, &service{Rejoin: a.rejoin, agent: a}, far
}

// newServer is a server that does not run, and has no data.
func newServer(t *testing.T, dir string) *mysqld.Server {
	t.Helper()
	srv, err := mysqld.New(t.Context(), mysqld.Config{Dir: dir, Binary: servers.Binary(t, servers.Families()[0]), Port: 1, Bind: "127.0.0.1", ServerID: 101})
	if err != nil {
		t.Fatal(err)
	}
	return srv
}

// rule says what keeps a call from doing harm in a reign that is over, or from naming one that there never was.
type rule string

const (
	// admitted: it carries a term, which is checked and remembered before anything is done.
	admitted rule = "admitted by its term"
	// answered: it carries a term, and a wrong one is answered and not refused.
	answered rule = "answered by its term"
	// looks: it changes nothing.
	looks rule = "changes nothing"
	// anytime: it changes what belongs to no reign, by the word of a person or of whoever began it.
	anytime rule = "belongs to no reign"
)

// rules has every call of the agent's service.
var rules = map[string]rule{
	"GetFullStatus": looks, "WatchStatus": looks, "WaitPosition": looks, "GetSchema": looks, "ListTransactions": looks, "ListExtra": looks, "ReadExtra": looks,
	"SendData": looks, // what it sends is a copy, and who puts a copy in place is admitted by InstallClone
	"Promote":  admitted, "Demote": admitted, "UndoDemote": admitted, "SetSource": admitted, "StopReceiver": admitted, "StartReceiver": admitted,
	"FenceServer": admitted, "SetSemiSync": admitted, "SaveExtra": admitted, "Clone": admitted, "InstallClone": admitted,
	"ConfirmReign":       answered,
	"StartServer":        anytime, // the server starts closed, and gets its role from the topology
	"StopServer":         anytime, // it closes
	"ExecuteSql":         anytime, // the administrator's statements are as good as a session on the server
	"RetryTransaction":   anytime, // the primary alone has any, and asks those who decide
	"DiscardTransaction": anytime, // the same, by a person
	"AbandonClone":       anytime, // it names a copy that is not in place
}

// TestEveryCallHasARule: no call that acts in a reign is taken of one that is over or that nobody has heard of, and what such a call names is not
// remembered. A new call has to be given its rule here.
func TestEveryCallHasARule(t *testing.T) {
	methods := tabletv1.File_pelorus_tablet_v1_tablet_proto.Services().ByName("TabletService").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		name, hasTerm := string(m.Name()), m.Input().Fields().ByName("term") != nil
		r, known := rules[name]
		if !known {
			t.Errorf("%s has no rule", name)
		}
		if byTerm := r == admitted || r == answered; hasTerm != byTerm {
			t.Errorf("%s: its request has a term: %v, and it %s", name, hasTerm, r)
		}
		if !hasTerm {
			continue
		}
		t.Run(name, func(t *testing.T) {
			a, s, far := bare(t)
			for _, call := range []struct {
				what string
				term uint64
				away bool
			}{
				{"a reign that is over", 3, false},
				{"the next reign, which has not begun", 6, false},
				{"a reign that nobody has heard of", 1 << 63, false},
				{"the same while the topology is away", 1 << 63, true},
			} {
				far.away.Store(call.away)
				if refused, err := callWith(t, s, name, call.term); !refused {
					t.Errorf("%s is not refused: %v", call.what, err)
				}
				if got := a.memory.State(); got != (memory.State{Term: 4}) {
					t.Errorf("after %s it remembers %+v", call.what, got)
				}
			}
		})
	}
	if len(rules) != methods.Len() {
		t.Errorf("%d rules for %d calls", len(rules), methods.Len())
	}
}

// callWith makes a call by its name, and says whether it was refused because of its term.
func callWith(t *testing.T, s *service, name string, term uint64) (refused bool, err error) {
	t.Helper()
	method := reflect.ValueOf(s).MethodByName(name)
	req := reflect.New(method.Type().In(1).Elem())
	msg := reflect.New(req.Elem().FieldByName("Msg").Type().Elem())
	req.Elem().FieldByName("Msg").Set(msg)
	msg.Elem().FieldByName("Term").Set(reflect.ValueOf(&term))
	if f := msg.Elem().FieldByName("Alias"); f.IsValid() {
		f.Set(reflect.ValueOf(proto.String("zone1-102")))
	}
	out := method.Call([]reflect.Value{reflect.ValueOf(t.Context()), req})
	err, _ = out[1].Interface().(error)
	if answer, ok := out[0].Interface().(*connect.Response[tabletv1.ConfirmReignResponse]); ok {
		return err == nil && answer.Msg.GetRefusal() != "" && answer.Msg.ConfirmedFor == nil, err
	}
	code := connect.CodeOf(err)
	return code == connect.CodeFailedPrecondition || code == connect.CodeAborted, err
}

// TestBelieve: which terms an agent takes from a caller that it does not know itself.
func TestBelieve(t *testing.T) {
	for name, tt := range map[string]struct {
		term, seen uint64
		away, gone bool
		want       connect.Code // 0: it is believed
	}{
		"known":                             {term: 4},
		"known, of an older record":         {term: 9, seen: 9},
		"the record's":                      {term: 5},
		"above the record":                  {term: 6, want: connect.CodeFailedPrecondition},
		"a shard that was deleted":          {term: 5, gone: true, want: connect.CodeFailedPrecondition},
		"known, topology away":              {term: 4, away: true},
		"the next, topology away":           {term: 5, away: true},
		"one further, topology away":        {term: 6, away: true, want: connect.CodeAborted},
		"the largest, topology away":        {term: 1<<64 - 1, away: true, want: connect.CodeAborted},
		"what was seen last, topology away": {term: 6, seen: 6, away: true},
	} {
		t.Run(name, func(t *testing.T) {
			a, _, far := bare(t)
			if tt.seen > 0 {
				a.view = &topo.ShardView{Shard: &topov1.Shard{Term: &tt.seen}}
			}
			if tt.gone {
				a.cfg.Shard = "80-"
			}
			far.away.Store(tt.away)
			err := a.believe(t.Context(), tt.term)
			if got := connect.CodeOf(err); (err == nil) != (tt.want == 0) || err != nil && got != tt.want {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
}

// TestConfirmedTermIsRemembered: a tablet that has given its word to a reign confirms none before it.
func TestConfirmedTermIsRemembered(t *testing.T) {
	a, s, _ := bare(t)
	for _, tt := range []struct {
		term, newer uint64
	}{{4, 0}, {5, 0}, {4, 5}} {
		r, err := s.ConfirmReign(t.Context(), connect.NewRequest(&tabletv1.ConfirmReignRequest{Alias: proto.String("zone1-102"), Term: &tt.term}))
		if err != nil || (r.Msg.ConfirmedFor != nil) != (tt.newer == 0) || r.Msg.GetNewerTerm() != tt.newer {
			t.Errorf("term %d: %v, %v", tt.term, r, err)
		}
	}
	if got := a.memory.State().Term; got != 5 {
		t.Errorf("it remembers term %d", got)
	}
}

// TestDemotedByOne: while a call ends the reign, which lets clients finish, the agent's own look does not cut them off.
func TestDemotedByOne(t *testing.T) {
	a, _, _ := bare(t)
	a.srv = newServer(t, a.cfg.Dir)
	a.view = &topo.ShardView{
		Shard:   &topov1.Shard{Term: proto.Uint64(5), Primary: &a.cfg.Alias},
		Tablets: map[string]*topov1.Tablet{a.cfg.Alias: {Alias: &a.cfg.Alias, Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum()}},
	}
	if err := a.memory.End(func(st *memory.State) { st.Term, st.DemotedTerm = 5, 5 }); err != nil {
		t.Fatal(err)
	}
	a.demoting.Add(1)
	if err := a.keepOnce(t.Context(), &mysqld.Restarts{}); err != nil {
		t.Errorf("while it is demoted: %v", err)
	}
	a.demoting.Add(-1)
	// There is no data directory, which it finds when it goes to the server.
	if err := a.keepOnce(t.Context(), &mysqld.Restarts{}); err == nil || !strings.Contains(err.Error(), "is gone") {
		t.Errorf("when nobody demotes it any more: %v", err)
	}
}

// lines are those of a log.
type lines chan string

func (l lines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

// TestRemovedStaysAway: a tablet whose server was stopped as its shard was removed does not come back with its agent, until there is such a shard again. A new one may come before its shard.
func TestRemovedStaysAway(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, stopped := range []bool{false, true} {
		a, _, _ := bare(t)
		a.srv, a.cfg.Shard, a.cfg.Type = newServer(t, a.cfg.Dir), "80-", "replica"
		said := make(lines, 10)
		a.log = slog.New(slog.NewTextHandler(said, nil))
		if err := a.memory.Change(func(st *memory.State) { st.Stopped = stopped }); err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() { defer close(done); a.register(t.Context(), l) }()
		first := <-said
		if _, _, err := a.topo.TabletByAlias(t.Context(), a.cfg.Alias); errors.Is(err, topo.ErrNotFound) != stopped || strings.Contains(first, "told to stay down") != stopped {
			t.Errorf("stopped: %v, its record: %v, its log: %s", stopped, err, first)
		}
		if err := a.topo.CreateShard(t.Context(), &topov1.Shard{Keyspace: &a.cfg.Keyspace, Name: &a.cfg.Shard}); err != nil {
			t.Fatal(err)
		}
		<-done
		if _, _, err := a.topo.TabletByAlias(t.Context(), a.cfg.Alias); err != nil {
			t.Errorf("stopped: %v, when there is a shard: %v", stopped, err)
		}
	}
}

// TestStopOnFullDisk: a server is not left open with nobody who looks after it because the agent cannot note that it is to stay down.
func TestStopOnFullDisk(t *testing.T) {
	a, s, _ := bare(t)
	a.srv, a.db, a.vitals = newServer(t, t.TempDir()), dba.Open(dba.Config{}), vitals.New()
	cmd := osexec.Command("/bin/sh", "-c", "read end", "/usr/sbin/mysqld", "--defaults-file="+filepath.Join(a.srv.Dir(), "my.cnf"))
	if _, err := cmd.StdinPipe(); err != nil { // it is never written to
		t.Fatal(err)
	}
	if err := errors.Join(os.RemoveAll(a.cfg.Dir), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = errors.Join(cmd.Process.Kill(), cmd.Wait()) }() // it has ended, unless the test fails
	running, err := a.srv.Find()
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.StopServer(t.Context(), connect.NewRequest(&tabletv1.StopServerRequest{KeepDown: proto.Bool(true)}))
	if err == nil || !strings.Contains(err.Error(), "the next agent would start it again") {
		t.Errorf("the failure is not told: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := running.Wait(ctx); err != nil {
		t.Errorf("the server was not asked to end: %v", err)
	}
}

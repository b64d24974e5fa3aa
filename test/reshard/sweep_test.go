package reshard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/control/vschemas"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/orch/fleet"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/reshard/shards"
	"github.com/pelorusdb/pelorus/internal/reshard/tables"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
	real "github.com/pelorusdb/pelorus/test/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

const (
	one, low, high = "-", "-80", "80-"
	id             = "shop.split"
	// main is the keyspace of the one shard where tables are moved.
	main = "main"
	// patience bounds each wait for agents and streams.
	patience = time.Minute
)

// world is three real servers with their agents. One has rows, and two more get them: as shards of the same keyspace that do not serve, or of another one that does.
type world struct {
	t      *testing.T
	source string // the keyspace of the one
	store  *mem.Store
	topo   *topo.Topo
	creds  credentials.Credentials
	dialer *fleet.Dialer
	agents map[string]*hand
	// away are agents that will be back.
	away sync.WaitGroup
	// home is how it looks before anything was done. kept says that a cancel has left the copied tables, which are a person's to remove.
	home string
	kept bool
	// other is the kind of its workflows, if that is neither reshard nor movetables.
	other run.Kind
}

// hand is an agent that can be stopped and started again.
type hand struct {
	cfg  agent.Config
	stop context.CancelFunc
	done chan error
}

func newWorld(t *testing.T, family, source string) *world {
	t.Helper()
	w := &world{t: t, source: source, store: mem.New(), creds: credentials.Generate(), dialer: fleet.NewDialer(), agents: map[string]*hand{}}
	t.Cleanup(func() { w.store.Close() })
	t.Cleanup(w.dialer.Close)
	w.topo = topo.New(w.store).WithLogger(slog.New(slog.DiscardHandler))
	ctx := t.Context()
	for _, k := range slices.Compact([]string{"shop", source}) {
		must(t, w.topo.CreateKeyspace(ctx, &topov1.Keyspace{Name: &k, Durability: topov1.Durability_DURABILITY_NONE.Enum()}))
	}
	_, err := w.topo.PutVSchema(ctx, "shop", &topov1.VSchema{Json: proto.String(`{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {
		"item": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "country": {"type": "reference"}}}`)}, 0)
	must(t, err)
	dir := real.TempDir(t)
	file := filepath.Join(dir, "credentials.yaml")
	must(t, w.creds.Save(file))
	for i, shard := range []string{one, low, high} {
		alias := fmt.Sprintf("zone1-%d01", i+1)
		must(t, w.topo.CreateShard(ctx, &topov1.Shard{Keyspace: proto.String(w.keyspace(shard)), Name: &shard, Serving: proto.Bool(shard == one || source != "shop"), Term: proto.Uint64(0)}))
		cfg := agent.DefaultConfig()
		cfg.Alias, cfg.Keyspace, cfg.Shard, cfg.Dir = alias, w.keyspace(shard), shard, filepath.Join(dir, alias)
		cfg.Credentials, cfg.Etcd = file, []string{"in memory"}
		cfg.Listen = net.JoinHostPort("127.0.0.1", strconv.Itoa(real.FreePort(t)))
		cfg.ServerBinary, cfg.ServerPort, cfg.BufferPoolBytes = real.Binary(t, family), real.FreePort(t), 32<<20
		w.agents[shard] = &hand{cfg: cfg}
		w.startAgent(shard)
		t.Cleanup(func() { w.stopAgent(shard); w.killServer(shard) })
	}
	for i, shard := range []string{one, low, high} {
		w.await("the server runs", func() error { // before somebody reigns it may be empty
			if err := w.sql(shard); err != nil && !strings.Contains(err.Error(), "Unknown database") {
				return err
			}
			return nil
		})
		must(t, w.topo.UpdateShard(ctx, w.keyspace(shard), shard, func(rec *topov1.Shard) error {
			rec.Term, rec.Primary = proto.Uint64(1), proto.String(fmt.Sprintf("zone1-%d01", i+1))
			return nil
		}))
	}
	w.await("the server is open", func() error {
		return w.sql(one, "CREATE TABLE IF NOT EXISTS item (id BIGINT PRIMARY KEY, name VARCHAR(50))", "CREATE TABLE IF NOT EXISTS country (code CHAR(2) PRIMARY KEY)")
	})
	must(t, w.sql(one, "INSERT INTO country VALUES ('de'), ('nz')", "INSERT INTO item WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < 500) SELECT i, CONCAT('item ', i) FROM n"))
	w.home = w.state(t)
	return w
}

// keyspace is that of a shard.
func (w *world) keyspace(shard string) string {
	if shard == one {
		return w.source
	}
	return "shop"
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *world) startAgent(shard string) {
	h := w.agents[shard]
	ctx, cancel := context.WithCancel(context.Background())
	h.stop, h.done = cancel, make(chan error, 1)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	if os.Getenv("PELORUS_LOG") != "" {
		log = slog.Default()
	}
	go func() { h.done <- agent.RunWith(ctx, h.cfg, log, agent.Parts{Store: w.store}) }()
}

func (w *world) stopAgent(shard string) {
	h := w.agents[shard]
	if h.stop == nil {
		return
	}
	h.stop()
	if err := <-h.done; err != nil {
		w.t.Errorf("the agent of %s: %v", shard, err)
	}
	h.stop = nil
}

func (w *world) killServer(shard string) {
	cfg := w.agents[shard].cfg
	srv, err := mysqld.New(context.Background(), mysqld.Config{Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort, Bind: "127.0.0.1", ServerID: 1})
	if err == nil {
		err = srv.Kill()
	}
	if err != nil {
		w.t.Error(err)
	}
}

// dial opens a session on a shard's server.
func (w *world) dial(shard string, as credentials.Login) (*client.Conn, error) {
	return client.Dial(context.Background(), client.Config{
		Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(w.agents[shard].cfg.ServerPort)), User: as.User, Password: as.Password, Database: w.keyspace(shard),
	})
}

func (w *world) sql(shard string, statements ...string) error {
	conn, err := w.dial(shard, w.creds.DBA)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, s := range statements {
		if _, err := conn.Exec(context.Background(), s); err != nil {
			return fmt.Errorf("%.100s: %w", s, err)
		}
	}
	return nil
}

// rows reads one column.
func (w *world) rows(shard, query string) ([]string, error) {
	conn, err := w.dial(shard, w.creds.DBA)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(context.Background(), query)
	out := make([]string, len(rows))
	for i, r := range rows {
		out[i] = r[0].String()
	}
	return out, err
}

func (w *world) await(what string, ok func() error) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		err := ok()
		if err == nil {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			w.t.Fatalf("never: %s: %v", what, err)
		}
	}
}

// state is all that a workflow may change, in words, once agents and streams have come to rest.
func (w *world) state(t *testing.T) string {
	t.Helper()
	w.away.Wait()
	text := ""
	w.await("agents and streams come to rest", func() (err error) {
		text, err = w.look()
		return err
	})
	return text
}

func (w *world) look() (string, error) {
	ctx := context.Background()
	var out strings.Builder
	m, _, err := w.topo.Movement(ctx, id)
	switch {
	case errors.Is(err, topo.ErrNotFound):
		out.WriteString("nothing moves\n")
	case err != nil:
		return "", err
	default:
		fmt.Fprintf(&out, "%v from %d shards to %d, owed %v\n", m.GetState(), len(m.GetSources()), len(m.GetTargets()), m.GetDebts())
		if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
			if err := w.settled(m); err != nil {
				return "", err
			}
		}
	}
	for _, shard := range []string{one, low, high} {
		p, err := servers.Find(ctx, w.topo, w.keyspace(shard), shard)
		if err != nil {
			return "", err
		}
		if _, err := w.dialer.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err != nil {
			return "", err // it was away, and does not listen yet
		}
		app, err := w.dial(shard, w.creds.App)
		if err == nil {
			_, err = app.Exec(ctx, "DELETE FROM nothing")
			_ = app.Close()
		}
		open := err != nil && strings.Contains(err.Error(), "nothing")
		if open != p.Shard.GetServing() {
			return "", fmt.Errorf("%s serves: %v, and lets applications in: %v (%w)", shard, p.Shard.GetServing(), open, err)
		}
		tables, err := w.rows(shard, "SELECT table_name FROM information_schema.tables WHERE table_schema = '"+w.keyspace(shard)+"' ORDER BY 1")
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&out, "%s: serves %v;", shard, open)
		for _, table := range tables {
			sum, err := w.rows(shard, "SELECT CONCAT(COUNT(*), ' ', COALESCE(SUM(CRC32(CONCAT_WS(',', "+map[string]string{"item": "id, name", "country": "code"}[strings.Trim(strings.TrimSuffix(table, "_old"), "_")]+"))), 0)) FROM "+table)
			if err != nil {
				return "", err
			}
			fmt.Fprintf(&out, " %s %s", table, sum[0])
		}
		streams, err := w.rows(shard, "SELECT SUBSTRING_INDEX(id, '/', -1) FROM _pelorus.stream ORDER BY 1")
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&out, "; streams from %v\n", streams)
		closed, err := w.rows(shard, "SELECT event_object_table FROM ("+gate.ListClosed()+") c")
		if err != nil {
			return "", err
		}
		list, err := w.topo.Movements(ctx)
		if err != nil {
			return "", err
		}
		for _, table := range closed {
			if !move.Closed(list, w.keyspace(shard), shard, w.keyspace(shard), table) {
				return "", fmt.Errorf("table %s of %s is closed", table, shard)
			}
		}
	}
	rules, _, err := w.topo.RoutingRules(ctx)
	if err == nil && strings.Contains(rules.GetJson(), "from_table") {
		out.WriteString(rules.GetJson())
	}
	return out.String(), err
}

// settled fails until all rows are on both sides.
func (w *world) settled(m *reshardv1.Movement) error {
	count := func(side []*reshardv1.MovementEnd) (n int, err error) {
		for _, e := range side {
			rows, err := w.rows(e.GetShard(), "SELECT COUNT(*) FROM item")
			if err != nil {
				return 0, err
			}
			i, err := strconv.Atoi(rows[0])
			if err != nil {
				return 0, err
			}
			n += i
		}
		return n, nil
	}
	from, err := count(m.GetSources())
	if err != nil {
		return err
	}
	to, err := count(m.GetTargets())
	if err == nil && from != to {
		err = fmt.Errorf("%d rows here, %d there", from, to)
	}
	return err
}

func (w *world) kind() run.Kind { return w.kindOn(w.topo) }

// kindOn is the kind for a node that has a topology of its own.
func (w *world) kindOn(tp *topo.Topo) run.Kind {
	deps := moves.Deps{Topo: tp, Agents: w.dialer, Login: w.creds.Stream}
	if w.other != nil {
		return w.other
	}
	if w.source == "shop" {
		return shards.Kinds(deps)[0]
	}
	return tables.Kinds(tables.Deps{Deps: deps, Trusted: []string{w.creds.Stream.User, w.creds.DBA.User}, VSchema: func(ctx context.Context) (*vschema.Cluster, error) {
		return vschemas.Compile(ctx, tp)
	}})[0]
}

// node is a control node that nothing happens to.
func (w *world) node(f func(ctx context.Context, r *run.Runner)) { w.t.Helper(); w.nodeWith(nil, f) }

// nodeWith is a control node that calls seam at each point of its work.
func (w *world) nodeWith(seam run.Seam, f func(ctx context.Context, r *run.Runner)) {
	w.t.Helper()
	r, err := run.New(run.Config{Topo: w.topo, Owner: "calm", Kinds: []run.Kind{w.kind()}, LookEvery: 50 * time.Millisecond, Log: slog.New(slog.DiscardHandler), Seam: seam})
	must(w.t, err)
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	f(ctx, r)
	cancel()
	<-done
}

// rest follows a workflow until there is nothing to do, which must be as wanted.
func (w *world) rest(ctx context.Context, r *run.Runner, name string, want workflowv1.State, err error) {
	w.t.Helper()
	must(w.t, err)
	rec, err := r.Journal().Follow(ctx, name, func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
	if err != nil || rec.GetState() != want {
		w.t.Fatalf("%s, %s: %v, want %v: %v %s %s", name, rec.GetOperation().GetName(), rec.GetState(), want, err, rec.GetOperation().GetError(), rec.GetWaitingFor())
	}
}

func (w *world) request(name string, from, to []string) run.Request {
	if w.source != "shop" {
		return run.Request{ID: name, Kind: tables.Kind, Title: "test", By: "a test", Spec: &reshardv1.MoveTablesSpec{
			Source: proto.String(w.keyspace(from[0])), Target: proto.String(w.keyspace(to[0])), SourceShards: from, TargetShards: to,
		}}
	}
	return run.Request{ID: name, Kind: shards.Kind, Title: "test", By: "a test", Spec: &reshardv1.ReshardSpec{Keyspace: proto.String("shop"), SourceShards: from, TargetShards: to}}
}

// quick leaves the comparison out where it is not what is tested.
func quick() *reshardv1.SwitchArgs { return &reshardv1.SwitchArgs{Unverified: proto.Bool(true)} }

// goHome takes back whatever was done.
func (w *world) goHome() {
	w.t.Helper()
	w.node(func(ctx context.Context, r *run.Runner) {
		rec, _, err := w.topo.Workflow(ctx, id)
		if err == nil {
			w.await("the source serves again", func() error { // agents may not be back yet
				if rec, _, err = w.topo.Workflow(ctx, id); err != nil || rec.GetStage() != moves.Switched {
					return err
				}
				_, err := r.Operate(ctx, id, moves.Reverse, quick(), "", 0)
				w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, err)
				return errors.New(rec.GetOperation().GetError())
			})
			_, err := r.Cancel(ctx, id, nil, "a test")
			w.rest(ctx, r, id, workflowv1.State_STATE_CANCELLED, err)
		}
		if w.kept {
			must(w.t, w.sql(low, "DROP TABLE IF EXISTS item, country"))
			must(w.t, w.sql(high, "DROP TABLE IF EXISTS item, country"))
			w.kept = false
		}
		must(w.t, w.sql(one, "DROP TABLE IF EXISTS _item_old, _country_old"))
		if n, err := w.rows(one, "SELECT COUNT(*) FROM item"); err == nil && n[0] != "0" {
			return
		}
		_, err = r.Begin(ctx, w.request("shop.merge", []string{low, high}, []string{one}))
		w.rest(ctx, r, "shop.merge", workflowv1.State_STATE_RESTING, err)
		w.await("the copy is complete", func() error {
			m, _, err := w.topo.Movement(ctx, "shop.merge")
			if err == nil {
				err = w.settled(m)
			}
			return err
		})
		w.await("it is known to be complete", func() error {
			if _, err := r.Operate(ctx, "shop.merge", moves.Switch, &reshardv1.SwitchArgs{}, "", 0); err != nil {
				return err
			}
			rec, err := r.Journal().Follow(ctx, "shop.merge", func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
			if err == nil && rec.GetStage() != moves.Switched {
				err = errors.New(rec.GetOperation().GetError())
			}
			return err
		})
		_, err = r.Operate(ctx, "shop.merge", moves.Complete, nil, "", 0)
		w.rest(ctx, r, "shop.merge", workflowv1.State_STATE_DONE, err)
	})
	if now := w.state(w.t); now != w.home {
		w.t.Fatalf("it can't be taken back:\n%s\nit was\n%s", now, w.home)
	}
}

// create begins to move the rows, and waits until all are there.
func (w *world) create() {
	w.t.Helper()
	w.node(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(id, []string{one}, []string{low, high}))
		w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, err)
	})
	w.state(w.t)
}

func (w *world) switchOver() {
	w.t.Helper()
	w.node(func(ctx context.Context, r *run.Runner) {
		w.await("the targets serve", func() error { // a switch is taken back while somebody has not come back yet
			rec, _, err := w.topo.Workflow(ctx, id)
			if err != nil || rec.GetStage() == moves.Switched {
				return err
			}
			_, err = r.Operate(ctx, id, moves.Switch, quick(), "", 0)
			w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, err)
			return errors.New("it was taken back")
		})
	})
}

// disturbances are what happens to servers and agents: all of them come back by themselves.
func (w *world) disturbances() []workflowtest.Disturbance {
	var out []workflowtest.Disturbance
	for _, shard := range []string{one, high} {
		out = append(out, workflowtest.Disturbance{Name: "the server of " + shard + " is killed", Do: func() { w.killServer(shard) }},
			workflowtest.Disturbance{Name: "the agent of " + shard + " is away", Do: func() {
				w.stopAgent(shard)
				w.away.Add(1)
				time.AfterFunc(time.Second, func() {
					defer w.away.Done()
					w.startAgent(shard)
				})
			}})
	}
	return out
}

// TestSweep lets the control node die at points of each operation, forwards and on the way back, steps fail, and people cancel: in the end everything has happened or nothing
// has, the servers themselves included, and from there the same can be done again. A run tries some points, the long form all.
func TestSweep(t *testing.T) {
	operations := []string{"create", "cancel", "switch", "reverse", "complete"}
	if os.Getenv("PELORUS_LONG") != "" {
		operations = append(operations, "keep", "rename")
	}
	sweep(t, "shop", operations...)
}

// TestSweepTables is TestSweep for tables that go to another keyspace. The short form has what is most unlike the other.
func TestSweepTables(t *testing.T) {
	if os.Getenv("PELORUS_LONG") != "" {
		sweep(t, main, "create", "cancel", "switch", "reverse", "complete", "rename")
		return
	}
	sweep(t, main, "cancel", "switch")
}

// sweepOptions are some points of each operation; in the long form all, and each disturbance at each boundary of a step.
func sweepOptions() workflowtest.Options {
	if os.Getenv("PELORUS_LONG") != "" {
		return workflowtest.Options{Patience: 2 * patience}
	}
	return workflowtest.Options{Every: 40, Random: 2, Disturbed: 1, Patience: 2 * patience}
}

func sweep(t *testing.T, source string, operations ...string) {
	operate := func(name string, args proto.Message) func(ctx context.Context, r *run.Runner) (string, error) {
		return func(ctx context.Context, r *run.Runner) (string, error) {
			_, err := r.Operate(ctx, id, name, args, "a test", 0)
			return id, err
		}
	}
	dry := func(name string, args proto.Message) func(ctx context.Context, r *run.Runner) error {
		return func(ctx context.Context, r *run.Runner) error {
			steps, err := r.DryOperate(ctx, id, name, args)
			if err == nil && len(steps) == 0 {
				err = errors.New("it says no steps")
			}
			return err
		}
	}
	rename := &reshardv1.CompleteArgs{KeepData: proto.Bool(true), RenameTables: proto.Bool(true)}
	// The short form tries each operation on one family, another one in the next run perhaps.
	families, chance := real.Families(), time.Now().UnixNano()
	for nth, family := range families {
		t.Run(family, func(t *testing.T) {
			w := newWorld(t, family, source)
			for i, op := range []struct {
				name    string
				prepare func()
				start   func(ctx context.Context, r *run.Runner) (string, error)
				dry     func(ctx context.Context, r *run.Runner) error
			}{
				{"create", func() {}, func(ctx context.Context, r *run.Runner) (string, error) {
					_, err := r.Begin(ctx, w.request(id, []string{one}, []string{low, high}))
					return id, err
				}, func(ctx context.Context, r *run.Runner) error {
					_, err := r.DryRun(ctx, w.request(id, []string{one}, []string{low, high}))
					return err
				}},
				{"cancel", w.create, func(ctx context.Context, r *run.Runner) (string, error) {
					_, err := r.Cancel(ctx, id, nil, "a test")
					return id, err
				}, dry(run.CancelOperation, nil)},
				{"keep", func() { w.create(); w.kept = true }, func(ctx context.Context, r *run.Runner) (string, error) {
					_, err := r.Cancel(ctx, id, &reshardv1.CancelArgs{KeepData: proto.Bool(true)}, "a test")
					return id, err
				}, dry(run.CancelOperation, &reshardv1.CancelArgs{KeepData: proto.Bool(true)})},
				{"switch", w.create, operate(moves.Switch, &reshardv1.SwitchArgs{}), dry(moves.Switch, &reshardv1.SwitchArgs{})},
				{"reverse", func() { w.create(); w.switchOver() }, operate(moves.Reverse, quick()), dry(moves.Reverse, quick())},
				{"complete", func() { w.create(); w.switchOver() }, operate(moves.Complete, nil), dry(moves.Complete, nil)},
				{"rename", func() { w.create(); w.switchOver() }, operate(moves.Complete, rename), dry(moves.Complete, rename)},
			} {
				if !slices.Contains(operations, op.name) || os.Getenv("PELORUS_LONG") == "" && (int(chance%2)+i)%len(families) != nth {
					continue
				}
				t.Run(op.name, func(t *testing.T) {
					workflowtest.Sweep(t, sweepOptions(), func(t *testing.T) workflowtest.Trial {
						w.t = t
						w.goHome()
						op.prepare()
						trial := workflowtest.Trial{Topo: w.topo, Kind: w.kind, Start: op.start, DryRun: op.dry, State: w.state, Disturb: w.disturbances()}
						if op.name == "switch" {
							trial.AfterCancel = w.home
						}
						return trial
					})
				})
			}
			w.t = t
		})
	}
}

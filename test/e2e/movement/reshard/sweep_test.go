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

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	sourceShard, lowShard, highShard = "-", "-80", "80-"
	workflowID                       = "shop.split"
	// mainKeyspace is the unsharded source keyspace in movetables tests.
	mainKeyspace = "main"
	// waitTimeout limits each wait for agents and streams.
	waitTimeout = time.Minute
)

// workflowEnv consists of three real servers and their agents: one source and two targets. The
// targets are either non-serving shards of the same keyspace or serving shards of another.
type workflowEnv struct {
	t      *testing.T
	source string // keyspace of the source shard
	store  *mem.Store
	topo   *topo.Topo
	creds  credentials.Credentials
	dialer *discovery.Dialer
	agents map[string]*testAgent
	// pendingRestarts tracks stopped agents that are about to restart.
	pendingRestarts sync.WaitGroup
	// initialState is the state before any workflow. tablesKept is true if a cancel left copied
	// tables for the operator to drop.
	initialState string
	tablesKept   bool
	// kindOverride is the workflow kind under test, if it is neither reshard nor movetables.
	kindOverride run.Kind
}

// testAgent is an agent that can be stopped and started again.
type testAgent struct {
	cfg  agent.Config
	stop context.CancelFunc
	done chan error
}

func newWorkflowEnv(t *testing.T, flavor, source string) *workflowEnv {
	t.Helper()
	w := &workflowEnv{
		t: t, source: source, store: mem.New(), creds: credentials.Generate(), dialer: discovery.NewDialer(nil),
		agents: map[string]*testAgent{},
	}
	t.Cleanup(func() { w.store.Close() })
	t.Cleanup(w.dialer.Close)
	w.topo = topo.New(w.store).WithLogger(slog.New(slog.DiscardHandler))
	ctx := t.Context()
	for _, k := range slices.Compact([]string{"shop", source}) {
		must(t,
			w.topo.CreateKeyspace(ctx, &topov1.Keyspace{
				Name: &k, Durability: topov1.Durability_DURABILITY_NONE.Enum(),
			}))
	}
	_, err := w.topo.PutVSchema(ctx, "shop", &topov1.VSchema{
		Json: new(`{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {
		"item": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "country": {"type": "reference"}}}`),
	}, 0)
	must(t, err)
	dir := servers.TempDir(t)
	file := filepath.Join(dir, "credentials.yaml")
	must(t, w.creds.Save(file))
	for i, shard := range []string{sourceShard, lowShard, highShard} {
		alias := fmt.Sprintf("zone1-%d01", i+1)
		must(t,
			w.topo.CreateShard(ctx, &topov1.Shard{
				Keyspace: new(w.keyspace(shard)), Name: &shard,
				Serving: new(shard == sourceShard || source != "shop"), Term: proto.Uint64(0),
			}))
		cfg := agent.DefaultConfig()
		cfg.Alias, cfg.Keyspace, cfg.Shard, cfg.Dir = alias, w.keyspace(shard), shard, filepath.Join(dir, alias)
		cfg.Credentials, cfg.Etcd = file, []string{"in memory"}
		cfg.Listen = net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
		cfg.ServerBinary, cfg.ServerPort, cfg.BufferPoolBytes = servers.Binary(t, flavor), servers.FreePort(t), 32<<20
		cfg.Lease = cluster.LongLease
		w.agents[shard] = &testAgent{cfg: cfg}
		w.startAgent(shard)
		t.Cleanup(func() { w.stopAgent(shard); w.killServer(shard) })
	}
	for i, shard := range []string{sourceShard, lowShard, highShard} {
		w.await("the server runs", func() error { // the database may not exist until there is a primary
			if err := w.sql(shard); err != nil && !strings.Contains(err.Error(), "Unknown database") {
				return err
			}
			return nil
		})
		must(t, w.topo.UpdateShard(ctx, w.keyspace(shard), shard, func(rec *topov1.Shard) error {
			rec.Term, rec.Primary = proto.Uint64(1), new(fmt.Sprintf("zone1-%d01", i+1))
			return nil
		}))
	}
	w.await("the server is writable", func() error {
		return w.sql(sourceShard, "CREATE TABLE IF NOT EXISTS item (id BIGINT PRIMARY KEY, name VARCHAR(50))",
			"CREATE TABLE IF NOT EXISTS country (code CHAR(2) PRIMARY KEY)")
	})
	must(t,
		w.sql(sourceShard, "INSERT INTO country VALUES ('de'), ('nz')",
			"INSERT INTO item WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < 500) SELECT "+
				"i, CONCAT('item ', i) FROM n"))
	w.initialState = w.state(t)
	return w
}

// keyspace returns the keyspace of a shard.
func (w *workflowEnv) keyspace(shard string) string {
	if shard == sourceShard {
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

func (w *workflowEnv) startAgent(shard string) {
	h := w.agents[shard]
	ctx, cancel := context.WithCancel(context.Background())
	h.stop, h.done = cancel, make(chan error, 1)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	if os.Getenv("PELORUS_LOG") != "" {
		log = slog.Default()
	}
	go func() { h.done <- agent.RunWith(ctx, h.cfg, log, agent.Deps{Store: w.store}) }()
}

func (w *workflowEnv) stopAgent(shard string) {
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

func (w *workflowEnv) killServer(shard string) {
	cfg := w.agents[shard].cfg
	srv, err := mysqld.New(context.Background(), mysqld.Config{
		Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort,
		Bind: "127.0.0.1", ServerID: 1,
	})
	if err == nil {
		err = srv.Kill()
	}
	if err != nil {
		w.t.Error(err)
	}
}

// dial opens a session on a shard's server.
func (w *workflowEnv) dial(shard string, as credentials.Login) (*client.Conn, error) {
	return client.Dial(context.Background(), client.Config{
		Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(w.agents[shard].cfg.ServerPort)), User: as.User,
		Password: as.OnShard(w.keyspace(shard) + "/" + shard).Secret(), Database: w.keyspace(shard),
	})
}

func (w *workflowEnv) sql(shard string, statements ...string) error {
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
func (w *workflowEnv) rows(shard, query string) ([]string, error) {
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

func (w *workflowEnv) await(what string, ok func() error) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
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
			w.t.Fatalf("timed out waiting for: %s: %v", what, err)
		}
	}
}

// state waits for agents and streams to settle and describes everything that a workflow may change.
func (w *workflowEnv) state(t *testing.T) string {
	t.Helper()
	w.pendingRestarts.Wait()
	text := ""
	w.await("agents and streams settle", func() (err error) {
		text, err = w.describeState()
		return err
	})
	return text
}

func (w *workflowEnv) describeState() (string, error) {
	ctx := context.Background()
	var out strings.Builder
	m, _, err := w.topo.Movement(ctx, workflowID)
	switch {
	case errors.Is(err, topo.ErrNotFound):
		out.WriteString("no movement\n")
	case err != nil:
		return "", err
	default:
		fmt.Fprintf(&out, "%v from %d shards to %d, pending cleanup %v\n",
			m.GetState(), len(m.GetSources()), len(m.GetTargets()), m.GetPendingCleanups())
		if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
			if err := w.checkCopied(m); err != nil {
				return "", err
			}
		}
	}
	for _, shard := range []string{sourceShard, lowShard, highShard} {
		p, err := shards.FindPrimary(ctx, w.topo, w.keyspace(shard), shard)
		if err != nil {
			return "", err
		}
		if _, err := w.dialer.Agent(p.Tablet).GetFullStatus(ctx,
			connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err != nil {
			return "", err // the agent is still restarting
		}
		app, err := w.dial(shard, w.creds.App)
		if err == nil {
			_, err = app.Exec(ctx, "DELETE FROM nothing")
			_ = app.Close()
		}
		accessible := err != nil && strings.Contains(err.Error(), "nothing")
		if accessible != p.Record.GetServing() {
			return "", fmt.Errorf("%s is serving: %v, but accepts applications: %v (%w)",
				shard, p.Record.GetServing(), accessible, err)
		}
		tables, err := w.rows(shard,
			"SELECT table_name FROM information_schema.tables WHERE table_schema = '"+w.keyspace(shard)+"' ORDER BY 1")
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&out, "%s: serves %v;", shard, accessible)
		for _, table := range tables {
			sum, err := w.rows(shard,
				"SELECT CONCAT(COUNT(*), ' ', COALESCE(SUM(CRC32(CONCAT_WS(',', "+map[string]string{
					"item": "id, name", "country": "code",
				}[strings.Trim(strings.TrimSuffix(table, "_old"), "_")]+"))), 0)) FROM "+table)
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
		blocked, err := w.rows(shard, "SELECT event_object_table FROM ("+move.ListWriteBlocksSQL()+") c")
		if err != nil {
			return "", err
		}
		list, err := w.topo.Movements(ctx)
		if err != nil {
			return "", err
		}
		for _, table := range blocked {
			if !move.RequiresWriteBlock(list, w.keyspace(shard), shard, w.keyspace(shard), table) {
				return "", fmt.Errorf("writes to table %s of %s are blocked", table, shard)
			}
		}
	}
	inputs, err := w.topo.VSchemaInputs(ctx)
	if err != nil {
		return "", err
	}
	for database, in := range inputs {
		if len(in.Barriers) > 0 {
			return "", in.Barriers[0].Err(database)
		}
	}
	rules, _, err := w.topo.RoutingRules(ctx)
	if err == nil && strings.Contains(rules.GetJson(), "from_table") {
		out.WriteString(rules.GetJson())
	}
	return out.String(), err
}

// checkCopied returns an error until the sources and targets have the same number of rows.
func (w *workflowEnv) checkCopied(m *reshardv1.Movement) error {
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
		err = fmt.Errorf("%d source rows, %d target rows", from, to)
	}
	return err
}

func (w *workflowEnv) kind() run.Kind { return w.kindOn(w.topo) }

// kindOn returns the workflow kind for a node with its own topology client.
func (w *workflowEnv) kindOn(tp *topo.Topo) run.Kind {
	deps := movement.Deps{Topo: tp, Agents: w.dialer, Login: w.creds.Stream}
	if w.kindOverride != nil {
		return w.kindOverride
	}
	if w.source == "shop" {
		return reshard.Kinds(deps)[0]
	}
	return movetables.Kinds(movetables.Deps{
		Deps: deps, Trusted: []string{w.creds.Stream.User, w.creds.DBA.User},
		Fence: gatewayfence.Fence{Topo: tp, Dial: gatewayfence.DialAs(w.creds.DBA)},
		VSchema: func(ctx context.Context) (*vschema.Cluster, error) {
			return tp.CompileVSchemas(ctx)
		},
	})[0]
}

// withRunner calls f with a workflow runner that has no injected faults.
func (w *workflowEnv) withRunner(f func(ctx context.Context, r *run.Runner)) {
	w.t.Helper()
	w.withHookedRunner(nil, f)
}

// runnerSealer returns what encrypts the row values in the journal, as on a control node.
func runnerSealer() rowdata.Sealer {
	return rowdata.Sealer{Passwords: func() []string { return []string{"test"} }}
}

// withHookedRunner is like withRunner, but the runner calls hook at each failpoint.
func (w *workflowEnv) withHookedRunner(hook run.Failpoint, f func(ctx context.Context, r *run.Runner)) {
	w.t.Helper()
	r, err := run.New(run.Config{
		Topo: w.topo, Owner: "test", Kinds: []run.Kind{w.kind()}, PollInterval: 50 * time.Millisecond,
		Log: slog.New(slog.DiscardHandler), Failpoint: hook, LockTTL: cluster.LongLease, Sealer: runnerSealer(),
	})
	must(w.t, err)
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	f(ctx, r)
	cancel()
	<-done
}

// waitIdle waits until a workflow has no steps left to run and checks its state.
func (w *workflowEnv) waitIdle(ctx context.Context, r *run.Runner, name string, want workflowv1.State, err error) {
	w.t.Helper()
	must(w.t, err)
	rec, err := r.Journal().Follow(ctx, name, func(w *workflowv1.Workflow) bool {
		return workflow.Next(w).Type == workflow.Nothing
	})
	if err != nil || rec.GetState() != want {
		w.t.Fatalf("%s, %s: %v, want %v: %v %s %s", name, rec.GetOperation().GetName(), rec.GetState(), want, err,
			rec.GetOperation().GetError(), rec.GetWaitingFor())
	}
}

func (w *workflowEnv) request(name string, from, to []string) run.Request {
	if w.source != "shop" {
		return run.Request{
			ID: name, Kind: movetables.Kind, Title: "test", By: "a test", Spec: &reshardv1.MoveTablesSpec{
				Source: new(w.keyspace(from[0])), Target: new(w.keyspace(to[0])), SourceShards: from,
				TargetShards: to, SourceKeyspace: new(w.keyspace(from[0])), TargetKeyspace: new(w.keyspace(to[0])),
			},
		}
	}
	return run.Request{
		ID: name, Kind: reshard.Kind, Title: "test", By: "a test",
		Spec: &reshardv1.ReshardSpec{Keyspace: new("shop"), SourceShards: from, TargetShards: to},
	}
}

// skipVerify returns switch arguments that skip verification, for tests that do not cover it.
func skipVerify() *reshardv1.SwitchArgs { return &reshardv1.SwitchArgs{Unverified: new(true)} }

// reset restores the initial state.
func (w *workflowEnv) reset() {
	w.t.Helper()
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		rec, _, err := w.topo.Workflow(ctx, workflowID)
		if err == nil {
			w.await("the source serves again", func() error { // agents may still be restarting
				if rec, _, err = w.topo.Workflow(ctx, workflowID); err != nil || rec.GetStage() != movement.Switched {
					return err
				}
				_, err := r.Operate(ctx, workflowID, movement.Reverse, skipVerify(), "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				return errors.New(rec.GetOperation().GetError())
			})
			_, err := r.Cancel(ctx, workflowID, nil, "a test")
			w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, err)
		}
		if w.tablesKept {
			must(w.t, w.sql(lowShard, "DROP TABLE IF EXISTS item, country"))
			must(w.t, w.sql(highShard, "DROP TABLE IF EXISTS item, country"))
			w.tablesKept = false
		}
		must(w.t, w.sql(sourceShard, "DROP TABLE IF EXISTS _item_old, _country_old"))
		if n, err := w.rows(sourceShard, "SELECT COUNT(*) FROM item"); err == nil && n[0] != "0" {
			return
		}
		_, err = r.Begin(ctx, w.request("shop.merge", []string{lowShard, highShard}, []string{sourceShard}))
		w.waitIdle(ctx, r, "shop.merge", workflowv1.State_STATE_IDLE, err)
		w.await("the copy is complete", func() error {
			m, _, err := w.topo.Movement(ctx, "shop.merge")
			if err == nil {
				err = w.checkCopied(m)
			}
			return err
		})
		w.await("the merge switches traffic", func() error {
			if _, err := r.Operate(ctx, "shop.merge", movement.Switch, &reshardv1.SwitchArgs{}, "", 0); err != nil {
				return err
			}
			rec, err := r.Journal().Follow(ctx, "shop.merge", func(w *workflowv1.Workflow) bool {
				return workflow.Next(w).Type == workflow.Nothing
			})
			if err == nil && rec.GetStage() != movement.Switched {
				err = errors.New(rec.GetOperation().GetError())
			}
			return err
		})
		_, err = r.Operate(ctx, "shop.merge", movement.Complete, nil, "", 0)
		w.waitIdle(ctx, r, "shop.merge", workflowv1.State_STATE_DONE, err)
	})
	if now := w.state(w.t); now != w.initialState {
		w.t.Fatalf("cannot restore the initial state; got\n%s\nwant\n%s", now, w.initialState)
	}
}

// create creates the workflow and waits until all rows are copied.
func (w *workflowEnv) create() {
	w.t.Helper()
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
		w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
	})
	w.state(w.t)
}

func (w *workflowEnv) switchOver() {
	w.t.Helper()
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		w.await("the targets serve", func() error { // a switch rolls back while a process is still down
			rec, _, err := w.topo.Workflow(ctx, workflowID)
			if err != nil || rec.GetStage() == movement.Switched {
				return err
			}
			_, err = r.Operate(ctx, workflowID, movement.Switch, skipVerify(), "", 0)
			w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			return errors.New("the switch was rolled back")
		})
	})
}

// disturbances returns the server and agent faults for a sweep. The affected processes restart
// automatically.
func (w *workflowEnv) disturbances() []workflowtest.Disturbance {
	var out []workflowtest.Disturbance
	for _, shard := range []string{sourceShard, highShard} {
		out = append(out, workflowtest.Disturbance{
			Name: "the server of " + shard + " is killed", Do: func() { w.killServer(shard) },
		},
			workflowtest.Disturbance{Name: "the agent of " + shard + " is down", Do: func() {
				w.stopAgent(shard)
				w.pendingRestarts.Add(1)
				time.AfterFunc(time.Second, func() {
					defer w.pendingRestarts.Done()
					w.startAgent(shard)
				})
			}})
	}
	return out
}

// TestSweep injects control node crashes, step failures and cancellations into each operation and
// its rollback. Each operation must take effect completely or not at all, including on the servers,
// and must be repeatable afterward. The full tier samples the failpoints, and the long tier tries
// all of them.
func TestSweep(t *testing.T) {
	testenv.Require(t, testenv.Full)
	operations := []string{"create", "cancel", "switch", "reverse", "complete"}
	if testenv.AtLeast(testenv.Long) {
		operations = append(operations, "keep", "rename")
	}
	sweep(t, "shop", operations...)
}

// TestSweepTables is like TestSweep for movetables. The full tier covers the operations that differ
// most from resharding.
func TestSweepTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if testenv.AtLeast(testenv.Long) {
		sweep(t, mainKeyspace, "create", "cancel", "switch", "reverse", "complete", "rename")
		return
	}
	sweep(t, mainKeyspace, "cancel", "switch")
}

// sweepOptions samples the failpoints of each operation. The long tier uses all of them, and every
// fault at every step boundary.
func sweepOptions() workflowtest.Options {
	if testenv.AtLeast(testenv.Long) {
		return workflowtest.Options{Timeout: 2 * waitTimeout}
	}
	return workflowtest.Options{Every: 40, Random: 2, Disturbed: 1, Timeout: 2 * waitTimeout}
}

func sweep(t *testing.T, source string, operations ...string) {
	operate := func(name string, args proto.Message) func(ctx context.Context, r *run.Runner) (string, error) {
		return func(ctx context.Context, r *run.Runner) (string, error) {
			_, err := r.Operate(ctx, workflowID, name, args, "a test", 0)
			return workflowID, err
		}
	}
	dry := func(name string, args proto.Message) func(ctx context.Context, r *run.Runner) error {
		return func(ctx context.Context, r *run.Runner) error {
			steps, err := r.DryOperate(ctx, workflowID, name, args)
			if err == nil && len(steps) == 0 {
				err = errors.New("the dry run lists no steps")
			}
			return err
		}
	}
	rename := &reshardv1.CompleteArgs{KeepData: new(true), RenameTables: new(true)}
	// The full tier tests each operation on one randomly chosen flavor.
	flavors := servers.Flavors()
	offset := testenv.Rand(t, "flavor").IntN(len(flavors))
	for nth, flavor := range flavors {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, source)
			for i, op := range []struct {
				name    string
				prepare func()
				start   func(ctx context.Context, r *run.Runner) (string, error)
				dry     func(ctx context.Context, r *run.Runner) error
			}{
				{"create", func() {}, func(ctx context.Context, r *run.Runner) (string, error) {
					_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
					return workflowID, err
				}, func(ctx context.Context, r *run.Runner) error {
					_, err := r.DryRun(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
					return err
				}},
				{"cancel", w.create, func(ctx context.Context, r *run.Runner) (string, error) {
					_, err := r.Cancel(ctx, workflowID, nil, "a test")
					return workflowID, err
				}, dry(run.CancelOperation, nil)},
				{"keep", func() { w.create(); w.tablesKept = true },
					func(ctx context.Context, r *run.Runner) (string, error) {
						_, err := r.Cancel(ctx, workflowID, &reshardv1.CancelArgs{KeepData: new(true)}, "a test")
						return workflowID, err
					}, dry(run.CancelOperation, &reshardv1.CancelArgs{KeepData: new(true)})},
				{"switch", w.create, operate(movement.Switch, &reshardv1.SwitchArgs{}),
					dry(movement.Switch, &reshardv1.SwitchArgs{})},
				{"reverse", func() { w.create(); w.switchOver() }, operate(movement.Reverse, skipVerify()),
					dry(movement.Reverse, skipVerify())},
				{"complete", func() { w.create(); w.switchOver() }, operate(movement.Complete, nil),
					dry(movement.Complete, nil)},
				{"rename", func() { w.create(); w.switchOver() }, operate(movement.Complete, rename),
					dry(movement.Complete, rename)},
			} {
				if !slices.Contains(operations, op.name) || !testenv.AtLeast(testenv.Long) &&
					(offset+i)%len(flavors) != nth {
					continue
				}
				t.Run(op.name, func(t *testing.T) {
					workflowtest.Sweep(t, sweepOptions(), func(t *testing.T) workflowtest.Trial {
						w.t = t
						w.reset()
						op.prepare()
						trial := workflowtest.Trial{
							Topo: w.topo, Kind: w.kind, Start: op.start, DryRun: op.dry, State: w.state,
							Disturb: w.disturbances(),
						}
						if op.name == "switch" {
							trial.AfterCancel = w.initialState
						}
						return trial
					})
				})
			}
			w.t = t
		})
	}
}

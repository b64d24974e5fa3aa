package reshard

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReshardGuarantees covers mistakes that other systems have made in their reshard commands.
// Each subtest starts from the state left by the previous one.
func TestReshardGuarantees(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			for _, tc := range []struct {
				name  string
				check func()
			}{
				{"objects that cannot be copied exactly", func() { w.rejectsUnsupportedObjects() }},
				{"concurrent creates", w.concurrentCreates},
				{"cancel keeps existing tables", w.cancelKeepsExistingTables},
				{"cancel in the middle of the copy", w.cancelDuringCopy},
				{"a replica that lags", w.throttlesOnReplicaLag},
				{"pause and permanent errors", w.pauseAndStreamErrors},
				{"switch with XA transaction and unreachable tablets", w.switchWithObstacles},
			} {
				if !t.Run(tc.name, func(t *testing.T) { w.t = t; tc.check() }) {
					break
				}
			}
			w.t = t
		})
	}
}

// operate runs an operation to completion. If it was rolled back, it returns the reason.
func (w *workflowEnv) operate(hook run.Failpoint, name string, args proto.Message) (reason string) {
	w.t.Helper()
	w.withHookedRunner(hook, func(ctx context.Context, r *run.Runner) {
		var err error
		if name == run.CancelOperation {
			_, err = r.Cancel(ctx, workflowID, args, "a test")
		} else {
			_, err = r.Operate(ctx, workflowID, name, args, "a test", 0)
		}
		must(w.t, err)
		rec, err := r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
			return workflow.Next(w).Type == workflow.Nothing
		})
		must(w.t, err)
		reason = rec.GetOperation().GetError()
	})
	return reason
}

// mustOperate is like operate but fails the test if the operation is rolled back.
func (w *workflowEnv) mustOperate(name string, args proto.Message) {
	w.t.Helper()
	if reason := w.operate(nil, name, args); reason != "" {
		w.t.Fatalf("%s: %s", name, reason)
	}
}

// wantRows checks the space-separated result of a query on a shard.
func (w *workflowEnv) wantRows(shard, query, want string) {
	w.t.Helper()
	if got, err := w.rows(shard, query); err != nil || strings.Join(got, " ") != want {
		w.t.Errorf("%s on %s: %q (%v), want %q", query, shard, got, err, want)
	}
}

// waitStream waits until the source agent's stream status satisfies ok. The status is nil if there
// is no stream.
func (w *workflowEnv) waitStream(what string, ok func(*tabletv1.StreamStatus) bool) {
	w.t.Helper()
	w.await(what, func() error {
		p, err := shards.FindPrimary(context.Background(), w.topo, w.source, sourceShard)
		if err != nil {
			return err
		}
		res, err := w.dialer.Agent(p.Tablet).GetFullStatus(context.Background(),
			connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return err
		}
		if s := append(res.Msg.GetStatus().GetStreams().GetList(), nil)[0]; !ok(s) {
			return fmt.Errorf("stream status: %v", s)
		}
		return nil
	})
}

const listTablesSQL = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY " +
	"BINARY table_name"

// wantCreateRejected creates a schema object on the given shards and checks that creating the
// workflow fails with the given reason.
func (w *workflowEnv) wantCreateRejected(reason, kind, definition string, on ...string) {
	for _, shard := range on {
		must(w.t, w.sql(shard, "CREATE "+kind+" other "+definition))
	}
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
		must(w.t, err)
		rec, err := r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
			return workflow.Next(w).Type == workflow.Nothing
		})
		if rec.GetState() != workflowv1.State_STATE_FAILED || !strings.Contains(rec.String(), reason) {
			w.t.Errorf("with a %s: %v (%v)", kind, rec, err)
		}
	})
	for _, shard := range on {
		must(w.t, w.sql(shard, "DROP "+kind+" other"))
	}
}

func (w *workflowEnv) rejectsUnsupportedObjects() {
	doc, rev, err := w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	more := strings.Replace(doc.GetJson(), `"country":`, `"other": {"type": "reference"}, "country":`, 1)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: &more}, rev)
	must(w.t, err)
	must(w.t, w.sql(highShard, "CREATE TABLE other (id INT PRIMARY KEY, e ENUM('?'))"))
	// The first target's table is accepted.
	w.wantCreateRejected(highShard+": PLR1716: refused: table other already exists with different ENUM", "TABLE",
		"(id INT PRIMARY KEY, e ENUM('😀'))", sourceShard, lowShard)
	must(w.t, w.sql(highShard, "DROP TABLE other"))
	_, rev, err = w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: doc.Json}, rev)
	must(w.t, err)
}

func (w *workflowEnv) concurrentCreates() {
	names, won := []string{workflowID, workflowID, "shop.other"}, make(chan string, 3)
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		var all sync.WaitGroup
		for _, name := range names {
			all.Go(func() {
				if _, err := r.Begin(ctx,
					w.request(name, []string{sourceShard}, []string{lowShard, highShard})); err != nil {
					return
				}
				rec, err := r.Journal().Follow(ctx, name, func(w *workflowv1.Workflow) bool {
					return workflow.Next(w).Type == workflow.Nothing
				})
				if err == nil && rec.GetState() == workflowv1.State_STATE_IDLE {
					won <- name
				}
			})
		}
		all.Wait()
	})
	if len(won) != 1 {
		w.t.Fatalf("%d creates succeeded, want 1", len(won))
	}
	w.await("the winner copies", func() error { return w.checkTargetRowCount("SELECT id FROM item", 500) })
	w.cancelIfActive(<-won)
	if now := w.state(w.t); now != w.initialState {
		w.t.Errorf("state is\n%s\nwant\n%s", now, w.initialState)
	}
}

func (w *workflowEnv) cancelKeepsExistingTables() {
	must(w.t, w.sql(lowShard, "CREATE TABLE item (id BIGINT PRIMARY KEY, name VARCHAR(50))"))
	w.create()
	must(w.t, w.sql(highShard, "CREATE TABLE mine (id INT PRIMARY KEY)", "INSERT INTO mine VALUES (7)"))
	w.mustOperate(run.CancelOperation, nil)
	w.wantRows(lowShard, listTablesSQL, "item")
	w.wantRows(lowShard, "SELECT COUNT(*) FROM item", "0")
	w.wantRows(highShard, listTablesSQL, "mine")
	w.wantRows(highShard, "SELECT id FROM mine", "7")
	must(w.t, errors.Join(w.sql(lowShard, "DROP TABLE item"), w.sql(highShard, "DROP TABLE mine")))
}

// cancelDuringCopy blocks the copy at the last rows of a table and cancels there. One run keeps the
// copied rows, and the other creates the indexes before copying.
func (w *workflowEnv) cancelDuringCopy() {
	must(w.t, w.sql(sourceShard, "ALTER TABLE item ADD KEY name (name), STATS_AUTO_RECALC = 0",
		"INSERT INTO item SELECT a.id * 1000 + b.id, 'more' FROM item a, item b WHERE b.id <= 200"))
	must(w.t, w.sql(sourceShard, fakeLargeSQL("item")...))
	const indexes = "SELECT COUNT(*) FROM information_schema.statistics WHERE table_schema = 'shop' AND " +
		"index_name = 'name' AND column_name = 'name'"
	for _, keep := range []bool{true, false} {
		lockConn, err := w.dial(lowShard, w.creds.DBA)
		must(w.t, err)
		defer lockConn.Close()
		w.withHookedRunner(func(p run.Point) (err error) {
			for _, sql := range []string{
				"BEGIN",
				"INSERT INTO item SELECT 500000 + n, '' FROM (SELECT 1 n UNION SELECT 2 UNION SELECT 3 UNION SELECT " +
					"4 UNION SELECT 5 UNION SELECT 6 UNION SELECT 7) s",
			} {
				if p.Step == "start" && p.At == run.BeforeDo && err == nil {
					_, err = lockConn.Exec(context.Background(), sql)
				}
			}
			return err
		}, func(ctx context.Context, r *run.Runner) {
			req := w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard})
			req.Spec.(*reshardv1.ReshardSpec).EarlyIndexes = new(!keep)
			_, err := r.Begin(ctx, req)
			w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			w.waitStream("rows are copied", func(s *tabletv1.StreamStatus) bool {
				return s.GetTableRows() > 0 && s.GetBytes() > 0
			})
			w.wantRows(highShard, indexes, map[bool]string{true: "0", false: "1"}[keep])
			_, err = r.Cancel(ctx, workflowID, &reshardv1.CancelArgs{KeepData: &keep}, "a test")
			w.waitStream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
			w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, errors.Join(err, lockConn.Close()))
		})
		if keep {
			w.wantRows(lowShard, "SELECT COUNT(*) BETWEEN 1 AND 50400 AND MAX(id) <= 500000 FROM item", "1")
			w.wantRows(lowShard, indexes, "1")
			must(w.t,
				errors.Join(w.sql(lowShard, "DROP TABLE item, country"), w.sql(highShard, "DROP TABLE item, country")))
		}
	}
	must(w.t, w.sql(sourceShard, "DELETE FROM item WHERE id > 500",
		"ALTER TABLE item DROP KEY name, STATS_AUTO_RECALC = DEFAULT"))
	if now, report := w.state(w.t), w.orphanReport(); now != w.initialState || report != "" {
		w.t.Errorf("state is\n%s\nwant\n%s\norphans: %q", now, w.initialState, report)
	}
}

func (w *workflowEnv) pauseAndStreamErrors() {
	w.create()
	w.mustOperate(movement.Pause, nil)
	w.waitStream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
	must(w.t, w.sql(sourceShard, "DELETE FROM item WHERE id > 400"))
	must(w.t, w.checkTargetRowCount("SELECT id FROM item", 500))
	w.mustOperate(movement.Resume, nil)
	w.await("the stream resumes", func() error { return w.checkTargetRowCount("SELECT id FROM item", 400) })

	w.stopAgent(highShard)
	w.killServer(highShard)
	must(w.t, w.sql(sourceShard, "DELETE FROM item WHERE id > 300"))
	w.waitStream("a retryable error", func(s *tabletv1.StreamStatus) bool {
		return s.GetError() != "" && !s.GetErrorPermanent()
	})
	w.startAgent(highShard)
	w.await("the stream recovers", func() error { return w.checkTargetRowCount("SELECT id FROM item", 300) })
	w.mustOperate(movement.Resume, &reshardv1.ResumeArgs{OnDdl: reshardv1.OnDdl_ON_DDL_STOP.Enum()})
	w.waitStream("the new policy", func(s *tabletv1.StreamStatus) bool { return s.GetResumes() == 2 })
	must(w.t, w.sql(sourceShard, "ALTER TABLE item COMMENT 'altered'"))
	w.waitStream("a permanent error", func(s *tabletv1.StreamStatus) bool { return s.GetErrorPermanent() })
	w.mustOperate(run.CancelOperation, nil)
}

// register creates a tablet record that points to the given port and returns its alias.
func (w *workflowEnv) register(shard string, kind topov1.TabletType, port int) string {
	p, err := shards.FindPrimary(w.t.Context(), w.topo, "shop", shard)
	must(w.t, err)
	t, n := proto.CloneOf(p.Tablet), uint32(port)
	t.Alias, t.Uid, t.Type, t.AgentPort, t.MysqlPort = new(fmt.Sprint("zone1-", n)), &n, kind.Enum(), &n, &n
	must(w.t, w.topo.CreateTablet(w.t.Context(), t))
	return t.GetAlias()
}

// laggingAgent fakes the agent of a replica that lags by one minute.
type laggingAgent struct {
	tabletv1connect.UnimplementedTabletServiceHandler
}

func (laggingAgent) GetFullStatus(
	context.Context, *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: &tabletv1.FullStatus{
		Lag:         &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)},
		Replication: &tabletv1.ReplicationStatus{Receiver: new("Yes"), Applier: new("Yes")},
	}}), nil
}

func (w *workflowEnv) throttlesOnReplicaLag() {
	mux := http.NewServeMux()
	mux.Handle(tabletv1connect.NewTabletServiceHandler(laggingAgent{}))
	agent := httptest.NewUnstartedServer(mux)
	agent.Config.Protocols = new(http.Protocols)
	agent.Config.Protocols.SetHTTP1(true)
	agent.Config.Protocols.SetUnencryptedHTTP2(true)
	agent.Start()
	defer agent.Close()
	port := agent.Listener.Addr().(*net.TCPAddr).Port
	alias := w.register(highShard, topov1.TabletType_TABLET_TYPE_REPLICA, port)
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
		w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
	})
	w.waitStream("the copy waits", func(s *tabletv1.StreamStatus) bool {
		return strings.Contains(s.GetWaitsFor(), alias) && s.GetRows() == 0
	})
	must(w.t, w.topo.DeleteTablet(w.t.Context(), alias))
	w.waitStream("the copy ends", (*tabletv1.StreamStatus).GetCopied)
	alias = w.register(highShard, topov1.TabletType_TABLET_TYPE_REPLICA, port)
	w.checkBacklogThrottled(alias)
	must(w.t, w.topo.DeleteTablet(w.t.Context(), alias))
	w.mustOperate(run.CancelOperation, nil)
}

// checkBacklogThrottled checks that a backlog of old changes is throttled by a lagging replica, but
// only for a limited time and not during an operation.
func (w *workflowEnv) checkBacklogThrottled(alias string) {
	const aMinuteAgo = "SET timestamp = UNIX_TIMESTAMP() - 60" // binlog events carry the session timestamp
	// A restart resets the stream's view of replica lag and its accumulated wait time.
	restartStream := func() {
		w.mustOperate(movement.Pause, nil)
		w.waitStream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
		w.mustOperate(movement.Resume, nil)
	}
	restartStream()
	must(w.t,
		w.sql(sourceShard, aMinuteAgo,
			"INSERT INTO item SELECT a.id * 1000 + b.id, 'more' FROM item a, item b WHERE b.id <= 10"))
	w.waitStream("the backlog is throttled", func(s *tabletv1.StreamStatus) bool {
		waits := strings.Contains(s.GetWaitsFor(), alias)
		if waits && !s.GetCopied() {
			w.t.Fatalf("the stream appears to be copying again: %v", s)
		}
		return waits
	})
	w.await("the backlog is applied although the replica still lags", func() error {
		return w.checkTargetRowCount("SELECT id FROM item", 5500)
	})

	restartStream()
	writeDuringVerify := sync.OnceValue(func() error {
		err := w.sql(sourceShard, aMinuteAgo, "DELETE FROM item WHERE id > 500")
		w.waitStream("the delete is applied", func(s *tabletv1.StreamStatus) bool {
			if s.GetWaitsFor() != "" {
				err = fmt.Errorf("the stream waits for %s", s.GetWaitsFor())
			}
			return w.checkTargetRowCount("SELECT id FROM item", 500) == nil
		})
		return err
	})
	// Its error is checked below.
	reason := w.operate(func(run.Point) error { _ = writeDuringVerify(); return nil }, movement.Verify, nil)
	if err := writeDuringVerify(); reason != "" || err != nil {
		w.t.Errorf("verify error %q; concurrent write: %v", reason, err)
	}
}

// acceptsWrites reports whether applications can write to a shard.
func (w *workflowEnv) acceptsWrites(shard string) bool {
	app, err := w.dial(shard, w.creds.App)
	if err != nil {
		return false
	}
	defer app.Close()
	_, err = app.Exec(context.Background(), "DELETE FROM item WHERE id = 0")
	return err == nil
}

// switchWithObstacles checks that a prepared XA transaction rolls a switch back, while unreachable
// tablets do not. The source and targets must never accept writes at the same time. After the
// switch, cancel is rejected and the removed shard must not reappear.
func (w *workflowEnv) switchWithObstacles() {
	ctx := w.t.Context()
	must(w.t, w.sql(sourceShard, "CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.t (id INT PRIMARY KEY)"))
	w.create()
	const unlogged = "SET sql_log_bin = 0" // or the stream would stall on XA before the switch starts
	checkSingleWriter := func(p run.Point) error {
		// Check the source last: during a switch it can only stop accepting writes, and the targets
		// can only start.
		if (w.acceptsWrites(lowShard) || w.acceptsWrites(highShard)) && w.acceptsWrites(sourceShard) {
			w.t.Errorf("source and target both accept writes at %v", p)
		}
		return nil
	}
	must(w.t, w.sql(sourceShard, unlogged, "XA START 'x'", "INSERT INTO elsewhere.t VALUES (1)", "XA END 'x'",
		"XA PREPARE 'x'"))
	if reason := w.operate(checkSingleWriter, movement.Switch, skipVerify()); !strings.Contains(reason, "XA") ||
		!w.acceptsWrites(sourceShard) {
		w.t.Fatalf("switch with a prepared transaction returned %q; source accepts writes: %v",
			reason, w.acceptsWrites(sourceShard))
	}
	must(w.t, w.sql(sourceShard, unlogged, "XA COMMIT 'x'"))

	var absent []string
	for _, shard := range []string{sourceShard, lowShard} {
		for _, kind := range []topov1.TabletType{
			topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_BACKUP,
			topov1.TabletType_TABLET_TYPE_RESTORE,
		} {
			absent = append(absent, w.register(shard, kind, servers.FreePort(w.t)))
		}
	}
	if reason := w.operate(checkSingleWriter, movement.Switch, &reshardv1.SwitchArgs{}); reason != "" ||
		!w.acceptsWrites(lowShard) {
		w.t.Fatalf("switch with unreachable tablets returned %q", reason)
	}
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		if _, err := r.Cancel(ctx, workflowID, nil, "a test"); !errcode.Has(err, errcode.WorkflowNoReturn) ||
			!strings.Contains(err.Error(), "reverse-traffic") {
			w.t.Errorf("cancel after the switch: %v", err)
		}
	})
	for _, alias := range absent {
		must(w.t, w.topo.DeleteTablet(ctx, alias))
	}

	w.mustOperate(movement.Complete, &reshardv1.CompleteArgs{RemoveShards: new(true)})
	w.stopAgent(sourceShard)
	w.startAgent(sourceShard)
	w.await("the old agent listens", func() error { return dialAgent(w.agents[sourceShard].cfg.Listen) })
	w.checkShardRemoved(sourceShard)
	must(w.t, w.checkTargetRowCount("SELECT id FROM item", 300))
}

// TestMoveTablesKeepOptions checks the options of movetables cancel and complete that keep routing
// rules or data.
func TestMoveTablesKeepOptions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, mainKeyspace)
			rules := func() string {
				rec, _, err := w.topo.RoutingRules(t.Context())
				must(t, err)
				return rec.GetJson()
			}
			w.create()
			w.mustOperate(run.CancelOperation, &reshardv1.CancelArgs{KeepRoutingRules: new(true)})
			w.wantRows(lowShard, listTablesSQL, "")
			if !strings.Contains(rules(), "main.item") {
				t.Errorf("the rules are %s", rules())
			}
			w.create()
			w.switchOver()
			rename := &reshardv1.CompleteArgs{KeepData: new(true), RenameTables: new(true)}
			must(t, w.sql(sourceShard, "CREATE TABLE _item_old (id INT)"))
			if reason := w.operate(nil, movement.Complete, rename); !strings.Contains(reason, "_item_old") {
				t.Errorf("rename to an existing table name returned %q", reason)
			}
			must(t, w.sql(sourceShard, "DROP TABLE _item_old"))
			w.mustOperate(movement.Complete, rename)
			w.wantRows(sourceShard, listTablesSQL, "_country_old _item_old")
			w.wantRows(sourceShard,
				"SELECT COUNT(*) FROM _item_old UNION ALL SELECT COUNT(*) FROM information_schema.triggers WHERE "+
					"trigger_schema = 'main'", "500 0")
			if report := w.orphanReport(); report != "" || slices.Contains(strings.Split(rules(), `"`), "main.item") {
				t.Errorf("the doctor finds %q, and the rules are %s", report, rules())
			}
		})
	}
}

func dialAgent(addr string) error {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}

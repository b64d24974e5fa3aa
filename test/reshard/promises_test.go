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

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	real "github.com/pelorusdb/pelorus/test/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// TestPromises has what others have got wrong about the verbs of a reshard. Each part begins where the one before has ended.
func TestPromises(t *testing.T) {
	for _, family := range real.Families() {
		t.Run(family, func(t *testing.T) {
			w := newWorld(t, family, "shop")
			for _, promise := range []struct {
				name string
				keep func()
			}{
				{"what would not arrive as it is", func() { w.refusesMore(family) }},
				{"of two creates one wins", w.twoAtOnce}, {"cancel leaves what was there", w.leavesFound}, {"cancel in the middle of the copy", w.cancelsCopy},
				{"a replica that lags", w.waitsForReplica}, {"pause, and errors that stay", w.pauses}, {"a switch among obstacles", w.switchesAnyway},
			} {
				if !t.Run(promise.name, func(t *testing.T) { w.t = t; promise.keep() }) {
					break
				}
			}
			w.t = t
		})
	}
}

// operate runs an operation to its end, and returns why it was taken back, if it was.
func (w *world) operate(seam run.Seam, name string, args proto.Message) (why string) {
	w.t.Helper()
	w.nodeWith(seam, func(ctx context.Context, r *run.Runner) {
		var err error
		if name == run.CancelOperation {
			_, err = r.Cancel(ctx, id, args, "a test")
		} else {
			_, err = r.Operate(ctx, id, name, args, "a test", 0)
		}
		must(w.t, err)
		rec, err := r.Journal().Follow(ctx, id, func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
		must(w.t, err)
		why = rec.GetOperation().GetError()
	})
	return why
}

// does is operate for what must succeed.
func (w *world) does(name string, args proto.Message) {
	w.t.Helper()
	if why := w.operate(nil, name, args); why != "" {
		w.t.Fatalf("%s: %s", name, why)
	}
}

// says wants a query to give these values on a shard.
func (w *world) says(shard, query, want string) {
	w.t.Helper()
	if got, err := w.rows(shard, query); err != nil || strings.Join(got, " ") != want {
		w.t.Errorf("%s on %s: %q (%v), want %q", query, shard, got, err, want)
	}
}

// stream waits until the source's agent says something of its stream, which is nil if there is none.
func (w *world) stream(what string, ok func(*tabletv1.StreamStatus) bool) {
	w.t.Helper()
	w.await(what, func() error {
		p, err := servers.Find(context.Background(), w.topo, w.source, one)
		if err != nil {
			return err
		}
		res, err := w.dialer.Agent(p.Tablet).GetFullStatus(context.Background(), connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			return err
		}
		if s := append(res.Msg.GetStatus().GetStreams().GetList(), nil)[0]; !ok(s) {
			return fmt.Errorf("it says %v", s)
		}
		return nil
	})
}

const tablesHere = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY BINARY table_name"

// refuses wants a create to fail for a reason, while something is on some shards.
func (w *world) refuses(why, kind, definition string, on ...string) {
	for _, shard := range on {
		must(w.t, w.sql(shard, "CREATE "+kind+" other "+definition))
	}
	w.node(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(id, []string{one}, []string{low, high}))
		must(w.t, err)
		rec, err := r.Journal().Follow(ctx, id, func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
		if rec.GetState() != workflowv1.State_STATE_FAILED || !strings.Contains(rec.String(), why) {
			w.t.Errorf("beside a %s: %v (%v)", kind, rec, err)
		}
	})
	for _, shard := range on {
		must(w.t, w.sql(shard, "DROP "+kind+" other"))
	}
}

func (w *world) refusesMore(family string) {
	w.refuses("would lack it: view other", "VIEW", "AS SELECT 1", one)
	if family == real.MariaDB {
		w.refuses("would lack it: sequence other", "SEQUENCE", "", one)
	}
	doc, rev, err := w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	more := strings.Replace(doc.GetJson(), `"country":`, `"other": {"type": "reference"}, "country":`, 1)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: &more}, rev)
	must(w.t, err)
	must(w.t, w.sql(high, "CREATE TABLE other (id INT PRIMARY KEY, e ENUM('?'))"))
	w.refuses(high+": PLR1716: refused: table other is there already, with an ENUM", "TABLE", "(id INT PRIMARY KEY, e ENUM('😀'))", one, low) // the one before it is taken
	must(w.t, w.sql(high, "DROP TABLE other"))
	_, rev, err = w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: doc.Json}, rev)
	must(w.t, err)
}

func (w *world) twoAtOnce() {
	names, won := []string{id, id, "shop.other"}, make(chan string, 3)
	w.node(func(ctx context.Context, r *run.Runner) {
		var all sync.WaitGroup
		for _, name := range names {
			all.Go(func() {
				if _, err := r.Begin(ctx, w.request(name, []string{one}, []string{low, high})); err != nil {
					return
				}
				rec, err := r.Journal().Follow(ctx, name, func(w *workflowv1.Workflow) bool { return workflow.Next(w).What == workflow.Nothing })
				if err == nil && rec.GetState() == workflowv1.State_STATE_RESTING {
					won <- name
				}
			})
		}
		all.Wait()
	})
	if len(won) != 1 {
		w.t.Fatalf("%d have won", len(won))
	}
	w.await("the winner copies", func() error { return w.has("SELECT id FROM item", 500) })
	w.end(<-won)
	if now := w.state(w.t); now != w.home {
		w.t.Errorf("it is\n%s\nand was\n%s", now, w.home)
	}
}

func (w *world) leavesFound() {
	must(w.t, w.sql(low, "CREATE TABLE item (id BIGINT PRIMARY KEY, name VARCHAR(50))"))
	w.create()
	must(w.t, w.sql(high, "CREATE TABLE mine (id INT PRIMARY KEY)", "INSERT INTO mine VALUES (7)"))
	w.does(run.CancelOperation, nil)
	w.says(low, tablesHere, "item")
	w.says(low, "SELECT COUNT(*) FROM item", "0")
	w.says(high, tablesHere, "mine")
	w.says(high, "SELECT id FROM mine", "7")
	must(w.t, errors.Join(w.sql(low, "DROP TABLE item"), w.sql(high, "DROP TABLE mine")))
}

// cancelsCopy holds the copy up at the last rows of a table, and cancels there: once so that the rows are kept, and once with a copy that has its indexes from the beginning.
func (w *world) cancelsCopy() {
	must(w.t, w.sql(one, "ALTER TABLE item ADD KEY name (name)", "INSERT INTO item SELECT a.id * 1000 + b.id, 'more' FROM item a, item b WHERE b.id <= 200"))
	const indexes = "SELECT COUNT(*) FROM information_schema.statistics WHERE table_schema = 'shop' AND index_name = 'name'"
	for _, keep := range []bool{true, false} {
		stuck, err := w.dial(low, w.creds.DBA)
		must(w.t, err)
		defer stuck.Close()
		w.nodeWith(func(p run.Point) (err error) {
			for _, sql := range []string{"BEGIN", "INSERT INTO item SELECT 500000 + n, '' FROM (SELECT 1 n UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 UNION SELECT 6 UNION SELECT 7) s"} {
				if p.Step == "start" && p.At == run.BeforeDo && err == nil {
					_, err = stuck.Exec(context.Background(), sql)
				}
			}
			return err
		}, func(ctx context.Context, r *run.Runner) {
			req := w.request(id, []string{one}, []string{low, high})
			req.Spec.(*reshardv1.ReshardSpec).EarlyIndexes = proto.Bool(!keep)
			_, err := r.Begin(ctx, req)
			w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, err)
			w.stream("rows are copied", func(s *tabletv1.StreamStatus) bool { return s.GetTableRows() > 0 && s.GetBytes() > 0 })
			w.says(high, indexes, map[bool]string{true: "0", false: "1"}[keep])
			_, err = r.Cancel(ctx, id, &reshardv1.CancelArgs{KeepData: &keep}, "a test")
			w.stream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
			w.rest(ctx, r, id, workflowv1.State_STATE_CANCELLED, errors.Join(err, stuck.Close()))
		})
		if keep {
			w.says(low, "SELECT COUNT(*) BETWEEN 1 AND 50400 AND MAX(id) <= 500000 FROM item", "1")
			w.says(low, indexes, "1")
			must(w.t, errors.Join(w.sql(low, "DROP TABLE item, country"), w.sql(high, "DROP TABLE item, country")))
		}
	}
	must(w.t, w.sql(one, "DELETE FROM item WHERE id > 500", "ALTER TABLE item DROP KEY name"))
	if now, left := w.state(w.t), w.left(); now != w.home || left != "" {
		w.t.Errorf("it is\n%s\nand was\n%s\nthe doctor finds %q", now, w.home, left)
	}
}

func (w *world) pauses() {
	w.create()
	w.does(moves.Pause, nil)
	w.stream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
	must(w.t, w.sql(one, "DELETE FROM item WHERE id > 400"))
	must(w.t, w.has("SELECT id FROM item", 500))
	w.does(moves.Resume, nil)
	w.await("the stream goes on", func() error { return w.has("SELECT id FROM item", 400) })

	w.stopAgent(high)
	w.killServer(high)
	must(w.t, w.sql(one, "DELETE FROM item WHERE id > 300"))
	w.stream("an error that may heal", func(s *tabletv1.StreamStatus) bool { return s.GetError() != "" && !s.GetNeverHeals() })
	w.startAgent(high)
	w.await("it heals", func() error { return w.has("SELECT id FROM item", 300) })
	must(w.t, w.sql(one, "ALTER TABLE item COMMENT 'altered'"))
	w.stream("an error that stays", func(s *tabletv1.StreamStatus) bool { return s.GetNeverHeals() })
	w.does(run.CancelOperation, nil)
}

// register adds the record of a tablet that is said to listen on a port, and returns its alias.
func (w *world) register(shard string, kind topov1.TabletType, port int) string {
	p, err := servers.Find(w.t.Context(), w.topo, "shop", shard)
	must(w.t, err)
	t, n := proto.CloneOf(p.Tablet), uint32(port)
	t.Alias, t.Uid, t.Type, t.AgentPort, t.MysqlPort = proto.String(fmt.Sprint("zone1-", n)), &n, kind.Enum(), &n, &n
	must(w.t, w.topo.CreateTablet(w.t.Context(), t))
	return t.GetAlias()
}

// laggard stands for the agent of a replica that is a minute behind.
type laggard struct {
	tabletv1connect.UnimplementedTabletServiceHandler
}

func (laggard) GetFullStatus(context.Context, *connect.Request[tabletv1.GetFullStatusRequest]) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: &tabletv1.FullStatus{
		Capabilities: &tabletv1.Capabilities{Names: []string{"streams_1"}}, Lag: &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)},
		Replication: &tabletv1.ReplicationStatus{Receiver: proto.String("Yes"), Applier: proto.String("Yes")},
	}}), nil
}

func (w *world) waitsForReplica() {
	mux := http.NewServeMux()
	mux.Handle(tabletv1connect.NewTabletServiceHandler(laggard{}))
	agent := httptest.NewUnstartedServer(mux)
	agent.Config.Protocols = new(http.Protocols)
	agent.Config.Protocols.SetHTTP1(true)
	agent.Config.Protocols.SetUnencryptedHTTP2(true)
	agent.Start()
	defer agent.Close()
	port := agent.Listener.Addr().(*net.TCPAddr).Port
	alias := w.register(high, topov1.TabletType_TABLET_TYPE_REPLICA, port)
	w.node(func(ctx context.Context, r *run.Runner) {
		_, err := r.Begin(ctx, w.request(id, []string{one}, []string{low, high}))
		w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, err)
	})
	w.stream("the copy waits", func(s *tabletv1.StreamStatus) bool {
		return strings.Contains(s.GetWaitsFor(), alias) && s.GetRows() == 0
	})
	must(w.t, w.topo.DeleteTablet(w.t.Context(), alias))
	w.stream("the copy ends", (*tabletv1.StreamStatus).GetCopied)
	alias = w.register(high, topov1.TabletType_TABLET_TYPE_REPLICA, port)
	w.backlogWaits(alias)
	must(w.t, w.topo.DeleteTablet(w.t.Context(), alias))
	w.does(run.CancelOperation, nil)
}

// backlogWaits: old changes wait for a replica that lags, but not for ever, and not while an operation is under way.
func (w *world) backlogWaits(alias string) {
	const aMinuteAgo = "SET timestamp = UNIX_TIMESTAMP() - 60" // the log has the session's time
	// A stream that begins anew has forgotten how replicas were, and how long it has waited.
	anew := func() {
		w.does(moves.Pause, nil)
		w.stream("the stream ends", func(s *tabletv1.StreamStatus) bool { return s == nil })
		w.does(moves.Resume, nil)
	}
	anew()
	must(w.t, w.sql(one, aMinuteAgo, "INSERT INTO item SELECT a.id * 1000 + b.id, 'more' FROM item a, item b WHERE b.id <= 10"))
	w.stream("the backlog waits", func(s *tabletv1.StreamStatus) bool {
		waits := strings.Contains(s.GetWaitsFor(), alias)
		if waits && !s.GetCopied() {
			w.t.Fatalf("it seems to copy again: %v", s)
		}
		return waits
	})
	w.await("it is written though the replica stays behind", func() error { return w.has("SELECT id FROM item", 5500) })

	anew()
	meanwhile := sync.OnceValue(func() error {
		err := w.sql(one, aMinuteAgo, "DELETE FROM item WHERE id > 500")
		w.stream("it is written", func(s *tabletv1.StreamStatus) bool {
			if s.GetWaitsFor() != "" {
				err = fmt.Errorf("the stream waits for %s", s.GetWaitsFor())
			}
			return w.has("SELECT id FROM item", 500) == nil
		})
		return err
	})
	why := w.operate(func(run.Point) error { _ = meanwhile(); return nil }, moves.Verify, nil) // its error is asked for below
	if err := meanwhile(); why != "" || err != nil {
		w.t.Errorf("a comparison says %q, and meanwhile: %v", why, err)
	}
}

// accepts says whether applications can write on a shard.
func (w *world) accepts(shard string) bool {
	app, err := w.dial(shard, w.creds.App)
	if err != nil {
		return false
	}
	defer app.Close()
	_, err = app.Exec(context.Background(), "DELETE FROM item WHERE id = 0")
	return err == nil
}

// switchesAnyway: a prepared transaction turns a switch back, and tablets that do not answer do not. At no point do both sides take writes; behind it there is no cancel, and the old shard stays away.
func (w *world) switchesAnyway() {
	ctx := w.t.Context()
	must(w.t, w.sql(one, "CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.t (id INT PRIMARY KEY)"))
	w.create()
	const unlogged = "SET sql_log_bin = 0" // else the stream stands still at it, and the switch does not even begin
	alone := func(p run.Point) error {
		// The source is asked last: during a switch it only closes, and targets only open.
		if (w.accepts(low) || w.accepts(high)) && w.accepts(one) {
			w.t.Errorf("both sides take writes at %v", p)
		}
		return nil
	}
	must(w.t, w.sql(one, unlogged, "XA START 'x'", "INSERT INTO elsewhere.t VALUES (1)", "XA END 'x'", "XA PREPARE 'x'"))
	if why := w.operate(alone, moves.Switch, quick()); !strings.Contains(why, "XA") || !w.accepts(one) {
		w.t.Fatalf("with a prepared transaction the switch says %q, and the source takes writes: %v", why, w.accepts(one))
	}
	must(w.t, w.sql(one, unlogged, "XA COMMIT 'x'"))

	var absent []string
	for _, shard := range []string{one, low} {
		for _, kind := range []topov1.TabletType{topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_BACKUP, topov1.TabletType_TABLET_TYPE_RESTORE} {
			absent = append(absent, w.register(shard, kind, real.FreePort(w.t)))
		}
	}
	if why := w.operate(alone, moves.Switch, &reshardv1.SwitchArgs{}); why != "" || !w.accepts(low) {
		w.t.Fatalf("with tablets that do not answer the switch says %q", why)
	}
	w.node(func(ctx context.Context, r *run.Runner) {
		if _, err := r.Cancel(ctx, id, nil, "a test"); !errcode.Has(err, errcode.WorkflowNoReturn) || !strings.Contains(err.Error(), "reverse-traffic") {
			w.t.Errorf("a cancel behind the switch: %v", err)
		}
	})
	for _, alias := range absent {
		must(w.t, w.topo.DeleteTablet(ctx, alias))
	}

	w.does(moves.Complete, &reshardv1.CompleteArgs{RemoveShards: proto.Bool(true)})
	w.stopAgent(one)
	w.startAgent(one)
	w.await("the old agent listens", func() error { return dialAgent(w.agents[one].cfg.Listen) })
	w.removed(one)
	must(w.t, w.has("SELECT id FROM item", 300))
}

// TestKeptOfTables: what cancel and complete leave of a move of tables when they are told to.
func TestKeptOfTables(t *testing.T) {
	for _, family := range real.Families() {
		t.Run(family, func(t *testing.T) {
			w := newWorld(t, family, main)
			rules := func() string {
				rec, _, err := w.topo.RoutingRules(t.Context())
				must(t, err)
				return rec.GetJson()
			}
			w.create()
			w.does(run.CancelOperation, &reshardv1.CancelArgs{KeepRoutingRules: proto.Bool(true)})
			if w.says(low, tablesHere, ""); !strings.Contains(rules(), "main.item") {
				t.Errorf("the rules are %s", rules())
			}
			w.create()
			w.switchOver()
			rename := &reshardv1.CompleteArgs{KeepData: proto.Bool(true), RenameTables: proto.Bool(true)}
			must(t, w.sql(one, "CREATE TABLE _item_old (id INT)"))
			if why := w.operate(nil, moves.Complete, rename); !strings.Contains(why, "_item_old") {
				t.Errorf("the name is taken, and it says %q", why)
			}
			must(t, w.sql(one, "DROP TABLE _item_old"))
			w.does(moves.Complete, rename)
			w.says(one, tablesHere, "_country_old _item_old")
			w.says(one, "SELECT COUNT(*) FROM _item_old UNION ALL SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = 'main'", "500 0")
			if left := w.left(); left != "" || slices.Contains(strings.Split(rules(), `"`), "main.item") {
				t.Errorf("the doctor finds %q, and the rules are %s", left, rules())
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

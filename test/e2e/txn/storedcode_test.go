package txn

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/storedgen"
)

// TestStoredCodeUnderCrashes has concurrent clients run generated code of another definer, while
// the gateway and the primaries are killed. A single server then repeats each statement that was
// acknowledged or has left a trace. Its tables must equal those of the cluster, which they do not
// if a statement was lost, repeated or applied in part.
func TestStoredCodeUnderCrashes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, single *servers.Server) {
		r := newCodeRun(t, single)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		histories := make([][]codeOp, 3)
		for client := range histories {
			wg.Go(func() { histories[client] = r.runClient(ctx, client) })
		}
		r.awaitProgress()
		for _, step := range txn.Steps() {
			r.Failpoint("kill-" + step)()
			r.restartGateway()
		}
		r.Kill("gateway-1")
		r.restartGateway()
		r.Kill(pickProcess(r.Cluster, devcluster.RoleMysqld, testenv.Rand(t, "faults")))
		r.awaitProgress()
		r.Failpoint("stop-prepared")()
		r.killAll()
		r.pauseBeforeDefinersCommit()
		r.killAll()
		cancel()
		wg.Wait()
		r.check(slices.Concat(histories...))
	})
}

type codeRun struct {
	*cluster.Cluster
	t         *testing.T
	code      *storedgen.Shared
	primaries []devcluster.Process
	// definer and caller use the gateway.
	definer, caller, single *sql.DB
	acknowledged            atomic.Int64
}

// codeOp is a statement with its value of @op and its response.
type codeOp struct {
	number int
	sql    string
	err    error
}

func newCodeRun(t *testing.T, single *servers.Server) *codeRun {
	const config = `keyspaces: [{name: shop, shards: ["-80", "80-"], replicas: 0}]`
	r := &codeRun{t: t, code: storedgen.NewShared(testenv.Rand(t))}
	r.Cluster = cluster.Start(t, cluster.Options{Flavor: single.Flavor, Config: config, Failpoints: true})
	r.primaries = r.PrimaryServers()
	r.exec(r.DB("shop"), "CREATE USER author", "GRANT ALL ON shop.* TO author", "CREATE USER clerk")
	r.exec(r.open("root@unix("+single.Socket+")/"), "CREATE DATABASE shop")
	r.single = r.open("root@unix(" + single.Socket + ")/shop")
	for _, p := range r.Processes() {
		if p.Role == devcluster.RoleGateway {
			at := fmt.Sprintf("@tcp(127.0.0.1:%d)/shop?innodb_lock_wait_timeout=5", p.Port)
			r.definer, r.caller = r.open("author"+at), r.open("clerk"+at)
		}
	}
	r.exec(r.single, r.code.Create...)
	r.exec(r.definer, r.code.Create...)
	r.exec(r.DB("shop"), "GRANT SELECT, INSERT, UPDATE, DELETE ON shop.item TO clerk",
		"GRANT EXECUTE ON shop.* TO clerk")
	return r
}

func (r *codeRun) open(dsn string) *sql.DB {
	cfg, err := mysql.ParseDSN(dsn)
	if err != nil {
		r.t.Fatal(err)
	}
	cfg.Logger, cfg.ReadTimeout = &mysql.NopLogger{}, waitTimeout
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	r.t.Cleanup(func() { _ = db.Close() })
	return db
}

func (r *codeRun) exec(db *sql.DB, statements ...string) {
	for _, s := range statements {
		if _, err := db.ExecContext(r.t.Context(), s); err != nil {
			r.t.Fatalf("%s: %v", s, err)
		}
	}
}

// run sends the statement, unless it cannot prepare a session.
func (op codeOp) run(ctx context.Context, db *sql.DB) (isSent bool, _ error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return false, err
	}
	defer c.Close()
	if _, err := c.ExecContext(ctx, fmt.Sprint("SET @op = ", op.number)); err != nil {
		return false, err
	}
	_, err = c.ExecContext(ctx, op.sql)
	return true, err
}

// runClient completes its last statement after ctx is done.
func (r *codeRun) runClient(ctx context.Context, client int) (history []codeOp) {
	rng := testenv.Rand(r.t, "client", client)
	for retry.Sleep(ctx, 30*time.Millisecond) == nil {
		op := codeOp{number: client*1_000_000 + len(history), sql: r.code.Statement(rng, client)}
		var isSent bool
		if isSent, op.err = op.run(r.t.Context(), r.caller); isSent {
			history = append(history, op)
		}
		if op.err == nil {
			r.acknowledged.Add(1)
		}
	}
	return history
}

func (r *codeRun) awaitProgress() {
	before := r.acknowledged.Load()
	r.WaitFor("statements that succeed", func() error {
		if r.acknowledged.Load() < before+progressCommits {
			return errors.New("too few")
		}
		return nil
	})
}

func (r *codeRun) restartGateway() {
	r.Pelorus("local", "restart", "gateway-1", "--dir", r.Dir)
	r.awaitProgress()
}

// pauseBeforeDefinersCommit pauses the gateway when it has decided a transaction, and a participant
// has yet to commit a write that only the definer may make. After a crash, that needs a replay.
func (r *codeRun) pauseBeforeDefinersCommit() {
	pid := r.Running()["gateway-1"]
	r.WaitFor("a definer's write on a participant", func() error {
		r.Failpoint("stop-decided")()
		decided := r.onPrimaries("SELECT txn_id FROM _pelorus.decision WHERE state = 'commit'")
		pending := r.onPrimaries("SELECT txn_id FROM _pelorus.redo WHERE statement LIKE '%INTO%ledger%'")
		if slices.ContainsFunc(pending, func(id string) bool { return slices.Contains(decided, id) }) {
			return nil
		}
		return errors.Join(errors.New("this transaction has none"), syscall.Kill(pid, syscall.SIGCONT))
	})
}

// killAll kills the primaries and the gateway, and waits until they serve again.
func (r *codeRun) killAll() {
	for _, p := range r.primaries {
		r.Kill(p.Name)
	}
	r.Kill("gateway-1")
	r.restartGateway()
}

func (r *codeRun) onPrimaries(query string) (values []string) {
	for _, p := range r.primaries {
		r.WaitFor(query, func() error {
			out, err := r.QueryServer(p, query)
			if err == nil {
				values = append(values, strings.Fields(out)...)
			}
			return err
		})
	}
	return values
}

// countValues returns how often a query with one column returns each value.
func (r *codeRun) countValues(db *sql.DB, query string) map[string]int {
	rows, err := db.QueryContext(r.t.Context(), query)
	if err != nil {
		r.t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	counts := map[string]int{}
	for err == nil && rows.Next() {
		var v string
		err = rows.Scan(&v)
		counts[v]++
	}
	if err := errors.Join(err, rows.Err()); err != nil {
		r.t.Fatalf("%s: %v", query, err)
	}
	return counts
}

// numberOfError returns 0 for nil, and -1 for a lost connection.
func numberOfError(err error) int {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return int(e.Number)
	} else if err != nil {
		return -1
	}
	return 0
}

func (r *codeRun) check(ops []codeOp) {
	r.WaitFor("the resolvers", func() error {
		if left := r.onPrimaries("SELECT txn_id FROM _pelorus.redo"); len(left) > 0 {
			return fmt.Errorf("redo records remain: %v", left)
		}
		return nil
	})
	traces, responses := r.countValues(r.definer, "SELECT op FROM ledger"), map[int]int{}
	for _, op := range ops {
		want, hasTrace := numberOfError(op.err), traces[fmt.Sprint(op.number)] > 0
		responses[want]++
		switch want {
		case 0, errno.Signaled, errno.DuplicateEntry:
		case errno.Deadlock, errno.LockWaitTimeout: // any trace will be a difference
			continue
		case errno.NotSupportedYet, errno.TableAccessDenied:
			r.t.Errorf("%s: %v", op.sql, op.err)
			continue
		default:
			if !hasTrace {
				continue
			}
			want = 0
		}
		if _, err := op.run(r.t.Context(), r.single); numberOfError(err) != want {
			r.t.Errorf("statement %d, %s: got %v, but %v on one server", op.number, op.sql, op.err, err)
		}
	}
	r.t.Logf("statements by error number: %v", responses)
	for _, query := range r.code.Contents {
		surplus := r.countValues(r.definer, query)
		for row, n := range r.countValues(r.single, query) {
			surplus[row] -= n
		}
		maps.DeleteFunc(surplus, func(_ string, n int) bool { return n == 0 })
		if len(surplus) > 0 {
			r.t.Errorf("%s: the cluster has these rows more or less often than one server: %.600s", query,
				fmt.Sprint(surplus))
		}
	}
	if r.t.Failed() {
		r.t.Logf("PELORUS_SEED=%d\n%s", testenv.Seed(), strings.Join(r.code.Create, "\n"))
	}
}

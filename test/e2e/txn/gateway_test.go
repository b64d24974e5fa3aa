package txn

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// testGateway contains only the commit path of a gateway.
type testGateway struct {
	names [2]string
	pools [2]*pool.Pool
	mu    sync.Mutex
	used  []*pool.Conn
}

func newTestGateway(names, addrs [2]string) *testGateway {
	g := &testGateway{names: names}
	for i, addr := range addrs {
		g.pools[i] = pool.New(pool.Config{
			Dial: client.Config{
				Addr: addr, User: app.User, Password: app.Password, Database: "bank", ConnectTimeout: waitTimeout,
			},
			Max: 50, Wait: waitTimeout, IdleTimeout: time.Minute, MaxHandles: 10,
		})
	}
	return g
}

func (fx *fixture) newGateway() *testGateway {
	g := newTestGateway([2]string{fx.nodes[0].name, fx.nodes[1].name},
		[2]string{fx.nodes[0].srv.Addr, fx.nodes[1].srv.Addr})
	fx.t.Cleanup(g.close)
	return g
}

func (g *testGateway) close() {
	for _, p := range g.pools {
		p.Close()
	}
}

// disconnect closes the sockets of the transaction in progress.
func (g *testGateway) disconnect() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.used {
		_ = c.Kill() // the socket may already be closed
	}
}

func (g *testGateway) track(c *pool.Conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.used = append(g.used, c)
}

func (g *testGateway) clearTracked() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.used = nil
}

// transfer moves an amount from an account on one shard to an account on the other.
type transfer struct {
	ID       string
	From, To int
	Amount   int
	// First is the index of the coordinator shard.
	First int
}

// run executes the transfer as a gateway session would: it begins, writes, commits and releases the
// connections.
func (g *testGateway) run(ctx context.Context, tr transfer, hooks txn.Hooks) error {
	parts := make([]txn.Participant, 0, 2)
	broken := []*pool.Conn{}
	defer func() {
		g.clearTracked()
		for _, p := range parts {
			if slices.Contains(broken, p.Conn) || p.Conn.Broken() {
				p.Conn.Discard()
			} else if _, err := p.Conn.Exec(ctx, "ROLLBACK"); err != nil {
				p.Conn.Discard()
			} else {
				p.Conn.Release()
			}
		}
	}()
	for _, i := range []int{tr.First, 1 - tr.First} {
		conn, err := g.pools[i].GetAs(ctx, identity, 0, nil)
		if err != nil {
			return err
		}
		g.track(conn)
		keyspace, shard := g.names[i][:4], g.names[i][5:]
		parts = append(parts, txn.Participant{Keyspace: keyspace, Shard: shard, Term: 1, Conn: conn, Database: "bank"})
		p := &parts[len(parts)-1]
		change := fmt.Sprintf("UPDATE account SET balance = balance - %d WHERE id = %d", tr.Amount, tr.From)
		if i == 1 {
			change = fmt.Sprintf("UPDATE account SET balance = balance + %d WHERE id = %d", tr.Amount, tr.To)
		}
		for _, sql := range []string{
			"START TRANSACTION", change, "INSERT INTO log (txn, at) VALUES ('" + tr.ID + "', NOW(6))",
		} {
			ok, err := conn.Exec(ctx, sql)
			if err != nil {
				return err
			}
			if sql != "START TRANSACTION" {
				p.Redo = append(p.Redo, redo.Statement{
					SQL: []byte(sql), InsertID: ok.InsertID, UnixMicro: time.Now().UnixMicro(),
					Affected: int64(ok.Affected),
				})
			}
		}
	}
	var err error
	committer := txn.NewCommitter(slog.New(slog.NewTextHandler(io.Discard, nil)), hooks)
	broken, err = committer.Commit(ctx, parts)
	committer.Close()
	return err
}

// crashJob instructs a gateway subprocess to run one transfer and kill itself at Step.
type crashJob struct {
	Names, Addrs [2]string
	Transfer     transfer
	Step         string
}

const crashJobEnv = "PELORUS_TEST_CRASH_JOB"

func TestMain(m *testing.M) {
	if text := os.Getenv(crashJobEnv); text != "" {
		os.Exit(runCrashJob(text))
	}
	os.Exit(m.Run())
}

func runCrashJob(text string) int {
	var e crashJob
	if err := json.Unmarshal([]byte(text), &e); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 2
	}
	err := newTestGateway(e.Names, e.Addrs).run(context.Background(), e.Transfer, txn.Hooks{At: func(step string) {
		if step == e.Step {
			if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
			select {}
		}
	}})
	fmt.Fprintln(os.Stderr, "the gateway survived its transfer:", err)
	return 1
}

// crashGatewayAt runs a transfer in a process that is killed at a step.
func (fx *fixture) crashGatewayAt(tr transfer, step string) {
	fx.t.Helper()
	e := crashJob{Transfer: tr, Step: step}
	for i, n := range fx.nodes {
		e.Names[i], e.Addrs[i] = n.name, n.srv.Addr
	}
	text, err := json.Marshal(e)
	if err != nil {
		fx.t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), crashJobEnv+"="+string(text))
	out, err := cmd.CombinedOutput()
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || !status.Signaled() ||
		status.Signal() != syscall.SIGKILL {
		fx.t.Fatalf("the gateway was not killed at %s: %v\n%s", step, err, out)
	}
}

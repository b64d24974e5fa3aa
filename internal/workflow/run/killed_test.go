package run_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// childEndpoint is the environment variable that makes the test binary act as a control node. The
// node starts a workflow and hangs in its second step.
const childEndpoint = "PELORUS_TEST_ETCD"

// killedTTL is the lock TTL of the killed node.
const killedTTL = 2 * time.Second

// TestNodeIsKilled kills a node with SIGKILL, so that it cannot release its locks.
func TestNodeIsKilled(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if endpoint := os.Getenv(childEndpoint); endpoint != "" {
		hang(t, endpoint)
		return
	}
	cfg := embed.DefaultConfig()
	cfg.DataDir = filepath.Join(t.TempDir(), "topo")
	cfg.ClientPort, cfg.PeerPort = servers.FreePort(t), servers.FreePort(t)
	etcdNode, err := embed.Start(t.Context(), cfg, quiet)
	must(t, err)
	defer etcdNode.Stop()

	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^TestNodeIsKilled$")
	child.Env = append(os.Environ(), childEndpoint+"="+cfg.Endpoint())
	out, err := child.StdoutPipe()
	must(t, err)
	must(t, child.Start())
	lines := bufio.NewScanner(out)
	for lines.Scan() && !strings.Contains(lines.Text(), "hangs") {
	}
	must(t, child.Process.Kill())
	killed := time.Now()
	if err := child.Wait(); err == nil {
		t.Error("the node exited normally")
	}

	store, err := etcd.Open(etcd.Config{Endpoints: []string{cfg.Endpoint()}, Logger: quiet})
	must(t, err)
	defer store.Close()
	d := &stepLog{}
	r, stop := node(t, topo.New(store).WithLogger(quiet), "n2", singleOp(d.step("a"), d.step("b"), d.step("c")))
	defer stop()
	w := awaitState(t, r, done)
	wantSteps(t, d, "[b c]") // the first step was done and recorded
	took := w.GetOwner().GetSince().AsTime().Sub(killed)
	t.Logf("taken over %s after the kill", took.Round(time.Millisecond))
}

func hang(t *testing.T, endpoint string) {
	store, err := etcd.Open(etcd.Config{Endpoints: []string{endpoint}, Logger: quiet})
	must(t, err)
	d := &stepLog{}
	b := d.step("b")
	b.Do = func(ctx context.Context, _ *run.Work) error {
		os.Stdout.WriteString("it hangs\n")
		<-ctx.Done()
		return ctx.Err()
	}
	r, _ := nodeWithTTL(t, topo.New(store).WithLogger(quiet), "n1", singleOp(d.step("a"), b, d.step("c")), killedTTL)
	begin(t, r)
	awaitState(t, r, done)
}

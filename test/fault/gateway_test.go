package fault

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// gateway is an additional gateway process started by a test.
type gateway struct {
	*fixture
	pid  int
	log  string
	http string
}

// startGateway starts an additional gateway and waits until it is serving. The fixture embedded in
// the result connects to the new gateway.
func (w *fixture) startGateway(args ...string) *gateway {
	w.t.Helper()
	dir := w.t.TempDir()
	sub := *w
	sub.Cluster = w.For(w.t)
	sub.Gateway = fmt.Sprintf("127.0.0.1:%d", servers.FreePort(w.t))
	g := &gateway{
		fixture: &sub, log: filepath.Join(dir, "gateway.log"), http: fmt.Sprintf("127.0.0.1:%d", servers.FreePort(w.t)),
	}
	args = append([]string{
		"run", "gateway", "--listen", sub.Gateway, "--http", g.http, "--credentials",
		filepath.Join(w.Dir, "credentials.yaml"),
		"--etcd", fmt.Sprintf("http://127.0.0.1:%d", w.process("topo").Port), "--certs-dir", string(w.Access().Certs),
	}, args...)
	logFile, err := os.Create(g.log)
	if err != nil {
		w.t.Fatal(err)
	}
	defer logFile.Close()
	cmd := exec.Command(w.Bin, args...)
	cmd.Stdout, cmd.Stderr = logFile, logFile
	if err := cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	g.pid = cmd.Process.Pid
	w.t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have exited; checkAlive detects that
		_ = cmd.Wait()
		if b, err := os.ReadFile(g.log); err == nil && w.t.Failed() {
			w.t.Logf("tail of the gateway log:\n%s", b[max(0, len(b)-4<<10):])
		}
	})
	sub.WaitFor("the gateway", func() error {
		res, err := http.Get("http://" + g.http + "/healthz")
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return errors.New(res.Status)
		}
		return nil
	})
	return g
}

// forSubtest returns a copy of the gateway bound to a subtest.
func (g *gateway) forSubtest(t *testing.T) *gateway {
	sub := *g
	sub.fixture = g.fixture.forSubtest(t)
	return &sub
}

func (g *gateway) process() devcluster.Process { return devcluster.Process{Log: g.log} }

// resetPeak resets the kernel's record of the gateway's peak resident memory.
func (g *gateway) resetPeak() {
	g.t.Helper()
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", g.pid), []byte("5"), 0); err != nil {
		g.t.Fatalf("reset the peak of the gateway's memory: %v", err)
	}
}

// checkAlive checks that the gateway serves a new client.
func (g *gateway) checkAlive() {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
	defer cancel()
	if err := g.DB(keyspace).PingContext(ctx); err != nil {
		b, _ := os.ReadFile(g.log) // best effort; the ping error is reported
		g.t.Fatalf("the gateway does not serve new clients: %v\n%s", err, b[max(0, len(b)-8<<10):])
	}
}

// newConnectionID opens a connection and returns its ID, which is higher than those of all earlier
// clients.
func (g *gateway) newConnectionID() int {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
	defer cancel()
	var n int
	if err := g.DB(keyspace).QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&n); err != nil {
		g.t.Fatalf("the gateway does not serve new clients: %v", err)
	}
	return n
}

// metric sums the samples of a metric that carry a label.
func (g *gateway) metric(name, label string) (int, error) {
	res, err := http.Get("http://" + g.http + "/metrics")
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, mib))
	if err != nil {
		return 0, err
	}
	sum, seen := 0, false
	for line := range strings.Lines(string(b)) {
		if !strings.HasPrefix(line, name+"{") || !strings.Contains(line, label) {
			continue
		}
		var n float64
		if _, err := fmt.Sscan(line[strings.LastIndex(line, " ")+1:], &n); err != nil {
			return 0, fmt.Errorf("read %s: %w", line, err)
		}
		sum, seen = sum+int(n), true
	}
	if !seen {
		return 0, fmt.Errorf("the gateway has no metric %s with %s", name, label)
	}
	return sum, nil
}

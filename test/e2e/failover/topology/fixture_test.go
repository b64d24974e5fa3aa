package topology

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The sections of the runbook that contain commands.
const (
	prepare, diagnose, startEtcd = "Prepare", "Diagnose", "Start etcd"
	importExport, rebuild        = "Import an export", "Rebuild without an export"
	byShard, missing, check      = "Rebuild shard by shard", "Missing tablets", "Check"
)

// readRunbook returns the lines of the shell blocks by section.
func readRunbook(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/runbooks/etcd-outage.md")
	if err != nil {
		t.Fatal(err)
	}
	commands, section, inBlock := map[string][]string{}, "", false
	for line := range strings.Lines(string(text)) {
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "```"):
			inBlock = !inBlock
		case inBlock:
			commands[section] = append(commands[section], line)
		case strings.HasPrefix(line, "## "):
			section = line[3:]
		}
	}
	tested := []string{prepare, diagnose, startEtcd, importExport, rebuild, byShard, missing, check}
	if got := slices.Sorted(maps.Keys(commands)); !slices.Equal(got, slices.Sorted(slices.Values(tested))) {
		t.Fatalf("the runbook has commands under %q, but the tests run %q", got, tested)
	}
	return commands
}

type fixture struct {
	*cluster.Cluster
	t *testing.T
	// export is the archive file, and snapshot is a copy of etcd's data directory.
	export, snapshot string
}

func newFixture(t *testing.T, flavor, keyspaces string) *fixture {
	t.Helper()
	return startFixture(t, cluster.Options{Flavor: flavor, Config: "keyspaces: [" + keyspaces + "]"})
}

func startFixture(t *testing.T, o cluster.Options) *fixture {
	t.Helper()
	dir := servers.TempDir(t)
	return &fixture{
		Cluster: cluster.Start(t, o),
		t:       t, export: filepath.Join(dir, "topology.json"), snapshot: filepath.Join(dir, "snapshot"),
	}
}

func (fx *fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

// runbook runs the commands of a section and returns their output.
func (fx *fixture) runbook(section string) string {
	fx.t.Helper()
	var all strings.Builder
	for _, line := range readRunbook(fx.t)[section] {
		command, status, _ := strings.Cut(line, " # ")
		args := strings.Fields(strings.ReplaceAll(command, "topology.json", fx.export))[1:]
		if args[0] == "local" {
			args = append(args, "--dir", fx.Dir)
		}
		began := time.Now()
		out, err := fx.Try(args...)
		if (err == nil) != (status == "") || err != nil && !strings.HasPrefix(err.Error(), status) {
			fx.t.Fatalf("%s: %v\n%s", line, err, out)
		}
		fx.t.Logf("%s (%v)\n%s", command, time.Since(began).Round(time.Millisecond), out)
		all.WriteString(out)
	}
	return all.String()
}

// refused checks that a command exits with status 3 and gives the reason.
func (fx *fixture) refused(reason string, args ...string) {
	fx.t.Helper()
	_, err := fx.Try(args...)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 3 ||
		!strings.Contains(err.Error(), reason) {
		fx.t.Fatalf("%v: got %v, want a refusal with %q", args, err, reason)
	}
}

func (fx *fixture) waitOutput(want string, args ...string) {
	fx.t.Helper()
	fx.WaitFor(want, func() error {
		if out, err := fx.Try(args...); !strings.Contains(out, want) {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
}

func (fx *fixture) restart(names ...string) {
	fx.t.Helper()
	for _, name := range names {
		fx.Pelorus("local", "restart", name, "--dir", fx.Dir)
	}
}

// takeSnapshot saves a copy that etcd cannot tell from the original, like a snapshot of its disk.
// Only the other processes can then notice a restore.
func (fx *fixture) takeSnapshot() {
	fx.t.Helper()
	fx.copyEtcd()
	fx.must(os.Remove(filepath.Join(fx.snapshot, "etcd", "member", embed.OriginFile)))
	fx.waitHealthy()
}

func (fx *fixture) copyEtcd() {
	fx.t.Helper()
	fx.Kill("topo")
	fx.must(os.CopyFS(fx.snapshot, os.DirFS(filepath.Join(fx.Dir, "topo"))))
	fx.runbook(startEtcd)
}

// replaceEtcd restarts etcd with a copy of a data directory, or empty if from is "".
func (fx *fixture) replaceEtcd(from string) {
	fx.t.Helper()
	fx.Kill("topo")
	dir := filepath.Join(fx.Dir, "topo")
	fx.must(os.RemoveAll(dir))
	if from != "" {
		fx.must(os.CopyFS(dir, os.DirFS(from)))
	}
	fx.runbook(startEtcd)
}

func (fx *fixture) wipe() {
	fx.t.Helper()
	fx.replaceEtcd("")
	fx.waitOutput("topology_lost", "status")
}

func (fx *fixture) address(name string) string {
	all := fx.Processes()
	i := slices.IndexFunc(all, func(p devcluster.Process) bool { return p.Name == name })
	return fmt.Sprintf("127.0.0.1:%d", all[i].Port)
}

// store opens a direct connection to etcd.
func (fx *fixture) store() *topo.Topo {
	fx.t.Helper()
	s, err := etcd.Open(fx.EtcdConfig())
	fx.must(err)
	fx.t.Cleanup(func() { s.Close() })
	return topo.New(s)
}

func (fx *fixture) primary(keyspace string) string {
	fx.t.Helper()
	rec, _, err := fx.store().Shard(fx.t.Context(), keyspace, "-")
	fx.must(err)
	return rec.GetPrimary()
}

// waitHealthy waits until the topology is in use and all shards are healthy.
func (fx *fixture) waitHealthy() {
	fx.t.Helper()
	fx.WaitFor("a healthy cluster", func() error {
		out, err := fx.Try("status", "--json")
		status := new(controlv1.GetStatusResponse)
		if err != nil || protojson.Unmarshal([]byte(out), status) != nil || status.Topology != nil ||
			len(status.Keyspaces) == 0 {
			return errors.Join(err, fmt.Errorf("the topology is not in use: %v", status.GetTopology()))
		}
		for _, k := range status.GetKeyspaces() {
			for _, s := range k.GetShards() {
				if s.GetHealth() != controlv1.Health_HEALTH_OK {
					return fmt.Errorf("%s/%s: %v", k.GetName(), s.GetName(), s.GetReasons())
				}
			}
		}
		return nil
	})
}

// sql runs a statement on a new gateway connection, which must log in first.
func (fx *fixture) sql(keyspace, statement string) string {
	fx.t.Helper()
	return fx.Pelorus("sql", "--database", keyspace, "-e", statement)
}

// onServer returns the first value of a query on a tablet's server.
func (fx *fixture) onServer(alias, query string) (string, error) {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	fx.must(err)
	db := dba.Open(dba.Config{
		Network: "tcp", Addr: fx.address("mysqld-" + alias), User: creds.DBA.User,
		Password: creds.DBA.On(fx.ServerOf(alias)).Secret(),
	})
	defer db.Close()
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	r, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	return r.Text(0, 0), nil
}

// failOver kills the primary's agent and server, and waits for an automatic failover.
func (fx *fixture) failOver() (old string) {
	fx.t.Helper()
	old = fx.primary("commerce")
	fx.Kill("tablet-" + old)
	fx.Kill("mysqld-" + old)
	store := fx.store()
	fx.WaitFor("a failover", func() error {
		lease, _, err := store.Lease(fx.t.Context(), "commerce", "-")
		if lease.GetAlias() == old {
			return errors.New(old + " still has the lease")
		}
		return err
	})
	return old
}

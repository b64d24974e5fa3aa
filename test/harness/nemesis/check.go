package nemesis

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/testenv"
)

// WaitRecovered waits until all processes run, every control node reports every shard as ok, and
// each shard's primary is its only writable server.
func (n *Nemesis) WaitRecovered() {
	n.t.Helper()
	n.cluster.WaitFor("the cluster to recover", func() error {
		for _, p := range n.processes {
			var err error
			switch p.Role {
			case devcluster.RoleControl:
				err = n.checkHealth(p)
			case devcluster.RoleMysqld:
				err = n.checkWritable(p)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", p.Name, err)
			}
		}
		running := n.running()
		for _, p := range n.processes {
			if running[p.Name] == 0 {
				return fmt.Errorf("%s is not running", p.Name)
			}
		}
		return nil
	})
	n.record("recovered")
}

func (n *Nemesis) checkHealth(control devcluster.Process) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), hangTimeout)
	defer cancel()
	client := controlv1connect.NewClusterServiceClient(n.cluster.HTTP(certs.Control),
		fmt.Sprintf("http://127.0.0.1:%d", control.Port))
	res, err := client.GetStatus(ctx, connect.NewRequest(&controlv1.GetStatusRequest{}))
	if err != nil {
		return err
	}
	healthy := 0
	for _, k := range res.Msg.GetKeyspaces() {
		for _, s := range k.GetShards() {
			if s.GetHealth() != controlv1.Health_HEALTH_OK {
				return fmt.Errorf("a shard is %s: %v", s.GetHealth(), s.GetReasons())
			}
			healthy++
		}
	}
	if healthy < len(n.shards) {
		return fmt.Errorf("only %d shards are listed", healthy)
	}
	return nil
}

func (n *Nemesis) checkWritable(server devcluster.Process) error {
	writable, err := n.query(server, "SELECT NOT @@GLOBAL.read_only")
	if primary := n.shard(server.Shard).GetPrimary(); err == nil && (writable == "1") != (server.Tablet == primary) {
		return fmt.Errorf("writable is %s, but the primary is %s", writable, primary)
	}
	return err
}

// WaitReplicasEqual waits until the tables have the same checksums on all servers of each shard.
// The workload must be paused.
func (n *Nemesis) WaitReplicasEqual(tables ...string) {
	n.t.Helper()
	query := "CHECKSUM TABLE " + n.keyspace + "." + strings.Join(tables, ", "+n.keyspace+".")
	n.cluster.WaitFor("the replicas to equal their primaries", func() error {
		byShard := map[string]string{}
		for _, p := range n.processes {
			if p.Role != devcluster.RoleMysqld {
				continue
			}
			sums, err := n.query(p, query)
			if err != nil {
				return fmt.Errorf("%s: %w", p.Name, err)
			}
			if strings.Contains(sums+"\n", "\t\n") {
				return fmt.Errorf("%s lacks a table: %q", p.Name, sums)
			}
			if other, ok := byShard[p.Shard]; ok && other != sums {
				return fmt.Errorf("%s has %q, but another server of its shard has %q", p.Name, sums, other)
			}
			byShard[p.Shard] = sums
		}
		return nil
	})
}

// query runs a statement on a server. It returns one line per row, with tabs between the columns.
func (n *Nemesis) query(server devcluster.Process, query string) (string, error) {
	// The test's context is already canceled when a failure is reported.
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	db := dba.Open(dba.Config{
		Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", server.Port), User: n.creds.DBA.User,
		Password: n.creds.DBA.Password,
	})
	defer db.Close()
	res, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	lines := make([]string, len(res.Rows))
	for i := range lines {
		cells := make([]string, len(res.Columns))
		for j := range cells {
			cells[j] = res.Text(i, j)
		}
		lines[i] = strings.Join(cells, "\t")
	}
	return strings.Join(lines, "\n"), nil
}

// report prints the schedule and the cluster's state, and saves both with the logs.
func (n *Nemesis) report() {
	var b strings.Builder
	section := func(title, text string, err error) {
		fmt.Fprintf(&b, "==== %s\n%s\n", title, text)
		if err != nil {
			fmt.Fprintln(&b, err)
		}
	}
	section(fmt.Sprintf("fault schedule (PELORUS_SEED=%d)", testenv.Seed()), n.Schedule(), nil)
	commands := []string{"status", "doctor", "recovery list", "orchestrator analyse " + n.keyspace}
	for _, shard := range n.shards {
		commands = append(commands, "transaction list "+n.keyspace+"/"+shard)
	}
	for _, command := range commands {
		out, err := n.cluster.Try(strings.Fields(command)...)
		section(command, out, err)
	}
	for _, p := range n.processes {
		if p.Role == devcluster.RoleMysqld {
			out, err := n.cluster.Try("tablet", "status", p.Tablet, "--json")
			section("tablet status "+p.Tablet, strings.Join(strings.Fields(out), " "), err)
			out, err = n.query(p, "SHOW PROCESSLIST")
			section("processlist of "+p.Tablet, out, err)
		}
	}
	dir, err := n.keepLogs(b.String())
	section("this report and all logs are kept in", dir, err)
	fmt.Fprint(n.t.Output(), b.String())
}

// keepLogs copies the report and the logs to a new directory, and returns its path. It avoids
// TMPDIR, which a test run removes when it ends.
func (n *Nemesis) keepLogs(report string) (string, error) {
	dir, err := os.MkdirTemp("/var/tmp", "pelorus-"+strings.ReplaceAll(n.t.Name(), "/", "-")+"-")
	if err != nil {
		return "", err
	}
	errs := []error{os.WriteFile(filepath.Join(dir, "report.txt"), []byte(report), 0o600)}
	keep := func(from, name string) {
		b, err := os.ReadFile(from)
		errs = append(errs, err, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	for _, p := range n.processes {
		if p.Role != devcluster.RoleMysqld {
			keep(p.Log, p.Name+".log")
			continue
		}
		tablet := filepath.Join(n.cluster.Dir, "tablets", p.Tablet)
		keep(filepath.Join(tablet, "server", "error.log"), p.Name+".log")
		keep(filepath.Join(tablet, "agent.json"), "tablet-"+p.Tablet+".json")
	}
	return dir, errors.Join(errs...)
}

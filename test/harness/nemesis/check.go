package nemesis

import (
	"context"
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// WaitRecovered waits until all processes run, every control node reports every shard as ok, and
// each shard's primary is its only writable server.
func (n *Nemesis) WaitRecovered() {
	n.t.Helper()
	n.processes, n.shards = n.list()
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
	n.Record("recovered")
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
	writable, err := n.cluster.QueryServer(server, "SELECT NOT @@GLOBAL.read_only")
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
			sums, err := n.cluster.QueryServer(p, query)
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

package sqlfuzz

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	harness "github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// TestPlacementChanges runs scripts that move their tables between statements. That needs agents
// and a control node. A difference is not shrunk, because each trial would repeat the moves.
func TestPlacementChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := startWholeCluster(t, flavor)
			for i, s := range movingScripts(t, flavor, len(c.shards)) {
				t.Run(fmt.Sprint(i), func(t *testing.T) {
					c.t = t
					c.recreate(s)
					var d *difference
					if d, s.Statements = c.run(s.Statements); d != nil {
						c.report(flavor, d, s)
					}
				})
			}
			t.Logf("%s, seed %d\n%s", flavor, testenv.Seed(), c.stats)
			if c.stats.refusals.total() > c.stats.statements/20 {
				t.Error("too many statements were refused")
			}
		})
	}
}

// movingScripts returns the script that -replay names, or random ones with a schema each.
func movingScripts(t *testing.T, flavor string, shards int) (scripts []script.Script) {
	if *replayFlag != savedScripts {
		text, err := os.ReadFile(*replayFlag)
		must(t, err)
		s, err := script.Parse(string(text), flavor)
		must(t, err)
		return []script.Script{s}
	}
	for i := range max(1, statementCount(600)/scriptLength/len(servers.Flavors())) {
		g := gen.NewRelated(testenv.Rand(t, i), flavor == servers.MariaDB, shards, true)
		scripts = append(scripts, g.Script(scriptLength))
	}
	return scripts
}

// startWholeCluster starts a reference server, and a cluster with all roles and no schema.
func startWholeCluster(t *testing.T, flavor string) *cluster {
	shards := []string{"-80", "80-"}
	whole := harness.Start(t, harness.Options{
		Flavor: flavor, Args: []string{"--keyspace", script.Sharded, "--shards=-80,80-", "--replicas", "0"},
	})
	f := &fleet{t: t, flavor: flavor}
	c := &cluster{t: t, reference: f.take(t, 1)[0], addr: whole.Gateway, stats: newStats(), hasForeignKeys: true}
	t.Cleanup(c.disconnect)
	c.inputs = func() map[string]vschema.Input {
		text := whole.For(c.t).Pelorus("vschema", "show", script.Sharded)
		return map[string]vschema.Input{script.Sharded: {JSON: text, Shards: shards}}
	}

	creds, err := credentials.Load(filepath.Join(whole.Dir, "credentials.yaml"))
	must(t, err)
	processes := whole.Processes()
	for _, shard := range shards {
		i := slices.IndexFunc(processes, func(p devcluster.Process) bool {
			return p.Role == devcluster.RoleMysqld && p.Shard == shard
		})
		conn, err := client.Dial(t.Context(), client.Config{
			Addr: fmt.Sprint("127.0.0.1:", processes[i].Port), User: creds.DBA.User,
			Password: creds.DBA.On(processes[i]).Secret(),
		})
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		c.shards = append(c.shards, server{conn: conn})
	}
	return c
}

// recreate replaces the schema, and with it the placements that the last script has left. Dropping
// the database also ends the revert windows of that script's moves.
func (c *cluster) recreate(s script.Script) {
	c.disconnect()
	c.want, c.got = c.connect(c.reference.Addr), c.connect(c.addr)
	for _, side := range []*session{c.want, c.got} {
		execute(c.t, side.conn, "DROP DATABASE "+script.Sharded,
			"CREATE DATABASE "+script.Sharded+" CHARACTER SET utf8mb4", "USE "+script.Sharded)
		execute(c.t, side.conn, s.Schema...)
	}
	c.tables = nil
	c.describeTables()
}

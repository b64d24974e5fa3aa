// Package manyshards tests a real control node, gateway and etcd with more shards than one machine
// has room for.
//
// The tablets are simulated: one process stands in for all agents and servers, and no row is stored
// or copied. The test therefore shows that workflows, topology transactions and routing work at
// this size. It says nothing about the speed of real servers.
package manyshards

import (
	"context"
	"database/sql"
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var shardsFlag = flag.Int("shards", 1024, "number of shards after the reshard, a power of two from 4")

const (
	keyspace   = "shop"
	workflowID = keyspace + ".double"
	// The numeric vindex makes an ID its own keyspace ID, so the test can choose one for each
	// shard.
	vschema = `{"sharded": true, "vindexes": {"numeric": {"type": "numeric"}},
		"tables": {"item": {"column_vindexes": [{"column": "id", "name": "numeric"}]}}}`
	// stepTimeout limits each command and each wait.
	stepTimeout = 5 * time.Minute
)

// TestReshardAndSchemaChange doubles the shards of a keyspace and then alters its table. Before and
// after, the gateway must send each statement to the right shards.
func TestReshardAndSchemaChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	sources := splitEven(t, *shardsFlag/2)
	targets := splitEven(t, *shardsFlag)
	c := startControl(t)
	sim := simulate(t, c.topo, sources, targets)
	file := filepath.Join(c.dir, "vschema.json")
	must(t, os.WriteFile(file, []byte(vschema), 0o600))
	c.pelorus("user", "set", "root", "--no-password")
	c.pelorus("vschema", "apply", keyspace, "--file", file)
	// The simulated servers have no locks, which the default strategy would take.
	c.pelorus("schema", "apply", keyspace, "--strategy=direct", "--sql",
		"CREATE TABLE item (id BIGINT UNSIGNED PRIMARY KEY, name TEXT)")
	db := c.startGateway()
	checkRouting(t, db, sim, sources)

	c.pelorus("reshard", "create", workflowID, "--wait",
		"--source-shards="+strings.Join(sources, ","), "--target-shards="+strings.Join(targets, ","))
	sim.expect(t, targets, "CREATE TABLE")
	sim.expect(t, targets, "INSERT INTO "+move.StreamTable)
	c.pelorus("reshard", "switch-traffic", workflowID, "--wait")
	sim.expect(t, sources, "INSERT INTO "+move.StreamTable)
	checkRouting(t, db, sim, targets)
	// A gateway that saw any other number would have rows without a shard, or with two.
	if got, want := sim.servingCounts(), []int{len(sources), len(targets)}; !slices.Equal(got, want) {
		t.Errorf("the numbers of serving shards were %v, want %v", got, want)
	}

	c.pelorus("reshard", "complete", workflowID, "--remove-shards", "--discard-undo", "--wait")
	sim.expect(t, sources, "DROP TABLE")
	remaining, err := c.topo.Shards(t.Context(), keyspace)
	if err != nil || len(remaining) != len(targets) {
		t.Fatalf("%d shards remain, want %d: %v", len(remaining), len(targets), err)
	}

	const newColumns = "SELECT color, size FROM item WHERE id = 1"
	if _, err := column(t, db, newColumns); err == nil {
		t.Error("the columns exist before the schema change")
	}
	c.pelorus("schema", "apply", keyspace, "--strategy=direct", "--sql", "ALTER TABLE item ADD color INT")
	sim.expect(t, targets, "color INT")
	_, err = db.ExecContext(t.Context(), "ALTER TABLE item ADD size INT")
	must(t, err)
	sim.expect(t, targets, "size INT")
	_, err = column(t, db, newColumns)
	must(t, err)
	checkRouting(t, db, sim, targets)
}

// checkRouting checks that a scatter query reaches exactly the given shards, and that a read and a
// write of one row reach each of them.
func checkRouting(t *testing.T, db *sql.DB, sim *simulator, shards []string) {
	t.Helper()
	const query = "SELECT " + ownName + " FROM item"
	// No command waits for a gateway to see a change of the topology.
	waitFor(t, "the gateway to use the serving shards", func() error {
		got, err := column(t, db, query)
		slices.Sort(got)
		if err == nil && !slices.Equal(got, slices.Sorted(slices.Values(shards))) {
			err = fmt.Errorf("%d shards answered, want %d: %.200s", len(got), len(shards), strings.Join(got, " "))
		}
		return err
	})
	for _, shard := range shards {
		keys, err := vindex.ParseShardName(shard)
		must(t, err)
		var start [8]byte
		copy(start[:], keys.Start)
		id := binary.BigEndian.Uint64(start[:]) + 1
		got, err := column(t, db, fmt.Sprintf("%s WHERE id = %d", query, id))
		if err != nil || !slices.Equal(got, []string{shard}) {
			t.Fatalf("row %d was read from %v, want %s: %v", id, got, shard, err)
		}
		name := "'row of " + shard + "'"
		_, err = db.ExecContext(t.Context(), fmt.Sprintf("INSERT INTO item (id, name) VALUES (%d, %s)", id, name))
		must(t, err)
		sim.expect(t, []string{shard}, name)
	}
}

// column returns the first column of a query's result.
func column(t *testing.T, db *sql.DB, query string) (values []string, _ error) {
	rows, err := db.QueryContext(t.Context(), query)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var v string
		if err := rows.Scan(&v); err != nil {
			return nil, err
		}
		values = append(values, v)
	}
	return values, rows.Err()
}

// processes are the real parts of the cluster. Each has its own limit of open files.
type processes struct {
	t                 *testing.T
	bin, dir          string
	etcdFlag, control string
	credentialsFlag   string
	topo              *topo.Topo
}

// startControl starts etcd and a control node.
func startControl(t *testing.T) *processes {
	c := &processes{t: t, bin: cluster.Binary(t), dir: servers.TempDir(t), control: freeAddr(t)}
	file := filepath.Join(c.dir, "credentials.yaml")
	must(t, credentials.Generate().Save(file))
	c.credentialsFlag = "--credentials=" + file
	port := servers.FreePort(t)
	endpoint := fmt.Sprintf("http://127.0.0.1:%d", port)
	c.etcdFlag = "--etcd=" + endpoint
	c.start("topo", "--host=127.0.0.1", "--data-dir="+filepath.Join(c.dir, "topo"),
		fmt.Sprintf("--client-port=%d", port), fmt.Sprintf("--peer-port=%d", servers.FreePort(t)))
	c.start("control", c.etcdFlag, c.credentialsFlag, "--listen="+c.control)
	waitFor(t, "the control node", func() error { return c.try("keyspace", "list") })
	store, err := etcd.Open(etcd.Config{Endpoints: []string{endpoint}})
	must(t, err)
	t.Cleanup(func() { _ = store.Close() })
	c.topo = topo.New(store)
	return c
}

// startGateway starts a gateway, which may take a while to accept the returned pool's connections.
func (c *processes) startGateway() *sql.DB {
	addr := freeAddr(c.t)
	c.start("gateway", c.etcdFlag, c.credentialsFlag, "--listen="+addr, "--http="+freeAddr(c.t))
	db, err := sql.Open("mysql", "root@tcp("+addr+")/"+keyspace+"?ddl_strategy='direct'")
	must(c.t, err)
	c.t.Cleanup(func() { _ = db.Close() })
	return db
}

// start runs a role until the test ends. A failed test shows the end of its log.
func (c *processes) start(role string, args ...string) {
	log, err := os.Create(filepath.Join(c.dir, role+".log"))
	must(c.t, err)
	defer log.Close()
	cmd := exec.CommandContext(c.t.Context(), c.bin, append([]string{"run", role}, args...)...)
	cmd.Stdout, cmd.Stderr = log, log
	must(c.t, cmd.Start())
	c.t.Cleanup(func() {
		_ = cmd.Wait() // the context has killed it
		if text, err := os.ReadFile(log.Name()); err == nil && c.t.Failed() {
			c.t.Logf("end of the log of %s:\n%s", role, text[max(0, len(text)-8000):])
		}
	})
}

func (c *processes) pelorus(args ...string) {
	c.t.Helper()
	began := time.Now()
	must(c.t, c.try(args...))
	c.t.Logf("%s %s took %s", args[0], args[1], time.Since(began).Round(time.Millisecond))
}

func (c *processes) try(args ...string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), stepTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.bin, args...)
	cmd.Env = append(os.Environ(), "PELORUS_CONTROL="+c.control)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pelorus %s %s: %w\n%s", args[0], args[1], err, out[max(0, len(out)-4000):])
	}
	return nil
}

func splitEven(t *testing.T, n int) []string {
	ranges, err := vindex.SplitEven(n)
	must(t, err)
	names := make([]string, n)
	for i, r := range ranges {
		names[i] = r.Name()
	}
	return names
}

func freeAddr(t *testing.T) string { return fmt.Sprintf("127.0.0.1:%d", servers.FreePort(t)) }

func waitFor(t *testing.T, what string, cond func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	var last error
	if retry.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
		last = cond()
		return last == nil, nil
	}) != nil {
		t.Fatalf("waiting for %s: %v", what, last)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

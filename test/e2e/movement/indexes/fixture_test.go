// Package indexes builds global indexes in real clusters, under writes and faults. It checks that
// no row is left without its entries.
package indexes

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	// parcelColumns has three global indexes, because the table is sharded by id.
	parcelColumns = "number BIGINT PRIMARY KEY, id BIGINT NOT NULL, code VARCHAR(20) NOT NULL, label INT NOT NULL, " +
		"UNIQUE KEY by_code (code), KEY by_label (label) COMMENT 'pelorus:global'"
	seedRows = 2000
)

// fixture is a cluster with two gateways, whose keyspace bank has the table parcel.
type fixture struct {
	*cluster.Cluster
	t        *testing.T
	gateways []*sql.DB
	// lastNumber is the highest parcel number that has been used.
	lastNumber *atomic.Int64
}

func start(t *testing.T, flavor string, replicas int) fixture {
	t.Helper()
	c := bank.StartCluster(t, bank.Options{
		Flavor: flavor, Gateways: 2, Replicas: replicas, Tables: map[string]string{"parcel": parcelColumns},
		Args:          []string{"--backup-url", "file://" + servers.TempDir(t)},
		MoreKeyspaces: "  - {name: side, shards: ['-'], replicas: 0}\n",
	})
	fx := fixture{Cluster: c, t: t, gateways: bank.Gateways(t, c), lastNumber: new(atomic.Int64)}
	fx.exec(fx.gateways[0], fx.insertSQL("parcel", seedRows))
	fx.awaitReadable(bank.Keyspace, "parcel")
	return fx
}

// scenario runs a subtest, unless an earlier one has left the cluster in an unknown state.
func (fx fixture) scenario(name string, run func(fixture)) {
	if fx.t.Failed() {
		return
	}
	fx.t.Run(name, func(t *testing.T) {
		fx.t = t
		fx.Cluster = fx.For(t)
		run(fx)
	})
}

func (fx fixture) run(command string) string {
	fx.t.Helper()
	return fx.Pelorus(strings.Fields(command)...)
}

func (fx fixture) exec(db *sql.DB, statements ...string) {
	fx.t.Helper()
	for _, s := range statements {
		if _, err := db.ExecContext(fx.t.Context(), s); err != nil {
			fx.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// insertSQL returns a statement that inserts new parcels.
func (fx fixture) insertSQL(table string, count int) string {
	rows := make([]string, count)
	for i := range rows {
		rows[i] = fmt.Sprintf("(%d, %[1]d, 'c%[1]d', %[1]d DIV 3)", fx.lastNumber.Add(1))
	}
	return "INSERT INTO " + table + " VALUES " + strings.Join(rows, ", ")
}

// startWriters inserts parcels through both gateways until stop is called or the test ends.
func (fx fixture) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	var running sync.WaitGroup
	var successes atomic.Int64
	for _, db := range fx.gateways {
		running.Go(func() {
			for retry.Sleep(ctx, 20*time.Millisecond) == nil {
				// A canceled statement could commit after stop. Errors are expected during faults.
				if _, err := db.ExecContext(fx.t.Context(), fx.insertSQL("parcel", 1)); err == nil {
					successes.Add(1)
				}
			}
		})
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	fx.t.Cleanup(stop)
	fx.WaitFor("writes to succeed", func() error {
		if n := successes.Load(); n < 10 {
			return fmt.Errorf("only %d have", n)
		}
		return nil
	})
	return stop
}

// beginWrite returns an open transaction that has inserted a parcel. A fence must wait for it.
func (fx fixture) beginWrite(db *sql.DB) *sql.Tx {
	fx.t.Helper()
	tx, err := db.BeginTx(fx.t.Context(), nil)
	if err == nil {
		_, err = tx.Exec(fx.insertSQL("parcel", 1))
	}
	if err != nil {
		fx.t.Fatal(err)
	}
	return tx
}

// list returns the indexes of a table.
func (fx fixture) list(keyspace, table string) ([]*controlv1.GlobalIndex, error) {
	out, err := fx.Try("schema", "index", "list", keyspace, "--json")
	if err != nil {
		return nil, err
	}
	res := new(controlv1.ListIndexesResponse)
	err = protojson.Unmarshal([]byte(out), res)
	isOfAnother := func(x *controlv1.GlobalIndex) bool { return x.GetTable() != table }
	return slices.DeleteFunc(res.GetIndexes(), isOfAnother), err
}

// awaitReadable waits until all indexes of a table are readable, and none is in one of the replaced
// index tables. It returns their index tables.
func (fx fixture) awaitReadable(keyspace, table string, replaced ...string) (names []string) {
	fx.t.Helper()
	fx.WaitFor("the indexes of "+table, func() error {
		list, err := fx.list(keyspace, table)
		if err != nil || len(list) == 0 {
			return fmt.Errorf("none is listed: %v", err)
		}
		names = nil
		for _, x := range list {
			isSettled := x.GetState() == indexes.Readable && x.GetWorkflow() == ""
			if !isSettled || slices.Contains(replaced, x.GetIndexTable()) {
				return fmt.Errorf("%v", x)
			}
			names = append(names, x.GetIndexTable())
		}
		return nil
	})
	return names
}

// startRebuild starts a rebuild that an open write blocks, and waits until it is in the fence.
func (fx fixture) startRebuild() {
	fx.t.Helper()
	fx.run("schema index rebuild bank.parcel")
	fx.WaitFor("the fence", func() error {
		list, err := fx.list(bank.Keyspace, "parcel")
		if len(list) == 0 || !strings.Contains(list[0].GetDetail(), "fence") {
			return fmt.Errorf("the indexes are %v (%v)", list, err)
		}
		return nil
	})
}

// verify fails if a row of the table lacks an entry.
func (fx fixture) verify(keyspace, table string) {
	fx.t.Helper()
	// After a fault, a replica may not be ready to be compared.
	fx.WaitFor("a complete verification", func() error {
		out, err := fx.Try("verify", keyspace, "--tables", table, "--wait")
		if strings.Contains(fmt.Sprint(out, err), "has no entry") {
			fx.t.Fatalf("%s\n%v", out, err)
		}
		return err
	})
}

// primary returns the server that is the primary of one of the bank's shards.
func (fx fixture) primary(shard string) devcluster.Process {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleMysqld || p.Keyspace != bank.Keyspace || p.Shard != shard {
			continue
		}
		if out, _ := fx.QueryServer(p, "SELECT @@read_only + 0"); strings.TrimSpace(out) == "0" {
			return p
		}
	}
	fx.t.Fatalf("shard %s has no primary", shard)
	return devcluster.Process{}
}

// onPrimaries runs a statement directly on the primaries of the bank's original shards.
func (fx fixture) onPrimaries(statement string) (output string) {
	fx.t.Helper()
	for _, shard := range bank.Shards() {
		out, err := fx.QueryServer(fx.primary(shard), statement)
		if err != nil {
			fx.t.Fatalf("%s: %v", statement, err)
		}
		output += out + "\n"
	}
	return output
}

// countEntries returns the number of rows in an index table.
func (fx fixture) countEntries(indexTable string) int {
	fx.t.Helper()
	return len(strings.Fields(fx.onPrimaries("SELECT 1 FROM bank." + indexTable)))
}

package placement

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// ddlCost is the work for one DDL statement, on two shards and with two gateways.
type ddlCost struct {
	// statements are those that the gateways send to servers, except for reads of definitions.
	statements int
	// writes are the transactions that put a key into etcd.
	writes int
}

// tableKind is a place for the table t.
type tableKind struct{ name, database, clause string }

var tableKinds = [...]tableKind{
	{"compact", "tenant", ""},
	{"first database", "shop", ""},
	{"beside remote keys", "wide", ""},
	// It has a database of its own, because the next table t there inherits its placement.
	{"sharded", "split", " SHARD BY (id)"},
}

// ddlLimits has the highest cost for each of tableKinds.
type ddlLimits [len(tableKinds)]ddlCost

type ddlStep struct {
	sql    string
	limits ddlLimits
	// hasRows is true if the table has two rows before the statement.
	hasRows bool
}

const (
	createTable = "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, a INT)"
	addColumn   = "ALTER TABLE t ADD b INT"
	createIndex = "CREATE INDEX b ON t (b)"
	addKey      = "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES parent (id)"
)

var ddlSteps = []ddlStep{
	{sql: createTable, limits: ddlLimits{{1, 2}, {10, 7}, {10, 7}, {27, 13}}},
	{sql: addColumn, limits: ddlLimits{{2, 2}, {23, 11}, {23, 11}, {32, 17}}},
	{sql: createIndex, limits: ddlLimits{{2, 2}, {19, 7}, {19, 7}, {28, 13}}},
	{sql: addKey, limits: ddlLimits{{2, 2}, {25, 11}, {33, 17}, {92, 20}}},
	// A dump has these around the rows of each table.
	{sql: "LOCK TABLES t WRITE", limits: ddlLimits{{1, 0}, {1, 0}, {1, 0}, {5, 0}}},
	{sql: "ALTER TABLE t DISABLE KEYS", limits: ddlLimits{{3, 0}, {3, 0}, {3, 0}, {10, 0}}},
	{sql: "ALTER TABLE t ENABLE KEYS", limits: ddlLimits{{3, 2}, {3, 2}, {3, 2}, {10, 2}}},
	{sql: "UNLOCK TABLES", limits: ddlLimits{{1, 0}, {1, 0}, {1, 0}, {2, 0}}},
	{sql: "TRUNCATE t", limits: ddlLimits{{2, 0}, {2, 0}, {2, 0}, {39, 11}}},
	{sql: "DROP TABLE t", limits: ddlLimits{{2, 2}, {26, 11}, {34, 17}, {40, 20}}},
	{sql: createTable, limits: ddlLimits{{1, 2}, {10, 7}, {10, 7}, {27, 13}}},
	{sql: addColumn, hasRows: true, limits: ddlLimits{{2, 2}, {23, 11}, {23, 11}, {32, 17}}},
	{sql: createIndex, hasRows: true, limits: ddlLimits{{2, 2}, {19, 7}, {19, 7}, {28, 13}}},
	{sql: addKey, hasRows: true, limits: ddlLimits{{2, 2}, {25, 11}, {33, 17}, {96, 20}}},
	// These include the redefinition that keeps rows from being written after the trash's copy.
	{sql: "TRUNCATE t", hasRows: true, limits: ddlLimits{{21, 17}, {21, 17}, {21, 17}, {53, 17}}},
	{sql: "DROP TABLE t", hasRows: true, limits: ddlLimits{{20, 19}, {42, 19}, {42, 19}, {48, 22}}},
}

// TestDDLCosts checks that DDL on a small table has a fixed cost, however many tables its database
// has.
func TestDDLCosts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const config = `{gateways: 2, keyspaces: [{name: shop, shards: ["-80", "80-"], replicas: 0, trash_period: 2d}]}`
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			f.use("shop")
			f.exec("CREATE DATABASE tenant", "CREATE DATABASE wide", "CREATE DATABASE split")
			databases := []string{"shop", "tenant", "wide", "split"}
			for _, database := range databases {
				f.use(database)
				f.exec("CREATE TABLE parent (id INT PRIMARY KEY)", "INSERT INTO parent VALUES (1)")
			}
			for _, database := range []string{"wide", "split"} {
				f.use(database)
				f.exec("CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id)) SHARD BY (id)")
			}

			out, err := f.Try("keyspace", "set", "shop", "--trash-period", "0")
			if err == nil || !strings.Contains(fmt.Sprint(out, err), "the cluster file sets it to 2d") {
				t.Errorf("a trash period that the reconciler would revert: %v\n%s", err, out)
			}

			existing := 0
			for _, tables := range []int{5, 200} {
				f.run(fmt.Sprint(tables, " tables"), func(f *fixture) {
					for _, database := range databases {
						f.addOtherTables(database, existing, tables)
					}
					existing = tables
					for kind := range tableKinds {
						f.checkDDLCosts(kind)
					}
				})
			}
		})
	}
}

// addOtherTables creates the tables other_FROM up to, but without, other_TO.
func (f *fixture) addOtherTables(database string, from, to int) {
	f.use(database)
	f.db.SetMaxOpenConns(1)
	f.exec("SET ddl_strategy = 'direct'")
	for i := from; i < to; i++ {
		f.exec(fmt.Sprintf("CREATE TABLE other_%d (id INT PRIMARY KEY)", i))
	}
}

// checkDDLCosts runs ddlSteps for one of tableKinds.
func (f *fixture) checkDDLCosts(kind int) {
	k := tableKinds[kind]
	f.use(k.database)
	f.db.SetMaxOpenConns(1)
	peer := f.open(1, k.database)
	meter := f.Tally()
	defer meter.Close()
	store, err := etcd.Open(f.EtcdConfig())
	if err != nil {
		f.t.Fatal(err)
	}
	defer store.Close()

	// Background work can fall into a measurement, so each step must keep its limits in one pass.
	const maxPasses = 3
	excesses := map[int]string{}
	for pass := range maxPasses {
		for i, step := range ddlSteps {
			sql := step.sql
			if sql == createTable {
				sql += k.clause
			}
			if step.hasRows && f.number(peer, "SELECT COUNT(*) FROM t") == 0 {
				f.exec("INSERT INTO t (id, a) VALUES (1, 1), (4, 1)")
			}
			var work tally.Result
			writes := f.etcdWrites(store, func() {
				work = meter.Count(f.t, func() { f.exec(sql) })
			})
			if sql == addColumn {
				f.number(peer, "SELECT COUNT(DISTINCT b) FROM t")
			}

			got, limit := ddlCost{work.Counts().Statements, len(writes)}, step.limits[kind]
			readsOthers := slices.ContainsFunc(work.Statements(tally.Foreground, tally.Background), readsOtherTables)
			f.t.Logf("%s, step %d, %.30s: %+v, reads other tables: %t", k.name, i, sql, got, readsOthers)
			if got.statements <= limit.statements && got.writes <= limit.writes && !readsOthers {
				delete(excesses, i)
			} else if pass == 0 {
				excesses[i] = fmt.Sprintf("%s: got %+v, want at most %+v\n%v%q", sql, got, limit, work, writes)
			}
		}
		if len(excesses) == 0 {
			return
		}
	}
	for _, excess := range excesses {
		f.t.Errorf("%s: %s", k.name, excess)
	}
}

// readsOtherTables reports whether s reads the columns of all tables, or of more unrelated ones
// than share a bucket of the schema's version with the changed table.
func readsOtherTables(s tally.Statement) bool {
	const maxInBucket = 32
	_, condition, readsColumns := strings.Cut(s.SQL, "FROM information_schema.COLUMNS")
	namesTables := strings.Contains(condition, "TABLE_NAME")
	return readsColumns && (!namesTables || strings.Count(condition, "other_") > maxInBucket)
}

// etcdWrites returns a key of each transaction with which a statement puts keys during run.
func (f *fixture) etcdWrites(store topo.Store, run func()) (keys []string) {
	const end = "locks/end-of-measurement"
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()
	_, revision, err := store.List(ctx, end)
	if err != nil {
		f.t.Fatal(err)
	}
	events, err := store.Watch(ctx, "", revision)
	if err != nil {
		f.t.Fatal(err)
	}
	run()
	if _, err := store.Txn(ctx, nil, []topo.Op{{Key: end}}); err != nil {
		f.t.Fatal(err)
	}
	// The other keys, such as the agents' versions of the schemas, are written in the background.
	parts := []string{".ddl--", "bus/broadcasts/", "bus/calls/", "bus/replies/", "/vschema"}
	isOfStatement := func(e topo.Event) bool {
		return !e.Deleted && slices.ContainsFunc(parts, func(p string) bool { return strings.Contains(e.KV.Key, p) })
	}
	for batch := range events {
		if batch[0].KV.Key == end {
			return keys
		}
		if i := slices.IndexFunc(batch, isOfStatement); i >= 0 {
			keys = append(keys, batch[i].KV.Key)
		}
	}
	f.t.Fatal("the watch of etcd has ended")
	return nil
}

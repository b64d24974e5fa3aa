package sweep

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/rejoin"
	"github.com/pelorusdb/pelorus/internal/orch/repair"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestEveryKind runs the operations of every kind of workflow on a control node whose executor
// crashes once at each point before, inside and after each step. Every command must still succeed
// at its first attempt, keep all rows, and leave no orphan.
//
// Unlike workflowtest.Sweep, which repeats an operation for each point, this needs only one run of
// it. The test fails for a new kind that it does not reach.
func TestEveryKind(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{t: t, crashes: servers.TempDir(t), backups: "file://" + servers.TempDir(t)}
			f.start(flavor, "--shards=-80,80-", "--backup-url", f.backups)
			f.sub("import", (*fixture).importDatabase)
			f.sub("move database", (*fixture).moveDatabase)
			f.sub("move tables", (*fixture).moveTables)
			f.sub("materialize", (*fixture).materialize)
			f.sub("alter", func(f *fixture) { f.migrate("altered", "MODIFY n bigint") })
			if injectsCrashes() { // TestLifecycle of the harness shards a table in the gate
				f.sub("shard by", func(f *fixture) { f.migrate("placed", "SHARD BY (n)") })
			}
			f.sub("suggestion and index", (*fixture).suggestAndIndex)
			f.sub("batch", (*fixture).runBatches)
			f.sub("trash", (*fixture).restoreFromTrash)
			if injectsCrashes() { // other tests of the gate run these kinds
				f.sub("backups", (*fixture).backUpAndRestore)
				f.sub("reshard", (*fixture).reshard)
				f.wantEveryKind()
			}
		})
	}
}

// injectsCrashes is false in the gate, which saves the second build. It also cancels and reverses
// no workflow here, and leaves that to TestReshardLifecycle.
func injectsCrashes() bool { return testenv.AtLeast(testenv.Full) }

func (f *fixture) importDatabase() {
	const password, id = "Sweep-secret-1", "commerce.imported"
	external := servers.StartExternal(f.t, servers.Binary(f.t, f.Flavor))
	source, err := sql.Open("mysql", "root@tcp("+external.Addr+")/")
	f.must(err)
	defer source.Close()
	outside := *f
	outside.db = source
	item := outside.newTable("imported", "")
	hosted.CreateAccount(f.t, source, hosted.RDS, "admin", password)
	file := filepath.Join(f.t.TempDir(), "password")
	f.must(os.WriteFile(file, []byte(password), 0o600))
	create := func() string {
		f.run("import create --wait --skip-users --keyspace commerce --password-file", file,
			"--source", "mysql://admin@"+external.Addr+"/imported", "imported")
		return id
	}
	f.createAndCancel(create)
	outside.writeAndCheck(item)
	f.switchTwice(create(), item)
}

func (f *fixture) moveDatabase() {
	item := f.newTable("tenant", "")
	shown := new(controlv1.GetDatabaseResponse)
	f.must(protojson.Unmarshal([]byte(f.run("database show tenant --json")), shown))
	target := map[string]string{"-80": "80-", "80-": "-80"}[shown.GetDatabase().GetHomeShard()]
	create := func() string {
		f.run("database move tenant --wait --no-switch --to-shard=" + target)
		return f.openWorkflow("movedatabase")
	}
	f.createAndCancel(create)
	f.switchTwice(create(), item)
}

func (f *fixture) moveTables() {
	item := f.newTable("giver", "")
	f.exec("CREATE DATABASE taker")
	create := func(id string) string {
		f.run("database move-tables --wait --source giver --target taker --tables item", id)
		return id
	}
	f.createAndCancel(func() string { return create("commerce.abandoned") })
	id := create("commerce.moved")
	item.name = "taker.item"
	f.switchTwice(id, item)
}

func (f *fixture) materialize() {
	const id = "commerce.totals"
	item := f.newTable("reports", "")
	f.exec("CREATE DATABASE archive")
	f.run("database materialize --wait --source reports --target archive --into mirror", id,
		"--query", "SELECT id, n FROM item")
	f.workflow("cancel --keep-data", id)
	f.check(&table{name: "archive.mirror", rows: item.rows})
}

func (f *fixture) migrate(database, change string) {
	f.forgetCrashes("migration") // its two forms have steps of the same names
	item := f.newTable(database, "SHARD BY (id)")
	create := func() string {
		f.run("schema apply --strategy online --postpone --wait", database, "--sql", "ALTER TABLE item "+change)
		return f.openWorkflow("migration")
	}
	f.createAndCancel(create)
	f.advance(create(), item, "switch-traffic", "reverse-traffic", "complete")
}

func (f *fixture) suggestAndIndex() {
	item := f.newTable("advised", "")
	f.run("schema suggest advised --source none --tables item --place item=id --apply --wait")
	f.exec("CREATE GLOBAL INDEX by_n ON advised.item (n)")
	f.writeAndCheck(item)
	f.run("verify --wait advised")
}

func (f *fixture) runBatches() {
	item := f.newTable("purged", "SHARD BY (id)")
	f.exec("UPDATE purged.item SET n = n - 1")
	f.exec("BATCH LIMIT 3 UPDATE purged.item SET n = n + 1")
	f.exec("BATCH LIMIT 2 DELETE FROM purged.item WHERE n > 50")
	item.rows = 5
	f.check(item)
}

func (f *fixture) restoreFromTrash() {
	item := f.newTable("careless", "SHARD BY (id)")
	f.exec("DROP TABLE careless.item")
	list := new(controlv1.ListDroppedResponse)
	f.must(protojson.Unmarshal([]byte(f.run("undo trash list careless --json")), list))
	f.run("undo trash restore", list.GetEntries()[0].GetId())
	f.writeAndCheck(item)
}

func (f *fixture) backUpAndRestore() {
	item := f.newTable("saved", "SHARD BY (id)")
	f.run("backup create --wait commerce")
	f.run("backup verify --wait commerce")
	f.run("backup create --wait commerce")
	f.run("backup prune --wait --keep 1 commerce")
	f.run("backup restore --wait saved --table item --into-table item_old")
	f.check(&table{name: "saved.item_old", rows: item.rows})
	f.run("backup restore --wait saved --into-database saved_old")
	f.check(&table{name: "saved_old.item", rows: item.rows})
	restored := *f
	restored.start(f.Flavor, "--restore-from", f.backups)
	restored.check(item)
}

func (f *fixture) reshard() {
	item := f.newTable("merged", "SHARD BY (id)")
	f.run("local add-shards commerce - --replicas=0 --dir", f.Dir)
	create := func(id string) string {
		f.run("reshard create --wait --source-shards=-80,80- --target-shards=-", id)
		return id
	}
	f.createAndCancel(func() string { return create("commerce.given-up") })
	f.switchTwice(create("commerce.merge"), item)
}

// wantEveryKind checks that each kind of the control node has met crashes.
func (f *fixture) wantEveryKind() {
	// These need failed servers, or run in gateways. Their packages sweep them on fake shards.
	elsewhere := []string{topo.DDLKind}
	for _, kind := range slices.Concat(
		repair.Kinds(repair.Deps{}), reparent.Kinds(reparent.Deps{}), rejoin.Kinds(rejoin.Deps{}),
	) {
		elsewhere = append(elsewhere, kind.Name())
	}
	kinds, err := os.ReadDir(f.crashes)
	if err != nil || len(kinds) == 0 {
		f.t.Fatalf("the control node has listed no kinds: %v", err)
	}
	for _, kind := range kinds {
		points, err := os.ReadDir(filepath.Join(f.crashes, kind.Name()))
		f.must(err)
		f.t.Logf("%s: %d crashes", kind.Name(), len(points))
		if len(points) == 0 && !slices.Contains(elsewhere, kind.Name()) {
			f.t.Errorf("no workflow of kind %s has run; add one to this test", kind.Name())
		}
	}
}

// fixture is a cluster whose workflows crash, bound to one test.
type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
	// crashes is the directory in which control nodes record them, and backups is a URL.
	crashes, backups string
}

func (f *fixture) start(flavor string, args ...string) {
	f.Cluster = cluster.Start(f.t, cluster.Options{
		Flavor: flavor, Failpoints: injectsCrashes(), Args: append(args, "--replicas=0"),
		Env: []string{"PELORUS_WORKFLOW_CRASHES=" + f.crashes},
	})
	f.db = f.DB("commerce")
}

func (f *fixture) sub(name string, test func(*fixture)) {
	f.t.Run(name, func(t *testing.T) {
		sub := *f
		sub.t, sub.Cluster = t, f.For(t)
		test(&sub)
		sub.WaitFor("no orphans", func() error {
			_, err := sub.Try("workflow", "doctor")
			return err
		})
	})
}

func (f *fixture) forgetCrashes(kind string) {
	dir := filepath.Join(f.crashes, kind)
	f.must(os.RemoveAll(dir))
	f.must(os.Mkdir(dir, 0o700))
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// run splits a command at its spaces, and appends more as it is.
func (f *fixture) run(command string, more ...string) string {
	f.t.Helper()
	return f.PelorusWithin(5*time.Minute, append(strings.Fields(command), more...)...)
}

func (f *fixture) workflow(verb, id string) {
	f.t.Helper()
	f.run("workflow "+verb+" --wait", id)
}

// openWorkflow returns the ID of the only unfinished workflow of a kind.
func (f *fixture) openWorkflow(kind string) string {
	f.t.Helper()
	list := new(controlv1.ListWorkflowsResponse)
	f.must(protojson.Unmarshal([]byte(f.run("workflow list --json")), list))
	for _, w := range list.GetWorkflows() {
		if w.GetKind() == kind {
			return w.GetId()
		}
	}
	f.t.Fatalf("no workflow of kind %s is open", kind)
	return ""
}

// createAndCancel cancels the workflow whose ID create returns. It does nothing in the gate.
func (f *fixture) createAndCancel(create func() string) {
	f.t.Helper()
	if injectsCrashes() {
		f.workflow("cancel", create())
	}
}

func (f *fixture) switchTwice(id string, item *table) {
	f.t.Helper()
	f.advance(id, item, "switch-traffic", "reverse-traffic", "switch-traffic", "complete")
}

// advance runs commands on a workflow, and writes to its table before and after each. The gate only
// switches traffic and completes the workflow.
func (f *fixture) advance(id string, item *table, verbs ...string) {
	f.t.Helper()
	if !injectsCrashes() {
		verbs = []string{"switch-traffic", "complete"}
	}
	f.writeAndCheck(item)
	for _, verb := range verbs {
		f.workflow(verb, id)
		f.writeAndCheck(item)
	}
}

// table has the rows (1, 10), (2, 20) and so on.
type table struct {
	name string
	rows int
}

func (f *fixture) exec(statement string) {
	f.t.Helper()
	if _, err := f.db.ExecContext(f.t.Context(), statement); err != nil {
		f.t.Fatalf("%s: %v", statement, err)
	}
}

// newTable creates a database with the table item.
func (f *fixture) newTable(database, placement string) *table {
	f.t.Helper()
	item := &table{name: database + ".item"}
	f.exec("CREATE DATABASE " + database)
	f.exec("CREATE TABLE " + item.name + " (id int PRIMARY KEY, n int NOT NULL) " + placement)
	f.writeAndCheck(item)
	return item
}

func (f *fixture) writeAndCheck(item *table) {
	f.t.Helper()
	const enoughForEachShard = 8
	for range enoughForEachShard {
		item.rows++
		f.exec(fmt.Sprintf("INSERT INTO %s VALUES (%d, %[2]d0)", item.name, item.rows))
	}
	f.check(item)
}

func (f *fixture) check(item *table) {
	f.t.Helper()
	var want []string
	for id := 1; id <= item.rows; id++ {
		want = append(want, fmt.Sprintf("%d=%[1]d0", id))
	}
	var got string
	query := "SELECT GROUP_CONCAT(id, '=', n ORDER BY id) FROM " + item.name
	f.must(f.db.QueryRowContext(f.t.Context(), query).Scan(&got))
	if got != strings.Join(want, ",") {
		f.t.Fatalf("%s has the rows %s, want %d rows", item.name, got, item.rows)
	}
}

package databases

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const claimsSpec = "keyspaces: [{name: app, shards: [%s], replicas: 0}]\n"

// TestClaims checks that real operations take the claims that the tests of package claim assume.
func TestClaims(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, cluster.Options{
				Flavor: flavor, Config: fmt.Sprintf(claimsSpec, `"-80", "80-"`),
			})
			fx.run("statements", testConcurrentStatements)
			fx.run("revert windows", testRevertWindows)
			fx.run("database move", testClaimsOfMove)
			fx.run("sharded table during a move", testShardedTableDuringMove)
			fx.run("tables", testClaimsOfTables)
			fx.run("reshard", testClaimsOfReshard)
		})
	}
}

func (fx *fixture) operator() operator { return operator{fx.Cluster, fx.t} }

// migrate runs an online ALTER TABLE, and returns its ID.
func (fx *fixture) migrate(options, sql string) string {
	fx.t.Helper()
	root := fx.root()
	root.exec("SET ddl_strategy = 'online --wait " + options + "'")
	_, err := root.rows(sql)
	fx.must(err)
	newestFirst, err := run.NewJournal(fx.store(), nil).List(fx.t.Context(), run.Filter{Kind: "migration"})
	fx.must(err)
	return newestFirst[0].GetId()
}

// wantExcluded runs a statement with the online strategy. Its error must match all patterns.
func (fx *fixture) wantExcluded(sql string, patterns ...string) {
	fx.t.Helper()
	root := fx.root()
	root.exec("SET ddl_strategy = 'online --wait'")
	_, err := root.rows(sql)
	fx.operator().match(sql, fmt.Sprint(err), patterns...)
}

func testConcurrentStatements(fx *fixture) {
	root := fx.root()
	root.exec("CREATE TABLE app.wide (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO app.wide VALUES (1), (4)")
	var clients sync.WaitGroup
	for i := range 3 {
		s := fx.root()
		clients.Go(func() {
			if _, err := s.Exec(fx.t.Context(),
				fmt.Sprintf("ALTER TABLE app.wide ADD c%d INT DEFAULT 1", i)); err != nil {
				fx.t.Error(err)
			}
		})
	}
	clients.Wait()
	root.want("SELECT SUM(c0 + c1 + c2) FROM app.wide", "6")
}

func testRevertWindows(fx *fixture) {
	o, root := fx.operator(), fx.root()
	root.createFilled("altered", "")
	root.exec("CREATE TABLE altered.u (id INT PRIMARY KEY)")
	fx.migrate("", "ALTER TABLE altered.t ADD a INT")
	done := fx.migrate("", "ALTER TABLE altered.t ADD b INT") // the first yields
	postponed := fx.migrate("--postpone", "ALTER TABLE altered.u ADD a INT")
	remedies := []string{"pelorus workflow complete " + done, "pelorus workflow cancel " + postponed}

	file := filepath.Join(fx.t.TempDir(), "cluster.yaml")
	fx.must(os.WriteFile(file, fmt.Appendf(nil, claimsSpec, `"-"`), 0o600))
	fx.t.Log(o.run("apply --dry-run --file "+file, "copy the rows", remedies[1], "revert window of "+done))
	_, other := o.shards("altered")
	for _, dry := range []string{"", " --dry-run"} {
		o.fail("database move altered --to-shard="+other+dry, append(remedies, "2 operations")...)
	}
	fx.wantExcluded("ALTER TABLE altered.u ADD b INT", "PLR2004", postponed)
	fx.wantExcluded("CREATE TABLE altered.s (id INT PRIMARY KEY) SHARD BY (id)", postponed)
	o.fail("database drop altered", remedies[1])

	// The refused drop has not ended the window.
	o.run("workflow reverse-traffic --wait " + done)
	o.run("workflow cancel --wait " + postponed)
	root.exec("DROP DATABASE altered")
}

func testClaimsOfMove(fx *fixture) {
	o, root := fx.operator(), fx.root()
	root.createFilled("moved", "")
	root.exec("CREATE TABLE moved.gone (id INT PRIMARY KEY)", "INSERT INTO moved.gone VALUES (1)",
		"DROP TABLE moved.gone")
	o.run("undo trash restore " + strings.Fields(strings.Split(o.run("undo trash list moved"), "\n")[1])[0])
	root.want("SELECT id FROM moved.gone", "1")

	_, other := o.shards("moved")
	o.run("database move moved --no-switch --wait --to-shard=" + other)
	id := o.show("moved").GetMove()
	root.exec("CREATE TABLE moved.late (id INT PRIMARY KEY)", "INSERT INTO moved.late VALUES (1)")
	fx.wantExcluded("ALTER TABLE moved.late ADD a INT", "PLR2004", id)
	o.fail("database drop moved", id)
	o.run("workflow switch-traffic --wait " + id)
	o.run("workflow complete --wait " + id)
	root.want("SELECT id FROM moved.late", "1")
}

// testShardedTableDuringMove pauses a gateway that has created a sharded table on the shards, but
// has not stored its entry in the vschema yet. A move must not take it for an unsharded table,
// whose rows it would copy to a shard that serves them.
func testShardedTableDuringMove(fx *fixture) {
	o, root, creator := fx.operator(), fx.root(), fx.root()
	root.createFilled("growing", "")
	root.exec("CREATE TABLE growing.spread (id INT PRIMARY KEY) SHARD BY (id)")
	_, other := o.shards("growing")
	o.run("database move growing --no-switch --wait --to-shard=" + other)
	id, store, target := o.show("growing").GetMove(), fx.store(), fx.primaries("app")[other]

	var isEnough atomic.Bool
	ended := make(chan error, 1)
	go func() {
		var err error
		for i := 0; err == nil && !isEnough.Load(); i++ {
			_, err = creator.rows(fmt.Sprintf("CREATE TABLE growing.young%05d (id INT PRIMARY KEY) SHARD BY (id)", i))
		}
		ended <- err
	}()
	gateway, table := fx.Running()["gateway-1"], ""
	fx.WaitFor("a table without an entry", func() error {
		fx.must(syscall.Kill(gateway, syscall.SIGSTOP))
		table = fx.onServer(target, "SELECT COALESCE(MAX(table_name), '') FROM information_schema.tables "+
			"WHERE table_schema = 'growing' AND table_name LIKE 'young%'")
		db, err := store.Database(fx.t.Context(), "growing")
		if err == nil && !strings.Contains(db.VSchema, table) {
			return nil
		}
		return errors.Join(errors.New("all tables have one"), err, syscall.Kill(gateway, syscall.SIGCONT))
	})
	isEnough.Store(true)
	fx.WaitFor("the move to notice the table, or a control node to finish the statement", func() error {
		m, _, err := store.Movement(fx.t.Context(), id)
		db, dbErr := store.Database(fx.t.Context(), "growing")
		if err != nil || dbErr != nil || strings.Contains(m.String()+db.VSchema, table) {
			return errors.Join(err, dbErr)
		}
		return errors.New("neither has happened")
	})
	fx.must(syscall.Kill(gateway, syscall.SIGCONT))
	fx.must(<-ended)

	root.exec("INSERT INTO growing." + table + " VALUES (1), (2), (3), (4), (5), (6), (7), (8)")
	o.run("workflow switch-traffic --wait " + id)
	o.run("workflow complete --wait " + id)
	root.want("SELECT COUNT(*) FROM growing."+table, "8")
}

func testClaimsOfTables(fx *fixture) {
	o, root := fx.operator(), fx.root()
	root.createFilled("origin", "")
	root.exec("CREATE DATABASE target")
	// The request names no table, so a step takes the claim.
	o.run("database move-tables app.all --source=origin --target=target --all-tables --wait")
	fx.wantExcluded("ALTER TABLE origin.t ADD a INT", "PLR2004", "app.all")
	o.fail("database drop target", "app.all")
	o.run("workflow cancel --wait app.all")
}

func testClaimsOfReshard(fx *fixture) {
	o, root := fx.operator(), fx.root()
	root.createFilled("placed", "")
	id := fx.migrate("", "ALTER TABLE placed.t SHARD BY (id)")
	o.run("local add-shards --replicas 0 --dir " + fx.Dir + " app -- -")
	const shards = " --source-shards=-80,80- --target-shards=-"
	warning := "migration " + id + " of placed.t cannot be reverted"
	for _, option := range []string{"--dry-run", "--wait"} {
		command := "reshard create app.kept " + option + shards
		out, err := o.Command(fx.t.Context(), strings.Fields(command)...).CombinedOutput()
		o.match(command, string(out), "warning: "+warning)
		fx.must(err)
	}
	o.run("reshard cancel app.kept --wait --keep-data")
	file := filepath.Join(fx.t.TempDir(), "cluster.yaml")
	fx.must(os.WriteFile(file, fmt.Appendf(nil, claimsSpec, `"-"`), 0o600))
	fx.t.Log(o.run("apply --dry-run --file "+file, warning, "database placed: app/- already has tables"))
	o.run("local remove-shards --force --dir " + fx.Dir + " app -- -")
	o.run("local add-shards --replicas 0 --dir " + fx.Dir + " app -- -")
	o.run("reshard create app.merge --wait" + shards)
	o.fail("workflow reverse-traffic --wait "+id, "PLR2004", "pelorus workflow cancel app.merge")
	if _, err := root.rows("ALTER TABLE placed.t SHARD BY NONE"); !strings.Contains(fmt.Sprint(err), "app.merge") {
		fx.t.Errorf("SHARD BY during a reshard: %v", err)
	}
	root.exec("ALTER TABLE placed.t ADD a INT")
	o.run("reshard switch-traffic --wait app.merge")
	o.fail("workflow reverse-traffic --dry-run "+id, "pelorus workflow complete app.merge")
	o.run("workflow complete --wait app.merge")
	o.run("workflow complete --wait " + id)
	root.wantFilled("placed")

	store := fx.store()
	fx.WaitFor("the end of all claims", func() error {
		holders, _, err := store.Holders(fx.t.Context(), claim.Uses.On(claim.Path{Keyspace: "app"}))
		if len(holders) > 0 {
			return fmt.Errorf("left: %v", holders)
		}
		return err
	})
}

package undo

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestThroughMovements makes mistakes before a reshard, a database move and a SHARD BY, and undoes
// them during or after that.
func TestThroughMovements(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Config: "keyspaces: [{name: shop, shards: 1, replicas: 0}]\n",
				Args: []string{"--backup-url", "file://" + servers.TempDir(t)},
			})
			fx := fixture{c, t, c.DB("shop")}
			replica := fx.startReplica()
			fx.exec("CREATE DATABASE crm")
			fx.create("shop.saved", "(id)")
			fx.create("shop.plain", "NONE")
			fx.create("crm.saved", "")
			fx.run("reshard", fixture.throughReshard)
			// For a minute after a deleted shard has served, an undo cannot tell from the hosts'
			// clocks that a mistake came later, and so demands --by-name.
			fx.must(retry.Sleep(t.Context(), time.Minute))
			fx.run("compact move", func(fx fixture) { fx.throughMove("crm", "", "saved") })
			fx.run("spread move", func(fx fixture) { fx.throughMove("shop", "(id)", "plain") })
			fx.run("placement", fixture.throughPlacement)
			fx.run("all kinds", fixture.allKinds)
			fx.command("verify shop --wait")
			replica.AwaitEqual(fx.db, "shop")
		})
	}
}

func (fx fixture) command(line string) string {
	fx.t.Helper()
	return fx.Pelorus(strings.Fields(line)...)
}

// create makes a table of 20 rows whose counter is beyond 900.
func (fx fixture) create(table, placement string) {
	fx.t.Helper()
	if placement != "" {
		placement = " SHARD BY " + placement
	}
	fx.exec("CREATE TABLE " + table + " (id INT AUTO_INCREMENT PRIMARY KEY, k INT, e ENUM('a', 'é'), " +
		"u /*!80000 CHAR(36) */ /*M! UUID */) AUTO_INCREMENT = 901" + placement)
	fx.fill(table, 20, "#, 21 - #, 'é', '6ccd780c-baba-1026-9564-5b8c656024db'")
}

// lookups returns queries for all rows of a table. They miss a row that is on the wrong shard.
func lookups(table string) []string {
	queries := []string{"SELECT * FROM " + table}
	for n := 1; n <= 20; n++ {
		queries = append(queries, fmt.Sprintf("%s WHERE id = %d AND k = %d", queries[0], n, 21-n))
	}
	return queries
}

func (fx fixture) mistakes(arguments string) []*undov1.Mistake {
	fx.t.Helper()
	var res undov1.ListUndoableResponse
	fx.must(protojson.Unmarshal([]byte(fx.command("undo list --json "+arguments)), &res))
	return res.GetMistakes()
}

// blunder creates a table and runs a statement, in which $ stands for the table. It returns a
// subtest that undoes the statement.
func (fx fixture) blunder(table, placement, statement string) (undo func()) {
	fx.t.Helper()
	fx.create(table, placement)
	fx.exec(strings.ReplaceAll(statement, "$", table))
	return func() {
		fx.run(table, func(fx fixture) {
			database, name, _ := strings.Cut(table, ".")
			found := slices.DeleteFunc(fx.mistakes(database+" --table "+name), func(m *undov1.Mistake) bool {
				return m.GetKind() == "migration"
			})
			if len(found) != 1 {
				fx.t.Fatalf("listed: %v", found)
			}
			fx.command("undo --dry-run " + found[0].GetId())
			fx.command("undo " + found[0].GetId())
			fx.wantFilled(table)
		})
	}
}

func (fx fixture) wantFilled(tables ...string) {
	fx.t.Helper()
	for _, table := range tables {
		fx.wantRows(fx.rows(lookups("shop.saved")...), lookups(table)...)
	}
}

func (fx fixture) restoreTable(database, table, into string) {
	fx.run("restore "+into, func(fx fixture) {
		fx.command("backup restore --wait " + database + " --table " + table + " --into-table " + into)
		fx.wantFilled(database + "." + into)
	})
}

func (fx fixture) throughReshard() {
	fx.exec("CREATE DATABASE gone", "CREATE VIEW gone.v AS SELECT 7 AS n")
	switched := []func(){fx.blunder("shop.a", "(id)", "DELETE FROM $"), fx.blunder("shop.b", "(id)", "DROP TABLE $")}
	completed := []func(){
		fx.blunder("shop.c", "(id)", "UPDATE $ SET u = NULL"), fx.blunder("shop.d", "(k)", "TRUNCATE $"),
		fx.blunder("shop.e", "REFERENCE", "DROP TABLE $"), fx.blunder("shop.f", "NONE", "DROP TABLE $"),
		fx.blunder("crm.g", "", "DELETE FROM $"), fx.blunder("gone.h", "(id)", "DROP DATABASE gone"),
	}
	kept := fx.mistakes("shop --table d")[0].GetId()
	fx.run("dry run of apply", func(fx fixture) {
		file := filepath.Join(fx.t.TempDir(), "cluster.yaml")
		for line, isLost := range map[string]bool{"": false, "retire_after: 1h": true} {
			fx.must(os.WriteFile(file, []byte("keyspaces: [{name: shop, shards: 2, replicas: 0}]\n"+line), 0o600))
			out := fx.command("apply --dry-run --file " + file)
			if strings.Contains(out, kept) != isLost || !strings.Contains(out, "the transactions that ran on shop/") {
				fx.t.Errorf("with %q, the plan is:\n%s", line, out)
			}
		}
	})
	fx.command("local add-shards shop --replicas 0 --dir " + fx.Dir + " -- -80,80-")
	fx.command("reshard create shop.split --source-shards=- --target-shards=-80,80- --wait")
	fx.restoreTable("shop", "saved", "before_cutover")
	fx.command("workflow switch-traffic shop.split --wait")
	for _, undo := range switched {
		undo()
	}
	fx.restoreTable("crm", "saved", "after_cutover")
	fx.run("the old shard", func(fx fixture) {
		fx.command("workflow verify shop.split --wait")
		for _, line := range []string{
			"shard delete shop/- --recursive", "workflow complete shop.split --remove-shards --dry-run",
		} {
			out, err := fx.Try(strings.Fields(line)...)
			if err == nil || !strings.Contains(fmt.Sprint(out, err), kept) {
				fx.t.Errorf("%s is not refused for %s: %s %v", line, kept, out, err)
			}
		}
	})
	fx.command("workflow complete shop.split --wait")
	for _, undo := range completed {
		undo()
	}
	fx.command("local remove-shards --force --dir " + fx.Dir + " shop -")
	fx.wantFilled("shop.before_cutover")
	fx.wantRows(fx.rows("SELECT 7"), "SELECT n FROM gone.v")
	for _, table := range []string{"b", "d", "f"} {
		fx.exec("INSERT INTO " + table + " (k) VALUES (0)")
		fx.wantRows(fx.rows("SELECT 0"), "SELECT k FROM "+table+" WHERE id > 900")
	}
}

func (fx fixture) throughMove(database, placement, saved string) {
	in := database + "."
	during := []func(){fx.blunder(in+"m1", "", "DROP TABLE $"), fx.blunder(in+"m2", "", "TRUNCATE $")}
	after := []func(){
		fx.blunder(in+"m3", "", "DELETE FROM $"), fx.blunder(in+"m4", placement, "DROP TABLE $"),
		fx.blunder(in+"m5", "", "TRUNCATE $"),
	}
	target := ""
	for _, server := range fx.PrimaryServers() {
		if rows, _ := fx.QueryServer(server, "SELECT COUNT(*) FROM "+in+saved); rows != "20" {
			target = server.Shard
		}
	}
	fx.command("database move --no-switch --wait " + database + " --to-shard=" + target)
	id := moveID.FindString(fx.command("workflow list"))
	for _, undo := range during {
		undo()
	}
	fx.restoreTable(database, saved, "during_move")
	fx.command("workflow switch-traffic --wait " + id)
	fx.command("workflow complete --wait " + id)
	for _, undo := range after {
		undo()
	}
	fx.wantFilled(in+"m1", in+"m2", in+"during_move")
}

var moveID = regexp.MustCompile(`shop\.move[\w-]+`)

func (fx fixture) throughPlacement() {
	for n, c := range []struct{ from, statement, to string }{
		{"(id)", "TRUNCATE $", "(k)"}, {"REFERENCE", "TRUNCATE $", "NONE"}, {"NONE", "TRUNCATE $", "(id)"},
		{"(id)", "DELETE FROM $", "REFERENCE"}, {"REFERENCE", "DELETE FROM $", "(k)"},
	} {
		table := fmt.Sprint("shop.p", n)
		undo := fx.blunder(table, c.from, c.statement)
		fx.exec("ALTER TABLE " + table + " SHARD BY " + c.to)
		undo()
	}
}

// allKinds has a large mistake that many small writes follow.
func (fx fixture) allKinds() {
	fx.exec("CREATE DATABASE kinds", "CREATE TABLE kinds.big (id INT PRIMARY KEY, v INT)")
	fx.fill("kinds.big", 100, "#, #")
	fx.exec("UPDATE kinds.big SET v = 0")
	fx.create("kinds.altered", "")
	fx.exec("ANALYZE TABLE kinds.altered")
	fx.Pelorus("schema", "apply", "kinds", "--strategy", "online", "--wait", "--sql", "ALTER TABLE altered DROP k")
	fx.blunder("kinds.dropped", "", "DROP TABLE $")
	for range 5 {
		fx.exec("UPDATE kinds.big SET v = v + 1 WHERE id = 1")
	}
	fx.t.Log(fx.command("undo list kinds --limit 2"))
	var effects []string
	for _, m := range fx.mistakes("kinds --limit 2") {
		if m.GetKind() == "migration" { // the server's estimate of the new table decides its place
			fx.command("undo " + m.GetId())
		} else {
			effects = append(effects, m.GetEffect())
		}
	}
	want := []string{"big: 100 updated", "dropped: dropped", "big: 1 updated"}
	if !slices.Equal(effects, want) {
		fx.t.Errorf("listed %q, want %q", effects, want)
	}
	fx.wantFilled("kinds.altered")
}

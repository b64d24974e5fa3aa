package databases

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

// send starts a statement on the second gateway, and waits until the operation on a database has
// reached a phase.
func (fx *fixture) send(sql, database string, phase topov1.DatabasePhase) {
	fx.t.Helper()
	s, store := fx.connect(1, "root", ""), fx.store()
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = s.Exec(fx.t.Context(), sql) }) // the gateway is killed
	fx.t.Cleanup(wg.Wait)
	fx.WaitFor(phase.String(), func() error {
		d, err := store.Database(fx.t.Context(), database)
		if err == nil && d.Record.GetOperation().GetPhase() != phase {
			return fmt.Errorf("the record is %v", d.Record)
		}
		return err
	})
}

func testKilledEarly(fx *fixture) {
	root := fx.root()
	root.createFilled("survivor", "KEYSPACE app SHARDING = AUTO")
	// A spread database needs the check of every shard.
	fx.Kill("tablet-" + fx.primaries("app")["80-"].Tablet)
	fx.send("DROP DATABASE survivor", "survivor", dbstate.Checking)
	fx.send("CREATE DATABASE unfinished KEYSPACE app SHARDING = AUTO", "unfinished", dbstate.Checking)
	fx.Kill("gateway-2")
	fx.Up()

	root.wantFilled("survivor")
	root.wantError("USE unfinished", errno.NoSuchDatabase)
	root.createFilled("unfinished", "KEYSPACE app")
	root.exec("DROP DATABASE survivor")
	if shards := fx.shardsWith("app", "unfinished"); len(shards) != 1 {
		fx.t.Errorf("the second attempt has left the database on the shards %v", shards)
	}
}

func testKilledLate(fx *fixture) {
	root, holder := fx.root(), fx.root()
	root.createFilled("held", "KEYSPACE app")
	holder.exec("BEGIN", "SELECT * FROM held.t FOR UPDATE")
	fx.send("DROP DATABASE held", "held", dbstate.Applying)
	fx.Kill("gateway-2")
	holder.exec("ROLLBACK")
	fx.WaitFor("the drop", func() error {
		if shards := fx.shardsWith("app", "held"); len(shards) > 0 {
			return fmt.Errorf("shards %v have the database", shards)
		}
		return nil
	})
	root.createFilled("held", "KEYSPACE app")
}

// createOn creates filled databases in keyspace app until one is on a shard, and returns its name.
func (fx *fixture) createOn(s session, shard, prefix string) string {
	fx.t.Helper()
	for i := range 50 {
		name := fmt.Sprint(prefix, i)
		s.createFilled(name, "KEYSPACE app")
		if slices.Contains(fx.shardsWith("app", name), shard) {
			return name
		}
	}
	fx.t.Fatalf("shard %s gets no databases", shard)
	return ""
}

func testShardDown(fx *fixture) {
	root := fx.root()
	stranded := fx.createOn(root, "80-", "stranded")
	alias := fx.primaries("app")["80-"].Tablet
	fx.Kill("tablet-" + alias)
	fx.Kill("mysqld-" + alias)
	for i := range 4 {
		root.createFilled(fmt.Sprint("meanwhile", i), "KEYSPACE app")
	}
	root.exec("DROP DATABASE meanwhile0")
	_, err := root.Exec(fx.t.Context(), "DROP DATABASE "+stranded)
	if !strings.Contains(fmt.Sprint(err), errcode.DatabaseUnchanged.String()) {
		fx.t.Errorf("dropping a database on the stopped shard: %v", err)
	}
	fx.Up()
	root.wantFilled(stranded)
}

// duringChurn creates and drops databases for as long as f runs. No statement may fail.
func (fx *fixture) duringChurn(keyspace string, f func()) {
	fx.t.Helper()
	s := fx.connect(1, "root", "")
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			err := s.ExecAll(fx.t.Context(), "CREATE DATABASE churn KEYSPACE "+keyspace, "DROP DATABASE churn")
			if err != nil {
				fx.t.Errorf("creating and dropping: %v", err)
				return
			}
			select {
			case <-done:
				return
			default:
			}
		}
	}()
	func() {
		defer func() {
			close(done)
			<-ended
		}()
		f()
	}()
	if shards := fx.shardsWith(keyspace, "churn"); len(shards) > 0 {
		fx.t.Errorf("shards %v still have a dropped database", shards)
	}
}

func testFailover(fx *fixture) {
	root := fx.root()
	root.createUser("mover")
	root.exec("GRANT ALL ON `failover%`.* TO mover")
	user := fx.connect(0, "mover", "")
	user.createFilled("failover1", "")
	fx.duringChurn("shop", func() { fx.command("reparent planned shop/-") })
	user.wantFilled("failover1")
	user.createFilled("failover2", "")

	old := fx.primaries("shop")["-"]
	fx.Kill("tablet-" + old.Tablet)
	fx.Kill(old.Name)
	// A statement gives up after 30 s, and the old primary's lease is long in tests.
	fx.WaitFor("a new primary", func() error {
		return user.ExecAll(fx.t.Context(),
			"CREATE DATABASE IF NOT EXISTS failover3", "DROP DATABASE IF EXISTS failover1")
	})
	user.wantFilled("failover2")
	user.exec("CREATE TABLE failover3.t (id INT PRIMARY KEY)")

	// The former primary has missed the statements and the grants.
	fx.Up()
	fx.WaitFor("the former primary to catch up", func() error {
		_, err := fx.Try("reparent", "planned", "shop/-", "--new-primary", old.Tablet)
		return err
	})
	user.exec("INSERT INTO failover3.t VALUES (1)")
	if got := fx.onServer(old, "SHOW DATABASES LIKE 'failover%'"); got != "failover2\nfailover3" {
		fx.t.Errorf("the former primary has %q", got)
	}
}

func testRestore(fx *fixture) {
	root := fx.root()
	root.createFilled("lost", "KEYSPACE app")
	root.createFilled("discarded", "KEYSPACE app")
	fx.command("backup create --wait app")
	root.exec("DROP DATABASE discarded")
	root.createFilled("recent", "KEYSPACE app")
	root.createFilled("wide", "KEYSPACE app SHARDING = AUTO")
	root.exec("INSERT INTO wide.t (id) VALUES (2), (3), (4), (5), (6)",
		// Only the home has it, which the restore must not take for a drift.
		"CREATE EVENT wide.nightly ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY DO SET @n = 1")
	// The other shard's last writes must precede the point by more than the precision of its times.
	fx.command("backup verify --wait app")
	root.exec("DROP DATABASE lost")
	root.createFilled("later", "KEYSPACE app")

	lines := strings.Split(strings.TrimSpace(fx.Pelorus("backup", "find", "app", "DROP DATABASE.*`lost`")), "\n")
	if len(lines) != 2 {
		fx.t.Fatalf("backup find prints %q", lines)
	}
	fx.command("backup restore --wait --replicas 0 app --into copy --before " + strings.Fields(lines[1])[2])
	defer fx.command("local remove-keyspace copy --force --dir " + fx.Dir)
	fx.WaitFor("the gateway to serve the copy", func() error {
		_, err := root.rows("SELECT * FROM copy_wide.t")
		return err
	})
	root.want("SELECT name FROM copy_lost.t", "lost")
	root.want("SELECT name FROM copy_recent.t", "recent")
	root.want("SELECT SUM(id) FROM copy_wide.t", "21")
	root.wantError("USE copy_discarded", errno.NoSuchDatabase)
	root.wantError("USE copy_later", errno.NoSuchDatabase)

	root.exec("CREATE DATABASE lost KEYSPACE app", "CREATE TABLE lost.t LIKE copy_lost.t",
		"INSERT INTO lost.t SELECT * FROM copy_lost.t", "DROP DATABASE copy_recent")
	root.wantFilled("lost")
	root.wantFilled("recent")
}

func testReshard(fx *fixture) {
	root := fx.root()
	root.createUser("splitter")
	root.exec("GRANT ALL ON `split%`.* TO splitter")
	user := fx.connect(0, "splitter", "")
	kept := []string{fx.createOn(user, "-80", "split_before")}
	dropped := fx.createOn(user, "-80", "split_dropped")

	fx.command("local add-shards --replicas 0 --dir " + fx.Dir + " app -- -40,40-80")
	fx.command("reshard create --wait --source-shards=-80 --target-shards=-40,40-80 app.split")
	kept = append(kept, fx.createOn(user, "-80", "split_during"))
	user.exec("DROP DATABASE " + dropped)
	fx.duringChurn("app", func() { fx.command("reshard switch-traffic --wait app.split") })
	kept = append(kept, fx.createOn(user, "-40", "split_after"))
	fx.command("reshard complete --wait app.split")

	for _, name := range kept {
		user.wantFilled(name)
		if shards := fx.shardsWith("app", name); len(shards) != 1 {
			fx.t.Errorf("%s is on the shards %v", name, shards)
		}
	}
	if shards := fx.shardsWith("app", dropped); len(shards) > 0 {
		fx.t.Errorf("shards %v still have %s", shards, dropped)
	}
}

// copiesWith counts the tablets whose copy of the topology contains a text.
func (fx *fixture) copiesWith(text string) (n int, _ error) {
	err := filepath.WalkDir(fx.Dir, func(path string, _ fs.DirEntry, _ error) error {
		if filepath.Base(path) != "topology.json.gz" {
			return nil
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		r, err := gzip.NewReader(file)
		if err != nil {
			return err
		}
		content, err := io.ReadAll(r)
		if strings.Contains(string(content), text) {
			n++
		}
		return err
	})
	return n, err
}

// testEtcdLost imports an export that has a dropped database and lacks a new one.
func testEtcdLost(fx *fixture) {
	root := fx.root()
	export := filepath.Join(fx.t.TempDir(), "topology.json")
	root.createFilled("exported", "")
	root.createFilled("outdated", "")
	fx.Pelorus("cluster", "topo", "export", "--file", export)
	root.exec("DROP DATABASE outdated")
	root.createFilled("mirrored", "")
	fx.WaitFor("the tablets' copies", func() error {
		n, err := fx.copiesWith("databases/mirrored/record")
		if n < 3 {
			return errors.Join(err, fmt.Errorf("%d tablets have the record", n))
		}
		return nil
	})

	fx.Kill("topo")
	fx.must(os.RemoveAll(filepath.Join(fx.Dir, "topo")))
	root.wantFilled("mirrored")
	root.exec("CREATE DATABASE IF NOT EXISTS mirrored")
	fx.command("local restart topo --dir " + fx.Dir)
	fx.WaitFor("the import", func() error {
		_, err := fx.Try("cluster", "topo", "import", "--file", export)
		return err
	})
	fx.WaitFor("a new database", func() error {
		return root.ExecAll(fx.t.Context(), "CREATE DATABASE IF NOT EXISTS rebuilt")
	})

	fx.command("local restart gateway-2 --dir " + fx.Dir)
	fresh := fx.connect(1, "root", "")
	fresh.wantFilled("exported")
	fresh.wantFilled("mirrored")
	fresh.wantError("USE outdated", errno.NoSuchDatabase)
	fresh.wantError("CREATE DATABASE mirrored KEYSPACE app", errno.DatabaseExists)
	fresh.exec("DROP DATABASE mirrored")
}

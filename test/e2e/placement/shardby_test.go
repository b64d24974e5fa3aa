package placement

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestShardBy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			f.run("all directions", (*fixture).allDirections)
			f.run("empty and keyless", (*fixture).emptyAndKeyless)
			f.run("dependents", (*fixture).dependents)
			f.run("parent and child at once", (*fixture).parentAndChild)
			f.run("keys that stay on the servers", (*fixture).localKeys)
			f.run("converted key", (*fixture).convertedKey)
			f.run("rebuilt table", (*fixture).rebuiltTable)
			f.run("revert", (*fixture).revert)
			f.run("pause and cancel", (*fixture).pauseAndCancel)
			f.run("refusals", (*fixture).refusals)
			f.run("compact database", (*fixture).compactDatabase)
			f.run("paused gateway", (*fixture).pausedGateway)
			f.replaceControl()
			f.run("control node dies", (*fixture).controlDies)
			f.run("control node dies with several tables", (*fixture).controlDiesInGroup)
			f.run("primary dies", (*fixture).primaryDies)
		})
	}
}

func (f *fixture) allDirections() {
	f.create("a")
	l := f.load("a", 0, 1)
	// Each kind of placement follows each other one.
	for _, step := range [][2]string{
		{"(id)", "sharded"}, {"(owner)", "sharded"}, {"(code)", "sharded"}, {"REFERENCE", "reference"},
		{"NONE", "unsharded"}, {"REFERENCE", "reference"}, {"(owner, id)", "sharded"}, {"NONE", "unsharded"},
	} {
		f.exec("ALTER TABLE a SHARD BY " + step[0])
		f.wantPlacement("a", step[1])
		f.wantError("INSERT INTO a (owner, code) VALUES (9, 'é4')", "1062")
		l.progress()
	}
	l.check(false)
}

func (f *fixture) emptyAndKeyless() {
	f.exec("CREATE TABLE e (id int AUTO_INCREMENT PRIMARY KEY)", "INSERT INTO e VALUES (70)", "DELETE FROM e")
	m := f.migrate("switched", f.apply("ALTER TABLE e SHARD BY (id)", "--wait")...)
	if out := f.Pelorus("workflow", "show", m.ID, "--json"); strings.Contains(out, "create streams") {
		f.t.Errorf("an empty table has got streams:\n%s", out)
	}
	f.exec("INSERT INTO e VALUES (NULL)")
	f.wantNumber("SELECT COUNT(*) FROM e WHERE id > 70", 1)
	if m := f.migrate("switched", f.apply("ALTER TABLE e SHARD BY (id)", "--wait")...); m.Method != "none" {
		f.t.Errorf("a statement that changes nothing has method %q", m.Method)
	}

	// The first rows arrive after the migration has found the table empty.
	f.exec("CREATE TABLE k (v int, note text)")
	m = f.migrate("ready", f.apply("ALTER TABLE k SHARD BY (v)", "--wait", "--postpone")...)
	f.exec("INSERT INTO k VALUES (1, 'a'), (1, 'a'), (4, NULL), (NULL, 'b')")
	f.migrate("switched", "workflow", "switch-traffic", m.ID, "--wait")
	f.wantNumber("SELECT COUNT(*) FROM k WHERE v = 1", 2)
	if n := f.onShards("SELECT COUNT(*) FROM k"); n[0]+n[1] != 4 || n[0]*n[1] == 0 {
		f.t.Errorf("the shards have %v rows", n)
	}
}

func (f *fixture) dependents() {
	f.create("d")
	f.exec("CREATE TRIGGER d_n BEFORE INSERT ON d FOR EACH ROW SET NEW.n = NEW.n + 5",
		"ALTER TABLE d ADD CONSTRAINT d_positive CHECK (n >= 0)",
		"CREATE VIEW dv AS SELECT id, owner, n FROM d", "ALTER TABLE d SHARD BY (owner)",
		"INSERT INTO d (owner) VALUES (1), (4)")
	// The trigger has fired for the new rows on both shards, and not for the copied ones.
	f.wantNumber("SELECT SUM(n) FROM dv", 10)
	f.wantNumber("SELECT COUNT(*) FROM dv", rows+2)
	f.wantError("UPDATE d SET n = -1", "d_positive")
	if f.Flavor == servers.MySQL {
		f.wantError("UPDATE d SET n = -1 WHERE owner = 1", "'d_positive'")
	}
	f.wantNumber("SELECT COUNT(*) FROM information_schema.table_constraints JOIN information_schema.check_constraints "+
		"USING (constraint_schema, constraint_name) WHERE constraint_schema = DATABASE() AND "+
		"constraint_name = 'd_positive'", 1)
	var name, definition string
	err := f.db.QueryRow("SHOW CREATE TABLE d").Scan(&name, &definition)
	if !strings.Contains(definition, "`d_positive`") {
		f.t.Errorf("%v: %s", err, definition)
	}
	f.exec("ALTER TABLE d DROP CONSTRAINT d_positive")
}

func (f *fixture) parentAndChild() {
	f.create("p")
	f.create("c")
	f.exec("ALTER TABLE c ADD CONSTRAINT c_p FOREIGN KEY (owner) REFERENCES p (id) ON DELETE CASCADE")
	onServers := func(want int64) {
		f.t.Helper()
		n := f.onShards("SELECT COUNT(*) FROM information_schema.referential_constraints WHERE " +
			"constraint_schema = 'shop' AND table_name = 'c'")
		if n != [2]int64{want, want} {
			f.t.Errorf("the servers have %v keys, want %d each", n, want)
		}
	}
	// All the time, an orphan must be refused and a cascade must reach the child.
	stop := make(chan struct{})
	var checker sync.WaitGroup
	checker.Go(func() {
		for id := 100000; ; id++ {
			select {
			case <-stop:
				return
			default:
			}
			if _, err := f.db.Exec("INSERT INTO c (owner) VALUES (99999)"); err == nil {
				f.t.Error("an orphan was accepted")
				return
			}
			for _, s := range []string{
				"INSERT INTO p (id, owner) VALUES (%d, 1)", "INSERT INTO c (owner) VALUES (%d)",
				"DELETE FROM p WHERE id = %d",
			} {
				if _, err := f.db.Exec(fmt.Sprintf(s, id)); err != nil {
					f.t.Errorf("%s: %v", s, err)
					return
				}
			}
		}
	})
	stopChecker := sync.OnceFunc(func() { close(stop); checker.Wait() })
	defer stopChecker()

	var both sync.WaitGroup
	for _, s := range []string{"ALTER TABLE p SHARD BY (id)", "ALTER TABLE c SHARD BY (owner)"} {
		both.Go(func() {
			if _, err := f.db.Exec(s); err != nil {
				f.t.Errorf("%s: %v", s, err)
			}
		})
	}
	both.Wait()
	onServers(1)
	f.exec("ALTER TABLE c SHARD BY (id)")
	onServers(0)
	f.exec("ALTER TABLE p SHARD BY NONE", "ALTER TABLE c SHARD BY NONE")
	onServers(1)
	stopChecker()
	f.wantNumber("SELECT COUNT(*) FROM c", rows)
}

// localKeys moves tables whose foreign keys fit the servers before and after, so that the swap must
// carry them.
func (f *fixture) localKeys() {
	f.exec("CREATE TABLE kind (id int PRIMARY KEY, base int, FOREIGN KEY (base) REFERENCES kind (id))",
		"CREATE TABLE item (id int PRIMARY KEY, kind int, FOREIGN KEY (kind) REFERENCES kind (id))",
		"INSERT INTO kind VALUES (1, NULL), (2, 1)", "INSERT INTO item VALUES (1, 2), (4, 2)")
	for _, s := range []string{"kind SHARD BY REFERENCE", "item SHARD BY (id)", "item SHARD BY NONE"} {
		f.exec("ALTER TABLE " + s)
		n := f.onShards("SELECT COUNT(*) FROM information_schema.referential_constraints WHERE " +
			"constraint_schema = 'shop' AND referenced_table_name = 'kind' AND " +
			"constraint_name IN ('kind_ibfk_1', 'item_ibfk_1')")
		if n != [2]int64{2, 2} {
			f.t.Errorf("after %s, the servers have %v keys, want 2 each", s, n)
		}
		f.wantError("INSERT INTO item VALUES (5, 9)", "1452")
		f.wantError("DELETE FROM kind WHERE id = 2", "1451")
	}
}

func (f *fixture) revert() {
	f.create("r")
	l := f.load("r", 0, 1)
	f.exec("ALTER TABLE r SHARD BY (id)", "ALTER TABLE r SHARD BY (owner)")
	m := f.newest("r")
	l.progress()
	f.migrate("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	var name, text string
	err := f.db.QueryRow("SHOW CREATE TABLE r").Scan(&name, &text)
	if !strings.Contains(text, "SHARD BY (`id`)") {
		f.t.Errorf("after the revert: %s, %v", text, err)
	}
	f.migrate("switched", "workflow", "switch-traffic", m.ID, "--wait")
	f.migrate("complete", "workflow", "complete", m.ID, "--wait")
	f.wantPlacement("r", "sharded")
	l.check(false)
}

func (f *fixture) pauseAndCancel() {
	f.create("x")
	l := f.load("x", 0)
	m := f.migrate("ready", f.apply("ALTER TABLE x SHARD BY (id)", "--wait", "--postpone")...)
	f.wantError("ALTER TABLE x SHARD BY (owner)", m.ID)
	f.wantError("ALTER TABLE x ADD extra int", m.ID)
	f.wantError("DROP TABLE x", m.ID)
	f.migrate("paused", "workflow", "pause", m.ID)
	l.progress()
	f.migrate("ready", "workflow", "resume", m.ID)
	f.migrate("", "workflow", "cancel", m.ID, "--wait")
	f.wantPlacement("x", "unsharded")
	l.check(false)
}

func (f *fixture) refusals() {
	f.create("y")
	f.exec("CREATE TABLE y_log (id int)",
		"CREATE TRIGGER y_audit AFTER UPDATE ON y FOR EACH ROW INSERT INTO y_log VALUES (NEW.id)",
		"CREATE EVENT y_purge ON SCHEDULE EVERY 1 DAY DISABLE DO BEGIN XA START 'x'; DELETE FROM y; END")
	f.wantError("ALTER TABLE y SHARD BY (id)", "y_purge")
	if n := f.onShards(inertTriggers + "'y'"); n != [2]int64{} {
		f.t.Errorf("a refused statement has made %v triggers inert", n)
	}
	f.wantError("ALTER TABLE y SHARD BY (missing)", "1072")
	f.exec("DROP TRIGGER y_audit", "DROP EVENT y_purge")
	f.Pelorus(f.apply("ALTER TABLE y SHARD BY (id)", "--dry-run")...)
	f.wantPlacement("y", "unsharded")

	// The trigger works once both of its tables have moved.
	f.exec("ALTER TABLE y SHARD BY (id)", "ALTER TABLE y_log SHARD BY (id)",
		"CREATE TRIGGER y_audit AFTER UPDATE ON y FOR EACH ROW INSERT INTO y_log VALUES (NEW.id)",
		"UPDATE y SET n = 1 WHERE id IN (1, 4)", "DROP TRIGGER y_audit")
	f.wantNumber("SELECT COUNT(*) FROM y_log WHERE id IN (1, 4)", 2)

	// Only a statement for one shard can create a duplicate. Row 4 is on the other shard.
	if _, err := f.open(0, "shop:-80").Exec("UPDATE y SET code = 'é4' WHERE id = 1"); err != nil {
		f.t.Fatal(err)
	}
	f.wantError("ALTER TABLE y SHARD BY NONE", "PLR1866")
	f.wantPlacement("y", "sharded")
}

func (f *fixture) compactDatabase() {
	f.exec("CREATE DATABASE tenant")
	f.use("tenant")
	f.create("t")
	f.exec("CREATE TABLE other (id int PRIMARY KEY, n int)", "INSERT INTO other VALUES (1, 1)",
		"CREATE FUNCTION twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n",
		"CREATE VIEW z AS SELECT id, twice(n) AS n FROM t", "CREATE VIEW a AS SELECT id FROM z",
		"CREATE TRIGGER other_n BEFORE INSERT ON other FOR EACH ROW SET NEW.n = 7")
	l := f.load("t", 0, 1)
	f.exec("ALTER TABLE t SHARD BY (id)")
	f.wantPlacement("t", "sharded")
	f.wantNumber(fmt.Sprint("SELECT COUNT(*) FROM a WHERE id <= ", rows), rows)
	f.wantNumber("SELECT COUNT(*) FROM other", 1)
	triggers := f.onShards("SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = DATABASE()")
	if triggers != [2]int64{1, 1} {
		f.t.Errorf("the shards have %v triggers", triggers)
	}
	l.check(false)
	f.checkNoOrphans()
	f.use("shop")
	f.exec("DROP DATABASE tenant") // a revert window does not keep it
}

// pausedGateway keeps a gateway from hearing of the cutover. It must not use the old shards when it
// goes on.
func (f *fixture) pausedGateway() {
	f.create("g")
	l := f.load("g", 0, 1)
	pid := f.Running()["gateway-2"]
	signal := func(s syscall.Signal) {
		if err := syscall.Kill(pid, s); err != nil {
			f.t.Errorf("send %s to the gateway: %v", s, err)
		}
	}
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	m := f.migrate("ready", f.apply("ALTER TABLE g SHARD BY (id)", "--wait", "--postpone")...)
	// The gateway may have been paused within a transaction.
	f.migrate("switched", "workflow", "switch-traffic", m.ID, "--wait", "--force")
	signal(syscall.SIGCONT)
	second := f.open(1, "shop")
	f.WaitFor("the second gateway", func() error {
		err := readFirstRows(second, "g")
		if errors.Is(err, errWrong) {
			f.t.Fatal(err)
		}
		return err
	})
	f.wantPlacement("g", "sharded")
	l.check(true)
}

func inCutover(point string) failpoint.Trigger {
	return failpoint.Trigger{Step: "cut over", At: run.Inside, Name: point}
}

// controlDies kills the control node after each step, and at each point of the cutover.
func (f *fixture) controlDies() {
	f.create("v")
	l := f.load("v", 0, 1)
	triggers := []failpoint.Trigger{inCutover("blocked"), inCutover("decided"), inCutover("swapped")}
	for _, step := range []string{
		"convert foreign keys", "register", "create shadow tables", "copy", "cut over", "drop shadow tables",
	} {
		triggers = append(triggers, failpoint.Trigger{Step: step, At: run.AfterDo})
	}
	for i, trigger := range triggers {
		f.fire(trigger, "v", []string{"SHARD BY (id)", "SHARD BY (owner)"}[i%2])
		<-f.control.exited
		if trigger.Name == "blocked" { // the agents unblock the table by themselves
			l.progress()
		}
		f.startControl()
		f.awaitState("v", "switched")
		f.wantPlacement("v", "sharded")
	}
	l.check(true)
}

// controlDiesInGroup kills the control node in the cutover of a parent, its child, and an unrelated
// table, which has a session of its own.
func (f *fixture) controlDiesInGroup() {
	f.create("apart")
	f.create("m")
	f.create("n")
	f.exec("ALTER TABLE n ADD FOREIGN KEY (owner) REFERENCES m (id)")
	parent, child, apart := f.load("m", 0), f.load("n", 1), f.load("apart", 0)
	for _, step := range []struct{ point, clauses, want string }{
		{"blocked", "SHARD BY (id), n SHARD BY (owner), apart SHARD BY (id)", "sharded"},
		{"swapped", "SHARD BY NONE, n SHARD BY NONE, apart SHARD BY NONE", "unsharded"},
	} {
		f.fire(inCutover(step.point), "m", step.clauses)
		<-f.control.exited
		if step.point == "blocked" { // the agents unblock all tables by themselves
			apart.progress()
			parent.progress()
			child.progress()
		}
		f.startControl()
		f.awaitState("m", "switched")
		f.wantPlacement("m", step.want)
		f.wantPlacement("n", step.want)
		f.wantPlacement("apart", step.want)
		f.wantError("INSERT INTO n (owner) VALUES (-1)", "1452")
	}
	parent.check(true)
	child.check(true)
	apart.check(true)
}

// primaryDies kills the server of a primary after the decision.
func (f *fixture) primaryDies() {
	f.create("w")
	l := f.load("w", 0, 1)
	trigger := inCutover("decided")
	shard := f.Pelorus("shard", "show", "shop/80-", "--json")
	for _, p := range f.Processes() {
		isServer := p.Tablet != "" && p.Role != "tablet"
		if isServer && strings.Contains(shard, `"primary": "`+p.Tablet+`"`) {
			trigger.Victim = *p.Pid
		}
	}
	if trigger.Victim == 0 {
		f.t.Fatalf("no process for the primary in %s", shard)
	}
	f.fire(trigger, "w", "SHARD BY (id)")
	f.awaitState("w", "switched")
	f.wantPlacement("w", "sharded")
	l.check(true)
}

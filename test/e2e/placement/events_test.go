package placement

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestEventHandOver makes gateways take over scheduled events that are firing.
func TestEventHandOver(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			if flavor == servers.MariaDB {
				f.run("first table", (*fixture).eventBeforeFirstTable)
			}
			f.run("SHARD BY", (*fixture).eventDuringMove)
			f.run("other DDL", (*fixture).eventUnderDDL)
			f.run("concurrent DDL", (*fixture).eventsBesideDDL)
			f.run("reparents", (*fixture).eventsDuringReparents)
		})
	}
}

// TestEventBeforeSecondKeyspace has an event name a database that a later keyspace brings. Its
// server lacks that database, and its handler would hide that.
func TestEventBeforeSecondKeyspace(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const config = "{keyspaces: [{name: shop, shards: 1, replicas: 0}]}"
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			f.use("shop")
			f.exec("CREATE TABLE seen (id int AUTO_INCREMENT PRIMARY KEY, n int)",
				"CREATE EVENT tick ON SCHEDULE EVERY 1 SECOND DO BEGIN DECLARE n int DEFAULT -1; "+
					"DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
					"SELECT COUNT(*) INTO n FROM side.listed; INSERT INTO seen VALUES (NULL, n); END")
			f.Pelorus("keyspace", "create", "side", "--shards=-")
			f.Pelorus("local", "add-tablet", "side/-", "--dir", f.Dir)
			f.WaitFor("a table in the new keyspace", func() error {
				_, err := f.db.Exec("CREATE TABLE IF NOT EXISTS side.listed (id int PRIMARY KEY)")
				return err
			})
			f.exec("INSERT INTO side.listed VALUES (1), (2)")
			f.WaitFor("an execution that counts its rows", func() error {
				if n := f.number(f.db, "SELECT COALESCE(MAX(n), -1) FROM seen"); n != 2 {
					return fmt.Errorf("the greatest count is %d", n)
				}
				return nil
			})
		})
	}
}

// awaitCounts waits for n more rows in shop.seen that meet a condition. Each row there must have
// the number of all rows in shop.counted.
func (f *fixture) awaitCounts(condition string, n int64) {
	f.t.Helper()
	query := "SELECT COUNT(*) FROM shop.seen WHERE " + condition
	want := f.number(f.db, query) + n
	f.WaitFor("events with "+condition, func() error {
		if got := f.number(f.db, query); got < want {
			return fmt.Errorf("%d rows, want %d", got, want)
		}
		return nil
	})
	f.wantNumber(fmt.Sprint("SELECT COUNT(*) FROM shop.seen WHERE n <> ", rows), 0)
}

// eventBeforeFirstTable lets a server define an event, which it does while shop is empty.
func (f *fixture) eventBeforeFirstTable() {
	f.exec("CREATE DATABASE early", "CREATE PROCEDURE early.defines() EXECUTE IMMEDIATE "+
		"'CREATE EVENT early.sweep ON SCHEDULE AT ''2037-01-01'' DO DELETE FROM shop.oldest'", "CALL early.defines()")
	const inert = "SELECT COUNT(*) FROM information_schema.events WHERE event_definition LIKE 'pelorus_gateway%'"
	before := f.onShards(inert)
	// No gateway has seen the event's definition, so an operator must vouch for it.
	const create = "CREATE TABLE oldest (id int PRIMARY KEY) SHARD BY (id)"
	_, err := f.db.Exec(create)
	refusal := fmt.Sprint(err)
	if !strings.Contains(refusal, "another database") || strings.Contains(refusal, "early") {
		f.t.Fatalf("%s: got %v, want a refusal that does not name the other database", create, err)
	}
	failed := regexp.MustCompile(`\S+events_early\S+`).FindString(f.Pelorus("workflow", "list", "--all"))
	report, _ := f.Try("workflow", "show", failed) // its status is that of the workflow
	accept := regexp.MustCompile(`schema apply early --accept-code \w+`).FindString(report)
	if accept == "" {
		f.t.Fatalf("workflow %q does not say how to accept the event:\n%s", failed, report)
	}
	f.Pelorus(strings.Fields(accept)...)
	f.exec(create)
	if after := f.onShards(inert); before != [2]int64{} || after[0]+after[1] != 1 {
		f.t.Errorf("the shards had %v inert events and have %v, want none and then one", before, after)
	}
	f.exec("DROP DATABASE early", "DROP TABLE oldest")
}

func (f *fixture) eventDuringMove() {
	f.create("counted")
	f.exec("CREATE TABLE seen (id int AUTO_INCREMENT PRIMARY KEY, name varchar(20), n int)",
		"CREATE USER timer", "GRANT ALL ON shop.* TO timer",
		"CREATE DEFINER = timer EVENT tick ON SCHEDULE EVERY 1 SECOND DO "+
			"INSERT INTO seen (name, n) SELECT 'é''s', COUNT(*) FROM counted")
	definition := func() string { return f.Pelorus("sql", "--database", "shop", "-e", "SHOW CREATE EVENT tick") }
	before := definition()
	f.awaitCounts("name = 'é''s'", 1)
	for _, placement := range []string{"(id)", "NONE", "(owner)"} {
		f.exec("ALTER TABLE counted SHARD BY " + placement)
		f.awaitCounts("name = 'é''s'", 2)
	}
	if after := definition(); after != before {
		f.t.Errorf("the event was\n%s\nand is\n%s", before, after)
	}
	if out, _ := f.Try("doctor"); strings.Contains(out, "tick") {
		f.t.Errorf("doctor reports the event:\n%s", out)
	}
	f.exec("DROP EVENT tick")
}

func (f *fixture) eventUnderDDL() {
	const everySecond = " ON SCHEDULE EVERY 1 SECOND DO "
	f.exec("CREATE EVENT viewer"+everySecond+"INSERT INTO seen (name, n) SELECT 'view', COUNT(*) FROM later",
		"CREATE VIEW later AS SELECT id FROM counted",
		"CREATE PROCEDURE note(what text) INSERT INTO seen (name, n) SELECT what, COUNT(*) FROM counted",
		"CREATE DATABASE tools", "CREATE EVENT tools.caller"+everySecond+"CALL relay()",
		"CREATE PROCEDURE tools.relay() BEGIN PREPARE s FROM 'CALL shop.note(''afar'')'; EXECUTE s; END")
	f.Pelorus("schema", "apply", "shop", "--sql", "CREATE EVENT applied"+everySecond+"CALL note('applied')")
	for _, name := range []string{"view", "afar", "applied"} {
		f.awaitCounts("name = '"+name+"'", 1)
	}
	f.exec("DROP EVENT viewer", "DROP EVENT applied", "DROP DATABASE tools")
}

// eventsDuringReparents has a one-time event in each second, while the home changes its primary.
func (f *fixture) eventsDuringReparents() {
	const events = 15
	for i := range events {
		f.exec(fmt.Sprintf("CREATE EVENT once%d ON SCHEDULE AT NOW() + INTERVAL %d SECOND ON COMPLETION PRESERVE "+
			"DO CALL note('once%[1]d')", i, i+2))
	}
	f.exec("CREATE EVENT clock ON SCHEDULE EVERY 1 SECOND DO CALL note('clock')")
	for range 3 {
		f.awaitCounts("name = 'clock'", 2)
		f.Pelorus("reparent", "planned", "shop/-80")
	}
	f.awaitCounts("name = 'clock'", events)
	const ofEvents = " FROM seen WHERE name LIKE 'once%'"
	f.wantNumber("SELECT COUNT(*) - COUNT(DISTINCT name)"+ofEvents, 0)
	// A reparent can end the one execution that is running, as it ends a client's statement.
	ran := f.number(f.db, "SELECT COUNT(*)"+ofEvents)
	f.t.Logf("%d of %d one-time events have run", ran, events)
	if ran < events-3 {
		f.t.Error("more are missing than there were reparents")
	}
}

// eventsBesideDDL creates events while the other gateway shards the tables that they will use.
func (f *fixture) eventsBesideDDL() {
	const rounds = 20
	other := f.open(1, "shop")
	for i := range rounds {
		created := make(chan error, 1)
		go func() {
			_, err := other.Exec(fmt.Sprintf("CREATE TABLE raced%d (id int PRIMARY KEY) SHARD BY (id)", i))
			created <- err
		}()
		f.exec(fmt.Sprintf("DO SLEEP(%d / 500)", i),
			fmt.Sprintf("CREATE EVENT racer%d ON SCHEDULE AT '2037-01-01' DO DELETE FROM raced%[1]d", i))
		if err := <-created; err != nil {
			f.t.Fatal(err)
		}
	}
	inert := f.onShards("SELECT COUNT(*) FROM information_schema.events WHERE event_name LIKE 'racer%' " +
		"AND event_definition LIKE 'pelorus_gateway%'")
	if inert != [2]int64{rounds, 0} {
		f.t.Errorf("the shards have %v inert events, want %d on the home", inert, rounds)
	}
}

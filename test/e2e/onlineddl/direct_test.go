package onlineddl

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOutsideTheJournal runs the statements of schema apply that each shard runs by itself.
func TestOutsideTheJournal(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		f := start(t, flavor, "--replicas=0")
		f.run("repair", repairShards)
		f.run("home", eventsAndWritesAtHome)
		f.run("two prefixes", func(f *fixture) {
			const sql = "SET STATEMENT lock_wait_timeout = 9 FOR SET STATEMENT max_statement_time = 9 FOR " +
				"ALTER TABLE t MODIFY id varchar(20)"
			const refusal = "more than one SET STATEMENT"
			if _, err := f.db.Exec(sql); !strings.Contains(fmt.Sprint(err), refusal) {
				f.t.Errorf("the gateway has returned %v", err)
			}
			f.wantError(refusal, apply("direct", sql)...)
			if flavor == servers.MariaDB {
				f.wantError(refusal, apply("direct", "/*M!100601 "+strings.Replace(sql, "FOR", "FOR */", 1))...)
			}
			f.wantType("id", "int")
		})
	})
}

// wantOnShards requires the results of a query on all shards, separated by spaces.
func (f *fixture) wantOnShards(query, want string) {
	f.t.Helper()
	var got []string
	for _, shard := range shards {
		value, err := f.onShard(shard, query)
		if err != nil {
			f.t.Fatal(err)
		}
		got = append(got, value)
	}
	if strings.Join(got, " ") != want {
		f.t.Errorf("%s: got %v, want %s", query, got, want)
	}
}

func repairShards(f *fixture) {
	repair := func(shards, sql string) []string {
		return []string{"schema", "apply", "shop", "--shards=" + shards, "--sql", sql}
	}
	f.exec("CREATE GLOBAL INDEX by_note ON t (note)")
	f.Pelorus(repair("80-", "ALTER TABLE t ADD a int")...)
	// One shard fails at the first statement, and the other runs both.
	f.wantError("incomplete", repair("-80,80-", "ALTER TABLE t ADD a int; ALTER TABLE t ADD b int")...)
	f.wantOnShards("SELECT COUNT(*) FROM information_schema.columns WHERE table_schema = 'shop' AND "+
		"table_name = 't' AND column_name IN ('a', 'b')", "2 1")

	// The index would lack the new values if it survived the write.
	f.Pelorus(repair("80-", "ALTER TABLE t ADD b int; UPDATE t SET note = CONCAT('line ', id)")...)
	f.wantIndexes("t", 1)
	f.wantFound(fmt.Sprintf("note = 'line %d'", highKey), highKey)

	f.exec("CREATE TABLE counted (id int AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO counted VALUES (), ()")
	f.Pelorus(repair("-80,80-", "TRUNCATE counted")...)
	f.exec("INSERT INTO counted VALUES ()")
	f.wantOnShards("SELECT COALESCE(MAX(id), 0) FROM counted", "1 0")

	// A shard that does not serve has neither tables nor a gateway.
	f.Pelorus("local", "add-shards", "shop", "-40", "--replicas=0", "--dir", f.Dir)
	before := f.wantIndexes("t", 1)
	f.Pelorus(repair("-40", "CREATE TABLE t (id int PRIMARY KEY); DROP TABLE t")...)
	if now := f.readableIndexes("t"); !slices.Equal(now, before) {
		f.t.Errorf("the index tables %v have become %v", before, now)
	}
}

func eventsAndWritesAtHome(f *fixture) {
	const events = "SELECT COUNT(*) FROM information_schema.events WHERE event_schema = 'shop'"
	const schedule = " ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO "
	for _, run := range []func(sql string){
		func(sql string) { f.Pelorus(apply("direct", sql)...) },
		func(sql string) { f.exec(strings.Split(sql, "; ")...) },
	} {
		run("CREATE TABLE plain (k int PRIMARY KEY); INSERT INTO plain VALUES (1); " +
			"CREATE EVENT tick" + schedule + "DELETE FROM plain; CREATE EVENT sweep" + schedule + "DELETE FROM t")
		f.wantOnShards("SELECT COUNT(*) FROM plain", "1 0")
		f.wantOnShards(events, "2 0")
		run("ALTER EVENT Tick DISABLE; DROP EVENT Sweep; DROP EVENT tick; DROP EVENT IF EXISTS gone; DROP TABLE plain")
		f.wantOnShards(events, "0 0")
	}

	// A repeated call must not drop the new event.
	const replace = "DROP EVENT IF EXISTS e; CREATE EVENT e" + schedule + "DELETE FROM t"
	f.exec("CREATE EVENT e" + schedule + "DO 1")
	f.wantOnShards(events, "1 0")
	f.Pelorus(apply("direct", replace, "--request-id=was-at-home")...)
	f.Pelorus(apply("direct", replace, "--request-id=was-at-home")...)
	f.wantOnShards(events, "1 0")
	for range 2 {
		f.Pelorus(apply("direct", "DROP EVENT e", "--request-id=drop")...)
	}
	f.wantOnShards(events, "0 0")
}

package reshard

import (
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	plainColumns = "(id INT NOT NULL, k INT NOT NULL, v INT, PRIMARY KEY (id), KEY (v))"
	// eventRows spans several pages of a prune.
	eventRows   = 9000
	partitioned = plainColumns + " PARTITION BY RANGE (id) (PARTITION p0 VALUES LESS THAN (20), " +
		"PARTITION p1 VALUES LESS THAN (40), PARTITION p2 VALUES LESS THAN (100000))"
)

// sourceEvent is something that happens to a table on the sources during a workflow. In its
// statements, @ stands for the table's name.
type sourceEvent struct {
	name, columns string
	// statements run on every source or, if firstOnly is true, on the first.
	statements []string
	firstOnly  bool
	// recopies is true if the table must be copied again, and large if it needs many rows.
	recopies, large bool
	// insert is the ID of a row to insert afterward, if that is not 70,000.
	insert int
	drops  bool
}

func sourceEvents() []sourceEvent {
	return []sourceEvent{
		{name: "truncate", statements: []string{"TRUNCATE TABLE @"}, insert: 1},
		{name: "truncate_one", statements: []string{"TRUNCATE @"}, firstOnly: true, large: true},
		{name: "rotate", columns: partitioned, insert: 150_000, statements: []string{
			"ALTER TABLE @ ADD PARTITION (PARTITION p3 VALUES LESS THAN (200000))", "ALTER TABLE @ DROP PARTITION p0",
			"ALTER TABLE @ TRUNCATE PARTITION `p1`", "ALTER TABLE @ REORGANIZE PARTITION p2 INTO " +
				"(PARTITION p2a VALUES LESS THAN (50), PARTITION p2 VALUES LESS THAN (100000))",
			"ALTER TABLE @ DROP PARTITION p1, p2a", "ALTER TABLE @ ANALYZE PARTITION p2",
		}},
		{name: "drop_one", columns: partitioned, statements: []string{"ALTER TABLE @ DROP PARTITION p1"},
			firstOnly: true},
		{name: "exchange", columns: partitioned, recopies: true, statements: []string{
			"CREATE TABLE _plr_@ " + plainColumns, "ALTER TABLE @ EXCHANGE PARTITION p0 WITH TABLE _plr_@",
			"DROP TABLE _plr_@",
		}},
		{name: "alter", statements: []string{"ALTER TABLE @ ADD w INT DEFAULT 7", "UPDATE @ SET w = id"}},
		{name: "new_key", recopies: true, statements: []string{
			"ALTER TABLE @ DROP PRIMARY KEY, ADD PRIMARY KEY (k, id), ADD u CHAR(36)", "UPDATE @ SET u = UUID()",
		}},
		{name: "statement", recopies: true, large: true, firstOnly: true, statements: []string{
			"SET binlog_format = 'STATEMENT'", "DELETE FROM @ WHERE id % 3 = 0", "UPDATE @ SET v = -v WHERE id % 2 = 0",
			"SET binlog_format = 'ROW'",
		}},
		{name: "minimal", recopies: true, statements: []string{
			"SET binlog_row_image = 'MINIMAL'", "UPDATE @ SET v = v + 1", "SET binlog_row_image = 'FULL'",
		}},
		{name: "swap", recopies: true, statements: replaceTable("ADD w BIGINT DEFAULT 3 FIRST, MODIFY v BIGINT")},
		{name: "drop", statements: []string{"UPDATE @ SET v = 1", "DROP TABLE @"}, drops: true},
	}
}

// replaceTable returns the statements with which an online schema change tool alters a table.
func replaceTable(clauses string) []string {
	return []string{
		"CREATE TABLE _plr_@_new LIKE @", "ALTER TABLE _plr_@_new " + clauses,
		"INSERT INTO _plr_@_new (id, k, v) SELECT id, k, v FROM @ WHERE id <> 7",
		"RENAME TABLE @ TO _plr_@_old, _plr_@_new TO @", "DROP TABLE _plr_@_old",
	}
}

// eventFixture runs events on the sources of one workflow.
type eventFixture struct {
	*fixture
	// id names the workflow. sources and targets are admin connections.
	id               string
	sources, targets []*sql.DB
	sharded          bool
}

// do runs a workflow command, which must succeed.
func (fx *eventFixture) do(verb string, patterns ...string) string {
	fx.t.Helper()
	return fx.expect(0, "workflow "+verb+" "+fx.id, patterns...)
}

// addTable creates a table through the gateway and fills it. It is sharded by k, which is not part
// of its key, so that rows from different sources can conflict.
func (fx *eventFixture) addTable(name, columns string, rows int) {
	fx.t.Helper()
	if fx.sharded {
		fx.exec("ALTER VSCHEMA ON " + name + " ADD VINDEX hash(k)")
	}
	fx.exec("CREATE TABLE " + name + " " + columns)
	values := make([]string, rows)
	for i := range values {
		values[i] = fmt.Sprintf("(%d, %[1]d, %[1]d)", i+1)
	}
	fx.WaitFor("table "+name+" at the gateway", func() error {
		_, err := fx.db.Exec("INSERT INTO " + name + " (id, k, v) VALUES " + strings.Join(values, ", "))
		return err
	})
}

// addEventTables creates the tables for the events, with names that start with each prefix.
func (fx *eventFixture) addEventTables(prefixes ...string) {
	for _, prefix := range prefixes {
		for _, e := range sourceEvents() {
			columns, rows := plainColumns, 60
			if e.columns != "" {
				columns = e.columns
			}
			if e.large {
				rows = eventRows
			}
			fx.addTable(prefix+e.name, columns, rows)
		}
	}
}

// runOn runs statements for a table in one session on each server.
func (fx *fixture) runOn(servers []*sql.DB, table string, statements ...string) {
	fx.t.Helper()
	for _, db := range servers {
		conn, err := db.Conn(fx.t.Context())
		must(fx.t, err)
		for _, s := range statements {
			if _, err := conn.ExecContext(fx.t.Context(), strings.ReplaceAll(s, "@", table)); err != nil {
				fx.t.Fatalf("%s on %s: %v", s, table, err)
			}
		}
		conn.Close()
	}
}

// runEvents runs all events and checks the targets. If paused is true, the streams meet the events
// only after the last one.
func (fx *eventFixture) runEvents(prefix string, paused bool) {
	fx.t.Helper()
	if paused {
		fx.do("pause --wait")
	}
	fx.causeEvents(prefix)
	if paused {
		fx.do("resume")
	}
	fx.WaitFor("the workflow to adapt by itself", func() error {
		return fx.compareTables(prefix, sourceEvents())
	})
	fx.do("verify --wait", "no_difference")
	out := fx.do("show", "no longer moved: .*"+prefix+"drop")
	for _, e := range sourceEvents() {
		if got := strings.Contains(out, "copy of table "+prefix+e.name+" was"); got != e.recopies {
			fx.t.Errorf("table %s: copied again: %v, want %v:\n%s", prefix+e.name, got, e.recopies, out)
		}
	}
}

// causeEvents runs each event and then inserts a row.
func (fx *eventFixture) causeEvents(prefix string) {
	fx.t.Helper()
	for _, e := range sourceEvents() {
		on := fx.sources
		if e.firstOnly {
			on = on[:1]
		}
		fx.runOn(on, prefix+e.name, e.statements...)
		if e.drops {
			continue
		}
		id := 70_000
		if e.insert != 0 {
			id = e.insert
		}
		// The gateway may have read the schema between the statements on two servers.
		fx.WaitFor("the gateway to see one definition of "+prefix+e.name, func() error {
			_, err := fx.db.Exec(fmt.Sprintf("INSERT INTO %s (id, k, v) VALUES (%d, %[2]d, -1)", prefix+e.name, id))
			if !strings.Contains(fmt.Sprint(err), "PLR1130") {
				must(fx.t, err)
			}
			return err
		})
	}
}

// compareTables compares the rows and definitions of the events' tables without the workflow's
// help.
func (fx *eventFixture) compareTables(prefix string, events []sourceEvent) error {
	for _, e := range events {
		name := prefix + e.name
		want, got := tableContent(fx.sources, name), tableContent(fx.targets, name)
		if e.firstOnly { // the definitions may differ
			want, got = want[1:], got[1:]
		}
		if !slices.Equal(want, got) {
			return fmt.Errorf("table %s has %d rows, want %d:\n%.600q\nwant\n%.600q", name, len(got), len(want), got,
				want)
		}
	}
	return nil
}

// tableContent returns the definition of a table on the first server, followed by its sorted rows
// on all servers. A missing table has a single entry.
func tableContent(servers []*sql.DB, table string) []string {
	var name, definition string
	if err := servers[0].QueryRow("SHOW CREATE TABLE "+table).Scan(&name, &definition); err != nil {
		return []string{regexp.MustCompile(`'.*'`).ReplaceAllString(err.Error(), "")}
	}
	return append([]string{definition}, queryAll(servers, "SELECT * FROM "+table)...)
}

// queryAll returns the sorted rows of a query on all servers, or the error.
func queryAll(servers []*sql.DB, query string) (out []string) {
	for _, db := range servers {
		rows, err := db.Query(query)
		if err != nil {
			return []string{err.Error()}
		}
		columns, _ := rows.Columns()
		values, pointers := make([]sql.NullString, len(columns)), make([]any, len(columns))
		for i := range values {
			pointers[i] = &values[i]
		}
		for err == nil && rows.Next() {
			err = rows.Scan(pointers...)
			out = append(out, fmt.Sprint(values))
		}
		if err = errors.Join(err, rows.Err(), rows.Close()); err != nil {
			return []string{err.Error()}
		}
	}
	slices.Sort(out)
	return out
}

// purgeBinlogs removes all existing binlogs of a server.
func (fx *fixture) purgeBinlogs(db *sql.DB) {
	execOn(fx.t, db, "FLUSH BINARY LOGS")
	fx.WaitFor("the purge", func() error {
		execOn(fx.t, db, "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")
		if len(queryAll([]*sql.DB{db}, "SHOW BINARY LOGS")) > 1 {
			return errors.New("an old binlog is still in use")
		}
		return nil
	})
}

// losesBinlogs changes rows and a definition in binlogs that the stream from the first source never
// sees.
func (fx *eventFixture) losesBinlogs(prefix string) {
	fx.t.Helper()
	fx.do("pause --wait")
	fx.runOn(fx.sources, prefix, "DELETE FROM @statement WHERE id % 5 = 0", "UPDATE @alter SET v = 5",
		"ALTER TABLE @truncate ADD x INT DEFAULT 1")
	fx.purgeBinlogs(fx.sources[0])
	fx.do("resume")
	fx.do("verify --wait", "no_difference")
	fx.do("show", "copy of table item was needed: .*purged")
	must(fx.t, fx.compareTables(prefix, sourceEvents()))
}

func (fx *eventFixture) swapSides() { fx.sources, fx.targets = fx.targets, fx.sources }

// TestMoveTablesOutlivesEvents runs all events in both directions of a move, under write load.
func TestMoveTablesOutlivesEvents(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &eventFixture{id: "dst.m", fixture: &fixture{
				t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: sourceAndTarget}),
			}}
			fx.db, fx.sources, fx.targets = fx.DB("src"), []*sql.DB{fx.adminOf("src/0")}, []*sql.DB{fx.adminOf("dst/0")}
			fx.exec(itemDDL)
			fill(t, fx.db, 5000)
			fx.addEventTables("f_", "r_")
			fx.runOn(fx.sources, "", "CREATE TABLE _plr_trial_0123456789ab (a INT)")
			fx.runOn(fx.targets, "", "CREATE TABLE taken (a INT)", "INSERT INTO taken VALUES (1)")
			load := startModel(t, fx.db, 5000)
			fx.expect(0, "database move-tables dst.m --source=src --all-tables --no-throttle --wait")

			fx.do("switch-traffic --tablet-types=replica --wait")
			fx.runEvents("f_", false)
			fx.do("show", "replica reads were routed back")
			if rules := fx.Pelorus("vschema", "routing-rules", "show"); strings.Contains(rules, "@replica") ||
				strings.Contains(rules, `f_drop"`) {
				t.Errorf("the rules still route reads to the target, or route a dropped table:\n%s", rules)
			}
			fx.losesBinlogs("f_")
			fx.cannotReadOn()
			fx.refusesCutoverDuringRecopy()
			fx.survivesCrashes("tablet-" + fx.primary("src/0"))

			fx.runOn(fx.sources, "", "CREATE TABLE taken "+plainColumns)
			fx.expect(3, "workflow switch-traffic dst.m --wait", "taken .dst/0 already has a table")
			fx.runOn(fx.sources, "", "DROP TABLE taken")
			fx.addTable("late", plainColumns, 100)
			fx.do("switch-traffic --wait")
			fx.swapSides()
			must(t, fx.compareTables("", []sourceEvent{{name: "late"}}))

			fx.runEvents("r_", true)
			fx.runOn(fx.sources, "", "CREATE TABLE r_drop "+plainColumns, "INSERT INTO r_drop VALUES (1, 1, 1)")
			fx.losesBinlogs("r_")
			for _, table := range []string{"r_swap", "r_drop"} {
				if got := queryAll(fx.targets, "SELECT 1 FROM information_schema.triggers WHERE event_object_table = '"+
					table+"'"); len(got) != 3 {
					t.Errorf("table %s on the old keyspace has no write block: %q", table, got)
				}
			}
			fx.do("reverse-traffic --wait")
			load.stopAndCheck()
			fx.do("cancel --wait")
			if got := queryAll(fx.sources, "SHOW TABLES WHERE LEFT(Tables_in_dst, 5) <> '_plr_'"); len(got) != 1 {
				t.Errorf("after the cancel, dst has %q, want only its own table", got)
			}
			fx.WaitFor("no orphans", fx.noOrphans)
		})
	}
}

const twoShardsAndReports = `
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 0}
  - {name: reports, shards: ["-"], replicas: 0}
`

// TestMergeOutlivesEvents runs all events during a merge and during its reverse replication, which
// is a split.
func TestMergeOutlivesEvents(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &eventFixture{id: "shop.r", sharded: true, fixture: startWith(t, 5000,
				cluster.Options{Flavor: flavor,
					Config: `keyspaces: [{name: shop, shards: ["-80", "80-"], replicas: 0}]`})}
			fx.addEventTables("f_", "r_")
			fx.Pelorus("local", "add-shards", "shop", "-", "--replicas=0", "--dir", fx.Dir)
			fx.Pelorus("schema", "apply", "shop", "--sql", "ALTER TABLE f_alter ADD early INT")
			fx.sources = []*sql.DB{fx.adminOf("shop/-80"), fx.adminOf("shop/80-")}
			fx.targets = []*sql.DB{fx.adminOf("shop/-")}
			fx.runOn(fx.sources, "", "CREATE TABLE _plr_trial_0123456789ab (a INT)")
			load := startModel(t, fx.db, 5000)
			fx.expect(0, "reshard create shop.r --source-shards=-80,80- --target-shards=- --no-throttle --wait")
			fx.do("verify --wait")
			fx.do("switch-traffic --tablet-types=replica --wait")

			fx.runEvents("f_", true)
			fx.do("show", "replica reads were routed back")
			fx.losesBinlogs("f_")
			fx.lateRowsBetweenDrops()
			fx.waitsForAllSources()
			fx.expect(3, "reshard switch-traffic shop.r --tablet-types=replica --wait", "must be verified")

			fx.exec("CREATE TABLE unrouted " + plainColumns)
			fx.WaitFor("the table to join as an unsharded one", func() error {
				return fx.compareTables("", []sourceEvent{{name: "unrouted"}})
			})
			fx.exec("ALTER VSCHEMA ON unrouted ADD VINDEX hash(k)")
			fx.addTable("late", plainColumns, 100)
			fx.do("switch-traffic --no-verify --wait")
			fx.swapSides()
			must(t, fx.compareTables("", []sourceEvent{{name: "late"}, {name: "unrouted"}}))

			fx.runEvents("r_", false)
			fx.addTable("later", plainColumns, 100)
			fx.losesBinlogs("r_")
			fx.do("reverse-traffic --wait")
			must(t, fx.compareTables("", []sourceEvent{{name: "later"}}))
			load.stopAndCheck()
			fx.do("cancel --wait")
			if got := queryAll(fx.sources, "SHOW TABLES WHERE LEFT(Tables_in_shop, 5) <> '_plr_'"); len(got) != 0 {
				t.Errorf("after the cancel, the target has %q", got)
			}
		})
	}
}

// lateRowsBetweenDrops inserts rows into the range of a partition that only the first source has
// dropped. Those on the first source must survive when the second one drops it too.
func (fx *eventFixture) lateRowsBetweenDrops() {
	const table, drop = "f_exchange", "ALTER TABLE @ DROP PARTITION p0"
	fx.runOn(fx.sources[:1], table, drop)
	for i := range 10 {
		fx.exec(fmt.Sprintf("INSERT INTO %s VALUES (%d, %d, 0)", table, -1-i, i))
	}
	fx.do("verify --wait", "no_difference")
	fx.runOn(fx.sources[1:], table, drop)
	fx.do("verify --wait", "no_difference")
	must(fx.t, fx.compareTables("f_", []sourceEvent{{name: "exchange"}}))
}

// waitsForAllSources replaces a table on one source after the other. In between, the workflow must
// report the table and refuse a cutover.
func (fx *eventFixture) waitsForAllSources() {
	change := replaceTable("ADD z INT")
	fx.runOn(fx.sources[:1], "f_minimal", change...)
	const cause = "table f_minimal is not replicated .*differs between shop/-80 and shop/80-"
	fx.expect(3, "reshard switch-traffic shop.r --no-verify --wait", cause)
	fx.expect(3, "reshard verify shop.r --wait", cause)
	fx.WaitFor("the stalled workflow", func() error {
		if out := fx.Pelorus("workflow", "list"); !regexp.MustCompile("stalled.*" + cause).MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
	fx.expect(0, "doctor", "f_minimal")
	fx.runOn(fx.sources[1:], "f_minimal", change...)
	fx.WaitFor("the recopy", func() error { return fx.compareTables("f_", []sourceEvent{{name: "minimal"}}) })
}

// cannotReadOn causes the other errors after which a stream skips part of the binlog: a prepared XA
// transaction, and a target with transactions that the source has lost, as after a lossy failover.
func (fx *eventFixture) cannotReadOn() {
	fx.runOn(fx.sources, "f_swap", "XA START 'x'", "UPDATE @ SET v = 9", "XA END 'x'", "XA PREPARE 'x'",
		"XA COMMIT 'x'")
	fx.do("verify --wait", "no_difference")
	fx.do("pause --wait")
	fx.runOn(fx.targets, "f_swap", "INSERT INTO @ (id, k) VALUES (-1, 0)",
		"UPDATE _pelorus.stream SET position = CONCAT(position, '000')")
	fx.do("resume")
	fx.do("verify --wait", "no_difference")
	must(fx.t, fx.compareTables("f_", sourceEvents()))
}

// refusesCutoverDuringRecopy holds a recopy up with a row lock on the target.
func (fx *eventFixture) refusesCutoverDuringRecopy() {
	tx, err := fx.targets[0].BeginTx(fx.t.Context(), nil)
	must(fx.t, err)
	_, err = tx.Exec("UPDATE f_statement SET v = 0 WHERE id = 8002")
	must(fx.t, err)
	fx.runOn(fx.sources, "f_statement", "SET binlog_format = 'STATEMENT'", "UPDATE @ SET v = 1",
		"SET binlog_format = 'ROW'")
	fx.WaitFor("the recopy", func() error {
		if out := fx.do("show"); !strings.Contains(out, "table f_statement is being copied again") {
			return errors.New(out)
		}
		return nil
	})
	fx.expect(3, "workflow switch-traffic dst.m --no-verify --max-lag=1s --wait", "f_statement is being copied again")
	must(fx.t, tx.Rollback())
	fx.WaitFor("the recopy", func() error { return fx.compareTables("f_", sourceEvents()) })
}

// survivesCrashes kills the control node or the source's agent at random times while tables are
// replaced and copied again.
func (fx *eventFixture) survivesCrashes(agent string) {
	random := testenv.Rand(fx.t, "crashes")
	for i, victim := range []string{"control-1", agent, "control-1", agent} {
		fx.runOn(fx.sources, "f_statement", replaceTable(fmt.Sprintf("ADD c%d INT DEFAULT %[1]d", i))...)
		must(fx.t, retry.Sleep(fx.t.Context(), time.Duration(random.IntN(2000))*time.Millisecond))
		fx.Kill(victim)
		fx.Pelorus("local", "restart", victim, "--dir", fx.Dir)
	}
	fx.WaitFor("the recopy", func() error { return fx.compareTables("f_", []sourceEvent{{name: "statement"}}) })
}

// TestEventsDuringCopy runs all events on tables that are already copied and on those that are not,
// before the targets have their indexes.
func TestEventsDuringCopy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &eventFixture{id: "shop.r", sharded: true,
				fixture: start(t, flavor, 5000, "--replicas=0")}
			fx.addEventTables("f_", "r_")
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
			fx.sources = []*sql.DB{fx.adminOf("shop/-")}
			fx.targets = []*sql.DB{fx.adminOf("shop/-80"), fx.adminOf("shop/80-")}
			locker, err := fx.sources[0].Conn(t.Context())
			must(t, err)
			defer locker.Close()
			_, err = locker.ExecContext(t.Context(), "LOCK TABLES item WRITE") // sorts between f_ and r_
			must(t, err)
			fx.expect(0, "reshard create shop.r --source-shards=- --target-shards=-80,80- --no-throttle")
			fx.WaitFor("the copy to reach the locked table", func() error {
				if len(queryAll(fx.sources,
					"SELECT 1 FROM information_schema.processlist WHERE state LIKE '%metadata lock'")) == 0 {
					return errors.New(fx.do("show"))
				}
				return nil
			})
			fx.do("pause --wait")
			_, err = locker.ExecContext(t.Context(), "UNLOCK TABLES")
			must(t, err)
			fx.causeEvents("f_")
			fx.causeEvents("r_")
			fx.runOn(fx.sources, "item", "ALTER TABLE @ ADD w INT", "DELETE FROM @ WHERE id < 100")
			fx.addTable("late", plainColumns, 100)
			fx.do("resume")
			fx.waitShowContains(fx.id, "replicating")
			fx.do("verify --wait", "no_difference")
			must(t, errors.Join(fx.compareTables("f_", sourceEvents()), fx.compareTables("r_", sourceEvents()),
				fx.compareTables("", []sourceEvent{{name: "item"}, {name: "late"}})))
			fx.do("switch-traffic --wait")
		})
	}
}

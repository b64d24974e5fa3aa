package binlog

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// largeRows gives each of two shards more rows than a statement may block.
const largeRows = 42_000

// TestDeploying changes large and busy tables while a replica follows, and then during a reshard.
func TestDeploying(t *testing.T) {
	eachFlavorWithLog(t, func(*testing.T) options { return options{} }, func(l ddlLog) {
		l.exec("CREATE TABLE item (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0, title VARCHAR(100), " +
			"price DECIMAL(9, 2)) CHARSET utf8mb4 SHARD BY (id)")
		l.fill("item", largeRows, "#, 0, 't', #.25")
		step := func(name string, test func(ddlLog)) {
			l.run(name, func(fx fixture) {
				test(ddlLog{fixture: fx})
				fx.awaitReplica()
			})
		}
		step("in place", ddlLog.altersInPlace)
		step("one time and rounding", ddlLog.fillsAndRounds)
		step("blocking", ddlLog.blocksOnRequest)
		// In a database with remote foreign keys, more statements need a migration.
		step("unsharded", ddlLog.altersUnsharded)
		step("foreign keys", ddlLog.convertsKeysQuietly)
		step("reshard", ddlLog.altersDuringReshard)
	})
}

// alter runs a statement with a strategy.
func (l ddlLog) alter(strategy, statement string) error {
	conn, err := l.db.Conn(l.t.Context())
	l.must(err)
	defer conn.Close()
	var errs []error
	for _, sql := range []string{"SET ddl_strategy = '" + strategy + "'", statement, "SET ddl_strategy = ''"} {
		_, err := conn.ExecContext(l.t.Context(), sql)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// migrates requires that a statement runs as a migration with a method.
func (l ddlLog) migrates(method, strategy, statement string) {
	l.t.Helper()
	if err := l.alter(strategy, statement); err != nil {
		l.t.Errorf("%s: %v", statement, err)
		return
	}
	_, state, got, sql := l.lastMigration()
	if sql != statement || got != method || state == "failed" {
		l.t.Errorf("%s: want the method %s, but the last migration is %q, %s, %s", statement, method, sql, got, state)
	}
}

func (l ddlLog) lastMigration() (id, state, method, sql string) {
	var other string
	err := l.db.QueryRow("SHOW PELORUS MIGRATIONS").Scan(&id, &other, &state, &method, &other, &other, &sql, &other)
	l.must(err)
	return id, state, method, sql
}

func (l ddlLog) refuses(strategy, statement string, texts ...string) {
	l.t.Helper()
	err := l.alter(strategy, statement)
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			l.t.Errorf("%s: got %v, want an error with %q", statement, err, text)
		}
	}
	l.t.Log(err)
}

func (l ddlLog) wantValue(query, want string) {
	l.t.Helper()
	var got string
	if err := l.db.QueryRow(query).Scan(&got); err != nil || got != want {
		l.t.Errorf("%s: got %s, %v; want %s", query, got, err, want)
	}
}

func (l ddlLog) altersInPlace() {
	l.migrates("instant", "", "ALTER TABLE item MODIFY title VARCHAR(200)")
	l.migrates("instant", "", "ALTER TABLE item ADD born DATETIME(6) DEFAULT CURRENT_TIMESTAMP(6)")
	l.wantValue("SELECT COUNT(DISTINCT born) FROM item", "1")
}

func (l ddlLog) fillsAndRounds() {
	defer l.startWrites("item").stop()
	l.migrates("copy", "", "ALTER TABLE item MODIFY price DECIMAL(9, 1), "+
		"ADD seen TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)")
	l.wantValue("SELECT COUNT(DISTINCT seen) FROM item WHERE price IS NOT NULL", "1")
	l.wantValue("SELECT COUNT(*) FROM item WHERE price = id + 0.3", fmt.Sprint(largeRows))
}

func (l ddlLog) blocksOnRequest() {
	l.exec("CREATE TABLE keyless (k INT, n INT) SHARD BY (k)")
	defer l.exec("DROP TABLE keyless")
	l.fill("keyless", largeRows, "#, 1")
	const widen = "ALTER TABLE keyless MODIFY n BIGINT"
	l.refuses("", widen, "PLR2023", "--allow-blocking", "primary key")
	l.migrates("blocking copy", "", widen+", LOCK = SHARED")

	// No copy converts a number to an ENUM, so the servers must. The CHECK only takes time.
	const convert = "ALTER TABLE keyless MODIFY n ENUM('1'), ADD CHECK (SHA2(REPEAT(k, 2000), 512) <> '')"
	l.refuses("", convert, "PLR2023", "does not convert")
	// A read that passed could get an INT from one shard and an ENUM from the other.
	reads := 0
	l.whileTried(convert, func() bool {
		reads++
		l.wantValue("SELECT COUNT(*) FROM keyless WHERE CHARSET(n) = 'binary'", "0")
		return true
	})
	if reads == 0 {
		l.t.Error("no read has begun while the statement was tried")
	}

	// No migration runs a statement that also switches the keys.
	hasPassed := false
	l.whileTried("ALTER TABLE keyless ADD CHECK (LENGTH(SHA2(REPEAT(k, 2000), 512)) > 0), ENABLE KEYS", func() bool {
		l.wantValue("SELECT k FROM keyless WHERE k = 1", "1")
		hasPassed = l.isTrying()
		return hasPassed
	})
	if !hasPassed {
		l.t.Error("no read has ended during the trial of a statement that changes no column")
	}
}

// isTrying reports whether the journal is trying a statement with a slow CHECK.
func (l ddlLog) isTrying() bool {
	for _, primary := range l.PrimaryServers() {
		out, _ := l.QueryServer(primary, "SELECT info FROM information_schema.processlist "+
			"WHERE info LIKE 'ALTER TABLE _pelorus_trial%'")
		if strings.Contains(out, "SHA2") {
			return true
		}
	}
	return false
}

// whileTried runs a blocking statement, and calls read during its trial until that returns true.
func (l ddlLog) whileTried(statement string, read func() bool) {
	done := make(chan error, 1)
	go func() {
		_, err := l.Try("schema", "apply", keyspace, "--allow-blocking", "--sql", statement)
		done <- err
	}()
	for len(done) == 0 {
		if l.isTrying() && read() {
			break
		}
	}
	l.must(<-done)
}

func (l ddlLog) convertsKeysQuietly() {
	var keys string
	for i := range 8 {
		keys += fmt.Sprintf(", d%d INT, FOREIGN KEY (d%[1]d) REFERENCES doc (id)", i)
	}
	l.exec("CREATE TABLE doc (id INT PRIMARY KEY)", "INSERT INTO doc VALUES (0)",
		"CREATE TABLE mark (id INT PRIMARY KEY, doc INT NOT NULL, "+
			"FOREIGN KEY (doc) REFERENCES doc (id) ON DELETE CASCADE)",
		"CREATE TABLE link (id INT PRIMARY KEY"+keys+")")
	ctx, cancel := context.WithCancel(l.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	var rounds [2]atomic.Int64
	for i, script := range [][]string{
		{"BEGIN", "INSERT INTO doc VALUES (#)", "INSERT INTO mark VALUES (#, #)", "COMMIT"},
		{"INSERT INTO link (id, d0) VALUES (#, 0)", "UPDATE link SET d1 = 0 WHERE id = #"},
	} {
		conn, err := l.db.Conn(ctx)
		l.must(err)
		clients.Go(func() {
			defer conn.Close()
			for ctx.Err() == nil {
				id := fmt.Sprint(rounds[i].Add(1))
				for _, statement := range script {
					_ = retry.Sleep(ctx, 10*time.Millisecond) // the round is completed in any case
					if _, err := conn.ExecContext(l.t.Context(), strings.ReplaceAll(statement, "#", id)); err != nil {
						l.t.Errorf("%s at %s: %v", statement, time.Now().Format(time.StampMilli), err)
						return
					}
				}
			}
		})
	}
	// The first makes all keys remote, and the second makes that of mark local again.
	l.exec("ALTER TABLE doc SHARD BY (id)", "ALTER TABLE mark SHARD BY (doc)")
	cancel()
	clients.Wait()
	l.wantValue("SELECT COUNT(*) FROM mark", fmt.Sprint(rounds[0].Load()))
	l.wantValue("SELECT COUNT(d1) FROM link", fmt.Sprint(rounds[1].Load()))
	for _, p := range l.PrimaryServers() {
		out, err := l.QueryServer(p, "SELECT table_name FROM information_schema.referential_constraints "+
			"WHERE constraint_schema = 'shop'")
		if strings.TrimSpace(out) != "mark" {
			l.t.Errorf("a server has the keys of %q, %v", out, err)
		}
	}
}

// altersUnsharded changes a table of a spread database, and one of a compact database.
func (l ddlLog) altersUnsharded() {
	l.exec("CREATE DATABASE solo")
	for _, table := range []string{"shop.whole", "solo.whole"} {
		alter := "ALTER TABLE " + table + " "
		l.exec("CREATE TABLE " + table + " (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0, v INT)")
		l.fill(table, largeRows/2, "#, 0, 1")
		writes := l.startWrites(table)
		l.migrates("copy", "", alter+"MODIFY v BIGINT")
		l.refuses("", alter+"ADD n INT", "1060")
		l.refuses("", alter+"MODIFY v INT, ALGORITHM = INPLACE", "1846")
		l.refuses("", alter+"MODIFY v ENUM('1')", "PLR2023", "--allow-blocking")

		// A second statement waits for the migration, as it would for the first on a server.
		first := make(chan error, 1)
		go func() { first <- l.alter("", alter+"MODIFY v INT") }()
		for isCopying := false; !isCopying && len(first) == 0; {
			_, _, method, sql := l.lastMigration()
			isCopying = method == "copy" && sql == alter+"MODIFY v INT"
		}
		l.exec("CREATE INDEX n ON " + table + " (n)")
		l.must(<-first)
		writes.stop()

		// The server runs these: beside the writes, on request, or because the table is small.
		before, _, _, _ := l.lastMigration()
		l.exec(alter+"ADD w INT", "CREATE UNIQUE INDEX w ON "+table+" (w)", "DROP INDEX w ON "+table,
			alter+"MODIFY n INT NULL", alter+"MODIFY v ENUM('1'), LOCK = SHARED")
		l.awaitReplica("solo")
		l.exec("DELETE FROM "+table+" WHERE id > 20000", alter+"MODIFY n BIGINT", "DROP TABLE "+table)
		if after, _, _, sql := l.lastMigration(); after != before {
			l.t.Errorf("%s was a migration", sql)
		}
	}
	l.wantNoHelpers()
}

// wantNoHelpers requires that no server has a helper table, a write block or a key to either.
func (l ddlLog) wantNoHelpers() {
	l.t.Helper()
	for _, p := range l.PrimaryServers() {
		out, err := l.QueryServer(p, "SELECT table_name FROM information_schema.tables "+
			"WHERE table_name REGEXP '^_plr_.*_(old|new)$' UNION ALL "+
			"SELECT table_name FROM information_schema.referential_constraints "+
			"WHERE constraint_name REGEXP '^_plr_' OR referenced_table_name REGEXP '^_plr_' UNION ALL "+
			"SELECT event_object_table FROM information_schema.triggers WHERE trigger_name REGEXP '^pelorus_block_plr'")
		if strings.TrimSpace(out) != "" || err != nil {
			l.t.Errorf("%s has %q, %v", p.Name, out, err)
		}
	}
}

// startCascades keeps inserting parents with a child each, and deleting earlier parents. It does
// not name the column that the key refers to.
func (l ddlLog) startCascades() (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for n := 100; retry.Sleep(ctx, 30*time.Millisecond) == nil; n++ {
			for _, statement := range []string{
				"INSERT INTO box VALUES (#, #)", "INSERT INTO part VALUES (#, #)", "DELETE FROM box WHERE n < # - 20",
			} {
				// A statement can meet a cutover. The replica has those that have succeeded.
				_, _ = l.db.ExecContext(l.t.Context(), strings.ReplaceAll(statement, "#", fmt.Sprint(n)))
			}
		}
	})
	return sync.OnceFunc(func() {
		cancel()
		running.Wait()
	})
}

// altersDuringReshard relies on two comparisons. Each switch compares the two sides of the reshard,
// and the replica gets the clients' writes and statements, but none of the copied rows.
func (l ddlLog) altersDuringReshard() {
	l.exec("CREATE TABLE box (id INT PRIMARY KEY, n INT) SHARD BY (id)",
		"CREATE TABLE part (id INT, box INT PRIMARY KEY, FOREIGN KEY (box) REFERENCES box (id) ON DELETE CASCADE) "+
			"SHARD BY (box)",
		"CREATE DATABASE tenant", "CREATE TABLE tenant.note (id INT PRIMARY KEY, mail INT UNIQUE) SHARD BY (id)",
		"CREATE TABLE tenant.tag (note INT PRIMARY KEY, FOREIGN KEY (note) REFERENCES note (id)) SHARD BY (note)")
	l.fill("tenant.note", 20, "#, #")
	l.fill("tenant.tag", 20, "#")
	l.Pelorus("local", "add-shards", "--dir", l.Dir, "--replicas", "0", keyspace, "80-c0,c0-")
	writes, stopCascades := l.startWrites("item"), l.startCascades()
	defer stopCascades()
	const split = "shop.split"
	create := func(id string) {
		l.Pelorus("reshard", "create", "--wait", "--source-shards=80-", "--target-shards=80-c0,c0-", id)
	}
	operate := func(verb, id string) {
		if out, err := l.Try("workflow", verb, "--wait", id); err != nil {
			l.t.Errorf("%s of %s: %v\n%s", verb, id, err, out)
		}
	}
	migrate := func(strategy, statement string) string {
		l.migrates("copy", strategy, statement)
		id, _, _, _ := l.lastMigration()
		return id
	}

	// A reshard starts beside open migrations, and is canceled while it has a table to copy again.
	migrate("online --wait", "ALTER TABLE part MODIFY id BIGINT")
	postponed := migrate("online --wait --postpone", "ALTER TABLE box MODIFY n BIGINT")
	create("shop.canceled")
	operate("switch-traffic", postponed)
	operate("cancel", "shop.canceled")
	for _, p := range l.PrimaryServers() {
		out, err := l.QueryServer(p, "SHOW TABLES FROM shop")
		if isTarget := strings.Contains(p.Shard, "c0"); isTarget != (strings.TrimSpace(out) == "") || err != nil {
			l.t.Errorf("after the cancel, %s has the tables %q, %v", p.Name, out, err)
		}
	}
	create(split)
	operate("reverse-traffic", postponed)

	postponed = migrate("online --wait --postpone", "ALTER TABLE tenant.tag ADD never INT")
	out, err := l.Try("workflow", "switch-traffic", "--wait", split)
	if !strings.Contains(fmt.Sprint(out, err), "pelorus workflow cancel "+postponed) || err == nil {
		l.t.Errorf("a switch beside a postponed migration: %s, %v", out, err)
	}
	operate("cancel", postponed)

	// The reverse streams of the second round merge two shards.
	for i, verb := range []string{"switch-traffic", "reverse-traffic"} {
		l.migrates("instant", "", fmt.Sprintf("ALTER TABLE item ADD a%d INT DEFAULT 1", i))
		l.migrates("copy", "", fmt.Sprintf("ALTER TABLE item MODIFY price DECIMAL(%d, %d)", 12+i, 3+i))
		// The first changes the vschema and the key of a child, and the second a global index.
		clause := []string{"RENAME COLUMN id TO code", "MODIFY mail CHAR(9)"}[i]
		migrate("online --wait", "ALTER TABLE tenant.note "+clause)
		window := migrate("online --wait", fmt.Sprintf("ALTER TABLE box MODIFY n DECIMAL(%d)", 20+i))
		l.wantOutput("workflow "+verb+" --dry-run "+split, regexp.QuoteMeta(window)+".*ends its revert window")

		// The switch finds one migration running, and a plain statement finds the switch running.
		migrate("online", fmt.Sprintf("ALTER TABLE item MODIFY title VARCHAR(%d)", 50-i))
		l.Pelorus("workflow", verb, split)
		l.WaitFor("the end of the migration", func() error {
			_, err := l.db.Exec(fmt.Sprintf("ALTER TABLE item ADD b%d INT DEFAULT 2", i))
			return err
		})
		l.migrates("copy", "", fmt.Sprintf("ALTER TABLE item MODIFY b%d BIGINT", i))
		l.wantOutput("workflow show "+split, []string{"(?i)stage.*switched", "(?i)stage.*running"}[i])
		l.wantNoHelpers()
		writes.await(l)
	}
	operate("switch-traffic", split)
	window := migrate("online --wait", "ALTER TABLE box MODIFY n BIGINT")
	operate("complete", split)
	operate("reverse-traffic", window)
	operate("complete", window)

	writes.stop()
	stopCascades()
	l.wantNoHelpers()
	l.wantValue("SELECT COUNT(*) > 0 FROM part", "1")
	l.wantValue("SELECT code FROM tenant.note WHERE mail = '4'", "4")
	l.awaitReplica("tenant")
	l.wantOutput("workflow doctor", "(?i)no orphan")
}

package binlog

import (
	"context"
	"errors"
	"fmt"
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
	var id, table, state, got, rows, total, sql, detail string
	l.must(l.db.QueryRow("SHOW PELORUS MIGRATIONS").Scan(&id, &table, &state, &got, &rows, &total, &sql, &detail))
	if sql != statement || got != method || state == "failed" {
		l.t.Errorf("%s: want the method %s, but the last migration is %q, %s, %s", statement, method, sql, got, state)
	}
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

func (l ddlLog) altersDuringReshard() {
	l.exec("CREATE DATABASE tenant", "CREATE TABLE tenant.note (id INT PRIMARY KEY)",
		"INSERT INTO tenant.note VALUES (1)")
	l.Pelorus("local", "add-shards", "--dir", l.Dir, "--replicas", "0", keyspace, "80-c0,c0-")
	l.Pelorus("reshard", "create", "--wait", "--source-shards=80-", "--target-shards=80-c0,c0-", "shop.split")
	defer l.startWrites("item").stop()
	l.migrates("instant", "auto", "ALTER TABLE tenant.note ADD n INT DEFAULT 3")
	l.refuses("", "ALTER TABLE item ADD n INT", "1060")
	l.refuses("auto", "ALTER TABLE item ADD n INT", "1060")
	l.refuses("auto", "ALTER TABLE item DROP title", "PLR2020", "a revert needs")
	l.refuses("auto --postpone", "ALTER TABLE item ADD late INT", "PLR2020", "postponed")
	hasPassed := false
	l.whileTried("ALTER TABLE item ADD CONSTRAINT slow CHECK (LENGTH(SHA2(REPEAT(id, 2000), 512)) > 0)", func() bool {
		l.wantValue("SELECT id FROM item WHERE id = 1", "1")
		hasPassed = l.isTrying()
		return hasPassed
	})
	if !hasPassed {
		l.t.Error("no read has ended during the trial of a statement that changes no column")
	}
	l.must(l.alter("atomic --allow-blocking", "ALTER TABLE item DROP CONSTRAINT slow"))
	for i, command := range []string{"switch-traffic", "complete"} {
		l.exec(fmt.Sprintf("ALTER TABLE item MODIFY title VARCHAR(%d)", 300+i))
		l.migrates("instant", "auto --wait", fmt.Sprintf("ALTER TABLE item ADD a%d INT DEFAULT 1", i))
		l.migrates("instant", "online", fmt.Sprintf("ALTER TABLE item ADD b%d INT DEFAULT 2", i))
		widen := fmt.Sprintf("ALTER TABLE item MODIFY price DECIMAL(%d, 2)", 12+i)
		l.refuses("", widen, "PLR2023", "shop.split", "--allow-blocking")
		l.refuses("auto", widen, "PLR2020", "shop.split", "--allow-blocking")
		l.must(l.alter("atomic --allow-blocking", widen))
		l.Pelorus("reshard", command, "--wait", "shop.split")
	}
	l.wantValue("SELECT n FROM tenant.note", "3")
}

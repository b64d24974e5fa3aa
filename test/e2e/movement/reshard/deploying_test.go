package reshard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReshardWhileDeploying splits one of two shards beside schema changes and calls of a
// procedure.
func TestReshardWhileDeploying(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"},
			})
			fx := &fixture{t: t, Cluster: c, db: c.DB("shop")}
			for _, table := range []string{"indexed", "swapped", "tally"} {
				fx.exec("CREATE TABLE "+table+" (id int PRIMARY KEY, n int, KEY (n)) "+
					"STATS_AUTO_RECALC = 0 SHARD BY (id)",
					"INSERT INTO "+table+" VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0)")
			}
			fx.exec("CREATE TABLE parent (id int PRIMARY KEY) SHARD BY (id)",
				"CREATE TABLE child (id int, FOREIGN KEY (id) REFERENCES parent (id) ON UPDATE CASCADE) SHARD BY (id)",
				"CREATE PROCEDURE bump(k int) BEGIN UPDATE tally SET n = n + 2 WHERE id = k; DO SLEEP(0.05); "+
					"UPDATE tally SET n = n - 1 WHERE id = k; END")
			fx.Pelorus("local", "add-shards", "--replicas=0", "--dir", fx.Dir, "--", "shop", "-40,40-80")
			sub := func(name string, test func(*fixture)) {
				t.Run(name, func(t *testing.T) { test(&fixture{t: t, Cluster: c.For(t), db: fx.db}) })
			}
			sub("index build", (*fixture).keepsIndexBuild)
			sub("child without a key", (*fixture).followsKeylessChild)
			sub("recopy after the verification", (*fixture).verifiesRecopiedTable)
			sub("migration", (*fixture).reversesAfterMigration)
		})
	}
}

// awaitNumber waits until a query returns a row, and returns its value.
func (fx *fixture) awaitNumber(db *sql.DB, query string) (n int) {
	fx.t.Helper()
	fx.WaitFor(query, func() error { return db.QueryRow(query).Scan(&n) })
	return n
}

// keyOn returns a sharding key that belongs to a shard.
func (fx *fixture) keyOn(shard string) int {
	return fx.awaitNumber(fx.adminOf("shop/"+shard), "SELECT id FROM tally ORDER BY id LIMIT 1")
}

// hold runs a statement on a shard, and keeps its locks until release is called.
func (fx *fixture) hold(shard, statement string) (release func()) {
	tx, err := fx.adminOf("shop/"+shard).BeginTx(fx.t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	must(fx.t, err)
	_, err = tx.Exec(statement)
	must(fx.t, err)
	return func() { must(fx.t, tx.Rollback()) }
}

// migrateSwapped starts a migration of the table "swapped".
func (fx *fixture) migrateSwapped(columnType string, flags ...string) {
	fx.Pelorus(append([]string{
		"schema", "apply", "shop", "--strategy=online", "--sql", "ALTER TABLE swapped MODIFY n " + columnType,
	}, flags...)...)
}

// awaitSwapped waits until a shard has the rows of the migrated table.
func (fx *fixture) awaitSwapped(shard, columnType string) {
	db := fx.adminOf("shop/" + shard)
	fx.awaitNumber(db, "SELECT 1 FROM information_schema.columns WHERE table_name = 'swapped' AND "+
		"column_name = 'n' AND data_type = '"+columnType+"'")
	fx.awaitNumber(db, "SELECT 1 FROM swapped")
}

func (fx *fixture) keepsIndexBuild() {
	execOn(fx.t, fx.adminOf("shop/-80"), fakeLargeSQL("indexed")...)
	// The streams cannot be created until a transaction on the target is in the way of the build.
	startStreams := fx.hold("-40", "SELECT 1 FROM _pelorus.stream FOR UPDATE")
	created := make(chan error, 1)
	go func() {
		_, err := fx.Try("reshard", "create", "shop.split", "--source-shards=-80", "--target-shards=-40,40-80")
		created <- err
	}()
	target := fx.adminOf("shop/-40")
	fx.awaitNumber(target, "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO _pelorus.str%'")
	finishBuild := fx.hold("-40", "SELECT 1 FROM indexed")
	startStreams()
	must(fx.t, <-created)
	const builder = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for table%' AND " +
		"info LIKE '%ALTER TABLE%indexed%'"
	before := fx.awaitNumber(target, builder)
	fx.migrateSwapped("bigint", "--wait")
	fx.awaitSwapped("-40", "bigint")
	if after := fx.awaitNumber(target, builder); after != before {
		fx.t.Errorf("the build has moved from session %d to %d", before, after)
	}
	finishBuild()
	fx.awaitNumber(target, "SELECT 1 FROM information_schema.statistics WHERE table_schema = 'shop' AND "+
		"index_name = 'n' AND index_comment = '' HAVING COUNT(*) = 3")
}

func (fx *fixture) followsKeylessChild() {
	from, to, target := fx.keyOn("-40"), fx.keyOn("80-"), fx.adminOf("shop/-40")
	fx.exec(fmt.Sprintf("INSERT INTO parent VALUES (%d)", from), fmt.Sprintf("INSERT INTO child VALUES (%d)", from))
	fx.awaitNumber(target, "SELECT 1 FROM child")
	fx.exec(fmt.Sprintf("UPDATE parent SET id = %d WHERE id = %d", to, from))
	fx.awaitNumber(target, "SELECT 1 FROM child HAVING COUNT(*) = 0")
	fx.Pelorus("workflow", "verify", "shop.split", "--wait")
}

func (fx *fixture) verifiesRecopiedTable() {
	fx.Pelorus("workflow", "verify", "shop.split", "--wait")
	fx.migrateSwapped("smallint", "--wait")
	fx.awaitSwapped("-40", "smallint")
	_, err := fx.adminOf("shop/-40").Exec("UPDATE swapped SET n = 1")
	must(fx.t, err)
	locker, err := fx.adminOf("shop/-40").Conn(fx.t.Context())
	must(fx.t, err)
	defer locker.Close()
	_, err = locker.ExecContext(fx.t.Context(), "LOCK TABLES swapped WRITE")
	must(fx.t, err)
	fx.whileCalling(func() {
		switched := make(chan error, 1)
		go func() {
			_, err := fx.Try("workflow", "switch-traffic", "shop.split", "--no-verify", "--wait")
			switched <- err
		}()
		// Another table is replaced while the switch compares this one, which follows its precheck.
		fx.awaitNumber(fx.adminOf("shop/-40"), "SELECT 1 FROM information_schema.processlist WHERE "+
			"state LIKE 'Waiting for table%' AND info LIKE '%SELECT%swapped%'")
		_, renameErr := fx.adminOf("shop/-80").Exec("RENAME TABLE indexed TO aside, aside TO indexed")
		_, unlockErr := locker.ExecContext(fx.t.Context(), "UNLOCK TABLES")
		must(fx.t, errors.Join(renameErr, unlockErr, <-switched))
	})
	if n := fx.count("SELECT SUM(n) FROM swapped"); n != 0 {
		fx.t.Errorf("%d wrong rows are served", n)
	}
}

func (fx *fixture) reversesAfterMigration() {
	const reverse = "workflow reverse-traffic shop.split"
	fx.migrateSwapped("bigint", "--wait", "--postpone")
	out, err := fx.Try(strings.Fields(reverse)...)
	remedy := regexp.MustCompile("finish it with `pelorus (.*?)`").FindStringSubmatch(fmt.Sprint(out, err))
	if remedy == nil {
		fx.t.Fatalf("a reversal beside a postponed migration: %s, %v", out, err)
	}
	release := fx.hold("80-", "SELECT 1 FROM swapped")
	fx.expect(0, remedy[1])
	fx.expect(3, reverse+" --migration-wait=1s --wait", "let it finish")
	fx.expect(0, reverse)
	release()
	fx.whileCalling(func() { fx.Pelorus("workflow", "show", "shop.split", "--wait") })
	fx.checkServing("-80", "80-")
	fx.awaitSwapped("-80", "bigint")
}

// whileCalling runs an operation while a client calls a procedure that commits twice.
func (fx *fixture) whileCalling(operation func()) {
	fx.exec("UPDATE tally SET n = 0")
	call := fmt.Sprintf("CALL bump(%d)", fx.keyOn("-40"))
	ctx, stop := context.WithCancel(fx.t.Context())
	var client sync.WaitGroup
	defer client.Wait()
	defer stop()
	calls := 0
	client.Go(func() {
		for ; ctx.Err() == nil; calls++ {
			if _, err := fx.db.Exec(call); err != nil {
				fx.t.Errorf("%s: %v", call, err)
				return
			}
		}
	})
	operation()
	stop()
	client.Wait()
	if n := fx.count("SELECT SUM(n) FROM tally"); n != calls {
		fx.t.Errorf("%d calls have counted to %d", calls, n)
	}
}

package imports

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fillerTables is more than a cutover blocks during one pause.
const fillerTables = 20

// TestQuietCutovers covers the cutovers that use write blocks: they lose no DDL, fail no short
// transaction, and run no statement for each table while writes are stopped.
func TestQuietCutovers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			binary := servers.Binary(t, flavor)
			fx := startCluster(t, binary, withoutReplicas)
			t.Run("move-tables", func(t *testing.T) { fx.sub(t).moveTablesWithLateDDL() })
			t.Run("import", func(t *testing.T) { fx.sub(t).importQuietly(binary) })
			t.Run("placement", func(t *testing.T) { fx.sub(t).moveAndShard() })

			store, err := etcd.Open(fx.EtcdConfig())
			must(t, err)
			defer store.Close()
			inputs, err := topo.New(store).VSchemaInputs(t.Context())
			must(t, err)
			for database, in := range inputs {
				if len(in.Barriers) > 0 {
					t.Errorf("%s still has the barriers %v", database, in.Barriers)
				}
			}
		})
	}
}

func cutoverSchema() []string {
	return []string{
		"CREATE TABLE counted (id int AUTO_INCREMENT PRIMARY KEY)", "CREATE TABLE altered (id int PRIMARY KEY)",
		"CREATE TABLE wiped (id int PRIMARY KEY)", "INSERT INTO wiped VALUES (1)",
		"CREATE TABLE called (id int PRIMARY KEY)", "INSERT INTO called VALUES (1)",
		"CREATE PROCEDURE wipe() TRUNCATE called",
		"CREATE TABLE tally (id int PRIMARY KEY, n int NOT NULL)",
		"INSERT INTO tally VALUES (0, 0), (1, 0), (2, 0), (3, 0)",
		"CREATE PROCEDURE bump(k int) BEGIN UPDATE tally SET n = n + 2 WHERE id = k; DO SLEEP(0.05); " +
			"UPDATE tally SET n = n - 1 WHERE id = k; END",
	}
}

func (fx *fixture) moveTablesWithLateDDL() {
	exec(fx.t, fx.DB(keyspace), "CREATE DATABASE east", "CREATE DATABASE west")
	db := fx.DB("east")
	exec(fx.t, db, cutoverSchema()...)
	fx.Pelorus("database", "move-tables", "main.late", "--source=east", "--target=west", "--all-tables", "--wait")
	exec(fx.t, db, "CREATE EVENT wiper ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO CALL wipe()")
	fx.wantRefused([]string{"workflow", "switch-traffic", "late", "--dry-run"}, "event wiper", "DISABLE")
	exec(fx.t, db, "ALTER EVENT wiper DISABLE")

	source := fx.homeOf("east")
	exec(fx.t, source, "CREATE EVENT "+keyspace+".outsider ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' "+
		"DO TRUNCATE east.wiped")
	fx.wantRefused([]string{"workflow", "switch-traffic", "late", "--dry-run"}, "event outsider", "DISABLE")
	exec(fx.t, source, "DROP EVENT "+keyspace+".outsider")

	// TRUNCATE keeps the triggers.
	finish := fx.stallSwitch("east", "west", "late")
	exec(fx.t, source, "TRUNCATE east.wiped")
	if err := finish(); !strings.Contains(fmt.Sprint(err), "DDL has changed table east.wiped") {
		fx.t.Fatalf("a switch after a direct TRUNCATE: %v", err)
	}
	exec(fx.t, db, "INSERT INTO wiped VALUES (1)")

	// After the final position, a table loses its triggers, as it would if it were recreated.
	finish = fx.stallSwitch("east", "west", "late")
	exec(fx.t, source, move.UnblockWritesSQL("east", "tally")...)
	if err := finish(); !strings.Contains(fmt.Sprint(err), "lost its write block") {
		fx.t.Fatalf("a switch with a writable table: %v", err)
	}
	fx.sendLateDDL("east", "west", func() {}, "late")
	fx.underLoad(db, func() { fx.Pelorus("workflow", "reverse-traffic", "late", "--wait") })

	// Just after the routing has changed, the switch waits to unblock a table of the new side.
	target := fx.homeOf("west")
	obstacle := begin(fx.t, target, "SELECT * FROM west.altered")
	finish = fx.switchUntilLocked(target, obstacle, "%LOCK TABLES%west%altered%", "late")
	exec(fx.t, source, "TRUNCATE east.altered")
	must(fx.t, finish())
	fx.wantLateChange("late", "DDL on table east.altered")
	exec(fx.t, source, "DROP TABLE east.wiped", "CREATE TABLE east.wiped (id int PRIMARY KEY)")
	fx.wantRefused([]string{"workflow", "complete", "late", "--wait"}, "unblocked table east.wiped")
	fx.Pelorus("workflow", "complete", "late", "--wait", "--discard-late-changes")
}

// wantLateChange checks that a change to the old side is reported, and that no command discards it.
func (fx *fixture) wantLateChange(id, change string) {
	for _, verb := range []string{"complete", "reverse-traffic"} {
		fx.wantRefused([]string{"workflow", verb, id, "--wait"}, change, "--discard-late-changes")
	}
	fx.wantRefused([]string{"workflow", "reverse-traffic", id, "--discard-late-changes", "--no-verify"}, "combined")
	if out, err := fx.Try("status"); !strings.Contains(out, change) {
		fx.t.Errorf("the status does not report %q: %s, %v", change, out, err)
	}
}

func (fx *fixture) importQuietly(binary string) {
	t := fx.t
	s := startEmptySource(t, binary)
	exec(t, s.root, "CREATE DATABASE shop", "USE shop")
	exec(t, s.root, cutoverSchema()...)
	for i := range fillerTables {
		exec(t, s.root, fmt.Sprintf("CREATE TABLE filler%d (id int AUTO_INCREMENT PRIMARY KEY)", i))
	}
	hosted.CreateAccount(t, s.root, hosted.RDS, adminUser, adminPassword)
	create := []string{"import", "create", "legacy", "--keyspace", keyspace, "--replace-definers", "--wait"}
	fx.Pelorus(append(create, s.loginFlags("shop")...)...)
	db, all := fx.DB("shop"), append(fx.primaries(), s.root)
	const directWrite = "UPDATE shop.tally SET n = n + 1 WHERE id = 3"

	out := fx.do("switch-traffic", "--dry-run", "--allow-direct-writes")
	if !strings.Contains(out, "estimated pause") || !strings.Contains(out, "2 further pauses") {
		t.Errorf("the dry run has no estimate:\n%s", out)
	}

	// A direct client writes until it is stopped. Each of its transactions stays open for a while,
	// so that the switch must wait for one.
	direct := open(t, s.Addr, "root", "", "shop")
	accepted := make(chan int, 1)
	go func() {
		n := 0
		for {
			err := transact(direct, directWrite, "DO SLEEP(0.2)")
			if err == nil {
				n++
			} else if t.Context().Err() != nil || strings.Contains(err.Error(), "read-only") {
				accepted <- n
				return
			}
		}
	}()
	admin := open(t, s.Addr, adminUser, adminPassword, "shop")
	for _, args := range [][]string{{"switch-traffic", "--allow-direct-writes"}, {"reverse-traffic"}} {
		if args[0] == "reverse-traffic" {
			// This transaction stays open, and locks the gap where the pass belongs.
			_, err := begin(t, admin).Exec("INSERT INTO filler0 VALUES (1)")
			if err == nil || !strings.Contains(err.Error(), "read-only") {
				t.Errorf("a direct write after the switch: %v", err)
			}
		}
		if s.isMariaDB() { // no account on the shards may turn the general log on
			fx.underLoad(db, func() { fx.do(args[0], args[1:]...) })
			continue
		}
		for _, server := range all {
			exec(t, server, "SET GLOBAL log_output = 'TABLE', general_log = ON")
		}
		since := rows(t, s.root, "SELECT UNIX_TIMESTAMP(NOW(6))")[0]
		fx.underLoad(db, func() { fx.do(args[0], args[1:]...) })
		paused := statementsInPause(t, all, since)
		t.Logf("%s: %d statements name a filler table while writes are stopped", args[0], len(paused))
		if len(paused) >= fillerTables {
			t.Errorf("%s has run statements for each table: %.80q", args[0], paused)
		}
	}
	select {
	case n := <-accepted:
		// The reversal has compared both sides, so the shards had this value too.
		wantSame(t, "direct writes", rows(t, db, "SELECT n FROM tally WHERE id = 3"), []string{fmt.Sprint(n)})
	default:
		t.Error("the direct client was never stopped")
	}
	wantSame(t, "write blocks on the serving source", rows(t, s.root, move.ListWriteBlocksSQL()), nil)
	wantSame(t, "passes on the source", rows(t, s.root, move.ListWritePassesSQL), nil)

	// This pass and its reader stand in for another import from the same server.
	exec(t, s.root, move.GrantWritePassSQL("other"))
	bystander := begin(t, open(t, s.Addr, adminUser, adminPassword, ""),
		move.ListWritePassesSQL+" WHERE id = 'other' LOCK IN SHARE MODE")
	const countMarkers = "SELECT COUNT(*) FROM information_schema.tables " +
		"WHERE table_schema = '_pelorus' AND table_name LIKE 'import%'"
	killed := make(chan error, 1)
	fx.sendLateDDL("shop", "shop", func() {
		// The write blocks are still inactive, so the journal runs DDL in other databases.
		exec(t, fx.DB(keyspace), "CREATE TABLE meanwhile (id int PRIMARY KEY) SHARD BY (id)")
		wantSame(t, "markers during the switch", rows(t, s.root, countMarkers), []string{"1"})
		// The table loses its triggers, as it would if it were recreated.
		exec(t, s.root, move.UnblockWritesSQL("shop", "filler1")...)
		holder := begin(t, admin, "INSERT INTO filler2 VALUES (1)")
		go func() {
			_, err := holder.Exec("SELECT SLEEP(60) FROM filler2")
			killed <- errors.Join(err, holder.Commit())
		}()
	}, "legacy", "--allow-direct-writes")
	if <-killed == nil {
		t.Error("a transaction that held the pass has committed after the switch")
	}
	if err := bystander.Commit(); err != nil {
		t.Errorf("the transaction of another import: %v", err)
	}
	_, err := direct.Exec("INSERT INTO filler1 VALUES (1)")
	if err == nil || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("a direct write to the table that had lost its triggers: %v", err)
	}
	exec(t, s.root, "TRUNCATE shop.tally")
	fx.wantLateChange("legacy", "shop.tally")
	fx.do("reverse-traffic", "--discard-late-changes")
	wantSame(t, "the truncated table", rows(t, s.root, "SELECT COUNT(*) FROM shop.tally"), []string{"4"})
	fx.do("switch-traffic", "--allow-direct-writes")
	fx.do("complete", "--keep-write-block")
	wantSame(t, "passes after the import", rows(t, s.root, move.ListWritePassesSQL), []string{"other"})
	wantSame(t, "markers after the import", rows(t, s.root, countMarkers), []string{"0"})
	exec(t, s.root, "DROP DATABASE _pelorus") // as the last import does
	refusal := "read-only"
	if s.isMariaDB() {
		refusal = "definer" // that account has been dropped
	}
	if _, err := s.root.Exec(directWrite); err == nil || !strings.Contains(err.Error(), refusal) {
		t.Errorf("a direct write behind the kept block: %v", err)
	}
}

// moveAndShard moves a database, and then raises each class of barrier in it.
func (fx *fixture) moveAndShard() {
	t := fx.t
	exec(t, fx.DB(keyspace), "CREATE DATABASE tenant")
	db := fx.DB("tenant")
	exec(t, db, cutoverSchema()...)
	for _, server := range fx.PrimaryServers() {
		if _, err := fx.QueryServer(server, "SELECT 1 FROM tenant.tally"); err != nil {
			fx.underLoad(db, func() { fx.Pelorus("database", "move", "tenant", "--to-shard="+server.Shard, "--wait") })
			break
		}
	}
	fx.underLoad(db, func() {
		exec(t, db, "ALTER TABLE tally SHARD BY (id)", "CREATE TABLE fresh (id int PRIMARY KEY) SHARD BY (id)",
			"RENAME TABLE fresh TO renamed", "INSERT INTO renamed VALUES (1), (4)")
	})
}

// primaries connects to the servers of the shards.
func (fx *fixture) primaries() (all []*sql.DB) {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	must(fx.t, err)
	for _, p := range fx.PrimaryServers() {
		all = append(all, open(fx.t, fmt.Sprint("127.0.0.1:", p.Port), creds.DBA.User, creds.DBA.On(p).Secret(), ""))
	}
	return all
}

// homeOf connects to the server that has a compact database.
func (fx *fixture) homeOf(database string) (home *sql.DB) {
	for _, server := range fx.primaries() {
		if len(rows(fx.t, server, "SHOW DATABASES LIKE '"+database+"'")) > 0 {
			home = server
		}
	}
	return home
}

// stallSwitch switches traffic with args, and returns while the cutover waits to raise a counter on
// the target. With few tables, that follows the final position. With many, it follows the creation
// of the triggers. finish lets the cutover go on, and returns its error with its output.
func (fx *fixture) stallSwitch(source, target string, args ...string) (finish func() error) {
	t := fx.t
	db := fx.DB(source)
	tx, err := db.Begin()
	must(t, err)
	_, err = tx.Exec("INSERT INTO counted VALUES (NULL), (NULL)")
	must(t, errors.Join(err, tx.Rollback()))

	home := fx.homeOf(target)
	obstacle := begin(t, home, "SELECT * FROM "+target+".counted")
	return fx.switchUntilLocked(home, obstacle, "%ALTER TABLE%counted%", args...)
}

// switchUntilLocked is stallSwitch for a statement, given as a LIKE pattern, that waits for a
// transaction on the server home.
func (fx *fixture) switchUntilLocked(home *sql.DB, obstacle *sql.Tx, statement string, args ...string) func() error {
	t := fx.t
	switched := make(chan error, 1)
	go func() {
		out, err := fx.Try(append([]string{"workflow", "switch-traffic", "--wait"}, args...)...)
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		switched <- err
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
		return len(rows(t, home, "SELECT 1 FROM information_schema.processlist WHERE "+
			"state LIKE 'Waiting for table metadata%' AND info LIKE '"+statement+"'")) > 0, nil
	}))

	return func() error {
		_ = obstacle.Rollback() // the cutover may have killed it
		return <-switched
	}
}

// sendLateDDL sends DDL that bypasses the journal during stallSwitch.
func (fx *fixture) sendLateDDL(source, target string, whileStalled func(), args ...string) {
	t := fx.t
	db := fx.DB(source)
	finish := fx.stallSwitch(source, target, args...)
	whileStalled()

	// Each query returns 0 if its statement has taken effect.
	effects := map[string]string{
		"TRUNCATE wiped":                   "SELECT COUNT(*) FROM wiped",
		"CALL wipe()":                      "SELECT COUNT(*) FROM called",
		"ALTER TABLE altered ADD late int": "SELECT COUNT(late) FROM altered",
	}
	var isStalled atomic.Bool
	isStalled.Store(true)
	var clients sync.WaitGroup
	var acknowledged sync.Map
	for statement := range effects {
		clients.Go(func() {
			err := transact(db, "SET ddl_strategy = 'direct'", "COMMIT", statement)
			// DDL on a moved table must name its new database.
			if err != nil && !strings.Contains(err.Error(), "routing rule") {
				t.Errorf("%s: %v", statement, err)
			}
			if isStalled.Load() {
				t.Errorf("%s has not waited for the cutover", statement)
			}
			acknowledged.Store(statement, err == nil)
		})
	}
	must(t, retry.Sleep(t.Context(), 500*time.Millisecond)) // a statement that is not held can run meanwhile
	isStalled.Store(false)
	err := finish()
	clients.Wait()
	must(t, err)
	for statement, query := range effects {
		var n int
		err := db.QueryRow(query).Scan(&n)
		if ran, _ := acknowledged.Load(statement); ran != (err == nil && n == 0) {
			t.Errorf("%s was acknowledged: %v, but %s returns %d, %v", statement, ran, query, n, err)
		}
	}
}

// begin runs statements in a transaction, and leaves it open until the test ends at the latest.
func begin(t *testing.T, db *sql.DB, statements ...string) *sql.Tx {
	t.Helper()
	tx, err := db.BeginTx(t.Context(), nil)
	must(t, err)
	for _, statement := range statements {
		_, err := tx.Exec(statement)
		must(t, err)
	}
	return tx
}

func transact(db *sql.DB, statements ...string) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	for _, statement := range statements {
		if _, err := tx.Exec(statement); err != nil {
			return errors.Join(err, tx.Rollback())
		}
	}
	return tx.Commit()
}

// underLoad runs an operation while one client calls a procedure, one sends short transactions and
// one single statements. None may see an error or lose a write.
func (fx *fixture) underLoad(db *sql.DB, operation func()) {
	t := fx.t
	exec(t, db, "UPDATE tally SET n = 0 WHERE id < 3")
	writes := []func() error{
		func() error {
			_, err := db.Exec("CALL bump(0)")
			return err
		},
		func() error {
			return transact(db, "SELECT n, SLEEP(0.03) FROM tally WHERE id = 1",
				"UPDATE tally SET n = n + 1 WHERE id = 1")
		},
		func() error {
			_, err := db.Exec("UPDATE tally SET n = n + 1 WHERE id = 2")
			return err
		},
	}
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	counts := make([]string, len(writes))
	for i, write := range writes {
		clients.Go(func() {
			for n := 1; retry.Sleep(ctx, 20*time.Millisecond) == nil; n++ {
				if err := write(); err != nil {
					t.Errorf("client %d: %v", i, err)
					return
				}
				counts[i] = fmt.Sprint(n)
			}
		})
	}
	operation()
	stop()
	clients.Wait()
	wantSame(t, "the clients' writes", rows(t, db, "SELECT n FROM tally WHERE id < 3 ORDER BY id"), counts)
}

// statementsInPause ends the servers' general logs. It returns the statements that name a filler
// table between the revocation of the old side's pass and the grant of the new side's.
func statementsInPause(t *testing.T, all []*sql.DB, since string) (statements []string) {
	var log []string
	for _, server := range all {
		exec(t, server, "SET GLOBAL general_log = OFF")
		log = append(log, rows(t, server, "SELECT UNIX_TIMESTAMP(event_time), argument FROM mysql.general_log "+
			"WHERE UNIX_TIMESTAMP(event_time) > "+since)...)
	}
	slices.Sort(log)
	isPaused := false
	for _, line := range log {
		switch {
		case strings.Contains(line, "DELETE FROM "+move.WritePassTable):
			isPaused = true
		case !isPaused:
		case strings.Contains(line, "INTO "+move.WritePassTable):
			return statements
		case strings.Contains(line, "filler"):
			statements = append(statements, line)
		}
	}
	t.Error("the general logs show no pause")
	return statements
}

package binlog

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const readLock = "FLUSH TABLES WITH READ LOCK"

// TestPositionOfDump takes dumps while clients of two gateways contend for a few rows.
func TestPositionOfDump(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}, gateways: 2})
			fx.replica = follower.Start(t, flavor, "")
			fx.createBank()
			fx.exec("CREATE TABLE tick (id BIGINT PRIMARY KEY) SHARD BY (id)", "CREATE DATABASE tenant",
				"CREATE TABLE tenant.item (id INT PRIMARY KEY)", "INSERT INTO tenant.item VALUES (1)")
			load := fx.startTicks()
			fx.run("sequences of statements", load.testSequences)
			fx.run("several connections", load.testSeveralConnections)
			fx.run("a lock that outlasts its pause", load.testLongLock)
			fx.run("privileges", fixture.testLockPrivileges)
			fx.run("mydumper", load.testMydumper)
			fx.run("dumps", load.testDumps)
			fx.run("dumps without a position", fixture.testPlainDump)
			if failure := load.failure.Load(); failure != nil {
				t.Errorf("a write has failed: %v", *failure)
			}
			fx.run("outages", load.testOutages)
		})
	}
}

// ticks is a load of which every transaction adds one row to the table tick. The number of those
// rows therefore says at which position of the log a snapshot is.
type ticks struct {
	transfers
	// before is the number of transactions in the log before the first tick.
	before  int
	lastID  atomic.Int64
	failure atomic.Pointer[error]
}

func (fx fixture) startTicks() *ticks {
	const clients, hotAccounts = 8, 6
	l := &ticks{}
	first := fx.session(fx.db)
	first.exec(readLock)
	l.before = first.position()
	first.close()

	ctx, cancel := context.WithCancel(fx.t.Context())
	var running sync.WaitGroup
	l.stop = func() {
		cancel()
		running.Wait()
	}
	fx.t.Cleanup(l.stop)
	for client := range clients {
		rng := testenv.Rand(fx.t, "ticks", client)
		db := fx.gateways[client%len(fx.gateways)]
		running.Go(func() {
			for retry.Sleep(ctx, 5*time.Millisecond) == nil {
				tick := fmt.Sprintf("INSERT INTO tick VALUES (%d)", l.lastID.Add(1))
				// The ascending order avoids deadlocks, so that no write has a reason to fail.
				from := 1 + rng.IntN(hotAccounts-1)
				to := from + 1 + rng.IntN(hotAccounts-from)
				statements := []string{
					"BEGIN", fmt.Sprint("UPDATE account SET balance = balance - 1 WHERE id = ", from),
					fmt.Sprint("UPDATE account SET balance = balance + 1 WHERE id = ", to), tick, "COMMIT",
				}
				switch client {
				case 0, 1:
					statements = []string{tick}
				case 2: // it has passed the gateway when the pause begins, and commits during it
					statements = []string{fmt.Sprintf("INSERT INTO tenant.item VALUES (%d + SLEEP(%.2f))",
						l.lastID.Add(1), 0.3*rng.Float64())}
				}
				l.active.RLock()
				if err := execAll(fx.t.Context(), db, statements); err != nil {
					l.failure.CompareAndSwap(nil, &err)
				} else {
					l.commits.Add(1)
				}
				l.active.RUnlock()
			}
		})
	}
	l.await(fx)
	return l
}

func execAll(ctx context.Context, db *sql.DB, statements []string) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, statement := range statements {
		if _, err := conn.ExecContext(ctx, statement); err != nil {
			_, rollbackErr := conn.ExecContext(ctx, "ROLLBACK")
			return errors.Join(fmt.Errorf("%s: %w", statement, err), rollbackErr)
		}
	}
	return nil
}

// session is one connection to a gateway.
type session struct {
	fixture
	conn *sql.Conn
}

func (fx fixture) session(db *sql.DB) session {
	fx.t.Helper()
	conn, err := db.Conn(fx.t.Context())
	fx.must(err)
	s := session{fx, conn}
	fx.t.Cleanup(s.close)
	return s
}

// close disconnects, so that no pool gets the session's settings and locks.
func (s session) close() {
	_ = s.conn.Raw(func(any) error { return driver.ErrBadConn }) // it returns that error
}

func (s session) exec(statements ...string) {
	s.t.Helper()
	for _, statement := range statements {
		if _, err := s.conn.ExecContext(s.t.Context(), statement); err != nil {
			s.t.Fatalf("%s: %v", statement, err)
		}
	}
}

func (s session) wantError(statement, want string) {
	s.t.Helper()
	if _, err := s.conn.ExecContext(s.t.Context(), statement); err == nil || !strings.Contains(err.Error(), want) {
		s.t.Errorf("%s: got the error %v, want %s", statement, err, want)
	}
}

func (s session) value(query string) (text string) {
	s.t.Helper()
	if err := s.conn.QueryRowContext(s.t.Context(), query).Scan(&text); err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	return text
}

// lastNumber returns the number at the end of a text, or 0.
func lastNumber(text string) int {
	n, _ := strconv.Atoi(regexp.MustCompile(`\d*$`).FindString(text))
	return n
}

// position returns the number of transactions that the gateway reports.
func (s session) position() int {
	s.t.Helper()
	if s.Flavor == servers.MariaDB {
		return lastNumber(s.value("SELECT @@GLOBAL.gtid_binlog_pos"))
	}
	return lastNumber(s.value("SELECT @@GLOBAL.gtid_executed"))
}

// wantRowsAt requires that a session reads exactly the rows at a position.
func (l *ticks) wantRowsAt(s session, position int) {
	s.t.Helper()
	rows := lastNumber(s.value("SELECT COUNT(*) FROM shop.tick"))
	rows += lastNumber(s.value("SELECT COUNT(*) FROM tenant.item"))
	if got := l.before + rows - 1; got != position {
		s.t.Errorf("the session reads the rows of %d transactions, but its position is %d", got, position)
	}
	if total := s.value("SELECT SUM(balance) FROM shop.account"); total != fmt.Sprint(1000*accounts) {
		s.t.Errorf("the session reads a total of %s", total)
	}
}

func (l *ticks) testSequences(fx fixture) {
	const snapshot = "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */"
	pools := append(bank.GatewaysFor(fx.t, fx.Cluster, ""), fx.gateways...)
	var pauses []time.Duration
	for _, sequence := range []struct{ before, after []string }{
		{ // mysqldump
			before: []string{
				"FLUSH /*!40101 LOCAL */ TABLES", readLock, "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
				snapshot,
			},
			after: []string{"UNLOCK TABLES", "SAVEPOINT sp", "ROLLBACK TO SAVEPOINT sp"},
		},
		{ // Debezium
			before: []string{
				"SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "SHOW DATABASES",
				"SHOW FULL TABLES IN shop", readLock, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
			},
			after: []string{"SHOW CREATE TABLE shop.tick", "COMMIT", "UNLOCK TABLES"},
		},
		{ // the lock's snapshot does not depend on the session's level
			before: []string{"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", readLock, "BEGIN"},
			after:  []string{"UNLOCK TABLES"},
		},
	} {
		for _, db := range pools {
			s := fx.session(db)
			began := time.Now()
			s.exec(sequence.before...)
			position := s.position()
			s.exec(sequence.after...)
			pauses = append(pauses, time.Since(began))
			l.await(fx)
			l.wantRowsAt(s, position)
			s.exec("COMMIT")
			if later := s.position(); later < position+100 {
				fx.t.Errorf("after 100 further commits, the position has gone from %d to %d", position, later)
			}
			s.close()
		}
	}
	slices.Sort(pauses)
	fx.t.Logf("from the first statement to the end of the lock: %v", pauses)
}

// testSeveralConnections does as mydumper.
func (l *ticks) testSeveralConnections(fx fixture) {
	pools := bank.GatewaysFor(fx.t, fx.Cluster, "")
	// A statement that was running, or a slow machine, can make an attempt fail. It must say so.
	fx.WaitFor("snapshots under one lock", func() error {
		main := fx.session(pools[0])
		defer main.close()
		main.exec(readLock, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
		position := main.position()
		sessions := []session{main}
		for _, db := range append(pools, pools...) {
			worker := fx.session(db)
			defer worker.close()
			_, err := worker.conn.ExecContext(fx.t.Context(), "START TRANSACTION WITH CONSISTENT SNAPSHOT")
			if err != nil && strings.Contains(err.Error(), "PLR1234") {
				fx.t.Log(err)
				return err
			}
			fx.must(err)
			sessions = append(sessions, worker)
		}
		main.exec("UNLOCK TABLES")
		l.await(fx)
		for _, s := range sessions {
			l.wantRowsAt(s, position)
		}
		return nil
	})
}

func (l *ticks) testLongLock(fx fixture) {
	holder, other := fx.session(fx.db), fx.session(fx.gateways[1])
	holder.exec(readLock)
	position := holder.position()
	l.await(fx) // the lock is still held
	holder.wantError("INSERT INTO tick VALUES (0)", "Error 1223")
	holder.exec("BEGIN", "ROLLBACK", "LOCK TABLES tick READ")
	l.wantRowsAt(holder, position)
	other.wantError("START TRANSACTION WITH CONSISTENT SNAPSHOT", "PLR1234")
	other.exec("SET lock_wait_timeout = 1")
	other.wantError("ALTER TABLE tick ADD note INT", "Error 1205")
	holder.exec("UNLOCK TABLES")
	other.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT", "COMMIT")

	// This client counts on the lock alone, as for a copy by another program.
	holder.exec(readLock)
	l.await(fx)
	holder.wantError("UNLOCK TABLES", "PLR1233")

	holder.exec("SET autocommit = 0", readLock, "SET autocommit = 1")
	holder.wantError("SELECT COUNT(*) FROM tick", "PLR1231")
}

func (fx fixture) testLockPrivileges() {
	db, err := sql.Open("mysql", consumer+":"+password+"@tcp("+fx.Gateway+")/")
	fx.must(err)
	defer db.Close()
	s := fx.session(db)
	s.wantError(readLock, "RELOAD")
	fx.exec("GRANT SELECT, RELOAD ON shop.* TO " + consumer)
	s.exec(readLock, "BEGIN", "UNLOCK TABLES")
	s.wantError("FLUSH TABLES shop.tick WITH READ LOCK", "Error 1227")
	if fx.Flavor == servers.MariaDB {
		var name, file string
		fx.must(s.conn.QueryRowContext(fx.t.Context(), "SHOW STATUS LIKE '%snapshot_file'").Scan(&name, &file))
		if file != "" {
			fx.t.Errorf("%s shows the file %s of a shard", name, file)
		}
	}
}

func (l *ticks) testMydumper(fx fixture) {
	if _, err := exec.LookPath("mydumper"); err != nil {
		fx.t.Skip("install the package mydumper")
	}
	if fx.Flavor == servers.MySQL {
		fx.t.Skip("Debian's mydumper predates MySQL 8")
	}
	host, port, err := net.SplitHostPort(fx.Gateway)
	fx.must(err)
	var dir string
	fx.WaitFor("a dump", func() error {
		dir = fx.t.TempDir()
		out, err := exec.CommandContext(fx.t.Context(), "mydumper", "-h", host, "-P", port, "-u", "root", "-o", dir,
			"--regex", `^(shop\.tick|tenant\.item)$`, "--no-schemas").CombinedOutput()
		if err != nil && !bytes.Contains(out, []byte("PLR1234")) {
			fx.t.Fatalf("mydumper: %v: %s", err, out)
		}
		return err
	})
	read := func(name string) []byte {
		text, err := os.ReadFile(filepath.Join(dir, name))
		fx.must(err)
		return text
	}
	position := lastNumber(string(regexp.MustCompile(`GTID:.*`).Find(read("metadata"))))
	rows := regexp.MustCompile(`(?m)^\(\d+\)`).FindAll(append(read("shop.tick.sql"), read("tenant.item.sql")...), -1)
	if got := l.before + len(rows) - 1; got != position {
		fx.t.Errorf("the dump has the rows of %d transactions, but the position %d", got, position)
	}
}

// testDumps loads each dump into the replica, which must then follow without a repeated or missing
// row.
func (l *ticks) testDumps(fx fixture) {
	type variant struct {
		// version names a client other than the flavor's default.
		version, options string
		byFile           bool
	}
	const both = " --databases shop tenant"
	variants := []variant{
		{options: "--single-transaction --master-data --gtid" + both},
		{options: "--single-transaction --master-data=2 --all-databases", byFile: true},
		{options: "--master-data --gtid" + both},
		{options: "--single-transaction --master-data=2 shop", byFile: true},
		{options: "--single-transaction --master-data --gtid" + both, version: "mariadb-11.8"},
	}
	if fx.Flavor == servers.MySQL {
		variants = []variant{
			{options: "--single-transaction --source-data=2" + both},
			{options: "--single-transaction --source-data=2 --set-gtid-purged=OFF -A -R --events", byFile: true},
			{options: "--source-data=2 --all-databases"},
			{options: "--single-transaction shop"},
			{options: "--single-transaction --source-data=2" + both, version: "mysql-8.4"},
			{options: "--single-transaction --source-data=2 --all-databases", version: "mysql-8.0"},
		}
	}
	for i, v := range variants {
		fx.run(strings.TrimSpace(v.version+" "+v.options), func(fx fixture) {
			tool := fx.replica.Tool("dump")
			if v.version != "" {
				tool = filepath.Join(filepath.Dir(servers.BinaryOf(fx.t, v.version)), filepath.Base(tool))
			}
			source := fx.source(i % len(fx.gateways))
			text, err := fx.dump(tool, source.Addr, v.options)
			fx.must(err)
			if !bytes.Contains(text, []byte("INSERT INTO `tick`")) {
				fx.t.Fatalf("the dump has no rows:\n%.4000s", text)
			}
			if v.byFile {
				at := regexp.MustCompile(`_LOG_FILE='(.*)', \w+_LOG_POS=(\d+)`).FindSubmatch(text)
				if at == nil {
					fx.t.Fatalf("the dump has no position:\n%.2000s", text)
				}
				source.File = string(at[1])
				source.Offset = uint64(lastNumber(string(at[2])))
			}
			databases := []string{"shop", "tenant"}
			if strings.HasSuffix(v.options, " shop") {
				databases = databases[:1]
			}
			fx.replaceReplica(text, databases)
			fx.replica.Follow(source)
			l.await(fx)
			defer l.pause()()
			fx.replica.AwaitEqual(fx.db, databases...)
		})
	}
}

// testPlainDump checks that a user who may not see the log takes no lock, and still gets every
// database. The writers keep running, so LOCK TABLES meets transactions that span shards.
func (fx fixture) testPlainDump() {
	fx.exec("CREATE USER reader", "GRANT SELECT, SHOW VIEW, TRIGGER, LOCK TABLES ON *.* TO reader")
	for _, options := range []string{"--single-transaction", "--lock-tables"} {
		text, err := fx.dump(fx.replica.Tool("dump"), fx.Gateway, "-u reader --all-databases "+options)
		fx.must(err)
		if !bytes.Contains(text, []byte("INSERT INTO `item`")) || bytes.Contains(text, []byte("GTID_PURGED")) {
			fx.t.Errorf("the dump with %s has no rows, or a position:\n%.4000s", options, text)
		}
	}
}

func (fx fixture) dump(tool, addr, options string) ([]byte, error) {
	host, port, err := net.SplitHostPort(addr)
	fx.must(err)
	args := append([]string{"--no-defaults", "-h", host, "-P", port, "-u", "root"}, strings.Fields(options)...)
	var messages bytes.Buffer
	cmd := exec.CommandContext(fx.t.Context(), tool, args...)
	cmd.Stderr = &messages
	text, err := cmd.Output()
	if err != nil {
		return text, fmt.Errorf("%s %s: %w: %s", tool, options, err, &messages)
	}
	return text, nil
}

// replaceReplica makes the replica forget its rows and position, and loads a dump of databases.
func (fx fixture) replaceReplica(dump []byte, databases []string) {
	filter := strings.Join(databases, ".%,") + ".%"
	reset := []string{
		"RESET BINARY LOGS AND GTIDS",
		"CHANGE REPLICATION FILTER REPLICATE_WILD_DO_TABLE = ('" + strings.ReplaceAll(filter, ",", "','") + "')",
	}
	if fx.Flavor == servers.MariaDB {
		reset = []string{
			"RESET MASTER", "SET GLOBAL gtid_strict_mode = OFF, GLOBAL gtid_slave_pos = ''",
			"SET GLOBAL replicate_wild_do_table = '" + filter + "'",
		}
	}
	fx.replica.Exec("STOP REPLICA", "RESET REPLICA ALL", "DROP DATABASE IF EXISTS shop",
		"DROP DATABASE IF EXISTS tenant", "CREATE DATABASE shop")
	fx.replica.Exec(reset...)
	load := exec.CommandContext(fx.t.Context(), fx.replica.Tool(""), "--no-defaults", "-uroot",
		"--socket="+fx.replica.Socket, "shop")
	load.Stdin = bytes.NewReader(dump)
	if out, err := load.CombinedOutput(); err != nil {
		fx.t.Fatalf("load the dump: %v: %s", err, out)
	}
}

func (l *ticks) testOutages(fx fixture) {
	wantExact := func() {
		fx.t.Helper()
		s := fx.session(fx.db)
		defer s.close()
		fx.WaitFor("a read lock", func() error {
			_, err := s.conn.ExecContext(fx.t.Context(), readLock)
			return err
		})
		l.wantRowsAt(s, s.position())
	}
	wantRefusal := func(reason string) {
		fx.t.Helper()
		s := fx.session(fx.db)
		defer s.close()
		s.exec("SET lock_wait_timeout = 3")
		_, err := s.conn.ExecContext(fx.t.Context(), readLock)
		if err == nil || !regexp.MustCompile("PLR1232.*("+reason+")").MatchString(err.Error()) {
			fx.t.Errorf("got the error %v, want PLR1232 and %s", err, reason)
		}
	}
	restart := func(name string) { fx.Pelorus("local", "restart", "--dir", fx.Dir, name) }

	// The gateway dies before it can release this lock.
	fx.session(fx.gateways[1]).exec(readLock)
	fx.Kill("gateway-2")
	l.await(fx)
	restart("gateway-2")
	wantExact()

	fx.Kill("control-1")
	wantRefusal("control node")
	l.await(fx)
	restart("control-1")
	wantExact()

	// The agent goes first, because it would restart its server.
	var stopped []string
	for _, role := range []string{devcluster.RoleTablet, devcluster.RoleMysqld} {
		for _, p := range fx.Processes() {
			if p.Role == role && p.Shard == "80-" {
				fx.Kill(p.Name)
				stopped = append(stopped, p.Name)
			}
		}
	}
	wantRefusal("shop/80-")
	restart(stopped[0])
	l.await(fx)
	wantExact()
}

package batches

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// These patterns match the reads of the process list by any fence, and by one that awaits orphans.
const anyFence, orphanFence = "SELECT id, user, command%", "SELECT id, user, command%IS_USED_LOCK%"

// orphans has the database lone, and the one server on which that is.
type orphans struct {
	fixture
	server devcluster.Process
}

func testOrphans(f fixture) {
	const pass = "UPDATE gate SET is_reached = 1; WHILE NOT (SELECT is_open FROM gate) DO DO SLEEP(0.1); END WHILE;"
	f.exec("CREATE DATABASE lone")
	o := orphans{fixture: f.as("root", "lone")}
	o.exec("CREATE TABLE e (id int PRIMARY KEY, n int)", "INSERT INTO e VALUES "+tuples(100, "(%d, 0)"),
		"CREATE TABLE gate (id int PRIMARY KEY, is_reached bool, is_open bool)", "INSERT INTO gate VALUES (1, 0, 1)",
		"CREATE PROCEDURE shift() BEGIN "+pass+
			" SET @s = CONCAT('UPD', 'ATE e SET id = id + 100'); PREPARE s FROM @s; EXECUTE s; END")
	for _, p := range f.PrimaryServers() {
		if _, err := f.QueryServer(p, "SELECT 1 FROM lone.e"); err == nil {
			o.server = p
		}
	}
	if o.hasLog() {
		o.direct("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1")
	}
	// As on an adopted server, the definer is not an account of a user.
	o.direct("CREATE PROCEDURE lone.adopted() BEGIN " + pass + " END")
	f.WaitFor("the procedure", func() error { return <-o.start("CALL adopted()") })

	run := func(name string, test func(orphans)) {
		f.run(name, func(f fixture) {
			o := orphans{f.as("root", "lone"), o.server}
			o.exec("UPDATE e SET n = 0", "UPDATE gate SET is_reached = 0, is_open = 0")
			defer o.openGate()
			test(o)
		})
	}
	run("canceled schema apply", func(o orphans) {
		apply := o.Command(o.t.Context(), "schema", "apply", "lone", "--sql", "CALL shift()")
		o.must(apply.Start())
		o.awaitGate()
		o.must(apply.Process.Kill())
		o.wantError(apply.Wait(), "killed")
		o.wantWait(anyFence, o.openGate)
		o.want("SELECT MIN(id) FROM e", "101")
	})
	run("dead gateway", func(o orphans) {
		call := o.start("CALL adopted()")
		o.awaitGate()
		o.Kill(o.process("gateway"))
		o.wantError(<-call, "invalid connection")
		o.restartGateway()
		o.wantWait(orphanFence, o.openGate)
	})
	run("trigger", testOrphanInTrigger)
	run("delayed agent", testDelayedAgent)
	if o.hasLog() {
		o.direct("SET GLOBAL general_log = 0")
	}
	run("online ALTER", testOtherTable)
	f.exec("DROP DATABASE lone")
}

func testOrphanInTrigger(o orphans) {
	o.direct("DROP PROCEDURE lone.adopted") // it has the same definer
	o.exec("CREATE TABLE fired (id int PRIMARY KEY)")
	o.direct("CREATE TRIGGER lone.endless BEFORE INSERT ON lone.fired FOR EACH ROW LOOP DO SLEEP(0.1); END LOOP")
	insert := o.start("INSERT INTO fired VALUES (1)")
	var id string
	o.WaitFor("the trigger", func() error {
		id = o.direct("SELECT id FROM information_schema.processlist WHERE db = 'lone' AND state = 'User sleep'")
		_, err := strconv.Atoi(id)
		return err
	})
	o.Kill(o.process("gateway"))
	o.wantError(<-insert, "invalid connection")
	o.restartGateway()
	o.wantWait(orphanFence, func() { o.direct("KILL " + id) })
}

func testDelayedAgent(o orphans) {
	ctx := o.t.Context()
	for _, p := range o.Processes() {
		if p.Role == "tablet" {
			url := fmt.Sprint("http://127.0.0.1:", p.Port)
			req := connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: new("DO 1")})
			req.Header().Set(gatewayfence.LockHeader, "ended")
			_, err := tabletv1connect.NewTabletServiceClient(o.HTTP(certs.Tablet), url).ExecuteSql(ctx, req)
			o.wantError(err, "the statement's lock")
		}
	}

	// This plays an agent that has confirmed the lock, but has not sent its statement yet.
	creds, err := credentials.Load(filepath.Join(o.Dir, "credentials.yaml"))
	o.must(err)
	conn, err := client.Dial(ctx, client.Config{
		Addr: fmt.Sprint("127.0.0.1:", o.server.Port), User: creds.DBA.User, Password: creds.DBA.On(o.server).Secret(),
	})
	o.must(err)
	defer conn.Close()
	locks := topo.New(mem.New())
	o.must(locks.Commit(ctx, topo.Change{Do: []topo.Op{{Key: topo.LocksRange + "held"}}}))
	o.must(gatewayfence.BeginStatement(ctx, locks, conn, "held"))
	o.wantWait(orphanFence, func() { conn.Close() })
}

// testOtherTable runs a batched statement while a reader keeps a migration from its cutover.
func testOtherTable(o orphans) {
	o.exec("CREATE TABLE big (id int PRIMARY KEY, n int)", "INSERT INTO big VALUES "+tuples(25000, "(%d, 0)"))
	reader := o.as("root", "lone")
	reader.exec("BEGIN", "SELECT * FROM big LIMIT 1")
	ctx, cancel := context.WithTimeout(o.t.Context(), 2*statementTimeout)
	defer cancel()
	apply := o.Command(ctx, "schema", "apply", "lone", "--sql", "ALTER TABLE big MODIFY n bigint")
	o.must(apply.Start())
	o.WaitFor("the migration", func() error {
		if out := o.command("workflow list --kind migration"); !strings.Contains(out, "big") {
			return errors.New(out)
		}
		return nil
	})
	o.exec(increment("e"))
	o.want(histogram("e"), eachOnce)
	reader.exec("COMMIT")
	o.must(apply.Wait())
}

// hasLog is false on MariaDB, where no account may turn the general log on.
func (o orphans) hasLog() bool { return o.Flavor == servers.MySQL }

func (o orphans) direct(query string) string {
	o.t.Helper()
	out, err := o.QueryServer(o.server, query)
	o.must(err)
	return out
}

// start sends a statement in a new session. The channel gets its result.
func (o orphans) start(statement string) <-chan error {
	session, done := o.as("root", "lone"), make(chan error, 1)
	go func() {
		_, err := session.try(statement)
		done <- err
	}()
	return done
}

func (o orphans) openGate() { o.direct("UPDATE lone.gate SET is_open = 1") }

func (o orphans) awaitGate() {
	o.WaitFor("the call", func() error {
		if o.direct("SELECT is_reached FROM lone.gate") != "1" {
			return errors.New("it has not begun")
		}
		return nil
	})
}

// wantWait checks that a batched statement stays in a fence until release is called.
func (o orphans) wantWait(fence string, release func()) {
	const reads = 8 // the two fences need four if they do not wait
	countReads := func() int {
		n, err := strconv.Atoi(o.direct("SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE '" + fence + "'"))
		o.must(err)
		return n
	}
	before := 0
	if o.hasLog() {
		before = countReads()
	}
	result := o.start(increment("e"))
	o.WaitFor("the rounds of the fence", func() error {
		if len(result) > 0 {
			o.t.Fatalf("the statement has not waited: %v", <-result)
		}
		// The workflow reports the wait too, but only when its first attempt has timed out.
		if !o.hasLog() {
			for _, id := range o.open() {
				if strings.Contains(o.command("workflow show", id), "retrying after") {
					return nil
				}
			}
			return errors.New("its first attempt has not ended")
		}
		if n := countReads() - before; n < reads {
			return fmt.Errorf("it has read the process list %d times", n)
		}
		return nil
	})
	o.want(histogram("e"), "0 100")
	release()
	o.must(<-result)
	o.want(histogram("e"), eachOnce)
}

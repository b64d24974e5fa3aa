package overload

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// crashFixture has two gateways and two shards. The test kills the servers that have row 1. No
// statement really crashes a server: the test sends SIGKILL while the statement sleeps.
type crashFixture struct {
	*cluster.Cluster
	t        *testing.T
	gateways []int // ports
	servers  []devcluster.Process
}

func TestCrashDoesNotSpread(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const config = "gateways: 2\nkeyspaces: [{name: app, shards: 2, replicas: 2}]\n"
			fx := crashFixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config})}
			for _, p := range fx.Processes() {
				if p.Role == devcluster.RoleGateway {
					fx.gateways = append(fx.gateways, p.Port)
				} else if p.Role == devcluster.RoleMysqld {
					fx.servers = append(fx.servers, p)
				}
			}
			fx.Pelorus("user", "set", "split", "--no-password", "--read-splitting=eventual", "--max-replica-lag=1h")
			fx.expect(crashCall{sql: "CREATE TABLE item (id INT PRIMARY KEY, n INT) SHARD BY (id); " +
				"INSERT INTO item (id) VALUES (1), (2), (3), (4), (5), (6), (7), (8)"}, "ok")
			shard := "-80"
			if fx.DB("app:80-").QueryRow("SELECT id FROM item WHERE id = 1").Scan(new(int)) == nil {
				shard = "80-"
			}
			fx.servers = slices.DeleteFunc(fx.servers, func(p devcluster.Process) bool { return p.Shard != shard })
			run := func(name string, f func(crashFixture)) {
				t.Run(name, func(t *testing.T) { f(crashFixture{fx.For(t), t, fx.gateways, fx.servers}) })
			}
			run("living server", crashFixture.livingServer)
			run("plans on a replica", crashFixture.plansOnReplica)
			run("plans on the primary", crashFixture.plansOnPrimary)
			run("simple reads", crashFixture.simpleReads)
			run("ordinary failures", crashFixture.ordinaryFailures)
			run("retry", crashFixture.retry)
			run("one value", crashFixture.oneValue)
		})
	}
}

// crashCall is a statement on a new connection, by default as root on the primaries.
type crashCall struct {
	gateway      int
	user, target string
	sql          string
	args         []any
}

// start delivers "ok" or the error.
func (fx crashFixture) start(c crashCall) <-chan string {
	db, err := sql.Open("mysql", fmt.Sprintf("%s@tcp(127.0.0.1:%d)/app%s?multiStatements=true",
		cmp.Or(c.user, "root"), fx.gateways[c.gateway], c.target))
	if err != nil {
		fx.t.Fatal(err)
	}
	done := make(chan string, 1)
	go func() {
		defer db.Close()
		ctx, cancel := context.WithTimeout(fx.t.Context(), 90*time.Second)
		defer cancel()
		_, err := db.ExecContext(ctx, c.sql, c.args...)
		done <- cmp.Or(err, errors.New("ok")).Error()
	}()
	return done
}

func (fx crashFixture) check(c crashCall, done <-chan string, pattern string) string {
	fx.t.Helper()
	got := <-done
	if !regexp.MustCompile(`\b(` + pattern + `)\b`).MatchString(got) {
		fx.t.Errorf("%+v: got %s, want %s", c, got, pattern)
	}
	return got
}

func (fx crashFixture) expect(c crashCall, pattern string) string {
	fx.t.Helper()
	return fx.check(c, fx.start(c), pattern)
}

// sleepers returns the IDs of a server's sleeping connections. A server that is down has none.
func (fx crashFixture) sleepers(s devcluster.Process) []string {
	ids, _ := fx.QueryServer(s, "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'")
	return strings.Fields(ids)
}

// roles waits until the shard has recovered, and returns its primary and one replica.
func (fx crashFixture) roles() (primary, replica devcluster.Process) {
	fx.WaitFor("a primary with two replicas", func() error {
		primary = devcluster.Process{}
		for _, s := range fx.servers {
			state, err := fx.QueryServer(s, "SELECT COUNT(*) >= 2 AND NOT @@read_only "+
				"FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")
			switch {
			case err != nil:
				return err
			case state == "1":
				primary = s
			default:
				replica = s
			}
		}
		if primary.Port == 0 {
			return errors.New("there is none")
		}
		return nil
	})
	return primary, replica
}

// sleepOn repeats a call until it sleeps on s. On other servers, its # does not sleep.
func (fx crashFixture) sleepOn(s devcluster.Process, c crashCall) (done <-chan string) {
	before, text, rng := len(fx.sleepers(s)), c.sql, testenv.Rand(fx.t)
	fx.WaitFor(text, func() error {
		last := "it is not sleeping there"
		if len(done) > 0 {
			last, done = <-done, nil
		}
		if done == nil {
			if rng.IntN(2) == 0 { // keeps the replica independent of the rotating finisher shard
				<-fx.start(crashCall{gateway: c.gateway, sql: "DO 0"})
			}
			// The alias gives each attempt a digest that has never succeeded.
			c.sql = strings.NewReplacer("#", fmt.Sprintf("SLEEP(IF(@@port = %d, 600, 0))", s.Port),
				"ALIAS", fmt.Sprint("a", time.Now().UnixNano())).Replace(text)
			done = fx.start(c)
		}
		if len(fx.sleepers(s)) == before {
			return errors.New(last)
		}
		return nil
	})
	return done
}

// crashUnder kills each server on which the call sleeps, and returns its result and their number.
func (fx crashFixture) crashUnder(c crashCall) (result string, crashes int) {
	done := fx.start(c)
	fx.WaitFor("the end of "+c.sql, func() error {
		for _, s := range fx.servers {
			if len(fx.sleepers(s)) > 0 {
				fx.Kill(s.Name)
				crashes++
			}
		}
		if len(done) == 0 {
			return errors.New("it is running")
		}
		return nil
	})
	return <-done, crashes
}

func (fx crashFixture) blocks() []string {
	return regexp.MustCompile(`crash-[0-9a-f]{12}`).FindAllString(fx.Pelorus("queries", "rule", "list"), -1)
}

func crashReads(user, target string) (calls []crashCall) {
	for _, text := range []string{
		"SELECT # ALIAS FROM item WHERE id = 1",
		"SELECT # ALIAS FROM item WHERE id = ?",
		"SELECT SQL_CALC_FOUND_ROWS # ALIAS FROM item WHERE id = 1",
		"SELECT # ALIAS FROM item",
		"SELECT # * RANK() OVER (ORDER BY a.n) ALIAS FROM item a JOIN item b ON a.id < b.id",
		"SELECT b.n ALIAS FROM (SELECT # + id s FROM item LIMIT 5) a JOIN item b ON b.id = a.s",
	} {
		c := crashCall{user: user, target: target, sql: text}
		if strings.Contains(text, "?") {
			c.args = []any{1}
		}
		calls = append(calls, c)
	}
	return calls
}

// livingServer takes a new statement's connection away three times, without a crash.
func (fx crashFixture) livingServer() {
	primary, _ := fx.roles()
	call := crashReads("", "")[0]
	done := fx.sleepOn(primary, call)
	for range 2 {
		id := fx.sleepers(primary)[0]
		if _, err := fx.QueryServer(primary, "KILL "+id); err != nil {
			fx.t.Fatal(err)
		}
		fx.WaitFor("the next attempt", func() error {
			if ids := fx.sleepers(primary); len(ids) != 1 || ids[0] == id {
				return fmt.Errorf("the sleepers are %v", ids)
			}
			return nil
		})
	}
	fx.Pelorus("reparent", "planned", "app/"+primary.Shard)
	fx.check(call, done, "ok")
}

func (fx crashFixture) plansOnReplica() {
	_, replica := fx.roles()
	fx.crashOnce(replica, "split", append(crashReads("split", ""), crashReads("", "@replica")...))
}

func (fx crashFixture) plansOnPrimary() {
	primary, _ := fx.roles()
	fx.crashOnce(primary, "root", append(crashReads("", ""),
		crashCall{sql: "SELECT # ALIAS"},
		crashCall{sql: "BEGIN; SELECT # ALIAS FROM item WHERE id = 1"},
		crashCall{sql: "UPDATE item SET n = #"}))
}

// crashOnce kills s under new statements, each of which would succeed on another server, and under
// a familiar read of user.
func (fx crashFixture) crashOnce(s devcluster.Process, user string, calls []crashCall) {
	for range 3 {
		fx.expect(crashCall{user: user, sql: "SELECT SLEEP(IF(@@port = 0, 0, 0)) FROM item WHERE id = 1"}, "ok")
	}
	bystander := crashCall{user: user, sql: "SELECT # FROM item WHERE id = 1"}
	bystanderDone := fx.sleepOn(s, bystander)
	var results []<-chan string
	for _, c := range calls {
		results = append(results, fx.sleepOn(s, c))
	}
	fx.Kill(s.Name)
	for i, c := range calls {
		want := errcode.CrashSuspected
		if strings.HasPrefix(c.sql, "BEGIN") {
			want = errcode.TxnRolledBack
		}
		fx.check(c, results[i], want.String())
	}
	fx.check(bystander, bystanderDone, "ok")
	if names := fx.blocks(); names != nil {
		fx.t.Errorf("one crash has caused the blocks %v", names)
	}
}

// simpleReads kills a primary under new digests that wait for a table lock there.
func (fx crashFixture) simpleReads() {
	primary, _ := fx.roles()
	fx.expect(crashCall{sql: "SELECT * FROM item"}, "ok") // the gateway knows that primary
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		fx.t.Fatal(err)
	}
	locker, err := client.Dial(fx.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", primary.Port), User: creds.DBA.User, Password: creds.DBA.On(primary).Secret(),
	})
	if err != nil {
		fx.t.Fatal(err)
	}
	defer locker.Close()
	if _, err := locker.Exec(fx.t.Context(), "LOCK TABLES app.item WRITE"); err != nil {
		fx.t.Fatal(err)
	}
	wants := map[string]string{
		"SELECT n AS unseen FROM item WHERE id = 1":        "ok",
		"SELECT n AS unseen FROM item ORDER BY id LIMIT 3": "ok",
		"SELECT HEX(n) AS unseen FROM item WHERE id = 1":   errcode.CrashSuspected.String(),
	}
	results := map[string]<-chan string{}
	for text := range wants {
		results[text] = fx.start(crashCall{sql: text})
	}
	fx.WaitFor("the reads to reach the primary", func() error {
		count, err := fx.QueryServer(primary,
			"SELECT COUNT(*) FROM information_schema.processlist WHERE state LIKE 'Waiting%' AND info LIKE '%unseen%'")
		if err == nil && count != fmt.Sprint(len(wants)) {
			return fmt.Errorf("%s are waiting", count)
		}
		return err
	})
	fx.Kill(primary.Name)
	for text, want := range wants {
		fx.check(crashCall{sql: text}, results[text], want)
	}
}

// ordinaryFailures kills three primaries under readers and writers that are always running.
func (fx crashFixture) ordinaryFailures() {
	fx.roles()
	ctx, stop := context.WithCancel(fx.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	statements := []string{
		"SELECT SLEEP(0.2) steady FROM item WHERE id = 1", "SELECT MAX(SLEEP(0.05)) FROM item",
		"UPDATE item SET n = SLEEP(0.1) WHERE id = 1",
	}
	successes := make([]atomic.Int32, 2*len(statements))
	for i := range successes {
		call := crashCall{gateway: i % 2, sql: statements[i/2]}
		clients.Go(func() {
			for ctx.Err() == nil {
				switch got := <-fx.start(call); {
				case got == "ok":
					successes[i].Add(1)
				case strings.HasPrefix(call.sql, "SELECT"), strings.Contains(got, "PLR1321"):
					fx.t.Errorf("%s: %s", call.sql, got)
				}
			}
		})
	}
	for kills := 0; ; kills++ {
		primary, _ := fx.roles()
		for i := range successes {
			successes[i].Store(0)
		}
		fx.WaitFor("all clients to succeed", func() error {
			for i := range successes {
				if successes[i].Load() <= 3 {
					return errors.New(statements[i/2])
				}
			}
			return nil
		})
		if kills == 3 {
			break
		}
		fx.Kill(primary.Name)
	}
	if names := fx.blocks(); names != nil {
		fx.t.Errorf("the failures have caused the blocks %v", names)
	}
}

// retry repeats a new statement at once, through alternating gateways.
func (fx crashFixture) retry() {
	fx.roles()
	const text = "SELECT SLEEP(%d) AS retried FROM item WHERE id = 1"
	var result string
	for i, want := range []string{"PLR1320 1", "PLR1321 1", "PLR1321 0", "PLR1321 0"} {
		var crashes int
		result, crashes = fx.crashUnder(crashCall{gateway: i % 2, target: "@replica", sql: fmt.Sprintf(text, 600+i)})
		if got := fmt.Sprint(regexp.MustCompile(`PLR\d+`).FindString(result), " ", crashes); got != want {
			fx.t.Fatalf("attempt %d: %d crashes and %s, want %s", i, crashes, result, want)
		}
	}
	harmless := fmt.Sprintf(text, 0)
	fx.expect(crashCall{user: "split", sql: harmless}, "ok")
	names := fx.blocks()
	if len(names) != 1 || !strings.Contains(result, names[0]) {
		fx.t.Fatalf("the rules are %v, and the error is %s", names, result)
	}
	fx.t.Log(result, "\n", fx.Pelorus("queries", "rule", "list"))
	fx.Pelorus("queries", "rule", "delete", names[0])
	for gateway := range fx.gateways {
		fx.expect(crashCall{gateway: gateway, sql: harmless}, "ok")
	}
}

// oneValue crashes servers with one parameter of a familiar digest.
func (fx crashFixture) oneValue() {
	fx.roles()
	call := func(gateway, seconds int) crashCall {
		return crashCall{gateway: gateway, sql: "SELECT SLEEP(?) FROM item WHERE id = 1", args: []any{seconds}}
	}
	for range 3 {
		fx.expect(call(0, 0), "ok")
	}
	bad := call(0, 600)
	bad.target = "@replica"
	if result, crashes := fx.crashUnder(bad); crashes != 2 || !strings.Contains(result, "PLR1321") {
		fx.t.Fatalf("%d crashes and %s", crashes, result)
	}
	for gateway := range fx.gateways {
		fx.expect(call(gateway, 600), "PLR1321")
		fx.expect(call(gateway, 0), "ok")
	}
}

package reshard

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const sourceAndTarget = `
keyspaces:
  - {name: src, shards: ["0"], replicas: 0}
  - {name: dst, shards: ["0"], replicas: 0}
`

// healthFixture moves tables from keyspace src to dst. source and target are admin connections to
// their servers.
type healthFixture struct {
	*fixture
	source, target *sql.DB
}

// TestFailuresAreReported breaks streams and cutovers, checks what the commands report, and follows
// their advice.
func TestFailuresAreReported(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &healthFixture{fixture: &fixture{
				t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: sourceAndTarget}),
			}}
			fx.db, fx.source, fx.target = fx.DB("src"), fx.admin("src"), fx.admin("dst")
			fx.exec("CREATE TABLE a (id INT PRIMARY KEY, v INT)", "CREATE TABLE other (id INT PRIMARY KEY)",
				"CREATE TABLE b (id INT PRIMARY KEY) PARTITION BY RANGE (id) "+
					"(PARTITION p0 VALUES LESS THAN (10), PARTITION p1 VALUES LESS THAN MAXVALUE)",
				"INSERT INTO a VALUES (1, 1)", "INSERT INTO b VALUES (1), (11)")
			fx.refusals()
			fx.purgedBinlogs()
			if testenv.AtLeast(testenv.Full) {
				fx.recoverableFailures()
				fx.blockedCutover()
				fx.reverseStreamFailure()
				fx.stalledMaterialize()
			}
		})
	}
}

const createMove = "database move-tables dst.m --source=src --tables=a,b --on-ddl=stop"

func (fx *healthFixture) refusals() {
	fx.expect(3, "database move-tables dst.m --source=src --tables=absent", "absent")
	fx.expect(3, "database move-tables dst.m --source=src --tables=absent --wait", `check +failed +1 `)
	fx.expect(3, "verify src --tables=absent", "absent")
	fx.expect(3, "workflow show dst.absent --watch")
	fx.expect(0, createMove+" --wait")
	fx.expect(3, createMove, "dst.m already exists; choose another name")
	fx.expect(3, createMove+" --dry-run", "already exists")
}

func (fx *healthFixture) purgedBinlogs() {
	fx.expect(0, "workflow pause dst.m")
	fx.expect(0, "workflow list", "movetables +paused")
	fx.expect(0, "doctor")
	fx.expect(3, "workflow verify dst.m", "resume")
	fx.exec("UPDATE a SET v = 2")
	fx.purgeBinlogs(fx.source)
	fx.expect(0, "workflow resume dst.m")
	fx.expect(0, "workflow verify dst.m --wait", "no_difference")
	fx.expect(0, "workflow show dst.m", "new copy of table a was needed: .*purged")

	execOn(fx.t, fx.target, "DELETE FROM _pelorus.stream")
	fx.exec("UPDATE a SET v = 1")
	fx.expectFailed("is missing.*workflow cancel dst.m")
	fx.expect(3, "workflow switch-traffic dst.m", "is missing")
	fx.expect(0, "workflow cancel dst.m --wait")
	fx.expect(0, createMove+" --wait")
	fx.expect(0, "doctor")
}

func (fx *healthFixture) recoverableFailures() {
	execOn(fx.t, fx.target, "RENAME TABLE a TO hidden")
	fx.exec("UPDATE a SET v = 3")
	fx.expectFailed("doesn't exist.*workflow resume dst.m")
	fx.expect(3, "workflow resume dst.m --wait", "doesn't exist")
	execOn(fx.t, fx.target, "RENAME TABLE hidden TO a")
	fx.expect(0, "workflow resume dst.m")

	execOn(fx.t, fx.source, "ALTER TABLE a ADD w INT", "UPDATE a SET w = 1")
	fx.expectFailed("resume --on-ddl=apply")
	fx.expect(0, "workflow resume --on-ddl=apply dst.m")

	execOn(fx.t, fx.source, "ALTER TABLE b DROP PARTITION p0")
	fx.expect(0, "workflow verify dst.m --wait", "no_difference")
}

func (fx *healthFixture) blockedCutover() {
	begin := func(db *sql.DB, statement string) (tx *sql.Tx, id string) {
		tx, err := db.BeginTx(fx.t.Context(), nil)
		must(fx.t, err)
		_, err = tx.Exec(statement)
		must(fx.t, err)
		must(fx.t, tx.QueryRow("SELECT CONNECTION_ID()").Scan(&id))
		return tx, id
	}
	const cutover = "workflow switch-traffic dst.m --wait"
	bystander, _ := begin(fx.db, "INSERT INTO other VALUES (1)")
	admin, id := begin(fx.source, "INSERT INTO b VALUES (12)")
	fx.expect(3, cutover, `stop writes +failed +1 `, `table b on \S+ it is in use by connection `+id+` \S+;`)
	must(fx.t, admin.Commit())

	reader, id := begin(fx.source, "SELECT * FROM b")
	fx.expect(3, cutover, `table b on .*connection `+id+` `)
	must(fx.t, reader.Commit())
	must(fx.t, bystander.Commit())

	bystander, _ = begin(fx.db, "INSERT INTO other VALUES (2)")
	writer, _ := begin(fx.db, "INSERT INTO b VALUES (13)")
	fx.expect(0, cutover)
	must(fx.t, bystander.Commit())
	if writer.Commit() == nil {
		fx.t.Error("a transaction on a moved table survived the cutover")
	}
}

func (fx *healthFixture) reverseStreamFailure() {
	execOn(fx.t, fx.source, "DELETE FROM _pelorus.stream")
	fx.exec("UPDATE a SET v = 4")
	fx.expectFailed("is missing.*workflow complete dst.m")
	fx.expect(3, "workflow reverse-traffic dst.m", "reverse stream")
	fx.expect(0, "workflow complete dst.m --keep-data --wait")
	fx.expect(0, "workflow doctor", "kept_tables")
	fx.expect(0, "doctor")
}

func (fx *healthFixture) stalledMaterialize() {
	fx.Pelorus("database", "materialize", "dst.v", "--source=src", "--query=SELECT id FROM other", "--into=v", "--wait")
	fx.expect(0, "workflow verify dst.v --wait", "no_difference")
	if out := fx.expect(0, "workflow resume dst.v --json"); strings.Contains(out, "no_difference") {
		fx.t.Errorf("a later operation shows the result of the verification: %s", out)
	}
	conn, err := fx.target.Conn(fx.t.Context())
	must(fx.t, err)
	defer conn.Close()
	_, err = conn.ExecContext(fx.t.Context(), "LOCK TABLES v WRITE")
	must(fx.t, err)
	fx.exec("INSERT INTO other VALUES (3)")
	fx.waitState("stalled")
	fx.expect(0, "doctor", "dst.v: .*a write to dst/0")
	_, err = conn.ExecContext(fx.t.Context(), "UNLOCK TABLES")
	must(fx.t, err)
	fx.waitState("idle")
	fx.Kill("tablet-" + fx.primary("src/0"))
	fx.waitState("unknown")
}

// expectFailed checks that every report shows the failure of dst.m with a matching reason.
func (fx *healthFixture) expectFailed(reason string) {
	fx.t.Helper()
	fx.waitState("failed")
	for _, command := range []string{
		"workflow list", "workflow show dst.m", "workflow show dst.m", "workflow streams", "status",
	} {
		fx.expect(0, command, `  failed\b`, reason)
		fx.expect(0, command+" --json", `"state": "failed"`)
	}
	fx.expect(1, "doctor", "(?s)"+reason)
	fx.expect(3, "workflow verify dst.m --wait", "has failed")
	res, err := http.Get("http://" + fx.Control + "/metrics")
	must(fx.t, err)
	defer res.Body.Close()
	metrics, err := io.ReadAll(res.Body)
	must(fx.t, err)
	if want := `pelorus_control_workflows{condition="failed",keyspace="dst"} 1`; !strings.Contains(string(metrics),
		want) {
		fx.t.Errorf("the metrics lack %s", want)
	}
}

func (fx *healthFixture) waitState(state string) {
	fx.t.Helper()
	fx.WaitFor("a workflow in state "+state, func() error {
		if out := fx.Pelorus("workflow", "list"); !strings.Contains(out, "  "+state+"  ") {
			return errors.New(out)
		}
		return nil
	})
}

// expect runs a command, checks its exit code, and matches its output against regular expressions.
func (fx *fixture) expect(code int, command string, patterns ...string) string {
	fx.t.Helper()
	out, err := fx.Try(strings.Fields(command)...)
	got := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		got, out, err = exit.ExitCode(), out+err.Error(), nil
	}
	if err != nil || got != code {
		fx.t.Fatalf("%s: exit code %d (%v), want %d:\n%s", command, got, err, code, out)
	}
	for _, p := range patterns {
		if !regexp.MustCompile(p).MatchString(out) {
			fx.t.Errorf("%s: the output does not match %q:\n%s", command, p, out)
		}
	}
	return out
}

// admin connects to the server of an unsharded keyspace with the DBA account.
func (fx *healthFixture) admin(keyspace string) *sql.DB { return fx.adminOf(keyspace + "/0") }

// adminOf connects to the primary of KEYSPACE/SHARD with the DBA account.
func (fx *fixture) adminOf(shard string) *sql.DB {
	keyspace, _, _ := strings.Cut(shard, "/")
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	must(fx.t, err)
	name, port := "mysqld-"+fx.primary(shard), 0
	for _, p := range fx.Processes() {
		if p.Name == name {
			port = p.Port
		}
	}
	db, err := sql.Open("mysql",
		fmt.Sprintf("%s:%s@tcp(127.0.0.1:%d)/%s", creds.DBA.User, creds.DBA.OnShard(shard).Secret(), port, keyspace))
	must(fx.t, err)
	fx.t.Cleanup(func() { db.Close() })
	return db
}

package matrix

import (
	"database/sql"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// noteColumns has text in the server's default collation, in MySQL's or MariaDB's older default,
// and in a single-byte character set.
const noteColumns = "id int PRIMARY KEY, owner int, body varchar(50), " +
	"general varchar(50) COLLATE utf8mb4_general_ci, latin varchar(50) CHARACTER SET latin1, doc json, KEY (body)"

// fixture is a bank of two shards with three tablets each, which archives its binlogs.
type fixture struct {
	*cluster.Cluster
	t    *testing.T
	db   *sql.DB
	load *bank.Load
}

func start(t *testing.T, version string) *fixture {
	server := testedBinary(t, version)
	c := bank.StartCluster(t, bank.Options{
		Flavor: server.FlavorName, Server: server.Path, Replicas: 2, Tables: map[string]string{"note": noteColumns},
		Args: []string{"--backup-url", "file://" + servers.TempDir(t)},
	})
	t.Logf("%s is ready after %.1f s", server.Version, c.UpDuration.Seconds())
	return &fixture{Cluster: c, t: t, db: c.DB(bank.Keyspace)}
}

// step runs a subtest on the cluster. A failure ends the parent test, because later steps depend on
// earlier ones.
func (f *fixture) step(name string, test func(*fixture)) {
	if !f.t.Run(name, func(t *testing.T) { test(&fixture{Cluster: f.For(t), t: t, db: f.db, load: f.load}) }) {
		f.t.FailNow()
	}
}

// run runs a command that must succeed. Only the arguments in more may contain spaces.
func (f *fixture) run(command string, more ...string) string {
	f.t.Helper()
	return f.Pelorus(append(strings.Fields(command), more...)...)
}

// runJSON runs a command with --json and parses its output.
func (f *fixture) runJSON(into proto.Message, command string) {
	f.t.Helper()
	must(f.t, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(f.run(command+" --json")), into))
}

func (f *fixture) exec(statement string, args ...any) {
	f.t.Helper()
	if _, err := f.db.ExecContext(f.t.Context(), statement, args...); err != nil {
		f.t.Fatalf("%s: %v", statement, err)
	}
}

// expect checks the single value of a query. With arguments, the driver prepares the query.
func (f *fixture) expect(want, query string, args ...any) {
	f.t.Helper()
	var got sql.NullString
	if err := f.db.QueryRowContext(f.t.Context(), query, args...).Scan(&got); err != nil || got.String != want {
		f.t.Errorf("%s = %q (%v), want %q", query, got.String, err, want)
	}
}

// shard returns the status of one of the bank's shards.
func (f *fixture) shard(name string) *controlv1.ShardStatus {
	f.t.Helper()
	res := new(controlv1.GetStatusResponse)
	f.runJSON(res, "status")
	for _, k := range res.GetKeyspaces() {
		for _, s := range k.GetShards() {
			if k.GetName() == bank.Keyspace && s.GetName() == name {
				return s
			}
		}
	}
	f.t.Fatalf("there is no shard %s", name)
	return nil
}

func (f *fixture) replicas(shard *controlv1.ShardStatus) (aliases []string) {
	for _, t := range shard.GetTablets() {
		if alias := t.GetTablet().GetAlias(); alias != shard.GetShard().GetPrimary() {
			aliases = append(aliases, alias)
		}
	}
	return aliases
}

// waitHealthy waits until a shard is healthy and transfers commit.
func (f *fixture) waitHealthy(name string) {
	f.t.Helper()
	f.WaitFor(name+" to be healthy", func() error {
		if s := f.shard(name); s.GetHealth() != controlv1.Health_HEALTH_OK {
			return fmt.Errorf("%s: %v", s.GetHealth(), s.GetReasons())
		}
		return nil
	})
	f.load.WaitProgress(f.Cluster)
}

func (f *fixture) tablet(alias string) *tabletv1.FullStatus {
	f.t.Helper()
	status := new(tabletv1.FullStatus)
	f.runJSON(status, "tablet status "+alias)
	return status
}

// addr returns the address of a process that `local ps` lists.
func (f *fixture) addr(process string) string {
	f.t.Helper()
	for _, p := range f.Processes() {
		if p.Name == process {
			return fmt.Sprintf("127.0.0.1:%d", p.Port)
		}
	}
	f.t.Fatalf("there is no process %s", process)
	return ""
}

// server connects to a tablet's server with the DBA account.
func (f *fixture) server(alias string) *dba.DB {
	f.t.Helper()
	creds, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	must(f.t, err)
	db := dba.Open(dba.Config{
		Network: "tcp", Addr: f.addr("mysqld-" + alias), User: creds.DBA.User,
		Password: creds.DBA.On(f.ServerOf(alias)).Secret(),
	})
	f.t.Cleanup(db.Close)
	return db
}

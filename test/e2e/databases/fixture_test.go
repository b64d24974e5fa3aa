// Package databases tests the creation and removal of databases on real clusters.
package databases

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// password is that of every user other than root.
const password = "a password"

// fixture is a cluster that is bound to one test.
type fixture struct {
	*cluster.Cluster
	t *testing.T
	// gateways has the addresses of gateway-1, gateway-2 and so on.
	gateways []string
}

func start(t *testing.T, o cluster.Options) *fixture {
	t.Helper()
	fx := &fixture{Cluster: cluster.Start(t, o), t: t}
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleGateway {
			fx.gateways = append(fx.gateways, fmt.Sprintf("127.0.0.1:%d", p.Port))
		}
	}
	return fx
}

// run runs a scenario as a subtest. Afterward it starts the processes that the scenario has killed.
func (fx *fixture) run(name string, scenario func(*fixture)) {
	fx.t.Run(name, func(t *testing.T) {
		scenario(&fixture{Cluster: fx.For(t), t: t, gateways: fx.gateways})
	})
	if slices.ContainsFunc(fx.Processes(), func(p devcluster.Process) bool { return p.Pid == nil }) {
		fx.Up()
	}
}

func (fx *fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

// command runs a pelorus command whose arguments have no spaces.
func (fx *fixture) command(line string) string {
	fx.t.Helper()
	return fx.Pelorus(strings.Fields(line)...)
}

// store opens a direct connection to etcd.
func (fx *fixture) store() *topo.Topo {
	fx.t.Helper()
	s, err := etcd.Open(fx.EtcdConfig())
	fx.must(err)
	fx.t.Cleanup(func() { s.Close() })
	return topo.New(s)
}

// primaries returns the server of each serving shard's primary, by shard.
func (fx *fixture) primaries(keyspace string) map[string]devcluster.Process {
	fx.t.Helper()
	shards, err := fx.store().Shards(fx.t.Context(), keyspace)
	fx.must(err)
	found := map[string]devcluster.Process{}
	for _, p := range fx.Processes() {
		for _, shard := range shards {
			if shard.GetServing() && p.Name == "mysqld-"+shard.GetPrimary() {
				found[shard.GetName()] = p
			}
		}
	}
	return found
}

func (fx *fixture) onServer(server devcluster.Process, sql string) string {
	fx.t.Helper()
	out, err := fx.QueryServer(server, sql)
	fx.must(err)
	return out
}

// shardsWith returns the serving shards whose primaries have a database, in the order of names.
func (fx *fixture) shardsWith(keyspace, database string) (shards []string) {
	fx.t.Helper()
	for shard, server := range fx.primaries(keyspace) {
		if slices.Contains(strings.Split(fx.onServer(server, "SHOW DATABASES"), "\n"), database) {
			shards = append(shards, shard)
		}
	}
	slices.Sort(shards)
	return shards
}

// statusOf returns the sum of a status variable over the primaries of a keyspace.
func (fx *fixture) statusOf(keyspace, variable string) (sum int) {
	fx.t.Helper()
	for _, server := range fx.primaries(keyspace) {
		var name string
		var n int
		_, err := fmt.Sscan(fx.onServer(server, "SHOW GLOBAL STATUS LIKE "+value.String(variable)), &name, &n)
		fx.must(err)
		sum += n
	}
	return sum
}

// session is a client's connection. It is closed when its test ends.
type session struct {
	*client.Conn
	t *testing.T
}

// login returns the settings for a gateway, by its index in fixture.gateways.
func (fx *fixture) login(gateway int, user, database string) client.Config {
	cfg := client.Config{Addr: fx.gateways[gateway], User: user, Database: database}
	if user != "root" {
		cfg.Password = password
	}
	return cfg
}

func (fx *fixture) dial(cfg client.Config) session {
	fx.t.Helper()
	c, err := client.Dial(fx.t.Context(), cfg)
	fx.must(err)
	fx.t.Cleanup(func() { c.Close() })
	return session{c, fx.t}
}

func (fx *fixture) connect(gateway int, user, database string) session {
	fx.t.Helper()
	return fx.dial(fx.login(gateway, user, database))
}

// root connects to the first gateway, without a default database.
func (fx *fixture) root() session {
	fx.t.Helper()
	return fx.connect(0, "root", "")
}

func (s session) exec(statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if _, err := s.Exec(s.t.Context(), sql); err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
	}
}

// rows returns a result with a space between the columns and a semicolon between the rows.
func (s session) rows(sql string) (string, error) {
	var rows []string
	err := s.EachRow(s.t.Context(), sql, func(row []string) { rows = append(rows, strings.Join(row, " ")) })
	return strings.Join(rows, ";"), err
}

func (s session) want(sql, want string) {
	s.t.Helper()
	if got, err := s.rows(sql); got != want || err != nil {
		s.t.Errorf("%s: got %q, %v; want %q", sql, got, err, want)
	}
}

func (s session) wantError(sql string, number uint16) {
	s.t.Helper()
	if _, err := s.Exec(s.t.Context(), sql); !errno.Is(err, number) {
		s.t.Errorf("%s: got %v, want error %d", sql, err, number)
	}
}

// createFilled creates a database whose table t has one row, with the database's name. clauses
// follow the name.
func (s session) createFilled(name, clauses string) {
	s.t.Helper()
	table := value.Ident(name) + ".t"
	s.exec("CREATE DATABASE "+value.Ident(name)+" "+clauses,
		"CREATE TABLE "+table+" (id INT PRIMARY KEY, name VARCHAR(64)) CHARSET utf8mb4",
		"INSERT INTO "+table+" VALUES (1, "+value.String(name)+")")
}

// wantFilled checks the row of createFilled.
func (s session) wantFilled(name string) {
	s.t.Helper()
	s.want("SELECT name FROM "+value.Ident(name)+".t", name)
}

func (s session) createUser(name string) {
	s.t.Helper()
	s.exec("CREATE USER " + name + " IDENTIFIED BY " + value.String(password))
}

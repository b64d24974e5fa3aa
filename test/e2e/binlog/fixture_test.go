package binlog

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// keyspace has the merged binlog. consumer and password are those of a user who may read it.
const keyspace, consumer, password = "shop", "repl", "Repl-secret-1"

// options describes a cluster. The zero value has one gateway, one control node and no replicas.
type options struct {
	cluster.Options
	gateways, controls, replicas int
	// moreKeyspaces is YAML that continues the list of keyspaces.
	moreKeyspaces string
	// enable has further flags for "pelorus changes binlog enable".
	enable []string
}

// fixture is a cluster whose keyspace has two shards, no tables and a merged binlog.
type fixture struct {
	*cluster.Cluster
	t       *testing.T
	options options
	// gateways has root's connections to each gateway. db is the first.
	gateways []*sql.DB
	db       *sql.DB
	// replica is nil unless the fixture is a result of withReplica.
	replica *follower.Follower
}

func start(t *testing.T, o options) fixture {
	t.Helper()
	o.Config = fmt.Sprintf("gateways: %d\ncontrols: %d\nkeyspaces:\n  - {name: %s, shards: 2, replicas: %d}\n%s",
		max(o.gateways, 1), max(o.controls, 1), keyspace, o.replicas, o.moreKeyspaces)
	fx := fixture{Cluster: cluster.Start(t, o.Options), t: t, options: o}
	fx.gateways = bank.GatewaysFor(t, fx.Cluster, keyspace)
	fx.db = fx.gateways[0]
	fx.Pelorus(append([]string{"changes", "binlog", "enable", keyspace}, o.enable...)...)
	plugin := "caching_sha2_password"
	if fx.Flavor == servers.MariaDB { // its replicas lack that plugin
		plugin = "mysql_native_password"
	}
	fx.exec(fmt.Sprintf("CREATE USER %s IDENTIFIED WITH %s BY '%s'", consumer, plugin, password),
		"GRANT REPLICATION SLAVE ON *.* TO "+consumer)
	return fx
}

// withReplica starts a server of the cluster's version that replicates the log from its start.
func (fx fixture) withReplica() fixture {
	fx.t.Helper()
	fx.replica = follower.Start(fx.t, fx.Flavor, fx.options.Server)
	// The first database is older than the log. A dump would create it.
	var name, create string
	fx.must(fx.db.QueryRowContext(fx.t.Context(), "SHOW CREATE DATABASE "+keyspace).Scan(&name, &create))
	conn, err := fx.replica.DB.Conn(fx.t.Context())
	fx.must(err)
	defer conn.Close()
	for _, statement := range []string{"SET sql_log_bin = 0", create, "SET sql_log_bin = 1"} {
		_, err := conn.ExecContext(fx.t.Context(), statement)
		fx.must(err)
	}
	fx.replica.Follow(fx.source(0))
	return fx
}

// source returns gateway i, from 0, with the consumer's account.
func (fx fixture) source(i int) follower.Source {
	var addrs []string
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleGateway {
			addrs = append(addrs, fmt.Sprint("127.0.0.1:", p.Port))
		}
	}
	return follower.Source{Addr: addrs[i], User: consumer, Password: password}
}

// run runs a subtest on the same cluster and replica.
func (fx fixture) run(name string, test func(fixture)) bool {
	return fx.t.Run(name, func(t *testing.T) {
		sub := fx
		sub.t = t
		sub.Cluster = fx.For(t)
		if fx.replica != nil {
			sub.replica = fx.replica.For(t)
		}
		test(sub)
	})
}

func (fx fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

// exec runs statements on one connection to the first gateway.
func (fx fixture) exec(statements ...string) {
	fx.t.Helper()
	conn, err := fx.db.Conn(fx.t.Context())
	fx.must(err)
	defer conn.Close()
	for _, statement := range statements {
		if _, err := conn.ExecContext(fx.t.Context(), statement); err != nil {
			fx.t.Fatalf("%.200s: %v", statement, err)
		}
	}
}

// fill inserts the rows 1 to n. Each # in row stands for the number.
func (fx fixture) fill(table string, n int, row string) {
	fx.t.Helper()
	rows := make([]string, n)
	for i := range rows {
		rows[i] = "(" + strings.ReplaceAll(row, "#", fmt.Sprint(i+1)) + ")"
	}
	fx.exec("INSERT INTO " + table + " VALUES " + strings.Join(rows, ","))
}

// awaitReplica waits until the replica has the tables and rows of the keyspace's first database,
// and of any further ones.
func (fx fixture) awaitReplica(further ...string) {
	fx.t.Helper()
	fx.replica.AwaitEqual(fx.db, append(further, keyspace)...)
}

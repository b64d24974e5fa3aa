package sqlfuzz

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

const hangTimeout = 2 * time.Minute

// server is a database server with a direct connection in UTC.
type server struct {
	*servers.Server
	conn *client.Conn
}

// fleet holds the servers of one flavor, which successive clusters reuse.
type fleet struct {
	t       *testing.T
	flavor  string
	servers []server
	creds   credentials.Credentials
	// explains has the operators that generate counts in the queries' plans.
	explains []string
	// replays, unless it is nil, has every participant of a commit replayed.
	replays *replayer
}

// take returns n servers with empty databases, and replaces those that have crashed.
func (f *fleet) take(t *testing.T, n int) []server {
	if len(f.servers) == 0 {
		f.creds = provision.SharedCredentials()
	}
	f.servers = slices.DeleteFunc(f.servers, func(s server) bool { return s.conn.Ping(t.Context()) != nil })
	for len(f.servers) < n {
		s := server{Server: servers.StartWith(f.t, f.flavor, servers.Options{Extra: []string{ // these save CPU time
			"loose-innodb-log-writer-threads = OFF", "innodb-sync-spin-loops = 0", "innodb-stats-persistent = OFF",
			"innodb-file-per-table = OFF",
		}})}
		var err error
		s.conn, err = client.Dial(t.Context(), client.Config{
			Addr: s.Addr, User: "root", MultiStatements: true,
			InitSQL: []string{"SET time_zone = '+00:00', foreign_key_checks = 0"}, // reset deletes in any order
		})
		must(t, err)
		f.t.Cleanup(func() { _ = s.conn.Close() })
		execute(t, s.conn, bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)...)
		accounts := provision.New(f.t, s.Server, f.creds,
			map[string]string{script.Sharded: script.Sharded, script.Unsharded: script.Unsharded})
		must(t, accounts.Sync(t.Context(), map[string]*topov1.User{"root": userstest.Root()}, nil))
		execute(t, s.conn, autoinc.SetupSQL("CURRENT_USER", f.creds.App.User)...)
		f.servers = append(f.servers, s)
	}
	for _, s := range f.servers[:n] {
		for _, db := range []string{script.Sharded, script.Unsharded} {
			execute(t, s.conn, "DROP DATABASE IF EXISTS "+db, "CREATE DATABASE "+db+" CHARACTER SET utf8mb4")
		}
	}
	return f.servers[:n]
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func execute(t *testing.T, c *client.Conn, statements ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	for _, sql := range statements {
		if _, err := c.Exec(ctx, sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}

// cluster is a schema on a reference server and behind a gateway.
type cluster struct {
	t         *testing.T
	reference server
	unsharded server
	shards    []server
	addr      string
	topo      *topo.Topo
	// secondAddr is the address of a second gateway, and relay is between the gateways and the
	// shards. Only concurrent scripts have them.
	secondAddr string
	relay      *relay
	// waitTolerance is how long only a gateway may wait for a lock before that is a difference.
	waitTolerance time.Duration
	// inputs returns the current vschemas, which DDL can change.
	inputs func() map[string]vschema.Input
	// hasForeignKeys is true if a write can change any table.
	hasForeignKeys bool
	tables         []*table
	want, got      *session // on the reference server and on the gateway
	stats          *stats
	applied        []string // statements that have run without a difference since the tables were emptied
	// tamper, if not nil, changes the statements that the gateway receives.
	tamper *strings.Replacer
}

// start creates the schema of s behind a new gateway, which stops when t ends.
func (f *fleet) start(t *testing.T, s script.Script) *cluster {
	all := f.take(t, s.Shards+2)
	c := &cluster{t: t, reference: all[0], unsharded: all[1], shards: all[2:], stats: newStats()}
	c.hasForeignKeys = s.HasForeignKeys()
	_, steps := s.Steps()
	isConcurrent := len(steps) > 0
	if isConcurrent {
		c.waitTolerance = defaultWaitTolerance
		c.relay = &relay{}
		c.shards = c.relay.interpose(t, c.shards)
	}
	top := topo.New(mem.New())
	c.inputs = func() map[string]vschema.Input {
		inputs, err := top.VSchemaInputs(t.Context())
		must(t, err)
		return inputs
	}
	must(t, clusterversion.Create(t.Context(), top, upgrade.Own())) // for global indexes
	for i, keyspace := range []string{script.Unsharded, script.Sharded} {
		c.createKeyspace(top, keyspace, s.VSchemas[keyspace], uint32(100*(i+1)))
	}
	_, err := top.PutUser(t.Context(), userstest.Root(), 0)
	must(t, err)
	f.replays.attach(t, f.creds, c)
	cfg := gateway.DefaultConfig()
	// Many shards would each get a cap of one row, so that no join would be small.
	if s.Shards > 2 {
		cfg.SmallInputRows = 20 * s.Shards
	}
	c.addr = f.startGatewayWith(t, top, cfg)
	c.topo = top
	t.Cleanup(c.disconnect)
	c.want, c.got = c.connect(c.reference.Addr), c.connect(c.addr)
	execute(t, c.want.conn, s.Schema...)
	execute(t, c.got.conn, s.Schema...)
	if isConcurrent {
		c.secondAddr = f.startGateway(t, top)
	} else {
		c.dropSomeIndexes()
	}
	c.describeTables()
	return c
}

// startGateway returns the address of a new gateway, which stops when t ends.
func (f *fleet) startGateway(t *testing.T, top *topo.Topo) string {
	return f.startGatewayWith(t, top, gateway.DefaultConfig())
}

func (f *fleet) startGatewayWith(t *testing.T, top *topo.Topo, cfg gateway.Config) string {
	cfg.Listen = fmt.Sprint("127.0.0.1:", servers.FreePort(t))
	cfg.HTTP = "127.0.0.1:0"
	cfg.DrainTime = 0
	cfg.CommitHooks = f.replays.hooks()
	cfg.StallTimeout = 0
	// Some inputs stay below 8 rows, and the others change the order of their joins.
	cfg.SmallInputRows = cmp.Or(cfg.SmallInputRows, 8)
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	done := make(chan error, 1)
	go func() {
		done <- gateway.Serve(t.Context(), cfg, f.creds, top, log)
	}()
	t.Cleanup(func() { must(t, <-done) })
	return cfg.Listen
}

// dropSomeIndexes drops the global indexes of about half of the tables, whose statements then ask
// all shards. The choice depends only on what a reduced script keeps.
func (c *cluster) dropSomeIndexes() {
	_, tables, err := c.shards[0].conn.QueryAll(c.t.Context(), "SELECT TABLE_NAME, TABLE_COMMENT FROM "+
		"information_schema.TABLES WHERE TABLE_SCHEMA = '"+script.Sharded+"'")
	must(c.t, err)
	for _, table := range tables {
		name := table[0].String()
		// The comment starts with the name of the indexed table.
		owner, _, _ := strings.Cut(table[1].String(), "/")
		keeps := (int(crc32.ChecksumIEEE([]byte(owner)))+len(c.shards))%2 == 0
		if keeps || !reserved.IsIndexTable(name) {
			continue
		}
		for _, s := range c.shards {
			execute(c.t, s.conn, "DROP TABLE "+script.Sharded+"."+name)
		}
	}
}

func (c *cluster) serversOf(keyspace string) []server {
	if keyspace == script.Unsharded {
		return []server{c.unsharded}
	}
	return c.shards
}

func (c *cluster) createKeyspace(top *topo.Topo, name, doc string, uid uint32) {
	t, ctx := c.t, c.t.Context()
	must(t, top.CreateKeyspace(ctx, &topov1.Keyspace{Name: &name}))
	if doc != "" {
		_, err := top.PutVSchema(ctx, name, &topov1.VSchema{Json: &doc}, 0)
		must(t, err)
	}
	ranges, err := vindex.SplitEven(len(c.serversOf(name)))
	must(t, err)
	for i, s := range c.serversOf(name) {
		uid++
		alias, shard := topo.Alias("zone1", uid), ranges[i].Name()
		must(t, top.CreateShard(ctx, &topov1.Shard{
			Keyspace: &name, Name: &shard, Term: new(uint64(1)), Primary: &alias, Serving: new(true),
		}))
		must(t, top.CreateTablet(ctx, &topov1.Tablet{
			Alias: &alias, Cell: new("zone1"), Uid: new(uid), Keyspace: &name, Shard: &shard,
			Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new("127.0.0.1"), MysqlPort: new(uint32(s.Port)),
			MysqlSocket: &s.Socket, Flavor: &s.Flavor, ServerVersion: &s.Version,
		}))
	}
}

func (c *cluster) connect(addr string) *session {
	ctx, cancel := context.WithTimeout(c.t.Context(), hangTimeout)
	defer cancel()
	s := &session{prepared: map[string]*client.Stmt{}, isReference: addr == c.reference.Addr}
	var err error
	_ = retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) { // err is the cause of a timeout
		s.conn, err = client.Dial(ctx, client.Config{
			Addr: addr, User: "root", Database: script.Sharded, DeprecateEOF: true,
			InitSQL: []string{"SET timestamp = 1700000000"}, // MariaDB stores the time for a NULL TIMESTAMP
		})
		return err == nil, nil
	})
	must(c.t, err)
	return s
}

func (c *cluster) disconnect() {
	for _, s := range []*session{c.want, c.got} {
		if s != nil {
			_ = s.conn.Close()
		}
	}
}

// reset starts new sessions and empties the tables. TRUNCATE is slow, so it is used only to restart
// AUTO_INCREMENT.
func (c *cluster) reset() {
	c.disconnect()
	c.want, c.got, c.applied = c.connect(c.reference.Addr), c.connect(c.addr), nil
	for _, t := range c.tables {
		if !t.written {
			continue
		}
		for _, s := range append([]server{c.reference}, c.serversOf(t.Database.Name)...) {
			execute(c.t, s.conn, "DELETE FROM "+t.String())
		}
		t.written = t.lookup
		if t.auto {
			execute(c.t, c.want.conn, "TRUNCATE "+t.String())
			execute(c.t, c.got.conn, "TRUNCATE "+t.String())
		}
	}
}

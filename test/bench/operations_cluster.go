package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/blog"
	"github.com/pelorusdb/pelorus/test/harness/slow"
)

// operationsBench runs one part of the operations benchmark.
type operationsBench struct {
	*fixture
	cfg    *config
	part   string
	data   blog.Data
	random *rand.Rand
	report *operationsReport
	out    io.Writer

	direct, sharded *side
	proxies         []*slow.Proxy
}

// side is the one server, or the gateway with its shards.
type side struct {
	*target
	conns []*client.Conn // one for each client
	idle  operationSample
}

func (b *operationsBench) sides() []*side { return []*side{b.direct, b.sharded} }

func (b *operationsBench) clusterFile() string {
	replication := "replicas: 0, durability: none"
	if b.part == partSemiSync {
		replication = "replicas: 1, durability: semi_sync"
	}
	const file = "{flavor: %s, cells: [zone1], " +
		"keyspaces: [{name: plain, shards: 1, %s}, {name: blog, shards: %d, %[2]s}]}"
	return fmt.Sprintf(file, b.cfg.Flavor, replication, b.cfg.operations.Shards)
}

func (b *operationsBench) run(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	bin, err := filepath.Abs(b.cfg.pelorus)
	if err != nil {
		return err
	}
	fmt.Fprintf(b.out, "starting a cluster (%s) for the part %s\n", b.cfg.Flavor, b.part)
	b.direct = &side{target: &target{name: targetDirect, user: benchUser, db: "plain"}}
	b.sharded = &side{target: &target{name: targetPlain, user: "root", db: "blog"}}
	files := map[string]string{"cluster.yaml": b.clusterFile()}
	b.fixture, err = startCluster(ctx, &config{profile: b.cfg.profile}, bin, dir, files)
	if b.fixture != nil {
		defer b.stop()
	}
	if err != nil {
		return err
	}
	// After the load, servers keep flushing pages for a while, so they are idle only before it.
	steps := []func(context.Context) error{b.findSides, b.createTables, b.measureIdle, b.load, b.measureAll}
	if b.part != partCPU {
		steps = []func(context.Context) error{b.findSides, b.insertProxies, b.createTables, b.load, b.measureAll}
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (b *operationsBench) stop() {
	b.direct.disconnect()
	b.sharded.disconnect()
	b.close(b.out)
	for _, p := range b.proxies {
		p.Close()
	}
}

func isPrimaryServer(p devcluster.Process) bool {
	return p.Role == devcluster.RoleMysqld && p.TabletType == "primary"
}

func (b *operationsBench) findSides(ctx context.Context) error {
	if err := b.addTargets([]*target{b.direct.target, b.sharded.target}); err != nil {
		return err
	}
	for _, p := range b.processes {
		switch {
		case p.Keyspace == b.direct.db && isPrimaryServer(p):
			b.direct.port = p.Port
		case p.Keyspace == b.direct.db: // a plain server would have no agent
		case p.Role != devcluster.RoleMysqld && p.Role != devcluster.RoleGateway:
			b.sharded.managers = append(b.sharded.managers, *p.Pid)
		}
	}
	err := b.createUser(ctx)
	b.report.Server = b.version
	return err
}

func (s *side) connect(ctx context.Context, clients int) error {
	for range clients {
		c, err := s.dial(ctx)
		if err != nil {
			return fmt.Errorf("connect to %s: %w", s.name, err)
		}
		s.conns = append(s.conns, c)
	}
	return nil
}

func (s *side) disconnect() {
	for _, c := range s.conns {
		_ = c.Close() // its server is about to stop
	}
	s.conns = nil
}

func (b *operationsBench) createTables(ctx context.Context) error {
	for _, s := range b.sides() {
		if err := s.connect(ctx, b.cfg.scale.Clients); err != nil {
			return err
		}
		if err := s.conns[0].ExecAll(ctx, blog.Schema(s == b.sharded)...); err != nil {
			return fmt.Errorf("create the tables on %s: %w", s.name, err)
		}
	}
	return nil
}

func (b *operationsBench) measureIdle(ctx context.Context) error {
	const settle = 3 * time.Second
	if err := retry.Sleep(ctx, settle); err != nil {
		return err
	}
	wait := func() error { return retry.Sleep(ctx, time.Duration(b.cfg.Seconds)*time.Second) }
	return fanout.All(len(b.sides()), b.sides(), func(_ int, s *side) (err error) {
		s.idle, err = b.measureCPU(s, wait)
		return err
	})
}

// load fills the tables, and has the gateway read each row that operations find by a global key.
func (b *operationsBench) load(ctx context.Context) error {
	statements := append(b.data.Load(), "ANALYZE TABLE users, posts, comments")
	for _, s := range b.sides() {
		if err := s.conns[0].ExecAll(ctx, statements...); err != nil {
			return fmt.Errorf("load the tables on %s: %w", s.name, err)
		}
	}
	keys := make([]blog.Keys, b.data.Posts())
	for i := range keys {
		keys[i] = blog.Keys{User: i + 1, Post: i + 1}
	}
	if _, err := runOperation(ctx, blog.UserByEmail(), b.sharded.conns, keys[:b.data.Users]); err != nil {
		return err
	}
	_, err := runOperation(ctx, blog.PostByID(), b.sharded.conns, keys)
	return err
}

// restartGateway empties the gateway's cache of key locations, and shrinks it for cacheSmall.
func (b *operationsBench) restartGateway(ctx context.Context, cache string) error {
	b.sharded.disconnect()
	if cache == cacheSmall {
		// Unlike a flag, the variable does not stop a release that has no such cache.
		b.env = append(b.env, fmt.Sprint("PELORUS_GATEWAY_KEY_LOCATIONS=", b.data.Users/keysPerLocation))
	}
	if _, err := b.pelorus(ctx, "local", "restart", "--dir", b.dir, b.gatewayProcess().Name); err != nil {
		return err
	}
	if err := b.listProcesses(ctx); err != nil {
		return err
	}
	b.sharded.proxy = *b.gatewayProcess().Pid
	return b.sharded.connect(ctx, b.cfg.scale.Clients)
}

// insertProxies replaces the port in each primary's tablet record with that of a delaying proxy.
// The gateway and the replicas follow the record. Unlike netem, this needs no privileges.
func (b *operationsBench) insertProxies(ctx context.Context) error {
	cfg, err := b.etcdConfig()
	if err != nil {
		return err
	}
	store, err := etcd.Open(cfg)
	if err != nil {
		return err
	}
	defer store.Close()
	for _, p := range b.processes {
		if !isPrimaryServer(p) {
			continue
		}
		proxy, err := slow.StartProxy(fmt.Sprint("127.0.0.1:", p.Port))
		if err != nil {
			return err
		}
		proxy.SetDelay(networkDelay)
		b.proxies = append(b.proxies, proxy)
		if p.Keyspace == b.direct.db {
			b.direct.port = proxy.Port
		}
		err = topo.New(store).UpdateTablet(ctx, p.Tablet, func(record *topov1.Tablet) error {
			record.MysqlPort = new(uint32(proxy.Port))
			return nil
		})
		if err != nil {
			return fmt.Errorf("put a proxy in front of %s: %w", p.Name, err)
		}
	}
	for _, p := range b.processes {
		if p.Role == devcluster.RoleMysqld && !isPrimaryServer(p) {
			if err := b.awaitProxiedSource(ctx, p); err != nil {
				return fmt.Errorf("wait until %s replicates through a proxy: %w", p.Name, err)
			}
		}
	}
	return nil
}

func (b *fixture) etcdConfig() (cfg etcd.Config, _ error) {
	local, err := devcluster.ReadAccess(b.dir)
	if err != nil {
		return cfg, err
	}
	for _, p := range b.processes {
		if p.Role == devcluster.RoleTopo {
			cfg.Endpoints = append(cfg.Endpoints, fmt.Sprint("127.0.0.1:", p.Port))
		}
	}
	cfg.Logger = slog.New(slog.DiscardHandler)
	cfg.Node, err = transport.Open(transport.Config{CertsDir: string(local.Certs)}, certs.Control, cfg.Logger)
	return cfg, err
}

func (b *operationsBench) awaitProxiedSource(ctx context.Context, replica devcluster.Process) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	creds, err := credentials.Load(filepath.Join(b.dir, "credentials.yaml"))
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, client.Config{
		Addr: fmt.Sprint("127.0.0.1:", replica.Port), User: creds.DBA.User, Password: creds.DBA.On(replica).Secret(),
	})
	if err != nil {
		return err
	}
	defer c.Close()
	for retry.Sleep(ctx, pollInterval) == nil {
		columns, rows, err := c.QueryAll(ctx, "SHOW REPLICA STATUS")
		if err != nil {
			return err
		}
		port := slices.IndexFunc(columns, func(c wire.Column) bool { return strings.HasSuffix(c.Name, "_Port") })
		isSource := func(p *slow.Proxy) bool { return rows[0][port].String() == strconv.Itoa(p.Port) }
		if len(rows) > 0 && slices.ContainsFunc(b.proxies, isSource) {
			return nil
		}
	}
	return ctx.Err()
}

// Package gateway implements the proxy that applications connect to. It speaks the MySQL protocol
// and sends each statement directly to the servers that store its rows. It has no persistent state.
//
// The gateway learns each shard's primary from the topology and does not communicate with agents.
// It calls a control node only to read a merged binlog.
package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/clock"
	"github.com/pelorusdb/pelorus/internal/gateway/crashguard"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/mirror"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/proxied"
	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
	"github.com/pelorusdb/pelorus/internal/gateway/tracing"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// Run serves clients until ctx is done. It then waits up to Config.DrainTime for running statements
// and open transactions to finish.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	creds := credentials.Credentials{App: credentials.Login{User: "pelorus_app"}}
	if cfg.CredentialsFile != "" {
		var err error
		if creds, err = credentials.Watch(ctx, cfg.CredentialsFile, log); err != nil {
			return err
		}
	}
	node, err := transport.Open(cfg.Security, certs.Gateway, log)
	if err != nil {
		return err
	}
	ctx = node.WithServerPolicy(ctx)
	store, err := etcd.Open(etcd.Config{
		Endpoints: cfg.Etcd, Prefix: cfg.Prefix, Logger: log, Auth: cfg.EtcdAuth, Node: node,
	})
	if err != nil {
		return err
	}
	defer store.Close()
	limitHeap(cfg.memory(), log)
	guard := lineage.NewGuard(store, lineage.Config{Log: log})
	guardCtx, stopGuard := context.WithCancel(context.WithoutCancel(ctx)) // it runs while clients drain
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stopGuard()
	wg.Go(func() { guard.Run(guardCtx) })
	g := newGateway(cfg, creds, topo.New(guard).WithLogger(log), log)
	g.node = node
	return g.run(ctx)
}

// Serve is like Run for a caller that has opened the topology and validated cfg.
func Serve(ctx context.Context, cfg Config, creds credentials.Credentials, t *topo.Topo, log *slog.Logger) error {
	return newGateway(cfg, creds, t, log).run(ctx)
}

func newGateway(cfg Config, creds credentials.Credentials, t *topo.Topo, log *slog.Logger) *gateway {
	reg := obs.NewRegistry("gateway")
	return &gateway{
		cfg: cfg, log: log, creds: creds, topo: t, reg: reg,
		id: rand.Text(), started: time.Now(), insightKey: rand.Text(),
		digests:  digests.New(digests.Config{MaxDigests: cfg.MaxDigests, SlowTime: cfg.SlowQueryTime, Log: log}, reg),
		hotKeys:  hotkeys.New(),
		hotRows:  hotrows.New(),
		crashes:  crashguard.New(crashguard.Config{Topo: t, Secret: creds.App.Secret, Log: log}),
		accounts: logins.NewDirectory(cfg.MaxUserConnections),
		memory:   budget.New(int64(cfg.memory()/2), memoryWaitTimeout),
		buffer:   route.NewBufferLimiter(cfg.BufferStatements, cfg.BufferBytes),

		clusterVersion: clusterversion.NewTracker(t, upgrade.Own(), nil, log),
	}
}

type gateway struct {
	node      *transport.Node
	cfg       Config
	log       *slog.Logger
	creds     credentials.Credentials
	topo      *topo.Topo
	reg       *prometheus.Registry
	targets   *discovery.Watcher
	schemas   *schematrack.Tracker
	clock     *clock.Clock
	accounts  *logins.Directory
	code      *coderegistry.Registry
	audit     *audit.Log
	shared    *session.Shared
	memory    *budget.Budget       // for large statements
	buffer    *route.BufferLimiter // statements buffered during a failover
	evictions evictionCounts
	logins    loginCheck
	conns     atomic.Int64
	ready     atomic.Bool
	draining  atomic.Bool // shutdown has started

	id             string // see bus.Gateway.ID
	clusterVersion *clusterversion.Tracker
	started        time.Time
	insightKey     string // see package insight
	undoSessions   undoSessions
	rehearsals     mirror.Service
	crashes        *crashguard.Guard
	digests        *digests.Recorder
	hotKeys        *hotkeys.Tracker
	hotRows        *hotrows.Queues
	rules          rules.Set
	rulesMu        sync.Mutex // serializes reloadRules
	rulesLoads     uint64     // numbers the choices of audited tables
}

func (g *gateway) run(ctx context.Context) error {
	// Background tasks keep running until the last client has disconnected.
	workCtx, cancelWork := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancelWork()
	var addr net.Addr
	addr, err := net.ResolveTCPAddr("tcp", g.cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for clients: %w", err)
	}
	if g.audit, err = audit.Open(g.cfg.AuditLog, g.log); err != nil {
		return err
	}
	defer g.audit.Close()
	g.undoSessions = undoSessions{g: g, ctx: workCtx, open: map[string]*undoSession{}}
	g.targets = discovery.NewWatcher(g.topo, discovery.Config{
		NewPool: g.newPool, NewSourcePool: g.newSourcePool, Login: g.creds.App, Cell: g.cfg.Cell, Log: g.log,
	})
	defer g.targets.Close()
	wg.Go(func() { g.targets.Run(workCtx) })
	g.code = coderegistry.New(g.topo)
	wg.Go(func() { g.code.Watch(workCtx) })
	g.clock = clock.New(clock.Primaries(g.targets), g.log)
	wg.Go(func() { g.clock.Run(workCtx) })
	g.schemas = schematrack.New(g.targets, g.topo, g.id, g.log)
	g.reg.MustRegister(g.schemas)
	wg.Go(func() { g.schemas.Run(workCtx) })
	wg.Go(func() { g.watchAccounts(workCtx) })
	var open ports
	defer open.close()
	// A shared port is opened last, because that takes the clients away from the previous gateway.
	if !g.cfg.ReusePort {
		if open, err = g.openPorts(); err != nil {
			return err
		}
		addr = open.clients.Addr()
	}
	if err := g.initShared(ctx); err != nil || g.shared == nil {
		return err
	}
	defer g.shared.Backend.Committer.Close()
	defer g.shared.Backend.Replicas.Close()
	if g.shared.Tracer, err = tracing.Open(workCtx, g.cfg.Traces, g.cfg.TraceSampleRate, g.log); err != nil {
		return err
	}
	defer g.shared.Tracer.Close()
	g.shared.Name = gatewayName(addr)
	g.shared.Binlogs = binlogdump.NewClient(g.node, g.creds.App.Secret)
	wg.Go(func() { g.watchControlNodes(workCtx) })
	g.shared.Insight = insight.NewCluster(g.topo, g.node,
		&insight.Gateway{Name: g.shared.Name, Service: insightService{g}})
	defer g.shared.Insight.Close()
	if g.awaitRules(ctx) != nil {
		return nil // ctx is done
	}
	wg.Go(func() { g.watchRules(workCtx) })
	wg.Go(func() { g.crashes.Run(workCtx) })
	wg.Go(func() { g.rehearsals.Run(workCtx, g.mirrorConfig()) })
	wg.Go(func() { g.digests.Run(workCtx) })
	wg.Go(func() { g.hotKeys.Run(workCtx) })
	wg.Go(func() { g.shared.Clients.Run(workCtx) })
	wg.Go(func() { g.shared.Backend.Deadlocks.Run(workCtx) })
	wg.Go(func() { g.evictionLoop(workCtx) })
	wg.Go(func() { g.checkLogins(workCtx) })
	// Joining the bus also gives the gateway its range of connection IDs.
	register := func() <-chan struct{} { return g.joinBus(workCtx, &wg, addr) }
	if err := g.clusterVersion.Join(ctx, register); err != nil {
		return err
	}
	sighting := bus.Sighting{Name: gatewayName(addr), Release: version.Version, Cell: g.cfg.Cell}
	wg.Go(func() { sighting.Keep(workCtx, g.topo) })
	g.clock.Await(ctx)
	g.ready.Store(true)
	if g.cfg.ReusePort {
		if open, err = g.openPorts(); err != nil {
			return err
		}
	}
	lis := open.clients
	g.log.Info("gateway is serving", "listen", lis.Addr().String(), "version", g.shared.Version)
	acceptCtx, stopAccepting := context.WithCancel(workCtx)
	wg.Go(func() {
		select {
		case <-ctx.Done():
			g.draining.Store(true)
			_ = retry.Sleep(acceptCtx, g.cfg.acceptDelay()) // it ends early if accepting has failed
			stopAccepting()
		case <-acceptCtx.Done():
		}
	})
	wg.Go(func() {
		if g.clusterVersion.Run(workCtx) != nil {
			stopAccepting()
		}
	})
	stop := context.AfterFunc(acceptCtx, func() {
		g.draining.Store(true)
		_ = lis.Close()
		if g.cfg.ReusePort { // see listen: a third listener would get no connections
			open.stopHTTP()
		}
	})
	defer stop()
	var sessions sync.WaitGroup
	serveCtx, endSessions := context.WithCancel(workCtx)
	defer endSessions()
	sessions.Go(func() { g.runEvents(workCtx, acceptCtx) })
	err = g.accept(acceptCtx, lis, func(nc net.Conn) {
		sessions.Go(func() {
			defer g.conns.Add(-1)
			defer g.recoverPanic(nc)
			session.Serve(workCtx, serveCtx, nc, g.shared)
		})
	})
	stopAccepting()
	linger := g.lingerTime(lis)
	g.shared.LingerUntil.Store(time.Now().Add(linger).UnixNano())
	defer time.AfterFunc(min(loginGraceTime, g.cfg.DrainTime/4), endSessions).Stop()
	g.drain(&sessions, linger+g.cfg.DrainTime, cancelWork)
	g.leaveBacklog(context.WithoutCancel(ctx))
	return cmp.Or(g.clusterVersion.Refusal(), err)
}

// loginGraceTime is how long sessions are left alone after the listener has closed. The last
// clients are still logging in then, and no pool checks a new connection before its first use.
const loginGraceTime = time.Second

// successorLinger is the least time for which a replaced gateway lingers. No client waits for it
// to exit.
const successorLinger = time.Minute

// lingerTime returns how long sessions can still begin statements, now that lis has closed.
func (g *gateway) lingerTime(lis net.Listener) time.Duration {
	if g.clusterVersion.Refusal() != nil {
		return 0 // this binary must not serve the cluster any longer
	}
	if !g.cfg.ReusePort {
		return g.cfg.DrainLinger
	}
	successor, err := net.DialTimeout(lis.Addr().Network(), lis.Addr().String(), time.Second)
	if err != nil {
		return g.cfg.DrainLinger
	}
	_ = successor.Close()
	return max(g.cfg.DrainLinger, successorLinger)
}

// drain waits for the sessions to finish after shutdown has started. It disconnects those that
// remain after timeout.
func (g *gateway) drain(sessions *sync.WaitGroup, timeout time.Duration, disconnect func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		sessions.Wait()
	}()
	limit := time.NewTimer(timeout)
	defer limit.Stop()
	select {
	case <-done:
	case <-limit.C:
		g.log.Warn("drain time expired; disconnecting remaining clients", "clients", g.conns.Load(),
			"drain_time", timeout)
	}
	// Sessions roll back when they are disconnected, so this waits for them again.
	disconnect()
	<-done
}

// newPool creates the connection pool for one database on one server.
func (g *gateway) newPool(t *topov1.Tablet, socket, db string) *pool.Pool {
	return pool.New(g.tabletPoolConfig(t, socket, db))
}

func (g *gateway) tabletPoolConfig(t *topov1.Tablet, socket, db string) pool.Config {
	cfg := g.poolConfig(topo.ServerAddr(t), socket, db)
	cfg.Login = g.creds.App.On(t)
	return cfg
}

// newSourcePool creates the connection pool for the source of an import.
func (g *gateway) newSourcePool(addr string, account *pool.External) *pool.Pool {
	cfg := g.poolConfig(addr, "", pool.NoDatabase().Name)
	cfg.External = account
	cfg.Login = g.creds.App // it only keys the names of locks
	return pool.New(cfg)
}

func (g *gateway) poolConfig(addr, socket, db string) pool.Config {
	if g.cfg.TCPOnly {
		socket = ""
	}
	return pool.Config{
		Dial: client.Config{
			Addr: addr, Socket: socket, Database: db,
			LocalFiles: true, ConnectTimeout: 5 * time.Second, MaxPacket: 1 << 30, TLSPolicy: g.node.ServerPolicy,
			Attrs: map[string]string{"program_name": "pelorus-gateway"},
		},
		Max: g.cfg.PoolSize, Shared: true, Wait: g.cfg.PoolWait, IdleTimeout: g.cfg.PoolIdle, MaxHandles: 50,
		StallTimeout: g.cfg.StallTimeout, PeerTimeout: serverPeerTimeout, Log: g.log,
	}
}

// serverPeerTimeout is how long a server waits for the gateway to read a result or to send the next
// command. One shard's rows stay unread for as long as a slow client reads those of the others, and
// a transaction's other connections stay idle meanwhile. The gateway itself ends a client that has
// stopped, so this only limits what a frozen gateway keeps.
const serverPeerTimeout = 7 * 24 * time.Hour

// primaryPool returns the pool of the serving primary at addr, or nil.
func (g *gateway) primaryPool(addr string) *pool.Pool {
	for _, ks := range g.targets.Current().Keyspaces {
		for _, sh := range ks.Shards {
			if sh.Primary != nil && sh.Primary.Pool.Addr() == addr {
				return sh.Primary.Pool
			}
		}
	}
	return nil
}

// managedVersionTimeout is how long the gateway waits for a server managed by Pelorus before it
// announces the version of an adopted server. The wait is needed because keyspaces are discovered
// one at a time.
const managedVersionTimeout = 3 * time.Second

// initShared waits until the server version is known, and creates the state that sessions share. A
// configured version stands in for it only if the cluster has no server yet.
func (g *gateway) initShared(ctx context.Context) error {
	var serverVersion, flavor string
	timeout := time.NewTimer(managedVersionTimeout)
	defer timeout.Stop()
	for timedOut := false; ; {
		// This precedes Current, so that no change is missed.
		changed := g.targets.Changed()
		snap := g.targets.Current()
		if snap.ServerVersion != "" && (snap.Managed || timedOut) {
			serverVersion, flavor = announcedVersion(snap.ServerVersion, snap.Flavor), snap.Flavor
			break
		}
		if timedOut && g.cfg.Version != "" {
			serverVersion = g.cfg.Version
			break
		}
		select {
		case <-changed:
		case <-timeout.C:
			timedOut = true
		case <-ctx.Done():
			return nil
		}
	}
	// Until the users are loaded, every login would be refused.
	if g.accounts.Await(ctx, g.topo) != nil {
		return nil // ctx is done
	}
	mariaDB := flavor == "mariadb" || flavor == "" && strings.Contains(serverVersion, "MariaDB")
	version := cmp.Or(g.cfg.Version, serverVersion)
	server, err := g.serverConfig(version, mariaDB)
	if err != nil {
		return err
	}
	reg, plans := clients.New(), plancache.New()
	committer := txn.NewCommitter(g.log, *cmp.Or(g.cfg.CommitHooks, new(commitHooks())))
	committer.Clock = g.clock
	g.shared = &session.Shared{
		KeepsEngines: g.cfg.KeepEngines,
		Backend: &backend.Config{
			Targets: g.targets, Sequences: exec.NewSequences(), Committer: committer, Clock: g.clock,
			Deadlocks: deadlock.New(deadlock.Config{Primary: g.primaryPool, Log: g.log, Registerer: g.reg}),
			Merge: exec.Limits{
				MaxRows: g.cfg.MergeRows, MaxBytes: g.cfg.MergeBytes, Spill: budget.New(exec.SpillBytes, 0),
				SmallInputRows: g.cfg.SmallInputRows,
			},
			MaxRedoBytes: 24 << 20, FindAccount: g.accounts.Find, AccountWait: g.cfg.PoolWait,
			MarkerKey:     marker.Following(credentials.ClusterPeerOf(g.creds.App).Secret),
			ReloadCatalog: g.schemas.Reload,
			Crashes:       g.crashes,
			Replicas:      replicaread.NewMonitor(g.targets, g.reg),
			Fence: planfence.New(planfence.Config{
				Targets: g.targets, Reload: g.schemas.Reload, ReloadTables: g.schemas.ReloadTables,
				IsAbandoned: g.isAbandoned, StoredGeneration: g.storedGeneration,
			}),
			Gather: gather.NewManager(gather.Limits{
				Rows: g.cfg.GatherRows, Bytes: g.cfg.GatherBytes, Concurrency: g.cfg.GatherConcurrency,
				Wait: g.cfg.PoolWait,
			}, g.reg),
			HotKeys: g.hotKeys, ReadLocks: new(readlock.Registry), Locations: g.newLocations(),
			Disk:   budget.New(int64(g.cfg.TempBytes), 0),
			Memory: g.memory, BufferLimiter: g.buffer, WaitPrimary: g.cfg.WaitPrimary, MariaDB: mariaDB, Log: g.log,
		},
		Targets: g.targets, Schemas: g.schemas, Cutovers: &g.schemas.Cutovers, Plans: plans, Scopes: route.NewScopes(),
		Prepared: &prepared.Config{
			Table: prepared.NewTable(), Max: 16_382, MaxLong: g.cfg.MaxPacket, MariaDB: mariaDB,
		},
		Variables: &variables.Config{
			Settings: variables.NewSettingsTable(), MaxUser: 10_000, IdleTimeout: g.cfg.IdleTimeout, MariaDB: mariaDB,
			WriteTimeout: g.cfg.WriteTimeout,
		},
		Clients: reg, Server: server, HotRows: g.hotRows,
		Errors: g.registerSessionMetrics(reg, plans), Admin: g, Accounts: g.accounts, Code: g.code, Audit: g.audit,
		Topo: g.topo, TopoShares: toposhare.NewLedger(g.cfg.TopologyShare), Digests: g.digests, Rules: &g.rules,
		FingerprintSeed: maphash.String(maphash.MakeSeed(), "fingerprint"),
		Limits: session.Limits{
			MaxPacket: g.cfg.MaxPacket, WriteTimeout: g.cfg.WriteTimeout, ConnectionAge: g.cfg.MaxConnectionAge,
			QueryTimeout: g.cfg.QueryTimeout, IdleTransaction: g.cfg.IdleTransactionTimeout,
		},
		Fence:  gatewayfence.Fence{Topo: g.topo, Dial: g.dialPrimary, Idle: new(gatewayfence.IdleConns)},
		Sealer: g.creds.Sealer(),
		DDL: &ddljournal.Runner{Topo: g.topo, Owner: "gateway " + g.id, Sealer: g.creds.Sealer(),
			Log: g.log},
		Cell: g.cfg.Cell, MariaDB: mariaDB, Version: version, ServerVersion: serverVersion, Log: g.log,
	}
	g.shared.Fence.Local = &bus.LocalGateway{ID: g.id, Confirm: g.shared.Backend.Fence.Confirm}
	return nil
}

// announcedVersion returns the version string that clients see: the server's version with a suffix.
func announcedVersion(version, flavor string) string {
	if flavor == "mariadb" {
		v, _, _ := strings.Cut(strings.TrimPrefix(version, "5.5.5-"), "-")
		if strings.HasPrefix(v, "10.") {
			return "5.5.5-" + v + "-MariaDB" + client.GatewaySuffix
		}
		return v + "-MariaDB" + client.GatewaySuffix
	}
	v, _, _ := strings.Cut(version, "-")
	return v + client.GatewaySuffix
}

func (g *gateway) serverConfig(version string, mariaDB bool) (*wire.ServerConfig, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, fmt.Errorf("generate RSA key for password exchange: %w", err)
	}
	caps := wire.ClientMySQL | wire.ClientFoundRows | wire.ClientLongFlag | wire.ClientConnectWithDB |
		wire.ClientNoSchema |
		wire.ClientLocalFiles | wire.ClientIgnoreSpace | wire.ClientProtocol41 | wire.ClientInteractive |
		wire.ClientTransactions |
		wire.ClientSecureConnection | wire.ClientMultiStatements | wire.ClientMultiResults | wire.ClientPSMultiResults |
		wire.ClientPluginAuth | wire.ClientConnectAttrs | wire.ClientPluginAuthLenenc | wire.ClientSessionTrack |
		wire.ClientDeprecateEOF |
		wire.ClientCompress
	sc := &wire.ServerConfig{
		Version: version, Charset: 45, DefaultAuth: wire.PluginSHA2, RSAKey: key, AllowCleartextOverUnix: true,
		HandshakeTimeout: 10 * time.Second,
	}
	if mariaDB {
		caps &^= wire.ClientMySQL // a cleared bit identifies MariaDB
		caps |= wire.MariaDBBulk | wire.MariaDBExtendedMetadata
		sc.DefaultAuth = wire.PluginNative
	} else {
		caps |= wire.ClientQueryAttributes
	}
	sc.Caps = caps
	if sc.TLS, err = g.clientTLS(); err != nil {
		return nil, err
	}
	if sc.TLS != nil {
		sc.Caps |= wire.ClientSSL
	}
	return sc, g.cfg.restrictClientTLS(sc)
}

func mysqlError(err error) *wire.MySQLError {
	e := errcode.Force(err)
	return &wire.MySQLError{Errno: e.Errno(), State: e.State(), Message: e.Error()}
}

// accept passes each new connection to serve. serve must not block, and must decrement g.conns when
// the client disconnects.
func (g *gateway) accept(ctx context.Context, lis net.Listener, serve func(net.Conn)) error {
	balancers, err := proxied.ParseNetworks(g.cfg.ProxyProtocolNetworks)
	if err != nil {
		return fmt.Errorf("accept clients: %w", err)
	}
	for {
		nc, err := lis.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			// A lack of file descriptors, or one failed connection, must not stop the gateway.
			var ne net.Error
			if errors.As(err, &ne) || isTooManyFiles(err) {
				g.log.Warn("cannot accept client connection", "error", err)
				if retry.Sleep(ctx, 50*time.Millisecond) != nil {
					return nil
				}
				continue
			}
			return fmt.Errorf("accept clients: %w", err)
		}
		if n := g.conns.Add(1); n > int64(g.cfg.MaxConnections) {
			g.conns.Add(-1)
			rejectConn(nc, errcode.New(errcode.TooManyConnections, g.cfg.MaxConnections))
			continue
		}
		serve(balancers.Wrap(nc))
	}
}

// recoverPanic prevents a panic in one session from terminating the process.
func (g *gateway) recoverPanic(nc net.Conn) {
	if v := recover(); v != nil {
		g.log.Error("session panicked", "panic", v, "remote", nc.RemoteAddr(), "stack", stack())
		_ = nc.Close()
	}
}

// rejectConn sends an error packet instead of the initial handshake and closes the connection.
func rejectConn(nc net.Conn, err error) {
	_ = nc.SetDeadline(time.Now().Add(time.Second))
	c := wire.NewConn(nc, 0)
	_ = c.WritePacket(wire.AppendErr(nil, mysqlError(err)))
	_ = c.Flush()
	_ = nc.Close()
}

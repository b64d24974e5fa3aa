package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/damage"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/definitions"
	"github.com/pelorusdb/pelorus/internal/agent/health"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/peers"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/rewind"
	"github.com/pelorusdb/pelorus/internal/agent/servertls"
	"github.com/pelorusdb/pelorus/internal/agent/sizes"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// registerRetryDelay is the delay between registration attempts while the topology is
	// unreachable.
	registerRetryDelay = time.Second
	// topoTimeout bounds one operation on the topology, which makes up to topoRequests requests.
	topoTimeout, topoRequests = 5 * time.Second, 12
)

// Deps holds dependencies that a caller can inject into an agent. All fields may be nil.
type Deps struct {
	// Store replaces the etcd cluster named in the configuration.
	Store topo.Store
	// LeaseStore is a separate connection to the same etcd cluster, used only for the lease. It
	// defaults to Store.
	LeaseStore topo.Store
	// Stop is closed to make the agent hand over the primary role, stop a managed server and
	// return.
	Stop <-chan struct{}
}

// Agent manages one MySQL or MariaDB server.
type Agent struct {
	// checkingReparent is true while resumeAfterAbandonedReparent runs in the background.
	checkingReparent atomic.Bool

	// role is the state that changes while the agent runs. services is fixed once it has started.
	role roleState
	services

	cfg   Config
	creds credentials.Credentials
	log   *slog.Logger
	topo  *topo.Topo
	guard *lineage.Guard
	// clusterVersion stops the agent if its release may not run in the cluster.
	clusterVersion *clusterversion.Tracker
	deps           Deps

	termCheck  termCheck
	deployment deploymentState

	node  *transport.Node
	audit *audit.Log
	// serverTLS is nil for an adopted server and without certificates.
	serverTLS *servertls.Manager

	// srv is nil for an adopted server.
	srv *mysqld.Server
	db  *dba.DB
	// provisioner bootstraps the server. accountLock locks and unlocks its application account.
	provisioner *bootstrap.Provisioner
	accountLock *bootstrap.AccountLock
	accounts    accountState
	// op is a semaphore that serializes operations on the server.
	op chan struct{}
	// died signals that the server process has just exited.
	died chan struct{}
	// opened signals that the server has just started to accept application writes.
	opened chan struct{}
	// beat requests a heartbeat without waiting for the next interval.
	beat chan struct{}
	// wake triggers an immediate reconcile pass.
	wake chan struct{}
	// newTablet receives the result for isNewTablet and is then closed.
	newTablet chan bool

	// hasServedSinceStart is true once the running server has had a role, or was found to be
	// reverted. Its data can be replaced only while it is down. The field is guarded by op.
	hasServedSinceStart bool
	// rewinder is nil for an adopted server. It is guarded by op.
	rewinder *rewind.Rewinder
	// damage is nil for an adopted server.
	damage *damage.Detector
	// fenceDB is a connection pool reserved for fencing after the lease lapses, so other work
	// cannot delay the fence.
	fenceDB *dba.DB
	// applyingObjects is held during ApplyObjects.
	applyingObjects chan struct{}

	// writes records the heartbeats that have committed.
	writes health.AcknowledgedWrites

	reader   *health.Reader
	hub      *health.Hub
	acks     *tailer.AckCheck
	metrics  *health.Metrics
	registry *prometheus.Registry
	started  time.Time
	// hidden lists the status fields that are omitted from responses.
	hidden []presence.Path

	// stateFile holds the state that must survive an agent restart.
	stateFile *statefile.Store
	// demoting counts the Demote calls in progress. Demote drains clients gracefully, so the
	// reconcile loop does not fence the server while the count is positive.
	demoting atomic.Int32
	// suspendedTerm is the term in which this primary has suspended writes for a clone, or 0.
	suspendedTerm atomic.Uint64
	// killedInTerm is the last term in which a demotion killed the server, or 0.
	killedInTerm atomic.Uint64
	// startFailure is the error of the last failed attempt to start the server, or nil.
	startFailure atomic.Pointer[error]
	// stopping is true once the agent has been asked to stop its server and exit.
	stopping atomic.Bool
	// oldSystemTables is the status field of that name. It is nil until a managed server is set up.
	oldSystemTables atomic.Pointer[string]
	// statements remembers the outcomes of the statements of schema changes.
	statements request.Memory
	// setupCheckedAt is when the server's setup was last verified. It is guarded by op.
	setupCheckedAt time.Time
	// timeZonesRetryAt is zero unless loading the time zones has failed.
	timeZonesRetryAt time.Time
}

// Run runs the agent until ctx is done or a fatal error occurs. It leaves the server untouched when
// it returns, unless Config.StopServer is set.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	return RunWith(ctx, cfg, log, Deps{})
}

// RunWith is like Run but accepts injected dependencies.
func RunWith(ctx context.Context, cfg Config, log *slog.Logger, deps Deps) error {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("invalid tablet configuration: %w", err)
	}
	if err := cfg.checkBindAddresses(ctx); err != nil {
		return fmt.Errorf("invalid tablet configuration: %w", err)
	}
	lock, err := statefile.Lock(ctx, cfg.Dir)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	// A switchover needs all of the agent's tasks, so they outlive the request to exit.
	exit := ctx
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	a, err := newAgent(ctx, cfg, log, deps)
	if err != nil {
		return err
	}
	ctx = a.node.WithServerPolicy(ctx)
	defer a.audit.Close()
	defer a.db.Close()
	defer a.fenceDB.Close()
	if a.rejoin, err = a.newRejoin(); err != nil {
		return err
	}
	defer a.rejoin.Close()
	a.rewinder = a.newRewinder()
	deps, closeStores, err := openStores(cfg, a.node, log, deps)
	if err != nil {
		return err
	}
	defer closeStores()
	runGuards := a.guardTopology(deps, log)
	a.redo = a.newResolver()
	defer a.redo.Close()
	a.acks = &tailer.AckCheck{IsReplicated: a.isReplicated}
	a.acks.Reset() // the previous agent may have promoted the server just before it exited
	a.streamer = a.newStreamer()
	a.cascades = a.newCascades()
	a.definitions = definitions.New(a.db, a.cfg.Keyspace, a.resolveDatabase, a.log)
	a.sizes = sizes.New(a.db, a.log)
	if err := a.setUpBackups(); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for agent RPCs: %w", err)
	}
	group, ctx := errgroup.WithContext(ctx)
	started := make(chan struct{})
	group.Go(func() error {
		defer cancel()
		if a.awaitExit(ctx, exit) {
			a.leaveService(ctx, started)
		}
		return nil
	})
	empty := a.srv != nil && !a.srv.Initialized()
	// Nothing may change the server until this binary is known to be fit for the cluster.
	if err := a.clusterVersion.Join(ctx, func() <-chan struct{} {
		registered := make(chan struct{})
		group.Go(func() error {
			// Registration creates the record whose absence marks a new tablet.
			a.detectNewTablet(ctx)
			return a.register(ctx, listener, empty, sync.OnceFunc(func() { close(registered) }))
		})
		return registered
	}); err != nil {
		cancel()
		_ = group.Wait()     // the refusal matters more
		_ = listener.Close() // nothing was served
		if a.stopping.Load() && errors.Is(err, context.Canceled) {
			return a.stopForExit(context.WithoutCancel(ctx))
		}
		return err
	}
	group.Go(func() error { return a.clusterVersion.Run(ctx) })
	group.Go(func() error { return a.serve(ctx, listener) })
	group.Go(func() error {
		runGuards(ctx, listener)
		return nil
	})
	for _, run := range a.backgroundTasks() {
		group.Go(func() error {
			run(ctx)
			return nil
		})
	}
	go a.checkDeployment(ctx) // it reads a file, and a stalled disk must not delay the exit
	close(started)
	err = group.Wait()
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	if a.stopping.Load() {
		err = errors.Join(err, a.stopForExit(context.WithoutCancel(ctx)))
	}
	return err
}

// openStores connects to etcd unless a store was injected. It opens one connection for general use
// and one for the lease.
func openStores(cfg Config, node *transport.Node, log *slog.Logger, deps Deps) (Deps, func(), error) {
	var opened []topo.Store
	closeAll := func() {
		for _, s := range opened {
			s.Close()
		}
	}
	if deps.Store == nil {
		for _, p := range []*topo.Store{&deps.Store, &deps.LeaseStore} {
			store, err := etcd.Open(etcd.Config{
				Endpoints: cfg.Etcd, Prefix: cfg.Prefix, Logger: log, Auth: cfg.EtcdAuth, Node: node,
			})
			if err != nil {
				closeAll()
				return deps, nil, err
			}
			opened = append(opened, store)
			*p = store
		}
	}
	if deps.LeaseStore == nil {
		deps.LeaseStore = deps.Store
	}
	return deps, closeAll, nil
}

func newAgent(ctx context.Context, cfg Config, log *slog.Logger, deps Deps) (*Agent, error) {
	creds, err := credentials.WatchShard(ctx, cfg.Credentials, cfg.Keyspace, cfg.Shard, log)
	if err != nil {
		return nil, err
	}
	cfg.Backup.Shard = creds.Shard
	hidden, err := presence.ParsePaths(&tabletv1.FullStatus{}, cfg.HideStatusFields)
	if err != nil {
		return nil, err
	}
	stateFile, err := statefile.Open(cfg.Dir)
	if err != nil {
		return nil, err
	}
	a := &Agent{
		cfg: cfg, creds: creds, log: log.With("tablet", cfg.Alias), deps: deps, stateFile: stateFile,
		started: time.Now(),
		op:      make(chan struct{}, 1), wake: make(chan struct{}, 1), died: make(chan struct{}, 1),
		opened: make(chan struct{}, 1), beat: make(chan struct{}, 1),
		newTablet: make(chan bool, 1), applyingObjects: make(chan struct{}, 1),
		hub: health.NewHub(), registry: obs.NewRegistry("tablet"),
		services: services{hostMonitor: health.NewHostMonitor()},
		hidden:   hidden,
		accounts: accountState{announcements: make(chan announcement)},
		role:     roleState{voter: lease.NewVoter(keeper.Boottime())},
	}
	if err := a.openSecurity(); err != nil {
		return nil, err
	}
	a.peers = peers.New(creds.DBA, a.node)
	// The data directory of an adopted server is unknown, so its disk cannot be monitored.
	network := "unix"
	addr := cfg.Adopt
	dir := ""
	if cfg.Adopt == "" {
		_, uid, err := topo.ParseAlias(cfg.Alias)
		if err != nil {
			return nil, err
		}
		a.srv, err = mysqld.New(ctx, mysqld.Config{
			Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort, Bind: cfg.ServerBind,
			ServerID: uid, ReportHost: cfg.Host, BufferPoolBytes: cfg.BufferPoolBytes,
			PerformanceSchema: cfg.PerformanceSchema, MaxBinlogBytes: cfg.MaxBinlogBytes, Series: cfg.ServerSeries,
			OnlyInnoDB: !mysqld.AllowsOtherEngines(cfg.ServerOptions),
			Extra:      slices.Concat(a.serverTLS.Options(), cfg.ServerOptions, cfg.backupOptions()),
		})
		if err != nil {
			return nil, err
		}
		addr, dir = a.srv.Socket(), a.srv.Dir()
		a.damage = damage.New(a.srv, cfg.Alias, a.log)
		if err := a.srv.DiscardEmpty(); err != nil {
			a.log.Warn("failed to remove a temporary server of the previous agent", "error", err)
		}
	} else if !strings.HasPrefix(cfg.Adopt, "/") {
		network = "tcp"
	}
	if a.accounts.password, err = accounts.OpenLastPassword(cfg.Dir, creds.DBA); err != nil {
		return nil, err
	}
	dbConfig := dba.Config{
		Network: network, Addr: addr, User: creds.DBA.User, Passwords: a.accounts.password.Candidates,
	}
	a.db, a.fenceDB = dba.Open(dbConfig), dba.Open(dbConfig)
	a.provisioner = bootstrap.NewProvisioner(a.db, creds, a.srv == nil)
	a.accountLock = bootstrap.NewAccountLock(a.db, creds.App.User)
	a.reconnector = repl.NewReconnector(creds.DBA, a.runUnlessKeptStopped, a.log)
	a.reader = health.NewReader(a.db, dir, creds.App.User)
	a.watchdog = a.newWatchdog(dbConfig)
	a.unblocker = a.newUnblocker()
	a.sorter = a.newSorter()
	a.fitness = a.newFitness()
	a.events = a.newEvents()
	a.binlogs = a.newBinlogs()
	a.trash = a.newTrash()
	a.metrics = health.NewMetrics(a.registry, cfg.Alias, cfg.Keyspace, cfg.Shard)
	a.registerServerMetrics()
	return a, nil
}

// detectNewTablet determines, before registration, whether the tablet has neither data nor a
// topology record. It retries until the topology responds.
func (a *Agent) detectNewTablet(ctx context.Context) {
	defer close(a.newTablet)
	for lastLogged := ""; a.srv != nil && !a.srv.Initialized(); {
		attempt, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
		_, _, err := a.topo.TabletByAlias(attempt, a.cfg.Alias)
		cancel()
		if err == nil || errors.Is(err, topo.ErrNotFound) {
			a.newTablet <- err != nil
			return
		}
		if lastLogged != err.Error() {
			lastLogged = err.Error()
			a.log.Warn("failed to read the tablet record; retrying", "error", err)
		}
		if retry.Sleep(ctx, registerRetryDelay) != nil {
			return
		}
	}
}

// register writes the tablet record to the topology, retrying until it succeeds. It fails if
// etcd refuses a tablet that is empty. An agent with data keeps running to manage its server.
func (a *Agent) register(ctx context.Context, l net.Listener, empty bool, registered func()) error {
	rec, err := a.tabletRecord(l)
	if err != nil {
		a.log.Error("cannot register the tablet", "error", err)
		return nil
	}
	for lastLogged := ""; ; {
		attempt, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
		_, err := a.topo.RegisterTablet(attempt, rec, a.stateFile.State().Stopped)
		cancel()
		if err == nil {
			a.log.Info("tablet_registered", "keyspace", a.cfg.Keyspace, "shard", a.cfg.Shard)
			registered()
			if rec.ServerVersion != nil {
				return nil
			}
			for err = a.provisioner.FillVersion(ctx, rec); err != nil; err = a.provisioner.FillVersion(ctx, rec) {
				a.log.Warn("failed to read the adopted server's version; retrying", "error", err)
				if retry.Sleep(ctx, registerRetryDelay) != nil {
					return nil
				}
			}
			continue
		}
		if empty && status.Code(err) == codes.PermissionDenied {
			return fmt.Errorf("%w; check --etcd-prefix, and that no tablet on another host has this alias", err)
		}
		if lastLogged != err.Error() { // log once: a removed tablet retries forever
			lastLogged = err.Error()
			a.log.Warn("failed to register the tablet; retrying", "error", err)
		}
		if retry.Sleep(ctx, registerRetryDelay) != nil {
			return nil
		}
	}
}

func (a *Agent) tabletRecord(l net.Listener) (*topov1.Tablet, error) {
	cell, uid, err := topo.ParseAlias(a.cfg.Alias)
	if err != nil {
		return nil, err
	}
	typ, err := ParseType(a.cfg.Type)
	if err != nil {
		return nil, err
	}
	rec := &topov1.Tablet{
		Alias: &a.cfg.Alias, Cell: &cell, Uid: &uid, Keyspace: &a.cfg.Keyspace, Shard: &a.cfg.Shard, Type: &typ,
		Host: &a.cfg.Host, MysqlPort: new(uint32(a.cfg.ServerPort)),
		AgentPort: new(uint32(l.Addr().(*net.TCPAddr).Port)), RegisteredAt: timestamppb.Now(),
		Release: new(version.Version),
	}
	rec.LeaseSeconds = new(uint32(a.cfg.Lease / time.Second))
	if a.srv != nil {
		rec.Flavor, rec.ServerVersion = new(a.srv.Binary().FlavorName), new(a.srv.Binary().Version)
		rec.MysqlSocket = new(a.srv.Socket())
	} else if _, port, err := net.SplitHostPort(a.cfg.Adopt); err == nil {
		if n, err := strconv.ParseUint(port, 10, 16); err == nil {
			rec.MysqlPort = new(uint32(n))
		}
	}
	return rec, nil
}

// triggerReconcile requests an immediate reconcile pass.
func (a *Agent) triggerReconcile() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// lockOperation waits for the previous operation on the server to finish. The caller must call the
// returned function to release the lock.
func (a *Agent) lockOperation(ctx context.Context) (end func(), err error) {
	select {
	case a.op <- struct{}{}:
		return func() { <-a.op }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for another operation on the server: %w", ctx.Err())
	}
}

// runUnlessKeptStopped runs f as a serialized operation, unless StopReceiver is keeping the
// receiver stopped.
func (a *Agent) runUnlessKeptStopped(ctx context.Context, f func(context.Context, *repl.Repl) error) error {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return err
	}
	defer end()
	rp, err := a.currentRepl()
	if st := a.stateFile.State(); err != nil || st.KeepsReceiverStopped(st.Term) {
		return err
	}
	return f(ctx, rp)
}

// database returns the name of the keyspace's database on the server, or "" until the keyspace
// record has been read. An adopted server may have an unrelated database named like the keyspace.
func (a *Agent) database() string {
	if a.cfg.DBName != "" {
		return a.cfg.DBName
	}
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.keyspace == nil {
		return ""
	}
	return cmp.Or(a.role.keyspace.GetDbName(), a.cfg.Keyspace)
}

// resolveDatabase returns name, or the keyspace's database for "". It fails if that is unknown.
func (a *Agent) resolveDatabase(ctx context.Context, name string) (string, error) {
	if name = cmp.Or(name, a.database()); name != "" {
		return name, nil
	}
	if err := a.loadKeyspace(ctx); err != nil { // a request can arrive ahead of the watch
		return "", connect.NewError(connect.CodeUnavailable,
			fmt.Errorf("read the database name of keyspace %s: %w", a.cfg.Keyspace, err))
	}
	return a.database(), nil
}

// checkDatabaseName fails if --db-name contradicts the keyspace record, which gateways follow.
func (a *Agent) checkDatabaseName() error {
	_, keyspace := a.shardView()
	if name := cmp.Or(keyspace.GetDbName(), a.cfg.Keyspace); keyspace != nil && name != a.database() {
		return fmt.Errorf("--db-name is %s, but gateways use the keyspace's database %s; remove the flag, or create "+
			"the keyspace with \"pelorus keyspace create --db-name\"", a.database(), name)
	}
	return nil
}

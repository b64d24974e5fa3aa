package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	"github.com/pelorusdb/pelorus/internal/agent/mover"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/peers"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/resolve"
	"github.com/pelorusdb/pelorus/internal/agent/status"
	"github.com/pelorusdb/pelorus/internal/agent/vitals"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

const (
	// registerPause is between two attempts to register while the topology cannot be reached.
	registerPause = time.Second
	// topoTime bounds one request to the topology.
	topoTime = 5 * time.Second
)

// Parts are what others contribute to an agent. All may be nil.
type Parts struct {
	// Store replaces the etcd that the configuration names.
	Store topo.Store
	// LeaseStore is the way to the same etcd that is used for the lease alone; Store if nil.
	LeaseStore topo.Store
}

// Agent looks after one server.
type Agent struct {
	cfg   Config
	creds credentials.Credentials
	log   *slog.Logger
	topo  *topo.Topo
	parts Parts

	// srv is nil for an adopted server.
	srv *mysqld.Server
	db  *dba.DB
	// ways are what the server needs to have, door keeps applications out of it.
	ways *accounts.Ways
	door *accounts.Door
	// op admits one operation on the server at a time.
	op chan struct{}
	// died tells that the server's process has just ended.
	died chan struct{}
	// wake asks for a look at server and topology now.
	wake chan struct{}
	// newcomer gets the answer for isNewcomer, and is closed then.
	newcomer chan bool

	lease  *keeper.Keeper
	peers  *peers.Peers
	rejoin *rejoin.Rejoin
	// aside is a way to the server that nothing but a lapsed reign uses, so that nothing is in its way.
	aside    *dba.DB
	redo     *resolve.Resolver
	mover    *mover.Mover
	again    *repl.Reconnector
	reader   *status.Reader
	hub      *status.Hub
	metrics  *status.Metrics
	registry *prometheus.Registry
	started  time.Time
	vitals   *vitals.Vitals
	// hidden are the fields of the status that nobody is told.
	hidden []presence.Path

	// memory is what must not be forgotten.
	memory *memory.Memory
	// demoting is how many calls are ending this tablet's reign, which are gentler to its clients than the end that the duty asks for.
	demoting atomic.Int32
	// restored is when the server was last found to be set up; only operations use it.
	restored time.Time

	mu sync.Mutex
	// witness is what this tablet has promised to reigns of others.
	witness *lease.Witness
	// repl is nil until the server has answered once.
	repl *repl.Repl
	// granted is the database on which accounts have their rights.
	granted string
	// played is the duty that the server did when it was last looked at.
	played   duty.Duty
	view     *topo.ShardView
	keyspace *topov1.Keyspace
	// newest is the shard's record as it was read when somebody spoke of a term that the view did not have yet.
	newest *topov1.Shard
	// own is what the agent believes its server to be.
	own topov1.TabletType
	// decided says that own and fenceReason are known.
	decided bool
	// fenceReason is why the server is held closed; empty when it is not.
	fenceReason string
	// down says that the server was told to stay down while this agent lives.
	down    bool
	primary string
	// detour is the source that the server was told to follow instead of the primary; nil if none.
	detour *duty.Detour
	// ready says that the server plays the role that the topology gives it.
	ready     bool
	lastError string
	// beating is closed when the last heartbeat has ended; nil before the first.
	beating chan struct{}
}

// Run is the role's main: it returns when ctx ends, without touching the server, or when the agent cannot work at all.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	return RunWith(ctx, cfg, log, Parts{})
}

// RunWith is Run with parts that others contribute.
func RunWith(ctx context.Context, cfg Config, log *slog.Logger, parts Parts) error {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("the tablet's configuration is wrong: %w", err)
	}
	lock, err := memory.Lock(ctx, cfg.Dir)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	a, err := newAgent(ctx, cfg, log, parts)
	if err != nil {
		return err
	}
	defer a.db.Close()
	defer a.aside.Close()
	if a.rejoin, err = a.newRejoin(); err != nil {
		return err
	}
	defer a.rejoin.Close()
	parts, closeStores, err := openStores(cfg, log, parts)
	if err != nil {
		return err
	}
	defer closeStores()
	a.topo = topo.New(parts.Store).WithLogger(log)
	a.lease = a.newKeeper(topo.New(parts.LeaseStore).WithLogger(log))
	a.redo = a.newResolver()
	defer a.redo.Close()
	a.mover = a.newMover()
	listener, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for the agent's service: %w", err)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return a.serve(ctx, listener) })
	group.Go(func() error { a.introduce(ctx); a.register(ctx, listener); return nil })
	group.Go(func() error { a.followTopology(ctx); return nil })
	group.Go(func() error { a.lease.Run(ctx); return nil })
	group.Go(func() error { a.peers.Run(ctx); return nil })
	group.Go(func() error { a.keep(ctx); return nil })
	group.Go(func() error { a.observe(ctx); return nil })
	group.Go(func() error { a.beat(ctx); return nil })
	group.Go(func() error { a.vitals.WatchClock(ctx, a.peers.Forget); return nil })
	group.Go(func() error { a.redo.Run(ctx); return nil })
	group.Go(func() error { a.rejoin.Run(ctx); return nil })
	group.Go(func() error { a.again.Run(ctx); return nil })
	group.Go(func() error { a.mover.Run(ctx); return nil })
	if a.srv != nil {
		group.Go(func() error { a.vitals.WatchDisk(ctx, a.cfg.Dir, a.log); return nil })
		group.Go(func() error { a.watchServer(ctx); return nil })
	}
	err = group.Wait()
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// openStores connects to etcd where no store was contributed: once for everything, and once for the lease alone.
func openStores(cfg Config, log *slog.Logger, parts Parts) (Parts, func(), error) {
	var opened []topo.Store
	closeAll := func() {
		for _, s := range opened {
			s.Close()
		}
	}
	if parts.Store == nil {
		for _, p := range []*topo.Store{&parts.Store, &parts.LeaseStore} {
			store, err := etcd.Open(etcd.Config{Endpoints: cfg.Etcd, Prefix: cfg.Prefix, Logger: log})
			if err != nil {
				closeAll()
				return parts, nil, err
			}
			opened = append(opened, store)
			*p = store
		}
	}
	if parts.LeaseStore == nil {
		parts.LeaseStore = parts.Store
	}
	return parts, closeAll, nil
}

func newAgent(ctx context.Context, cfg Config, log *slog.Logger, parts Parts) (*Agent, error) {
	creds, err := credentials.Load(cfg.Credentials)
	if err != nil {
		return nil, err
	}
	hidden, err := presence.ParsePaths(&tabletv1.FullStatus{}, cfg.HideStatusFields)
	if err != nil {
		return nil, err
	}
	remembered, err := memory.Open(cfg.Dir)
	if err != nil {
		return nil, err
	}
	a := &Agent{
		cfg: cfg, creds: creds, log: log.With("tablet", cfg.Alias), parts: parts, memory: remembered, started: time.Now(),
		op: make(chan struct{}, 1), wake: make(chan struct{}, 1), died: make(chan struct{}, 1), newcomer: make(chan bool, 1),
		hub: status.NewHub(), registry: prometheus.NewRegistry(), vitals: vitals.New(), hidden: hidden,
		witness: lease.NewWitness(keeper.Boottime()), peers: peers.New(peers.Account{User: creds.DBA.User, Password: creds.DBA.Password}),
	}
	// Where an adopted server keeps its data is not known, so its disk is not either.
	network, addr, dir := "unix", cfg.Adopt, ""
	if cfg.Adopt == "" {
		_, uid, err := topo.ParseAlias(cfg.Alias)
		if err != nil {
			return nil, err
		}
		a.srv, err = mysqld.New(ctx, mysqld.Config{
			Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort, Bind: cfg.ServerBind,
			ServerID: uid, ReportHost: cfg.Host, BufferPoolBytes: cfg.BufferPoolBytes, PerformanceSchema: cfg.PerformanceSchema,
			Extra: cfg.ServerOptions,
		})
		if err != nil {
			return nil, err
		}
		addr, dir = a.srv.Socket(), a.srv.Dir()
	} else if !strings.HasPrefix(cfg.Adopt, "/") {
		network = "tcp"
	}
	way := dba.Config{Network: network, Addr: addr, User: creds.DBA.User, Password: creds.DBA.Password}
	a.db, a.aside = dba.Open(way), dba.Open(way)
	a.ways, a.door = accounts.NewWays(a.db, creds, a.srv == nil), accounts.NewDoor(a.db, creds.App.User)
	a.again = repl.NewReconnector(creds.DBA, a.unheld, a.log)
	a.reader = status.NewReader(a.db, dir, creds.App.User)
	a.metrics = status.NewMetrics(a.registry, cfg.Alias, cfg.Keyspace, cfg.Shard)
	return a, nil
}

// introduce finds out whether the tablet is a newcomer, before it has a record. It tries until the topology answers.
func (a *Agent) introduce(ctx context.Context) {
	defer close(a.newcomer)
	for said := ""; a.srv != nil && !a.srv.Initialised(); {
		attempt, cancel := context.WithTimeout(ctx, topoTime)
		_, _, err := a.topo.TabletByAlias(attempt, a.cfg.Alias)
		cancel()
		if err == nil || errors.Is(err, topo.ErrNotFound) {
			a.newcomer <- err != nil
			return
		}
		if said != err.Error() {
			said = err.Error()
			a.log.Warn("the tablet's record could not be read; trying again", "error", err)
		}
		if !pause(ctx, registerPause) {
			return
		}
	}
}

// register puts the tablet's record, and tries until it could.
func (a *Agent) register(ctx context.Context, l net.Listener) {
	rec, err := a.record(l)
	if err != nil {
		a.log.Error("the tablet cannot be registered", "error", err)
		return
	}
	for said := ""; ; {
		attempt, cancel := context.WithTimeout(ctx, topoTime)
		_, err := a.topo.RegisterTablet(attempt, rec, a.memory.State().Stopped)
		cancel()
		if err == nil {
			a.log.Info("tablet_registered", "keyspace", a.cfg.Keyspace, "shard", a.cfg.Shard)
			if rec.ServerVersion != nil {
				return
			}
			for err = a.ways.Version(ctx, rec); err != nil; err = a.ways.Version(ctx, rec) {
				a.log.Warn("the adopted server does not say its version; trying again", "error", err)
				if !pause(ctx, registerPause) {
					return
				}
			}
			continue
		}
		if said != err.Error() { // a tablet that was removed tries for ever
			said = err.Error()
			a.log.Warn("the tablet could not be registered; trying again", "error", err)
		}
		if !pause(ctx, registerPause) {
			return
		}
	}
}

func (a *Agent) record(l net.Listener) (*topov1.Tablet, error) {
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
		Host: &a.cfg.Host, MysqlPort: proto.Uint32(uint32(a.cfg.ServerPort)),
		AgentPort: proto.Uint32(uint32(l.Addr().(*net.TCPAddr).Port)), RegisteredAt: timestamppb.Now(),
	}
	rec.Leases = rec.RegisteredAt
	if a.srv != nil {
		rec.Flavor, rec.ServerVersion = proto.String(a.srv.Binary().Family), proto.String(a.srv.Binary().Version)
		rec.MysqlSocket = proto.String(a.srv.Socket())
	} else if _, port, err := net.SplitHostPort(a.cfg.Adopt); err == nil {
		if n, err := strconv.ParseUint(port, 10, 16); err == nil {
			rec.MysqlPort = proto.Uint32(uint32(n))
		}
	}
	return rec, nil
}

// followTopology keeps the last view of the shard and of its keyspace's record. While the topology is away the last ones stay.
func (a *Agent) followTopology(ctx context.Context) {
	shards, keyspaces := a.topo.WatchShard(ctx, a.cfg.Keyspace, a.cfg.Shard), a.topo.WatchKeyspaceRecord(ctx, a.cfg.Keyspace)
	for shards != nil || keyspaces != nil {
		select {
		case view, ok := <-shards:
			if !ok {
				shards = nil
				continue
			}
			a.seeShard(ctx, view)
		case rec, ok := <-keyspaces:
			if !ok {
				keyspaces = nil
			}
			a.seeKeyspace(rec)
		}
		if !a.plays() {
			a.look()
		}
	}
}

// plays says whether the server did its duty, as it is now, when it was last looked at.
func (a *Agent) plays() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ready && a.view != nil && a.view.Tablets[a.cfg.Alias].GetType() == a.own &&
		a.played == duty.Decide(a.cfg.Alias, a.view, a.keyspace, a.memory.State()).By(a.detour, time.Now())
}

// seeShard takes a view of the shard. The first one is not acted upon before the keyspace's policy was read, if it can be.
func (a *Agent) seeShard(ctx context.Context, view *topo.ShardView) {
	if _, keyspace := a.shardView(); keyspace == nil {
		read, cancel := context.WithTimeout(ctx, topoTime)
		defer cancel()
		if keyspace, _, err := a.topo.Keyspace(read, a.cfg.Keyspace); err == nil {
			a.seeKeyspace(keyspace)
		}
	}
	a.mu.Lock()
	a.view = view
	a.mu.Unlock()
	others := others(a.cfg.Alias, view)
	a.lease.Peers(slices.Sorted(maps.Keys(others)))
	a.peers.Set(others)
}

// seeKeyspace takes the keyspace's record, if there is one.
func (a *Agent) seeKeyspace(rec *topov1.Keyspace) {
	if rec != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.keyspace = rec
	}
}

// look asks for a look at server and topology now.
func (a *Agent) look() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// begin waits for the operation before to end. The caller must call the returned function.
func (a *Agent) begin(ctx context.Context) (end func(), err error) {
	select {
	case a.op <- struct{}{}:
		return func() { <-a.op }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for another operation on the server: %w", ctx.Err())
	}
}

// unheld runs an operation on a server whose receiver may run.
func (a *Agent) unheld(ctx context.Context, f func(context.Context, *repl.Repl) error) error {
	end, err := a.begin(ctx)
	if err != nil {
		return err
	}
	defer end()
	rp, err := a.currentRepl()
	if st := a.memory.State(); err != nil || st.Held(st.Term) {
		return err
	}
	return f(ctx, rp)
}

// pause waits and says whether to go on.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// database is the keyspace's database on the server.
func (a *Agent) database() string {
	if a.cfg.DBName != "" {
		return a.cfg.DBName
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if name := a.keyspace.GetDbName(); name != "" {
		return name
	}
	return a.cfg.Keyspace
}

func (a *Agent) currentRepl() (*repl.Repl, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.repl == nil {
		return nil, errors.New("the server has not answered yet")
	}
	return a.repl, nil
}

// stopped notes whether the server has to stay down, and whether later agents have to know it.
func (a *Agent) stopped(down, keep bool) error {
	a.mu.Lock()
	a.down = down
	a.mu.Unlock()
	return a.memory.Change(func(st *memory.State) { st.Stopped = keep })
}

// Package repair injects faults into real servers with real agents and checks that the repair
// workflows fix them. The agents reconcile only once an hour, so that they do not fix the faults
// themselves.
//
// Server crashes are covered by packages fault and reparent.
package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

const (
	keyspace, name = "shop", "0"
	// a is the initial primary. b and c are replicas, and only b sends semi-sync ACKs.
	a, b, c = "zone1-101", "zone1-102", "zone1-103"
	// waitTimeout limits each wait for a condition, and commandTimeout each request to a server.
	waitTimeout    = 3 * time.Minute
	commandTimeout = time.Minute
	// reinjectDelay is how long to wait for a fault to be detected before injecting it again.
	reinjectDelay = 3 * time.Second
)

// shard consists of three servers, their in-process agents and an in-memory topology.
type shard struct {
	t       *testing.T
	store   *mem.Store
	topo    *topo.Topo
	creds   credentials.Credentials
	dialer  *discovery.Dialer
	fl      *flavor.Flavor
	tablets map[string]*tablet
}

// tablet is a server with its agent.
type tablet struct {
	cfg   agent.Config
	store *partitionableStore
	stop  func()
}

// partitionableStore is a topology store that can be made unreachable for one tablet.
type partitionableStore struct {
	topo.Store
	partitioned atomic.Bool
}

var errPartitioned = errors.New("the topology is unreachable")

func (f *partitionableStore) Get(ctx context.Context, key string) (topo.KV, error) {
	if f.partitioned.Load() {
		return topo.KV{}, errPartitioned
	}
	return f.Store.Get(ctx, key)
}

func (f *partitionableStore) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	if f.partitioned.Load() {
		return nil, 0, errPartitioned
	}
	return f.Store.List(ctx, prefix)
}

func (f *partitionableStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if f.partitioned.Load() {
		return 0, errPartitioned
	}
	return f.Store.Txn(ctx, cmps, ops)
}

func (f *partitionableStore) Grant(ctx context.Context, ttl time.Duration) (topo.LeaseID, error) {
	if f.partitioned.Load() {
		return 0, errPartitioned
	}
	return f.Store.Grant(ctx, ttl)
}

func (f *partitionableStore) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	if f.partitioned.Load() {
		return 0, errPartitioned
	}
	return f.Store.KeepAlive(ctx, id)
}

// Watch closes the channel at the first event that arrives during a partition.
func (f *partitionableStore) Watch(ctx context.Context, prefix string, revision int64) (<-chan []topo.Event, error) {
	if f.partitioned.Load() {
		return nil, errPartitioned
	}
	ctx, cancel := context.WithCancel(ctx)
	in, err := f.Store.Watch(ctx, prefix, revision)
	if err != nil {
		cancel()
		return nil, err
	}
	out := make(chan []topo.Event)
	go func() {
		defer close(out)
		defer cancel()
		for events := range in {
			if f.partitioned.Load() {
				return
			}
			select {
			case out <- events:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, nil
}

func newShard(t *testing.T, flavorKind string) *shard {
	creds, err := credentials.Generate().ForShard(keyspace, name)
	if err != nil {
		t.Fatal(err)
	}
	t.Helper()
	s := &shard{
		t: t, store: mem.New(), creds: creds, dialer: discovery.NewDialer(nil),
		tablets: map[string]*tablet{},
	}
	s.topo = topo.New(s.store).WithLogger(slog.New(slog.DiscardHandler))
	t.Cleanup(s.dialer.Close)
	dir := servers.TempDir(t)
	file := filepath.Join(dir, "credentials.yaml")
	s.must(s.creds.Save(file))
	for _, alias := range []string{a, b, c} {
		cfg := agent.DefaultConfig()
		cfg.Lease = cluster.LongLease
		cfg.Alias, cfg.Keyspace, cfg.Shard, cfg.Dir, cfg.Credentials, cfg.Etcd = alias, keyspace, name,
			filepath.Join(dir, alias), file, []string{"in memory"}
		cfg.Listen = "127.0.0.1:" + strconv.Itoa(servers.FreePort(t))
		cfg.ServerBinary, cfg.ServerPort, cfg.BufferPoolBytes = servers.Binary(t, flavorKind),
			servers.FreePort(t), 32<<20
		if alias == c {
			cfg.Type = "rdonly"
		}
		// A heartbeat that no replica receives would become an errant transaction.
		cfg.HeartbeatInterval = time.Minute
		tab := &tablet{cfg: cfg, store: &partitionableStore{Store: s.store}}
		s.tablets[alias] = tab
		s.start(tab)
		t.Cleanup(func() {
			tab.stop()
			if err := s.process(tab).Kill(); err != nil {
				t.Error(err)
			}
		})
	}
	s.must(s.topo.CreateKeyspace(t.Context(), &topov1.Keyspace{
		Name: new(keyspace), Durability: topov1.Durability_DURABILITY_SEMI_SYNC.Enum(),
	}))
	s.must(s.topo.CreateShard(t.Context(), &topov1.Shard{
		Keyspace: new(keyspace), Name: new(name), Serving: new(true),
	}))
	// Wait for the servers before naming a primary: an agent does not initialize an empty server
	// for a term that has already started.
	for _, alias := range []string{a, b, c} {
		s.waitFor("the server of "+alias, func() error { return s.checkResponding(alias) })
	}
	s.must(s.topo.UpdateShard(t.Context(), keyspace, name, func(rec *topov1.Shard) error {
		rec.Term, rec.Primary = proto.Uint64(1), new(a)
		return nil
	}))
	s.must(s.setType(a, topov1.TabletType_TABLET_TYPE_PRIMARY))
	s.waitFor("a healthy shard", s.checkHealthy)
	// From now on the agents reconcile only in response to events.
	for _, alias := range []string{a, b, c} {
		tab := s.tablets[alias]
		tab.stop()
		tab.cfg.ReconcileInterval = time.Hour
		s.start(tab)
	}
	s.waitFor("a healthy shard after the agents' restart", s.checkHealthy)
	return s
}

// checkResponding returns nil if the tablet is registered and its server responds.
func (s *shard) checkResponding(alias string) error {
	rec, _, err := s.topo.TabletByAlias(s.t.Context(), alias)
	if err != nil {
		return err
	}
	status, err := s.dialer.Agent(rec).GetFullStatus(s.t.Context(),
		connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return err
	}
	if !status.Msg.GetStatus().GetServer().GetResponding() {
		return fmt.Errorf("it does not answer: %s", status.Msg.GetStatus())
	}
	return nil
}

// start runs a tablet's agent until tab.stop is called. Stopping it leaves the server running.
func (s *shard) start(tab *tablet) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- agent.RunWith(ctx, tab.cfg, slog.New(slog.DiscardHandler), agent.Deps{Store: tab.store})
	}()
	stopped := false
	tab.stop = func() {
		cancel()
		if stopped {
			return
		}
		stopped = true
		if err := <-done; err != nil {
			s.t.Errorf("agent %s: %v", tab.cfg.Alias, err)
		}
	}
}

func (s *shard) process(tab *tablet) *mysqld.Server {
	srv, err := mysqld.New(context.Background(), mysqld.Config{
		Dir: filepath.Join(tab.cfg.Dir, "server"), Binary: tab.cfg.ServerBinary, Port: tab.cfg.ServerPort,
		Bind: "127.0.0.1", ServerID: 1,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return srv
}

func (s *shard) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *shard) waitFor(what string, cond func() error) {
	s.t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		err := cond()
		if err == nil {
			return
		}
		select {
		case <-tick.C:
		case <-deadline.C:
			s.t.Fatalf("waiting for %s: %v", what, err)
		}
	}
}

// sql runs statements on a server with the DBA account, bypassing the agent.
func (s *shard) sql(alias string, statements ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	conn := s.dial(ctx, alias)
	defer conn.Close()
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			s.t.Fatalf("%s on %s: %v", sql, alias, err)
		}
	}
}

// dial retries until the DBA login succeeds. Fencing a MySQL server aborts all logins in progress,
// for any account.
func (s *shard) dial(ctx context.Context, alias string) (conn *client.Conn) {
	s.t.Helper()
	addr := "127.0.0.1:" + strconv.Itoa(s.tablets[alias].cfg.ServerPort)
	s.waitFor("a login at "+alias, func() (err error) {
		conn, err = client.Dial(ctx, client.Config{
			Network: "tcp", Addr: addr, User: s.creds.DBA.User, Password: s.creds.DBA.Password,
		})
		return err
	})
	return conn
}

// value runs a query on a server and returns its single value.
func (s *shard) value(alias, sql string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	conn := s.dial(ctx, alias)
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, sql)
	s.must(err)
	return rows[0][0].String()
}

func (s *shard) setType(alias string, typ topov1.TabletType) error {
	return s.topo.UpdateTablet(s.t.Context(), alias, func(rec *topov1.Tablet) error { rec.Type = &typ; return nil })
}

func (s *shard) setDurability(d topov1.Durability) {
	s.t.Helper()
	s.must(s.topo.UpdateKeyspace(s.t.Context(), keyspace, func(rec *topov1.Keyspace) error {
		rec.Durability = &d
		return nil
	}))
}

// findings returns the findings that a control node would report, except unknown ones.
func (s *shard) findings() ([]analysis.Finding, error) {
	at := time.Now()
	state, err := discovery.Refresher{Topo: s.topo, Agents: s.dialer}.Refresh(s.t.Context(), keyspace, name)
	if err != nil {
		return nil, err
	}
	lease, _, err := s.topo.Lease(s.t.Context(), keyspace, name)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	in := evidence.Input{
		Observer: "test", Release: version.Version, Keyspace: state.Keyspace, Shard: state.Record, RecordsAt: at,
		Lease: evidence.LeaseOf(lease, at), Reports: map[string]evidence.Observation{},
	}
	for _, alias := range slices.Sorted(maps.Keys(state.Tablets)) {
		t := state.Tablets[alias]
		in.Tablets = append(in.Tablets, t.Record)
		in.Reports[alias] = evidence.Observation{
			Record: t.Record, Status: t.Status, ReceivedAt: time.Now(), Unreachable: t.Unreachable,
			Since: at, TriedAt: at,
		}
	}
	list := analysis.Analyze(evidence.Build(in, time.Now()))
	return slices.DeleteFunc(list, func(f analysis.Finding) bool { return f.Status == analysis.Unknown }), nil
}

// checkHealthy returns an error if the shard has a repairable problem.
func (s *shard) checkHealthy() error {
	for _, alias := range []string{a, b, c} {
		if _, _, err := s.topo.TabletByAlias(s.t.Context(), alias); err != nil {
			return err
		}
	}
	list, err := s.findings()
	if err != nil {
		return err
	}
	for _, f := range list {
		if f.Action != analysis.NoRecovery || f.Code == analysis.PrimaryFenced || f.Code == analysis.ReplicaServerDown {
			return fmt.Errorf("%s", f)
		}
	}
	state, err := discovery.Refresher{Topo: s.topo, Agents: s.dialer}.Refresh(s.t.Context(), keyspace, name)
	if err != nil {
		return err
	}
	for alias, t := range state.Tablets {
		// An agent that has just started reports a responding server before it knows any more.
		if server := t.Status.GetServer(); server == nil || server.ReadOnly == nil {
			return fmt.Errorf("%s has not reported whether it is read-only", alias)
		}
		isPrimary := alias == state.Record.GetPrimary()
		if t.Status.GetServer().GetReadOnly() == isPrimary || !t.Status.GetServer().GetResponding() ||
			!isPrimary && t.Status.GetReplication().GetReceiver() != "Yes" {
			return fmt.Errorf("the state of %s does not match its role: %v", alias, t.Status)
		}
		if version := t.Status.GetServer().GetVersion(); s.fl == nil && version != "" {
			if s.fl, _, err = flavor.Detect(version); err != nil {
				return err
			}
		}
	}
	return nil
}

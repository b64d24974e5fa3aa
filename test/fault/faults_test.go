package fault

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// fault is one row of the fault table.
type fault struct {
	name string
	// inject applies the fault to the first shard and returns a function that reverts it. Both may
	// block.
	inject func(*siteFixture) (restore func())
	// prepare, if set, runs before each injection and does not count as downtime. Its result is
	// called once writes have resumed.
	prepare func(*siteFixture) (release func())
	// wantNewPrimary requires a different primary after the fault. If it is false, the primary must
	// not change.
	wantNewPrimary bool
	// allowSamePrimary also accepts the old primary, which may restart before its replicas detect
	// the failure.
	allowSamePrimary bool
	// directWrites enables continuous writes directly to the old primary, for faults that leave it
	// running.
	directWrites bool
	// wantNoRecovery forbids any recovery. wantNoDowntime requires uninterrupted writes from the
	// injection until the cluster is healthy again.
	wantNoRecovery, wantNoDowntime bool
	// maxUnknown limits the writes with unknown outcome per connection. The write in flight when a
	// server dies is such a write.
	maxUnknown int
	// allowedErrors are substrings of the errors that clients may receive for statements that the
	// server itself rejected.
	allowedErrors []string
	// target is the acceptable write downtime: the median and maximum of 20 rounds on an idle
	// machine.
	target string
	// long restricts the fault to long test runs. maxRounds, if nonzero, limits the number of
	// rounds.
	long      bool
	maxRounds int
}

var faults = []fault{
	{name: "planned", inject: plannedReparent, wantNewPrimary: true, target: "0.1 s, 0.4 s"},
	{
		name: "planned_large_write", prepare: startLargeWrite, inject: plannedReparent, wantNewPrimary: true,
		target: "0.1 s, 0.4 s", long: true, maxRounds: 2,
	},
	{
		name: "emergency_large_write", prepare: startLargeWrite, inject: emergencyReparent, wantNewPrimary: true,
		maxUnknown: math.MaxInt, target: "detection time: 3 s and a lease grant", long: true, maxRounds: 2,
	},
	{name: "agent_killed", inject: killAgent, wantNoDowntime: true},
	{name: "agent_dead", inject: agentDead, wantNewPrimary: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{
		name: "partitioned_from_control", inject: partitionFromControl, wantNoRecovery: true,
		wantNoDowntime: true, maxRounds: 2,
	},
	{name: "backup", inject: lockForBackup, wantNoRecovery: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{name: "hot_backup", inject: hotBackup, wantNoRecovery: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{name: "fresh_control", inject: restartControls, wantNoRecovery: true, wantNoDowntime: true, maxRounds: 2},
	{name: "one_way", inject: oneWayPartition, wantNoRecovery: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{name: "bad_network", inject: badNetwork, wantNoRecovery: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{name: "overload", inject: overload, wantNoRecovery: true, wantNoDowntime: true, long: true, maxRounds: 2},
	{
		name: "gateway_stopped", inject: stopGateway, allowedErrors: []string{"connection refused"},
		target: "restart time", long: true,
	},
	{
		name: "host_partitioned", inject: partitionPrimary, wantNewPrimary: true, directWrites: true, maxUnknown: 1,
		target: "4 s, 6 s",
	},
	{
		name: "server_hung", inject: hangServer, wantNewPrimary: true, directWrites: true, maxUnknown: 1,
		target: "3 times host_partitioned",
	},
	{
		name: "server_killed", inject: killServer, wantNewPrimary: true, allowSamePrimary: true, maxUnknown: 1,
		target: "1.0 s, 3 s",
	},
	{
		name: "firewalled", inject: firewallPrimary, wantNewPrimary: true, directWrites: true, maxUnknown: 1,
		target: "detection time: 20 s", long: true, maxRounds: 2,
	},
	{name: "both_killed", inject: killAgentAndServer, wantNewPrimary: true, maxUnknown: 1, target: "2 s, 4 s"},
	{
		name: "successor_killed", inject: killSuccessor, wantNewPrimary: true, allowSamePrimary: true, maxUnknown: 1,
		target: "lease duration + 3 s", long: true, maxRounds: 2,
	},
	{
		name: "paused", inject: pausePrimary, wantNewPrimary: true, directWrites: true, maxUnknown: 1,
		target: "4 s, 6 s", long: true,
	},
	{name: "etcd_down", inject: topoOutage, wantNoDowntime: true, long: true, maxRounds: 2},
	{name: "control_down", inject: controlOutage, wantNoDowntime: true, long: true, maxRounds: 2},
}

func plannedReparent(s *siteFixture) (restore func()) {
	s.Pelorus("reparent", "planned", site.Keyspace+"/"+s.shard())
	return func() {}
}

func killAgent(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	s.Signal(alias, syscall.SIGKILL, site.Agent)
	return func() { s.StartRole(alias) }
}

// agentDead kills the primary's agent and waits until another tablet is primary.
func agentDead(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	restore = killAgent(s)
	s.waitFindings(analysis.PrimaryAgentDead)
	s.waitReplaced(alias)
	return restore
}

// waitReplaced waits until a tablet other than alias is primary.
func (s *siteFixture) waitReplaced(alias string) {
	s.t.Helper()
	s.WaitFor("a new primary", func() error {
		now, err := s.PrimaryTerm(s.shard())
		if err == nil && now.Primary == alias {
			err = fmt.Errorf("%s is still primary", alias)
		}
		return err
	})
}

func killServer(s *siteFixture) (restore func()) {
	s.Signal(s.Primary(s.shard()), syscall.SIGKILL, site.Server)
	return func() {}
}

func killAgentAndServer(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	s.Signal(alias, syscall.SIGKILL, site.Agent, site.Server)
	return func() { s.StartRole(alias) }
}

// killSuccessor promotes a replica with a planned reparent and kills it before the other tablets
// replicate from it.
func killSuccessor(s *siteFixture) (restore func()) {
	defer s.Lan.ResetLinks()
	s.promoteUnreachable()
	return killAgentAndServer(s)
}

// promoteUnreachable promotes a replica whose server the other tablets cannot reach, and returns
// its alias. The caller must reset the links.
func (s *siteFixture) promoteUnreachable() string {
	next := s.replica(s.Primary(s.shard()))
	for _, alias := range s.Tablets(s.shard()) {
		if alias != next {
			s.Lan.Set(s.Host(alias), s.Host(next), lan.Link{BlockedPorts: []uint16{site.ServerPort}})
		}
	}
	// The command waits for an acknowledged write, which no replica can provide yet. Its result
	// depends on the fault that follows, so only the workflow's end is awaited.
	path := site.Keyspace + "/" + s.shard()
	var command sync.WaitGroup
	command.Go(func() { _, _ = s.Try("reparent", "planned", path, "--new-primary", next) })
	s.t.Cleanup(command.Wait)
	s.WaitFor("the reparent to "+next, func() error {
		if primary := s.Primary(s.shard()); primary != next {
			return fmt.Errorf("the primary is %s", primary)
		}
		open, err := s.Try("workflow", "list")
		if err == nil && strings.Contains(open, reparent.Planned) {
			return fmt.Errorf("it is still open:\n%s", open)
		}
		return err
	})
	return next
}

// stopGateway stops the workload's gateway with SIGTERM and restarts it. No write may have an
// unknown outcome.
func stopGateway(s *siteFixture) (restore func()) {
	s.Signal(site.Gateway(0), syscall.SIGTERM, site.Agent)
	s.WaitFor("the gateway to exit", func() error {
		if pid := s.Pid(site.Gateway(0), site.Agent); pid != 0 {
			return fmt.Errorf("process %d still exists", pid)
		}
		return nil
	})
	s.StartRole(site.Gateway(0))
	return func() {}
}

// partitionPrimary partitions the primary's host and one gateway from all other hosts. Clients on
// the isolated side must not lose acknowledged writes or read stale data.
func partitionPrimary(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	isolated := []*lan.Host{s.Host(alias), s.Host(site.Gateway(1))}
	s.Lan.Between(isolated, s.Lan.Others(isolated...), lan.Link{Down: true})
	return s.Lan.ResetLinks
}

// firewallPrimary blocks incoming connections to the primary's server and agent. The agent keeps
// renewing its lease.
func firewallPrimary(s *siteFixture) (restore func()) {
	primary := s.Host(s.Primary(s.shard()))
	for _, h := range s.Lan.Others(primary) {
		s.Lan.Set(h, primary, lan.Link{BlockedPorts: []uint16{site.AgentPort, site.ServerPort}})
	}
	s.waitFindings(analysis.PrimaryIsolated)
	return s.Lan.ResetLinks
}

// pausePrimary pauses the primary's agent and server, as if the host were suspended. The pause
// lasts for pauseDuration, and at least until another tablet is primary.
func pausePrimary(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	timer := time.NewTimer(pauseDuration())
	s.Signal(alias, syscall.SIGSTOP, site.Agent, site.Server)
	resume := sync.OnceFunc(func() { s.Signal(alias, syscall.SIGCONT, site.Agent, site.Server) })
	s.t.Cleanup(resume)
	return func() {
		<-timer.C
		resume()
	}
}

func topoOutage(s *siteFixture) (restore func()) { return s.startOutage(site.Topo) }

func controlOutage(s *siteFixture) (restore func()) {
	return s.startOutage(controlNode(0), controlNode(1))
}

// controlNode returns the host name of the control node with zero-based index i.
func controlNode(i int) string { return fmt.Sprintf("control-%d", i+1) }

// restart kills a role and starts it again.
func (s *siteFixture) restart(name string, start func(name string)) {
	s.t.Helper()
	pid := s.Pid(name, site.Agent)
	s.Signal(name, syscall.SIGKILL, site.Agent)
	s.WaitFor(name+" to be dead", func() error { // a zombie may still have its sockets
		if err := syscall.Kill(pid, 0); !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("process %d still exists: %v", pid, err)
		}
		return nil
	})
	start(name)
}

// startOutage kills the named roles. The returned function restarts them once the outage duration
// has elapsed.
func (s *siteFixture) startOutage(names ...string) (restore func()) {
	s.t.Helper()
	for _, name := range names {
		s.Signal(name, syscall.SIGKILL, site.Agent)
	}
	timer := time.NewTimer(outageDuration())
	return func() {
		<-timer.C
		s.waitWrites()
		for _, name := range names {
			s.StartRole(name)
		}
		s.waitControlsReady()
	}
}

// directWriter writes directly to a server, bypassing the gateways. It simulates a gateway that is
// partitioned together with the server.
type directWriter struct {
	s      *siteFixture
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu    sync.Mutex
	acked []uint64
}

const (
	// directWriterConns is the number of concurrent writers, so that some can reconnect while
	// others are blocked.
	directWriterConns = 4
	// directWriteInterval is the delay between the writes of one writer.
	directWriteInterval = 50 * time.Millisecond
)

// startDirectWriter writes to a server until check is called.
func (s *siteFixture) startDirectWriter(alias string) *directWriter {
	s.t.Helper()
	if _, err := s.db.Exec("DELETE FROM direct_write"); err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &directWriter{s: s, cancel: cancel}
	db := s.AsApplication(alias)
	for i := range uint64(directWriterConns) {
		w.done.Go(func() {
			for id := i << 32; ctx.Err() == nil; id++ {
				if _, err := db.ExecContext(ctx, "INSERT INTO direct_write (id) VALUES (?)", id); err == nil {
					w.recordAck(id)
				}
				_ = retry.Sleep(ctx, directWriteInterval)
			}
		})
	}
	s.t.Cleanup(w.stop)
	s.WaitFor("a direct write to "+alias, func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.acked) == 0 {
			return errors.New("none has been acknowledged")
		}
		return nil
	})
	return w
}

func (w *directWriter) recordAck(id uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked = append(w.acked, id)
}

func (w *directWriter) stop() {
	w.cancel()
	w.done.Wait()
}

// check stops writing and verifies that the current primary has every acknowledged write.
func (w *directWriter) check() {
	w.s.t.Helper()
	w.stop()
	lost := 0
	for _, id := range w.acked {
		var n int
		if err := w.s.db.QueryRow("SELECT COUNT(*) FROM direct_write WHERE id = ?", id).Scan(&n); err != nil {
			w.s.t.Fatal(err)
		}
		if n == 0 {
			lost++
		}
	}
	if lost > 0 {
		w.s.t.Errorf("the old primary acknowledged %d direct writes, of which %d are lost", len(w.acked), lost)
	}
}

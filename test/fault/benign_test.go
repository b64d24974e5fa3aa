package fault

import (
	"context"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// This file contains benign faults. Writes must continue and no recovery may start.

// benignFaultDuration returns how long a benign fault lasts. It exceeds the time that any finding
// must persist before a recovery starts, except the finding for a dead agent.
func benignFaultDuration() time.Duration {
	if long() {
		return time.Minute
	}
	return 6 * time.Second
}

const (
	// overloadConns is the number of connections to an overloaded primary. Of these, busyConns run
	// CPU-bound queries continuously.
	overloadConns = 1000
	busyConns     = 16
	// heavyClients clients read and write at full speed for heavyDuration, each on its own
	// heavyRows rows.
	heavyClients, heavyRows = 32, 500
	heavyDuration           = 10 * time.Minute
	// slowDelay and slowLoss are the packet delay and loss rate of a degraded network.
	slowDelay, slowLoss = 10 * time.Millisecond, 0.005
)

// listRecoveries returns the recoveries started on the first shard, newest first.
func (s *siteFixture) listRecoveries() []*controlv1.Recovery {
	s.t.Helper()
	var list controlv1.ListRecoveriesResponse
	if err := s.runJSON(&list, "orchestrator", "recovery", "list", site.Keyspace+"/"+s.shard(), "--run"); err != nil {
		s.t.Fatalf("list recoveries: %v", err)
	}
	return list.GetRecoveries()
}

// recoveries returns the IDs of all recoveries started on the first shard.
func (s *siteFixture) recoveries() []string {
	s.t.Helper()
	var names []string
	for _, r := range s.listRecoveries() {
		names = append(names, r.GetId())
	}
	return names
}

// partitionFromControl partitions the primary's host from the control nodes. Its replicas and etcd
// can still reach it.
func partitionFromControl(s *siteFixture) (restore func()) {
	s.Lan.Between([]*lan.Host{s.Host(s.Primary(s.shard()))}, []*lan.Host{s.Host("control-1"), s.Host("control-2")},
		lan.Link{Down: true})
	s.waitFindings(analysis.PrimaryUnreachable)
	return s.afterBenignDuration(s.Lan.ResetLinks)
}

// oneWayPartition drops packets from the primary to one replica, but not in the other direction.
func oneWayPartition(s *siteFixture) (restore func()) {
	primary := s.Primary(s.shard())
	s.Lan.Set(s.Host(primary), s.Host(s.replica(primary)), lan.Link{Down: true})
	s.waitFindings(analysis.ReplicaNotConnected)
	return s.afterBenignDuration(s.Lan.ResetLinks)
}

// badNetwork adds delay and packet loss to every link of the shard's hosts.
func badNetwork(s *siteFixture) (restore func()) {
	var hosts []*lan.Host
	for _, alias := range s.Tablets(s.shard()) {
		hosts = append(hosts, s.Host(alias))
	}
	s.Lan.Between(hosts, s.Lan.Others(), lan.Link{Delay: slowDelay, Loss: slowLoss})
	return s.afterBenignDuration(s.Lan.ResetLinks)
}

// lockForBackup takes a global read lock on a replica, as a file-level backup does.
func lockForBackup(s *siteFixture) (restore func()) {
	unlock := s.lock(s.replica(s.Primary(s.shard())))
	return s.afterBenignDuration(unlock)
}

// lock blocks all writes to a server with FLUSH TABLES WITH READ LOCK.
func (s *siteFixture) lock(alias string) (unlock func()) {
	s.t.Helper()
	c, err := s.Server(alias).Conn(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	if _, err := c.ExecContext(s.t.Context(), "FLUSH TABLES WITH READ LOCK"); err != nil {
		s.t.Fatal(err)
	}
	return func() {
		if _, err := c.ExecContext(s.t.Context(), "UNLOCK TABLES"); err != nil {
			s.t.Error(err)
		}
		c.Close()
	}
}

// restartControls restarts all control nodes, which clears their in-memory state, while a replica
// is locked.
func restartControls(s *siteFixture) (restore func()) {
	unlock := lockForBackup(s)
	for i := range controls {
		s.restart(controlNode(i), s.StartRole)
	}
	s.waitControlsReady()
	return unlock
}

// hotBackup repeatedly copies the files of a running replica.
func hotBackup(s *siteFixture) (restore func()) {
	alias := s.replica(s.Primary(s.shard()))
	deadline := time.Now().Add(benignFaultDuration())
	copies := 0
	for ; copies == 0 || time.Now().Before(deadline); copies++ {
		if err := s.CopyFiles(alias, filepath.Join(s.t.TempDir(), "copy")); err != nil {
			s.t.Fatal(err)
		}
	}
	s.t.Logf("%d copies of %s were made", copies, alias)
	return func() {}
}

// heavyLoad runs clients at full speed for several minutes.
func heavyLoad(s *siteFixture) (restore func()) {
	ctx, cancel := context.WithTimeout(s.t.Context(), heavyDuration)
	defer cancel()
	var clients sync.WaitGroup
	var done atomic.Int64
	for i := range heavyClients {
		clients.Go(func() {
			for id := 0; ctx.Err() == nil; id = (id + 1) % heavyRows {
				_, err := s.db.ExecContext(ctx, "REPLACE INTO heavy (id, pad) VALUES (?, REPEAT('x', 1000))",
					i*heavyRows+id)
				var n int
				if err == nil {
					err = s.db.QueryRowContext(ctx, "SELECT COUNT(*) FROM heavy WHERE id BETWEEN ? AND ?", i*heavyRows,
						i*heavyRows+id).Scan(&n)
				}
				if err != nil && ctx.Err() == nil {
					s.t.Errorf("client error in a healthy cluster: %v", err)
					return
				}
				done.Add(1)
			}
		})
	}
	clients.Wait()
	s.t.Logf("%d write/read pairs", done.Load())
	return func() {}
}

// overload uses up nearly all connections of the primary and saturates its CPUs.
func overload(s *siteFixture) (restore func()) {
	db := s.AsApplication(s.Primary(s.shard()))
	ctx, cancel := context.WithCancel(s.t.Context())
	var clients sync.WaitGroup
	var connected atomic.Int64
	for i := range overloadConns {
		clients.Go(func() {
			c, err := db.Conn(ctx)
			if err != nil {
				return // max_connections reached
			}
			defer c.Close()
			connected.Add(1)
			for i < busyConns && ctx.Err() == nil {
				if _, err := c.ExecContext(ctx, "DO BENCHMARK(1000000, SHA2('pelorus', 512))"); err != nil {
					return
				}
			}
			<-ctx.Done()
		})
	}
	return s.afterBenignDuration(func() {
		cancel()
		clients.Wait()
		if n := connected.Load(); n < overloadConns-overloadConns/10 {
			s.t.Errorf("the primary had only %d connections, want nearly %d", n, overloadConns)
		}
	})
}

// replica returns the alias of a tablet other than primary.
func (s *siteFixture) replica(primary string) string {
	s.t.Helper()
	for _, alias := range s.Tablets(s.shard()) {
		if alias != primary {
			return alias
		}
	}
	s.t.Fatalf("%s has no replica", s.shard())
	return ""
}

// afterBenignDuration returns a function that calls restore once benignFaultDuration has elapsed.
// Writes must still succeed at that point.
func (s *siteFixture) afterBenignDuration(restore func()) func() {
	timer := time.NewTimer(benignFaultDuration())
	return func() {
		<-timer.C
		s.waitWrites()
		restore()
	}
}

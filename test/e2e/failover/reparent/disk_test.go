package reparent

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	controlv1 "github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// receiverRetryWait exceeds the delay after which an agent restarts a failed receiver.
const receiverRetryWait = 13 * time.Second

// TestTabletReturnsWithEmptyDisk restarts tablets under their old aliases with empty disks. An
// empty tablet must not serve as primary. An empty replica's position counts in a failover only
// once its required position is known.
func TestTabletReturnsWithEmptyDisk(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx := start(t, flavor)
			_, err := fx.schema.CreateKeyspace(t.Context(), connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: new("shop"), Shards: []string{"0"},
				Durability: topov1.Durability_DURABILITY_SEMI_SYNC.Enum(),
			}))
			must(t, err)
			fx.initShard()

			t.Log("the only replica that acknowledged a commit loses its disk while the primary is down")
			fx.stopReceiver(c, 1)
			must(t, fx.exec(a, "INSERT INTO t VALUES (1)"))
			fx.killTablet(a)
			fx.restartWithEmptyDisk(b)
			fx.await("the failover to be refused because of the replica's lost data", func() bool {
				err := fx.tryEmergency()
				if err == nil {
					t.Fatalf("the primary was replaced; row count on %s: %s", c, fx.count(c))
				}
				t.Log(err) // it reports no position until its agent has bootstrapped it
				return strings.Contains(err.Error(), b+" (it lost received transactions")
			})
			fx.startAgent(a)
			fx.await("the row everywhere", func() bool {
				return fx.count(b) == "1" && fx.count(c) == "1" && fx.isHealthy(a, 3)
			})
			fx.await("the replica to reach its required position", func() bool {
				r := fx.status(b).GetReplication()
				return r != nil && r.RequiredPosition != nil && r.GetRequiredPosition() == "" && !r.GetDataLost()
			})

			t.Log("a replica that cannot catch up does not block a candidate that contains its required position")
			admin, err := fx.dial(t.Context(), a, fx.creds.DBA, "")
			must(t, err)
			defer admin.Close()
			fx.await("the oldest binlog to be purged", func() bool {
				for _, sql := range []string{"FLUSH LOCAL BINARY LOGS", "PURGE BINARY LOGS BEFORE NOW()"} {
					_, err := admin.Exec(t.Context(), sql)
					must(t, err)
				}
				oldest := fx.queryValue(a, fx.creds.DBA, "", "SHOW BINARY LOGS")
				return strings.HasPrefix(oldest, "binlog.") && oldest != "binlog.000001"
			})
			fx.restartWithEmptyDisk(b)
			fx.await("the replica to record its required position", func() bool {
				r := fx.status(b).GetReplication()
				return r.GetRequiredPosition() != "" && r.GetReceiver() == "No"
			})
			must(t, fx.exec(a, "INSERT INTO t VALUES (2)"))
			deadline := time.Now().Add(receiverRetryWait)
			fx.await("the agent to retry the receiver", func() bool {
				if r := fx.status(b).GetReplication(); r != nil && r.GetRequiredPosition() == "" {
					t.Fatalf("the required position was lost: %v", r)
				}
				return time.Now().After(deadline)
			})

			t.Log("the primary loses its disk")
			fx.restartWithEmptyDisk(a)
			fx.await("the agent to refuse to initialize an empty primary", func() bool {
				server := fx.status(a).GetServer()
				if server.GetRunning() {
					t.Fatal("an empty server runs as the primary")
				}
				return strings.Contains(server.GetLastError(), "is missing; restore it")
			})
			must(t, fx.tryEmergency())
			fx.await("both rows", func() bool { return fx.count(c) == "2" })

			t.Log("the shard record names an empty replica, as if it had been chosen before losing its disk")
			fx.killTablet(c)
			fx.killTablet(a)
			fx.restartWithEmptyDisk(b) // it may have caught up from the new primary's binlogs
			fx.await("an empty server", func() bool {
				return fx.queryValue(b, fx.creds.DBA, "", "SELECT COUNT(*) FROM _pelorus.term_marker") == "0"
			})
			fx.stopAgent(b)
			must(t, topo.New(fx.store).UpdateShard(t.Context(), "shop", "0", func(s *topov1.Shard) error {
				s.Primary, s.Term = new(b), new(s.GetTerm()+1)
				return nil
			}))
			fx.startAgent(b)
			fx.await("the tablet to refuse the promotion", func() bool {
				return strings.Contains(fx.status(b).GetServer().GetLastError(), "its data was lost")
			})
		})
	}
}

// TestFailoverRejectsHalfRebuiltReplica runs without semi-sync, where a failover may lose the
// latest commits. It still must not promote a rebuilt replica that has yet to catch up, unless
// forced.
func TestFailoverRejectsHalfRebuiltReplica(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx := start(t, flavor)
			_, err := fx.schema.CreateKeyspace(t.Context(), connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: new("shop"), Shards: []string{"0"}, Durability: topov1.Durability_DURABILITY_NONE.Enum(),
			}))
			must(t, err)
			fx.initShard()
			fx.killTablet(c)
			admin, err := fx.dial(t.Context(), a, fx.creds.DBA, "shop")
			must(t, err)
			defer admin.Close()
			for _, sql := range []string{
				"INSERT INTO t VALUES (1)", "CREATE TABLE big (b LONGBLOB)",
				"INSERT INTO big VALUES (REPEAT('x', 4000000))", "INSERT INTO t VALUES (2)",
			} {
				_, err := admin.Exec(t.Context(), sql)
				must(t, err)
			}
			fx.stopAgent(b)
			// With this limit, the receiver stops at the large row.
			fx.tablets[b].cfg.ServerOptions = []string{
				"loose-slave-max-allowed-packet = 1M", "loose-replica-max-allowed-packet = 1M",
			}
			fx.restartWithEmptyDisk(b)
			fx.await("the first row", func() bool { return fx.count(b) == "1" })
			fx.killTablet(a)
			if err := fx.tryEmergency(); err == nil || !strings.Contains(err.Error(), "has not fully caught up") {
				t.Fatalf("a failover to a replica with %s of 2 rows: %v", fx.count(b), err)
			}
			_, err = fx.shards.ReparentEmergency(t.Context(),
				connect.NewRequest(&controlv1.ReparentEmergencyRequest{
					Keyspace: new("shop"), Name: new("0"), Force: new(true),
				}))
			must(t, err)
			fx.await("a write after force", func() bool { return fx.exec(b, "REPLACE INTO t VALUES (3)") == nil })
		})
	}
}

// restartWithEmptyDisk wipes a tablet's directory and restarts it.
func (fx *fixture) restartWithEmptyDisk(alias string) {
	fx.t.Helper()
	fx.killTablet(alias)
	must(fx.t, os.RemoveAll(fx.tablets[alias].cfg.Dir))
	fx.startAgent(alias)
}

// status returns the full status from a tablet's agent, or nil if it does not respond.
func (fx *fixture) status(alias string) *tabletv1.FullStatus {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	dialer := discovery.NewDialer(nil)
	defer dialer.Close()
	rec, _, err := topo.New(fx.store).TabletByAlias(ctx, alias)
	must(fx.t, err)
	resp, err := dialer.Agent(rec).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil
	}
	return resp.Msg.GetStatus()
}

package reparent

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	controlv1 "github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/fleet"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/servers"
)

// retryTime is longer than agents wait before they start a receiver again that has failed.
const retryTime = 13 * time.Second

// TestNewDisk: tablets come back under their names with nothing on their disks. A primary does not reign so, and a replica's word counts only when it is known what it may have acknowledged.
func TestNewDisk(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			cl := start(t, family)
			_, err := cl.schema.CreateKeyspace(t.Context(), connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: proto.String("shop"), Shards: []string{"0"}, Durability: topov1.Durability_DURABILITY_SEMI_SYNC.Enum(),
			}))
			must(t, err)
			cl.first()

			t.Log("a replica that alone has acknowledged a commit, while the primary is lost")
			cl.stopReceiver(c, 1)
			must(t, cl.exec(a, "INSERT INTO t VALUES (1)"))
			cl.lose(a)
			cl.renew(b)
			cl.await("a refusal for what it may have had", func() bool {
				err := cl.replace()
				if err == nil {
					t.Fatalf("the primary was replaced, and %s counts rows: %s", c, cl.count(c))
				}
				t.Log(err) // until its agent has set it up it says nothing
				return strings.Contains(err.Error(), b+" (it was restarted or has a new data directory")
			})
			cl.startAgent(a)
			cl.await("the row everywhere", func() bool { return cl.count(b) == "1" && cl.count(c) == "1" && cl.wellWith(a, 3) })
			cl.await("the replica to owe nothing", func() bool {
				r := cl.status(b).GetReplication()
				return r != nil && r.Owed != nil && r.GetOwed() == "" && !r.GetEmptied()
			})

			t.Log("a replica that can't fetch what it lacks holds nobody up who has all that the primary had then")
			admin, err := cl.dial(t.Context(), a, cl.creds.DBA, "")
			must(t, err)
			defer admin.Close()
			cl.await("the oldest log to be purged", func() bool {
				for _, sql := range []string{"FLUSH LOCAL BINARY LOGS", "PURGE BINARY LOGS BEFORE NOW()"} {
					_, err := admin.Exec(t.Context(), sql)
					must(t, err)
				}
				oldest := cl.ask(a, cl.creds.DBA, "", "SHOW BINARY LOGS")
				return strings.HasPrefix(oldest, "binlog.") && oldest != "binlog.000001"
			})
			cl.renew(b)
			cl.await("the replica to know what it owes", func() bool {
				r := cl.status(b).GetReplication()
				return r.GetOwed() != "" && r.GetReceiver() == "No"
			})
			must(t, cl.exec(a, "INSERT INTO t VALUES (2)"))
			over := time.Now().Add(retryTime)
			cl.await("the time of another try", func() bool {
				if r := cl.status(b).GetReplication(); r != nil && r.GetOwed() == "" {
					t.Fatalf("it has forgotten what it owes: %v", r)
				}
				return time.Now().After(over)
			})

			t.Log("the primary")
			cl.renew(a)
			cl.await("its refusal to begin anew", func() bool {
				server := cl.status(a).GetServer()
				if server.GetRunning() {
					t.Fatal("an empty server runs as the primary")
				}
				return strings.Contains(server.GetLastError(), "is gone")
			})
			must(t, cl.replace())
			cl.await("both rows", func() bool { return cl.count(c) == "2" })

			t.Log("an empty replica is named by the record, as if it had been chosen before it lost its disk")
			cl.lose(c)
			cl.lose(a)
			cl.renew(b) // it may have got all from the new primary, which has its logs
			cl.await("an empty server", func() bool { return cl.ask(b, cl.creds.DBA, "", "SELECT COUNT(*) FROM _pelorus.reign") == "0" })
			cl.stopAgent(b)
			must(t, topo.New(cl.store).UpdateShard(t.Context(), "shop", "0", func(s *topov1.Shard) error {
				s.Primary, s.Term = proto.String(b), proto.Uint64(s.GetTerm()+1)
				return nil
			}))
			cl.startAgent(b)
			cl.await("its refusal to reign", func() bool {
				return strings.Contains(cl.status(b).GetServer().GetLastError(), "has none of the shard's data")
			})
		})
	}
}

// TestHalfRebuilt: where commits need no acknowledgement a failover may lose the last of them, but not all that a replica with a new disk has yet to fetch.
func TestHalfRebuilt(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			cl := start(t, family)
			_, err := cl.schema.CreateKeyspace(t.Context(), connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: proto.String("shop"), Shards: []string{"0"}, Durability: topov1.Durability_DURABILITY_NONE.Enum(),
			}))
			must(t, err)
			cl.first()
			cl.lose(c)
			admin, err := cl.dial(t.Context(), a, cl.creds.DBA, "shop")
			must(t, err)
			defer admin.Close()
			for _, sql := range []string{"INSERT INTO t VALUES (1)", "CREATE TABLE big (b LONGBLOB)", "INSERT INTO big VALUES (REPEAT('x', 4000000))", "INSERT INTO t VALUES (2)"} {
				_, err := admin.Exec(t.Context(), sql)
				must(t, err)
			}
			cl.stopAgent(b)
			// Its receiver does not get past the large row.
			cl.tablets[b].cfg.ServerOptions = []string{"loose-slave-max-allowed-packet = 1M", "loose-replica-max-allowed-packet = 1M"}
			cl.renew(b)
			cl.await("the first row", func() bool { return cl.count(b) == "1" })
			cl.lose(a)
			if err := cl.replace(); err == nil || !strings.Contains(err.Error(), "has not fetched all again") {
				t.Fatalf("a failover to a replica with %s of 2 rows: %v", cl.count(b), err)
			}
			_, err = cl.shards.ReparentEmergency(t.Context(), connect.NewRequest(&controlv1.ReparentEmergencyRequest{Keyspace: proto.String("shop"), Name: proto.String("0"), Force: proto.Bool(true)}))
			must(t, err)
			cl.await("a write after force", func() bool { return cl.exec(b, "REPLACE INTO t VALUES (3)") == nil })
		})
	}
}

// renew starts a tablet anew with nothing on its disk.
func (cl *cluster) renew(alias string) {
	cl.t.Helper()
	cl.lose(alias)
	must(cl.t, os.RemoveAll(cl.tablets[alias].cfg.Dir))
	cl.startAgent(alias)
}

// status is what a tablet's agent says; nil if it does not answer.
func (cl *cluster) status(alias string) *tabletv1.FullStatus {
	cl.t.Helper()
	ctx, cancel := context.WithTimeout(cl.t.Context(), 5*time.Second)
	defer cancel()
	dialer := fleet.NewDialer()
	defer dialer.Close()
	rec, _, err := topo.New(cl.store).TabletByAlias(ctx, alias)
	must(cl.t, err)
	resp, err := dialer.Agent(rec).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil
	}
	return resp.Msg.GetStatus()
}

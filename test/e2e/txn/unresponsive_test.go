package txn

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// unresponsivePrefix is the name prefix of shards whose servers accept connections but never
// respond.
const unresponsivePrefix = "bank/unresponsive"

// TestUnresponsiveShardsDoNotBlockResolver gives the resolver more work for unresponsive shards
// than it can process at once. A later transaction between healthy shards must not wait for that
// work.
func TestUnresponsiveShardsDoNotBlockResolver(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		// With these timeouts, a resolver that waits for an unresponsive shard never finishes.
		timings := defaultTimings()
		timings.RemoteTimeout, timings.OpenTimeout = time.Hour, time.Hour
		fx := newFixture(t, flavor, timings)
		t.Run("participants", func(t *testing.T) { fx.forSubtest(t).unresponsiveParticipants() })
		t.Run("startup", func(t *testing.T) { fx.forSubtest(t).unresponsiveAtStartup() })
		t.Run("coordinators", func(t *testing.T) { newFixture(t, flavor, defaultTimings()).unresponsiveCoordinators() })
	})
}

// startUnresponsiveServer starts the listener for the unresponsive shards. The returned channel is
// closed on the first connection.
func (fx *fixture) startUnresponsiveServer() (connected chan struct{}) {
	fx.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		fx.t.Fatal(err)
	}
	connected = make(chan struct{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		var conns []net.Conn
		for {
			c, err := l.Accept()
			if err != nil {
				break
			}
			if conns = append(conns, c); len(conns) == 1 {
				close(connected)
			}
		}
		for _, c := range conns {
			_ = c.Close() // nothing was sent
		}
	}()
	fx.t.Cleanup(func() {
		_ = l.Close() // ends the accept loop
		<-done
	})
	fx.mu.Lock()
	defer fx.mu.Unlock()
	fx.unresponsiveAddr = l.Addr().String()
	return connected
}

// unresponsiveParticipants creates old commit decisions that can be purged only after querying
// unresponsive shards.
func (fx *fixture) unresponsiveParticipants() {
	connected := fx.startUnresponsiveServer()
	participant := fx.nodes[1]
	participant.resolver.Stop()
	for i := range 20 {
		participant.exec(redo.InsertDecision(fmt.Sprintf("unresponsive-%d", i), redo.Commit,
			[]string{participant.name, fmt.Sprintf("%s-%d", unresponsivePrefix, i)}))
	}
	participant.exec("UPDATE _pelorus.decision SET created_at = created_at - INTERVAL 1 MINUTE")
	participant.resolver.Start()
	select {
	case <-connected:
	case <-time.After(waitTimeout):
		fx.t.Fatal("the resolver did not query the participants of old decisions")
	}
	fx.checkHealthyShardsResolve("beside unresponsive participants")
	participant.exec("DELETE FROM _pelorus.decision")
}

// unresponsiveAtStartup enables writes on a server that has an unreplayable redo record whose
// coordinator does not respond. No rows can be locked, so the server must not wait.
func (fx *fixture) unresponsiveAtStartup() {
	fx.startUnresponsiveServer()
	participant := fx.nodes[1]
	participant.resolver.Stop()
	participant.exec(string(redo.InsertRecord(&redo.Record{
		TxnID: "0-unresponsive", Participant: participant.name, Coordinator: unresponsivePrefix, Term: 1,
		ConnID:   1 << 40,
		Database: "no_such", Key: redo.Key(app.Password),
	})))
	ctx, cancel := context.WithTimeout(fx.t.Context(), waitTimeout)
	defer cancel()
	if err := participant.resolver.BeforeOpen(ctx, participant.db, waitTimeout); err != nil {
		fx.t.Fatal(err)
	}
	if s := participant.resolver.State(); s.Working != 1 || ctx.Err() != nil {
		fx.t.Errorf("%+v: the server stayed fenced until the coordinator had been queried", s)
	}
	participant.resolver.Stop()
	// A replay in the hold step keeps the record locked after Stop.
	if err := participant.resolver.ReleaseLocks(ctx, participant.db); err != nil {
		fx.t.Fatal(err)
	}
	participant.exec("DELETE FROM _pelorus.redo")
	participant.resolver.Start()
}

// unresponsiveCoordinators creates transactions with two unresponsive coordinators, more than the
// resolver reads in one pass.
func (fx *fixture) unresponsiveCoordinators() {
	connected := fx.startUnresponsiveServer()
	participant := fx.nodes[1]
	for i := range 300 {
		id := fmt.Sprintf("0-unresponsive-%03d", i) // sorts chronologically, like real transaction IDs
		participant.exec(string(redo.InsertRecord(&redo.Record{
			TxnID: id, Participant: participant.name, Coordinator: fmt.Sprintf("%s-%d", unresponsivePrefix, i%2),
			Term: 1, ConnID: 1 << 40, Database: "bank",
			Statements: []redo.Statement{
				{SQL: []byte("INSERT INTO log (txn, at) VALUES ('" + id + "', NOW(6))"), Affected: 1},
			},
		})))
	}
	<-connected
	fx.checkHealthyShardsResolve("beside unresponsive coordinators")
}

// checkHealthyShardsResolve checks that a transaction between the two healthy shards completes
// after its gateway dies.
func (fx *fixture) checkHealthyShardsResolve(id string) {
	fx.t.Helper()
	fx.crashGatewayAt(transfer{ID: id, From: 1, To: 1, Amount: 1}, "decided")
	fx.waitFor("a transaction between healthy shards is resolved", func() bool {
		n, err := fx.nodes[1].queryValue("SELECT COUNT(*) FROM bank.log WHERE txn = '" + id + "'")
		return err == nil && strings.TrimSpace(n) == "1"
	})
	fx.checkAtomic(id)
}

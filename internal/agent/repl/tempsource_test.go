package repl_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// newPrimaryAndReplica returns a primary and its replica.
func newPrimaryAndReplica(t *testing.T, flavor string) (p, r *testServer) {
	t.Helper()
	p = newPrimary(t, flavor, false)
	r = newTestServer(t, flavor, 2, p.creds)
	if _, err := r.rp.ReplicateFrom(t.Context(), p.source()); err != nil {
		t.Fatal(err)
	}
	return p, r
}

// TestTemporarySource verifies that a replica does not switch to a temporary source that is
// unreachable, or if it would lose received transactions.
func TestTemporarySource(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		_, r := newPrimaryAndReplica(t, flavor)
		ctx := t.Context()
		waitFor(t, "replication", func() bool { ok, err := r.rp.IsReplicating(ctx); return err == nil && ok })
		unreachable := repl.Source{Host: "127.0.0.1", Port: uint32(servers.FreePort(t)), Acks: true, Temporary: true}
		if _, err := r.rp.ReplicateFrom(ctx, unreachable); err == nil ||
			!strings.Contains(err.Error(), "does not respond") {
			t.Errorf("unreachable source: %v", err)
		}
		if ok, err := r.rp.IsReplicating(ctx); err != nil || !ok {
			t.Errorf("it has left its source: %v, %v", ok, err)
		}
		if err := r.db.Exec(ctx, strings.Replace(r.fl.StopReceiver(), "IO_THREAD", "SQL_THREAD", 1)); err != nil {
			t.Fatal(err)
		}
		if _, err := r.rp.ReplicateFrom(ctx, unreachable); !errors.Is(err, repl.ErrRefused) {
			t.Errorf("with an applier that does not run: %v", err)
		}
	})
}

// TestReplicaAheadOfUnacknowledgedCommit gives a replica, through an intermediate, a transaction
// that is still waiting for an ACK on the primary. The replica must be allowed to replicate from
// the primary, because it has to send that ACK.
func TestReplicaAheadOfUnacknowledgedCommit(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p := newPrimary(t, flavor, true)
		ctx := t.Context()
		middle, r := newTestServer(t, flavor, 2, p.creds), newTestServer(t, flavor, 3, p.creds)
		source := p.source()
		source.Acks = false
		if _, err := middle.rp.ReplicateFrom(ctx, source); err != nil {
			t.Fatal(err)
		}
		source = middle.source()
		source.Acks = false
		if _, err := r.rp.ReplicateFrom(ctx, source); err != nil {
			t.Fatal(err)
		}
		results := startBlockedCommits(t, p, 1)
		waitFor(t, "the row on the last replica", func() bool {
			res, err := r.db.Query(ctx, "SELECT COUNT(*) FROM shop.t")
			return err == nil && res.Text(0, 0) == "1"
		})
		if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "it to acknowledge later commits", func() bool {
			res, err := r.db.Query(ctx, r.fl.SemiSyncStatusQuery())
			return err == nil && strings.Contains(fmt.Sprint(res.Pairs()), "_status:ON")
		})
		if _, err := p.app(t).Exec(ctx, "INSERT INTO shop.t VALUES (5)"); err != nil {
			t.Errorf("the next commit: %v", err)
		}
		if err := <-results; err != nil { // the ACK of a later commit covers this one
			t.Errorf("the commit that waited: %v", err)
		}
	})
}

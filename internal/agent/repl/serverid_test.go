package repl_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fakeIdentity implements repl.Identity and counts the calls to Renumber.
type fakeIdentity struct{ renumbered uint32 }

func (d *fakeIdentity) Starts() uint64            { return 0 }
func (d *fakeIdentity) Renumber() (uint32, error) { d.renumbered++; return 1000 + d.renumbered, nil }

// TestSourceWithoutTermMarker verifies that a server takes a new server_id before it replicates
// from a source that has not begun its term. It waits instead if the current server_id is needed to
// identify its own writes.
func TestSourceWithoutTermMarker(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p, r := newPrimaryAndReplica(t, flavor)
		ctx, ids, query := t.Context(), new(fakeIdentity), "SELECT @@GLOBAL."+positionVariable(flavor)
		if err := p.rp.Fence(ctx); err != nil {
			t.Fatal(err)
		}
		has := p.text(t, query)
		waitFor(t, "the replica to have all", func() bool { return r.text(t, query) == has })
		if err := r.rp.ResetSource(ctx); err != nil {
			t.Fatal(err)
		}
		p.rp.WithIdentity(ids)
		src := r.source()
		src.Term = 2
		if flavor == servers.MariaDB {
			if _, err := p.rp.ReplicateFrom(ctx, src); !errors.Is(err, repl.ErrRefused) ||
				!strings.Contains(err.Error(), "has not begun") || ids.renumbered != 0 {
				t.Fatalf("renumbered %d times: %v", ids.renumbered, err)
			}
			src.Temporary = true // as in an emergency reparent, where this source is never promoted
		}
		for range 2 {
			if _, err := p.rp.ReplicateFrom(ctx, src); err != nil || p.text(t, "SELECT @@GLOBAL.server_id") != "1001" ||
				p.text(t, query) != has {
				t.Fatalf("renumbered %d times, position %s, want %s: %v", ids.renumbered, p.text(t, query), has, err)
			}
		}
	})
}

// TestNewAgentKeepsReceived verifies that a restarted agent preserves the relay log of a MariaDB
// replica whose source is down.
func TestNewAgentKeepsReceived(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p, r := newPrimaryAndReplica(t, servers.MariaDB)
	ctx, ids := t.Context(), new(fakeIdentity)
	if err := r.db.Exec(ctx, "STOP SLAVE", "CHANGE MASTER TO MASTER_DELAY=3600", "START SLAVE"); err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	has := p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	statusColumn := func(column string) string {
		res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
		if err != nil {
			t.Fatal(err)
		}
		return res.Map(0)[column]
	}
	waitFor(t, "the row to be received", func() bool { return statusColumn("Gtid_IO_Pos") == has })
	if _, err := r.rp.StopReceiver(ctx); err != nil {
		t.Fatal(err)
	}
	p.Kill()
	src := p.source()
	src.Term = 2
	if _, err := r.rp.WithIdentity(ids).ReplicateFrom(ctx, src); err != nil || ids.renumbered != 0 ||
		statusColumn("Slave_SQL_Running") != "Yes" || statusColumn("Gtid_IO_Pos") != has {
		t.Errorf("renumbered %d times, received %s of %s, applier running %s: %v",
			ids.renumbered, statusColumn("Gtid_IO_Pos"), has, statusColumn("Slave_SQL_Running"), err)
	}
}

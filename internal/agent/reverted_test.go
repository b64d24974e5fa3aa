package agent

import (
	"errors"
	"os"
	osexec "os/exec"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// crash ends a tablet's agent and server.
func (m *member) crash() {
	m.t.Helper()
	m.kill()
	if err := m.server().Kill(); err != nil {
		m.t.Fatal(err)
	}
}

// TestRevertedPrimary starts a primary from an older copy of its directory. It must stay fenced,
// and get the missing row back from its successor.
func TestRevertedPrimary(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b := s.tablets[1]
			a.crash()
			snapshot := a.cfg.Dir + ".snapshot"
			if out, err := osexec.Command("cp", "-a", a.cfg.Dir, snapshot).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			a.start()
			a.wait("a primary with all its data to open", writable)
			s.mustExec(a, "INSERT INTO t VALUES (2)")
			b.wait("both rows", func(*tabletv1.FullStatus) bool { return s.count(b) == "2" })

			a.crash()
			if err := errors.Join(os.RemoveAll(a.cfg.Dir), os.Rename(snapshot, a.cfg.Dir)); err != nil {
				t.Fatal(err)
			}
			a.start()
			st := a.wait("the primary to open or refuse", func(st *tabletv1.FullStatus) bool {
				return writable(st) || strings.Contains(st.GetServer().GetLastError(), "lost its data")
			})
			if writable(st) || !st.GetFenced() || st.GetReplication().GetRequiredPosition() == "" {
				t.Fatalf("the reverted primary does not ask for a failover: %v", st)
			}

			if _, err := a.client.Demote(t.Context(),
				connect.NewRequest(&tabletv1.DemoteRequest{Term: new(uint64(1))})); err != nil {
				t.Fatal(err)
			}
			s.setPrimary(2, b.cfg.Alias)
			b.wait("the successor to open", writable)
			a.wait("both rows", func(st *tabletv1.FullStatus) bool {
				return s.count(a) == "2" && !st.GetReplication().GetDataLost()
			})
		})
	}
}

// TestNewTabletWithoutPrimary adds a tablet while the primary is down. If no other replica has the
// data, a failover must not take the empty server for a complete one. If one has, the new tablet
// must not stand in the way of that failover.
func TestNewTabletWithoutPrimary(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := startShard(t, servers.MariaDB, 1)
	a := s.tablets[0]
	s.setPrimary(1, a.cfg.Alias)
	a.wait("the primary to open", writable)
	s.mustExec(a, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	addWithoutPrimary := func() (m *member, isIncomplete bool) {
		a.crash()
		m = s.add(len(s.tablets))
		m.start()
		t.Cleanup(m.crash)
		st := m.wait("the state of its data", func(st *tabletv1.FullStatus) bool {
			return st.GetReplication() != nil && st.GetReplication().DataLost != nil
		})
		return m, st.GetReplication().GetDataLost()
	}

	b, isIncomplete := addWithoutPrimary()
	if !isIncomplete {
		t.Error("the only replica is empty, and does not report that")
	}
	a.start()
	b.wait("it to catch up", func(st *tabletv1.FullStatus) bool {
		return s.count(b) == "1" && !st.GetReplication().GetDataLost()
	})
	// A new tablet reads the status that its peers have last published.
	published, err := b.client.WatchStatus(t.Context(), connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		t.Fatal(err)
	}
	for published.Receive() {
		if r := published.Msg().GetStatus().GetReplication(); r != nil && r.DataLost != nil && !r.GetDataLost() {
			break
		}
	}
	if _, isIncomplete := addWithoutPrimary(); isIncomplete {
		t.Error("a new tablet prevents the failover to a complete replica")
	}
}

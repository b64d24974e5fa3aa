package fault

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// outageErrors are the gateway's errors for statements that it rejected during a long outage.
var outageErrors = []string{"PLR13"}

// hang returns a fault after which the primary must be replaced without losing a write.
func hang(name string, inject func(*siteFixture) func()) fault {
	return fault{
		name: name, inject: inject, wantNewPrimary: true, directWrites: true, maxUnknown: 1,
		allowedErrors: outageErrors, target: "3 times host_partitioned",
	}
}

// TestHangs checks that hung servers are replaced, and that slow ones are not.
func TestHangs(t *testing.T) {
	testenv.Require(t, testenv.Full)
	list := []fault{
		{name: "cpu_starved", inject: starveServer, allowedErrors: outageErrors},
		{name: "locked", inject: lockBeyondHangTimeout, allowedErrors: outageErrors},
		hang("frozen", freezeServer),
		hang("in_reparent", hangInReparent),
		{
			name: "successor", inject: hangSuccessor, wantNewPrimary: true, allowSamePrimary: true, maxUnknown: 1,
			allowedErrors: outageErrors,
		},
		hang("adopted", hangAdoptedServer),
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { runFaults(t, site.Options{Flavor: flavor, Gateways: 2}, list) })
	}
}

// stopServer sends SIGSTOP to a server. Its agent may have killed it before resume is called.
func (s *siteFixture) stopServer(alias string) (resume func()) {
	s.t.Helper()
	pid := s.Pid(alias, site.Server)
	s.Signal(alias, syscall.SIGSTOP, site.Server)
	resume = sync.OnceFunc(func() {
		if err := syscall.Kill(pid, syscall.SIGCONT); err != nil && !errors.Is(err, syscall.ESRCH) {
			s.t.Error(err)
		}
	})
	s.t.Cleanup(resume)
	return resume
}

// waitReplacedAsHung waits until a primary has been replaced because of primary_hung.
func (s *siteFixture) waitReplacedAsHung(alias string) {
	s.t.Helper()
	s.waitReplaced(alias)
	if cause, title := s.lastReparentCause(); cause != string(analysis.PrimaryHung) {
		s.t.Errorf("the reparent was caused by %s (%s), want %s", cause, title, analysis.PrimaryHung)
	}
}

func hangServer(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	restore = s.stopServer(alias)
	s.waitReplacedAsHung(alias)
	return restore
}

// hangAdoptedServer hangs a primary that its agent cannot kill.
func hangAdoptedServer(s *siteFixture) (restore func()) {
	alias := s.Primary(s.shard())
	s.restart(alias, s.StartAdopting)
	s.WaitFor("the agent to take the lease", func() error {
		status, err := s.Try("tablet", "status", alias, "--json")
		if !strings.Contains(status, "was adopted") || !strings.Contains(status, "leadership_left") {
			return errors.Join(err, errors.New(status))
		}
		return nil
	})
	resume := hangServer(s)
	return func() {
		resume()
		s.waitNotWritable(alias)
		s.restart(alias, s.StartRole) // only a managed server can be cloned
	}
}

// hangInReparent hangs the primary while a planned reparent waits for its candidate.
func hangInReparent(s *siteFixture) (restore func()) {
	old := s.Primary(s.shard())
	next := s.replica(old)
	unlock, db := s.lock(next), s.Server(next)
	s.waitWrites()
	failed := make(chan error, 1)
	go func() {
		_, err := s.Try("reparent", "planned", site.Keyspace+"/"+s.shard(), "--new-primary", next)
		failed <- err
	}()
	s.WaitFor("the reparent to wait for "+next, func() error {
		if len(failed) > 0 {
			s.t.Fatalf("the reparent ended early: %v", <-failed)
		}
		return db.QueryRow("SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND " +
			"info RLIKE 'WAIT_FOR_EXECUTED|MASTER_GTID_WAIT'").Scan(new(int))
	})
	restore = s.stopServer(old)
	unlock()
	if err := <-failed; err == nil || !strings.Contains(err.Error(), old) {
		s.t.Errorf("the planned reparent ended with %v, want an error that names %s", err, old)
	}
	s.waitReplaced(old)
	return restore
}

// hangSuccessor hangs a new primary before any tablet replicates from it.
func hangSuccessor(s *siteFixture) (restore func()) {
	next := s.promoteUnreachable()
	restore = s.stopServer(next)
	s.Lan.ResetLinks()
	s.waitReplacedAsHung(next)
	return restore
}

// slowFaultDuration is long enough for a wrong verdict to cause a failover.
func (s *siteFixture) slowFaultDuration() time.Duration {
	return leadership.HangTimeout(s.Lease()) + 5*time.Second
}

func lockBeyondHangTimeout(s *siteFixture) (restore func()) {
	defer s.lock(s.Primary(s.shard()))()
	_ = retry.Sleep(s.t.Context(), s.slowFaultDuration())
	return func() {}
}

// starveServer gives the primary a thousandth of a CPU.
func starveServer(s *siteFixture) (restore func()) {
	set := s.confinePrimary("cpu")
	set("cpu.cfs_period_us", "1000000")
	set("cpu.cfs_quota_us", "1000")
	defer set("cpu.cfs_quota_us", "-1")
	s.waitFindings(analysis.PrimaryUnresponsive)
	_ = retry.Sleep(s.t.Context(), s.slowFaultDuration())
	return func() {}
}

// freezeServer uses the cgroup v1 freezer, under which a killed process keeps its sockets open.
func freezeServer(s *siteFixture) (restore func()) {
	alias, set := s.Primary(s.shard()), s.confinePrimary("freezer")
	set("freezer.state", "FROZEN")
	s.waitReplacedAsHung(alias)
	return func() { set("freezer.state", "THAWED") }
}

// confinePrimary moves the primary's server to a new cgroup v1 until the test ends. The returned
// function writes a control file.
func (s *siteFixture) confinePrimary(controller string) (set func(file, value string)) {
	s.t.Helper()
	root := filepath.Join("/sys/fs/cgroup", controller)
	dir, err := os.MkdirTemp(root, "pelorus-test-")
	if err != nil {
		s.t.Skipf("needs the cgroup v1 controller %s: %v", controller, err)
	}
	pid := strconv.Itoa(s.Pid(s.Primary(s.shard()), site.Server))
	s.t.Cleanup(func() {
		_ = os.WriteFile(filepath.Join(root, "cgroup.procs"), []byte(pid), 0o600) // it may have exited
		s.WaitFor("the cgroup to be empty", func() error { return os.Remove(dir) })
	})
	set = func(file, value string) {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(value), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
	set("cgroup.procs", pid)
	return set
}

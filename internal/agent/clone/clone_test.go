package clone

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fixture is a tablet directory with no running server. A marker file identifies the contents of
// each data directory.
type fixture struct {
	t   *testing.T
	dir string
	srv *mysqld.Server
	// releaseCalls counts the calls to Config.Release, which returns releaseErr.
	releaseCalls int
	releaseErr   error
	// beforeSwapCalled is true once Config.BeforeSwap has been called.
	beforeSwapCalled bool
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	dir := t.TempDir()
	srv, err := mysqld.New(t.Context(), mysqld.Config{
		Dir: filepath.Join(dir, "server"), Binary: servers.Binary(t, servers.MariaDB), Port: servers.FreePort(t),
		Bind: "127.0.0.1", ServerID: 7,
	})
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{t: t, dir: dir, srv: srv}
}

func (b *fixture) put(name, content string) {
	b.t.Helper()
	dir := filepath.Join(b.dir, "server", name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		b.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "whose"), []byte(content), 0o600); err != nil {
		b.t.Fatal(err)
	}
}

func (b *fixture) marker(name string) string {
	content, err := os.ReadFile(filepath.Join(b.dir, "server", name, "whose"))
	if errors.Is(err, os.ErrNotExist) {
		return ""
	}
	if err != nil {
		b.t.Fatal(err)
	}
	return string(content)
}

// open writes rec and opens a Cloner on it, as a restarted agent would.
func (b *fixture) open(rec record) *Cloner {
	b.t.Helper()
	c := &Cloner{cfg: Config{
		Dir: b.dir, Server: b.srv, DB: dba.Open(dba.Config{Network: "unix", Addr: b.srv.Socket()}),
		Log:        slog.New(slog.DiscardHandler),
		BeforeSwap: func() error { b.beforeSwapCalled = true; return nil },
		Release: func(context.Context) error {
			b.releaseCalls++
			return b.releaseErr
		},
	}}
	if err := c.writeRecord(rec); err != nil {
		b.t.Fatal(err)
	}
	again, err := Open(c.cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	return again
}

// errCrashed simulates an agent crash.
var errCrashed = errors.New("the agent died")

// TestCrashAtEveryStep crashes the agent before each change on disk in turn, and verifies that a
// restarted agent always reaches the same result.
func TestCrashAtEveryStep(t *testing.T) {
	install := func(c *Cloner) error { return c.Install("x", false) }
	fails := func(c *Cloner) error { return c.StartFailed(errors.New("injected failure")) }
	for name, tt := range map[string]struct {
		phase           phase
		starts          int
		data, old, copy string // directory markers; empty if the directory is absent
		begin           func(*Cloner) error
		want            phase
		wantData        string
		wantOld         string
		changes         int // minimum number of changes on disk
	}{
		"installed": {ready, 0, "mine", "", "theirs", install, adopting, "theirs", "mine", 5},
		"with old data from an earlier clone": {ready, 0, "mine", "ancient", "theirs", install, adopting,
			"theirs", "mine", 5},
		"a tablet that had no data": {ready, 0, "", "", "theirs", install, adopting, "theirs", "", 3},
		"rolled back": {adopting, maxStarts - 1, "theirs", "mine", "", fails, failed,
			"mine", "", 4},
		"rolled back without old data": {adopting, maxStarts - 1, "theirs", "", "", fails, failed, "", "", 3},
	} {
		t.Run(name, func(t *testing.T) {
			for point := 0; ; point++ {
				b := newFixture(t)
				for dir, marker := range map[string]string{"data": tt.data, "data.old": tt.old, "copy-1": tt.copy} {
					if marker != "" {
						b.put(dir, marker)
					}
				}
				run := func(c *Cloner) error {
					if c.currentPhase() == tt.phase {
						if err := tt.begin(c); err != nil {
							return err
						}
					}
					_, err := c.Advance(t.Context())
					return err
				}
				c, left := b.open(record{ID: "x", Phase: tt.phase, Dir: "copy-1", Starts: tt.starts}), point
				c.cfg.failpoint = func() error {
					left--
					if left < 0 {
						return errCrashed
					}
					return nil
				}
				err := run(c)
				if tt.phase == ready && b.marker("data") == "theirs" && !b.beforeSwapCalled {
					t.Errorf("before change %d: the clone was installed without calling BeforeSwap", point)
				}
				if died := errors.Is(err, errCrashed); err != nil && !died {
					t.Fatalf("before change %d: %v", point, err)
				} else if !died && point < tt.changes {
					t.Fatalf("a full run made %d changes, want at least %d", point, tt.changes)
				} else if died {
					asked, moved := b.releaseCalls, b.marker("data") != tt.data
					c = b.open(c.current())
					err = run(c)
					if moved && b.releaseCalls != asked {
						t.Errorf("crash before change %d: Release was called after the data had been moved", point)
					}
				}
				if err != nil || c.currentPhase() != tt.want || b.marker("data") != tt.wantData ||
					b.marker("data.old") != tt.wantOld || b.marker("copy-1") != "" {
					t.Errorf("crash before change %d: %v, phase %s, data %q, old data %q",
						point, err, c.currentPhase(), b.marker("data"), b.marker("data.old"))
				}
				// Another call changes nothing.
				if _, err := c.Advance(t.Context()); err != nil || b.marker("data") != tt.wantData {
					t.Errorf("once more: %v, data of %q", err, b.marker("data"))
				}
				if left >= 0 {
					return
				}
			}
		})
	}
}

// TestAdvanceIgnoresOtherPhases verifies that no directory moves unless a swap or rollback is
// pending, and that a restart fails a clone that was being received.
func TestAdvanceIgnoresOtherPhases(t *testing.T) {
	for before, after := range map[phase]phase{
		receiving: failed, ready: ready, adopting: adopting, joining: joining, failed: failed, done: done,
	} {
		b := newFixture(t)
		b.put("data", "current")
		b.put("data.old", "mine")
		c := b.open(record{ID: "x", Phase: before, Dir: "copy-1"})
		if changed, err := c.Advance(t.Context()); changed || err != nil || c.currentPhase() != after ||
			b.marker("data") != "current" || b.marker("data.old") != "mine" || b.releaseCalls != 0 {
			t.Errorf("%s: changed %t, %v, phase %s, data %q, old data %q",
				before, changed, err, c.currentPhase(), b.marker("data"), b.marker("data.old"))
		}
	}
}

// TestReleaseControlsSwap verifies that the old data stays unless Release succeeds. ErrMustKeepData
// aborts the clone, other errors are retried, and discard skips the call.
func TestReleaseControlsSwap(t *testing.T) {
	for name, tt := range map[string]struct {
		answer  error
		discard bool
		want    phase
		data    string
		asks    int
	}{
		"data must be kept":       {fmt.Errorf("a row: %w", ErrMustKeepData), false, failed, "mine", 1},
		"check fails":             {errors.New("the primary is silent"), false, swapping, "mine", 1},
		"data released":           {nil, false, adopting, "theirs", 1},
		"discard skips the check": {ErrMustKeepData, true, adopting, "theirs", 0},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t)
			b.put("data", "mine")
			b.put("copy-1", "theirs")
			c := b.open(record{ID: "x", Phase: ready, Dir: "copy-1"})
			b.releaseErr = tt.answer
			if err := c.Install("x", tt.discard); err != nil || !c.Replacing() {
				t.Fatalf("install: %v, %s", err, c.currentPhase())
			}
			// The agent may crash before the swap.
			c = b.open(c.current())
			if _, err := c.Advance(t.Context()); (err != nil) != (tt.want == swapping) {
				t.Errorf("advance: %v", err)
			}
			if c.currentPhase() != tt.want || b.marker("data") != tt.data || b.releaseCalls != tt.asks ||
				c.Replacing() != (tt.want == swapping) {
				t.Errorf("phase %s, data %q, %d Release calls", c.currentPhase(), b.marker("data"), b.releaseCalls)
			}
			if left := b.marker("copy-1"); (left != "") != (tt.want == swapping) {
				t.Errorf("the clone directory has marker %q", left)
			}
			if tt.want == failed && !strings.Contains(c.Status().GetError(), "a row") {
				t.Errorf("the status lacks the reason: %v", c.Status())
			}
		})
	}
}

func TestDataAndCloneMissing(t *testing.T) {
	b := newFixture(t)
	c := b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if _, err := c.Advance(t.Context()); err == nil || c.currentPhase() != swapping {
		t.Errorf("Advance proceeded with neither data nor clone: %v, %s", err, c.currentPhase())
	}
}

// TestRollbackAfterFailedStarts verifies that the old data is restored after maxStarts failed
// starts, and no sooner.
func TestRollbackAfterFailedStarts(t *testing.T) {
	b := newFixture(t)
	b.put("data", "theirs")
	b.put("data.old", "mine")
	c := b.open(record{ID: "x", Phase: adopting, Dir: "copy-1"})
	for i := range maxStarts {
		if !c.Pending() || c.currentPhase() != adopting {
			t.Fatalf("after %d failures it is %s", i, c.currentPhase())
		}
		if err := errors.Join(c.StartFailed(errors.New("injected failure")),
			c.StartFailed(context.Canceled)); err != nil {
			t.Fatal(err)
		}
	}
	if changed, err := c.Advance(t.Context()); !changed || err != nil || b.marker("data") != "mine" ||
		!strings.Contains(c.Status().GetError(), "injected failure") {
		t.Errorf("changed %v, %v, data of %q, %v", changed, err, b.marker("data"), c.Status())
	}
}

// TestWithdraw verifies that a tablet being promoted keeps its data unless the swap has already
// started.
func TestWithdraw(t *testing.T) {
	b := newFixture(t)
	b.put("data", "mine")
	b.put("copy-1", "theirs")
	c := b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if err := c.Withdraw(); err != nil || c.Pending() || b.marker("data") != "mine" || b.marker("copy-1") != "" {
		t.Errorf("%v: %s, data of %q", err, c.currentPhase(), b.marker("data"))
	}
	b = newFixture(t)
	b.put("data.old", "mine")
	b.put("copy-1", "theirs")
	c = b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if err := c.Withdraw(); err == nil || !c.Pending() || b.marker("copy-1") != "theirs" {
		t.Errorf("during the swap: %v, %s", err, c.currentPhase())
	}
}

// TestOneCloneAtATime verifies that a new clone does not abort an install in progress, and that an
// unknown ID cannot be installed.
func TestOneCloneAtATime(t *testing.T) {
	for phase, busy := range map[phase]bool{
		swapping: true, adopting: true, joining: false, reverting: true, ready: false, failed: false, done: false,
	} {
		c := newFixture(t).open(record{ID: "x", Phase: phase, Dir: "copy-1"})
		// The donor does not exist, so a call that passes the busy check fails later.
		err := c.Begin(t.Context(), "y", Source{Alias: "zone1-9", Host: "127.0.0.1", Port: uint32(servers.FreePort(t))})
		if err == nil || errors.Is(err, ErrBusy) != busy {
			t.Errorf("%s: %v", phase, err)
		}
		if err := c.Install("y", false); !errors.Is(err, ErrNotReady) {
			t.Errorf("%s: installed a nonexistent clone: %v", phase, err)
		}
		// A ready clone was removed in favor of the new one, so it must not be installed.
		if err := c.Install("x", false); (err == nil) == (phase == ready || phase == failed || phase == reverting) {
			t.Errorf("%s: install: %v", phase, err)
		}
	}
	c := newFixture(t).open(record{ID: "x", Phase: ready})
	if err := c.Begin(t.Context(), "", Source{}); err == nil {
		t.Error("accepted an empty clone ID")
	}
	if s := c.Status(); s.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
		t.Errorf("the status: %v", s)
	}
}

// TestOpenRemovesInterruptedClone verifies that Open removes a partial clone before it writes the
// record, and succeeds even if that write fails.
func TestOpenRemovesInterruptedClone(t *testing.T) {
	for _, writes := range []bool{true, false} {
		b := newFixture(t)
		b.put("data", "mine")
		b.put("copy-1", "half")
		c := &Cloner{cfg: Config{Dir: b.dir, Server: b.srv, Log: slog.New(slog.DiscardHandler)}}
		if err := c.writeRecord(record{ID: "x", Phase: receiving, Dir: "copy-1"}); err != nil {
			t.Fatal(err)
		}
		changes := 0
		if !writes {
			c.cfg.failpoint = func() error {
				changes++
				if changes > 1 { // the first change removes the clone
					return unix.ENOSPC
				}
				return nil
			}
		}
		again, err := Open(c.cfg)
		if err != nil {
			t.Fatalf("writes %v: %v", writes, err)
		}
		if again.currentPhase() != failed || b.marker("copy-1") != "" || b.marker("data") != "mine" ||
			again.Status().GetError() == "" {
			t.Errorf("writes %v: it is %s, %q is left of the copy", writes, again.currentPhase(), b.marker("copy-1"))
		}
	}
}

// TestStalledDisk verifies that Status returns the previous state while a write of the record is
// blocked.
func TestStalledDisk(t *testing.T) {
	c := newFixture(t).open(record{ID: "x", Phase: ready, Dir: "copy-1"})
	blocked := c.recordPath() + ".new"
	if err := unix.Mkfifo(blocked, 0o600); err != nil { // opening a FIFO for writing blocks until it has a reader
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() { written <- c.Install("x", false) }()
	for deadline := time.Now().Add(time.Minute); c.writeMu.TryLock(); runtime.Gosched() {
		c.writeMu.Unlock()
		if time.Now().After(deadline) {
			t.Fatal("the write did not start")
		}
	}
	statusCh := make(chan *tabletv1.CloneStatus, 1)
	go func() { statusCh <- c.Status() }()
	select {
	case s := <-statusCh:
		if s.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY || c.Pending() {
			t.Errorf("the change is visible before it is persisted: %v", s)
		}
	case <-time.After(time.Minute):
		t.Error("the status waits for the disk")
	}
	r, err := os.Open(blocked)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if err := <-written; err == nil { // a pipe cannot be flushed
		t.Error("Install succeeded although the record was not synced")
	}
}

func TestStateAt(t *testing.T) {
	for _, tt := range []struct{ before, position, want string }{
		{"", "", ""},
		{"0-1-5", "0-1-9", "0-1-9"},
		{"0-1-5,0-2-8", "0-2-9", "0-1-5,0-2-9"},
		{"0-1-5,0-2-8", "0-3-9", "0-1-5,0-2-8,0-3-9"},
		{"0-2-8,0-1-9", "0-1-9", "0-2-8,0-1-9"},
	} {
		if got, err := StateAt(tt.before, tt.position); err != nil || got != tt.want {
			t.Errorf("%q at %q: %q, %v", tt.before, tt.position, got, err)
		}
	}
	if _, err := StateAt("rubbish", ""); err == nil {
		t.Error("accepted an invalid binlog state")
	}
}

func TestAdvanceState(t *testing.T) {
	for _, tt := range []struct{ name, before, after, position, want string }{
		{"empty", "", "", "", ""},
		{"one primary", "0-2-3,0-1-5", "0-2-3,0-1-9", "0-1-8", "0-2-3,0-1-5"},
		{"failover during the copy", "0-2-3,0-1-5", "0-1-7,0-2-12", "0-2-11", "0-2-3,0-1-7"},
		{"two failovers", "0-1-5", "0-1-7,0-2-9,0-3-12", "0-3-11", "0-1-7,0-2-9"},
		{"failover after the copy", "0-2-3,0-1-5", "0-1-9,0-2-12", "0-1-8", "0-2-3,0-1-5"},
		{"other domain", "1-1-2,0-1-5", "1-1-4,0-1-7,0-2-9", "0-2-9,1-1-3", "1-1-2,0-1-7"},
	} {
		if got, err := AdvanceState(tt.before, tt.after, tt.position); err != nil || got != tt.want {
			t.Errorf("%s: got %q, %v; want %q", tt.name, got, err, tt.want)
		}
	}
	if _, err := AdvanceState("", "rubbish", ""); err == nil {
		t.Error("accepted an invalid binlog state")
	}
}

func TestMaxPosition(t *testing.T) {
	for _, tt := range []struct{ reported, table, want string }{
		{"", "", ""},
		{"0-1-9", "", "0-1-9"},
		{"0-1-9", "0-1-10", "0-1-10"}, // a replica's data is ahead of the position in the backup
		{"0-2-9", "0-1-5", "0-2-9"},   // a primary's gtid_slave_pos dates from its promotion
		{"1-1-4,0-1-9", "0-1-8,2-1-1", "0-1-9,1-1-4,2-1-1"},
	} {
		if got, err := MaxPosition(tt.reported, tt.table); err != nil || got != tt.want {
			t.Errorf("%q and %q: %q, %v", tt.reported, tt.table, got, err)
		}
	}
	if _, err := MaxPosition("0-1-9", "rubbish"); err == nil {
		t.Error("accepted an invalid position")
	}
}

func TestReadPosition(t *testing.T) {
	for content, want := range map[string]string{
		"binlog.000002\t1234\t0-101-17\n":         "0-101-17",
		"binlog.000002\t1234\t0-101-17,1-102-3\n": "0-101-17,1-102-3",
		"binlog.000001\t329\t\n":                  "",
		"binlog.000001\t329\n":                    "",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "xtrabackup_binlog_info"), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := readPosition(dir); err != nil || got != want {
			t.Errorf("%q: %q, %v", content, got, err)
		}
	}
	if _, err := readPosition(t.TempDir()); err == nil {
		t.Error("accepted a backup without a position file")
	}
}

// TestOldDataIsRemoved verifies that Joined deletes the old data, and that a restarted agent
// deletes any remainder.
func TestOldDataIsRemoved(t *testing.T) {
	b := newFixture(t)
	b.put("data", "theirs")
	b.put("data.old", "mine")
	c := b.open(record{ID: "x", Phase: joining, Dir: "copy-1"})
	if err := c.Joined(); err != nil || c.currentPhase() != done || b.marker("data.old") != "" {
		t.Errorf("%v: phase %s, old data %q", err, c.currentPhase(), b.marker("data.old"))
	}
	gone := func() bool { return !exists(c.siblingPath(discardedDir)) }
	waitFor(t, "the old data to be removed", gone)
	b.put(discardedDir, "mine")
	b.open(c.current())
	waitFor(t, "the remaining old data to be removed", gone)
	if b.marker("data") != "theirs" {
		t.Error("the current data was removed too")
	}
}

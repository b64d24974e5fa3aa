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
	"github.com/pelorusdb/pelorus/test/servers"
)

// bed is a tablet's directory without a running server. What is in a directory is told by one file.
type bed struct {
	t   *testing.T
	dir string
	srv *mysqld.Server
	// asked is how often it was asked whether the data may go, kept the answer.
	asked int
	kept  error
	// parted says that the agent was told that the data go.
	parted bool
}

func newBed(t *testing.T) *bed {
	t.Helper()
	dir := t.TempDir()
	srv, err := mysqld.New(t.Context(), mysqld.Config{
		Dir: filepath.Join(dir, "server"), Binary: servers.Binary(t, servers.MariaDB), Port: servers.FreePort(t), Bind: "127.0.0.1", ServerID: 7,
	})
	if err != nil {
		t.Fatal(err)
	}
	return &bed{t: t, dir: dir, srv: srv}
}

func (b *bed) put(name, content string) {
	b.t.Helper()
	dir := filepath.Join(b.dir, "server", name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		b.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "whose"), []byte(content), 0o600); err != nil {
		b.t.Fatal(err)
	}
}

func (b *bed) whose(name string) string {
	content, err := os.ReadFile(filepath.Join(b.dir, "server", name, "whose"))
	if errors.Is(err, os.ErrNotExist) {
		return ""
	}
	if err != nil {
		b.t.Fatal(err)
	}
	return string(content)
}

// open is what an agent finds that was started now.
func (b *bed) open(rec record) *Cloner {
	b.t.Helper()
	c := &Cloner{cfg: Config{
		Dir: b.dir, Server: b.srv, DB: dba.Open(dba.Config{Network: "unix", Addr: b.srv.Socket()}), Log: slog.New(slog.DiscardHandler),
		BeforeSwap: func() error { b.parted = true; return nil },
		Release: func(context.Context) error {
			b.asked++
			return b.kept
		},
	}}
	if err := c.put(rec); err != nil {
		b.t.Fatal(err)
	}
	again, err := Open(c.cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	return again
}

// errDied is the end of an agent.
var errDied = errors.New("the agent died")

// TestBrokenOffAnywhere has the agent die before each change on the disk, one after the other until a life has none left, and starts
// another one on what is there then: it comes to the same end.
func TestBrokenOffAnywhere(t *testing.T) {
	install := func(c *Cloner) error { return c.Install("x", false) }
	fails := func(c *Cloner) error { return c.StartFailed(errors.New("no such luck")) }
	for name, tt := range map[string]struct {
		phase           phase
		starts          int
		data, old, copy string // whose the directories are, empty for none
		begin           func(*Cloner) error
		want            phase
		wantData        string
		wantOld         string
		changes         int // at least
	}{
		"installed":                   {ready, 0, "mine", "", "theirs", install, adopting, "theirs", "mine", 5},
		"with the remains of another": {ready, 0, "mine", "ancient", "theirs", install, adopting, "theirs", "mine", 5},
		"a tablet that had no data":   {ready, 0, "", "", "theirs", install, adopting, "theirs", "", 3},
		"taken back":                  {adopting, maxStarts - 1, "theirs", "mine", "", fails, failed, "mine", "", 4},
		"taken back without old data": {adopting, maxStarts - 1, "theirs", "", "", fails, failed, "", "", 3},
	} {
		t.Run(name, func(t *testing.T) {
			for point := 0; ; point++ {
				b := newBed(t)
				for dir, whose := range map[string]string{"data": tt.data, "data.old": tt.old, "copy-1": tt.copy} {
					if whose != "" {
						b.put(dir, whose)
					}
				}
				life := func(c *Cloner) error {
					if c.now() == tt.phase {
						if err := tt.begin(c); err != nil {
							return err
						}
					}
					_, err := c.Advance(t.Context())
					return err
				}
				c, left := b.open(record{ID: "x", Phase: tt.phase, Dir: "copy-1", Starts: tt.starts}), point
				c.cfg.dies = func() error {
					if left--; left < 0 {
						return errDied
					}
					return nil
				}
				err := life(c)
				if tt.phase == ready && b.whose("data") == "theirs" && !b.parted {
					t.Errorf("before change %d: the copy is in place, and the agent was not told", point)
				}
				if died := errors.Is(err, errDied); err != nil && !died {
					t.Fatalf("before change %d: %v", point, err)
				} else if !died && point < tt.changes {
					t.Fatalf("a life has %d changes, not %d or more", point, tt.changes)
				} else if died {
					asked, moved := b.asked, b.whose("data") != tt.data
					c = b.open(c.current())
					if err = life(c); moved && b.asked != asked {
						t.Errorf("died before change %d: it was asked whether data may go that are gone", point)
					}
				}
				if err != nil || c.now() != tt.want || b.whose("data") != tt.wantData || b.whose("data.old") != tt.wantOld || b.whose("copy-1") != "" {
					t.Errorf("died before change %d: %v, %s with the data of %q and aside those of %q", point, err, c.now(), b.whose("data"), b.whose("data.old"))
				}
				// What comes after it again changes nothing.
				if _, err := c.Advance(t.Context()); err != nil || b.whose("data") != tt.wantData {
					t.Errorf("once more: %v, data of %q", err, b.whose("data"))
				}
				if left >= 0 {
					return
				}
			}
		})
	}
}

// TestLeftAlone: what is not being put in place stays where it is; what was being received has failed with the agent.
func TestLeftAlone(t *testing.T) {
	for before, after := range map[phase]phase{receiving: failed, ready: ready, adopting: adopting, joining: joining, failed: failed, done: done} {
		b := newBed(t)
		b.put("data", "whoever's")
		b.put("data.old", "mine")
		c := b.open(record{ID: "x", Phase: before, Dir: "copy-1"})
		if changed, err := c.Advance(t.Context()); changed || err != nil || c.now() != after || b.whose("data") != "whoever's" || b.whose("data.old") != "mine" || b.asked != 0 {
			t.Errorf("%s: changed %t, %v, %s with the data of %q and aside those of %q", before, changed, err, c.now(), b.whose("data"), b.whose("data.old"))
		}
	}
}

// TestKept: data that are not released stay, with a copy that is given up or, if nobody can say, tried again; with discard nobody is asked.
func TestKept(t *testing.T) {
	for name, tt := range map[string]struct {
		answer  error
		discard bool
		want    phase
		data    string
		asks    int
	}{
		"they must stay":  {fmt.Errorf("a row: %w", ErrKept), false, failed, "mine", 1},
		"nobody can say":  {errors.New("the primary is silent"), false, swapping, "mine", 1},
		"they may go":     {nil, false, adopting, "theirs", 1},
		"nobody is asked": {ErrKept, true, adopting, "theirs", 0},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBed(t)
			b.put("data", "mine")
			b.put("copy-1", "theirs")
			c := b.open(record{ID: "x", Phase: ready, Dir: "copy-1"})
			b.kept = tt.answer
			if err := c.Install("x", tt.discard); err != nil || !c.Replacing() {
				t.Fatalf("install: %v, %s", err, c.now())
			}
			// The agent may die before it does it.
			c = b.open(c.current())
			if _, err := c.Advance(t.Context()); (err != nil) != (tt.want == swapping) {
				t.Errorf("advance: %v", err)
			}
			if c.now() != tt.want || b.whose("data") != tt.data || b.asked != tt.asks || c.Replacing() != (tt.want == swapping) {
				t.Errorf("%s with the data of %q, asked %d times", c.now(), b.whose("data"), b.asked)
			}
			if left := b.whose("copy-1"); (left != "") != (tt.want == swapping) {
				t.Errorf("the copy is still of %q", left)
			}
			if tt.want == failed && !strings.Contains(c.Status().GetError(), "a row") {
				t.Errorf("why is not told: %v", c.Status())
			}
		})
	}
}

func TestLostBoth(t *testing.T) {
	b := newBed(t)
	c := b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if _, err := c.Advance(t.Context()); err == nil || c.now() != swapping {
		t.Errorf("with neither data nor copy it goes on: %v, %s", err, c.now())
	}
}

// TestStartsFail: a server that does not start on its copy gets its old data back, and not sooner than after some attempts.
func TestStartsFail(t *testing.T) {
	b := newBed(t)
	b.put("data", "theirs")
	b.put("data.old", "mine")
	c := b.open(record{ID: "x", Phase: adopting, Dir: "copy-1"})
	for i := range maxStarts {
		if !c.Pending() || c.now() != adopting {
			t.Fatalf("after %d failures it is %s", i, c.now())
		}
		if err := errors.Join(c.StartFailed(errors.New("no such luck")), c.StartFailed(context.Canceled)); err != nil {
			t.Fatal(err)
		}
	}
	if changed, err := c.Advance(t.Context()); !changed || err != nil || b.whose("data") != "mine" || !strings.Contains(c.Status().GetError(), "no such luck") {
		t.Errorf("changed %v, %v, data of %q, %v", changed, err, b.whose("data"), c.Status())
	}
}

// TestWithdraw: who becomes the primary keeps its data, unless they are replaced already.
func TestWithdraw(t *testing.T) {
	b := newBed(t)
	b.put("data", "mine")
	b.put("copy-1", "theirs")
	c := b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if err := c.Withdraw(); err != nil || c.Pending() || b.whose("data") != "mine" || b.whose("copy-1") != "" {
		t.Errorf("%v: %s, data of %q", err, c.now(), b.whose("data"))
	}
	b = newBed(t)
	b.put("data.old", "mine")
	b.put("copy-1", "theirs")
	c = b.open(record{ID: "x", Phase: swapping, Dir: "copy-1"})
	if err := c.Withdraw(); err == nil || !c.Pending() || b.whose("copy-1") != "theirs" {
		t.Errorf("in the middle of it: %v, %s", err, c.now())
	}
}

// TestOneAtATime: what is being put in place is not given up for another copy, and an id that nobody has is not installed.
func TestOneAtATime(t *testing.T) {
	for phase, busy := range map[phase]bool{swapping: true, adopting: true, joining: false, reverting: true, ready: false, failed: false, done: false} {
		c := newBed(t).open(record{ID: "x", Phase: phase, Dir: "copy-1"})
		// The donor does not exist, so what is not busy fails later.
		err := c.Begin(t.Context(), "y", Source{Alias: "zone1-9", Host: "127.0.0.1", Port: uint32(servers.FreePort(t))})
		if err == nil || errors.Is(err, ErrBusy) != busy {
			t.Errorf("%s: %v", phase, err)
		}
		if err := c.Install("y", false); !errors.Is(err, ErrNotReady) {
			t.Errorf("%s: a copy that is not there is installed: %v", phase, err)
		}
		// One that was ready was given up for the other, and must not be installed: it is gone.
		if err := c.Install("x", false); (err == nil) == (phase == ready || phase == failed || phase == reverting) {
			t.Errorf("%s: install: %v", phase, err)
		}
	}
	c := newBed(t).open(record{ID: "x", Phase: ready})
	if err := c.Begin(t.Context(), "", Source{}); err == nil {
		t.Error("a copy without a name")
	}
	if s := c.Status(); s.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
		t.Errorf("the status: %v", s)
	}
}

// TestBrokenOff: what an agent's end has left of a copy makes room for the record, and one that cannot be written keeps no agent from starting.
func TestBrokenOff(t *testing.T) {
	for _, writes := range []bool{true, false} {
		b := newBed(t)
		b.put("data", "mine")
		b.put("copy-1", "half")
		c := &Cloner{cfg: Config{Dir: b.dir, Server: b.srv, Log: slog.New(slog.DiscardHandler)}}
		if err := c.put(record{ID: "x", Phase: receiving, Dir: "copy-1"}); err != nil {
			t.Fatal(err)
		}
		if changes := 0; !writes {
			c.cfg.dies = func() error {
				if changes++; changes > 1 { // the first is the end of the copy
					return unix.ENOSPC
				}
				return nil
			}
		}
		again, err := Open(c.cfg)
		if err != nil {
			t.Fatalf("writes %v: %v", writes, err)
		}
		if again.now() != failed || b.whose("copy-1") != "" || b.whose("data") != "mine" || again.Status().GetError() == "" {
			t.Errorf("writes %v: it is %s, %q is left of the copy", writes, again.now(), b.whose("copy-1"))
		}
	}
}

// TestStalledDisk: while the record cannot be written the status is told as it was.
func TestStalledDisk(t *testing.T) {
	c := newBed(t).open(record{ID: "x", Phase: ready, Dir: "copy-1"})
	blocked := c.recordPath() + ".new"
	if err := unix.Mkfifo(blocked, 0o600); err != nil { // opening it to write waits for somebody who reads
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() { written <- c.Install("x", false) }()
	for deadline := time.Now().Add(30 * time.Second); c.writing.TryLock(); runtime.Gosched() {
		c.writing.Unlock()
		if time.Now().After(deadline) {
			t.Fatal("nobody writes")
		}
	}
	told := make(chan *tabletv1.CloneStatus, 1)
	go func() { told <- c.Status() }()
	select {
	case s := <-told:
		if s.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY || c.Pending() {
			t.Errorf("it is in force before it is on record: %v", s)
		}
	case <-time.After(30 * time.Second):
		t.Error("the status waits for the disk")
	}
	r, err := os.Open(blocked)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if err := <-written; err == nil { // a pipe cannot be flushed
		t.Error("it is said to be on record")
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
		if got, err := stateAt(tt.before, tt.position); err != nil || got != tt.want {
			t.Errorf("%q at %q: %q, %v", tt.before, tt.position, got, err)
		}
	}
	if _, err := stateAt("rubbish", ""); err == nil {
		t.Error("rubbish is no history")
	}
}

func TestFurthest(t *testing.T) {
	for _, tt := range []struct{ said, table, want string }{
		{"", "", ""},
		{"0-1-9", "", "0-1-9"},
		{"0-1-9", "0-1-10", "0-1-10"}, // a replica's copy is ahead of what the backup says
		{"0-2-9", "0-1-5", "0-2-9"},   // a primary's table is as old as its reign
		{"1-1-4,0-1-9", "0-1-8,2-1-1", "0-1-9,1-1-4,2-1-1"},
	} {
		if got, err := furthest(tt.said, tt.table); err != nil || got != tt.want {
			t.Errorf("%q and %q: %q, %v", tt.said, tt.table, got, err)
		}
	}
	if _, err := furthest("0-1-9", "rubbish"); err == nil {
		t.Error("rubbish is no position")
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
		t.Error("a copy that does not say where it is")
	}
}

// TestReplaced: what a copy has replaced goes when nobody wants it back, and what an agent's end has left of it goes with the next one.
func TestReplaced(t *testing.T) {
	b := newBed(t)
	b.put("data", "theirs")
	b.put("data.old", "mine")
	c := b.open(record{ID: "x", Phase: joining, Dir: "copy-1"})
	if err := c.Joined(); err != nil || c.now() != done || b.whose("data.old") != "" {
		t.Errorf("%v: %s, aside are the data of %q", err, c.now(), b.whose("data.old"))
	}
	gone := func() bool { return !exists(c.beside(replaced)) }
	until(t, "the old data to go", gone)
	b.put(replaced, "mine")
	b.open(c.current())
	until(t, "what was left of them to go", gone)
	if b.whose("data") != "theirs" {
		t.Error("the data are gone as well")
	}
}

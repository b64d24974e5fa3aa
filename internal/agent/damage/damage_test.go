package damage

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func TestHistory(t *testing.T) {
	type start struct {
		exit      mysqld.Exit
		explained bool
		trial     trial
	}
	failed := mysqld.Exit{Failed: true}
	crashed := mysqld.Exit{Failed: true, Responded: true, Uptime: 5 * time.Second}
	late := mysqld.Exit{Failed: true, Responded: true, Uptime: time.Hour}
	for name, tt := range map[string]struct {
		starts  []start
		damaged bool
	}{
		"startup fails":      {[]start{{exit: failed}, {exit: failed}, {exit: failed, trial: emptyStarts}}, true},
		"crash loop":         {[]start{{exit: crashed}, {exit: crashed}, {exit: crashed, trial: emptyStarts}}, true},
		"two failures":       {[]start{{exit: failed}, {exit: failed, trial: emptyStarts}}, false},
		"no trial":           {[]start{{exit: failed}, {exit: failed}, {exit: failed}}, false},
		"empty server fails": {[]start{{exit: failed}, {exit: failed}, {exit: failed, trial: emptyFails}}, false},
		"killed":             {[]start{{exit: failed}, {exit: failed}, {trial: emptyStarts}}, false},
		"ran for long":       {[]start{{exit: failed}, {exit: failed}, {exit: late, trial: emptyStarts}}, false},
		"the cause has just gone": {
			[]start{{exit: failed}, {exit: failed, explained: true}, {exit: failed, trial: emptyStarts}}, false,
		},
		"a cause has appeared": {
			[]start{{exit: failed}, {exit: failed}, {exit: failed, explained: true, trial: emptyStarts}}, false,
		},
	} {
		var h history
		for _, s := range tt.starts {
			h.trial = s.trial
			h = h.after(s.exit, s.explained)
		}
		if h.damaged != tt.damaged {
			t.Errorf("%s: damaged is %v, want %v", name, h.damaged, tt.damaged)
		}
	}
}

func TestTruncationIsSkippedOnce(t *testing.T) {
	h := history{}.after(mysqld.Exit{Failed: true, MayTruncate: true}, false)
	if !h.keepBinlog {
		t.Error("the start after a failed truncation truncates again")
	}
	// The server may since have been a primary, whose next crash needs the truncation.
	if h.after(mysqld.Exit{Failed: true, Responded: true}, false).keepBinlog {
		t.Error("a later crash does not truncate")
	}
}

// scriptServer returns a server whose binary is a shell script that logs an error and runs ending.
func scriptServer(t *testing.T, dir, version, ending string, port int, extra ...string) *mysqld.Server {
	t.Helper()
	binary := filepath.Join(dir, "mysqld")
	script := fmt.Sprintf("#!/bin/sh\n[ \"$1\" = --version ] && echo mysqld Ver %s && exit\n"+
		"echo '0 [ERROR] the cause'\necho '0 [ERROR] Aborting'\n%s\n", version, ending)
	if err := os.WriteFile(binary, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	srv, err := mysqld.New(t.Context(), mysqld.Config{
		Dir: dir, Binary: binary, Port: port, Bind: "127.0.0.1", ServerID: 1, Extra: extra, CacheDir: "off",
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(srv.DataDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	return srv
}

// TestOtherCauses fails a server until a verdict is due, with each cause that a clone cannot
// remove.
func TestOtherCauses(t *testing.T) {
	const version = "8.4.2"
	for _, tt := range []struct {
		name, version, ending string
		extra                 []string
		portTaken, neverRan   bool
		danglingLink          bool
		want                  string
	}{
		{name: "the empty server fails too", want: "does not start on an empty data directory either"},
		{name: "out of memory", ending: "kill -9 $$", want: "run out of memory"},
		{name: "port in use", portTaken: true, want: "free its port"},
		{name: "another version", version: "8.0.33", want: "changed from 8.4.2 to 8.0.33"},
		{name: "a new option", extra: []string{"innodb-page-size = 4096"}, want: "(innodb-page-size)"},
		{name: "no earlier run", neverRan: true, want: "no recorded successful start"},
		{name: "an inaccessible file", danglingLink: true, want: "owner and mode"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			log := slog.New(slog.DiscardHandler)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()
			port := listener.Addr().(*net.TCPAddr).Port
			if !tt.portTaken {
				listener.Close()
			}
			before := scriptServer(t, dir, version, "exit 1", port)
			_, _ = before.Start(t.Context(), mysqld.StartOptions{}) // it writes the option file
			if !tt.neverRan {
				if err := New(before, "zone1-101", log).Running(version, 0); err != nil {
					t.Fatal(err)
				}
			}
			srv := scriptServer(t, dir, cmp.Or(tt.version, version), cmp.Or(tt.ending, "exit 1"), port, tt.extra...)
			if tt.danglingLink {
				if err := os.Symlink(filepath.Join(dir, "unmounted"),
					filepath.Join(srv.DataDir(), "t.ibd")); err != nil {
					t.Fatal(err)
				}
			}
			d := New(srv, "zone1-101", log)
			for range failuresBeforeTrial + 1 {
				d.BeforeStart(t.Context(), true)
				if _, err := srv.Start(t.Context(), mysqld.StartOptions{}); err == nil {
					t.Fatal("the server started")
				}
				if d.Observe() {
					t.Fatalf("the data is blamed: %v", d.Problem())
				}
			}
			status := new(tabletv1.ServerStatus)
			d.Report(status)
			line := fmt.Sprint(d.Problem())
			if !strings.Contains(line, tt.want) || !strings.Contains(line, "the cause") ||
				strings.Contains(line, "\n") {
				t.Errorf("the problem is %q, want one line with the first error and %q", line, tt.want)
			}
			if status.GetDataDamaged() || !strings.Contains(status.GetErrorLogTail(), "Aborting") {
				t.Errorf("status: %v", status)
			}
		})
	}
}

func TestMayHoldUnappliedAcks(t *testing.T) {
	d := &Detector{}
	if !d.MayHoldUnappliedAcks(3) {
		t.Error("a server with an unknown past is taken to hold nothing")
	}
	for ackTerm, want := range map[uint64]bool{0: false, 2: true, 3: false} {
		d.lastRun = &lastRun{AckTerm: ackTerm}
		if got := d.MayHoldUnappliedAcks(3); got != want {
			t.Errorf("after ACKs in term %d: %v, want %v", ackTerm, got, want)
		}
	}
}

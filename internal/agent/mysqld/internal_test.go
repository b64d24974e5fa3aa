package mysqld

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

func server(t *testing.T, version string) *Server {
	t.Helper()
	fl, _, err := flavor.Detect(version)
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{
		cfg: Config{
			Dir: t.TempDir(), Binary: "/usr/sbin/mysqld", Port: 3306, Bind: "127.0.0.1", ServerID: 101,
			ReportHost: "db1",
		},
	}
	s.binary.Store(&Binary{Path: "/usr/sbin/mysqld", FlavorName: fl.Name(), Flavor: fl, Version: version})
	return s
}

// TestRefreshBinary upgrades the server binary while the agent is running.
func TestRefreshBinary(t *testing.T) {
	s := server(t, "8.0.20")
	s.cfg.Binary = filepath.Join(t.TempDir(), "mysqld")
	for _, c := range []struct {
		version, option string
		changed, fails  bool
	}{
		{"8.0.20", "slave_net_timeout = 4", false, false},
		{"8.4.3", "replica_net_timeout = 4", true, false},
		{"8.4.3", "replica_net_timeout = 4", false, false},
		{"10.11.19-MariaDB", "replica_net_timeout = 4", false, true},
		{"", "replica_net_timeout = 4", false, true}, // the binary is being replaced
	} {
		if err := os.WriteFile(s.cfg.Binary, []byte("#!/bin/sh\necho mysqld Ver "+c.version+" for Linux\n"),
			0o700); err != nil {
			t.Fatal(err)
		}
		changed, err := s.RefreshBinary(t.Context())
		if changed != c.changed || (err != nil) != c.fails {
			t.Errorf("%s: changed %v, %v", c.version, changed, err)
		}
		if text := strings.Join(s.optionLines(0), "\n"); !strings.Contains(text, c.option) {
			t.Errorf("%s lacks %q", c.version, c.option)
		}
	}
}

func TestOptionLines(t *testing.T) {
	for _, c := range []struct {
		version    string
		want, none []string
	}{
		{"8.0.20", []string{
			"gtid_mode=ON", "slave_net_timeout = 4", "log_slave_updates=ON", "innodb_log_file_size = 52428800",
			"relay_log_recovery=OFF",
		}, []string{"replica_", "gtid_strict"}},
		{"8.4.3", []string{
			"gtid_mode=ON", "replica_net_timeout = 4", "log_replica_updates=ON", "innodb_redo_log_capacity = 104857600",
			"innodb-change-buffering = none",
		}, []string{"slave", "gtid_strict"}},
		{"10.11.19-MariaDB", []string{
			"gtid_strict_mode=ON", "relay-log-recovery = ON", "innodb_log_file_size = 104857600",
			"rpl_semi_sync_master_wait_point=AFTER_SYNC", "secure_file_priv=/dev/null",
		}, []string{"gtid_mode", "mysqlx", "replica_"}},
	} {
		s := server(t, c.version)
		s.cfg.Extra = []string{"max-connections = 7"}
		lines := s.optionLines(0)
		text := strings.Join(lines, "\n")
		common := []string{
			"sync_binlog=1", "innodb_flush_log_at_trx_commit=1", "binlog_row_image=FULL", "binlog_row_metadata=FULL",
			"local-infile = ON", "user = root", "server-id = 101", "report-host = db1",
			"max-allowed-packet = 1073741824", "max-prepared-stmt-count = 1048576", "innodb-fill-factor = 93",
		}
		for _, w := range append(common, c.want...) {
			if !strings.Contains(text, w) {
				t.Errorf("%s lacks %q:\n%s", c.version, w, text)
			}
		}
		for _, n := range c.none {
			if strings.Contains(text, n) {
				t.Errorf("%s has %q:\n%s", c.version, n, text)
			}
		}
		last := append([]string{"max-connections = 7"}, s.Binary().Flavor.RequiredOptions()...)
		if !slices.Equal(lines[len(lines)-len(last):], last) {
			t.Errorf("%s: extra lines must take precedence over all but the required settings", c.version)
		}
		if strings.Contains(strings.Join(s.optionLines(1000), "\n"), "user = ") {
			t.Errorf("%s: the user option must be set only when running as root", c.version)
		}
	}
}

func TestStartArgs(t *testing.T) {
	for _, c := range []struct {
		version string
		o       StartOptions
		want    string
	}{
		{"8.4.3", StartOptions{}, "--super_read_only=ON"},
		{"8.4.3", StartOptions{Role: RolePrimary}, "--offline_mode=ON"},
		{"10.11.19-MariaDB", StartOptions{}, "--init_rpl_role=SLAVE"},
		{"10.11.19-MariaDB", StartOptions{Role: RolePrimary}, "--read_only=ON"},
	} {
		args := strings.Join(server(t, c.version).startArgs(c.o), " ")
		if !strings.Contains(args, c.want) {
			t.Errorf("%s %+v: %s", c.version, c.o, args)
		}
		if c.o.Role == RolePrimary && strings.Contains(args, "init_rpl_role") {
			t.Errorf("%s: a returning primary must keep its binary log: %s", c.version, args)
		}
		if open := server(t, c.version).startArgs(StartOptions{Open: true}); len(open) != 0 {
			t.Errorf("%s: an open server gets %v", c.version, open)
		}
	}
}

func TestParseVersion(t *testing.T) {
	for out, want := range map[string]string{
		"/usr/sbin/mysqld  Ver 8.0.36-0ubuntu0.22.04.1 for Linux on x86_64 ((Ubuntu))": "" +
			"8.0.36-0ubuntu0.22.04.1",
		"mariadbd  Ver 10.11.19-MariaDB-0+deb12u1 for debian-linux-gnu on x86_64 (Debian 12)": "" +
			"10.11.19-MariaDB-0+deb12u1",
		"some program Ver unknown": "", "": "",
	} {
		if got := parseVersion(out); got != want {
			t.Errorf("%q: %q, want %q", out, got, want)
		}
	}
}

func TestParseStat(t *testing.T) {
	const format = "123 (a ) b (c) %s 1 123 123 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 %d 0 98765 1 1"
	for _, c := range []struct {
		state   string
		threads int
		ended   bool
	}{
		{"S", 1, false}, {"R", 23, false}, {"Z", 1, true}, {"Z", 0, true}, {"X", 1, true}, {"Z", 2, false},
		{"Z", 23, false},
	} {
		start, ended, err := parseStat(fmt.Sprintf(format, c.state, c.threads))
		if err != nil || start != 98765 || ended != c.ended {
			t.Errorf("%s with %d threads: %d, ended %v, %v", c.state, c.threads, start, ended, err)
		}
	}
	for _, bad := range []string{"", "123 mysqld S 1", "123 (mysqld) S 1 2 3"} {
		if _, _, err := parseStat(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	if start, _, err := procStat(os.Getpid()); err != nil || start == 0 {
		t.Errorf("this process: %d, %v", start, err)
	}
}

// TestFindIgnoresOtherProcesses verifies that an unrelated process is never mistaken for the
// server, regardless of the pid file.
func TestFindIgnoresOtherProcesses(t *testing.T) {
	s := server(t, "8.4.3")
	if err := os.WriteFile(s.pidFile(), fmt.Appendln(nil, os.Getpid()), 0o600); err != nil {
		t.Fatal(err)
	}
	if p, err := s.Find(); err == nil {
		t.Fatalf("the test process was mistaken for the server: %+v", p)
	}
	if err := s.Kill(); err != nil {
		t.Fatalf("nothing runs, so there is nothing to kill: %v", err)
	}
	gone := exec.Command("/bin/true")
	if err := gone.Run(); err != nil {
		t.Fatal(err)
	}
	for _, pid := range []int{os.Getpid(), gone.Process.Pid} {
		if err := os.WriteFile(s.Socket()+".lock", fmt.Appendln(nil, pid), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := s.removeStaleLock(); err != nil {
			t.Errorf("lock file of unrelated process %d: %v", pid, err)
		}
	}
	if err := s.removeStaleLock(); err != nil {
		t.Errorf("no lock: %v", err)
	}
}

// TestFindIgnoresBackupTools verifies that a backup tool that uses the server's option file is not
// mistaken for the server.
func TestFindIgnoresBackupTools(t *testing.T) {
	s := server(t, "8.4.3")
	cmd := exec.Command("/bin/sh", "-c", "read end", "/usr/bin/xtrabackup", "--defaults-file="+s.optionsFile())
	end, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if p, err := s.Find(); err == nil {
		t.Errorf("a backup tool was mistaken for the server: %+v", p)
	}
	end.Close()
	_ = cmd.Wait() // its read fails
}

// TestFindCachesProcess verifies that Find returns a known process without a search or disk access
// until it exits.
func TestFindCachesProcess(t *testing.T) {
	s := server(t, "8.4.3")
	cmd := exec.Command("/bin/sh", "-c", "read end", "/usr/sbin/mysqld", "--defaults-file="+s.optionsFile())
	if _, err := cmd.StdinPipe(); err != nil { // it is never written to
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	found, err := s.Find()
	if err != nil || found.Pid != cmd.Process.Pid {
		t.Fatalf("found %+v, %v instead of process %d", found, err, cmd.Process.Pid)
	}
	if err := os.RemoveAll(s.Dir()); err != nil {
		t.Fatal(err)
	}
	if again, err := s.Find(); err != nil || again != found || *s.found.Load() != found {
		t.Errorf("found %+v, %v", again, err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // it was killed
	if p, err := s.Find(); !errors.Is(err, ErrNotRunning) {
		t.Errorf("a process that has ended is found: %+v, %v", p, err)
	}
}

// TestStopKills verifies that Stop kills a server that ignores SIGTERM, and reports it.
func TestStopKills(t *testing.T) {
	for name, ignoresTerm := range map[string]bool{"exits on SIGTERM": false, "ignores SIGTERM": true} {
		s, trap := server(t, "8.4.3"), ""
		if ignoresTerm {
			trap = "trap '' TERM; "
		}
		cmd := exec.Command("/bin/sh", "-c", trap+"echo ready; read end", "/usr/sbin/mysqld",
			"--defaults-file="+s.optionsFile())
		_, err := cmd.StdinPipe() // it is never written to
		out, failed := cmd.StdoutPipe()
		if err := errors.Join(err, failed, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		limit := time.Minute
		if ignoresTerm {
			limit = 50 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		if killed, err := s.Stop(ctx); killed != ignoresTerm || err != nil {
			t.Errorf("%s: killed %v, %v", name, killed, err)
		}
		cancel()
		_ = cmd.Wait() // it was ended by a signal
	}
}

// TestWait verifies that Wait detects an exit even before the process is reaped, and honors its
// context.
func TestWait(t *testing.T) {
	cmd := exec.Command("/bin/sleep", "600")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	start, _, err := procStat(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	p := Process{Pid: cmd.Process.Pid, start: start}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Wait(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("a process that lives: %v", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- p.Wait(t.Context()) }()
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Errorf("a process that was killed: %v", err)
	}
	_ = cmd.Wait()
	for name, p := range map[string]Process{"reaped": p, "PID reused": {Pid: os.Getpid(), start: 1}} {
		if err := p.Wait(t.Context()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSocketPath(t *testing.T) {
	s := server(t, "8.4.3")
	s.cfg.Dir = "/" + strings.Repeat("d", 120)
	long := s.Socket()
	if len(long) > maxSocketPath {
		t.Errorf("the socket's path has %d bytes", len(long))
	}
	s.cfg.Dir += "e"
	if s.Socket() == long {
		t.Error("two servers share a socket")
	}
	s.cfg.Dir = "/d"
	if s.Socket() != "/d/mysqld.sock" {
		t.Error(s.Socket())
	}
}

func TestCopyTree(t *testing.T) {
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	contents := map[string][]byte{
		"empty": {}, "short": []byte("abc"), "sub/zeroes": make([]byte, 3*sparseBlockSize),
		"sub/deep/mixed": append(make([]byte, sparseBlockSize), "end"...),
		"tail":           append(bytes.Repeat([]byte{7}, sparseBlockSize), make([]byte, sparseBlockSize+5)...),
		"stripes":        bytes.Repeat(append([]byte{7}, make([]byte, 2*sparseBlockSize-1)...), 3),
	}
	for name, b := range contents {
		path := filepath.Join(from, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := sparsifyTree(from); err != nil {
		t.Fatal(err)
	}
	if err := copyTree(from, to); err != nil {
		t.Fatal(err)
	}
	for name, want := range contents {
		got, err := os.ReadFile(filepath.Join(to, name))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes, %v; want %d", name, len(got), err, len(want))
		}
	}
	if err := os.Symlink("/etc/passwd", filepath.Join(from, "link")); err != nil {
		t.Fatal(err)
	}
	if err := copyTree(from, to+"2"); err == nil {
		t.Error("a link was copied")
	}
}

// TestLogExcerpt checks which part of an error log is shown in messages.
func TestLogExcerpt(t *testing.T) {
	limits := strings.Repeat("Max stack size  8388608\n", 50)
	for name, tt := range map[string]struct{ log, want string }{
		"short": {"one\ntwo", "one\ntwo"},
		"long":  {strings.Repeat("x", 200) + "the end", strings.Repeat("x", 83) + "the end"},
		"a report": {strings.Repeat("x", 200) + "Assertion failure\n mysqld got signal 6 ;\n" + limits,
			"Assertion failure\n mysqld got signal 6 ;"},
		"an old crash report": {"mysqld got signal 6\n" + limits + "mysqld starting as process 7\n" + limits + "ready",
			"ready"},
		"a report at the end": {"out of space\n mysqld got signal 6 ;\nbye",
			"out of space\n mysqld got signal 6 ;\nbye"},
	} {
		got := string(logExcerpt([]byte(tt.log), 90))
		if len(got) > 90 || !strings.Contains(got, tt.want) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestMariaDBGetsTheCPUQuota(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	if lines := server(t, "10.11.19-MariaDB").optionLines(0); !slices.Contains(lines, "loose-thread-pool-size = 3") {
		t.Errorf("the options are %q", lines)
	}
}

package servers

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// OlderBinaries returns the server binaries of other MySQL and MariaDB releases, from the
// colon-separated list in PELORUS_OLDER_MYSQLD.
func OlderBinaries() []string { return filepath.SplitList(os.Getenv("PELORUS_OLDER_MYSQLD")) }

// FlavorOf returns the flavor of a server binary, based on its file name.
func FlavorOf(binary string) string {
	if filepath.Base(binary) == "mariadbd" {
		return MariaDB
	}
	return MySQL
}

// bootstrapSQL returns the statements that create MariaDB's system database, read from the files of
// its distribution.
func bootstrapSQL(t testing.TB, shareDir string) io.Reader {
	t.Helper()
	all := bytes.NewBufferString("CREATE DATABASE IF NOT EXISTS mysql;\nUSE mysql;\nSET @auth_root_socket = NULL;\n")
	for _, part := range []string{"system_tables", "performance_tables", "system_tables_data"} {
		files, _ := filepath.Glob(filepath.Join(shareDir, "*_"+part+".sql")) // the pattern is well formed
		if len(files) != 1 {
			t.Fatalf("%s has %d files with MariaDB's %s", shareDir, len(files), part)
		}
		text, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all
}

// External is a server that no agent manages.
type External struct {
	// Addr is HOST:PORT, where root has all privileges and no password.
	Addr string
	// Crash kills the server. Restart starts it again, and waits until it accepts connections.
	Crash, Restart func()
}

// StartExternal starts an unmanaged server of MySQL 5.7, MariaDB 10.4 or later. It uses the
// server's defaults, plus the settings needed for row-based replication, plus options. The server
// is killed and removed when the test ends.
func StartExternal(t testing.TB, binary string, options ...string) *External {
	t.Helper()
	dir, port := TempDir(t), strconv.Itoa(FreePort(t))
	log, shareDir := filepath.Join(dir, "error.log"), filepath.Join(binary, "../../share/mysql")
	command := func(ctx context.Context, more ...string) *exec.Cmd {
		args := []string{
			"--no-defaults", "--lc-messages-dir=" + shareDir, "--datadir=" + filepath.Join(dir, "data"),
			"--tmpdir=" + dir, "--log-error=" + log,
		}
		if os.Geteuid() == 0 {
			args = append(args, "--user=root")
		}
		cmd := exec.CommandContext(ctx, binary, append(args, more...)...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		return cmd
	}
	fail := func(err error) {
		t.Helper()
		text, _ := os.ReadFile(log) // the error log may not exist yet
		t.Fatalf("start %s: %v\n%s", binary, err, text)
	}
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	initCmd, flavorArgs := command(ctx, "--initialize-insecure"), []string{
		"--loose-mysqlx=OFF", "--gtid-mode=ON", "--enforce-gtid-consistency=ON",
	}
	if FlavorOf(binary) == MariaDB {
		initCmd, flavorArgs = command(ctx, "--bootstrap"), []string{"--binlog-format=ROW"}
		initCmd.Stdin = bootstrapSQL(t, shareDir)
	}
	if err := os.Mkdir(filepath.Join(dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := initCmd.Run(); err != nil {
		fail(err)
	}
	args := slices.Concat(flavorArgs, []string{
		"--bind-address=127.0.0.1", "--port=" + port, "--socket=" + filepath.Join(dir, "socket"), "--server-id=1",
		"--log-bin=binlog", "--log-bin-trust-function-creators=ON",
	}, options)
	e := &External{Addr: net.JoinHostPort("127.0.0.1", port)}
	e.Restart = func() {
		t.Helper()
		server := command(t.Context(), args...)
		if err := server.Start(); err != nil {
			fail(err)
		}
		e.Crash = sync.OnceFunc(func() {
			_ = server.Process.Kill() // the end of the test may have killed it
			_ = server.Wait()         // it was killed
		})
		t.Cleanup(e.Crash)
		ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
		defer cancel()
		for {
			c, err := net.Dial("tcp", e.Addr)
			if err == nil {
				c.Close()
				return
			}
			if retry.Sleep(ctx, 50*time.Millisecond) != nil {
				fail(err)
			}
		}
	}
	e.Restart()
	return e
}

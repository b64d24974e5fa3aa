package servers

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/retry"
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

// StartExternal starts an unmanaged server of MySQL 5.7, MariaDB 10.4 or later. It uses the
// server's defaults, plus the settings needed for row-based replication. It returns HOST:PORT,
// where root has all privileges and no password. The server is killed and removed when the test
// ends.
func StartExternal(t testing.TB, binary string) (addr string) {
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
	server := command(t.Context(),
		append(flavorArgs, "--bind-address=127.0.0.1", "--port="+port, "--socket="+filepath.Join(dir, "socket"),
			"--server-id=1", "--log-bin=binlog", "--log-bin-trust-function-creators=ON")...)
	if err := server.Start(); err != nil {
		fail(err)
	}
	t.Cleanup(func() { _ = server.Wait() }) // killed when the test's context was canceled
	addr = net.JoinHostPort("127.0.0.1", port)
	for {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
			return addr
		}
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			fail(err)
		}
	}
}

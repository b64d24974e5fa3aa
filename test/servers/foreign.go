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
)

// Older are the server programs of other releases of MySQL and MariaDB that PELORUS_OLDER_MYSQLD names, separated by colons; none without it.
func Older() []string { return filepath.SplitList(os.Getenv("PELORUS_OLDER_MYSQLD")) }

// FamilyOf is the family of a server program, by its name.
func FamilyOf(program string) string {
	if filepath.Base(program) == "mariadbd" {
		return MariaDB
	}
	return MySQL
}

// firstTables are the statements that make MariaDB's own database, from the files that come with it.
func firstTables(t testing.TB, share string) io.Reader {
	t.Helper()
	all := bytes.NewBufferString("CREATE DATABASE IF NOT EXISTS mysql;\nUSE mysql;\nSET @auth_root_socket = NULL;\n")
	for _, part := range []string{"system_tables", "performance_tables", "system_tables_data"} {
		files, _ := filepath.Glob(filepath.Join(share, "*_"+part+".sql")) // the pattern is well formed
		if len(files) != 1 {
			t.Fatalf("%s has %d files with MariaDB's %s", share, len(files), part)
		}
		text, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all
}

// StartForeign starts a server of any release from MySQL 5.7 or MariaDB 10.4 on as its owner would: with its own defaults, and only what it takes to follow its
// rows. It returns HOST:PORT, where root may do everything without a password. The server is killed and removed when the test ends.
func StartForeign(t testing.TB, program string) (addr string) {
	t.Helper()
	dir, port := TempDir(t), strconv.Itoa(FreePort(t))
	log, share := filepath.Join(dir, "error.log"), filepath.Join(program, "../../share/mysql")
	command := func(ctx context.Context, more ...string) *exec.Cmd {
		args := []string{"--no-defaults", "--lc-messages-dir=" + share, "--datadir=" + filepath.Join(dir, "data"), "--tmpdir=" + dir, "--log-error=" + log}
		if os.Geteuid() == 0 {
			args = append(args, "--user=root")
		}
		cmd := exec.CommandContext(ctx, program, append(args, more...)...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		return cmd
	}
	fail := func(err error) {
		t.Helper()
		text, _ := os.ReadFile(log) // it may not have come so far
		t.Fatalf("start %s: %v\n%s", program, err, text)
	}
	ctx, cancel := context.WithTimeout(t.Context(), startTime)
	defer cancel()
	first, own := command(ctx, "--initialize-insecure"), []string{"--loose-mysqlx=OFF", "--gtid-mode=ON", "--enforce-gtid-consistency=ON"}
	if FamilyOf(program) == MariaDB {
		first, own = command(ctx, "--bootstrap"), []string{"--binlog-format=ROW"}
		first.Stdin = firstTables(t, share)
	}
	if err := os.Mkdir(filepath.Join(dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := first.Run(); err != nil {
		fail(err)
	}
	server := command(t.Context(), append(own, "--bind-address=127.0.0.1", "--port="+port, "--socket="+filepath.Join(dir, "socket"),
		"--server-id=1", "--log-bin=binlog", "--log-bin-trust-function-creators=ON")...)
	if err := server.Start(); err != nil {
		fail(err)
	}
	t.Cleanup(func() { _ = server.Wait() }) // the end of the test has killed it
	addr = net.JoinHostPort("127.0.0.1", port)
	for {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
			return addr
		}
		select {
		case <-ctx.Done():
			fail(err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

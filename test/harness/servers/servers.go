// Package servers starts disposable MySQL and MariaDB servers for tests. A server starts in about a
// second and is stopped and removed when the test ends. Both flavors must be installed, because
// every feature must work on both.
//
// If a server is not installed, the test fails with installation instructions instead of being
// skipped. A new server has only a root account without a password.
package servers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
)

// Server flavors.
const (
	MySQL   = mysqld.FlavorMySQL
	MariaDB = mysqld.FlavorMariaDB
)

const (
	// startTimeout limits the start of one server, including data directory initialization on a
	// busy machine.
	startTimeout = 2 * time.Minute
	// Ports are allocated below the kernel's ephemeral range.
	firstPort, lastPort = 23000, 31999
)

// Server is a running disposable server. The root user has all privileges and no password, over
// both the socket and TCP.
type Server struct {
	*mysqld.Server
	Flavor string
	// Addr is 127.0.0.1:Port.
	Addr string
	Port int
	// Socket is the path of the Unix socket.
	Socket string
	// Version is the version reported by the server binary.
	Version string
}

// Options change how a server is started.
type Options struct {
	// Binary replaces the flavor's default server; see BinaryOf.
	Binary string
	// Extra holds additional lines for the option file.
	Extra []string
	// ServerID defaults to 1.
	ServerID uint32
	// Durable keeps the production flush settings, for tests that kill servers.
	Durable bool
}

// Flavors returns all server flavors.
func Flavors() []string { return []string{MySQL, MariaDB} }

// FlavorsOr returns all flavors in the full tier and above, and only gateFlavor below it. Slow
// tests use it to keep the gate short.
func FlavorsOr(gateFlavor string) []string {
	if testenv.AtLeast(testenv.Full) {
		return Flavors()
	}
	return []string{gateFlavor}
}

// ForEach runs f as a subtest for each flavor, with a fresh server.
func ForEach(t *testing.T, f func(t *testing.T, s *Server)) {
	t.Helper()
	for _, flavor := range Flavors() {
		t.Run(flavor, func(t *testing.T) { f(t, Start(t, flavor)) })
	}
}

// ForEachOr is ForEach for the flavors of FlavorsOr.
func ForEachOr(t *testing.T, gateFlavor string, f func(t *testing.T, s *Server)) {
	t.Helper()
	for _, flavor := range FlavorsOr(gateFlavor) {
		t.Run(flavor, func(t *testing.T) { f(t, Start(t, flavor)) })
	}
}

// Binary returns the path of a flavor's server binary. For MySQL that is DefaultMySQL if it is
// installed, unless PELORUS_MYSQLD names another. It fails the test if no server is installed.
func Binary(t testing.TB, flavor string) string {
	t.Helper()
	testenv.Require(t, testenv.Gate)
	if flavor == MySQL && os.Getenv("PELORUS_MYSQLD") == "" {
		if out, err := serverScript(t, "--installed", DefaultMySQL).Output(); err == nil {
			return strings.TrimSpace(string(out))
		}
	}
	path := mysqld.Locate(flavor)
	if path == "" {
		t.Fatalf("no %s server is installed: run `make setup`, or set PELORUS_MYSQLD or PELORUS_MARIADBD", flavor)
	}
	return path
}

// Start starts a fresh server with default options.
func Start(t testing.TB, flavor string) *Server {
	t.Helper()
	return StartWith(t, flavor, Options{})
}

// StartWith starts a fresh server. It is killed and removed when the test ends.
func StartWith(t testing.TB, flavor string, o Options) *Server {
	t.Helper()
	dir := TempDir(t)
	init := filepath.Join(dir, "init.sql")
	if err := os.WriteFile(init, []byte(initSQL), 0o600); err != nil {
		t.Fatalf("write the server's init file: %v", err)
	}
	if o.ServerID == 0 {
		o.ServerID = 1
	}
	if o.Binary == "" {
		o.Binary = Binary(t, flavor)
	}
	port := FreePort(t)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	s, err := mysqld.New(ctx, mysqld.Config{
		Dir: dir, Binary: o.Binary, Port: port, Bind: "127.0.0.1", ServerID: o.ServerID,
		ReportHost: "127.0.0.1", BufferPoolBytes: 32 << 20, RedoLogBytes: 16 << 20, RelaxedSync: !o.Durable,
		Extra: append([]string{"init-file = " + init}, o.Extra...),
	})
	if err != nil {
		t.Fatalf("prepare a %s server: %v", flavor, err)
	}
	if err := s.Initialize(ctx); err != nil {
		t.Fatalf("initialize a %s server: %v", flavor, err)
	}
	t.Cleanup(func() {
		if err := s.Kill(); err != nil {
			t.Errorf("kill the test server: %v", err)
		}
	})
	if _, err := s.Start(ctx, mysqld.StartOptions{Open: true}); err != nil {
		t.Fatalf("start a %s server: %v", flavor, err)
	}
	return &Server{
		Server: s, Flavor: flavor, Addr: fmt.Sprintf("127.0.0.1:%d", port), Port: port, Socket: s.Socket(),
		Version: s.Binary().Version,
	}
}

// Restart starts a stopped or killed server with its existing data.
func (s *Server) Restart(ctx context.Context) error {
	_, err := s.Start(ctx, mysqld.StartOptions{Open: true})
	return err
}

// initSQL has one statement per line, as init-file requires.
const initSQL = `SET sql_log_bin=0;
CREATE USER IF NOT EXISTS 'root'@'%';
GRANT ALL PRIVILEGES ON *.* TO 'root'@'%' WITH GRANT OPTION;
`

// TempDir creates a directory whose path is short enough for Unix sockets. It is removed when the
// test ends.
func TempDir(t testing.TB) string {
	t.Helper()
	base := "/tmp"
	if dir := os.TempDir(); len(dir) < 30 {
		base = dir
	}
	dir, err := os.MkdirTemp(base, "pelorus-"+strings.ToLower(t.Name()[:min(4, len(t.Name()))])+"-")
	if err != nil {
		t.Fatalf("create a temporary directory: %v", err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove the test's directory: %v", err)
		}
	})
	return dir
}

// FreePort returns an unused TCP port on 127.0.0.1. Each process starts its search at a different
// port. A file lock, held until the test ends, keeps concurrent tests from choosing the same one.
func FreePort(t testing.TB) int {
	t.Helper()
	const n = lastPort - firstPort + 1
	for i := range n {
		port := firstPort + (os.Getpid()*97+i)%n
		lock, ok := ports.ReserveUnclaimed(port)
		if !ok {
			continue
		}
		t.Cleanup(func() { lock.Close() })
		return port
	}
	t.Fatalf("no free port between %d and %d", firstPort, lastPort)
	return 0
}

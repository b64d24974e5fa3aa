// Package certstest issues certificates for tests.
package certstest

import (
	"log/slog"
	"testing"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// NewCA creates a CA in a temporary directory.
func NewCA(t testing.TB) certs.Authority {
	t.Helper()
	ca := certs.Authority(t.TempDir())
	if err := ca.Init(); err != nil {
		t.Fatal(err)
	}
	return ca
}

// Issue returns a new directory with a certificate of every role for host.
func Issue(t testing.TB, ca certs.Authority, host string) certs.Dir {
	t.Helper()
	dir := certs.Dir(t.TempDir())
	for _, role := range certs.Roles() {
		if err := ca.Issue(dir, certs.Request{
			Identity: certs.Identity{Role: role, Name: host}, Hosts: []string{host},
		}); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// Node opens the identity of role in dir.
func Node(t testing.TB, dir certs.Dir, role certs.Role) *transport.Node {
	t.Helper()
	node, err := transport.Open(transport.Config{CertsDir: string(dir)}, role, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return node
}

package client_test

import (
	"io"
	"net"
	"path/filepath"
	"testing"
)

// testSocket checks that Config.Socket is used if and only if it leads to the same server as
// Config.Addr.
func testSocket(t *testing.T, e *env) {
	empty := filepath.Join(t.TempDir(), "s")
	for _, tt := range []struct {
		name, addr, socket string
		wantHost           string // client host in information_schema.processlist
	}{
		{"same server", e.s.Addr, e.s.Socket, "localhost"},
		{"none", e.s.Addr, empty, "127.0.0.1"},
		{"different server", startProxy(t, e.s.Addr), e.s.Socket, "127.0.0.1"},
	} {
		cfg := e.config()
		cfg.Addr, cfg.Socket = tt.addr, tt.socket
		c := e.dial(t, cfg)
		host := queryValue(t, c,
			"SELECT substring_index(host, ':', 1) FROM information_schema.processlist WHERE id = connection_id()")
		if host != tt.wantHost {
			t.Errorf("%s: connected from %s, want %s", tt.name, host, tt.wantHost)
		}
	}
}

// startProxy forwards a new port to addr and returns the new address.
func startProxy(t *testing.T, addr string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", addr)
			if err != nil {
				in.Close()
				continue
			}
			go func() { _, _ = io.Copy(out, in); out.Close() }()
			go func() { _, _ = io.Copy(in, out); in.Close() }()
		}
	}()
	return l.Addr().String()
}

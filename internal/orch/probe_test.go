package orch_test

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch"
)

// TestProber checks that a server that rejects clients counts as reachable, and that one that
// accepts connections but sends nothing does not.
func TestProber(t *testing.T) {
	listen := func(serve func(net.Conn)) *topov1.Tablet {
		t.Helper()
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		if serve == nil {
			ln.Close()
		} else {
			go func() {
				for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
					serve(c)
				}
			}()
		}
		return &topov1.Tablet{
			Alias: new("zone1-1"), Host: new("127.0.0.1"),
			MysqlPort: new(uint32(ln.Addr().(*net.TCPAddr).Port)),
		}
	}
	full := "\xff\x10\x04Too many connections" // error 1040, sent by both flavors instead of a handshake
	for name, tt := range map[string]struct {
		tablet *topov1.Tablet
		ok     func(error) bool
	}{
		"server error": {listen(func(c net.Conn) {
			_, _ = c.Write(append([]byte{byte(len(full)), 0, 0, 0}, full...)) // the client detects a failed write
			c.Close()
		}), func(err error) bool { return err == nil }},
		"connection refused": {listen(nil), func(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }},
		"no handshake": {listen(func(c net.Conn) { t.Cleanup(func() { c.Close() }) }), func(err error) bool {
			return err != nil && !errors.Is(err, syscall.ECONNREFUSED)
		}},
		"no address": {&topov1.Tablet{}, func(err error) bool { return errors.Is(err, orch.ErrNoAddress) }},
	} {
		limit := time.Minute
		if name == "no handshake" {
			limit = 300 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		if err := (orch.Prober{}).Probe(ctx, tt.tablet); !tt.ok(err) {
			t.Errorf("%s: %v", name, err)
		}
		cancel()
	}
}

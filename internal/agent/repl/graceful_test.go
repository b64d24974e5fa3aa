package repl_test

import (
	"context"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestDemoteAlwaysDisconnectsClients verifies that clients are disconnected even if the caller
// cancels after read_only is set, or if the server was already read-only.
func TestDemoteAlwaysDisconnectsClients(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		s := newPrimary(t, flavor, false)
		before := s.app(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s.rp.BeforeDisconnect(cancel)
		if _, err := s.rp.Demote(ctx, 0); err == nil {
			t.Error("Demote succeeded although its context was canceled")
		}
		if v := s.text(t, "SELECT @@GLOBAL.read_only"); v != "1" {
			t.Fatalf("read_only is %s", v)
		}
		if _, _, err := before.QueryAll(t.Context(), "SELECT 1"); err == nil {
			t.Error("a client can still read from the demoted primary")
		}

		if err := s.rp.EnableWrites(t.Context()); err != nil {
			t.Fatal(err)
		}
		before = s.app(t)
		if err := s.db.Exec(t.Context(), s.fl.ReadOnly()...); err != nil {
			t.Fatal(err)
		}
		if _, err := s.rp.Demote(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if _, _, err := before.QueryAll(t.Context(), "SELECT 1"); err == nil {
			t.Error("a client can still read from a server that was already read-only")
		}
	})
}

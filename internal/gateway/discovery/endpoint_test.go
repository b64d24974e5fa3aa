package discovery

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReadOnlyPrimaryIsRejected checks that Get returns a primary's connection only while the
// server is writable, and always returns a replica's.
func TestReadOnlyPrimaryIsRejected(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		admin, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer admin.Close()
		p := pool.New(pool.Config{
			Dial: client.Config{Addr: s.Addr, User: "root"}, Max: 10, Wait: time.Minute, IdleTimeout: time.Minute,
		})
		defer p.Close()
		newest := new(atomic.Uint64)
		newest.Store(1)
		primary, replica := &Endpoint{
			Alias: "zone1-101", Pool: p, term: 1, latestTerm: newest, writable: newWritableSignal(),
		}, &Endpoint{Alias: "zone1-101", Pool: p}
		// A session setting that would hide the result of the read_only query.
		settings := &pool.Settings{SQL: "SET sql_select_limit = 0", Key: "none"}

		var known *pool.Conn
		for _, step := range []struct {
			sql      string
			readOnly bool
		}{{"SET GLOBAL read_only = 1", true}, {"SET GLOBAL read_only = 0", false}, {"SET GLOBAL read_only = 1", true}} {
			if _, err := admin.Exec(t.Context(), step.sql); err != nil {
				t.Fatal(err)
			}
			c, err := primary.Get(t.Context(), 0, settings)
			if errors.Is(err, ErrNotWritable) != step.readOnly || (err == nil) == step.readOnly {
				t.Errorf("after %s: Get on the primary returned %v, want rejection: %v", step.sql, err, step.readOnly)
			}
			if c != nil {
				known = c // kept checked out, so the next Get uses another connection
			}
			r, err := replica.Get(t.Context(), 0, settings)
			if err != nil {
				t.Fatalf("after %s: Get on the replica: %v", step.sql, err)
			}
			r.Release()
		}
		if known != nil {
			// Fencing kills a server's connections, so a live connection uses its cached result.
			if open, err := known.Writable(t.Context()); !open || err != nil {
				t.Errorf("Writable on a connection that was already checked = %v, %v", open, err)
			}
			known.Release()
		}
	})
}

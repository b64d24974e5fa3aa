package repl_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestSemiSyncResumesAfterLeaseLoss verifies that a primary that regains its lease gets ACKs again,
// whether or not the fence completed.
func TestSemiSyncResumesAfterLeaseLoss(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p, ctx := newPrimary(t, flavor, true), t.Context()
		r := newTestServer(t, flavor, 2, p.creds)
		if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		write := func(row int) error { return p.db.Exec(ctx, fmt.Sprintf("INSERT INTO shop.t VALUES (%d)", row)) }
		if err := write(1000); err != nil {
			t.Fatal(err)
		}
		if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
			t.Fatal(err)
		}
		results := startBlockedCommits(t, p, 3)
		fenceCtx, cancel := context.WithTimeout(ctx, blockedFenceTimeout(flavor, time.Second))
		defer cancel()
		if err := p.rp.FenceOnLeaseLoss(fenceCtx, p.db); err != nil && !errors.Is(err, repl.ErrTimeout) {
			t.Fatal(err)
		}
		for range 3 {
			if err := <-results; err == nil {
				t.Error("a commit succeeded without a semi-sync ACK")
			}
		}
		if err := r.db.Exec(ctx, r.fl.StartReceiver()); err != nil {
			t.Fatal(err)
		}
		if err := p.rp.EnableWrites(ctx); err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		if err := write(1001); err != nil {
			t.Fatal(err)
		}
		t.Logf("acknowledged after %v", time.Since(begin))
		if n := r.text(t, "SELECT COUNT(*) FROM shop.t WHERE id >= 1000"); n == "0" {
			t.Error("the replica has nothing")
		}
	})
}

// TestConcurrentFences verifies that concurrent fences do not undo each other, and that no commit
// succeeds for clients that reconnect immediately.
func TestConcurrentFences(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		s := newPrimary(t, flavor, true)
		results := startBlockedCommits(t, s, 3)
		ctx, cancel := context.WithTimeout(t.Context(), blockedFenceTimeout(flavor, time.Second))
		defer cancel()
		var clients, fences sync.WaitGroup
		var ok atomic.Int32
		closed := make(chan struct{})
		for i := range 4 {
			clients.Go(func() {
				for row := 1000 * (i + 1); ; row++ {
					select {
					case <-closed:
						return
					default:
					}
					c, err := client.Dial(t.Context(), s.appConfig())
					if err != nil {
						continue // offline_mode rejects logins
					}
					if _, err := c.Exec(t.Context(), fmt.Sprintf("INSERT INTO shop.t VALUES (%d)", row)); err == nil {
						ok.Add(1)
					}
					c.Close()
				}
			})
		}
		for range 3 {
			fences.Go(func() {
				if err := s.rp.FenceOnLeaseLoss(ctx, s.db); err != nil {
					t.Logf("fence: %v", err) // MySQL drops a login that races with offline_mode
				}
			})
		}
		fences.Wait()
		close(closed)
		if err := s.rp.Fence(t.Context()); err != nil { // releases the remaining waiters
			t.Error(err)
		}
		clients.Wait()
		for range 3 {
			if <-results == nil {
				ok.Add(1)
			}
		}
		if n := ok.Load(); n > 0 {
			t.Errorf("%d commits succeeded without a semi-sync ACK", n)
		}
	})
}

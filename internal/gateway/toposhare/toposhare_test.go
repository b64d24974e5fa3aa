package toposhare

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// TestWritesAreBounded has many sessions of one user write as fast as they can for an hour.
func TestWritesAreBounded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const share, text, rewrites, sessions = 64 << 20, 300 << 10, 4, 500
		l, end := NewLedger(share), time.Now().Add(time.Hour)
		var written atomic.Int64
		var group sync.WaitGroup
		for range sessions {
			group.Go(func() {
				for time.Now().Before(end) {
					err := l.Admit(t.Context(), "eve", text)
					<-time.After(time.Minute)
					if err == nil {
						l.Charge("eve", rewrites*text)
						written.Add(rewrites * text)
					} else if !errcode.Has(err, errcode.TopoShareUsed) {
						t.Errorf("got %v, want TopoShareUsed", err)
					}
				}
			})
		}
		<-time.After(2 * time.Minute)
		if delay := l.tryAdmit("alice", text); delay != 0 {
			t.Errorf("another user must wait %s", delay)
		}
		group.Wait()
		// The deposits let one share of text start at once.
		limit := share * int64(rewrites+time.Hour/RefillTime)
		if got := written.Load(); got > limit || got < 2*share {
			t.Errorf("the user has written %d bytes, want %d to %d", got, 2*share, limit)
		}
	})
}

func TestRequestsAreChargedToTheirUser(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		l := NewLedger(1 << 20)
		for range requestBurst {
			if err := l.AdmitRequest(t.Context(), "eve"); err != nil {
				t.Fatal(err)
			}
		}
		if eve, alice := l.accountOf("eve").requests, l.accountOf("alice").requests; eve.Allow() || !isFull(alice) {
			t.Errorf("the users have %v and %v requests left", eve.Tokens(), alice.Tokens())
		}
	})
}

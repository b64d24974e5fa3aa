package budget

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const testTimeout = 10 * time.Second

func mustReserve(t *testing.T, a *Account, n int) {
	t.Helper()
	if err := a.Reserve(n); err != nil {
		t.Fatalf("reserve %d: %v", n, err)
	}
}

// reserveAsync calls Reserve in a new goroutine.
func reserveAsync(a *Account, n int) <-chan error {
	done := make(chan error, 1)
	go func() { done <- a.Reserve(n) }()
	return done
}

func wantRefused(t *testing.T, err error) {
	t.Helper()
	if !errcode.Has(err, errcode.MemoryLimit) {
		t.Errorf("got %v, want the memory limit error", err)
	}
}

// isBlocked reports whether the reservation is still pending once all goroutines are blocked.
func isBlocked(done <-chan error) bool {
	synctest.Wait()
	return len(done) == 0
}

func TestReserveWaitsForMemory(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := New(100, testTimeout)
		x, y := b.Account(), b.Account()
		mustReserve(t, &x, 60)
		done := reserveAsync(&y, 20)
		if !isBlocked(done) {
			t.Fatal("first reservations took 80 of 100 bytes, want at most three quarters")
		}
		x.Release(10)
		if err := <-done; err != nil {
			t.Errorf("with room: %v", err)
		}
		x.Close()
		if y.Reserved() != 20 {
			t.Errorf("held %d, want 20", y.Reserved())
		}
		y.Close()
		if st := b.Stats(); st.Used != 0 || st.Waiting != 0 || st.Waits != 1 || st.Refused != 0 {
			t.Errorf("at the end %+v", st)
		}
	})
}

func TestReserveTimesOut(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := New(100, testTimeout)
		x, y, z := b.Account(), b.Account(), b.Account()
		mustReserve(t, &x, 70)
		began := time.Now()
		big := reserveAsync(&y, 50)
		if !isBlocked(big) {
			t.Fatal("120 of 100 bytes were given")
		}
		<-time.After(time.Second) // so that the two reservations time out at different times
		small := reserveAsync(&z, 4)
		if !isBlocked(small) {
			t.Fatal("a reservation overtook an earlier one")
		}
		wantRefused(t, <-big)
		if took := time.Since(began); took != testTimeout {
			t.Errorf("refused after %v, want %v", took, testTimeout)
		}
		if err := <-small; err != nil {
			t.Errorf("reservation queued behind a rejected one: %v", err)
		}
		wantRefused(t, x.Reserve(31))
		if y.Reserved() != 0 {
			t.Errorf("rejected reservation holds %d bytes", y.Reserved())
		}
	})
}

func TestExistingHoldersHavePriority(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := New(100, testTimeout)
		holder, other, next := b.Account(), b.Account(), b.Account()
		mustReserve(t, &holder, 35)
		mustReserve(t, &other, 35)
		newcomer := reserveAsync(&next, 30)
		if !isBlocked(newcomer) {
			t.Fatal("a newcomer got bytes of the last quarter")
		}
		mustReserve(t, &holder, 25) // uses the last quarter and overtakes the newcomer
		more := reserveAsync(&other, 10)
		if !isBlocked(more) {
			t.Fatal("105 of 100 bytes were given")
		}
		holder.Close()
		if err := <-more; err != nil {
			t.Errorf("holder's reservation: %v", err)
		}
		if err := <-newcomer; err != nil {
			t.Errorf("newcomer's reservation: %v", err)
		}
	})
}

func TestTryReserveDoesNotWait(t *testing.T) {
	b := New(100, testTimeout)
	x, y := b.Account(), b.Account()
	mustReserve(t, &x, 75)
	if err := y.TryReserve(25); err != nil {
		t.Errorf("free bytes: %v", err)
	}
	wantRefused(t, y.TryReserve(1))
	x.Release(75)
	if err := y.TryReserve(75); err != nil {
		t.Errorf("after release: %v", err)
	}
}

func TestSoleAccountCanReserveWholeBudget(t *testing.T) {
	b := New(100, testTimeout)
	x := b.Account()
	mustReserve(t, &x, 100)
	x.Close()
	wantRefused(t, x.Reserve(101))
}

func TestZeroAccount(t *testing.T) {
	var a Account
	if err := a.Reserve(1 << 40); err != nil {
		t.Error(err)
	}
	if err := a.TryReserve(1); err != nil {
		t.Error(err)
	}
	a.Release(1)
	a.Close()
}

func TestTurnsAreByUser(t *testing.T) {
	var turns Turns
	endFirst, err := turns.Take(t.Context(), "ann")
	if err != nil {
		t.Fatal(err)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := turns.Take(canceled, "ann"); err == nil {
		t.Error("a second session of the user got a turn")
	}
	endOther, err := turns.Take(t.Context(), "bob")
	if err != nil {
		t.Fatal(err)
	}
	endOther()
	endFirst()
	if len(turns.byUser) != 0 {
		t.Errorf("%d users are left", len(turns.byUser))
	}
}

func TestOneUserCannotKeepOutAnother(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := New(1600, testTimeout)
		accounts := make([]Account, 3)
		for i, user := range []string{"greedy", "greedy", "modest"} {
			accounts[i] = b.Account()
			accounts[i].SetUser(user)
		}
		holder, waiter, modest := &accounts[0], &accounts[1], &accounts[2]
		for holder.TryReserve(10) == nil {
		}
		waiting := reserveAsync(waiter, 10)
		if !isBlocked(waiting) {
			t.Fatal("a further session got memory beyond its user's share")
		}
		mustReserve(t, modest, 100)
		wantRefused(t, modest.TryReserve(1)) // it no longer holds little
		modest.SetUser("greedy")
		modest.Close()
		holder.Close()
		if err := <-waiting; err != nil {
			t.Error(err)
		}
		waiter.Close()
		if st := b.Stats(); st.Used != 0 || len(b.held) != 0 {
			t.Errorf("left %+v and %v", st, b.held)
		}
	})
}

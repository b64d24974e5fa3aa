package hotrows

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// call is one call of Wait in a schedule.
type call struct {
	deadline time.Time
	cancel   func()
	turn     Turn
	result   chan error
}

// TestSchedules compares random arrivals, releases, kills and timeouts with a model, in which the
// oldest calls of each row have its turns.
func TestSchedules(t *testing.T) {
	random := testenv.Rand(t)
	testenv.Bubble(t, func(t *testing.T) {
		q := New()
		var rows [3][]*call
		expect := func(c *call, isRight func(error) bool) {
			t.Helper()
			synctest.Wait()
			if len(c.result) == 0 {
				t.Fatal("the call still waits")
			}
			if err := <-c.result; !isRight(err) {
				t.Fatalf("the call returned %v", err)
			}
		}
		granted := func(err error) bool { return err == nil }
		end := func(row, i int) {
			c := rows[row][i]
			rows[row] = slices.Delete(rows[row], i, i+1)
			c.cancel()
			if i >= Turns {
				expect(c, func(err error) bool { return errors.Is(err, context.Canceled) })
				return
			}
			c.turn.Release()
			if len(rows[row]) >= Turns {
				expect(rows[row][Turns-1], granted)
			}
		}
		for range 5000 {
			switch row, n := random.IntN(len(rows)), random.IntN(20); {
			case n < 11:
				ctx, cancel := context.WithCancel(t.Context())
				r := Request{Timeout: time.Duration(1+random.IntN(4)) * time.Second}
				c := &call{deadline: time.Now().Add(r.Timeout), cancel: cancel, result: make(chan error, 1)}
				go func() {
					var err error
					c.turn, _, err = q.Wait(ctx, Key{uint64(32 * row), Turns}, r) // two rows share a stripe
					c.result <- err
				}()
				rows[row] = append(rows[row], c)
				if len(rows[row]) <= Turns {
					expect(c, granted)
				}
			case n == 19:
				<-time.After(700 * time.Millisecond)
			case len(rows[row]) > 0:
				end(row, random.IntN(len(rows[row])))
			}
			synctest.Wait()
			waiting := 0
			for row := range rows {
				for i := len(rows[row]) - 1; i >= Turns; i-- {
					if c := rows[row][i]; !time.Now().Before(c.deadline) {
						expect(c, func(err error) bool { return errcode.Has(err, errcode.HotRowTimeout) })
						rows[row] = slices.Delete(rows[row], i, i+1)
					}
				}
				waiting += max(len(rows[row])-Turns, 0)
			}
			if got := q.Report().Waiting; got != waiting {
				t.Fatalf("%d calls wait, want %d", got, waiting)
			}
		}
		for row := range rows {
			for len(rows[row]) > 0 {
				end(row, 0)
			}
		}
		expectEmpty(t, q)
	})
}

func expectEmpty(t *testing.T, q *Queues) {
	t.Helper()
	for i := range q.stripes {
		if s := &q.stripes[i]; len(s.turns)+len(s.waiting) > 0 {
			t.Errorf("left over: turns %v, queues %v", s.turns, s.waiting)
		}
	}
}

// TestFullQueue also makes releases coincide with the timeouts of all waiters.
func TestFullQueue(t *testing.T) {
	const timeout, excess = 7 * time.Second, 10
	testenv.Bubble(t, func(t *testing.T) {
		q := New()
		var reads, running atomic.Int32
		r := Request{ServerTimeout: func() (time.Duration, error) {
			reads.Add(1)
			return timeout, nil
		}}
		var wg sync.WaitGroup
		for range Turns + maxWaiters + excess {
			wg.Go(func() {
				began := time.Now()
				turn, left, err := q.Wait(t.Context(), Key{1, Turns}, r)
				waited := time.Since(began)
				if waited != 0 && waited != timeout {
					t.Errorf("waited for %v", waited)
				}
				if err != nil {
					return
				}
				if n := running.Add(1); n > Turns || left != min(waited, time.Second) {
					t.Errorf("turn %d has %v left after %v", n, left, waited)
				}
				<-time.After(timeout - waited)
				running.Add(-1)
				turn.Release()
			})
		}
		wg.Wait()
		if got := q.Report(); got.Refused != excess || reads.Load() != 1 {
			t.Errorf("%+v after %d reads of the timeout", got, reads.Load())
		}
		expectEmpty(t, q)
	})
}

func TestUncontendedRowAllocatesNothing(t *testing.T) {
	q := New()
	row := &plan.LockedRow{Values: []plan.ValueRef{{Slot: -1}}}
	params := []vindex.Value{{Kind: vindex.Int, Raw: []byte("7")}}
	if n := testing.AllocsPerRun(100, func() {
		key, _ := q.KeyOf(Owner{User: "app"}, row, nil, nil, params)
		turn := q.Try(key)
		if !turn.IsHeld() {
			t.Error("no turn")
		}
		turn.Release()
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

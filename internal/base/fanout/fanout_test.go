package fanout

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestLimit(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const limit, items = 3, 10
		var started atomic.Int32
		finish := make(chan struct{})
		go Do(limit, make([]int, items), func(int, int) {
			started.Add(1)
			<-finish
		})
		for finished := range items {
			synctest.Wait()
			if got, want := int(started.Load()), min(finished+limit, items); got != want {
				t.Errorf("%d calls have started after %d have ended, want %d", got, finished, want)
			}
			finish <- struct{}{}
		}
	})
}

func TestAllGoesOnAfterFailure(t *testing.T) {
	results := []error{nil, errors.New("first"), errors.New("second"), nil}
	calls := 0
	err := All(1, results, func(_ int, result error) error {
		calls++
		return result
	})
	if !errors.Is(err, results[1]) || calls != len(results) {
		t.Errorf("%d calls ended with %v", calls, err)
	}
}

func TestEarliestReturnsCause(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		results := []error{errors.New("consequence"), errors.New("cause"), nil}
		var calls atomic.Int32
		err := Earliest(2, results, func(i int, result error) error {
			if i == 0 {
				synctest.Wait()
			}
			calls.Add(1)
			return result
		})
		if !errors.Is(err, results[1]) || calls.Load() != 3 {
			t.Errorf("%d calls ended with %v", calls.Load(), err)
		}
	})
}

// failSecond runs three items. The first waits to be canceled, and the third must not start.
func failSecond(t *testing.T, fail func() error) error {
	waiting := make(chan struct{})
	return UntilError(t.Context(), 2, make([]int, 3), func(ctx context.Context, i, _ int) error {
		switch i {
		case 0:
			close(waiting)
			<-ctx.Done()
		case 1:
			<-waiting
			return fail()
		default:
			t.Error("a call has started after the failure")
		}
		return ctx.Err()
	})
}

func TestUntilErrorReturnsCause(t *testing.T) {
	cause := errors.New("cause")
	if err := failSecond(t, func() error { return cause }); !errors.Is(err, cause) {
		t.Errorf("got %v", err)
	}
}

func TestPanicReachesCaller(t *testing.T) {
	defer func() {
		if p := fmt.Sprint(recover()); !strings.Contains(p, "planted") {
			t.Errorf("recovered %s", p)
		}
	}()
	_ = failSecond(t, func() error { panic("planted") }) // it does not return
}

func TestSkippedItemsAreAnError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := UntilError(ctx, 1, make([]int, 2), func(context.Context, int, int) error {
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

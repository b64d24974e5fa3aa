package request

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func FuzzRead(f *testing.F) {
	f.Add("job-7.1", "1500")
	f.Add("", "0")
	f.Add("a b", "-1")
	f.Fuzz(func(t *testing.T, id, age string) {
		c, err := Read(http.Header{IDHeader: {id}, RetryHeader: {age}}, "/m", wrapperspb.String("x"))
		if err != nil {
			return
		}
		if c.Began.After(time.Now()) {
			t.Errorf("age %q lies in the future", age)
		}
		if err := CheckID(c.Part(999).ID); err != nil {
			t.Error(err)
		}
	})
}

func TestMemory(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var m Memory
		since := time.Now()
		runs := 0
		alter := func(ctx context.Context) (bool, error) {
			runs++
			return true, retry.Sleep(ctx, time.Hour)
		}
		call := *NewCall("alter")
		impatient, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := m.Do(impatient, call, since, alter); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the first attempt: %v", err)
		}
		call.MarkUnanswered()
		for _, when := range []string{"while it runs", "afterwards"} {
			if err := m.Do(t.Context(), call, since, alter); err != nil || runs != 1 {
				t.Errorf("a retry %s: %v after %d runs", when, err, runs)
			}
		}
		if err := new(Memory).Do(t.Context(), call, time.Now(), alter); !errors.Is(err, ErrForgotten) {
			t.Errorf("a retry after a restart: %v", err)
		}
		other := Call{ID: call.ID, Digest: []byte("other")}
		if err := m.Do(t.Context(), other, since, alter); !errors.Is(err, ErrReused) {
			t.Errorf("other parameters: %v", err)
		}

		rejected := errors.New("lock wait timeout")
		_ = m.Do(t.Context(), Call{ID: "b"}, since, func(context.Context) (bool, error) { return false, rejected })
		if err := m.Do(t.Context(), Call{ID: "b"}, since, alter); err != nil || runs != 2 {
			t.Errorf("a retry after a rejection: %v after %d runs", err, runs)
		}

		call.Began = since.Add(-time.Millisecond) // an attempt is sent before its work starts
		for i := range maxRemembered {
			_ = m.Do(t.Context(), call.Part(i), time.Time{}, func(context.Context) (bool, error) { return true, nil })
		}
		if err := m.Do(t.Context(), call, time.Time{}, alter); !errors.Is(err, ErrForgotten) {
			t.Errorf("a retry after its outcome was dropped: %v", err)
		}
	})
}

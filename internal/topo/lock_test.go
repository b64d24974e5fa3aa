package topo_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestLockMutualExclusion(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		tp, _ := newTopo(t)
		first, err := tp.Lock(t.Context(), "shard/shop/-80", "ann", 3*time.Second)
		must(t, err)
		// Wait much longer than the TTL to check that the lease is renewed.
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, err = tp.Lock(ctx, "shard/shop/-80", "bob", 3*time.Second)
		wantErr(t, err, context.DeadlineExceeded)
		if !strings.Contains(err.Error(), "ann") {
			t.Errorf("the error does not name the holder: %v", err)
		}
		other, err := tp.Lock(t.Context(), "shard/shop/-8", "bob", 3*time.Second)
		must(t, err)
		defer other.Unlock()

		got := make(chan *topo.Lock)
		go func() {
			l, err := tp.Lock(t.Context(), "shard/shop/-80", "cyd", 3*time.Second)
			if err != nil {
				t.Error(err)
			}
			got <- l
		}()
		synctest.Wait()
		first.Unlock()
		second := <-got
		if second.Token() <= first.Token() {
			t.Errorf("fencing token went from %d to %d", first.Token(), second.Token())
		}
		select {
		case <-first.Done():
		default:
			t.Error("Done is not closed after Unlock")
		}
		// The lock's comparison lets only its holder write.
		_, err = tp.Txn(t.Context(), []topo.Cmp{first.Cmp()}, []topo.Op{{Key: "x", Value: []byte("1")}})
		wantErr(t, err, topo.ErrConflict)
		_, err = tp.Txn(t.Context(), []topo.Cmp{second.Cmp()}, []topo.Op{{Key: "x", Value: []byte("1")}})
		must(t, err)
		second.Unlock()
	})
}

func TestLockLostWhenStoreUnavailable(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		tp := topo.New(store).WithLogger(quiet)
		l, err := tp.Lock(t.Context(), "a", "ann", 3*time.Second)
		must(t, err)
		ctx, cancel := l.Context(t.Context())
		defer cancel()
		began := time.Now()
		store.Close()
		<-l.Done()
		if took := time.Since(began); took >= 3*time.Second {
			t.Errorf("the holder detected the loss after %s, when the lease had already expired", took)
		}
		<-ctx.Done()
		if !strings.Contains(context.Cause(ctx).Error(), "lost") {
			t.Errorf("cause %v", context.Cause(ctx))
		}
		l.Unlock()
	})
}

// lossyStore drops transaction responses, with or without applying the transaction.
type lossyStore struct {
	*mem.Store
	lose    int
	applied bool
}

var errNoResponse = errors.New("no response")

func (s *lossyStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if s.lose == 0 {
		return s.Store.Txn(ctx, cmps, ops)
	}
	s.lose--
	if s.applied {
		if _, err := s.Store.Txn(ctx, cmps, ops); err != nil {
			return 0, err
		}
	}
	return 0, errNoResponse
}

func TestLockWithLostResponse(t *testing.T) {
	for name, tt := range map[string]struct {
		lose    int
		applied bool
		want    error
	}{
		"transaction applied":     {lose: 1, applied: true},
		"transaction not applied": {lose: 1},
		"all responses lost":      {lose: 2, want: errNoResponse},
	} {
		t.Run(name, func(t *testing.T) {
			_, store := newTopo(t)
			tp := topo.New(&lossyStore{Store: store, lose: tt.lose, applied: tt.applied}).WithLogger(quiet)
			l, err := tp.Lock(t.Context(), "a", "ann", 3*time.Second)
			if tt.want != nil {
				wantErr(t, err, tt.want)
				return
			}
			must(t, err)
			_, err = tp.Txn(t.Context(), []topo.Cmp{l.Cmp()}, []topo.Op{{Key: "x", Value: []byte("1")}})
			must(t, err)
			l.Unlock()
		})
	}
}

func TestLockRejectsInvalidArguments(t *testing.T) {
	tp, _ := newTopo(t)
	for _, name := range []string{"", "a b", "\n", strings.Repeat("x", 300)} {
		_, err := tp.Lock(t.Context(), name, "ann", 3*time.Second)
		wantErr(t, err, topo.ErrInvalid)
	}
	_, err := tp.Lock(t.Context(), "a", "ann", time.Second)
	wantErr(t, err, topo.ErrInvalid)
}

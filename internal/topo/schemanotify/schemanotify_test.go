package schemanotify

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestAnnounce(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		applied := make(chan Change, 1) // a second change blocks the subscriber
		go Subscribe(ctx, store, "a", func(ctx context.Context, c Change) {
			select {
			case applied <- c:
			case <-ctx.Done():
			}
		})
		synctest.Wait()
		announce := func(origin string, want error, delivered int) {
			t.Helper()
			if err := Announce(t.Context(), store, Change{Origin: origin}); !errors.Is(err, want) ||
				len(applied) != delivered {
				t.Errorf("from %s: %v after %d deliveries, want %v after %d",
					origin, err, len(applied), want, delivered)
			}
		}
		announce("a", nil, 0)
		announce("b", nil, 1)
		announce("b", ErrUnconfirmed, 1)
		stop()
		synctest.Wait()
		announce("b", nil, 1)
	})
}

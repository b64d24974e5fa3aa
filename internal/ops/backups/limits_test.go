package backups

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestParallelShards(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var started atomic.Int32
		limits := Limits{ParallelShards: 5}.with(&backupv1.Limits{ParallelShards: new(uint32(2))})
		finish := make(chan struct{})
		copyShard := limits.bound(func(context.Context, string) error {
			started.Add(1)
			<-finish
			return nil
		})
		for range 4 {
			go copyShard(t.Context(), "")
		}
		for _, want := range []int32{2, 3, 4, 4} {
			synctest.Wait()
			if got := started.Load(); got != want {
				t.Errorf("%d copies have started, want %d", got, want)
			}
			finish <- struct{}{}
		}
	})
}

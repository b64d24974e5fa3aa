package bus

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestStoppedGateways(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		top := topo.New(store)
		start := func(name string) (stop func()) {
			ctx, cancel := context.WithCancel(t.Context())
			go Sighting{Name: name}.Keep(ctx, top)
			synctest.Wait()
			return func() { cancel(); synctest.Wait() }
		}
		expectAfter := func(wait time.Duration, want string, running ...string) {
			t.Helper()
			_ = retry.Sleep(t.Context(), wait)
			list, err := Stopped(t.Context(), top, running)
			got := ""
			for _, s := range list {
				got += fmt.Sprintf("%s:%t ", s.Name, !s.ShutDown.IsZero())
			}
			if got != want || err != nil {
				t.Errorf("got %q, %v, want %q", got, err, want)
			}
		}
		stopA, stopB := start("a"), start("b")
		defer start("b")()
		if _, err := (Sighting{Name: "crashed"}).write(t.Context(), top, keepAfterLoss); err != nil {
			t.Fatal(err)
		}
		expectAfter(0, "crashed:false ", "a", "b")
		stopA()
		stopB()
		expectAfter(0, "a:true b:false crashed:false ") // the successor of b has not shut down
		expectAfter(2*keepAfterShutdown, "crashed:false ", "b")
		expectAfter(2*keepAfterLoss, "b:false ")
	})
}

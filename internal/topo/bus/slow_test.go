package bus

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestBroadcastOnSlowTopology(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		// The member leaves after the test has returned, which takes a request.
		t.Cleanup(func() { <-time.After(time.Minute) })
		connect := func() *topo.Topo {
			link := &mem.Slow{Store: store}
			link.SetDelay(2 * time.Second)
			return topo.New(link)
		}
		<-startMember(t.Context(), connect(), "a", listsConnection(7))
		<-time.After(time.Minute)
		if c, err := FindConnection(t.Context(), connect(), 7, ""); c.GetGateway() != "a" {
			t.Errorf("found %v, %v", c, err)
		}
	})
}

package gatewaybus

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestBus(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, top, numbers := t.Context(), topo.New(mem.New()), make(chan uint32, 10)
		for i, name := range []string{"a", "b", "hung"} {
			go (&Member{
				Topo: top, Name: name, Log: slog.Default(), Joined: func(n uint32) { numbers <- n },
				Handle: func(ctx context.Context, _ *topov1.GatewayRequest) ([]*topov1.ClientConnection, error) {
					if name == "hung" {
						<-ctx.Done()
					}
					return []*topov1.ClientConnection{{Id: new(uint32(7))}}, ctx.Err()
				},
			}).Run(ctx)
			if n := <-numbers; n != uint32(i) {
				t.Errorf("%s has number %d", name, n)
			}
		}
		member, err := top.Get(ctx, membersPrefix+"1")
		if err != nil || top.Revoke(ctx, member.Lease) != nil || <-numbers != 1 {
			t.Fatalf("b did not regain its number: %v", err)
		}
		_ = retry.Sleep(ctx, 3*leaseTTL)
		if got := fmt.Sprint(AwaitUsers(ctx, top, nil)); !strings.HasSuffix(got, "did not answer: hung]") {
			t.Errorf("warnings: %s", got)
		}
		if _, err := Find(ctx, top, 7, ""); !errcode.Has(err, errcode.AmbiguousConnection) {
			t.Errorf("an ID on two gateways: %v", err)
		}
		if c, err := Find(ctx, top, 7, "b"); c.GetGateway() != "b" {
			t.Errorf("found %v, %v", c, err)
		}
		if keys, _, err := top.List(ctx, topo.GatewayBusPrefix); len(keys) != 3 {
			t.Errorf("keys left: %v, %v", keys, err)
		}
	})
}

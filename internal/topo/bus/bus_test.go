package bus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// startMember runs a gateway whose ID is its name. The channel receives its number at each join.
func startMember(ctx context.Context, top *topo.Topo, name string, handlers ...Handler) <-chan uint32 {
	numbers := make(chan uint32, 10)
	m := &Member{
		Topo: top, Log: slog.Default(), Handlers: handlers, Joined: func(n uint32) { numbers <- n },
		Describe: func() Gateway { return Gateway{ID: name, Name: name} },
	}
	go m.Run(ctx)
	synctest.Wait()
	return numbers
}

func listsConnection(id uint32) Handler {
	return Handle(func(ctx context.Context, _ *busv1.ListConnections) (*busv1.Connections, error) {
		return ConnectionsReply(ctx, []*topov1.ClientConnection{{Id: &id}}), nil
	})
}

func TestBroadcast(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		top := topo.New(mem.New())
		reload := func(f func(context.Context) error) Handler {
			return Handle(func(ctx context.Context, _ *busv1.ReloadUsers) (*busv1.Done, error) {
				return new(busv1.Done), f(ctx)
			})
		}
		startMember(ctx, top, "a", listsConnection(7), reload(func(context.Context) error { return nil }))
		old := startMember(ctx, top, "old", listsConnection(7))
		startMember(ctx, top, "hung", listsConnection(8), reload(func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}))

		number := <-old
		registration, err := top.Get(ctx, gatewayKey(number))
		if err != nil {
			t.Fatal(err)
		}
		if err := top.Revoke(ctx, registration.Lease); err != nil {
			t.Fatal(err)
		}
		if n := <-old; n != number {
			t.Errorf("after losing its lease, gateway %d has number %d", number, n)
		}
		_ = retry.Sleep(ctx, 3*RegistrationTTL)

		warnings := Notify(ctx, top, new(busv1.ReloadUsers))
		if len(warnings) != 2 {
			t.Fatalf("warnings: %v", warnings)
		}
		if !errcode.Has(warnings[0], errcode.UnknownRequest) || !strings.Contains(warnings[0].Error(), "gateway old") {
			t.Errorf("from a gateway without the handler: %v", warnings[0])
		}
		if !strings.HasSuffix(warnings[1].Error(), "did not answer: hung") {
			t.Errorf("about a hung gateway: %v", warnings[1])
		}
		if c, err := FindConnection(ctx, top, FirstConnectionID(number), ""); c.GetGateway() != "old" {
			t.Errorf("an ID in the range of one gateway: %v, %v", c, err)
		}
		// A gateway that loses its number keeps the connections that it had.
		registration, err = top.Get(ctx, gatewayKey(number))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := top.Txn(ctx, nil, []topo.Op{{Key: registration.Key, Value: []byte("{}")}}); err != nil {
			t.Fatal(err)
		}
		if err := top.Revoke(ctx, registration.Lease); err != nil {
			t.Fatal(err)
		}
		if n := <-old; n == number {
			t.Errorf("two gateways have number %d", n)
		}
		if _, err := top.Txn(ctx, nil, []topo.Op{{Key: registration.Key, Delete: true}}); err != nil {
			t.Fatal(err)
		}
		if c, err := FindConnection(ctx, top, FirstConnectionID(number), ""); c.GetGateway() != "old" {
			t.Errorf("an ID in the former range of a gateway: %v, %v", c, err)
		}
		if _, err := FindConnection(ctx, top, 7, ""); !errcode.Has(err, errcode.AmbiguousConnection) {
			t.Errorf("an ID on two gateways: %v", err)
		}
		if c, err := FindConnection(ctx, top, 7, "old"); c.GetGateway() != "old" {
			t.Errorf("found %v, %v", c, err)
		}
		synctest.Wait()
		if keys, _, err := top.List(ctx, topo.BusPrefix); len(keys) != 3 {
			t.Errorf("keys other than one for each gateway: %v, %v", keys, err)
		}
	})
}

func TestAnnounce(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		top := topo.New(mem.New())
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		applied := make(chan SchemaChange, 1) // a second change blocks the handler
		startMember(ctx, top, "a", listsConnection(7), HandleSchemaChanges(func(ctx context.Context, c SchemaChange) {
			select {
			case applied <- c:
			case <-ctx.Done():
			}
		}))
		announce := func(c SchemaChange, want error) {
			t.Helper()
			if err := Announce(t.Context(), top, c); !errors.Is(err, want) {
				t.Errorf("%+v: got %v, want %v", c, err, want)
			}
		}
		announce(SchemaChange{Origin: "a", Names: []string{"own"}}, nil)
		announce(SchemaChange{Origin: "b", Names: []string{"caf\xe9"}, Phase: Buffer}, nil)
		announce(SchemaChange{Phase: Swap}, ErrUnconfirmed)
		announce(SchemaChange{Phase: Release}, ErrUnconfirmed)
		if _, err := FindConnection(ctx, top, 7, ""); err != nil {
			t.Errorf("another type of request behind a blocked handler: %v", err)
		}
		var got []string
		for range 3 {
			c := <-applied
			got = append(got, fmt.Sprint(c.Phase, c.Names))
		}
		if want := []string{"buffer[caf\uFFFD]", "swap[]", "release[]"}; !slices.Equal(got, want) {
			t.Errorf("applied %q, want %q", got, want)
		}

		announce(SchemaChange{}, nil)
		time.AfterFunc(time.Second, stop)
		announce(SchemaChange{}, nil) // the gateway leaves while its handler is blocked
	})
}

func TestAbandonedKillDoesNotRun(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		top := topo.New(mem.New())
		var kills atomic.Int32
		resume := make(chan struct{})
		startMember(t.Context(), top, "a",
			Handle(func(context.Context, *busv1.KillConnections) (*busv1.Connections, error) {
				kills.Add(1)
				<-resume
				return new(busv1.Connections), nil
			}))
		for range 2 {
			if res, err := AskConnections(t.Context(), top, new(busv1.KillConnections)); len(res.Warnings) != 1 {
				t.Errorf("got %v, %v", res, err)
			}
		}
		close(resume)
		synctest.Wait()
		if n := kills.Load(); n != 1 {
			t.Errorf("%d requests ran", n)
		}
	})
}

func TestCall(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		top := topo.New(mem.New())
		request := &busv1.ReloadUsers{Names: []string{"ann"}}
		response := new(busv1.ConnectionFilter)
		if err := Call(ctx, top, request, response); !errcode.Has(err, errcode.NoControlNode) {
			t.Errorf("without a control node: %v", err)
		}
		var handled atomic.Int32
		for range 2 {
			go Serve(ctx, top, Handle(func(_ context.Context, r *busv1.ReloadUsers) (*busv1.ConnectionFilter, error) {
				handled.Add(1)
				if len(r.Names) == 0 {
					return nil, errcode.New(errcode.RefusedByState, "no name")
				}
				return &busv1.ConnectionFilter{User: &r.Names[0]}, nil
			}))
		}
		if err := Call(ctx, top, request, response); err != nil || response.GetUser() != "ann" {
			t.Errorf("got %v, %v", response, err)
		}
		if err := Call(ctx, top, new(busv1.ReloadUsers), response); !errcode.Has(err, errcode.RefusedByState) {
			t.Errorf("a refused request: %v", err)
		}
		if err := Call(ctx, top, new(busv1.Done), response); !errcode.Has(err, errcode.UnknownRequest) {
			t.Errorf("a request of an unknown type: %v", err)
		}
		synctest.Wait()
		if keys, _, err := top.List(ctx, topo.BusPrefix); handled.Load() != 2 || len(keys) > 0 {
			t.Errorf("%d requests were handled; keys left: %v, %v", handled.Load(), keys, err)
		}
	})
}

func FuzzMessages(f *testing.F) {
	body, _ := anypb.New(new(busv1.ListConnections))
	seed, _ := proto.Marshal(&busv1.Request{Body: body})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, value []byte) {
		_ = decodeGateway(topo.KV{Value: value})
		_ = decodeReply(value, new(busv1.Connections))
		request := new(busv1.Request)
		if proto.Unmarshal(value, request) != nil {
			return
		}
		if _, err := handlerFor([]Handler{listsConnection(1)}, request).answer(t.Context(), request); err != nil {
			t.Errorf("no reply: %v", err)
		}
	})
}

package bus

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// countingStore counts the transactions, the bytes that they write, and the registrations that are
// listed.
type countingStore struct {
	topo.Store
	txns, bytes, listed atomic.Int64
}

func (s *countingStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	s.txns.Add(1)
	for _, op := range ops {
		s.bytes.Add(int64(len(op.Value)))
	}
	return s.Store.Txn(ctx, cmps, ops)
}

func (s *countingStore) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	kvs, revision, err := s.Store.List(ctx, prefix)
	if prefix == gatewaysPrefix {
		s.listed.Add(int64(len(kvs)))
	}
	return kvs, revision, err
}

func TestConnectionRangesAreDisjoint(t *testing.T) {
	seen := map[uint32]bool{}
	for number := range uint32(MaxMembers) {
		first := FirstConnectionID(number)
		if seen[first] || first%ConnectionIDs != 0 || first >= 1<<31 {
			t.Fatalf("gateway %d starts at %d", number, first)
		}
		seen[first] = true
	}
}

// TestTwoThousandGateways counts what gateways that start together, and requests to them, cost
// etcd.
func TestTwoThousandGateways(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const gateways = 2000
	connections := make([]*topov1.ClientConnection, 200)
	for i := range connections {
		connections[i] = &topov1.ClientConnection{Host: new(strings.Repeat("h", 100))}
	}
	testenv.Bubble(t, func(t *testing.T) {
		store := &countingStore{Store: mem.New()}
		top := topo.New(store)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var applied atomic.Int32
		numbers := make([]atomic.Uint32, gateways)
		for i := range gateways {
			list := func(ctx context.Context, r *busv1.ListConnections) (*busv1.Connections, error) {
				if r.GetFilter() != nil {
					return ConnectionsReply(ctx, []*topov1.ClientConnection{{Id: r.GetFilter().Id}}), nil
				}
				return ConnectionsReply(ctx, connections), nil
			}
			m := &Member{
				Topo: top, Log: slog.Default(), Joined: numbers[i].Store,
				Describe: func() Gateway { return Gateway{Name: fmt.Sprint("g", i)} },
				Handlers: []Handler{
					Handle(list), HandleSchemaChanges(func(context.Context, SchemaChange) { applied.Add(1) }),
				},
			}
			running.Go(func() { m.Run(ctx) })
		}
		synctest.Wait()
		if n := store.txns.Swap(0); n > 4*gateways {
			t.Errorf("registering took %d transactions", n)
		}
		if n := store.listed.Load(); n > 20*gateways {
			t.Errorf("registering read %d registrations", n)
		}

		if err := Announce(ctx, top, SchemaChange{Database: "shop"}); err != nil || applied.Load() != gateways {
			t.Errorf("%d gateways applied a schema change: %v", applied.Load(), err)
		}
		if n := store.txns.Swap(0); n != gateways+1 {
			t.Errorf("an announcement took %d transactions", n)
		}

		id := FirstConnectionID(max(numbers[0].Load(), numbers[1].Load())) // any but the first range
		c, err := FindConnection(ctx, top, id, "")
		if n := store.txns.Swap(0); c.GetId() != id || n != 2 {
			t.Errorf("found %v in %d transactions: %v", c, n, err)
		}

		store.bytes.Store(0)
		all, err := AskConnections(ctx, top, new(busv1.ListConnections))
		if n := store.bytes.Load(); n > maxRepliesBytes*11/10 || len(all.List) < gateways {
			t.Errorf("listing %d connections wrote %d bytes: %v", len(all.List), n, err)
		}
	})
}

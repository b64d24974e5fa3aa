package route

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"google.golang.org/protobuf/proto"
)

// TestBufferUsesSingleProber checks that, of the statements waiting for a new primary to become
// writable, only one retries frequently. This applies both to statements that the old primary
// rejected and to later ones.
func TestBufferUsesSingleProber(t *testing.T) {
	for name, first := range map[string]string{"rejected by the old primary": "10.0.0.1:3306", "new": "10.0.0.2:3306"} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) { testBufferUsesSingleProber(t, first) })
		})
	}
}

func testBufferUsesSingleProber(t *testing.T, first string) {
	store := mem.New()
	defer store.Close()
	top := topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(top.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}))
	must(top.CreateShard(t.Context(), &topov1.Shard{
		Keyspace: new("shop"), Name: new("0"), Term: proto.Uint64(2), Primary: new("z-2"),
		Serving: new(true),
	}))
	must(top.CreateTablet(t.Context(), &topov1.Tablet{
		Alias: new("z-2"), Cell: new("z"), Uid: proto.Uint32(2), Keyspace: new("shop"),
		Shard: new("0"),
		Type:  topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Host: new("10.0.0.2"),
		MysqlPort: proto.Uint32(3306),
	}))
	w := discovery.NewWatcher(top, discovery.Config{
		Log: slog.New(slog.DiscardHandler), NewPool: func(t *topov1.Tablet, _, db string) *pool.Pool {
			addr := topo.ServerAddr(t)
			return pool.New(pool.Config{Dial: client.Config{Addr: addr, Database: db}, Max: 1})
		},
	})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { w.Run(ctx) })
	defer func() { cancel(); wg.Wait(); w.Close() }()
	synctest.Wait()
	must(top.UpdateShard(t.Context(), "shop", "0", func(rec *topov1.Shard) error {
		rec.Term = proto.Uint64(3)
		return nil
	}))
	synctest.Wait()
	sh := w.Current().Databases["shop"].Shard("0")

	began := time.Now()
	waits := make([]time.Duration, 3)
	var buffered sync.WaitGroup
	for i := range waits {
		buffered.Go(func() {
			r := Router{Targets: w, Scope: &Scope{}, WaitPrimary: time.Minute}
			h := BufferState{deadline: began.Add(time.Minute), firstAddr: first}
			if ep, ok := r.Buffer(t.Context(), &h, sh, sh.Primary); !ok || ep.Alias != "z-2" {
				t.Errorf("%v, %v", ep, ok)
			}
			waits[i] = time.Since(began)
		})
	}
	buffered.Wait()
	slices.Sort(waits)
	if want := []time.Duration{probeRetryDelay, promotionRetryDelay, promotionRetryDelay}; !slices.Equal(waits, want) {
		t.Errorf("retry delays are %v, want %v", waits, want)
	}
}

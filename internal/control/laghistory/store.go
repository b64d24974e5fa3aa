package laghistory

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxStoredReplicas limits a stored minute to about 40 KiB. It has the replicas with the
	// highest lags, which decide the charts of keyspaces.
	maxStoredReplicas = 512
	// storeTimeout also limits how long a shutdown waits for etcd.
	storeTimeout = time.Second
)

// Run adds a sample at every Interval, and shares the history through t, until ctx is done.
// isResponsible reports whether this node stores its samples.
func (h *History) Run(
	ctx context.Context, t *topo.Topo, sample func() map[Replica]time.Duration, isResponsible func() bool,
) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { h.follow(ctx, t) })
	stores := false
	for retry.Sleep(ctx, time.Until((tickOf(time.Now())+1).time())) == nil {
		now := time.Now()
		h.Add(now, sample())
		stores = isResponsible()
		if endsMinute := now.Add(Interval).Minute() != now.Minute(); endsMinute && stores {
			wg.Go(func() { h.store(ctx, t, now) })
		}
	}
	// A node that is leaving may no longer count as responsible.
	if stores {
		h.store(context.WithoutCancel(ctx), t, time.Now())
	}
}

// store writes the samples of the current minute. If that fails, each node keeps its own.
func (h *History) store(ctx context.Context, t *topo.Topo, now time.Time) {
	times, series := h.Read(now.Truncate(time.Minute), now, func(r Replica) string {
		return r.Keyspace + "/" + r.Shard + "/" + r.Alias
	})
	peaks := map[string]float32{}
	for _, s := range series {
		if known := slices.DeleteFunc(slices.Clone(s.Seconds), isUnknown); len(known) > 0 {
			peaks[s.Name] = slices.Max(known)
		}
	}
	if len(peaks) == 0 {
		return
	}
	series = slices.DeleteFunc(series, func(s Series) bool {
		_, isKnown := peaks[s.Name]
		return !isKnown
	})
	slices.SortStableFunc(series, func(a, b Series) int { return cmp.Compare(peaks[b.Name], peaks[a.Name]) })
	value, err := proto.Marshal(ToProto(times, series[:min(len(series), maxStoredReplicas)]))
	if err != nil {
		return
	}
	ctx, cancel := t.WithTimeout(ctx, storeTimeout, 2)
	defer cancel()
	if lease, err := t.Grant(ctx, time.Hour); err == nil {
		key := fmt.Sprint(topo.LagHistoryRange, now.UTC().Minute())
		_, _ = t.Txn(ctx, nil, []topo.Op{{Key: key, Value: value, Lease: lease}})
	}
}

// ToProto converts the result of Read.
func ToProto(times []time.Time, series []Series) *controlv1.GetLagHistoryResponse {
	out := new(controlv1.GetLagHistoryResponse)
	for _, at := range times {
		out.Times = append(out.Times, timestamppb.New(at))
	}
	for _, one := range series {
		out.Series = append(out.Series, &controlv1.LagSeries{Name: &one.Name, Seconds: one.Seconds})
	}
	return out
}

// follow adopts each stored minute.
func (h *History) follow(ctx context.Context, t *topo.Topo) {
	var adopted map[string][]byte
	for stored := range t.WatchRange(ctx, topo.LagHistoryRange) {
		for key, value := range stored.Records {
			minute := new(controlv1.GetLagHistoryResponse)
			if !bytes.Equal(value, adopted[key]) && proto.Unmarshal(value, minute) == nil {
				h.adopt(minute, tickOf(time.Now()))
			}
		}
		adopted = stored.Records
	}
}

// adopt replaces this node's values with the known ones of a stored minute.
func (h *History) adopt(minute *controlv1.GetLagHistoryResponse, now tick) {
	h.mu.Lock()
	defer h.mu.Unlock()
	series := minute.GetSeries()
	for i, at := range minute.GetTimes() {
		// A sample from a wrong clock would take the slot of a good one. The writer's clock may be
		// a little ahead.
		n := tickOf(at.AsTime())
		if n <= now-tick(capacity) || n > now+1 {
			continue
		}
		h.claim(n)
		for _, s := range series[:min(len(series), maxStoredReplicas)] {
			names := strings.SplitN(s.GetName(), "/", 3)
			if len(names) == 3 && i < len(s.GetSeconds()) && !isUnknown(s.GetSeconds()[i]) {
				h.set(Replica{names[0], names[1], names[2]}, n, s.GetSeconds()[i])
			}
		}
	}
}

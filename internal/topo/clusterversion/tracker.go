package clusterversion

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// joinTimeout is how long a process that starts waits for etcd. Agents and control nodes must be
// able to start during an outage.
const joinTimeout = 3 * time.Second

// Tracker is one process's view of the cluster version. Call Join and then Run. Version, Active and
// Require read only memory, are safe for concurrent use, and answer from the last known version
// while etcd is unreachable.
type Tracker struct {
	topo    *topo.Topo
	binary  upgrade.Version
	log     *slog.Logger
	current atomic.Pointer[view]
}

// view is what follows from one record of the cluster version.
type view struct {
	version fact.Fact[upgrade.Version]
	refusal error
}

func (t *Tracker) viewOf(record []byte) *view {
	return &view{version: upgrade.Parse(string(record)), refusal: upgrade.AdmitRecord(t.binary, string(record))}
}

// NewTracker returns a Tracker for a binary, normally upgrade.Own(). saved is the record as the
// process last stored it on its own disk, or nil.
func NewTracker(t *topo.Topo, binary upgrade.Version, saved []byte, log *slog.Logger) *Tracker {
	tracker := &Tracker{topo: t, binary: binary, log: log}
	tracker.current.Store(tracker.viewOf(saved))
	return tracker
}

// Version returns the last known cluster version.
func (t *Tracker) Version() fact.Fact[upgrade.Version] { return t.current.Load().version }

// Active reports whether the process may use a feature.
func (t *Tracker) Active(f upgrade.Feature) bool { return f.Active(t.Version()) }

// Require returns errcode.NotFinalized, which is meant for the user, unless a feature is active.
func (t *Tracker) Require(f upgrade.Feature) error { return f.Require(t.Version()) }

// Refusal returns why this binary must not run in the cluster, or nil if it may.
func (t *Tracker) Refusal() error { return t.current.Load().refusal }

// Join decides whether the process may start, and returns the refusal if not. register must start
// to publish the process's release, and return a channel that is closed once that is in etcd. It
// has been called if Join returns nil.
//
// If etcd does not answer within three seconds, the last known version decides, and Run corrects
// the decision later.
func (t *Tracker) Join(ctx context.Context, register func() <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	// A binary that is turned away must not leave a registration, or replace its predecessor's.
	if err := t.check(ctx); err != nil {
		return err
	}
	select {
	case <-register():
	case <-ctx.Done():
	}
	return t.check(ctx) // see Finalize for the race that this closes
}

// Explain is for a process that fails before Join, because it cannot read one of its files. A later
// release may have written that file. So Explain returns the refusal if there is one, and otherwise
// failure. It waits up to three seconds for etcd.
func (t *Tracker) Explain(ctx context.Context, failure error) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	return cmp.Or(t.check(ctx), failure)
}

// check reads the version, if etcd answers, and returns the refusal.
func (t *Tracker) check(ctx context.Context) error {
	// The intent comes first. If it is gone because Finalize has succeeded, the second read is sure
	// to see the new version.
	intent, _, _ := read(ctx, t.topo, finalizingKey) // unknown after an error
	if kv, err := t.topo.Get(ctx, topo.ClusterVersionKey); err == nil {
		t.observe(kv.Value)
	}
	if err := t.Refusal(); err != nil {
		return err
	}
	if err := upgrade.Admit(t.binary, intent); err != nil {
		return fmt.Errorf("`pelorus cluster upgrade finalize` is running: %w", err)
	}
	return nil
}

// Run follows the version until ctx is done. It returns the refusal as soon as this binary must not
// run any longer, which happens to an old process that was cut off from etcd during Finalize. The
// process must then stop.
func (t *Tracker) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for r := range t.topo.WatchRange(ctx, topo.ClusterVersionKey) {
		t.observe(r.Records[topo.ClusterVersionKey])
		if err := t.Refusal(); err != nil {
			t.log.Error("stopping, because this binary cannot run in the cluster", "error", err)
			return err
		}
	}
	return nil
}

// observe records a version that was read from etcd. It can be lower than the last one, because a
// restore or an import replaces the version of the empty cluster that receives it.
func (t *Tracker) observe(record []byte) {
	next := t.viewOf(record)
	v, known := next.version.Get()
	if !known {
		// Data in the new formats does not go away with a deleted or damaged record.
		return
	}
	previous := t.current.Swap(next)
	if last, ok := previous.version.Get(); !ok || last != v {
		t.log.Info("cluster_version", "version", v.String())
	}
}

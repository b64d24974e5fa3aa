// Package mirror keeps, on each tablet's disk, a copy of the topology records that determine where
// its keyspace's statements are routed. The copy is never used to serve. While the topology is
// suspended, the agent uploads it so that package rebuild can restore the changes that etcd lost.
//
// In a keyspace of many shards, only the tablets of 16 keep such a copy; see copiesKeyspace.
package mirror

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// saveDelay lets all watches deliver the same transaction before the copy is saved. It also
	// keeps the disk write out of the write pause of a reparent.
	saveDelay = 100 * time.Millisecond
	// maxSaveDelay limits the longer delay of a large copy.
	maxSaveDelay = time.Second
	// pollInterval is how often the Guard's cached state is inspected.
	pollInterval = 250 * time.Millisecond
	// uploadCheckDelay spaces the checks that the store still has the upload.
	uploadCheckDelay = 500 * time.Millisecond
	// uploadTimeout bounds one upload, and retryDelay follows a failed upload or disk write.
	uploadTimeout, retryDelay = 10 * time.Second, 2 * time.Second
)

// Config configures a Mirror.
type Config struct {
	// Dir is the tablet's directory.
	Dir, Alias, Keyspace, Shard string
	Guard                       *lineage.Guard
	// Register writes the tablet's record to t. It is called before each upload, and after the
	// topology was rebuilt or replaced without one. last is the copy to upload, or empty.
	Register func(ctx context.Context, t *topo.Topo, last Copy) error
	Log      *slog.Logger
}

// Mirror maintains the Copy of one tablet.
type Mirror struct {
	cfg     Config
	changed chan struct{}

	mu   sync.Mutex
	copy Copy
}

// New creates a Mirror that starts from a result of Load.
func New(cfg Config, last Copy) *Mirror {
	return &Mirror{cfg: cfg, copy: last, changed: make(chan struct{}, 1)}
}

// copiesKeyspace reports whether the tablets of a shard copy their whole keyspace. Those do whose
// key range has one of 16 evenly spaced keyspace IDs. The serving shards always include these, and
// a rebuild needs a report from each serving shard. If all tablets kept a copy, the traffic for a
// change of every shard and the size of the uploads would grow with the square of the shards.
func copiesKeyspace(shard string) bool {
	start, end, err := topo.ShardBounds(shard)
	if err != nil || len(start) == 0 {
		return true
	}
	for first := 0x10; first <= 0xf0; first += 0x10 {
		// A bound such as 8000 means the same as 80.
		id := []byte{byte(first)}
		fromStart := bytes.Compare(bytes.TrimRight(start, "\x00"), id) <= 0
		beforeEnd := len(end) == 0 || bytes.Compare(id, bytes.TrimRight(end, "\x00")) < 0
		if fromStart && beforeEnd {
			return true
		}
	}
	return false
}

// fixedRanges lists the mirrored ranges, apart from movements and their workflows.
func (m *Mirror) fixedRanges() []string {
	if copiesKeyspace(m.cfg.Shard) {
		return append(globalRanges(), topo.KeyspaceRange(m.cfg.Keyspace))
	}
	// The agent reads these two itself, and a rebuild ignores the second.
	return []string{topo.ClusterVersionKey, topo.ShardRange(m.cfg.Keyspace, m.cfg.Shard)}
}

// Run keeps the copy current, and uploads it during a suspension, until ctx is done.
func (m *Mirror) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.saveLoop(ctx) })
	for ctx.Err() == nil {
		m.runEpoch(ctx)
	}
}

// runEpoch mirrors the records until the Guard reports another cluster or epoch.
func (m *Mirror) runEpoch(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if m.snapshot().Seen.Cluster != "" {
		for _, prefix := range m.fixedRanges() {
			wg.Go(func() {
				for r := range m.topo().WatchRange(ctx, prefix) {
					m.update(func(ranges map[string]topo.Range) { ranges[prefix] = r })
				}
			})
		}
		if copiesKeyspace(m.cfg.Shard) {
			wg.Go(func() { m.watchMovements(ctx) })
		}
	}
	for uploaded := false; retry.Tick(ctx, pollInterval) == nil; {
		h, seen, last := m.cfg.Guard.Header(), m.cfg.Guard.Checkpoint(), m.snapshot()
		switch {
		case h.Suspended():
			uploaded = m.attempt(ctx, func(ctx context.Context) error { return m.upload(ctx, h, last, uploaded) })
			_ = retry.Sleep(ctx, uploadCheckDelay) // the loop checks ctx
		case !sameEpoch(seen, last.Seen):
			if !uploaded && last.Seen.Cluster != "" && !m.attempt(ctx, func(ctx context.Context) error {
				return m.cfg.Register(ctx, m.topo(), Copy{})
			}) {
				continue
			}
			cancel()
			wg.Wait()
			m.startEpoch(seen)
		}
	}
}

// upload registers the tablet and uploads its copy. If it has done so before, it repeats that only
// if the State has changed or the store was replaced again.
func (m *Mirror) upload(ctx context.Context, h lineage.Header, c Copy, before bool) error {
	store, key := m.cfg.Guard.Unguarded(), UploadsPrefix+m.cfg.Alias
	if kv, err := store.Get(ctx, key); before && err == nil && kv.ModRevision > h.StateRevision {
		return nil
	}
	if err := m.cfg.Register(ctx, topo.New(store), c); err != nil {
		return err
	}
	parts, err := c.UploadOps(m.cfg.Alias)
	if err != nil {
		return err
	}
	for _, part := range parts {
		if _, err := store.Txn(ctx, []topo.Cmp{h.Unchanged()}, []topo.Op{part}); err != nil {
			return err
		}
	}
	return nil
}

// attempt runs f with a timeout and reports whether it succeeded.
func (m *Mirror) attempt(ctx context.Context, f func(context.Context) error) bool {
	bounded, cancel := context.WithTimeout(ctx, uploadTimeout)
	defer cancel()
	err := f(bounded)
	if err != nil && ctx.Err() == nil && !errors.Is(err, topo.ErrConflict) {
		m.cfg.Log.Warn("failed to report this tablet to the replaced topology; retrying", "error", err)
		_ = retry.Sleep(ctx, retryDelay) // the caller checks ctx
	}
	return err == nil
}

// watchMovements mirrors all movement records, and the workflows of those that involve the
// keyspace. Other workflows are not worth resuming after a loss.
func (m *Mirror) watchMovements(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	watches := map[string]context.CancelFunc{}
	for r := range m.topo().WatchRange(ctx, topo.MovementsRange) {
		wanted := workflowKeys(r, m.cfg.Keyspace)
		for key, cancel := range watches {
			if !wanted[key] {
				cancel()
				delete(watches, key)
			}
		}
		m.update(func(ranges map[string]topo.Range) {
			ranges[topo.MovementsRange] = r
			maps.DeleteFunc(ranges, func(key string, _ topo.Range) bool {
				return topo.Classify(key) == topo.ClassOpenWorkflow && !wanted[key]
			})
		})
		for key := range wanted {
			if watches[key] == nil {
				watch, cancel := context.WithCancel(ctx)
				watches[key] = cancel
				wg.Go(func() { m.watchWorkflow(watch, key) })
			}
		}
	}
}

func (m *Mirror) watchWorkflow(ctx context.Context, key string) {
	for r := range m.topo().WatchRange(ctx, key) {
		maps.DeleteFunc(r.Records, func(other string, _ []byte) bool { return !Covers(key, other) })
		m.update(func(ranges map[string]topo.Range) {
			if ctx.Err() == nil {
				ranges[key] = r
			}
		})
	}
}

// workflowKeys returns the keys of the workflows that move rows into or out of a keyspace.
func workflowKeys(movements topo.Range, keyspace string) map[string]bool {
	keys := map[string]bool{}
	for _, value := range movements.Records {
		mv := new(reshardv1.Movement)
		if topo.Unmarshal(value, mv) == nil && slices.ContainsFunc(slices.Concat(mv.GetSources(), mv.GetTargets()),
			func(e *reshardv1.MovementEnd) bool { return e.GetKeyspace() == keyspace }) {
			keys[topo.OpenWorkflowKey(mv.GetWorkflow())] = true
		}
	}
	return keys
}

func (m *Mirror) topo() *topo.Topo { return topo.New(m.cfg.Guard).WithLogger(m.cfg.Log) }

func sameEpoch(a, b lineage.Checkpoint) bool {
	return a.Cluster == b.Cluster && a.At.Epoch == b.At.Epoch
}

// startEpoch assigns the copy to a new epoch. Ranges of the same cluster are kept until the watches
// replace them.
func (m *Mirror) startEpoch(seen lineage.Checkpoint) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if seen.Cluster != m.copy.Seen.Cluster {
		m.copy.Ranges = nil
	}
	m.copy.Seen = seen
}

// update edits the ranges, unless the data may come from another cluster.
func (m *Mirror) update(edit func(map[string]topo.Range)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.cfg.Guard.Checkpoint().Cluster != m.copy.Seen.Cluster {
		return
	}
	ranges := make(map[string]topo.Range, len(m.copy.Ranges))
	maps.Copy(ranges, m.copy.Ranges)
	edit(ranges)
	m.copy.Ranges = ranges
	m.requestSave()
}

func (m *Mirror) requestSave() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// snapshot returns the current copy, which is immutable.
func (m *Mirror) snapshot() Copy {
	m.mu.Lock()
	defer m.mu.Unlock()
	if seen := m.cfg.Guard.Checkpoint(); sameEpoch(seen, m.copy.Seen) {
		m.copy.Seen = seen
	}
	return m.copy
}

// saveLoop writes the copy to disk after each change. A stalled disk does not delay uploads.
func (m *Mirror) saveLoop(ctx context.Context) {
	var encoding time.Duration // of the last copy
	for failing := false; ctx.Err() == nil; {
		select {
		case <-ctx.Done():
			return
		case <-m.changed:
		}
		// With thousands of databases and users, a series of changes would otherwise keep a core
		// busy.
		delay := min(max(saveDelay, 20*encoding), maxSaveDelay)
		_ = retry.Sleep(ctx, delay) // save even during shutdown
		select {
		case <-m.changed:
		default:
		}
		began := time.Now()
		value, err := m.snapshot().Encode()
		encoding = time.Since(began)
		if err == nil {
			err = atomicfile.Write(filepath.Join(m.cfg.Dir, FileName), value, 0o600)
		}
		if err != nil && !failing {
			m.cfg.Log.Warn("failed to save the tablet's copy of the topology; retrying", "error", err)
		}
		if failing = err != nil; failing {
			m.requestSave()
			_ = retry.Sleep(ctx, retryDelay) // the loop checks ctx
		}
	}
}

package binlogs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs/merge"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// The pause after an error grows from minPause to maxPause. It starts over after a Merger that
	// has run for longer than that.
	minPause, maxPause = 200 * time.Millisecond, 15 * time.Second
	// upkeepInterval is how often a writer looks for a successor and for expired files.
	upkeepInterval = time.Second
	// confirmTimeout limits the request for the holder of a log.
	confirmTimeout = 3 * time.Second
)

// writer writes and serves one log on this node.
type writer struct {
	service        *Service
	keyspace, uuid string
	stop           context.CancelFunc
	log            *slog.Logger
	view           atomic.Pointer[topo.KeyspaceView]
	serverVersion  atomic.Pointer[string]
	failures       int // in a row; only run uses it

	mu sync.Mutex
	// stored is nil unless this node has opened the log, and merger unless it is running.
	stored       *store.Log
	merger       *merge.Merger
	mergingSince time.Time
	// failure is the last error, or nil.
	failure   error
	consumers map[*consumer]bool
}

func newWriter(s *Service, view *topo.KeyspaceView, stop context.CancelFunc) *writer {
	w := &writer{
		service: s, keyspace: view.Name, uuid: recordOf(view).GetUuid(), stop: stop,
		log: s.cfg.Log.With("keyspace", view.Name), consumers: map[*consumer]bool{},
	}
	w.follow(view)
	return w
}

// follow takes the settings from a view that has this log.
func (w *writer) follow(view *topo.KeyspaceView) {
	if view != w.view.Load() {
		w.serverVersion.Store(new(oldestServer(view)))
		w.view.Store(view)
	}
}

func (w *writer) record() *topov1.MergedBinlog { return recordOf(w.view.Load()) }

func (w *writer) settings() store.Settings {
	record := w.record()
	return store.Settings{
		Retention: record.GetRetention().AsDuration(), MaxBytes: record.GetMaxBytes(),
		ServerVersion: *w.serverVersion.Load(),
	}
}

// oldestServer returns the lowest server version of the serving primaries, or "" if one is unknown.
// Replicas conclude from a file's version which settings its events state and which bugs they may
// have, so during an upgrade the log must not claim more than any of its sources.
func oldestServer(view *topo.KeyspaceView) (oldest string) {
	var oldestNumber flavor.Version
	for _, shard := range view.Shards {
		if !shard.GetServing() {
			continue
		}
		text := view.Tablets[shard.GetPrimary()].GetServerVersion()
		_, number, err := flavor.Detect(text)
		if err != nil {
			return ""
		}
		// The text decides between two builds, so that the result does not vary.
		if oldest == "" || cmp.Or(number.Compare(oldestNumber), cmp.Compare(text, oldest)) < 0 {
			oldest = text
			oldestNumber = number
		}
	}
	return oldest
}

// run returns when ctx is done, or when this node neither holds the log nor owns it.
func (w *writer) run(ctx context.Context, owns func() bool) {
	for owns() {
		err := w.hold(ctx)
		if retry.Sleep(ctx, w.noteFailure(ctx, err)) != nil {
			return
		}
	}
}

// noteFailure records the end of an attempt, and returns the pause before the next.
func (w *writer) noteFailure(ctx context.Context, err error) time.Duration {
	switch {
	case ctx.Err() != nil:
		return 0
	case errors.Is(err, store.ErrSuperseded):
		obs.Event(ctx, w.log, eventSuperseded, slog.String("uuid", w.uuid))
	default:
		obs.Warn(ctx, w.log, eventInterrupted, obs.Err(err))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failure = err
	w.failures++
	return retry.Backoff{Min: minPause, Max: maxPause}.Delay(w.failures)
}

// hold takes the log, and writes it until another node does. It also returns if it cannot take it.
// In between it needs no etcd, except to find a new primary.
func (w *writer) hold(ctx context.Context) error {
	repo, err := w.service.openRepository(w.record())
	if err != nil {
		return err
	}
	if err := w.prepare(ctx, repo); err != nil {
		return err
	}
	stored := store.New(store.Config{Repo: repo, Record: w.record(), Settings: w.settings})
	defer stored.Close()
	if err := stored.Open(ctx); err != nil {
		return err
	}
	obs.Event(ctx, w.log, eventOpened, slog.String("uuid", w.uuid))
	w.setStored(stored)
	defer w.setStored(nil)

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return awaitSuccessor(ctx, stored) })
	group.Go(func() error { return w.sweep(ctx, stored) })
	group.Go(func() error { return w.keepMerging(ctx, stored) })
	return group.Wait()
}

func (w *writer) setStored(stored *store.Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stored = stored
}

// prepare registers the log. It creates a new one, and waits until all gateways know of it: only
// then do they stamp their transactions.
func (w *writer) prepare(ctx context.Context, repo *storage.Repository) error {
	tp := w.service.topo
	if err := w.service.register(ctx, w.keyspace, w.record()); err != nil {
		return err
	}
	if w.record().EnabledAt != nil {
		return nil
	}
	if err := store.Create(ctx, repo, w.uuid); err != nil {
		return err
	}
	if silent := w.service.notifyGateways(ctx, w.keyspace, w.view.Load().Revision); len(silent) > 0 {
		return fmt.Errorf("wait for the gateways: %w", errors.Join(silent...))
	}
	ctx, cancel := tp.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	return tp.UpdateKeyspace(ctx, w.keyspace, func(keyspace *topov1.Keyspace) error {
		if keyspace.GetBinlog().GetUuid() != w.uuid {
			return errors.New("the merged binlog has been disabled")
		}
		keyspace.Binlog.EnabledAt = cmp.Or(keyspace.Binlog.EnabledAt, timestamppb.Now())
		return nil
	})
}

// notifyGateways waits until the gateways have a revision of a keyspace, and returns an error for
// each that may not.
func (s *Service) notifyGateways(ctx context.Context, keyspace string, revision int64) []error {
	return bus.Notify(ctx, s.topo, &busv1.ReloadKeyspace{Keyspace: &keyspace, Revision: &revision})
}

// awaitSuccessor returns store.ErrSuperseded once that is so. A writer that has nothing to store
// would not notice, and its consumers would miss what the successor stores.
func awaitSuccessor(ctx context.Context, stored *store.Log) error {
	return retry.Poll(ctx, upkeepInterval, func() (bool, error) {
		if err := confirm(ctx, stored); errors.Is(err, store.ErrSuperseded) {
			return true, err
		}
		return false, nil
	})
}

func confirm(ctx context.Context, stored *store.Log) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return stored.Confirm(ctx)
}

func (w *writer) sweep(ctx context.Context, stored *store.Log) error {
	return retry.Poll(ctx, upkeepInterval, func() (bool, error) {
		if err := stored.Sweep(ctx); err != nil && ctx.Err() == nil {
			w.log.Warn("failed to delete expired files of the merged binlog", obs.Err(err))
			return false, retry.Sleep(ctx, deleteRetryInterval)
		}
		return false, nil
	})
}

// keepMerging runs one Merger after another on an open log. Consumers are served throughout.
func (w *writer) keepMerging(ctx context.Context, stored *store.Log) error {
	err := w.merge(ctx, stored)
	for ctx.Err() == nil && !errors.Is(err, store.ErrSuperseded) {
		paused := time.After(w.noteFailure(ctx, err))
		// The log is opened before the pause, so that files expire even if it can never continue.
		if err = stored.Open(ctx); err != nil {
			select {
			case <-paused:
			case <-ctx.Done():
			}
			continue
		}
		if err = maintain(ctx, stored, paused); err == nil {
			err = w.merge(ctx, stored)
		}
	}
	return err
}

// merge runs a Merger until its first error.
func (w *writer) merge(ctx context.Context, stored *store.Log) error {
	merger := merge.New(merge.Config{Feed: w.service.cfg.Feed, Keyspace: w.keyspace, Log: stored})
	began := time.Now()
	w.mu.Lock()
	w.merger = merger
	w.mergingSince = began
	w.mu.Unlock()

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return merger.Run(ctx) })
	group.Go(func() error { return maintain(ctx, stored, nil) })
	err := group.Wait()
	if time.Since(began) > maxPause {
		w.failures = 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.merger = nil
	return err
}

// maintain lets files expire until the first error, or until a time.
func maintain(ctx context.Context, stored *store.Log, until <-chan time.Time) error {
	tick := time.NewTicker(upkeepInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if err := stored.Maintain(ctx); err != nil {
				return err
			}
		case <-until:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

package indexes

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxParallelScans limits the shards that a build reads at once.
	maxParallelScans = 8
	// checkInterval is how often a fill looks for a cutover or a failover. It is shorter than a
	// cutover, so that no entry is written to a shard that has stopped serving.
	checkInterval = 500 * time.Millisecond
	// saveInterval is how often it saves its checkpoint.
	saveInterval = 3 * time.Second
	// lagInterval is how often it asks the replicas for their lag, and lagTimeout limits the wait
	// for one of them.
	lagInterval, lagTimeout = 2 * time.Second, 500 * time.Millisecond
)

// checkpoint is the progress of the fill of one table. A shard keeps its position when a reshard
// replaces it and is reversed, because the entries move with the rows.
type checkpoint struct {
	// IndexTables are those for which the checkpoint is valid.
	IndexTables []string            `json:"index_tables"`
	Shards      map[string]position `json:"shards"`
	Rows        int64               `json:"rows"`
	Duplicates  int64               `json:"duplicates"`
}

// position is the progress on one shard.
type position struct {
	After move.Key `json:"after,omitempty"`
	Done  bool     `json:"done,omitempty"`
	// KeyDigest is the move.Table.KeyDigest for which After is valid.
	KeyDigest uint64 `json:"key_digest,omitempty"`
}

// fill claims the entries of all existing rows, table by table.
func (b *build) fill(ctx context.Context, w *run.Work) error {
	created, _ := w.Facts().Texts(factCreated)
	if len(created) == 0 {
		return nil
	}
	// To an idle movement or a backup, the entries are writes like any other.
	return b.yielding(ctx, w, false, func() error {
		s, err := b.survey(ctx, b.spec.GetKeyspace())
		if err != nil {
			return err
		}
		all, err := b.openServers(ctx, s.database)
		if err != nil {
			return err
		}
		defer all.close()
		for at, table := range b.spec.GetTables() {
			filled, _ := w.Facts().Texts(factFilled)
			f := &filler{build: b, work: w, servers: all, rowsFact: factRows + strconv.Itoa(at)}
			// An index that DDL has removed since the build began is no longer among these.
			for _, x := range s.wantedOf(table) {
				t := unfinished(x)
				if t != nil && slices.Contains(created, t.Name) && !slices.Contains(filled, t.Name) {
					f.targets = append(f.targets, target{Index: x, table: t.Name})
				}
			}
			if len(f.targets) == 0 {
				continue
			}
			if err := f.run(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// filler fills the index tables of one table.
type filler struct {
	build    *build
	work     *run.Work
	servers  *servers
	targets  []target
	rowsFact string

	mu                 sync.Mutex
	checkpoint         checkpoint
	checkedAt, savedAt time.Time

	// lagMu is held while a scan waits for the replicas, so that the other scans wait too.
	lagMu        sync.Mutex
	lagCheckedAt time.Time
}

func (f *filler) run(ctx context.Context) error {
	f.load()
	var todo []int
	for shard, info := range f.servers.shards {
		if !f.checkpoint.Shards[info.Name].Done {
			todo = append(todo, shard)
		}
	}
	if err := fanout.UntilError(ctx, maxParallelScans, todo, func(ctx context.Context, _, shard int) error {
		return f.scanShard(ctx, shard)
	}); err != nil {
		return err
	}
	if err := f.check(ctx); err != nil {
		return err
	}

	facts := f.work.Facts()
	filled, _ := facts.Texts(factFilled)
	duplicates, _ := facts.Number(indexbuild.FactDuplicates)
	if n := f.checkpoint.Duplicates; n > 0 {
		table := f.targets[0].Table
		f.work.Warn(table.Name + ": duplicates across shards: " + prose.Count(n,
			"row") + "; list them with `pelorus verify " +
			table.Database.Name + "`")
	}
	return errors.Join(
		f.work.Set(factFilled, workflow.Texts(append(filled, f.checkpoint.IndexTables...))),
		f.work.Set(indexbuild.FactDuplicates, workflow.Number(duplicates+f.checkpoint.Duplicates)),
		f.work.Set(f.rowsFact, workflow.Number(f.checkpoint.Rows)),
		f.work.Set(factCheckpoint, nil),
		f.work.Save(ctx))
}

// load reads the saved checkpoint. Without a usable one, the fill starts again, which only repeats
// claims.
func (f *filler) load() {
	var names []string
	for _, t := range f.targets {
		names = append(names, t.table)
	}
	f.savedAt = time.Now()
	f.checkpoint = checkpoint{IndexTables: names, Shards: map[string]position{}}
	sealed, exists := f.work.Facts().Data(factCheckpoint)
	if !exists {
		return
	}
	var saved checkpoint
	data, opened := f.work.OpenCheckpoint(sealed)
	if opened && json.Unmarshal(data, &saved) == nil && slices.Equal(saved.IndexTables, names) {
		f.checkpoint = saved
	}
}

func (f *filler) scanShard(ctx context.Context, shard int) error {
	name := f.servers.shards[shard].Name
	var keyDigest uint64
	var duplicates int64 // in the current chunk
	s := &scan{servers: f.servers, shard: shard, targets: f.targets}
	s.start = func(digest uint64) (move.Key, bool) {
		f.mu.Lock()
		defer f.mu.Unlock()
		keyDigest = digest
		if saved := f.checkpoint.Shards[name]; saved.KeyDigest == digest {
			return saved.After, true
		}
		return nil, true
	}
	s.visit = func(t target, rows []row) error {
		if err := f.checkIfDue(ctx); err != nil {
			return err
		}
		if err := f.servers.claim(ctx, t.table, entriesOf(rows)); err != nil {
			return err
		}
		f.work.Progress()
		// Of two scans that meet the same value, at least the later one sees the other's entry.
		found, err := f.servers.duplicates(ctx, t, shard, rows)
		duplicates += int64(len(found))
		return err
	}
	s.advance = func(upto move.Key, rows int) error {
		if upto != nil {
			if err := f.waitForReplicas(ctx); err != nil {
				return err
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		f.work.Progress()
		f.checkpoint.Shards[name] = position{After: upto, Done: upto == nil, KeyDigest: keyDigest}
		f.checkpoint.Rows += int64(rows)
		f.checkpoint.Duplicates += duplicates
		duplicates = 0
		if time.Since(f.savedAt) < saveInterval {
			return nil
		}
		return f.save(ctx)
	}
	return s.run(ctx)
}

// waitForReplicas waits while a replica of the keyspace is known to be too far behind. Every scan
// writes entries to all shards.
func (f *filler) waitForReplicas(ctx context.Context) error {
	f.lagMu.Lock()
	defer f.lagMu.Unlock()
	interval := lagInterval + shards.FanOutTime(len(f.servers.shards))
	for time.Since(f.lagCheckedAt) >= interval {
		tablets, err := f.build.Topo.Tablets(ctx, f.servers.keyspace, "")
		if err != nil {
			return err
		}
		var isBehind atomic.Bool
		// A replica that does not answer must not stop the build.
		_ = fanout.Errors(fanout.Shards, tablets, func(i int, _ *topov1.Tablet) error {
			ctx, cancel := context.WithTimeout(ctx, lagTimeout)
			defer cancel()
			request := connect.NewRequest(&tabletv1.GetFullStatusRequest{})
			resp, err := f.build.Agents.Agent(tablets[i]).GetFullStatus(ctx, request)
			if err == nil && throttle.ReplicaLag(resp.Msg.GetStatus()) > throttle.MaxReplicaLag {
				isBehind.Store(true)
			}
			return err
		})
		if !isBehind.Load() {
			f.lagCheckedAt = time.Now()
			break
		}
		f.work.Progress()
		if err := retry.Sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}

func (f *filler) checkIfDue(ctx context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.checkedAt) < checkInterval+shards.FanOutTime(len(f.servers.shards)) {
		return nil
	}
	return f.check(ctx)
}

// check fails unless the work so far is known to have been done on the serving primaries.
func (f *filler) check(ctx context.Context) error {
	// In this order, a cutover is either still running or has changed the serving shards.
	o, err := f.build.readOthers(ctx, f.build.spec.GetKeyspace(), false, f.build.spec.GetForWorkflow())
	if err != nil {
		return err
	}
	if reason := o.keyspaceObstacle(); reason != "" {
		return &yieldError{reason}
	}
	if err := f.servers.checkPrimaries(ctx); err != nil {
		return err
	}
	f.checkedAt = time.Now()
	return nil
}

// save stores the checkpoint. The caller must hold f.mu, so that it does not advance after the
// check.
func (f *filler) save(ctx context.Context) error {
	if err := f.check(ctx); err != nil {
		return err
	}
	data, err := json.Marshal(f.checkpoint)
	if err != nil {
		return err
	}
	f.savedAt = time.Now()
	return errors.Join(
		f.work.Set(factCheckpoint, workflow.Data(f.work.SealCheckpoint(data))),
		f.work.Set(f.rowsFact, workflow.Number(f.checkpoint.Rows)),
		f.work.Save(ctx))
}

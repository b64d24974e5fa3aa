package indexes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/extsort"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// checkInterval is how often a fill looks for a cutover or a failover. It is shorter than a
	// cutover, so that no entry is written to a shard that has stopped serving.
	checkInterval = 500 * time.Millisecond
	// saveInterval is how often it saves its checkpoint.
	saveInterval = 3 * time.Second
)

// checkpoint is the progress of the fill of one table. A shard keeps its position when a reshard
// replaces it and is reversed, because the entries move with the rows.
type checkpoint struct {
	// IndexTables are those for which the checkpoint is valid.
	IndexTables []string `json:"index_tables"`
	// Shards has the positions of the sort.
	Shards map[string]position `json:"shards"`
	// Checked has the positions of the search for duplicates. Their Rows count the duplicates.
	Checked map[string]position `json:"checked"`
}

// fill writes the entries of all existing rows, table by table.
func (b *build) fill(ctx context.Context, w *run.Work) error {
	created, _ := w.Facts().Texts(factCreated)
	if len(created) == 0 {
		return nil
	}
	if err := w.Set(FactPause, nil); err != nil { // of an earlier attempt
		return err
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
			f := &filler{build: b, work: w, servers: all, watch: all.watch(), rowsFact: factRows + strconv.Itoa(at)}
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
			if err := b.dropRuns(ctx, w); err != nil {
				return err
			}
		}
		return b.dropRuns(ctx, w) // of an earlier attempt
	})
}

// dropRuns drops the table of sorted runs wherever the build has created it.
func (b *build) dropRuns(ctx context.Context, w *run.Work) error {
	names, _ := w.Facts().Texts(factRunShards)
	if len(names) == 0 {
		return nil
	}
	db, err := b.Topo.Database(ctx, b.spec.GetKeyspace())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	all, err := b.Topo.Shards(ctx, db.Keyspace)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(s *topov1.Shard) bool { return !slices.Contains(names, s.GetName()) })
	find := shards.NewPrimaryFinder(b.Topo, len(all))
	drop := func(shard string) error {
		p, err := find(ctx, db.Keyspace, shard)
		if err != nil {
			return err
		}
		conn, err := shards.Dial(ctx, p.Tablet, b.Login)
		if err != nil {
			return onShard(p, err)
		}
		defer conn.Close()
		_, err = conn.Exec(ctx, "DROP TABLE IF EXISTS "+value.Ident(db.DBName)+"."+value.Ident(b.runTable))
		return onShard(p, err)
	}
	if err := fanout.All(fanout.Shards, all, func(_ int, s *topov1.Shard) error {
		defer w.Progress()
		switch err := drop(s.GetName()); {
		case err != nil && s.GetServing():
			return fmt.Errorf("drop the sorted entries: %w", err)
		case err != nil: // a shard that a reshard has replaced may have been stopped for good
			w.Warn(fmt.Sprintf("cannot drop helper table %s.%s: %v; if you keep shard %s, drop the table there",
				db.DBName, b.runTable, err, s.GetName()))
		}
		return nil
	}); err != nil {
		return err
	}
	return w.Set(factRunShards, nil)
}

// filler fills the index tables of one table.
type filler struct {
	build    *build
	work     *run.Work
	servers  *servers
	targets  []target
	rowsFact string
	watch    *pause.Watch
	rows     atomic.Int64 // scanned

	mu                 sync.Mutex
	checkpoint         checkpoint
	checkedAt, savedAt time.Time
}

func (f *filler) run(ctx context.Context) error {
	f.load()
	var all []int
	for shard, info := range f.servers.shards {
		all = append(all, shard)
		f.rows.Add(f.checkpoint.Shards[info.Name].Rows)
	}
	suspected := &suspects{shards: f.servers.shards}
	err := f.writeSorted(ctx, all, suspected)
	// A failover has lost commits, or another shard has taken the name of an earlier one.
	if errors.Is(err, extsort.ErrLost) {
		clear(f.checkpoint.Shards)
		return errors.Join(err, f.save(ctx))
	}
	if err != nil {
		return err
	}
	var found atomic.Int64
	if err := fanout.UntilError(ctx, maxParallelScans, all, func(ctx context.Context, _, shard int) error {
		n, err := f.countDuplicates(ctx, shard, suspected)
		found.Add(n)
		return err
	}); err != nil {
		return err
	}
	if err := f.check(ctx); err != nil {
		return err
	}

	facts := f.work.Facts()
	filled, _ := facts.Texts(factFilled)
	duplicates, _ := facts.Number(indexbuild.FactDuplicates)
	if n := found.Load(); n > 0 {
		table := f.targets[0].Table
		f.work.Warn(table.Name + ": duplicates across shards: " + prose.Count(n, "row") +
			"; list them with `pelorus verify " + table.Database.Name + "`")
	}
	return errors.Join(
		f.work.Set(factFilled, workflow.Texts(append(filled, f.checkpoint.IndexTables...))),
		f.work.Set(indexbuild.FactDuplicates, workflow.Number(duplicates+found.Load())),
		f.work.Set(f.rowsFact, workflow.Number(f.rows.Load())),
		f.work.Set(factCheckpoint, nil),
		f.work.Save(ctx))
}

// load reads the saved checkpoint. Without a usable one, the fill starts again, which only repeats
// reads.
func (f *filler) load() {
	var names []string
	for _, t := range f.targets {
		names = append(names, t.table)
	}
	f.savedAt = time.Now()
	f.checkpoint = checkpoint{IndexTables: names, Shards: map[string]position{}, Checked: map[string]position{}}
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

// writeSorted scans the shards, and writes the entries that the index tables lack in key order.
func (f *filler) writeSorted(ctx context.Context, all []int, suspected *suspects) error {
	s := &sorter{
		servers: f.servers, targets: f.targets, runTable: f.build.runTable, from: maps.Clone(f.checkpoint.Shards),
		beforeWrite: f.beforeRun,
		progress: func(rows int) {
			f.rows.Add(int64(rows))
			f.work.Progress()
		},
		stored: func(ctx context.Context, shard int, p position) error {
			return f.advance(ctx, p.Done, func() { f.checkpoint.Shards[f.servers.shards[shard].Name] = p })
		},
	}
	records, err := s.sort(ctx, all)
	if err != nil {
		return err
	}
	// The writes need no checkpoint: a resumed fill reads which entries exist, which is cheap.
	var cursors []cursor
	current := -1
	return s.eachRound(ctx, records, suspected, func(r round) error {
		table := f.targets[r.target].table
		if r.target != current {
			current, cursors = r.target, s.newCursors(table, f.work.Progress)
		}
		if r.isFull {
			if err := f.wait(ctx); err != nil {
				return err
			}
		}
		f.work.Progress()
		return fanout.All(maxParallelBatches, r.byShard, func(shard int, needed []globalindex.Entry) error {
			missing, err := cursors[shard].uncovered(ctx, needed)
			if err != nil {
				return err
			}
			if err := f.checkIfDue(ctx); err != nil {
				return err
			}
			if err := s.load(ctx, shard, table, missing); err != nil || !r.isFull {
				return err
			}
			return s.pace(ctx, shard)
		})
	})
}

// beforeRun returns when sorted entries may be written to a shard.
func (f *filler) beforeRun(ctx context.Context, shard int) error {
	if err := f.wait(ctx); err != nil {
		return err
	}
	// DDL that has dropped an index table may be waiting for this build to end.
	for _, t := range f.targets {
		if _, err := f.servers.query(ctx, shard, globalindex.PageSQL(t.table, globalindex.Entry{}, 0)); err != nil {
			return err
		}
	}
	if err := f.checkIfDue(ctx); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	names, _ := f.work.Facts().Texts(factRunShards)
	name := f.servers.shards[shard].Name
	if slices.Contains(names, name) {
		return nil
	}
	return errors.Join(f.work.Set(factRunShards, workflow.Texts(append(names, name))), f.work.Save(ctx))
}

// countDuplicates returns the number of rows on a shard whose unique value another shard has too.
func (f *filler) countDuplicates(ctx context.Context, shard int, suspected *suspects) (int64, error) {
	if !suspected.includesShard(shard) {
		return 0, nil
	}
	name := f.servers.shards[shard].Name
	f.mu.Lock()
	at := f.checkpoint.Checked[name]
	f.mu.Unlock()
	s := &scan{servers: f.servers, shard: shard, targets: f.targets, start: at.start}
	s.visit = func(t target, rows []row) error {
		f.work.Progress()
		found, err := f.servers.duplicates(ctx, t, shard, suspected.filter(rows))
		at.Rows += int64(len(found))
		return err
	}
	s.advance = func(upto move.Key, _ int) error {
		at.After, at.Done = upto, upto == nil
		return f.advance(ctx, false, func() { f.checkpoint.Checked[name] = at })
	}
	err := s.run(ctx)
	return at.Rows, err
}

// advance changes the checkpoint, and saves it if that is due or mustSave is true.
func (f *filler) advance(ctx context.Context, mustSave bool, change func()) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.work.Progress()
	change()
	if !mustSave && time.Since(f.savedAt) < saveInterval {
		return nil
	}
	return f.save(ctx)
}

// wait waits while a tablet of the keyspace is too far behind, or nearly out of disk space.
func (f *filler) wait(ctx context.Context) error {
	return f.watch.Wait(ctx, func(reason string) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.work.Progress()
		if reason != "" {
			reason = "waits for " + reason
		}
		return recordWaiting(ctx, f.work, FactPause, reason)
	})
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
		f.work.Set(f.rowsFact, workflow.Number(f.rows.Load())),
		f.work.Save(ctx))
}

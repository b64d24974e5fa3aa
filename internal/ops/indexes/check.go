package indexes

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// A fault is reported only if it is seen confirmations times, commitSkew apart. A row that a
	// transaction moves is briefly on two shards, and a deleted row's entry may be released.
	confirmations, commitSkew = 3, 100 * time.Millisecond
	// maxEntriesPerHash bounds the average number of entries that are read for a unique value.
	maxEntriesPerHash = 64
)

// confirm returns the rows for which isFaulty keeps returning true.
func confirm(ctx context.Context, rows []row, isFaulty func(row) (bool, error)) ([]row, error) {
	for round := 0; round < confirmations && len(rows) > 0; round++ {
		if round > 0 {
			if err := retry.Sleep(ctx, commitSkew); err != nil {
				return nil, err
			}
		}
		var faulty []row
		for _, r := range rows {
			is, err := isFaulty(r)
			if err != nil {
				return nil, err
			}
			if is {
				faulty = append(faulty, r)
			}
		}
		rows = faulty
	}
	return rows, nil
}

// hasValue reports whether a shard has a row with the same key value as r.
func (s *servers) hasValue(ctx context.Context, t target, shard int, r row) (bool, error) {
	condition, err := t.MatchSQL(r.values)
	if err != nil {
		return false, err
	}
	rows, err := s.query(ctx, shard,
		"SELECT 1 FROM "+value.Ident(t.Def.Name)+move.NoView+" WHERE "+condition+" LIMIT 1")
	return len(rows) > 0, err
}

// shardsOf returns, by hash, the shards that the current entries of the rows' hashes name.
func (s *servers) shardsOf(ctx context.Context, t target, rows []row) (map[string][]int, error) {
	found, err := s.read(ctx, entriesOf(rows), func(b globalindex.Batch) string {
		return globalindex.ReadSQL(t.table, b.Hashes(), globalindex.Unfinished, maxEntriesPerHash*globalindex.MaxBatch)
	})
	out := map[string][]int{}
	for hash, entries := range found {
		for _, e := range entries {
			if at := vschema.Locate(s.shards, e.KeyspaceID); at >= 0 && !slices.Contains(out[hash], at) {
				out[hash] = append(out[hash], at)
			}
		}
	}
	return out, err
}

// duplicates returns those rows of a shard whose unique value a row on another shard has too.
func (s *servers) duplicates(ctx context.Context, t target, shard int, rows []row) ([]row, error) {
	if !t.Unique {
		return nil, nil
	}
	named, err := s.shardsOf(ctx, t, rows)
	if err != nil {
		return nil, err
	}
	// An entry proves nothing: it may be an orphan, or belong to another value with the same hash.
	return confirm(ctx, rows, func(r row) (bool, error) {
		for _, other := range named[string(r.entry.Hash)] {
			if other == shard {
				continue
			}
			exists, err := s.hasValue(ctx, t, other, r)
			if err != nil {
				return false, err
			}
			if exists {
				return s.hasValue(ctx, t, shard, r)
			}
		}
		return false, nil
	})
}

// missing returns those rows of a shard that have no entry.
func (s *servers) missing(ctx context.Context, t target, shard int, rows []row) ([]row, error) {
	found, err := s.read(ctx, entriesOf(rows), func(b globalindex.Batch) string {
		return globalindex.FindSQL(t.table, b)
	})
	if err != nil {
		return nil, err
	}
	type place struct{ hash, keyspaceID string }
	// Readers ignore the digest, so any entry with the row's hash and keyspace ID leads to it.
	isCurrent := map[place]bool{}
	for hash, entries := range found {
		for _, e := range entries {
			at := place{hash, string(e.KeyspaceID)}
			isCurrent[at] = isCurrent[at] || e.Released == 0
		}
	}
	var absent, released []row
	for _, r := range rows {
		// The entry of a committed row is claimed before the commit, and is deleted only a grace
		// period after the row. So its absence needs no second look.
		switch current, exists := isCurrent[place{string(r.entry.Hash), string(r.entry.KeyspaceID)}]; {
		case !exists:
			absent = append(absent, r)
		case !current:
			released = append(released, r)
		}
	}
	released, err = confirm(ctx, released, func(r row) (bool, error) {
		exists, err := s.hasValue(ctx, t, shard, r)
		if !exists || err != nil {
			return false, err
		}
		named, err := s.shardsOf(ctx, t, []row{r})
		return !slices.Contains(named[string(r.entry.Hash)], shard), err
	})
	return append(absent, released...), err
}

// Fault is a row that a global index lacks, or whose unique value another shard has too.
type Fault struct {
	Index string
	// Key is the row's key. It is empty if the table has none.
	Key move.Key
	// Duplicate is false for a missing entry.
	Duplicate bool
}

// Checker compares the readable indexes of a database with the rows. It is not safe for concurrent
// use.
type Checker struct {
	// Repair makes Check claim the missing entries that it reports.
	Repair bool

	servers *servers
	targets map[string][]target // by table
	// suspected is the result of the last call of Compare.
	suspected *suspects
}

// NewChecker returns a Checker for the given tables, or for all if there are none. It returns nil
// if they have no index table. Otherwise the caller must call Close.
func (d Deps) NewChecker(ctx context.Context, database string, tables []string) (*Checker, error) {
	selects := func(table string) bool { return len(tables) == 0 || slices.Contains(tables, table) }
	if names, err := d.IndexTables(ctx, database, selects); len(names) == 0 || err != nil {
		return nil, err
	}
	s, err := d.survey(ctx, database)
	if err != nil {
		return nil, err
	}
	c := &Checker{targets: map[string][]target{}}
	for _, x := range s.Wanted {
		if t := x.Readable(); t != nil && selects(x.Table.Name) {
			c.targets[x.Table.Name] = append(c.targets[x.Table.Name], target{Index: x, table: t.Name})
		}
	}
	if c.servers, err = d.openServers(ctx, s.database); err != nil {
		return nil, err
	}
	return c, nil
}

// Close ends the sessions.
func (c *Checker) Close() { c.servers.close() }

// Tables returns the sorted names of the tables that have a readable index.
func (c *Checker) Tables() []string { return slices.Sorted(maps.Keys(c.targets)) }

// Shards returns the sorted names of the serving shards.
func (c *Checker) Shards() (names []string) {
	for _, s := range c.servers.shards {
		names = append(names, s.Name)
	}
	slices.Sort(names)
	return names
}

func (c *Checker) positionOf(shard string) int {
	return slices.IndexFunc(c.servers.shards, func(s vschema.ShardInfo) bool { return s.Name == shard })
}

// errNoRoom stops a sort for which a disk is too full.
var errNoRoom = errors.New("a disk is nearly full")

// Compare sorts the entries that the rows of one of Tables need on some of Shards, and compares
// them with the indexes. Check then looks up only those that seem wrong, or all if there is no disk
// space for the sort. progress is called concurrently.
//
// The result estimates the entries that no row needs. It is exact for a table that does not
// change, and 0 unless all shards were compared.
func (c *Checker) Compare(ctx context.Context, table string, shards []string, progress func()) (int64, error) {
	c.suspected = nil
	var positions []int
	for _, shard := range shards {
		positions = append(positions, c.positionOf(shard))
	}
	// A verification leaves nothing behind and writes no binlog. MySQL frees the space of a
	// temporary table only when its session ends.
	defer c.servers.close()
	disks := c.servers.watch()
	disks.IgnoresLag = true
	s := &sorter{
		servers: c.servers, targets: c.targets[table], runTable: reserved.HelperTablePrefix + "sort", isTemporary: true,
		progress: func(int) { progress() },
		beforeWrite: func(ctx context.Context, _ int) error {
			if disks.Reason(ctx) != "" {
				return errNoRoom
			}
			return nil
		},
	}
	records, err := s.sort(ctx, positions)
	if errors.Is(err, errNoRoom) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}

	suspected := &suspects{shards: s.shards}
	isPartial := len(shards) < len(s.shards)
	var orphans atomic.Int64
	cursors := make([][]cursor, len(s.targets))
	for i, t := range s.targets {
		cursors[i] = s.newCursors(t.table, progress)
		// Only the stored entries show the values of the shards that were not scanned.
		for shard := 0; isPartial && t.Unique && shard < len(s.shards); shard++ {
			cursors[i][shard].suspected = suspected
		}
	}
	// finish reads the rest of the targets before end, and frees their pages.
	finished := 0
	finish := func(end int) (err error) {
		for ; finished < end && err == nil; finished++ {
			err = fanout.All(maxParallelBatches, cursors[finished], func(_ int, stored cursor) error {
				err := stored.advance(ctx, nil)
				orphans.Add(stored.passed - stored.used)
				return err
			})
			cursors[finished] = nil
		}
		return err
	}
	err = s.eachRound(ctx, records, suspected, func(r round) error {
		if err := finish(r.target); err != nil {
			return err
		}
		return fanout.All(maxParallelBatches, r.byShard, func(shard int, needed []globalindex.Entry) error {
			missing, err := cursors[r.target][shard].uncovered(ctx, needed)
			for i := range missing {
				suspected.add(&missing[i])
			}
			if err != nil || !r.isFull {
				return err
			}
			return s.pace(ctx, shard)
		})
	})
	if err == nil {
		err = finish(len(s.targets))
	}
	if err != nil {
		return 0, err
	}
	c.suspected = suspected
	if isPartial {
		return 0, nil
	}
	return orphans.Load(), nil
}

// Check reports the faults on one shard of the last Compare. start is called first with the table's
// move.Table.KeyDigest, and returns the key after which to begin, or false to skip the shard.
// record is called after each chunk with its last key, which is nil at the end.
func (c *Checker) Check(
	ctx context.Context, table, shard string, start func(keyDigest uint64) (move.Key, bool),
	record func(upto move.Key, faults []Fault) error,
) error {
	at := c.positionOf(shard)
	if !c.suspected.includesShard(at) {
		if _, todo := start(0); !todo {
			return nil
		}
		return record(nil, nil)
	}
	var faults []Fault
	s := &scan{servers: c.servers, shard: at, targets: c.targets[table], start: start}
	s.visit = func(t target, rows []row) error {
		rows = c.suspected.filter(rows)
		missing, err := c.servers.missing(ctx, t, at, rows)
		if err == nil && c.Repair {
			err = c.servers.claim(ctx, t.table, entriesOf(missing))
		}
		if err != nil {
			return err
		}
		duplicates, err := c.servers.duplicates(ctx, t, at, rows)
		for _, r := range missing {
			faults = append(faults, Fault{Index: t.Names[0], Key: s.table.KeyOf(r.scanned)})
		}
		for _, r := range duplicates {
			faults = append(faults, Fault{Index: t.Names[0], Key: s.table.KeyOf(r.scanned), Duplicate: true})
		}
		return err
	}
	s.advance = func(upto move.Key, _ int) error {
		// After a cutover, the old shards lack the newest entries.
		if len(faults) > 0 {
			if err := c.servers.checkPrimaries(ctx); err != nil {
				return err
			}
		}
		found := faults
		faults = nil
		return record(upto, found)
	}
	return s.run(ctx)
}

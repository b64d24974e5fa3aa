package indexes

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/extsort"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// This file sorts the entries that a table's rows need. A record is the position of the entry's
// target, followed by its sort key. Each shard keeps the runs of its own rows, so the space grows
// with the cluster, and a control node needs no disk.

const (
	// maxParallelScans limits the shards that are read at once.
	maxParallelScans = 8
	// The entries of a shard stay in memory if they take less than firstRunBytes. Otherwise the
	// runs grow from that size to maxRunBytes, so that the first checkpoints come early.
	firstRunBytes, runGrowth, maxRunBytes = 128 << 10, 4, 16 << 20
	// maxOpenRuns limits the memory of a merge.
	maxOpenRuns = 128 << 20 / extsort.BlockBytes
)

// position is the progress of a scan of one shard.
type position struct {
	After move.Key `json:"after,omitempty"`
	Done  bool     `json:"done,omitempty"`
	// KeyDigest is the move.Table.KeyDigest for which After is valid.
	KeyDigest uint64 `json:"key_digest,omitempty"`
	// Rows counts the rows up to After. Runs has their entries, and perhaps some more.
	Rows int64         `json:"rows,omitempty"`
	Runs extsort.Chain `json:"runs,omitempty"`
}

// start implements scan.start.
func (p *position) start(keyDigest uint64) (move.Key, bool) {
	if !p.Done && p.KeyDigest != keyDigest {
		*p = position{KeyDigest: keyDigest}
	}
	return p.After, !p.Done
}

// sorter sorts the entries of one table.
type sorter struct {
	*servers
	targets []target
	// runTable is the table for the runs. A temporary one belongs to the shared sessions.
	runTable    string
	isTemporary bool
	// from has the positions at which to continue, by the name of the shard.
	from map[string]position

	// The callbacks are called concurrently. progress receives the number of newly scanned rows.
	progress func(rows int)
	// beforeWrite precedes each write to runTable, and its creation.
	beforeWrite func(ctx context.Context, shard int) error
	// stored, if it is not nil, receives each position at which a later attempt can continue.
	stored func(ctx context.Context, shard int, p position) error
}

// sort scans some shards, and returns their records. It and the result can fail with
// extsort.ErrLost.
func (s *sorter) sort(ctx context.Context, shards []int) (extsort.Source, error) {
	sources := make([][]extsort.Source, len(shards))
	err := fanout.UntilError(ctx, maxParallelScans, shards, func(ctx context.Context, i, shard int) (err error) {
		sources[i], err = s.sortShard(ctx, shard, maxOpenRuns/len(shards))
		return err
	})
	return extsort.Merge(slices.Concat(sources...)), err
}

func (s *sorter) sortShard(ctx context.Context, shard, maxSources int) ([]extsort.Source, error) {
	store := &runStore{sorter: s, shard: shard}
	at := s.from[s.shards[shard].Name]
	var buffer extsort.Buffer
	runBytes := firstRunBytes
	flush := func() (err error) {
		runBytes = min(maxRunBytes, runGrowth*runBytes)
		at.Runs, err = extsort.Write(ctx, store, at.Runs, buffer.Take())
		if err != nil || s.stored == nil {
			return err
		}
		return s.stored(ctx, shard, at)
	}

	reading := &scan{servers: s.servers, shard: shard, targets: s.targets, start: at.start}
	reading.visit = func(t target, rows []row) error {
		s.progress(0)
		// This cannot wait for the end of the chunk, which may be the whole table.
		if buffer.Size() >= runBytes {
			if err := flush(); err != nil {
				return err
			}
		}
		record := []byte{byte(slices.Index(s.targets, t))} // a table has at most 64 indexes
		for i := range rows {
			record = rows[i].entry.AppendSortKey(record[:1])
			buffer.Add(record)
		}
		return nil
	}
	reading.advance = func(upto move.Key, rows int) error {
		s.progress(rows)
		at.After, at.Done = upto, upto == nil
		at.Rows += int64(rows)
		isSmall := at.Runs == 0 && buffer.Size() < firstRunBytes
		if at.Done && !isSmall {
			return flush()
		}
		return nil
	}
	if err := reading.run(ctx); err != nil {
		return nil, err
	}
	sources, err := extsort.Open(ctx, store, at.Runs, maxSources)
	return append(sources, buffer.Take()), err
}

// runStore is the extsort.Store on one shard.
type runStore struct {
	*sorter
	shard     int
	isCreated bool
}

// Put implements extsort.Store.
func (r *runStore) Put(ctx context.Context, run uint64, first int, blocks [][]byte) error {
	r.progress(0)
	if err := r.beforeWrite(ctx, r.shard); err != nil {
		return err
	}
	if !r.isCreated {
		create := "CREATE TABLE"
		if r.isTemporary {
			create = "CREATE TEMPORARY TABLE"
		}
		step := globalindex.Step{
			SQL: create + " IF NOT EXISTS " + value.Ident(r.runTable) + " (run BIGINT UNSIGNED, " +
				"block INT, records BLOB NOT NULL, PRIMARY KEY (run, block)) ENGINE = InnoDB",
			Creates: !r.isTemporary, // MySQL cannot encrypt a temporary table
		}
		err := r.use(ctx, r.shard, func(conn *client.Conn) error { return movement.RunIndexStep(ctx, conn, step) })
		if err != nil {
			return err
		}
		r.isCreated = true
	}
	sql := []byte("INSERT INTO " + value.Ident(r.runTable) + " VALUES ")
	for i, block := range blocks {
		if i > 0 {
			sql = append(sql, ", "...)
		}
		sql = fmt.Appendf(sql, "(%d, %d, x'", run, first+i)
		sql = append(hex.AppendEncode(sql, block), "')"...)
	}
	return r.exec(ctx, r.shard, string(sql))
}

// Get implements extsort.Store.
func (r *runStore) Get(ctx context.Context, run uint64, block int) ([]byte, error) {
	r.progress(0)
	rows, err := r.query(ctx, r.shard,
		fmt.Sprintf("SELECT records FROM %s WHERE run = %d AND block = %d", value.Ident(r.runTable), run, block))
	if errno.Is(err, errno.NoSuchTable) {
		return nil, nil
	}
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	return rows[0][0], nil
}

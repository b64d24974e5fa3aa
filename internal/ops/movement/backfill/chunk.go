package backfill

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/rowdata"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxLockAttempts limits the one-second waits for a single row lock. lockRetryDelay lets other
	// transactions proceed in between, since they may be waiting for the backfill on another
	// server.
	maxLockAttempts, lockRetryDelay = 50, 50 * time.Millisecond
	// maxRereads limits the attempts to find a row whose primary key changes each time before it
	// can be locked.
	maxRereads = 100
)

// ownerRow is a row of the owner table, with its lookup row and the index of its lookup shard.
type ownerRow struct {
	key move.Key
	entry
	shard int
}

// fillChunk adds the lookup rows for the next chunk. It returns the last key of the chunk, or nil
// at the end of the table.
//
// It reads the rows without locks and then locks them by key. A range lock would also wait for
// uncommitted inserts, which never stop at the end of a busy table and which write their own lookup
// rows. A row that is moving from another key is found under that key or by the next pass.
func (f *filler) fillChunk(ctx context.Context, cp checkpoint) (move.Key, error) {
	if f.sizer == nil {
		f.sizer = chunk.NewSizer(chunk.Fixed(chunkRows, unseekableChunkRows))
	}
	scan := chunk.NewScan(f.ownerTable, cp.After, f.sizer)
	c, err := scan.Next(ctx, f.conn)
	if err != nil {
		return nil, err
	}
	all, err := f.read(ctx, f.projection.ValuesSQL(c.Range))
	if err != nil {
		return nil, err
	}
	f.rows += int64(len(all))
	scan.Observe(c, chunk.Result{Rows: len(all)})
	// Even in the large chunks of an unseekable table, only chunkRows rows are locked at a time.
	for rows := range slices.Chunk(all, chunkRows) {
		// After the first pass nearly all entries exist, so counting them saves most of the locks.
		if cp.Passes > 0 {
			if rows, err = f.possiblyMissing(ctx, rows); err != nil {
				return nil, err
			}
		}
		if err := f.fillRange(ctx, c.Range, rows); err != nil {
			return nil, err
		}
	}
	// Rows that were read from a replaced primary may be incomplete, so the checkpoint must not
	// advance.
	return c.Upto, f.checkPrimary(ctx, f.conn)
}

// possiblyMissing removes the rows whose lookup shard already has all expected entries. Gateways
// maintain existing lookup rows, so these need no locks.
func (f *filler) possiblyMissing(ctx context.Context, rows []ownerRow) ([]ownerRow, error) {
	complete := make([]bool, len(f.lookupShards))
	for i, list := range f.groupByShard(rows) {
		if len(list) == 0 {
			continue
		}
		n, err := f.count(ctx, f.lookupShards[i], list...)
		if err := cmp.Or(f.checkPrimary(ctx, f.lookupShards[i]), err); err != nil {
			return nil, err
		}
		complete[i] = n == len(list)
	}
	return slices.DeleteFunc(rows, func(row ownerRow) bool { return complete[row.shard] }), nil
}

// groupByShard returns the distinct lookup rows for each lookup shard.
func (f *filler) groupByShard(rows []ownerRow) [][]entry {
	lists := make([][]entry, len(f.lookupShards))
	listed := make(map[entry]bool, len(rows))
	for _, row := range rows {
		if !listed[row.entry] {
			lists[row.shard] = append(lists[row.shard], row.entry)
			listed[row.entry] = true
		}
	}
	return lists
}

// fillRange adds the lookup rows for rows that were read from a range and are still in it, even
// under another key.
func (f *filler) fillRange(ctx context.Context, r move.Range, rows []ownerRow) error {
	for attempt := 0; len(rows) > 0; attempt++ {
		if attempt == maxRereads {
			return rowdata.Errorf("cannot lock a row of %s, last seen at (%s): its primary key changed before each "+
				"of %d attempts; stop the statements that change it", f.owner, rows[0].key.Printable(), maxRereads)
		}
		missing := make(map[entry]bool, len(rows))
		for _, row := range rows {
			missing[row.entry] = true
		}
		filled, err := f.fillRows(ctx, rows)
		if err != nil {
			return err
		}
		for _, row := range filled {
			delete(missing, row.entry)
		}
		if len(missing) == 0 {
			break
		}
		// These rows were deleted or got another key before they were locked. A new read shows
		// which.
		if rows, err = f.read(ctx, f.projection.ValuesSQL(r)); err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(row ownerRow) bool { return !missing[row.entry] })
	}
	return nil
}

// fillRows adds the lookup rows for the rows that currently have the given keys, and returns those
// rows. In a busy table they may never all be unlocked at once, so it halves the set after a lock
// conflict.
func (f *filler) fillRows(ctx context.Context, rows []ownerRow) ([]ownerRow, error) {
	for attempt := 1; ; attempt++ {
		filled, err := f.tryFillRows(ctx, rows)
		mysqlErr, ok := errors.AsType[*wire.MySQLError](err)
		switch {
		case !ok || !slices.Contains([]uint16{errno.LockWaitTimeout, errno.Deadlock, errno.LockNoWait}, mysqlErr.Errno):
			return filled, err
		case len(rows) > 1:
			if filled, err = f.fillRows(ctx, rows[:len(rows)/2]); err != nil {
				return nil, err
			}
			more, err := f.fillRows(ctx, rows[len(rows)/2:])
			return append(filled, more...), err
		case attempt == maxLockAttempts:
			return nil,
				rowdata.Errorf(
					"row (%s) of %s or its lookup row is still locked; end the transaction that holds the lock: %w",
					rows[0].key.Printable(), f.owner, err)
		}
		if err := retry.Sleep(ctx, lockRetryDelay); err != nil {
			return nil, err
		}
	}
}

// tryFillRows is one attempt of fillRows. While the owner rows are locked, their lookup rows cannot
// be deleted. It waits for a lock only if there is a single row, so that it never blocks other rows
// while it waits.
func (f *filler) tryFillRows(ctx context.Context, rows []ownerRow) (filled []ownerRow, err error) {
	if _, err := f.conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	defer func() {
		_, rollbackErr := f.conn.Exec(ctx, "ROLLBACK") // read-only transaction
		err = errors.Join(err, rollbackErr)
	}()
	lock := " FOR SHARE"
	if f.conn.IsMariaDB() {
		lock = " LOCK IN SHARE MODE"
	}
	if len(rows) > 1 {
		lock += " NOWAIT"
	}
	keys := make([]move.Key, len(rows))
	for i, row := range rows {
		keys[i] = row.key
	}
	if filled, err = f.read(ctx, f.projection.ValuesAtSQL(keys...)+lock); err != nil {
		return nil, err
	}
	for i, list := range f.groupByShard(filled) {
		if err := f.add(ctx, f.lookupShards[i], list); err != nil {
			return nil, err
		}
	}
	return filled, nil
}

// read runs a query built by f.projection and returns the rows that need a lookup row.
func (f *filler) read(ctx context.Context, query string) ([]ownerRow, error) {
	_, rows, err := f.conn.QueryAll(ctx, query)
	if err != nil {
		return nil, err
	}
	out := make([]ownerRow, 0, len(rows))
	for _, row := range rows {
		raw := client.Raw(row)
		e, shard, err := f.entry(raw)
		if err != nil {
			return nil, run.Permanent(err)
		}
		if shard >= 0 {
			out = append(out, ownerRow{f.ownerTable.KeyOf(raw), e, shard})
		}
	}
	return out, nil
}

package copier

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
)

const (
	maxBatchRows = 50_000
	// targetBatchBytes is the desired size of a chunk batch. Reading stops at maxBatchBytes if the
	// rows are much larger than earlier ones.
	targetBatchBytes, maxBatchBytes = 8 << 20, 2 * targetBatchBytes
	// maxBatchAge is the age at which an unwritten chunk batch is read again. All changes since the
	// read must be held in memory until it is written.
	maxBatchAge = 2 * time.Second
)

// copyAll copies the remaining rows, starting at the given table. It reads the next chunk batch
// while the current one is written. All changes since the start of a read are written together with
// its rows.
func (c *copier) copyAll(ctx context.Context, table int) error {
	if len(c.Tables) == 0 {
		c.progress.Copied = true
	}
	if c.progress.Copied {
		return nil
	}
	if c.Throttle != nil {
		if err := c.Throttle(ctx, func() {}); err != nil {
			return err
		}
	}
	// The backlog would otherwise count as concurrent with the first batch, and be held in memory.
	if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	c.sizer = newBatchSizer(c.Tables[table])
	pace := &pacer{copier: c, peers: map[string]peerProgress{}}
	r := c.newReader(len(c.Tables))
	next := r.startBatch(ctx, table, c.progress.LastKey, c.sizer.Rows())
	defer func() {
		cancel()
		<-next.done
		r.closeFrom(0)
	}()
	for start := time.Now(); !c.progress.Copied; {
		<-next.done
		p := next
		if p.err != nil { // the table may have been altered
			return cmp.Or(c.tailer.CatchUp(ctx, c.replicate), p.err)
		}
		if !c.Tables[table].HasKey() {
			var err error
			r.closeFrom(0) // unused sessions could exceed wait_timeout
			if table, err = c.copyKeylessAndAdvance(ctx, table); err != nil || c.progress.Copied {
				return err
			}
			next = r.startBatch(ctx, table, nil, c.sizer.Rows())
			start = time.Now()
			continue
		}
		batches := c.newBatches()
		// A row that changed during the read takes its value from the binlog.
		fits, err := c.collectConcurrentChanges(ctx, batches)
		if err != nil {
			return c.flushBeforeDDL(ctx, batches, err)
		}
		if !fits {
			if err := c.discard(ctx, p, batches); err != nil {
				return err
			}
			c.sizer.Shrink()
			next = r.startBatch(ctx, table, c.progress.LastKey, c.sizer.Rows())
			start = time.Now()
			continue
		}
		var progress Progress
		// A smaller batch would not shorten the wait for a replica, so that time does not count.
		progress, table = c.progressAfter(p, time.Since(start)-p.waited)
		start = time.Now()
		// The next read starts before this batch is queued, so that the source and the targets work
		// at once.
		if !progress.Copied {
			next = r.startBatch(ctx, table, progress.LastKey, c.sizer.Rows())
		}
		c.addCopied(p, batches)
		if err := c.send(ctx, batches, progress); err != nil {
			return err
		}
		if c.Throttle == nil || c.inTxn || c.progress.Copied { // never pause inside a transaction
			continue
		}
		pausedAt := time.Now()
		if err := c.Throttle(ctx, func() { c.waitIdle(ctx, next) }); err != nil {
			return err
		}
		if err := pace.wait(ctx, table, next); err != nil {
			return err
		}
		// A pause must not make the batch seem slow.
		start = start.Add(time.Since(pausedAt))
		// All changes during the pause would have to stay in memory with the batch that was read
		// before it.
		if time.Since(pausedAt) > maxBatchAge && !c.progress.Copied {
			<-next.done
			if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
				return err
			}
			next = r.startBatch(ctx, table, c.progress.LastKey, c.sizer.Rows())
			start = time.Now()
		}
	}
	return nil
}

// discard writes the collected changes without the rows of p, which cannot be written without all
// changes since their read. The caller should read fewer rows the next time.
func (c *copier) discard(ctx context.Context, p *chunkBatch, changes []*batchSet) error {
	// A smaller batch would wait just as long for a lagging replica, so none might ever fit.
	if p.onReplica {
		c.replicas.reject(errors.New("too many rows changed during a read"))
	}
	if err := c.send(ctx, changes, c.progress); err != nil {
		return err
	}
	return c.tailer.CatchUp(ctx, c.replicate)
}

// waitIdle waits until no read or write is in flight.
func (c *copier) waitIdle(ctx context.Context, reading *chunkBatch) {
	for _, done := range []chan struct{}{reading.done, c.lastJob.written} {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// collectConcurrentChanges collects the changes up to the current end of the binlog. It stops early
// and returns false if they exceed maxBufferedChangeBytes.
func (c *copier) collectConcurrentChanges(ctx context.Context, batches []*batchSet) (all bool, err error) {
	end, err := c.tailer.End(ctx)
	for size := 0; err == nil && size <= maxBufferedChangeBytes; {
		var more bool
		if more, err = c.tailer.More(ctx, end); err != nil || !more {
			return true, err
		}
		var txns []tailer.Txn[[]Change]
		if txns, err = c.tailer.Next(ctx); err == nil {
			err = c.collect(ctx, txns, batches, false)
		}
		for _, t := range txns {
			// Transactions without copied rows, such as those of other databases, leave nothing in
			// the batches.
			if len(t.Rows) > 0 {
				size += t.Size
			}
		}
	}
	return false, err
}

// progressAfter returns the progress after a chunk batch and the table to read next. It also sets
// the size of the next batch.
func (c *copier) progressAfter(p *chunkBatch, elapsed time.Duration) (next Progress, table int) {
	next = c.progress
	next.Batches++
	rows, bytes := 0, 0
	for _, ch := range p.chunks {
		table, rows, bytes = ch.table, rows+len(ch.rows), bytes+ch.bytes
		next.Table, next.LastKey, next.Descending = c.Tables[table].ID(), ch.end(), c.Tables[table].Descending()
		next.Rows += uint64(len(ch.rows))
		next.TableRows += uint64(len(ch.rows))
		next.Bytes += uint64(ch.bytes)
		if p.onReplica {
			next.ReplicaRows += uint64(len(ch.rows))
		}
		switch {
		case next.LastKey != nil:
			c.sizer.Observe(c.Tables[table].Table, chunk.Result{Rows: rows, Bytes: bytes, Elapsed: elapsed})
		case table+1 < len(c.Tables):
			table, rows, bytes = table+1, 0, 0
			next.Table, next.TableRows = c.Tables[table].ID(), 0
			c.sizer = newBatchSizer(c.Tables[table])
		default:
			next.Table, next.TableRows, next.Copied = "", 0, true
		}
	}
	return next, table
}

// newBatchSizer returns the sizer for the chunk batches of a table.
func newBatchSizer(t Table) *chunk.Sizer {
	limits := chunk.Limits{
		FirstRows: minChunkRows, MinRows: minChunkRows, MaxRows: maxBatchRows, UnseekableRows: maxBatchRows,
		Growth: 16, Duration: 300 * time.Millisecond, Bytes: targetBatchBytes,
	}
	if t.HasLargeValues() {
		limits.FirstRows = 4 // a few rows could exhaust memory
	}
	return chunk.NewSizer(limits)
}

package copy

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// partTime is how long a part should take.
	partTime = 300 * time.Millisecond
	// firstBulky and mostPart are numbers of rows. The first part of a table is small, the more so if its rows may be large, and each at most growth times as large as the one before.
	firstBulky, mostPart, growth = 4, 50_000, 16
	// partBytes is how much a part should have, and mostBytes where it ends if its rows are much larger than those before.
	partBytes, mostBytes = 8 << 20, 2 * partBytes
	// stale is how old a part may become before it is read anew. Until it is written all changes since it was read are kept in memory.
	stale = 2 * time.Second
)

// copyAll copies the rows that are not copied yet, from a table on. While a part is written, the next one is read already: the changes behind its beginning are all in the batch
// that it is written with.
func (c *copier) copyAll(ctx context.Context, at int) error {
	if len(c.Tables) == 0 {
		c.now.Copied = true
	}
	if c.now.Copied {
		return nil
	}
	if c.Pace != nil {
		if err := c.Pace(ctx, func() {}); err != nil {
			return err
		}
	}
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	c.partRows = first(c.Tables[at])
	r := &reader{Config: &c.Config, router: c.router, conns: make([]*client.Conn, max(1, c.Readers))}
	next := r.begin(ctx, at, c.now.After, c.partRows)
	defer func() {
		cancel()
		<-next.done
		r.close(0)
	}()
	for began := time.Now(); !c.now.Copied; {
		<-next.done
		p := next
		if p.err != nil { // the table may have been altered
			return cmp.Or(c.catchUp(ctx), p.err)
		}
		batches := c.batches()
		fits, err := c.meanwhile(ctx, batches)
		if err != nil {
			return c.sendBefore(ctx, batches, err)
		}
		if !fits {
			if err := c.send(ctx, batches, c.now); err != nil {
				return err
			}
			if err := c.catchUp(ctx); err != nil {
				return err
			}
			c.partRows = max(1, c.partRows/growth)
			next, began = r.begin(ctx, at, c.now.After, c.partRows), time.Now()
			continue
		}
		var progress Progress
		progress, at = c.behind(p, time.Since(began))
		if began = time.Now(); !progress.Copied {
			next = r.begin(ctx, at, progress.After, c.partRows)
		}
		p.fill(batches)
		if err := c.send(ctx, batches, progress); err != nil {
			return err
		}
		if c.Pace == nil || c.within || c.now.Copied { // who rests leaves no transaction open
			continue
		}
		rest := time.Now()
		if err := c.Pace(ctx, func() { c.quiet(ctx, next) }); err != nil {
			return err
		}
		began = began.Add(time.Since(rest))
		if time.Since(rest) > stale && !c.now.Copied {
			<-next.done
			if err := c.catchUp(ctx); err != nil {
				return err
			}
			next, began = r.begin(ctx, at, c.now.After, c.partRows), time.Now()
		}
	}
	return nil
}

// catchUp follows all changes that there are now, a few at a time.
func (c *copier) catchUp(ctx context.Context) error {
	end, err := c.feed.End(ctx)
	for err == nil {
		var more bool
		if more, err = c.feed.More(ctx, end); err != nil || !more {
			return err
		}
		err = c.follow(ctx)
	}
	return err
}

// quiet waits until nothing is read or written any more.
func (c *copier) quiet(ctx context.Context, reading *part) {
	for _, done := range []chan struct{}{reading.done, c.last.written} {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// meanwhile takes all changes that came until now, unless they are too many: then some of them.
func (c *copier) meanwhile(ctx context.Context, batches [][]*move.Batch) (all bool, err error) {
	end, err := c.feed.End(ctx)
	for size := 0; err == nil && size <= most; {
		var more bool
		if more, err = c.feed.More(ctx, end); err != nil || !more {
			return true, err
		}
		var txns []feed.Txn[[]Change]
		if txns, err = c.feed.Next(ctx); err == nil {
			err = c.collect(txns, batches, false)
		}
		for _, t := range txns {
			if len(t.Rows) > 0 {
				size += t.Size
			}
		}
	}
	return false, err
}

// behind is the progress behind a part, and the table of the next one, whose size it chooses.
func (c *copier) behind(p *part, took time.Duration) (next Progress, at int) {
	next = c.now
	next.Part++
	rows, bytes := 0, 0
	for _, ch := range p.chunks {
		at, rows, bytes = ch.table, rows+len(ch.rows), bytes+ch.bytes
		next.Table, next.After, next.Descending = c.Tables[at].Name, ch.end(), c.Tables[at].Descending()
		next.Rows, next.TableRows = next.Rows+uint64(len(ch.rows)), next.TableRows+uint64(len(ch.rows))
		next.Bytes += uint64(ch.bytes)
		switch {
		case next.After != nil:
			c.partRows = fit(c.Tables[at], rows, bytes, took)
		case at+1 < len(c.Tables):
			at, rows, bytes = at+1, 0, 0
			next.Table, next.TableRows, c.partRows = c.Tables[at].Name, 0, first(c.Tables[at])
		default:
			next.Table, next.TableRows, next.Copied = "", 0, true
		}
	}
	return next, at
}

// first is how many rows the first part of a table has.
func first(t Table) int {
	if t.Bulky() {
		return firstBulky
	}
	return leastChunk
}

// fit is how many rows the next part should have, after one of n rows with so many bytes has taken so long. Where the time goes into finding the rows, fewer of them do not save any.
func fit(t Table, n, bytes int, took time.Duration) int {
	rows := float64(n) * min(growth, partBytes/float64(max(bytes, 1)))
	if t.Seekable() {
		rows = min(rows, max(leastChunk, float64(n)*float64(partTime)/float64(max(took, time.Microsecond))))
	}
	return max(1, min(mostPart, int(rows)))
}

package copy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// partTime is how long a part should take.
	partTime = 300 * time.Millisecond
	// firstPart and mostPart are numbers of rows. The first part of a table is small, since its rows may be large, and each at most growth times as large as the one before.
	firstPart, mostPart, growth = 4, 50_000, 16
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
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	next := c.begin(ctx, at, c.now.After)
	defer func() {
		cancel()
		<-next.done
	}()
	for began := time.Now(); !c.now.Copied; began = time.Now() {
		<-next.done
		p := next
		if p.err != nil { // the table may have been altered
			return cmp.Or(c.catchUp(ctx), fmt.Errorf("copy %s: %w", c.Tables[at], p.err))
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
			c.part = max(1, c.part/growth)
			next = c.begin(ctx, at, c.now.After)
			continue
		}
		var progress Progress
		progress, at = c.behind(p, at)
		if !progress.Copied {
			next = c.begin(ctx, at, progress.After)
		}
		for _, r := range p.rows {
			for i := range c.Targets {
				if r.to == everywhere || r.to == i {
					batches[i][p.table].Fill(r.row)
				}
			}
		}
		if err := c.send(ctx, batches, progress); err != nil {
			return err
		}
		if progress.After != nil {
			c.part = fit(len(p.rows), p.bytes, time.Since(began))
		}
		if c.Pace == nil || c.within || c.now.Copied { // who rests leaves no transaction open
			continue
		}
		rest := time.Now()
		if err := c.Pace(ctx, func() { c.quiet(ctx, next) }); err != nil {
			return err
		}
		if time.Since(rest) > stale && !c.now.Copied {
			<-next.done
			if err := c.catchUp(ctx); err != nil {
				return err
			}
			next = c.begin(ctx, at, c.now.After)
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

// part is a part of a table as it was read.
type part struct {
	table int
	rows  []routed
	bytes int
	// whole says that it had as many rows as were asked for, so that there may be more.
	whole bool
	err   error
	// done is closed when all of that is known.
	done chan struct{}
}

// begin reads the next part of a table.
func (c *copier) begin(ctx context.Context, at int, after move.Place) *part {
	p, n := &part{table: at, done: make(chan struct{})}, c.part
	go func() {
		defer close(p.done)
		p.err = c.read(ctx, p, after, n)
	}()
	return p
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
			err = c.collect(txns, batches)
		}
		for _, t := range txns {
			if len(t.Rows) > 0 {
				size += t.Size
			}
		}
	}
	return false, err
}

// behind is the progress behind a part, and the table of the next one.
func (c *copier) behind(p *part, at int) (Progress, int) {
	next, n := c.now, uint64(len(p.rows))
	next.Part, next.Table, next.After = c.now.Part+1, c.Tables[at].Name, nil
	next.Rows, next.TableRows = next.Rows+n, next.TableRows+n
	switch {
	case p.whole:
		next.After = p.rows[len(p.rows)-1].row.Place()
	case at+1 < len(c.Tables):
		at++
		next.Table, next.TableRows, c.part = c.Tables[at].Name, 0, firstPart
	default:
		next.Table, next.TableRows, next.Copied = "", 0, true
	}
	return next, at
}

// fit is how many rows the next part should have, after one of n rows with so many bytes has taken so long.
func fit(n, bytes int, took time.Duration) int {
	more := min(growth, float64(partTime)/float64(max(took, time.Microsecond)), partBytes/float64(max(bytes, 1)))
	return max(1, min(mostPart, int(float64(n)*more)))
}

// read reads the next rows of a part's table.
func (c *copier) read(ctx context.Context, p *part, after move.Place, n int) (err error) {
	t := c.Tables[p.table]
	query := t.Read(after, n)
	if t.Place != nil {
		query = t.Place.Read(after, n)
	}
	rows, err := c.source.Query(ctx, query)
	if err != nil {
		return err
	}
	cut := false
	defer func() {
		if cut { // the server would send all the rest first
			_ = c.source.Kill()
		}
		broken := rows.Close()
		if cut {
			var conn *client.Conn
			if conn, broken = c.Dial(ctx); broken == nil {
				c.source = conn
			}
		}
		err = errors.Join(err, broken)
	}()
	p.rows = make([]routed, 0, min(n, mostPart))
	scratch, reader := make([]byte, 64), t.NewReader()
	for !cut && rows.Next() {
		values := rows.Values()
		r := routed{row: reader.Row(values[:len(t.Written())]), to: everywhere}
		if t.Place != nil {
			id, ok, err := t.Place.IDOfText(values, scratch)
			if err == nil {
				r.to, err = c.router.target(t, id, ok)
			}
			if err != nil {
				return err
			}
		}
		p.bytes += len(rows.Raw())
		p.rows = append(p.rows, r)
		cut = p.bytes > mostBytes && len(p.rows) < n
	}
	p.whole = cut || len(p.rows) == n
	return nil
}

// routed is a row that was read, and where it belongs.
type routed struct {
	row move.Row
	to  int
}

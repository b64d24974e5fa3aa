package copy

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// idleTime is how often a target hears from sessions that have nothing to do. Servers take them for dead after 60 s, of which one may have waited 50 s for another that waits for a lock.
const idleTime = 5 * time.Second

// load is what all targets are to write next: each its own rows, and how far the copy is with them.
type load struct {
	// runs are those of each target, as many for all of them.
	runs [][]apply.Run
	next Progress
	// open says that it ends within a transaction, which the next one goes on with.
	open bool
	// left are the targets that have not written it yet; written is closed when there are none.
	left    atomic.Int32
	written chan struct{}
}

func (c *copier) newLoad() *load {
	l := &load{runs: make([][]apply.Run, len(c.writers)), written: make(chan struct{})}
	l.left.Store(int32(len(c.writers)))
	return l
}

// send hands a load of one run to all targets.
func (c *copier) send(ctx context.Context, batches [][]*move.Batch, next Progress) error {
	l := c.newLoad()
	if err := c.add(l, batches, next); err != nil {
		return err
	}
	return c.hand(ctx, l)
}

// add adds to a load what was collected until now.
func (c *copier) add(l *load, batches [][]*move.Batch, next Progress) error {
	now, err := c.tally.Position()
	if err != nil {
		return err
	}
	next.Position = now
	for i, at := range c.have {
		if at.Known() && gtid.Compare(now, at) != gtid.Behind {
			c.have[i] = gtid.Position{}
		}
	}
	progress, err := c.texts(next)
	if err != nil {
		return err
	}
	text := now.String()
	for i := range c.writers {
		position := text
		if c.have[i].Known() {
			position = c.have[i].String()
		}
		l.runs[i] = append(l.runs[i], apply.Run{Batches: batches[i], Position: position, Progress: progress[i]})
	}
	l.next, l.open = next, c.within
	return nil
}

// hand gives a load to all targets. Each writes at its own pace: one load may wait while another is written.
func (c *copier) hand(ctx context.Context, l *load) error {
	if l.open && (c.last == nil || !c.last.open) {
		if err := c.alone(ctx); err != nil {
			return err
		}
	}
	for _, to := range c.outlets {
		select {
		case to <- l:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	c.now, c.last = l.next, l
	return nil
}

// write writes one target's share of a load.
func (l *load) write(ctx context.Context, at int, w *apply.Writer) error {
	runs := l.runs[at]
	l.runs[at] = nil
	switch first := runs[0]; {
	case len(runs) > 1:
		return w.WriteAll(ctx, runs)
	case l.open:
		return w.Part(ctx, first.Batches, first.Position, first.Progress)
	default:
		return w.Write(ctx, first.Batches, first.Position, first.Progress)
	}
}

// written waits until all targets have what was sent.
func (c *copier) written(ctx context.Context) error {
	if c.last == nil {
		return nil
	}
	select {
	case <-c.last.written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// alone waits, before the first part of a transaction, until all targets have what was sent, and no other stream has such a transaction open there.
func (c *copier) alone(ctx context.Context) error {
	if err := c.written(ctx); err != nil {
		return err
	}
	for _, w := range c.writers {
		if err := w.Alone(ctx); err != nil {
			return err
		}
	}
	return nil
}

// pour writes to one target what is sent to it.
func (c *copier) pour(ctx context.Context, at int, w *apply.Writer) error {
	for {
		select {
		case l := <-c.outlets[at]:
			if err := l.write(ctx, at, w); err != nil {
				return err
			}
			// Whoever is last tells. The next load can't be written by all before that, since this target has not begun with it.
			if l.left.Add(-1) > 0 {
				continue
			}
			if c.Told != nil && !l.open {
				if err := c.Told(l.next); err != nil {
					return err
				}
			}
			close(l.written)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// keep keeps the sessions with one target, however long it takes to write what was sent.
func keep(ctx context.Context, w *apply.Writer) error {
	idle := time.NewTicker(idleTime)
	defer idle.Stop()
	for {
		select {
		case <-idle.C:
			if err := w.Ping(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

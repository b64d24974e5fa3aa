package apply

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"golang.org/x/sync/errgroup"
)

const (
	// turnTime is how long a run keeps its locks at least while it waits for the one before, which may be waiting for these very locks without any server seeing it: what 25,000 changes take.
	turnTime = 500 * time.Millisecond
	// waryTime is for how long runs are written one after the other then, so that such waits cost a hundredth of the time at most.
	waryTime = 100 * turnTime
)

// Run is what some whole transactions of the source come to, a batch for each table, with the position and the progress behind them.
type Run struct {
	Batches            []*move.Batch
	Position, Progress string
}

// WriteAll is Write for runs that follow each other, at most one for each session, and none within a transaction that Part has begun. They are written at the same time as far as they do not
// depend on each other (see move.Batch.Apart), and committed in their order, each with its position: so the target is at any moment what the source was at some moment. After an error
// the sessions must be closed.
func (w *Writer) WriteAll(ctx context.Context, runs []Run) error {
	if len(runs) > 1+len(w.Lanes) || w.open {
		return fmt.Errorf("write to the stream %s: %d runs can't be written at once now", w.id, len(runs))
	}
	if at := w.gaveUp.Load(); at != nil && time.Since(*at) < waryTime {
		for _, s := range runs {
			if err := w.Write(ctx, s.Batches, s.Position, s.Progress); err != nil {
				return err
			}
		}
		return nil
	}
	w.writing.Lock()
	defer w.writing.Unlock()
	w.leading.Lock()
	defer w.leading.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	var before <-chan struct{}
	for i, s := range runs {
		turn, committed := before, make(chan struct{})
		g.Go(func() (err error) {
			if i == 0 {
				err = w.txn(ctx, w.conn, s.Batches, false, w.moved(ctx, w.conn, s.Position, s.Progress))
			} else {
				err = w.overlap(ctx, w.Lanes[i-1], s, runs[:i], turn)
			}
			if err == nil {
				close(committed)
			}
			return err
		})
		before = committed
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("write to the stream %s: %w", w.id, err)
	}
	return nil
}

// overlap writes of a run what is free of earlier ones, and the rest once turn says that these are committed. If it is in their way, or they in its, it gives up what it has, and writes all in its turn.
func (w *Writer) overlap(ctx context.Context, conn *client.Conn, s Run, earlier []Run, turn <-chan struct{}) error {
	began, mine := time.Now(), w.moved(ctx, conn, s.Position, s.Progress)
	bound, err := w.early(ctx, conn, s, earlier)
	if err != nil && !hindered(err) {
		return err
	}
	if err == nil {
		select {
		case <-turn:
			if err := w.finish(ctx, conn, bound, false, mine); !hindered(err) {
				return err
			}
		case <-w.after(max(turnTime, 2*time.Since(began))):
			w.gaveUp.Store(new(time.Now()))
		case <-ctx.Done():
		}
	}
	if _, err := conn.Exec(ctx, "ROLLBACK"); err != nil {
		return err
	}
	select {
	case <-turn:
		return w.txn(ctx, conn, s.Batches, false, mine)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// early begins the transaction of a run, writes what is free of earlier ones, and returns the rest.
func (w *Writer) early(ctx context.Context, conn *client.Conn, s Run, earlier []Run) (rest []*move.Batch, err error) {
	if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	others := make([]*move.Batch, len(earlier))
	for table, b := range s.Batches {
		for i, e := range earlier {
			others[i] = e.Batches[table]
		}
		free, bound := b.Apart(others)
		for sql, claim := range free.Statements(statementBytes) {
			if _, err := put(ctx, conn, sql, claim); err != nil { // no row of a Shared table is free
				return nil, err
			}
		}
		rest = append(rest, bound)
	}
	return rest, nil
}

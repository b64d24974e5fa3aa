package rows

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// clients share the writer's statements, so that one which waits for its commit does not hold the next one up.
	clients = 8
	// marked are the first rows, which the writer leaves alone: the end of a backlog is told by them.
	marked = 64
)

// writing runs measure while an application writes through the gateway, Config.Writes statements in a second, and notes how many of them it got through.
func (b *bed) writing(ctx context.Context, round int, what string, measure func() error) error {
	if b.Writes == 0 {
		return measure()
	}
	db, err := open(b.gateway, "root", "")
	if err != nil {
		return err
	}
	defer db.Close()
	tick := time.NewTicker(time.Second / time.Duration(b.Writes))
	defer tick.Stop()
	began, over := time.Now(), make(chan struct{})
	var written atomic.Int64
	var work errgroup.Group
	for client := range clients {
		work.Go(func() error {
			w := writer{db: db, client: client, rows: b.Rows, rand: rand.New(rand.NewPCG(uint64(began.UnixNano()), uint64(client)))}
			for {
				select {
				case <-tick.C:
				case <-over:
					return w.restore(ctx)
				}
				if err := w.step(ctx); err != nil {
					return fmt.Errorf("the writer, during %s: %w", what, err)
				}
				written.Add(1)
			}
		})
	}
	work.Go(func() error {
		defer close(over)
		return measure()
	})
	if err := work.Wait(); err != nil {
		return err
	}
	b.note(round, Written, int(written.Load()), time.Since(began))
	return nil
}

// writer is one client. It updates a row anywhere in the table, deletes another one and inserts that again, as sysbench does; no other client has the same rows.
type writer struct {
	db           *sql.DB
	client, rows int
	rand         *rand.Rand
	// updated says that the delete is next; gone is the row that was deleted, or 0.
	updated bool
	gone    int
}

// step runs one statement.
func (w *writer) step(ctx context.Context) (err error) {
	id := marked + 1 + w.rand.IntN(max(1, (w.rows-marked)/clients))*clients + w.client
	switch {
	case w.gone != 0:
		return w.restore(ctx)
	case w.updated:
		_, err = w.db.ExecContext(ctx, "DELETE FROM sbtest1 WHERE id = ?", id)
		w.updated, w.gone = false, id
	default:
		_, err = w.db.ExecContext(ctx, "UPDATE sbtest1 SET k = k + 1 WHERE id = ?", id)
		w.updated = true
	}
	return err
}

// restore inserts the row that is gone, if one is.
func (w *writer) restore(ctx context.Context) error {
	if w.gone == 0 {
		return nil
	}
	_, err := w.db.ExecContext(ctx, "INSERT INTO sbtest1 (id, k, c, pad) VALUES (?, ?, ?, ?)", w.gone, w.rand.IntN(1_000_000), fmt.Sprintf("%0110d", w.rand.Int64()), fmt.Sprintf("%050d", w.rand.Int64()))
	w.gone = 0
	return err
}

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
	// clients is the number of concurrent writers, so that a slow commit does not delay the next
	// statement.
	clients = 8
	// markerRows is the number of leading rows that the writers skip. They mark the end of a
	// backlog.
	markerRows = 64
)

// withWrites runs measure while sending Config.Writes statements per second through the gateway,
// and records the achieved rate.
func (b *fixture) withWrites(ctx context.Context, round int, what string, measure func() error) error {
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
	began, done := time.Now(), make(chan struct{})
	var written atomic.Int64
	var work errgroup.Group
	for client := range clients {
		work.Go(func() error {
			w := writer{
				db: db, client: client, rows: b.Rows,
				rand: rand.New(rand.NewPCG(uint64(began.UnixNano()), uint64(client))),
			}
			for {
				select {
				case <-tick.C:
				case <-done:
					return w.restore(ctx)
				}
				if err := w.step(ctx); err != nil {
					return fmt.Errorf("concurrent write during %s: %w", what, err)
				}
				written.Add(1)
			}
		})
	}
	work.Go(func() error {
		defer close(done)
		return measure()
	})
	if err := work.Wait(); err != nil {
		return err
	}
	b.record(round, Written, int(written.Load()), time.Since(began))
	return nil
}

// writer is one client. Like sysbench, it updates a random row, then deletes and reinserts another.
// Clients use disjoint rows.
type writer struct {
	db           *sql.DB
	client, rows int
	rand         *rand.Rand
	// updated is true if the delete comes next. deleted is the ID of the deleted row, or 0.
	updated bool
	deleted int
}

// step runs one statement.
func (w *writer) step(ctx context.Context) (err error) {
	id := markerRows + 1 + w.rand.IntN(max(1, (w.rows-markerRows)/clients))*clients + w.client
	switch {
	case w.deleted != 0:
		return w.restore(ctx)
	case w.updated:
		_, err = w.db.ExecContext(ctx, "DELETE FROM sbtest1 WHERE id = ?", id)
		w.updated, w.deleted = false, id
	default:
		_, err = w.db.ExecContext(ctx, "UPDATE sbtest1 SET k = k + 1 WHERE id = ?", id)
		w.updated = true
	}
	return err
}

// restore reinserts the deleted row, if any.
func (w *writer) restore(ctx context.Context) error {
	if w.deleted == 0 {
		return nil
	}
	_, err := w.db.ExecContext(ctx, "INSERT INTO sbtest1 (id, k, c, pad) VALUES (?, ?, ?, ?)", w.deleted,
		w.rand.IntN(1_000_000), fmt.Sprintf("%0110d", w.rand.Int64()), fmt.Sprintf("%050d", w.rand.Int64()))
	w.deleted = 0
	return err
}

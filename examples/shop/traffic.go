package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// meanRate is the average number of statements per second. The rate rises and falls by half
	// within each ratePeriod.
	meanRate, ratePeriod = 80, 3 * time.Minute
	reportInterval       = 10 * time.Second
)

// nextStatement returns a random statement. Most use one shard, and a few are expensive reports.
// None adds rows, so the simulation can run for days.
func nextStatement(r *rand.Rand) string {
	customer := 1 + r.IntN(customers)
	switch n := r.IntN(1000); {
	case n < 400:
		return fmt.Sprintf("SELECT name, city FROM customer WHERE id = %d", customer)
	case n < 650:
		return fmt.Sprintf("SELECT id, status, total FROM orders WHERE customer_id = %d ORDER BY placed_at DESC "+
			"LIMIT 10", customer)
	case n < 820:
		return fmt.Sprintf("SELECT name, price FROM product WHERE id = %d", 1+r.IntN(products))
	case n < 920:
		return fmt.Sprintf("UPDATE orders SET status = '%s' WHERE customer_id = %d", pick(r, states), customer)
	case n < 985:
		return fmt.Sprintf("SELECT status, total FROM orders WHERE id = %d", 1+r.IntN(orders))
	case n < 993:
		return "SELECT status, COUNT(*) AS orders, SUM(total) AS total FROM orders GROUP BY status ORDER BY status"
	case n < 997:
		return "SELECT c.city, SUM(o.total) AS revenue FROM customer c JOIN orders o ON o.customer_id = c.id " +
			"GROUP BY c.city ORDER BY revenue DESC LIMIT 3"
	}
	return fmt.Sprintf("SELECT other.customer_id, COUNT(DISTINCT other.product_id) AS products FROM order_item own "+
		"JOIN order_item other ON other.product_id = own.product_id WHERE own.customer_id = %d "+
		"GROUP BY other.customer_id ORDER BY products DESC, other.customer_id LIMIT 3", customer)
}

// simulateCustomers runs statements until ctx is done. It continues after errors, so that a
// failover or a query rule can be watched.
func simulateCustomers(ctx context.Context, db *sql.DB, w io.Writer) {
	fmt.Fprintf(w, "Sending about %d statements per second. Press Ctrl-C to stop.\n", meanRate)
	var sent, failed atomic.Int64
	var lastError atomic.Pointer[error]
	var wg sync.WaitGroup
	began := time.Now()
	for i := range workers {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(seed, uint64(i)))
			for {
				rate := meanRate * (1 + math.Sin(2*math.Pi*float64(time.Since(began))/float64(ratePeriod))/2)
				if !wait(ctx, time.Duration(r.ExpFloat64()*workers/rate*float64(time.Second))) {
					return
				}
				sent.Add(1)
				if _, err := db.ExecContext(ctx, nextStatement(r)); err != nil {
					lastError.Store(&err)
					failed.Add(1)
				}
			}
		})
	}
	for wait(ctx, reportInterval) {
		fmt.Fprintf(w, "%s  %d statements", time.Now().Format(time.TimeOnly), sent.Swap(0))
		if n := failed.Swap(0); n > 0 {
			fmt.Fprintf(w, ", %d failed: %v", n, *lastError.Load())
		}
		fmt.Fprintln(w)
	}
	wg.Wait()
}

// wait reports whether d passed before ctx was done.
func wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

package flood

import (
	"context"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// retryPause separates two attempts of an arrival.
const retryPause = 100 * time.Millisecond

// Arrival is the outcome of a scheduled request. Its times count from the start of the schedule.
type Arrival struct {
	// Began is later than Due if the generator had to wait for a CPU.
	Due, Began, Ended time.Duration
	Attempts          int
	Served            bool
}

// Schedule returns evenly spaced times for consecutive phases of one length. rates has each phase's
// arrivals per second.
func Schedule(phase time.Duration, rates ...float64) (due []time.Duration) {
	for i, rate := range rates {
		for n := range int(rate * phase.Seconds()) {
			due = append(due, time.Duration(i)*phase+time.Duration(float64(n)*float64(time.Second)/rate))
		}
	}
	return due
}

// Arrive starts a request at each of the ascending times, and tries it up to attempts times. A
// request that finds no idle connection opens one. Arrive returns when all have ended, with the
// outcomes of the requests and of their attempts. If ctx ends, it omits the remaining arrivals.
func (l Load) Arrive(ctx context.Context, schedule []time.Duration, attempts int) ([]Arrival, Counts) {
	var (
		mu      sync.Mutex
		counts  Counts
		idle    = make([][]*client.Conn, len(l.Logins))
		running sync.WaitGroup
	)
	try := func(n int) bool {
		pool := &idle[n%len(idle)]
		var conn *client.Conn
		mu.Lock()
		if last := len(*pool) - 1; last >= 0 {
			conn, *pool = (*pool)[last], (*pool)[:last]
		}
		mu.Unlock()
		conn, err := l.attempt(ctx, conn, n)
		mu.Lock()
		defer mu.Unlock()
		if conn != nil {
			*pool = append(*pool, conn)
		}
		counts.add(err)
		return err == nil
	}
	// The capacity keeps the elements in place while their goroutines write to them.
	arrivals := make([]Arrival, 0, len(schedule))
	start := time.Now()
	for n, due := range schedule {
		if retry.Sleep(ctx, due-time.Since(start)) != nil {
			break
		}
		arrivals = append(arrivals, Arrival{Due: due})
		a := &arrivals[n]
		running.Go(func() {
			a.Began = time.Since(start)
			for {
				a.Attempts++
				a.Served = try(n)
				a.Ended = time.Since(start)
				if a.Served || a.Attempts >= attempts || retry.Sleep(ctx, retryPause) != nil {
					return
				}
			}
		})
	}
	running.Wait()
	for _, pool := range idle {
		for _, conn := range pool {
			conn.Close()
		}
	}
	return arrivals, counts
}

package txn

import (
	"context"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// purgeDelay is how long decisions are batched before they are deleted. Each DELETE is a
	// separate commit with an fsync and a semi-sync ACK, which must not add to client latency.
	purgeDelay = 100 * time.Millisecond
	// maxPurgeQueue limits the queued decisions per server (50 bytes each), and purgeBatchSize
	// those per DELETE. Decisions that do not fit are left to recovery, which removes them after a
	// minute.
	maxPurgeQueue, purgeBatchSize = 20_000, 500
	// purgeTimeout is the timeout for one DELETE.
	purgeTimeout = 5 * time.Second
)

// decisionPurger deletes the decision rows of fully committed transactions asynchronously, in
// batches.
type decisionPurger struct {
	c *Committer

	mu     sync.Mutex
	closed bool
	queues map[*pool.Pool][]string // a server has an entry while its worker is running
	stop   chan struct{}
	wg     sync.WaitGroup
}

func newDecisionPurger(c *Committer) *decisionPurger {
	return &decisionPurger{c: c, queues: map[*pool.Pool][]string{}, stop: make(chan struct{})}
}

// enqueue queues a decision for deletion without blocking.
func (f *decisionPurger) enqueue(id string, p *pool.Pool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ids, working := f.queues[p]
	if f.closed || len(ids) >= maxPurgeQueue {
		return
	}
	f.queues[p] = append(ids, id)
	if !working {
		f.wg.Go(func() { f.work(p) })
	}
}

// work deletes one server's decisions until there are none.
func (f *decisionPurger) work(p *pool.Pool) {
	timer := time.NewTimer(purgeDelay)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-f.stop:
		}
		ids := f.nextBatch(p)
		if len(ids) == 0 {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), purgeTimeout)
		_, err := p.ExecOverflow(ctx, []byte(redo.DeleteDecisions(ids)))
		cancel()
		if err != nil {
			// Drop the queue. The remaining batches would fail too, and each would delay gateway
			// shutdown.
			f.c.log.Info("cannot delete commit decision rows; leaving them to recovery", "server", p.Addr(),
				"rows", len(ids)+f.drop(p), "first", ids[0], "error", err)
			return
		}
		timer.Reset(purgeDelay)
	}
}

// nextBatch removes and returns the oldest decisions in a server's queue. It deletes the queue if
// it is empty.
func (f *decisionPurger) nextBatch(p *pool.Pool) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	ids := f.queues[p]
	if len(ids) == 0 {
		delete(f.queues, p)
		return nil
	}
	n := min(len(ids), purgeBatchSize)
	f.queues[p] = ids[n:]
	return ids[:n]
}

// drop discards a server's queue and returns its length.
func (f *decisionPurger) drop(p *pool.Pool) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := len(f.queues[p])
	delete(f.queues, p)
	return n
}

// close flushes the queues and waits for the workers to finish.
func (f *decisionPurger) close() {
	f.mu.Lock()
	if !f.closed {
		f.closed = true
		close(f.stop)
	}
	f.mu.Unlock()
	f.wg.Wait()
}

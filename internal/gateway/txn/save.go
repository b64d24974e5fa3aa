package txn

import (
	"context"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// maxBatchBytes limits an INSERT with several redo records. A larger record is saved by itself.
const maxBatchBytes = 256 << 10

// saver saves redo records in batches. While one INSERT runs on a server, the records of other
// transactions are collected for the next. No record waits on an idle server.
type saver struct {
	mu   sync.Mutex
	last map[*pool.Pool]*batch // a server has an entry while a batch is unfinished
}

type batch struct {
	insert []byte
	sent   bool // guarded by saver.mu, like insert until then
	done   chan struct{}
	err    error
}

// save commits a record. The first transaction in a batch sends it.
func (s *saver) save(ctx context.Context, p *pool.Pool, r *redo.Record) error {
	values := redo.RecordValues(r)
	s.mu.Lock()
	previous := s.last[p]
	if previous != nil && !previous.sent && len(previous.insert)+len(values) <= maxBatchBytes {
		previous.insert = redo.AppendRecord(previous.insert, values)
		s.mu.Unlock()
		<-previous.done
		return previous.err
	}
	b := &batch{done: make(chan struct{})}
	// Such a record neither waits for a batch nor delays the next one.
	if len(values) > maxBatchBytes {
		previous = nil
	} else if s.last == nil {
		s.last = map[*pool.Pool]*batch{p: b}
	} else {
		s.last[p] = b
	}
	b.insert = redo.AppendRecord(nil, values)
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, decisionTimeout/2)
	defer cancel()
	// Other transactions add their records to b during this wait.
	if previous != nil {
		select {
		case <-previous.done:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	b.sent = true
	s.mu.Unlock()
	// The participants hold pooled connections, so waiting for another one could deadlock.
	_, b.err = p.ExecOverflow(ctx, b.insert)
	s.mu.Lock()
	if s.last[p] == b {
		delete(s.last, p)
	}
	s.mu.Unlock()
	close(b.done)
	return b.err
}

package merge

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
)

// maxSearches limits the calls of Locate that wait at one time.
const maxSearches = 64

// ErrNoPosition means that no place in the log has exactly the transactions of a snapshot. Another
// snapshot can have one.
var ErrNoPosition = errors.New("the merged binlog has no position for the snapshot")

// search is a call of Locate.
type search struct {
	snapshot map[string]gtid.Position
	result   chan searchResult
}

type searchResult struct {
	position *binlogv1.Position
	err      error
}

// Locate has the transactions of a snapshot merged before all others, and returns the stored
// position after them. See binlogv1.LocateRequest for the snapshot. The error wraps ErrNoPosition
// if a later transaction has been merged already, or a statement has run on only some shards.
func (m *Merger) Locate(ctx context.Context, snapshot []*changev1.ShardPosition) (*binlogv1.Position, error) {
	s := &search{snapshot: map[string]gtid.Position{}, result: make(chan searchResult, 1)}
	for _, shard := range snapshot {
		position, err := movement.ParsePosition(shard.GetPosition())
		if err != nil {
			return nil, fmt.Errorf("parse the position of shard %s: %w", shard.GetShard(), err)
		}
		s.snapshot[shard.GetShard()] = position
	}
	view := m.view.Load()
	if view == nil {
		return nil, fmt.Errorf("%w: the merge has not started", ErrNoPosition)
	}
	for shard := range servingPrimaries(view) {
		if !s.snapshot[shard].Known() {
			return nil, fmt.Errorf("%w: it lacks shard %s", ErrNoPosition, shard)
		}
	}

	m.mu.Lock()
	if len(m.searches) >= maxSearches {
		m.mu.Unlock()
		return nil, fmt.Errorf("%w: %d other snapshots are waiting for theirs", ErrNoPosition, maxSearches)
	}
	m.searches = append(m.searches, s)
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.removeSearch(s)
	}()
	signal(m.wake)
	select {
	case r := <-s.result:
		return r.position, r.err
	case <-m.done:
		return nil, fmt.Errorf("%w: the writer has stopped", ErrNoPosition)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (m *Merger) removeSearch(s *search) {
	m.searches = slices.DeleteFunc(m.searches, func(other *search) bool { return other == s })
}

// updateSearches limits the queues to the oldest snapshot. It returns its search if they have all
// reached it. The caller must hold m.mu.
func (m *Merger) updateSearches() (found *search, _ error) {
	for q := range m.shards {
		q.limit = gtid.Position{}
	}
	for len(m.searches) > 0 {
		oldest := m.searches[0]
		reached := 0
		isPast := false
		for q, s := range m.shards {
			// During a backlog, this can be a predecessor of the snapshot's shards.
			q.limit = oldest.snapshot[q.shard]
			if !q.limit.Known() {
				continue
			}
			passed, err := s.passed.Position()
			if err != nil {
				return nil, err
			}
			isPast = isPast || !q.limit.Contains(passed).IsTrue()
			if passed.Contains(q.limit).IsTrue() {
				reached++
			}
		}
		if !isPast && reached < len(oldest.snapshot) {
			return nil, nil
		}
		m.removeSearch(oldest)
		for q := range m.shards {
			q.limit = gtid.Position{}
		}
		// A branch that is ahead of the cursor is in the log, but not in the snapshot.
		if !isPast && len(m.order.ahead) == 0 {
			return oldest, nil
		}
		oldest.result <- searchResult{err: fmt.Errorf("%w: it has later transactions already", ErrNoPosition)}
	}
	return nil, nil
}

// answer ends a search whose snapshot is exactly what has been passed.
func (m *Merger) answer(ctx context.Context, s *search) error {
	if m.statements.Pending() {
		s.result <- searchResult{err: fmt.Errorf("%w: only some shards have run a DDL statement", ErrNoPosition)}
		return nil
	}
	position, err := m.flush(ctx)
	s.result <- searchResult{position, err}
	return err
}

package merge

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
)

// maxSearches limits the calls of Locate that wait at one time.
const maxSearches = 4096

// ErrNoPosition means that the Merger cannot answer a call of Locate. A later call can succeed.
var ErrNoPosition = errors.New("the merged binlog cannot report its position")

// search is a call of Locate.
type search struct {
	isUrgent bool
	result   chan *binlogv1.LocateResponse
}

// catchUp brings the log up to date for a set of searches. One runs at a time, so that the cost for
// each commit does not depend on their number.
type catchUp struct {
	searches []*search
	// round is the number of rounds that had started when the last of the searches began.
	round int64
	// goals has the value that passedCount must reach, for each shard that has completed a later
	// round.
	goals map[*shard]int64
}

// Locate waits until the log has stored every transaction that any shard had committed when the
// call began, and returns the log's end. ctx must limit the wait, which lasts while a shard is
// down.
func (m *Merger) Locate(ctx context.Context, isUrgent bool) (*binlogv1.LocateResponse, error) {
	s := &search{isUrgent: isUrgent, result: make(chan *binlogv1.LocateResponse, 1)}
	m.mu.Lock()
	if len(m.searches) >= maxSearches {
		m.mu.Unlock()
		return nil, fmt.Errorf("%w: %d other requests are waiting", ErrNoPosition, maxSearches)
	}
	m.searches = append(m.searches, s)
	m.mu.Unlock()
	signal(m.wake)
	select {
	case response := <-s.result:
		return response, nil
	case <-m.done:
		return nil, fmt.Errorf("%w: the writer has stopped", ErrNoPosition)
	case <-ctx.Done():
		m.mu.Lock()
		defer m.mu.Unlock()
		m.searches = slices.DeleteFunc(m.searches, func(other *search) bool { return other == s })
		return nil, context.Cause(ctx)
	}
}

// updateSearches returns the searches for which the log is now up to date. The caller must hold
// m.mu.
func (m *Merger) updateSearches() (found []*search) {
	if m.catchUp == nil {
		if len(m.searches) == 0 {
			return nil
		}
		m.catchUp = &catchUp{searches: m.searches, round: m.rounds, goals: map[*shard]int64{}}
		m.searches = nil
		if slices.ContainsFunc(m.catchUp.searches, func(s *search) bool { return s.isUrgent }) {
			signal(m.hurries)
		}
	}
	c := m.catchUp
	isComplete := true
	for _, s := range m.shards {
		if _, hasGoal := c.goals[s]; !hasGoal {
			// A shard that no longer serves completes no round. Its successors take its place.
			if s.completeRound <= c.round {
				isComplete = false
				signal(m.wantsRound)
				continue
			}
			c.goals[s] = s.passedCount + int64(len(s.commits))
		}
		isComplete = isComplete && s.passedCount >= c.goals[s]
	}
	if !isComplete {
		return nil
	}
	m.catchUp = nil
	return c.searches
}

// answer stores what has been merged, and gives the searches the end of the log.
func (m *Merger) answer(ctx context.Context, searches []*search) error {
	if m.end == nil || m.cfg.Log.Buffered() > 0 {
		if err := m.flush(ctx); err != nil {
			return err
		}
	}
	response := &binlogv1.LocateResponse{
		Position: m.end, Terms: map[string]uint64{}, HasPendingStatement: new(m.statements.Pending()),
	}
	for name, shard := range m.view.Load().Shards {
		if shard.GetServing() {
			response.Terms[name] = shard.GetTerm()
		}
	}
	for _, s := range searches {
		s.result <- response
	}
	return nil
}

package mirror

import (
	"context"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/session"
)

const (
	// maxSuspects limits the mismatches that wait. maxSuspectsPerDigest keeps one query on a busy
	// table from taking all the room.
	maxSuspects          = 512
	maxSuspectsPerDigest = 64
	// confirmations is how often a mismatch must recur, each time after the other side has caught
	// up. Once would do if rows never changed back. A value that keeps flipping passes one round
	// with a probability of at most 1/4: the serving side must have its old value, and the other
	// side the opposite one.
	confirmations = 12
)

// suspect is a read whose results did not match, perhaps only because the other side lags.
type suspect struct {
	sample *session.Sample
	// serving and other identify the answers. other is set by the first recheck.
	serving, other uint64
	rounds         int
	// mark is the first mark after the last read of the serving side.
	mark uint64
}

// suspects holds the suspects until the other side has caught up with what the serving side showed
// them. Marks measure that without a clock: a control node gets a mark, then waits for the other
// side to reach the serving side's position, and reports the mark as reached.
type suspects struct {
	// due is signaled when reached has grown.
	due chan struct{}

	mu            sync.Mutex
	mark, reached uint64
	waiting       []*suspect
	byDigest      map[uint64]int
}

// advance notes a mark that the other side has reached, and returns a new one.
func (s *suspects) advance(reached uint64) (mark uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if reached > s.reached {
		s.reached = reached
		select {
		case s.due <- struct{}{}:
		default:
		}
	}
	s.mark++
	return s.mark
}

func (s *suspects) hasRoom(sample *session.Sample) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) < maxSuspects && s.byDigest[sample.Shape.ID] < maxSuspectsPerDigest
}

func (s *suspects) add(x *suspect) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x.mark = s.mark + 1
	s.waiting = append(s.waiting, x)
	s.byDigest[x.sample.Shape.ID]++
}

// next removes and returns the oldest suspect if its mark has been reached, and otherwise nil.
func (s *suspects) next() *suspect {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 || s.waiting[0].mark > s.reached {
		return nil
	}
	x := s.waiting[0]
	s.waiting = slices.Delete(s.waiting, 0, 1)
	digest := x.sample.Shape.ID
	s.byDigest[digest]--
	if s.byDigest[digest] == 0 {
		delete(s.byDigest, digest)
	}
	return x
}

// judge returns the outcome of a suspect after another attempt. It is mismatch if the suspect must
// wait for another round.
func (x *suspect) judge(a attempt) outcome {
	if a.kind == ignored { // the shards have changed
		return skip("the statement no longer reaches the other side").outcome
	}
	if a.kind != mismatch {
		return a.outcome
	}
	if x.rounds == 0 {
		x.other = a.otherPrint
	}
	if a.servingPrint != x.serving || a.otherPrint != x.other {
		return skip("the rows kept changing").outcome
	}
	x.rounds++
	switch {
	case x.rounds < confirmations:
	case a.err != nil:
		a.kind = refused
	default:
		a.kind = different
	}
	return a.outcome
}

func (w *worker) recheckSuspects(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.suspects.due:
		}
		for x := w.suspects.next(); x != nil && ctx.Err() == nil; x = w.suspects.next() {
			if result := x.judge(w.try(x.sample)); result.kind == mismatch {
				w.suspects.add(x)
			} else {
				w.tally.resolve(x.sample, result)
			}
		}
	}
}

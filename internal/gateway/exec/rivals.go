package exec

import (
	"slices"
	"sync"
)

// Rivals divides the candidates of a queue among the SKIP LOCKED statements that a gateway is
// running on it. They all read the same candidates, so each of n workers would otherwise try every
// row, and n - 1 would fail. See docs/design/locking.md.
//
// The zero value is ready for use. It is safe for concurrent use.
type Rivals struct {
	mu     sync.Mutex
	queues map[queueName][]*rival
}

// queueName is equal for statements that lock the same rows under the same conditions.
type queueName struct{ database, claim string }

// rival is a running statement. A nil rival competes with no other.
type rival struct {
	all   *Rivals
	queue queueName
	// taken has the keys that the others have tried since this one began. Such a row was locked at
	// that moment, by them or by someone else, or had ceased to match. One server could therefore
	// have skipped it too. Rivals.mu guards the map.
	taken map[string]bool
}

// join adds a statement, which must call leave, and returns the number of the others.
func (r *Rivals) join(queue queueName) (_ *rival, others int) {
	joined := &rival{all: r, queue: queue, taken: map[string]bool{}}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.queues == nil {
		r.queues = map[queueName][]*rival{}
	}
	others = len(r.queues[queue])
	r.queues[queue] = append(r.queues[queue], joined)
	return joined, others
}

func (r *rival) leave() {
	if r == nil {
		return
	}
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	queues := r.all.queues
	queues[r.queue] = slices.DeleteFunc(queues[r.queue], func(other *rival) bool { return other == r })
	if len(queues[r.queue]) == 0 {
		delete(queues, r.queue)
	}
}

// take returns up to count of the first candidates that no other statement has taken, and the
// candidates that follow them. The caller must try to claim the batch.
func (r *rival) take(candidates [][][]byte, count int, keyOf func([][]byte) string) (batch, rest [][][]byte) {
	if r == nil {
		count = min(count, len(candidates))
		return candidates[:count], candidates[count:]
	}
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	for rest = candidates; len(rest) > 0 && len(batch) < count; rest = rest[1:] {
		key := keyOf(rest[0])
		if r.taken[key] {
			continue
		}
		batch = append(batch, rest[0])
		for _, other := range r.all.queues[r.queue] {
			if len(other.taken) < maxCandidates {
				other.taken[key] = true
			}
		}
	}
	return batch, rest
}

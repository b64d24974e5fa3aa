package txn

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// peers tracks which keyspaces are written by the same transactions; see redo.InsertPeer.
type peers struct {
	mu sync.Mutex
	// marked has the markers that this gateway has inserted during period.
	marked map[marker]bool
	period int64
	// seen has the time at which a round last found a marker for a pair of keyspaces.
	seen map[[2]string]time.Time
}

// marker identifies a peer marker on a primary. A new term needs it again, because a failover
// without semi-sync can lose it.
type marker struct {
	server   *pool.Pool
	term     uint64
	keyspace string
}

// mark makes sure that every participant has a marker for the other keyspaces of the transaction.
// It must precede the redo records. A snapshot then either finds the marker, or blocks it until the
// snapshot is taken.
func (k *peers) mark(ctx context.Context, parts []Participant) error {
	if !slices.ContainsFunc(parts, func(p Participant) bool { return p.Keyspace != parts[0].Keyspace }) {
		return nil
	}
	keyspaces := map[string]bool{}
	for i := range parts {
		keyspaces[parts[i].Keyspace] = true
	}
	period := time.Now().Unix() / int64(redo.PeerPeriod/time.Second)
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout/2)
	defer cancel()
	return forEachParticipant(parts, func(p *Participant) error {
		for keyspace := range keyspaces {
			m := marker{p.Conn.Pool(), p.Term, keyspace}
			if keyspace == p.Keyspace || k.isMarked(m, period) {
				continue
			}
			if _, err := m.server.ExecOverflow(ctx, []byte(redo.InsertPeer(keyspace, period))); err != nil {
				return prepareError(p, err)
			}
			k.setMarked(m, period)
		}
		return nil
	})
}

func (k *peers) isMarked(m marker, period int64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.period == period && k.marked[m]
}

func (k *peers) setMarked(m marker, period int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.marked == nil || k.period != period {
		k.marked = map[marker]bool{}
		k.period = period
	}
	k.marked[m] = true
}

// note records the pairs of keyspaces for which a round has found markers.
func (k *peers) note(pairs [][2]string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.seen == nil {
		k.seen = map[[2]string]time.Time{}
	}
	for _, pair := range pairs {
		k.seen[pair] = time.Now()
	}
}

// Peers returns the pairs of keyspaces for which recent snapshots have found a marker. A snapshot
// that includes both from the start saves a round. The caller owns the result.
func (c *Committer) Peers() [][2]string {
	k := &c.peers
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.seen, func(_ [2]string, at time.Time) bool { return time.Since(at) > redo.PeerPeriod })
	return slices.Collect(maps.Keys(k.seen))
}

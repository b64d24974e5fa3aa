package backend

import (
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/tracing"
)

// Visits records the shards that the running statement uses, for its digest and its trace.
type Visits struct {
	Span *tracing.Span // of the statement; nil if it is not traced

	mu     sync.Mutex
	shards []*discovery.Shard
	seen   map[[2]string]bool // the elements of shards after the first maxScanned
}

const maxScanned = 16

// Begin records an operation on a shard. The caller must end the span. It is safe for concurrent
// use.
func (v *Visits) Begin(operation string, sh *discovery.Shard) traces.Span {
	v.mu.Lock()
	// Scanning a short list needs no allocation. The map keeps a large scatter from being
	// quadratic.
	key := [2]string{sh.Keyspace.Name, sh.Name}
	if !slices.ContainsFunc(v.shards[:min(len(v.shards), maxScanned)], sh.Is) && !v.seen[key] {
		v.shards = append(v.shards, sh)
		if len(v.shards) > maxScanned {
			if v.seen == nil {
				v.seen = map[[2]string]bool{}
			}
			v.seen[key] = true
		}
	}
	v.mu.Unlock()
	return v.Span.Shard(operation, sh)
}

// Shards returns the shards that were used since Reset. No query may be running.
func (v *Visits) Shards() []*discovery.Shard { return v.shards }

// Reset forgets the shards and the span. No query may be running.
func (v *Visits) Reset() {
	clear(v.shards)
	v.Span, v.shards = nil, v.shards[:0]
	if v.seen != nil { // an idle session does not keep a long list
		v.shards, v.seen = nil, nil
	}
}

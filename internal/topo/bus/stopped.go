package bus

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// A sighting expires by its lease, so no clock decides when a gateway is forgotten. A shutdown
	// is forgotten sooner, because every rollout on Kubernetes replaces all names.
	keepAfterLoss, keepAfterShutdown = 24 * time.Hour, time.Hour
	// sightingInterval is how often a running gateway writes its sighting, and sightingRetry how
	// soon it repeats a write that has failed.
	sightingInterval, sightingRetry = time.Hour, 10 * time.Second
)

// Sighting is the record of a gateway that outlives its registration. Only status reads it.
type Sighting struct {
	Name    string `json:"name"`
	Release string `json:"release"`
	Cell    string `json:"cell"`
	// ShutDown is zero unless the gateway has ended in an orderly way.
	ShutDown time.Time `json:"shut_down,omitzero"`
}

// write stores the sighting under a new lease. The previous lease then has no key, and expires.
func (s Sighting) write(ctx context.Context, t *topo.Topo, ttl time.Duration, conds ...topo.Cmp) (int64, error) {
	value, err := json.Marshal(s)
	if err != nil {
		return 0, err
	}
	lease, err := t.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	return t.Txn(ctx, conds, []topo.Op{{Key: s.key(), Value: value, Lease: lease}})
}

// key depends only on the name, so a restarted gateway replaces the sighting of its predecessor.
func (s Sighting) key() string {
	return fmt.Sprintf("%s%.16x", sightingsPrefix, sha256.Sum256([]byte(s.Name)))
}

// Keep keeps the sighting of a running gateway until ctx ends, and then records the shutdown.
func (s Sighting) Keep(ctx context.Context, t *topo.Topo) {
	var revision int64
	for delay := time.Duration(0); retry.Sleep(ctx, delay) == nil; {
		writing, cancel := t.WithTimeout(ctx, RegistrationTTL, 2)
		written, err := s.write(writing, t, keepAfterLoss+sightingInterval)
		cancel()
		delay = sightingRetry
		if err == nil {
			revision = written
			delay = sightingInterval
		}
	}
	leaving, cancel := t.WithTimeout(context.WithoutCancel(ctx), time.Second, 2)
	defer cancel()
	s.ShutDown = time.Now().UTC()
	// With --reuse-port, a successor of the same name is already running. Its sighting must stay.
	// After any other failure, status reports this gateway as lost.
	_, _ = s.write(leaving, t, keepAfterShutdown, topo.Cmp{Key: s.key(), Revision: revision})
}

// Stopped returns the sightings whose names are not among running, sorted by name.
func Stopped(ctx context.Context, t *topo.Topo, running []string) ([]Sighting, error) {
	kvs, _, err := t.List(ctx, sightingsPrefix)
	var list []Sighting
	for _, kv := range kvs {
		var s Sighting
		if json.Unmarshal(kv.Value, &s) == nil && !slices.Contains(running, s.Name) {
			list = append(list, s)
		}
	}
	slices.SortFunc(list, func(a, b Sighting) int { return strings.Compare(a.Name, b.Name) })
	return list, err
}

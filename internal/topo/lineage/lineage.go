// Package lineage detects that the topology store has lost data, and keeps a process from acting on
// what is left.
//
// Every role reads the store through a Guard, which remembers how far the store had advanced. The
// first Guard to find the store behind that point marks it as suspended. A suspended store looks
// unreachable through every Guard, so each role behaves as in an etcd outage. Package rebuild ends
// the suspension. See docs/design/topology-recovery.md.
package lineage

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	prefix       = topo.MetaPrefix + "lineage/"
	stateKey     = prefix + "state"
	stampsPrefix = prefix + "stamps/"
)

// StateKey holds the State, and StampsPrefix starts the key of each Stamp.
const StateKey, StampsPrefix = stateKey, stampsPrefix

// Phase is the reason why the topology is suspended.
type Phase string

// The phases. A phase from a later release also counts as suspended.
const (
	// Active means that the topology is in use.
	Active Phase = ""
	// Lost means that the store was found empty. It waits for an operator.
	Lost Phase = "lost"
	// Restored means that the store holds an earlier version of the records.
	Restored Phase = "restored"
	// Importing means that an archive is being uploaded, and Imported that the upload is complete.
	Importing Phase = "importing"
	Imported  Phase = "imported"
)

// State is the store's description of itself. It is stored as JSON.
type State struct {
	// Cluster is a random ID. It is empty until a control node has used the store.
	Cluster string `json:"cluster"`
	// Epoch is described at topo.Topo.Epoch.
	Epoch int64 `json:"epoch"`
	Phase Phase `json:"phase,omitempty"`
	// Archive is the checksum of the archive that is being imported or that started this epoch.
	Archive string `json:"archive,omitempty"`
	// Unlogged is the result of the function Unlogged at the start of this epoch.
	Unlogged int64 `json:"unlogged,omitempty"`
}

// Op returns the operation that stores s.
func (s State) Op() (topo.Op, error) {
	value, err := json.Marshal(s)
	if err != nil {
		return topo.Op{}, fmt.Errorf("encode the topology state: %w", err)
	}
	return topo.Op{Key: stateKey, Value: value}, nil
}

// AsRestored returns the State that suspends an active store which holds an earlier version of the
// records.
func (s State) AsRestored() State { return State{Cluster: s.Cluster, Epoch: s.Epoch, Phase: Restored} }

// Stamp identifies a write. Each process rewrites a stamp key of its own together with the records
// that it changes, and never writes to a store that lacks its earlier writes. A restored store
// therefore cannot regain a lost stamp, however far other writers advance its revision.
type Stamp struct {
	Key      string `json:"key,omitempty"`
	Revision int64  `json:"revision,omitempty"`
}

// Checkpoint is the latest point in the store's history that a process has seen.
type Checkpoint struct {
	Cluster string        `json:"cluster"`
	At      topo.Position `json:"at"`
	Stamp   Stamp         `json:"stamp"`
}

// Header is the State and the stamps of a store at one revision.
type Header struct {
	State
	// StateRevision is the modification revision of the State, or 0 if the store has none.
	StateRevision int64
	// Revision is the revision of the store, and Latest is its most recent stamp.
	Revision int64
	Latest   Stamp
	stamps   map[string]int64
}

// Read returns the current Header of a store.
func Read(ctx context.Context, store topo.Store) (Header, error) {
	kvs, revision, err := store.List(ctx, prefix)
	if err != nil {
		return Header{}, fmt.Errorf("read the topology state: %w", err)
	}
	return Parse(kvs, revision)
}

// Parse extracts the Header from the result of a list. It ignores unrelated keys.
func Parse(kvs []topo.KV, revision int64) (Header, error) {
	h := Header{Revision: revision, stamps: map[string]int64{}}
	for _, kv := range kvs {
		switch {
		case kv.Key == stateKey:
			if err := json.Unmarshal(kv.Value, &h.State); err != nil {
				return Header{}, fmt.Errorf("the key %s cannot be decoded; delete it from etcd: %w", stateKey, err)
			}
			h.StateRevision = kv.ModRevision
		case strings.HasPrefix(kv.Key, stampsPrefix):
			h.stamps[kv.Key] = kv.ModRevision
			if kv.ModRevision > h.Latest.Revision {
				h.Latest = Stamp{Key: kv.Key, Revision: kv.ModRevision}
			}
		}
	}
	return h, nil
}

// Suspended reports whether the records must not be used.
func (h Header) Suspended() bool { return h.Phase != Active }

// Unchanged returns a transaction condition that the State has not changed since h was read.
func (h Header) Unchanged() topo.Cmp { return topo.Cmp{Key: stateKey, Revision: h.StateRevision} }

// Write replaces the State and returns the new Header. It returns topo.ErrConflict if the State has
// changed since h was read.
func (h Header) Write(ctx context.Context, store topo.Store, next State) (Header, error) {
	op, err := next.Op()
	if err != nil {
		return h, err
	}
	revision, err := store.Txn(ctx, []topo.Cmp{h.Unchanged()}, []topo.Op{op})
	if err != nil {
		return h, fmt.Errorf("write the topology state: %w", err)
	}
	h.State, h.StateRevision, h.Revision = next, revision, revision
	return h, nil
}

// Contains reports whether the store has a write from the same cluster and epoch.
func (h Header) Contains(s Stamp) bool { return h.stamps[s.Key] >= s.Revision }

// Lacks reports whether the store is behind a checkpoint of its own cluster.
func (h Header) Lacks(seen Checkpoint) bool {
	return seen.At.After(topo.Position{Epoch: h.Epoch, Revision: h.Revision}) ||
		h.Epoch == seen.At.Epoch && !h.Contains(seen.Stamp)
}

// diagnose returns the phase that an active store must enter, given what a process saw before it
// read h. populated means that a shard in the store has a primary.
func diagnose(seen Checkpoint, h Header, populated bool) Phase {
	switch {
	// A process that has seen no cluster has nothing to compare.
	case seen.Cluster == "":
		return Active
	case h.Cluster == "" && populated:
		return Restored // from before the cluster had an ID
	case h.Cluster != seen.Cluster && (populated || h.Epoch != 0):
		return Active // a tablet that was moved here must not suspend a working cluster
	case h.Cluster != seen.Cluster:
		return Lost
	case h.Lacks(seen):
		return Restored
	}
	return Active
}

// isPopulated reports whether any shard has a primary.
func isPopulated(ctx context.Context, store topo.Store) (bool, error) {
	kvs, _, err := store.List(ctx, topo.KeyspacesRange)
	if err != nil {
		return false, fmt.Errorf("list the shards of an unfamiliar topology: %w", err)
	}
	for _, kv := range kvs {
		rec := new(topov1.Shard)
		if topo.Classify(kv.Key) == topo.ClassShard && proto.Unmarshal(kv.Value, rec) == nil && rec.GetTerm() > 0 {
			return true, nil
		}
	}
	return false, nil
}

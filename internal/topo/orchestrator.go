package topo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"

	"google.golang.org/protobuf/proto"
)

// Limits on the entries of the policy record. Together with the limits on text lengths, they keep
// it well below the store's size limit.
const (
	maxModes        = 1024
	maxWindows      = 1024
	maxRecoveryAcks = 4096
)

// Policy returns the operator-defined orchestrator policy and its revision. If none is set, it
// returns an empty policy and 0.
func (t *Topo) Policy(ctx context.Context) (*orchv1.Policy, int64, error) {
	rec := new(orchv1.Policy)
	rev, err := t.read(ctx, "orchestrator policy", policyKey, rec)
	if errors.Is(err, ErrNotFound) {
		return new(orchv1.Policy), 0, nil
	}
	return rec, rev, err
}

// UpdatePolicy applies fn to the policy and writes it, retrying on conflict. An error from fn is
// returned unchanged.
func (t *Topo) UpdatePolicy(ctx context.Context, fn func(*orchv1.Policy) error) error {
	for {
		rec, rev, err := t.Policy(ctx)
		if err != nil {
			return err
		}
		if err := fn(rec); err != nil {
			return err
		}
		if len(rec.Modes) > maxModes || len(rec.Windows) > maxWindows || len(rec.Acknowledgements) > maxRecoveryAcks {
			return fmt.Errorf("orchestrator policy is limited to %d modes, %d maintenance windows and %d recovery "+
				"acknowledgements: %w", maxModes, maxWindows, maxRecoveryAcks, ErrInvalid)
		}
		if _, err = t.write(ctx, "orchestrator policy", policyKey, rec, rev); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// WatchPolicy sends the policy, which is empty if none is set, initially and after each change
// until ctx ends. If the record cannot be decoded, it sends the previous version. Without a
// previous version it sends nothing, because the restrictions are then unknown.
func (t *Topo) WatchPolicy(ctx context.Context) <-chan *orchv1.Policy {
	records := newDecoder[orchv1.Policy](t.log)
	return views(ctx, t.watchPrefix(ctx, policyKey), func(s snapshot) (*orchv1.Policy, bool) {
		kv, ok := s.kvs[policyKey]
		if !ok {
			return new(orchv1.Policy), true
		}
		rec := records.get(kv)
		return rec, rec != nil
	})
}

// RegisterNode writes a control node's record, which is deleted when the lease expires. It replaces
// any earlier record with the same name.
func (t *Topo) RegisterNode(ctx context.Context, rec *orchv1.ControlNode, lease LeaseID) error {
	if err := validateNodeName(rec.GetName()); err != nil {
		return err
	}
	key := nodeKey(rec.GetName())
	op, err := encode(key, rec)
	if err != nil {
		return err
	}
	op.Lease = lease
	if _, err := t.Txn(ctx, nil, []Op{op}); err != nil {
		return fmt.Errorf("register control node %s: %w", rec.GetName(), err)
	}
	return nil
}

// Nodes returns the registered control nodes, sorted by name.
func (t *Topo) Nodes(ctx context.Context) ([]*orchv1.ControlNode, error) {
	kvs, _, err := t.List(ctx, nodesPrefix)
	if err != nil {
		return nil, fmt.Errorf("list control nodes: %w", err)
	}
	var out []*orchv1.ControlNode
	for _, kv := range kvs {
		rec := new(orchv1.ControlNode)
		if err := proto.Unmarshal(kv.Value, rec); err != nil {
			return nil, fmt.Errorf("decode control node record %s: %w", kv.Key, err)
		}
		out = append(out, rec)
	}
	return out, nil
}

// WatchNodes sends the registered control nodes, sorted by name, initially and after each change
// until ctx ends.
func (t *Topo) WatchNodes(ctx context.Context) <-chan []*orchv1.ControlNode {
	records := newDecoder[orchv1.ControlNode](t.log)
	return views(ctx, t.watchPrefix(ctx, nodesPrefix), func(s snapshot) ([]*orchv1.ControlNode, bool) {
		out := make([]*orchv1.ControlNode, 0, len(s.kvs))
		for _, key := range slices.Sorted(maps.Keys(s.kvs)) {
			if rec := records.get(s.kvs[key]); rec != nil {
				out = append(out, rec)
			}
		}
		records.prune(s.kvs)
		return out, true
	})
}

// WorkflowsView is an immutable snapshot of all workflows at one revision.
type WorkflowsView struct {
	// Open holds the unfinished workflows by ID. Finished holds the finished ones, oldest first for
	// each ID.
	Open     map[string]*workflowv1.Workflow
	Finished []Finished
	// Reservations maps each reservation to the ID of the workflow that holds it.
	Reservations map[string]string
	Revision     int64
	// Epoch is described at Topo.Epoch.
	Epoch int64
}

// Finished is a finished workflow in a view. Successive views share the Record pointer while the
// record is unchanged.
type Finished struct {
	Record *workflowv1.Workflow
	// Revision is the revision of the write that finished the workflow. It orders workflows by
	// completion independently of clocks.
	Revision int64
}

// WatchWorkflows sends all workflows initially and after each change until ctx ends. Changes are
// coalesced for a slow receiver.
func (t *Topo) WatchWorkflows(ctx context.Context) <-chan *WorkflowsView {
	records := newDecoder[workflowv1.Workflow](t.log)
	return views(ctx, t.watchPrefix(ctx, workflowsPrefix), func(s snapshot) (*WorkflowsView, bool) {
		v := &WorkflowsView{
			Open: map[string]*workflowv1.Workflow{}, Reservations: map[string]string{}, Revision: s.revision,
		}
		v.Epoch = s.epoch
		for _, key := range slices.Sorted(maps.Keys(s.kvs)) {
			kv := s.kvs[key]
			if strings.HasPrefix(key, claimsPrefix) {
				continue
			}
			if reservation, ok := strings.CutPrefix(key, reservationsPrefix); ok {
				v.Reservations[reservation] = string(kv.Value)
			} else if id, ok := strings.CutPrefix(key, openPrefix); ok {
				putNotNil(v.Open, id, records.get(kv))
			} else if rec := records.get(kv); rec != nil {
				v.Finished = append(v.Finished, Finished{Record: rec, Revision: kv.ModRevision})
			}
		}
		records.prune(s.kvs)
		return v, true
	})
}

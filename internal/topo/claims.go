package topo

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// This file stores the claims that operations hold now, at claims/KEYSPACE/DATABASE/HOLDER.
// DATABASE is empty for claims on shards. A statement thus reads neither workflow records nor the
// claims in other databases. Package workflow/claim decides what the claims mean.

// The only modes of claim that a gateway may store, for its DDL statements.
const (
	ModeDefines = "defines"
	ModeRunsDDL = "runs DDL"
)

func claimScope(keyspace, database string) string {
	return claimsPrefix + keyspace + "/" + url.PathEscape(database) + "/"
}

// HolderOfKey returns the ID of the operation whose claims a key stores, or "" for any other key.
func HolderOfKey(key string) string {
	rest, isClaim := strings.CutPrefix(key, claimsPrefix)
	if parts := strings.SplitN(rest, "/", 3); isClaim && len(parts) == 3 {
		return parts[2]
	}
	return ""
}

func holdersByKey(id string, claims []*workflowv1.Claim) map[string]*workflowv1.Holder {
	holders := map[string]*workflowv1.Holder{}
	for _, c := range claims {
		key := claimScope(c.GetKeyspace(), c.GetDatabase()) + id
		if holders[key] == nil {
			holders[key] = &workflowv1.Holder{Id: &id}
		}
		holders[key].Claims = append(holders[key].Claims, c)
	}
	return holders
}

// HeldClaims returns those claims of an open workflow that apply in its present state. w may be
// nil.
func HeldClaims(w *workflowv1.Workflow) []*workflowv1.Claim {
	phase := w.GetOperation().GetName()
	if w.GetState() == workflowv1.State_STATE_IDLE {
		phase = w.GetStage()
	}
	var active *workflowv1.Step
	for _, s := range w.GetOperation().GetSteps() {
		state := s.GetState()
		if state == workflowv1.StepState_STEP_STATE_BEGUN || state == workflowv1.StepState_STEP_STATE_UNDOING {
			active = s
		}
	}
	return slices.DeleteFunc(slices.Clone(w.GetClaims()), func(c *workflowv1.Claim) bool {
		isForAnotherStep := c.GetStep() != "" && c.GetStep() != active.GetName()
		lacksUrgentStep := c.GetUrgent() && !active.GetUrgent()
		isForOtherOperations := len(c.GetOperations()) > 0 && !slices.Contains(c.GetOperations(), phase)
		isReleased := isForOtherOperations || slices.Contains(c.GetReleasedIn(), phase)
		return isForAnotherStep || lacksUrgentStep || isReleased
	})
}

func holdersOf(w *workflowv1.Workflow) map[string]*workflowv1.Holder {
	holders := holdersByKey(w.GetId(), HeldClaims(w))
	for _, h := range holders {
		h.Stage = w.Stage
		if w.GetState() == workflowv1.State_STATE_IDLE {
			h.IdleSince = w.GetOperation().GetEndedAt()
		}
	}
	return holders
}

// ClaimOps returns the writes that must be in the transaction that changes the record of an open
// workflow from before, which is nil for a new one, to after.
func ClaimOps(before, after *workflowv1.Workflow) ([]Op, error) {
	return holderOps(holdersOf(before), holdersOf(after))
}

func holderOps(before, after map[string]*workflowv1.Holder) (ops []Op, _ error) {
	for key := range before {
		if after[key] == nil {
			ops = append(ops, Op{Key: key, Delete: true})
		}
	}
	for key, h := range after {
		if proto.Equal(before[key], h) {
			continue
		}
		op, err := encode(key, h)
		if err != nil {
			return nil, err
		}
		ops = append(ops, op)
	}
	return ops, nil
}

// PutClaims stores the claims of a command that has no workflow, if conds hold. They end when the
// lock is released or lost.
func (l *Lock) PutClaims(ctx context.Context, id string, claims []*workflowv1.Claim, conds ...Cmp) error {
	ops, err := holderOps(nil, holdersByKey(id, claims))
	if err != nil {
		return err
	}
	for i := range ops {
		ops[i].Lease = l.lease
	}
	_, err = l.topo.Txn(ctx, conds, ops)
	return err
}

// Holders returns at least all claims that overlap the wanted ones. An operation can have several
// entries. The comparisons fail if such a claim is taken after the call.
func (t *Topo) Holders(
	ctx context.Context, wanted ...*workflowv1.Claim,
) (holders []*workflowv1.Holder, _ []Cmp, _ error) {
	scopes := map[string]bool{}
	for _, c := range wanted {
		if c.GetDatabase() == "" || len(wanted) > MaxSingleReads {
			scopes[claimsPrefix+c.GetKeyspace()+"/"] = true
			continue
		}
		scopes[claimScope(c.GetKeyspace(), "")] = true
		scopes[claimScope(c.GetKeyspace(), c.GetDatabase())] = true
	}
	var unchanged []Cmp
	for _, scope := range slices.Sorted(maps.Keys(scopes)) {
		if n := len(unchanged); n > 0 && strings.HasPrefix(scope, unchanged[n-1].Key) {
			continue // the whole keyspace has been read
		}
		kvs, revision, err := t.List(ctx, scope)
		if err != nil {
			return nil, nil, fmt.Errorf("list claims: %w", err)
		}
		found, err := decodeAll[workflowv1.Holder](kvs, nil)
		if err != nil {
			return nil, nil, err
		}
		holders = append(holders, found...)
		unchanged = append(unchanged, Cmp{Key: scope, Revision: revision, Prefix: true})
	}
	return holders, unchanged, nil
}

// WatchHolders sends the claims of the whole cluster, initially and after each change until ctx
// ends. The receiver must not modify them.
func (t *Topo) WatchHolders(ctx context.Context) <-chan []*workflowv1.Holder {
	records := newDecoder[workflowv1.Holder](t.log)
	return views(ctx, t.watchPrefix(ctx, claimsPrefix), func(s snapshot) (holders []*workflowv1.Holder, _ bool) {
		for _, kv := range s.kvs {
			if h := records.get(kv); h != nil {
				holders = append(holders, h)
			}
		}
		records.prune(s.kvs)
		return holders, true
	})
}

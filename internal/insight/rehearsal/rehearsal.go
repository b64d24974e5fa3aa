// Package rehearsal stores rehearsals in the topology, merges the gateways' reports, and decides
// whether a report is clean. Package gateway/mirror runs the statements, and ops/rehearse drives
// the gateways. See docs/design/rehearsal.md.
package rehearsal

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The values of Rehearsal.kind.
const (
	KindImport    = "import"
	KindReshard   = "reshard"
	KindPlacement = "placement"
	KindTablets   = "tablets"
)

// The states of a rehearsal.
const (
	Running  = rehearsalv1.State_STATE_RUNNING
	Stopping = rehearsalv1.State_STATE_STOPPING
	Finished = rehearsalv1.State_STATE_FINISHED
)

// Ranges of keys in the topology.
const (
	// RecordsRange holds the records by name.
	RecordsRange = topo.RehearsalsRange + "records/"
	// reportsRange holds the sealed report of each gateway, by rehearsal ID and run.
	reportsRange = topo.RehearsalsRange + "reports/"
)

// Read returns the last rehearsal with a name and its revision, or topo.ErrNotFound.
func Read(ctx context.Context, t *topo.Topo, name string) (*rehearsalv1.Rehearsal, int64, error) {
	kv, err := t.Get(ctx, RecordsRange+name)
	rec := new(rehearsalv1.Rehearsal)
	if err == nil {
		err = topo.Unmarshal(kv.Value, rec)
	}
	if err != nil {
		return nil, 0, fmt.Errorf("read the rehearsal of %s: %w", name, err)
	}
	return rec, kv.ModRevision, nil
}

// List returns all rehearsals, sorted by name.
func List(ctx context.Context, t *topo.Topo) ([]*rehearsalv1.Rehearsal, error) {
	kvs, _, err := t.List(ctx, RecordsRange)
	if err != nil {
		return nil, fmt.Errorf("list the rehearsals: %w", err)
	}
	all := make([]*rehearsalv1.Rehearsal, len(kvs))
	for i, kv := range kvs {
		all[i] = new(rehearsalv1.Rehearsal)
		if err := topo.Unmarshal(kv.Value, all[i]); err != nil {
			return nil, fmt.Errorf("decode %s: %w", kv.Key, err)
		}
	}
	return all, nil
}

// Write stores a record if its key is still at revision rev, which is 0 for a new name.
func Write(ctx context.Context, t *topo.Topo, rec *rehearsalv1.Rehearsal, rev int64) error {
	data, err := proto.Marshal(rec)
	if err == nil {
		key := RecordsRange + rec.GetName()
		_, err = t.Txn(ctx, []topo.Cmp{{Key: key, Revision: rev}}, []topo.Op{{Key: key, Value: data}})
	}
	if err != nil {
		return fmt.Errorf("store the rehearsal of %s: %w", rec.GetName(), err)
	}
	return nil
}

// Delete removes a rehearsal and its reports, if its record is still at revision rev.
func Delete(ctx context.Context, t *topo.Topo, rec *rehearsalv1.Rehearsal, rev int64) error {
	reports, _, err := t.List(ctx, reportsRange+rec.GetId()+"/")
	if err != nil {
		return err
	}
	key := RecordsRange + rec.GetName()
	ops := []topo.Op{{Key: key, Delete: true}}
	for _, kv := range reports {
		ops = append(ops, topo.Op{Key: kv.Key, Delete: true})
	}
	_, err = t.Txn(ctx, []topo.Cmp{{Key: key, Revision: rev}}, ops)
	return err
}

// Obstacle returns the reason why a rehearsal is not clean, or "" if it is.
func Obstacle(rec *rehearsalv1.Rehearsal) string {
	totals := rec.GetTotals()
	switch {
	case rec.GetState() != Finished:
		return "it has not finished"
	case Failures(totals) > 0:
		return fmt.Sprintf("%d statements were different and %d were refused",
			totals.GetDifferent(), totals.GetRefused())
	case totals.GetUnconfirmed() > 0:
		return fmt.Sprintf("%d mismatches could not be rechecked, because the other side did not catch up",
			totals.GetUnconfirmed())
	case len(rec.GetMissingGateways()) > 0:
		return "it lacks the results of " + prose.List(rec.GetMissingGateways(), 5)
	case totals.GetEqual() == 0:
		return "no read was compared"
	case totals.GetSkipped() > totals.GetEqual():
		return "most reads could not be compared"
	}
	return ""
}

// RequireClean returns a refusal unless the last rehearsal of an open workflow is clean. generation
// is that of the workflow's movement.
func RequireClean(ctx context.Context, t *topo.Topo, workflow string, generation uint32) error {
	w, _, err := t.Workflow(ctx, workflow)
	if err != nil {
		return err
	}
	rec, _, err := Read(ctx, t, workflow)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return err
	}
	// A name can be used again after a cancellation, and a reversal leaves other rows behind.
	isSameWorkflow := proto.Equal(rec.GetWorkflowCreatedAt(), w.GetCreatedAt())
	if !isSameWorkflow || rec.GetGeneration() != generation {
		return errcode.Refused("%s has not been rehearsed; run its \"rehearse\" command first", workflow)
	}
	if obstacle := Obstacle(rec); obstacle != "" {
		return errcode.Refused("the rehearsal of %s is not clean: %s; see \"rehearse --report\"", workflow, obstacle)
	}
	return nil
}

package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// pendingRestore is a restore of the whole cluster that has not finished.
type pendingRestore struct {
	// Spec is a backupv1.RestoreSpec in JSON. Workflow is empty until it has been started.
	Spec     string `json:"spec"`
	Workflow string `json:"workflow,omitempty"`
}

// checkSame fails if a repeated `up` asks for another restore than the pending one.
func (p *pendingRestore) checkSame(request *backupv1.RestoreSpec) error {
	pending := new(backupv1.RestoreSpec)
	if err := protojson.Unmarshal([]byte(p.Spec), pending); err != nil {
		return err
	}
	if request.GetSource().GetCluster() == "" {
		// planRestore has filled in the cluster that the first request left open.
		pending.Source.Cluster = new("")
	}
	if !proto.Equal(pending, request) {
		return fmt.Errorf("the directory holds an unfinished restore with other options; delete it with "+
			"`pelorus down --purge`: %w", ErrConfigMismatch)
	}
	return nil
}

// planRestore gives a new cluster the flavor, cells, keyspaces and shards of the archived one.
func planRestore(ctx context.Context, o Options, cluster *spec.Spec) (*pendingRestore, error) {
	repo, err := storage.Open(storage.Config{URL: o.Restore.GetSource().GetUrl(), KeyFile: o.Backup.KeyFile})
	if err != nil {
		return nil, err
	}
	a, err := backup.OpenArchive(ctx, repo, o.Restore.GetSource().GetCluster(), o.Restore.GetToTime())
	if err != nil {
		return nil, err
	}
	plan, err := a.Plan(ctx, o.Restore)
	if err != nil {
		return nil, err
	}
	archived, err := a.Topology(ctx, plan.GetSnapshot())
	if err != nil {
		return nil, err
	}
	keyspaces, cells := map[string]*spec.Keyspace{}, map[string]bool{}
	for _, c := range backups.RestoredShards(o.Restore, plan) {
		if name := c.GetShard().GetKeyspace(); keyspaces[name] == nil {
			keyspaces[name] = &spec.Keyspace{Name: name, Replicas: new(0)}
		}
		k := keyspaces[c.GetShard().GetKeyspace()]
		tablets, rdonly := 0, 0
		for _, t := range archived.Tablets {
			if t.GetKeyspace() != k.Name || t.GetShard() != c.GetShard().GetName() {
				continue
			}
			cells[t.GetCell()] = true
			tablets++
			if t.GetType() == topov1.TabletType_TABLET_TYPE_RDONLY {
				rdonly++
			}
		}
		k.Shards.Ranges = append(k.Shards.Ranges, c.GetShard().GetName())
		slices.Sort(k.Shards.Ranges)
		// A local keyspace has one layout for all its shards, so the largest shard decides. One of
		// its tablets is the primary.
		if k.Replicas, k.Rdonly = new(max(*k.Replicas, tablets-rdonly-1)), max(k.Rdonly, rdonly); o.Replicas != nil {
			k.Replicas, k.Rdonly = o.Replicas, 0
		}
		flavor := cmp.Or(cluster.Flavor, o.Flavor, spec.FlavorAuto)
		if flavor != spec.FlavorAuto && flavor != c.GetFlavor() {
			return nil, fmt.Errorf("shard %s was archived from %s, but the cluster's flavor is %s: %w",
				backup.Path(c.GetShard()), c.GetFlavor(), flavor, ErrWrongServer)
		}
		cluster.Flavor = c.GetFlavor()
	}
	cluster.Keyspaces = nil
	if len(o.Cells) == 0 && len(cells) > 0 {
		cluster.Cells = slices.Sorted(maps.Keys(cells))
	}
	for _, name := range slices.Sorted(maps.Keys(keyspaces)) {
		cluster.Keyspaces = append(cluster.Keyspaces, *keyspaces[name])
	}
	o.Restore.Source.Cluster = &a.Cluster
	text, err := protojson.Marshal(o.Restore)
	return &pendingRestore{Spec: string(text)}, err
}

// restore starts or resumes the pending restore and waits for it.
func (st *starter) restore(ctx context.Context, api *controlClient) error {
	if err := st.startTablets(ctx, st.d.state.byRole(RoleTablet)); err != nil {
		return err
	}
	pending := st.d.state.Restore
	w, err := st.beginRestore(ctx, api, pending)
	if err == nil {
		w, err = st.followRestore(ctx, api, w)
	}
	if err != nil {
		return fmt.Errorf("restore the cluster: %w", err)
	}
	if w.GetState() != workflowv1.State_STATE_DONE {
		return fmt.Errorf("restore the cluster: workflow %s is %s: %s", w.GetId(), workflow.StateName(w.GetState()),
			cmp.Or(w.GetOperation().GetError(), workflow.CurrentStep(w).GetLastError(), w.GetWaitingFor()))
	}
	result, _ := workflow.Facts(w.GetFacts()).Text(backups.FactResult)
	st.logf("%s", result)
	return st.d.saveRestore(ctx, nil)
}

func (d *directory) saveRestore(ctx context.Context, pending *pendingRestore) error {
	return d.update(ctx, func(s *state) error {
		s.Restore = pending
		return nil
	})
}

// followRestore waits until the workflow has no runnable step. It has no stall limit, because the
// workflow's steps have their own.
func (st *starter) followRestore(
	ctx context.Context, api *controlClient, w *workflowv1.Workflow,
) (*workflowv1.Workflow, error) {
	line := ""
	wait := progress.Wait{What: "workflow " + w.GetId() + " has finished", Report: st.report}
	err := wait.Until(ctx, func(ctx context.Context) error {
		for workflow.Next(w).Type != workflow.Nothing {
			detail, _ := workflow.Facts(w.GetFacts()).Text(backups.FactProgress)
			if now := strings.TrimSpace(workflow.CurrentStep(w).GetName() + " " + detail); now != line && now != "" {
				line = now
				st.logf("restore: %s", line)
			}
			if err := st.checkDependencies(); err != nil {
				return progress.Fatal(err)
			}
			res, err := api.workflows.GetWorkflow(ctx, connect.NewRequest(&controlv1.GetWorkflowRequest{
				Id: w.Id, ChangedSince: w.GetUpdatedAt(), Wait: durationpb.New(progress.ReportInterval),
			}))
			if err != nil {
				return unlessTransient(err)
			}
			w = res.Msg.GetWorkflow()
		}
		return nil
	})
	return w, err
}

// beginRestore returns the workflow of a pending restore. It starts a new one if the last was
// rolled back.
func (st *starter) beginRestore(
	ctx context.Context, api *controlClient, pending *pendingRestore,
) (*workflowv1.Workflow, error) {
	open, err := callControl(ctx, st, api.workflows.ListWorkflows,
		&controlv1.ListWorkflowsRequest{Kind: new(backups.KindRestore)})
	if err != nil {
		return nil, err
	}
	for _, w := range open.GetWorkflows() {
		pending.Workflow = w.GetId() // the last start may have ended before it saved the ID
	}
	if pending.Workflow != "" {
		// This fails unless the workflow waits for an operator.
		_, _ = api.workflows.ResumeWorkflow(ctx,
			connect.NewRequest(&controlv1.ResumeWorkflowRequest{Id: &pending.Workflow}))
		res, err := callControl(ctx, st, api.workflows.GetWorkflow,
			&controlv1.GetWorkflowRequest{Id: &pending.Workflow})
		if err != nil {
			return nil, err
		}
		if w := res.GetWorkflow(); !workflow.Final(w.GetState()) || w.GetState() == workflowv1.State_STATE_DONE {
			return w, nil
		}
	}
	request := new(backupv1.RestoreSpec)
	if err := protojson.Unmarshal([]byte(pending.Spec), request); err != nil {
		return nil, err
	}
	res, err := callControl(ctx, st, api.backups.RestoreBackup,
		&controlv1.RestoreBackupRequest{Spec: request, By: new("pelorus up")})
	if err != nil {
		return nil, err
	}
	for _, note := range res.GetPlan().GetNotes() {
		st.logf("note: %s", note)
	}
	pending.Workflow = res.GetWorkflow().GetId()
	return res.GetWorkflow(), st.d.saveRestore(ctx, pending)
}

// AddRestoreTablets starts empty tablets for the shards of a keyspace that a restore is about to
// create. A negative replicas selects the number that the keyspace original has. It keeps tablets
// that an earlier attempt has added.
func AddRestoreTablets(
	ctx context.Context, dir, original, keyspace string, shards []string, replicas int, w Waiting,
) error {
	add := func(ctx context.Context, st *starter) error {
		current := st.d.currentSpec(ctx)
		if k := current.Keyspace(original); k != nil && replicas < 0 {
			replicas = k.ReplicaCount()
		}
		replicas = max(replicas, 0)
		if replicas >= spec.MaxTabletsPerShard {
			return errors.New("too many replicas for a local cluster")
		}
		k := spec.Keyspace{Name: keyspace, Shards: spec.Shards{Ranges: shards}, Replicas: &replicas}
		return st.startShards(ctx, current, k)
	}
	// The workflow already waits for the tablets, so wait for another command instead of failing.
	// That command ends by itself if its processes stall.
	ctx, cancel := progress.WithTimeout(ctx, w.Timeout)
	defer cancel()
	wait := progress.Wait{What: "the tablets have started", Report: newStarter(w).report}
	return wait.Until(ctx, func(ctx context.Context) error {
		err := withCluster(ctx, dir, w, add)
		if errors.Is(err, ErrBusy) {
			return err
		}
		return progress.Fatal(err)
	})
}

package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxSyncWait limits how long SyncProvider waits for new assignments.
const maxSyncWait = 10 * time.Second

// reshardCheckTimeout limits how long ApplySpec reads table definitions.
const reshardCheckTimeout = 5 * time.Second

// reshardTrialTimeout limits how long a dry run of ApplySpec tries its reshards.
const reshardTrialTimeout = 15 * time.Second

var providerNamePattern = regexp.MustCompile(`^\w[\w.-]{0,252}$`)

// specService implements SpecService.
type specService struct{ *Server }

// ApplySpec implements the API.
func (s specService) ApplySpec(
	ctx context.Context, req *connect.Request[controlv1.ApplySpecRequest],
) (*connect.Response[controlv1.ApplySpecResponse], error) {
	next, err := s.parseSpec(req.Msg.GetDocument())
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	l := s.Reconciler()
	stored, _, err := l.Record(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := l.Observe(ctx, stored)
	if err != nil {
		return nil, err
	}
	choices := s.chooseShards(ctx, stored, next, cluster, req.Msg.GetDryRun())
	if err := s.checkNewKeyspaces(ctx, stored, next, cluster); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if err := s.checkNewReshards(ctx, stored, next, cluster); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	losses, err := s.undoLosses(ctx, stored, next, cluster)
	if err != nil {
		return nil, err
	}
	notes := slices.Concat(choices, losses, s.reshardNotes(ctx, stored, next, cluster, req.Msg.GetDryRun()))
	notes = append(notes, durabilityNotes(stored, next, cluster)...)
	res := &controlv1.ApplySpecResponse{Notes: notes}
	apply := func(rec *reconcilev1.Record) error {
		err := reconcile.Apply(rec, cluster, next, req.Msg)
		if _, isInvalid := errors.AsType[*spec.Error](err); isInvalid {
			return connect.NewError(connect.CodeInvalidArgument, err)
		}
		res.Generation = rec.Generation
		return err
	}
	if !req.Msg.GetDryRun() {
		return respond(res, l.Update(ctx, apply))
	}
	estimates := s.estimateReshards(ctx, stored, next, cluster)
	if err := apply(stored); err != nil {
		return nil, err
	}
	res.Plan, res.Notes = reconcile.Forecast(stored, cluster, time.Now())
	res.Notes = slices.Concat(res.Notes, notes, estimates)
	return connect.NewResponse(res), nil
}

// durabilityNotes warns of the keyspaces that next leaves without semi-sync by default.
func durabilityNotes(stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster) (notes []*specv1.Note) {
	for _, k := range next.Keyspaces {
		var policy topov1.Durability
		// The reconciler withdraws a policy that it has set itself.
		isPinned := stored.GetKeyspaces()[k.Name].GetPinnedDurability()
		if seen := cluster.Keyspaces[k.Name]; seen != nil && !isPinned {
			policy = seen.Record.GetDurability()
		}
		// The stored policy stays if the file has none.
		if !durability.LacksSemiSyncByDefault(cmp.Or(k.DurabilityPolicy(), policy), k.ReplicaCount()) {
			continue
		}
		notes = append(notes, &specv1.Note{
			Kind: specv1.NoteKind_NOTE_KIND_SCHEDULED.Enum(), Scope: &k.Name,
			Message: new("keyspace " + k.Name + " has one replica in each shard and so no semi-sync, and a failover " +
				"can lose acknowledged commits; add a replica, or set its durability to semi_sync or none"),
		})
	}
	return notes
}

// checkNewKeyspaces returns a *spec.Error for a keyspace that next adds and that cannot be created.
func (s *Server) checkNewKeyspaces(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster,
) error {
	previous, _ := spec.Parse(stored.GetDocument())
	for i, k := range next.Keyspaces {
		seen := cmp.Or(cluster.Keyspaces[k.Name], &reconcile.Keyspace{})
		if seen.Record != nil || seen.Restore != nil {
			continue
		}
		path := fmt.Sprintf("keyspaces[%d].", i)
		if d, err := s.Topo.Database(ctx, k.Name); err == nil && d.Keyspace != k.Name {
			return next.Errorf(path+"name", "keyspace %s has a database named %s; choose another name",
				d.Keyspace, d.Name)
		}

		// This node cannot read a storage that the spec has yet to give it.
		hasStorage := previous != nil && previous.Backups.URL == next.Backups.URL && stored.GetStatus().GetConverged()
		if k.Restore.Keyspace == "" || !hasStorage || previous.Keyspace(k.Name) != nil {
			continue
		}
		trial := reconcile.RestoreRequest(&k)
		trial.DryRun = new(true)
		if err := s.dispatch(ctx, trial); err != nil {
			return next.Errorf(path+"restore", "%v", err)
		}
	}
	return nil
}

// checkNewReshards returns a *spec.Error if a table prevents a reshard that next asks for. A shard
// that is down or slow rejects no spec, because the workflow repeats these checks.
func (s *Server) checkNewReshards(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster,
) error {
	ctx, cancel := context.WithTimeout(ctx, reshardCheckTimeout)
	defer cancel()
	for i, k := range next.Keyspaces {
		wanted := reconcile.NewReshard(stored, cluster, &k)
		if wanted == nil {
			continue
		}
		err := reshard.CheckSources(ctx, s.movementDeps(), wanted)
		if _, hasObstacles := errors.AsType[*preflight.ReportError](err); hasObstacles {
			return next.Errorf(fmt.Sprintf("keyspaces[%d].shards", i), "%v", err)
		}
	}
	return nil
}

// reshardNotes names the reverts that the new reshards of a spec will prevent. For a dry run, it
// adds the obstacles on targets that already exist. Those reject no spec, because the same spec may
// remove them, for example by upgrading the servers.
func (s *Server) reshardNotes(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster, isDryRun bool,
) (notes []*specv1.Note) {
	ctx, cancel := context.WithTimeout(ctx, reshardTrialTimeout)
	defer cancel()
	for _, k := range next.Keyspaces {
		wanted := reconcile.NewReshard(stored, cluster, &k)
		if wanted == nil {
			continue
		}
		add := func(kind specv1.NoteKind, message string) {
			notes = append(notes, &specv1.Note{Kind: &kind, Scope: &k.Name, Message: &message})
		}
		seen := cluster.Keyspaces[k.Name]
		claims := claim.Reshard(k.Name, slices.Concat(wanted.GetSourceShards(), wanted.GetTargetShards()))
		for _, warning := range claim.BlockedReverts(claims, seen.Holders, "") {
			add(specv1.NoteKind_NOTE_KIND_SCHEDULED, warning)
		}

		getsNewServers := func(target string) bool {
			_, isKeptForUndo := stored.GetKeyspaces()[k.Name].GetKept()[target]
			return isKeptForUndo || seen.Shards[target] == nil || seen.Shards[target].Record.GetPrimary() == ""
		}
		// Separate key ranges become several reshards, which one request cannot describe.
		canTry := reshard.Check(wanted) == nil && !slices.ContainsFunc(wanted.GetTargetShards(), getsNewServers)
		if !isDryRun || !canTry {
			continue
		}
		err := s.dispatch(ctx, &controlv1.CreateReshardRequest{
			Id: new(run.NewID(k.Name, "reshard", time.Now())), DryRun: new(true),
			SourceShards: wanted.GetSourceShards(), TargetShards: wanted.GetTargetShards(),
		})
		if rpc, ok := errors.AsType[*connect.Error](err); ok {
			err = cmp.Or(rpc.Unwrap(), err) // without the name of the RPC status
		}
		// The plan itself lists the operations that are in the way.
		if err != nil && !errcode.Has(err, errcode.WorkflowConflict) {
			add(specv1.NoteKind_NOTE_KIND_WAITING, "the reshard has not passed its checks: "+prose.OneLine(err.Error()))
		}
	}
	return notes
}

// estimateReshards states the rows, the disk space and the time of the new reshards of a spec.
func (s *Server) estimateReshards(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster,
) (notes []*specv1.Note) {
	ctx, cancel := context.WithTimeout(ctx, reshardTrialTimeout)
	defer cancel()
	for _, k := range next.Keyspaces {
		wanted := reconcile.NewReshard(stored, cluster, &k)
		if wanted == nil {
			continue
		}
		add := func(message string) {
			notes = append(notes,
				&specv1.Note{Kind: specv1.NoteKind_NOTE_KIND_SCHEDULED.Enum(), Scope: &k.Name, Message: &message})
		}
		e, err := reshard.Estimate(ctx, s.movementDeps(), wanted, 1+k.ReplicaCount()+k.Rdonly)
		if err != nil {
			add("the size of the reshard is unknown: " + prose.OneLine(err.Error()))
			continue
		}
		for _, line := range e.Lines() {
			add(line.Topic + " of the reshard: " + line.Text)
		}
	}
	return notes
}

// parseSpec adds the checks that depend on this node to those of spec.Parse.
func (s *Server) parseSpec(document string) (*spec.Spec, error) {
	next, err := spec.Parse(document)
	if err != nil {
		return nil, err
	}
	if release, isSet := upgrade.OfRelease(next.Release).Get(); isSet {
		if err := upgrade.Admit(release, s.ClusterVersion.Version()); err != nil {
			return nil, next.Errorf("release", "%v", err)
		}
	}
	if schedule := next.Backups.Schedule; schedule != "" {
		if _, err := backups.ParseSchedule(schedule); err != nil {
			return nil, next.Errorf("backups.schedule", "%v", err)
		}
	}
	return next, nil
}

// GetSpec implements the API.
func (s specService) GetSpec(
	ctx context.Context, _ *connect.Request[controlv1.GetSpecRequest],
) (*connect.Response[controlv1.GetSpecResponse], error) {
	store := s.Reconciler().Store
	rec, _, err := store.Record(ctx)
	if err != nil {
		return nil, err
	}
	reports, err := store.Reports(ctx)
	if err != nil {
		return nil, err
	}
	res := &controlv1.GetSpecResponse{
		Document: rec.Document, Generation: rec.Generation, Status: rec.GetStatus(), Events: rec.GetEvents(),
	}
	keyspaces := s.Fleet.Keyspaces()
	for _, report := range reports {
		mode, isRestricted := rec.GetProviderModes()[report.GetProvider()]
		if !isRestricted {
			mode = specv1.ProviderMode_PROVIDER_MODE_ACTIVE
		}
		p := &controlv1.ProviderStatus{
			Report: report, Responding: new(reconcile.IsCurrent(report, time.Now())), Mode: &mode,
		}
		for _, m := range rec.GetMembers() {
			instance := m.GetInstance()
			if m.GetProvider() != report.GetProvider() || m.GetPhase() == reconcilev1.Phase_PHASE_RETIRED {
				continue
			}
			p.Running = append(p.Running, instance.GetName())
			view := keyspaces[instance.GetKeyspace()]
			if view != nil && view.Shards[instance.GetShard()].GetPrimary() == instance.GetName() {
				p.Primaries = append(p.Primaries, instance.GetName())
			}
		}
		res.Providers = append(res.Providers, p)
	}
	return connect.NewResponse(res), nil
}

// specStatus returns the reconciler's status. It is nil without a spec, and while etcd is down.
func (s *Server) specStatus(ctx context.Context) *specv1.Status {
	ctx, cancel := s.Topo.WithTimeout(ctx, probeTimeout, 2)
	defer cancel()
	rec, _, err := s.Reconciler().Record(ctx)
	if err != nil {
		return nil
	}
	return rec.GetStatus()
}

// ApproveCutover implements the API.
func (s specService) ApproveCutover(
	ctx context.Context, req *connect.Request[controlv1.ApproveCutoverRequest],
) (*connect.Response[controlv1.ApproveCutoverResponse], error) {
	res := new(controlv1.ApproveCutoverResponse)
	return respond(res, s.Reconciler().Update(ctx, func(rec *reconcilev1.Record) error {
		id, err := reconcile.Approve(rec, req.Msg, time.Now())
		res.Workflow = &id
		return err
	}))
}

func (s *Server) checkProvider(name string) error {
	if !providerNamePattern.MatchString(name) {
		return connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("%.64q is not the name of a provider", name))
	}
	return nil
}

// SetProviderMode implements the API.
func (s specService) SetProviderMode(
	ctx context.Context, req *connect.Request[controlv1.SetProviderModeRequest],
) (*connect.Response[controlv1.SetProviderModeResponse], error) {
	name, mode := req.Msg.GetProvider(), req.Msg.GetMode()
	if err := s.checkProvider(name); err != nil {
		return nil, err
	}
	store := s.Reconciler().Store
	switch mode {
	case specv1.ProviderMode_PROVIDER_MODE_ACTIVE, specv1.ProviderMode_PROVIDER_MODE_REMOVED:
	case specv1.ProviderMode_PROVIDER_MODE_DRAINED, specv1.ProviderMode_PROVIDER_MODE_EVACUATED:
		reports, err := store.Reports(ctx)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(reports, func(r *specv1.Report) bool { return r.GetProvider() == name }) {
			return nil, errcode.New(errcode.RecordMissing, "host", name)
		}
	default:
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("mode must be active, drained, evacuated or removed"))
	}
	err := store.Update(ctx, func(rec *reconcilev1.Record) error {
		if rec.ProviderModes == nil {
			rec.ProviderModes = map[string]specv1.ProviderMode{}
		}
		reconcile.ResetStatus(rec)
		rec.ProviderModes[name] = mode
		if mode == specv1.ProviderMode_PROVIDER_MODE_ACTIVE {
			delete(rec.ProviderModes, name)
		}
		return nil
	})
	if err == nil && mode == specv1.ProviderMode_PROVIDER_MODE_REMOVED {
		err = store.DeleteReport(ctx, name)
	}
	return respond(&controlv1.SetProviderModeResponse{}, err)
}

// SyncProvider implements the API.
func (s specService) SyncProvider(
	ctx context.Context, req *connect.Request[controlv1.SyncProviderRequest],
) (*connect.Response[controlv1.SyncProviderResponse], error) {
	report := req.Msg.GetReport()
	if err := s.checkReporter(ctx, report); err != nil {
		return nil, err
	}
	if err := s.checkProvider(report.GetProvider()); err != nil {
		return nil, err
	}
	store := s.Reconciler().Store
	if err := store.PutReport(ctx, report); err != nil {
		return nil, err
	}
	waitCtx, cancel := context.WithTimeout(ctx, min(req.Msg.GetWait().AsDuration(), maxSyncWait))
	defer cancel()
	var changes <-chan topo.Range
	for {
		// The watch only wakes the call. Assignments from a lagging one could restart a primary.
		rec, _, err := store.Record(ctx)
		if err != nil {
			return nil, err
		}
		res := &controlv1.SyncProviderResponse{Instances: reconcile.Assignments(rec, s.Topo.Epoch(), report)}
		if s.Hosts != nil {
			if err := s.Hosts.FollowAssignments(ctx, report, res.GetInstances()); err != nil {
				return nil, fmt.Errorf("give host %s the secrets of its shards: %w", report.GetProvider(), err)
			}
		}
		encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(res)
		if err != nil {
			return nil, err
		}
		res.Revision = new(int64(xxhash.Sum64(encoded)))
		if res.GetRevision() != req.Msg.GetKnownRevision() || waitCtx.Err() != nil {
			return connect.NewResponse(res), nil
		}
		if changes == nil {
			changes = s.Topo.WatchRange(waitCtx, topo.SpecKey)
		}
		select {
		case <-changes:
		case <-waitCtx.Done():
		}
	}
}

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// catchUpTimeout is how long a request waits for recent commits to be archived.
	catchUpTimeout = 10 * time.Second
	// defaultFindLimit and maxFindLimit apply to FindTransactionsRequest.limit.
	defaultFindLimit, maxFindLimit = 100, 10_000
)

func invalid(err error) error { return connect.NewError(connect.CodeInvalidArgument, err) }

// List describes the backups and restorable times in an archive. only selects a keyspace, and ""
// all. The keyspaces in extra are listed even if the archive lacks them.
func List(ctx context.Context, a backup.Archive, only string, extra ...string) (*controlv1.ListBackupsResponse, error) {
	res := &controlv1.ListBackupsResponse{Url: new(a.Repo.URL()), Encrypted: new(a.Repo.Encrypted()),
		Cluster: &a.Cluster}
	if err := a.Repo.Check(ctx); err != nil {
		return nil, err
	}
	others, _ := backup.Clusters(ctx, a.Repo, a.Cluster) // damage there must not hide this archive
	for _, c := range others {
		res.OtherClusters = append(res.OtherClusters, &controlv1.ArchivedCluster{
			Id: &c.Cluster, Active: &controlv1.TimeRange{
				From: timestamppb.New(time.UnixMicro(c.Range.From)), To: timestamppb.New(time.UnixMicro(c.Range.To)),
			},
		})
	}
	catalog, err := a.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	names, err := a.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	names = slices.Compact(slices.Sorted(slices.Values(append(names, extra...))))
	if only != "" {
		if !slices.Contains(names, only) {
			return nil, errcode.New(errcode.RecordMissing, "keyspace", only)
		}
		names = []string{only}
	}
	for _, name := range names {
		inv, err := catalog.Inventory(ctx, name)
		if err != nil {
			return nil, err
		}
		k := &controlv1.KeyspaceBackups{Keyspace: &name}
		for _, b := range inv.Backups {
			bytes, stored := sizes(b.Manifest)
			k.Backups = append(k.Backups,
				&controlv1.Backup{Manifest: b.Manifest, Bytes: &bytes, StoredBytes: &stored,
					Verification: b.Verification})
		}
		for _, r := range catalog.Restorable(inv) {
			// Clients show milliseconds, and a time that they show must be in the range.
			from, to := time.UnixMilli((r.From+999)/1000), time.UnixMilli(r.To/1000)
			if !to.Before(from) {
				k.Restorable = append(k.Restorable,
					&controlv1.TimeRange{From: timestamppb.New(from), To: timestamppb.New(to)})
			}
		}
		res.Keyspaces = append(res.Keyspaces, k)
	}
	return res, nil
}

// ListBackups implements the API.
func (m *Manager) ListBackups(
	ctx context.Context, req *connect.Request[controlv1.ListBackupsRequest],
) (*connect.Response[controlv1.ListBackupsResponse], error) {
	if m.repo == nil {
		return connect.NewResponse(&controlv1.ListBackupsResponse{}), nil
	}
	a, err := m.archive()
	if err != nil {
		return nil, err
	}
	m.demandIdleReports()
	views := m.Fleet.Keyspaces()
	res, err := List(ctx, a, req.Msg.GetKeyspace(), slices.Collect(maps.Keys(views))...)
	if err != nil {
		return nil, err
	}
	for _, k := range res.GetKeyspaces() {
		view := views[k.GetKeyspace()]
		if view == nil {
			continue
		}
		k.Schedule = view.Record.GetBackupSchedule()
		k.Archives = m.shardArchives(view)
		var s keyspaceState
		for _, b := range k.GetBackups() {
			s.backups = append(s.backups, backup.Backup{Manifest: b.GetManifest(), Verification: b.GetVerification()})
		}
		if due, _ := nextBackup(k.GetSchedule(), s.newest(), time.Now()); !due.IsZero() {
			k.NextBackupAt = timestamppb.New(due)
		}
	}
	return connect.NewResponse(res), nil
}

// begin starts a workflow, or returns the steps of its dry run.
func (m *Manager) begin(
	ctx context.Context, req run.Request, dry bool,
) (*workflowv1.Workflow, []*controlv1.Step, error) {
	if dry {
		steps, err := m.Workflows.DryRun(ctx, req)
		return nil, m.Steps(steps), err
	}
	w, err := m.Workflows.Begin(ctx, req)
	return w, nil, err
}

// checkKeyspace fails unless backups are configured and the keyspace exists.
func (m *Manager) checkKeyspace(ctx context.Context, name string) error {
	if _, err := m.archive(); err != nil {
		return err
	}
	if err := topo.ValidateKeyspaceName(name); err != nil {
		return err
	}
	_, _, err := m.Topo.Keyspace(ctx, name)
	if errors.Is(err, topo.ErrNotFound) {
		return errcode.Wrap(errcode.RecordMissing, err, "keyspace", name)
	}
	return err
}

// CreateBackup implements the API.
func (m *Manager) CreateBackup(
	ctx context.Context, req *connect.Request[controlv1.CreateBackupRequest],
) (*connect.Response[controlv1.CreateBackupResponse], error) {
	if err := m.checkKeyspace(ctx, req.Msg.GetKeyspace()); err != nil {
		return nil, err
	}
	if own := (Limits{}).with(req.Msg.GetLimits()); own != (Limits{}) {
		if err := own.validate(); err != nil {
			return nil, invalid(err)
		}
	}
	r := backupRequest(req.Msg.GetKeyspace(), req.Msg, req.Msg.GetBy())
	w, steps, err := m.begin(ctx, r, req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	id := cmp.Or(w.GetId(), r.ID) // a dry run has no workflow
	return connect.NewResponse(&controlv1.CreateBackupResponse{Workflow: w, Steps: steps, Id: &id}), nil
}

// keyspaceOf returns the keyspace of a request that names a keyspace, a backup or both.
func keyspaceOf(keyspace, id string) (*string, error) {
	prefix, _, _ := strings.Cut(id, ".")
	keyspace = cmp.Or(keyspace, prefix)
	return &keyspace, topo.ValidateKeyspaceName(keyspace)
}

// VerifyBackup implements the API.
func (m *Manager) VerifyBackup(
	ctx context.Context, req *connect.Request[controlv1.VerifyBackupRequest],
) (*connect.Response[controlv1.VerifyBackupResponse], error) {
	spec := cmp.Or(req.Msg.GetSpec(), new(backupv1.VerifySpec))
	a, err := m.archive()
	if err != nil {
		return nil, err
	}
	if spec.Keyspace, err = keyspaceOf(spec.GetKeyspace(), spec.GetId()); err != nil {
		return nil, err
	}
	backups, _, err := a.Backups(ctx, spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	if spec.GetId() == "" && len(backups) > 0 {
		spec.Id = backups[len(backups)-1].Id
	}
	if !slices.ContainsFunc(backups, func(b backup.Backup) bool { return b.GetId() == spec.GetId() }) {
		return nil, refusef("there is no backup %s; see \"pelorus backup list\"",
			cmp.Or(spec.GetId(), "of "+spec.GetKeyspace()))
	}
	w, steps, err := m.begin(ctx, verifyRequest(spec, req.Msg.GetBy()), req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.VerifyBackupResponse{Workflow: w, Steps: steps}), nil
}

// PruneBackups implements the API.
func (m *Manager) PruneBackups(
	ctx context.Context, req *connect.Request[controlv1.PruneBackupsRequest],
) (*connect.Response[controlv1.PruneBackupsResponse], error) {
	spec := cmp.Or(req.Msg.GetSpec(), new(backupv1.PruneSpec))
	a, err := m.archive()
	if err != nil {
		return nil, err
	}
	if spec.Keyspace, err = keyspaceOf(spec.GetKeyspace(), spec.GetId()); err != nil {
		return nil, err
	}
	if known, err := a.Keyspaces(ctx); err != nil || !slices.Contains(known, spec.GetKeyspace()) {
		return nil, cmp.Or(err, refusef("the storage has no backups of keyspace %s", spec.GetKeyspace()))
	}
	if spec.GetKeepFor().AsDuration() < 0 {
		return nil, invalid(errors.New("the retention period must not be negative"))
	}
	if view := m.Fleet.Keyspaces()[spec.GetKeyspace()]; view != nil && spec.Keep == nil && spec.KeepFor == nil {
		if s := view.Record.GetBackupSchedule(); s != nil {
			spec.Keep, spec.KeepFor = s.Keep, s.KeepFor
		}
	}
	w, steps, err := m.begin(ctx, pruneRequest(spec, req.Msg.GetBy()), req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.PruneBackupsResponse{Workflow: w, Steps: steps}), nil
}

// SetBackupSchedule implements the API.
func (m *Manager) SetBackupSchedule(
	ctx context.Context, req *connect.Request[controlv1.SetBackupScheduleRequest],
) (*connect.Response[controlv1.SetBackupScheduleResponse], error) {
	keyspace, schedule := req.Msg.GetKeyspace(), req.Msg.GetSchedule()
	if err := m.checkKeyspace(ctx, keyspace); err != nil {
		return nil, err
	}
	res := new(controlv1.SetBackupScheduleResponse)
	if schedule != nil {
		if _, err := ParseSchedule(schedule.GetWhen()); err != nil {
			return nil, invalid(err)
		}
		if schedule.GetKeepFor().AsDuration() < 0 {
			return nil, invalid(errors.New("the retention period must not be negative"))
		}
		a, _ := m.archive() // checkKeyspace has succeeded
		if backups, _, err := a.Backups(ctx, keyspace); err == nil {
			due, _ := nextBackup(schedule, (&keyspaceState{backups: backups}).newest(), time.Now())
			res.NextBackupAt = timestamppb.New(due)
		}
	}
	if req.Msg.GetDryRun() {
		return connect.NewResponse(res), nil
	}
	if err := m.Topo.UpdateKeyspace(ctx, keyspace, func(k *topov1.Keyspace) error {
		k.BackupSchedule = schedule
		return nil
	}); err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}

// awaitArchived briefly waits until a live keyspace is archived up to t, so that a request covers
// the commits that precede it. A shard that is down only delays the request.
func (m *Manager) awaitArchived(ctx context.Context, a backup.Archive, keyspace string, t time.Time) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	var wakes sync.WaitGroup
	for _, s := range servingShards(m.Fleet.Keyspaces()[keyspace]) {
		wakes.Go(func() { m.pollShard(ctx, s, false) })
	}
	wakes.Wait()
	_ = retry.Poll(ctx, pollInterval, func() (bool, error) {
		for _, s := range servingShards(m.Fleet.Keyspaces()[keyspace]) {
			if head, _, err := a.Log(backup.RefOf(s)).Head(ctx); err != nil || head.Time < t.UnixMicro() {
				return false, err
			}
		}
		return a.TopologyKnownAt(ctx, t)
	})
}

// FindTransactions implements the API.
func (m *Manager) FindTransactions(
	ctx context.Context, req *connect.Request[controlv1.FindTransactionsRequest],
) (*connect.Response[controlv1.FindTransactionsResponse], error) {
	a, err := m.archive()
	if err != nil {
		return nil, err
	}
	m.awaitArchived(ctx, a, req.Msg.GetKeyspace(), time.Now())
	res, err := Find(ctx, a, req.Msg)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}

// Find searches an archive for notable transactions.
func Find(
	ctx context.Context, a backup.Archive, req *controlv1.FindTransactionsRequest,
) (*controlv1.FindTransactionsResponse, error) {
	pattern, err := regexp.Compile("(?is)" + req.GetMatch())
	if err != nil {
		return nil, invalid(fmt.Errorf("invalid pattern: %w", err))
	}
	if known, err := a.Keyspaces(ctx); err != nil || !slices.Contains(known, req.GetKeyspace()) {
		return nil, cmp.Or(err, refusef("the storage has no binlogs of keyspace %s", req.GetKeyspace()))
	}
	during := backup.Range{From: req.GetSince().AsTime().UnixMicro(), To: math.MaxInt64 - 1}
	if req.Until != nil {
		during.To = req.GetUntil().AsTime().UnixMicro()
	}
	catalog, err := a.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	matches := func(logged string) bool {
		text, isUsers := backup.UserStatement(logged)
		return isUsers && pattern.MatchString(text)
	}
	found, err := catalog.Find(ctx, req.GetKeyspace(), during,
		int(min(cmp.Or(req.GetLimit(), defaultFindLimit), maxFindLimit)), matches)
	res := new(controlv1.FindTransactionsResponse)
	for _, n := range found {
		n.Text, _ = backup.UserStatement(n.Text)
		res.Transactions = append(res.Transactions, &controlv1.FoundTransaction{
			Time: timestamppb.New(time.UnixMicro(n.Time)), Shard: new(n.Shard.GetName()), Gtid: &n.GTID, Text: &n.Text,
			Database: &n.Database,
		})
	}
	return res, err
}

func validateRestore(spec *backupv1.RestoreSpec) error {
	for _, name := range spec.GetKeyspaces() {
		if err := topo.ValidateKeyspaceName(name); err != nil {
			return err
		}
	}
	switch {
	case spec.ToTime != nil && spec.GetBefore() != "":
		return invalid(errors.New("specify either a time or a transaction, not both"))
	case spec.Into == nil:
		return nil
	case len(spec.GetKeyspaces()) != 1:
		return invalid(errors.New("exactly one keyspace can be restored under a new name"))
	}
	return topo.ValidateKeyspaceName(spec.GetInto())
}

// sourceArchive returns the archive that a restore reads. Anything less than a whole cluster comes
// from the cluster's own archive unless the spec names another.
func (m *Manager) sourceArchive(ctx context.Context, spec *backupv1.RestoreSpec) (backup.Archive, error) {
	wholeCluster := spec.Into == nil && spec.Part == nil
	if source := spec.GetSource(); source.GetUrl() != "" || source.GetCluster() != "" || wholeCluster {
		repo, err := m.sourceRepo(source)
		if err != nil {
			return backup.Archive{}, err
		}
		return backup.OpenArchive(ctx, repo, source.GetCluster(), spec.GetToTime())
	}
	a, err := m.archive()
	if err != nil {
		return a, err
	}
	t := time.Now()
	if spec.ToTime != nil && spec.GetToTime().AsTime().Before(t) {
		t = spec.GetToTime().AsTime()
	}
	var waits sync.WaitGroup
	for _, keyspace := range spec.GetKeyspaces() {
		waits.Go(func() { m.awaitArchived(ctx, a, keyspace, t) })
	}
	waits.Wait()
	return a, a.Repo.Check(ctx)
}

// RestoreBackup implements the API. It plans the restore before it starts the workflow, so that a
// time out of range is an error of the call.
func (m *Manager) RestoreBackup(
	ctx context.Context, req *connect.Request[controlv1.RestoreBackupRequest],
) (*connect.Response[controlv1.RestoreBackupResponse], error) {
	spec := cmp.Or(req.Msg.GetSpec(), new(backupv1.RestoreSpec))
	if err := validateRestore(spec); err != nil {
		return nil, err
	}
	if spec.Part != nil {
		return m.restorePart(ctx, req.Msg)
	}
	if err := m.checkTarget(ctx, spec); err != nil {
		return nil, err
	}
	a, err := m.sourceArchive(ctx, spec)
	if err != nil {
		return nil, err
	}
	plan, err := a.Plan(ctx, spec)
	if err != nil {
		others, _ := backup.Clusters(ctx, a.Repo, a.Cluster) // only a hint
		for _, c := range others {
			err = fmt.Errorf("%w; --cluster %s reads the archive of another cluster (%s)", err, c.Cluster, c.Range)
		}
		return nil, err
	}
	data, err := proto.Marshal(plan)
	if err != nil {
		return nil, err
	}
	first, _, _ := strings.Cut(slices.Min(slices.Collect(maps.Keys(RestoredShards(spec, plan)))), "/")
	r := run.Request{
		ID: run.NewID(first, "restore", time.Now()), Kind: KindRestore, Spec: spec, By: req.Msg.GetBy(),
		Title:        "restore the cluster to " + backup.FormatTime(plan.GetPoint().AsTime()),
		Reservations: []string{"restore into " + cmp.Or(spec.GetInto(), "the cluster")},
		Facts:        workflow.Facts{factPlan: workflow.Data(data), FactPoint: workflow.Time(plan.GetPoint().AsTime())},
	}
	if spec.Into != nil {
		r.Title = strings.Replace(r.Title, "the cluster", spec.GetKeyspaces()[0]+" as "+spec.GetInto(), 1)
	}
	w, steps, err := m.begin(ctx, r, req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.RestoreBackupResponse{Workflow: w, Steps: steps, Plan: plan}), nil
}

// RestorePlan returns the plan of a restore workflow. It returns nil if the workflow has finished
// and dropped it.
func RestorePlan(w *workflowv1.Workflow) *backupv1.Plan {
	plan := new(backupv1.Plan)
	if data, ok := workflow.Facts(w.GetFacts()).Data(factPlan); !ok || proto.Unmarshal(data, plan) != nil {
		return nil
	}
	return plan
}

// CheckClone fails unless a replica of the shard can be built from the backups.
func (m *Manager) CheckClone(ctx context.Context, shard *topov1.Shard) error {
	a, err := m.archive()
	if err != nil {
		return err
	}
	_, err = a.Current(ctx, backup.RefOf(shard))
	return err
}

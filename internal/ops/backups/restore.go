package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factPlan is the backupv1.Plan. factCreated is the creation time of the new keyspaces, by
	// which the workflow recognizes their records.
	factPlan, factCreated = "plan", "created_at"
	// tabletsTimeout is how long a restore waits for its tablets before it waits for an operator.
	tabletsTimeout = 10 * time.Minute
)

// restore is one execution of a restore step.
type restore struct {
	*Manager
	work *run.Work
	spec *backupv1.RestoreSpec
	plan *backupv1.Plan
	// cuts holds the restored shards by their new KEYSPACE/SHARD.
	cuts map[string]*backupv1.Cut
}

func (m *Manager) restoreSteps() []run.Step {
	step := func(s workflow.Step, limit time.Duration, do func(*restore, context.Context) error) run.Step {
		return run.Step{Step: s, Timeout: limit, Do: m.withRestore(do)}
	}
	stage := step(workflow.Step{
		Name: "restore", Tries: maxAttempts,
		Changes: "each tablet restores the backup into a separate directory and replays the archived binlog",
	}, copyTimeout, (*restore).stage)
	stage.Undo = m.withRestore((*restore).abandon)
	create := step(workflow.Step{
		Name: "create keyspaces", Changes: "creates the keyspaces with non-serving shards", Tries: maxAttempts,
		NoReturn: "the restored data is being installed",
	}, stepTimeout, (*restore).createRecords)
	create.Done = m.recordsCreated
	return []run.Step{
		step(workflow.Step{Name: "check", Changes: "checks that nothing is overwritten", ReadOnly: true,
			Tries: maxAttempts},
			stepTimeout, (*restore).check),
		step(workflow.Step{
			Name: "wait", Changes: "waits for an empty tablet in each new shard", ReadOnly: true, WaitOnFailure: true,
		}, tabletsTimeout+time.Minute, (*restore).awaitTablets),
		stage, create,
		step(workflow.Step{Name: "install", Changes: "restarts the servers on the restored data"},
			stepTimeout, (*restore).install),
		step(workflow.Step{Name: "elect primaries", Changes: "elects the first primary of each shard"},
			stepTimeout, (*restore).elect),
		step(workflow.Step{
			Name: "finish transactions",
			Changes: "commits decided cross-shard transactions, completes the global indexes, " +
				"drops orphaned tables and advances sequences",
		}, copyTimeout, (*restore).finishTransactions),
		step(workflow.Step{
			Name:    "serve",
			Changes: "gateways start routing to the restored shards, whose definitions are then compared",
		}, stepTimeout, (*restore).serve),
	}
}

func (m *Manager) withRestore(f func(*restore, context.Context) error) func(context.Context, *run.Work) error {
	return withSpec(func(ctx context.Context, w *run.Work, spec *backupv1.RestoreSpec) error {
		r := &restore{Manager: m, work: w, spec: spec, plan: new(backupv1.Plan)}
		if err := getMessage(w, factPlan, r.plan); err != nil {
			return err
		}
		r.cuts = RestoredShards(spec, r.plan)
		return f(r, ctx)
	})
}

// RestoredShards returns the cuts of the shards that a restore creates, by their new
// KEYSPACE/SHARD.
func RestoredShards(spec *backupv1.RestoreSpec, plan *backupv1.Plan) map[string]*backupv1.Cut {
	out := map[string]*backupv1.Cut{}
	for _, c := range plan.GetCuts() {
		if c.GetRestored() {
			out[cmp.Or(spec.GetInto(), c.GetShard().GetKeyspace())+"/"+c.GetShard().GetName()] = c
		}
	}
	return out
}

func (r *restore) shards() []string { return slices.Sorted(maps.Keys(r.cuts)) }

// keyspaces maps the new names of the restored keyspaces to the original ones.
func (r *restore) keyspaces() map[string]string {
	out := map[string]string{}
	for path, c := range r.cuts {
		keyspace, _, _ := strings.Cut(path, "/")
		out[keyspace] = c.GetShard().GetKeyspace()
	}
	return out
}

// topology reads the archived topology of the restore point.
func (r *restore) topology(ctx context.Context) (*backup.Topology, error) {
	a, err := r.sourceArchive()
	if err != nil {
		return nil, err
	}
	return a.RestoredTopology(ctx, r.plan)
}

func (r *restore) sourceArchive() (backup.Archive, error) {
	repo, err := r.sourceRepo(r.spec.GetSource())
	return backup.Archive{Repo: repo, Cluster: r.plan.GetCluster()}, err
}

// sourceRepo returns the repository that a restore reads.
func (m *Manager) sourceRepo(s *backupv1.Source) (*storage.Repository, error) {
	if s.GetUrl() == "" {
		a, err := m.archive()
		return a.Repo, err
	}
	return storage.Open(storage.Config{URL: s.GetUrl(), KeyFile: m.Storage.KeyFile})
}

// checkTarget fails if a restore would replace anything.
func (m *Manager) checkTarget(ctx context.Context, spec *backupv1.RestoreSpec) error {
	existing, err := m.Topo.Keyspaces(ctx)
	if err != nil {
		return err
	}
	for _, name := range existing {
		if spec.Into != nil && !strings.EqualFold(name, spec.GetInto()) {
			continue
		}
		if _, _, err := m.Topo.Keyspace(ctx, name); errors.Is(err, topo.ErrNotFound) {
			continue // only its tablets have registered
		} else if err != nil {
			return err
		}
		if spec.Into == nil {
			return refusef("a whole cluster can only be restored into an empty one, but keyspace %s exists; "+
				"restore single keyspaces with --into", name)
		}
		return refusef("keyspace %s exists, and a restore never overwrites data; choose a new name with --into", name)
	}
	if spec.Into == nil {
		return nil
	}
	switch d, err := m.Topo.Database(ctx, spec.GetInto()); {
	case err == nil:
		return refusef("keyspace %s has a database %s; choose another name with --into", d.Keyspace, d.Name)
	case !errors.Is(err, topo.ErrNotFound):
		return err
	}
	return nil
}

func (r *restore) check(ctx context.Context) error {
	if err := r.checkTarget(ctx, r.spec); err != nil {
		return err
	}
	archived, err := r.topology(ctx)
	if err != nil {
		return err
	}
	if _, err := r.restoredVersion(ctx, archived); err != nil {
		return err
	}
	for _, note := range r.plan.GetNotes() {
		r.work.Note("plan", note)
	}
	for _, path := range r.shards() {
		c := r.cuts[path]
		r.work.Note(path, fmt.Sprintf("start from %s and replay to position %s",
			cmp.Or(c.GetBackup(), "an empty server"), c.GetPosition()))
	}
	if err := r.checkSize(ctx); err != nil {
		return err
	}
	return r.work.Set(factCreated, workflow.Time(time.Now()))
}

// restoredVersion returns the cluster version that a restore of the whole cluster sets. It fails if
// the backup may hold formats that some process cannot read.
func (r *restore) restoredVersion(ctx context.Context, archived *backup.Topology) (upgrade.Version, error) {
	current, err := clusterversion.Read(ctx, r.Topo)
	if err != nil {
		return upgrade.Version{}, err
	}
	v, err := upgrade.Restore(upgrade.Own(), current, archived.ClusterVersion, r.spec.Into == nil)
	if err != nil {
		return v, run.Permanent(err)
	}
	return v, nil
}

// tablets returns the registered tablets of each restored shard.
func (r *restore) tablets(ctx context.Context) (map[string][]*topov1.Tablet, error) {
	out := map[string][]*topov1.Tablet{}
	for keyspace := range r.keyspaces() {
		list, err := r.Topo.Tablets(ctx, keyspace, "")
		if err != nil {
			return nil, err
		}
		for _, t := range list {
			if path := keyspace + "/" + t.GetShard(); r.cuts[path] != nil {
				out[path] = append(out[path], t)
			}
		}
	}
	return out, nil
}

func (r *restore) status(ctx context.Context, t *topov1.Tablet) (*tabletv1.FullStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	res, err := r.Agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, err
	}
	return res.Msg.GetStatus(), nil
}

// awaitTablets waits until each shard has a tablet, and all of its tablets respond.
func (r *restore) awaitTablets(ctx context.Context) error {
	if r.work.Dry() {
		for _, path := range r.shards() {
			keyspace, shard, _ := strings.Cut(path, "/")
			r.work.Note(path, fmt.Sprintf("needs empty %s tablets with --keyspace %s --shard=%s",
				r.cuts[path].GetFlavor(), keyspace, shard))
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, tabletsTimeout)
	defer cancel()
	var missing error
	err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		err := r.checkTabletsReady(ctx)
		if codeOf(err) != 0 {
			return false, err
		}
		newReason := err != nil && (missing == nil || missing.Error() != err.Error())
		if newReason && ctx.Err() == nil {
			missing = err
			if r.work.Set(FactProgress, workflow.Text(err.Error())) == nil {
				_ = r.work.Save(ctx) // only for display
			}
		}
		return err == nil, nil
	})
	if ctx.Err() != nil {
		return cmp.Or(missing, err)
	}
	return errors.Join(err, r.work.Set(FactProgress, nil))
}

func (r *restore) checkTabletsReady(ctx context.Context) error {
	tablets, err := r.tablets(ctx)
	if err != nil {
		return err
	}
	for _, path := range r.shards() {
		if len(tablets[path]) == 0 {
			keyspace, shard, _ := strings.Cut(path, "/")
			return fmt.Errorf("start an empty tablet with --keyspace %s --shard=%s", keyspace, shard)
		}
		for _, t := range tablets[path] {
			st, err := r.status(ctx, t)
			switch {
			case err != nil || !st.GetServer().GetResponding():
				return fmt.Errorf("tablet %s does not respond yet; start it or delete it", t.GetAlias())
			}
		}
	}
	return nil
}

// eachTablet acts on all tablets of the restored shards in parallel.
func (r *restore) eachTablet(ctx context.Context, detail string, f func(context.Context, *topov1.Tablet) error) error {
	byShard, err := r.tablets(ctx)
	if err != nil {
		return err
	}
	byAlias := map[string]*topov1.Tablet{}
	for _, list := range byShard {
		for _, t := range list {
			byAlias[t.GetAlias()] = t
		}
	}
	return r.work.Each(ctx, slices.Sorted(maps.Keys(byAlias)), run.Quorum{}, detail,
		func(ctx context.Context, alias string) error { return f(ctx, byAlias[alias]) })
}

// clone returns the status of this workflow's data on a tablet, which is nil if it has none.
func (r *restore) clone(st *tabletv1.FullStatus) *tabletv1.CloneStatus {
	if st.GetClone().GetId() != r.work.ID() {
		return nil
	}
	return st.GetClone()
}

func (r *restore) stage(ctx context.Context) error {
	if r.work.Dry() {
		return nil
	}
	// An agent that restarted during an earlier attempt may not be back yet.
	if err := r.awaitTablets(ctx); err != nil {
		return err
	}
	source, err := r.sourceArchive()
	if err != nil {
		return err
	}
	keys, err := source.KeysForRestore(ctx)
	if err != nil {
		return err
	}
	p := newProgress(r.work)
	err = r.eachTablet(ctx, "restore and replay", func(ctx context.Context, t *topov1.Tablet) error {
		if _, err := r.Agents.Backups(t).StageRestore(ctx, connect.NewRequest(&tabletv1.StageRestoreRequest{
			Id: new(r.work.ID()), Url: new(r.spec.GetSource().GetUrl()), Plan: r.plan,
			Keyspace: new(r.keyspaces()[t.GetKeyspace()]), BackupKeys: keys,
		})); err != nil {
			return err
		}
		return pollAgent(ctx, func(call context.Context) (bool, error) {
			st, err := r.status(call, t)
			c := r.clone(st)
			switch {
			case err != nil:
				return false, err
			case c == nil || c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED:
				return false, cmp.Or(apierr.From(c), errors.New("the agent no longer reports the restore"))
			}
			p.update(ctx, t.GetAlias(), c.GetBytes(), c.GetTotalBytes())
			return c.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_RECEIVING, nil
		})
	})
	return errors.Join(err, r.work.Set(FactProgress, nil))
}

// abandon removes the staged data. An unreachable agent removes it before its next restore.
func (r *restore) abandon(ctx context.Context) error {
	return r.eachTablet(ctx, "remove the restored data", func(ctx context.Context, t *topov1.Tablet) error {
		call, cancel := context.WithTimeout(ctx, unreachableTimeout)
		defer cancel()
		if _, err := r.Agents.Agent(t).AbandonClone(call,
			connect.NewRequest(&tabletv1.AbandonCloneRequest{Id: new(r.work.ID())})); err != nil {
			r.work.Note(t.GetAlias(), "the staged data may remain: "+err.Error())
		}
		return ctx.Err()
	})
}

// recordsCreated reports False if the step has changed nothing, and otherwise leaves it to be
// repeated.
func (m *Manager) recordsCreated(ctx context.Context, w *run.Work) (created fact.Truth) {
	created = fact.False
	if err := m.withRestore(func(r *restore, ctx context.Context) error {
		for name := range r.keyspaces() {
			rec, _, err := r.Topo.Keyspace(ctx, name)
			if err != nil && !errors.Is(err, topo.ErrNotFound) || r.isOurs(rec) {
				created = fact.Unknown
			}
		}
		return nil
	})(ctx, w); err != nil {
		return fact.Unknown
	}
	return created
}

func (r *restore) createdAt() *timestamppb.Timestamp {
	t, _ := r.work.Facts().Time(factCreated)
	return timestamppb.New(t)
}

func (r *restore) isOurs(rec *topov1.Keyspace) bool {
	return proto.Equal(rec.GetCreatedAt(), r.createdAt())
}

func (r *restore) createRecords(ctx context.Context) error {
	archived, err := r.topology(ctx)
	if err != nil {
		return err
	}
	tablets, err := r.tablets(ctx)
	if err != nil {
		return err
	}
	for name, original := range r.keyspaces() {
		rec := proto.CloneOf(cmp.Or(archived.Keyspaces[original], new(topov1.Keyspace)))
		rec.Name = &name
		rec.CreatedAt = r.createdAt()
		rec.Imports = nil // the restored keyspace must not write to their sources
		rec.Binlog = nil  // nor to the original's merged binlog, whose positions its servers lack
		notes := []string(nil)
		rec.VacatingTablets = nil
		// A restore often goes to other cells, for example after the loss of the primary cells.
		if cells := rec.GetPrimaryCells().GetNames(); len(cells) > 0 {
			notes = append(notes, "its primary cells ("+strings.Join(cells, ", ")+") are not restored")
			rec.PrimaryCells = nil
		}
		if name != original {
			rec.DbName = new(cmp.Or(rec.GetDbName(), original))
			rec.BackupSchedule = nil
			rec.DefaultPriority = nil
		} else if name == databases.DefaultOf(slices.Collect(maps.Values(archived.Keyspaces))).GetName() {
			// It may have been the default as the oldest, and all now have the same age.
			rec.DefaultPriority = new(max(rec.GetDefaultPriority(), 1))
		}
		if !r.work.Dry() && !r.canAcknowledge(rec, tablets) {
			rec.Durability, notes = nil, append(notes,
				"it has too few replicas for its durability and gets the default")
		}
		for _, note := range notes {
			r.work.Note(name, note)
		}
		if err := r.work.Act(ctx, name, "create the keyspace, its databases and its shards",
			func(ctx context.Context) error { return r.createKeyspace(ctx, rec) }); err != nil {
			return err
		}
		if !r.work.Dry() {
			continue
		}
		// This shows the new names of the databases, and what their vschemas lose.
		if err := r.createDatabases(ctx, name); err != nil {
			return err
		}
	}
	if r.spec.Into != nil {
		return nil
	}
	r.recordOrigin(ctx)
	global, removed, err := archived.SettleGlobal(slices.Collect(maps.Values(r.keyspaces())))
	if err != nil {
		return run.Permanent(err)
	}
	if len(removed) > 0 {
		r.work.Note("cluster", "the routing rules for "+prose.List(removed, 4)+" are removed")
	}
	return r.work.Act(ctx, "cluster", "restore the users and routing rules", func(ctx context.Context) error {
		// The empty cluster got the version of its binary. Keeping that would finalize an upgrade.
		version, err := r.restoredVersion(ctx, archived)
		if err != nil {
			return err
		}
		if _, err := r.Topo.Txn(ctx, r.work.Fence(), []topo.Op{clusterversion.Put(version)}); err != nil {
			return fmt.Errorf("write the cluster version: %w", err)
		}
		for _, record := range global {
			if _, err := r.Topo.Txn(ctx, r.work.Fence(),
				[]topo.Op{{Key: record.Key, Value: record.Value}}); err != nil {
				return fmt.Errorf("write %s: %w", record.Key, err)
			}
		}
		return nil
	})
}

// canAcknowledge reports whether every shard has the replica that the keyspace's durability needs.
// Without it, the restored primary would block in its first commit.
func (r *restore) canAcknowledge(rec *topov1.Keyspace, tablets map[string][]*topov1.Tablet) bool {
	if rec.GetDurability() == topov1.Durability_DURABILITY_NONE {
		return true
	}
	for path := range r.cuts {
		if !strings.HasPrefix(path, rec.GetName()+"/") {
			continue
		}
		list := tablets[path]
		if len(list) < 2 {
			return false
		}
		spansCells := slices.ContainsFunc(list, func(t *topov1.Tablet) bool { return t.GetCell() != list[0].GetCell() })
		if rec.GetDurability() == topov1.Durability_DURABILITY_CROSS_CELL && !spansCells {
			return false
		}
	}
	return true
}

func (r *restore) createKeyspace(ctx context.Context, rec *topov1.Keyspace) error {
	name := rec.GetName()
	// The other keyspace may be down, and that must not prevent a restore.
	const handOverTimeout = time.Minute
	limited, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	schemas := schema.Client{Topo: r.Topo, Agents: r.Agents, Log: r.Log}
	if err := schemas.PrepareForKeyspace(limited, name); err != nil {
		r.work.Note(name, err.Error()+"; `pelorus doctor` names those events")
	}
	err := r.Topo.CreateKeyspace(ctx, rec)
	if errors.Is(err, topo.ErrExists) {
		var existing *topov1.Keyspace
		if existing, _, err = r.Topo.Keyspace(ctx, name); err == nil && !r.isOurs(existing) {
			return refusef("keyspace %s was created during the restore, which never overwrites data", name)
		}
	}
	if err != nil {
		return err
	}
	if err := r.createDatabases(ctx, name); err != nil {
		return err
	}
	for _, path := range r.shards() {
		if shard, ok := strings.CutPrefix(path, name+"/"); ok {
			if err := r.Topo.CreateShard(ctx, &topov1.Shard{
				Keyspace: &name, Name: &shard, Term: new(uint64), Serving: new(false), CreatedAt: r.createdAt(),
			}); err != nil && !errors.Is(err, topo.ErrExists) {
				return err
			}
		}
	}
	return nil
}

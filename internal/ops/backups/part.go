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
	"unicode/utf8"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file starts the restore of one table or database. See docs/design/partial-restore.md.

// maxTableName is the servers' limit, in characters.
const maxTableName = 64

// publishAttempts allows for two attempts that a cutover ends.
const publishAttempts = maxAttempts + 2

// partRestore is one execution of a step that restores a table or a database.
type partRestore struct {
	*Manager
	work *run.Work
	spec *backupv1.RestoreSpec
	plan *backupv1.Plan
	// table and intoTable are empty for a whole database. into is the database that gets the copy,
	// and keyspace is its keyspace.
	database, table, into, intoTable, keyspace string
}

func (m *Manager) partSteps(publish run.Step) []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "check", Changes: "checks that nothing is overwritten", ReadOnly: true, Tries: maxAttempts,
			},
			Do: m.withPart((*partRestore).check), Timeout: stepTimeout,
		},
		{
			Step: workflow.Step{
				Name: "copy", Tries: maxAttempts,
				Changes: "rebuilds the shards that had the rows in scratch servers, and copies them to staging tables",
			},
			Do: m.withPart((*partRestore).copyRows), Undo: m.withPart((*partRestore).discard), Timeout: copyTimeout,
		},
		publish,
		{
			Step: workflow.Step{Name: "index", Changes: "builds the global indexes of the copy", Tries: maxAttempts},
			Do:   m.withPart((*partRestore).finish), Timeout: copyTimeout,
			Undo: func(context.Context, *run.Work) error { return nil }, // indexes end with their tables
		},
	}
}

func (m *Manager) tableSteps() []run.Step {
	return m.partSteps(run.Step{
		Step: workflow.Step{
			Name: "publish", Changes: "renames the staging table on all shards", Tries: publishAttempts,
			NoReturn: "applications can use the restored table",
		},
		Do: m.withPart(withoutCutover((*partRestore).publishTable)), Done: m.isTablePublished,
		Timeout: copyTimeout,
	})
}

func (m *Manager) databaseSteps() []run.Step {
	return m.partSteps(run.Step{
		Step: workflow.Step{
			Name: "publish", Tries: publishAttempts,
			Changes: "stores the vschema, renames the staging tables and creates the views and stored code",
		},
		Do: m.withPart(withoutCutover((*partRestore).publishDatabase)), Timeout: copyTimeout,
		Undo: func(context.Context, *run.Work) error { return nil }, // discard drops the whole database
	})
}

func (m *Manager) withPart(f func(*partRestore, context.Context) error) func(context.Context, *run.Work) error {
	return withSpec(func(ctx context.Context, w *run.Work, spec *backupv1.RestoreSpec) error {
		r := m.newPartRestore(spec)
		r.work = w
		r.keyspace, _, _ = strings.Cut(w.ID(), ".")
		if err := getMessage(w, factPlan, r.plan); err != nil {
			return err
		}
		err := f(r, ctx)
		for _, code := range []errcode.Code{
			errcode.NotInArchive, errcode.RestoreTargetExists, errcode.CannotCopy, errcode.UnvouchedCode,
		} {
			if errcode.Has(err, code) {
				return run.Permanent(err)
			}
		}
		return err
	})
}

func (m *Manager) newPartRestore(spec *backupv1.RestoreSpec) *partRestore {
	part := spec.GetPart()
	return &partRestore{
		Manager: m, spec: spec, plan: new(backupv1.Plan), database: part.GetDatabase(), table: part.GetTable(),
		into: cmp.Or(part.GetIntoDatabase(), part.GetDatabase()), intoTable: part.GetIntoTable(),
	}
}

// original and copy name the two objects for messages.
func (r *partRestore) original() string { return objectName(r.database, r.table) }
func (r *partRestore) copy() string     { return objectName(r.into, r.intoTable) }

func objectName(database, table string) string {
	if table == "" {
		return "database " + database
	}
	return "table " + database + "." + table
}

func (r *partRestore) point() string { return backup.FormatTime(r.plan.GetPoint().AsTime()) }

func (r *partRestore) refuse(format string, args ...any) error {
	return errcode.New(errcode.CannotCopy, r.original(), fmt.Sprintf(format, args...))
}

func validatePart(spec *backupv1.RestoreSpec) error {
	part := spec.GetPart()
	name := part.GetIntoTable()
	switch {
	case spec.Into != nil || len(spec.GetKeyspaces()) > 0:
		return invalid(errors.New("specify either keyspaces or a database, not both"))
	case (part.GetTable() == "") != (name == ""):
		return invalid(errors.New("specify both the table and the name of its copy"))
	case name == "" && part.GetIntoDatabase() == "":
		return invalid(errors.New("specify the name of the database to create"))
	case utf8.RuneCountInString(name) > maxTableName || strings.HasSuffix(name, " "):
		return invalid(fmt.Errorf("%q is not a valid name for a table", name))
	case reserved.IsInternalTable(name) || strings.Contains(strings.ToLower(name), "_pelorus"):
		return invalid(fmt.Errorf("the table name %s is reserved for Pelorus", name))
	}
	return cmp.Or(topo.ValidateDatabaseName(part.GetDatabase()),
		topo.ValidateDatabaseName(cmp.Or(part.GetIntoDatabase(), part.GetDatabase())))
}

// restorePart is RestoreBackup for a table or a database.
func (m *Manager) restorePart(
	ctx context.Context, req *controlv1.RestoreBackupRequest,
) (*connect.Response[controlv1.RestoreBackupResponse], error) {
	if err := validatePart(req.GetSpec()); err != nil {
		return nil, err
	}
	r := m.newPartRestore(proto.CloneOf(req.GetSpec()))
	if err := r.checkTarget(ctx); err != nil {
		return nil, err
	}
	if err := r.findInArchive(ctx); err != nil {
		return nil, err
	}
	if err := r.chooseKeyspace(ctx); err != nil {
		return nil, err
	}
	plan, err := proto.Marshal(r.plan)
	if err != nil {
		return nil, err
	}
	request := run.Request{
		ID: run.NewID(r.keyspace, "restore-table", time.Now()), Kind: KindRestoreTable, Spec: r.spec, By: req.GetBy(),
		Title:  fmt.Sprintf("restore %s as %s to %s", r.original(), cmp.Or(r.intoTable, r.into), r.point()),
		Claims: []*claim.Claim{claim.Restores.On(r.claimedPath())},
		Facts: workflow.Facts{factPlan: workflow.Data(plan),
			FactPoint: workflow.Time(r.plan.GetPoint().AsTime())},
	}
	if r.table == "" {
		request.ID = run.NewID(r.keyspace, "restore-database", time.Now())
		request.Kind = KindRestoreDatabase
	}
	w, steps, err := m.begin(ctx, request, req.GetDryRun())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.RestoreBackupResponse{Workflow: w, Steps: steps, Plan: r.plan}), nil
}

// liveDatabase returns nil if there is no such database. It does return a dropped first database.
func (r *partRestore) liveDatabase(ctx context.Context, name string) (*topo.Database, error) {
	d, err := r.Topo.Database(ctx, name)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	return d, err
}

// findInArchive sets the plan, and the keyspace of the spec. The database may have been dropped, or
// have been in another keyspace, so only the archive can tell which one to restore.
func (r *partRestore) findInArchive(ctx context.Context) error {
	live, err := r.liveDatabase(ctx, r.database)
	if err != nil {
		return err
	}
	candidates := slices.Sorted(maps.Keys(r.Fleet.Keyspaces()))
	if live != nil {
		candidates = []string{live.Keyspace}
	}
	r.spec.Keyspaces = candidates // sourceArchive waits for their archivers
	a, err := r.sourceArchive(ctx, r.spec)
	if err != nil {
		return err
	}
	archived, err := a.Keyspaces(ctx)
	if err != nil {
		return err
	}
	var planErr error
	var planned *backupv1.Plan
	tried := map[string]bool{}
	for _, keyspace := range append(candidates, archived...) {
		if tried[keyspace] {
			continue
		}
		tried[keyspace] = true
		r.spec.Keyspaces = []string{keyspace}
		plan, err := a.Plan(ctx, r.spec)
		// The time may be out of range for this keyspace alone, or the GTID from another one.
		if err != nil {
			if errcode.Has(err, errcode.BackupUnavailable) {
				return err
			}
			planErr = cmp.Or(planErr, err)
			continue
		}
		databases, err := a.Databases(ctx, plan, keyspace)
		if err != nil {
			return err
		}
		if databases[r.database] != nil {
			r.plan = plan
			return nil
		}
		planned = plan
	}
	// A keyspace that could not be planned may be the one that had the database.
	if planErr != nil || planned == nil {
		return cmp.Or(planErr, refusef("the storage has no backups"))
	}
	return errcode.New(errcode.NotInArchive, "database "+r.database, backup.FormatTime(planned.GetPoint().AsTime()))
}

// chooseKeyspace sets the keyspace of the copy.
func (r *partRestore) chooseKeyspace(ctx context.Context) error {
	for _, name := range []string{r.into, r.spec.GetKeyspaces()[0], r.database} {
		// A keyspace is found through its first database, which has the same name.
		d, err := r.liveDatabase(ctx, name)
		if err != nil {
			return err
		}
		if d != nil {
			r.keyspace = d.Keyspace
			return nil
		}
	}
	return r.refuse("its keyspace %s has been deleted; restore that with --into", r.spec.GetKeyspaces()[0])
}

// checkTarget fails if the name of the copy is taken.
func (r *partRestore) checkTarget(ctx context.Context) error {
	d, err := r.liveDatabase(ctx, r.into)
	exists := d != nil && !d.IsDropped()
	switch {
	case err != nil:
		return err
	case r.table == "" && exists:
		return errcode.New(errcode.RestoreTargetExists, r.copy(), "--into-database")
	case r.table == "":
		return nil
	case !exists:
		return r.refuse("there is no database %s for the copy; create it, or name another with --into-database", r.into)
	}
	primaries, err := shards.Primaries(ctx, r.Topo, r.into, nil)
	if err != nil {
		return err
	}
	for _, p := range primaries {
		isTaken := false
		err := r.Schemas.QueryPages(ctx, p, "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
			value.String(d.DBName)+" AND TABLE_NAME = "+value.String(r.intoTable), func([]string) { isTaken = true })
		if err != nil {
			return fmt.Errorf("look for %s on shard %s: %w", r.copy(), p.Shard, err)
		}
		if isTaken {
			return errcode.New(errcode.RestoreTargetExists, r.copy(), "--into-table")
		}
	}
	return nil
}

// claimedPath returns the table or the database that the restore creates.
func (r *partRestore) claimedPath() claim.Path {
	path := claim.Path{Keyspace: r.keyspace, Database: r.into}
	if r.intoTable != "" {
		path.Tables = []string{r.intoTable}
	}
	return path
}

// readOriginal reads what the archived topology says about the database.
func (r *partRestore) readOriginal(ctx context.Context) (*original, error) {
	repo, err := r.sourceRepo(r.spec.GetSource())
	if err != nil {
		return nil, err
	}
	a := backup.Archive{Repo: repo, Cluster: r.plan.GetCluster()}
	databases, err := a.Databases(ctx, r.plan, r.spec.GetKeyspaces()[0])
	if err != nil {
		return nil, err
	}
	if databases[r.database] == nil {
		return nil, errcode.New(errcode.NotInArchive, "database "+r.database, r.point())
	}
	o, err := newOriginal(databases[r.database], r.plan)
	if err != nil {
		return nil, r.refuse("%v", err)
	}
	return o, nil
}

// scratchHosts chooses a tablet for each shard to rebuild.
func (r *partRestore) scratchHosts(cuts []*backupv1.Cut) (map[string]*topov1.Tablet, error) {
	flavors := map[string]string{}
	for _, c := range cuts {
		flavors[c.GetShard().GetName()] = c.GetFlavor()
	}
	return r.chooseHosts(r.spec.GetKeyspaces()[0], flavors, nil, nil)
}

// checkLookups examines the restored tables whose primary vindex is a lookup.
func (r *partRestore) checkLookups(ctx context.Context, o *original) error {
	if r.table == "" {
		var serving []string
		for _, shard := range servingShards(r.Fleet.Keyspaces()[r.keyspace]) {
			serving = append(serving, shard.GetName())
		}
		if err := o.checkLookups(serving); err != nil {
			return r.refuseDatabase(err)
		}
		return nil
	}
	if placingLookup(o.doc, r.table) == nil {
		return nil
	}
	version, err := clusterversion.Read(ctx, r.Topo)
	if err != nil {
		return err
	}
	if err := upgrade.RestoreOfLookupPlacement.Require(version); err != nil {
		return run.Permanent(err)
	}
	r.work.Note(r.copy(), "it is unsharded, because a lookup vindex placed the rows of the original")
	return nil
}

// refuseDatabase is refuse for a cause that does not concern the restore of a single table.
func (r *partRestore) refuseDatabase(cause error) error {
	return r.refuse("%v; restore single tables with --table, or the keyspace with --into", cause)
}

func (r *partRestore) check(ctx context.Context) error {
	if err := r.checkTarget(ctx); err != nil {
		return err
	}
	o, err := r.readOriginal(ctx)
	if err != nil {
		return err
	}
	if err := r.checkLookups(ctx, o); err != nil {
		return err
	}
	cuts := o.sources(r.table)
	hosts, err := r.scratchHosts(cuts)
	if err != nil {
		return err
	}
	for _, note := range r.plan.GetNotes() {
		r.work.Note("plan", note)
	}
	for _, c := range cuts {
		r.work.Note(backup.Path(c.GetShard()), fmt.Sprintf("rebuild from %s in a scratch server on the host of %s",
			cmp.Or(c.GetBackup(), "the archived binlog"), hosts[c.GetShard().GetName()].GetAlias()))
	}
	if r.work.Dry() {
		r.work.Note(r.original(), "whether it existed at the restore point is known once a shard is rebuilt")
	}
	if err := r.checkSize(ctx, cuts, hosts); err != nil {
		return err
	}
	return r.work.Set(factCreated, workflow.Time(time.Now()))
}

package trash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// restoreTimeout limits a step of a restore, and the wait of its caller.
	restoreTimeout = 30 * time.Minute
	// lockTTL is how long the lock of an entry outlives a crashed control node.
	lockTTL = 15 * time.Second
	// maxTableName is the servers' limit, in characters.
	maxTableName = 64
)

// restore is the work of a request on one part.
type restore struct {
	*part
	// into is the database that gets the tables.
	into string
	// table, if set, is the only table to restore. newName, if set, is its new name.
	table, newName string
	// isPlanned is true in a dry run if part is a copy that no shard has yet.
	isPlanned bool
}

func (r restore) isWholeDatabase() bool {
	return r.first().GetKind() == trash.DropDatabase && r.table == ""
}

func (r restore) selected() []string {
	if r.table != "" {
		return []string{r.table}
	}
	return r.tables()
}

// destinations returns the names that the tables get.
func (r restore) destinations() []string {
	if r.newName != "" {
		return []string{r.newName}
	}
	return r.selected()
}

// planRestore decides which tables of an entry go where.
func planRestore(e entry, m *controlv1.RestoreDroppedRequest) ([]restore, error) {
	main := restore{part: e[0], into: e[0].database(), table: m.GetTable()}
	tables, into := e[0].tables(), m.GetInto()
	switch {
	case main.table != "" && !slices.Contains(tables, main.table):
		return nil, errcode.Refused("%s has no table %s, but %s", m.GetId(), main.table, prose.List(tables, maxListed))
	case main.isWholeDatabase():
		main.into = cmp.Or(into, main.into)
		return []restore{main}, topo.ValidateDatabaseName(main.into)
	case into == "" && main.table == "":
		restores := []restore{main}
		for _, p := range e[1:] {
			restores = append(restores, restore{part: p, into: p.database()})
		}
		return restores, nil
	case main.table == "" && len(tables) != 1:
		return nil, errcode.Refused("%s has the tables %s; select one with --table", m.GetId(),
			prose.List(tables, maxListed))
	case utf8.RuneCountInString(into) > maxTableName, reserved.IsInternalTable(into):
		return nil, errcode.Refused("%s is too long for the name of a table, or is reserved", into)
	case strings.Contains(into, "."):
		return nil, errcode.Refused("a table is restored in its own database; give --into a name without a dot")
	}
	main.table = cmp.Or(main.table, tables[0])
	if into != main.table {
		main.newName = into
	}
	// Its rows would be missing from the lookup tables and copies that are still in the trash.
	saved, err := vschema.Parse(main.first().GetVschema())
	if err != nil {
		return nil, err
	}
	ownsLookup := slices.ContainsFunc(saved.Tables[main.table].ColumnVindexes, func(v vschema.ColumnVindexDoc) bool {
		return saved.Vindexes[v.Name].Owner == main.table
	})
	if main.newName == "" && (ownsLookup || len(e) > 1) {
		return nil, errcode.Refused("table %s may depend on the other tables of %s; restore all, or use --into",
			main.table, m.GetId())
	}
	return []restore{main}, nil
}

// RestoreDropped implements the API. It starts a workflow, which goes on if the caller leaves.
func (s Service) RestoreDropped(
	ctx context.Context, req *connect.Request[controlv1.RestoreDroppedRequest],
) (*connect.Response[controlv1.RestoreDroppedResponse], error) {
	m := req.Msg
	// One restore must not discard the copy that another is filling or using.
	if !m.GetDryRun() {
		waiting, cancel := context.WithTimeout(ctx, restoreTimeout)
		defer cancel()
		// The hash makes a valid name of whatever the caller has sent.
		lock, err := s.Topo.Lock(waiting, "trash/"+trash.ID(m.GetId()), "another restore", lockTTL)
		if err != nil {
			return nil, err
		}
		defer lock.Unlock()
		held, release := lock.Context(ctx)
		defer release()
		ctx = held
	}
	// A planned reparent must not fail the command. An attempt changes nothing that the next one
	// cannot repeat, and the workflow follows later reparents by itself.
	for giveUp := time.Now().Add(reparentTimeout); ; {
		resp := new(controlv1.RestoreDroppedResponse)
		started, err := s.startRestore(ctx, m, resp)
		if isUnavailable(err) && time.Now().Before(giveUp) && retry.Sleep(ctx, reparentPoll) == nil {
			continue
		}
		if err == nil && started != nil {
			err = s.await(ctx, started, resp)
		}
		return connect.NewResponse(resp), err
	}
}

// Limits of the wait for a shard that is changing its primary.
const (
	reparentTimeout = 15 * time.Second
	reparentPoll    = 500 * time.Millisecond
)

// unansweredError is a refusal that may be due to a primary that did not answer.
type unansweredError struct{ error }

func (e unansweredError) Unwrap() error { return e.error }

func isUnavailable(err error) bool {
	_, isUnanswered := errors.AsType[unansweredError](err)
	return isUnanswered || connect.CodeOf(err) == connect.CodeUnavailable
}

// startRestore checks a restore and fills resp. It returns the entry if its workflow is running.
func (s Service) startRestore(
	ctx context.Context, m *controlv1.RestoreDroppedRequest, resp *controlv1.RestoreDroppedResponse,
) (entry, error) {
	e, shards, err := s.find(ctx, m.GetId())
	if errcode.Has(err, errcode.NoSuchDropped) && request.From(ctx).Retry && !m.GetDryRun() {
		resp.Warnings = []string{"the entry is no longer in the trash; an earlier attempt has probably restored it"}
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	restores, err := planRestore(e, m)
	if err != nil {
		return nil, err
	}
	resp.Entry = e.describe(shards)
	resp.Database = &restores[0].into
	resp.Tables = restores[0].destinations()

	switch isRunning, err := s.isRunning(ctx, e, m); {
	case err != nil:
		return nil, err
	case isRunning:
		return e, nil
	case resp.Entry.Obstacle != nil:
		err := errcode.New(errcode.DroppedUnavailable, m.GetId(), resp.Entry.GetObstacle())
		if slices.ContainsFunc(shards, func(sh *shard) bool { return sh.GetServing() && isUnavailable(sh.err) }) {
			return nil, unansweredError{err}
		}
		return nil, err
	}
	claims := claimsOf(restores)
	// Those for which the restore only has to wait are left to the workflow.
	if conflicts, err := run.Conflicts(ctx, s.Topo, "", claims...); err != nil || conflicts.Answer() == claim.Refuse {
		return nil, cmp.Or(err, conflicts.Err())
	}
	for _, r := range restores {
		warnings, err := s.checkRestore(ctx, r)
		if err != nil {
			return nil, err
		}
		if err := s.checkUnstoppedCode(ctx, r, map[string][]string{r.into: r.destinations()}); err != nil {
			return nil, err
		}
		ended, err := s.endedWork(ctx, r)
		if err != nil {
			return nil, err
		}
		resp.Warnings = slices.Concat(resp.Warnings, warnings, ended)
	}
	if m.GetDryRun() {
		return nil, nil
	}
	for _, r := range restores {
		if err := s.relocate(ctx, r); err != nil {
			return nil, fmt.Errorf("%w; the entry stays in the trash", err)
		}
	}
	if err := s.begin(ctx, e, restores, m); err != nil {
		return nil, err
	}
	return e, nil
}

// endedWork returns a warning for each workflow that keeps a shadow of a destination current. Its
// stream cannot follow the rename.
func (s Service) endedWork(ctx context.Context, r restore) (warnings []string, _ error) {
	path := claim.Path{Keyspace: r.first().GetDatabase().GetKeyspace(), Database: r.into, Tables: r.destinations()}
	conflicts, err := run.Conflicts(ctx, s.Topo, "", claim.Alters.On(path))
	for _, c := range conflicts {
		switch id := c.Holder.GetId(); claim.Mode(c.Held.GetMode()) {
		case claim.Alters:
			warnings = append(warnings, "workflow "+id+" fails after the restore; cancel it, and submit it again")
		case claim.MayRevert:
			warnings = append(warnings, "workflow "+id+" can no longer be reverted after the restore")
		}
	}
	return warnings, err
}

func claimsOf(restores []restore) (claims []*claim.Claim) {
	for _, r := range restores {
		path := claim.Path{Keyspace: r.first().GetDatabase().GetKeyspace(), Database: r.into}
		if !r.isWholeDatabase() {
			path.Tables = r.destinations()
		}
		claims = append(claims, claim.Untrashes.On(path))
	}
	return claims
}

// savedVSchema returns the entries that the tables had, for the database that gets them.
func (r restore) savedVSchema() (*vschema.Document, error) {
	saved, err := vschema.Parse(r.first().GetVschema())
	if err != nil {
		return nil, errcode.Wrap(errcode.InvalidVSchema, err, r.database())
	}
	renameDatabase(saved, r.database(), r.into)
	return saved, nil
}

// prepare gives a part its database and its vschema, or with dryRun only looks for obstacles.
func (s Service) prepare(ctx context.Context, r restore, dryRun bool) error {
	id := r.id()
	saved, err := r.savedVSchema()
	if err != nil {
		return err
	}
	d, err := s.Topo.Database(ctx, r.into)
	isMissing := errors.Is(err, topo.ErrNotFound) || err == nil && d.IsDropped()
	switch {
	case isMissing && !r.isWholeDatabase():
		return errcode.New(errcode.DroppedUnavailable, id, "database "+r.into+" does not exist; restore it first")
	case isMissing && dryRun:
		return nil
	case isMissing:
		d, err = s.createDatabase(ctx, r)
	}
	if err != nil {
		return err
	}
	if err := s.checkShards(ctx, r, d); err != nil {
		return err
	}

	checked, err := s.callAgents(ctx, r, d, true)
	if err != nil {
		return err
	}
	doc, err := planVSchema(r, d, saved, checked)
	if err != nil {
		return err
	}
	if doc != nil {
		apply := &controlv1.ApplyVSchemaRequest{Database: &d.Name, Json: new(doc.Encode()), DryRun: &dryRun}
		if !dryRun { // after a conflict, the step is repeated with the new document
			apply.Revision = &d.VSchemaRevision
		}
		if err := s.ApplyVSchema(ctx, apply); err != nil {
			return fmt.Errorf("restore the vschema of %s: %w", d.Name, err)
		}
	}
	return nil
}

// markArchive logs trash.RestoringComment or trash.RestoredComment on the shards of r.
func (s Service) markArchive(ctx context.Context, r restore, comment string) error {
	return fanout.All(fanout.Shards, r.shards, func(_ int, sh *shard) error {
		conn, err := shards.Dial(ctx, sh.primary, s.DBA)
		if err != nil {
			return fmt.Errorf("connect to shard %s: %w", sh.path(), err)
		}
		defer conn.Close()
		// The name of the procedure pairs the marks of restores that run in one database at once.
		return execAll(ctx, conn, fmt.Sprintf("%s%x */ DROP PROCEDURE IF EXISTS %s.%s",
			comment, r.into, flavor.Sidecar, value.Ident(r.holdingDatabase())))
	})
}

// createCopies gives unsharded tables that only their own shard has kept their empty copies on the
// other shards.
func (s Service) createCopies(ctx context.Context, r restore, d *topo.Database) error {
	primaries, err := shards.Primaries(ctx, s.Topo, d.Name, nil)
	others := slices.DeleteFunc(primaries, func(p shards.Primary) bool {
		return slices.Contains(r.first().GetShards(), p.Shard)
	})
	if err != nil || len(others) == 0 {
		return err
	}
	restored, err := s.Agents.Agent(r.shards[0].primary).GetSchema(ctx,
		connect.NewRequest(&tabletv1.GetSchemaRequest{Database: &d.DBName, Tables: r.destinations()}))
	if err != nil {
		return err
	}
	for _, t := range restored.Msg.GetTables() {
		def, err := ddl.ParseDefinition(t.GetCreateStatement())
		if err != nil {
			return err
		}
		sql := "CREATE TABLE IF NOT EXISTS " + def.WithoutCounter()[def.Name.Start:]
		if err := fanout.All(fanout.Shards, others, func(_ int, p shards.Primary) error {
			_, err := s.Agents.Agent(p.Tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
				Sql: &sql, Database: &d.DBName, AsOwner: new(true), Hidden: new(true),
			}))
			return err
		}); err != nil {
			return fmt.Errorf("create the empty copies of table %s: %w", t.GetName(), err)
		}
	}
	return nil
}

// createDatabase creates the database with the home that it had, where its rows still are.
func (s Service) createDatabase(ctx context.Context, r restore) (*topo.Database, error) {
	record := proto.CloneOf(r.first().GetDatabase())
	record.Name = &r.into
	def := databases.Definition{
		Name: r.into, Keyspace: record.GetKeyspace(), Sharding: record.GetSharding(), Predecessor: record,
		Options: []*topov1.DatabaseOption{{Name: new("COLLATE"), Value: r.first().Collation}},
	}
	if _, err := (databases.Client{Topo: s.Topo, Fence: s.Fence().Require}).Create(ctx, def); err != nil {
		return nil, err
	}
	return s.Topo.Database(ctx, r.into)
}

// checkShards refuses a database in which the kept rows would be on the wrong shards.
func (s Service) checkShards(ctx context.Context, r restore, d *topo.Database) error {
	moved, err := s.planRelocation(ctx, r)
	lacksDatabase := func(shard string) bool { return !d.BelongsOn(shard) }
	switch {
	case err != nil:
		return err
	case moved.isNeeded():
		return moved.refuse("a cutover has just moved the rows of database %s", d.Name)
	// Only the vschema of a whole database spreads it again.
	case !r.isWholeDatabase() && slices.ContainsFunc(r.first().GetShards(), lacksDatabase):
		return moved.refuse("the tables were on several shards, and database %s is on only one", d.Name)
	}
	return nil
}

func coversAll(shard string) bool {
	keys, err := vindex.ParseShardName(shard)
	return err == nil && keys.IsComplete()
}

func isSubset(part, whole []string) bool {
	return !slices.ContainsFunc(part, func(s string) bool { return !slices.Contains(whole, s) })
}

// planVSchema returns the vschema that the tables need, or nil if d has that already. checked is
// the result of the agents' dry run.
func planVSchema(
	r restore, d *topo.Database, saved *vschema.Document, checked *tabletv1.RestoreTablesResponse,
) (*vschema.Document, error) {
	doc, err := vschema.Parse(d.VSchema)
	if err != nil {
		return nil, errcode.Wrap(errcode.InvalidVSchema, err, d.Name)
	}
	before := doc.Encode()
	if d.VSchema == "" { // the first database of several shards is spread without a document
		doc.Sharded = d.IsOnEveryShard() && !slices.ContainsFunc(r.first().GetShards(), coversAll)
		before = doc.Encode()
	}
	if r.isWholeDatabase() && len(doc.Tables)+len(checked.GetExisting()) == 0 {
		saved.Sharded = saved.Sharded || doc.Sharded
		saved.Moving = nil
		doc = saved
	} else {
		doc.Sharded = doc.Sharded || saved.Sharded && len(saved.Tables) > 0
		for i, table := range r.selected() {
			into := r.destinations()[i]
			if err := restoreEntry(doc, saved, table, into, slices.Contains(checked.GetExisting(), into)); err != nil {
				return nil, err
			}
		}
	}
	if table := tableWithInertTriggers(r); table != "" && !doc.Sharded {
		return nil, errcode.Refused("gateways fired the triggers of table %s, "+
			"which they do only in a spread database; "+
			"shard a table of database %s first, or restore the table under another name", table, d.Name)
	}
	if doc.Encode() == before {
		return nil, nil
	}
	return doc, nil
}

// tableWithInertTriggers names a table that gets triggers back which only gateways fire, or is "".
func tableWithInertTriggers(r restore) string {
	for _, t := range r.first().GetTables() {
		at := slices.Index(r.selected(), t.GetName())
		keepsName := at >= 0 && r.destinations()[at] == t.GetName()
		if keepsName && slices.ContainsFunc(t.GetDependents().GetTriggers(), stored.IsInert) {
			return t.GetName()
		}
	}
	return ""
}

// callAgents calls RestoreTables on all shards of a part, and merges the responses. The error is a
// refusal only if all agents have ended their work.
func (s Service) callAgents(
	ctx context.Context, r restore, d *topo.Database, dryRun bool,
) (*tabletv1.RestoreTablesResponse, error) {
	var definers map[string]string
	if !dryRun {
		var err error
		if definers, err = users.OwnerOfCopy(ctx, s.Topo, d.Keyspace, r.database(), d); err != nil {
			return nil, err
		}
	}
	responses := make([]*tabletv1.RestoreTablesResponse, len(r.shards))
	errs := fanout.Errors(fanout.Shards, r.shards, func(i int, sh *shard) error {
		resp, err := s.Trash(sh.primary).RestoreTables(ctx, connect.NewRequest(&tabletv1.RestoreTablesRequest{
			Id: r.first().Id, Database: new(r.database()), DbName: &d.DBName, Table: &r.table, Into: &r.newName,
			DryRun: &dryRun, Definers: definers, Planned: r.plannedRecord(i),
		}))
		if err == nil {
			responses[i] = resp.Msg
		}
		return err
	})
	merged := new(tabletv1.RestoreTablesResponse)
	for _, resp := range responses {
		merged.Existing = append(merged.Existing, resp.GetExisting()...)
		merged.Warnings = append(merged.Warnings, resp.GetWarnings()...)
	}
	slices.Sort(merged.Warnings)
	merged.Warnings = slices.Compact(merged.Warnings)
	failures := slices.DeleteFunc(slices.Clone(errs), isRefusal)
	return merged, cmp.Or(append(failures, errs...)...)
}

package schema

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// scriptAuthor is the author of the workflows of Apply.
	scriptAuthor = "schema apply"
	// movePollInterval is how often a statement looks whether the cutover of a move has ended.
	movePollInterval = 100 * time.Millisecond
)

// script runs the statements of one call of Apply, one after the other. Those that the journal does
// not run go to runDirect. It implements ddljournal.Client.
type script struct {
	cluster
	batch *batch
	db    *topo.Database
	mode  parse.Mode
	// usesJournal is false for a repair, and on a control node without credentials.
	usesJournal bool
	// isRepair is true if the request names shards.
	isRepair bool
	// isDirect is ddljournal.Statement.Direct.
	isDirect bool
	// allowsBlocking is ddljournal.Statement.AllowBlocking.
	allowsBlocking bool

	// vschemas is nil if they must be read.
	vschemas *vschema.Cluster
	catalogs catalogs
	// next is the index of the running statement.
	next int

	// first is the schema before the first statement that has needed the database's catalog.
	first *constraint.Schema
	// indexed names the tables that may have come to lack global indexes.
	indexed []string
	// mayHideDDL is true after a statement that is no DDL but may run some, as CALL does.
	mayHideDDL bool
	warnings   []string
	// settings is the result of defaultSettings, or nil.
	settings *coderegistry.Settings
}

// prepare finds the first statement to run, and checks what it can. It changes nothing.
func (s *script) prepare(ctx context.Context) (err error) {
	// Unless a statement is planned, its tree only names objects, which the parser finds in any
	// mode.
	s.mode = parse.Mode{MariaDB: true, Version: parse.AnyVersion}
	if s.usesJournal || s.needsCatalog(s.vschemas.Database(s.db.Name)) {
		if s.mode, err = s.c.modeOf(ctx, s.batch.primaries[0], s.db.DBName); err != nil {
			return err
		}
	}
	for _, text := range s.batch.statements {
		_, tree := s.parse(text)
		if err := ddldriver.CheckPrefix(tree); err != nil {
			return err
		}
		// Even a repair must not name another database here. It would use the servers' name, under
		// which carrySwaps may find no swaps.
		if ddljournal.MayRename(tree) {
			if err := s.checkDatabase(ddl.Of(tree)); err != nil {
				return err
			}
		}
	}
	if !s.usesJournal { // the agents skip what an earlier attempt has run
		return nil
	}
	if s.next, err = s.resumeAt(ctx); err != nil {
		return err
	}
	// The statements that an earlier attempt has run would be predicted wrongly.
	if s.next > 0 || s.batch.call.Retry {
		return nil
	}
	return s.preview(ctx)
}

// apply runs the statements, and adds their outcome to resp.
func (s *script) apply(ctx context.Context, resp *controlv1.ApplySchemaResponse) {
	b, began := s.batch, time.Now()
	b.skipTo(s.next)
	for ; s.next < len(b.statements) && b.isRunning(); s.next++ {
		if err := s.runRegistered(ctx); err != nil {
			b.stop(err)
		}
		// The journal plans for shards that are alike. In a repair, the other shards go on.
		if s.usesJournal && b.hasFailed() {
			break
		}
	}
	for _, r := range b.results {
		r.Duration = durationpb.New(time.Since(began))
	}
	if s.mayHideDDL {
		s.c.announce(ctx, bus.SchemaChange{Database: s.db.Name})
	}
	resp.Results = b.results
	resp.Complete = new(!b.hasFailed())
	resp.Warnings = slices.Concat(resp.Warnings, s.warnings, s.awaitIndexes(ctx))
}

// awaitIndexes waits for the global indexes that the statements have added or invalidated.
func (s *script) awaitIndexes(ctx context.Context) (warnings []string) {
	if s.batch.hasFailed() || s.first == nil || len(s.indexed) == 0 {
		return nil
	}
	schema, err := s.Schema(ctx, nil, nil)
	if err != nil || !mayHaveIndexes(schema.VSchema.Database(s.db.Name)) {
		return nil
	}
	slices.Sort(s.indexed)
	return s.c.awaitIndexes(ctx, *s.first, schema.VSchema, s.db.Name, slices.Compact(s.indexed)...)
}

// parse returns a statement as the servers get it, and its tree or nil.
func (s *script) parse(text string) ([]byte, parse.Statement) {
	sql := []byte(text)
	tree, err := parse.Parse(sql, s.mode)
	if err != nil { // the servers report it
		return sql, nil
	}
	return sql, tree
}

// preview refuses a script with a statement that Pelorus would refuse, as far as that can be known
// before the earlier ones have run. Each is checked again in its turn.
func (s *script) preview(ctx context.Context) error {
	schema, err := s.previewSchema(ctx)
	if err != nil {
		return err
	}
	if schema.Catalog.Database(s.db.Name) != nil {
		if err := globalindex.CheckDeclarations(schema, s.db.Name, s.batch.statements); err != nil {
			return err
		}
	}
	schema.NumbersRows = !s.isDirect // an online schema change does that
	changed := map[string]bool{}
	anyRowsChanged := false
	for _, text := range s.batch.statements {
		sql, tree := s.parse(text)
		if !ddljournal.Applies(tree) {
			_, isSet := tree.(*parse.SetStmt)
			anyRowsChanged = anyRowsChanged || !isSet
			continue
		}
		x := ddl.Of(tree)
		if err := s.checkDatabase(x); err != nil {
			return err
		}
		hasOwnRows := !anyRowsChanged
		for _, o := range ddl.Objects(x, s.db.Name) {
			hasOwnRows = hasOwnRows && !changed[o.Name]
			changed[o.Name] = changed[o.Name] || o.IsTarget
		}
		statement := placement.Statement{
			SQL: sql, Tree: x, Database: s.db.Name, Mode: s.mode,
			ShowCreate: func(string, string) (string, error) { return "", errors.ErrUnsupported },
		}
		change, err := placement.Plan(schema, statement)
		// A server's error is reported in its turn. What follows a workflow cannot be predicted.
		if _, isOwn := errcode.Of(err); err != nil && !isOwn {
			return nil
		}
		if err != nil {
			return err
		}
		if change.Moves != nil || len(change.Spread)+len(change.Inert) > 0 {
			return nil
		}
		err = change.Check(func(database, sql string) (map[string][]string, error) {
			if !hasOwnRows {
				return nil, nil
			}
			return s.Query(ctx, database, sql)
		})
		takesDetour := change.Detour != nil && errcode.Has(err, errcode.PlacementChange)
		if takesDetour || err == nil && len(change.Followups) > 0 {
			return nil
		}
		if errno.IsMissingTable(err) || errno.Is(err, errno.BadField) { // an earlier statement adds it
			err = nil
		}
		if err != nil {
			return err
		}
		schema = s.predict(schema, statement, change)
	}
	return nil
}

// predict returns the schema after a statement.
func (s *script) predict(schema constraint.Schema, st placement.Statement, change *placement.Change) constraint.Schema {
	current := schema.Catalog.Database(s.db.Name)
	if len(placement.Databases(schema.VSchema, st)) > 0 || current == nil {
		schema.VSchema = change.After.VSchema
		schema.Catalog = change.After.Catalog
		return schema
	}
	// Plan leaves out what cannot affect a vschema, such as DROP VIEW and DROP TRIGGER.
	draft := ddl.NewDraft(current, s.mode)
	draft.Apply(st.SQL, st.Tree)
	schema.Catalog = catalog.New(0, append(schema.Catalog.Databases(), catalog.Merge(s.db.Name, &draft.Shard))...)
	return schema
}

// previewSchema returns the schema with all catalogs that the statements may need.
func (s *script) previewSchema(ctx context.Context) (constraint.Schema, error) {
	var databases []string
	db := s.vschemas.Database(s.db.Name)
	if constraint.Applies(db) || db.ForeignKeyMode == "disallow" {
		databases = []string{db.Name}
	}
	for _, text := range s.batch.statements {
		if sql, tree := s.parse(text); ddljournal.Applies(tree) {
			statement := placement.Statement{SQL: sql, Tree: ddl.Of(tree), Database: db.Name, Mode: s.mode}
			databases = append(databases, placement.Databases(s.vschemas, statement)...)
		}
	}
	slices.Sort(databases)
	return s.Schema(ctx, slices.Compact(databases), nil)
}

// checkDatabase refuses a statement that changes another database than that of the call.
func (s *script) checkDatabase(x *parse.DDLStmt) error {
	var names []string
	for _, o := range ddl.Objects(x, s.db.Name) {
		if o.IsTarget {
			names = append(names, o.Database)
		}
	}
	if x.Object == "DATABASE" && len(x.Tables) > 0 {
		names = append(names, x.Tables[0].Name.Name)
	}
	for _, name := range names {
		if name != s.db.Name {
			return errcode.Refused("a statement for database %s changes %s; leave the name of the database out, "+
				"or send the statement to a gateway", s.db.Name, name)
		}
	}
	if x.Sharding != "" {
		return errcode.Refused("send ALTER DATABASE ... SHARDING to a gateway")
	}
	return nil
}

// runStatement returns an error if the statement has changed no shard, or if that is unknown.
func (s *script) runStatement(ctx context.Context) error {
	b := s.batch
	if err := s.register(ctx); err != nil {
		return err
	}
	if err := s.guardScans(ctx); err != nil {
		return err
	}
	if err := s.carrySwaps(ctx); err != nil {
		return err
	}
	if !s.usesJournal {
		return s.runDirect(ctx, nil)
	}
	if err := s.substituteEngine(); err != nil {
		return err
	}
	if err := s.makeEventInert(ctx); err != nil {
		return err
	}
	sql, tree := s.parse(b.statements[s.next])
	if err := s.followTopology(ctx, tree); err != nil {
		return err
	}
	if !ddljournal.Applies(tree) {
		return s.runDirect(ctx, nil)
	}
	x := ddl.Of(tree)
	if err := s.checkDatabase(x); err != nil {
		return err
	}
	if isDone, err := s.awaitEarlierMigration(ctx, x); isDone || err != nil {
		return err
	}
	onlyOn, err := s.onlyShard(ctx, sql, tree)
	if err != nil {
		return err
	}
	fillsEachShard, err := s.checkCreateSelect(ctx, sql, x)
	if err != nil {
		return err
	}
	statement := &ddljournal.Statement{
		SQL: sql, Tree: tree, Mode: s.mode, Database: s.db.Name, By: scriptAuthor,
		Direct: s.isDirect || fillsEachShard || onlyOn != "",
		Name:   s.namePrefix() + strconv.Itoa(s.next), RequestDigest: b.call.Digest,
		Interrupt: ctx, Progress: new(ddljournal.Progress), AllowBlocking: s.allowsBlocking,
		Locks: []topo.Cmp{b.lock.Cmp()},
	}
	if statement.Session.User, err = s.c.authorOf(ctx, b.authors, s.next); err != nil {
		return err
	}
	// The journal would run these two kinds differently.
	if !fillsEachShard && onlyOn == "" {
		keyspace, _, err := s.c.Topo.Keyspace(ctx, s.db.Keyspace)
		if err != nil {
			return err
		}
		statement.HasBinlog = func(string) bool { return keyspace.GetBinlog() != nil }
	}
	result, err := s.runJournaled(ctx, statement)
	if err != nil {
		return err
	}
	if result.Remaining != nil {
		b.statements[s.next] = string(result.Remaining)
		err := s.runDirect(ctx, result.Redefined)
		if err == nil && x.Object == catalog.Event && !b.hasFailed() {
			s.catalogs.suspect(shardschema.Changes{All: true})
			if err := s.c.DDL.FinishEvent(ctx, s, statement); err != nil {
				s.warnings = append(s.warnings, err.Error())
			}
		}
		return err
	}

	s.noteChange(x)
	s.indexed = append(s.indexed, result.Tables...)
	for _, notice := range result.Notices {
		// The next statement may rely on this one.
		if errcode.Has(notice, errcode.DDLUnfinished) {
			return notice
		}
		s.warnings = append(s.warnings, notice.Error())
	}
	b.skipTo(s.next + 1)
	return nil
}

// carrySwaps is ddljournal.Runner.CarrySwaps or WidenSwaps, if the running statement needs either.
func (s *script) carrySwaps(ctx context.Context) error {
	sql, tree := s.parse(s.batch.statements[s.next])
	carry := s.c.DDL.CarrySwaps
	if ddljournal.MayHideRenames(tree) {
		carry = s.c.DDL.WidenSwaps
	} else if s.usesJournal || !ddljournal.MayRename(tree) {
		return nil
	}
	err := carry(ctx, s, &ddljournal.Statement{
		SQL: sql, Tree: tree, Mode: s.mode, Database: s.db.Name, Interrupt: ctx, Progress: new(ddljournal.Progress),
	})
	if err == nil {
		_, err = s.Schema(ctx, nil, nil) // a fence discards the vschemas
	}
	return err
}

// runJournaled is ddljournal.Runner.Run, repeated for as long as that asks for a new plan.
func (s *script) runJournaled(ctx context.Context, statement *ddljournal.Statement) (*ddljournal.Result, error) {
	for {
		result, err := s.c.DDL.Run(context.WithoutCancel(ctx), s, statement)
		if !errors.Is(err, ddljournal.ErrRestart) {
			return result, err
		}
		s.vschemas = nil
		s.catalogs.suspect(shardschema.Changes{All: true})
		if err := s.followTopology(ctx, statement.Tree); err != nil {
			return nil, err
		}
	}
}

// substituteEngine replaces a storage engine in the running statement with InnoDB.
func (s *script) substituteEngine() error {
	sql, tree := s.parse(s.batch.statements[s.next])
	x := ddl.Of(tree)
	if x == nil {
		return nil
	}
	substitution, err := ddl.WithInnoDB(sql, x, s.mode)
	if substitution != nil {
		s.batch.statements[s.next] = string(substitution.SQL)
		s.warnings = append(s.warnings, substitution.Warning.Error())
	}
	return err
}

// followTopology adapts the script to a new vschema, new shards or new primaries. Its own
// statements can spread the database. tree is the running statement, and may be nil.
func (s *script) followTopology(ctx context.Context, tree parse.Statement) error {
	if err := s.awaitMove(ctx, ddl.Of(tree)); err != nil {
		return err
	}
	d, err := s.c.Topo.Database(ctx, s.db.Name)
	if err != nil {
		return err
	}
	primaries, err := shards.Primaries(ctx, s.c.Topo, d.Name, nil)
	if err != nil {
		return err
	}
	sameShards := slices.Equal(shardsOf(primaries), shardsOf(s.batch.primaries))
	if !sameShards {
		s.catalogs.suspect(shardschema.Changes{All: true})
	}
	if !sameShards || d.VSchema != s.db.VSchema || !bytes.Equal(d.Home(), s.db.Home()) {
		s.vschemas = nil
	}
	s.db = d
	s.batch.setPrimaries(primaries)
	s.batch.skipTo(s.next)
	return nil
}

// awaitMove refuses DDL that a move of the database cannot follow, and waits during its cutover. x
// may be nil.
func (s *script) awaitMove(ctx context.Context, x *parse.DDLStmt) error {
	if len(databases.ChangedBy(x, s.db.Name)) == 0 {
		return nil
	}
	schema, err := s.Schema(ctx, nil, nil)
	if err != nil {
		return err
	}
	deadline := time.Now().Add(gatewayfence.BarrierTimeout)
	return retry.Poll(ctx, movePollInterval, func() (bool, error) {
		err := databases.CheckStoredMove(ctx, s.c.Topo, schema.VSchema.Database(s.db.Name), x)
		if errcode.Has(err, errcode.HeldByWorkflow) && time.Now().Before(deadline) {
			return false, nil
		}
		return true, err
	})
}

// checkCreateSelect refuses a CREATE TABLE ... SELECT that could put rows on the wrong shards. Each
// shard fills its part of the table from its own rows. fillsEachShard is true if it may find some.
func (s *script) checkCreateSelect(ctx context.Context, sql []byte, x *parse.DDLStmt) (fillsEachShard bool, _ error) {
	if x.Object != "TABLE" || x.Query == nil {
		return false, nil
	}
	schema, err := s.Schema(ctx, []string{s.db.Name}, nil)
	if err != nil {
		return false, err
	}
	db := schema.VSchema.Database(s.db.Name)
	getsPlacement := x.ShardBy != nil || db.AutoShard
	var source []byte // the keyspace ID of all rows that the query reads
	if db.Sharded {
		source = schema.KeyspaceIDOf(db, string(x.Query.Range().Text(sql)), false)
	}
	switch {
	case len(db.Shards) == 1 && (db.Sharded || !getsPlacement):
		return false, nil
	case getsPlacement:
	// The operator has declared the table, and so has chosen where its rows belong.
	case db.Table(x.Tables[0].Name.Name) != nil:
		return true, nil
	case source != nil && bytes.Equal(source, db.Home):
		return false, nil
	}
	return false, errcode.New(errcode.Unsupported, "CREATE TABLE ... SELECT across shards in schema apply",
		"send it to a gateway")
}

// noteChange has the objects of a statement read again before the next one.
func (s *script) noteChange(x *parse.DDLStmt) {
	var names []string
	for _, o := range ddl.Objects(x, s.db.Name) {
		names = append(names, o.Name)
	}
	s.catalogs.suspect(shardschema.ChangesOf(x.Object, names))
}

// namePrefix returns how the names of the call's workflows start. The index of the statement
// follows.
func (s *script) namePrefix() string {
	sum := sha256.Sum256([]byte(s.batch.call.ID))
	return fmt.Sprintf("%x-", sum[:8])
}

// resumeAt returns the index of the statement after the last that an earlier attempt of the call
// has run through the journal. It waits for one that is still running.
func (s *script) resumeAt(ctx context.Context) (next int, _ error) {
	// In this order, a workflow that finishes in between is found twice and not missed.
	open, err := s.c.Topo.OpenDDL(ctx, s.db.Keyspace, s.namePrefix())
	finished, finishedErr := s.c.Topo.FinishedDDL(ctx, s.db.Keyspace, s.namePrefix())
	if err := cmp.Or(err, finishedErr); err != nil {
		return 0, err
	}
	for _, entry := range append(open, finished...) {
		w, spec := entry.Record, new(ddlv1.Spec)
		if w.GetSpec().UnmarshalTo(spec) != nil || !bytes.Equal(spec.GetRequestDigest(), s.batch.call.Digest) {
			return 0, fmt.Errorf("%w, on workflow %s: %w", request.ErrReused, w.GetId(), topo.ErrInvalid)
		}
		if !workflow.Final(w.GetState()) {
			if w, err = s.journal().Follow(ctx, w.GetId(), ddljournal.IsSettled); err != nil {
				return 0, err
			}
			s.vschemas = nil
		}
		if !workflow.Final(w.GetState()) {
			return 0, claim.Taken("database "+s.db.Name, w.GetId())
		}
		rest := strings.TrimPrefix(w.GetId(), topo.DDLWorkflowID(s.db.Keyspace, s.namePrefix()))
		digits, _, _ := strings.Cut(rest, "-")
		if index, err := strconv.Atoi(digits); err == nil && ddljournal.HasSucceeded(w) {
			next = max(next, index+1)
		}
	}
	_, err = s.Schema(ctx, nil, nil) // the caller uses s.vschemas
	return next, err
}

func (s *script) journal() *run.Journal { return run.NewJournal(s.c.Topo, s.c.Log) }

// awaitEarlierMigration reports whether an earlier attempt of the call has had a migration run the
// statement. It waits for one that is still running.
func (s *script) awaitEarlierMigration(ctx context.Context, x *parse.DDLStmt) (isDone bool, _ error) {
	if !ddl.AltersTable(x) {
		return false, nil
	}
	w, err := s.journal().Requested(request.With(ctx, s.statementCall()), s.db.Keyspace)
	if err != nil || w == nil {
		return false, err
	}
	if s.awaitMigration(ctx, w.GetId()) != nil { // it has changed nothing, or goes on and has the table's claim
		return false, ctx.Err()
	}
	s.noteChange(x)
	s.batch.skipTo(s.next + 1)
	return true, nil
}

// statementCall returns the identity under which the running statement starts a migration.
func (s *script) statementCall() request.Call {
	call := s.batch.call.Part(s.next)
	call.Digest = s.batch.call.Digest
	return call
}

// Migrate implements ddljournal.Client.
func (s *script) Migrate(ctx context.Context, spec *migrationv1.Spec, table string) error {
	// Only the migration that runs the statement stands for it in a repeated call.
	call := request.Call{}
	alter, invalid := ddl.ParseAlter(spec.GetSql(), s.mode)
	_, tree := s.parse(s.batch.statements[s.next])
	isStep := invalid == nil && alter.Moves && ddl.Of(tree).ShardBy == nil // see placement.Step
	if spec.GetSql() != "" && !isStep {
		call = s.statementCall()
	}
	id, err := s.c.CreateMigration(request.With(ctx, call),
		&controlv1.CreateMigrationRequest{Spec: spec, By: new(scriptAuthor)})
	if err != nil {
		return err
	}
	if table != "" {
		s.indexed = append(s.indexed, table)
	}
	if invalid == nil {
		s.indexed = append(s.indexed, alter.Tables()[1:]...)
	}
	return s.awaitMigration(ctx, id)
}

// awaitMigration returns the outcome of a migration's first operation.
func (s *script) awaitMigration(ctx context.Context, id string) error {
	s.vschemas = nil
	return s.c.driver().FollowMigration(ctx, id, true)
}

// Schema implements ddljournal.Client.
func (s *script) Schema(ctx context.Context, databases, suspects []string) (_ constraint.Schema, err error) {
	if s.vschemas == nil {
		if s.vschemas, err = s.c.Topo.CompileVSchemas(ctx); err != nil {
			return constraint.Schema{}, err
		}
	}
	s.catalogs.suspect(shardschema.Changes{Names: suspects})
	schema := constraint.Schema{VSchema: s.vschemas, Mode: s.mode}
	if schema.Catalog, err = s.catalogs.read(ctx, s.vschemas, databases); err != nil {
		return constraint.Schema{}, err
	}
	if s.first == nil && slices.Contains(databases, s.db.Name) {
		s.first = new(schema)
	}
	return schema, nil
}

// Fence implements ddljournal.Cluster.
func (s *script) Fence(ctx context.Context, changes ...gatewayfence.Change) error {
	s.vschemas = nil
	// Keys of other tables may be converted.
	if len(changes) > 1 || slices.ContainsFunc(changes, func(c gatewayfence.Change) bool { return len(c.Tables) > 1 }) {
		s.catalogs.suspect(shardschema.Changes{All: true})
	}
	return s.cluster.Fence(ctx, changes...)
}

// Query implements ddljournal.Client.
func (s *script) Query(ctx context.Context, database, sql string) (map[string][]string, error) {
	schema, err := s.Schema(ctx, nil, nil)
	if err != nil {
		return nil, err
	}
	return s.c.shardQuery(ctx, schema.VSchema)(database, sql)
}

// Translate implements ddljournal.Client. The statements of schema apply go to the servers as they
// are.
func (s *script) Translate(_ context.Context, sql []byte) ([]ddljournal.ShardSQL, error) {
	return []ddljournal.ShardSQL{{Database: s.db.Name, SQL: sql}}, nil
}

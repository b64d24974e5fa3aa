package ddl

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/misread"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// migrationCheckTimeout limits the wait for the checks of a schema change that runs in the
// background.
const migrationCheckTimeout = 30 * time.Second

// OnlineStatement returns the analysis of a statement that ddl_strategy turns into an online schema
// change, or nil.
func (r *Runner) OnlineStatement(stmt parse.Statement, sql []byte) (*sqlddl.Alter, error) {
	if r.session.Strategy().Name == "" {
		return nil, nil
	}
	// A migration runs on other connections, which would not have the statement's settings.
	set, isSet := stmt.(*parse.SetStmt)
	hasOwnSettings := isSet && set.Special == "STATEMENT"
	if hasOwnSettings && r.schemaChange(stmt, &plan.Plan{Class: plan.DDL}) != nil {
		return nil, sqlddl.Refuse("SET STATEMENT cannot be combined with ddl_strategy")
	}
	x, err := sqlddl.AlterOf(sql, stmt, r.back.Mode)
	switch {
	case errors.Is(err, sqlddl.ErrDirect): // it changes no table's rows, as with CREATE TABLE
		return nil, nil
	case err != nil:
		return nil, err
	case r.back.Route.Scope.Shard != "":
		return nil, sqlddl.Refuse("it applies to all shards, but the session has selected one")
	// Only the session's own connection can alter a temporary table.
	case r.session.MayBeTemporary(grant.Object{
		Database: cmp.Or(x.Schema, r.back.Route.Scope.Database), Table: x.Table,
	}):
		return nil, nil
	case r.back.Tx.Locked(): // the cutover would wait for the session itself
		return nil, sqlddl.Refuse("the session holds table locks")
	}
	return x, nil
}

// Migrate starts the online schema change that ddl_strategy asks for. x is the result of
// OnlineStatement for q, which the caller has authorized. If the change goes on in the background,
// Migrate returns its ID, which the client needs to follow it.
func (r *Runner) Migrate(x *sqlddl.Alter, q Statement) (unfinished string, _ error) {
	if err := cmp.Or(misread.Check(q.Tree, q.SQL, r.client()), r.checkUntrusted(q)); err != nil {
		return "", err
	}
	planned, _, _ := strings.Cut(cmp.Or(q.Plan.Tables...), ".")
	database := cmp.Or(x.Schema, r.back.Route.Scope.Database, planned)
	strategy := r.session.Strategy()
	spec := &migrationv1.Spec{
		Keyspace: &database, Sql: new(string(q.SQL)), PreferInstant: new(strategy.Name == sqlddl.Auto),
		Postpone: &strategy.Postpone, NoThrottle: &strategy.NoThrottle,
	}
	if strategy.RevertWindow != nil {
		spec.RevertWindow = durationpb.New(*strategy.RevertWindow)
	}
	id, err := r.runMigration(x, spec, strategy.Wait)
	isFinished := strategy.Wait && !strategy.Postpone
	if err != nil || isFinished {
		return "", err
	}
	return id, nil
}

// runMigration adds the session's settings to spec, and submits it. x is the analysis of its
// statement. It waits until the migration has passed its checks or, if toEnd is true, until its
// first operation has ended. It sends no response, and returns an error for the client.
//
// For a plain spec, an error with errcode.NotOnline or errcode.NoControlNode means that nothing
// has changed and that the statement may run in another way.
func (r *Runner) runMigration(x *sqlddl.Alter, spec *migrationv1.Spec, toEnd bool) (id string, _ error) {
	database := spec.GetKeyspace()
	if err := r.authorizeMigration(x, database); err != nil {
		return "", err
	}
	if err := r.addSettings(spec); err != nil {
		return "", err
	}
	if err := r.back.Commit(); err != nil { // reading the settings may have begun a transaction
		return "", err
	}
	forClient := func(failure error) error {
		if spec.GetPlain() && errcode.Has(failure, errcode.NotOnline) {
			return failure
		}
		return r.withRowValues(meta.RemoteError(failure), database, x.Tables())
	}
	before := r.session.Env(r.back.Route.Snapshot()).Schema()
	id, err := r.requestMigration(spec, toEnd, forClient)
	if err != nil {
		return id, err
	}
	if toEnd && !spec.GetPostpone() {
		r.stmt.indexes = indexWork{database: database, tables: x.Tables(), before: before}
		r.session.AddWarnings(r.AwaitIndexes())
	}
	return id, nil
}

// authorizeMigration requires the privileges of ALTER TABLE. Temporary tables and CREATE INDEX need
// fewer, and no server checks a migration's statement against the user's grants.
func (r *Runner) authorizeMigration(x *sqlddl.Alter, database string) error {
	for _, table := range x.Tables() {
		if !r.meta.Grants().On(database, table).Has(grant.Alter) {
			return errcode.New(errcode.TableDenied, grant.Alter, r.meta.User.Account().Name, table)
		}
	}
	for _, parent := range x.Parents {
		granted := r.meta.Grants().On(database, parent.Name.Name)
		if !granted.Has(grant.References) {
			return errcode.New(errcode.TableDenied, grant.References, r.meta.User.Account().Name, parent.Name.Name)
		}
	}
	return nil
}

// addSettings makes a migration interpret its statement as this session would. Only a server knows
// the defaults of the variables that the client has not set.
func (r *Runner) addSettings(spec *migrationv1.Spec) error {
	answers, err := r.queryShards(spec.GetKeyspace(),
		"SELECT CONCAT_WS(' ', @@character_set_client, @@time_zone, @@foreign_key_checks + 0, @@sql_mode)")
	if err != nil {
		return r.back.HandleError(err)
	}
	var reported []string
	for _, rows := range answers {
		reported = append(reported, cmp.Or(rows...))
	}
	agreed, err := sqlddl.CommonSettings(reported)
	if err != nil {
		return err
	}
	settings := append(strings.Split(agreed, " "), "", "", "")
	// The control node sends the statement as UTF-8.
	isASCII := utf8.RuneCountInString(spec.GetSql()) == len(spec.GetSql())
	if !strings.HasPrefix(settings[0], "utf8") && !isASCII {
		return sqlddl.Refuse("a statement with non-ASCII characters needs SET NAMES utf8mb4")
	}
	spec.TimeZone = &settings[1]
	spec.SkipForeignKeyChecks = new(settings[2] == "0")
	spec.SqlMode = &settings[3]
	return nil
}

// withRowValues opens the sealed values in an error of meta.RemoteError if the user may read the
// tables, and hides them otherwise.
func (r *Runner) withRowValues(err error, database string, tables []string) error {
	my, ok := err.(*wire.MySQLError)
	if !ok {
		return err
	}
	style := rowdata.Strip
	if !slices.ContainsFunc(tables, func(table string) bool { return !r.mayRead(database, table) }) {
		style = r.cfg.Sealer.Open
	}
	return &wire.MySQLError{Errno: my.Errno, State: my.State, Message: style(my.Message)}
}

// requestMigration has a control node start a migration, and follows it; see
// ddldriver.Driver.FollowMigration. forClient converts an error of that node or of the migration.
func (r *Runner) requestMigration(spec *migrationv1.Spec, toEnd bool, forClient func(error) error) (string, error) {
	request := &controlv1.CreateMigrationRequest{Spec: spec, By: new("SQL user " + r.meta.User.Login().User)}
	created := new(controlv1.CreateMigrationResponse)
	if err := r.meta.CallControl(request, created, forClient); err != nil {
		return "", err
	}
	id := created.GetWorkflow().GetId()
	ctx := r.back.WaitContext()
	if !toEnd {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, migrationCheckTimeout)
		defer cancel()
	}
	// The wait can take hours. The migration goes on if the client leaves.
	defer r.session.KillOnHangUp()()
	switch err := r.cfg.Driver.FollowMigration(ctx, id, toEnd); {
	case err == nil:
		return id, nil
	case !errors.Is(err, ddldriver.ErrStoppedWaiting):
		return id, forClient(err)
	case toEnd:
		return id, cmp.Or(r.back.Interrupted(), meta.RemoteError(err))
	}
	return id, r.back.Interrupted() // slow checks go on in the background
}

// spreadDatabase has a control node define a compact database on all shards of its keyspace. It
// returns when this gateway has the new vschema. The session must not have an open transaction.
func (r *Runner) spreadDatabase(spec *migrationv1.Spec) error {
	r.back.LeaveFence() // the workflow's fence would wait for this statement
	database := spec.GetKeyspace()
	if _, err := r.requestMigration(spec, true, meta.RemoteError); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.back.WaitContext(), gatewayfence.BarrierTimeout)
	defer cancel()
	isSpread := func(snap *discovery.Snapshot) bool {
		db := snap.VSchema.Database(database)
		return db == nil || db.Document().Sharded
	}
	if !r.meta.Targets.Await(ctx, isSpread) {
		return cmp.Or(r.back.Interrupted(), error(errcode.New(errcode.VSchemaOutdated, database)))
	}
	return nil
}

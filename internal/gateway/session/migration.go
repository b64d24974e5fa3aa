package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// migrationCheckTimeout limits the wait for the checks of a schema change that runs in the
// background.
const migrationCheckTimeout = 30 * time.Second

// onlineStatement returns the analysis of a statement that ddl_strategy turns into an online schema
// change, or nil.
func (s *Session) onlineStatement(stmt parse.Statement, sql []byte) (*ddl.Alter, error) {
	if s.vars.DDLStrategy().Name == "" {
		return nil, nil
	}
	// A migration runs on other connections, which would not have the statement's settings.
	set, isSet := stmt.(*parse.SetStmt)
	hasOwnSettings := isSet && set.Special == "STATEMENT"
	if hasOwnSettings && s.schemaChange(stmt, &plan.Plan{Class: plan.DDL}) != nil {
		return nil, ddl.Refuse("SET STATEMENT cannot be combined with ddl_strategy")
	}
	x, err := ddl.AlterOf(sql, stmt, s.back.Mode)
	switch {
	case errors.Is(err, ddl.ErrDirect): // it changes no table's rows, as with CREATE TABLE
		return nil, nil
	case err != nil:
		return nil, err
	case s.back.Route.Scope.Shard != "":
		return nil, ddl.Refuse("it applies to all shards, but the session has selected one")
	// Only the session's own connection can alter a temporary table.
	case s.mayBeTemporary(grant.Object{Database: cmp.Or(x.Schema, s.back.Route.Scope.Database), Table: x.Table}):
		return nil, nil
	case s.back.Tx.Locked(): // the cutover would wait for the session itself
		return nil, ddl.Refuse("the session holds table locks")
	}
	return x, nil
}

// submitMigration starts the online schema change that ddl_strategy asks for, and responds. The
// caller has authorized the statement.
func (s *Session) submitMigration(x *ddl.Alter, p *plan.Plan, sql []byte) error {
	planned, _, _ := strings.Cut(cmp.Or(p.Tables...), ".")
	database := cmp.Or(x.Schema, s.back.Route.Scope.Database, planned)
	strategy := s.vars.DDLStrategy()
	spec := &migrationv1.Spec{
		Keyspace: &database, Sql: new(string(sql)), PreferInstant: new(strategy.Name == ddl.Auto),
		Postpone: &strategy.Postpone, NoThrottle: &strategy.NoThrottle,
	}
	if strategy.RevertWindow != nil {
		spec.RevertWindow = durationpb.New(*strategy.RevertWindow)
	}
	id, err := s.runMigration(x, spec, strategy.Wait)
	if err != nil {
		return s.fail(err)
	}
	// If the change is not finished, the client needs its ID to follow it.
	if strategy.Wait && !strategy.Postpone {
		return s.sendOK()
	}
	return s.sendTextResult(singleColumnResult("migration", id))
}

// runMigration adds the session's settings to spec, and submits it. x is the analysis of its
// statement. It waits until the migration has passed its checks or, if toEnd is true, until its
// first operation has ended. It sends no response, and returns an error for the client.
//
// For a plain spec, an error with errcode.NotOnline or errcode.NoControlNode means that nothing
// has changed and that the statement may run in another way.
func (s *Session) runMigration(x *ddl.Alter, spec *migrationv1.Spec, toEnd bool) (id string, _ error) {
	database := spec.GetKeyspace()
	if err := s.authorizeMigration(x, database); err != nil {
		return "", err
	}
	if err := s.addSettings(spec); err != nil {
		return "", err
	}
	if err := s.back.Commit(); err != nil { // reading the settings may have begun a transaction
		return "", err
	}
	forClient := func(failure error) error {
		if spec.GetPlain() && errcode.Has(failure, errcode.NotOnline) {
			return failure
		}
		return s.withRowValues(remoteError(failure), database, x.Table)
	}
	before := s.env(s.back.Route.Snapshot()).Schema()
	request := &controlv1.CreateMigrationRequest{Spec: spec, By: new("SQL user " + s.user.login.User)}
	created := new(controlv1.CreateMigrationResponse)
	if err := s.callControl(request, created, forClient); err != nil {
		return "", err
	}

	id = created.GetWorkflow().GetId()
	w := s.followMigration(id, toEnd)
	switch history := w.GetHistory(); {
	case len(history) > 0 && history[0].GetEnd() != workflowv1.End_END_DONE:
		return id, forClient(migrationFailure(w))
	case len(history) == 0 && (toEnd || s.back.Interrupted() != nil):
		stopped := fmt.Errorf("stopped waiting for migration %s, which continues", id)
		return id, cmp.Or(s.back.Interrupted(), remoteError(stopped))
	}
	if toEnd && !spec.GetPostpone() {
		s.stmt.indexes = indexWork{database: database, tables: []string{x.Table}, before: before}
		s.AddWarnings(s.awaitIndexes())
	}
	return id, nil
}

// authorizeMigration requires the privileges of ALTER TABLE. Temporary tables and CREATE INDEX need
// fewer, and no server checks a migration's statement against the user's grants.
func (s *Session) authorizeMigration(x *ddl.Alter, database string) error {
	granted := s.user.global | s.user.account.Grants.On(database, x.Table)
	if !granted.Has(grant.Alter) {
		return errcode.New(errcode.TableDenied, grant.Alter, s.user.account.Name, x.Table)
	}
	for _, parent := range x.Parents {
		granted := s.user.global | s.user.account.Grants.On(database, parent.Name.Name)
		if !granted.Has(grant.References) {
			return errcode.New(errcode.TableDenied, grant.References, s.user.account.Name, parent.Name.Name)
		}
	}
	return nil
}

// addSettings makes a migration interpret its statement as this session would. Only a server knows
// the defaults of the variables that the client has not set.
func (s *Session) addSettings(spec *migrationv1.Spec) error {
	answers, err := s.queryShards(spec.GetKeyspace(),
		"SELECT CONCAT_WS(' ', @@character_set_client, @@time_zone, @@foreign_key_checks + 0, @@sql_mode)")
	if err != nil {
		return s.back.HandleError(err)
	}
	for _, rows := range answers {
		settings := append(strings.Split(cmp.Or(rows...), " "), "", "", "")
		// The control node sends the statement as UTF-8.
		isASCII := utf8.RuneCountInString(spec.GetSql()) == len(spec.GetSql())
		if !strings.HasPrefix(settings[0], "utf8") && !isASCII {
			return ddl.Refuse("a statement with non-ASCII characters needs SET NAMES utf8mb4")
		}
		spec.TimeZone = &settings[1]
		spec.SkipForeignKeyChecks = new(settings[2] == "0")
		spec.SqlMode = &settings[3]
	}
	return nil
}

// migrationFailure returns the error of a migration whose first operation has not succeeded.
func migrationFailure(w *workflowv1.Workflow) error {
	first := w.GetHistory()[0]
	// A plain migration records the server's own text, without the names of its step and shard.
	if text, recorded := workflow.Facts(w.GetFacts()).Text("server error"); recorded {
		return apierr.Restore(text, first.GetErrorDetail())
	}
	return fmt.Errorf("migration %s: %w", w.GetId(), cmp.Or(apierr.From(first), errors.New("it was canceled")))
}

// withRowValues opens the sealed values in an error of remoteError if the user may read the table,
// and hides them otherwise.
func (s *Session) withRowValues(err error, database, table string) error {
	my, ok := err.(*wire.MySQLError)
	if !ok {
		return err
	}
	style := rowdata.Strip
	if s.mayRead(database, table) {
		style = s.shared.Sealer.Open
	}
	return &wire.MySQLError{Errno: my.Errno, State: my.State, Message: style(my.Message)}
}

// followMigration waits until a migration has passed its checks or, if toEnd is true, until its
// first operation has ended. It returns the last record that it has seen, which may be nil.
func (s *Session) followMigration(id string, toEnd bool) *workflowv1.Workflow {
	ctx := s.back.WaitContext()
	if !toEnd {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, migrationCheckTimeout)
		defer cancel()
	}
	// The wait can take hours. The migration goes on if the client leaves.
	defer s.killOnHangUp()()
	w, _ := run.NewJournal(s.shared.Topo, s.shared.Log).Follow(ctx, id, func(w *workflowv1.Workflow) bool {
		// The checks end by choosing the method. After a failure, the error is in the history.
		_, checked := workflow.Facts(w.GetFacts()).Text("method")
		passedChecks := checked && !w.GetOperation().GetRollback()
		return len(w.GetHistory()) > 0 || !toEnd && passedChecks
	})
	return w
}

// remoteError returns a control node's error for the client, with its whole text.
func remoteError(err error) error {
	out := wire.Errorf(errno.Unknown, "%s", err)
	if e, ok := errcode.Of(err); ok {
		out.Errno, out.State = e.Errno(), e.State()
	}
	// If a server has rejected the statement or a row, the client gets the number that a direct
	// ALTER TABLE gives. A problem of the control node's own connection says nothing about the
	// client's.
	ownConnection := errno.IsTransient(err) || errno.IsLoginDenied(err)
	if number := errno.Of(err); number != 0 && !ownConnection {
		out.Errno, out.State = number, cmp.Or(errno.StateOf(err), out.State)
	}
	return out
}

func (s *Session) askControl(request, response proto.Message) error {
	return s.callControl(request, response, remoteError)
}

// callControl sends a request to a control node. forClient converts an error of that node.
func (s *Session) callControl(request, response proto.Message, forClient func(error) error) error {
	var failure error
	err := s.withTopo(grant.Process, func(ctx context.Context) error {
		// withTopo would report the control node's error as a failure of etcd.
		failure = bus.Call(ctx, s.shared.Topo, request, response)
		return nil
	})
	if errors.Is(failure, bus.ErrNoReply) {
		failure = fmt.Errorf("%w; check `pelorus workflow list --kind migration --all`", failure)
	}
	if failure != nil && !errcode.Has(failure, errcode.NoControlNode) {
		failure = forClient(failure)
	}
	return cmp.Or(err, failure)
}

// showMigrations runs SHOW PELORUS MIGRATIONS for the tables that the user may alter. Details can
// quote rows, so they need the SELECT privilege.
func (s *Session) showMigrations(st *parse.ShowStmt) error {
	if st.Where != nil || st.Limit != nil {
		return s.fail(errcode.New(errcode.Unsupported, "WHERE or LIMIT in SHOW PELORUS MIGRATIONS", "use LIKE"))
	}
	list := new(controlv1.ListMigrationsResponse)
	if err := s.askControl(new(controlv1.ListMigrationsRequest), list); err != nil {
		return s.fail(err)
	}
	var rows [][]string
	snap := s.shared.Targets.Current()
	for _, m := range list.GetMigrations() {
		if isOfDroppedDatabase(m, liveDatabase(snap, m.GetSpec().GetKeyspace())) {
			continue
		}
		granted := s.user.global | s.user.account.Grants.On(m.GetSpec().GetKeyspace(), m.GetTable())
		if !granted.Has(grant.Alter) || st.HasLike && !value.Like(m.GetId(), st.Like) {
			continue
		}
		// Each shard copies its own rows, so the progress is their sum.
		var done, total uint64
		for _, shard := range m.GetShards() {
			done += shard.GetRows()
			total += shard.GetTotalRows()
		}
		if !granted.Has(grant.Select) {
			m.Detail = nil
		}
		rows = append(rows, []string{
			m.GetId(), m.GetTable(), m.GetState(), m.GetMethod(), fmt.Sprint(done), fmt.Sprint(total),
			m.GetSpec().GetSql(), s.shared.Sealer.Open(m.GetDetail()),
		})
	}
	return s.sendTextResult(newTextResult(
		[]string{"Migration", "Table", "State", "Method", "Rows", "Estimated_rows", "Statement", "Detail"}, rows...))
}

// isOfDroppedDatabase reports whether a migration ran in a database that no longer exists. db has
// that name now, or is nil. It may belong to another tenant, and a failure's detail can quote rows.
func isOfDroppedDatabase(m *controlv1.Migration, db *discovery.Database) bool {
	// A drop waits for the open migrations, so the clocks of two hosts need not decide about those.
	if !slices.Contains([]string{"complete", "reverted", "failed", "cancelled"}, m.GetState()) {
		return false
	}
	return db == nil || m.GetCreatedAt().AsTime().Before(db.Record.GetCreatedAt().AsTime())
}

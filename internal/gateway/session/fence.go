package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// lockHolderWait is how long a session that may hold metadata locks waits for the redefinition of a
// table. It is shorter than the time for which journaled DDL waits for such a lock, so that the
// DDL's current attempt can still succeed.
const lockHolderWait = 3 * time.Second

// enterFence makes fences wait for q until the statement ends or Backend.LeaveFence is called. It
// fails with planfence.ErrStale if q must be planned again. planned is the snapshot from before
// planning. q.snap can have a later catalog, with an index that the plan lacks. A write first waits
// for DDL that is changing its tables.
func (s *Session) enterFence(q *query, planned *discovery.Snapshot) error {
	if err := admitUnknownCode(s, q, planned); err != nil {
		return err
	}
	// The vschema does not route these statements, and an operator may need them for a repair.
	if s.back.Route.Scope.Shard != "" {
		s.back.Fence.NoteProgram(planned, q.plan)
		return nil
	}
	if err := s.temporary.checkNotHidden(q.plan); err != nil {
		return err
	}
	err := s.back.Fence.Fence.CheckDefinitions(s.back.WaitContext(), planned, q.plan)
	if err != nil {
		err = s.awaitDefinitions(err, planned, q.plan)
	} else {
		s.back.Fence.NoteProgram(planned, q.plan)
		err = s.back.Fence.Begin(s.back.WaitContext(), planned, q.plan)
	}
	// The stop gives the vschema a new generation, so Begin would refuse the plan after it.
	if err == nil && q.plan.Class == plan.DDL {
		err = s.ddl.StopWrites()
	}
	if err != nil {
		return cmp.Or(s.back.Interrupted(), err)
	}
	return nil
}

// awaitDefinitions handles an error of planfence.Fence.CheckDefinitions. It returns
// planfence.ErrStale once the write can be planned with the current definitions, and never nil.
func (s *Session) awaitDefinitions(err error, planned *discovery.Snapshot, p *plan.Plan) error {
	fence := s.back.Fence.Fence
	// An earlier step of the statement has ended, and the DDL must not wait for it.
	s.back.LeaveFence()
	// During a failover, the write waits for a server to read as it would wait for its primary.
	failover, cancel := context.WithTimeout(s.back.WaitContext(), s.shared.Backend.WaitPrimary)
	defer cancel()
	for errcode.Has(err, errcode.SchemaUnavailable) && retry.Sleep(failover, meta.CatalogRetry) == nil {
		if err = fence.CheckDefinitions(s.back.WaitContext(), planned, p); err == nil {
			return planfence.ErrStale
		}
	}
	open, isOpen := errors.AsType[*planfence.RedefinitionError](err)
	if !isOpen {
		return err
	}

	// The write waits for DDL as it would on a server. Reading lock_wait_timeout costs a query,
	// which a wait within its lowest value does without.
	const lowestTimeout = time.Second
	awaitFor := func(limit time.Duration) error {
		ctx, cancel := context.WithTimeout(s.back.WaitContext(), limit)
		defer cancel()
		return fence.AwaitRedefinition(ctx, open)
	}
	if err := awaitFor(lowestTimeout); planIsStale(err) {
		return err
	}
	timeout, err := s.back.ReadTimeout("lock_wait_timeout")
	if err != nil {
		return err
	}
	// The DDL may be waiting for a metadata lock of this session. No server sees that deadlock, so
	// the session gives way, as it would on one server.
	givesWay := s.back.Tx.OnServers() && timeout > lockHolderWait
	if givesWay {
		timeout = lockHolderWait
	}
	if err := awaitFor(timeout - lowestTimeout); planIsStale(err) {
		return err
	}
	// A rollback would not release the locks of LOCK TABLES.
	if givesWay && !s.back.Tx.Locked() && s.back.Interrupted() == nil {
		return s.back.Abort(errcode.New(errcode.TxnRolledBack, "it would write to a table that is being altered"))
	}
	return open.Timeout()
}

// planIsStale reports whether a statement failed because its plan had an old vschema or a global
// index that is gone, or lacked a new one.
func planIsStale(err error) bool {
	return errors.Is(err, exec.ErrIndexDropped) || errors.Is(err, planfence.ErrStale)
}

// databasesOfNewCode returns plan.Plan.CodeReaches.
func databasesOfNewCode(t *text, env plan.Env) []string {
	if !definesCode(t.tree) {
		return nil
	}
	var reached dependencies
	reached.addDatabase(env.Database, env)
	for _, token := range parse.Lexemes(t.sql, env.Mode) {
		// A tenant must not delay the DDL of another one by naming its database.
		if token.Name != "" && (env.Visible == nil || env.Visible(token.Name)) {
			reached.addDatabase(token.Name, env)
		}
	}
	return reached.databases
}

// checkNamedDatabases refuses new stored code that uses a table or routine in a database on which
// the user has no privileges. The gateway follows such names, and its decisions would reveal what
// the code behind them does. The answer is the same whether or not the database exists.
// sees is nil for a user with global privileges.
func checkNamedDatabases(t *text, env plan.Env, user string, sees func(database string) bool) error {
	hasCode := t.tree == nil || definesCode(t.tree) || props.IsCompound(props.Body(t.tree))
	if !hasCode || sees == nil {
		return nil
	}
	for _, name := range props.NamedDatabases(parse.Lexemes(t.sql, env.Mode), env.Mode) {
		own := env.Catalog.Database(env.Database)
		isOwn := own != nil && name == own.DBName
		// Only the wrapper of an inert event gets here with the sidecar; see parseSource.
		isInternal := semantics.IsSystemSchema(name) || name == flavor.Sidecar
		if !isOwn && !isInternal && !sees(name) {
			return wire.Errorf(errno.DatabaseAccessDenied, "Access denied for user '%s' to database '%s'", user, name)
		}
	}
	return nil
}

// definesCode reports whether a statement creates or alters a view or stored code.
func definesCode(stmt parse.Statement) bool {
	x := sqlddl.Of(stmt)
	kinds := []string{"EVENT", "PROCEDURE", "FUNCTION", "TRIGGER", "VIEW", "PACKAGE"}
	return x != nil && x.Verb != "DROP" && slices.Contains(kinds, x.Object)
}

// hasUnknownCode returns plan.Plan.UnknownCode. p must have its Databases.
func hasUnknownCode(stmt parse.Statement, p *plan.Plan, needs []plan.Need, env plan.Env) bool {
	if definesCode(stmt) || p.Class == plan.Other && hidesObjects(stmt) {
		return true
	}
	// The catalog is up to date only for the databases of the plan.
	reachIn := func(database string) (r schematrack.Reach) {
		if slices.Contains(p.Databases, database) {
			r.Database = env.Catalog.Database(database)
		}
		return r
	}
	isKnown := true
	checkTable := func(database, table string) {
		r := reachIn(database)
		// Any other database is a system schema, or the statement only describes it.
		if slices.Contains(p.Databases, database) {
			isKnown = isKnown && r.KnowsTable(table)
		}
	}
	for _, n := range needs {
		checkTable(n.Database, n.Table)
	}
	for _, qualified := range p.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		checkTable(database, table)
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			r := reachIn(cmp.Or(x.Name.Schema.Name, env.Database))
			isKnown = isKnown && r.KnowsRoutine(r.Database.Procedure(x.Name.Name.Name))
		case *parse.FuncCall:
			if props.IsStored(x, env.Mode) {
				r := reachIn(cmp.Or(x.Schema.Name, env.Database))
				isKnown = isKnown && r.KnowsRoutine(r.Database.Function(x.Name))
			}
		}
		return isKnown
	})
	return !isKnown
}

// admitUnknownCode makes q wait for a restore from the trash whose tables it may write although its
// plan does not list them. After a wait, the error is planfence.ErrStale. So it is if planned, the
// snapshot from before planning, is too old to tell.
func admitUnknownCode(s *Session, q *query, planned *discovery.Snapshot) error {
	if err := guardScans(s, q); err != nil {
		return err
	}
	// The plan for a selected shard lists no tables at all.
	writesSelectedShard := s.back.Route.Scope.Shard != "" && q.plan.Writes()
	// What code may write in another database depends on its definer's grants, which can change.
	mayWriteElsewhere := q.plan.WithIndirect != nil && q.plan.MayWrite()
	if !q.plan.UnknownCode && !writesSelectedShard && !mayWriteElsewhere {
		if err := s.back.Fence.BeginKnownCode(s.back.WaitContext(), planned, q.plan); err != nil {
			return cmp.Or(s.back.Interrupted(), err)
		}
		return nil
	}
	if err := s.back.Fence.BeginUnknownCode(s.back.WaitContext(), q.snap, q.plan); err != nil {
		err = s.awaitDefinitions(err, q.snap, q.plan)
		return cmp.Or(s.back.Interrupted(), err)
	}
	return nil
}

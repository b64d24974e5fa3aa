package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file connects a session with package gateway/ddl, and sends the responses to DDL.

// forDDL returns q as package gateway/ddl takes it.
func (q *query) forDDL() ddl.Statement {
	return ddl.Statement{
		SQL: q.sql, Slots: q.slots, Tree: q.tree, Snapshot: q.snap, Plan: q.plan, DefinesCode: definesCode(q.tree),
		RunsAsDefiner: q.runsAsDefiner,
	}
}

// beginDDL checks q, and returns the result if the journal has run it. Otherwise the caller must
// run q, which may have a new text and plan, and then call ddl.Runner.Publish.
func (s *Session) beginDDL(q *query) (*ddl.Result, error) {
	outcome, err := s.ddl.Submit(q.forDDL(), s.stmt.newTable.fill)
	if err != nil || outcome.Result != nil {
		s.stmt.hidesRows = s.stmt.hidesRows || outcome.HidesRows
		return outcome.Result, err
	}
	if definesCode(q.tree) {
		if err := s.back.Fence.BeginDefinition(s.back.WaitContext(), q.snap, q.plan); err != nil {
			return nil, err
		}
	}
	if outcome.Replacement != nil {
		next, err := s.compile(q.snap, outcome.Replacement)
		if err != nil {
			return nil, err
		}
		*q = *next
	}
	return nil, s.ddl.BeginDirect(q.forDDL(), outcome)
}

// respondToDDL sends the response to a statement that the journal has run.
func (s *Session) respondToDDL(p *plan.Plan, r *ddl.Result) error {
	s.beginPlan(p)
	r.Warn(s.stmt.conditions...) // those of an online schema change
	s.stmt.conditions = nil
	r.Warn(s.ddl.AwaitIndexes()...)
	s.last.setWarnings(r.Warnings[:min(len(r.Warnings), backend.MaxWarnings)]...)
	s.last.rowCount = int64(r.OK.Affected)
	return s.sendServerOK(r.OK)
}

// submitMigration starts the online schema change that ddl_strategy asks for, and responds.
func (s *Session) submitMigration(x *sqlddl.Alter, q *query) error {
	unfinished, err := s.ddl.Migrate(x, q.forDDL())
	if unfinished == "" {
		return s.sendOutcome(err)
	}
	return s.sendTextResult(show.SingleColumn("migration", unfinished))
}

// runDatabaseStatement runs a result of ddl.DatabaseStatement, and responds.
func (s *Session) runDatabaseStatement(x *parse.DDLStmt, sql []byte) error {
	scope := s.back.Route.Scope
	name := scope.Database
	if len(x.Tables) > 0 {
		name = strings.Clone(x.Tables[0].Name.Name) // it outlives the statement's text
	}
	ok, err := s.ddl.ChangeDatabase(x, name, sql)
	if err != nil {
		return s.fail(err)
	}
	// As on a server, other sessions keep the name.
	if x.Verb == "DROP" && scope.Database == name {
		s.back.Route.Scope = s.shared.Scopes.Intern(route.Scope{Type: scope.Type})
		s.publishIdentity()
		ok.State = schemaState("")
	}
	ok.Warnings = uint16(len(s.stmt.conditions))
	// MariaDB keeps the previous warnings after a statement that has none and uses no table.
	if ok.Warnings > 0 || !s.shared.MariaDB {
		s.last.setWarnings(s.stmt.conditions...)
		s.stmt.conditions = nil
	}
	s.last.rowCount = int64(ok.Affected)
	return s.resp.OK(ok, s.stmt.more)
}

// substituteEngine returns errRestart if it has replaced a storage engine in st with InnoDB. See
// docs/design/storage-engines.md.
func (s *Session) substituteEngine(st *statement) error {
	x := sqlddl.Of(st.tree)
	if x == nil || s.shared.KeepsEngines {
		return nil
	}
	// A temporary table is not replicated. But MariaDB enforces InnoDB for those too.
	if x.Temporary && !s.shared.MariaDB {
		return nil
	}
	substitution, err := sqlddl.WithInnoDB(st.sql, x, s.back.Mode)
	if substitution == nil {
		return err
	}
	st.conditions = append(st.conditions, backend.WarningOf(substitution.Warning))
	st.replaceSource(substitution.SQL)
	return errRestart
}

// bypassedIndexes returns the name of a table whose global indexes st may leave incomplete, or "".
// A write to a selected shard is not analyzed, and so claims no entries.
func (s *Session) bypassedIndexes(st *statement) string {
	if s.back.Route.Scope.Shard == "" || st.plan.Class != plan.Write {
		return ""
	}
	for _, need := range st.plan.Needs {
		db := st.snap.VSchema.Database(need.Database)
		if need.AnyOf != grant.Insert && need.AnyOf != grant.Update || db == nil {
			continue
		}
		t := db.Table(need.Table)
		if t == nil {
			continue
		}
		for _, index := range s.env(st.snap).GlobalIndexes(t) {
			if s.parse(st.text) != nil || mayNeedEntries(st.tree, index) {
				return t.String()
			}
		}
	}
	return ""
}

// mayNeedEntries reports whether a write can add a row or change a column that an index watches.
func mayNeedEntries(stmt parse.Statement, index *globalindex.Index) bool {
	update, isUpdate := stmt.(*parse.UpdateStmt)
	if !isUpdate {
		return true
	}
	return slices.ContainsFunc(index.Watched, func(at int) bool {
		column := &index.Def.Columns[at]
		isAssigned := slices.ContainsFunc(update.Set, func(a parse.Assignment) bool {
			return strings.EqualFold(a.Column.Name.Name, column.Name)
		})
		return isAssigned || column.Generated != "" || column.OnUpdate != ""
	})
}

// alterVSchema runs ALTER VSCHEMA.
func (s *Session) alterVSchema(sql []byte) error {
	database := s.back.Route.Scope.Database
	if database == "" {
		return s.fail(errcode.New(errcode.NoDatabase))
	}
	if err := s.ddl.AdmitDefinition(s.shared.Targets.Current(), database, len(sql), true); err != nil {
		return s.fail(err)
	}
	// This precedes the change, so that its notification cannot be missed.
	changed := s.shared.Targets.Changed()
	err := s.shared.Admin.AlterVSchema(s.ctx, database, string(sql), s.ddl.StoreVSchema)
	if err != nil {
		return s.fail(err)
	}
	// The client expects its next statement to see the change, so wait a bounded time for the
	// topology watch.
	discovery.WaitForChange(s.ctx, changed)
	s.AddWarnings(s.ddl.AwaitIndexes())
	return s.sendOK()
}

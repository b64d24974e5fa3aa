package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// beginDDL refuses DDL that would break a constraint, hide rows or make replicas diverge. It
// returns the result if the journal has run q. Otherwise the caller must run q, which may have a
// new text and plan, and then call publishDDL. It does nothing for other statements.
func (s *Session) beginDDL(q *query) (*ddlResult, error) {
	// An event runs without a gateway, and can call any procedure, so this cannot wait for a CALL.
	if ddl.Of(q.tree) != nil && props.UsesXA(q.sql, s.back.Mode) {
		return nil, backend.RefuseXA()
	}
	if err := s.checkNewCode(q); err != nil {
		return nil, err
	}
	if s.back.Mode.MariaDB {
		if err := s.checkReplicable(q); err != nil {
			return nil, err
		}
	}
	if s.usesJournal(q) {
		if result, err := s.runJournaled(q); result != nil || err != nil {
			return result, err
		}
	} else if err := s.checkConstraints(q); err != nil {
		return nil, err
	}
	s.warnIfNotKept(q)
	s.noteCounters(q)
	if err := s.beginIndexDDL(q); err != nil {
		return nil, err
	}
	s.stmt.ddl = s.schemaChange(q.tree, q.plan)
	return nil, nil
}

// checkReplicable refuses a statement that would have another effect on the replicas of MariaDB.
func (s *Session) checkReplicable(q *query) error {
	x := ddl.Of(q.tree)
	if x == nil && !isCompound(q.tree) {
		return nil
	}
	if err := cmp.Or(ddl.CheckReplicable(q.tree), ddl.CheckReplicableCode(q.sql, s.back.Mode)); err != nil {
		return err
	}
	definesView := x != nil && x.Object == "VIEW" && x.Query != nil
	if !definesView || s.shared.Schemas == nil {
		return nil
	}
	var calls []*parse.FuncCall
	parse.Walk(x.Query, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && props.IsStored(call, s.back.Mode) {
			calls = append(calls, call)
		}
		return true
	})
	for _, call := range calls {
		if err := s.checkViewFunction(cmp.Or(call.Schema.Name, s.back.Route.Scope.Database), call.Name); err != nil {
			return err
		}
	}
	return nil
}

// checkViewFunction refuses a function for a view if it is deterministic and writes. MariaDB can
// call such a function whenever it creates or describes the view, also on a replica, and does not
// log the rows that it writes during CREATE VIEW.
func (s *Session) checkViewFunction(database, name string) error {
	db := s.back.Route.Snapshot().VSchema.Database(database)
	// The server refuses the view without revealing whether the function exists.
	if db == nil || !s.user.account.Grants.On(database, "").Has(grant.Execute) {
		return nil
	}
	if err := s.loadDatabase(database, true); err != nil {
		return err
	}
	schema := s.env(s.back.Route.Snapshot()).Schema()
	function := schema.Catalog.Database(database).Function(name)
	if function == nil || !function.Deterministic || !schema.Routine(db, function).Writes {
		return nil
	}
	return errcode.New(errcode.UnsafeForReplicas, "a view that calls a DETERMINISTIC function which writes",
		"create function "+name+" as NOT DETERMINISTIC")
}

// substituteEngine returns errRestart if it has replaced a storage engine in st with InnoDB. See
// docs/design/storage-engines.md.
func (s *Session) substituteEngine(st *statement) error {
	x := ddl.Of(st.tree)
	if x == nil || s.shared.KeepsEngines {
		return nil
	}
	// A temporary table is not replicated. But MariaDB enforces InnoDB for those too.
	if x.Temporary && !s.shared.MariaDB {
		return nil
	}
	substitution, err := ddl.WithInnoDB(st.sql, x, s.back.Mode)
	if substitution == nil {
		return err
	}
	st.conditions = append(st.conditions, warningOf(substitution.Warning))
	st.replaceSource(substitution.SQL)
	return errRestart
}

// checkedDatabase returns the database of a DDL statement if the gateway's rules apply to the
// statement, and otherwise nil. A session that targets one shard is not checked.
func (s *Session) checkedDatabase(q *query) *vschema.Database {
	x := ddl.Of(q.tree)
	if x == nil || s.shared.Schemas == nil || s.back.Route.Scope.Shard != "" {
		return nil
	}
	// Of the DDL that stays on one shard, only that of an event defines anything permanent. Its
	// tables have no counters.
	if q.plan.Temporary || q.plan.StaysOnPinnedShard() && x.Object != "EVENT" {
		return nil
	}
	return q.snap.VSchema.Database(s.databaseOfDDL(x))
}

// checkConstraints refuses DDL that would break a constraint or hide rows. The journal has checks
// of its own.
func (s *Session) checkConstraints(q *query) error {
	db := s.checkedDatabase(q)
	// Without a rule of the gateway's own, the server's checks are enough.
	if db == nil || !constraint.Applies(db) && db.ForeignKeyMode != "disallow" {
		return nil
	}
	x := ddl.Of(q.tree)
	if x.Verb != "CREATE" && x.Verb != "ALTER" && x.Verb != "RENAME" {
		return nil
	}
	// The check compares the statement with the current tables, so it needs a fresh catalog.
	if err := s.loadDatabase(db.Name, true); err != nil {
		return err
	}
	var suspects shardschema.Changes
	for _, t := range append(slices.Clip(x.Tables), x.Name) {
		suspects.Names = append(suspects.Names, strings.Clone(t.Name.Name))
	}
	s.shared.Schemas.Check(s.back.WaitContext(), db.Name, suspects)
	err := s.env(s.back.Route.Snapshot()).Schema().CheckDDL(db.Name, []string{string(q.sql)}, s.queryShards)
	if err != nil {
		return s.back.HandleError(err)
	}
	return nil
}

// noteCounters notes the counters that q resets; see resetCounters.
func (s *Session) noteCounters(q *query) {
	if db := s.checkedDatabase(q); db != nil && constraint.Applies(db) {
		for _, table := range ddl.ResetTables(ddl.Of(q.tree)) {
			s.stmt.counters = append(s.stmt.counters, s.counterOwner(db, table))
		}
	}
}

// counterOwner returns the table whose AUTO_INCREMENT counter a table uses. The copies of a
// reference table share that of its source.
func (s *Session) counterOwner(db *vschema.Database, table string) *vschema.Table {
	table = semantics.DeclaredName(s.shared.Targets.Current().Catalog, db, table)
	t := cmp.Or(db.Table(table), &vschema.Table{Database: db, Name: table})
	return cmp.Or(t.Source, t)
}

// databaseOfDDL returns the database that a planned statement changes.
func (s *Session) databaseOfDDL(x *parse.DDLStmt) string {
	scope := s.back.Route.Scope
	if scope.Shard != "" {
		return scope.Database
	}
	name := cmp.Or(x.Name.Schema.Name, scope.Database)
	if len(x.Tables) > 0 {
		name = cmp.Or(x.Tables[0].Schema.Name, name)
	}
	return name
}

// queryShards implements constraint.Query on the session's connections, which may hold table locks.
func (s *Session) queryShards(database, sql string) (map[string][]string, error) {
	r, out := s.back.Statement(s.back.Route.Snapshot()), map[string][]string{}
	shards, err := r.Shards(database)
	if err != nil {
		return nil, err
	}
	for _, sh := range shards {
		// Lock sends the query to the primary. A replica may lack rows that break the constraint.
		rows, err := r.Query(s.ctx, exec.ShardRef{Database: database, Shard: sh.Name},
			exec.Query{SQL: []byte(sql), Lock: true})
		if err != nil {
			return nil, s.back.ExplainDenial(err)
		}
		out[sh.Name] = nil // a shard without rows is listed too
		for rows.Next() {
			out[sh.Name] = append(out[sh.Name], string(rows.Values()[0]))
		}
		if err := rows.Close(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// resetCounters restarts the AUTO_INCREMENT counters of the tables that the running DDL has emptied
// or replaced.
func (s *Session) resetCounters(succeeded bool) {
	if succeeded {
		for _, t := range s.stmt.counters {
			if s.back.ResetCounter(t.Database.Name, t.Name) {
				s.stmt.conditions = append(s.stmt.conditions, backend.Warning{
					Level: "Warning", Code: errno.AutoIncReadFailed,
					Text: "The AUTO_INCREMENT counter of " + t.String() + " was not reset; new values can leave a gap",
				})
			}
		}
	}
	s.stmt.counters = nil
}

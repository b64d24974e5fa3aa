package ddl

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// checkReplicable refuses a statement that would have another effect on the replicas of MariaDB.
func (r *Runner) checkReplicable(q Statement) error {
	x := sqlddl.Of(q.Tree)
	if x == nil && !isCompound(q.Tree) {
		return nil
	}
	if err := cmp.Or(sqlddl.CheckReplicable(q.Tree), sqlddl.CheckReplicableCode(q.SQL, r.back.Mode)); err != nil {
		return err
	}
	definesView := x != nil && x.Object == "VIEW" && x.Query != nil
	if !definesView || r.meta.Schemas == nil {
		return nil
	}
	var calls []*parse.FuncCall
	parse.Walk(x.Query, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && props.IsStored(call, r.back.Mode) {
			calls = append(calls, call)
		}
		return true
	})
	for _, call := range calls {
		if err := r.checkViewFunction(cmp.Or(call.Schema.Name, r.back.Route.Scope.Database), call.Name); err != nil {
			return err
		}
	}
	return nil
}

// checkViewFunction refuses a function for a view if it is deterministic and writes. MariaDB can
// call such a function whenever it creates or describes the view, also on a replica, and does not
// log the rows that it writes during CREATE VIEW.
func (r *Runner) checkViewFunction(database, name string) error {
	db := r.back.Route.Snapshot().VSchema.Database(database)
	// The server refuses the view without revealing whether the function exists.
	if db == nil || !r.meta.Grants().OnObject(grant.OnRoutine(grant.Function, database, name)).Has(grant.Execute) {
		return nil
	}
	if err := r.meta.LoadDatabase(database, true); err != nil {
		return err
	}
	schema := r.session.Env(r.back.Route.Snapshot()).Schema()
	function := schema.Catalog.Database(database).Function(name)
	if function == nil || !function.Deterministic || !schema.Routine(db, function).Writes {
		return nil
	}
	return errcode.New(errcode.UnsafeForReplicas, "a view that calls a DETERMINISTIC function which writes",
		"create function "+name+" as NOT DETERMINISTIC")
}

// checkedDatabase returns the database of a DDL statement if the gateway's rules apply to the
// statement, and otherwise nil. A session that targets one shard is not checked.
func (r *Runner) checkedDatabase(q Statement) *vschema.Database {
	x := sqlddl.Of(q.Tree)
	if x == nil || r.meta.Schemas == nil || r.back.Route.Scope.Shard != "" {
		return nil
	}
	// Of the DDL that stays on one shard, only that of an event defines anything permanent. Its
	// tables have no counters.
	if q.Plan.Temporary || q.Plan.StaysOnPinnedShard() && x.Object != "EVENT" {
		return nil
	}
	return q.Snapshot.VSchema.Database(r.databaseOfDDL(x))
}

// checkConstraints refuses DDL that would break a constraint or hide rows. The journal has checks
// of its own.
func (r *Runner) checkConstraints(q Statement) error {
	db := r.checkedDatabase(q)
	// Without a rule of the gateway's own, the server's checks are enough.
	if db == nil || !constraint.Applies(db) && db.ForeignKeyMode != "disallow" {
		return nil
	}
	x := sqlddl.Of(q.Tree)
	if x.Verb != "CREATE" && x.Verb != "ALTER" && x.Verb != "RENAME" {
		return nil
	}
	// The check compares the statement with the current tables, so it needs a fresh catalog.
	if err := r.meta.LoadDatabase(db.Name, true); err != nil {
		return err
	}
	var suspects shardschema.Changes
	for _, t := range append(slices.Clip(x.Tables), x.Name) {
		suspects.Names = append(suspects.Names, strings.Clone(t.Name.Name))
	}
	r.meta.Schemas.Check(r.back.WaitContext(), db.Name, suspects)
	err := r.session.Env(r.back.Route.Snapshot()).Schema().CheckDDL(db.Name, []string{string(q.SQL)}, r.queryShards)
	if err != nil {
		return r.back.HandleError(err)
	}
	return nil
}

// checkInert is placement.CheckNotInert for a statement that the journal does not plan. An operator
// may repair an inert trigger on a selected shard of a spread database.
func (r *Runner) checkInert(q Statement) error {
	scope := r.back.Route.Scope
	if db := q.Snapshot.VSchema.Database(scope.Database); scope.Shard != "" && db != nil && db.Sharded {
		return nil
	}
	return placement.CheckNotInert(q.SQL, sqlddl.Of(q.Tree), r.back.Mode)
}

// noteCounters notes the counters that q resets; see resetCounters.
func (r *Runner) noteCounters(q Statement) {
	if db := r.checkedDatabase(q); db != nil && constraint.Applies(db) {
		for _, table := range sqlddl.ResetTables(sqlddl.Of(q.Tree)) {
			r.stmt.counters = append(r.stmt.counters, r.counterOwner(db, table))
		}
	}
}

// counterOwner returns the table whose AUTO_INCREMENT counter a table uses. The copies of a
// reference table share that of its source.
func (r *Runner) counterOwner(db *vschema.Database, table string) *vschema.Table {
	table = semantics.DeclaredName(r.meta.Targets.Current().Catalog, db, table)
	t := cmp.Or(db.Table(table), &vschema.Table{Database: db, Name: table})
	return cmp.Or(t.Source, t)
}

// databaseOfDDL returns the database that a planned statement changes.
func (r *Runner) databaseOfDDL(x *parse.DDLStmt) string {
	scope := r.back.Route.Scope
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
func (r *Runner) queryShards(database, sql string) (map[string][]string, error) {
	statement, out := r.back.Statement(r.back.Route.Snapshot()), map[string][]string{}
	shards, err := statement.Shards(database)
	if err != nil {
		return nil, err
	}
	for _, sh := range shards {
		// Lock sends the query to the primary. A replica may lack rows that break the constraint.
		rows, err := statement.Query(r.ctx, exec.ShardRef{Database: database, Shard: sh.Name},
			exec.Query{SQL: []byte(sql), Lock: true})
		if err != nil {
			return nil, r.back.ExplainDenial(err)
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
func (r *Runner) resetCounters(succeeded bool) {
	if succeeded {
		for _, t := range r.stmt.counters {
			if r.back.ResetCounter(t.Database.Name, t.Name) {
				r.session.AddWarnings([]backend.Warning{{
					Level: "Warning", Code: errno.AutoIncReadFailed,
					Text: "The AUTO_INCREMENT counter of " + t.String() + " was not reset; new values can leave a gap",
				}})
			}
		}
	}
	r.stmt.counters = nil
}

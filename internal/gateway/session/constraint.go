package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// admitDDL refuses DDL that would break a constraint, hide rows or make replicas diverge.
func (s *Session) admitDDL(snap *discovery.Snapshot, p *plan.Plan, stmt parse.Statement, sql []byte) error {
	// An event runs without a gateway, and can call any procedure, so this cannot wait for a CALL.
	if _, isDDL := stmt.(*parse.DDLStmt); isDDL && props.UsesXA(sql, s.back.Mode) {
		return backend.RefuseXA()
	}
	if err := s.checkConstraints(snap, p, stmt, sql); err != nil {
		return err
	}
	if s.back.Mode.MariaDB {
		return ddl.CheckReplicable(stmt)
	}
	return nil
}

// checkConstraints refuses DDL that would break a constraint or hide rows, and notes the counters
// that it resets. A session that targets one shard is not checked.
func (s *Session) checkConstraints(snap *discovery.Snapshot, p *plan.Plan, stmt parse.Statement, sql []byte) error {
	x, ok := stmt.(*parse.DDLStmt)
	if !ok || s.shared.Schemas == nil || s.back.Route.Scope.Shard != "" {
		return nil
	}
	// Of the DDL that stays on one shard, only that of an event defines anything permanent. Its
	// tables have no counters.
	if p.Temporary || p.StaysOnPinnedShard() && x.Object != "EVENT" {
		return nil
	}
	name := s.databaseOfDDL(x, p)
	db := snap.VSchema.Database(name)
	// Without a rule of the gateway's own, the server's checks are enough.
	if db == nil || !constraint.Applies(db) && db.ForeignKeyMode != "disallow" {
		return nil
	}
	if x.Verb == "CREATE" || x.Verb == "ALTER" || x.Verb == "RENAME" {
		// The check compares the statement with the current tables, so it needs a fresh catalog.
		if err := s.loadDatabase(name, true); err != nil {
			return err
		}
		var suspects shardschema.Changes
		for _, t := range append(slices.Clip(x.Tables), x.Name) {
			suspects.Names = append(suspects.Names, strings.Clone(t.Name.Name))
		}
		s.shared.Schemas.Check(s.back.WaitContext(), name, suspects)
		if err := s.env(s.back.Route.Snapshot()).Schema().CheckDDL(name, []string{string(sql)},
			s.queryShards); err != nil {
			return s.back.HandleError(err)
		}
	}
	if !constraint.Applies(db) {
		return nil
	}
	for _, table := range ddl.ResetTables(stmt) {
		// The copies of a reference table share the counter of its source.
		t := cmp.Or(db.Table(table), &vschema.Table{Database: db, Name: table})
		s.stmt.counters = append(s.stmt.counters, cmp.Or(t.Source, t))
	}
	return nil
}

// databaseOfDDL returns the database that a planned statement changes.
func (s *Session) databaseOfDDL(x *parse.DDLStmt, p *plan.Plan) string {
	scope := s.back.Route.Scope
	if scope.Shard != "" {
		return scope.Database
	}
	name := cmp.Or(x.Name.Schema.Name, scope.Database)
	if len(x.Tables) > 0 {
		name = cmp.Or(x.Tables[0].Schema.Name, name)
	}
	// Without a default database, the planner has found the table by its name.
	if name == "" && len(p.Tables) > 0 {
		name, _, _ = strings.Cut(p.Tables[0], ".")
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
			s.back.ResetCounter(t.Database.Name, t.Name)
		}
	}
	s.stmt.counters = nil
}

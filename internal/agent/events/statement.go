package events

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// statement is the effect of a logged statement on the status of an event.
type statement struct {
	// time is in Unix seconds. A CREATE EVENT or ALTER EVENT stores it as LAST_ALTERED.
	time string
	// from and to are the event's names before and after the statement.
	from, to spelling
	// status is unknown if the statement leaves it unchanged.
	status status
	// conditional is true for CREATE EVENT IF NOT EXISTS, which is logged even if it does nothing.
	conditional bool
	// drop is true for DROP EVENT.
	drop bool
	// dropDatabase is true for DROP DATABASE, which drops all events of from.database.
	dropDatabase bool
	// unreadable is true if only the name from is known, so that any status may have been set.
	unreadable bool
}

// statuses maps the status clauses of the syntax tree.
var statuses = map[string]status{"": unknown, "ENABLE": enabled, "DISABLE": disabled, "DISABLE ON REPLICA": replicaSide}

// parseHeader returns the header of a statement that creates, alters or drops events, or else nil.
func parseHeader(src []byte, mode parse.Mode) *parse.DDLStmt {
	x := parse.ParseHeader(src, mode)
	if x == nil && mode.MariaDB {
		x = parseSetStatement(src, mode)
	}
	if x == nil || x.Object != "EVENT" && !dropsDatabase(x) {
		return nil
	}
	return x
}

// parseSetStatement returns the DDL in MariaDB's SET STATEMENT ... FOR, or nil for other text.
func parseSetStatement(src []byte, mode parse.Mode) *parse.DDLStmt {
	stmt, _ := parse.Parse(src, mode)
	for {
		set, ok := stmt.(*parse.SetStmt)
		if !ok {
			x, _ := stmt.(*parse.DDLStmt)
			return x
		}
		stmt = set.Body
	}
}

// dropsDatabase includes MariaDB's CREATE OR REPLACE DATABASE.
func dropsDatabase(x *parse.DDLStmt) bool {
	drops := x.Verb == "DROP" || x.OrReplace
	return x.Object == "DATABASE" && drops && len(x.Tables) == 1
}

// statementOf returns the effect of a result of parseHeader. It fails only if spell does.
func statementOf(x *parse.DDLStmt, spell func(parse.TableName) (spelling, error)) (statement, error) {
	if dropsDatabase(x) {
		database, err := spell(parse.TableName{Schema: x.Tables[0].Name})
		return statement{from: database, dropDatabase: true}, err
	}
	from, err := spell(x.Name)
	s := statement{from: from, to: from, conditional: x.IfNotExists, drop: x.Verb == "DROP"}
	if err != nil || s.drop {
		return s, err
	}
	if x.Stored == nil || len(x.Opaque) > 0 {
		s.unreadable = true
		return s, nil
	}
	s.status = statuses[x.Stored.Status]
	if x.Verb == "CREATE" && s.status == unknown {
		s.status = enabled
	}
	if x.Stored.RenameTo.Name.Name != "" {
		s.to, err = spell(x.Stored.RenameTo)
	}
	return s, err
}

// trace follows one event backward through the binlog to the statement that last set its status.
type trace struct {
	// name is the event's name at the point that the trace has reached.
	name spelling
	// altered is the event's LAST_ALTERED. The trace starts only at a statement of that time, which
	// the server has thereby confirmed as one that changed the event. If the search has missed that
	// statement, an older one must not decide.
	altered string
	started bool
	status  status
	// done is false while earlier statements can change the result.
	done bool
}

// undo moves the trace to the point before s.
func (t *trace) undo(s statement) {
	isAboutEvent := s.to.isSameEvent(t.name)
	t.started = t.started || isAboutEvent && s.time == t.altered
	if t.done || !t.started {
		return
	}
	switch {
	case s.dropDatabase:
		t.done = s.from.database == t.name.database
	case !isAboutEvent:
		t.done = s.from.isSameEvent(t.name) && t.status != unknown // a rename freed the name
	case s.unreadable:
		t.status, t.done = unknown, true
	default:
		t.name = s.from
		t.done = s.drop || s.status != unknown && !s.conditional
		if s.status != unknown {
			t.status = s.status
		}
	}
}

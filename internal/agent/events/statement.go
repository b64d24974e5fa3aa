package events

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// statement is the effect of a CREATE EVENT or ALTER EVENT statement on an event's status.
type statement struct {
	// from and to are the event's names before and after the statement.
	from, to name
	// status is unknown if the statement leaves it unchanged.
	status status
	// conditional is true for CREATE EVENT IF NOT EXISTS, which is logged even if it does nothing.
	conditional bool
	// drop is true for DROP EVENT.
	drop bool
}

// statuses maps the status clauses of the syntax tree.
var statuses = map[string]status{"": unknown, "ENABLE": enabled, "DISABLE": disabled, "DISABLE ON REPLICA": replicaSide}

// parseStatement parses the Info column of SHOW BINLOG EVENTS for a query event, which has the form
// "use `DATABASE`; STATEMENT". It returns false for a statement that is not about an event.
func parseStatement(info string) (s statement, ok bool) {
	// The column does not show the session's sql_mode. Under ANSI_QUOTES a name in double quotes
	// can be read, and the only string before the status is a time, for which the quoting does not
	// matter.
	mode := parse.Mode{ANSIQuotes: true, Version: parse.AnyVersion}
	src := []byte(info)
	database := ""
	if t := parse.Lexemes(src[:min(len(src), maxUseBytes)], mode); t.Accept("USE") {
		database = t.Next().Name
		src = src[t.Next().End:]
	}
	x := parse.ParseHeader(src, mode)
	if x == nil || x.Object != "EVENT" {
		return statement{}, false
	}
	nameOf := func(n parse.TableName) name { return newName(cmp.Or(n.Schema.Name, database), n.Name.Name) }
	s = statement{from: nameOf(x.Name), to: nameOf(x.Name), conditional: x.IfNotExists, drop: x.Verb == "DROP"}
	if x.Stored == nil || len(x.Opaque) > 0 {
		return s, true
	}
	s.status = statuses[x.Stored.Status]
	if x.Verb == "CREATE" && s.status == unknown {
		s.status = enabled
	}
	if x.Stored.RenameTo.Name.Name != "" {
		s.to = nameOf(x.Stored.RenameTo)
	}
	return s, true
}

// maxUseBytes is enough for USE with the longest name of a database.
const maxUseBytes = 512

// trace follows one event backward through the binlog to the statement that last set its status.
type trace struct {
	// name is the event's name at the point that the trace has reached.
	name   name
	status status
	// done is false while earlier statements can change the result.
	done bool
}

// undo moves the trace to the point before s.
func (t *trace) undo(s statement) {
	if t.done {
		return
	}
	if s.to != t.name {
		t.done = s.from == t.name && t.status != unknown // a rename freed the name
		return
	}
	t.name = s.from
	t.done = s.drop || s.status != unknown && !s.conditional
	if s.status != unknown {
		t.status = s.status
	}
}

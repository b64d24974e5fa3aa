package constraint

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// flatBody is the body of a trigger, routine or event without its control flow. Names are in lower
// case, and a column of a trigger's row is "new.name" or "old.name".
type flatBody struct {
	src        []byte
	statements []string // an expression is wrapped in DO
	locals     map[string]bool
	assigned   map[string]bool
}

// flatten flattens a body. Syntax that it does not know ends up in an unparsable statement.
func flatten(body string, mode parse.Mode) *flatBody {
	p := &flatBody{src: []byte(body), locals: map[string]bool{}, assigned: map[string]bool{}}
	for t := parse.Lexemes(p.src, mode); !t.Empty(); {
		p.step(&t)
	}
	return p
}

// Statements returns the statements in the body of stored code, with each expression as DO.
func Statements(body string, mode parse.Mode) []string { return flatten(body, mode).statements }

// step consumes one statement, or one piece of the control flow around statements.
func (p *flatBody) step(t *parse.Cursor) {
	switch {
	case t.At(1).Word == ":": // a label
		t.Take(2)
	case t.Accept("BEGIN", "NOT", "ATOMIC"):
	case t.Is(";", "BEGIN", "LOOP", "REPEAT", "ELSE"):
		t.Next()
	case t.Is("END", "LEAVE", "ITERATE", "CLOSE", "SIGNAL", "RESIGNAL"):
		t.Until(";")
	case t.Accept("IF"), t.Accept("ELSEIF"), t.Accept("WHEN"):
		p.expression(t.Through("THEN"))
	case t.Accept("CASE"):
		p.expression(t.Until("WHEN"))
	case t.Accept("WHILE"):
		p.expression(t.Through("DO"))
	case t.Accept("UNTIL"):
		p.expression(t.Until("END"))
	case t.Accept("RETURN"):
		p.expression(t.Until(";"))
	case t.Accept("FOR"):
		p.declare(t.Through("IN"))
		// The loop runs over a query in parentheses, a cursor or a range of numbers.
		if over := t.Through("DO"); over.Has("(") {
			p.expression(over)
		}
	case t.Accept("OPEN"):
		t.Next()
		p.expression(t.Group())
	case t.Is("FETCH", "GET"):
		// Counting every name as assigned can only make a variable unusable for routing.
		for rest := t.Until(";"); !rest.Empty(); {
			p.assigned[variableName(&rest)] = true
		}
	case t.Accept("DECLARE"):
		p.declaration(t)
	case t.Accept("SET", "STATEMENT"):
		t.Through("FOR")
	case t.Accept("SET"):
		for _, item := range t.Until(";").Items() {
			target := item.Through("=", ":=")
			p.assigned[variableName(&target)] = true
			// Only a subquery, a call or NEXT VALUE FOR can reach beyond the row.
			if item.Has("(", "FOR") {
				p.expression(item)
			}
		}
	default:
		p.statement(t.Until(";"))
	}
}

func variableName(t *parse.Cursor) string {
	name := t.Next().Name
	if t.Accept(".") {
		name += "." + t.Next().Name
	}
	return strings.ToLower(name)
}

func (p *flatBody) expression(t parse.Cursor) {
	if !t.Empty() {
		p.statements = append(p.statements, "DO "+t.Text(p.src))
	}
}

func (p *flatBody) statement(t parse.Cursor) {
	p.statements = append(p.statements, t.Text(p.src))
	if t.Is("INSERT", "REPLACE") { // their INTO names a table, not variables
		return
	}
	for !t.Empty() {
		for more := t.Next().Word == "INTO"; more; more = t.Accept(",") {
			p.assigned[variableName(&t)] = true
		}
	}
}

// declare adds the first name of each item as a local variable.
func (p *flatBody) declare(list parse.Cursor) {
	for _, item := range list.Items() {
		if item.Is("IN") {
			item.Next()
		}
		p.locals[variableName(&item)] = true
	}
}

func (p *flatBody) declaration(t *parse.Cursor) {
	switch t.At(1).Word {
	case "HANDLER":
		// Skip only the conditions. The handler's statement is the next step.
		t.Through("FOR")
		for more := true; more; more = t.Accept(",") {
			_ = t.Accept("SQLSTATE", "VALUE") || t.Accept("SQLSTATE") || t.Accept("NOT")
			t.Next()
		}
	case "CURSOR":
		t.Take(2)
		p.declare(t.Group())
		t.Accept("FOR")
	default:
		rest := t.Until(";")
		p.declare(rest.Through("DEFAULT"))
		p.expression(rest)
	}
}

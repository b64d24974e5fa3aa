package constraint

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// program is the body of a trigger, routine or event without its control flow. Names are in lower
// case, and a column of a trigger's row is "new.name" or "old.name".
type program struct {
	statements []string // an expression is wrapped in DO
	locals     map[string]bool
	assigned   map[string]bool
}

// parseProgram flattens a body. Syntax that it does not know ends up in an unparsable statement.
func parseProgram(body string, mode parse.Mode) *program {
	p := &program{locals: map[string]bool{}, assigned: map[string]bool{}}
	for t := tokenize([]byte(body), mode); !t.empty(); {
		p.step(t)
	}
	return p
}

func (p *program) step(t *tokens) {
	switch {
	case t.at(1).Word == ":": // a label
		t.take(2)
	case t.accept("BEGIN", "NOT", "ATOMIC"):
	case t.is(";", "BEGIN", "LOOP", "REPEAT", "ELSE"):
		t.next()
	case t.is("END", "LEAVE", "ITERATE", "CLOSE", "SIGNAL", "RESIGNAL"):
		t.until(";")
	case t.accept("IF"), t.accept("ELSEIF"), t.accept("WHEN"):
		p.expression(t.through("THEN"))
	case t.accept("CASE"):
		p.expression(t.until("WHEN"))
	case t.accept("WHILE"):
		p.expression(t.through("DO"))
	case t.accept("UNTIL"):
		p.expression(t.until("END"))
	case t.accept("RETURN"):
		p.expression(t.until(";"))
	case t.accept("FOR"):
		p.declare(t.through("IN"))
		if over := t.through("DO"); over.has("(") {
			p.expression(over)
		}
	case t.accept("OPEN"):
		t.next()
		p.expression(t.group())
	case t.is("FETCH", "GET"):
		for rest := t.until(";"); !rest.empty(); {
			p.assigned[variableName(rest)] = true
		}
	case t.accept("DECLARE"):
		p.declaration(t)
	case t.accept("SET", "STATEMENT"):
		t.through("FOR")
	case t.accept("SET"):
		for _, item := range t.until(";").items() {
			p.assigned[variableName(item.through("=", ":="))] = true
			if item.has("(", "FOR") {
				p.expression(item)
			}
		}
	default:
		p.statement(t.until(";"))
	}
}

func variableName(t *tokens) string {
	name := t.next().Name
	if t.accept(".") {
		name += "." + t.next().Name
	}
	return strings.ToLower(name)
}

func (p *program) expression(t *tokens) {
	if !t.empty() {
		p.statements = append(p.statements, "DO "+t.text())
	}
}

func (p *program) statement(t *tokens) {
	p.statements = append(p.statements, t.text())
	if t.is("INSERT", "REPLACE") {
		return
	}
	for !t.empty() {
		for more := t.next().Word == "INTO"; more; more = t.accept(",") {
			p.assigned[variableName(t)] = true
		}
	}
}

// declare adds the first name of each item as a local variable.
func (p *program) declare(list *tokens) {
	for _, item := range list.items() {
		if item.is("IN") {
			item.next()
		}
		p.locals[variableName(item)] = true
	}
}

func (p *program) declaration(t *tokens) {
	switch t.at(1).Word {
	case "HANDLER":
		t.through("FOR")
		for more := true; more; more = t.accept(",") {
			_ = t.accept("SQLSTATE", "VALUE") || t.accept("SQLSTATE") || t.accept("NOT")
			t.next()
		}
	case "CURSOR":
		t.take(2)
		p.declare(t.group())
		t.accept("FOR")
	default:
		rest := t.until(";")
		p.declare(rest.through("DEFAULT"))
		p.expression(rest)
	}
}

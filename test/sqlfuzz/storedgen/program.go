package storedgen

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// Start prepares a session for a program. Variables returns the user variables that programs set.
const (
	Start     = "SET timestamp = 1700000000, @i = 0, @j = 0, @trace = '', @calls = 0, max_sp_recursion_depth = 2"
	Variables = "SELECT @a, @b, @i, @j, @trace, @empty0, @empty1"
)

// Scratch is a table that programs create. It must not exist when one begins.
const Scratch = "scratch"

type parameter struct {
	value
	mode string
}

type routine struct {
	name       string
	parameters []parameter
	returns    *dataType
	// firstTable is the first table that a pure function reads, or that another routine writes.
	firstTable       int
	isPure, isNested bool
}

type generator struct {
	dice
	*Schema
	functions, procedures []routine
	hasView, hasTriggers  bool
	triggered             []string // each trigger's event and table, such as "INSERT t1"
	size, names           int
	lines                 []string
}

// next returns a number that the program has not used yet.
func (g *generator) next() int {
	g.names++
	return g.names
}

// Program returns definitions of stored code, followed by statements that use it. A definition has
// the form "SET sql_mode = ...; CREATE KIND NAME ...". A statement may start with script.Prepared.
func (s *Schema) Program(r *rand.Rand) []string {
	g := &generator{dice: dice{r}, Schema: s, size: 1 + r.IntN(6)}
	switch g.IntN(7) {
	case 0, 1:
		g.addProcedures()
	case 2:
		g.addFunctions()
	case 3, 4:
		g.addTriggers()
	default:
		g.hasTriggers = g.chance(50)
		g.addFunctions()
		g.addProcedures()
		if g.hasTriggers {
			g.addTriggers()
		}
	}
	return g.lines
}

func (g *generator) sqlMode() string {
	return "SET sql_mode = " + g.oneOf("'STRICT_TRANS_TABLES'", "'TRADITIONAL'", "''", "''")
}

func (g *generator) define(sql string) {
	// MySQL warns of a character outside utf8mb3 when a session loads a routine, so only the first
	// call starts a handler. The replacement does not fit latin1 either.
	isRoutine := strings.HasPrefix(sql, "PROCEDURE ") || strings.HasPrefix(sql, "FUNCTION ")
	if isRoutine && !g.IsMariaDB {
		sql = strings.ReplaceAll(sql, "😀", "日")
	}
	at := slices.IndexFunc(append(g.lines, ""), func(line string) bool { return !strings.Contains(line, "; CREATE ") })
	g.lines = slices.Insert(g.lines, at, g.sqlMode()+"; CREATE "+sql)
}

// run adds count statements, some of them in a transaction.
func (g *generator) run(count int, statement func(client scope) string) {
	g.lines = append(g.lines, g.sqlMode())
	if g.chance(15) {
		g.lines = append(g.lines, "SET time_zone = '+05:30'")
	}
	end := -1
	for i := range count {
		if end < i && g.chance(20) {
			end = min(i+g.IntN(3), count-1)
			g.lines = append(g.lines, g.oneOf("BEGIN", "BEGIN", "SET autocommit = 0"))
		}
		g.lines = append(g.lines, g.oneOf("", "", script.Prepared)+statement(scope{generator: g}))
		if i == end {
			g.lines = append(g.lines, g.oneOf("COMMIT", "ROLLBACK"))
		}
	}
}

// parameters adds parameters to r and to the scope of its body.
func (g *generator) parameters(r *routine, s scope, modes ...string) scope {
	for i := range 1 + g.IntN(3) {
		p := parameter{s.variable(s.anyType()), pick(g.dice, modes)}
		if i == 0 {
			p.dataType, p.mode = intType(), modes[0]
		}
		r.parameters, s = append(r.parameters, p), s.with(p.value)
	}
	return s
}

func (r routine) signature() string {
	return r.name + "(" + join(r.parameters, func(p parameter) string {
		return strings.TrimSpace(p.mode + " " + p.name + " " + p.sql)
	}) + ")"
}

func (g *generator) addProcedures() {
	for i := range slices.Backward(make([]struct{}, 1+g.IntN(2))) {
		p := routine{name: fmt.Sprint("p", i), isNested: i > 0 && g.chance(50)}
		if p.isNested {
			p.firstTable = 2 + g.IntN(3)
		}
		s := scope{generator: g, isNested: p.isNested, firstWritten: p.firstTable}
		s = g.parameters(&p, s, "IN", "IN", "OUT", "INOUT")
		s.recursion = "IF @calls < 3 THEN SET @calls = @calls + 1; " + s.call(p) + "; END IF"
		// No single shard can run the last statement, so the procedure is the gateway's.
		g.define("PROCEDURE " + p.signature() + " " + s.block(g.size, func(s scope) string {
			last := "SET @b = (SELECT COUNT(*) FROM log)"
			if !p.isNested {
				last += script.Optional("; SELECT " + names(s.readable))
			}
			return last
		}))
		g.procedures = append(g.procedures, p)
	}
	g.run(3, func(s scope) string {
		// MariaDB 10.11 can crash in a prepared CALL with a subquery among its arguments.
		s.isPlain = g.IsMariaDB
		return s.call(pick(g.dice, append(g.procedures, g.procedures[len(g.procedures)-1])))
	})
}

func (g *generator) addFunctions() {
	for i := range 1 + g.IntN(2) {
		g.addFunction(routine{name: fmt.Sprint("f", i), isPure: i == 0 || g.chance(50), firstTable: 1 + g.IntN(2)})
	}
	if g.chance(30) {
		t := pick(g.dice, g.tables)
		call := scope{generator: g}.reading(t).invocation(g.functions[0])
		g.define("VIEW w AS SELECT id, k, " + call + " AS x FROM " + t.name)
		g.hasView = true
	}
	g.run(5, func(s scope) string {
		if f, ok := s.impureFunction(); ok {
			return fmt.Sprintf(g.oneOf("SELECT %s AS x", "SET @a = %s", "DO %s",
				"INSERT INTO t0 (id, u) VALUES (30, 30), (31, LENGTH(%s))"), s.invocation(f))
		}
		if g.chance(30) {
			return s.writeTo(0)
		}
		return s.query()
	})
}

func (g *generator) addFunction(f routine) {
	s := scope{generator: g, isPure: f.isPure, isNested: true, firstWritten: f.firstTable}
	if f.isPure {
		s.firstRead, s.firstReadByCall = f.firstTable, f.firstTable
	}
	f.returns = s.anyType()
	s = g.parameters(&f, s, "")
	s.returns = f.returns
	body := s.block(min(g.size, 3), func(s scope) string {
		return "RETURN " + s.oneOf(s.subquery(f.returns), s.expr(f.returns))
	})
	t := s.source()
	body = fmt.Sprintf("IF (SELECT COUNT(*) FROM %s WHERE k = %s) > 1 THEN RETURN %s; END IF; %s; RETURN NULL; END",
		t.name, f.parameters[0].name, pick(g.dice, f.returns.fit), body)
	if f.isPure {
		body = "DECLARE EXIT HANDLER FOR SQLEXCEPTION, SQLWARNING, NOT FOUND RETURN " + pick(g.dice, f.returns.fit) +
			"; " + body
	}
	g.define("FUNCTION " + f.signature() + " RETURNS " + f.returns.sql + " READS SQL DATA BEGIN " + body)
	g.functions = append(g.functions, f)
}

func (g *generator) addTriggers() {
	g.hasTriggers = true
	main := g.IntN(len(g.tables) - 1)
	var events []string
	for i := range 1 + g.IntN(4) {
		target := main
		if i > 1 && g.chance(40) {
			target += g.IntN(len(g.tables) - main)
		}
		event := g.oneOf("INSERT", "INSERT", "UPDATE", "UPDATE", "DELETE")
		g.addTrigger(target, g.oneOf("BEFORE", "AFTER"), event)
		events = append(events, event)
	}
	g.run(6, func(s scope) string {
		// A second attempt makes the events with triggers more frequent.
		write := s.writeTo(main)
		if !slices.Contains(events, write[:len("INSERT")]) {
			return s.writeTo(main)
		}
		return write
	})
}

func (g *generator) addTrigger(target int, timing, event string) {
	t := g.tables[target]
	g.triggered = append(g.triggered, event+" "+t.name)
	s := scope{generator: g, isNested: true, firstWritten: target + 1}
	for _, c := range t.columns {
		if event != "INSERT" {
			s.readable = append(s.readable, value{"OLD." + c.name, c.dataType})
		}
		keepsValue := c.name == "id" && t.isParent
		switch column := (value{"NEW." + c.name, c.dataType}); {
		case event == "DELETE":
		case timing == "BEFORE" && !keepsValue:
			s = s.with(column)
		default:
			s.readable = append(s.readable, column)
		}
	}
	var complete []string // the rows in which the server has computed all values
	if event != "INSERT" {
		complete = append(complete, "OLD.")
	}
	if event != "DELETE" && timing == "AFTER" {
		complete = append(complete, "NEW.")
	}
	for _, row := range complete {
		for _, c := range t.computed {
			s.readable = append(s.readable, value{row + c.name, c.dataType})
		}
	}
	last := scope.log
	if t.hasSerial && complete != nil && g.chance(50) {
		last = func(s scope) string {
			return fmt.Sprintf("SET @trace = CONCAT_WS(' ', @trace, (SELECT id FROM %s WHERE %s = %s%[2]s)); %[4]s",
				t.name, serial, pick(g.dice, complete), s.log())
		}
	}
	g.define(fmt.Sprintf("TRIGGER g%d %s %s ON %s FOR EACH ROW %s", g.next(), timing, event, t.name,
		s.block(min(g.size, 4), last)))
}

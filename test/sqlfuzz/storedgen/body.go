package storedgen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// scope says what a statement may use. It is passed by value, so that a change ends with its block.
type scope struct {
	*generator
	readable, assignable []value
	blocks, loops        []string // labels
	depth, nesting       int      // of statements and of expressions
	// These are indexes of the first table that may be read, written, or read by a called function.
	firstRead, firstWritten, firstReadByCall int

	recursion string    // a statement with which a procedure calls itself
	returns   *dataType // of a function
	// isPure forbids all effects. isNested forbids what functions and triggers may not do.
	isPure, isNested bool
	isHandler        bool
	// isPerRow is true where an expression is evaluated for many rows.
	isPerRow bool
	// isPlain forbids subqueries and calls.
	isPlain bool
}

func (s scope) with(variables ...value) scope {
	s.readable = slices.Concat(s.readable, variables)
	s.assignable = slices.Concat(s.assignable, variables)
	return s
}

// anyType prefers the types that other code uses, so that values can be passed on.
func (s scope) anyType() *dataType {
	switch s.IntN(3) {
	case 0:
		return intType()
	case 1:
		return pick(s.dice, pick(s.dice, s.tables).columns[keyColumns:]).dataType
	}
	return pick(s.dice, s.types)
}

func (s scope) variable(t *dataType) value { return value{fmt.Sprint("v", s.next()), t} }

// statements returns between one and most statements.
func (s scope) statements(most int) string {
	s.depth++
	text := script.Reducible(s.statement(), "BEGIN END") + "; "
	for range s.IntN(most) {
		text += script.Optional(s.statement() + "; ")
	}
	return text
}

// block returns BEGIN ... END. If last is not nil, it generates the final statement.
func (s scope) block(most int, last func(scope) string) string {
	label := fmt.Sprint("b", s.next())
	text := label + ": BEGIN "
	var declared []string
	for range s.IntN(4 - min(s.depth, 2)) {
		v, initial := s.variable(s.anyType()), ""
		if s.chance(75) {
			initial = " DEFAULT " + s.expr(v.dataType)
		}
		// MariaDB crashes if EXISTS follows another subquery in a default.
		if _, rest, _ := strings.Cut(initial, "(SELECT "); s.IsMariaDB && strings.Contains(rest, "EXISTS ") {
			initial = ""
		}
		if outer := s.assignable; len(outer) > 0 && s.depth > 0 && s.chance(10) {
			hidden := pick(s.dice, outer)
			if !strings.Contains(hidden.name, ".") && !slices.Contains(declared, hidden.name) {
				v, initial = hidden, " DEFAULT "+s.literal(hidden.dataType)
			}
		}
		text += script.Optional("DECLARE " + v.name + " " + v.sql + initial + "; ")
		s, declared = s.with(v), append(declared, v.name)
	}
	// No handler catches the error of a default if its own block has one for it.
	end := "END"
	if s.isPure {
		text, end = text+"BEGIN ", "END; END"
	}
	conditions := list("SQLEXCEPTION|SQLEXCEPTION|SQLEXCEPTION|SQLWARNING|NOT FOUND|1062|1048, 1264|1644|1172|" +
		"SQLSTATE '23000'|SQLSTATE '45000'|SQLSTATE '22001', SQLSTATE '01000'")
	for s.depth < 3 && len(conditions) > 0 && s.chance(45) {
		condition := pick(s.dice, conditions)
		conditions = slices.DeleteFunc(conditions, func(c string) bool { return c == condition })
		text += script.Optional("DECLARE " + s.oneOf("CONTINUE", "CONTINUE", "EXIT") + " HANDLER FOR " + condition +
			" " + s.handler() + "; ")
	}
	if last == nil {
		s.blocks = append(slices.Clone(s.blocks), label)
		return text + s.statements(most) + end
	}
	return text + s.statements(most) + last(s) + "; " + end
}

func (s scope) handler() string {
	s.blocks, s.loops, s.isHandler = nil, nil, true
	s.depth += 2
	if s.isPure || s.chance(25) {
		return "BEGIN " + s.statements(1) + "END"
	}
	area := s.oneOf("", "CURRENT ", "STACKED ")
	if s.IsMariaDB {
		area = ""
	}
	// On MySQL, a DECLARE empties the current diagnostics area.
	if s.chance(40) {
		return "BEGIN GET " + area + "DIAGNOSTICS CONDITION 1 @e = MYSQL_ERRNO, @o = CLASS_ORIGIN; " +
			fmt.Sprintf("SET @trace = CONCAT_WS(' ', @trace, 'h%d', @e, IF(@o <> '', 'o', NULL)); END", s.next())
	}
	// Only the messages of SIGNAL are the same everywhere.
	return "BEGIN DECLARE e INT; DECLARE state CHAR(5); DECLARE message TEXT; GET " + area +
		"DIAGNOSTICS CONDITION 1 e = MYSQL_ERRNO, state = RETURNED_SQLSTATE, message = MESSAGE_TEXT; " +
		fmt.Sprintf("SET @trace = CONCAT_WS(' ', @trace, 'h%d', e, state, IF(e = 1644, message, NULL)); ", s.next()) +
		s.oneOf("", script.Optional(s.statements(2))) + "END"
}

func (s scope) statement() string {
	mayNest, hasEffects, isFree := s.depth < 3, !s.isPure, !s.isPure && !s.isNested
	hasTargets := len(s.assignable) > 0
	return s.choose(
		option{when(hasTargets, 14), s.set},
		option{when(hasTargets, 8), s.selectInto},
		option{when(hasEffects, 8), s.setUserVariable},
		option{when(hasEffects, 4), s.log},
		option{when(hasEffects, 14), s.countedWrite},
		option{when(hasEffects && len(s.callable()) > 0, 10), func() string {
			return s.call(pick(s.dice, s.callable()))
		}},
		option{when(isFree, 10), s.query},
		option{when(isFree, 3), s.transactionControl},
		option{when(isFree, 2), s.dynamic},
		option{when(isFree, 1), s.temporaryTable},
		option{when(isFree, 1), s.definition},
		// After a savepoint in a trigger, a server undoes only a part of a statement that fails.
		option{when(isFree, 2), s.savepoint},
		option{when(isFree && s.recursion != "", 3), func() string { return s.recursion }},
		option{when(mayNest && s.IsMariaDB, 3), s.forLoop},
		option{3, s.signal},
		option{when(s.isHandler, 10), s.resignal},
		option{when(len(s.blocks)+len(s.loops) > 0, 3), s.jump},
		option{when(s.returns != nil, 2), func() string { return s.guarded("RETURN " + s.expr(s.returns)) }},
		option{when(mayNest, 8), s.branch},
		option{when(mayNest, 4), s.loop},
		option{when(mayNest, 4), s.cursor},
		option{when(mayNest, 4), func() string { return s.block(3, nil) }},
	)
}

func (s scope) guarded(statement string) string {
	return script.Reducible("IF "+s.condition()+" THEN "+statement+"; END IF", statement)
}

func (s scope) set() string {
	one := func() string {
		v := pick(s.dice, s.assignable)
		return v.name + " = " + s.expr(v.dataType)
	}
	if f, ok := s.impureFunction(); ok && s.chance(40) {
		return "SET " + pick(s.dice, s.assignable).name + " = " + s.invocation(f)
	}
	return "SET " + one() + s.oneOf("", "", "", script.Optional(", "+one()))
}

func (s scope) impureFunction() (f routine, ok bool) {
	if len(s.functions) == 0 || s.isPure {
		return f, false
	}
	f = pick(s.dice, s.functions)
	return f, !f.isPure && f.firstTable >= s.firstWritten
}

func (s scope) setUserVariable() string {
	return "SET " + s.choose(
		option{3, func() string { return s.oneOf("@a", "@b") + " = " + s.anything() }},
		option{2, func() string { return s.oneOf("@i = @i + 1", "@j = @i + "+fmt.Sprint(s.IntN(5))) }},
		option{3, func() string { return "@trace = CONCAT_WS(' ', @trace, HEX(CONCAT(" + s.anything() + ")))" }},
	)
}

// countedWrite returns a write, and may add a statement that records how many rows it has changed.
func (s scope) countedWrite() string {
	write := s.write()
	// In a trigger, MariaDB reports the count of some earlier statement after INSERT ... VALUES.
	isMiscounted := s.IsMariaDB && s.isNested && strings.Contains(write, " VALUES (")
	if s.chance(70) || isMiscounted {
		return write
	}
	return write + script.Optional("; "+s.oneOf("SET @j = ROW_COUNT()", "GET DIAGNOSTICS @j = ROW_COUNT",
		"SET @trace = CONCAT_WS(' ', @trace, ROW_COUNT())"))
}

// target returns a variable for a value of type t. INTO cannot name a column of NEW.
func (s scope) target(t *dataType) (string, bool) {
	locals := slices.DeleteFunc(slices.Clone(s.assignable), func(v value) bool { return strings.Contains(v.name, ".") })
	if related := ofClass(locals, t.class); len(related) > 0 && s.chance(90) {
		return pick(s.dice, related).name, true
	}
	if len(locals) > 0 && (s.isPure || s.chance(30)) {
		return pick(s.dice, locals).name, true
	}
	return s.oneOf("@a", "@b"), !s.isPure
}

func (s scope) selectInto() string {
	t := s.source()
	c := pick(s.dice, t.columns)
	into, ok := s.target(c.dataType)
	count, _ := s.target(intType())
	switch {
	case !ok:
		return "BEGIN END"
	case s.chance(30):
		return fmt.Sprintf("SELECT %s INTO %s FROM %s WHERE %s", s.oneOf("COUNT(*)", "SUM(k)", "AVG(id)"), count,
			t.name, s.filter(t))
	case s.chance(25):
		return fmt.Sprintf("SELECT k, %s FROM %s WHERE %s INTO %s, %s", c.name, t.name, s.oneRow(t), count, into)
	}
	return fmt.Sprintf("SELECT %s INTO %s FROM %s WHERE %s%s%s", c.name, into, t.name, s.filter(t), s.anyOrder(t),
		s.oneOf(" LIMIT 1", " LIMIT 1", " LIMIT 1", ""))
}

func (s scope) callable() []routine {
	return slices.DeleteFunc(slices.Clone(s.procedures), func(p routine) bool {
		return s.isNested && !p.isNested || p.firstTable < s.firstWritten
	})
}

func (s scope) call(p routine) string {
	return "CALL " + p.name + "(" + join(p.parameters, func(a parameter) string {
		if a.mode == "IN" {
			return s.expr(a.dataType)
		}
		if same := ofClass(s.assignable, a.class); len(same) > 0 {
			return pick(s.dice, same).name
		}
		if a.mode == "INOUT" {
			return "@empty" + fmt.Sprint(s.next()%2)
		}
		return s.oneOf("@a", "@b")
	}) + ")"
}

func (s scope) transactionControl() string {
	return s.oneOf("START TRANSACTION", "START TRANSACTION", "COMMIT", "ROLLBACK", "COMMIT AND CHAIN")
}

func (s scope) savepoint() string {
	return "SAVEPOINT s; " + s.write() + "; " + s.oneOf("ROLLBACK TO s", "RELEASE SAVEPOINT s")
}

// definition returns DDL for the table Scratch, with statements that use that table.
func (s scope) definition() string {
	t := s.source()
	c := pick(s.dice, t.columns[1:])
	change := s.oneOf("ALTER TABLE %s ADD y INT DEFAULT 7", "TRUNCATE TABLE %s", "CREATE INDEX i ON %s (k)")
	return fmt.Sprintf("DROP TABLE IF EXISTS %[1]s; "+
		"CREATE TABLE %[1]s (id INT, k INT, x %[2]s NULL, PRIMARY KEY (%[6]s)); "+
		"INSERT INTO %[1]s SELECT id, k, %[3]s FROM %[4]s; %[5]s; SELECT COUNT(x), SUM(k) FROM %[1]s",
		Scratch, c.sql, c.name, t.name, fmt.Sprintf(change, Scratch), t.order("%s"))
}

// forLoop returns one of MariaDB's FOR loops.
func (s scope) forLoop() string {
	t := s.source()
	c := pick(s.dice, t.columns[1:])
	key := s.key()
	if s.chance(40) {
		s, label, i := s.counted()
		return fmt.Sprintf("%s: FOR %s IN %s1..2 DO %sEND FOR", label, i, s.oneOf("", "REVERSE "), s.statements(2))
	}
	label, row, copied := fmt.Sprint("l", s.next()), fmt.Sprint("r", s.next()), s.variable(c.dataType)
	s = s.with(copied)
	s.readable = append(s.readable, value{row + ".id", intType()}, value{row + "." + c.name, c.dataType})
	s.loops = append(slices.Clone(s.loops), label)
	return fmt.Sprintf("BEGIN DECLARE %[1]s TYPE OF %[2]s.%[3]s; DECLARE c%[4]s CURSOR (low BIGINT) FOR "+
		"SELECT id, %[3]s FROM %[2]s WHERE id > low%[8]s LIMIT 2; "+
		"%[5]s: FOR %[4]s IN c%[4]s(%[6]s) DO SET %[1]s = %[4]s.%[3]s; %[7]sEND FOR; END",
		copied.name, t.name, c.name, row, label, key, s.statements(2), t.orderBy())
}

func (s scope) dynamic() string {
	client := scope{generator: s.generator, firstWritten: s.firstWritten}
	sql, using := script.Unmarked(s.oneOf(client.query(), client.write())), ""
	if s.chance(50) {
		t := s.source()
		sql, using = "SELECT id, c0 FROM "+t.name+" WHERE id > ?"+t.orderBy(), " USING @i"
	}
	quoted := "'" + strings.NewReplacer(`'`, `''`, `\`, `\\`).Replace(sql) + "'"
	return "SET @sql = " + quoted + "; PREPARE d FROM @sql; EXECUTE d" + using + s.oneOf("", "; DEALLOCATE PREPARE d")
}

func (s scope) temporaryTable() string {
	t := s.source()
	c := pick(s.dice, t.columns[1:])
	rows := "SELECT id, k, " + c.name + " AS x FROM " + t.name + " WHERE " + s.filter(t)
	return "DROP TEMPORARY TABLE IF EXISTS tmp; CREATE TEMPORARY TABLE tmp " +
		s.oneOf("AS ", "(id INT, k INT, x "+c.sql+" NULL, PRIMARY KEY ("+t.order("%s")+")); INSERT INTO tmp ") +
		rows + "; " +
		script.Optional("INSERT INTO tmp VALUES (50, 1, "+s.expr(c.dataType)+"); ") +
		s.oneOf("SELECT * FROM tmp ORDER BY id, k",
			"SELECT x, b.k FROM tmp JOIN "+s.source().name+" b USING (id) ORDER BY id, tmp.k, b.k")
}

func (s scope) signalItems() string {
	return s.oneOf("", fmt.Sprintf(" SET MESSAGE_TEXT = 'm%d'", s.next()), " SET MYSQL_ERRNO = 1062",
		" SET MESSAGE_TEXT = 'it''s', MYSQL_ERRNO = 5001")
}

func (s scope) signal() string {
	state := s.oneOf("'45000'", "'45000'", "'23000'", "'01000'", "'02000'")
	return s.guarded("SIGNAL SQLSTATE " + state + s.signalItems())
}

func (s scope) resignal() string {
	return "RESIGNAL" + s.oneOf("", "", " SQLSTATE '45001'", " SQLSTATE '01001'") + s.signalItems()
}

func (s scope) jump() string {
	if len(s.loops) > 0 && s.chance(50) {
		return s.guarded("ITERATE " + pick(s.dice, s.loops))
	}
	return s.guarded("LEAVE " + pick(s.dice, slices.Concat(s.blocks, s.loops)))
}

func (s scope) branch() string {
	first, otherwise := s.statements(2), s.oneOf("", script.Optional("ELSE "+s.statements(2)))
	var text string
	switch t := s.anyType(); s.IntN(5) {
	case 0:
		text = "CASE " + s.expr(t) + " WHEN " + s.literal(t) + " THEN " + first + "WHEN " + s.expr(t) + " THEN " +
			s.statements(1) + otherwise + "END CASE"
	case 1:
		text = "CASE WHEN " + s.condition() + " THEN " + first + otherwise + "END CASE"
	default:
		further := s.oneOf("", "", script.Optional("ELSEIF "+s.condition()+" THEN "+s.statements(1)))
		text = "IF " + s.condition() + " THEN " + first + further + otherwise + "END IF"
	}
	return script.Reducible(text, "BEGIN "+first+"END")
}

// counted returns the scope of a loop's body, the loop's label, and its counter.
func (s scope) counted() (body scope, label, counter string) {
	v := s.variable(intType())
	label = fmt.Sprint("l", s.next())
	s.readable, s.loops = append(slices.Clone(s.readable), v), append(slices.Clone(s.loops), label)
	return s, label, v.name
}

func (s scope) loop() string {
	s, label, i := s.counted()
	// The body has a test of its own, because ITERATE skips that of REPEAT.
	body := fmt.Sprintf("SET %s = %[1]s + 1; IF %[1]s > 3 THEN LEAVE %s; END IF; %s", i, label, s.statements(3))
	return fmt.Sprintf("BEGIN DECLARE %s INT DEFAULT 0; %s: %s; END", i, label, s.oneOf("LOOP "+body+"END LOOP",
		"WHILE "+i+" < 2 DO "+body+"END WHILE", "REPEAT "+body+"UNTIL "+s.condition()+" END REPEAT"))
}

func (s scope) cursor() string {
	t := s.source()
	c := pick(s.dice, t.columns)
	id, v := s.variable(intType()), s.variable(c.dataType)
	if s.chance(20) {
		v.dataType = s.anyType()
	}
	query := "SELECT id, " + c.name + " FROM " + t.name + " WHERE " + s.filter(t) + s.anyOrder(t)
	s, label, i := s.with(id, v).counted()
	return fmt.Sprintf("BEGIN DECLARE %[1]s, %[2]s INT DEFAULT 0; DECLARE %[3]s %[4]s; "+
		"DECLARE r%[1]s CURSOR FOR %[5]s; "+
		"DECLARE CONTINUE HANDLER FOR NOT FOUND SET %[1]s = 9; OPEN r%[1]s; %[6]s: LOOP SET %[1]s = %[1]s + 1; "+
		"FETCH r%[1]s INTO %[2]s, %[3]s; IF %[1]s > 3 THEN LEAVE %[6]s; END IF; %[7]sEND LOOP; %[8]sEND",
		i, id.name, v.name, v.sql, query, label, s.statements(2), s.oneOf("", "CLOSE r"+i+"; "))
}

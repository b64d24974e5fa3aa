package keyed

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Stored code is on the list if each of its statements is. The parser has no tree for control flow,
// so this file divides a body into conditions and simple statements, and parses those that use
// tables.

// body is a trigger or routine that is being read.
type body struct {
	name     string
	database *catalog.Database
	// table is that of a trigger. precedes is the event of a BEFORE trigger, or "".
	table    *catalog.Table
	precedes string
	// followsInsert is true in an AFTER INSERT trigger, whose row has passed its foreign keys.
	followsInsert bool
	// generatedColumns has the columns of a new row which other stored code has generated.
	generatedColumns []string
	// randomColumns has those to which an earlier trigger may have assigned a volatile value.
	randomColumns []string
	// volatileParams has the parameters whose arguments may be volatile.
	volatileParams []string
	// variables has the parameters and local variables, by their names in lower case. The value is
	// true if one may have got a volatile value.
	variables map[string]bool
	// arguments has the results of render for the parameters that the body does not assign.
	arguments map[string]string
	// tracksVolatile is true in the triggers of a write, whose volatile values props.Volatility
	// follows.
	tracksVolatile bool
	// isPure is true in a function. It may use no table, because a server can call it for any rows.
	isPure bool
	// isStrict is true if the code's sql_mode makes a value out of range an error.
	isStrict bool
	// padsChar is true if its sql_mode has PAD_CHAR_TO_FULL_LENGTH, which a check does not.
	padsChar bool
	params   []catalog.Param
	// hasBranched is true once the next statement may be skipped.
	hasBranched bool
	// hasLooped is true once a loop has begun.
	hasLooped bool
	// callsVolatile is true once the code has called a volatile function.
	callsVolatile bool
}

// isVariable reports whether a name belongs to the code, which may be nil, and not to a table.
func (b *body) isVariable(ref *parse.ColumnRef) bool {
	if b == nil {
		return false
	}
	if qualifier := ref.Table.Name.Name; qualifier != "" {
		return b.table != nil && isRowName(qualifier)
	}
	return b.declares(ref.Name.Name)
}

// declares reports whether the code, which may be nil, has a parameter or local variable.
func (b *body) declares(name string) bool {
	if b == nil || name == "" {
		return false
	}
	_, isDeclared := b.variables[strings.ToLower(name)]
	return isDeclared
}

// typeOf returns the type of a parameter or of a column of a trigger's row. It returns nil for any
// other node, and if b is nil.
func (b *body) typeOf(n parse.Node) *catalog.Type {
	ref, isRef := n.(*parse.ColumnRef)
	if !isRef || !b.isVariable(ref) {
		return nil
	}
	if ref.Table.Name.Name != "" {
		if c := b.table.Column(ref.Name.Name); c != nil {
			return &c.Type
		}
		return nil
	}
	for i := range b.params {
		if strings.EqualFold(b.params[i].Name, ref.Name.Name) {
			return &b.params[i].Type
		}
	}
	return nil
}

// readableColumn returns a column of a trigger's row, or nil if a commit cannot find out which
// value the trigger has seen.
func (s *scope) readableColumn(name string) *catalog.Column {
	t := s.code.table
	if t == nil {
		return nil
	}
	c := t.Column(name)
	if indexFold(s.code.generatedColumns, name) >= 0 {
		return nil
	}
	if c == nil || c.Base == "char" && s.code.padsChar {
		return nil
	}
	event := s.code.precedes
	isFilledLater := c.Generated != "" || c.OnUpdate != "" || c.DefaultIsExpr
	isNumberedLater := c.AutoIncrement && event == "INSERT" && !s.stmt.KeysGiven
	mayChangeLater := isFilledLater || isNumberedLater || (props.Env{Mode: s.mode}).TriggerAssignsOn(event, t, c.Name)
	if (event == "INSERT" || event == "UPDATE") && mayChangeLater {
		return nil
	}
	return c
}

// maxBodies limits the work for code that calls itself, or that is nested very deeply.
const maxBodies = 64

// followTriggers reads the triggers that fire for some events. generated has the columns in which
// a replay gives a new row other values.
func (s *scope) followTriggers(t Target, events []string, generated ...string) {
	for _, version := range t.Table.Versions() {
		randomColumns := map[string][]string{} // by event
		for _, trigger := range inFiringOrder(version.Triggers) {
			if !slices.Contains(events, trigger.Event) {
				continue
			}
			b := &body{
				name: "trigger " + trigger.Name, database: t.Database, table: t.Table,
				tracksVolatile: s.code == nil || s.code.tracksVolatile,
				followsInsert:  trigger.Timing == "AFTER" && trigger.Event == "INSERT",
			}
			if trigger.Timing == "BEFORE" {
				b.precedes = trigger.Event
			}
			if trigger.Event == "INSERT" {
				b.generatedColumns = generated
			}
			b.randomColumns = randomColumns[trigger.Event]
			s.read(b, nil, trigger.Body, trigger.SQLMode)
			randomColumns[trigger.Event] = b.randomColumns
		}
	}
}

// inFiringOrder puts the BEFORE triggers first. The catalog already orders those of one timing.
func inFiringOrder(triggers []catalog.Trigger) []catalog.Trigger {
	return slices.SortedStableFunc(slices.Values(triggers), func(a, b catalog.Trigger) int {
		return strings.Compare(b.Timing, a.Timing)
	})
}

// storedFunction reads a function, and reports whether its result may be volatile.
func (s *scope) storedFunction(qualifier, name string) bool {
	db := s.database(qualifier)
	routine := db.Function(name)
	if routine == nil {
		s.reject("the function " + name)
		return false
	}
	b := &body{name: "function " + routine.Name, database: db, isPure: true}
	b.tracksVolatile = s.code != nil && s.code.tracksVolatile
	s.read(b, routine.Params, routine.Body, routine.SQLMode)
	return b.callsVolatile
}

func (s *scope) call(x *parse.CallStmt) {
	db := s.database(x.Name.Schema.Name)
	routine := db.Procedure(x.Name.Name.Name)
	if routine == nil || len(routine.Params) != len(x.Args) {
		s.reject("the procedure " + x.Name.Name.Name)
		return
	}
	b := &body{name: "procedure " + routine.Name, database: db, arguments: map[string]string{}}
	if s.code != nil {
		b.table = s.code.table
		b.precedes = s.code.precedes
		b.hasBranched = s.code.hasBranched
		b.tracksVolatile = s.code.tracksVolatile
		b.isPure = s.code.isPure
	}
	for i, arg := range x.Args {
		s.value(arg)
		param := &routine.Params[i]
		if s.isVolatile(arg) {
			b.volatileParams = append(b.volatileParams, param.Name)
		}
		mayBePadded := param.Type.Base == "char" && strings.Contains(routine.SQLMode, "PAD_CHAR_TO_FULL_LENGTH")
		if !mayBePadded && s.hasKnownRounding(arg, &param.Type) {
			b.arguments[strings.ToLower(param.Name)] = asArgument(s.render(arg), &param.Type)
		}
	}
	s.read(b, routine.Params, routine.Body, routine.SQLMode)
	for i, param := range routine.Params {
		returnsVolatile := param.Mode != "IN" && b.variables[strings.ToLower(param.Name)]
		if s.code != nil && returnsVolatile {
			s.assign([]parse.Cursor{parse.Lexemes(x.Args[i].Range().Text(s.src), s.mode)}, true)
		}
	}
}

// asArgument is asStored for a parameter.
func asArgument(v string, t *catalog.Type) string {
	if v == "" || t.Kind == value.KindEnum || t.Kind == value.KindSet {
		return ""
	}
	return asStored(v, t)
}

// read reads the text of b.
func (s *scope) read(b *body, params []catalog.Param, text, sqlMode string) {
	mode := s.modeOf(sqlMode)
	inner := &scope{analysis: s.analysis, src: []byte(text), mode: mode, charset: "utf8mb4", code: b}
	s.bodies++
	if text == "" || s.bodies > maxBodies || !parse.Tokenizes(inner.src, mode) {
		s.reject(b.name)
		return
	}
	flags := strings.Split(sqlMode, ",")
	b.isStrict = slices.Contains(flags, "STRICT_TRANS_TABLES") || slices.Contains(flags, "STRICT_ALL_TABLES")
	b.padsChar = slices.Contains(flags, "PAD_CHAR_TO_FULL_LENGTH")
	b.params = params
	b.variables = map[string]bool{}
	for _, name := range slices.Concat(b.generatedColumns, b.randomColumns) {
		b.variables["new."+strings.ToLower(name)] = true
	}
	for _, param := range params {
		b.variables[strings.ToLower(param.Name)] = slices.Contains(b.volatileParams, param.Name)
	}
	for code := parse.Lexemes(inner.src, mode); !code.Empty() && s.Reason == ""; {
		inner.step(&code)
	}
}

// step consumes one keyword of control flow with its condition, or one simple statement.
func (s *scope) step(code *parse.Cursor) {
	switch {
	case code.At(1).Word == ":": // a label
		code.Take(2)
	case code.Is(";", "BEGIN", "ELSE"):
		code.Next()
	case code.Is("LOOP", "REPEAT"):
		s.enterLoop()
		code.Next()
	case code.Accept("WHILE"):
		s.enterLoop()
		s.condition(code.Until("DO"))
		code.Next()
	case code.Is("IF", "ELSEIF", "WHEN"):
		code.Next()
		s.condition(code.Until("THEN"))
		code.Next()
	case code.Accept("CASE"):
		s.condition(code.Until("WHEN"))
	case code.Is("END", "UNTIL", "LEAVE", "ITERATE"):
		s.condition(code.Until(";"))
	default:
		s.statement(code.Until(";"))
	}
}

// enterLoop forgets what a later statement can change for the next pass.
func (s *scope) enterLoop() {
	clear(s.code.arguments)
	s.code.hasLooped = true
	s.mayHaveNewInsertID = true
}

const randomDecision = "a decision by a random value"

func (s *scope) condition(tokens parse.Cursor) {
	s.code.hasBranched = true
	if s.expression(tokens) {
		s.reject(randomDecision)
	}
}

func (s *scope) statement(tokens parse.Cursor) {
	switch {
	case tokens.Is("DECLARE") && tokens.Has("HANDLER", "CURSOR"):
		s.reject("a handler or cursor")
	case tokens.Accept("DECLARE"):
		s.assign(tokens.Items(), s.expression(tokens))
	case tokens.Starts("SET", "STATEMENT"):
		s.reject("SET STATEMENT")
	case tokens.Accept("SET"):
		for _, item := range tokens.Items() {
			target := item.At(0)
			isOwn := target.Variable != "" || isRowName(target.Name) || s.code.declares(target.Name)
			if !isOwn {
				s.reject("a system variable")
			}
			assigned := item
			if target.Variable != "" { // naming it here is no use of its value
				assigned = item[1:]
			}
			s.assign([]parse.Cursor{item}, s.expression(assigned))
		}
	case tokens.Is("SIGNAL", "RETURN", "DO"):
		s.expression(tokens)
	case tokens.Is("SELECT") && tokens.Has("INTO"):
		query := tokens.Until("INTO")
		tokens.Next()
		if tokens.Is("OUTFILE", "DUMPFILE") {
			s.reject("a file")
		}
		targets := tokens.Until("FROM", "FOR", "LOCK")
		s.query(query.Text(s.src)+" "+tokens.Text(s.src), query.Has("FROM") || tokens.Has("FROM"))
		s.assign(targets.Items(), s.calls(slices.Concat(query, tokens)))
	case tokens.Is("SELECT") && assignsVariable(tokens):
		s.reject("a query that assigns a variable")
	case tokens.Is("SELECT"): // its rows go to the client
		s.calls(tokens)
	case tokens.Is("CALL"):
		if inner, call := parseAs[*parse.CallStmt](s, tokens.Text(s.src)); inner != nil {
			inner.call(call)
			clear(s.code.arguments) // they may have been passed as OUT parameters
		}
	case tokens.Is("INSERT", "REPLACE", "UPDATE", "DELETE") && !s.code.isPure:
		// Only new rows may get volatile values.
		onlyAddsRows := tokens.Is("INSERT") && !tokens.Has("DUPLICATE", "IGNORE")
		if !onlyAddsRows && s.calls(tokens) {
			s.reject(randomDecision)
		}
		if inner, write := parseAs[parse.Statement](s, tokens.Text(s.src)); inner != nil {
			inner.isCodeWrite = true
			inner.write(write)
		}
	default:
		s.reject(cmp.Or(tokens.At(0).Word, "a statement"))
	}
}

// assign records that the variable at the start of each item gets a value.
func (s *scope) assign(items []parse.Cursor, isVolatile bool) {
	for _, item := range items {
		name := variableAt(item, 0)
		// The statements before this one have been read already, but would see the value next time.
		if becomesVolatile := isVolatile && !s.code.variables[name]; becomesVolatile && s.code.hasLooped {
			s.reject("a variable that gets a random value in or after a loop")
		}
		s.code.variables[name] = s.code.variables[name] || isVolatile
		// The arguments of a function are not followed, so any of them may be volatile.
		if item.At(0).Variable != "" && (isVolatile || s.code.isPure) {
			s.randomizeUserVariable(name)
		}
		delete(s.code.arguments, name)
		s.keepsRandomValues = s.keepsRandomValues || isVolatile
		if column, isOfRow := strings.CutPrefix(name, "new."); isOfRow && isVolatile && s.code.table != nil {
			s.rejectEscape(s.code.table.Column(column))
			s.varyingColumns = append(s.varyingColumns, s.code.table.Column(column))
			s.code.randomColumns = append(s.code.randomColumns, column)
		}
	}
}

// variableAt returns the name of the variable, or the column of NEW, that starts at token i.
func variableAt(tokens parse.Cursor, i int) string {
	x := tokens.At(i)
	switch {
	case x.Variable != "":
		return "@" + strings.ToLower(x.Variable)
	case tokens.At(i+1).Word == ".":
		return strings.ToLower(x.Name + "." + tokens.At(i+2).Name)
	}
	return strings.ToLower(x.Name)
}

// parseAs parses one statement of the code, and returns its scope. That is nil if it is rejected.
func parseAs[T parse.Statement](s *scope, text string) (_ *scope, stmt T) {
	inner := *s
	inner.src = []byte(text)
	tree, err := parse.Parse(inner.src, s.mode)
	stmt, ok := tree.(T)
	if err != nil || !ok {
		s.reject("a statement of unknown form")
		return nil, stmt
	}
	return &inner, stmt
}

// expression is calls, but also reads the subqueries.
func (s *scope) expression(tokens parse.Cursor) (isVolatile bool) {
	for i := range tokens {
		if tokens[i:].Is("SELECT", "TABLE") && tokens.At(i-1).Word != "." {
			rest := tokens[i:]
			query := rest.Until(")")
			s.query(query.Text(s.src), query.Has("FROM", "TABLE"))
		}
	}
	return s.calls(tokens)
}

// calls reads the functions and variables among some tokens, and reports whether any is volatile.
func (s *scope) calls(tokens parse.Cursor) (isVolatile bool) {
	for i, x := range tokens {
		isCall := x.Name != "" && tokens.At(i+1).Word == "("
		followsDot := tokens.At(i-1).Word == "."
		isTable := tokens.At(i-1).Word == "INTO" || followsDot && tokens.At(i-3).Word == "INTO"
		var found bool
		switch {
		case isTable:
		case strings.HasPrefix(x.Word, "@@"):
			if name := strings.TrimPrefix(strings.ToLower(string(x.Text(s.src))), "@@"); !isRestoredSetting("", name) {
				s.reject("a system variable")
			}
		case isCall && followsDot:
			found = s.storedFunction(tokens.At(i-2).Name, x.Name)
		case isCall && s.code.database.Function(x.Name) != nil:
			found = s.storedFunction("", x.Name)
		case tokens[i:].Starts("LAST_INSERT_ID", "(", ")"):
			found = s.mayHaveNewInsertID
		case isCall, props.Function(x.Word).Is(props.Account):
			found = s.builtin(x.Word, props.Function(x.Word))
		case tokens[i:].Starts("VALUE", "FOR"):
			found = s.builtin("NEXT VALUE FOR", props.Sequence)
		case x.Variable != "":
			found = tokens.At(i+1).Word != ":=" && s.readUserVariable(variableAt(tokens, i))
		case !followsDot:
			name := variableAt(tokens, i)
			found = name != "" && s.code.variables[name]
		}
		isVolatile = isVolatile || found
	}
	if isVolatile {
		s.noteSideEffects(tokens)
	}
	s.code.callsVolatile = s.code.callsVolatile || isVolatile
	return isVolatile
}

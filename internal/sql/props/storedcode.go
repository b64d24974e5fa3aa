package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// finder accumulates the effects of the stored code that one statement reaches.
type finder struct {
	mode parse.Mode // of the session
	// env is the zero value if the code is not to be followed into other databases.
	env Env
	// scansLiterals is true once the outermost code is a string, which dynamic SQL may execute.
	scansLiterals bool

	gatewayOnly GatewayOnly
	// called is the procedure of the client's CALL, or its compound statement. It may be nil.
	called *source
	// These are true if any of the code has a handler, or calls FOUND_ROWS().
	hasHandlers, readsFoundRows bool
	// mayUseAnyDatabase is as in Properties.
	mayUseAnyDatabase bool
	// callsDatabase is true if a view, a default or a generated column has DATABASE(). Unlike a
	// routine, it gets the default database of the statement.
	callsDatabase bool
	// viewCallsFunction is true if a view calls a stored function.
	viewCallsFunction bool
	// callsDefault is true if any text may have DEFAULT(column). hasDistantSequence is true if any
	// table has a default from a sequence of another shard.
	callsDefault, hasDistantSequence bool
	// databases has the names of those that the code belongs to, and "" if some has none.
	databases []string

	effects  Effects
	primary  bool // see needsPrimary
	writes   bool // a routine or trigger may change rows
	depth    int  // of nested stored code
	seen     visited
	literals []literal

	// crossings and views count the references to another database and the views through which the
	// current code was reached. indirect has the routines that were reached through either.
	crossings, views int
	// origin is the database with the first of those references.
	origin    string
	indirect  []routineIn
	elsewhere map[CodeName]bool
	foreign   Foreign

	// onTable, unless it is nil, gets each table that the code names. write is as for addTable.
	onTable func(db *catalog.Database, t *catalog.Table, write bool)
	// onBody, unless it is nil, gets the body of each routine and trigger.
	onBody func(db *catalog.Database, code parse.Cursor, sqlMode string)
	// bodies has their texts.
	bodies []source
}

// literal is a string in stored code, which dynamic SQL may execute.
type literal struct {
	database *catalog.Database
	text     string
}

// visited ends the recursion through code that refers to itself.
type visited map[any]bool

// add records key, and reports whether it is new.
func (v *visited) add(key any) bool {
	if (*v)[key] {
		return false
	}
	if *v == nil {
		*v = visited{}
	}
	(*v)[key] = true
	return true
}

// source is the text of stored code, with the sql_mode under which it was created.
type source struct {
	text []byte
	mode parse.Mode
}

func sourceOf(text, sqlMode string, session parse.Mode) source {
	mode := parse.Mode{MariaDB: session.MariaDB, Version: session.Version}
	return source{[]byte(text), mode.WithSQLMode(sqlMode)}
}

// tokensOf splits stored code under the sql_mode with which it was created.
func tokensOf(text, sqlMode string, session parse.Mode) parse.Cursor {
	code := sourceOf(text, sqlMode, session)
	return parse.Lexemes(code.text, code.mode)
}

// result returns the effects, or nil if there are none.
func (f *finder) result() *Effects {
	if f.effects.Dynamic {
		f.scansLiterals = true
		// EXECUTE may run any string that the code contains. Scanning one can append more.
		for i := 0; i < len(f.literals); i++ {
			f.addBody(f.literals[i].database, f.literals[i].text, "", nil)
		}
	}
	f.checkDefaultCalls()
	f.effects.MayShowFoundRows = f.mayShowFoundRows()
	if f.effects.Locks {
		f.effects.LockDatabases = f.databases
	}
	readsState := f.effects.InsertID || len(f.effects.Variables) > 0 || f.effects.ReadsAll
	readsState = readsState || f.effects.ReachesHidden || len(f.effects.Prepared) > 0
	readsState = readsState || f.effects.MayShowFoundRows
	usesSequence := len(f.effects.Advanced)+len(f.effects.LastValues) > 0
	needsAttention := f.effects.Unavailable != "" || len(f.effects.DDL) > 0 || usesSequence
	// Nil lets the session forward the statement without copying any state.
	if !readsState && !f.effects.Changes() && !needsAttention {
		return nil
	}
	out := f.effects
	lists := []*[]string{
		&out.Variables, &out.Assigned, &out.Settings, &out.LockNames, &out.Prepared, &out.DDL, &out.Advanced,
		&out.LastValues,
	}
	for _, list := range lists {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	return &out
}

// addTable adds a view's definition or, if write is set, a table's triggers and defaults. t may be
// nil.
func (f *finder) addTable(db *catalog.Database, t *catalog.Table, write bool) {
	if t != nil && f.onTable != nil {
		f.onTable(db, t, write)
	}
	f.noteDistantSequence(db, t)
	// MySQL allows only deterministic functions in a generated column.
	for i := 0; t != nil && f.mode.MariaDB && i < len(t.Columns); i++ {
		if c := &t.Columns[i]; c.Generated != "" {
			f.checkGenerated(db, c)
			f.noteDatabaseCall(tokensOf(c.Generated, "", f.mode))
		}
	}
	// Reading a table runs no other code.
	if t == nil || t.View == nil && !write {
		return
	}
	// A view that was first read may be written later, which reaches the triggers of its tables.
	if !f.seen.add([4]any{t, write, f.crossings > 0, f.depth+f.views > 0}) {
		return
	}
	if t.View != nil {
		query := tokensOf(t.View.Definition, "", f.mode)
		f.checkView(db, query)
		f.checkMetadata(db, sourceOf(t.View.Definition, "", f.mode), query, nil)
		f.noteDatabaseCall(query)
		f.views++
		f.scan(db, query, write, true)
		f.views--
		return
	}
	f.addDefaults(db, t)
	// The kind of write is not known here, so every trigger counts.
	for _, trigger := range t.Triggers {
		f.addBody(db, trigger.Body, trigger.SQLMode, nil)
	}
}

// addDefaults adds the expressions in the defaults of a table.
func (f *finder) addDefaults(db *catalog.Database, t *catalog.Table) {
	for i := range t.Columns {
		if c := &t.Columns[i]; c.DefaultIsExpr {
			expression := tokensOf(c.Default, "", f.mode)
			foreignTables := f.foreign.Tables
			f.scan(db, expression, false, true)
			f.noteDatabaseCall(expression)
			// Only the client's statement has a tree that shows which defaults it uses.
			if f.depth+f.views > 0 {
				f.checkDefault(db, t, c)
			} else {
				f.foreign.Tables = foreignTables // checkUsedDefaults judges the sequences
			}
		}
	}
}

// noteDatabaseCall sets callsDatabase if a definition has that call.
func (f *finder) noteDatabaseCall(definition parse.Cursor) {
	f.callsDatabase = f.callsDatabase || CallsDatabase(definition)
}

// CallsDatabase reports whether a text has a call of DATABASE() or its synonym.
func CallsDatabase(text parse.Cursor) bool {
	for i, x := range text {
		if isCall := text.At(i+1).Word == "("; isCall && Function(x.Word).Is(Database) {
			return true
		}
	}
	return false
}

// addRoutine adds a function or procedure of k. r may be nil.
func (f *finder) addRoutine(db *catalog.Database, r *catalog.Routine) {
	f.viewCallsFunction = f.viewCallsFunction || r != nil && f.views > 0
	if r != nil && f.seen.add([2]any{r, f.crossings > 0}) {
		if f.crossings+f.views > 0 {
			f.indirect = append(f.indirect, routineIn{db, r})
		}
		if f.crossings > 0 {
			f.foreign.Routines = append(f.foreign.Routines, RoutineOf{Database: db.Name, Def: r, From: f.origin})
		}
		if f.depth == 0 && r.Kind == catalog.Procedure {
			f.called = new(sourceOf(r.Body, r.SQLMode, f.mode))
		}
		f.addBody(db, r.Body, r.SQLMode, r.Params)
	}
}

// addStatement adds the client's text, which runs in k. A compound statement counts as stored code.
func (f *finder) addStatement(db *catalog.Database, sql []byte, write, compound bool) {
	code := parse.Lexemes(sql, f.mode)
	if compound {
		f.depth++
		defer func() { f.depth-- }()
		f.called = &source{sql, f.mode}
		f.checkMetadata(db, *f.called, code, nil)
		f.checkCode(*f.called, code, f.addSettings(code, nil))
	}
	f.scan(db, code, write, compound)

	// HANDLER t OPEN and HANDLER db.t OPEN tie the session to its connection, as a temporary table
	// does.
	if code.Is("HANDLER") && (code.At(2).Word == "OPEN" || code.At(4).Word == "OPEN") {
		f.effects.TempTables = true
	}
	for i, x := range code {
		assignsID := code[i:].Starts("LAST_INSERT_ID", "(") && code.At(i+2).Word != ")"
		// An INSERT inside a procedure or block changes the value for the caller too.
		mayInsert := db != nil && (compound || x.Word == "CALL")
		if assignsID || mayInsert {
			f.setsInsertID()
		}
	}
}

// setsInsertID records that LAST_INSERT_ID() must be read from the server after the statement.
func (f *finder) setsInsertID() {
	f.effects.InsertID = true
	f.effects.SetsInsertID = true
}

func (f *finder) addBody(db *catalog.Database, text, sqlMode string, params []catalog.Param) {
	if text == "" { // the server hides the body, so it may do anything
		f.writes = true
		f.effects.ReachesHidden = true
		f.effects.Dynamic = true
		f.effects.InsertID = true
	}
	body := sourceOf(text, sqlMode, f.mode)
	f.bodies = append(f.bodies, body)
	code := parse.Lexemes(body.text, body.mode)
	if f.onBody != nil {
		f.onBody(db, code, sqlMode)
	}
	writes := hasWriteStatement(code)
	f.writes = f.writes || writes
	// The scan does not match tables with statements. One write makes all of them targets.
	f.depth++
	f.scan(db, code, writes, true)
	f.depth--
	f.checkMetadata(db, body, code, params)
	f.checkCode(body, code, f.addSettings(code, params))
}

// addSettings adds the system variables that stored code assigns, which it also returns, and what
// its dynamic SQL may do.
func (f *finder) addSettings(code parse.Cursor, params []catalog.Param) []string {
	if f.mode.MariaDB && dynamicSQLMayAddColumn(code, params, f.mode) {
		f.effects.MayAddColumn = true
	}
	// The word EXECUTE in a string is no statement, because dynamic SQL cannot be nested.
	if !f.scansLiterals {
		f.effects.DDL = append(f.effects.DDL, dynamicDDL(code, params, f.mode)...)
	}
	settings := assignedSettings(code, params)
	f.effects.Settings = append(f.effects.Settings, settings...)
	return settings
}

// scan adds the variables that code uses, and follows the tables and routines that it names. stored
// is false for the client's own statement, whose locks and temporary tables the session tracks.
func (f *finder) scan(db *catalog.Database, code parse.Cursor, write, stored bool) {
	if stored {
		f.addDatabase(db)
		refusal, gatewayOnly := f.effects.Unavailable, f.gatewayOnly
		f.addQualified(db, code, write)
		if f.mode.MariaDB && SetsPassword(code) {
			f.effects.Unavailable = PasswordFeature
		}
		// Any user can put any database into a string, so a refusal must not describe its code.
		if isLiteral := f.scansLiterals && f.depth == 1; isLiteral {
			f.effects.Unavailable = refusal
			f.gatewayOnly = gatewayOnly
		}
	}
	e := &f.effects
	inTargets := false // in an INTO list, or in arguments that may be OUT parameters
	sequences := f.newSequenceScan(db, stored)
	for i, x := range code {
		previous, next := code.At(i-1).Word, code.At(i+1).Word
		if f.mode.MariaDB {
			sequences.next(code[i:])
		}
		switch {
		case x.Variable != "":
			name := strings.ToLower(x.Variable)
			e.Variables = append(e.Variables, name)
			inTargets = inTargets || previous == "INTO"
			// The gateway runs a client's own SET, so elsewhere in its text "@a = 1" compares.
			setsIt := stored && isSetTarget(previous, next)
			if inTargets || next == ":=" || setsIt {
				e.Assigned = append(e.Assigned, name)
			}
		case x.Value != "":
			f.literals = append(f.literals, literal{db, x.Value})
		case x.Name != "":
			f.addName(db, code, i, write)
		}
		switch x.Word {
		case ";", "FROM":
			inTargets = false
		case "CALL", "DIAGNOSTICS", "INFILE", "EXECUTE":
			inTargets = true
		case "INTO": // the list may start with a local variable, as in INTO x, @a
			inTargets = inTargets || code.At(i+2).Word == ","
		case "DEFAULT":
			f.callsDefault = f.callsDefault || next == "("
		case "EXTRACTVALUE", "UPDATEXML":
			e.ReadsAll = true
		case "LAST_INSERT_ID", "IDENTITY": // @@identity is a synonym of @@last_insert_id
			e.InsertID = e.InsertID || next == "(" || follows(code, i, "@@")
		}
		if stored {
			e.addResources(code, i)
			if kind := kindOfDDL(code[i:]); kind != "" && previous != "SHOW" {
				e.DDL = append(e.DDL, kind)
			}
			e.ReachesHidden = e.ReachesHidden || mayReachHidden(x)
			if renamesElsewhere(db, code[i:]) {
				e.Unavailable = RenameFeature
			}
			f.primary = f.primary || tokenNeedsPrimary(db, code, i)
		}
	}
}

// mayReachHidden reports whether a token names a hidden variable, or is a way to use variables
// without naming them.
func mayReachHidden(x parse.Lexeme) bool {
	// A server may ignore accents in the name.
	mayHaveAccents := strings.Contains(x.Variable, ".") &&
		strings.ContainsFunc(x.Variable, func(r rune) bool { return r > '~' })
	if mayHaveAccents || strings.HasPrefix(strings.ToLower(x.Variable), HiddenPrefix) {
		return true
	}
	ways := []string{"EXECUTE", "EXTRACTVALUE", "UPDATEXML", "USER_VARIABLES"}
	return slices.Contains(ways, cmp.Or(x.Word, strings.ToUpper(x.Name)))
}

// follows reports whether the name at i comes after word, either directly or with a qualifier, as
// in CALL shop.p or @@session.sql_mode.
func follows(code parse.Cursor, i int, word string) bool {
	previous := code.At(i - 1).Word
	return previous == word || previous == "." && code.At(i-3).Word == word
}

// isSetTarget reports whether a name between these words may be assigned by SET a = 1, b = 2.
func isSetTarget(previous, next string) bool {
	return next == "=" && (previous == "SET" || previous == ",")
}

// precededInStatement reports whether word occurs between the last semicolon and token i.
func precededInStatement(code parse.Cursor, i int, word string) bool {
	for ; i >= 0 && code[i].Word != ";"; i-- {
		if code[i].Word == word {
			return true
		}
	}
	return false
}

// addDatabase records that some of the code belongs to db, which may be nil.
func (f *finder) addDatabase(db *catalog.Database) {
	name := ""
	if db != nil {
		name = db.Name
	}
	if !slices.Contains(f.databases, name) {
		f.databases = append(f.databases, name)
	}
}

// addResources records state that cannot be copied between connections.
func (s *Effects) addResources(code parse.Cursor, i int) {
	word := code[i].Word
	s.Locks = s.Locks || Function(word).Is(NamedLock)
	switch word {
	case "GET_LOCK":
		// The name goes into a query, so it must mean the same in any sql_mode and character set.
		name := code.At(i + 2).Value
		isConstant := name != "" && code.At(i+3).Word == ","
		needsEscape := strings.ContainsFunc(name, func(r rune) bool { return r == '\\' || r == '\'' || r > '~' })
		if isConstant && !needsEscape {
			s.LockNames = append(s.LockNames, "'"+name+"'")
		} else {
			s.LockNames = append(s.LockNames, "")
		}
	case "XA":
		if endsXA(code, i) {
			s.Unavailable = XAFeature
		}
	case "TEMPORARY": // CREATE [OR REPLACE] TEMPORARY TABLE
		previous := code.At(i - 1).Word
		s.TempTables = s.TempTables || previous == "CREATE" || previous == "REPLACE"
	case "SQL_CALC_FOUND_ROWS":
		s.CalcsFoundRows = true
	case "EXECUTE":
		s.Dynamic = true
		s.InsertID = true
	}
	next := code.At(i + 1)
	if namesHandle := word == "PREPARE" || word == "EXECUTE" && next.Word != "IMMEDIATE"; namesHandle {
		s.Prepared = append(s.Prepared, strings.ToLower(next.Name))
	}
}

// XAFeature describes the statements that UsesXA finds, for an error.
const XAFeature = "an XA transaction"

// UsesXA reports whether the text of stored code prepares an XA transaction, which would keep its
// locks after the session has ended, or ends one, which on MariaDB may be that of any client.
func UsesXA(sql []byte, mode parse.Mode) bool {
	code := parse.Lexemes(sql, mode)
	for i := range code {
		if endsXA(code, i) {
			return true
		}
	}
	return false
}

func endsXA(code parse.Cursor, i int) bool {
	return code[i].Word == "XA" && slices.Contains([]string{"PREPARE", "COMMIT", "ROLLBACK"}, code.At(i+1).Word)
}

func isWrite(x parse.Lexeme) bool {
	return slices.Contains([]string{"INSERT", "UPDATE", "DELETE", "REPLACE"}, x.Word)
}

// hasWriteStatement ignores FOR UPDATE, and the string functions INSERT and REPLACE.
func hasWriteStatement(code parse.Cursor) bool {
	for i, x := range code {
		isFunction := x.Word != "UPDATE" && code.At(i+1).Word == "("
		if isWrite(x) && !isFunction && code.At(i-1).Word != "FOR" {
			return true
		}
	}
	return false
}

// assignedSettings returns the targets of SET statements that are not local variables or
// parameters.
func assignedSettings(code parse.Cursor, params []catalog.Param) (names []string) {
	local := map[string]bool{}
	for _, p := range params {
		local[strings.ToLower(p.Name)] = true
	}
	verb := "" // the first word of the current statement that can introduce assignments
	depth := 0 // of parentheses, inside which "a = 1" is a comparison
	for i, x := range code {
		previous, next := code.At(i-1).Word, code.At(i+1).Word
		switch {
		case x.Word == "(":
			depth++
		case x.Word == ")":
			depth--
		case depth > 0:
		case x.Word == ";":
			verb = ""
		case x.Word == "DECLARE": // DECLARE a, b INT
			for j := i; j == i || code.At(j).Word == ","; j += 2 {
				local[strings.ToLower(code.At(j+1).Name)] = true
			}
		case verb == "":
			// The SET of UPDATE t SET a = 1 or SIGNAL ... SET MESSAGE_TEXT = '' assigns no
			// variable.
			startsWrite := isWrite(x) && next != "("
			if startsWrite || code[i:].Is("SET", "SIGNAL", "RESIGNAL") {
				verb = x.Word
			}
		case verb != "SET":
		case previous == "SET" && code[i:].Is("NAMES", "CHARACTER", "CHARSET"):
			names = append(names, "character_set_client", "character_set_results", "collation_connection")
		case x.Word == "TRANSACTION": // the variables have other names in some server versions
			names = append(names, "transaction_isolation", "transaction_read_only", "tx_isolation", "tx_read_only")
		case x.Name != "" && (next == "=" || next == ":="):
			name := strings.ToLower(x.Name)
			// A local variable hides a setting, unless the target has a scope.
			hasScope := previous == "SESSION" || previous == "LOCAL" || follows(code, i, "@@")
			startsItem := previous == "SET" || previous == ","
			if hasScope || startsItem && !local[name] {
				names = append(names, name)
			}
		}
	}
	return names
}

// ViewCallsFunction reports whether the query of a view may itself call a stored function.
func ViewCallsFunction(view *catalog.View, mode parse.Mode) bool {
	mode = mode.WithSQLMode("") // as a server prints it
	tree, err := parse.Parse([]byte(view.Definition), mode)
	return err != nil || UsesOf(tree, mode)&CallsStored != 0
}

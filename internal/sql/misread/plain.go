package misread

// This file has the effects of single statements on the facts, and the facts that each requires.

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// plain accounts for tree, which is s or the statement after its SET STATEMENT.
func (w *walker) plain(s *program.SQL, tree parse.Statement) {
	switch x := tree.(type) {
	case *parse.SetStmt:
		w.set(s, x)
	case *parse.PrepareStmt:
		w.evaluate(s)
		w.prepare(strings.ToLower(x.Name.Name), w.preparedText(s, x))
	case *parse.ExecuteStmt:
		w.evaluate(s)
		w.execute(s, x)
	case *parse.CallStmt:
		// A server restores the settings when a procedure ends, but keeps what that has prepared.
		w.forget(func(f fact) bool { return f != steady && (f.local == nil || mentions(s, f.local)) })
	case *parse.DeallocateStmt:
	case *parse.SelectStmt:
		if x.Into != nil && len(x.Into.Vars) == 1 {
			w.selectInto(s, []program.Target{{User: x.Into.Vars[0]}})
		} else {
			w.forget(fact.isAboutUserVariable)
		}
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.DoStmt, *parse.ShowStmt:
		w.forget(fact.isAboutUserVariable)
	case *parse.TxnStmt: // the name of a savepoint is logged
		if !isASCII(string(s.Text)) || strings.Contains(string(s.Text), `\`) {
			w.checkSteady()
		}
	case *parse.DDLStmt:
		w.checkDDL(s, x)
		w.forget(fact.isAboutUserVariable)
	default: // only SET and EXECUTE can change the settings
		w.checkSteady()
		w.forget(func(f fact) bool { return f != steady || mayHideCode(tree, w.mode) })
	}
}

// mayHideCode is true for an unknown statement on MariaDB, which may be syntax of the mode ORACLE.
func mayHideCode(tree parse.Statement, mode parse.Mode) bool {
	_, isUnknown := tree.(*parse.OtherStmt)
	return isUnknown && mode.MariaDB
}

func mentions(s *program.SQL, v *program.Variable) bool {
	return slices.ContainsFunc(s.Refs, func(r program.Ref) bool { return r.Variable == v })
}

func (w *walker) prepare(name string, t text) {
	w.checkText(t)
	if !isPlainName(name) { // it could replace any other statement
		w.forget(func(f fact) bool { return f.statement != "" })
		return
	}
	// A PREPARE that fails has removed the old statement, so a handler cannot bring that back.
	w.setText(subject{statement: name}, t, true)
	w.learn(fact{isFresh, subject{statement: name}})
}

func (w *walker) execute(s *program.SQL, x *parse.ExecuteStmt) {
	executed := subject{statement: strings.ToLower(x.Name.Name)}
	t := w.textIn(executed)
	if x.Immediate != nil {
		t = w.textOf(s, x.Immediate)
	} else if !w.facts[fact{isFresh, executed}] {
		w.refuse(staleExecute)
	}
	w.checkText(t)
	w.forget(func(f fact) bool {
		switch {
		case f == steady:
			return false
		case f.statement != "": // a server does not replace a statement that is running
			return f.subject != executed && !t.noCall
		}
		return f.local == nil || mentions(s, f.local)
	})
}

func (w *walker) checkText(t text) {
	if !t.harmless {
		w.refuse(unknownText)
	}
	w.checkSteady()
}

func (w *walker) checkSteady() {
	if !w.facts[steady] {
		w.refuse(changedSettings)
	}
}

// hasNestedCode reports whether DDL in a body has a body itself.
func hasNestedCode(x *parse.DDLStmt) bool {
	hasBody := x.Stored != nil && x.Stored.Body.End > x.Stored.Body.Start
	return hasBody && x.Object != "VIEW"
}

func (w *walker) checkDDL(s *program.SQL, x *parse.DDLStmt) {
	if hasNestedCode(x) {
		w.refuse(nestedCode)
	}
	w.refuse(faultOfStatement(x, s.Text, Client{w.mode, w.isUTF8}))
	// Row-based logging leaves temporary tables out, but their definitions can be copied.
	if !x.Temporary || x.Verb != "DROP" {
		w.checkSteady()
	}
}

func (w *walker) set(s *program.SQL, x *parse.SetStmt) {
	if w.changesSettings(s, x) {
		w.forget(func(f fact) bool { return f == steady })
	}
	var variable parse.Variable
	if x.Special == "" && len(x.Items) == 1 {
		variable = x.Items[0].Var
	}
	switch name := strings.ToLower(variable.Name); {
	case x.Body != nil:
		w.plain(&program.SQL{Text: s.Text, Tree: x.Body, Refs: s.Refs}, x.Body)
	case variable.System:
		w.evaluate(s)
	case name != "" && isPlainName(name):
		w.assign(subject{userVariable: name}, s, x.Items[0].Value)
	default:
		w.forget(fact.isAboutUserVariable)
	}
}

// changesSettings is false for the usual SET NAMES utf8mb4, and for a literal sql_mode under which
// the body has the same tokens.
func (w *walker) changesSettings(s *program.SQL, x *parse.SetStmt) bool {
	switch x.Special {
	case "", "TRANSACTION", "STATEMENT":
	case "NAMES":
		isUTF8 := slices.Contains([]string{"utf8", "utf8mb3", "utf8mb4"}, strings.ToLower(x.Args[0]))
		hasMoreItems := parse.Lexemes(s.Text, w.mode).Has(",")
		return !isUTF8 || hasMoreItems || !w.isUTF8
	default:
		return true
	}
	return slices.ContainsFunc(x.Items, func(item parse.SetItem) bool {
		return assignsSetting(item) && !w.keepsMode(s, item)
	})
}

// keepsMode reports whether item assigns a literal sql_mode with the syntax of the body's own.
func (w *walker) keepsMode(s *program.SQL, item parse.SetItem) bool {
	// ORACLE and MSSQL imply ANSI_QUOTES, and change more than a parse.Mode shows.
	if item.Var.Name != "sql_mode" || item.Value == nil || w.mode.ANSIQuotes {
		return false
	}
	value := parse.Lexemes(s.Text, w.mode).Within(item.Value.Range())
	if len(value) != 1 || value[0].Kind != parse.LexString {
		return false
	}
	for flag := range strings.SplitSeq(strings.ToUpper(value[0].Value), ",") {
		if !slices.Contains(knownModes, flag) {
			return false
		}
	}
	return isASCII(value[0].Value) && w.mode.WithSQLMode(value[0].Value) == w.mode
}

// knownModes are the flags of sql_mode whose whole effect on the syntax shows in a parse.Mode.
// Servers also accept numbers, and MariaDB accepts ALL.
var knownModes = []string{
	"", "ALLOW_INVALID_DATES", "ERROR_FOR_DIVISION_BY_ZERO", "IGNORE_SPACE", "NO_AUTO_CREATE_USER",
	"NO_AUTO_VALUE_ON_ZERO", "NO_BACKSLASH_ESCAPES", "NO_ENGINE_SUBSTITUTION", "NO_UNSIGNED_SUBTRACTION",
	"NO_ZERO_DATE", "NO_ZERO_IN_DATE", "ONLY_FULL_GROUP_BY", "PIPES_AS_CONCAT", "STRICT_ALL_TABLES",
	"STRICT_TRANS_TABLES", "TRADITIONAL",
}

// assign accounts for giving a variable the value, which is part of s. Both are nil for NULL.
func (w *walker) assign(variable subject, s *program.SQL, value parse.Expr) {
	w.evaluate(s)
	t := w.textOf(s, value)
	if variable.local != nil && (w.hasAliases || !keepsStart(variable.local.Type)) {
		t = text{}
	}
	w.setText(variable, t, !w.mayFailAndContinue(s))
}

// selectInto is like assign if the query has one item and exactly one row.
func (w *walker) selectInto(s *program.SQL, targets []program.Target) {
	query, isSelect := s.Tree.(*parse.SelectStmt)
	if isSelect && len(targets) == 1 && len(query.Items) == 1 {
		name := strings.ToLower(targets[0].User)
		rest := parse.Lexemes(s.Text, w.mode).Within(parse.Span{Start: query.Items[0].End, End: len(s.Text)})
		hasOneRow := rest.Empty() || len(rest) == 2 && rest.Is("INTO")
		if hasOneRow && isPlainName(name) {
			w.assign(subject{userVariable: name, local: targets[0].Variable}, s, query.Items[0].Expr)
			return
		}
	}
	w.receive(targets...)
}

// setText records the new text of a subject. Unless that is certain, it may keep its old one.
func (w *walker) setText(s subject, t text, isCertain bool) {
	known := map[fact]bool{{isHarmless, s}: t.harmless, {isExtensible, s}: t.extensible, {isNoCall, s}: t.noCall}
	for f, holds := range known {
		if !holds {
			w.forget(func(other fact) bool { return other == f })
		} else if isCertain {
			w.learn(f)
		}
	}
}

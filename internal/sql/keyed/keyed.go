// Package keyed has the list of the writes that a redo record may hold. They address their rows by
// a unique key, and compute their values from constants and from those rows. The transaction locks
// everything on which such a write depends, so a replay has the same effect as the original.
//
// For a write on the list, the package also names its rows, so that a replay can be compared with
// the original. See docs/design/replay.md.
package keyed

import (
	"cmp"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Verdict says whether a write is on the list. The zero value means that it is.
type Verdict struct {
	// Reason names the construct that keeps it off the list.
	Reason string
	// NeedsGaps names a key of the write that may have no row. Only a gap lock then keeps another
	// transaction from inserting that row before a replay.
	NeedsGaps string
	// NeedsMatches is true if only Response.Matched can show that the key had no row.
	NeedsMatches bool
	// StoresSession is true if a trigger or default calls a function such as USER(), which would
	// describe the connection of the replay.
	StoresSession bool
}

// Unsafe returns why a transaction cannot replay the write, or "" if it can.
func (v *Verdict) Unsafe(locksGaps bool) string {
	if v.Reason != "" || locksGaps || v.NeedsGaps == "" {
		return v.Reason
	}
	return v.NeedsGaps + " below REPEATABLE READ"
}

// Env contains the inputs other than the statement.
type Env struct {
	// Database returns the database that a qualifier names, or nil. "" is the default database.
	Database func(qualifier string) *catalog.Database
	Mode     parse.Mode
	// Charset is that of the statement's strings.
	Charset string
	// ConvertsStrings is true if character_set_connection is another character set.
	ConvertsStrings bool
	// SkipsKeyChecks is true if foreign_key_checks is off.
	SkipsKeyChecks bool
}

// Target is a table with its database. Table is nil if the catalog lacks it.
type Target struct {
	Database *catalog.Database
	Table    *catalog.Table
}

// Statement is a write or a CALL, with what the gateway knows about it.
type Statement struct {
	Src  []byte
	Tree parse.Statement
	// Target, if it has a table, replaces the table that the statement names.
	Target Target
	// Locked is the WHERE clause of an UPDATE or DELETE whose rows the gateway has locked. It must
	// have only columns, and values in the form of package exact. For any other clause, it is empty
	// but not nil.
	Locked []byte
	// Staged is true if the shards will get constants in the place of the rows of an INSERT.
	Staged bool
	// Searched is true if the gateway has found that an upsert meets no row, or meets one in the
	// table's first unique key.
	Searched bool
	// KeysGiven is true if the gateway fills the AUTO_INCREMENT column.
	KeysGiven bool
	// Clock is within minutes of its NOW(), or zero if that is unknown.
	Clock time.Time
	// Response is nil until the statement has run.
	Response *Response
}

// Response has the counts that a server has reported. A count of -1 is unknown.
type Response struct {
	InsertID uint64
	// For an UPDATE, Affected counts only the rows that have changed.
	Affected int64
	// Matched is for an UPDATE or DELETE. Unless it is 0, it may be too low. Duplicates is for an
	// INSERT of several rows.
	Matched, Duplicates int64
}

// Write describes a statement. Without a Response, only its Verdict is set.
type Write struct {
	Verdict
	// HasNoEffect is true if the response shows that nothing was changed.
	HasNoEffect bool
	// InsertID is the value of insert_id for a replay, or 0.
	InsertID uint64
	// HasVagueCount is true if the number of affected rows depends on CLIENT_FOUND_ROWS in a way
	// that the response of a replay does not show.
	HasVagueCount bool
	// Rows names the rows to compare, and those that lead to further ones; see Trace.
	Rows []Rows

	links     []link
	histories []*history
	parents   []Parent
	// hasInputs is true if stored code may have used rows that remain unchanged; see inputs.go.
	// hasUnnamedInputs is true if Rows and links may not lead to all those of the transaction.
	hasInputs, hasUnnamedInputs bool
	origins                     originsByTable
	// keepsRandomValues is true if stored code assigns a volatile value to a variable or to its
	// row, or inserts one that is not generated.
	keepsRandomValues bool
	// mayVary is true if stored code generates values that a replay does not repeat.
	mayVary bool
	// isTooLarge is true if some rows have not been named, to save memory.
	isTooLarge bool
}

// Analyze describes a statement.
func (e Env) Analyze(s Statement) Write {
	for _, setting := range props.SettingsOf(s.Tree, s.Src, e.Mode).Variables {
		e.SkipsKeyChecks = e.SkipsKeyChecks || setting.Name == "foreign_key_checks"
		if setting.Name == "timestamp" {
			s.Clock = time.Time{}
		}
	}
	a := &analysis{env: e, stmt: s}
	top := a.topScope()
	if call, isCall := s.Tree.(*parse.CallStmt); isCall {
		top.call(call)
	} else {
		top.write(props.Body(s.Tree))
	}
	return a.Write
}

// Rewritten returns the verdict on the statements of keys and constants that the gateway will send
// for a write. Only the triggers for its events and the calls that remain can keep those off the
// list.
func (e Env) Rewritten(targets []Target, events []string, calls []*parse.FuncCall) Verdict {
	a := &analysis{env: e}
	top := a.topScope()
	for _, t := range targets {
		if top.accepts(t, "a table") {
			top.followTriggers(t, events)
		}
	}
	for _, call := range calls {
		top.function(call)
	}
	return a.Verdict
}

// IsKnownValue reports whether an expression depends only on its row, on constants, and on what a
// replay restores: the session's settings, its user variables and NOW(). The calls in evaluated
// count as constants.
func (e Env) IsKnownValue(expr parse.Node, evaluated []*parse.FuncCall) bool {
	a := &analysis{env: e, evaluated: evaluated}
	a.topScope().value(expr)
	return a.Reason == ""
}

// analysis is the state of one call of Analyze.
type analysis struct {
	Write
	env       Env
	stmt      Statement
	evaluated []*parse.FuncCall
	// bodies counts the triggers and routines that have been read.
	bodies int
	// inserted and queried have the tables that stored code uses in these ways.
	inserted, queried []*catalog.Table
	// varyingColumns has those to which a trigger assigns a volatile value.
	varyingColumns []*catalog.Column
	// mayHaveNewInsertID is true once stored code may have generated a key, which LAST_INSERT_ID()
	// then returns.
	mayHaveNewInsertID bool
	shared             sharedState
	// rendered counts the bytes of the values of all terms.
	rendered int
	// cascades describes those that have got their links.
	cascades []string
}

// modeOf returns the mode of stored code with the given sql_mode.
func (a *analysis) modeOf(sqlMode string) parse.Mode {
	return parse.Mode{MariaDB: a.env.Mode.MariaDB, Version: a.env.Mode.Version}.WithSQLMode(sqlMode)
}

func (a *analysis) topScope() *scope {
	return &scope{analysis: a, src: a.stmt.Src, mode: a.env.Mode, charset: a.env.Charset}
}

func (a *analysis) hasRun() bool { return a.stmt.Response != nil }

// scope is the text that is being read: the statement itself, or a statement of stored code.
type scope struct {
	*analysis
	src     []byte
	mode    parse.Mode
	charset string
	// code is nil for the statement itself.
	code *body
	// isCodeWrite is true for an INSERT, UPDATE or DELETE of stored code.
	isCodeWrite bool
	// queriedAs is the name or alias of the table of the query that is being read, or "".
	queriedAs string
}

func (s *scope) describe(construct string) string {
	if s.code == nil {
		return construct
	}
	return construct + " in " + s.code.name
}

// reject takes the statement off the list. The first reason is kept.
func (s *scope) reject(construct string) { s.Reason = cmp.Or(s.Reason, s.describe(construct)) }

func (s *scope) needGaps(construct string) { s.NeedsGaps = cmp.Or(s.NeedsGaps, s.describe(construct)) }

// response returns the counts of the statement that is being read.
func (s *scope) response() Response {
	if s.code != nil || !s.hasRun() {
		return Response{Affected: -1, Matched: -1, Duplicates: -1}
	}
	return *s.stmt.Response
}

// database resolves a qualifier. Stored code may use only its own database, because
// props.Volatility follows it no further.
func (s *scope) database(qualifier string) *catalog.Database {
	switch {
	case s.code == nil:
		return s.env.Database(qualifier)
	case qualifier == "" || qualifier == s.code.database.DBName:
		return s.code.database
	}
	return nil
}

// target resolves the table of a write, and reports whether it may be on the list.
func (s *scope) target(name parse.TableName) (Target, bool) {
	t := s.stmt.Target
	if t.Table == nil || s.code != nil {
		db := s.database(name.Schema.Name)
		t = Target{db, db.Table(name.Name.Name)}
	}
	return t, s.accepts(t, "table "+name.Name.Name)
}

func (s *scope) accepts(t Target, name string) bool {
	switch {
	case t.Table == nil:
		s.reject(name + " whose definition is unknown")
	case t.Table.View != nil:
		s.reject("the view " + t.Table.Name)
	default:
		s.noteColumns(t.Table)
		return true
	}
	return false
}

func (s *scope) write(stmt parse.Statement) {
	switch x := stmt.(type) {
	case *parse.InsertStmt:
		s.insert(x)
		s.returning(x.Returning)
	case *parse.UpdateStmt:
		s.change(&change{
			event: "UPDATE", from: slices.Concat(x.Tables, x.From), set: x.Set, where: x.Where, order: x.OrderBy,
			hasLimit: x.Limit != nil, ignores: props.IgnoresErrors(x),
		})
		s.returning(x.Returning)
	case *parse.DeleteStmt:
		if x.History {
			s.reject("DELETE HISTORY")
		}
		s.change(&change{
			event: "DELETE", from: x.From, where: x.Where, order: x.OrderBy, hasLimit: x.Limit != nil,
			ignores: props.IgnoresErrors(x),
		})
		s.returning(x.Returning)
	default:
		s.reject("a statement other than INSERT, UPDATE or DELETE")
	}
}

// returning reads a clause whose values are not stored, so that only side effects matter.
func (s *scope) returning(items []parse.SelectItem) {
	for _, item := range items {
		parse.Walk(item.Expr, func(n parse.Node) bool {
			if call, ok := n.(*parse.FuncCall); ok && props.IsStored(call, s.mode) {
				s.function(call)
			}
			return true
		})
	}
}

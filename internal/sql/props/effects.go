package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Effects is the connection state that a statement may use. Names are in lower case.
type Effects struct {
	Variables    []string // user variables that are read or assigned
	Assigned     []string // user variables that are assigned
	Settings     []string // system variables that are assigned; may include other names
	InsertID     bool     // LAST_INSERT_ID() is read or changed
	SetsInsertID bool     // it is changed in a way that the response does not show
	Locks        bool     // stored code uses named locks
	LockNames    []string // the locks that it acquires, as SQL literals; "" if not constant
	Prepared     []string // the names in the PREPARE, EXECUTE and DEALLOCATE of stored code
	TempTables   bool     // stored code creates temporary tables, or HANDLER opens a table
	Dynamic      bool     // stored code is hidden or builds SQL, so it may use any user variable
	ReadsAll     bool     // an XPath expression may read any user variable
	// LockDatabases has the databases of all stored code if Locks is true, because code also takes
	// locks through what it calls. They keep their letter case. A compound statement can have "".
	LockDatabases []string
	// CalcsFoundRows is true if stored code has SQL_CALC_FOUND_ROWS.
	CalcsFoundRows bool
	// NeedsFoundRows is true if stored code or a view may read the client's FOUND_ROWS().
	NeedsFoundRows bool
	// MayShowFoundRows is also true if the connection's earlier count can show only where the
	// manuals leave the value undefined, as after a failed query. It must not be another client's.
	MayShowFoundRows bool
	// MayAddColumn is true on MariaDB if stored code builds SQL that may add a column to a table.
	MayAddColumn bool
	// ReachesHidden is true if stored code may use a variable whose name starts with HiddenPrefix.
	ReachesHidden bool
	// Advanced has the sequences of MariaDB on which NEXTVAL may be called, as DATABASE.NAME in
	// lower case. LastValues has those whose LASTVAL may be from an earlier statement.
	Advanced, LastValues []string
	// OracleSequencesIn has the databases whose sequences are used as in s.nextval.
	OracleSequencesIn []string
	// DDL has the kinds of DDL in stored code and in its strings, such as "DROP TABLE". It has
	// "dynamic SQL" if the code executes a text whose kind it does not show.
	DDL []string
	// Unavailable describes a use of state that cannot be copied to a server, or is "".
	Unavailable string
}

// SharesVariable reports whether one of s and other, which may be nil, assigns a user variable that
// the other uses.
func (s *Effects) SharesVariable(other *Effects) bool {
	if s == nil || other == nil {
		return false
	}
	overlap := func(assigned, used []string) bool {
		return slices.ContainsFunc(assigned, func(name string) bool { return slices.Contains(used, name) })
	}
	return overlap(s.Assigned, other.Variables) || overlap(other.Assigned, s.Variables)
}

// HiddenPrefix starts the names of the user variables in which a gateway passes the values of the
// stored code that it runs.
const HiddenPrefix = "pelorus.local"

// Changes reports whether the statement may change state. s may be nil.
func (s *Effects) Changes() bool {
	if s == nil {
		return false
	}
	assigns := len(s.Assigned) > 0 || len(s.Settings) > 0 || s.SetsInsertID
	keepsResources := s.Locks || s.TempTables
	return assigns || keepsResources || s.Dynamic
}

// EffectsOf returns Properties.Effects of a statement that has the given uses.
func (e Env) EffectsOf(s Statement, uses Uses) *Effects { return e.findCode(s, uses).result() }

// findCode examines the statement and the stored code that it reaches.
func (e Env) findCode(s Statement, uses Uses) *finder {
	f := &finder{mode: e.Mode, env: e}
	// A definition does not run its body. Only CREATE TABLE ... SELECT runs a query.
	if x, ok := s.Tree.(*parse.DDLStmt); ok {
		f.checkDefinition(x, s)
		if x.Object != "TABLE" || x.Query == nil {
			return f
		}
	}
	mayWrite := s.Class == Write || s.Class == Other
	for _, name := range s.Tables {
		db, t := e.table(name)
		f.addTable(db, t, mayWrite)
		// A query can evaluate it too, with DEFAULT(column).
		if !mayWrite && DefaultUsesSequence(t, e.Mode) && NamesDefault(s.Tree) {
			f.addDefaults(db, t)
		}
	}
	f.callsDefault = f.callsDefault || s.Tree != nil && callsDefault(s.Tree)
	if mayWrite || s.Tree != nil && NamesDefault(s.Tree) {
		f.checkUsedDefaults(s)
	}
	if e.hidesInsertID(s, uses) {
		// The session must ask the server for the value.
		f.setsInsertID()
	}

	if uses&CallsStored != 0 { // the scan below finds only the functions of the server's own database
		parse.Walk(s.Tree, func(n parse.Node) bool {
			if call, ok := n.(*parse.FuncCall); ok {
				f.addRoutine(e.function(call))
			}
			return true
		})
	}

	// The tree of an ordinary read or write shows whether it names any state, and Tables is
	// complete. Most statements therefore skip the scan of their tokens.
	const namedState = UsesUserVars | SetsUserVars | UsesLastInsertID | SetsLastInsertID | CallsStored |
		UsesServerSequence | MayUseOracleSequence
	partlyAnalyzed := s.Class == Other || s.Class == DDL || e.BoundToShard
	if uses&namedState != 0 || partlyAnalyzed {
		// A statement that the parser does not know may be a block of any other statements.
		compound := s.Tree == nil || IsCompound(s.Tree)
		known := f.gatewayOnly
		f.addStatement(e.Catalog.Database(cmp.Or(s.Database, e.Database)), s.Src, mayWrite, compound)
		// The scan takes any name for a table's, even the alias under which the gateway has put a
		// view's query into the statement. That must not cause a refusal.
		if !partlyAnalyzed && !compound {
			f.gatewayOnly = known
		}
	}
	return f
}

// sameServer returns Properties.SameServer. code is the result of findCode.
func sameServer(s Statement, uses Uses, code *finder) bool {
	// Hidden or dynamic code may do any of this.
	leavesObjects := code.effects.Locks || code.effects.TempTables || code.effects.Dynamic
	if uses&UsesLocks != 0 || code.primary || leavesObjects {
		return true
	}
	return contains(s.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef: // s.nextval in MariaDB's Oracle mode
			return namesSequence(x.Name.Name)
		case *parse.FuncCall:
			return Call(x).Is(Sequence | ServerFile)
		case parse.Query:
			into := semantics.ClausesOf(x).Into
			return into != nil && into.File
		}
		return false
	})
}

// IsCompound reports whether stmt is a compound statement of MariaDB, such as BEGIN NOT ATOMIC. The
// statements inside it have no syntax tree.
func IsCompound(stmt parse.Statement) bool {
	x, ok := stmt.(*parse.OtherStmt)
	return ok && len(x.Words) > 0 &&
		slices.Contains([]string{"BEGIN", "CASE", "FOR", "IF", "LOOP", "REPEAT", "WHILE"}, x.Words[0])
}

// ChangesState reports whether a call of a stored function may change connection state.
func (e Env) ChangesState(call *parse.FuncCall) bool {
	f := finder{mode: e.Mode, env: e}
	f.addRoutine(e.function(call))
	return f.result().Changes()
}

// MayCallWriter reports whether the expressions in a tree may call a stored function that changes
// rows, also through a view or other code. It assumes so if the catalog lacks a function or
// a database.
func (e Env) MayCallWriter(tree parse.Node) bool {
	f, isUnknown := e.findFunctions(tree)
	return isUnknown || f.writes || len(f.elsewhere) > 0
}

// MayChangeRowCount is like MayCallWriter, for a function that runs any statement. Its caller then
// sees the ROW_COUNT() of that statement.
func (e Env) MayChangeRowCount(tree parse.Node) bool {
	f, isUnknown := e.findFunctions(tree)
	changesCount := func(body source) bool { return program.MayChangeRowCount(body.text, body.mode) }
	return isUnknown || len(f.elsewhere) > 0 || slices.ContainsFunc(f.bodies, changesCount)
}

// findFunctions examines the stored functions that the expressions in a tree may call. isUnknown is
// true if the catalog lacks a function or a database.
func (e Env) findFunctions(tree parse.Node) (f *finder, isUnknown bool) {
	f = &finder{mode: e.Mode, env: e}
	isUnknown = contains(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			if IsStored(x, e.Mode) {
				db, function := e.function(x)
				f.addRoutine(db, function)
				return function == nil
			}
		case *parse.TableRef:
			database := cmp.Or(x.Table.Schema.Name, e.Database)
			db := e.Catalog.Database(database)
			f.addTable(db, e.Catalog.Table(database, x.Table.Name.Name), false)
			return db == nil && !semantics.IsSystemSchema(database)
		}
		return false
	})
	return f, isUnknown
}

// TriggerMayUse reports whether a trigger of db may read or write a table for which match is true,
// also through other stored code or a foreign key.
func (e Env) TriggerMayUse(db *catalog.Database, trigger catalog.Trigger, match func(*catalog.Table) bool) bool {
	// In MariaDB's Oracle mode, code can call a procedure without CALL, which a finder misses.
	hasProcedures := slices.ContainsFunc(db.Routines(), func(r *catalog.Routine) bool {
		return r.Kind != catalog.Function
	})
	mayUse := hasProcedures && strings.Contains(trigger.SQLMode, "ORACLE")
	f := finder{mode: e.Mode, env: e}
	f.onTable = func(db *catalog.Database, t *catalog.Table, write bool) {
		mayFollowKeys := write && len(db.Children(t.Name)) > 0
		mayUse = mayUse || match(t) || mayFollowKeys
	}
	f.addBody(db, trigger.Body, trigger.SQLMode, nil)
	return mayUse || f.effects.Dynamic || len(f.elsewhere) > 0
}

// hidesInsertID reports whether the response to a single-shard INSERT may not show the value that
// LAST_INSERT_ID() has afterwards.
func (e Env) hidesInsertID(s Statement, uses Uses) bool {
	if x, isDDL := s.Tree.(*parse.DDLStmt); isDDL && x.Table != nil { // CREATE TABLE ... SELECT
		return s.SingleShard && slices.ContainsFunc(x.Table.Elements, func(element parse.TableElement) bool {
			column, isColumn := element.(*parse.ColumnDef)
			return isColumn && column.AutoIncrement
		})
	}
	x, ok := s.Tree.(*parse.InsertStmt)
	if !ok || !s.SingleShard {
		return false
	}
	t := e.Catalog.Table(s.Database, x.Table.Name.Name)
	if t.AutoIncrement() == nil {
		return false
	}
	// The response may contain the ID of a copied or updated row. A result set contains none.
	reportsOtherRow := x.Query != nil || len(x.OnDuplicate) > 0 || len(x.Returning) > 0
	return reportsOtherRow || uses&UsesUserVars != 0 || computesID(x, t)
}

// computesID reports whether the last row gives the AUTO_INCREMENT column of t as an expression.
// The response then contains its value, which looks like a generated one.
func computesID(x *parse.InsertStmt, t *catalog.Table) bool {
	name := t.AutoIncrement().Name
	at := slices.IndexFunc(x.Columns, func(c parse.Ident) bool { return strings.EqualFold(c.Name, name) })
	if len(x.Columns) == 0 {
		at = t.ColumnIndex(name)
	}
	// If no value was generated, the response has the ID of the last row.
	var id parse.Expr
	if len(x.Rows) > 0 && at >= 0 {
		if last := x.Rows[len(x.Rows)-1].Values; at < len(last) {
			id = last[at]
		}
	}
	for _, a := range x.Set {
		if strings.EqualFold(a.Column.Name.Name, name) {
			id = a.Value
		}
	}
	switch id.(type) {
	case nil, *parse.Literal, *parse.Param, *parse.Default:
		// The session can tell by itself whether these ask for a generated value.
		return false
	}
	return true
}

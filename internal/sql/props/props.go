// Package props derives the properties of a statement: the connection state that it uses, whether
// it reads the clock, whether a replay repeats it, and whether a replica may run it. They include
// the views, triggers, routines and column defaults that the statement reaches.
//
// The client's statement is examined on its syntax tree. Stored code has none, so the analysis
// reads its tokens and ignores control flow. Every property therefore errs on the safe side: it may
// report a use that never happens, but must not miss one.
package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Properties holds what Derive finds. They are the same for all statements with one fingerprint.
type Properties struct {
	// Uses lists the session features that the statement itself names.
	Uses Uses
	// Effects is the connection state to copy to and from the server. It is nil for most
	// statements.
	Effects *Effects
	// GatewayOnly is the first construct that the statement reaches and no server may evaluate.
	GatewayOnly GatewayOnly
	// ReplicaSafe is true if the statement has no side effects and reads only replicated data, so
	// that read/write splitting may send it to replicas.
	ReplicaSafe bool
	// SameServer is true if the statement uses something of which each server has its own: named
	// locks, MariaDB sequences, files, or the locks, writes and temporary tables of stored code.
	SameServer bool
	// HasInnerQuery is true if a locking read has a further query or a view, which its locking
	// clause may not cover.
	HasInnerQuery bool
	// UsesClock is true if several servers, or a write and its replay, must see the same NOW().
	UsesClock bool
	// ReadsClock is like UsesClock, but is also true for a read on one server. That matters if the
	// read is a part of another statement, such as an expression in a trigger.
	ReadsClock bool

	// The remaining properties matter to cross-shard transactions, whose writes may be replayed
	// during recovery. See docs/design/replay.md.

	// UnchangedIf says which response to a write proves that the shard has nothing to commit.
	UnchangedIf Evidence
	// HasNondeterministicValues is true if the gateway should evaluate the NondeterministicCalls of
	// an INSERT in advance.
	HasNondeterministicValues bool
	// Inserts is true for INSERT and REPLACE.
	Inserts bool
	// Upserts is true with ON DUPLICATE KEY UPDATE. The response then has the AUTO_INCREMENT value
	// of an existing row.
	Upserts bool
	// RepeatableCall is true for a CALL that generates no values, needs only one time, and uses no
	// connection state that a replay lacks. The planner clears it unless package keyed accepts the
	// procedure's statements.
	RepeatableCall bool
	// SeesTimePass is true if only the clock rules RepeatableCall out. A replay needs one time for
	// the whole call, but a server gives each statement of a procedure its own.
	SeesTimePass bool
	// Nontransactional describes the writes that no rollback undoes.
	Nontransactional Nontransactional
	// CallsWriter is true for a query that calls a stored function which may change rows, either
	// itself or through a view.
	CallsWriter bool
	// Elsewhere has what the statement's views and stored code may use in other databases.
	Elsewhere map[CodeName]bool
	// HasHandlers is true if the stored code that the statement reaches declares a handler.
	HasHandlers bool
	// MayUseAnyDatabase is true if that code reads information_schema, or names a whole database in
	// SHOW or DDL. Elsewhere lacks such a database.
	MayUseAnyDatabase bool
	// Volatility describes the values that a write stores through triggers and column defaults.
	Volatility Volatility
	// ReadsServerFilled is true if the statement may read a column with an expression as its
	// default, an ON UPDATE clause, a generated value, or one that a trigger assigns.
	ReadsServerFilled bool
	// ReadColumns has all columns that the statement may read.
	ReadColumns ReadColumns
}

// Env contains the inputs other than the statement.
type Env struct {
	Catalog      *catalog.Catalog // may be nil
	Database     string           // the session's default database; may be ""
	Mode         parse.Mode
	BoundToShard bool // the session selected one shard, so Statement.Tables is empty
	// KeyspaceOf, which may be nil, returns the keyspace of a database, or "".
	KeyspaceOf func(database string) string
	// IsAtHomeOf, which may be nil, reports whether all rows of a table are on the home shard of
	// the database other.
	IsAtHomeOf func(database, table, other string) bool
	// LacksDatabases, which may be nil, reports whether a server that has the database can lack
	// another one of the cluster.
	LacksDatabases func(database string) bool
}

// Class is a category of statements that a session handles in the same way.
type Class uint8

// Classes of statements.
const (
	Read Class = iota + 1
	Write
	DDL
	Show
	Other
)

// String returns the class name in lower case.
func (c Class) String() string {
	return [...]string{"unknown", "read", "write", "ddl", "show", "other"}[min(c, Other)]
}

// Form is the form in which a write reaches the shards, and thus the form that recovery replays.
type Form uint8

// Forms of writes.
const (
	Verbatim   Form = iota // as the client wrote it
	StagedRows             // an INSERT whose rows have been evaluated to constants
	ByKey                  // an UPDATE or DELETE of rows that a query has selected
)

// Statement is a statement together with the planner's decisions about it.
type Statement struct {
	Src    []byte
	Tree   parse.Statement // nil if the parser does not support the statement
	Class  Class
	Tables []string // "database.table", after routing rules
	Locks  bool     // it is a locking read

	SingleShard bool   // one server runs the whole statement
	Database    string // of that server; "" if any will do

	Form Form
}

// Derive returns the properties of a statement.
func (e Env) Derive(s Statement) Properties {
	uses := UsesOf(s.Tree, e.Mode)
	code := e.findCode(s, uses)
	effects := code.result()
	p := Properties{
		Uses:        uses,
		Effects:     effects,
		GatewayOnly: code.gatewayOnly,
		Elsewhere:   code.elsewhere,
		ReplicaSafe: e.replicaSafe(s, uses, effects),
		SameServer:  sameServer(s, uses, code),
	}
	p.HasHandlers, p.MayUseAnyDatabase = code.hasHandlers, code.mayUseAnyDatabase
	if code.callsDatabase {
		p.Uses |= HidesDatabaseUse
	}
	// The function needs the session's transaction and locks just as if the statement named it.
	if code.viewCallsFunction {
		p.Uses |= CallsStored
	}
	p.ReadColumns, p.ReadsServerFilled = e.readColumns(s, uses)
	// A read on one server sees one clock by itself, and is never replayed.
	usesClock := e.usesClock(s, uses)
	p.UsesClock = usesClock && (!s.SingleShard || s.Class == Write)
	p.ReadsClock = usesClock || e.readsClockAsStep(s)
	if s.Class == Write {
		// Only writes enter the redo record.
		p.UnchangedIf = e.unchangedIf(s, uses)
		p.HasNondeterministicValues = s.Form == Verbatim && len(NondeterministicCalls(s.Tree)) > 0
		_, p.Inserts = s.Tree.(*parse.InsertStmt)
		p.Upserts = isUpsert(s.Tree)
		p.Volatility = e.volatility(s, p.ReadsServerFilled)
	}
	p.HasInnerQuery = s.Locks && e.hasInnerQuery(s)
	p.CallsWriter = s.Class == Read && code.writes
	if e.isRepeatableCall(s, effects) {
		p.SeesTimePass = e.callSeesTimePass(s.Tree.(*parse.CallStmt))
		p.RepeatableCall = !p.SeesTimePass
	}
	if s.Class == Write || p.RepeatableCall || p.CallsWriter {
		p.Nontransactional = e.nontransactional(s, uses, code.indirect)
	}
	return p
}

func (e Env) hasInnerQuery(s Statement) bool {
	isView := func(name string) bool {
		_, t := e.table(name)
		return t != nil && t.View != nil
	}
	return slices.ContainsFunc(s.Tables, isView) || contains(s.Tree, func(n parse.Node) bool {
		_, isQuery := n.(parse.Query)
		return isQuery && n != parse.Node(s.Tree)
	})
}

// table returns the definition of an entry of Statement.Tables, and its database. Both may be nil.
func (e Env) table(qualified string) (*catalog.Database, *catalog.Table) {
	database, name, _ := strings.Cut(qualified, ".")
	db := e.Catalog.Database(database)
	return db, db.Table(name)
}

// function returns the stored function that a call names, and its database. Both may be nil.
func (e Env) function(call *parse.FuncCall) (*catalog.Database, *catalog.Routine) {
	db := e.Catalog.Database(cmp.Or(call.Schema.Name, e.Database))
	return db, db.Function(call.Name)
}

// contains reports whether root or a node below it satisfies match.
func contains(root parse.Node, match func(parse.Node) bool) (found bool) {
	parse.Walk(root, func(n parse.Node) bool {
		found = found || match(n)
		return !found
	})
	return found
}

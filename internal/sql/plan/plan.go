// Package plan is the query planner. For a parsed statement, it determines which query each shard
// runs and how to combine their results into the result that a single server would return. A plan
// is immutable and printable, and can be cached for statements with the same fingerprint.
//
// The planner does not contact servers or evaluate SQL expressions. It builds shard queries by
// applying small edits to the client's original text.
package plan

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/effects"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Env contains the planner's inputs other than the statement. Statements with the same fingerprint
// can share a plan only if their Envs are equal.
type Env struct {
	VSchema     *vschema.Cluster
	Catalog     *catalog.Catalog // table definitions; nil if unknown
	Conversion  shardkey.Session // settings that affect how key values are converted
	Keyspace    string           // the session's default keyspace; "" when none was chosen
	Mode        parse.Mode
	SelectLimit SelectLimit
	ForcedShard string // the shard from USE ks:shard; receives every statement
	Replica     bool   // reads go to replicas
	TabletType  string // selects the routing rules; empty means vschema.Primary
	Unbound     bool   // do not route by constants, because a vindex cannot map one of them
	// Variables has the user variables as literals, by lower-case name. A plan that uses one is not
	// cached.
	Variables map[string]string

	Hidden []string // keyspaces that information_schema must omit for this user
}

// Key returns one of t's column vindexes, bound to the types of its columns.
func (e Env) Key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key {
	return shardkey.New(e.Catalog, t, cv, e.Conversion)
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
	return [...]string{"unknown", "read", "write", "ddl", "show", "other"}[min(int(c), 5)]
}

// Uses is the set of session features that a statement uses. The session consults it to pin
// connections or substitute values.
type Uses uint32

// Session features.
const (
	UsesLastInsertID   Uses = 1 << iota // LAST_INSERT_ID()
	SetsLastInsertID                    // LAST_INSERT_ID(expr)
	UsesFoundRows                       // FOUND_ROWS()
	UsesRowCount                        // ROW_COUNT()
	CalcsFoundRows                      // SQL_CALC_FOUND_ROWS
	UsesUserVars                        // @a
	SetsUserVars                        // @a := 1, SELECT .. INTO @a, LOAD DATA .. (@a)
	UsesLocks                           // GET_LOCK and related functions
	UsesTempTable                       // CREATE or DROP TEMPORARY TABLE
	UsesSystemVars                      // @@a
	UsesConnectionID                    // CONNECTION_ID()
	UsesDatabase                        // DATABASE(), SCHEMA()
	CreatesTempTable                    // CREATE TEMPORARY TABLE
	UsesNondeterminism                  // RAND(), UUID() and others whose results differ between servers
	CallsStored                         // stored or loadable functions, which may change session state
	UsesTables                          // any table, including system and derived tables
	ReturnsExpression                   // INSERT ... RETURNING of more than plain columns
)

// Plan describes how to run a statement and others with the same fingerprint.
type Plan struct {
	Class    Class
	Fast     *Fast // the whole statement goes to one shard; nil otherwise
	Root     Op    // the tree that package exec runs; nil when Fast is set
	Guards   []Guard
	NoCache  bool     // valid for this statement only
	Tables   []string // all tables used, as sorted "keyspace.table" names
	Strategy string   // "push", "scatter", "merge", "join", "gather", "write": for EXPLAIN
	Reason   string   // short explanation of Strategy
	Locks    bool     // takes row locks: needs the primary
	Uses     Uses
	Effects  *effects.Set // connection state to copy to and from the server; nil for most plans
	Offset   *ValueRef    // the OFFSET of a query, which counts toward FOUND_ROWS(); nil if absent
	Env      Env          // for converting keys during execution; zero when Fast is set

	// ReplicaSafe is true if read/write splitting may send the statement to replicas.
	ReplicaSafe bool
	// UsesClock is true if the queries of Root, or a write and its replay, must see the same NOW().
	UsesClock bool
	Needs     []Need // set by Require

	// These fields matter to cross-shard transactions, whose writes may be replayed during
	// recovery. ReplayUnsafeReason names the construct that could make a replay differ, or is
	// empty. HasNondeterministicValues is true if NondeterministicCalls finds calls in the
	// statement. OrderDependentKeys is true if server-generated keys depend on the row order of a
	// query.
	ReplayUnsafeReason                            string
	HasNondeterministicValues, OrderDependentKeys bool
	Volatility                                    Volatility // of a write
	// ReadsServerFilled is true if the statement may read a column with an expression as its
	// default, an ON UPDATE clause or a generated value.
	ReadsServerFilled bool
}

// Guard is a slot whose text the plan depends on. A statement with the same fingerprint can reuse
// the plan only if that slot has the same text.
type Guard struct {
	Slot int
	Text string
}

// Writes reports whether the statement may modify anything.
func (p *Plan) Writes() bool { return p.Class != Read && p.Class != Show }

// MatchesGuards reports whether a statement with the plan's fingerprint satisfies all its guards.
func (p *Plan) MatchesGuards(src []byte, slots []parse.Slot) bool {
	for _, g := range p.Guards {
		if g.Slot >= len(slots) || string(src[slots[g.Slot].Start:slots[g.Slot].End]) != g.Text {
			return false
		}
	}
	return true
}

// FastKind specifies how the shard of a Fast plan is selected.
type FastKind uint8

// Kinds of Fast plans.
const (
	Unsharded FastKind = iota + 1 // the keyspace's only shard
	AnyShard                      // any shard of Keyspace, or of any keyspace if that is ""
	ByValue                       // the shard that holds Value (or Values)
	Pinned                        // the shard that holds the keyspace id ID
	OneShard                      // the shard named Shard
)

// Fast is a plan that sends a whole statement to one shard.
type Fast struct {
	Keyspace string
	Kind     FastKind
	Vindex   vindex.Functional  // ByValue with one column
	Value    ValueRef           // ByValue with one column
	Multi    vindex.MultiColumn // ByValue with several columns
	Values   []ValueRef         // ByValue with several columns, in the vindex's order
	ID       []byte             // Pinned
	Shard    string             // OneShard
	Strict   bool               // ByValue: an unmappable value is an error (INSERT); otherwise use any shard
	Rewrite  *Text              // nil to send the original text
}

// Build plans stmt, which was parsed from src. slots must come from the fingerprint of src. Errors
// carry errcode codes. The plan keeps no reference to src.
func Build(src []byte, slots []parse.Slot, stmt parse.Statement, env Env) (*Plan, error) {
	b := &builder{src: src, slots: slots, env: env}
	stmt, edited, err := b.followRoutineRules(stmt)
	if err != nil {
		return nil, err
	}
	src, env = b.src, b.env
	env.Variables = nil // plans are shared between sessions
	p, err := b.statement(stmt)
	if err != nil {
		return nil, err
	}
	if edited && p.Fast != nil && p.Fast.Rewrite == nil {
		p.Fast.Rewrite = (&editor{b: b}).compile(b.statementSpan())
	}
	p.Uses |= UsesOf(stmt, env.Mode)
	if err := b.placeStoredCode(p, stmt); err != nil {
		return nil, err
	}
	if p.Class == Write {
		p.ReplayUnsafeReason = replayUnsafeReason(b.forReplay(stmt), env)
		p.OrderDependentKeys = hasOrderDependentKeys(stmt)
		if m, ok := p.Root.(*Modify); ok {
			p.ReplayUnsafeReason = m.unsafeReason
		}
		if op, ok := p.Root.(*Insert); ok {
			op.adjustReplay(p, stmt, env)
		}
		p.HasNondeterministicValues = p.ReplayUnsafeReason != "" && len(NondeterministicCalls(stmt)) > 0
	}
	p.Tables = b.tableNames()
	p.Effects, p.Offset = EffectsOf(p, src, stmt, env), b.offsetOf(stmt)
	p.ReplicaSafe = replicaSafe(p, stmt, env)
	if p.Fast == nil {
		p.Env = env
	}
	p.UsesClock = (p.Fast == nil || p.Class == Write) && usesClock(p, stmt, env)
	p.ReadsServerFilled = readsServerFilled(p, stmt, env)
	if p.Class == Write {
		p.Volatility = volatilityOf(p, stmt, env)
	}
	if err := checkDrift(p, stmt, env); err != nil {
		return nil, err
	}
	p.NoCache = p.NoCache || b.needsParamValues || b.private
	if p.Fast == nil && p.Guards == nil && !p.NoCache {
		p.Guards = b.guards
	}
	return p, nil
}

// Package plan defines the plans that package planner builds and the gateway runs: the operators,
// the templates of their queries (Text), and their description for EXPLAIN. A plan is immutable,
// and can be cached for statements with the same fingerprint.
package plan

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Class is a category of statements that a session handles in the same way.
type Class = props.Class

// Classes of statements.
const (
	Read  = props.Read
	Write = props.Write
	DDL   = props.DDL
	Show  = props.Show
	Other = props.Other
)

// Plan describes how to run a statement and others with the same fingerprint.
type Plan struct {
	Class   Class
	Fast    *Fast // the whole statement goes to one shard; nil otherwise
	Root    Op    // the tree that package exec runs; nil when Fast is set
	Guards  []Guard
	NoCache bool      // valid for this statement only
	Tables  []string  // all tables that the plan reads or writes, as sorted "database.table" names
	Reason  string    // why the plan has its Type, for EXPLAIN
	Locks   bool      // takes row locks: needs the primary
	Offset  *ValueRef // the OFFSET of a query, which counts toward FOUND_ROWS(); nil if absent
	Env     Env       // for converting keys during execution; zero when Fast is set
	Needs   []Need    // set by planner.Require
	// Databases are those whose schemas the plan depends on. The gateway sets it.
	Databases []string
	// WithIndirect is nil, or has Databases and those that only its views and stored code name. A
	// tenant can name any database there, so barriers and fences ignore those. The gateway
	// sets it.
	WithIndirect []string
	// CodeReaches is set for DDL that defines a view or stored code. It has the databases that the
	// code may use directly. The gateway sets it.
	CodeReaches []string
	// UnknownCode is true if the statement defines stored code, or runs some that may write any
	// table of its server. The gateway sets it.
	UnknownCode bool
	// Audit is set by the gateway, and only while tables are audited.
	Audit Audit
	// Related lists those of Tables that the plan uses only because of remote foreign keys. The
	// user needs no privileges on them.
	Related []string
	// Shortcut may be set if Root is. It is optional, because Root gives the same result.
	Shortcut *Shortcut
	// Temporary is true for DDL that changes only temporary tables. Their names may be those of
	// permanent tables, whose vschema entries, counters and global indexes it does not concern.
	Temporary bool
	// WritesTemporary is true if the only target of a write is a temporary table. The session sets
	// it, on a plan of its own, and only if the answer matters.
	WritesTemporary bool
	// AvoidsTemporary is true if the statements that the shards get for a write cannot use any
	// temporary table. Those for a ModifyTarget that is Temporary do not count.
	AvoidsTemporary bool
	// LocksCopies is true if the locking queries on reference tables, which run on the first shard,
	// must be repeated on the others.
	LocksCopies bool
	// LockedRow is set if the statement locks one row by a unique key, and would wait for it.
	LockedRow *LockedRow
	// ReadsMetadata is true if SHOW or information_schema describes a database's objects.
	ReadsMetadata bool
	// Listing is set for a SHOW statement that omits the objects on which its account has no
	// privilege. An account that meets this need gets all rows. An empty database means all.
	Listing *Need
	// NeedsSettings is true if the statement has props.Settings that its text alone would not apply
	// to all its work. The session must adopt them, and plan the statement again.
	NeedsSettings bool
	// KeepsTxn is true if a statement of the class Other is known to have no statement that ends
	// its server's transaction, or that undoes earlier statements.
	KeepsTxn bool
	// IsCall is true for the CALL of a procedure.
	IsCall bool
	// CallsProcedure is true for that, and for other statements that a server runs and that may
	// contain a CALL.
	CallsProcedure bool
	// Sizes is set if the statement reads the statistics of sharded tables.
	Sizes *SizeRequest
	// TextBytes estimates the size of the plan's SQL for the planned statement, from above.
	TextBytes int
	// LiteralCopies is the highest number of times that this SQL may contain one literal.
	LiteralCopies int

	// Replay says whether a redo record may hold the statements that the shards get for a write or
	// a CALL. Their responses can still show that it may.
	Replay keyed.Verdict

	props.Properties
}

// Guard is a slot whose text the plan depends on. A statement with the same fingerprint can reuse
// the plan only if that slot has the same text.
type Guard struct {
	Slot int
	Text string
}

// OwnTables returns Tables without Related. The caller must not modify the result.
func (p *Plan) OwnTables() []string {
	if len(p.Related) == 0 {
		return p.Tables
	}
	return slices.DeleteFunc(slices.Clone(p.Tables), func(name string) bool { return slices.Contains(p.Related, name) })
}

// MayWrite reports whether the statement, or a stored function that it calls, may modify anything.
// Such a statement must not be repeated unless it is known to have had no effect.
func (p *Plan) MayWrite() bool { return p.Writes() || p.CallsWriter }

// Writes reports whether the statement is of a kind that modifies something. See also MayWrite.
func (p *Plan) Writes() bool { return p.Class != Read && p.Class != Show }

// StaysOnPinnedShard reports whether one shard of a spread database runs the statement, because its
// tables are unsharded. For DDL, no other shard has anything to change.
func (p *Plan) StaysOnPinnedShard() bool { return p.Fast != nil && p.Fast.Kind == Pinned }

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
	Unsharded FastKind = iota + 1 // the database's only shard
	AnyShard                      // any shard of Database, or of any database if that is ""
	ByValue                       // the shard that holds Value (or Values)
	Pinned                        // the shard that holds the keyspace id ID
	OneShard                      // the shard named Shard
)

// Choice says which shards may run a statement that selects none by its rows.
type Choice uint8

// Choices, from the narrowest to the widest.
const (
	NoChoice        Choice = iota // the database's first shard, on which all sessions agree
	HomeIfHealthy                 // the database's home shard, and another only while that is down
	HealthyShard                  // any shard of the database that is up
	HealthyKeyspace               // or else a shard of another database
)

// Fast is a plan that sends a whole statement to one shard.
type Fast struct {
	Database string
	Kind     FastKind
	Vindex   vindex.Functional  // ByValue with one column
	Value    ValueRef           // ByValue with one column
	Multi    vindex.MultiColumn // ByValue with several columns
	Values   []ValueRef         // ByValue with several columns, in the vindex's order
	ID       []byte             // Pinned
	Shard    string             // OneShard
	Strict   bool               // ByValue: an unmappable value is an error (INSERT); otherwise use any shard
	Choice   Choice             // Unsharded, AnyShard, and ByValue if no row can match
	Rewrite  *Text              // nil to send the original text
}

// Need is a privilege that a statement requires.
type Need struct {
	grant.Object
	// AnyOf lists alternatives. 0 requires only that the user sees the database.
	AnyOf grant.Privilege
	// Alias is the name that a routing rule redirected to Object, or zero. Privileges on either
	// count.
	Alias grant.Object
	// ByColumn is set if the privilege on some columns of the table can be enough, because a server
	// checks the statement's columns. Columns has those on which the gateway acts before that, such
	// as the key of a lookup, so they must be among them. Each name ends with a zero byte.
	ByColumn bool
	Columns  string
	// IsOfSteps is set if the statement itself does not name the object with this privilege, but
	// the steps of its plan use it. One server would not require it.
	IsOfSteps bool
}

// Refs returns the values of a ByValue destination, one per column.
func (f *Fast) Refs() []ValueRef {
	if f.Vindex != nil {
		return []ValueRef{f.Value}
	}
	return f.Values
}

// AllDatabases returns the databases that the plan uses, even through views and stored code.
func (p *Plan) AllDatabases() []string {
	if p.WithIndirect != nil {
		return p.WithIndirect
	}
	return p.Databases
}

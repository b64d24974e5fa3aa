package plan

import (
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// MaxLockLimit is the largest OrderedLock.Rows.
const MaxLockLimit = 10_000

// OrderedLock takes the row locks of a statement in the order in which one server would, and stops
// at its LIMIT. It reads the keys of candidate rows without locks, claims them by key, and then
// runs the statement. See docs/design/locking.md.
//
// Its texts are whole queries. The executor plans them once it has the keys, which then select the
// shards.
type OrderedLock struct {
	// Input is the statement without any restriction. It is nil in Route.Ordered.
	Input Op
	// Candidates returns Keys and then Bounds, as written by exact.Select, in the order of locking.
	// It takes no locks, and a LIMIT clause can be appended.
	Candidates *Text
	// Claim locks the rows that satisfy the statement's conditions and Bindings.Filter, and returns
	// their Keys and Bounds.
	Claim *Text
	// TryClaim is Claim with NOWAIT. It is nil unless the client's clause simply waits.
	TryClaim *Text
	// Final is the statement with the further condition Bindings.Filter. That is an upper bound for
	// Bounds if there are any, and otherwise a list of Keys. If Final is nil, Input runs.
	Final *Text

	Keys   []LockColumn // identify a row of the join, and the shards of its tables
	Bounds []LockColumn // the leading columns of ORDER BY
	// Joined has the tables of a join whose locked rows the statement skips.
	Joined []JoinedLock

	Rows int64 // LIMIT plus OFFSET; 0 if all rows are locked
	// Count is the LIMIT alone. Unless Wait is SkipLocked, a result of Final is valid only if it
	// has that many rows.
	Count int64
	Wait  LockWait
	// LocksAll is true if the locking clause covers every table that the conditions read.
	LocksAll bool
	// Exclusive is true if the whole clause is FOR UPDATE.
	Exclusive bool
	// ScansRange is true if the order is only that in which a server reads a range of primary keys.
	ScansRange bool

	// Listed is the route of the whole statement, if a list of sharding keys selects its shards.
	Listed *Route
	// InListOrder is true if the rows are to be locked in ascending order of those keys.
	InListOrder bool
	// ListsKeys is true if, in addition, they are the values of the only column of Keys.
	ListsKeys bool
}

// JoinedLock locks rows of one table of an OrderedLock's join.
type JoinedLock struct {
	From, To int // the table's columns are OrderedLock.Keys[From:To]
	// Claim returns a row for each one that satisfies Bindings.Filter and that it could lock.
	Claim *Text
}

// LockWait says what a statement does about a row that another transaction has locked.
type LockWait uint8

// Kinds of waiting.
const (
	Waits LockWait = iota
	NoWait
	SkipLocked
)

// LockColumn is a table column that an OrderedLock compares with the values of a candidate.
type LockColumn struct {
	Name     string // qualified and quoted
	Type     catalog.Type
	Nullable bool
	Desc     bool
}

// Inputs implements Op.
func (l *OrderedLock) Inputs() []Op {
	if l.Input == nil {
		return nil
	}
	return []Op{l.Input}
}

func (l *OrderedLock) line() string {
	rows := "rows"
	if l.Rows > 0 {
		rows = "the first " + strconv.FormatInt(l.Rows, 10)
	}
	return "Lock " + rows + " by key, in the order of: " + l.Candidates.String()
}

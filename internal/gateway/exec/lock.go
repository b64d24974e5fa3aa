package exec

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// This file runs plan.OrderedLock. See docs/design/locking.md.

const (
	// maxOrderedRows is the number of rows, or of runs of a list, that a statement locks one at a
	// time. Each costs a round trip, so a bulk statement locks its other rows shard by shard.
	maxOrderedRows = 100
	// minCandidates is the size of the first page. The rows that other workers hold are among the
	// first, so a page of only LIMIT rows would rarely be enough.
	minCandidates = 32
	// maxCandidates limits the rows that a statement tries to claim.
	maxCandidates = 8 * plan.MaxLockLimit
)

// errUnclaimed means that the statement must run without the help of its candidates.
var errUnclaimed = errors.New("the rows cannot be claimed by key")

// ErrWouldWait means that a statement has tried to lock its rows in any order, and has found one of
// them locked. The caller must roll back the transaction, to release the others, and run the
// statement again without Input.TriesNoWait.
var ErrWouldWait = errors.New("another transaction has locked one of the rows")

// needsClaims reports whether the statement of op would lock other rows than one server, or lock
// them in another order, if it simply ran on its shards. listed has the targets of op.Listed.
func (e *Executor) needsClaims(op *plan.OrderedLock, listed []Target) bool {
	if len(listed) == 1 {
		return false
	}
	// Ranges are common and their deadlocks are rare, so starting again is cheaper if possible.
	if op.ScansRange && !e.input.FollowsOthers {
		return false
	}
	locksWholeList := op.Rows == 0 && op.InListOrder && listed[0].keys != nil
	if !locksWholeList || e.Parallelism(true, len(listed)) > 1 {
		return true
	}
	// The two accounts of a transfer are the common case. Visiting the shards in turn locks the
	// rows in order, unless one shard has a key between those of another.
	return len(runsOf(listed)) > len(listed)
}

// claims is the state of one plan.OrderedLock.
type claims struct {
	executor  *Executor
	op        *plan.OrderedLock
	tried     map[string]bool // the candidates so far
	changed   map[string]bool // the keys of the rows that have uncommitted changes; see mergeViews
	joined    map[joinedRow]joinedState
	hasMissed bool       // a claim has found fewer rows than it had candidates
	keys      [][][]byte // of the rows that are locked and satisfy the conditions
	last      [][]byte   // the last candidate that was tried
}

// claimRows locks the first rows of op. It returns nil if the statement must run unrestricted.
func (e *Executor) claimRows(ctx context.Context, op *plan.OrderedLock) (_ *claims, err error) {
	// No other connection could read the candidates, and no other session has row locks.
	if e.session.TablesLocked() {
		return nil, nil
	}
	var listed []Target
	if op.Listed != nil {
		if listed, err = e.Targets(ctx, op.Listed, 0); err != nil {
			return nil, err
		}
	}
	if !e.needsClaims(op, listed) {
		return nil, nil
	}
	// The statement itself evaluates the conditions again, and gives their warnings.
	defer e.session.MarkWarnings()()
	c := &claims{executor: e, op: op, tried: map[string]bool{}, changed: map[string]bool{}}
	c.joined = map[joinedRow]joinedState{}
	switch {
	case op.Rows > 0:
		err = c.claimEnough(ctx)
	case op.ListsKeys && listed[0].keys != nil:
		err = c.claimListed(ctx, listed)
	default:
		err = c.claimFirst(ctx)
	}
	if errors.Is(err, errUnclaimed) {
		return nil, nil
	}
	return c, err
}

// triesNoWait reports whether several rows can be claimed at once although the statement waits. The
// order of locks matters only if one of them has to be waited for.
func (c *claims) triesNoWait() bool { return c.executor.input.TriesNoWait && c.op.TryClaim != nil }

// claimListed locks the rows of a statement that lists their keys, and so needs no candidates.
func (c *claims) claimListed(ctx context.Context, listed []Target) error {
	if c.triesNoWait() {
		err := c.lock(ctx, nil, true)
		c.executor.neverWaits = err == nil
		return err
	}
	runs := runsOf(listed)
	// The last one needs no claim, because the statement locks it next.
	for _, run := range runs[:min(len(runs)-1, maxOrderedRows)] {
		var keys [][][]byte
		for _, key := range run.keys {
			keys = append(keys, [][]byte{strconv.AppendInt(nil, key.value, 10)})
		}
		if err := c.claim(ctx, keys, false); err != nil {
			return err
		}
	}
	return nil
}

// claimFirst locks the first rows of a statement that locks all.
func (c *claims) claimFirst(ctx context.Context) error {
	candidates, more, err := c.readCandidates(ctx, maxOrderedRows+1)
	if err != nil || len(candidates) < 2 {
		return err
	}
	// Bulk statements on overlapping ranges would deadlock if each began in key order at another
	// row, and then went on shard by shard.
	if c.op.ScansRange && more {
		return nil
	}
	if c.triesNoWait() {
		err := c.claim(ctx, candidates, true)
		c.executor.neverWaits = err == nil && !more
		return err
	}
	// The last one needs no claim, because the statement locks it next.
	for i := range len(candidates) - 1 {
		if err := c.claim(ctx, candidates[i:i+1], false); err != nil {
			return err
		}
	}
	return nil
}

// missing returns how many rows the LIMIT still needs.
func (c *claims) missing() int { return int(c.op.Rows) - len(c.keys) }

// claimEnough locks candidates until the LIMIT is reached or there are no more.
func (c *claims) claimEnough(ctx context.Context) error {
	worker, others := c.joinRivals()
	defer worker.leave()
	size := min(max(2*int(c.op.Rows)*(1+others), minCandidates), maxCandidates)
	queries := 0
	// Each page starts from the beginning, because the rows before it may have changed.
	for ; size <= maxCandidates; size *= 4 {
		candidates, more, err := c.readCandidates(ctx, size)
		if err != nil {
			return err
		}
		for len(candidates) > 0 && c.missing() > 0 {
			// More candidates than are missing could all turn out to be free.
			count := c.missing()
			tries := count > 1 && c.triesNoWait()
			// While it waits for one row, the statement must not hold a later one.
			if c.op.Wait == plan.Waits && !tries && queries < maxOrderedRows {
				count = 1
			}
			var batch [][][]byte
			batch, candidates = worker.take(candidates, count, c.keyOf)
			if len(batch) == 0 {
				break
			}
			if batch, err = c.skipLockedJoined(ctx, batch); err != nil {
				return err
			}
			if len(batch) == 0 {
				continue
			}
			earlier := len(c.keys)
			if err := c.claim(ctx, batch, tries); err != nil {
				return err
			}
			c.noteJoined(batch, c.keys[earlier:])
			c.forgetMoved(batch, earlier)
			queries++
		}
		if c.missing() <= 0 || !more {
			return nil
		}
	}
	return errUnclaimed
}

// joinRivals returns the statement's place among the workers of its queue, which may be nil, and
// the number of the others.
func (c *claims) joinRivals() (_ *rival, others int) {
	e, op := c.executor, c.op
	// A shared lock would not keep the row from this statement. A table that is read without locks
	// could look different in a rival's snapshot.
	competes := op.Wait == plan.SkipLocked && op.Exclusive && op.LocksAll
	if !competes || e.input.Rivals == nil {
		return nil, 0
	}
	return e.input.Rivals.join(queueName{database: e.env.Database, claim: string(e.fill(op.Claim, nil))})
}

// claim locks those of the candidates that still satisfy the conditions. If tries is set, it
// returns ErrWouldWait instead of waiting.
func (c *claims) claim(ctx context.Context, candidates [][][]byte, tries bool) error {
	filter, err := appendKeyList(nil, c.op.Keys, candidates)
	if err != nil {
		return err
	}
	c.last = candidates[len(candidates)-1]
	return c.lock(ctx, filter, tries)
}

// lock is claim for the rows that satisfy a filter, which may be nil.
func (c *claims) lock(ctx context.Context, filter []byte, tries bool) error {
	e := c.executor
	// KILL QUERY can arrive between two queries, when there is none to kill.
	if err := e.session.Interrupted(); err != nil {
		return err
	}
	text := c.op.Claim
	if tries {
		text = c.op.TryClaim
	}
	waits := c.op.Wait == plan.Waits && !tries
	claimed, err := e.readLockQuery(ctx, e.session, e.fill(text, filter), !waits)
	switch {
	case tries && errno.Is(err, errno.LockNoWait, errno.LockWaitTimeout): // MariaDB uses the second
		return ErrWouldWait
	// A claim reads a column that the statement may not need, and a DELETE may read none.
	case isOutOfMemory(err), errno.Is(err, errno.ColumnAccessDenied, errno.TableAccessDenied):
		return errUnclaimed
	case err != nil:
		return err
	}
	c.keys = append(c.keys, claimed.rows...)
	return nil
}

// openOrderedLock claims the rows of a locking read, and then runs it.
func (e *Executor) openOrderedLock(ctx context.Context, op *plan.OrderedLock) (Stream, error) {
	c, err := e.claimRows(ctx, op)
	if err != nil {
		return nil, err
	}
	if c == nil || op.Final == nil {
		return e.Open(ctx, op.Input)
	}
	rows, err := c.openFinal(ctx)
	if errors.Is(err, errUnclaimed) {
		return e.Open(ctx, op.Input)
	}
	return rows, err
}

// openFinal runs the statement on the claimed rows, or on the range that ends with them.
func (c *claims) openFinal(ctx context.Context) (_ Stream, err error) {
	e, op := c.executor, c.op
	// Without enough rows, one server would also have read to the end.
	if op.Wait != plan.SkipLocked && c.missing() > 0 {
		return nil, errUnclaimed
	}
	var filter []byte
	if len(op.Bounds) > 0 {
		filter, err = appendUpperBound(nil, op.Bounds, c.last[len(op.Keys):])
	} else {
		filter, err = appendKeyList(nil, op.Keys, c.keys)
	}
	if err != nil {
		return nil, err
	}
	dropWarnings := e.session.MarkWarnings()
	// The session copies connection state, such as the variables of INTO, from a finisher.
	gather := plan.AsGather(op.Input)
	final := lockQuery{sql: e.fill(op.Final, filter), gather: gather != nil && gather.Session}
	final.copyLocks = e.copyLocks
	final.neverWaits = op.Wait == plan.SkipLocked
	rows, err := e.openLockQuery(ctx, e.session, final)
	if err != nil || op.Wait == plan.SkipLocked {
		return rows, err
	}

	// The first rows of a range are the first of all, but only if there are enough. A claimed row
	// has left the range if its sort key changed while the statement was waiting for it.
	result, err := buffer(rows, &Memory{limits: e.memory.limits}, func() {})
	switch {
	case err == nil && int64(len(result.rows)) >= op.Count:
		return result, nil
	case err != nil && !isOutOfMemory(err):
		return nil, err
	}
	dropWarnings()
	e.countsFound = false
	return nil, errUnclaimed
}

func (e *Executor) fill(text *plan.Text, filter []byte) []byte {
	return text.Fill(nil, plan.Bindings{Src: e.input.Src, Slots: e.input.Slots, Filter: filter})
}

// lockQuery is one of the queries of a plan.OrderedLock.
type lockQuery struct {
	sql        []byte
	gather     bool // see planner.BuildLockQuery
	neverWaits bool // for a row lock, so that it can visit its shards at once
	copyLocks  *copyLocks
}

// openLockQuery plans and starts a query.
func (e *Executor) openLockQuery(ctx context.Context, s Session, q lockQuery) (Stream, error) {
	env := *e.env
	for {
		root, err := planner.BuildLockQuery(q.sql, env, q.gather)
		if err != nil {
			return nil, errors.Join(errUnclaimed, err)
		}
		nested := NewExecutor(&env, Input{Src: q.sql}, s)
		nested.copyLocks = q.copyLocks
		nested.neverWaits = q.neverWaits
		nested.lockInOrder = e.lockInOrder && !q.neverWaits
		rows, err := nested.OpenConfirmed(ctx, root)
		if err == nil {
			return &nestedStream{Stream: rows, outer: e, nested: nested}, nil
		}
		if env.Unbound || !errors.Is(err, ErrNeedsScatter) {
			return nil, err
		}
		// A vindex could not map a literal, and nothing was sent.
		env.Unbound = true
	}
}

// readLockQuery is openLockQuery, but returns all rows.
func (e *Executor) readLockQuery(ctx context.Context, s Session, sql []byte, neverWaits bool) (*memoryStream, error) {
	rows, err := e.openLockQuery(ctx, s, lockQuery{sql: sql, neverWaits: neverWaits})
	if err != nil {
		return nil, err
	}
	return buffer(rows, &Memory{limits: e.memory.limits}, func() {})
}

// nestedStream is the result of a query that has an executor of its own.
type nestedStream struct {
	Stream
	outer, nested *Executor
}

func (s *nestedStream) Close() error {
	err := s.Stream.Close()
	// A Gather reads FOUND_ROWS() when it is closed.
	if s.nested.countsFound {
		s.outer.countsFound = true
		s.outer.foundRows = s.nested.foundRows
	}
	return err
}

// appendKeyList appends the condition that the columns have the values of one of the rows.
func appendKeyList(dst []byte, columns []plan.LockColumn, rows [][][]byte) (_ []byte, err error) {
	if len(rows) == 0 { // IN () is a syntax error
		return append(dst, "FALSE"...), nil
	}
	// The planner divides such a list among the shards. A single key column is never NULL.
	if len(columns) == 1 {
		dst = append(dst, columns[0].Name+" IN ("...)
		for i, row := range rows {
			if i > 0 {
				dst = append(dst, ", "...)
			}
			if dst, err = appendLockValue(dst, &columns[0], row[0]); err != nil {
				return nil, err
			}
		}
		return append(dst, ')'), nil
	}
	// A list of rows could not match a sharding key that is NULL.
	dst = append(dst, '(')
	for i, row := range rows {
		if i > 0 {
			dst = append(dst, " OR "...)
		}
		for n := range columns {
			if n > 0 {
				dst = append(dst, " AND "...)
			}
			if row[n] == nil {
				dst = append(dst, columns[n].Name+" IS NULL"...)
				continue
			}
			dst = append(dst, columns[n].Name+" = "...)
			if dst, err = appendLockValue(dst, &columns[n], row[n]); err != nil {
				return nil, err
			}
		}
	}
	return append(dst, ')'), nil
}

// appendUpperBound appends the condition that a row does not sort after the given values.
func appendUpperBound(dst []byte, columns []plan.LockColumn, values [][]byte) ([]byte, error) {
	// Leaving out the columns from a NULL onwards only widens the range.
	if at := slices.IndexFunc(values, func(v []byte) bool { return v == nil }); at >= 0 {
		columns = columns[:at]
	}
	if len(columns) == 0 {
		return nil, errUnclaimed
	}
	column := &columns[0]
	literal, err := appendLockValue(nil, column, values[0])
	if err != nil {
		return nil, err
	}
	before := "<"
	if column.Desc {
		before = ">"
	}
	dst = append(dst, '(')
	if column.Nullable && !column.Desc { // NULL sorts first
		dst = append(dst, column.Name+" IS NULL OR "...)
	}
	if len(columns) == 1 {
		return fmt.Appendf(dst, "%s %s= %s)", column.Name, before, literal), nil
	}
	dst = fmt.Appendf(dst, "%[1]s %[2]s %[3]s OR %[1]s = %[3]s AND ", column.Name, before, literal)
	dst, err = appendUpperBound(dst, columns[1:], values[1:])
	return append(dst, ')'), err
}

// appendLockValue appends a value of a column as a literal.
func appendLockValue(dst []byte, column *plan.LockColumn, v []byte) ([]byte, error) {
	typ := column.Type
	// The session's sql_mode can reject a zero date. A TIMESTAMP arrives as a number of seconds.
	isValidTimestamp := typ.Base == "timestamp" && bytes.ContainsAny(v, "123456789")
	if !isValidTimestamp && !exact.Comparable(v, &typ) {
		return nil, errUnclaimed
	}
	// MySQL would give the client a deprecation warning for each literal in utf8mb3.
	if typ.Charset == "utf8mb3" {
		typ.Charset = "utf8mb4"
	}
	return exact.AppendLiteral(dst, v, &typ)
}

// latestSession is a Session whose queries read the latest rows without locks, outside the
// transaction. Inside it, they would see its snapshot, whereas a locking read sees the latest rows.
// They would also start that snapshot before the statement has waited for its locks.
type latestSession struct {
	Session
	uncommitted bool
}

func (s *latestSession) CanSend() bool       { return false }
func (s *latestSession) KeepsConns() bool    { return true }
func (s *latestSession) InTransaction() bool { return false }

// ReadInSnapshot takes no snapshot, because the claims check each candidate again.
func (s *latestSession) ReadInSnapshot(_ context.Context, read func() error, _ func()) error {
	return read()
}

func (s *latestSession) HasRead(ShardRef) bool { return false }

func (s *latestSession) Send(ctx context.Context, sh ShardRef, q Query) func() (Rows, error) {
	return func() (Rows, error) { return s.Query(ctx, sh, q) }
}

// Query keeps the result in memory. A merge would otherwise hold the connection of one shard while
// it waits for that of the next.
func (s *latestSession) Query(ctx context.Context, sh ShardRef, q Query) (Rows, error) {
	rows, err := s.QueryLatest(ctx, sh, q, s.uncommitted)
	if err != nil {
		return nil, err
	}
	result, err := buffer(rows, &Memory{limits: s.Limits()}, func() {})
	if err != nil {
		return nil, err
	}
	return finishedRows{result}, nil
}

// IndexAccess reads the current entries. A row that moves meanwhile is merely no candidate.
func (s *latestSession) IndexAccess(x *globalindex.Index, _ bool) IndexAccess {
	return IndexAccess{Usable: s.Session.IndexAccess(x, true).Usable, Read: globalindex.Current}
}

// finishedRows is a shard's result in memory.
type finishedRows struct{ *memoryStream }

func (finishedRows) Finished() bool { return true }

package exec

import (
	"cmp"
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
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// This file runs plan.OrderedLock. See docs/design/locking.md.

const (
	// maxOrderedRows is the number of rows that a statement locks one at a time. Each costs a round
	// trip, so a bulk statement locks its other rows shard by shard.
	maxOrderedRows = 100
	// minCandidates is the size of the first page. The rows that other workers hold are among the
	// first, so a page of only LIMIT rows would rarely be enough.
	minCandidates = 32
	// maxCandidates limits the rows that a statement tries to claim.
	maxCandidates = 8 * plan.MaxLockLimit
)

// errUnclaimed means that the statement must run without the help of its candidates.
var errUnclaimed = errors.New("the rows cannot be claimed by key")

// keyRange has the smallest and the largest of a target's values in a list of integers.
type keyRange struct {
	known     bool
	low, high int64
}

// sortByKeys sorts the targets of a route by their smallest keys, if those are integers. lists has
// the indexes of each target's values. One server locks the rows of id IN (5, 4) in ascending
// order, whichever shards have them here.
func (e *Executor) sortByKeys(route *plan.Route, targets []Target, lists [][]int) {
	keys := make([]int64, len(route.Dest.Values))
	for i := range keys {
		v, err := route.Dest.Values[i].Resolve(e.input.Src, e.input.Slots, e.input.Params)
		isNumberOrText := v.Kind == vindex.Int || v.Kind == vindex.Uint || v.Kind == vindex.Text
		if err != nil || !isNumberOrText {
			return
		}
		// Many drivers send a number as a string.
		if keys[i], err = strconv.ParseInt(string(v.Raw), 10, 64); err != nil {
			return
		}
	}
	for i, list := range lists {
		span := keyRange{known: true, low: keys[list[0]], high: keys[list[0]]}
		for _, at := range list {
			span.low = min(span.low, keys[at])
			span.high = max(span.high, keys[at])
		}
		targets[i].keys = span
	}
	slices.SortStableFunc(targets, func(a, b Target) int { return cmp.Compare(a.keys.low, b.keys.low) })
}

// needsClaims reports whether the statement of op would lock other rows than one server, or lock
// them in another order, if it simply ran on its shards.
func (e *Executor) needsClaims(ctx context.Context, op *plan.OrderedLock) (bool, error) {
	// No other connection could read the candidates, and no other session has row locks.
	if e.session.TablesLocked() {
		return false, nil
	}
	if op.Listed == nil {
		return true, nil
	}
	targets, err := e.Targets(ctx, op.Listed, 0)
	if err != nil || len(targets) == 1 {
		return false, err
	}
	if op.Rows > 0 || !op.InListOrder || e.Parallelism(true, len(targets)) > 1 {
		return true, nil
	}
	// The two accounts of a transfer are the common case. Visiting the shards in turn locks the
	// rows in order, unless one shard has a key between those of another.
	for i := 1; i < len(targets); i++ {
		if !targets[i].keys.known || targets[i].keys.low < targets[i-1].keys.high {
			return true, nil
		}
	}
	return false, nil
}

// claims is the state of one plan.OrderedLock.
type claims struct {
	executor *Executor
	op       *plan.OrderedLock
	tried    map[string]bool // the keys of the candidates so far
	keys     [][][]byte      // of the rows that are locked and satisfy the conditions
	last     [][]byte        // the last candidate that was tried
}

// claimRows locks the first rows of op. It returns nil if the statement must run unrestricted.
func (e *Executor) claimRows(ctx context.Context, op *plan.OrderedLock) (*claims, error) {
	if needed, err := e.needsClaims(ctx, op); !needed {
		return nil, err
	}
	// The statement itself evaluates the conditions again, and gives their warnings.
	defer e.session.MarkWarnings()()
	c := &claims{executor: e, op: op, tried: map[string]bool{}}
	var err error
	if op.Rows > 0 {
		err = c.claimEnough(ctx)
	} else {
		err = c.claimFirst(ctx)
	}
	if errors.Is(err, errUnclaimed) {
		return nil, nil
	}
	return c, err
}

// claimFirst locks the first rows of a statement that locks all.
func (c *claims) claimFirst(ctx context.Context) error {
	candidates, _, err := c.readCandidates(ctx, maxOrderedRows+1)
	if err != nil {
		return err
	}
	// The last one needs no claim, because the statement locks it next.
	for i := range max(len(candidates)-1, 0) {
		if err := c.claim(ctx, candidates[i:i+1]); err != nil {
			return err
		}
	}
	return nil
}

// missing returns how many rows the LIMIT still needs.
func (c *claims) missing() int { return int(c.op.Rows) - len(c.keys) }

// claimEnough locks candidates until the LIMIT is reached or there are no more.
func (c *claims) claimEnough(ctx context.Context) error {
	queries := 0
	// Each page starts from the beginning, because the rows before it may have changed.
	for size := max(2*int(c.op.Rows), minCandidates); size <= maxCandidates; size *= 4 {
		candidates, more, err := c.readCandidates(ctx, size)
		if err != nil {
			return err
		}
		for len(candidates) > 0 && c.missing() > 0 {
			// More candidates than are missing could all turn out to be free.
			batch := min(c.missing(), len(candidates))
			// While it waits for one row, the statement must not hold a later one.
			if c.op.Wait == plan.Waits && queries < maxOrderedRows {
				batch = 1
			}
			if err := c.claim(ctx, candidates[:batch]); err != nil {
				return err
			}
			candidates = candidates[batch:]
			queries++
		}
		if c.missing() <= 0 || !more {
			return nil
		}
	}
	return errUnclaimed
}

// readCandidates returns those of the first size candidates that it has not returned before. more
// is true if others may follow.
func (c *claims) readCandidates(ctx context.Context, size int) (fresh [][][]byte, more bool, err error) {
	e, op := c.executor, c.op
	// SKIP LOCKED does not wait for another transaction's change, so it need not try a row that no
	// longer matches. It has no other way to find the session's own rows. A statement that waits
	// must try that row, because the change may be rolled back.
	uncommitted := op.Wait == plan.SkipLocked && (op.LocksAll || e.session.HasWritten())
	session := &latestSession{Session: e.session, uncommitted: uncommitted}
	sql := fmt.Appendf(e.fill(op.Candidates, nil), " LIMIT %d", size)
	page, err := e.readLockQuery(ctx, session, sql)
	if err != nil {
		if reason := e.session.Interrupted(); reason != nil {
			return nil, false, reason
		}
		// The query may be invalid by itself, as a correlated subquery is, or DDL may be waiting
		// for the transaction. If the statement is invalid too, it reports its own error.
		if errno.Of(err) != 0 || isOutOfMemory(err) {
			err = errUnclaimed
		}
		return nil, false, err
	}
	for _, row := range page.rows {
		// An outer join can repeat a key.
		if key := fmt.Sprintf("%q", row[:len(op.Keys)]); !c.tried[key] {
			c.tried[key] = true
			fresh = append(fresh, row)
		}
	}
	return fresh, len(page.rows) == size, nil
}

// claim locks those of the candidates that still satisfy the conditions.
func (c *claims) claim(ctx context.Context, candidates [][][]byte) error {
	e := c.executor
	// KILL QUERY can arrive between two queries, when there is none to kill.
	if err := e.session.Interrupted(); err != nil {
		return err
	}
	filter, err := appendKeyList(nil, c.op.Keys, candidates)
	if err != nil {
		return err
	}
	claimed, err := e.readLockQuery(ctx, e.session, e.fill(c.op.Claim, filter))
	if isOutOfMemory(err) {
		return errUnclaimed
	}
	if err != nil {
		return err
	}
	c.keys = append(c.keys, claimed.rows...)
	c.last = candidates[len(candidates)-1]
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
	rows, err := e.openLockQuery(ctx, e.session, e.fill(op.Final, filter), gather != nil && gather.Session)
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

// openLockQuery plans and starts a query of a plan.OrderedLock. See planner.BuildLockQuery.
func (e *Executor) openLockQuery(ctx context.Context, s Session, sql []byte, gather bool) (Stream, error) {
	env := *e.env
	for {
		root, err := planner.BuildLockQuery(sql, env, gather)
		if err != nil {
			return nil, errors.Join(errUnclaimed, err)
		}
		nested := NewExecutor(&env, Input{Src: sql}, s)
		nested.lockInOrder = e.lockInOrder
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
func (e *Executor) readLockQuery(ctx context.Context, s Session, sql []byte) (*memoryStream, error) {
	rows, err := e.openLockQuery(ctx, s, sql, false)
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
	if typ.Base != "timestamp" && !exact.Comparable(v, &typ) {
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

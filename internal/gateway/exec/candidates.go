package exec

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file decides which rows a plan.OrderedLock tries to claim. See docs/design/locking.md.

// identityOf returns a string that is equal for equal values.
func identityOf(values [][]byte) string {
	var key []byte
	for _, v := range values {
		if v == nil {
			key = append(key, '-')
			continue
		}
		key = strconv.AppendInt(key, int64(len(v)), 10)
		key = append(key, ':')
		key = append(key, v...)
	}
	return string(key)
}

// keyOf returns the Keys of a candidate as one string.
func (c *claims) keyOf(candidate [][]byte) string { return identityOf(candidate[:len(c.op.Keys)]) }

// readCandidates returns those of the first size candidates that it has not returned before. more
// is true if others may follow.
func (c *claims) readCandidates(ctx context.Context, size int) (fresh [][][]byte, more bool, err error) {
	e, op := c.executor, c.op
	// SKIP LOCKED does not wait for another transaction's change, so it need not try a row that no
	// longer matches. It has no other way to find the session's own rows. A statement that waits
	// must try that row, because the change may be rolled back.
	uncommitted := op.Wait == plan.SkipLocked && (op.LocksAll || e.session.HasWritten())
	page, err := c.readPage(ctx, size, uncommitted)
	if err != nil {
		return nil, false, err
	}
	more = len(page) == size

	// The transaction's own rows may fill the LIMIT before a row that is locked.
	if op.Wait != plan.SkipLocked && op.Rows > 0 && e.session.HasWrittenInputs() {
		latest, err := c.readPage(ctx, size, true)
		if err != nil {
			return nil, false, err
		}
		page = c.mergeViews(page, latest, len(latest) == size)
		more = more || len(latest) == size
	}
	for _, row := range page {
		// A row whose sort key is changing is a candidate in both places; see forgetMoved.
		identity := c.keyOf(row)
		if c.changed[identity] {
			identity = identityOf(row)
		}
		// An outer join can repeat a key.
		if !c.tried[identity] {
			c.tried[identity] = true
			fresh = append(fresh, row)
		}
	}
	return fresh, more, nil
}

// readPage runs the query for the first size candidates.
func (c *claims) readPage(ctx context.Context, size int, uncommitted bool) ([][][]byte, error) {
	e := c.executor
	session := &latestSession{Session: e.session, uncommitted: uncommitted}
	sql := fmt.Appendf(e.fill(c.op.Candidates, nil), " LIMIT %d", size)
	page, err := e.readLockQuery(ctx, session, sql, true)
	if err == nil {
		return page.rows, nil
	}
	if reason := e.session.Interrupted(); reason != nil {
		return nil, reason
	}
	// The query may be invalid by itself, as a correlated subquery is, or DDL may be waiting for
	// the transaction. If the statement is invalid too, it reports its own error.
	isRefused := errno.Of(err) != 0 || isOutOfMemory(err)
	// Unlike this query, the statement waits for a new primary, even inside a transaction.
	if isRefused || errcode.Has(err, errcode.ServerUnreachable) {
		return nil, errUnclaimed
	}
	return nil, err
}

// mergeViews merges a page of committed candidates with the same page under READ UNCOMMITTED, which
// is cut short if moreLatest is set. It adds the rows in which they differ to c.changed.
//
// Between two rows that both have, the uncommitted rows come first. They may be the transaction's
// own, for which it does not wait. If a committed row belongs before them, the final range has it.
func (c *claims) mergeViews(committed, latest [][][]byte, moreLatest bool) (merged [][][]byte) {
	position := map[string]int{}
	for i, row := range committed {
		position[identityOf(row)] = i
	}
	addChanged := func(rows ...[][]byte) {
		for _, row := range rows {
			c.changed[c.keyOf(row)] = true
		}
		merged = append(merged, rows...)
	}
	next := 0 // in committed
	for _, row := range latest {
		at, inBoth := position[identityOf(row)]
		switch {
		case !inBoth:
			addChanged(row)
		case at >= next: // otherwise it has been added, because ties have no fixed order
			addChanged(committed[next:at]...)
			merged = append(merged, row)
			next = at + 1
		}
	}
	// Uncommitted rows of the next page could belong before these.
	if !moreLatest {
		addChanged(committed[next:]...)
	}
	return merged
}

// forgetMoved removes the changed rows from c.keys[from:] whose sort key is not that of their
// candidate in batch. Such a row counts for the LIMIT at its other place.
func (c *claims) forgetMoved(batch [][][]byte, from int) {
	if len(c.changed) == 0 {
		return
	}
	expected := map[string]bool{}
	for _, candidate := range batch {
		expected[identityOf(candidate)] = true
	}
	kept := slices.DeleteFunc(c.keys[from:], func(row [][]byte) bool {
		return c.changed[c.keyOf(row)] && !expected[identityOf(row)]
	})
	c.keys = c.keys[:from+len(kept)]
}

// joinedRow is a row of one of the tables in plan.OrderedLock.Joined.
type joinedRow struct {
	table int
	key   string
}

// joinedState is what the claims so far have shown about a joinedRow.
type joinedState uint8

const (
	rowUntried joinedState = iota
	rowSuspect             // it was a part of a candidate that could not be claimed
	rowHeld                // this transaction has its lock
	rowSkipped             // another transaction had its lock
)

// joinedRowOf returns a candidate's row of one table.
func (c *claims) joinedRowOf(candidate [][]byte, table int) joinedRow {
	joined := &c.op.Joined[table]
	return joinedRow{table: table, key: identityOf(candidate[joined.From:joined.To])}
}

// noteJoined records the result of a claim for batch.
func (c *claims) noteJoined(batch, claimed [][][]byte) {
	c.hasMissed = c.hasMissed || len(claimed) < len(batch)
	for table := range c.op.Joined {
		for _, row := range claimed {
			c.joined[c.joinedRowOf(row, table)] = rowHeld
		}
		for _, candidate := range batch {
			if row := c.joinedRowOf(candidate, table); c.joined[row] == rowUntried {
				c.joined[row] = rowSuspect
			}
		}
	}
}

// skipLockedJoined returns the candidates of batch that have no row which is known to be locked.
// The claim of a join costs many queries, and one locked author would fail it for each of their
// jobs.
func (c *claims) skipLockedJoined(ctx context.Context, batch [][][]byte) ([][][]byte, error) {
	hasSkippedRow := func(candidate [][]byte) bool {
		for table := range c.op.Joined {
			if c.joined[c.joinedRowOf(candidate, table)] == rowSkipped {
				return true
			}
		}
		return false
	}
	// The batch shares its memory with the candidates that follow.
	batch = slices.DeleteFunc(slices.Clone(batch), hasSkippedRow)
	for table := range c.op.Joined {
		if err := c.lockJoined(ctx, batch, table); err != nil {
			return nil, err
		}
		batch = slices.DeleteFunc(batch, hasSkippedRow)
	}
	return batch, nil
}

// lockJoined tries to lock those of the batch's rows in one table that may well be locked.
func (c *claims) lockJoined(ctx context.Context, batch [][][]byte, table int) error {
	e, joined := c.executor, &c.op.Joined[table]
	// With FOR UPDATE OF job, the other workers hold the next jobs too. If several tables are
	// locked, a free job must not be locked before its author is known to be free.
	triesAll := c.hasMissed && len(c.op.Joined) == 1
	rows := map[joinedRow]bool{}
	var keys [][][]byte
	for _, candidate := range batch {
		row := c.joinedRowOf(candidate, table)
		isDoubtful := c.joined[row] == rowSuspect || c.joined[row] == rowUntried && triesAll
		if isDoubtful && !rows[row] {
			rows[row] = true
			keys = append(keys, candidate[joined.From:joined.To])
		}
	}
	if len(keys) == 0 {
		return nil
	}
	// KILL QUERY can arrive between two queries, when there is none to kill.
	if err := e.session.Interrupted(); err != nil {
		return err
	}
	filter, err := appendKeyList(nil, c.op.Keys[joined.From:joined.To], keys)
	if err != nil {
		return err
	}
	locked, err := e.readLockQuery(ctx, e.session, e.fill(joined.Claim, filter), true)
	if err != nil {
		return err
	}
	// If only some were free, the claim of the join tells which.
	for row := range rows {
		switch len(locked.rows) {
		case 0:
			c.joined[row] = rowSkipped
		case len(keys):
			c.joined[row] = rowHeld
		}
	}
	return nil
}

package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// The stream finds a row's original values by its key, on its own shard. A row departs if it gets
// another key or moves to another shard, and its originals cannot follow it. This file stops the
// stream before it destroys them, which refuses the revert.
//
// A copy reads the table, which is ahead of the stream's position in the binlog. So a second
// reader, the scout, reads the binlog to its end before any copy commits. It has then seen each
// departure that the copy can have seen, whatever made the stream copy that key.

// scout looks for the departures of rows that have original values.
type scout struct {
	tailer *tailer.Tailer[[]entry]
	// conn sees the target as it was before the stream's open transaction.
	conn *client.Conn
}

// errDeparture rolls a copy back and ends the run. The next run finds the same departure, and calls
// applyBacklog.
var errDeparture = errors.New("a row with original values has got another key or shard; the stream starts again")

// maxBacklogKeys limits the memory of applyBacklog.
const maxBacklogKeys = 500_000

// changesKey reports whether a cascade along the link can give a row another key.
func (x link) changesKey(key []pair) bool {
	isPartOfKey := func(c pair) bool { return slices.Contains(key, c) }
	return x.cascades && slices.ContainsFunc(x.columns, isPartOfKey)
}

// rekeyedBy returns the keys of the target's rows that a parent's update may have given to other
// rows or taken from them. isCascade is false if the entry cannot have changed a key.
func (s *stream) rekeyedBy(ctx context.Context, e entry) (keys []move.Key, isCascade bool, err error) {
	if !s.plan.keep || !e.cascadesUpdate || !e.parent.changesKey(s.plan.key) {
		return nil, false, nil
	}
	keys, err = s.queryKeys(ctx, s.scout.conn, e.parent.childrenSQL(s.plan, entry{key: e.key}))
	return keys, true, err
}

// lookAhead reads the binlog up to its current end. It returns errDeparture if a row with original
// values has departed since the last call. It does nothing unless the target has such values.
func (s *stream) lookAhead(ctx context.Context) error {
	if s.scout == nil {
		return nil
	}
	var found *endangeredRow
	err := s.scout.tailer.CatchUp(ctx, func(ctx context.Context) error {
		txns, err := s.scout.tailer.Next(ctx)
		if err != nil || found != nil {
			return err
		}
		keys, err := s.departuresIn(ctx, txns)
		if err == nil {
			found, err = s.findOriginals(ctx, keys)
		}
		return err
	})
	if err == nil && found != nil {
		return errDeparture
	}
	return err
}

// departuresIn returns the keys from which a row may have departed.
func (s *stream) departuresIn(ctx context.Context, txns []tailer.Txn[[]entry]) (keys []move.Key, _ error) {
	for _, txn := range txns {
		for _, e := range txn.Rows {
			if e.row.departs() {
				keys = append(keys, e.row.before)
			}
			children, _, err := s.rekeyedBy(ctx, e)
			if err != nil {
				return nil, err
			}
			keys = append(keys, children...)
		}
	}
	return keys, nil
}

// applyBacklog applies all changes from the saved position to the end of the binlog as one batch.
// The scout has found a departure among them. That is harmless if the row has returned or has been
// deleted since, or if it was a new row that had only reused the key.
func (s *stream) applyBacklog(ctx context.Context, from gtid.Position) error {
	b := newBatch()
	// No position between a departure and the row's return may be saved.
	tracker, pendingXA := tailer.NewTracker(from), s.progress.PendingXA
	err := s.tailer.CatchUp(ctx, func(ctx context.Context) error {
		txns, err := s.collectNext(ctx, b)
		if err != nil {
			return err
		}
		pendingXA = advance(tracker, pendingXA, txns)
		if len(b.keys) <= maxBacklogKeys {
			return nil
		}
		if err := s.checkDepartures(ctx, b.lineage); err != nil {
			return err
		}
		return errcode.New(errcode.NotOnline, fmt.Sprintf("a row of table %s may have lost its original values, "+
			"and more than %d rows have changed since; submit the opposite change instead",
			s.GetTable(), maxBacklogKeys))
	})
	if err != nil {
		return err
	}
	if err := s.checkDepartures(ctx, b.lineage); err != nil {
		return err
	}
	if err := s.recopy(ctx, b.keys, s.copied(), b.lineage.vacated); err != nil {
		return err
	}
	s.tracker, s.progress.PendingXA = tracker, pendingXA
	return s.answerDrains(ctx, b.drains)
}

// checkDepartures fails if the target has an original value of a row that has departed and has not
// returned.
func (s *stream) checkDepartures(ctx context.Context, l *lineage) error {
	if !s.plan.keep {
		return nil
	}
	row, err := s.findOriginals(ctx, l.untraced)
	cause, remedy := "a cascade may have given it another key", "submit the opposite change instead"
	if err == nil && row == nil {
		row, err = s.findOriginals(ctx, l.displaced())
		cause = "it has got another key or shard"
		remedy = "give it this key back first, and if it has moved, the values that it had before"
	}
	if err != nil || row == nil {
		return err
	}
	return s.rowError(row.key, fmt.Errorf("%s since the cutover, so it would lose its original values of %s; %s",
		cause, strings.Join(row.columns, ", "), remedy))
}

// endangeredRow is a row of the target with the names of its columns that have original values.
type endangeredRow struct {
	key     move.Key
	columns []string
}

// findOriginals returns a committed row of the target that has one of the keys, and differs from
// what a new copy of the same row would be. It returns nil if there is none.
func (s *stream) findOriginals(ctx context.Context, keys []move.Key) (*endangeredRow, error) {
	for batch := range slices.Chunk(keys, maxKeys) {
		statements, query := s.plan.findOriginalsSQL(batch)
		if err := s.scout.conn.ExecAll(ctx, statements...); err != nil {
			return nil, err
		}
		_, rows, err := s.scout.conn.QueryAll(ctx, query)
		if err != nil {
			return nil, err
		}
		if len(rows) == 0 {
			continue
		}
		row := &endangeredRow{key: s.plan.scan.KeyOf(client.Raw(rows[0]))}
		isIntact := rows[0][len(s.plan.key):]
		for i, c := range s.plan.stashedColumns() {
			if isIntact[i].String() != "1" {
				row.columns = append(row.columns, c.Name)
			}
		}
		return row, nil
	}
	return nil, nil
}

// findOriginalsSQL returns the statements that put into the stash what a new copy of each target
// row would have: defaults, and values that were converted to the source's types and back. The
// query then returns the key of a row that differs, and for each stashed column whether it is
// equal. None of them locks a row of the target, which the stream's open transaction may hold.
func (p *plan) findOriginalsSQL(keys []move.Key) (statements []string, query string) {
	stash, atSwap := p.temporary(stashTable), p.temporary(atSwapTable)
	joinTarget := func(alias string) string {
		return " STRAIGHT_JOIN " + p.aliasedTarget() + " ON " +
			p.findTarget(func(i int, _ pair) string { return alias + "." + keyAlias(i) })
	}
	statements = []string{"DELETE FROM " + stash, p.addDefaultsSQL(stashTable, keys)}
	if len(p.lossy) > 0 {
		// Unlike an UPDATE with a join, INSERT ... SELECT reads without locks in READ COMMITTED.
		asAtCutover := "INSERT IGNORE INTO " + atSwap + " (" + p.keyAliases() + ", " +
			join(p.lossy, ", ", func(_ int, x pair) string { return value.Ident(x.from.Name) }) + ") SELECT " +
			p.keyAliases() + ", " +
			join(p.lossy, ", ", func(_ int, x pair) string { return pair{from: x.to, to: x.from}.value("t") }) +
			" FROM " + stash + " z" + joinTarget("z")
		andBack := join(p.lossy, ", ", func(_ int, x pair) string { return x.to.in("z") + " = " + x.value("b") })
		statements = append(statements, "DELETE FROM "+atSwap, p.withoutChecks(asAtCutover),
			p.withoutChecks("UPDATE IGNORE "+stash+" z JOIN "+atSwap+" b USING ("+p.keyAliases()+") SET "+andBack))
	}
	isEqual := func(_ int, c *column) string { return "(" + c.equal(c.in("t"), c.in("z")) + ")" }
	columns := p.stashedColumns()
	return statements, "SELECT " + p.targetKey() + ", " + join(columns, ", ", isEqual) + " FROM " + stash + " z" +
		joinTarget("z") + " WHERE NOT (" + join(columns, " AND ", isEqual) + ") LIMIT 1"
}

package movement

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// rowLockTimeout limits how long a row stays locked on its source.
	rowLockTimeout = 2 * time.Second
	// recopyStatementBytes is the approximate size limit of a recopy statement.
	recopyStatementBytes = 64 << 10
)

// Recopy copies differing rows again. In a merge, a row can be missing on the target if it reused a
// unique value from another source's row and its own stream was ahead.
func (s *Sessions) Recopy(
	ctx context.Context, t *move.Table, spec *reshardv1.MovedTable, found []diff.Difference,
) error {
	placement, err := t.PlacementFromProto(spec.GetOnTargets())
	if err != nil {
		return err
	}
	ranges, err := move.KeyRanges(s.Movement.GetTargets())
	if err != nil {
		return err
	}
	for _, c := range s.Targets {
		for _, sql := range applier.SessionSQL() {
			if _, err := c.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	from := s.Sources
	if spec.GetOnSources() == nil {
		from = from[:1]
	}
	into := t.WithName(s.Movement.GetTargets()[0].GetDatabase(), spec.GetInto())
	waitCtx, cancel := context.WithTimeout(ctx, CatchUpTimeout)
	defer cancel()
	// recopyRow waits for the streams while it locks a row, so they must not have a backlog.
	if err := s.WaitCaughtUp(waitCtx); err != nil {
		return err
	}
	for _, d := range found {
		if err := s.recopyRow(ctx, from, t, into, placement, ranges, d.Row); err != nil {
			return rowdata.Errorf("recopy row (%s) of %s: %w", d.Row.Printable(), t, err)
		}
	}
	return nil
}

// TargetPlacement returns the Placement and Ranges for a diff.Pair. Both are nil if any target may
// hold any row.
func (s *Sessions) TargetPlacement(
	t *move.Table, spec *reshardv1.MovedTable,
) (*move.Placement, []vindex.KeyRange, error) {
	placement, err := t.WithName(s.Movement.GetTargets()[0].GetDatabase(), spec.GetInto()).PlacementFromProto(
		spec.GetOnTargets())
	if err != nil || placement == nil || len(s.Targets) == 1 {
		return nil, nil, err
	}
	ranges, err := move.KeyRanges(s.Movement.GetTargets())
	return placement, ranges, err
}

// recopyRow copies one row again. It locks the row on the sources so that it cannot change between
// the read and the write.
func (s *Sessions) recopyRow(
	ctx context.Context, from []*client.Conn, t, into *move.Table, placement *move.Placement,
	ranges []vindex.KeyRange, key move.Key,
) (err error) {
	rowsByTarget := make([][]move.Row, len(s.Targets)) // several sources may have this key, for different targets
	for _, c := range from {
		// Avoid gap locks, and have the server release the lock if this host disappears.
		for _, sql := range []string{
			"SET SESSION wait_timeout = 10", "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN",
		} {
			if _, err := c.Exec(ctx, sql); err != nil {
				return err
			}
		}
		defer func() {
			// The lock must be released even if ctx is done.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CatchUpTimeout)
			defer cancel()
			_, rollbackErr := c.Exec(ctx, "ROLLBACK") // read-only transaction
			_, resetErr := c.Exec(ctx, "SET SESSION wait_timeout = DEFAULT")
			err = errors.Join(err, rollbackErr, resetErr)
		}()
		query := t.SelectKeysSQL(key)
		if placement != nil {
			query = placement.SelectKeysSQL(key)
		}
		_, rows, err := c.QueryAll(ctx, query+" LOCK IN SHARE MODE")
		if err != nil {
			return err
		}
		if len(rows) == 0 {
			continue
		}
		row := client.Raw(rows[0])
		found := t.RowFromText(row[:len(t.WritableColumns())])
		if placement == nil {
			for i := range rowsByTarget {
				rowsByTarget[i] = append(rowsByTarget[i], found)
			}
			continue
		}
		id, ok, err := placement.KeyspaceIDFromText(row, make([]byte, 0, 64))
		if err != nil || !ok {
			return errors.Join(err, errors.New("the row belongs to no target"))
		}
		for i, r := range ranges {
			if r.Contains(id) {
				rowsByTarget[i] = append(rowsByTarget[i], found)
			}
		}
	}
	waitCtx, cancel := context.WithTimeout(ctx, rowLockTimeout)
	defer cancel()
	// A stream that is behind would overwrite the new copy with an older version of the row. The
	// positions come from other sessions, because reading one would end the locking transaction.
	if err := s.waitCaughtUpUsing(waitCtx, s.Second.Sources); err != nil {
		return err
	}
	for i, c := range s.Targets {
		// A row that wrongly holds the same unique value also differs and is recopied separately.
		statements := slices.Collect(into.RecopySQL("INSERT IGNORE", []move.Key{key}, rowsByTarget[i],
			recopyStatementBytes))
		if move.IsHiddenFromFeeds(s.Movement) {
			statements = slices.Insert(statements, 0, move.HideTransactionSQL(move.StreamID(s.Movement, 0)))
		}
		if err := execInTxn(ctx, c, slices.Values(statements)); err != nil {
			return err
		}
	}
	return nil
}

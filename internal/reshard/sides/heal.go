package sides

import (
	"context"
	"errors"
	"fmt"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// lockedTime is how long a row may be locked on its source.
	lockedTime = 2 * time.Second
	// rowBytes is about how long a statement for one row gets.
	rowBytes = 64 << 10
)

// Heal copies rows again that differ. Where several streams write into one target, a row that has taken over a unique value from a row of another source may be missing there
// if its stream was ahead.
func (s *Sides) Heal(ctx context.Context, t *move.Table, how *reshardv1.MovedTable, found []diff.Difference) error {
	place, err := t.Placed(how.GetOnTargets())
	if err != nil {
		return err
	}
	ranges, err := s.ranges()
	if err != nil {
		return err
	}
	for _, c := range s.To {
		for _, sql := range apply.Session() {
			if _, err := c.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	from := s.From
	if how.GetOnSources() == nil {
		from = from[:1]
	}
	into := t.As(s.Movement.GetTargets()[0].GetDatabase(), how.GetInto())
	settled, cancel := context.WithTimeout(ctx, SettleTime)
	defer cancel()
	if err := s.Settle(settled); err != nil {
		return err
	}
	for _, d := range found {
		if err := s.healRow(ctx, from, t, into, place, ranges, d.Row); err != nil {
			return fmt.Errorf("copy the row (%s) of %s again: %w", d.Row.Legible(), t, err)
		}
	}
	return nil
}

// ranges are the keys that the targets have.
func (s *Sides) ranges() (out []vindex.KeyRange, err error) {
	out = make([]vindex.KeyRange, len(s.To))
	for i, e := range s.Movement.GetTargets() {
		if out[i], err = vindex.ParseShardName(e.GetShard()); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// Homes says where the rows of a table belong, and which of them each target is to have, for diff.Pair; nil if each may be on any.
func (s *Sides) Homes(t *move.Table, how *reshardv1.MovedTable) (*move.Placement, []vindex.KeyRange, error) {
	place, err := t.As(s.Movement.GetTargets()[0].GetDatabase(), how.GetInto()).Placed(how.GetOnTargets())
	if err != nil || place == nil || len(s.To) == 1 {
		return nil, nil, err
	}
	ranges, err := s.ranges()
	return place, ranges, err
}

// healRow copies one row again. It is locked on the source meanwhile, so that nobody changes it between the look and the write.
func (s *Sides) healRow(ctx context.Context, from []*client.Conn, t, into *move.Table, place *move.Placement, ranges []vindex.KeyRange, at move.Place) (err error) {
	now := make([][]move.Row, len(s.To)) // several sources may each have a row of that key, for another target
	for _, c := range from {
		// Only the row is locked, not the gap beside it, and not for longer if this host vanishes.
		for _, sql := range []string{"SET SESSION wait_timeout = 10", "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN"} {
			if _, err := c.Exec(ctx, sql); err != nil {
				return err
			}
		}
		defer func() {
			ctx := context.WithoutCancel(ctx)
			_, ended := c.Exec(ctx, "ROLLBACK") // nothing was changed there
			_, back := c.Exec(ctx, "SET SESSION wait_timeout = DEFAULT")
			err = errors.Join(err, ended, back)
		}()
		query := t.ReadOnly(at)
		if place != nil {
			query = place.ReadOnly(at)
		}
		_, rows, err := c.QueryAll(ctx, query+" LOCK IN SHARE MODE")
		if err != nil {
			return err
		}
		if len(rows) == 0 {
			continue
		}
		row := client.Raw(rows[0])
		found := t.RowOfText(row[:len(t.Written())])
		if place == nil {
			for i := range now {
				now[i] = append(now[i], found)
			}
			continue
		}
		id, ok, err := place.IDOfText(row, make([]byte, 0, 64))
		if err != nil || !ok {
			return errors.Join(err, errors.New("it belongs to no target"))
		}
		for i, r := range ranges {
			if r.Contains(id) {
				now[i] = append(now[i], found)
			}
		}
	}
	bounded, cancel := context.WithTimeout(ctx, lockedTime)
	defer cancel()
	if err := s.settleBy(bounded, s.Second.From); err != nil {
		return err
	}
	for i, c := range s.To {
		// What has the same unique value, and should not, differs too and is copied again.
		if err := write(ctx, c, into.Renew("INSERT IGNORE", []move.Place{at}, now[i], rowBytes)); err != nil {
			return err
		}
	}
	return nil
}

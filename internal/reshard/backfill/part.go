package backfill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// lockTries is how often one row is waited for, a second each time; lockPause is what others get in between: they may wait for this session, on another server.
	lockTries, lockPause = 50, 50 * time.Millisecond
	// errLockWait, errDeadlock and errNoWait are the servers' answers to who does not get a lock.
	errLockWait, errDeadlock, errNoWait = 1205, 1213, 3572
	// chases is how often a row is looked for that has another primary key each time it is to be locked.
	chases = 100
)

// owned is one of the owner's rows, with its lookup row and the place of that one's home.
type owned struct {
	at move.Place
	entry
	home int
}

// part adds the lookup rows of the next rows, and returns the last of them; nil at the end of the table.
//
// The rows are read without locks, and then locked by their keys. A range would have those in it too that are being inserted, at the end of a table without a break; these bring their lookup rows along.
// One that is coming from another key is found there, or by the next walk.
func (f *filler) part(ctx context.Context, at done) (move.Place, error) {
	_, last, err := f.conn.QueryAll(ctx, f.own.Next(at.After, part))
	if err != nil {
		return nil, err
	}
	r := move.Range{After: at.After}
	if len(last) > 0 {
		r.Upto = f.own.PlaceOf(client.Raw(last[0]))
	}
	rows, err := f.read(ctx, f.pick.Rows(r))
	if err != nil {
		return nil, err
	}
	f.rows += int64(len(rows))
	if at.Walks > 0 {
		if rows, err = f.doubtful(ctx, rows); err != nil {
			return nil, err
		}
	}
	if err := f.chase(ctx, r, rows); err != nil {
		return nil, err
	}
	return r.Upto, f.reigns(ctx, f.conn)
}

// doubtful leaves out the rows whose home has all that it should have of them: gateways keep a lookup row that is there, so nothing needs to be locked for it.
func (f *filler) doubtful(ctx context.Context, rows []owned) ([]owned, error) {
	whole := make([]bool, len(f.homes))
	for i, list := range f.byHome(rows) {
		if len(list) == 0 {
			continue
		}
		n, err := f.count(ctx, f.homes[i], list...)
		if err := cmp.Or(f.reigns(ctx, f.homes[i]), err); err != nil {
			return nil, err
		}
		whole[i] = n == len(list)
	}
	return slices.DeleteFunc(rows, func(row owned) bool { return whole[row.home] }), nil
}

// byHome are the lookup rows of some rows, each once, for each of the homes.
func (f *filler) byHome(rows []owned) [][]entry {
	lists, listed := make([][]entry, len(f.homes)), make(map[entry]bool, len(rows))
	for _, row := range rows {
		if !listed[row.entry] {
			lists[row.home], listed[row.entry] = append(lists[row.home], row.entry), true
		}
	}
	return lists
}

// chase adds the lookup rows of rows that were seen in a range, as far as they still are in it, under whatever key.
func (f *filler) chase(ctx context.Context, r move.Range, rows []owned) error {
	for try := 0; len(rows) > 0; try++ {
		if try == chases {
			return fmt.Errorf("a row of %s, last seen at (%s), had another primary key each of the %d times that it was to be locked: stop what changes it", f.owner, rows[0].at, chases)
		}
		lacking := make(map[entry]bool, len(rows))
		for _, row := range rows {
			lacking[row.entry] = true
		}
		covered, err := f.cover(ctx, rows)
		if err != nil {
			return err
		}
		for _, row := range covered {
			delete(lacking, row.entry)
		}
		if len(lacking) == 0 {
			break
		}
		if rows, err = f.read(ctx, f.pick.Rows(r)); err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(row owned) bool { return !lacking[row.entry] })
	}
	return nil
}

// cover adds the lookup rows of what is in the places of some rows now, and returns that. Of a busy table many rows may never be free all at once, so they are halved then.
func (f *filler) cover(ctx context.Context, rows []owned) ([]owned, error) {
	for try := 1; ; try++ {
		covered, err := f.once(ctx, rows)
		answer, ok := errors.AsType[*wire.MySQLError](err)
		switch {
		case !ok || !slices.Contains([]uint16{errLockWait, errDeadlock, errNoWait}, answer.Errno):
			return covered, err
		case len(rows) > 1:
			if covered, err = f.cover(ctx, rows[:len(rows)/2]); err != nil {
				return nil, err
			}
			more, err := f.cover(ctx, rows[len(rows)/2:])
			return append(covered, more...), err
		case try == lockTries:
			return nil, fmt.Errorf("the row (%s) of %s, or its lookup row, stays locked: end the transaction that has it: %w", rows[0].at, f.owner, err)
		}
		if err := pause(ctx, lockPause); err != nil {
			return nil, err
		}
	}
}

// once is one try of cover. As long as the rows are locked nobody takes their lookup rows away. Only a single row is waited for: then no other is kept from applications meanwhile.
func (f *filler) once(ctx context.Context, rows []owned) (covered []owned, err error) {
	if _, err := f.conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	defer func() {
		_, ended := f.conn.Exec(ctx, "ROLLBACK") // nothing was changed there
		err = errors.Join(err, ended)
	}()
	lock := " FOR SHARE"
	if f.conn.IsMariaDB() {
		lock = " LOCK IN SHARE MODE"
	}
	if len(rows) > 1 {
		lock += " NOWAIT"
	}
	places := make([]move.Place, len(rows))
	for i, row := range rows {
		places[i] = row.at
	}
	if covered, err = f.read(ctx, f.pick.RowsAt(places...)+lock); err != nil {
		return nil, err
	}
	for i, list := range f.byHome(covered) {
		if err := f.add(ctx, f.homes[i], list); err != nil {
			return nil, err
		}
	}
	return covered, nil
}

// read returns those rows of a query of f.pick that are to have a lookup row.
func (f *filler) read(ctx context.Context, query string) ([]owned, error) {
	_, rows, err := f.conn.QueryAll(ctx, query)
	if err != nil {
		return nil, err
	}
	out := make([]owned, 0, len(rows))
	for _, row := range rows {
		raw := client.Raw(row)
		e, home, err := f.entry(raw)
		if err != nil {
			return nil, run.NeverHeals(err)
		}
		if home >= 0 {
			out = append(out, owned{f.own.PlaceOf(raw), e, home})
		}
	}
	return out, nil
}

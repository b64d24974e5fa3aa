package undo

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/undo"
	"github.com/pelorusdb/pelorus/internal/undo/rowimage"
)

const (
	// MariaDB turns a list of 1,000 values into a subquery, which may not use the index.
	maxBatchRows, maxBatchBytes = 999, 1 << 20
	// maxKeylessBatchRows is lower, because each value is a condition of its own.
	maxKeylessBatchRows = 100
	// maxSingleUpdates is the most rows of a table that are updated one by one by choice.
	maxSingleUpdates = 100
)

// row is a changed row with its present state.
type row struct {
	*undo.Change
	// current is an image like the others, with NULL for the columns that are not compared.
	current []byte
	// skipped is true for a conflict that stays. pending is true while the row must be written.
	skipped, pending bool
}

// anyImage returns an image that has the row's key.
func (r *row) anyImage() []byte {
	if r.Before != nil {
		return r.Before
	}
	return r.After
}

// reversal is one attempt to bring rows back to their images from before a transaction.
type reversal struct {
	session    *session
	tables     []*table
	onConflict undov1.OnConflict
	dryRun     bool
	shown      int

	reports []*undov1.TableUndo
	notes   []string
	// firedTriggers and warned are true once a write may have stored something else than it said.
	firedTriggers, warned bool
}

func (r *reversal) run(ctx context.Context) error {
	// READ COMMITTED locks no gaps, so clients can insert beside the missing rows meanwhile.
	err := r.session.execAll(ctx, rowimage.SessionSQL, "SET foreign_key_checks = 0, transaction_mode = 'atomic'",
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	if err != nil {
		return err
	}
	for _, t := range r.tables {
		note, err := t.define(ctx, r.session)
		if err != nil {
			return err
		}
		if note != "" {
			r.notes = append(r.notes, note)
		}
		if t.hasTriggers {
			r.notes = append(r.notes, fmt.Sprintf("the triggers of %s fire for the restored rows", t))
		}
	}

	// A transaction also keeps a dry run on the primaries.
	if err := r.session.execAll(ctx, "BEGIN"); err != nil {
		return err
	}
	var conflicts uint64
	var checks []keyCheck
	for _, t := range r.tables {
		t.rows = make([]*row, len(t.Changes))
		for i, change := range t.Changes {
			t.rows[i] = &row{Change: change}
		}
		if err := r.read(ctx, t); err != nil {
			return fmt.Errorf("read table %s: %w", t, err)
		}
		report := r.classify(t)
		r.reports = append(r.reports, report)
		conflicts += report.GetConflicts()
		if t.isKeyless() && report.GetConflicts() > 0 {
			r.notes = append(r.notes, fmt.Sprintf("%s has no key, so its conflicts may be rows that an earlier "+
				"undo has restored; each run with --on-conflict overwrite adds them again", t))
		}
		checks = append(checks, t.keyChecks()...)
	}
	if conflicts > 0 && r.onConflict == undov1.OnConflict_ON_CONFLICT_UNSPECIFIED {
		return refusef("%s changed again since; choose --on-conflict skip to keep such rows, or overwrite",
			prose.Count(conflicts, "row"))
	}
	for _, check := range checks {
		if err := check.checkAdoption(r.tables); err != nil {
			return err
		}
	}
	if r.dryRun {
		return nil
	}
	if err := r.restore(ctx); err != nil {
		return err
	}
	for _, check := range checks {
		if err := check.run(ctx, r.session); err != nil {
			return fmt.Errorf("check foreign key %s of %s: %w", check.name, check.child, err)
		}
	}
	return r.session.execAll(ctx, "COMMIT")
}

// batches divides rows so that each statement and result stays small.
func (t *table) batches(rows []*row) iter.Seq[[]*row] {
	most := maxBatchRows
	if t.isKeyless() {
		most = maxKeylessBatchRows
	}
	return func(yield func([]*row) bool) {
		start, size := 0, 0
		for i, r := range rows {
			size += max(len(r.Before), len(r.After))
			isFull := i+1-start == most || size >= maxBatchBytes
			if !isFull && i < len(rows)-1 {
				continue
			}
			if !yield(rows[start : i+1]) {
				return
			}
			start, size = i+1, 0
		}
	}
}

// read sets the current image of each row, and unless this is a dry run, locks it.
func (r *reversal) read(ctx context.Context, t *table) error {
	selected := make([]string, len(t.compared))
	for n, i := range t.compared {
		selected[n] = rowimage.Selected(t.Columns[i])
	}
	// claimed counts the identical rows of a keyless table that earlier changes have matched.
	claimed := map[string]int{}
	values := make([]rowimage.Value, len(t.Columns))
	for batch := range t.batches(t.rows) {
		keys := make([][]rowimage.Value, len(batch))
		for n, one := range batch {
			keys[n] = decode(one.anyImage())
		}
		sql := t.appendWhere([]byte("SELECT "+strings.Join(selected, ",")+" FROM "+t.sqlName()), keys)
		if !r.dryRun {
			sql = append(sql, " FOR UPDATE"...)
		}
		found, err := r.session.query(ctx, sql)
		if err != nil {
			return err
		}
		images := map[string][]byte{}
		copies := map[string]int{}
		for _, result := range found {
			for n, i := range t.compared {
				values[i] = rowimage.FromText(t.Columns[i], result[n].Text)
			}
			var image []byte
			for _, v := range values {
				image = rowimage.Append(image, v)
			}
			key := undo.KeyOf(values, t.identity())
			images[key] = image
			copies[key]++
		}
		for n, one := range batch {
			key := undo.KeyOf(keys[n], t.identity())
			one.current = images[key]
			if !t.isKeyless() {
				continue
			}
			claimed[key]++
			if claimed[key] > copies[key] {
				one.current = nil
			}
		}
	}
	return nil
}

// classify decides what happens to each row, and describes that.
func (r *reversal) classify(t *table) *undov1.TableUndo {
	var inserted, updated, deleted, restored, conflicts uint64
	var changed, conflicting []*undov1.Example
	for _, one := range t.rows {
		before, current := decode(one.Before), decode(one.current)
		// Without a key, no row can be recognized as the restored one.
		if !t.isKeyless() && t.equal(current, before) {
			restored++
			continue
		}
		isConflict := !t.equal(current, decode(one.After))
		examples := &changed
		if isConflict {
			conflicts++
			examples = &conflicting
		}
		if len(*examples) < r.shown {
			*examples = append(*examples, &undov1.Example{
				Conflict: &isConflict, Before: t.display(before, t.compared), Current: t.display(current, t.compared),
			})
		}
		one.skipped = isConflict && r.onConflict != undov1.OnConflict_ON_CONFLICT_OVERWRITE
		if t.isKeyless() && before != nil { // an identical row stays beside the restored one
			one.current = nil
			current = nil
		}
		one.pending = !one.skipped && (before != nil || current != nil)
		switch {
		case !one.pending:
		case current == nil:
			inserted++
		case before == nil:
			deleted++
		default:
			updated++
		}
	}
	examples := slices.Concat(conflicting, changed)
	return &undov1.TableUndo{
		Count: &undov1.TableCount{
			Database: &t.database, Table: &t.name, Inserted: &inserted, Updated: &updated, Deleted: &deleted,
		},
		Restored: &restored, Conflicts: &conflicts, Columns: t.namesOf(t.compared),
		Examples: examples[:min(len(examples), r.shown)],
	}
}

// restore writes the rows. No session can turn triggers off, and the images already include what
// they did the first time. So tables with triggers go first, and each later step starts from the
// rows as the triggers have left them.
func (r *reversal) restore(ctx context.Context) error {
	ordered := slices.Concat(
		slices.DeleteFunc(slices.Clone(r.tables), func(t *table) bool { return !t.hasTriggers }),
		slices.DeleteFunc(slices.Clone(r.tables), func(t *table) bool { return t.hasTriggers }))
	// The second pass puts back what triggers have changed in the rows of the first.
	for range 2 {
		for _, t := range ordered {
			if err := r.refresh(ctx, t); err != nil {
				return err
			}
			if err := r.write(ctx, t); err != nil {
				return explainWriteError(t, err)
			}
		}
	}
	for _, t := range ordered {
		if err := r.refresh(ctx, t); err != nil {
			return err
		}
		differing := t.pendingRows(func(*row) bool { return true })
		switch {
		case len(differing) == 0:
		case r.warned:
			return refusef("the present definition of %s cannot hold the earlier values of %s", t,
				prose.Count(len(differing), "row"))
		default:
			r.notes = append(r.notes,
				fmt.Sprintf("triggers have left other values in %s of %s", prose.Count(len(differing), "row"), t))
		}
	}
	return nil
}

// refresh reads the rows again if a write may have had other effects than it said.
func (r *reversal) refresh(ctx context.Context, t *table) error {
	if t.isKeyless() || !r.firedTriggers && !r.warned {
		return nil
	}
	if err := r.read(ctx, t); err != nil {
		return fmt.Errorf("read table %s: %w", t, err)
	}
	for _, one := range t.rows {
		one.pending = !one.skipped && !t.equal(decode(one.current), decode(one.Before))
	}
	return nil
}

func (t *table) pendingRows(selects func(*row) bool) (rows []*row) {
	for _, one := range t.rows {
		if one.pending && selects(one) {
			rows = append(rows, one)
		}
	}
	return rows
}

// explainWriteError turns the errors that the rows themselves cause into refusals.
func explainWriteError(t *table, err error) error {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if fromServer && errno.Is(err, errno.DuplicateEntry) {
		return refusef("another row of %s has taken a unique value (%s); change that row first", t, my.Message)
	}
	return fmt.Errorf("write table %s: %w", t, err)
}

// write writes the pending rows. Deletions go first, because they free unique values.
func (r *reversal) write(ctx context.Context, t *table) error {
	deletions := t.pendingRows(func(one *row) bool { return one.Before == nil })
	insertions := t.pendingRows(func(one *row) bool { return one.current == nil })
	updates := t.pendingRows(func(one *row) bool { return one.Before != nil && one.current != nil })
	if err := r.delete(ctx, t, deletions); err != nil {
		return err
	}
	// Replacing rows takes two statements for a thousand, and lets rows exchange unique values. But
	// it would fire the wrong triggers, and reset newer columns.
	mayReplace := !t.hasTriggers && !t.hasNewColumns
	if !mayReplace || len(updates) <= maxSingleUpdates {
		var err error
		updates, err = r.update(ctx, t, updates)
		if isDuplicate := errno.Is(err, errno.DuplicateEntry); err != nil && !(isDuplicate && mayReplace) {
			return err
		}
	}
	if err := r.delete(ctx, t, updates); err != nil {
		return err
	}
	for batch := range t.batches(slices.Concat(updates, insertions)) {
		sql := []byte("INSERT INTO " + t.sqlName() + " (" + identList(t.namesOf(t.stored)) + ") VALUES ")
		for n, one := range batch {
			if n > 0 {
				sql = append(sql, ',')
			}
			sql = t.appendTuple(sql, decode(one.Before), t.stored)
		}
		if err := r.exec(ctx, t, sql); err != nil {
			return err
		}
	}
	for _, one := range t.rows {
		one.pending = false
	}
	return nil
}

func (r *reversal) exec(ctx context.Context, t *table, sql []byte) error {
	warned, err := r.session.write(ctx, sql)
	if warned && t.isKeyless() { // its rows cannot be compared afterward
		return refusef("the present definition of %s may not hold the earlier values", t)
	}
	r.warned = r.warned || warned
	r.firedTriggers = r.firedTriggers || t.hasTriggers
	return err
}

func (r *reversal) delete(ctx context.Context, t *table, rows []*row) error {
	batches := t.batches(rows)
	suffix := ""
	if t.isKeyless() { // each change stands for one of several identical rows
		batches = slices.Chunk(rows, 1)
		suffix = " LIMIT 1"
	}
	for batch := range batches {
		keys := make([][]rowimage.Value, len(batch))
		for n, one := range batch {
			keys[n] = decode(one.current)
		}
		sql := t.appendWhere([]byte("DELETE FROM "+t.sqlName()), keys)
		if err := r.exec(ctx, t, append(sql, suffix...)); err != nil {
			return err
		}
	}
	return nil
}

// update updates rows one by one. If some keep each other from their unique values, it returns them
// with the error.
func (r *reversal) update(ctx context.Context, t *table, rows []*row) (blocked []*row, _ error) {
	for len(rows) > 0 {
		var duplicate error
		blocked = nil
		// In the opposite order of the transaction, each row usually finds its value free.
		for _, one := range slices.Backward(rows) {
			before, current := decode(one.Before), decode(one.current)
			sql := []byte("UPDATE " + t.sqlName())
			separator := " SET "
			for _, i := range t.stored {
				if !before[i].Equal(current[i]) || slices.Contains(t.automatic, i) {
					sql = append(sql, separator+value.Ident(t.Columns[i].GetName())+" = "...)
					sql = rowimage.AppendLiteral(sql, t.Columns[i], before[i])
					separator = ", "
				}
			}
			err := r.exec(ctx, t, t.appendWhere(sql, [][]rowimage.Value{current}))
			if errno.Is(err, errno.DuplicateEntry) {
				duplicate = err
				blocked = append(blocked, one)
			} else if err != nil {
				return nil, err
			}
		}
		if len(blocked) == len(rows) {
			return blocked, duplicate
		}
		rows = blocked
	}
	return nil, nil
}

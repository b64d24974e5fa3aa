package undo

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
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
	// stays is true if the row exists both before and after the undo.
	stays bool
	// isRebased is true if Before has values of a later write. See rebase.
	isRebased bool
}

// keysOf returns the values of anyImage for each row.
func keysOf(rows []*row) [][]rowimage.Value {
	keys := make([][]rowimage.Value, len(rows))
	for n, one := range rows {
		keys[n] = decode(one.anyImage())
	}
	return keys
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
	// keptChanges is UndoRequest.keep_trigger_changes.
	keptChanges []string
	catalogs    *catalogs
	// checkNames is the result of guardNames.
	checkNames func(context.Context) error

	reports []*undov1.TableUndo
	notes   []string
	watches []*watch
	// warned is true once a server has reported that a write has altered a value.
	warned bool
}

func (r *reversal) run(ctx context.Context) error {
	err := r.session.execAll(ctx, rowimage.SessionSQL, "SET foreign_key_checks = 0, transaction_mode = 'atomic'")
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
	}
	if err := r.loadTriggers(ctx); err != nil {
		return err
	}

	// READ COMMITTED locks no gaps, so clients can insert beside the missing rows meanwhile. But
	// they must not insert into a table whose checksum shows what a trigger has written.
	isolation := "READ COMMITTED"
	if writers := r.triggers(func(x *trigger) bool { return len(x.targets) > 0 }); len(writers) > 0 {
		isolation = "REPEATABLE READ"
	}
	// A transaction also keeps a dry run on the primaries.
	if err := r.session.execAll(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL "+isolation, "BEGIN"); err != nil {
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
		if err := t.checkSameTriggers(ctx, r.session); err != nil {
			return err
		}
		report := r.classify(t)
		r.reports = append(r.reports, report)
		conflicts += report.GetConflicts()
		if t.isKeyless() && report.GetConflicts() > 0 {
			r.notes = append(r.notes, fmt.Sprintf("%s has no key, so its conflicts may be rows that an earlier "+
				"undo has restored; each run with --on-conflict overwrite adds them again", t))
		}
		needed, err := t.keyChecks()
		if err != nil {
			return err
		}
		checks = append(checks, needed...)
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
		return r.predictTriggers()
	}
	if err := r.restore(ctx); err != nil {
		return err
	}
	for _, check := range checks {
		if err := check.run(ctx, r.session); err != nil {
			return fmt.Errorf("check foreign key %s of %s: %w", check.name, check.child, err)
		}
	}
	if err := r.checkNames(ctx); err != nil {
		return err
	}
	r.noteFiredTriggers()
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

// read sets the current image of each row, and unless this is a dry run, locks it. For a table
// without a key, it also sets t.copies.
func (r *reversal) read(ctx context.Context, t *table) error {
	selected := make([]string, len(t.compared))
	for n, i := range t.compared {
		selected[n] = t.selected(i)
	}
	// claimed counts the identical rows of a keyless table that earlier changes have matched.
	claimed := map[string]int{}
	t.copies = map[string]int{}
	values := make([]rowimage.Value, len(t.Columns))
	for batch := range t.batches(t.rows) {
		keys := keysOf(batch)
		// This read's metadata lock keeps a view out of the table's place until the commit.
		sql := t.appendWhere([]byte("SELECT "+strings.Join(selected, ",")+" FROM "+t.sqlName()+move.NoView), keys)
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
			key := undo.KeyOf(values, t.identity())
			images[key] = encode(values)
			copies[key]++
		}
		for n, one := range batch {
			key := undo.KeyOf(keys[n], t.identity())
			one.current = images[key]
			if !t.isKeyless() {
				continue
			}
			t.copies[key] = copies[key]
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
	totals := r.totalsTrigger(t)
	for _, one := range t.rows {
		t.rebase(one, totals == nil)
		before, current := decode(one.Before), decode(one.current)
		one.stays = !t.isKeyless() && before != nil && current != nil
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
	if t.writesRebased() {
		r.notes = append(r.notes, fmt.Sprintf("later changes of other columns of %s stay", t))
	}
	if totals != nil && conflicts > 0 {
		r.notes = append(r.notes, fmt.Sprintf("a later change of any column of %s is a conflict, because %s may "+
			"compute other rows of the transaction from it", t, totals))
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

// restore writes the rows, and returns a refusal unless the result is the earlier state. The images
// already include what triggers did the first time. So tables with triggers go first, and each
// later step starts from the rows as the triggers have left them.
func (r *reversal) restore(ctx context.Context) error {
	ordered := slices.Concat(
		slices.DeleteFunc(slices.Clone(r.tables), func(t *table) bool { return len(t.triggers) == 0 }),
		slices.DeleteFunc(slices.Clone(r.tables), func(t *table) bool { return len(t.triggers) > 0 }))
	wantedCopies := map[*table]map[string]int{}
	for _, t := range ordered {
		wantedCopies[t] = t.copiesAfterWrite()
	}
	// The second pass puts back what triggers have changed in the rows of the first.
	for range 2 {
		for _, t := range ordered {
			// Without a key, nothing tells which row a trigger has changed.
			if !t.isKeyless() && len(r.firedOn(t)) > 0 {
				if err := r.refresh(ctx, t); err != nil {
					return err
				}
			}
			if err := r.write(ctx, t); err != nil {
				return explainWriteError(t, err)
			}
		}
	}
	for _, t := range ordered {
		if err := r.checkRestored(ctx, t, wantedCopies[t]); err != nil {
			return err
		}
	}
	return r.checkWatches(ctx)
}

// firedOn returns the triggers that have fired and may have changed the transaction's rows of t.
func (r *reversal) firedOn(t *table) []*trigger {
	return r.triggers(func(x *trigger) bool { return x.fired && x.mayChangeRowsOf(t) })
}

// refresh reads the rows of a table with a key again, and makes those pending that need a write.
func (r *reversal) refresh(ctx context.Context, t *table) error {
	if err := r.read(ctx, t); err != nil {
		return fmt.Errorf("read table %s: %w", t, err)
	}
	for _, one := range t.rows {
		one.pending = !one.skipped && !t.equal(decode(one.current), decode(one.Before))
	}
	return nil
}

// copiesAfterWrite returns what t.copies must be once the pending rows are written.
func (t *table) copiesAfterWrite() map[string]int {
	if !t.isKeyless() {
		return nil
	}
	copies := maps.Clone(t.copies)
	insertions, _, deletions := t.pendingWrites()
	for _, values := range keysOf(insertions) {
		copies[undo.KeyOf(values, t.identity())]++
	}
	for _, values := range keysOf(deletions) {
		copies[undo.KeyOf(values, t.identity())]--
	}
	return copies
}

// checkRestored reads the rows of t once more, and returns a refusal if any differs from its
// earlier image. The absence of warnings proves nothing: a server silently rounds a time, or stores
// the string '00742' as the number 742.
func (r *reversal) checkRestored(ctx context.Context, t *table, wantedCopies map[string]int) error {
	if err := r.refresh(ctx, t); err != nil {
		return err
	}
	var differing []*row
	for _, one := range t.rows {
		if t.isKeyless() {
			key := undo.KeyOf(decode(one.anyImage()), t.identity())
			one.pending = t.copies[key] != wantedCopies[key]
		}
		if one.pending {
			differing = append(differing, one)
		}
	}
	if len(differing) == 0 {
		return nil
	}
	rows := prose.Count(len(differing), "row")
	example := t.describeDifference(differing[0])
	triggers := r.firedOn(t)
	isKept := r.keepsChangesIn(t.database, t.name)
	switch {
	case len(triggers) == 0, isKept && r.warned:
		return refusef("the present definition of %s cannot hold the earlier values of %s (%s)", t, rows, example)
	case !isKept:
		return refuseChange(triggers, fmt.Sprintf("%s of %s that the undo restores (%s)", rows, t, example), t.String())
	}
	r.notes = append(r.notes, fmt.Sprintf("triggers have left other values in %s of %s", rows, t))
	return nil
}

// describeDifference says how a row that has just been read differs from its earlier image.
func (t *table) describeDifference(one *row) string {
	before, current := decode(one.Before), decode(one.current)
	name := "row " + prose.Clip(strings.Join(t.display(decode(one.anyImage()), t.identity()), ", "), 200)
	switch {
	case before == nil:
		return name + " would stay"
	case current == nil:
		return name + " would be missing"
	}
	for _, i := range t.compared {
		if c := t.Columns[i]; !sameValue(c, before[i], current[i]) {
			return fmt.Sprintf("in %s, column %s would be %s instead of %s", name, c.GetName(),
				rowimage.Display(c, current[i]), rowimage.Display(c, before[i]))
		}
	}
	return name + " would have another number of copies"
}

// explainWriteError turns the errors that the rows themselves cause into refusals.
func explainWriteError(t *table, err error) error {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if fromServer && errno.Is(err, errno.DuplicateEntry) {
		return refusef("another row of %s has taken a unique value (%s); change that row first", t, my.Message)
	}
	fired := slices.DeleteFunc(slices.Clone(t.triggers), func(x *trigger) bool { return !x.fired })
	mayPassLater := errno.IsTransient(err) || errno.Is(err, errno.Deadlock)
	if fromServer && len(fired) > 0 && !mayPassLater {
		return refusef("a write to %s, which fires %s, has failed: %s", t, listTriggers(fired), my.Message)
	}
	// For example, a CHECK constraint relates a restored column to one that has changed since.
	if fromServer && t.writesRebased() && !mayPassLater {
		return refusef("a write to %s, whose rows keep later values of other columns, has failed: %s", t, my.Message)
	}
	return fmt.Errorf("write table %s: %w", t, err)
}

// mayReplace reports whether deleting a row and inserting it again may stand for an update. It
// would fire the wrong triggers, and reset the values that the images lack.
func (t *table) mayReplace() bool {
	hasOtherValues := len(t.newColumns) > 0 || t.hasOriginals
	return !t.hasTrigger(onInsert) && !t.hasTrigger(onDelete) && !hasOtherValues
}

// prefersReplace reports whether n rows are replaced without trying to update them. Replacing takes
// two statements for a thousand rows, and fires no trigger on UPDATE.
func (t *table) prefersReplace(n int) bool {
	return t.mayReplace() && (n > maxSingleUpdates || t.hasTrigger(onUpdate))
}

// pendingWrites divides the pending rows by what they need.
func (t *table) pendingWrites() (insertions, updates, deletions []*row) {
	for _, one := range t.rows {
		switch {
		case !one.pending:
		case one.Before == nil:
			deletions = append(deletions, one)
		case one.current == nil:
			insertions = append(insertions, one)
		default:
			updates = append(updates, one)
		}
	}
	return insertions, updates, deletions
}

// firstWrites reports whether the pending rows make write fire the triggers of an event.
func (t *table) firstWrites(event string) bool {
	insertions, updates, deletions := t.pendingWrites()
	switch event {
	case onInsert:
		return len(insertions) > 0
	case onDelete:
		return len(deletions) > 0
	}
	return t.writesRebased() || len(updates) > 0 && !t.prefersReplace(len(updates))
}

// write writes the pending rows. Deletions go first, because they free unique values.
func (r *reversal) write(ctx context.Context, t *table) error {
	insertions, updates, deletions := t.pendingWrites()
	if err := r.delete(ctx, t, deletions); err != nil {
		return err
	}
	if !t.prefersReplace(len(updates)) {
		var err error
		updates, err = r.update(ctx, t, updates)
		// Replacing also lets rows exchange unique values.
		if isDuplicate := errno.Is(err, errno.DuplicateEntry); err != nil && !(isDuplicate && t.mayReplace()) {
			return err
		}
	}
	// A rebased row is never replaced. A query does not return every value exactly, such as a date
	// inside JSON, and a trigger on UPDATE must see the new combination of values.
	rebased := slices.DeleteFunc(slices.Clone(updates), func(one *row) bool { return !one.isRebased })
	replaced := slices.DeleteFunc(updates, func(one *row) bool { return one.isRebased })
	if err := r.delete(ctx, t, replaced); err != nil {
		return err
	}
	if _, err := r.update(ctx, t, rebased); err != nil {
		return err
	}
	for batch := range t.batches(slices.Concat(replaced, insertions)) {
		sql := []byte("INSERT INTO " + t.sqlName() + " (" + identList(t.namesOf(t.stored)) + ") VALUES ")
		for n, one := range batch {
			if n > 0 {
				sql = append(sql, ',')
			}
			sql = t.appendTuple(sql, decode(one.Before), t.stored)
		}
		if err := r.exec(ctx, t, onInsert, sql); err != nil {
			return err
		}
	}
	for _, one := range t.rows {
		one.pending = false
	}
	return nil
}

// exec runs a write to t, which fires the triggers of an event.
func (r *reversal) exec(ctx context.Context, t *table, event string, sql []byte) error {
	if err := r.beforeWrite(ctx, t, event); err != nil {
		return err
	}
	warned, err := r.session.write(ctx, sql)
	r.warned = r.warned || warned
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
		if err := r.exec(ctx, t, onDelete, append(sql, suffix...)); err != nil {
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
			// Only an assignment keeps ON UPDATE CURRENT_TIMESTAMP from changing a newer column.
			for _, c := range t.newColumns {
				if c.isAutomatic {
					sql = append(sql, separator+value.Ident(c.name)+" = "+value.Ident(c.name)...)
					separator = ", "
				}
			}
			err := r.exec(ctx, t, onUpdate, t.appendWhere(sql, [][]rowimage.Value{current}))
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

package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxDeadlockAttempts limits the attempts of a statement that deadlocks with a stream.
	maxDeadlockAttempts = 20
	// conflictPageSize is the number of conflict keys processed at a time.
	conflictPageSize = 500
	// maxCutoverConflicts limits the conflict keys that may remain when writes are stopped, because
	// writes wait while those rows are recopied. Below targetCutoverConflicts, another pass is not
	// worthwhile.
	maxCutoverConflicts, targetCutoverConflicts = 5000, 50
	// maxConflictPasses limits the passes of ReduceConflicts, since applications keep causing new
	// conflicts.
	maxConflictPasses = 10
)

// updateAllConflicts applies a statement to the conflict keys of all targets.
func (s *Sessions) updateAllConflicts(ctx context.Context, change func(move.ConflictRange) string) error {
	return cmp.Or(shards.ForEach(ctx, len(s.Targets), func(at int) error {
		return s.updateTargetConflicts(ctx, at, change)
	})...)
}

// updateTargetConflicts applies a statement to the conflict keys of one target.
func (s *Sessions) updateTargetConflicts(ctx context.Context, at int, change func(move.ConflictRange) string) error {
	return s.eachStream(at, func(stream string) error { return updateConflicts(ctx, s.Targets[at], stream, change) })
}

// eachStream calls do for each stream into a target.
func (s *Sessions) eachStream(at int, do func(stream string) error) error {
	for _, source := range s.sourcesOf[at] {
		if err := do(move.StreamID(s.Movement, source)); err != nil {
			return err
		}
	}
	return nil
}

// execRetryingDeadlocks runs a statement on a target and retries it if it deadlocks with a stream.
func execRetryingDeadlocks(ctx context.Context, c *client.Conn, sql string) (affected uint64, err error) {
	for attempt := 1; ; attempt++ {
		ok, err := c.Exec(ctx, sql)
		if !errno.Is(err, errno.Deadlock) || attempt == maxDeadlockAttempts {
			return ok.Affected, err
		}
	}
}

// updateConflicts applies a statement to all conflict keys of a stream, in batches.
func updateConflicts(ctx context.Context, c *client.Conn, stream string, change func(move.ConflictRange) string) error {
	for r := (move.ConflictRange{Stream: stream}); ; r.After, r.Upto = r.Upto, nil {
		_, rows, err := c.QueryAll(ctx, r.NextBoundSQL())
		if err != nil {
			return err
		}
		if len(rows) > 0 {
			r.Upto = rows[0][0]
		}
		if _, err := execRetryingDeadlocks(ctx, c, change(r)); err != nil || r.Upto == nil {
			return err
		}
	}
}

// MarkConflicts marks the existing conflict keys as old, to distinguish them from later ones.
func (s *Sessions) MarkConflicts(ctx context.Context) error {
	return s.updateAllConflicts(ctx, move.ConflictRange.MarkOldSQL)
}

// ClearMarkedConflicts deletes the marked conflict keys. Call it only if all rows were found equal
// since MarkConflicts.
func (s *Sessions) ClearMarkedConflicts(ctx context.Context) error {
	return s.updateAllConflicts(ctx, move.ConflictRange.DeleteOldSQL)
}

// forEachConflictPage calls visit for the conflict keys of a target. Each page belongs to a single
// stream.
func (s *Sessions) forEachConflictPage(
	ctx context.Context, at int, visit func(stream string, page []move.ConflictKey) error,
) error {
	return s.eachStream(at, func(stream string) error {
		for last := (*move.ConflictKey)(nil); ; {
			_, rows, err := s.Targets[at].QueryAll(ctx, move.ReadConflictsSQL(stream, last, conflictPageSize))
			if err != nil || len(rows) == 0 {
				return err
			}
			page := make([]move.ConflictKey, len(rows))
			for i, r := range rows {
				if page[i], err = move.ParseConflictKey(client.Raw(r)); err != nil {
					return run.Permanent(err)
				}
			}
			if err := visit(stream, page); err != nil {
				return err
			}
			last = &page[len(page)-1]
		}
	})
}

// ReduceConflicts resolves conflict keys while applications keep writing, so that few remain for
// the cutover. Most of the rows are already correct, and it recopies the others.
func (s *Sessions) ReduceConflicts(ctx context.Context) error {
	for at := range s.Targets {
		// Conflicts arise only between the streams of several sources.
		if len(s.sourcesOf[at]) < 2 {
			continue
		}
		remaining := 0
		for pass := 0; pass == 0 || remaining > targetCutoverConflicts && pass < maxConflictPasses; pass++ {
			var err error
			if remaining, err = s.reduceOnce(ctx, at); err != nil {
				return err
			}
		}
		// Writes would wait too long while the cutover copies these rows.
		if remaining > maxCutoverConflicts {
			return errcode.Refused(
				"%d rows still have conflicting changes because applications keep moving rows between "+
					"shards; retry when there are fewer such writes", remaining)
		}
	}
	return nil
}

// reduceOnce makes one pass over the conflict keys of a target. It returns the number of rows that
// it has recopied.
func (s *Sessions) reduceOnce(ctx context.Context, at int) (recopied int, _ error) {
	// A stream that records a key again clears its mark, which keeps this pass from deleting it.
	if err := s.updateTargetConflicts(ctx, at, move.ConflictRange.MarkOldSQL); err != nil {
		return 0, err
	}
	err := s.forEachConflictPage(ctx, at, func(stream string, page []move.ConflictKey) error {
		shards.ReportProgress(ctx)
		unresolved, err := s.resolvePage(ctx, at, stream, page)
		recopied += unresolved
		return err
	})
	return recopied, err
}

// recopyConflicts recopies the rows with conflict keys once. It also marks those keys.
func (s *Sessions) recopyConflicts(ctx context.Context) error {
	for at := range s.Targets {
		if _, err := s.reduceOnce(ctx, at); err != nil {
			return err
		}
	}
	return nil
}

// haveNewConflicts reports whether all differences of a table are missing rows that have had a
// conflict since MarkConflicts. The cutover recopies those, as if they had been compared earlier.
func (s *Sessions) haveNewConflicts(
	ctx context.Context, spec *reshardv1.MovedTable, differences []diff.Difference,
) (bool, error) {
	unexplained := map[string]bool{}
	var conflicts []move.ConflictKey
	for _, d := range differences {
		if d.Kind != diff.Missing || len(d.Row) == 0 {
			return false, nil
		}
		unexplained[d.Row.String()] = true
		conflicts = append(conflicts, move.ConflictKey{Table: conflictID(s.Movement, spec), Key: d.Row})
	}
	var streams []string
	for source := range s.Movement.GetSources() {
		streams = append(streams, move.StreamID(s.Movement, source))
	}
	query, err := move.FindNewConflictsSQL(streams, conflicts)
	if err != nil {
		return false, err
	}
	for at, target := range s.Targets {
		recorded := map[string]bool{}
		_, rows, err := target.QueryAll(ctx, query)
		if err != nil {
			return false, err
		}
		for _, row := range rows {
			found, err := move.ParseConflictKey(client.Raw(row))
			if err != nil {
				return false, err
			}
			delete(unexplained, found.Key.String())
			recorded[found.Key.String()] = true
		}
		// The cutover recopies a row only to the targets that have its conflict key.
		var unrecorded []move.Key
		for _, d := range differences {
			if !recorded[d.Row.String()] {
				unrecorded = append(unrecorded, d.Row)
			}
		}
		t, err := s.loadTablePair(ctx, s.Movement, spec, at)
		if err != nil {
			return false, err
		}
		if belonging, err := t.readSources(ctx, s.Sources, unrecorded); err != nil || len(belonging) > 0 {
			return false, err
		}
	}
	return len(unexplained) == 0, nil
}

// resolvePage deletes the conflict keys whose rows match the sources. It recopies the other rows
// and returns their number. Their conflict keys remain, because a change may have raced with the
// recopy.
func (s *Sessions) resolvePage(
	ctx context.Context, at int, stream string, page []move.ConflictKey,
) (unresolved int, err error) {
	matching, err := s.matchingConflicts(ctx, at, page)
	if err != nil {
		return 0, err
	}
	if len(matching) > 0 {
		if _, err := execRetryingDeadlocks(ctx, s.Targets[at], move.ResolveConflictsSQL(stream, matching)); err != nil {
			return 0, err
		}
	}
	resolved := map[string]bool{}
	for _, d := range matching {
		resolved[d.Table+d.Key.String()] = true
	}
	keys := map[string][]move.Key{}
	for _, d := range page {
		if !resolved[d.Table+d.Key.String()] {
			keys[d.Table] = append(keys[d.Table], d.Key)
			unresolved++
		}
	}
	// The sources are still changing, so a duplicate may be transient. The cutover's copy uses a
	// plain INSERT and fails on a real one.
	return unresolved, s.recopyKeys(ctx, at, keys, "INSERT IGNORE")
}

// matchingConflicts returns the conflict keys whose rows on the caught-up target equal those read
// from the sources both before and after.
func (s *Sessions) matchingConflicts(
	ctx context.Context, at int, page []move.ConflictKey,
) (out []move.ConflictKey, err error) {
	byTable := map[string][]move.ConflictKey{}
	for _, d := range page {
		byTable[d.Table] = append(byTable[d.Table], d)
	}
	for part, spec := range sharedTables(s.Movement) {
		conflicts := byTable[conflictID(part, spec)]
		if len(conflicts) == 0 {
			continue
		}
		t, err := s.loadTablePair(ctx, part, spec, at)
		if err != nil {
			return nil, err
		}
		keys := make([]move.Key, len(conflicts))
		for i, d := range conflicts {
			keys[i] = d.Key
		}
		before, err := t.readSources(ctx, s.Sources, keys)
		if err != nil {
			return nil, err
		}
		waitCtx, cancel := context.WithTimeout(ctx, CatchUpTimeout)
		err = s.WaitCaughtUp(waitCtx)
		cancel()
		if err != nil {
			return nil, err
		}
		onTarget, err := t.readTarget(ctx, s.Targets[at], keys)
		if err != nil {
			return nil, err
		}
		after, err := t.readSources(ctx, s.Sources, keys)
		if err != nil {
			return nil, err
		}
		// A row that has changed on the sources in between may match by chance.
		first := rowTextsByKey(before)
		target := rowTextsByKey(onTarget)
		second := rowTextsByKey(after)
		for _, d := range conflicts {
			if key := d.Key.String(); target[key] == first[key] && target[key] == second[key] {
				out = append(out, d)
			}
		}
	}
	return out, nil
}

// sharedTables returns the tables that several sources can write on one target, with their parts.
// Those have the same sources and targets as m.
func sharedTables(m *reshardv1.Movement) iter.Seq2[*reshardv1.Movement, *reshardv1.MovedTable] {
	return func(yield func(*reshardv1.Movement, *reshardv1.MovedTable) bool) {
		parts := []*reshardv1.Movement{m}
		for _, d := range m.GetDatabases() {
			if d.GetSpread() {
				parts = append(parts, move.PartOf(m, d))
			}
		}
		for _, part := range parts {
			for _, t := range part.GetTables() {
				if !yield(part, t) {
					return
				}
			}
		}
	}
}

// conflictID returns the move.ConflictKey.Table of a table's rows.
func conflictID(part *reshardv1.Movement, t *reshardv1.MovedTable) string {
	return move.TableID(part, cmp.Or(t.GetInto(), t.GetName()))
}

// rowTextsByKey maps row keys to encoded rows.
func rowTextsByKey(rows []move.Row) map[string]string {
	out := make(map[string]string, len(rows))
	for _, r := range rows {
		// If two sources have the key, the concatenation matches no single row.
		out[r.Key().String()] += r.Text()
	}
	return out
}

// resolveConflicts recopies all rows with conflict keys to a target. m has only that target, and
// the sources that stream into it. Their writes must be stopped and the streams caught up. It calls
// open only if there are conflict keys.
func resolveConflicts(
	ctx context.Context, conn *client.Conn, m *reshardv1.Movement, open func(context.Context) (*Sessions, error),
) error {
	if len(m.GetSources()) < 2 {
		return nil
	}
	sources := make([]int, len(m.GetSources()))
	for i := range sources {
		sources[i] = i
	}
	found := &Sessions{Movement: m, Targets: []*client.Conn{conn}, sourcesOf: [][]int{sources}}
	keys := map[string][]move.Key{}
	if err := found.forEachConflictPage(ctx, 0, func(_ string, page []move.ConflictKey) error {
		for _, d := range page {
			keys[d.Table] = append(keys[d.Table], d.Key)
		}
		return nil
	}); err != nil || len(keys) == 0 {
		return err
	}
	// Applications are waiting, so the usual cutover without conflicts opens no more sessions.
	s, err := open(ctx)
	if err != nil {
		return err
	}
	defer s.Close()
	return s.recopyKeys(ctx, 0, keys, "INSERT")
}

// recopyKeys recopies rows to one target. keys is indexed by conflictID. See
// move.Table.RecopySQL for verb.
func (s *Sessions) recopyKeys(ctx context.Context, at int, keys map[string][]move.Key, verb string) error {
	for part, spec := range sharedTables(s.Movement) {
		conflicts := keys[conflictID(part, spec)]
		if len(conflicts) == 0 {
			continue
		}
		if err := s.recopyTableKeys(ctx, part, spec, at, conflicts, verb); err != nil {
			return fmt.Errorf("recopy %s of %s: %w", prose.Count(len(conflicts), "row"),
				move.TableID(part, spec.GetName()), err)
		}
	}
	return nil
}

func (s *Sessions) recopyTableKeys(
	ctx context.Context, part *reshardv1.Movement, spec *reshardv1.MovedTable, at int, conflicts []move.Key,
	verb string,
) error {
	t, err := s.loadTablePair(ctx, part, spec, at)
	if err != nil {
		return err
	}
	// Several streams can have recorded the same key.
	slices.SortFunc(conflicts, slices.Compare)
	conflicts = slices.CompactFunc(conflicts, slices.Equal)
	rows, err := t.readSources(ctx, s.Sources, conflicts)
	if err != nil {
		return err
	}
	c := s.Targets[at]
	for _, sql := range applier.SessionSQL() {
		if _, err := c.Exec(ctx, sql); err != nil {
			return err
		}
	}
	for attempt := 1; ; attempt++ {
		err := execInTxn(ctx, c, t.target.RecopySQL(verb, conflicts, rows, recopyStatementBytes))
		if !errno.Is(err, errno.Deadlock) || attempt == maxDeadlockAttempts {
			return err
		}
	}
}

// execInTxn runs statements in one transaction.
func execInTxn(ctx context.Context, c *client.Conn, statements iter.Seq[string]) error {
	if _, err := c.Exec(ctx, "BEGIN"); err != nil {
		return err
	}
	for sql := range statements {
		if _, err := c.Exec(ctx, sql); err != nil {
			_, rollbackErr := c.Exec(ctx, "ROLLBACK")
			return errors.Join(err, rollbackErr)
		}
	}
	_, err := c.Exec(ctx, "COMMIT")
	return err
}

// targetTableKey identifies a table on one target.
type targetTableKey struct {
	target int
	name   string
}

// tablePair describes a table on the sources and on one target.
type tablePair struct {
	*move.Table
	target    *move.Table
	placement *move.Placement
	keyRange  vindex.KeyRange
}

func (s *Sessions) loadTablePair(
	ctx context.Context, part *reshardv1.Movement, spec *reshardv1.MovedTable, at int,
) (*tablePair, error) {
	key := targetTableKey{at, move.TableID(part, spec.GetName())}
	if t := s.tables[key]; t != nil {
		return t, nil
	}
	t, err := tabledef.LoadOne(ctx, s.Sources[0], part.GetSources()[0].GetDatabase(), spec.GetName())
	if err != nil {
		return nil, err
	}
	to := part.GetTargets()[at]
	out := &tablePair{Table: t, target: t.WithName(to.GetDatabase(), spec.GetInto())}
	if out.placement, err = out.PlacementFromProto(spec.GetOnTargets()); err != nil {
		return nil, err
	}
	if out.keyRange, err = vindex.ParseShardName(to.GetShard()); err != nil {
		return nil, err
	}
	if s.tables == nil {
		s.tables = map[targetTableKey]*tablePair{}
	}
	s.tables[key] = out
	return out, nil
}

// readSources returns the source rows that have the given keys and belong to the target's key
// range.
func (t *tablePair) readSources(ctx context.Context, from []*client.Conn, at []move.Key) (out []move.Row, err error) {
	for _, c := range from {
		for page := range slices.Chunk(at, conflictPageSize) {
			query := t.SelectKeysSQL(page...)
			if t.placement != nil {
				query = t.placement.SelectKeysSQL(page...)
			}
			_, found, err := c.QueryAll(ctx, query)
			if err != nil {
				return nil, err
			}
			for _, r := range found {
				values := client.Raw(r)
				if t.placement != nil {
					id, ok, err := t.placement.KeyspaceIDFromText(values, make([]byte, 0, 64))
					if err != nil {
						return nil, err
					}
					// A row that now belongs to another target must be deleted here, and not
					// copied.
					if !ok || !t.keyRange.Contains(id) {
						continue
					}
				}
				out = append(out, t.RowFromText(values[:len(t.WritableColumns())]))
			}
		}
	}
	return out, nil
}

// readTarget returns the target rows that have the given keys.
func (t *tablePair) readTarget(ctx context.Context, c *client.Conn, at []move.Key) (out []move.Row, err error) {
	_, found, err := c.QueryAll(ctx, t.target.SelectKeysSQL(at...))
	for _, r := range found {
		out = append(out, t.RowFromText(client.Raw(r)))
	}
	return out, err
}

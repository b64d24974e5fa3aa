package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// This file reads the DDL around a restore point, for cut.WholeStatements.

// maxPartialDDL bounds Plan.partial_ddl.
const maxPartialDDL = 1000

// maxRepetitions is how many consecutive executions of an idempotent statement can move a cut.
const maxRepetitions = 8

// logPosition orders the transactions of a chain.
func logPosition(seq uint64, index int) int64 { return int64(seq)<<24 + int64(index) }

// omittedAt is the inverse of logPosition.
func omittedAt(s *backupv1.ShardRef, position int64) omitted {
	return omitted{shard: s, seq: uint64(position >> 24), index: int(position & (1<<24 - 1))}
}

// loggedStatement is a statement in a shard's log. at is a logPosition.
type loggedStatement struct {
	statement
	at, time int64
}

// decidedChange is an online schema change whose shards were swapping their tables. It did not
// exist before since.
type decidedChange struct {
	*migrationv1.SchemaChange
	since int64
}

// owns reports whether a swap belongs to the change.
func (c decidedChange) owns(s loggedStatement) bool {
	if s.change != "" {
		isFurther := func(t *migrationv1.FurtherTable) bool { return s.change == t.GetId() }
		return s.change == c.GetId() || slices.ContainsFunc(c.GetMove().GetFurther(), isFurther)
	}
	isInDatabase := s.database == cmp.Or(c.GetDatabaseName(), c.GetKeyspace())
	return isInDatabase && s.time >= c.since && slices.Contains(s.tables, c.GetTable())
}

// withoutRoutine removes the statements that an application keeps repeating, such as CREATE TABLE
// IF NOT EXISTS and TRUNCATE. They cannot make the definitions differ. If they counted, concurrent
// sessions would leave no moment without one in progress, and the cut would move back for hours.
func withoutRoutine(log []loggedStatement) (out []loggedStatement) {
	// TRUNCATE is counted apart, because it does not undo the CREATE that it alternates with.
	type subject struct {
		database, name string
		truncated      bool
	}
	type series struct {
		key    string
		length int
	}
	latest := map[subject]series{}
	for _, s := range log {
		routine := s.idempotent && len(s.names) > 0
		for _, name := range s.names {
			of := subject{s.database, name, s.truncates}
			next := series{s.key, 1}
			if latest[of].key == s.key {
				next.length += latest[of].length
			}
			latest[of] = next
			routine = routine && next.length > maxRepetitions
		}
		if !routine {
			out = append(out, s)
		}
	}
	return out
}

// statementsOf converts the DDL of a shard of a keyspace for cut.WholeStatements.
func (w *openWork) statementsOf(keyspace string, log []loggedStatement) (out []cut.Statement) {
	// A compact database has only one shard. Its statements have no counterparts, although other
	// tenants on other shards run the same ones.
	var spread []loggedStatement
	for _, s := range log {
		if s.isTrashWork() {
			continue
		}
		// From here on, this is the name that clients use.
		if s.database = w.spread[[2]string{keyspace, s.database}]; s.database != "" {
			spread = append(spread, s)
		}
	}
	lastSwap := map[[2]string]int{} // by database and table
	keeping := map[[2]string]int{}  // the same, for the marks whose statements have yet to follow
	for _, s := range withoutRoutine(spread) {
		if s.kept && endKeeping(out, keeping, s) {
			continue
		}
		next := cut.Statement{
			Key: s.database + " " + s.key, Database: s.database, Names: s.names, At: s.at, Time: s.time, DoneAt: s.at,
			DoneTime: s.time, Swap: s.swap,
		}
		switch {
		case s.swap:
			for _, c := range w.decided {
				if c.GetKeyspace() != keyspace || !c.owns(s) {
					continue
				}
				next.Decided = true
				// RENAME TABLE leaves the triggers and foreign keys with the old table. The
				// statement that adds the table's own keys is the last of those that move them.
				renames := s.renames || c.InstantAlgorithm == nil
				if renames {
					next.DoneAt = cut.Never
				}
			}
			for _, table := range s.tables {
				lastSwap[[2]string{s.database, table}] = len(out)
			}
		case s.change != "": // the only other statement of a change on the table adds those keys
			for _, table := range s.tables {
				if i, found := lastSwap[[2]string{s.database, table}]; found {
					out[i].DoneAt = s.at
					out[i].DoneTime = s.time
				}
			}
			continue
		case s.changesOnly(func(name string) bool { return removes(w.orphans, s.database, name) }):
			// The shards build the indexes of a copy hours apart, and the restore drops it anyway.
			continue
		case s.time >= w.unrecordedSince &&
			s.changesOnly(func(name string) bool { return removes(w.unrecorded, s.database, name) }):
			// Without the workflow's record, its new tables would pass for the application's.
			next.DoneAt = cut.Never
		}
		if s.keeping {
			for _, name := range s.names {
				keeping[[2]string{s.database, name}] = len(out)
			}
		}
		out = append(out, next)
	}
	return out
}

// endKeeping makes the statements in out at which the trash began to move the tables of s last
// until s. It reports whether there are any.
func endKeeping(out []cut.Statement, keeping map[[2]string]int, s loggedStatement) (found bool) {
	for _, name := range s.names {
		key := [2]string{s.database, name}
		if i, isKeeping := keeping[key]; isKeeping {
			out[i].DoneAt = s.at
			out[i].DoneTime = s.time
			found = true
			delete(keeping, key)
		}
	}
	return found
}

// precedeSchemaChanges checks whether the cuts lie in the middle of a schema change. If they do, it
// omits the change and returns an earlier target. Otherwise it returns the same target, and the
// statements that only some shards have run.
func (p *planner) precedeSchemaChanges(
	ctx context.Context, windows map[string]*window, work *openWork, period int, target int64,
) (earlier int64, partial map[string]string, _ error) {
	partial = map[string]string{}
	for _, keyspace := range p.keyspaces {
		histories, err := p.histories(ctx, windows, work, keyspace, period, target)
		if err != nil {
			return 0, nil, err
		}
		omit, lone := cut.WholeStatements(histories)
		for _, e := range slices.Backward(lone) {
			for _, name := range e.Names {
				if key := e.Database + "." + name; partial[key] == "" && len(partial) < maxPartialDDL {
					partial[key] = fmt.Sprintf("a statement at %s ran on %s but not on all shards",
						FormatTime(time.UnixMicro(e.Time)), e.Shard)
				}
			}
		}
		if len(omit) == 0 {
			continue
		}
		first := omit[0]
		what := fmt.Sprintf("a schema change of %s in %s", prose.List(first.Names, 3), first.Database)
		if p.spec.GetAllowDrift() {
			p.notef("%s is incomplete at the restore point", what)
			continue
		}
		p.notef("%s was incomplete, so the restore ends before it took effect on %s at %s; "+
			"this omits %v of writes, which --allow-drift keeps",
			what, first.Shard, FormatTime(time.UnixMicro(first.Time)),
			time.UnixMicro(max(target, first.Time)).Sub(time.UnixMicro(first.Time)).Round(time.Millisecond))
		p.movedBy = what
		// Times are estimates on MariaDB, so the statements are also omitted by position.
		for _, e := range omit {
			p.omit = append(p.omit, omittedAt(windows[e.Shard].shard, e.At))
		}
		return min(target, first.Time) - 1, nil, nil
	}
	return target, partial, nil
}

// histories returns the DDL of a keyspace's restored shards, by KEYSPACE/SHARD.
func (p *planner) histories(
	ctx context.Context, windows map[string]*window, work *openWork, keyspace string, period int, target int64,
) (map[string]*cut.History, error) {
	shards := p.servingIn(period, keyspace)
	stalled, err := p.stalledSince(ctx, keyspace, period, target)
	if err != nil {
		return nil, err
	}
	// A statement that precedes the cut by cut.MaxSpread needs its earlier counterparts too.
	from := stalled - 2*cut.MaxSpread.Microseconds()
	for _, c := range work.decided {
		if c.GetKeyspace() == keyspace {
			from = min(from, c.since)
		}
	}
	for _, s := range shards {
		for _, since := range windows[Path(s)].running {
			from = min(from, since-cut.MaxSkew.Microseconds())
		}
	}
	out := map[string]*cut.History{}
	for _, s := range shards {
		w := windows[Path(s)]
		log, err := p.readDDL(ctx, w, from, target+cut.MaxSpread.Microseconds())
		if err != nil {
			return nil, err
		}
		end := w.cutPoint()
		h := &cut.History{
			Statements: work.statementsOf(keyspace, log), From: max(from, p.servingSince(period, s)),
			Until: w.whole.Last().Reaches(), End: logPosition(end.Ref.Seq, end.Index), Running: w.running,
		}
		h.Periods = work.trashPeriods(keyspace, log)
		if first := w.whole[0]; !first.startsAtOrigin() {
			h.From = max(h.From, first.Time)
		}
		out[Path(s)] = h
	}
	return out, nil
}

// servingSince returns the time from which a shard has served up to a period. Its earlier DDL came
// from a reshard, on the reshard's own schedule.
func (c *Catalog) servingSince(period int, s *backupv1.ShardRef) int64 {
	isShard := func(other *backupv1.ShardRef) bool { return SameShard(other, s) }
	for period > 0 && slices.ContainsFunc(c.servingIn(period-1, s.GetKeyspace()), isShard) {
		period--
	}
	if period == 0 || len(c.servingIn(period-1, s.GetKeyspace())) == 0 {
		return 0 // a new keyspace can get its tables before a snapshot shows it
	}
	return c.periods[period].snapshots[0].Time
}

// readDDL returns the schema changes in the segments of a shard that cover a time.
func (p *planner) readDDL(ctx context.Context, w *window, from, to int64) ([]loggedStatement, error) {
	log := p.Log(w.shard)
	unpacked, err := log.unpackBetween(ctx, w.whole, from, to)
	if err != nil {
		return nil, err
	}
	w.whole = unpacked
	segments := w.whole.between(from, to)
	found := make([][]loggedStatement, len(segments))
	key := func(i int) string { return Path(w.shard) + "/" + segments[i].Name() }
	var unread []int
	for i, ref := range segments {
		var known bool
		if found[i], known = p.ddl[key(i)]; ref.Notable && !known {
			unread = append(unread, i)
		}
	}
	if err := fanout.UntilError(ctx, storage.Parallelism, unread, func(ctx context.Context, n int, _ int) error {
		i := unread[n]
		s, err := log.Read(ctx, segments[i])
		if storage.IsUnavailable(err) {
			return err
		}
		// A damaged segment that replay does not need must not prevent the restore. It has no marks
		// here, and the comparison of the definitions still follows.
		for _, m := range s.GetMarks() {
			if m.GetKind() != backupv1.MarkKind_MARK_KIND_DDL {
				continue
			}
			if x, ok := readStatement(m.GetText()); ok {
				x.database = m.GetDatabase()
				t := min(s.GetTransactions()[m.GetIndex()].GetTime(), segments.timeAfter(i))
				found[i] = append(found[i], loggedStatement{x, logPosition(segments[i].Seq, int(m.GetIndex())), t})
			}
		}
		return nil
	}); err != nil {
		return nil, err
	}
	for _, i := range unread {
		p.ddl[key(i)] = found[i]
	}
	return slices.Concat(found...), nil
}

// timeAfter returns a time that follows all commits in the segment at an index. It corrects
// MariaDB's estimates, which are times of arrival and thus late if the archiver had a backlog.
func (c Chain) timeAfter(i int) int64 {
	for _, later := range c[i+1:] {
		if later.Time > c[i].Time {
			return later.Time
		}
	}
	return cut.Never
}

package movement

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has what only the unsharded tables of a movement need.

// tablesPerProbe limits the tables in one query of TablesWithRows.
const tablesPerProbe = 50

// TablesWithRows returns those of the named tables that are not empty. It needs one query for many
// tables, and ignores those that do not exist.
func TablesWithRows(ctx context.Context, conn *client.Conn, database string, names []string) ([]string, error) {
	var found []string
	for batch := range slices.Chunk(names, tablesPerProbe) {
		probes := make([]string, len(batch))
		for i, name := range batch {
			probes[i] = "EXISTS (SELECT 1 FROM " + value.Ident(database) + "." + value.Ident(name) + move.NoView + ")"
		}
		_, rows, err := conn.QueryAll(ctx, "SELECT "+strings.Join(probes, ", "))
		if !errno.IsMissingTable(err) && err != nil {
			return nil, err
		}
		for i, name := range batch {
			switch {
			case err == nil && rows[0][i].String() == "1":
				found = append(found, name)
			case err != nil && len(batch) > 1: // the error does not say which tables remain
				one, err := TablesWithRows(ctx, conn, database, []string{name})
				if err != nil {
					return nil, err
				}
				found = append(found, one...)
			}
		}
	}
	return found, nil
}

// checkRowsAtHome returns an Obstacle for each unsharded table that has rows on another source than
// its own. Gateways do not see those rows, the streams ignore them, and the end of the workflow
// would drop them.
func (j *Job) checkRowsAtHome(ctx context.Context, m *reshardv1.Movement) error {
	// A move of a database has copies on a second shard by design.
	if kind := move.KindOf(m); kind != move.KindReshard && kind != move.KindTables {
		return nil
	}
	parts := slices.DeleteFunc(move.Parts(m), func(part *reshardv1.Movement) bool { return isCompact(m, part) })
	find := j.Finder(len(m.GetSources()))
	return errors.Join(ForEachPart(ctx, parts, func(i int) error {
		part := parts[i]
		ranges, err := move.KeyRanges(part.GetSources())
		if err != nil {
			return err
		}
		return errors.Join(shards.ForEach(ctx, len(ranges), func(at int) error {
			var elsewhere []string
			for _, t := range part.GetTables() {
				if id := move.PinnedID(t.GetOnSources()); id != nil && !ranges[at].Contains(id) {
					elsewhere = append(elsewhere, t.GetName())
				}
			}
			if len(elsewhere) == 0 {
				return nil
			}
			e := part.GetSources()[at]
			return j.onPrimary(ctx, find, e, func(p *shards.Primary, conn *client.Conn) error {
				stray, err := TablesWithRows(ctx, conn, e.GetDatabase(), elsewhere)
				errs := []error{err}
				for _, name := range stray {
					errs = append(errs, preflight.Obstacle("table "+name,
						"it is unsharded, but has rows on "+p.Path()+", where gateways do not look for them",
						"declare how it is sharded in the vschema, or move those rows to its home or delete them"))
				}
				return errors.Join(errs...)
			})
		})...)
	})...)
}

// raiseServerCounters raises the AUTO_INCREMENT counters of the unsharded tables in some parts of a
// reshard on the targets to those of the sources. The copy alone lacks the IDs of rows that were
// deleted before it. From here on the streams keep the counters ahead; see
// move.Table.KeepingCounter.
func (j *Job) raiseServerCounters(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, parts []*reshardv1.Movement,
) error {
	if w.Dry() || !move.Reshards(m) {
		return nil
	}
	return cmp.Or(ForEachPart(shards.WithProgress(ctx, w.Progress), parts, func(i int) error {
		part := parts[i]
		byID := map[string][]string{}
		for _, t := range part.GetTables() {
			id := move.PinnedID(t.GetOnSources())
			if isCompact(m, part) {
				id = part.GetHome()
			}
			if id != nil {
				byID[string(id)] = append(byID[string(id)], t.GetName())
			}
		}
		for id, names := range byID {
			source, target := move.ShardOf(part.GetSources(), []byte(id)), move.ShardOf(part.GetTargets(), []byte(id))
			if source < 0 {
				continue
			}
			if err := j.raiseCounters(ctx, part.GetSources()[source], part.GetTargets()[target], names); err != nil {
				return err
			}
		}
		return nil
	})...)
}

// raiseCounters is raiseServerCounters for the named tables of one source and target.
func (j *Job) raiseCounters(ctx context.Context, source, target *reshardv1.MovementEnd, names []string) error {
	var last map[string]uint64
	if err := j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) (err error) {
		last, err = tabledef.LastAutoIncrements(ctx, conn, source.GetDatabase(), names)
		return err
	}); err != nil || len(last) == 0 {
		return err
	}
	return j.OnPrimary(ctx, target, func(_ *shards.Primary, conn *client.Conn) error {
		current, err := tabledef.LastAutoIncrements(ctx, conn, target.GetDatabase(), names)
		for name, n := range current {
			if err == nil && n < last[name] {
				err = tabledef.RaiseAutoIncrement(ctx, conn, target.GetDatabase(), name, last[name])
			}
		}
		return err
	})
}

package streamer

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// skips reports whether a table's definition must not be loaded, because it may be missing. r may
// be nil.
func skips(r *copier.Recovery, table string) bool {
	return r != nil && (r.Suspend[table] != "" || r.Requests[table].Preparing)
}

// recoverFrom reports whether the next run can get past err by suspending tables, and arranges
// that.
func (s *stream) recoverFrom(err error) bool {
	if suspension, ok := errors.AsType[*copier.SuspendError](err); ok {
		s.suspend = suspension.Tables
		s.cache.forget(suspension.Tables)
		return true
	}
	// A demoted primary may only seem to lack the transactions of its successor.
	if !s.cfg.IsPrimary() || !slices.ContainsFunc([]error{
		dump.ErrPurged, dump.ErrDiverged, tailer.ErrPrepared, tailer.ErrUnknownSavepoint, event.ErrPartial,
		event.ErrFormat,
	}, func(e error) bool { return errors.Is(err, e) }) {
		return false
	}
	s.skipBinlog = describe(err, rowdata.Sealer{})
	return true
}

// configureRecovery sets the Recovery and the default DDL policy. The targets must be connected.
func (s *stream) configureRecovery(ctx context.Context, cfg *copier.Config, source *client.Conn, parts []part) error {
	m := s.movement
	r := &copier.Recovery{
		Requests: map[string]copier.Request{}, Latest: m.GetRecopies(),
		Suspend: maps.Collect(maps.All(s.suspend)), SkipBinlog: s.skipBinlog,
		StopAtAlter:    m.GetOnDdl() == reshardv1.OnDdl_ON_DDL_STOP,
		SuspendsInBulk: len(m.GetDatabases()) > 0,
	}
	cfg.Recovery, s.suspend, s.skipBinlog = r, nil, "" // if this run fails first, the cause recurs
	for _, p := range parts {
		for _, t := range p.GetTables() {
			if !p.moves(t) {
				continue
			}
			c := t.GetRecopy()
			r.Requests[p.id(t.GetName())] = copier.Request{
				Database: p.database, Table: t.GetName(), Order: len(r.Requests), Number: c.GetNumber(),
				Preparing: c.GetPreparing(), Definition: c.GetDefinitions()[s.cfg.Shard],
				DefersIndexes: t.GetKeys() != "",
			}
		}
	}
	// By default the targets follow DDL, where they can. Otherwise an altered table is copied
	// again.
	if m.GetOnDdl() == reshardv1.OnDdl_ON_DDL_UNSPECIFIED && s.canApplyDDL() {
		cfg.OnDDL = copier.ApplyDDL
	}
	if cfg.OnDDL != copier.StopAtDDL {
		return nil // the definitions come from the targets
	}
	for _, p := range parts {
		if err := suspendChangedTables(ctx, cfg, source, p); err != nil {
			return err
		}
	}
	return nil
}

// canApplyDDL reports whether a statement from the source can run on the targets. It cannot on
// another flavor, or on a staging or shadow table.
func (s *stream) canApplyDDL() bool {
	return !s.mixedFlavors && !move.Materializes(s.movement) && move.KindOf(s.movement) != move.KindPlacement
}

// suspendChangedTables suspends the tables whose current definitions on the source cannot be used
// to write to the targets. The stream has yet to reach the statements that changed them.
func suspendChangedTables(ctx context.Context, cfg *copier.Config, source *client.Conn, p part) error {
	r := cfg.Recovery
	onSource, err := tabledef.Load(ctx, source, p.database, nil)
	if err != nil {
		return err
	}
	target, targetDB := p.target(cfg)
	onTarget, err := tabledef.Load(ctx, target, targetDB, nil)
	if err != nil {
		return err
	}
	sourceTables, targetTables := tablesByName(onSource), tablesByName(onTarget)
	for _, spec := range p.GetTables() {
		name := spec.GetName()
		id := p.id(name)
		if !p.moves(spec) || skips(r, id) {
			continue
		}
		from := sourceTables[name]
		to := targetTables[cmp.Or(spec.GetInto(), name)]
		switch {
		case from == nil:
			r.Suspend[id] = "it was dropped or renamed on the source"
		case r.StopAtAlter && !reserved.IsIndexTable(name), to == nil:
		case from.Copyable() != to.Copyable() || slices.ContainsFunc(from.Columns, func(c move.Column) bool {
			return !slices.ContainsFunc(to.Columns,
				func(o move.Column) bool { return strings.EqualFold(c.Name, o.Name) })
		}) || !canPlace(from, spec):
			r.Suspend[id] = "its definition changed on the source"
		}
	}
	return nil
}

// canPlace reports whether a table still has its sharding columns.
func canPlace(t *move.Table, spec *reshardv1.MovedTable) bool {
	_, err := t.Project(slices.Concat(spec.GetOnSources().GetColumns(), spec.GetOnTargets().GetColumns()))
	return err == nil
}

// maxReportedRecopies limits the tables in each half of a result of recopies.
const maxReportedRecopies = 200

// recopies describes the stale tables of a stream. Of very many, it omits some, but never all that
// wait for the adapter.
func recopies(m *reshardv1.Movement, p copier.Progress) (out []*tabletv1.TableRecopy) {
	if len(p.Stale) == 0 && p.AllSuspended == nil {
		return nil
	}
	reported := map[bool]int{}
	for id, t := range move.AllTables(m) {
		request := t.GetRecopy()
		state, stale := p.Stale[id]
		reason := p.Suspension(id, request.GetNumber())
		// A table with a request that the stream has yet to accept no longer waits for the adapter.
		suspended := reason != "" && request.GetNumber() <= p.Request
		if !stale && reason == "" || reported[suspended] == maxReportedRecopies {
			continue
		}
		reported[suspended]++
		r := &tabletv1.TableRecopy{Table: &id, Reason: new(request.GetReason()), Rows: &state.Rows,
			Suspended: &suspended}
		if suspended && !request.GetPreparing() {
			r.Reason = &reason
		}
		out = append(out, r)
	}
	return out
}

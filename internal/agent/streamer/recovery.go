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
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/rowdata"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// moves reports whether this stream carries a table. If every source has all rows, only the first
// source does.
func (s *stream) moves(t *reshardv1.MovedTable) bool { return t.GetOnSources() != nil || s.source == 0 }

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
func (s *stream) configureRecovery(ctx context.Context, cfg *copier.Config, source *client.Conn) error {
	m, from := s.movement, s.movement.GetSources()[s.source]
	r := &copier.Recovery{
		Database: from.GetDatabase(), Requests: map[string]copier.Request{}, Latest: m.GetRecopies(),
		Suspend: maps.Collect(maps.All(s.suspend)), SkipBinlog: s.skipBinlog,
		StopAtAlter:   m.GetOnDdl() == reshardv1.OnDdl_ON_DDL_STOP,
		DefersIndexes: slices.ContainsFunc(m.GetTargets(), move.MayHaveCreatedTables),
	}
	cfg.Recovery, s.suspend, s.skipBinlog = r, nil, "" // if this run fails first, the cause recurs
	for i, t := range m.GetTables() {
		c := t.GetRecopy()
		if s.moves(t) {
			r.Requests[t.GetName()] = copier.Request{
				Order: i, Number: c.GetNumber(), Preparing: c.GetPreparing(),
				Definition: c.GetDefinitions()[from.GetShard()],
			}
		}
	}
	// By default the targets follow DDL, where they can. Otherwise an altered table is copied
	// again.
	if m.GetOnDdl() == reshardv1.OnDdl_ON_DDL_UNSPECIFIED && !s.mixedFlavors && !move.Materializes(m) {
		cfg.OnDDL = copier.ApplyDDL
	}
	if cfg.OnDDL != copier.StopAtDDL {
		return nil // the definitions come from the targets
	}
	return s.suspendChangedTables(ctx, cfg, source)
}

// suspendChangedTables suspends the tables whose current definitions on the source cannot be used
// to write to the targets. The stream has yet to reach the statements that changed them.
func (s *stream) suspendChangedTables(ctx context.Context, cfg *copier.Config, source *client.Conn) error {
	r := cfg.Recovery
	onSource, err := tabledef.Load(ctx, source, r.Database, nil)
	if err != nil {
		return err
	}
	onTarget, err := tabledef.Load(ctx, cfg.Targets[0].Conn, cfg.TargetDatabase, nil)
	if err != nil {
		return err
	}
	for _, spec := range s.movement.GetTables() {
		name := spec.GetName()
		if !s.moves(spec) || skips(r, name) {
			continue
		}
		from := findTable(onSource, name)
		to := findTable(onTarget, cmp.Or(spec.GetInto(), name))
		switch {
		case from == nil:
			r.Suspend[name] = "it was dropped or renamed on the source"
		case r.StopAtAlter && !catalog.IsIndexTable(name), to == nil:
		case from.Copyable() != to.Copyable() || slices.ContainsFunc(from.Columns, func(c move.Column) bool {
			return !slices.ContainsFunc(to.Columns,
				func(o move.Column) bool { return strings.EqualFold(c.Name, o.Name) })
		}) || !canPlace(from, spec):
			r.Suspend[name] = "its definition changed on the source"
		}
	}
	return nil
}

func findTable(list []*move.Table, name string) *move.Table {
	if i := slices.IndexFunc(list, func(t *move.Table) bool { return t.Name == name }); i >= 0 {
		return list[i]
	}
	return nil
}

// canPlace reports whether a table still has its sharding columns.
func canPlace(t *move.Table, spec *reshardv1.MovedTable) bool {
	_, err := t.Project(slices.Concat(spec.GetOnSources().GetColumns(), spec.GetOnTargets().GetColumns()))
	return err == nil
}

// recopies describes the stale tables of a stream.
func recopies(m *reshardv1.Movement, p copier.Progress) (out []*tabletv1.TableRecopy) {
	for _, t := range m.GetTables() {
		state, stale := p.Stale[t.GetName()]
		if !stale {
			continue
		}
		request := t.GetRecopy()
		r := &tabletv1.TableRecopy{Table: t.Name, Reason: new(request.GetReason()), Rows: &state.Rows}
		// A table with a request that the stream has yet to accept no longer waits for the adapter.
		r.Suspended = new(state.Suspended != "" && request.GetNumber() <= p.Request)
		if r.GetSuspended() &&
			!request.GetPreparing() {
			r.Reason = &state.Suspended
		}
		out = append(out, r)
	}
	return out
}

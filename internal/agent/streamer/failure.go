package streamer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

const (
	// rejectionsUntilPermanent is the number of consecutive rejections after which a stream has
	// failed. A single one can result from contention with another stream or from concurrent DDL.
	rejectionsUntilPermanent = 3
	// reparentCheckInterval is how often a stream checks the primaries of its targets.
	reparentCheckInterval = 5 * time.Second
)

// remedy returns the move.Remedy value for err, or "" if a retry may resolve it.
func (s *stream) remedy(err error) string {
	// checkDDLPolicy of package movement allows no other policy unless the stream can apply DDL.
	if ddl, ok := errors.AsType[*copier.DDLError](err); ok && s.canApplyDDL() {
		if ddl.CanApply && ddlPolicies[s.movement.GetOnDdl()] == copier.StopAtDDL {
			return move.RemedyApplyDDL
		}
		return move.RemedySkipDDL
	}
	if isPermanent(err) {
		return move.RemedyNone
	}
	if errors.Is(err, tabledef.ErrNoTable) || applier.IsRejection(err) {
		return move.RemedyFixServer
	}
	return ""
}

// errSourceTable indicates that a moved table no longer exists on the source.
var errSourceTable = errors.New("a table was dropped or renamed on the source")

// isPermanent reports whether reading from the same position will always fail with err.
func isPermanent(err error) bool {
	return slices.ContainsFunc([]error{
		copier.ErrAltered, copier.ErrNoKey, copier.ErrUnroutable, move.ErrRowMismatch, tailer.ErrPrepared,
		tailer.ErrUnknownSavepoint, dump.ErrPurged, dump.ErrDiverged, event.ErrPartial, event.ErrFormat,
		event.ErrUndefined, applier.ErrNoStream, errSourceTable,
	}, func(e error) bool { return errors.Is(err, e) })
}

// describe returns the text of err for operators. It omits the server's advice about missing
// binlogs, which is meant for replicas. The log has the full text.
func describe(err error, sealer rowdata.Sealer) string {
	for _, cause := range []error{dump.ErrPurged, dump.ErrDiverged} {
		if errors.Is(err, cause) {
			return cause.Error()
		}
	}
	return prose.OneLine(sealer.Seal(err))
}

// runUntilReparent is like runOnce but also ends when a target gets a new primary. A session on a
// hung or partitioned server could otherwise wait long after the failover.
func (s *stream) runUntilReparent(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	s.dialed.Clear()
	wg.Go(func() {
		for retry.Sleep(ctx, reparentCheckInterval) == nil {
			for _, to := range s.movement.GetTargets() {
				alias, ok := s.dialed.Load(to.GetShard())
				if !ok {
					continue
				}
				shard, _, err := s.cfg.Topo.Shard(ctx, to.GetKeyspace(), to.GetShard())
				if err == nil && shard.GetPrimary() != alias {
					cancel(fmt.Errorf("target %s/%s has a new primary", to.GetKeyspace(), to.GetShard()))
				}
			}
		}
	})
	err := s.runOnce(ctx)
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

package movement

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file serves a workflow that fills a shadow table and has its own cutover. Its Job has no
// Switcher, and a ShadowAdapter.

// DeferShadowIndexes takes the secondary indexes away from the empty shadow tables of large tables.
// Only the streams give them back, so StartCopy must follow. It can be repeated until then.
func (j *Job) DeferShadowIndexes(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	large, err := j.deferIndexes(ctx, w, m)
	if err != nil || len(large) == 0 {
		return err
	}
	specs := tablesByName(m)
	return cmp.Or(shards.ForEach(ctx, len(m.GetTargets()), func(at int) error {
		return j.AlterTarget(ctx, m, at, w.Fence(), func(conn *client.Conn) error {
			ddlnote.Hide(conn)
			for name, d := range large {
				t := deferred.Table{Database: m.GetTargets()[at].GetDatabase(), Name: specs[name].GetInto()}
				have, err := t.Have(ctx, conn)
				if err != nil {
					return err
				}
				// A shard whose table has other indexes than the recorded ones keeps them.
				clauses := deferred.PlaceholderClauses(have, d.Options)
				if clauses == "" || deferred.Indexes(have) != d.keys {
					continue
				}
				if err := ExecAll(ctx, conn, "ALTER TABLE "+t.String()+" "+clauses); err != nil {
					return err
				}
			}
			return nil
		})
	})...)
}

// CompleteKeptShadows ends the streams and builds the deferred indexes of the shadow tables, if a
// cancel has --keep-data. It must precede the deletion of the movement.
func (j *Job) CompleteKeptShadows(ctx context.Context, w *run.Work) error {
	args := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(args); err != nil || !args.GetKeepData() {
		return err
	}
	m, _, err := j.Movement(ctx)
	if err != nil || !move.DefersIndexes(m) {
		return err
	}
	if err := j.stopAndDropStreams(ctx, w); err != nil {
		return err
	}
	return j.buildDeferredIndexes(ctx, w, m)
}

// StartCopy creates the streams of the registered movement, at the sources' current positions.
// They run once the movement is set to running.
func (j *Job) StartCopy(ctx context.Context, w *run.Work) error { return j.createStreams(ctx, w) }

// IsCopied reports whether the targets have received all rows, and no table is stale. The error is
// permanent if a stream has failed.
func (j *Job) IsCopied(ctx context.Context, w *run.Work) (copied bool, _ error) {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil {
		return false, err
	}
	statuses, _ := j.streamStatuses(ctx, m) // a primary that does not answer has not failed
	for i, s := range statuses {
		if s.GetErrorPermanent() {
			cause := apierr.Restore(s.GetError(), s.GetErrorDetail())
			return false, run.Permanent(fmt.Errorf("shard %s: %w", m.GetSources()[i].GetShard(), cause))
		}
	}
	if err := j.Adapter.Adapt(ctx, w.Fence()); err != nil {
		return false, err
	}
	err = j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
		stale, err := s.Staleness(ctx)
		copied = !stale.Copying && len(stale.Suspended)+len(stale.Recopying) == 0
		return err
	})
	return copied && err == nil, err
}

// VerifyCopy compares all rows, and recopies those that differ. The error is permanent if rows
// still differ.
func (j *Job) VerifyCopy(ctx context.Context, w *run.Work) error { return j.verify(ctx, w, true) }

// ReduceLag does all that shortens the next call of Drain.
func (j *Job) ReduceLag(ctx context.Context, w *run.Work) error {
	return j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
		if err := s.ReduceConflicts(ctx); err != nil {
			return err
		}
		return s.waitCaughtUpWithin(ctx, j.maxLag())
	})
}

// Drain returns when the targets have exactly the rows of the sources, whose tables must be
// blocked.
func (j *Job) Drain(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	ends := make([]gtid.Position, len(m.GetSources()))
	err = j.Each(ctx, w, m.GetSources(), "read the GTID position",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) (err error) {
			// This fails unless the server is writable, and thus still the primary.
			if _, err = shards.ExecutedPosition(ctx, conn, true); err == nil {
				ends[at], err = tailer.Position(ctx, conn)
			}
			return err
		})
	if err != nil {
		return err
	}
	return j.applyRemaining(ctx, w, m, into, ends)
}

// DropStreams removes the workflow's streams into a server, which also fences their owners.
func (j *Job) DropStreams(ctx context.Context, conn *client.Conn) error {
	return forEachStream(ctx, conn, &reshardv1.Movement{Workflow: &j.ID}, applier.DropStream)
}

// ShadowAdapter is the Adapter for a movement of tables into shadow tables. It has a suspended
// table copied again, as after TRUNCATE, and never changes a table itself.
type ShadowAdapter struct {
	Job *Job
	// CheckDefinition returns a permanent error if a shadow table no longer fits its table.
	CheckDefinition func(ctx context.Context) error
}

// Outdated implements Adapter.
func (ShadowAdapter) Outdated(context.Context, *reshardv1.Movement) (bool, error) { return false, nil }

// Adapt implements Adapter.
func (a ShadowAdapter) Adapt(ctx context.Context, fence []topo.Cmp) error {
	m, revision, err := a.Job.Movement(ctx)
	if err != nil || m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return err
	}
	s, err := a.Job.openSessions(ctx, m, false)
	if err != nil {
		return err
	}
	defer s.Close()
	stale, err := s.Staleness(ctx)
	if err != nil || len(stale.Suspended) == 0 {
		return err
	}
	if err := a.CheckDefinition(ctx); err != nil {
		return err
	}
	for _, t := range m.GetTables() {
		reason := stale.Suspended[t.GetName()]
		if reason == "" {
			continue
		}
		d := &Definition{Digests: map[string]string{}}
		for i, e := range m.GetSources() {
			text, err := tabledef.Normalized(ctx, s.Sources[i], e.GetDatabase(), t.GetName())
			if err != nil {
				return err
			}
			d.Digests[e.GetShard()] = tabledef.Digest(text)
		}
		t.Recopy = &reshardv1.Recopy{Reason: &reason}
		RequestRecopy(m, t, d)
	}
	_, err = a.Job.Topo.PutMovement(ctx, m, revision, fence...)
	return err
}

// CopyStatus returns the results of StreamStatus for all sources.
func (j *Job) CopyStatus(ctx context.Context, m *reshardv1.Movement) ([]*tabletv1.StreamStatus, []error) {
	return j.streamStatuses(ctx, m)
}

// PrepareForCreate initializes a session for creating tables from their definitions, in any order.
func PrepareForCreate(ctx context.Context, conn *client.Conn, database string) error {
	return prepareForDDL(ctx, conn, database)
}

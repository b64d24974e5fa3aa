package movement

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// A write block cannot stop DDL. A late change is one that has reached a moved table after the
// final position of a cutover, so that the other side may lack it. See docs/design/barriers.md.

const (
	// factScanStart, followed by a shard name, is a place in its binlog before the final position.
	factScanStart = "scan from "
	// factSourceStopped is when writes were last stopped on the source of an import, in Unix time.
	factSourceStopped = "source_stopped_at"
	// factLate describes the late changes on the shards that the last cutover has left.
	// factLateGeneration is the stream generation that this cutover began.
	factLate, factLateGeneration = "late_changes", "late_changes_generation"

	// maxLateChanges limits the late changes that are stored or named.
	maxLateChanges = 5
	// watcherTimeout limits the wait until the binlog of an import's source has been read.
	watcherTimeout = 30 * time.Second
	// Binlog readers have server IDs in this range, far above those of servers.
	firstReaderID, readerIDCount = 4_200_000_000, 90_000_000

	lateChangesRemedy = "repeat the changes through a gateway if they matter, and then pass " +
		"--discard-late-changes to complete the workflow or to switch its traffic"
)

// RecordScanStart must precede the final position of a source that gets write blocks. The server
// would otherwise search a whole binlog file for that position while writes are stopped.
func RecordScanStart(ctx context.Context, w *run.Work, e *reshardv1.MovementEnd, conn *client.Conn) error {
	if IsExternal(e) {
		if err := w.Set(factSourceStopped, workflow.Number(time.Now().Unix())); err != nil {
			return err
		}
	}
	end, err := dump.End(ctx, conn)
	if err != nil {
		return err
	}
	return w.Set(factScanStart+e.GetShard(), workflow.Text(fmt.Sprintf("%q %d", end.File, end.Offset)))
}

// CheckNoLateDDL refuses the switch if a source has changed a table since its final position.
func (j *Job) CheckNoLateDDL(ctx context.Context, w *run.Work, m *reshardv1.Movement, at int, p *shards.Primary) error {
	var start event.Coordinates
	text, _ := w.Facts().Text(factScanStart + p.Shard)
	if _, err := fmt.Sscanf(text, "%q %d", &start.File, &start.Offset); err != nil {
		return fmt.Errorf("parse the recorded binlog coordinates of %s: %w", p.Path(), err)
	}
	tables, err := j.tablesWithLateDDL(ctx, w, m, m.GetSources()[at], p, start)
	if err != nil || len(tables) == 0 {
		return err
	}
	return run.Refused("DDL has changed table %s after writes were stopped; stop the DDL that bypasses the "+
		"gateways, and switch traffic again", prose.List(tables, maxLateChanges))
}

// tablesWithLateDDL reads a shard's binlog from its final position to the end, and returns the
// changed tables as DATABASE.TABLE. start is zero or the value for tailer.Config.StartAt.
func (j *Job) tablesWithLateDDL(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, e *reshardv1.MovementEnd, p *shards.Primary,
	start event.Coordinates,
) ([]string, error) {
	text, known := FinalPosition(w, e.GetShard())
	if !known {
		return nil, run.Permanent(fmt.Errorf("the final position of shard %s was not recorded", e.GetShard()))
	}
	final, err := ParsePosition(text)
	if err != nil {
		return nil, err
	}
	reader, err := tailer.Open(ctx, tailer.Config[struct{}]{
		Dial: func(ctx context.Context) (*client.Conn, error) { return shards.Dial(ctx, p.Tablet, j.Login) },
		From: final, StartAt: start, ServerID: firstReaderID + rand.Uint32N(readerIDCount),
		// No rows are needed, because a table takes writes only after it has lost its write block.
		OnlyDDL: true,
	})
	if err != nil {
		return nil, fmt.Errorf("look for DDL after the final position: %w", err)
	}
	defer reader.Close()
	changed := map[string]bool{}
	note := func(q tailer.Statement) {
		for database, tables := range move.TablesOn(m, e) {
			for _, name := range copier.AffectedAmong(q, database, tables) {
				if !reserved.IsIndexTable(name) { // Pelorus drops those on the old side
					changed[database+"."+name] = true
				}
			}
		}
	}
	err = reader.CatchUp(ctx, func(ctx context.Context) error {
		w.Progress()
		txns, err := reader.Next(ctx)
		for _, txn := range txns {
			for _, q := range txn.Statements {
				if !txn.ID.In(final) {
					note(q)
				}
			}
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look for DDL after the final position: %w", err)
	}
	return sortedNames(changed), nil
}

// recordLateChanges covers the time between CheckNoLateDDL and the start of reverse replication. m
// has been reversed. It looks only once, because the workflow itself changes the old tables next.
func (j *Job) recordLateChanges(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	generation := int64(m.GetGeneration())
	// The sources of a reshard are read-only, and that of an import is watched for as long as the
	// workflow exists.
	isCovered := move.Reshards(m) || IsExternal(m.GetTargets()[0])
	if recorded, _ := w.Facts().Number(factLateGeneration); isCovered || recorded == generation {
		return nil
	}
	var mu sync.Mutex
	var changes []string
	err := j.Each(ctx, w, m.GetTargets(), "look for DDL after the final position",
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			// The shard may have a new primary, for which the recorded coordinates mean nothing.
			tables, err := j.tablesWithLateDDL(ctx, w, m, m.GetTargets()[at], p, event.Coordinates{})
			mu.Lock()
			defer mu.Unlock()
			unreadable := []error{dump.ErrPurged, dump.ErrDiverged, event.ErrFormat}
			if slices.ContainsFunc(unreadable, func(cause error) bool { return errors.Is(err, cause) }) {
				changes = append(changes, "any DDL in the unreadable binlog of "+p.Path())
				return nil
			}
			for _, name := range tables {
				changes = append(changes, "DDL on table "+name+" of "+p.Path())
			}
			return err
		})
	if err != nil {
		return err
	}
	var listed []string
	if len(changes) > 0 {
		slices.Sort(changes)
		listed = []string{prose.List(changes, maxLateChanges)}
		w.Warn(describeLateChanges(listed) + "; " + lateChangesRemedy)
	}
	return errors.Join(w.Set(factLate, workflow.Texts(listed)),
		w.Set(factLateGeneration, workflow.Number(generation)), w.Save(ctx))
}

// knownLateChanges describes the late changes on the targets of m that have been recorded so far.
func knownLateChanges(
	ctx context.Context, t *topo.Topo, facts workflow.Facts, m *reshardv1.Movement,
) (changes []string, _ error) {
	if generation, _ := facts.Number(factLateGeneration); generation == int64(m.GetGeneration()) {
		changes, _ = facts.Texts(factLate)
	}
	if !move.Imports(m) || !move.IsReverse(m) {
		return changes, nil
	}
	direct, _, err := t.DirectWrites(ctx, m.GetWorkflow())
	if stoppedAt, _ := facts.Number(factSourceStopped); direct.GetGapAt().GetSeconds() > stoppedAt {
		changes = append(changes, "any in a part of the source's binlog that could not be read")
	}
	for _, writer := range direct.GetWriters() {
		if writer.GetAfterSwitch() {
			changes = append(changes, directwrites.Describe(writer))
		}
	}
	return changes, err
}

func describeLateChanges(changes []string) string {
	return "the serving side may lack changes that reached the old tables after the switch: " +
		prose.List(changes, maxLateChanges)
}

// LateChangesCondition reports the late changes of an idle workflow with the movement m, or returns
// nil.
func LateChangesCondition(
	ctx context.Context, t *topo.Topo, w *workflowv1.Workflow, m *reshardv1.Movement,
) (*workflowv1.Condition, error) {
	if w.GetState() != workflowv1.State_STATE_IDLE {
		return nil, nil
	}
	changes, err := knownLateChanges(ctx, t, w.GetFacts(), m)
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	return workflow.NewCondition(workflow.Failed, describeLateChanges(changes), lateChangesRemedy), nil
}

// AwaitDirectWrites returns the direct writes to the source of an import up to now.
func (j *Job) AwaitDirectWrites(ctx context.Context) (*reshardv1.DirectWrites, error) {
	ctx, cancel := context.WithTimeout(ctx, watcherTimeout)
	defer cancel()
	current, err := directwrites.Await(ctx, j.Topo, j.ID, time.Now())
	if err != nil {
		return nil, fmt.Errorf("look for direct writes to the source: %w", err)
	}
	return current, nil
}

// DiscardsLateChanges reports whether the operator passed --discard-late-changes.
func (j *Job) DiscardsLateChanges() bool {
	return j.Switching.GetDiscardLateChanges() || j.Completing.GetDiscardLateChanges()
}

// CheckLateChanges refuses to drop or overwrite the targets of m if they have late changes, unless
// DiscardsLateChanges is true. further describes those that the caller has found.
func (j *Job) CheckLateChanges(ctx context.Context, w *run.Work, m *reshardv1.Movement, further []string) error {
	known, err := knownLateChanges(ctx, j.Topo, w.Facts(), m)
	changes := slices.Concat(known, further)
	switch {
	case err != nil, len(changes) == 0:
		return err
	case j.DiscardsLateChanges():
		w.Warn(describeLateChanges(changes))
		return nil
	}
	return run.Refused("%s; %s", describeLateChanges(changes), lateChangesRemedy)
}

package backup

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// This file finds the workflows that were open at a restore point.

const (
	// recordDelay is how long a control node may take to store a snapshot after a change, in
	// microseconds.
	recordDelay = int64(5 * time.Second / time.Microsecond)
	// maxSnapshotSearch bounds the snapshots that are read to learn whether a movement has ever
	// run.
	maxSnapshotSearch = 1000
)

// openWork describes the unfinished workflows at a restore point.
type openWork struct {
	orphans []*backupv1.Orphan
	// unrecorded belongs to the workflows that only the next snapshot shows. They may have begun at
	// any time from unrecordedSince on.
	unrecorded      []*backupv1.Orphan
	unrecordedSince int64
	decided         []decidedChange
	notes           []string
	// nearby is Plan.nearby_snapshots.
	nearby []string
	// names maps a keyspace and a Mark.database to the name that clients use. spread has those
	// entries whose database is on all shards.
	names, spread map[[2]string]string
}

// addDatabases notes the names of a snapshot's databases.
func (w *openWork) addDatabases(t *Topology) {
	for _, d := range t.Databases {
		keys := [][2]string{{d.Keyspace, d.DBName}}
		if d.IsFirst() {
			keys = append(keys, [2]string{d.Keyspace, ""})
		}
		for _, key := range keys {
			w.names[key] = d.Name
			if d.IsOnEveryShard() {
				w.spread[key] = d.Name
			}
		}
	}
}

// topology reads a snapshot once. A damaged one is empty unless it is required.
func (p *planner) topology(ctx context.Context, ref SnapshotRef, required bool) (*Topology, error) {
	if t := p.topologies[ref]; t != nil {
		return t, nil
	}
	t, err := p.Topology(ctx, ref.Name())
	if err == nil {
		p.topologies[ref] = t
	} else if !required && !storage.IsUnavailable(err) {
		return new(Topology), nil
	}
	return t, err
}

// openWork examines the snapshots around a restore. The logs of the shards end between the times
// point and end, which lie in one period.
func (p *planner) openWork(ctx context.Context, period int, point, end int64) (*openWork, error) {
	var all []SnapshotRef
	for _, period := range p.periods {
		all = append(all, period.snapshots...)
	}
	at := slices.Index(all, p.periods[period].snapshotAt(end))
	current, err := p.topology(ctx, all[at], true)
	if err != nil {
		return nil, err
	}
	// A workflow that ended between the two times has not cleaned up in all of the restored logs.
	earlier, err := p.topology(ctx, p.periods[period].snapshotAt(point), false)
	if err != nil {
		return nil, err
	}
	nextAt := min(at+1, len(all)-1)
	next, err := p.topology(ctx, all[nextAt], false)
	if err != nil {
		return nil, err
	}

	w := &openWork{
		unrecordedSince: all[nextAt].Time - recordDelay, names: map[[2]string]string{}, spread: map[[2]string]string{},
	}
	// The previous snapshot has a database that the cut keeps by omitting its DROP DATABASE.
	for _, ref := range []SnapshotRef{all[nextAt], p.periods[period].snapshotAt(point), all[max(at-1, 0)]} {
		t, err := p.topology(ctx, ref, false)
		if err != nil {
			return nil, err
		}
		w.addDatabases(t)
		if ref != all[at] && !slices.Contains(w.nearby, ref.Name()) {
			w.nearby = append(w.nearby, ref.Name())
		}
	}
	w.addDatabases(current)
	seen := map[string]bool{}
	for _, m := range slices.Concat(current.Movements, earlier.Movements) {
		if seen[m.GetWorkflow()] {
			continue
		}
		seen[m.GetWorkflow()] = true
		started, err := p.hasStarted(ctx, m, all[:nextAt+1], at)
		if err != nil {
			return nil, err
		}
		w.orphans = append(w.orphans, orphansOf(m, started)...)
		w.notes = append(w.notes, describeMovement(m, p.keyspaces)...)
	}
	for _, m := range next.Movements {
		if !seen[m.GetWorkflow()] {
			w.unrecorded = append(w.unrecorded, orphansOf(m, true)...)
		}
	}
	// Agents can swap after a control node has decided and died, before it stored a snapshot.
	for i, t := range map[int]*Topology{at: current, nextAt: next} {
		for _, c := range t.SchemaChanges {
			if c.GetDecided() {
				since, err := p.createdAfter(ctx, c, all[:i+1])
				if err != nil {
					return nil, err
				}
				w.decided = append(w.decided, decidedChange{c, since})
			}
		}
	}
	for _, c := range current.SchemaChanges {
		if slices.Contains(p.keyspaces, c.GetKeyspace()) {
			w.notes = append(w.notes, describeSchemaChange(c))
		}
	}
	if p.spec.GetPart() != nil { // a copy of a table or a database leaves the workflows running
		w.notes = nil
	}
	w.notes = append(w.notes, describeBatches(p.keyspaces, earlier, current)...)
	return w, nil
}

// describeBatches returns a note for each batched statement in the keyspaces. A snapshot has no
// workflows, but it has the barrier that such a statement raises before its first batch.
func describeBatches(keyspaces []string, snapshots ...*Topology) (notes []string) {
	for _, t := range snapshots {
		for _, d := range t.Databases {
			for _, b := range d.Barriers {
				if b.Class.GuardsScan() && slices.Contains(keyspaces, d.Keyspace) {
					notes = append(notes, fmt.Sprintf("batched statement %s was unfinished, so a restored table %s.%s "+
						"has its changes only up to some key; check the rows before you send it again",
						b.Workflow, d.Name, b.Table))
				}
			}
		}
	}
	slices.Sort(notes)
	return slices.Compact(notes)
}

func hasRun(m *reshardv1.Movement) bool {
	return m.GetGeneration() > 1 || m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_STOPPED
}

// hasStarted reports whether the streams of a movement had run by the snapshot at an index, or by
// the last one, which may be the next. A paused or canceled movement looks like a new one.
func (p *planner) hasStarted(ctx context.Context, m *reshardv1.Movement, all []SnapshotRef, at int) (bool, error) {
	if hasRun(m) || move.Reshards(m) {
		return true, nil
	}
	for i := len(all) - 1; i >= max(0, len(all)-maxSnapshotSearch); i-- {
		t, err := p.topology(ctx, all[i], false)
		if err != nil {
			return false, err
		}
		j := slices.IndexFunc(t.Movements,
			func(o *reshardv1.Movement) bool { return o.GetWorkflow() == m.GetWorkflow() })
		if j >= 0 && hasRun(t.Movements[j]) {
			return true, nil
		}
		if j < 0 && i < at { // an earlier workflow may have had the same name
			break
		}
	}
	return false, nil
}

// createdAfter returns a time that precedes a schema change. The last snapshot has its record.
func (p *planner) createdAfter(ctx context.Context, c *migrationv1.SchemaChange, all []SnapshotRef) (int64, error) {
	var failure error
	first := sort.Search(len(all)-1, func(i int) bool {
		t, err := p.topology(ctx, all[i], false)
		if err != nil {
			failure = err
			return true
		}
		return slices.ContainsFunc(t.SchemaChanges, func(o *migrationv1.SchemaChange) bool {
			return o.GetId() == c.GetId()
		})
	})
	return all[first].Time - recordDelay, failure
}

// withoutReused removes the tables from pending cleanups that have been defined anew since. The
// application can reuse a name once the workflow has ended.
func (p *planner) withoutReused(
	ctx context.Context, windows map[string]*window, work *openWork, end int64,
) error {
	for _, orphan := range work.orphans {
		w := windows[orphan.GetKeyspace()+"/"+orphan.GetShard()]
		if w == nil || w.start == nil || orphan.Since == nil {
			continue
		}
		since := orphan.GetSince().AsTime().UnixMicro()
		log, err := p.readDDL(ctx, w, since, end)
		if err != nil {
			return err
		}
		cutPoint := w.cutPoint()
		reused := map[string]bool{}
		for _, s := range log {
			isInDatabase := work.names[[2]string{orphan.GetKeyspace(), s.database}] == OrphanDatabase(orphan)
			if isInDatabase && s.time >= since && s.at < logPosition(cutPoint.Ref.Seq, cutPoint.Index) {
				for _, name := range s.tables {
					reused[name] = true
				}
			}
		}
		orphan.Drop = slices.DeleteFunc(slices.Clone(orphan.Drop), func(name string) bool { return reused[name] })
		orphan.Truncate = slices.DeleteFunc(slices.Clone(orphan.Truncate),
			func(name string) bool { return reused[name] })
	}
	return nil
}

func describeSchemaChange(c *migrationv1.SchemaChange) string {
	state := "had not taken effect; submit it again if it is needed"
	if c.GetGeneration() > 0 && c.GetGeneration()%2 == 0 {
		state = "had taken effect, and can no longer be reverted"
	}
	if c.GetDecided() {
		state = "was cutting over; check which definition the table has"
	}
	if c.GetDecided() && c.GetMove() != nil {
		state = "had taken effect"
	}
	return fmt.Sprintf("migration %s of table %s %s", c.GetWorkflow(), c.GetTable(), state)
}

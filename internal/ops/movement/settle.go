package movement

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Clients create and drop databases while a reshard runs, and a test runner never stops doing so. A
// cutover therefore cannot wait for a quiet moment. It brings the further databases up to date in
// rounds, each of which looks only at those with DDL since the previous one. The last round runs
// while writes are stopped. See docs/design/reshard-databases.md.

const (
	// maxLateTables and maxLateRows limit what a cutover plans to copy while writes are stopped.
	// The rows are estimated.
	maxLateTables, maxLateRows = 200, 20_000
	// lateTimeout limits that copy, and also its comparison.
	lateTimeout = 8 * time.Second
	// refreshRounds is the number of rounds before writes are stopped.
	refreshRounds = 3
	// maxObstaclePasses is how often an obstacle must recur to count. One also arises while a
	// client changes its database, or an agent has yet to grant the stream account a new one.
	maxObstaclePasses = 4
	// openDDLTimeout limits the wait for DDL statements that gateways are running.
	openDDLTimeout = 2 * time.Second
)

// ddlCounts maps the ID of a stream to a copier.DDLLog.Count.
type ddlCounts map[string]uint64

// ddlSince returns the databases in which the streams have seen DDL since earlier, which may be
// nil, and the present counts. changed is nil, and so has all databases, if that is not known.
func (s *Sessions) ddlSince(ctx context.Context, earlier ddlCounts) (changed databaseSet, now ddlCounts, _ error) {
	changed = databaseSet{}
	now = ddlCounts{}
	for at, sources := range s.sourcesOf {
		for _, source := range sources {
			id := move.StreamID(s.Movement, source)
			if _, seen := now[id]; seen { // all targets of a stream get the same log
				continue
			}
			p, err := copier.ReadProgress(ctx, s.Targets[at], id)
			if err != nil {
				return nil, nil, err
			}
			now[id] = p.DDL.Count
			count, counted := earlier[id]
			names, known := p.DDL.Since(count)
			if !counted || !known {
				changed = nil
			}
			for _, name := range names {
				changed.add(name)
			}
		}
	}
	return changed, now, nil
}

// pressingStaleness is like Staleness, but omits the tables of further databases if a cutover can
// copy them all while writes are stopped.
func (s *Sessions) pressingStaleness(ctx context.Context) (Staleness, error) {
	stale, err := s.Staleness(ctx)
	m := s.Movement
	if n := len(stale.Suspended) + len(stale.Recopying); n == 0 || len(m.GetDatabases()) == 0 || err != nil {
		return stale, err
	}
	merges := slices.ContainsFunc(s.sourcesOf, func(sources []int) bool { return len(sources) > 1 })
	var late []string
	var rows uint64
	for _, part := range move.Parts(m)[1:] {
		names := slices.DeleteFunc(TableNames(part), func(name string) bool {
			return stale.reason(move.TableID(part, name)) == ""
		})
		// A row can be lost if it moves between sources during a copy, so a merge must be verified.
		if len(names) == 0 || merges && !isCompact(m, part) {
			continue
		}
		if len(late)+len(names) > maxLateTables {
			return stale, nil
		}
		for i, conn := range s.forPart(part).Sources {
			estimates, err := tabledef.EstimateRows(ctx, conn, part.GetSources()[i].GetDatabase())
			if err != nil {
				return stale, err
			}
			for _, name := range names {
				rows += estimates[name]
			}
		}
		for _, name := range names {
			late = append(late, move.TableID(part, name))
		}
	}
	if rows > maxLateRows {
		return stale, nil
	}
	for _, id := range late {
		delete(stale.Suspended, id)
		delete(stale.Recopying, id)
	}
	return stale, nil
}

// waitPolicy says how awaitDatabases waits.
type waitPolicy struct {
	timeout, interval time.Duration
	// staleness returns the tables to wait for.
	staleness func(*Sessions, context.Context) (Staleness, error)
}

// whileServing is the waitPolicy before writes are stopped.
func (j *Job) whileServing() waitPolicy {
	return waitPolicy{j.maxLag(), recopyPollInterval, (*Sessions).pressingStaleness}
}

// awaitDatabases adapts a reshard to the further databases in scope, and to those that were
// created, dropped or spread, until none of their tables is missing or stale. It adds the databases
// that join to scope.
func (j *Job) awaitDatabases(ctx context.Context, w *run.Work, scope databaseSet, wait waitPolicy) error {
	adapter, ok := j.Adapter.(TableAdapter)
	if !ok || w.Dry() {
		return nil
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	obstaclePasses := 0
	for began := time.Now(); ; w.Progress() {
		pass, err := adapter.adapt(ctx, w.Fence(), adaptScope{further: scope, skipsMain: true})
		if err != nil || pass.hadNoDatabases {
			return err
		}
		unfinished := pass.unfinished()
		obstaclePasses++
		if len(pass.obstacles) == 0 {
			obstaclePasses = 0
		}
		if unfinished == nil {
			if err := j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
				stale, err := wait.staleness(s, ctx)
				// The caller decides about the tables of the main part.
				for _, name := range TableNames(s.Movement) {
					delete(stale.Suspended, name)
					delete(stale.Recopying, name)
				}
				unfinished = stale.err(s.Movement)
				return err
			}); err != nil || unfinished == nil {
				return err
			}
		}
		if obstaclePasses == maxObstaclePasses || time.Since(began) >= wait.timeout {
			return run.Permanent(unfinished)
		}
		if err := retry.Sleep(ctx, wait.interval); err != nil {
			return err
		}
	}
}

// refreshTargets gives the targets the current databases, tables and objects of the sources, as far
// as that is possible while those take writes.
func (j *Job) refreshTargets(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	wanted, err := j.FurtherDatabases(ctx, m)
	if err != nil {
		return err
	}
	if err := j.raiseServerCounters(ctx, w, m, []*reshardv1.Movement{m}); err != nil {
		return err
	}
	if len(wanted)+len(m.GetDatabases()) == 0 || w.Dry() {
		return j.copyObjects(ctx, w, nil, nil)
	}
	since := func(earlier ddlCounts) (changed databaseSet, now ddlCounts, _ error) {
		err := j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) (err error) {
			if err := s.waitCaughtUpWithin(ctx, j.maxLag()); err != nil {
				return err
			}
			changed, now, err = s.ddlSince(ctx, earlier)
			return err
		})
		return changed, now, err
	}
	for round := range refreshRounds {
		// The counts precede the checks, so that the next round sees all DDL that these may miss.
		scope, counts, err := since(j.checked)
		if err != nil {
			return err
		}
		if scope.isEmpty() && round > 0 {
			return nil
		}
		if err := j.awaitDatabases(ctx, w, scope, j.whileServing()); err != nil {
			return err
		}
		if m, _, err = j.Movement(ctx); m == nil || err != nil {
			return err
		}
		if err := j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) error {
			return j.checkStrayTablesOf(ctx, w, s, scope.furtherParts(s.Movement))
		}); err != nil {
			return err
		}
		if err := j.compareLateTables(ctx, w, false); err != nil {
			return err
		}
		if err := j.raiseServerCounters(ctx, w, m, scope.furtherParts(m)); err != nil {
			return err
		}
		if err := j.copyObjects(ctx, w, j.withUncopied(m, scope), func() (databaseSet, error) {
			changed, _, err := since(counts)
			return changed, err
		}); err != nil {
			return err
		}
		j.checked = counts
	}
	return nil
}

// withUncopied returns a set that also has the further databases whose objects copyObjects has not
// copied since they joined.
func (j *Job) withUncopied(m *reshardv1.Movement, set databaseSet) databaseSet {
	set = maps.Clone(set)
	for _, d := range m.GetDatabases() {
		if plan := j.copiedObjects[d.GetName()]; plan == nil || !sameDatabase(plan.database, d) {
			set.add(d.GetDbName())
		}
	}
	return set
}

// settleDatabases is the last round of refreshTargets, without the objects. Writes must be stopped
// at the positions in ends. It returns the movement, and the databases whose objects may differ.
func (j *Job) settleDatabases(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, ends []gtid.Position,
) (_ *reshardv1.Movement, changed databaseSet, _ error) {
	// A database whose record comes later is created on the shards that serve then.
	wanted, err := j.FurtherDatabases(ctx, m)
	if len(wanted)+len(m.GetDatabases()) == 0 || err != nil {
		return m, databaseSet{}, err
	}
	s, err := j.openSessions(ctx, m, false)
	if err != nil {
		return nil, nil, err
	}
	defer s.Close()
	if err := cmp.Or(shards.ForEach(shards.WithProgress(ctx, w.Progress), len(s.Targets), func(at int) error {
		return waitForStreams(ctx, s.Targets[at], m, s.sourcesOf[at], ends)
	})...); err != nil {
		return nil, nil, err
	}
	if changed, _, err = s.ddlSince(ctx, j.checked); err != nil {
		return nil, nil, err
	}
	if changed == nil && len(m.GetDatabases()) > maxPartsReadSingly {
		return nil, nil, run.Refused("too many databases would have to be checked while writes are stopped, because " +
			"they are being changed or another control node has taken over; switch traffic again")
	}
	// A stream restarts for each request, and reports nothing meanwhile.
	limited, cancel := context.WithTimeout(ctx, w.Stretch(lateTimeout))
	defer cancel()
	go func() {
		for retry.Sleep(limited, time.Second) == nil {
			w.Progress()
		}
	}()
	wait := waitPolicy{w.Stretch(lateTimeout), 10 * pollInterval, (*Sessions).Staleness}
	if err := j.awaitDatabases(limited, w, changed, wait); err != nil {
		return nil, nil, fmt.Errorf("copy the last changes of the databases: %w", err)
	}
	// The adapter may have written the record. An agent does so only after it has found the shard
	// unlocked, which the cutover's transaction also detects.
	m, j.stopRevision, err = j.Movement(ctx)
	if m == nil && err == nil {
		err = run.Permanent(fmt.Errorf("the movement of workflow %s is missing from the topology", j.ID))
	}
	if err != nil {
		return nil, nil, err
	}
	// The shards are the same, but a database may have joined since the sessions were opened.
	s.Movement = m
	if err := j.checkStrayTablesOf(limited, w, s, changed.furtherParts(m)); err != nil {
		return nil, nil, err
	}
	return m, changed, j.raiseServerCounters(limited, w, m, changed.furtherParts(m))
}

// checkNoOpenDDL fails if the cutover's claims still have conflicts after the timeout. An
// unfinished DDL statement may lack its vschema change, or have run on only some shards. No new one
// starts during a cutover.
func (j *Job) checkNoOpenDDL(ctx context.Context, m *reshardv1.Movement, timeout time.Duration) error {
	wanted := []*claim.Claim{
		claim.Cutover(m.GetSources()[0].GetKeyspace()), claim.Cutover(m.GetTargets()[0].GetKeyspace()),
	}
	for began := time.Now(); ; {
		err := run.CheckClaims(ctx, j.Topo, j.ID, wanted...)
		if !errcode.Has(err, errcode.WorkflowConflict) || time.Since(began) >= timeout {
			return err
		}
		if err := retry.Sleep(ctx, 10*pollInterval); err != nil {
			return err
		}
	}
}

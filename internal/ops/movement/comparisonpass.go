package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxPartAttempts limits how often the comparison of a further database continues after DDL may
// have disturbed it.
const maxPartAttempts = 5

var (
	// errRecopiesKeyless ends a pass that has requested a new copy of a table without a key.
	errRecopiesKeyless = errors.New("a table is being copied again")
	// errMayHaveChanged indicates that a table differs, possibly because it has just been replaced.
	errMayHaveChanged = errors.New("the table may have been replaced")
)

// comparisonPass compares the tables of one version of a movement.
type comparisonPass struct {
	*Job
	*comparison
	// late is true after the step verify. writesAreStopped is true if the targets also have the
	// final state of the sources.
	late, writesAreStopped bool
	sessions               *Sessions
	// stale has the tables that the pass skips. Those of the main part count only in a late pass.
	stale Staleness
}

// open connects the pass, or connects it again.
func (p *comparisonPass) open(ctx context.Context, m *reshardv1.Movement) (err error) {
	p.close()
	if p.sessions, err = p.openSessions(ctx, m, true); err != nil {
		return err
	}
	p.sessions.frozen = p.writesAreStopped
	p.sessions.Second.frozen = p.writesAreStopped
	if len(m.GetDatabases()) == 0 && !p.late {
		return nil
	}
	// The streams must have seen the DDL that has disturbed the comparison.
	if err := p.sessions.waitCaughtUpWithin(ctx, CatchUpTimeout); err != nil {
		return err
	}
	p.stale, err = p.sessions.Staleness(ctx)
	return err
}

func (p *comparisonPass) close() {
	if p.sessions != nil {
		p.sessions.Close()
		p.sessions = nil
	}
}

// compareLateTables compares the tables that have been copied since the step verify, or that it has
// skipped. An unverified switch relies on the last verification, if there was one, and so compares
// the tables that this has not seen. See comparisonPass for writesAreStopped.
func (j *Job) compareLateTables(ctx context.Context, w *run.Work, writesAreStopped bool) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	generation, _ := w.Facts().Number(factEqual)
	verifiedEarlier := generation == int64(m.GetGeneration())
	verifiesNow := slices.Contains(j.types, primaryType) && !j.Switching.GetUnverified()
	if !verifiesNow && !verifiedEarlier {
		return nil
	}
	saved, isKnown := readCheckpoint(w.Facts(), factCheckpoint)
	if !verifiesNow {
		saved, isKnown = readCheckpoint(w.Facts(), factEqualCheckpoint)
		saved.Tables = TableNames(m)
	}
	if !isKnown {
		return run.Permanent(errors.New("the result of the comparison was not recorded"))
	}
	// Every table that joins or is copied again gets a request.
	if m.GetRecopies() == saved.Recopies && len(saved.Skipped) == 0 {
		return nil
	}
	c := &comparison{work: w, operation: saved.Operation, recopy: !writesAreStopped, saved: time.Now()}
	c.restore(saved)
	pass := &comparisonPass{Job: j, comparison: c, late: true, writesAreStopped: writesAreStopped}
	defer pass.close()
	if err := pass.open(ctx, m); err != nil {
		return err
	}
	err = pass.compareAll(ctx)
	if errors.Is(err, errRecopiesKeyless) {
		return run.Refused("a new table without a key differs and is being copied again; switch traffic again")
	}
	if err != nil {
		return fmt.Errorf("compare the newest tables: %w", err)
	}
	if err := c.setFacts(); err != nil {
		return err
	}
	w.Explain(c.result(j.ID))
	if verifiesNow || c.Wrong > 0 {
		return c.differenceError(j.ID)
	}
	return c.setEqualCheckpoint()
}

// compareAll compares the tables that are not done.
func (p *comparisonPass) compareAll(ctx context.Context) error {
	m := p.sessions.Movement
	// The earlier entries stay until the end, because the next attempt may resume at any table.
	earlier := len(p.skipped)
	wasSkipped := move.NameSet(p.skipped)
	isDue := func(part *reshardv1.Movement, t *reshardv1.MovedTable) bool {
		isRecopied := t.GetRecopy().GetNumber() > p.recopies
		return isRecopied || earlier > 0 && wasSkipped[move.TableID(part, t.GetName())]
	}
	done := move.NameSet(p.done)
	var names []string
	for _, t := range m.GetTables() {
		switch name := t.GetName(); {
		case done[name] && !isDue(m, t):
		case p.late && p.stale.reason(name) != "":
			p.skip(name)
		default:
			names = append(names, name)
		}
	}
	if err := p.compareTables(ctx, m, names, false, func(name string) {
		if !done[name] {
			p.done = append(p.done, name)
		}
	}); err != nil {
		return err
	}
	for _, part := range move.Parts(m)[1:] {
		database := move.SourceDatabase(part)
		pending := map[string]bool{}
		for _, t := range part.GetTables() {
			if database > p.through || isDue(part, t) {
				pending[t.GetName()] = true
			}
		}
		if len(pending) == 0 {
			continue
		}
		// The checkpoint has whole databases, and so must its counts.
		before := p.final
		if err := p.compareFurther(ctx, part, pending); err != nil {
			p.final = before
			return fmt.Errorf("database %s: %w", database, err)
		}
		p.through = max(p.through, database)
		p.work.Progress()
	}
	p.recopies = m.GetRecopies()
	p.skipped = p.skipped[earlier:]
	return nil
}

// skip leaves a stale table to a later pass.
func (p *comparisonPass) skip(id string) {
	// A suspended table has yet to get its request, by which that pass finds it.
	if _, hasRequest := p.stale.Recopying[id]; hasRequest {
		p.skipped = append(p.skipped, id)
	}
}

// compareFurther compares the pending tables of a further database, which a client may be dropping
// or changing.
func (p *comparisonPass) compareFurther(ctx context.Context, part *reshardv1.Movement, pending map[string]bool) error {
	for attempt := 1; ; attempt++ {
		for name := range pending {
			if id := move.TableID(part, name); p.stale.reason(id) != "" {
				p.skip(id)
				delete(pending, name)
			}
		}
		names, err := p.withRows(ctx, part, sortedNames(pending))
		if err == nil {
			err = p.compareTables(ctx, part, names, attempt == 1, func(name string) { delete(pending, name) })
		}
		mayBeDDL := IsRejected(err) || errors.Is(err, tabledef.ErrNoTable) || errors.Is(err, errMayHaveChanged)
		if !mayBeDDL || attempt == maxPartAttempts {
			return err
		}
		p.outcome = p.final
		if err := p.open(ctx, p.sessions.Movement); err != nil {
			return err
		}
	}
}

// withRows returns those of the named tables that have rows on any server. Most tables of most
// tenants are empty, and comparing one takes several round trips.
func (p *comparisonPass) withRows(ctx context.Context, part *reshardv1.Movement, names []string) ([]string, error) {
	s := p.sessions.forPart(part)
	conns := slices.Concat(s.Sources, s.Targets)
	found := make([][]string, len(conns))
	err := cmp.Or(shards.ForEach(ctx, len(conns), func(i int) (err error) {
		found[i], err = TablesWithRows(ctx, conns[i], part.GetSources()[0].GetDatabase(), names)
		return err
	})...)
	all := slices.Concat(found...)
	slices.Sort(all)
	return slices.Compact(all), err
}

// compareTables compares the named tables of a part, and calls finished after each. If doubts is
// true, it stops at a table that differs and returns errMayHaveChanged.
func (p *comparisonPass) compareTables(
	ctx context.Context, part *reshardv1.Movement, names []string, doubts bool, finished func(name string),
) error {
	if len(names) == 0 {
		return nil
	}
	s := p.sessions.forPart(part)
	tables, err := tabledef.Load(ctx, s.Sources[0], part.GetSources()[0].GetDatabase(), names)
	if err != nil {
		return err
	}
	specs := tablesByName(part)
	for _, t := range tables {
		err := p.compareAndRecopy(ctx, s, t, specs[t.Name])
		differs := len(p.differences) > 0
		p.differences, p.unverifiedRows = nil, nil
		// Without a key, the differing rows are unknown and the whole table must be copied again.
		// That is tried once for each table.
		needsWholeCopy := differs && p.recopy && !t.HasKey()
		switch {
		case err != nil:
			return err
		case differs && doubts:
			return errMayHaveChanged
		case needsWholeCopy && !slices.Contains(p.recopiedKeyless, move.TableID(part, t.Name)):
			return cmp.Or(p.recopyKeyless(ctx, p.work, part, t.Name), errRecopiesKeyless)
		}
		finished(t.Name)
		p.final = p.outcome
	}
	return nil
}

// compareAndRecopy compares a table, and recopies the rows that differ if the comparison does that.
func (c *comparison) compareAndRecopy(
	ctx context.Context, s *Sessions, t *move.Table, spec *reshardv1.MovedTable,
) error {
	groups, err := s.forTable(spec)
	if err != nil {
		return err
	}
	err = c.compareTable(ctx, groups, t, spec)
	for round := 0; round < maxRecopyRounds && err == nil && c.recopy; round++ {
		rows := c.rowsToRecopy(round)
		if len(rows) == 0 {
			break
		}
		// The table is compared again, so its counts start over.
		c.outcome, c.differences, c.unverifiedRows = c.final, nil, nil
		err = cmp.Or(shards.ForEach(ctx, len(groups), func(i int) error {
			if !c.suspects[groups[i]] {
				return nil
			}
			return groups[i].Recopy(ctx, t, spec, rows)
		})...)
		if err == nil {
			err = c.compareTable(ctx, groups, t, spec)
		}
		if err == nil {
			err = c.excuseNewConflicts(ctx, s, spec)
		}
	}
	return err
}

// excuseNewConflicts forgets the differences of the current table if the cutover will recopy all of
// them. No comparison could otherwise succeed while rows of two sources exchange unique values.
func (c *comparison) excuseNewConflicts(ctx context.Context, s *Sessions, spec *reshardv1.MovedTable) error {
	hasAllDifferences := len(c.differences) > 0 && len(c.differences) <= maxRecopyRows
	if !hasAllDifferences || len(s.Sources) < 2 {
		return nil
	}
	areExcused, err := s.haveNewConflicts(ctx, spec, c.differences)
	if areExcused {
		c.differences = nil
		c.Wrong = c.final.Wrong
		c.Found = c.final.Found
	}
	return err
}

package movement

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Keys of the workflow facts that a diff records.
const (
	// FactRows counts the compared rows, FactWrong those that differ, and FactUnverified those that
	// changed too fast to be compared.
	FactRows, FactWrong, FactUnverified = "rows", "wrong_rows", "unverified_rows"
	// factCheckpoint holds a checkpoint. The counts above also include the current table, which the
	// next attempt restarts.
	factCheckpoint = "compared"
	// factEqual is the stream generation in which all rows were found equal. From then on, the
	// conflict keys on the targets identify all rows that may differ.
	factEqual = "equal_in_generation"
	// factEqualCheckpoint is the checkpoint of that comparison, without its list of tables. Unlike
	// factCheckpoint, it outlasts a later comparison that fails.
	factEqualCheckpoint = "equal_checkpoint"
)

// ProblemRowsDiffer and ProblemNotAllCompared are the values of Evidence.Problem for a comparison
// that did not find all rows equal.
const ProblemRowsDiffer, ProblemNotAllCompared = "rows_differ", "not_all_compared"

const (
	// maxListedDifferences limits how many differing rows are listed individually.
	maxListedDifferences = 50
	// maxRecopyRows limits the rows per table that are recopied individually. More differences than
	// this are not explained by a race between streams.
	maxRecopyRows = 1000
	// maxRecopyRounds limits the recopy attempts. Rows from different sources can displace each
	// other if they have the same unique key value.
	maxRecopyRounds = 3
	// checkpointInterval is how often progress is saved.
	checkpointInterval = 5 * time.Second
)

func (j *Job) verifyStep(recopy bool) run.Step {
	changes := "compares all rows on the sources and targets"
	if recopy {
		changes = "compares all rows and recopies those that differ"
	}
	return run.Step{
		Step: workflow.Step{Name: "verify", Changes: changes, ReadOnly: true, Tries: maxStepAttempts},
		Do:   j.whileStreaming(func(ctx context.Context, w *run.Work) error { return j.verify(ctx, w, recopy) }),
	}
}

func (j *Job) openSessions(ctx context.Context, m *reshardv1.Movement, compare bool) (*Sessions, error) {
	return OpenSessions(ctx, j.Topo, j.Login, m, compare)
}

func diffSessions(conns ...*client.Conn) []diff.Session {
	out := make([]diff.Session, len(conns))
	for i, c := range conns {
		out[i] = c
	}
	return out
}

// outcome holds the counts and findings for a set of rows.
type outcome struct {
	Rows       int64     `json:"rows"`
	Wrong      int64     `json:"wrong"`
	Unverified int64     `json:"unverified"`
	Found      []finding `json:"found,omitempty"`
}

// checkpoint lists the fully compared tables and their outcome, for the next attempt. A checkpoint
// from another operation is stale, because the rows and possibly the stream direction have changed.
type checkpoint struct {
	Operation int64    `json:"operation"`
	Recopies  uint32   `json:"recopies,omitempty"`
	Tables    []string `json:"tables"`
	// Through is the last of the further databases that are fully compared, in the order of names.
	Through string `json:"through,omitempty"`
	// Skipped has the IDs of the tables that were being copied again when it was their turn.
	Skipped []string `json:"skipped,omitempty"`
	outcome
}

// finding identifies a row that differs.
type finding struct {
	Table string `json:"table"`
	Row   string `json:"row"`
}

// comparison is the state of a running diff.
type comparison struct {
	work                        *run.Work
	operation                   int64
	recopies                    uint32
	recopy                      bool
	differences, unverifiedRows []diff.Difference
	// suspects holds the sessions on which rows of the current table differ or are unverified.
	suspects map[*Sessions]bool
	saved    time.Time
	// mu guards the findings and counts while several groups of shards compare a table.
	mu sync.Mutex
	outcome
	// done lists the fully compared tables of the main part. through and skipped are those of a
	// checkpoint. A table with a request after recopies does not count. final is the outcome of
	// those tables only.
	done    []string
	through string
	skipped []string
	final   outcome
}

// verify compares all tables. It fails if rows differ, which prevents a cutover.
func (j *Job) verify(ctx context.Context, w *run.Work, recopy bool) error {
	if w.Dry() {
		w.Note(j.ID, "compare all rows on the sources and targets")
	}
	if err := j.awaitRecopies(ctx, w); err != nil {
		return err
	}
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	standalone := !recopy // not part of a cutover
	if move.Materializes(m) {
		recopy = true // materialize has no cutover that would recopy them
	}
	current, _, err := j.Topo.Workflow(ctx, w.ID())
	if err != nil {
		return err
	}
	c := &comparison{work: w, operation: int64(current.GetOperation().GetNumber()), recopy: recopy, saved: time.Now()}
	c.recopies = m.GetRecopies()
	if !c.resume(w.Facts(), w.Attempt()) {
		if err := errors.Join(c.setFacts(), w.Save(ctx)); err != nil {
			return err
		}
	}
	var incomplete error
	// An incomplete copy does not stop a standalone diff. The error is reported only if rows
	// differ.
	if standalone {
		incomplete = j.checkCopyComplete(ctx, w, m)
	}
	pass := &comparisonPass{Job: j, comparison: c}
	defer pass.close()
	if err := pass.open(ctx, m); err != nil {
		return err
	}
	if len(c.done) == 0 && c.through == "" { // otherwise an earlier attempt has already marked them
		// After an index build, each stream has applied a long backlog at its own speed. That can
		// cause more conflicts than a comparison recopies.
		hadBacklogs := len(m.GetSources()) > 1 && slices.ContainsFunc(move.Parts(m), move.DefersIndexes)
		if hadBacklogs && incomplete == nil {
			if err := j.withSessions(shards.WithProgress(ctx, w.Progress), w, (*Sessions).recopyConflicts); err != nil {
				return err
			}
		}
		if err := pass.sessions.MarkConflicts(ctx); err != nil {
			return err
		}
	}
	err = pass.compareAll(ctx)
	// The comparison can take hours, in which databases come and go. The second pass has only
	// those.
	if err == nil && len(m.GetDatabases()) > 0 && c.Wrong == 0 {
		if err = j.awaitRecopies(ctx, w); err == nil {
			m, err = j.movementOrPlan(ctx, w)
		}
		if err == nil {
			err = pass.open(ctx, m)
		}
		if err == nil {
			err = pass.compareAll(ctx)
		}
	}
	if errors.Is(err, errRecopiesKeyless) {
		pass.close()
		// Starting over waits for the new copy.
		return j.verify(ctx, w, !standalone)
	}
	if err != nil {
		// The next attempt restarts the current table, so its partial counts must not be kept.
		c.outcome = c.final
		return errors.Join(err, c.setFacts())
	}
	s := pass.sessions
	// A table that was suspended during the diff is out of date even if it compared equal.
	if err := cmp.Or(c.setFacts(), s.checkCurrent(ctx)); err != nil {
		return err
	}
	w.Explain(c.result(j.ID))
	if c.Wrong > 0 {
		if run.IsPermanent(incomplete) { // differences are expected while the copy is incomplete
			return incomplete
		}
		return c.differenceError(j.ID)
	}
	if c.Unverified > 0 && standalone {
		return run.Refused(
			"%d of %d rows changed too fast to be compared, and the others are equal; verify again, if "+
				"necessary under less write load", c.Unverified, c.Rows)
	}
	if c.Unverified > 0 { // the identifiable ones were recopied, but keep the conflict keys
		return nil
	}
	if err := s.ClearMarkedConflicts(ctx); err != nil {
		return err
	}
	// A later cutover of a merge relies on this record (see checkMergeVerified).
	return errors.Join(w.Set(factEqual, workflow.Number(int64(m.GetGeneration()))), c.setEqualCheckpoint())
}

func (c *comparison) setEqualCheckpoint() error {
	data, err := json.Marshal(checkpoint{Recopies: c.recopies, Through: c.through, Skipped: c.skipped})
	if err != nil {
		return err
	}
	return c.work.Set(factEqualCheckpoint, workflow.Data(data))
}

// differenceError returns a refusal if any rows differ.
func (c *comparison) differenceError(workflow string) error {
	if c.Wrong == 0 {
		return nil
	}
	return run.Refused("%d of %s %s; `pelorus workflow show %s` lists the first ones",
		c.Wrong, prose.Count(c.Rows, "row"), prose.Pick(c.Wrong, "differs", "differ"), workflow)
}

// rowsToRecopy returns the rows of a table to recopy, or nil if recopying cannot fix the table. The
// first round includes unverified rows. A hot row with a wrong value in a column that is never
// updated appears as unverified, and a stream with a backlog may write only the changed columns.
func (c *comparison) rowsToRecopy(round int) []diff.Difference {
	switch {
	case len(c.differences) > maxRecopyRows, len(c.differences) > 0 && len(c.differences[0].Row) == 0:
		return nil
	case round == 0:
		return slices.Concat(c.differences, c.unverifiedRows)
	}
	return c.differences
}

// resume restores the checkpoint of an earlier attempt of the same operation. It reports whether
// there was one.
func (c *comparison) resume(facts workflow.Facts, attempt int) bool {
	saved, isKnown := readCheckpoint(facts, factCheckpoint)
	if attempt == 1 || !isKnown {
		return false
	}
	// A table that was copied again since the checkpoint must be compared again. Among many
	// databases there always is one, so the others stay done, unless a finding may concern that
	// table.
	keepsOthers := saved.Through != "" && saved.Wrong+saved.Unverified == 0
	if saved.Operation != c.operation || saved.Recopies != c.recopies && !keepsOthers {
		return false
	}
	c.restore(saved)
	return true
}

func readCheckpoint(facts workflow.Facts, name string) (saved checkpoint, isKnown bool) {
	data, _ := facts.Data(name)
	err := json.Unmarshal(data, &saved)
	return saved, err == nil
}

func (c *comparison) restore(saved checkpoint) {
	c.recopies = saved.Recopies
	c.done = saved.Tables
	c.through = saved.Through
	c.skipped = saved.Skipped
	c.outcome = saved.outcome
	c.final = saved.outcome
}

// tablesByName returns the tables of a movement by their names on the sources.
func tablesByName(m *reshardv1.Movement) map[string]*reshardv1.MovedTable {
	out := make(map[string]*reshardv1.MovedTable, len(m.GetTables()))
	for _, t := range m.GetTables() {
		out[t.GetName()] = t
	}
	return out
}

// compareTable compares a table on each of the results of Sessions.forTable.
func (c *comparison) compareTable(
	ctx context.Context, groups []*Sessions, t *move.Table, spec *reshardv1.MovedTable,
) error {
	c.suspects = map[*Sessions]bool{}
	return cmp.Or(shards.ForEach(ctx, len(groups), func(i int) error {
		if !t.HasKey() {
			return c.compareKeyless(ctx, groups[i], t, spec)
		}
		return c.compareRows(ctx, groups[i], t, spec)
	})...)
}

// compareRows compares a sharded table across the servers of s at once and checks that each row is
// on the correct target. If every target holds the whole table, it compares each target separately.
func (c *comparison) compareRows(ctx context.Context, s *Sessions, t *move.Table, spec *reshardv1.MovedTable) error {
	t, err := s.Comparable(t)
	if err != nil {
		return err
	}
	placement, ranges, err := s.TargetPlacement(t, spec)
	if err != nil {
		return err
	}
	step := len(s.Targets)
	if spec.GetOnTargets() == nil {
		step = 1
	}
	for first := 0; first < len(s.Targets); first += step {
		pair := func(s *Sessions) *diff.Pair {
			from := s.Sources
			// Every source holds all rows of such a table, so their sum would count each row
			// repeatedly.
			if spec.GetOnSources() == nil {
				from = from[:1]
			}
			return &diff.Pair{
				Source: diffSessions(from...), Target: diffSessions(s.Targets[first : first+step]...),
				Placement: placement, Ranges: ranges,
				TargetTable: func(t *move.Table) *move.Table {
					return t.WithName(s.Movement.GetTargets()[0].GetDatabase(), spec.GetInto())
				},
				WaitCaughtUp: func(ctx context.Context) error {
					ctx, cancel := context.WithTimeout(ctx, CatchUpTimeout)
					defer cancel()
					return s.WaitCaughtUp(ctx)
				},
			}
		}
		var others []*diff.Pair
		if t.HasKey() { // otherwise there is only one chunk
			others = append(others, pair(s.Second))
		}
		record := func(p diff.Progress) error { return c.record(ctx, s, t, p) }
		err := pair(s).Compare(ctx, t, nil, record, others...)
		// Streams carry no DDL that ran on the side that did not serve at the time.
		if errno.Is(err, errno.BadField) {
			return fmt.Errorf("table %s has other columns on the source than on the target; if it was altered "+
				"directly on one side, undo that there and repeat it through a gateway: %w", t.Name, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *comparison) record(ctx context.Context, s *Sessions, t *move.Table, p diff.Progress) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(p.Differences)+len(p.UnverifiedRows) > 0 {
		c.suspects[s] = true
	}
	// One entry beyond the limit tells rowsToRecopy that there are too many.
	if len(c.differences) <= maxRecopyRows {
		c.differences = append(c.differences, p.Differences...)
	}
	c.unverifiedRows = append(c.unverifiedRows,
		p.UnverifiedRows[:min(len(p.UnverifiedRows), maxRecopyRows-len(c.unverifiedRows))]...)
	c.Rows += int64(p.Rows)
	c.Unverified += int64(p.Unverified)
	c.Wrong += int64(len(p.Differences))
	for _, d := range p.Differences {
		if len(c.Found) < maxListedDifferences {
			text := fmt.Sprintf("(%s) is %s on the target shards", c.work.Seal(d.Row.Printable()), d.Kind)
			if !t.HasKey() {
				text = "has no key, and some of its rows differ; a switch copies it again"
			}
			c.Found = append(c.Found, finding{move.TableID(s.Movement, t.Name), text})
		}
	}
	if time.Since(c.saved) < checkpointInterval {
		return nil
	}
	c.saved = time.Now()
	return errors.Join(c.setFacts(), c.work.Save(ctx))
}

func (c *comparison) checkpoint() (*workflowv1.Value, error) {
	data, err := json.Marshal(checkpoint{c.operation, c.recopies, c.done, c.through, c.skipped, c.final})
	return workflow.Data(data), err
}

func (c *comparison) setFacts() error {
	at, err := c.checkpoint()
	if err != nil {
		return err
	}
	return errors.Join(c.work.Set(FactRows, workflow.Number(c.Rows)), c.work.Set(FactWrong, workflow.Number(c.Wrong)),
		c.work.Set(FactUnverified, workflow.Number(c.Unverified)),
		c.work.Set(factCheckpoint, at))
}

// result summarizes the diff for the operator.
func (c *comparison) result(id string) *workflowv1.Evidence {
	e := &workflowv1.Evidence{Problem: new("no_difference"), Scope: &id}
	for _, f := range c.Found {
		e.Observations = append(e.Observations, &workflowv1.Observation{
			Fact: new("table " + f.Table), Value: &f.Row,
		})
	}
	summary := fmt.Sprintf("%s compared, and source and target are the same",
		english.Plural(int(c.Rows), "row was", "rows were"))
	if c.Unverified > 0 {
		e.Problem = new(ProblemNotAllCompared)
		summary = fmt.Sprintf("%s %s checked, and no difference was found", prose.Count(c.Rows, "row"),
			prose.Pick(c.Rows, "was", "were"))
	}
	if c.Wrong > 0 {
		e.Problem = new(ProblemRowsDiffer)
		summary = fmt.Sprintf("%s %s compared, and %d %s", prose.Count(c.Rows, "row"),
			prose.Pick(c.Rows, "was", "were"), c.Wrong, prose.Pick(c.Wrong, "differs", "differ"))
	}
	if c.Unverified > 0 {
		summary += fmt.Sprintf("; %d changed too fast to be compared", c.Unverified)
	}
	e.Decision = &summary
	return e
}

package moves

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/reshard/sides"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
)

// Facts of a comparison, for who shows it.
const (
	// FactRows is how many rows were compared, FactWrong how many of them differ, FactRestless how many changed too fast.
	FactRows, FactWrong, FactRestless = "rows", "wrong_rows", "restless_rows"
	// factCheckpoint is a checkpoint. The facts above count the table under way too, which the next attempt begins again. Older programs keep a list under this name, so neither goes on from
	// before an attempt of the other.
	factCheckpoint = "compared"
	// factEqual is the direction in which all rows were found equal. From there on the targets know themselves which may not be.
	factEqual = "equal_in_leg"
)

const (
	// named is how many of the rows that differ are kept.
	named = 50
	// mostHealed is how many rows of a table are copied again one by one; more have another reason than a race of streams.
	mostHealed = 1000
	// rounds is how often that is tried. Rows that belong to several sources may take each other's place when they have the same value of a unique key.
	rounds = 3
	// saveEvery is how often what is known is written down.
	saveEvery = 5 * time.Second
)

func (j *Job) verifyStep(heal bool) run.Step {
	what := "nothing: it compares all rows of both sides"
	if heal {
		what = "rows that differ, if there are any: they are copied again"
	}
	return run.Step{
		Step: workflow.Step{Name: "verify", Changes: what, ReadOnly: true, Tries: tries},
		Do:   func(ctx context.Context, w *run.Work) error { return j.verify(ctx, w, heal) },
	}
}

func (j *Job) openSides(ctx context.Context, m *reshardv1.Movement, compare bool) (*sides.Sides, error) {
	return sides.Open(ctx, j.Topo, j.Login, m, compare)
}

func sessions(conns ...*client.Conn) []diff.Session {
	out := make([]diff.Session, len(conns))
	for i, c := range conns {
		out[i] = c
	}
	return out
}

// outcome is what has come of some rows.
type outcome struct {
	Rows     int64     `json:"rows"`
	Wrong    int64     `json:"wrong"`
	Restless int64     `json:"restless"`
	Found    []finding `json:"found,omitempty"`
}

// checkpoint is what the next attempt goes on from: the tables that were compared to their ends, and what has come of them. That of another operation is old: rows have changed since, and
// perhaps their direction.
type checkpoint struct {
	Operation int64    `json:"operation"`
	Tables    []string `json:"tables"`
	outcome
}

// finding names a row that differs.
type finding struct {
	Table string `json:"table"`
	Row   string `json:"row"`
}

// comparison is what is known so far.
type comparison struct {
	work           *run.Work
	operation      int64
	heal           bool
	differ, unsure []diff.Difference
	saved          time.Time
	outcome
	// done are the tables that were compared to their ends, and final is the outcome of these alone.
	done  []string
	final outcome
}

// verify compares all tables. Rows that differ refuse a switch.
func (j *Job) verify(ctx context.Context, w *run.Work, heal bool) error {
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	asked := !heal // for its own sake, and not on the way to a switch
	if copies := func(t *reshardv1.MovedTable) bool { return t.GetInto() != "" }; slices.ContainsFunc(m.GetTables(), copies) {
		heal = true // nobody else does, since there is no switch
	}
	now, _, err := j.Topo.Workflow(ctx, w.ID())
	if err != nil {
		return err
	}
	c := &comparison{work: w, operation: int64(now.GetOperation().GetNumber()), heal: heal, saved: time.Now()}
	if !c.resume(w.Facts(), w.Attempt()) {
		if err := errors.Join(c.set(), w.Save(ctx)); err != nil {
			return err
		}
	}
	var early error
	if asked {
		early = j.copied(ctx, w, m)
	}
	s, err := j.openSides(ctx, m, true)
	if err != nil {
		return err
	}
	defer s.Close()
	if len(c.done) == 0 { // else an earlier attempt has marked those that are older than its tables
		if err := s.MarkDoubts(ctx); err != nil {
			return err
		}
	}
	var tables []*move.Table
	if len(m.GetTables()) > 0 {
		if tables, err = diff.Tables(ctx, s.From[0], m.GetSources()[0].GetDatabase(), TableNames(m)); err != nil {
			return err
		}
	}
	for _, t := range tables {
		if slices.Contains(c.done, t.Name) {
			continue
		}
		err := c.table(ctx, s, t)
		for round := 0; round < rounds && err == nil && heal; round++ {
			differ := c.healable(round)
			if len(differ) == 0 {
				break
			}
			c.outcome, c.differ, c.unsure = c.final, nil, nil
			if err = s.Heal(ctx, t, s.Movement.GetTables()[tableOf(s.Movement, t)], differ); err == nil {
				err = c.table(ctx, s, t)
			}
		}
		if c.differ, c.unsure = nil, nil; err != nil {
			c.outcome = c.final
			return errors.Join(err, c.set())
		}
		c.done, c.final = append(c.done, t.Name), c.outcome
	}
	if err := c.set(); err != nil {
		return err
	}
	w.Explain(c.result(j.ID))
	if c.Wrong > 0 {
		if run.Hopeless(early) { // rows that had not come yet are no news
			return early
		}
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("%d of %d rows differ: `pelorus workflow show %s` names the first of them", c.Wrong, c.Rows, j.ID)))
	}
	if c.Restless > 0 && asked {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("%d of %d rows changed too fast to be compared, and the others are equal: verify again, when less is written if need be", c.Restless, c.Rows)))
	}
	if c.Restless > 0 { // they were copied again, as far as they can be named; but doubts about them must stay
		return nil
	}
	if err := s.ForgetDoubts(ctx); err != nil {
		return err
	}
	return w.Set(factEqual, workflow.Number(int64(m.GetLeg())))
}

// healable are the rows of a table that are copied again; none if that would not do. Those that never stand still are among them once: a row that is wrong in a
// column which is not written looks just like that, and a stream with a backlog may set only the columns that change.
func (c *comparison) healable(round int) []diff.Difference {
	switch {
	case len(c.differ) > mostHealed, len(c.differ) > 0 && c.differ[0].Row == nil:
		return nil
	case round == 0:
		return slices.Concat(c.differ, c.unsure)
	}
	return c.differ
}

// resume goes on where an earlier attempt of the same operation was; false if there was none that got so far.
func (c *comparison) resume(facts workflow.Facts, attempt int) bool {
	var was checkpoint
	data, _ := facts.Data(factCheckpoint)
	if json.Unmarshal(data, &was) != nil || was.Operation != c.operation || attempt == 1 {
		return false
	}
	c.done, c.outcome, c.final = was.Tables, was.outcome, was.outcome
	return true
}

// tableOf is the place of a table in a movement.
func tableOf(m *reshardv1.Movement, t *move.Table) int {
	return slices.IndexFunc(m.GetTables(), func(m *reshardv1.MovedTable) bool { return m.GetName() == t.Name })
}

// table compares a table: as a whole over all servers, where each target must have the rows that belong there, or, if each server has all of it, one target after the other.
func (c *comparison) table(ctx context.Context, s *sides.Sides, t *move.Table) error {
	t, err := s.Comparable(t)
	if err != nil {
		return err
	}
	how := s.Movement.GetTables()[tableOf(s.Movement, t)]
	place, ranges, err := s.Homes(t, how)
	if err != nil {
		return err
	}
	step := len(s.To)
	if how.GetOnTargets() == nil {
		step = 1
	}
	for first := 0; first < len(s.To); first += step {
		pair := func(s *sides.Sides) *diff.Pair {
			from := s.From
			if how.GetOnSources() == nil {
				from = from[:1]
			}
			return &diff.Pair{
				Source: sessions(from...), Copy: sessions(s.To[first : first+step]...), Place: place, Ranges: ranges,
				There: func(t *move.Table) *move.Table { return t.As(s.Movement.GetTargets()[0].GetDatabase(), how.GetInto()) },
				Settle: func(ctx context.Context) error {
					ctx, cancel := context.WithTimeout(ctx, sides.SettleTime)
					defer cancel()
					return s.Settle(ctx)
				},
			}
		}
		if err := pair(s).Compare(ctx, t, nil, func(p diff.Progress) error { return c.note(ctx, t, p) }, pair(s.Second)); err != nil {
			return err
		}
	}
	return nil
}

func (c *comparison) note(ctx context.Context, t *move.Table, p diff.Progress) error {
	if len(c.differ) <= mostHealed {
		c.differ = append(c.differ, p.Differences...)
	}
	c.unsure = append(c.unsure, p.Unsure[:min(len(p.Unsure), mostHealed-len(c.unsure))]...)
	c.Rows, c.Restless, c.Wrong = c.Rows+int64(p.Rows), c.Restless+int64(p.Restless), c.Wrong+int64(len(p.Differences))
	for _, d := range p.Differences {
		if len(c.Found) < named {
			c.Found = append(c.Found, finding{t.Name, fmt.Sprintf("(%s) is %s on the target shards", d.Row.Legible(), d.What)})
		}
	}
	if time.Since(c.saved) < saveEvery {
		return nil
	}
	c.saved = time.Now()
	return errors.Join(c.set(), c.work.Save(ctx))
}

func (c *comparison) checkpoint() (*workflowv1.Value, error) {
	data, err := json.Marshal(checkpoint{c.operation, c.done, c.final})
	return workflow.Data(data), err
}

func (c *comparison) set() error {
	at, err := c.checkpoint()
	if err != nil {
		return err
	}
	return errors.Join(c.work.Set(FactRows, workflow.Number(c.Rows)), c.work.Set(FactWrong, workflow.Number(c.Wrong)), c.work.Set(FactRestless, workflow.Number(c.Restless)),
		c.work.Set(factCheckpoint, at))
}

// result says for people what came of it.
func (c *comparison) result(id string) *workflowv1.Evidence {
	e := &workflowv1.Evidence{Problem: proto.String("no_difference"), Scope: &id}
	for _, f := range c.Found {
		e.Observations = append(e.Observations, &workflowv1.Observation{Fact: proto.String("table " + f.Table), Value: &f.Row})
	}
	words := fmt.Sprintf("%d rows were compared, and both sides have the same", c.Rows)
	if c.Restless > 0 {
		e.Problem = proto.String("not_all_compared")
		words = fmt.Sprintf("%d rows were looked at, and no difference was found", c.Rows)
	}
	if c.Wrong > 0 {
		e.Problem = proto.String("rows_differ")
		words = fmt.Sprintf("%d rows were compared, and %d differ", c.Rows, c.Wrong)
	}
	if c.Restless > 0 {
		words += fmt.Sprintf("; %d changed too fast to be compared", c.Restless)
	}
	e.Decision = &words
	return e
}

package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/ops/verify"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	// refreshInterval is the longest time between two updates of a workflow's progress line.
	refreshInterval = 2 * time.Second
	// maxLogInterval is the longest time between two progress lines in a file or pipe.
	maxLogInterval = 5 * time.Minute
	// rateWindow is the period over which a rate is averaged.
	rateWindow = 30 * time.Second
)

// progressLine is the one line on stderr with which a command shows how far it is. A terminal has
// it redrawn in place. A file or pipe gets it at growing intervals, so a short command adds nothing
// to a log, and one that runs for days adds a few hundred lines a day.
type progressLine struct {
	app            *app
	redraws        bool
	began, printed time.Time
	lastProblem    string
}

// startProgress returns a line that is not visible yet. Call its end method before other output.
func (a *app) startProgress() *progressLine {
	now := time.Now()
	return &progressLine{app: a, redraws: isTerminal(a.Err), began: now, printed: now}
}

// update shows the present state. problem says why the work is being retried, or is empty. A new
// problem is printed at once, and stays on a terminal's screen in full.
func (p *progressLine) update(text, problem string) {
	isNewProblem := problem != "" && problem != p.lastProblem
	if problem != "" {
		p.lastProblem = problem
		text += "; " + problem
	}
	text = inert(prose.OneLine(text)) // a server's error can quote a client's statement
	interval := min(max(progress.ReportInterval, time.Since(p.began)/10), maxLogInterval)
	switch {
	case isNewProblem, !p.redraws && time.Since(p.printed) >= interval:
		p.printed = time.Now()
		p.app.reportWait(text)
	case p.redraws:
		p.app.drawLine(text)
	}
}

// end removes the line from a terminal.
func (p *progressLine) end() {
	if p.redraws {
		p.app.drawLine("")
	}
}

// drawLine replaces the terminal's current line.
func (a *app) drawLine(text string) {
	a.reporting.Lock()
	defer a.reporting.Unlock()
	columns, _ := terminalSize(a.Err)
	// A line that wraps could not be erased.
	fmt.Fprint(a.Err, "\r"+eraseLine+truncateLine(text, columns-1))
	a.lineDrawn = text != ""
}

// reportWait prints what a command is waiting for. Commands can wait for several calls at once.
func (a *app) reportWait(line string) {
	a.reporting.Lock()
	defer a.reporting.Unlock()
	if a.lineDrawn {
		line = "\r" + eraseLine + line
		a.lineDrawn = false
	}
	fmt.Fprintln(a.Err, line)
}

// rowProgress is how far a copy or a comparison is.
type rowProgress struct {
	// total is an estimate, and rate is in rows per second. They and left are 0 if unknown.
	done, total uint64
	rate        float64
	left        time.Duration
}

// timeLeft returns how long the remaining rows take at a rate, or 0 if that is unknown.
func timeLeft(done, total uint64, rate float64) time.Duration {
	if rate < 1 || done >= total {
		return 0
	}
	const century = 100 * 365 * 24 * time.Hour // a longer time could overflow
	return time.Duration(min(float64(total-done)/rate+0.5, century.Seconds())) * time.Second
}

func (p rowProgress) String() string {
	text := prose.Count(p.done, "row")
	if p.total > 0 {
		text = fmt.Sprintf("%d%% of about %s", cappedPercent(p.done, p.total), prose.Count(max(p.done, p.total), "row"))
	}
	if p.rate >= 1 {
		text += fmt.Sprintf(", %.0f/s", p.rate)
	}
	if p.left > 0 {
		text += ", " + p.left.String() + " left"
	}
	return text
}

// rateMeter derives a rate from the readings of a counter.
type rateMeter struct {
	counter  string
	readings []rateReading // oldest first
}

type rateReading struct {
	at   time.Time
	done uint64
}

// read adds a reading. It starts over if counter names another counter than before, or if the count
// has fallen, as it does when a step is repeated.
func (m *rateMeter) read(now time.Time, counter string, done, total uint64) rowProgress {
	if n := len(m.readings); counter != m.counter || n > 0 && done < m.readings[n-1].done {
		*m = rateMeter{counter: counter}
	}
	m.readings = append(m.readings, rateReading{now, done})
	for len(m.readings) > 2 && now.Sub(m.readings[1].at) >= rateWindow {
		m.readings = m.readings[1:]
	}
	p := rowProgress{done: done, total: total}
	if first := m.readings[0]; now.Sub(first.at) >= time.Second {
		p.rate = float64(done-first.done) / now.Sub(first.at).Seconds()
		p.left = timeLeft(done, total, p.rate)
	}
	return p
}

// summarizeStreams describes all streams of a movement for a progressLine.
func summarizeStreams(streams []*controlv1.ShardStream) (text, problem string) {
	var sum rowProgress
	var copying, indexing, unreported, hasStall bool
	var waitsFor string
	for _, s := range streams {
		st := s.GetStatus()
		if s.GetError() != "" || st.GetError() != "" || s.GetCondition() != nil {
			problem = cmp.Or(problem, s.GetShard()+": "+cmp.Or(s.GetCondition().GetCause(), formatStream(s)))
		}
		waitsFor = cmp.Or(waitsFor, st.GetWaitsFor())
		sum.done += st.GetRows()
		switch {
		case st == nil || st.Copied == nil:
			unreported = true
		case st.GetCopied(), st.GetIndexing():
			indexing = indexing || !st.GetCopied()
			sum.total += st.GetRows()
		default:
			copying = true
			hasStall = hasStall || st.GetRowsPerSecond() < 1
			sum.total += max(st.GetRows(), st.GetTotalRows())
			sum.rate += st.GetRowsPerSecond()
			// The shards copy in parallel, so the slowest decides.
			sum.left = max(sum.left, timeLeft(st.GetRows(), st.GetTotalRows(), st.GetRowsPerSecond()))
		}
	}
	if unreported {
		sum.total = 0
	}
	if unreported || hasStall {
		sum.left = 0
	}
	switch {
	case copying:
		text = "copying, " + sum.String()
	case indexing:
		text = "building indexes"
	case unreported || len(streams) == 0:
		text = "waiting for the streams"
	default:
		text = "replicating changes"
	}
	if waitsFor != "" {
		text += "; waiting for " + waitsFor
	}
	return text, problem
}

// stepSummary names a workflow's current step for a progressLine, or else its state.
func stepSummary(w *workflowv1.Workflow) (text, problem string) {
	next, steps := workflow.Next(w), w.GetOperation().GetSteps()
	if next.Type != workflow.ToPerform || next.Run.Step >= len(steps) {
		return workflow.StateName(w.GetState()), ""
	}
	s := steps[next.Run.Step]
	text = fmt.Sprintf("%s (step %d of %d)", s.GetName(), next.Run.Step+1, len(steps))
	if w.GetState() != workflowv1.State_STATE_RUNNING {
		text = workflow.StateName(w.GetState()) + ": " + text
	}
	return text, workflow.CurrentRetryReason(w, time.Now())
}

// workflowProgress shows the successive records of a workflow on a progressLine.
type workflowProgress struct {
	*progressLine
	meter    rateMeter
	lastStep string
	// migration describes the rows of a migration as of askedAt.
	migration string
	askedAt   time.Time
}

func (p *workflowProgress) show(ctx context.Context, w *workflowv1.Workflow) {
	text, problem := stepSummary(w)
	step := workflow.CurrentStep(w)
	if p.app.Verbose && text != p.lastStep && workflow.Next(w).Type == workflow.ToPerform {
		p.app.reportWait(w.GetId() + ": " + text + ": " + step.GetChanges())
	}
	p.lastStep = text
	// Only the agents know the rows of a migration, so its many short steps must not each ask them.
	if w.GetKind() == onlineddl.Kind && time.Since(cmp.Or(p.askedAt, p.began)) >= refreshInterval {
		p.migration = p.readMigration(ctx, w.GetId())
		p.askedAt = time.Now()
	}
	facts := workflow.Facts(w.GetFacts())
	rows, hasRows := facts.Number(verify.FactRows)
	bytes, hasBytes := facts.Text(backups.FactProgress)
	switch {
	case p.migration != "":
		text = p.migration
	case hasRows && slices.Contains([]string{"verify", "compare"}, step.GetName()):
		text = "comparing, " + p.meter.read(time.Now(), text, uint64(rows), 0).String()
	case hasBytes:
		text = step.GetName() + ", " + bytes
	}
	p.update(w.GetId()+": "+text, problem)
}

// readMigration describes the earliest phase that a shard of a migration is in. It returns "" if
// no shard is known to copy or compare rows.
func (p *workflowProgress) readMigration(ctx context.Context, id string) string {
	ctx, cancel := context.WithTimeout(ctx, refreshInterval)
	defer cancel()
	res, err := p.app.control().Migrations.GetMigration(ctx,
		connect.NewRequest(&controlv1.GetMigrationRequest{Id: &id}))
	if err != nil {
		return "" // the line then names the step
	}
	for _, phase := range []string{"copy", "verify"} {
		var done, total uint64
		isInPhase := false
		for _, s := range res.Msg.GetMigration().GetShards() {
			rows := max(s.GetRows(), s.GetTotalRows())
			switch s.GetPhase() {
			case phase:
				isInPhase = true
				done += s.GetRows()
			case "verify", "stage", "ready": // the shard has finished the phase
				done += rows
			}
			total += rows
		}
		if isInPhase && total > 0 {
			return phase + "ing, " + p.meter.read(time.Now(), phase, done, total).String()
		}
	}
	return ""
}

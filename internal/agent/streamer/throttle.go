package streamer

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// drainDelay is how long statements that were delayed by the copy can keep arriving after it
	// pauses.
	drainDelay = 50 * time.Millisecond
	// priorityInterval is how often priorities are checked, and checkTimeout limits one check.
	// throttleDelay is the pause between checks while the copy is throttled.
	priorityInterval, checkTimeout, throttleDelay = 2 * time.Second, 500 * time.Millisecond, 500 * time.Millisecond
)

// throttler slows a stream down to protect the other workload of the servers.
type throttler struct {
	*stream
	conn         *client.Conn
	sourceLoad   throttle.Throttler
	backlogLimit throttle.Backlog
	// lastCount and lastSample are the statement count and the time of the last sample of the
	// source.
	lastCount  uint64
	lastSample time.Time
	// priorityCheckedAt is when a check last found no higher-priority copy.
	priorityCheckedAt time.Time
	targets           *pause.Watch
	// isFullSpeed ignores load and lag. The copy still yields to priorities and to full disks.
	isFullSpeed bool
}

// newThrottler returns a throttler that measures the load of the source on conn.
func newThrottler(s *stream, conn *client.Conn, isFullSpeed bool) *throttler {
	s.status.meter.start(&s.copyRate)
	return &throttler{stream: s, conn: conn, isFullSpeed: isFullSpeed, targets: &pause.Watch{
		Tablets: s.targetTablets, Agent: s.cfg.Agent, IgnoresLag: isFullSpeed, IsTiny: s.status.meter.isTiny,
	}}
}

// statementCount returns the number of statements that the source server has executed.
func (p *throttler) statementCount(ctx context.Context) (uint64, error) {
	_, rows, err := p.conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Questions'")
	if err != nil {
		return 0, fmt.Errorf("read statement count of the source: %w", err)
	}
	if len(rows) != 1 {
		return 0, fmt.Errorf("read statement count of the source: got %d status rows, want 1", len(rows))
	}
	return strconv.ParseUint(rows[0][1].String(), 10, 64)
}

// sample returns the time elapsed and the statements executed since the previous sample.
func (p *throttler) sample(ctx context.Context) (elapsed time.Duration, statements uint64, err error) {
	n, err := p.statementCount(ctx)
	if err != nil {
		return 0, 0, err
	}
	now := time.Now()
	elapsed = now.Sub(p.lastSample)
	// The counter starts again if the server restarts or its status is flushed.
	statements = n - min(p.lastCount, n)
	p.lastSample, p.lastCount = now, n
	return elapsed, statements, nil
}

// throttleCopy implements copier.Config.Throttle.
func (p *throttler) throttleCopy(ctx context.Context, waitIdle func()) error {
	if err := cmp.Or(p.waitForHigherPriority(ctx),
		p.waitForTargets(ctx, func() bool { return true })); err != nil || p.isFullSpeed {
		return err
	}
	first := p.lastSample.IsZero()
	elapsed, n, err := p.sample(ctx)
	if err != nil || first {
		return err
	}
	pause := p.sourceLoad.RecordWork(elapsed, n)
	if pause == 0 {
		return nil
	}
	waitIdle()
	// The copy kept running until waitIdle returned.
	if elapsed, n, err = p.sample(ctx); err != nil {
		return err
	}
	pause = max(pause, p.sourceLoad.RecordWork(elapsed, n))
	// Statements delayed by the copy now arrive in a burst. Exclude them from the measured rate.
	if err := retry.Sleep(ctx, drainDelay); err != nil {
		return err
	}
	if _, _, err := p.sample(ctx); err != nil {
		return err
	}
	if pause > time.Second/2 {
		p.status.setWaitingFor("other load on the source")
		defer p.status.setWaitingFor("")
	}
	if err := retry.Sleep(ctx, pause); err != nil {
		return err
	}
	if elapsed, n, err = p.sample(ctx); err == nil {
		p.sourceLoad.RecordPause(elapsed, n)
	}
	return err
}

// waitForHigherPriority waits while a workflow with a higher priority copies from or to one of this
// workflow's shards.
func (p *throttler) waitForHigherPriority(ctx context.Context) error {
	for time.Since(p.priorityCheckedAt) >= priorityInterval {
		other := p.higherPriorityWorkflow(ctx)
		if other == "" {
			p.priorityCheckedAt = time.Now()
			p.status.setWaitingFor("")
			return ctx.Err()
		}
		p.status.setWaitingFor("the copy of " + other + ", which has a higher priority")
		if err := retry.Sleep(ctx, throttleDelay); err != nil {
			return err
		}
	}
	return nil
}

// higherPriorityWorkflow returns the name of a higher-priority workflow that is copying, or "". It
// ignores workflows that are stalled or whose status is unknown.
func (p *throttler) higherPriorityWorkflow(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	// If etcd does not respond, the copy continues rather than waits.
	all, _ := p.cfg.Topo.Movements(ctx)
	for _, m := range all {
		if move.HasPriorityOver(m, p.movement) &&
			slices.ContainsFunc(m.GetSources(), func(e *reshardv1.MovementEnd) bool { return p.isCopying(ctx, m, e) }) {
			return m.GetWorkflow()
		}
	}
	return ""
}

// isCopying reports whether source is known to be copying rows for m.
func (p *throttler) isCopying(ctx context.Context, m *reshardv1.Movement, source *reshardv1.MovementEnd) bool {
	t, err := p.primary(ctx, source)
	if err != nil {
		return false
	}
	status, err := p.statusOf(ctx, t)
	return err == nil && slices.ContainsFunc(status.GetStreams().GetList(),
		func(s *tabletv1.StreamStatus) bool {
			knownIncomplete := s.Copied != nil && !s.GetCopied()
			return s.GetWorkflow() == m.GetWorkflow() && knownIncomplete && s.GetError() == ""
		})
}

// throttleBacklog implements copier.Config.ThrottleBacklog. Reverse replication (even stream
// generations) is never throttled, because traffic may be switched back at any time.
func (p *throttler) throttleBacklog(ctx context.Context, before copier.Progress, logged time.Time) error {
	if move.IsReverse(p.movement) {
		return nil
	}
	p.status.setResumePoint(before)
	until := p.backlogLimit.Until(time.Now(), logged)
	// Current changes must not wait even for the poll, since a cutover may be waiting for them.
	if !time.Now().Before(until) {
		return nil
	}
	return p.waitForTargets(ctx, func() bool { return time.Now().Before(until) && p.workflowIdle(ctx) })
}

// workflowIdle reports whether the workflow is known to be idle. Otherwise a cutover or a diff may
// be waiting for the stream, which in turn can block applications.
func (p *throttler) workflowIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	w, _, err := p.cfg.Topo.Workflow(ctx, p.movement.GetWorkflow())
	return err == nil && w.GetState() == workflowv1.State_STATE_IDLE
}

// waitForTargets waits while a tablet of a target lags or lacks disk space, and mayWait returns
// true.
func (p *throttler) waitForTargets(ctx context.Context, mayWait func() bool) error {
	reason := p.targets.Reason(ctx)
	if reason == "" {
		return ctx.Err()
	}
	defer p.status.setWaitingFor("")
	began := time.Now()
	defer func() { p.status.meter.excludePause(time.Since(began)) }()
	for ; reason != "" && mayWait(); reason = p.targets.Reason(ctx) {
		p.status.setWaitingFor(reason)
		if err := retry.Sleep(ctx, throttleDelay); err != nil {
			return err
		}
	}
	return nil
}

// targetTablets lists the tablets of the movement's targets.
func (s *stream) targetTablets(ctx context.Context) ([]*topov1.Tablet, error) {
	targets := s.movement.GetTargets()
	if len(targets) == 1 {
		return s.cfg.Topo.Tablets(ctx, targets[0].GetKeyspace(), targets[0].GetShard())
	}
	isTarget := map[string]bool{}
	for _, e := range targets {
		isTarget[e.GetShard()] = true
	}
	all, err := s.cfg.Topo.Tablets(ctx, targets[0].GetKeyspace(), "")
	return slices.DeleteFunc(all, func(t *topov1.Tablet) bool { return !isTarget[t.GetShard()] }), err
}

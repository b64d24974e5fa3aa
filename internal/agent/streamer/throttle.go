package streamer

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// drainDelay is how long statements that were delayed by the copy can keep arriving after it
	// pauses.
	drainDelay = 50 * time.Millisecond
	// lagCheckInterval is how often replica lag is checked, and lagCheckTimeout limits one check.
	// throttleDelay is the pause between checks while the copy is throttled.
	lagCheckInterval, lagCheckTimeout, throttleDelay = 2 * time.Second, 500 * time.Millisecond, 500 * time.Millisecond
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
	// lagCheckedAt is when replica lag was last within the limit. priorityCheckedAt is when a check
	// last found no higher-priority copy.
	lagCheckedAt, priorityCheckedAt time.Time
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
	if err := cmp.Or(p.waitForHigherPriority(ctx, waitIdle),
		p.waitForReplicas(ctx, func() bool { return true })); err != nil {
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
// workflow's shards. It can be used as copier.Config.Throttle.
func (p *throttler) waitForHigherPriority(ctx context.Context, _ func()) error {
	for time.Since(p.priorityCheckedAt) >= lagCheckInterval {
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
	ctx, cancel := context.WithTimeout(ctx, lagCheckTimeout)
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
	return p.waitForReplicas(ctx, func() bool { return time.Now().Before(until) && p.workflowIdle(ctx) })
}

// workflowIdle reports whether the workflow is known to be idle. Otherwise a cutover or a diff may
// be waiting for the stream, which in turn can block applications.
func (p *throttler) workflowIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, lagCheckTimeout)
	defer cancel()
	w, _, err := p.cfg.Topo.Workflow(ctx, p.movement.GetWorkflow())
	return err == nil && w.GetState() == workflowv1.State_STATE_IDLE
}

// waitForReplicas waits while a replica of a target exceeds throttle.MaxReplicaLag and mayWait
// returns true.
func (p *throttler) waitForReplicas(ctx context.Context, mayWait func() bool) error {
	waited := false
	defer func() {
		if waited {
			p.status.setWaitingFor("")
		}
	}()
	for time.Since(p.lagCheckedAt) >= lagCheckInterval && mayWait() {
		alias, lag := p.mostLaggedReplica(ctx)
		if lag <= throttle.MaxReplicaLag {
			p.lagCheckedAt = time.Now()
			return ctx.Err()
		}
		waited = true
		p.status.setWaitingFor(fmt.Sprintf("the replica %s, which is %s behind", alias, lag.Round(time.Second)))
		if err := retry.Sleep(ctx, throttleDelay); err != nil {
			return err
		}
	}
	return nil
}

// mostLaggedReplica returns the target replica with the highest lag. It ignores replicas that are
// unreachable or not replicating.
func (p *throttler) mostLaggedReplica(ctx context.Context) (alias string, lag time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, lagCheckTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, e := range p.movement.GetTargets() {
		tablets, err := p.cfg.Topo.Tablets(ctx, e.GetKeyspace(), e.GetShard())
		if err != nil {
			continue
		}
		for _, t := range tablets {
			wg.Go(func() {
				if behind := p.fetchLag(ctx, t); behind > 0 {
					mu.Lock()
					defer mu.Unlock()
					if behind > lag {
						alias, lag = t.GetAlias(), behind
					}
				}
			})
		}
	}
	wg.Wait()
	return alias, lag
}

func (p *throttler) fetchLag(ctx context.Context, t *topov1.Tablet) time.Duration {
	status, err := p.statusOf(ctx, t)
	if err != nil {
		return 0
	}
	return throttle.ReplicaLag(status)
}

package mover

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
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/pace"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"connectrpc.com/connect"
)

const (
	// mostLag is how far replicas of the targets may be behind before the copy waits for them.
	mostLag = 10 * time.Second
	// waitedTime is how long after the copy has stopped statements may still come that had waited for it.
	waitedTime = 50 * time.Millisecond
	// lagEvery is how often they are asked, lagTime what an answer may take, lagPause a rest for them.
	lagEvery, lagTime, lagPause = 2 * time.Second, 500 * time.Millisecond, 500 * time.Millisecond
)

// pacer leaves servers room for their other work.
type pacer struct {
	*stream
	conn     *client.Conn
	governor pace.Governor
	arrears  pace.Backlog
	// count and at are those of the last look at the source.
	count uint64
	at    time.Time
	// asked is when replicas were last found near enough, first when nobody with a higher priority was found at work.
	asked, first time.Time
}

// statements is how many statements the source's server has run until now.
func (p *pacer) statements(ctx context.Context) (uint64, error) {
	_, rows, err := p.conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Questions'")
	if err != nil || len(rows) != 1 {
		return 0, fmt.Errorf("ask how much the source has to do: %w", err)
	}
	return strconv.ParseUint(rows[0][1].String(), 10, 64)
}

// look is how much was done since the last look.
func (p *pacer) look(ctx context.Context) (took time.Duration, statements uint64, err error) {
	n, err := p.statements(ctx)
	if err != nil {
		return 0, 0, err
	}
	now := time.Now()
	took, statements = now.Sub(p.at), n-min(p.count, n)
	p.at, p.count = now, n
	return took, statements, nil
}

// pace is for copy.Config.
func (p *pacer) pace(ctx context.Context, quiet func()) error {
	if err := cmp.Or(p.yield(ctx, quiet), p.replicas(ctx, func() bool { return true })); err != nil {
		return err
	}
	first := p.at.IsZero()
	took, n, err := p.look(ctx)
	if err != nil || first {
		return err
	}
	rest := p.governor.Worked(took, n)
	if rest == 0 {
		return nil
	}
	quiet()
	// Until then the copy has worked on.
	if took, n, err = p.look(ctx); err != nil {
		return err
	}
	rest = max(rest, p.governor.Worked(took, n))
	// What had to wait for the copy comes at once now, and says nothing about how fast the rest comes.
	if err := sleep(ctx, waitedTime); err != nil {
		return err
	}
	if _, _, err := p.look(ctx); err != nil {
		return err
	}
	if rest > time.Second/2 {
		p.told.waitsFor("the source's other work")
		defer p.told.waitsFor("")
	}
	if err := sleep(ctx, rest); err != nil {
		return err
	}
	if took, n, err = p.look(ctx); err == nil {
		p.governor.Rested(took, n)
	}
	return err
}

func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// yield is for copy.Config too: it waits while a workflow of a higher priority copies from or to one of this one's shards.
func (p *pacer) yield(ctx context.Context, _ func()) error {
	for time.Since(p.first) >= lagEvery {
		other := p.ahead(ctx)
		if other == "" {
			p.first = time.Now()
			p.told.waitsFor("")
			return ctx.Err()
		}
		p.told.waitsFor("the copy of " + other + ", which has a higher priority")
		if err := sleep(ctx, lagPause); err != nil {
			return err
		}
	}
	return nil
}

// ahead names a workflow that goes first and is copying. One that stands still, or of which nothing is known, is nobody's to wait for.
func (p *pacer) ahead(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, lagTime)
	defer cancel()
	all, _ := p.cfg.Topo.Movements(ctx)
	for _, m := range all {
		if move.GoesFirst(m, p.movement) && slices.ContainsFunc(m.GetSources(), func(e *reshardv1.MovementEnd) bool { return p.copies(ctx, m, e) }) {
			return m.GetWorkflow()
		}
	}
	return ""
}

// copies says whether a source is known to be copying rows for a movement.
func (p *pacer) copies(ctx context.Context, m *reshardv1.Movement, source *reshardv1.MovementEnd) bool {
	t, err := p.primary(ctx, source)
	if err != nil {
		return false
	}
	resp, err := p.cfg.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	return err == nil && slices.ContainsFunc(resp.Msg.GetStatus().GetStreams().GetList(), func(s *tabletv1.StreamStatus) bool {
		return s.GetWorkflow() == m.GetWorkflow() && s.Copied != nil && !s.GetCopied() && s.GetError() == ""
	})
}

// backlog is for copy.Config too. The way back, whose legs are even, waits for nobody: it is to be ready at any moment.
func (p *pacer) backlog(ctx context.Context, before copy.Progress, logged time.Time) error {
	if p.movement.GetLeg()%2 == 0 {
		return nil
	}
	p.told.resumes(before)
	until := p.arrears.Until(time.Now(), logged)
	return p.replicas(ctx, func() bool { return time.Now().Before(until) && p.rests(ctx) })
}

// rests says that the workflow is known to be at rest. Else a switch or a comparison may be waiting for the stream, and applications for that.
func (p *pacer) rests(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, lagTime)
	defer cancel()
	w, _, err := p.cfg.Topo.Workflow(ctx, p.movement.GetWorkflow())
	return err == nil && w.GetState() == workflowv1.State_STATE_RESTING
}

// replicas waits while a replica of a target is too far behind, as long as it may.
func (p *pacer) replicas(ctx context.Context, may func() bool) error {
	waited := false
	defer func() {
		if waited {
			p.told.waitsFor("")
		}
	}()
	for time.Since(p.asked) >= lagEvery && may() {
		who, lag := p.slowest(ctx)
		if lag <= mostLag {
			p.asked = time.Now()
			return ctx.Err()
		}
		waited = true
		p.told.waitsFor(fmt.Sprintf("the replica %s, which is %s behind", who, lag.Round(time.Second)))
		if err := sleep(ctx, lagPause); err != nil {
			return err
		}
	}
	return nil
}

// slowest is the replica of a target that is farthest behind. Those that do not answer, or do not replicate, are nobody's to wait for.
func (p *pacer) slowest(ctx context.Context) (who string, lag time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, lagTime)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, e := range p.movement.GetTargets() {
		tablets, err := p.cfg.Topo.Tablets(ctx, e.GetKeyspace(), e.GetShard())
		if err != nil {
			continue
		}
		for _, t := range tablets {
			asking.Go(func() {
				if behind := p.behind(ctx, t); behind > 0 {
					mu.Lock()
					defer mu.Unlock()
					if behind > lag {
						who, lag = t.GetAlias(), behind
					}
				}
			})
		}
	}
	asking.Wait()
	return who, lag
}

func (p *pacer) behind(ctx context.Context, t *topov1.Tablet) time.Duration {
	resp, err := p.cfg.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return 0
	}
	return behind(resp.Msg.GetStatus())
}

// behind is how far a replica is behind that could be there already: by the primary's heartbeat, or else by the server's own figure.
func behind(s *tabletv1.FullStatus) time.Duration {
	r := s.GetReplication()
	if s.GetOwnType() == topov1.TabletType_TABLET_TYPE_PRIMARY || r.GetApplier() != "Yes" || r.GetReceiver() != "Yes" {
		return 0
	}
	lag := s.GetLag().GetHeartbeatLag().AsDuration()
	if s.GetLag().GetHeartbeatLag() == nil {
		lag = time.Duration(s.GetLag().GetSecondsBehind()) * time.Second
	}
	return lag - r.GetDelay().AsDuration()
}

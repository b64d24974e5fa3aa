package pool

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/activity"
)

// workloadTimeout limits one sample of the server's statements, including the login for it.
const workloadTimeout = 5 * time.Second

// Overload reports what admission has queued and shed.
func (p *Pool) Overload() overload.Report {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.admission.Report(time.Now())
}

// NoteShed tells admission of a statement that was shed before it asked for a connection.
func (p *Pool) NoteShed(s *overload.Statement) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.admission.NoteShed(s, time.Now())
}

// verdict ends a wait for admission.
type verdict struct {
	ticket     overload.Ticket
	isAdmitted bool
}

// awaitAdmission gives the claim a ticket, or fails with ErrShed, ErrClosed or the error of ctx.
// The caller must hold p.mu, which is released during the wait.
func (p *Pool) awaitAdmission(ctx context.Context, c *claim, now time.Time) error {
	// The wait for a connection that may follow must not double the client's wait.
	if c.BriefWait == 0 {
		c.since = now
		p.waits.Add(1)
	}
	var err error
	c.ticket, err = p.awaitTicket(ctx, c.Holder, c.Holder.Statement, p.cfg.Wait)
	return err
}

// awaitTicket queues s for at most the given time, with the errors and the locking of
// awaitAdmission. The caller must release the ticket even after an error.
func (p *Pool) awaitTicket(
	ctx context.Context, h *Holder, s *overload.Statement, limit time.Duration,
) (overload.Ticket, error) {
	decided := make(chan verdict, 1)
	w := p.admission.Enqueue(s, time.Now(), func(t overload.Ticket, isAdmitted bool) {
		decided <- verdict{t, isAdmitted}
	})
	if !p.isRegulating {
		p.isRegulating = true
		go p.regulate()
	}

	p.mu.Unlock()
	h.addWaits(1)
	timeout := time.NewTimer(limit)
	var v verdict
	var isDecided bool
	var err error
	select {
	case v = <-decided:
		isDecided = true
	case <-timeout.C:
	case <-p.closing:
		err = ErrClosed
	case <-ctx.Done():
		err = ctx.Err()
	}
	timeout.Stop()
	h.addWaits(-1)
	p.mu.Lock()

	if !isDecided {
		if err != nil && p.admission.Abandon(w, time.Now()) {
			return overload.Ticket{}, err
		}
		p.admission.Expire(w, time.Now())
		v = <-decided
	}
	if !v.isAdmitted {
		err = ErrShed
	}
	return v.ticket, err
}

// returnTicket releases the ticket of a claim that has not got a connection.
func (p *Pool) returnTicket(c *claim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.admission.Release(c.ticket, 0, time.Now())
}

// regulate drives the admission controller for as long as statements wait for it.
func (p *Pool) regulate() {
	ticker := time.NewTicker(overload.TickInterval)
	defer ticker.Stop()
	// Most waits are over by the first tick, and then cost the server no sample.
	for range ticker.C {
		if !p.tickAdmission() {
			return
		}
	}
}

// tickAdmission reports whether statements are still waiting.
func (p *Pool) tickAdmission() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.admission.Tick(now)
	// An overloaded server is slow to answer, and shedding must go on meanwhile.
	if !p.isSampling && p.admission.WantsSample(now) {
		p.isSampling = true
		go p.sampleWorkload()
	}
	p.isRegulating = p.admission.Waiting() > 0
	return p.isRegulating
}

// sampleWorkload tells the admission controller what the server is doing.
func (p *Pool) sampleWorkload() {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), workloadTimeout)
	defer cancel()
	workload := p.readWorkload(ctx)

	p.mu.Lock()
	defer p.mu.Unlock()
	sessions := &p.lanes[Session]
	sample := overload.Sample{
		CPUs: p.cpus, Executing: len(workload.Executing), RowLockWaits: workload.RowLockWaits,
		TimedOut:   time.Since(began) >= workloadTimeout,
		PoolIsFull: len(sessions.queue) > 0 && (sessions.logins == 0 || sessions.refusals > 0),
	}
	for c := range p.all {
		isExecuting := workload.Executing[c.ConnectionID()]
		// The server cannot have listed a connection that logged in after the sample.
		isTooNew := !isExecuting && c.openedAt.After(began)
		for _, ticket := range [...]overload.Ticket{c.owner.currentTicket(), c.followUp.ticket} {
			if ticket != (overload.Ticket{}) && !isTooNew {
				sample.Connections = append(sample.Connections,
					overload.Connection{Ticket: ticket, IsExecuting: isExecuting})
			}
		}
	}
	p.admission.Observe(sample, time.Now())
	p.isSampling = false
}

// readWorkload returns an empty workload if the server cannot be sampled. The limits then rise, and
// the statements that were waiting find out for themselves what is wrong with the server.
func (p *Pool) readWorkload(ctx context.Context) activity.Workload {
	// Clients cannot fill this lane, and its connections have the account that sees all threads.
	c, err := p.Acquire(ctx, Request{Use: Overflow})
	if err != nil {
		return activity.Workload{}
	}
	defer c.Release()
	if p.cpus == 0 {
		p.cpus, _ = activity.CountCPUs(ctx, c.Conn) // 0 stands for unknown
	}
	workload, _ := activity.ReadWorkload(ctx, c.Conn)
	return workload
}

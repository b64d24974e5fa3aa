package overload

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

// This file simulates clients, gateways and one fake server, in steps of a millisecond. Only the
// controllers are real.

const (
	step = time.Millisecond
	// poolWait is the gateway's default for the longest wait.
	poolWait = 10 * time.Second
	// sampleDelay is the time between a sample and its arrival at the gateway.
	sampleDelay = 5 * time.Millisecond
)

// load is a group of clients that send the same kind of statement between from and until.
type load struct {
	flow Flow
	// digests is the number of digests that the statements have, if there are several.
	digests int
	// A statement needs about work of the server's time, and then keeps its connection for idle.
	work, idle  time.Duration
	isProtected bool
	// Statements arrive at rate per second. Besides, each of clients sends one after another.
	rate        float64
	clients     int
	from, until time.Duration
	// A client gives up after timeout, and repeats a failed request retries times.
	timeout time.Duration
	retries int

	answers        []answer
	shed, timedOut int
}

type answer struct{ at, took time.Duration }

// throughput returns the answers per second in a period.
func (l *load) throughput(from, until time.Duration) float64 {
	n := 0
	for _, a := range l.answers {
		if a.at >= from && a.at < until {
			n++
		}
	}
	return float64(n) / (until - from).Seconds()
}

// p99 returns the 99th percentile of the latencies since from.
func (l *load) p99(from time.Duration) time.Duration {
	var all []time.Duration
	for _, a := range l.answers {
		if a.at >= from {
			all = append(all, a.took)
		}
	}
	if len(all) == 0 {
		return time.Hour
	}
	slices.Sort(all)
	return all[len(all)*99/100]
}

func withFlags(s Statement) *Statement {
	s.HasStarted, s.HasLocks = new(atomic.Bool), new(atomic.Bool)
	return &s
}

type request struct {
	load               *load
	gateway            *gateway
	waiter             *Waiter // nil once it runs
	ticket             Ticket
	sentAt, admittedAt time.Duration
	work, idle         time.Duration // what remains
	attempt            int
	isShed             bool
}

type gateway struct {
	*Controller
	// executing is the sample that will arrive at sampleAt, or nil.
	executing map[*request]bool
	sampleAt  time.Duration
}

type simulation struct {
	seed     uint64
	gateways int
	cpus     int
	// capacity returns how many statements the server can work on at full speed. It defaults to
	// cpus.
	capacity func(now time.Duration) float64
	// withoutAdmission turns the mechanism off, to show that a check can fail.
	withoutAdmission bool
	loads            []*load

	rng      *rand.Rand
	now      time.Duration
	all      []*gateway
	requests []*request
}

func (s *simulation) clock() time.Time { return time.Unix(1e9, 0).Add(s.now) }

// run simulates the given time, and returns an error if a controller's counts are ever wrong.
func (s *simulation) run(duration time.Duration) error {
	s.rng = rand.New(rand.NewPCG(s.seed, 0))
	for range s.gateways {
		s.all = append(s.all, &gateway{Controller: New()})
	}
	for ; s.now < duration; s.now += step {
		for _, l := range s.loads {
			s.arrive(l)
		}
		s.advance()
		for i, g := range s.all {
			s.regulate(g, (s.now+time.Duration(i)*step)%TickInterval == 0)
		}
		if s.now%time.Second == 0 {
			if err := s.checkCounts(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *simulation) isActive(l *load) bool {
	return s.now >= l.from && (l.until == 0 || s.now < l.until)
}

func (s *simulation) arrive(l *load) {
	if !s.isActive(l) {
		return
	}
	n := int(l.rate*step.Seconds() + s.rng.Float64())
	if s.now == l.from {
		n += l.clients
	}
	first := s.rng.IntN(len(s.all))
	for i := range n {
		s.send(l, s.all[(first+i)%len(s.all)], 0)
	}
}

func (s *simulation) send(l *load, g *gateway, attempt int) {
	r := &request{
		load: l, gateway: g, sentAt: s.now, admittedAt: s.now, attempt: attempt,
		work: time.Duration(float64(l.work) * (0.5 + s.rng.Float64())), idle: l.idle,
	}
	s.requests = append(s.requests, r)
	statement := withFlags(Statement{Flow: l.flow, IsProtected: l.isProtected || s.withoutAdmission})
	statement.Digest += uint64(s.rng.IntN(max(1, l.digests))) << 8
	var isAdmitted bool
	if r.ticket, isAdmitted = r.gateway.TryAdmit(statement, s.clock()); isAdmitted {
		return
	}
	r.waiter = r.gateway.Enqueue(statement, s.clock(), func(t Ticket, isAdmitted bool) {
		r.waiter, r.ticket, r.isShed, r.admittedAt = nil, t, !isAdmitted, s.now
	})
}

func (r *request) isRunning() bool   { return r.waiter == nil && !r.isShed }
func (r *request) isExecuting() bool { return r.isRunning() && r.work > 0 }

// advance shares one step of the server's time equally, and ends the requests that are over.
func (s *simulation) advance() {
	capacity := float64(s.cpus)
	if s.capacity != nil {
		capacity = s.capacity(s.now)
	}
	executing := 0
	for _, r := range s.requests {
		if r.isExecuting() {
			executing++
		}
	}
	share := time.Duration(float64(step) * min(1, capacity/float64(max(1, executing))))
	for _, r := range s.requests {
		if r.isExecuting() {
			r.work -= share
		} else if r.isRunning() {
			r.idle -= step
		}
	}
	var next []func()
	s.requests = slices.DeleteFunc(s.requests, func(r *request) bool {
		l := r.load
		hasEnded, hasFailed := s.settle(r)
		switch {
		case hasFailed && r.attempt < l.retries:
			next = append(next, func() { s.send(l, r.gateway, r.attempt+1) })
		case hasEnded && l.clients > 0 && s.isActive(l):
			next = append(next, func() { s.send(l, r.gateway, 0) })
		}
		return hasEnded
	})
	for _, send := range next {
		send()
	}
}

func (s *simulation) settle(r *request) (hasEnded, hasFailed bool) {
	l, took := r.load, s.now-r.sentAt+step
	if r.waiter != nil && took > poolWait {
		r.gateway.Expire(r.waiter, s.clock())
	}
	switch {
	case r.isShed:
		l.shed++
		return true, true
	case r.isRunning() && r.work <= 0 && r.idle <= 0:
		l.answers = append(l.answers, answer{s.now, took})
	case l.timeout > 0 && took > l.timeout: // the gateway stops the statement
		l.timedOut++
		r.gateway.NoteKilled(r.ticket, s.clock())
		hasFailed = true
	default:
		return false, false
	}
	if r.waiter != nil {
		r.gateway.Abandon(r.waiter, s.clock())
	} else {
		r.gateway.Release(r.ticket, s.now-r.admittedAt+step, s.clock())
	}
	return true, hasFailed
}

// regulate does what a pool does for its controller.
func (s *simulation) regulate(g *gateway, isTick bool) {
	if g.executing != nil && s.now >= g.sampleAt {
		sample := Sample{CPUs: s.cpus, Executing: len(g.executing)}
		for _, r := range s.requests {
			if r.gateway == g && r.isRunning() {
				// A real statement would have inherited the connection of one that the sample
				// lists.
				isSuccessor := r.admittedAt > s.now-sampleDelay && r.isExecuting()
				sample.Connections = append(sample.Connections, Connection{r.ticket, g.executing[r] || isSuccessor})
			}
		}
		g.Observe(sample, s.clock())
		g.executing = nil
	}
	if !isTick {
		return
	}
	g.Tick(s.clock())
	if g.executing == nil && g.WantsSample(s.clock()) {
		g.executing, g.sampleAt = map[*request]bool{}, s.now+sampleDelay
		for _, r := range s.requests {
			if r.isExecuting() {
				g.executing[r] = true
			}
		}
	}
}

// checkCounts compares the controllers' counts with the requests that exist.
func (s *simulation) checkCounts() error {
	type counts struct{ running, shared, extras, waiting, inFlows, inGroups int }
	for _, g := range s.all {
		var want counts
		for _, r := range s.requests {
			switch {
			case r.gateway != g || r.isShed:
			case r.waiter != nil:
				want.waiting++
			case r.ticket.flow.isShared:
				if r.ticket.isExtra {
					want.extras++
				}
				want.shared++
				want.running++
			default:
				want.running++
			}
		}
		want.inFlows, want.inGroups = want.running, 2*want.running
		got := counts{running: g.running, shared: g.shared.running, extras: g.extras, waiting: g.waiting}
		for _, f := range g.flows {
			got.inFlows += f.running
		}
		for _, group := range g.groups {
			got.inGroups += group.running
		}
		if got != want {
			return fmt.Errorf("at %v, a controller counts %+v instead of %+v", s.now, got, want)
		}
	}
	return nil
}

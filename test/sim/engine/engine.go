// Package engine is a deterministic discrete-event simulator. It provides an event queue in
// simulated time, cooperative processes, hosts with independent clocks, and a network that delays,
// drops and duplicates messages.
//
// Only one goroutine runs at a time and all randomness comes from the seed, so a run can be
// reproduced exactly. The package is not specific to databases.
package engine

import (
	"container/heap"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"
)

// maxEvents limits a run. The longest runs have a few hundred thousand events.
const maxEvents = 1_000_000

// epoch is the arbitrary wall-clock time at which simulated time starts.
var epoch = time.Unix(1_800_000_000, 0).UTC()

// World holds the event queue and the simulated clock.
type World struct {
	// Rand is the simulation's only source of randomness.
	Rand *rand.Rand
	// Check, if not nil, is called after each event. The run ends at its first error.
	Check func() error
	// Noise configures message delay, loss and duplication.
	Noise Noise

	now     time.Duration
	queue   queue
	seq     uint64
	events  int
	blocked map[link]bool
	actors  []*Actor
}

// New creates an empty simulation.
func New(seed uint64) *World {
	return &World{Rand: rand.New(rand.NewPCG(seed, 0x9e3779b97f4a7c15)), blocked: map[link]bool{}}
}

// Now returns the simulated time since the start.
func (w *World) Now() time.Duration { return w.now }

// Between returns a random duration in [from, to).
func (w *World) Between(from, to time.Duration) time.Duration {
	if to <= from {
		return from
	}
	return from + time.Duration(w.Rand.Int64N(int64(to-from)))
}

// Chance returns true with probability p.
func (w *World) Chance(p float64) bool { return p > 0 && w.Rand.Float64() < p }

type event struct {
	at          time.Duration
	seq         uint64
	actor       *Actor // nil if not tied to an actor
	incarnation int
	do          func()
}

type queue []event

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }

// Push implements heap.Interface.
func (q *queue) Push(x any) { *q = append(*q, x.(event)) }

// Pop implements heap.Interface.
func (q *queue) Pop() any {
	old := *q
	e := old[len(old)-1]
	old[len(old)-1] = event{}
	*q = old[:len(old)-1]
	return e
}

// After schedules do to run after d, independently of any actor.
func (w *World) After(d time.Duration, do func()) { w.push(nil, w.now+max(0, d), do) }

func (w *World) push(a *Actor, at time.Duration, do func()) {
	w.seq++
	e := event{at: at, seq: w.seq, actor: a, do: do}
	if a != nil {
		e.incarnation = a.incarnation
	}
	heap.Push(&w.queue, e)
}

// Run processes events until time end, until done returns true, or until Check fails. It then stops
// all processes.
func (w *World) Run(end time.Duration, done func() bool) error {
	defer w.close()
	for len(w.queue) > 0 && w.now < end && !done() {
		w.events++
		if w.events > maxEvents {
			return fmt.Errorf("more than %d events by %v; possible livelock", maxEvents, w.now)
		}
		e := heap.Pop(&w.queue).(event)
		w.now = max(w.now, e.at)
		if a := e.actor; a != nil {
			if !a.up || a.incarnation != e.incarnation {
				continue
			}
			if a.Paused() {
				a.deferred = append(a.deferred, e.do)
				continue
			}
		}
		e.do()
		if w.Check != nil {
			if err := w.Check(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *World) close() {
	for _, a := range w.actors {
		a.end()
	}
}

// Host is a machine with its own network address and clock.
type Host struct {
	Name string
	// Rate is the clock speed, where 1 is accurate. Offset is the initial clock error.
	Rate   float64
	Offset time.Duration
}

// Uptime returns the time since boot according to the host's clock.
func (h *Host) Uptime(w *World) time.Duration {
	return time.Hour + time.Duration(float64(w.now)*h.Rate)
}

// Wall returns the host's wall-clock time.
func (h *Host) Wall(w *World) time.Time {
	return epoch.Add(h.Offset + time.Duration(float64(w.now)*h.Rate))
}

// Actor is a simulated OS process on a host. It can be started, paused, killed and restarted.
type Actor struct {
	Name string
	Host *Host

	w           *World
	up          bool
	incarnation int
	pausedUntil time.Duration
	deferred    []func()
	procs       map[*Proc]struct{}
	order       []*Proc
}

// Actor creates an actor that is not yet started.
func (w *World) Actor(name string, h *Host) *Actor {
	a := &Actor{Name: name, Host: h, w: w, procs: map[*Proc]struct{}{}}
	w.actors = append(w.actors, a)
	return a
}

// Up reports whether the actor is running or paused.
func (a *Actor) Up() bool { return a.up }

// Incarnation returns a number that increases each time the actor is started.
func (a *Actor) Incarnation() int { return a.incarnation }

// Start starts the actor.
func (a *Actor) Start() { a.up, a.pausedUntil = true, 0; a.incarnation++ }

// Kill immediately stops the actor and all its processes.
func (a *Actor) Kill() { a.end(); a.up = false }

func (a *Actor) end() {
	a.deferred = nil
	procs := a.order
	a.order = nil
	for _, p := range procs {
		if _, alive := a.procs[p]; alive {
			delete(a.procs, p)
			p.stop()
		}
	}
}

// Pause suspends the actor for d. Its events are deferred until it resumes.
func (a *Actor) Pause(d time.Duration) {
	a.pausedUntil = max(a.pausedUntil, a.w.now+d)
	a.w.After(d, a.resume)
}

// Paused reports whether the actor is suspended.
func (a *Actor) Paused() bool { return a.w.now < a.pausedUntil }

// ResumedAt returns the end time of the last pause, or 0 if the actor has not been paused since it
// started.
func (a *Actor) ResumedAt() time.Duration { return a.pausedUntil }

func (a *Actor) resume() {
	if a.Paused() {
		return
	}
	deferred := a.deferred
	a.deferred = nil
	for _, do := range deferred {
		a.w.push(a, a.w.now, do)
	}
}

// After schedules do to run after d on the actor's clock, unless the actor is killed first.
func (a *Actor) After(d time.Duration, do func()) {
	a.w.push(a, a.w.now+time.Duration(float64(max(0, d))/a.Host.Rate), do)
}

// errEnded unwinds the stack of a process whose actor was killed.
var errEnded = errors.New("the process was ended")

// Proc is a cooperative process (coroutine) of an actor. Only one runs at a time.
type Proc struct {
	// Actor owns the process.
	Actor *Actor

	w        *World
	next     func() (struct{}, bool)
	stop     func()
	yield    func(struct{}) bool
	waits    uint64 // identifies the current wait, so that stale wakeups are ignored
	deadline time.Duration
}

// Spawn starts a process.
func (a *Actor) Spawn(fn func(p *Proc)) *Proc {
	p := &Proc{Actor: a, w: a.w, deadline: 1<<63 - 1}
	p.next, p.stop = iter.Pull(func(yield func(struct{}) bool) {
		p.yield = yield
		defer func() {
			if r := recover(); r != nil && r != errEnded {
				panic(r)
			}
		}()
		fn(p)
	})
	a.procs[p] = struct{}{}
	a.order = append(a.order, p)
	a.After(0, p.resume)
	return p
}

func (p *Proc) resume() {
	if _, alive := p.Actor.procs[p]; !alive {
		return
	}
	if _, more := p.next(); !more {
		delete(p.Actor.procs, p)
		p.Actor.compactProcs()
	}
}

// compactProcs removes finished processes from a.order once enough have accumulated.
func (a *Actor) compactProcs() {
	if len(a.order) < 2*len(a.procs)+16 {
		return
	}
	var kept []*Proc
	for _, p := range a.order {
		if _, alive := a.procs[p]; alive {
			kept = append(kept, p)
		}
	}
	a.order = kept
}

// End stops the process. A process must not call End on itself.
func (p *Proc) End() {
	if _, alive := p.Actor.procs[p]; alive {
		delete(p.Actor.procs, p)
		p.stop()
	}
}

// park yields until the process is resumed.
func (p *Proc) park() {
	if !p.yield(struct{}{}) {
		panic(errEnded)
	}
}

// Sleep waits for d on the host's clock.
func (p *Proc) Sleep(d time.Duration) {
	p.alarm(d)
	p.park()
}

func (p *Proc) alarm(d time.Duration) {
	p.waits++
	n := p.waits
	p.Actor.After(d, func() { p.wake(n) })
}

func (p *Proc) wake(n uint64) {
	if p.waits == n {
		p.waits++
		p.resume()
	}
}

// DeadlineExceeded reports whether the Call that started this process has timed out.
func (p *Proc) DeadlineExceeded() bool { return p.w.now >= p.deadline }

// Until polls cond at the given interval until it is true. It returns false if d elapses or the
// caller's deadline passes first.
func (p *Proc) Until(d, interval time.Duration, cond func() bool) bool {
	end := p.Actor.Host.Uptime(p.w) + d
	for !cond() {
		left := end - p.Actor.Host.Uptime(p.w)
		if left <= 0 || p.DeadlineExceeded() {
			return false
		}
		p.Sleep(max(min(interval, left), time.Microsecond)) // always advance time despite clock rounding
	}
	return true
}

// Signal wakes processes that wait for it.
type Signal struct{ waiting []waiter }

type waiter struct {
	p *Proc
	n uint64
}

// Fire wakes all waiting processes.
func (s *Signal) Fire() {
	waiting := s.waiting
	s.waiting = nil
	for _, x := range waiting {
		x.p.Actor.After(0, func() { x.p.wake(x.n) })
	}
}

// Wait waits for a signal, but not longer than d.
func (p *Proc) Wait(s *Signal, d time.Duration) {
	p.alarm(d)
	s.waiting = append(s.waiting, waiter{p, p.waits})
	p.park()
}

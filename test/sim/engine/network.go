package engine

import (
	"errors"
	"time"
)

// Transport errors returned by Call.
var (
	// ErrRefused indicates that the host is reachable but the actor is not running.
	ErrRefused = errors.New("connection refused")
	// ErrTimeout indicates that no response arrived in time. The handler may or may not have run.
	ErrTimeout = errors.New("timed out")
)

// Noise configures network delays and faults.
type Noise struct {
	// MinDelay and MaxDelay bound the latency between hosts.
	MinDelay, MaxDelay time.Duration
	// Loss, Duplicate and Slow are the probabilities that a message is dropped, delivered twice, or
	// delayed by up to SlowFor.
	Loss, Duplicate, Slow float64
	SlowFor               time.Duration
}

// link is one direction between two hosts.
type link struct{ from, to string }

// Block drops all messages from one host to another. The reverse direction is unaffected.
func (w *World) Block(from, to string) { w.blocked[link{from, to}] = true }

// Unblock undoes Block.
func (w *World) Unblock(from, to string) { delete(w.blocked, link{from, to}) }

// Reaches reports whether messages can currently travel from one host to another.
func (w *World) Reaches(from, to *Host) bool {
	return from == to || !w.blocked[link{from.Name, to.Name}]
}

// Linked reports whether two hosts can reach each other.
func (w *World) Linked(a, b *Host) bool { return w.Reaches(a, b) && w.Reaches(b, a) }

// Delay returns a random latency for a message between two hosts.
func (w *World) Delay(from, to *Host) time.Duration {
	if from == to {
		return w.Between(20*time.Microsecond, 100*time.Microsecond)
	}
	d := w.Between(w.Noise.MinDelay, w.Noise.MaxDelay)
	if w.Chance(w.Noise.Slow) {
		d += w.Between(0, w.Noise.SlowFor)
	}
	return d
}

// Send sends a message that runs do on the receiving actor. The message is dropped if the actor is
// not running when it arrives.
func (w *World) Send(from *Host, to *Actor, do func()) {
	if from != to.Host {
		if !w.Reaches(from, to.Host) || w.Chance(w.Noise.Loss) {
			return
		}
		if w.Chance(w.Noise.Duplicate) {
			w.push(to, w.now+w.Delay(from, to.Host), do)
		}
	}
	w.push(to, w.now+w.Delay(from, to.Host), do)
}

// Call simulates an RPC. It runs fn on another actor and waits for the result. fn may run twice,
// and may have run even if Call returns ErrTimeout. It runs in a new process that inherits the
// call's deadline.
func Call[T any](p *Proc, to *Actor, timeout time.Duration, fn func(q *Proc) (T, error)) (T, error) {
	w, from := p.w, p.Actor
	var result T
	var failure error
	done := false
	var replied Signal
	reply := func(v T, err error) {
		w.Send(to.Host, from, func() {
			if !done {
				result, failure, done = v, err, true
				replied.Fire()
			}
		})
	}
	deadline := min(w.now+time.Duration(float64(timeout)/from.Host.Rate), p.deadline)
	deliver := func() {
		if !to.up {
			var none T
			reply(none, ErrRefused)
			return
		}
		to.After(0, func() {
			to.Spawn(func(q *Proc) {
				q.deadline = deadline
				reply(fn(q))
			})
		})
	}
	w.transmit(from.Host, to.Host, deliver)
	for !done && w.now < deadline {
		p.Wait(&replied, time.Duration(float64(deadline-w.now)*from.Host.Rate)+time.Microsecond)
	}
	if !done {
		var none T
		return none, ErrTimeout
	}
	return result, failure
}

// transmit delivers a message to a host, regardless of which actors are running there.
func (w *World) transmit(from, to *Host, do func()) {
	if from != to {
		if !w.Reaches(from, to) || w.Chance(w.Noise.Loss) {
			return
		}
		if w.Chance(w.Noise.Duplicate) {
			w.After(w.Delay(from, to), do)
		}
	}
	w.After(w.Delay(from, to), do)
}

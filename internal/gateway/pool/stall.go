package pool

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/activity"
)

// StallError reports that a server has made no progress for Config.StallTimeout. If Acquire or
// AdmitWrite returns it, nothing was sent. If a statement fails with it, its outcome is unknown.
type StallError struct {
	Addr    string
	Timeout time.Duration
	// Hung is true if the server does not respond. Otherwise its commits are waiting for Wait.
	Hung bool
	Wait activity.Wait
}

func (e *StallError) Error() string {
	if e.Hung {
		return fmt.Sprintf("the server at %s has not responded for at least %s", e.Addr, e.Timeout)
	}
	return fmt.Sprintf("commits on the server at %s have been waiting for %s for at least %s",
		e.Addr, e.Wait, e.Timeout)
}

// StallCause returns the *StallError in err's chain, or nil.
func StallCause(err error) error {
	if stall, ok := errors.AsType[*StallError](err); ok {
		return stall
	}
	return nil
}

// stallState exists while a server is stalled or suspected to be. It is immutable.
type stallState struct {
	err   *StallError   // nil while the stall is only suspected
	ended chan struct{} // closed when the state is replaced
}

func (p *Pool) setStall(s *stallState) {
	if old := p.stall.Swap(s); old != nil {
		close(old.ended)
	}
}

// Stalled returns a *StallError if the server is hung or its commits are blocked.
func (p *Pool) Stalled() error {
	if s := p.stall.Load(); s != nil && s.err != nil {
		return s.err
	}
	return nil
}

// Hung returns a *StallError if the server does not respond.
func (p *Pool) Hung() error {
	if s := p.stall.Load(); s != nil && s.err != nil && s.err.Hung {
		return s.err
	}
	return nil
}

// AdmitWrite returns nil if a write may be sent, and a *StallError if the server is stalled. While
// a stall is suspected, it waits for the verdict, for up to Config.StallTimeout. On a healthy
// server it costs one atomic load.
func (p *Pool) AdmitWrite(ctx context.Context) error {
	s := p.stall.Load()
	if s == nil {
		return nil
	}
	if s.err == nil {
		select {
		case <-s.ended:
		case <-time.After(p.cfg.StallTimeout):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return p.Stalled()
}

// usage is the watchdog's record of one connection.
type usage struct {
	ticks   int // watchdog ticks since the connection was checked out; guarded by Pool.mu
	writing atomic.Bool
}

// SetWriting declares whether the next statement writes or locks rows. Such a statement is aborted
// if the server's commits are blocked.
func (c *Conn) SetWriting(on bool) {
	if c.usage.writing.Load() != on {
		c.usage.writing.Store(on)
	}
}

// stallDetector decides whether a server is stalled. It counts watchdog ticks instead of reading a
// clock, so that a pause of the gateway is not attributed to the server.
type stallDetector struct {
	tick, timeout time.Duration

	silent  time.Duration // time without any sign of life
	blocked time.Duration // time with pending commits and an unchanged GTID position
	elapsed time.Duration // time since the last sample
	sample  activity.Sample
}

// advance accounts for one tick. alive is true if other work on the server has completed.
func (d *stallDetector) advance(alive bool) {
	d.elapsed += d.tick
	d.silent += d.tick
	if alive {
		d.silent = 0
	}
}

// observe accounts for a response. The zero Sample clears all suspicion.
func (d *stallDetector) observe(s activity.Sample) {
	// Some commit has completed, so the commits are slow but not blocked.
	if s.Position != d.sample.Position {
		d.blocked, d.elapsed = 0, d.tick
	}
	d.blocked = min(d.blocked+d.elapsed, s.CommitAge)
	d.sample, d.silent, d.elapsed = s, 0, 0
}

func (d *stallDetector) hung() bool      { return d.silent >= d.timeout }
func (d *stallDetector) stalled() bool   { return d.hung() || d.blocked >= d.timeout }
func (d *stallDetector) suspected() bool { return max(d.silent, d.blocked) >= d.timeout*3/10 }

// maxGraceTimeouts limits the wait of a large transaction, as a multiple of the stall timeout.
const maxGraceTimeouts = 6

// aborts reports whether to close connection id, which has been checked out for that many ticks.
func (d *stallDetector) aborts(id uint32, ticks int, writing bool) bool {
	if d.hung() {
		return true
	}
	wait, running := d.sample.Statements[id]
	age := time.Duration(ticks) * d.tick
	// If the connection was checked out after the sample, the sample shows another statement.
	sampled := running && age > d.elapsed+d.tick
	isWorkingRead := !writing && wait == activity.Running
	if !sampled || isWorkingRead {
		return false
	}
	// A large transaction blocks all commits while it is logged and sent to a replica. It may wait
	// for half as long as it had run.
	grace := min((age-d.blocked)/2, maxGraceTimeouts*d.timeout)
	// Without a replica no ACK can arrive, however large the transaction is.
	if d.sample.CommitWait == activity.Ack && d.sample.Replicas == 0 {
		grace = 0
	}
	return d.blocked >= max(d.timeout, grace)
}

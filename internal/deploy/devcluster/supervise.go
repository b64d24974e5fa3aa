package devcluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// superviseInterval is how often a foreground cluster's processes are checked.
	superviseInterval = 500 * time.Millisecond
	// A process that exits is restarted after minRestartDelay. The delay doubles, up to
	// maxRestartDelay, each time the process runs for less than stableUptime.
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second
	stableUptime    = time.Minute
)

// Supervise restarts Pelorus processes that exit, and reports each exit and restart. MySQL servers
// are restarted by their agents. It returns when ctx is done or another command stops the cluster.
// Call it after Release, so that other commands can stop, restart and add processes.
func (c *Cluster) Supervise(ctx context.Context, report func(text string)) {
	w := supervisor{backoffs: map[string]*restartBackoff{}, report: report}
	// The condition never returns an error: a failed check is retried at the next interval.
	_ = retry.Poll(ctx, superviseInterval, func() (bool, error) {
		d, err := readDir(c.Dir)
		if err != nil {
			return errors.Is(err, ErrNoCluster), nil
		}
		if d.state.Stopped {
			return true, nil
		}
		running, err := d.group().Find()
		if err == nil {
			w.check(ctx, d, running, time.Now())
		}
		return false, nil
	})
}

// supervisor holds the state of Supervise.
type supervisor struct {
	backoffs map[string]*restartBackoff
	report   func(string)
}

// restartBackoff tracks the restart delay of one process.
type restartBackoff struct {
	down      bool
	exits     int // since the last stable run
	delay     time.Duration
	restartAt time.Time // earliest next start
	startedAt time.Time // most recent start
}

// markExited records that the process is not running and reports whether this is a new exit.
func (p *restartBackoff) markExited(now time.Time) bool {
	if p.down {
		return false
	}
	if now.Sub(p.startedAt) >= stableUptime {
		p.exits = 0
	}
	p.exits++
	p.delay = retry.Backoff{Min: minRestartDelay, Max: maxRestartDelay}.Delay(p.exits)
	p.down = true
	p.restartAt = now.Add(p.delay)
	return true
}

// markRunning records that the process is running.
func (p *restartBackoff) markRunning(now time.Time) {
	if p.down {
		p.down = false
		p.startedAt = now
	}
}

// check records which processes are running and restarts those whose delay has elapsed.
func (w *supervisor) check(ctx context.Context, d *directory, running pidMap, now time.Time) {
	for _, p := range append(d.state.active(), &member{Name: providerName}) {
		backoff := w.backoffs[p.Name]
		if backoff == nil {
			backoff = &restartBackoff{startedAt: now}
			w.backoffs[p.Name] = backoff
		}
		if _, ok := running[p.Name]; ok {
			backoff.markRunning(now)
			continue
		}
		if !d.hasCrashed(p.Name) {
			continue
		}
		if backoff.markExited(now) {
			w.report(fmt.Sprintf("%s exited (see %s); restarting in %v", p.Name, d.log(p), backoff.delay))
		}
		if now.Before(backoff.restartAt) {
			continue
		}
		switch started, err := restartIfDown(ctx, d.path, p.Name); {
		case errors.Is(err, ErrBusy): // another command may be restarting this process
		case err != nil:
			backoff.down = false // count this as another exit
			w.report(fmt.Sprintf("%s: %v", p.Name, err))
		case started:
			backoff.markRunning(now)
			w.report(p.Name + " restarted")
		}
	}
}

// restartIfDown starts a process unless it is running or the cluster has been stopped since the
// last check.
func restartIfDown(ctx context.Context, dir, name string) (started bool, err error) {
	d, err := openDir(dir, false)
	if err != nil {
		return false, err
	}
	defer d.close()
	// The caller looked without the lock, so `down` or `local restart` may have run since.
	if d.state == nil || d.state.Stopped || !d.hasCrashed(name) {
		return false, nil
	}
	if name == providerName {
		return true, d.startProvider()
	}
	return true, d.startIfDown(ctx, name)
}

package devcluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
)

// Supervise restarts Pelorus processes that exit, and reports each exit and restart. MySQL servers
// are restarted by their agents. It returns when ctx is done or another command stops the cluster.
// Call it after Release, so that other commands can stop, restart and add processes.
func (c *Cluster) Supervise(ctx context.Context, report func(text string)) {
	restarter := supervisor.Restarter{OnExit: func(name string) {
		report(fmt.Sprintf("%s exited; see %s", name, process.Group{Dir: c.Dir}.Log(name)))
	}}
	// The condition never returns an error: a failed check is retried at the next interval.
	_ = retry.Poll(ctx, supervisor.CheckInterval, func() (bool, error) {
		d, err := readDir(c.Dir)
		if err != nil {
			return errors.Is(err, ErrNoCluster), nil
		}
		if d.state.Stopped {
			return true, nil
		}
		running, err := d.group().Find()
		if err != nil {
			return false, nil
		}
		for _, p := range append(d.state.active(), &member{Name: providerName}) {
			if _, runs := running[p.Name]; !runs && !d.hasCrashed(p.Name) {
				restarter.Reset(p.Name) // the provider or another command has stopped it
				continue
			}
			err := restarter.Check(d.group(), p.Name, func() error {
				started, err := restartIfDown(ctx, d.path, p.Name)
				if started && err == nil {
					report(p.Name + " restarted")
				}
				return err
			})
			// A busy directory means that another command may be restarting this process.
			if err != nil && !errors.Is(err, ErrBusy) {
				report(fmt.Sprintf("%s: %v", p.Name, err))
			}
		}
		return false, nil
	})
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

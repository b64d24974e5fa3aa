package host

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	// scanInterval is how soon an installed package is offered.
	scanInterval = 30 * time.Second

	maxLogBytes  = 64 << 20
	oldLogSuffix = ".1"
)

// supervise starts the processes that should run and do not. It needs no control node.
func (d *daemon) supervise(ctx context.Context) error {
	d.mu.Lock()
	names := slices.Sorted(maps.Keys(d.records))
	d.mu.Unlock()
	var errs []error
	for _, name := range names {
		if r, ok := d.claim(name); ok {
			if r.runs() {
				errs = append(errs, d.startIfDead(r))
			}
			d.unclaim(name)
		}
	}
	return errors.Join(append(errs, d.takeSeat(ctx))...)
}

// startIfDead needs the instance's claim.
func (d *daemon) startIfDead(r *record) error {
	group, name := d.group(r.role()), process.Name(r.Instance)
	return d.restarter.Check(group, name, func() error {
		if dir := d.dataDir(r); dir != "" {
			if err := makeDir(dir, 0o700, d.Service); err != nil {
				return err
			}
		}
		if _, err := group.Start(d.command(r, d.config.Load())); err != nil {
			return err
		}
		d.log.Info("started a process", "process", name, "release", r.Instance.GetSettings().GetRelease())
		return nil
	})
}

func (d *daemon) reportExit(name string) {
	log := d.group(certs.Role(process.RoleOf(name))).Log(name)
	d.log.Warn("a process has exited, and will be started again", "process", name, "log", log)
	d.logs.RecordExit(name, log)
}

// takeSeat creates the instances that come with the host's seat. The reconciler adopts them.
func (d *daemon) takeSeat(ctx context.Context) error {
	self := d.config.Load().GetHost()
	create := func(role specv1.Role) error {
		exists := slices.ContainsFunc(d.list(), func(r *record) bool {
			return r.Instance.GetRole() == role && r.runs()
		})
		if exists {
			return nil
		}
		settings, _ := d.settings.Current() // see Report
		return d.Ensure(ctx, &specv1.Instance{
			Name: new(provider.RoleName(role) + "-" + self.GetName()), Role: &role, Cell: &settings.Cell,
			State: running.Enum(),
		})
	}
	if self.GetSeat() >= hostv1.Seat_SEAT_LEARNER {
		if err := create(specv1.Role_ROLE_TOPO); err != nil {
			return err
		}
	}
	// A control node is created only once, because a spec can ask for fewer.
	if !hosts.HasSeat(self) || d.has(seatedFile) {
		return nil
	}
	if err := create(specv1.Role_ROLE_CONTROL); err != nil {
		return err
	}
	return writeFile(d.path(seatedFile), nil, 0o600, nil)
}

func (d *daemon) list() []*record {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.records))
}

// scan finds the installed software, and deletes old releases that no instance has.
func (d *daemon) scan(ctx context.Context) error {
	errs := []error{d.keepRelease(ctx)}
	var servers []process.Server
	if hosts.Offers(d.config.Load().GetHost(), certs.Tablet) {
		settings, _ := d.settings.Current() // see Report
		var err error
		servers, err = findServers(ctx, settings)
		errs = append(errs, err)
	}
	releases, err := d.releases()
	if err != nil {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	isUsed := map[string]bool{}
	for _, r := range d.records {
		isUsed[r.Instance.GetSettings().GetRelease()] = true
	}
	d.servers = servers
	d.installed = nil
	for i, release := range releases {
		// A claimed instance may be about to get any of them.
		if i < keptReleases || isUsed[release] || len(d.claimed) > 0 {
			d.installed = append(d.installed, release)
		} else {
			errs = append(errs, os.RemoveAll(d.path(releasesDir, release)))
		}
	}
	return errors.Join(errs...)
}

func (d *daemon) rotateLogs() {
	for _, r := range d.list() {
		if err := rotateLog(d.group(r.role()).Log(process.Name(r.Instance))); err != nil {
			d.log.Warn("cannot rotate a log", obs.Err(err))
		}
	}
}

// rotateLog copies a long log and truncates it, because its process keeps it open.
func rotateLog(path string) error {
	if info, err := os.Stat(path); err != nil || info.Size() < maxLogBytes {
		return nil // an instance that has never started has no log
	}
	current, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer current.Close()
	old, err := os.OpenFile(path+oldLogSuffix, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(old, current)
	return errors.Join(err, current.Truncate(0), old.Close()) // also if the disk is full
}

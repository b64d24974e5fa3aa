package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	healthTimeout = 3 * time.Second
	claimInterval = 10 * time.Millisecond
	// secretsTimeout outlasts a call of SyncHost to a control node that has failed.
	secretsTimeout = 3 * syncTimeout
	// replacing is the revision of a gateway while it may have processes with different settings.
	// After an interruption it matches no assignment, so that the gateway is replaced again.
	replacing = "replacing"
)

// Report implements provider.Provider.
func (d *daemon) Report(ctx context.Context) (*specv1.Report, error) {
	self := d.config.Load().GetHost()
	settings, _ := d.settings.Current() // it logs an error, and returns the last valid settings
	report := &specv1.Report{
		Provider: self.Name, Cell: &settings.Cell, SingleHost: new(true),
		MaxTablets: new(uint32(settings.MaxTablets)), Revision: new(settings.revision()),
	}
	if hosts.Offers(self, certs.Tablet) {
		report.Roles = append(report.Roles, specv1.Role_ROLE_TABLET)
	}
	if hosts.Offers(self, certs.Gateway) {
		report.Roles = append(report.Roles, specv1.Role_ROLE_GATEWAY)
	}
	// Any earlier, the reconciler would add a control node beside the one that takeSeat starts.
	if d.has(seatedFile) {
		report.Roles = append(report.Roles, specv1.Role_ROLE_CONTROL)
	}

	var probes sync.WaitGroup
	defer probes.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	report.Releases = d.offeredReleases()
	for _, server := range d.servers {
		report.Servers = append(report.Servers, server.Proto())
	}
	for _, r := range d.records {
		entry := &specv1.InstanceReport{Instance: proto.CloneOf(r.Instance)}
		report.Instances = append(report.Instances, entry)
		if err := d.restarter.Err(process.Name(r.Instance)); err != nil {
			entry.Error = new(err.Error())
		}
		if url := healthURL(r, self); url != "" && r.runs() {
			probes.Go(func() { entry.Ready = new(isHealthy(ctx, url)) })
		}
	}
	return report, nil
}

func isHealthy(ctx context.Context, url string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	client := http.Client{Timeout: healthTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Do(req)
	if err != nil {
		return false
	}
	defer res.Body.Close()
	return res.StatusCode == http.StatusOK
}

// offeredReleases lists the releases with the default first. That is the one that most instances
// run, so that a new instance does not get a package that was only installed. It needs d.mu.
func (d *daemon) offeredReleases() []string {
	users := map[string]int{}
	for _, r := range d.records {
		if r.runs() {
			users[r.Instance.GetSettings().GetRelease()]++
		}
	}
	return slices.SortedStableFunc(slices.Values(d.installed), func(a, b string) int { return users[b] - users[a] })
}

// claim gives the caller the sole right to start and stop an instance, and returns its record or
// nil. ok is false if another caller has that right.
func (d *daemon) claim(name string) (_ *record, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.claimed[name] {
		return nil, false
	}
	d.claimed[name] = true
	return d.records[name], true
}

func (d *daemon) unclaim(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.claimed, name)
}

// Ensure implements provider.Provider.
func (d *daemon) Ensure(ctx context.Context, want *specv1.Instance) error {
	if err := supervisor.CheckName(want); err != nil {
		return err
	}
	if err := d.awaitSecrets(ctx, want); err != nil {
		return err
	}
	var have *record
	err := retry.Poll(ctx, claimInterval, func() (ok bool, _ error) {
		have, ok = d.claim(want.GetName())
		return ok, nil
	})
	if err != nil {
		return err
	}
	defer d.unclaim(want.GetName())
	if have != nil && have.Instance.GetRole() != want.GetRole() {
		return fmt.Errorf("%s exists with another role", want.GetName())
	}
	return supervisor.Ensure(ctx, recordStore{d}, have, want)
}

// awaitSecrets waits until the host has the files for a tablet that is to run. They arrive with the
// host's configuration, shortly before or after the assignment.
func (d *daemon) awaitSecrets(ctx context.Context, want *specv1.Instance) error {
	shard := hosts.ShardOf(want)
	if shard == "" || want.GetState() != running {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, secretsTimeout)
	defer cancel()
	hasSecrets := func() (bool, error) { return d.config.Load().GetShardSecrets()[shard] != nil, nil }
	if err := retry.Poll(ctx, claimInterval, hasSecrets); err != nil {
		return fmt.Errorf("wait for the secrets of shard %s: %w; see `pelorus host list`", shard, err)
	}
	return nil
}

// recordStore implements supervisor.Store with the records in a host's directory.
type recordStore struct{ *daemon }

func (s recordStore) Unit(r *record) supervisor.Unit {
	// ServerConfig stays empty, because the host's settings can pass any flag to an agent.
	return supervisor.Unit{
		Instance: r.Instance, Group: s.group(r.role()), Command: s.command(r, s.config.Load()), ClientPort: gatewayPort,
	}
}

func (s recordStore) Start(r *record) error { return s.startIfDead(r) }

func (s recordStore) Save(_ context.Context, r *record) error { return s.save(r) }

func (s recordStore) Plan(_ context.Context, have *record, want *specv1.Instance) (*record, error) {
	switch {
	case want.GetState() == running:
		return s.plan(have, want)
	case have == nil:
		return nil, nil
	case have.role() == certs.Topo:
		return nil, errors.New("an etcd member is removed only with its host")
	}
	next := *have
	next.Instance = proto.CloneOf(have.Instance)
	next.Instance.State = stopped.Enum()
	return &next, nil
}

func (s recordStore) BeginReplacement(have *record) error {
	marked := *have
	marked.Instance = proto.CloneOf(have.Instance)
	marked.Instance.Settings.Revision = new(replacing)
	return s.save(&marked)
}

func (s recordStore) Erase(_ context.Context, r *record) error {
	log := s.group(r.role()).Log(process.Name(r.Instance))
	for _, path := range []string{s.dataDir(r), log, log + oldLogSuffix, s.recordFile(r.name())} {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.records, r.name())
	return nil
}

// plan makes the choices that an assignment leaves to the host. have is nil for a new instance.
func (d *daemon) plan(have *record, want *specv1.Instance) (*record, error) {
	settings, _ := d.settings.Current() // see Report
	d.mu.Lock()
	defer d.mu.Unlock()
	next := new(record)
	current := &specv1.Settings{Release: new(cmp.Or(d.offeredReleases()...)), Revision: new(settings.revision())}
	if have != nil {
		*next = *have
		current = have.Instance.GetSettings()
	}
	next.Instance = proto.CloneOf(want)
	chosen := provider.Complete(want.GetSettings(), current)
	next.Instance.Settings = chosen

	role := next.role()
	switch {
	case !slices.Contains(hosts.ActiveRoles(d.config.Load().GetHost()), role):
		return nil, fmt.Errorf("this host does not have the role %s", role)
	case !slices.Contains(d.installed, chosen.GetRelease()):
		return nil, fmt.Errorf("release %s is not installed on this host", chosen.GetRelease())
	case chosen.GetRevision() == settings.revision():
		next.Flags = settings.flags(role)
	case chosen.GetRevision() != current.GetRevision():
		return nil, fmt.Errorf("%s no longer has revision %s", d.SettingsFile, chosen.GetRevision())
	}
	if role != certs.Tablet {
		return next, nil
	}

	server := chosen.GetServer()
	i := slices.IndexFunc(d.servers, func(s process.Server) bool {
		return cmp.Or(server.GetFlavor(), s.Flavor) == s.Flavor && cmp.Or(server.GetSeries(), s.Series) == s.Series
	})
	if i < 0 {
		return nil, fmt.Errorf("server %s %s is not installed on this host", server.GetFlavor(), server.GetSeries())
	}
	chosen.Server = d.servers[i].Proto()
	next.ServerBinary = d.servers[i].Path
	return next, nil
}

// save stores a record, and gives a new tablet its slot.
func (d *daemon) save(r *record) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	isNewTablet := d.records[r.name()] == nil && r.role() == certs.Tablet
	isTaken := map[int]bool{}
	for _, other := range d.records {
		switch {
		case other.role() != r.role() || other.name() == r.name():
		case r.role() == certs.Tablet:
			isTaken[other.Slot] = true
		case r.runs() && other.runs():
			return fmt.Errorf("%s already uses the ports of its role on this host", other.name())
		}
	}
	for isNewTablet && isTaken[r.Slot] {
		r.Slot++
	}
	if r.Slot >= maxSlots {
		return fmt.Errorf("this host has %d running or stopped tablets; lower retire_after", maxSlots)
	}
	if err := d.writeRecord(r); err != nil {
		return err
	}
	d.records[r.name()] = r
	d.restarter.Reset(process.Name(r.Instance))
	return nil
}

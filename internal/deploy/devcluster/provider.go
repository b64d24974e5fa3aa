package devcluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
)

const (
	// providerName names the background process that runs `pelorus local provider`, and reportName
	// is how the reconciler knows it.
	providerName = "local-provider"
	reportName   = "local"

	renewInterval = time.Hour
)

// startProvider starts the provider unless it is running.
func (d *directory) startProvider() error {
	if pids, err := d.group().PIDs(providerName); err != nil || len(pids) > 0 {
		return err
	}
	_, err := d.group().Start(process.Command{
		Name: providerName, Args: []string{"local", "provider", "--dir=" + d.path},
	})
	return err
}

// stopOtherProvider stops a provider that runs another binary than this process.
func (d *directory) stopOtherProvider(ctx context.Context) error {
	pids, err := d.group().PIDs(providerName)
	if err != nil || !slices.ContainsFunc(pids, runsOtherBinary) {
		return err
	}
	return d.group().StopAll(ctx, providerName, process.StallLimit)
}

// runsOtherBinary compares files and not paths, because an upgrade usually replaces the file.
func runsOtherBinary(pid int) bool {
	own, ownErr := os.Stat("/proc/self/exe")
	other, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
	return ownErr == nil && err == nil && !os.SameFile(own, other)
}

// RunProvider carries out the reconciler's assignments for the cluster in dir, and renews its
// certificates. It returns when ctx is done or the cluster is stopped. It does not restart a
// process that has exited; see Cluster.Supervise.
func RunProvider(ctx context.Context, dir string, log *slog.Logger) error {
	d, err := readDir(dir)
	if err != nil {
		return err
	}
	var renewer sync.WaitGroup
	defer renewer.Wait()
	ctx, exit := context.WithCancel(ctx)
	defer exit()
	renewer.Go(func() {
		for retry.Sleep(ctx, renewInterval) == nil {
			if err := d.renewCertificates(ctx); err != nil {
				log.WarnContext(ctx, "cannot renew the certificates; retrying in an hour", obs.Err(err))
			}
		}
	})
	l, err := newLocalProvider(ctx, d, exit)
	if err != nil {
		return err
	}
	provider.Run(ctx, l, l, log)
	return nil
}

// localProvider implements provider.Provider with the processes of a cluster directory. It also
// implements provider.Control, to choose a control node and to see all assignments.
type localProvider struct {
	// dir supplies the path and the API clients. Each call reads the current state with open.
	dir  *directory
	exit func()
	// servers and releases are what it offers, the defaults first. binaries maps each release to
	// its settings.Binary.
	servers  []process.Server
	releases []string
	binaries map[string]string
	// control is the HOST:PORT of the best control node in the last report, or "" if none runs.
	control atomic.Value
}

func newLocalProvider(ctx context.Context, d *directory, exit func()) (*localProvider, error) {
	l := &localProvider{dir: d, exit: exit, binaries: map[string]string{}}
	servers := []process.Server{d.state.server()}
	binaries := append([]string{""}, d.state.Offered...)
	for _, p := range d.state.Processes {
		if p.Role == RoleTablet {
			servers = append(servers, p.Server)
		}
		if !slices.Contains(binaries, p.Binary) {
			binaries = append(binaries, p.Binary)
		}
	}
	for _, server := range append(servers, process.InstalledServers(ctx, d.state.Flavor)...) {
		if _, isListed := findSeries(l.servers, server.Series); !isListed {
			l.servers = append(l.servers, server)
		}
	}
	for _, binary := range binaries {
		if release := releaseOf(ctx, binary); release != "" && !slices.Contains(l.releases, release) {
			l.releases = append(l.releases, release)
			l.binaries[release] = binary
		}
	}
	return l, nil
}

// open reads the state. It ends the provider if the cluster has been stopped or deleted, because
// `rm -r` does not signal it.
func (l *localProvider) open() (*directory, error) {
	d, err := readDir(l.dir.path)
	if errors.Is(err, ErrNoCluster) || err == nil && d.state.Stopped {
		l.exit()
		return nil, errors.New("the cluster has been stopped")
	}
	return d, err
}

// Report implements provider.Provider.
func (l *localProvider) Report(ctx context.Context) (*specv1.Report, error) {
	d, err := l.open()
	if err != nil {
		return nil, err
	}
	running, err := d.findProcesses()
	if err != nil {
		return nil, err
	}
	report := &specv1.Report{
		Provider: new(reportName), MaxTablets: new(uint32(maxTablets)), Releases: l.releases,
		Roles: []specv1.Role{specv1.Role_ROLE_TABLET, specv1.Role_ROLE_GATEWAY, specv1.Role_ROLE_CONTROL},
	}
	for _, server := range l.servers {
		report.Servers = append(report.Servers, server.Proto())
	}
	var probes sync.WaitGroup
	for _, p := range d.state.Processes {
		entry := &specv1.InstanceReport{Instance: p.instance(), Ready: new(false)}
		report.Instances = append(report.Instances, entry)
		switch _, runs := running[p.Name]; {
		case p.Retired:
		case !runs && d.hasCrashed(p.Name):
			entry.Error = new(fmt.Sprintf("the process has exited; see %s, and run `pelorus local restart %s`",
				d.log(p), p.Name))
		case runs && p.Role != RoleTablet:
			probes.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, glanceTimeout)
				defer cancel()
				entry.Ready = new(checkHealth(ctx, p) == nil)
			})
		}
	}
	probes.Wait()

	// Another cluster may be on the port of a control node that is not running.
	control := ""
	for i, p := range slices.Backward(d.state.Processes) {
		_, runs := running[p.Name]
		isBetter := control == "" || report.Instances[i].GetReady()
		if p.Role == RoleControl && runs && isBetter {
			control = addr(p)
		}
	}
	l.control.Store(control)
	return report, nil
}

// SyncProvider implements provider.Control.
func (l *localProvider) SyncProvider(
	ctx context.Context, req *connect.Request[controlv1.SyncProviderRequest],
) (*connect.Response[controlv1.SyncProviderResponse], error) {
	control, _ := l.control.Load().(string)
	if control == "" {
		return nil, errors.New("no control node is running")
	}
	res, err := l.dir.newControlClient(control).specs.SyncProvider(ctx, req)
	if err != nil {
		return nil, err
	}
	d, err := l.open()
	if err != nil || len(d.state.Removed) == 0 {
		return res, err
	}
	return res, d.update(ctx, func(s *state) error {
		s.forgetRemoved(req.Msg.GetReport(), res.Msg.GetInstances())
		return nil
	})
}

// forgetRemoved frees the aliases of the removed tablets that the reconciler has forgotten.
// assigned is its answer to report.
func (s *state) forgetRemoved(report *specv1.Report, assigned []*specv1.Instance) {
	known := map[string]bool{}
	for _, entry := range report.GetInstances() {
		known[entry.GetInstance().GetName()] = true // the reconciler may be about to adopt it
	}
	for _, want := range assigned {
		known[want.GetName()] = true
	}
	s.Removed = slices.DeleteFunc(s.Removed, func(alias string) bool { return !known[alias] })
}

// Ensure implements provider.Provider.
func (l *localProvider) Ensure(ctx context.Context, want *specv1.Instance) error {
	if err := supervisor.CheckName(want); err != nil {
		return err
	}
	d, err := l.open()
	if err != nil {
		return err
	}
	return d.withMember(ctx, process.Name(want), func(p *member) error {
		return supervisor.Ensure(ctx, memberStore{provider: l, dir: d}, p, want)
	})
}

// memberStore implements supervisor.Store with the state of a cluster directory. It is used inside
// withMember.
type memberStore struct {
	provider *localProvider
	dir      *directory
}

func (m memberStore) Unit(p *member) supervisor.Unit {
	unit := supervisor.Unit{Instance: p.instance(), Group: m.dir.group(), Command: m.dir.command(p), ClientPort: p.Port}
	if p.Role == RoleTablet {
		unit.ServerConfig = fmt.Sprintf("%v %q", p.Server, p.ServerOptions)
	}
	return unit
}

func (m memberStore) Plan(ctx context.Context, have *member, want *specv1.Instance) (*member, error) {
	isRetired := want.GetState() != specv1.InstanceState_INSTANCE_STATE_RUNNING
	if have != nil {
		next := *have
		next.Retired = isRetired
		if isRetired {
			return &next, nil
		}
		return &next, m.provider.resolve(ctx, &next.settings, want.GetSettings())
	}
	if slices.Contains(m.dir.state.Removed, want.GetName()) {
		return nil, nil // the reconciler has yet to learn that a command has removed the tablet
	}
	p := &member{
		Name: process.Name(want), Role: provider.RoleName(want.GetRole()), Cell: want.GetCell(),
		Keyspace: want.GetKeyspace(), Shard: want.GetShard(), Retired: isRetired,
	}
	if p.Role == RoleTablet {
		p.Tablet = want.GetName()
		p.Type = provider.TypeName(want)
		p.Server = m.dir.state.server()
	}
	p.Binary = m.dir.state.FirstBinaries[p.Role]
	if err := m.provider.resolve(ctx, &p.settings, want.GetSettings()); err != nil && !isRetired {
		return nil, err
	}
	return p, nil
}

func (m memberStore) Save(ctx context.Context, p *member) error {
	if m.dir.state.byName(p.Name) != nil {
		return m.dir.saveMember(ctx, p)
	}
	return m.dir.allocate(ctx, func(s *state, alloc *allocator) error {
		err := s.add(p, alloc)
		// Instances are created concurrently, but `local ps` lists them in order.
		slices.SortStableFunc(s.Processes, func(a, b *member) int { return a.number() - b.number() })
		return err
	})
}

// BeginReplacement stores nothing. The record keeps the old settings until the replacement is done,
// so the provider repeats one that was interrupted.
func (m memberStore) BeginReplacement(*member) error { return nil }

func (m memberStore) Start(p *member) error {
	if pids, err := m.dir.group().PIDs(p.Name); err != nil || len(pids) > 0 {
		return err
	}
	return m.dir.launch(p)
}

func (m memberStore) Erase(ctx context.Context, p *member) error { return m.dir.erase(ctx, p) }

// resolve changes s to the wanted settings, with binaries from the provider's offer.
func (l *localProvider) resolve(ctx context.Context, s *settings, want *specv1.Settings) error {
	s.BackupURL = want.GetBackupUrl()
	s.ServerOptions = want.GetServerOptions()
	s.Release = releaseOf(ctx, s.Binary)
	if release := want.GetRelease(); release != "" && release != s.Release {
		binary, isOffered := l.binaries[release]
		if !isOffered || releaseOf(ctx, binary) != release {
			return fmt.Errorf("no binary of release %s is known; name one with `pelorus up --detach --offer-bin PATH`",
				release)
		}
		s.Binary = binary
		s.Release = release
	}
	if series := want.GetServer().GetSeries(); series != "" && series != s.Server.Series {
		server, isOffered := findSeries(l.servers, series)
		if !isOffered {
			return fmt.Errorf("%s %s is not installed; name its binary with `pelorus up --detach --mysqld PATH`",
				s.Server.Flavor, series)
		}
		s.Server = server
	}
	return nil
}

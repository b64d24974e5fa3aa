package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// maxFailedStarts is the number of times that a server may exit during its start before the
// command fails. An agent needs three failures to conclude that the data is damaged, which a
// rebuild can repair.
const maxFailedStarts = 4

// Cluster is a local cluster that has been started.
type Cluster struct {
	Dir     string
	Gateway string // HOST:PORT of the first gateway
	Control string // HOST:PORT of the first control node
	Etcd    []string
	// Console is a link that signs in to the web console as an admin.
	Console string
	Flavor  string
	Mysqld  string
	// Shards lists KEYSPACE/SHARD names in configuration order.
	Shards []string
	// Servers is the number of MySQL servers.
	Servers int
	Took    time.Duration

	dir *directory
}

// Waiting sets how a command waits for the processes that it starts.
type Waiting struct {
	// Progress receives a line for each thing that has become ready, and regular lines about what
	// is still awaited.
	Progress io.Writer
	// Timeout limits the whole command. If it is zero, the command waits for as long as the
	// processes make progress.
	Timeout time.Duration
}

// starter brings a cluster up.
type starter struct {
	d     *directory
	logf  func(format string, args ...any)
	began time.Time

	// isNew is true if this command has created the cluster.
	isNew bool
	// restarting is true if a single process is being restarted.
	restarting bool

	mu sync.Mutex
	// dependencies are the processes without which the command cannot succeed, by name.
	dependencies map[string]mysqld.Process
}

func newStarter(w Waiting) *starter {
	st := &starter{began: time.Now(), dependencies: map[string]mysqld.Process{}}
	var mu sync.Mutex
	st.logf = func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintf(w.Progress, "%6.1fs  %s\n", time.Since(st.began).Seconds(), fmt.Sprintf(format, args...))
	}
	return st
}

// Up creates the cluster if necessary, starts the processes that are not running, and returns when
// every shard is reachable through the gateway. If it fails or ctx is canceled, it stops a
// cluster that it has just created, and keeps the data for another attempt or for Down. It never
// stops an existing cluster, or one that has only been too slow: the error then wraps
// progress.ErrTimeout.
func Up(ctx context.Context, o Options, w Waiting) (*Cluster, error) {
	st := newStarter(w)
	limited, cancel := progress.WithTimeout(ctx, w.Timeout)
	defer cancel()
	d, err := openDir(o.Dir, true)
	if err != nil {
		return nil, err
	}
	o.Dir = d.path
	st.d = d
	d.report = st.report
	if err := withCause(limited, st.up(limited, o)); err != nil {
		err = st.cleanUpFailedStart(ctx, err)
		d.close()
		return nil, err
	}
	s := d.state
	c := &Cluster{
		Dir: d.path, Control: s.control(), Etcd: s.endpoints(), Flavor: s.Flavor, Mysqld: s.Mysqld,
		Took: time.Since(st.began), dir: d,
	}
	if g := s.byRole(RoleGateway); len(g) > 0 {
		c.Gateway = fmt.Sprintf("127.0.0.1:%d", g[0].Port)
	}
	c.Console = "http://" + c.Control + "/"
	if s.TLSMode == transport.Required {
		c.Console += "#token=" + d.access().ConsoleToken
	} else {
		st.logf("warning: the cluster accepts unauthenticated callers; secure it with `pelorus down` and `pelorus up`")
	}
	for _, p := range s.byRole(RoleTablet) {
		c.Mysqld = p.Server.Path // the spec may have replaced the default
	}
	// The agents have just started this binary, so an error here adds nothing.
	if b, err := mysqld.Inspect(ctx, c.Mysqld); err == nil && b.Flavor.UntestedWarning() != "" {
		st.logf("warning: %s", b.Flavor.UntestedWarning())
	}
	c.Shards, c.Servers = s.shards(), len(s.byRole(RoleTablet))
	return c, nil
}

// Release unlocks the cluster for other commands. Its processes keep running.
func (c *Cluster) Release() { c.dir.close() }

// cleanUpFailedStart stops a new cluster that has failed. It also removes the directory if it
// never contained a cluster.
func (st *starter) cleanUpFailedStart(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		cause = fmt.Errorf("startup was interrupted: %w", context.Cause(ctx))
	}
	if _, err := os.Stat(st.d.statePath()); errors.Is(err, fs.ErrNotExist) {
		return errors.Join(cause, st.d.discard())
	}
	if len(st.dependencies) == 0 {
		return cause // no process runs
	}
	// The servers of an existing cluster may be serving, or in a crash recovery that would have to
	// begin again.
	if !st.isNew || errors.Is(cause, progress.ErrTimeout) {
		return st.explainRunning(cause)
	}
	st.logf("stopping the started processes")
	// An interrupt may be what has ended the start, and must not end the cleanup too.
	if _, err := st.d.stopAll(context.WithoutCancel(ctx)); err != nil {
		return errors.Join(cause, err)
	}
	return fmt.Errorf("%w\nthe data is kept in %s: resume with `pelorus up` or delete it with "+
		"`pelorus down --purge` (pass the same --dir)", cause, st.d.path)
}

func (st *starter) up(ctx context.Context, o Options) error {
	d := st.d
	running, err := d.findProcesses()
	if err != nil {
		return err
	}
	st.isNew = d.state == nil
	alloc := newAllocator(d.statePath(), d.state)
	defer alloc.close() // hold the ports until all processes listen
	file, err := d.prepare(ctx, o, alloc, running)
	if err != nil {
		return err
	}
	changed := !file.sameAs(d.state.File)

	if err := st.startRoles(ctx, RoleTopo); err != nil {
		return err
	}
	if err := st.await(ctx, d.state.byRole(RoleTopo), "etcd is ready", checkHealth); err != nil {
		return err
	}
	st.logf("topology ready (etcd at %s)", strings.Join(d.state.endpoints(), ","))

	// The remaining processes can start together, because each waits for its own dependencies.
	// But a restore needs an empty topology, and a changed file may have new server options.
	isRestore := d.state.Restore != nil
	startsLater := isRestore || changed
	if err := st.startRoles(ctx, RoleControl); err != nil {
		return err
	}
	if startsLater {
		// The provider is replaced after the file has been applied. If it had begun to restart a
		// tablet for that file by then, the tablet's exit would look like a crash.
		err = d.group().StopAll(ctx, providerName, process.StallLimit)
	} else {
		err = st.startRemaining(ctx)
	}
	if err != nil {
		return err
	}
	api := d.newControlClient(d.state.control())
	if err := st.awaitControls(ctx, d.state.byRole(RoleControl)); err != nil {
		return err
	}
	st.logf("control ready")
	if isRestore {
		if err := st.restore(ctx, api); err != nil {
			return err
		}
	}
	generation, err := st.apply(ctx, api, file, changed)
	if startsLater {
		err = errors.Join(err, st.startRemaining(ctx)) // a rejected file must not keep the cluster down
	}
	if err != nil {
		return err
	}
	if err := st.createRoot(ctx, api); err != nil {
		return err
	}
	if generation == 0 && o.File != nil && !file.sameAs(&File{spec: d.currentSpec(ctx)}) {
		st.logf("the file has not changed since the last `up`, so the cluster keeps the spec that was applied " +
			"later; replace that with `pelorus apply`")
	}
	if generation > 0 {
		if err := st.awaitSpec(ctx, api, generation); err != nil {
			return err
		}
	}
	if err := d.update(ctx, func(s *state) error {
		s.File = file // its schema files may have moved
		s.Creating = false
		s.FirstBinaries = nil
		return nil
	}); err != nil {
		return err
	}

	tablets := d.state.byRole(RoleTablet)
	if err := st.awaitServers(ctx, tablets); err != nil {
		return err
	}
	st.logf("%s running (%s)", prose.Count(len(tablets), "server"), d.state.Flavor)
	if err := st.awaitPrimaries(ctx, api); err != nil {
		return err
	}
	if err := st.load(ctx, api); err != nil {
		return err
	}
	if err := st.awaitShards(ctx, d.state.byRole(RoleGateway)); err != nil {
		return err
	}
	st.logf("all shards are reachable through the gateway")
	st.awaitHealthy(ctx, api)
	return nil
}

// startRemaining starts the tablets, the gateways and a new provider, which has this command's
// binary and environment, and looks for installed servers again.
func (st *starter) startRemaining(ctx context.Context) error {
	// The old provider goes first, because it may be interrupted between a stop and a start.
	if err := st.d.group().StopAll(ctx, providerName, process.StallLimit); err != nil {
		return err
	}
	if err := st.startRoles(ctx, RoleTopo, RoleControl, RoleTablet, RoleGateway); err != nil {
		return err
	}
	st.dependOn(providerName)
	return st.d.startProvider()
}

// startRoles starts those members of the roles that are not running.
func (st *starter) startRoles(ctx context.Context, roles ...string) error {
	for _, role := range roles {
		if err := st.start(ctx, st.d.state.byRole(role)); err != nil {
			return err
		}
	}
	return nil
}

func (st *starter) start(ctx context.Context, members []*member) error {
	running, err := st.d.findProcesses()
	if err != nil {
		return err
	}
	for _, p := range members {
		if _, runs := running[p.Name]; !runs {
			if err := st.d.startIfDown(ctx, p.Name); err != nil {
				return err
			}
		}
		st.dependOn(p.Name)
	}
	return nil
}

// await waits until cond succeeds for every process, for as long as the process is working.
func (st *starter) await(
	ctx context.Context, all []*member, what string, cond func(context.Context, *member) error,
) error {
	for _, p := range all {
		st.dependOn(p.Name)
	}
	return fanout.UntilError(ctx, len(all), all, func(ctx context.Context, _ int, p *member) error {
		err := st.poll(ctx, what+" on "+p.Name, st.d.working(p), func(ctx context.Context) error {
			if !st.isDependency(p.Name) {
				return nil // the reconciler has removed it
			}
			return cond(ctx, p)
		})
		if errors.Is(err, progress.ErrTimeout) {
			return fmt.Errorf("%w; its log is %s", err, st.d.log(p))
		}
		return err
	})
}

func (st *starter) awaitControls(ctx context.Context, controls []*member) error {
	return st.await(ctx, controls, "the control API is ready",
		func(ctx context.Context, p *member) error { return st.d.newControlClient(addr(p)).ready(ctx) })
}

// awaitServers waits until the servers of the given tablets respond. It starts stopped servers
// explicitly, because an agent does not restart a server that `down` has stopped.
func (st *starter) awaitServers(ctx context.Context, tablets []*member) error {
	var suspended sync.Once
	failedStarts := map[*member]*int{}
	for _, p := range tablets {
		failedStarts[p] = new(0)
	}
	return st.await(ctx, tablets, "the MySQL server is ready",
		func(ctx context.Context, p *member) error {
			s, err := st.d.agentStatus(ctx, p)
			if err != nil {
				return err
			}
			if s.GetServer().GetAwaitsTopology() {
				suspended.Do(func() { st.logf("%s: %s", p.Tablet, s.GetServer().GetLastError()) })
				if st.restarting {
					return nil // the rebuild may be waiting for the next agent to be restarted
				}
			}
			if s.GetServer().GetDataDamaged() && st.d.state.hasSibling(p) {
				*failedStarts[p] = 0
				return fmt.Errorf("it waits to be rebuilt: %s", s.GetServer().GetLastError())
			}
			// Only a server that is known to be stopped is started.
			if srv := s.GetServer(); srv != nil && srv.Running != nil && !srv.GetRunning() {
				err := st.d.startServer(ctx, p)
				if connect.CodeOf(err) == connect.CodeAborted {
					*failedStarts[p]++
				}
				if *failedStarts[p] >= maxFailedStarts {
					// The agent's code is dropped, because it would pass for a refusal.
					return progress.Fatal(errors.New(err.Error()))
				}
				if err != nil {
					return err
				}
			}
			return st.d.checkServer(ctx, p)
		})
}

// hasSibling reports whether a tablet's shard has another tablet.
func (s *state) hasSibling(p *member) bool {
	return slices.ContainsFunc(s.byRole(RoleTablet), func(other *member) bool {
		return other.Name != p.Name && other.Keyspace == p.Keyspace && other.Shard == p.Shard
	})
}

func addr(p *member) string { return fmt.Sprintf("127.0.0.1:%d", p.Port) }

// shards returns the cluster's shards as KEYSPACE/SHARD, in the order of their tablets.
func (s *state) shards() []string {
	var out []string
	for _, p := range s.byRole(RoleTablet) {
		if name := p.Keyspace + "/" + p.Shard; !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

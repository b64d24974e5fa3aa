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

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/progress"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/security/transport"

	"connectrpc.com/connect"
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

	mu           sync.Mutex
	dependencies []dependency
}

func newStarter(w Waiting) *starter {
	st := &starter{began: time.Now()}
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
	d, err := openDir(o.Dir, true)
	if err != nil {
		return nil, err
	}
	o.Dir = d.path
	st.d = d
	limited, cancel := progress.WithTimeout(ctx, w.Timeout)
	defer cancel()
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
	// The agents have just started this binary, so an error here adds nothing.
	if b, err := mysqld.Inspect(ctx, s.Mysqld); err == nil && b.Flavor.UntestedWarning() != "" {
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
	if _, err := st.d.stopAll(context.WithoutCancel(ctx), st.report); err != nil {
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
	if err := d.prepare(ctx, o, alloc, running); err != nil {
		return err
	}
	s := d.state
	st.dependOnRunning(running, s.Processes...)
	if err := st.startTopo(ctx, running); err != nil {
		return err
	}
	// The remaining roles can start concurrently, because each waits for its own dependencies.
	for _, role := range []string{RoleTablet, RoleControl} {
		if err := st.startRole(role, running); err != nil {
			return err
		}
	}
	api := st.d.newControlClient(s.control())
	if err := st.awaitControls(ctx, s.byRole(RoleControl)); err != nil {
		return err
	}
	st.logf("control ready")
	// A restore of the whole cluster needs one without keyspaces, so it comes before they are
	// created.
	if s.Restore != nil {
		if err := st.awaitServers(ctx, s.byRole(RoleTablet)); err != nil {
			return err
		}
		if err := st.restore(ctx, api); err != nil {
			return err
		}
	}
	if err := st.createKeyspaces(ctx, api); err != nil {
		return err
	}
	// The gateways do not wait for the servers, so that the other shards serve while one recovers.
	if err := st.startRole(RoleGateway, running); err != nil {
		return err
	}
	if err := st.awaitServers(ctx, s.byRole(RoleTablet)); err != nil {
		return err
	}
	st.logf("%s running (%s)", prose.Count(len(s.byRole(RoleTablet)), "server"), s.Flavor)
	if err := st.ensurePrimaries(ctx, api); err != nil {
		return err
	}
	if err := st.load(ctx, api); err != nil {
		return err
	}
	if err := st.awaitShards(ctx, s.byRole(RoleGateway)); err != nil {
		return err
	}
	st.logf("all shards are reachable through the gateway")
	st.awaitHealthy(ctx, api)
	return nil
}

func (st *starter) startTopo(ctx context.Context, running pidMap) error {
	if err := st.startRole(RoleTopo, running); err != nil {
		return err
	}
	if err := st.await(ctx, st.d.state.byRole(RoleTopo), "etcd is ready", checkEtcd); err != nil {
		return err
	}
	st.logf("topology ready (etcd at %s)", strings.Join(st.d.state.endpoints(), ","))
	return nil
}

// startRole starts those processes of a role that are not running.
func (st *starter) startRole(role string, running pidMap) error {
	for _, p := range st.d.state.byRole(role) {
		if _, ok := running[p.Name]; ok {
			continue
		}
		if err := st.startOne(p); err != nil {
			return err
		}
	}
	return nil
}

func (st *starter) startOne(p *process) error {
	if p.Role == RoleTablet {
		if err := os.MkdirAll(st.d.tabletDir(p.Tablet), 0o700); err != nil {
			return fmt.Errorf("create the directory of %s: %w", p.Tablet, err)
		}
	}
	done, err := st.d.start(p, st.d.args(p))
	if err != nil {
		return err
	}
	st.dependOn(p, func() bool {
		select {
		case <-done:
			return false
		default:
			return true
		}
	})
	return nil
}

// await waits until cond succeeds for every process, for as long as the process is working.
func (st *starter) await(
	ctx context.Context, all []*process, what string, cond func(context.Context, *process) error,
) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, p := range all {
		g.Go(func() error {
			err := st.poll(ctx, what+" on "+p.Name, st.d.working(p),
				func(ctx context.Context) error { return cond(ctx, p) })
			if errors.Is(err, progress.ErrTimeout) {
				return fmt.Errorf("%w; its log is %s", err, st.d.log(p))
			}
			return err
		})
	}
	return g.Wait()
}

func (st *starter) awaitControls(ctx context.Context, controls []*process) error {
	return st.await(ctx, controls, "the control API is ready",
		func(ctx context.Context, p *process) error { return st.d.newControlClient(addr(p)).ready(ctx) })
}

// awaitServers waits until the servers of the given tablets respond. It starts stopped servers
// explicitly, because an agent does not restart a server that `down` has stopped.
func (st *starter) awaitServers(ctx context.Context, tablets []*process) error {
	var suspended sync.Once
	failedStarts := map[*process]*int{}
	for _, p := range tablets {
		failedStarts[p] = new(0)
	}
	return st.await(ctx, tablets, "the MySQL server is ready",
		func(ctx context.Context, p *process) error {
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
func (s *state) hasSibling(p *process) bool {
	return slices.ContainsFunc(s.byRole(RoleTablet), func(other *process) bool {
		return other != p && other.Keyspace == p.Keyspace && other.Shard == p.Shard
	})
}

func addr(p *process) string { return fmt.Sprintf("127.0.0.1:%d", p.Port) }

// shards returns the cluster's shards as KEYSPACE/SHARD, in the order they were planned.
func (s *state) shards() []string {
	var out []string
	for _, p := range s.byRole(RoleTablet) {
		if name := p.Keyspace + "/" + p.Shard; !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

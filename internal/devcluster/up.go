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

	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	// roleStartTimeout limits the wait for a role to respond. serversStartTimeout limits
	// initializing and starting all MySQL servers, which takes a second or two each on a slow disk.
	roleStartTimeout    = 30 * time.Second
	serversStartTimeout = 3 * time.Minute
	// requestPollInterval is the interval for checks that need a request.
	requestPollInterval = 50 * time.Millisecond
	// cleanupTimeout limits stopping the processes after a failed start.
	cleanupTimeout = 2 * time.Minute
)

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

// child is a process started by this one.
type child struct {
	name string
	done <-chan struct{}
}

// Waiting sets how a command waits for the processes that it starts.
type Waiting struct {
	// Progress receives a line for each thing that has become ready.
	Progress io.Writer
	// Timeout replaces the limit of each wait, unless it is zero.
	Timeout time.Duration
}

// starter brings a cluster up.
type starter struct {
	timeout time.Duration // Waiting.Timeout
	d       *directory
	logf    func(format string, args ...any)
	began   time.Time

	// wasStopped is true if no process of the cluster was running initially.
	wasStopped bool
	// restarting is true if a single process is being restarted.
	restarting bool

	mu       sync.Mutex
	children []child
}

func newStarter(w Waiting) *starter {
	st := &starter{began: time.Now(), timeout: w.Timeout}
	var mu sync.Mutex
	st.logf = func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintf(w.Progress, "%6.1fs  %s\n", time.Since(st.began).Seconds(), fmt.Sprintf(format, args...))
	}
	return st
}

// Up creates the cluster if necessary, starts the processes that are not running, and returns when
// every shard is reachable through the gateway. If it fails or ctx is canceled and the cluster was
// stopped before, it stops the processes it started. The data is kept for another attempt or for
// Down.
func Up(ctx context.Context, o Options, w Waiting) (*Cluster, error) {
	st := newStarter(w)
	d, err := openDir(o.Dir, true)
	if err != nil {
		return nil, err
	}
	o.Dir = d.path
	st.d = d
	if err := st.up(ctx, o); err != nil {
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
	c.Shards, c.Servers = s.shards(), len(s.byRole(RoleTablet))
	return c, nil
}

// Release unlocks the cluster for other commands. Its processes keep running.
func (c *Cluster) Release() { c.dir.close() }

// cleanUpFailedStart stops the processes of a failed start. It also removes the directory if it
// never contained a cluster.
func (st *starter) cleanUpFailedStart(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		cause = fmt.Errorf("startup was interrupted: %w", context.Cause(ctx))
	}
	if _, err := os.Stat(st.d.statePath()); errors.Is(err, fs.ErrNotExist) {
		return errors.Join(cause, st.d.discard())
	}
	// A failed `up` must not stop a cluster that was serving before.
	if !st.wasStopped || len(st.children) == 0 {
		return st.explainTimeout(cause)
	}
	st.logf("stopping the started processes")
	// An interrupt may be what has ended the start, and must not end the cleanup too.
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	if _, err := st.d.stopAll(stopCtx); err != nil {
		return errors.Join(cause, err)
	}
	resume := "pelorus up"
	if errors.Is(cause, ErrTimeout) {
		resume += " --timeout " + longerTimeout
	}
	return fmt.Errorf("%w\nthe data is kept in %s: resume with `%s` or delete it with `pelorus down --purge` "+
		"(pass the same --dir)", cause, st.d.path, resume)
}

func (st *starter) up(ctx context.Context, o Options) error {
	d := st.d
	running, err := d.findProcesses()
	if err != nil {
		return err
	}
	st.wasStopped = len(running) == 0
	alloc := newAllocator(d.statePath(), d.state)
	defer alloc.close() // hold the ports until all processes listen
	if err := d.prepare(ctx, o, alloc, running); err != nil {
		return err
	}
	s := d.state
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
	if err := st.await(ctx, roleStartTimeout, s.byRole(RoleControl), "the control node is ready",
		func(ctx context.Context, p *process) error { return st.d.newControlClient(addr(p)).ready(ctx) }); err != nil {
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
	if err := st.awaitServers(ctx, s.byRole(RoleTablet)); err != nil {
		return err
	}
	st.logf("%s running (%s)", prose.Count(len(s.byRole(RoleTablet)), "server"), s.Flavor)
	if err := st.startRole(RoleGateway, running); err != nil {
		return err
	}
	if err := st.ensurePrimaries(ctx, api); err != nil {
		return err
	}
	if err := st.load(ctx, api); err != nil {
		return err
	}
	if err := st.awaitShards(ctx); err != nil {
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
	if err := st.await(ctx, roleStartTimeout, st.d.state.byRole(RoleTopo), "etcd is ready", checkEtcd); err != nil {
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
	st.mu.Lock()
	defer st.mu.Unlock()
	st.children = append(st.children, child{name: p.Name, done: done})
	return nil
}

// hasExited reports whether a child process has exited.
func (st *starter) hasExited(name string) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	i := slices.IndexFunc(st.children, func(e child) bool { return e.name == name })
	if i < 0 {
		return false
	}
	select {
	case <-st.children[i].done:
		return true
	default:
		return false
	}
}

// await waits until cond succeeds for every process. It fails immediately if one of them exits.
func (st *starter) await(
	ctx context.Context, limit time.Duration, all []*process, what string, cond func(context.Context, *process) error,
) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, p := range all {
		g.Go(func() error {
			err := st.poll(ctx, limit, what, func(ctx context.Context) (fatal bool, _ error) {
				if st.hasExited(p.Name) {
					return true,
						fmt.Errorf("it exited during startup; the last lines of its log are:\n%s", st.d.tail(p))
				}
				return false, cond(ctx, p)
			})
			if err != nil {
				return fmt.Errorf("%s (log: %s): %w", p.Name, st.d.log(p), err)
			}
			return nil
		})
	}
	return g.Wait()
}

// awaitServers waits until the servers of the given tablets respond. It starts stopped servers
// explicitly, because an agent does not restart a server that `down` has stopped.
func (st *starter) awaitServers(ctx context.Context, tablets []*process) error {
	var suspended sync.Once
	return st.await(ctx, serversStartTimeout, tablets, "the MySQL server is ready",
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
			// Only a server that is known to be stopped is started.
			if srv := s.GetServer(); srv != nil && srv.Running != nil && !srv.GetRunning() {
				if err := st.d.startServer(ctx, p); err != nil {
					return err
				}
			}
			return st.d.checkServer(ctx, p)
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

package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// agentStallLimit is how long an agent may leave probes unanswered while it is to stop its server.
const agentStallLimit = 30 * time.Second

// DownOptions holds the options of `pelorus down`.
type DownOptions struct {
	Dir string
	// Purge deletes the cluster's files, including all data, and the directory if it is then empty.
	Purge bool
	// Timeout limits the wait, unless it is zero. The processes then continue to shut down.
	Timeout time.Duration
}

// Down stops all processes of the cluster: first the gateways and control nodes, then the MySQL
// servers (cleanly), then the agents and etcd. It works even if processes are unhealthy or already
// stopped. It kills only a process that makes no progress.
func Down(ctx context.Context, o DownOptions, w io.Writer) error {
	d, err := openDir(o.Dir, false)
	if err != nil {
		return err
	}
	defer d.close()
	ctx, cancel := progress.WithTimeout(ctx, o.Timeout)
	defer cancel()
	return d.down(ctx, o.Purge, w)
}

func (d *directory) down(ctx context.Context, purge bool, w io.Writer) error {
	// If no cluster was ever created, the directory contains only the lock file.
	if d.state == nil && purge {
		if _, err := os.Stat(d.credentials()); err != nil {
			return fmt.Errorf("%s: %w", d.path, ErrNoCluster)
		}
		if err := d.checkUnused(); err != nil {
			return err
		}
	}
	began := time.Now()
	d.purging = purge
	if d.state != nil {
		// Save this first, so that a foreground `up` does not restart the processes.
		if err := d.update(ctx, func(s *state) error {
			s.Stopped = true
			return nil
		}); err != nil {
			return err
		}
	}
	d.report = newStarter(Waiting{Progress: w}).report
	n, err := d.stopAll(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w\nthe shutdown that is in progress continues: follow it with `pelorus local ps "+
			"--dir %s`, and repeat this command to stop the remaining processes", withCause(ctx, err), d.path)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "%s stopped in %.1fs\n", prose.Count(n, "process"), time.Since(began).Seconds())
	if !purge {
		return nil
	}
	if err := d.purgeTopology(ctx); err != nil {
		return fmt.Errorf("%w; if that etcd no longer exists, remove %s manually", err, d.path)
	}
	left, err := d.remove()
	if err != nil {
		return fmt.Errorf("remove the cluster's files: %w", err)
	}
	if left {
		fmt.Fprintf(w, "removed the cluster's files from %s; other files were kept\n", d.path)
		return nil
	}
	fmt.Fprintf(w, "%s removed\n", d.path)
	return nil
}

// remove deletes the cluster's files and reports whether other files remain. The state file and the
// lock are deleted last, so that an interrupted purge can be repeated.
func (d *directory) remove() (left bool, err error) {
	names := []string{
		process.TabletsDir, topoDir, binlogDir, process.LogsDir, securityDir, locksDir,
		secretsFile, secretsFile + atomicfile.TempSuffix, stateFile, stateFile + atomicfile.TempSuffix, lockFile,
	}
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(d.path, name)); err != nil {
			return false, err
		}
	}
	rest, err := os.ReadDir(d.path)
	if err != nil || len(rest) > 0 {
		return true, err
	}
	return false, os.Remove(d.path)
}

// stopAll stops all processes and returns how many were running.
func (d *directory) stopAll(ctx context.Context) (int, error) {
	if err := d.group().StopAll(ctx, providerName, process.StallLimit); err != nil {
		return 0, err
	}
	if err := d.reload(); err != nil && !errors.Is(err, ErrNoCluster) { // it may have added tablets
		return 0, err
	}
	running, err := d.findProcesses()
	if err != nil {
		return 0, err
	}
	n := len(running)
	// The control nodes go first. They would take the stopping primaries for failures.
	if err := d.stopRoles(ctx, running, RoleGateway, RoleControl); err != nil {
		return 0, err
	}
	// The servers stop through their agents, which would restart a server that was only signaled.
	if err := d.stopServers(ctx, running); err != nil {
		return 0, err
	}
	if err := d.stopRoles(ctx, running, RoleTablet); err != nil {
		return 0, err
	}
	// Stop the servers that no agent stopped. Scan again, because an agent may have started one in
	// the meantime.
	for _, role := range []string{RoleMysqld, RoleTopo} {
		if running, err = d.findProcesses(); err != nil {
			return 0, err
		}
		if err := d.stopRoles(ctx, running, role); err != nil {
			return 0, err
		}
	}
	if running, err = d.findProcesses(); err != nil {
		return 0, err
	}
	if len(running) > 0 {
		return 0, fmt.Errorf("processes are still running: %v", running)
	}
	return n, nil
}

// stopRoles stops all processes of the given roles concurrently.
func (d *directory) stopRoles(ctx context.Context, running pidMap, roles ...string) error {
	var wg sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	for name := range running {
		for _, role := range roles {
			if process.RoleOf(name) != role {
				continue
			}
			idleLimit := process.StallLimit
			if hasData := role == RoleMysqld || role == RoleTopo; hasData && !d.purging {
				idleLimit = stallLimit
			}
			wg.Go(func() {
				if err := d.group().StopAll(ctx, name, idleLimit); err != nil {
					mu.Lock()
					defer mu.Unlock()
					errs = append(errs, err)
				}
			})
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// stopServers asks all agents to stop their servers concurrently, because a MySQL primary takes ten
// seconds longer to shut down while replicas are connected. Replicas fetch any missed transactions
// after the next start; no other tablet becomes primary in between. Servers that fail to stop are
// signaled later, so it fails only if ctx ends.
func (d *directory) stopServers(ctx context.Context, running pidMap) error {
	if d.state == nil {
		return nil
	}
	var tablets []*member
	for _, p := range d.state.byRole(RoleTablet) {
		if _, ok := running[p.Name]; !ok {
			continue
		}
		if _, ok := running[process.ServerName(p.Tablet)]; !ok {
			continue
		}
		tablets = append(tablets, p)
	}
	return fanout.All(len(tablets), tablets, func(_ int, p *member) error {
		err := d.stopServer(ctx, p)
		if ctx.Err() != nil {
			return err
		}
		return nil
	})
}

// stopServer stops a server through its agent, which kills it only if the shutdown stalls.
func (d *directory) stopServer(ctx context.Context, p *member) error {
	wait := progress.Wait{
		What: "the server of " + p.Tablet + " has shut down", StallLimit: agentStallLimit, Report: d.report,
		// An agent that answers is not hung, and ends the call itself if its server is. An agent
		// that is starting its server answers the call only afterwards.
		Sensor: func(ctx context.Context) bool {
			_, err := d.agentStatus(ctx, p)
			return err == nil
		},
	}
	if d.purging {
		wait.Sensor = nil
	}
	return wait.Until(ctx, func(ctx context.Context) error {
		res, err := d.agentClient(p).StopServer(ctx, connect.NewRequest(&tabletv1.StopServerRequest{}))
		if err == nil && res.Msg.GetKilled() {
			d.report("the server of " + p.Tablet + " did not shut down and was killed; its next start recovers it")
		}
		return progress.Fatal(err)
	})
}

// purgeTopology deletes the cluster's keys from an external etcd.
func (d *directory) purgeTopology(ctx context.Context) error {
	if d.state == nil || len(d.state.Etcd) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	store, err := etcd.Open(etcd.Config{Endpoints: d.state.Etcd, Prefix: d.state.Prefix})
	if err != nil {
		return fmt.Errorf("open the topology to remove the cluster's keys: %w", err)
	}
	defer store.Close()
	keys, _, err := store.List(ctx, "")
	if err != nil {
		return fmt.Errorf("list the cluster's keys under %s in %s: %w",
			d.state.Prefix, strings.Join(d.state.Etcd, ","), err)
	}
	for chunk := range slices.Chunk(keys, 100) { // maximum operations per Store transaction
		var ops []topo.Op
		for _, kv := range chunk {
			ops = append(ops, topo.Op{Key: kv.Key, Delete: true})
		}
		if _, err := store.Txn(ctx, nil, ops); err != nil {
			return fmt.Errorf("remove the cluster's keys under %s: %w", d.state.Prefix, err)
		}
	}
	return nil
}

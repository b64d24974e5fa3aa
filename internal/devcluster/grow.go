package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/progress"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// ErrNotFound indicates that the cluster has no such keyspace, shard or process.
var ErrNotFound = errors.New("not found in this cluster")

// withCluster locks a cluster's directory and calls f with a starter for it.
func withCluster(ctx context.Context, dir string, w Waiting, f func(context.Context, *starter) error) error {
	d, err := openDir(dir, false)
	if err != nil {
		return err
	}
	defer d.close()
	if d.state == nil {
		return fmt.Errorf("%s: %w", d.path, ErrNoCluster)
	}
	st := newStarter(w)
	st.d = d
	ctx, cancel := progress.WithTimeout(ctx, w.Timeout)
	defer cancel()
	return st.explainTimeout(withCause(ctx, f(ctx, st)))
}

// checkControlRunning returns an error unless this cluster's control node is running. Otherwise
// another cluster's node could be on its port and receive the changes.
func (st *starter) checkControlRunning() error {
	running, err := st.d.findProcesses()
	if _, ok := running[RoleControl+"-1"]; err == nil && !ok {
		err = fmt.Errorf("control-1 of the cluster in %s is not running; start it with `pelorus up`", st.d.path)
	}
	st.dependOnRunning(running, st.d.state.byName(RoleControl+"-1"))
	return err
}

// shardsOf returns the shard records of a keyspace by name, or ErrNotFound.
func (st *starter) shardsOf(
	ctx context.Context, api *controlClient, keyspace string,
) (map[string]*topov1.Shard, error) {
	res, err := callControl(ctx, st, api.keyspaces.GetKeyspace, &controlv1.GetKeyspaceRequest{Name: &keyspace})
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil, fmt.Errorf("keyspace %s: %w; create it with `pelorus keyspace create`", keyspace, ErrNotFound)
	}
	shards := map[string]*topov1.Shard{}
	for _, shard := range res.GetShards() {
		shards[shard.GetName()] = shard
	}
	return shards, err
}

// AddShards adds shards and their tablets to a keyspace, which may be new. Each shard gets a
// primary, but receives no traffic while other serving shards cover its key range.
func AddShards(ctx context.Context, dir, keyspace string, shards []string, replicas int, w Waiting) error {
	for _, name := range shards {
		if _, err := vindex.ParseShardName(name); err != nil {
			return err
		}
	}
	if replicas < 0 || replicas >= MaxTabletsPerShard {
		return fmt.Errorf("%d replicas per shard: must be between 0 and %d", replicas, MaxTabletsPerShard-1)
	}
	return withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		s := st.d.state
		if err := st.checkControlRunning(); err != nil {
			return err
		}
		api := st.d.newControlClient(s.control())
		existing, err := st.shardsOf(ctx, api, keyspace)
		if err != nil {
			return err
		}
		before := len(s.Processes)
		p := newAllocator(st.d.statePath(), s)
		defer p.close()
		for _, name := range shards {
			// A shard with a term has had a primary, perhaps on a server that is not local.
			if slices.Contains(s.shards(), keyspace+"/"+name) || existing[name].GetTerm() > 0 {
				return fmt.Errorf("shard %s/%s already exists: %w", keyspace, name, ErrConfigMismatch)
			}
			if err := planShard(s, p, KeyspaceConfig{Name: keyspace, Replicas: &replicas}, name); err != nil {
				return err
			}
		}
		for _, name := range shards {
			req := &controlv1.CreateShardRequest{Keyspace: &keyspace, Name: &name, IfNotExists: proto.Bool(true)}
			if _, err := callControl(ctx, st, api.shards.CreateShard, req); err != nil {
				return fmt.Errorf("create shard %s/%s: %w", keyspace, name, err)
			}
		}
		if err := st.startNew(ctx, before); err != nil {
			return err
		}
		for _, name := range shards {
			if err := st.initShard(ctx, api, keyspace, name); err != nil {
				return err
			}
		}
		return nil
	})
}

// startNew saves the state and starts the tablets in Processes[first:].
func (st *starter) startNew(ctx context.Context, first int) error {
	if err := st.d.save(); err != nil {
		return err
	}
	added := st.d.state.Processes[first:]
	for _, p := range added {
		if err := st.startOne(p); err != nil {
			return err
		}
	}
	if err := st.awaitServers(ctx, added); err != nil {
		return err
	}
	st.logf("%s running", prose.Count(len(added), "server"))
	return nil
}

// AddTablet adds a tablet to a shard. An empty cell selects the first cell. The new server gets its
// data through replication. The first replica of a new shard becomes its primary.
func AddTablet(ctx context.Context, dir, keyspace, shard, typ, cell string, w Waiting) (alias string, err error) {
	err = withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		s := st.d.state
		if cell == "" {
			cell = s.Spec.Cells[0]
		}
		if err := topo.ValidateCellName(cell); err != nil { // check before saving: the agent could never start
			return err
		}
		if err := st.checkControlRunning(); err != nil {
			return err
		}
		api := st.d.newControlClient(s.control())
		isFirst, err := st.needsFirstPrimary(ctx, api, keyspace, shard)
		if err != nil {
			return err
		}
		uid := 0
		for _, p := range s.byRole(RoleTablet) {
			if p.Keyspace == keyspace && p.Shard == shard {
				_, n := splitAlias(p.Tablet)
				uid = max(uid, n)
			}
		}
		uid = cmp.Or(uid, s.unusedUIDs())
		before := len(s.Processes)
		p := newAllocator(st.d.statePath(), s)
		defer p.close()
		if err := planTablet(s, p, keyspace, shard, cell, uid+1, typ); err != nil {
			return err
		}
		alias = s.Processes[before].Tablet
		if err := st.startNew(ctx, before); err != nil || !isFirst || typ != "replica" {
			return err
		}
		return st.initShard(ctx, api, keyspace, shard)
	})
	return alias, err
}

// needsFirstPrimary reports whether a shard has never had a tablet. It returns ErrNotFound if the
// shard does not exist.
func (st *starter) needsFirstPrimary(ctx context.Context, api *controlClient, keyspace, shard string) (bool, error) {
	if st.d.state.firstTablet(keyspace, shard) != "" {
		return false, nil
	}
	shards, err := st.shardsOf(ctx, api, keyspace)
	if err != nil {
		return false, err
	}
	if shards[shard] == nil {
		return false, fmt.Errorf("shard %s/%s: %w; add it with `pelorus local add-shards`", keyspace, shard,
			ErrNotFound)
	}
	// A server with data may be waiting to be adopted, and an empty one must not take its place.
	res, err := callControl(ctx, st, api.fleet.ListTablets,
		&controlv1.ListTabletsRequest{Keyspace: &keyspace, Shard: &shard})
	return shards[shard].GetTerm() == 0 && len(res.GetTablets()) == 0, err
}

// Restart restarts a process, using the binary bin if it is set. name is a name from `local ps`, or
// a tablet alias for that tablet's agent. A MySQL server is restarted through its agent.
func Restart(ctx context.Context, dir, name, bin string, w Waiting) error {
	return withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		if roleOf(name) == RoleMysqld {
			return st.restartServer(ctx, name, bin)
		}
		st.restarting = true
		p := st.d.state.byName(name)
		if p == nil {
			return fmt.Errorf("process %q: %w; `pelorus local ps` lists the names", name, ErrNotFound)
		}
		if bin != "" {
			path, err := filepath.Abs(bin)
			if err != nil {
				return fmt.Errorf("resolve binary path %s: %w", bin, err)
			}
			if !isExecutable(path) {
				return fmt.Errorf("%s is not executable", path)
			}
			p.Binary = path
			if err := st.d.save(); err != nil {
				return err
			}
		}
		running, err := st.d.findProcesses()
		if err != nil {
			return err
		}
		if pid, ok := running[p.Name]; ok {
			if err := st.d.stop(ctx, p.Name, pid, termStallLimit, st.report); err != nil {
				return err
			}
		}
		if err := st.startOne(p); err != nil {
			return err
		}
		if err := st.awaitRole(ctx, p); err != nil {
			return err
		}
		st.logf("%s restarted", p.Name)
		return nil
	})
}

// awaitRole waits until a single process is ready.
func (st *starter) awaitRole(ctx context.Context, p *process) error {
	all := []*process{p}
	switch p.Role {
	case RoleTopo:
		return st.await(ctx, all, "etcd is ready", checkEtcd)
	case RoleControl:
		return st.awaitControls(ctx, all)
	case RoleTablet:
		return st.awaitServers(ctx, all)
	default:
		return st.awaitShards(ctx, all)
	}
}

func (st *starter) restartServer(ctx context.Context, name, bin string) error {
	if bin != "" {
		return errors.New(
			"--bin does not apply to MySQL servers; run `pelorus down` and then `pelorus up --mysqld PATH`")
	}
	p := st.d.state.byName(name[min(len(name), len(RoleMysqld)+1):])
	if p == nil {
		return fmt.Errorf("process %q: %w; `pelorus local ps` lists the names", name, ErrNotFound)
	}
	running, err := st.d.findProcesses()
	if err != nil {
		return err
	}
	st.dependOnRunning(running, p)
	if err := st.d.stopServer(ctx, p, st.report); err != nil {
		return fmt.Errorf("stop the server of %s: %w", p.Tablet, err)
	}
	if err := st.awaitRole(ctx, p); err != nil {
		return err
	}
	st.logf("server of %s restarted", p.Tablet)
	return nil
}

package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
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
	d.report = st.report
	ctx, cancel := progress.WithTimeout(ctx, w.Timeout)
	defer cancel()
	if err := f(ctx, st); err != nil {
		return st.explainTimeout(withCause(ctx, err))
	}
	if d.state.Stopped || d.state.Creating {
		return nil
	}
	// The provider may have been killed, or the machine restarted, since the last `up`. After an
	// upgrade by hand, it would also start new members with the previous binary.
	if err := d.stopOtherProvider(ctx); err != nil {
		return err
	}
	return d.startProvider()
}

// checkControlRunning returns an error unless this cluster's control node is running. Otherwise
// another cluster's node could be on its port and receive the changes.
func (st *starter) checkControlRunning() error {
	running, err := st.d.findProcesses()
	name := st.d.state.controlName()
	if _, ok := running[name]; err == nil && !ok {
		err = fmt.Errorf("%s of the cluster in %s is not running; start it with `pelorus up`", name, st.d.path)
	}
	st.dependOn(name)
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
// primary, but receives no traffic while other serving shards cover its key range. An interrupted
// call can be repeated.
func AddShards(ctx context.Context, dir, keyspace string, shards []string, replicas int, w Waiting) error {
	for _, name := range shards {
		if _, err := vindex.ParseShardName(name); err != nil {
			return err
		}
	}
	if replicas < 0 || replicas >= spec.MaxTabletsPerShard {
		return fmt.Errorf("%d replicas per shard: must be between 0 and %d", replicas, spec.MaxTabletsPerShard-1)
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
		for _, name := range shards {
			if existing[name] == nil && s.firstTablet(keyspace, name) != "" {
				return fmt.Errorf("the tablets of the deleted shard %s/%s still have data; delete them with "+
					"`pelorus local remove-shards`: %w", keyspace, name, ErrConfigMismatch)
			}
			// A shard with a term has had a primary, perhaps on a server that is not local.
			if existing[name].GetTerm() > 0 {
				return fmt.Errorf("shard %s/%s already exists: %w", keyspace, name, ErrConfigMismatch)
			}
		}
		for _, name := range shards {
			req := &controlv1.CreateShardRequest{Keyspace: &keyspace, Name: &name, IfNotExists: new(true)}
			if _, err := callControl(ctx, st, api.shards.CreateShard, req); err != nil {
				return fmt.Errorf("create shard %s/%s: %w", keyspace, name, err)
			}
		}
		k := spec.Keyspace{Name: keyspace, Shards: spec.Shards{Ranges: shards}, Replicas: &replicas}
		if err := st.startShards(ctx, st.d.currentSpec(ctx), k); err != nil {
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

const (
	// initTimeout limits electing a shard's first primary and attaching its replicas. The shard
	// has no clients yet, so it is the longest that the control node accepts.
	initTimeout = 10 * time.Minute
	// initRetryDelay slows the attempts, each of which records a workflow.
	initRetryDelay = 150 * time.Millisecond
)

// initShard elects the first primary of a shard that was added by hand.
func (st *starter) initShard(ctx context.Context, api *controlClient, keyspace, shard string) error {
	req := &controlv1.InitShardRequest{
		Keyspace: &keyspace, Name: &shard, Primary: new(st.d.state.firstTablet(keyspace, shard)),
		Timeout: durationpb.New(initTimeout),
	}
	control := st.d.working(st.d.state.byRole(RoleControl)[0])
	// The attempts themselves keep the control node busy, so its work is no progress while they
	// fail.
	var failed atomic.Bool
	sensor := func(ctx context.Context) bool {
		working := control(ctx)
		hasFailed := failed.Swap(false)
		return working && !hasFailed
	}
	err := st.poll(ctx, keyspace+"/"+shard+" has a primary", sensor, func(ctx context.Context) error {
		_, err := api.shards.InitShard(ctx, connect.NewRequest(req))
		// The control node may not have discovered every agent yet, so retry when it rejects the
		// request.
		rejected := slices.Contains([]connect.Code{
			connect.CodeFailedPrecondition, connect.CodeUnavailable, connect.CodeNotFound, connect.CodeAborted,
			connect.CodeDeadlineExceeded,
		}, connect.CodeOf(err))
		if !rejected {
			return progress.Fatal(err)
		}
		failed.Store(true)
		_ = retry.Sleep(ctx, initRetryDelay) // poll checks ctx
		return err
	})
	if err != nil {
		return fmt.Errorf("the first primary of %s/%s: %w", keyspace, shard, err)
	}
	st.logf("%s/%s has a primary", keyspace, shard)
	return nil
}

// unusedUIDs returns the start of a block of 100 UIDs for a new shard, as the reconciler chooses
// it. zone1-203 is thus the third tablet of the second shard.
func (s *state) unusedUIDs() int {
	block := 0
	for _, p := range s.Processes {
		block = max(block, numberOf(p.Tablet)/100)
	}
	for _, alias := range s.Removed {
		block = max(block, numberOf(alias)/100)
	}
	return (block + 1) * 100
}

// addTablet completes and adds a tablet of which Keyspace, Shard, Cell and Type are set. It gets
// the settings of the current spec, so that the reconciler has no reason to restart it.
func (s *state) addTablet(current *spec.Spec, p *member, alloc *allocator) error {
	p.settings = settings{Server: s.server(), ServerOptions: current.ServerOptions, BackupURL: current.Backups.URL}
	for _, other := range s.byRole(RoleTablet) {
		if current.ServerVersion == "" || current.ServerVersion == other.Server.Series {
			p.Server = other.Server
		}
		if current.Release != "" && current.Release == other.Release {
			p.Binary = other.Binary
		}
	}
	uid := 0
	for _, other := range s.Processes {
		if other.Keyspace == p.Keyspace && other.Shard == p.Shard {
			uid = max(uid, other.number())
		}
	}
	p.Role = RoleTablet
	p.Tablet = fmt.Sprintf("%s-%d", p.Cell, cmp.Or(uid, s.unusedUIDs())+1)
	p.Name = process.AgentName(p.Tablet)
	return s.add(p, alloc)
}

// addShards adds tablets to those of k's shards that have none.
func (s *state) addShards(current *spec.Spec, k spec.Keyspace, alloc *allocator) error {
	cells := cellsOf(current)
	for _, shard := range k.Shards.Ranges {
		if s.firstTablet(k.Name, shard) != "" {
			continue
		}
		for i := range 1 + k.ReplicaCount() + k.Rdonly {
			p := &member{Keyspace: k.Name, Shard: shard, Cell: cells[i%len(cells)], Type: "replica"}
			if i > k.ReplicaCount() {
				p.Type = "rdonly"
			}
			if err := s.addTablet(current, p, alloc); err != nil {
				return err
			}
		}
	}
	return nil
}

// startShards calls addShards and waits for the servers of k's shards.
func (st *starter) startShards(ctx context.Context, current *spec.Spec, k spec.Keyspace) error {
	if err := st.d.allocate(ctx, func(s *state, alloc *allocator) error {
		return s.addShards(current, k, alloc)
	}); err != nil {
		return err
	}
	return st.startTablets(ctx, slices.DeleteFunc(st.d.state.byRole(RoleTablet), func(p *member) bool {
		return p.Keyspace != k.Name || !slices.Contains(k.Shards.Ranges, p.Shard)
	}))
}

func (st *starter) startTablets(ctx context.Context, tablets []*member) error {
	if err := st.start(ctx, tablets); err != nil {
		return err
	}
	if err := st.awaitServers(ctx, tablets); err != nil {
		return err
	}
	st.logf("%s running", prose.Count(len(tablets), "server"))
	return nil
}

// AddTablet adds a tablet to a shard. An empty cell selects the first cell. The new server gets its
// data through replication. The first replica of a new shard becomes its primary.
func AddTablet(ctx context.Context, dir, keyspace, shard, typ, cell string, w Waiting) (alias string, err error) {
	err = withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		if err := st.checkControlRunning(); err != nil {
			return err
		}
		current := st.d.currentSpec(ctx)
		p := &member{Keyspace: keyspace, Shard: shard, Cell: cmp.Or(cell, cellsOf(current)[0]), Type: typ}
		if err := topo.ValidateCellName(p.Cell); err != nil { // check before saving: the agent could never start
			return err
		}
		api := st.d.newControlClient(st.d.state.control())
		isFirst, err := st.needsFirstPrimary(ctx, api, keyspace, shard)
		if err != nil {
			return err
		}
		if err := st.d.allocate(ctx, func(s *state, alloc *allocator) error {
			return s.addTablet(current, p, alloc)
		}); err != nil {
			return err
		}
		alias = p.Tablet
		if err := st.startTablets(ctx, []*member{p}); err != nil || !isFirst || typ != "replica" {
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
		if process.RoleOf(name) == RoleMysqld {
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
			bin = path
		}
		if err := st.d.withMember(ctx, p.Name, func(p *member) error {
			if p == nil || p.Retired {
				return fmt.Errorf("process %q: %w; the reconciler has removed it", name, ErrNotFound)
			}
			p.Binary = cmp.Or(bin, p.Binary)
			p.Release = releaseOf(ctx, p.Binary) // before the stop, to keep the outage short
			if err := st.d.saveMember(ctx, p); err != nil {
				return err
			}
			if err := st.d.group().StopAll(ctx, p.Name, process.StallLimit); err != nil {
				return err
			}
			return st.d.launch(p)
		}); err != nil {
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
func (st *starter) awaitRole(ctx context.Context, p *member) error {
	all := []*member{p}
	switch p.Role {
	case RoleTopo:
		return st.await(ctx, all, "etcd is ready", checkHealth)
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
			"--bin does not apply to MySQL servers; set server_version in the cluster file")
	}
	p := st.d.state.byName(name[min(len(name), len(RoleMysqld)+1):])
	if p == nil {
		return fmt.Errorf("process %q: %w; `pelorus local ps` lists the names", name, ErrNotFound)
	}
	if err := st.d.stopServer(ctx, p); err != nil {
		return fmt.Errorf("stop the server of %s: %w", p.Tablet, err)
	}
	if err := st.awaitRole(ctx, p); err != nil {
		return err
	}
	st.logf("server of %s restarted", p.Tablet)
	return nil
}

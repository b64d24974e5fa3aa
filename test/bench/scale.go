package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/bench/oltp"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// The workloads of the scale benchmark. The ORM workloads differ only in how the gateway finds a
// row by a unique key that lacks the sharding column, and keeps that key unique.
const (
	workloadTPCC   = "tpcc"
	workloadORM    = "orm"        // global indexes
	workloadLookup = "orm-lookup" // lookup vindexes, which commit atomically with their rows
	workloadProbe  = "orm-probe"  // neither, so the gateway asks every shard
)

func scaleWorkloads() []string {
	return []string{workloadTPCC, workloadORM, workloadLookup, workloadProbe}
}

// scaleConfig holds the settings that only the scale benchmark has.
type scaleConfig struct {
	Workloads  []string `json:"workloads"`
	Shards     []int    `json:"shards"`
	Clients    int      `json:"clients"`
	Warehouses int      `json:"warehouses"`
	Divisor    int      `json:"tpcc_divisor"`
	Users      int      `json:"users"`
}

func (c *scaleConfig) newWorkload(name string) oltp.Workload {
	switch name {
	case workloadTPCC:
		return oltp.NewTPCC(c.Warehouses, c.Divisor)
	case workloadLookup:
		return oltp.NewORM("lookup_", c.Users, c.Clients, true)
	case workloadProbe:
		return oltp.NewORM("probe_", c.Users, c.Clients, false)
	}
	return oltp.NewORM("", c.Users, c.Clients, false)
}

func scaleKeyspace(shards int) string { return fmt.Sprint("scale", shards) }

// files returns the configuration of a cluster with a keyspace for each number of shards, and with
// the keyspace plain, to whose server the clients connect directly.
func (c *scaleConfig) files(flavor string) (map[string]string, error) {
	// The data must fit into one server's memory, or more shards would win by their caches alone.
	// A warehouse starts at about 100 MB, and a user with its posts at about 2 KB. Both grow.
	poolMB := 256 + 2*(100*c.Warehouses/c.Divisor+len(c.Workloads)*c.Users/500)
	text := fmt.Sprintf("flavor: %s\ncells: [zone1]\nserver_options: [\"innodb_buffer_pool_size = %dM\"]\nkeyspaces:\n"+
		"- {name: plain, shards: [\"-\"], replicas: 0, durability: none}\n", flavor, poolMB)
	files := map[string]string{}
	for _, n := range c.Shards {
		keyspace, vschema := scaleKeyspace(n), oltp.NewVSchema()
		for _, name := range c.Workloads {
			c.newWorkload(name).Declare(vschema, keyspace)
		}
		document, err := json.Marshal(vschema)
		if err != nil {
			return nil, err
		}
		files[keyspace+".json"] = string(document)
		text += keyspaceConfig(keyspace, n, keyspace+".json")
	}
	files["cluster.yaml"] = text
	return files, nil
}

// scaleTarget is a keyspace with its own copy of each workload.
type scaleTarget struct {
	*target
	shards    int            // 0 for the direct connection
	conns     []*client.Conn // one for each client
	workloads map[string]oltp.Workload
	primaries []devcluster.Process
	// The CPU time that the gateway and the servers use in a second without clients.
	idleGateway, idleServers time.Duration
}

// scaleBench measures what a transaction costs as shards are added.
type scaleBench struct {
	*fixture
	cfg   *config
	admin credentials.Login
	list  []*scaleTarget
}

// runScaleBench creates the cluster, measures and reports. After an interrupt or a failed check it
// reports the partial results.
func runScaleBench(ctx context.Context, cfg *config, w io.Writer) error {
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	bin, err := filepath.Abs(cfg.pelorus)
	if err != nil {
		return err
	}
	files, err := cfg.scale.files(cfg.Flavor)
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "starting a cluster (%s) with keyspaces of %v shards\n", cfg.Flavor, cfg.scale.Shards)
	fx, err := startCluster(ctx, &config{Flavor: cfg.Flavor}, bin, dir, files)
	if fx != nil {
		defer fx.close(w)
	}
	if err != nil {
		return err
	}
	b := &scaleBench{fixture: fx, cfg: cfg}
	defer b.disconnect()
	if err := b.connect(ctx); err != nil {
		return err
	}
	if err := b.createTables(ctx); err != nil {
		return err
	}
	// After the load, servers keep flushing pages for a while, so they are idle only before it.
	if err := b.measureIdle(ctx); err != nil {
		return err
	}
	fmt.Fprintln(w, "loading the tables")
	if err := b.load(ctx); err != nil {
		return err
	}

	r := &scaleReport{
		Started: time.Now().UTC(), Machine: describeMachine(), Server: b.version, Config: cfg.scale,
		Rounds: cfg.Rounds, Seconds: cfg.Seconds,
	}
	for _, name := range cfg.scale.Workloads {
		for _, t := range b.list {
			r.Series = append(r.Series, &series{
				Workload: name, Shards: t.shards, IdleGateway: t.idleGateway, IdleServers: t.idleServers, target: t,
			})
		}
	}
	err = b.measureAll(ctx, r, w)
	r.print(w)
	path, saveErr := saveJSON(cfg.out, "scale-"+r.Started.Format("2006-01-02T150405")+"-"+cfg.Flavor+".json", r)
	if saveErr == nil {
		fmt.Fprintf(w, "\nFull results: %s\n", path)
	}
	return errors.Join(err, saveErr)
}

// connect finds the targets and opens the clients' connections.
func (b *scaleBench) connect(ctx context.Context) error {
	creds, err := credentials.Load(filepath.Join(b.dir, "credentials.yaml"))
	if err != nil {
		return err
	}
	b.admin = creds.DBA
	b.list = []*scaleTarget{{target: &target{name: targetDirect, user: benchUser, db: "plain"}}}
	for _, n := range b.cfg.scale.Shards {
		t := &target{name: fmt.Sprint("pelorus-", n), user: "root", db: scaleKeyspace(n)}
		b.list = append(b.list, &scaleTarget{target: t, shards: n})
	}
	for _, t := range b.list {
		if err := b.addTargets([]*target{t.target}); err != nil {
			return err
		}
		for _, p := range b.processes {
			if p.Role == devcluster.RoleMysqld && p.Keyspace == t.db {
				t.primaries = append(t.primaries, p)
			}
		}
		t.workloads = map[string]oltp.Workload{}
		for _, name := range b.cfg.scale.Workloads {
			t.workloads[name] = b.cfg.scale.newWorkload(name)
		}
	}
	if err := b.createUser(ctx); err != nil {
		return err
	}
	for _, t := range b.list {
		for range b.cfg.scale.Clients {
			c, err := t.dial(ctx)
			if err != nil {
				return fmt.Errorf("connect to %s: %w", t.name, err)
			}
			t.conns = append(t.conns, c)
		}
	}
	return nil
}

func (b *scaleBench) disconnect() {
	for _, t := range b.list {
		for _, c := range t.conns {
			_ = c.Close() // the cluster is about to be removed
		}
	}
}

// adminLogin returns the administrator's login to a server.
func (b *scaleBench) adminLogin(server devcluster.Process) client.Config {
	return client.Config{
		Addr: fmt.Sprint("127.0.0.1:", server.Port), User: b.admin.User, Password: b.admin.On(server).Secret(),
	}
}

// createTables creates the tables of all workloads, and verifies that only those of workloadORM
// have global indexes. Otherwise the report would compare a design with itself.
func (b *scaleBench) createTables(ctx context.Context) error {
	// This order has workloadProbe last, because it stops the control node.
	for _, name := range scaleWorkloads() {
		if !slices.Contains(b.cfg.scale.Workloads, name) {
			continue
		}
		if name == workloadProbe {
			if err := b.stopControlNodes(); err != nil {
				return err
			}
		}
		for _, t := range b.list {
			before, err := b.countGlobalIndexes(ctx, t)
			if err != nil {
				return err
			}
			if err := t.createTables(ctx, name); err != nil {
				return fmt.Errorf("create the tables of %s on %s: %w", name, t.name, err)
			}
			after, err := b.countGlobalIndexes(ctx, t)
			if err != nil {
				return err
			}
			if t.shards > 1 && (after > before) != (name == workloadORM) {
				return fmt.Errorf("the tables of %s on %s have %d global indexes, which is not what it must measure",
					name, t.name, after-before)
			}
		}
	}
	return nil
}

func (t *scaleTarget) createTables(ctx context.Context, workload string) error {
	schema := t.workloads[workload].Schema()
	if workload != workloadProbe || t.shards == 0 {
		return t.conns[0].ExecAll(ctx, schema...)
	}
	// A table that is created shard by shard has no global indexes until a control node builds
	// them.
	for _, p := range t.primaries {
		shard := target{user: t.user, port: t.port, db: t.db + ":" + p.Shard}
		c, err := shard.dial(ctx)
		if err != nil {
			return err
		}
		if err := errors.Join(c.ExecAll(ctx, schema...), c.Close()); err != nil {
			return err
		}
	}
	return nil
}

// stopControlNodes kills the control nodes, which statements do not need.
func (b *scaleBench) stopControlNodes() error {
	isControl := func(p devcluster.Process) bool { return p.Role == devcluster.RoleControl }
	for _, p := range b.processes {
		if !isControl(p) {
			continue
		}
		if err := syscall.Kill(*p.Pid, syscall.SIGKILL); err != nil {
			return fmt.Errorf("stop %s: %w", p.Name, err)
		}
	}
	b.processes = slices.DeleteFunc(b.processes, isControl)
	return nil
}

// countGlobalIndexes asks a server, because a gateway hides the tables of global indexes.
func (b *scaleBench) countGlobalIndexes(ctx context.Context, t *scaleTarget) (int, error) {
	c, err := client.Dial(ctx, b.adminLogin(t.primaries[0]))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	_, rows, err := c.QueryAll(ctx,
		`SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_NAME LIKE '\_pelorus\_index\_%'`)
	return len(rows), err
}

// measureIdle measures the CPU time that does not belong to transactions. Agents poll their servers
// at a fixed rate, so this time grows with the shards even if a transaction costs the same.
func (b *scaleBench) measureIdle(ctx context.Context) (err error) {
	const settle, seconds = 3 * time.Second, 5
	if err := retry.Sleep(ctx, settle); err != nil {
		return err
	}
	before := make([]usage, len(b.list))
	for i, t := range b.list {
		if before[i], err = b.usage(t.target); err != nil {
			return err
		}
	}
	if err := retry.Sleep(ctx, seconds*time.Second); err != nil {
		return err
	}
	for i, t := range b.list {
		after, err := b.usage(t.target)
		if err != nil {
			return err
		}
		t.idleGateway = (after.proxy - before[i].proxy) / seconds
		t.idleServers = (after.servers - before[i].servers) / seconds
	}
	return nil
}

// load fills the tables of all targets at once. A short run then fills the gateway's pools and
// plan cache.
func (b *scaleBench) load(ctx context.Context) error {
	const warmUpTransactions = 25 // for each client
	group, ctx := errgroup.WithContext(ctx)
	for _, t := range b.list {
		group.Go(func() error {
			for name, workload := range t.workloads {
				if err := workload.Load(ctx, t.conns[0]); err != nil {
					return fmt.Errorf("load %s on %s: %w", name, t.name, err)
				}
				if _, err := oltp.RunEach(ctx, workload, t.conns, 0, warmUpTransactions); err != nil {
					return fmt.Errorf("warm up %s on %s: %w", name, t.name, err)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// measureAll runs all rounds, and then counts and checks each series.
func (b *scaleBench) measureAll(ctx context.Context, r *scaleReport, w io.Writer) error {
	for round := range b.cfg.Rounds {
		fmt.Fprintf(w, "round %d of %d\n", round+1, b.cfg.Rounds)
		// The targets of one workload alternate, and each round starts with a different one.
		for targets := range slices.Chunk(r.Series, len(b.list)) {
			for i := range targets {
				s := targets[(i+round)%len(targets)]
				if err := b.runRound(ctx, s, round); err != nil {
					return fmt.Errorf("run %s on %s: %w", s.Workload, s.target.name, err)
				}
			}
		}
	}
	fmt.Fprintln(w, "counting statements and checking the tables")
	for _, s := range r.Series {
		t := s.target
		if err := b.count(ctx, s); err != nil {
			return fmt.Errorf("count the statements of %s on %s: %w", s.Workload, t.name, err)
		}
		if err := t.workloads[s.Workload].Check(ctx, t.conns[0]); err != nil {
			return fmt.Errorf("check the tables of %s on %s: %w", s.Workload, t.name, err)
		}
		s.Consistent = true
	}
	return nil
}

func (b *scaleBench) runRound(ctx context.Context, s *series, round int) error {
	t := s.target
	before, err := b.usage(t.target)
	if err != nil {
		return err
	}
	began := time.Now()
	seed := uint64(round + 1) // the warm-up has used 0
	outcome, err := oltp.RunFor(ctx, t.workloads[s.Workload], t.conns, seed, time.Duration(b.cfg.Seconds)*time.Second)
	if err != nil {
		return err
	}
	elapsed := time.Since(began)
	after, err := b.usage(t.target)
	if err != nil {
		return err
	}
	s.Samples = append(s.Samples, scaleSample{
		Transactions: outcome.Completed, Conflicts: outcome.Conflicts, Elapsed: elapsed,
		GatewayCPU: after.proxy - before.proxy, ServerCPU: after.servers - before.servers,
		Others: othersPercent(before, after, 0),
	})
	return nil
}

// countedTransactions is the length of the run in which statements and commits are counted.
const countedTransactions = 200

// count has a run of its own, because the general query log slows the servers down. One client
// sends the same transactions to every target, so no batching hides a statement.
func (b *scaleBench) count(ctx context.Context, s *series) error {
	t := s.target
	var servers []tally.Server
	for _, p := range t.primaries {
		server, err := tally.Managed(ctx, p.Name, b.adminLogin(p))
		if errors.Is(err, tally.ErrNeedsRoot) {
			return nil // the report leaves the counts out
		} else if err != nil {
			return err
		}
		servers = append(servers, server)
	}
	meter, err := tally.Open(ctx, servers...)
	if err != nil {
		return err
	}
	result, err := meter.Measure(ctx, func() error {
		seed := uint64(b.cfg.Rounds + 1)
		_, err := oltp.RunEach(ctx, t.workloads[s.Workload], t.conns[:1], seed, countedTransactions)
		return err
	})
	s.Statements = float64(result.Counts().Statements) / countedTransactions
	s.Commits = float64(result.Counts().Commits) / countedTransactions
	return errors.Join(err, meter.Close())
}

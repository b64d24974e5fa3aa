package soak

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/history"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var (
	duration = flag.Duration("duration", 0, "how long the soak starts new operations; 0 skips it")
	server   = flag.String("server", "", "path of the server binary (default: the installed MariaDB)")
	only     = flag.String("only", "", "comma-separated operations to run (default: all, after an upgrade)")
	linger   = flag.Duration("linger", 0, "how long a failed cluster keeps running, for inspection")
)

const (
	// roundLength is how long the lanes start operations before the next checkpoint.
	roundLength = 2 * time.Minute
	// lanesPerRound counts those that run beside the faults. More would starve the clients on a
	// small machine.
	lanesPerRound = 6
	// coveringDuration is the duration from which every operation must have run.
	coveringDuration = 40 * time.Minute
	// sideKeyspace is an unsharded keyspace without replicas, which no fault hits.
	sideKeyspace = "side"
)

// The methods of these types are the parts of the soak.
type (
	// operations has methods of the form func() operation.
	operations struct{}
	// clients has methods of the form func(*soak) client, which create tables and start a workload.
	clients struct{}
	// checks has methods of the form func(*soak), which run at each checkpoint.
	checks struct{}
)

// operation is something that an operator does to the cluster, or a fault.
type operation struct {
	// lane names a group of operations that run one at a time, because their checks would confuse
	// each other's changes. The lanes overlap, whether or not the matrix of claims allows that.
	lane string
	// claims predict which other operations can get it refused.
	claims modes
	// restartsTablets is true if it takes servers out of service for a while.
	restartsTablets bool
	// run does the whole operation and leaves no workflow open.
	run func(*soak)
}

// soak is the cluster and its workload, bound to one test or subtest.
type soak struct {
	*cluster.Cluster
	*shared
	t *testing.T
	// rng depends only on the seed and the subtest's name.
	rng    *rand.Rand
	faults *nemesis.Nemesis
	// episode is nil unless the subtest runs an operation.
	episode *episode
}

// shared is the state that all subtests have in common.
type shared struct {
	// ctx is canceled at the first failure.
	ctx   context.Context
	abort context.CancelFunc
	began time.Time
	// firstRestoreTime is a time from which the archive has the tables of all clients.
	firstRestoreTime time.Time
	// gateways has a pool for each gateway, with the bank as its default database.
	gateways []*sql.DB
	// backupDir is the backup storage, and backupKey the file with its key.
	backupDir, backupKey string
	clients              map[string]client
	feed                 *consumer
	outside              *outsideReplica
	// noteDatabase is the name of the database in which Notes looks for its table.
	noteDatabase atomic.Value
	// clientsActive is read-locked during each request of a client.
	clientsActive sync.RWMutex
	// processes is locked to start, stop or kill processes. Otherwise the nemesis could restart an
	// agent that has just been removed, or one of the previous release after the upgrade.
	processes sync.Mutex
	// calmSince is the end of the last fault in Unix nanoseconds. It lies in the future during one.
	calmSince atomic.Int64
	// tables has the names of the clients' tables in the first databases.
	tables []string
	// usage has the resources of each process at the checkpoints.
	usage map[processID][]usage
	// bankVSchema is locked to edit the bank's vschema as a file, or to add a table to it.
	bankVSchema sync.Mutex
	episodes    episodes

	mu sync.Mutex
	// done counts the finished operations by name.
	done map[string]int
	// moments are times at which routing or definitions were changing. Restores prefer them.
	moments []span
	// avoided are the periods in which the operator left the cluster in a state that the checks of
	// a restore would reject.
	avoided []*span
	// copiesOfAccounts has the periods of RestoreTable.
	copiesOfAccounts []*span
}

// span is a period of time.
type span struct{ from, to time.Time }

func TestSoak(t *testing.T) {
	if *duration == 0 {
		t.Skip(testenv.DeferredPrefix + "long and -duration; use `make soak`")
	}
	s := start(t)
	lanes := newLanes(s)
	end := s.began.Add(*duration)
	for round := 1; !t.Failed(); round++ {
		if !time.Now().Before(end) {
			// A slow machine gets more rounds to reach every operation.
			missing := s.neverRun(lanes)
			if len(missing) == 0 || *duration < coveringDuration {
				break
			}
			if time.Since(s.began) > 2**duration {
				t.Fatalf("the soak is inconclusive: %v never ran", missing)
			}
			end = time.Now().Add(roundLength)
		}
		roundEnd := time.Now().Add(min(roundLength, time.Until(end)))
		var running sync.WaitGroup
		for _, l := range chooseLanes(lanes, testenv.Rand(t, "round", round)) {
			running.Go(func() { l.runUntil(s, roundEnd) })
		}
		if round == 1 && *only == "" {
			running.Go(func() { s.subtest("upgrade", (*soak).upgrade) })
		}
		running.Wait()
		s.subtest(fmt.Sprint("checkpoint-", round), (*soak).checkpoint)
	}
	s.logf("finished operations: %v", s.done)
	s.logf("overlaps: %v", s.episodes.overlaps())
	s.t.Cleanup(func() { s.episodes.reportUnpredicted(s.t) })
}

// chooseLanes returns those of one round. It prefers the lanes that have operations left to
// try. The faults rest in one round of three, in which every failure and refusal needs a reason.
func chooseLanes(lanes []*lane, rng *rand.Rand) (chosen []*lane) {
	var others []*lane
	for _, l := range lanes {
		switch {
		case l.name != "faults":
			others = append(others, l)
		case rng.IntN(3) > 0:
			chosen = append(chosen, l)
		}
	}
	rng.Shuffle(len(others), reflect.Swapper(others))
	passes := func(l *lane) int { return l.started / len(l.operations) }
	slices.SortStableFunc(others, func(a, b *lane) int { return passes(a) - passes(b) })
	return append(chosen, others[:min(len(others), lanesPerRound)]...)
}

// neverRun returns the operations that have not finished once. No operation may be running.
func (s *soak) neverRun(lanes []*lane) (names []string) {
	for _, l := range lanes {
		for name := range l.operations {
			if s.done[name] == 0 {
				names = append(names, name)
			}
		}
	}
	return names
}

// start starts the cluster and the clients.
func start(t *testing.T) *soak {
	dir := servers.TempDir(t)
	sh := &shared{
		backupDir: filepath.Join(dir, "backups"), backupKey: filepath.Join(dir, "key"),
		clients: map[string]client{}, done: map[string]int{},
		usage: map[processID][]usage{},
	}
	sh.ctx, sh.abort = context.WithCancel(t.Context())
	if err := storage.GenerateKey(sh.backupKey); err != nil {
		t.Fatal(err)
	}
	args := []string{"--backup-url", "file://" + sh.backupDir, "--backup-key-file", sh.backupKey}
	if *only == "" {
		// The first control node decides the cluster version. The agents follow in upgrade.
		previous := release.Previous(t).Binary(t)
		args = append(args, "--bin", "control="+previous, "--bin", "gateway="+previous)
	}
	c := bank.StartCluster(t, bank.Options{
		Flavor: selectServer(t), Gateways: 2, Controls: 2, Replicas: 2, ShortLease: true, Args: args,
		Tables: history.Tables(), ServerOption: keyringOption(t),
		MoreKeyspaces: fmt.Sprintf("  - {name: %s, shards: ['-'], replicas: 0}\n", sideKeyspace),
	})
	sh.began = time.Now()
	sh.gateways = bank.Gateways(t, c)
	s := &soak{Cluster: c, shared: sh, t: t, rng: testenv.Rand(t), faults: nemesis.New(t, c, bank.Keyspace)}
	// A leak shows only in a process that lives long.
	s.faults.Spare("gateway-2", "control-2")
	s.logf("PELORUS_SEED=%d, server %s, cluster %s, encrypted: %t", testenv.Seed(), servers.Binary(t, c.Flavor),
		c.Dir, isEncrypted())
	s.createFurtherDatabases()
	for _, m := range methods[func(*soak) client](clients{}) {
		s.clients[m.name] = m.call(s)
	}
	// A restore can end some seconds before the requested time.
	sh.firstRestoreTime = time.Now().Add(15 * time.Second)
	s.outside.start(s)
	s.WaitFor("the schema to be read", func() (err error) {
		s.tables, err = s.uniformTables()
		return err
	})
	// Control nodes keep a keyspace restorable through reshards only if it has a backup.
	s.run("backup create --wait " + bank.Keyspace)
	return s
}

// selectServer makes the harness use the binary of -server, and returns its flavor.
func selectServer(t *testing.T) string {
	if *server == "" {
		return servers.MariaDB
	}
	binary, err := mysqld.Inspect(t.Context(), *server)
	if err != nil {
		t.Fatal(err)
	}
	variables := map[string]string{servers.MySQL: "PELORUS_MYSQLD", servers.MariaDB: "PELORUS_MARIADBD"}
	t.Setenv(variables[binary.FlavorName], *server)
	return binary.FlavorName
}

// lane runs its operations in a seeded order. Each runs once before any repeats.
type lane struct {
	name       string
	operations map[string]operation
	next       []string
	started    int
}

func newLanes(s *soak) []*lane {
	var lanes []*lane
	for _, m := range methods[func() operation](operations{}) {
		if *only != "" && !slices.Contains(strings.Split(*only, ","), m.name) {
			continue
		}
		op := m.call()
		i := slices.IndexFunc(lanes, func(l *lane) bool { return l.name == op.lane })
		if i < 0 {
			i = len(lanes)
			lanes = append(lanes, &lane{name: op.lane, operations: map[string]operation{}})
		}
		lanes[i].operations[m.name] = op
	}
	if len(lanes) == 0 {
		s.t.Fatalf("-only %s names no operation", *only)
	}
	return lanes
}

// runUntil starts operations until end, and returns when the last has finished.
func (l *lane) runUntil(s *soak, end time.Time) {
	for {
		l.started++
		// The choices depend on the operation's number and not on how many fitted into a round.
		rng := testenv.Rand(s.t, l.name, l.started)
		pause := min(between(rng, time.Second, 30*time.Second), time.Until(end))
		if retry.Sleep(s.ctx, pause) != nil || !time.Now().Before(end) {
			l.started--
			return
		}
		if len(l.next) == 0 {
			l.next = slices.Sorted(maps.Keys(l.operations))
			rng.Shuffle(len(l.next), reflect.Swapper(l.next))
		}
		name := l.next[0]
		l.next = l.next[1:]
		run := func(s *soak) {
			s.episode = s.episodes.begin(name, l.operations[name])
			defer s.episodes.end(s.episode)
			s.episode.run(s)
		}
		if s.subtest(fmt.Sprintf("%s-%d-%s", l.name, l.started, name), run) {
			s.mu.Lock()
			s.done[name]++
			s.mu.Unlock()
		}
	}
}

// subtest runs f unless the soak has failed, and reports whether it passed. The first failure
// saves the evidence and ends the soak.
func (s *soak) subtest(name string, f func(*soak)) (passed bool) {
	if s.ctx.Err() != nil {
		return false
	}
	s.t.Run(name, func(t *testing.T) {
		sub := &soak{Cluster: s.For(t), shared: s.shared, t: t, rng: testenv.Rand(t), faults: s.faults.For(t)}
		// A deferred call runs before the subtest's cleanup, which may remove a restored cluster.
		defer func() {
			if t.Failed() {
				sub.fail()
			}
		}()
		sub.logf("begins")
		f(sub)
		sub.logf("ends")
		passed = !t.Failed()
	})
	return passed
}

// fail stops the schedule and keeps the evidence. The backup storage is part of it, so that a
// failed restore can be repeated.
func (s *soak) fail() {
	s.logf("FAILED")
	s.abort()
	commands := []string{"workflow list --all", "workflow doctor", "workflow list --kind migration --all",
		"workflow streams", "backup list"}
	if out, err := s.Try("workflow", "list"); err == nil {
		for _, line := range strings.Split(strings.TrimSpace(out), "\n")[1:] {
			id, _, _ := strings.Cut(line, " ")
			commands = append(commands, "workflow show --verbose "+id)
		}
	}
	dir, _ := s.faults.KeepEvidence(commands...)
	if dir == "" {
		return // an earlier failure has kept it
	}
	if err := os.CopyFS(filepath.Join(dir, "storage"), os.DirFS(filepath.Dir(s.backupDir))); err != nil {
		s.t.Logf("copy the backup storage: %v", err)
	}
	// The bundle has the heap profile and the goroutines of each process, which explain a leak.
	if _, err := s.Try("cluster", "support-bundle", "--file", filepath.Join(dir, "support.tar.gz")); err != nil {
		s.t.Logf("collect a support bundle: %v", err)
	}
	s.t.Logf("the evidence is in %s; start with report.txt", dir)
	_ = retry.Sleep(s.t.Context(), *linger)
}

// checkpoint waits until the cluster has recovered by itself, pauses the clients and checks all.
func (s *soak) checkpoint() {
	s.faults.WaitRecovered()
	for _, c := range s.clients {
		if c.progress != nil {
			c.progress(s)
		}
	}
	s.clientsActive.Lock()
	defer s.clientsActive.Unlock()
	for _, c := range s.clients {
		if c.pause != nil {
			defer c.pause()()
		}
	}
	bank.WaitResolved(s.Cluster)
	for _, name := range slices.Sorted(maps.Keys(s.clients)) {
		s.clients[name].check(s)
	}
	for _, m := range methods[func(*soak)](checks{}) {
		m.call(s)
	}
}

// method is a method of operations, clients or checks.
type method[F any] struct {
	name string
	call F
}

// methods returns the exported methods of a value in lexical order. Each must have the type F.
func methods[F any](of any) []method[F] {
	v := reflect.ValueOf(of)
	out := make([]method[F], v.NumMethod())
	for i := range out {
		out[i] = method[F]{v.Type().Method(i).Name, v.Method(i).Interface().(F)}
	}
	return out
}

// logf writes a line to the output and to the schedule in the evidence.
func (s *soak) logf(format string, args ...any) {
	line := filepath.Base(s.t.Name()) + ": " + fmt.Sprintf(format, args...)
	s.faults.Record("%s", line)
	fmt.Println(time.Now().Format(time.TimeOnly), line)
}

func between(rng *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(rng.Int64N(int64(high-low)))
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

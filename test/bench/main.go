// Command bench measures the overhead of Pelorus with sysbench. It compares a server directly,
// MySQL Router in front of it, Pelorus in front of it (unsharded), and Pelorus in front of two,
// four and eight shards. The targets alternate within one run so that machine noise affects them
// equally. The command starts its own cluster and Router on loopback and removes them on exit.
//
// Further benchmarks measure cross-shard joins, resharding, overload, large tables, the operations
// of a web application, and the cost of a transaction as shards are added. See docs/benchmarks.md.
//
// No test depends on the results. The machine is not tuned, and results from different runs on a
// shared machine are not comparable.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/test/bench/oltp"
	"github.com/pelorusdb/pelorus/test/bench/rows"
)

// workloads returns the sysbench scripts to run, without the oltp_ prefix.
func workloads() []string { return []string{"point_select", "read_only", "read_write", "write_only"} }

// modes returns the protocols for sending statements.
func modes() []string { return []string{modeText, modePrepared} }

const (
	modeText     = "text"
	modePrepared = "prepared"
)

// Flag limits. Larger values are most likely typos.
const (
	maxSeconds = 3600
	maxRounds  = 1000
	maxWrites  = 100_000
	maxThreads = 1024
	maxRows    = 10_000_000

	maxShards     = 64
	maxWarehouses = 1000

	minLineItems = 12_000
)

// config holds the settings of a run.
type config struct {
	Flavor    string   `json:"flavor"`
	Seconds   int      `json:"seconds"`
	Rounds    int      `json:"rounds"`
	Threads   []int    `json:"threads"`
	Workloads []string `json:"workloads"`
	Modes     []string `json:"modes"`
	Targets   []string `json:"targets"`
	Rows      int      `json:"rows"`
	// TLS encrypts the connections of clients and of both proxies.
	TLS bool `json:"tls"`
	// What selects the benchmarks: gateway overhead, scaling, joins, overload and data movement.
	What       []string `json:"-"`
	scale      scaleConfig
	overload   overloadConfig
	large      largeConfig
	operations operationsConfig
	moved      rows.Config
	lineItems  int
	pagedRows  int
	// MaxOtherCPU is the percentage of CPU that unrelated processes may use before a measurement is
	// repeated.
	MaxOtherCPU float64 `json:"max_other_cpu_percent"`
	pelorus     string
	router      string
	out         string
	profile     string
}

func main() {
	cfg, err := parseFlags(os.Args[1:], os.Stderr)
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := runAll(ctx, cfg, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		stop()
		os.Exit(1)
	}
}

// Benchmark names.
const (
	whatGateway    = "gateway"
	whatScale      = "scale"
	whatRows       = "rows"
	whatJoins      = "joins"
	whatOverload   = "overload"
	whatLarge      = "large"
	whatDDL        = "ddl"
	whatOperations = "operations"
)

func benchmarks() []string {
	return []string{whatGateway, whatOperations, whatScale, whatJoins, whatOverload, whatLarge, whatDDL, whatRows}
}

// runAll runs the selected benchmarks in sequence.
func runAll(ctx context.Context, cfg *config, w io.Writer) error {
	if slices.Contains(cfg.What, whatGateway) {
		if err := runGatewayBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatOperations) {
		if err := runOperationsBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatScale) {
		if err := runScaleBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatJoins) {
		if err := runJoinBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatOverload) {
		announce := func(name string, measure func() error) error {
			fmt.Fprintln(w, "measuring", name)
			return measure()
		}
		if err := runOverloadBench(ctx, cfg, w, announce); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatLarge) {
		if err := runLargeBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if slices.Contains(cfg.What, whatDDL) {
		if err := runDDLBench(ctx, cfg, w); err != nil {
			return err
		}
	}
	if !slices.Contains(cfg.What, whatRows) {
		return nil
	}
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	c := cfg.moved
	c.Flavor, c.Dir = cfg.Flavor, dir
	if c.Bin, err = filepath.Abs(cfg.pelorus); err != nil {
		return err
	}
	r := &rows.Report{Started: time.Now().UTC(), Machine: describeMachine(), Config: c}
	r.Samples, err = rows.Run(ctx, c, w)
	r.Print(w)
	path, serr := r.Save(cfg.out)
	if serr == nil {
		fmt.Fprintf(w, "\nFull results: %s\n", path)
	}
	return errors.Join(err, serr)
}

// parseFlags reads and checks the command line.
func parseFlags(args []string, w io.Writer) (*config, error) {
	c := &config{}
	var threads, loads, ms, targets, what, shards, scaleLoads, largeRows, largeParts string
	var quick bool
	fs := flag.NewFlagSet("bench", flag.ContinueOnError)
	fs.SetOutput(w)
	fs.StringVar(&c.Flavor, "flavor", "mysql",
		"server flavor: mysql or mariadb (MySQL Router is measured with mysql only)")
	fs.IntVar(&c.Seconds, "seconds", 5, "duration of each measurement in seconds")
	fs.IntVar(&c.Rounds, "rounds", 5, "number of repetitions of each measurement")
	fs.StringVar(&threads, "threads", "1,8,32", "comma-separated client thread counts")
	fs.StringVar(&loads, "workloads", strings.Join(workloads(), ","), "comma-separated sysbench oltp_* scripts")
	fs.StringVar(&ms, "modes", strings.Join(modes(), ","), "comma-separated protocols: text, prepared")
	fs.StringVar(&targets, "targets", strings.Join(targetNames(), ","), "comma-separated targets to measure")
	fs.IntVar(&c.Rows, "rows", 100_000, "number of rows in the sysbench table")
	fs.BoolVar(&c.TLS, "tls", false,
		"require TLS from sysbench to the proxies, and verified TLS from them to the servers")
	fs.Float64Var(&c.MaxOtherCPU, "max-other-cpu", 100,
		"repeat a measurement, up to 10 times, if other processes used more than this percentage of CPU")
	fs.StringVar(&what, "what", strings.Join(benchmarks(), ","),
		"comma-separated benchmarks: gateway (query overhead), scale (cost of a transaction by number of shards), "+
			"joins (cross-shard queries), overload (floods of scans), large (tables larger than memory), "+
			"ddl (DDL on small tables), "+
			"rows (resharding), operations (CPU and latency of a web application against one server)")
	c.operations.addFlags(fs)
	fs.StringVar(&largeRows, "large-rows", "2000000,8000000",
		"comma-separated numbers of rows in the large benchmark; a buffer pool holds a tenth of the smallest")
	fs.StringVar(&largeParts, "large-parts", partTable+","+partQueries, "comma-separated parts of the large benchmark")
	fs.IntVar(&c.large.Replicas, "large-replicas", 1, "number of replicas of each shard in the large benchmark")
	fs.StringVar(&c.large.dir, "large-dir", "/var/tmp", "directory on a disk for the cluster of the large benchmark")
	fs.StringVar(&scaleLoads, "scale-workloads", workloadTPCC+","+workloadORM,
		"comma-separated workloads of the scale benchmark: "+strings.Join(scaleWorkloads(), ", "))
	fs.StringVar(&shards, "shards", "1,2,4,8", "comma-separated numbers of shards in the scale benchmark")
	fs.IntVar(&c.scale.Clients, "clients", 8, "number of clients in the scale and operations benchmarks")
	fs.IntVar(&c.scale.Warehouses, "warehouses", 8, "number of TPC-C warehouses")
	fs.IntVar(&c.scale.Divisor, "tpcc-divisor", 10,
		"divide TPC-C's numbers of items, customers and orders by this; 1 gives the specified size")
	fs.IntVar(&c.scale.Users, "users", 10_000, "number of users in the ORM workload")
	fs.IntVar(&c.lineItems, "line-items", 600_000, "number of line items in the joins benchmark")
	fs.IntVar(&c.pagedRows, "paged-rows", 1_000_000, "number of rows behind the first page in the joins benchmark")
	fs.IntVar(&c.overload.PhaseSeconds, "phase-seconds", 20, "duration of each phase of the overload benchmark")
	fs.IntVar(&c.overload.ScanMillis, "scan-ms", 20,
		"milliseconds of server CPU time for a scan in the overload benchmark, as far as its table allows")
	fs.IntVar(&c.moved.Rows, "moved-rows", 2_000_000, "number of rows to reshard")
	fs.IntVar(&c.moved.Changes, "backlog", 1_000_000, "number of row changes in the catch-up backlog")
	fs.IntVar(&c.moved.Writes, "moved-writes", 200,
		"writes per second through the gateway during copy, verify and catch-up (0 disables)")
	fs.IntVar(&c.moved.Rounds, "moved-rounds", 3, "number of rounds of the rows benchmark")
	fs.Func("moved-only", "comma-separated measurements of the rows benchmark to run (default: all)",
		func(list string) error { c.moved.Only = strings.Split(list, ","); return nil })
	fs.BoolVar(&quick, "quick", false,
		"default to a short run of 9 rounds of 1 second: text point selects with 8 and 32 threads, or with "+
			"-what scale, small tables")
	fs.StringVar(&c.pelorus, "pelorus", "bin/pelorus", "pelorus binary to measure")
	fs.StringVar(&c.router, "router", "", "path to mysqlrouter (default: next to mysqld, or in PATH)")
	fs.StringVar(&c.out, "out", "bench-results", "directory for the JSON results")
	fs.StringVar(&c.profile, "profile", "",
		"also write a CPU profile of the gateway to this file, or with -what operations to FILE.OPERATION")
	if err := fs.Parse(args); err != nil {
		return nil, err
	}
	if fs.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}
	var err error
	if quick {
		if err = setQuick(fs); err != nil {
			return nil, err
		}
	}
	if c.Threads, err = parseNumbers("threads", threads, maxThreads); err != nil {
		return nil, err
	}
	if c.scale.Shards, err = parseNumbers("shards", shards, maxShards); err != nil {
		return nil, err
	}
	if c.large.Rows, err = parseNumbers("large-rows", largeRows, 100*maxRows); err != nil {
		return nil, err
	}
	slices.Sort(c.large.Rows)
	c.large.Parts = strings.Split(largeParts, ",")
	// Each entry becomes a keyspace or a set of tables, which can exist only once.
	c.scale.Shards = slices.Compact(slices.Sorted(slices.Values(c.scale.Shards)))
	c.scale.Workloads = slices.Compact(slices.Sorted(strings.SplitSeq(scaleLoads, ",")))
	c.Workloads, c.Modes, c.Targets, c.What = strings.Split(loads, ","), strings.Split(ms, ","),
		strings.Split(targets, ","), strings.Split(what, ",")
	return c, c.validate()
}

// setQuick applies the defaults of a short run to the flags that were not set. Many short rounds
// tolerate noise better than a few long ones.
func setQuick(fs *flag.FlagSet) error {
	given := map[string]bool{}
	fs.Visit(func(f *flag.Flag) { given[f.Name] = true })
	for name, v := range map[string]string{
		"what": whatGateway, "seconds": "1", "rounds": "9", "workloads": "point_select", "modes": modeText,
		"threads": "8,32", "targets": strings.Join(targetNames()[:4], ","),
		"tpcc-divisor": strconv.Itoa(oltp.MaxDivisor), "users": "800",
	} {
		if given[name] {
			continue
		}
		if err := fs.Set(name, v); err != nil {
			return err
		}
	}
	return nil
}

func parseNumbers(what, list string, top int) ([]int, error) {
	var out []int
	for f := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(f)
		if err != nil || n < 1 || n > top {
			return nil, fmt.Errorf("invalid %s %q: want comma-separated numbers from 1 to %d", what, list, top)
		}
		out = append(out, n)
	}
	return out, nil
}

func (c *config) validate() error {
	for _, l := range []struct {
		what        string
		given, want []string
	}{
		{"flavor", []string{c.Flavor}, []string{flavorMySQL, flavorMariaDB}},
		{"what", c.What, benchmarks()}, {"workload", c.Workloads, workloads()},
		{"scale workload", c.scale.Workloads, scaleWorkloads()},
		{"large part", c.large.Parts, []string{partTable, partQueries}},
		{"operation part", c.operations.Parts, operationParts()}, {"operation", c.operations.Names, operationNames()},
		{"mode", c.Modes, modes()}, {"target", c.Targets, targetNames()},
	} {
		for _, g := range l.given {
			if !slices.Contains(l.want, g) {
				return fmt.Errorf("invalid %s %q: must be one of %s", l.what, g, strings.Join(l.want, ", "))
			}
		}
	}
	for _, n := range []struct {
		what   string
		v, top int
	}{{"seconds", c.Seconds, maxSeconds}, {"rounds", c.Rounds, maxRounds}, {"rows", c.Rows, maxRows},
		{"moved-rows", c.moved.Rows, 10 * maxRows}, {"backlog", c.moved.Changes, 10 * maxRows},
		{"moved-rounds", c.moved.Rounds, maxRounds}, {"clients", c.scale.Clients, maxThreads},
		{"warehouses", c.scale.Warehouses, maxWarehouses}, {"tpcc-divisor", c.scale.Divisor, oltp.MaxDivisor},
		{"users", c.scale.Users, maxRows}, {"phase-seconds", c.overload.PhaseSeconds, maxSeconds},
		{"operation-rounds", c.operations.Rounds, maxRounds}, {"operation-shards", c.operations.Shards, maxShards},
		{"scan-ms", c.overload.ScanMillis, int(surgeTimeout.Milliseconds())}} {
		if n.v < 1 || n.v > n.top {
			return fmt.Errorf("%s is %d, want 1 to %d", n.what, n.v, n.top)
		}
	}
	if c.lineItems < minLineItems || c.lineItems > maxRows {
		return fmt.Errorf("line-items is %d, want %d to %d", c.lineItems, minLineItems, maxRows)
	}
	if c.operations.Users < minBlogUsers || c.operations.Users > maxRows {
		return fmt.Errorf("operation-users is %d, want %d to %d", c.operations.Users, minBlogUsers, maxRows)
	}
	if c.large.Rows[0] < minLargeRows {
		return fmt.Errorf("large-rows has %d, want at least %d", c.large.Rows[0], minLargeRows)
	}
	if c.moved.Writes < 0 || c.moved.Writes > maxWrites {
		return fmt.Errorf("moved-writes is %d, want 0 to %d", c.moved.Writes, maxWrites)
	}
	if c.Flavor == flavorMariaDB {
		c.Targets = slices.DeleteFunc(c.Targets, func(t string) bool { return t == targetRouter })
	}
	return nil
}

// runGatewayBench creates the cluster, measures and reports. After an interrupt it reports the
// partial results.
func runGatewayBench(ctx context.Context, cfg *config, w io.Writer) error {
	if _, err := exec.LookPath("sysbench"); err != nil {
		return errors.New("sysbench is not installed: run `scripts/setup.sh bench`")
	}
	bin, err := filepath.Abs(cfg.pelorus)
	if err != nil {
		return err
	}
	if _, err := os.Stat(bin); err != nil {
		return fmt.Errorf("%w: run `make build`", err)
	}
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	fmt.Fprintf(w, "starting a cluster (%s)\n", cfg.Flavor)
	fx, err := newFixture(ctx, cfg, bin, dir)
	if fx != nil {
		defer fx.close(w)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "loading %d rows into each keyspace\n", cfg.Rows)
	if err := fx.prepare(ctx, cfg); err != nil {
		return err
	}
	r := &report{
		Started: time.Now().UTC(), Config: cfg, Machine: describeMachine(), Server: fx.version,
		RouterVersion: fx.routerVersion,
	}
	fmt.Fprintf(w, "%d measurements of %d s, about %s\n",
		cfg.count(), cfg.Seconds, (time.Duration(cfg.count()*(cfg.Seconds+1)) * time.Second).Round(time.Minute))
	endProfile := fx.startProfile(ctx, cfg)
	err = measure(ctx, cfg, fx, r, w)
	if perr := endProfile(); perr != nil && err == nil {
		err = perr
	}
	r.RSS = fx.memory()
	r.summarize()
	r.print(w)
	path, serr := r.save(cfg.out)
	if serr == nil {
		fmt.Fprintf(w, "\nFull results: %s\n", path)
	}
	return errors.Join(err, serr)
}

func (c *config) count() int {
	return c.Rounds * len(c.Threads) * len(c.Workloads) * len(c.Modes) * len(c.Targets)
}

// measure runs all rounds. The targets alternate, and each round starts with a different one.
func measure(ctx context.Context, cfg *config, fx *fixture, r *report, w io.Writer) error {
	for round := range cfg.Rounds {
		fmt.Fprintf(w, "round %d of %d\n", round+1, cfg.Rounds)
		for _, load := range cfg.Workloads {
			for _, mode := range cfg.Modes {
				for _, threads := range cfg.Threads {
					for i := range cfg.Targets {
						t := fx.target(cfg.Targets[(i+round)%len(cfg.Targets)])
						s, err := fx.sample(ctx, cfg, t, load, mode, threads)
						if err != nil {
							return err
						}
						s.Round = round
						r.Samples = append(r.Samples, *s)
					}
				}
			}
		}
	}
	return nil
}

// describeMachine returns the CPU count, CPU model and Go version.
func describeMachine() string {
	model := runtime.GOARCH
	if b, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		for line := range strings.Lines(string(b)) {
			if k, v, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(k) == "model name" {
				model = strings.TrimSpace(v)
				break
			}
		}
	}
	return fmt.Sprintf("%d x %s, %s", runtime.NumCPU(), model, runtime.Version())
}

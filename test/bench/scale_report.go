package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"
	"time"
)

// scaleReport is the result of the scale benchmark.
type scaleReport struct {
	Started time.Time   `json:"started"`
	Machine string      `json:"machine"`
	Server  string      `json:"server"`
	Config  scaleConfig `json:"config"`
	Rounds  int         `json:"rounds"`
	Seconds int         `json:"seconds"`
	Series  []*series   `json:"series"`
}

// series holds the measurements of one workload on one target.
type series struct {
	Workload string `json:"workload"`
	// Shards is 0 for the direct connection.
	Shards  int           `json:"shards"`
	Samples []scaleSample `json:"samples"` // one for each round
	// IdleGateway and IdleServers are CPU times per second.
	IdleGateway time.Duration `json:"idle_gateway_cpu_ns"`
	IdleServers time.Duration `json:"idle_server_cpu_ns"`
	// Statements are those that the gateway sends. Both are averages per transaction.
	Statements float64 `json:"statements,omitempty"`
	Commits    float64 `json:"commits,omitempty"`
	// Consistent is true once the workload's checks have passed.
	Consistent bool `json:"consistent"`

	target *scaleTarget
}

type scaleSample struct {
	Transactions int64         `json:"transactions"`
	Conflicts    int64         `json:"conflicts"`
	Elapsed      time.Duration `json:"elapsed_ns"`
	GatewayCPU   time.Duration `json:"gateway_cpu_ns"`
	ServerCPU    time.Duration `json:"server_cpu_ns"` // of all shards together
	Others       float64       `json:"others_cpu_percent"`
}

func (s scaleSample) throughput() float64 { return float64(s.Transactions) / s.Elapsed.Seconds() }

// total sums the rounds. CPU time is counted in ticks of 10 ms for each process, which is too
// coarse for the median of short rounds.
func (s *series) total() (sum scaleSample) {
	for _, sample := range s.Samples {
		sum.Transactions += sample.Transactions
		sum.Conflicts += sample.Conflicts
		sum.Elapsed += sample.Elapsed
		sum.GatewayCPU += sample.GatewayCPU
		sum.ServerCPU += sample.ServerCPU
	}
	return sum
}

// perTransaction returns the microseconds of cpu for each transaction, less idle for each second.
func (s scaleSample) perTransaction(cpu, idle time.Duration) float64 {
	return 1e6 * (cpu.Seconds() - idle.Seconds()*s.Elapsed.Seconds()) / float64(s.Transactions)
}

// serverCPU returns the microseconds of all servers for each transaction, without their idle time.
func (s *series) serverCPU() float64 {
	sum := s.total()
	return sum.perTransaction(sum.ServerCPU, s.IdleServers)
}

// find returns a series in which transactions have completed, or nil.
func (r *scaleReport) find(workload string, shards int) *series {
	for _, s := range r.Series {
		if s.Workload == workload && s.Shards == shards && s.total().Transactions > 0 {
			return s
		}
	}
	return nil
}

// toDirect returns the median of the rounds' throughput relative to the direct connection, or 0 if
// it is unknown.
func (r *scaleReport) toDirect(s *series) float64 {
	direct := r.find(s.Workload, 0)
	if direct == nil {
		return 0
	}
	var ratios []float64
	for round := range min(len(s.Samples), len(direct.Samples)) {
		if baseline := direct.Samples[round].throughput(); baseline > 0 {
			ratios = append(ratios, s.Samples[round].throughput()/baseline)
		}
	}
	if len(ratios) == 0 {
		return 0
	}
	return median(ratios)
}

// print writes the table and the goals.
func (r *scaleReport) print(w io.Writer) {
	c := r.Config
	fmt.Fprintf(w, "\n%s\nserver %s, no replicas, no semi-sync, binlog and commit flushed to disk\n", r.Machine,
		r.Server)
	fmt.Fprintf(w, "%d clients; TPC-C with %d warehouses of 1/%d of the specified size; ORM with %d users\n",
		c.Clients, c.Warehouses, c.Divisor, c.Users)
	fmt.Fprintf(w, "%d rounds of %d s; CPU is microseconds per transaction, less that of the idle processes\n",
		r.Rounds, r.Seconds)
	fmt.Fprintf(w, "statements and commits are per transaction, from %d transactions of one client\n",
		countedTransactions)
	var others []float64
	for _, s := range r.Series {
		for _, sample := range s.Samples {
			others = append(others, sample.Others)
		}
	}
	if len(others) > 0 {
		fmt.Fprintf(w, "other processes used %.0f %% of the machine meanwhile (median; at most %.0f %%)\n\n",
			median(others), slices.Max(others))
	}

	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "workload\tshards\ttransactions/s\tx direct\tserver CPU\twith idle\tgateway CPU\tstatements\t"+
		"commits\tconflicts\tconsistent")
	for _, s := range r.Series {
		sum := s.total()
		if sum.Transactions == 0 {
			continue
		}
		// Only the gateway's statements are counted.
		shards, gatewayCPU, statements := targetDirect, "-", "-"
		if s.Shards > 0 {
			shards = strconv.Itoa(s.Shards)
			statements = optional(s.Statements)
			gatewayCPU = fmt.Sprintf("%.0f", sum.perTransaction(sum.GatewayCPU, s.IdleGateway))
		}
		fmt.Fprintf(tw, "%s\t%s\t%.0f\t%s\t%.0f\t%.0f\t%s\t%s\t%s\t%d\t%v\n", s.Workload, shards, sum.throughput(),
			optional(r.toDirect(s)), s.serverCPU(), sum.perTransaction(sum.ServerCPU, 0), gatewayCPU,
			statements, optional(s.Commits), sum.Conflicts, s.Consistent)
	}
	fmt.Fprintln(tw)
	_ = tw.Flush()

	const maxCPUGrowth, minToDirect = 1.2, 0.7
	verdict := map[bool]string{true: "met", false: "MISSED"}
	for _, workload := range []string{workloadTPCC, workloadORM} {
		if two, eight := r.find(workload, 2), r.find(workload, 8); two != nil && eight != nil {
			growth := eight.serverCPU() / two.serverCPU()
			fmt.Fprintf(w, "%s: server CPU at 8 shards relative to 2: %.2f, goal at most %.2f: %s\n",
				workload, growth, maxCPUGrowth, verdict[growth <= maxCPUGrowth])
		}
	}
	if two := r.find(workloadTPCC, 2); two != nil && r.toDirect(two) > 0 {
		ratio := r.toDirect(two)
		fmt.Fprintf(w, "%s: throughput on 2 shards relative to direct: %.2f, goal at least %.2f: %s\n",
			workloadTPCC, ratio, minToDirect, verdict[ratio >= minToDirect])
	}
}

package main

import (
	"fmt"
	"io"
	"math"
	"text/tabwriter"
	"time"
)

// operationsReport is the result of the operations benchmark.
type operationsReport struct {
	Started time.Time          `json:"started"`
	Machine string             `json:"machine"`
	Server  string             `json:"server"`
	Config  operationsConfig   `json:"config"`
	Clients int                `json:"clients"`
	Series  []*operationSeries `json:"series"`
}

// operationSeries has a sample from each side for each round.
type operationSeries struct {
	Part    string            `json:"part"`
	Name    string            `json:"operation"`
	IsWarm  bool              `json:"warm"`
	Direct  []operationSample `json:"direct"`
	Sharded []operationSample `json:"sharded"`
}

// operationSample has either the median latency, or the other fields.
type operationSample struct {
	Latency time.Duration `json:"latency_ns,omitempty"`

	Runs       int           `json:"runs,omitempty"`
	Elapsed    time.Duration `json:"elapsed_ns,omitempty"`
	GatewayCPU time.Duration `json:"gateway_cpu_ns,omitempty"`
	ServerCPU  time.Duration `json:"server_cpu_ns,omitempty"`
	ManagerCPU time.Duration `json:"manager_cpu_ns,omitempty"` // agents, control node and etcd
	Others     float64       `json:"others_cpu_percent,omitempty"`
}

// less subtracts the CPU time that idle processes would have used in the same time.
func (s operationSample) less(idle operationSample) operationSample {
	share := s.Elapsed.Seconds() / idle.Elapsed.Seconds()
	s.GatewayCPU -= time.Duration(share * float64(idle.GatewayCPU))
	s.ServerCPU -= time.Duration(share * float64(idle.ServerCPU))
	s.ManagerCPU -= time.Duration(share * float64(idle.ManagerCPU))
	return s
}

// These return microseconds for one operation.
func (s operationSample) perRun(d time.Duration) float64 { return 1e6 * d.Seconds() / float64(s.Runs) }
func (s operationSample) gateway() float64               { return s.perRun(s.GatewayCPU) }
func (s operationSample) servers() float64               { return s.perRun(s.ServerCPU) }
func (s operationSample) managers() float64              { return s.perRun(s.ManagerCPU) }
func (s operationSample) cpu() float64                   { return s.gateway() + s.servers() + s.managers() }
func (s operationSample) latency() float64               { return 1e6 * s.Latency.Seconds() }

func medianOver(samples []operationSample, value func(operationSample) float64) float64 {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = value(s)
	}
	return median(values)
}

func (r *operationsReport) print(w io.Writer) {
	fmt.Fprintf(w, "\n%s\nserver %s, %d shards, %d users; medians of %d rounds, in microseconds for one operation\n",
		r.Machine, r.Server, r.Config.Shards, r.Config.Users, r.Config.Rounds)
	for _, part := range r.Config.Parts {
		r.printPart(w, part)
	}
}

func (r *operationsReport) printPart(w io.Writer, part string) {
	cost, header := operationSample.latency, "operation\tone server\tshards\tratio"
	switch part {
	case partCPU:
		fmt.Fprintf(w, "\nCPU of all processes less their idle rate, with %d clients and no replicas\n", r.Clients)
		cost = operationSample.cpu
		header += "\tgateway\tservers\tother\tunrelated load"
	case partLatency:
		fmt.Fprintf(w, "\nLatency of one client with %v to the servers, and no replicas\n", networkDelay)
	case partSemiSync:
		fmt.Fprintf(w, "\nLatency of one client with %v to the servers, and to semi-sync replicas\n", networkDelay)
	}
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, header)
	product, factors := 1.0, 0
	for _, s := range r.Series {
		if s.Part != part {
			continue
		}
		ratios := make([]float64, len(s.Direct))
		for round := range ratios {
			ratios[round] = cost(s.Sharded[round]) / cost(s.Direct[round])
		}
		if s.IsWarm {
			product *= median(ratios)
			factors++
		}
		fmt.Fprintf(tw, "%s\t%.0f\t%.0f\t%.2f",
			s.Name, medianOver(s.Direct, cost), medianOver(s.Sharded, cost), median(ratios))
		if part == partCPU {
			fmt.Fprintf(tw, "\t%.0f\t%.0f\t%.0f\t%.0f %%", medianOver(s.Sharded, operationSample.gateway),
				medianOver(s.Sharded, operationSample.servers), medianOver(s.Sharded, operationSample.managers),
				medianOver(s.Sharded, func(s operationSample) float64 { return s.Others }))
		}
		fmt.Fprintln(tw)
	}
	_ = tw.Flush()
	if factors > 0 {
		fmt.Fprintf(w, "geometric mean of %d operations on a warm gateway: %.2f\n",
			factors, math.Pow(product, 1/float64(factors)))
	}
}

package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// The steps of the large benchmark that have goals.
const (
	stepRebuild    = "rebuild, one server"
	stepShardBy    = "SHARD BY"
	stepThirdShard = "third shard"
)

type largeReport struct {
	Started time.Time      `json:"started"`
	Machine string         `json:"machine"`
	Config  largeConfig    `json:"config"`
	Sizes   []*largeResult `json:"sizes"`
}

// largeResult has the measurements for one size.
type largeResult struct {
	Server  string        `json:"server"`
	Rows    int           `json:"rows"`
	Steps   []largeStep   `json:"steps"`
	Queries []*largeQuery `json:"queries"`
	// These are the sizes of the sharded table and of its global indexes, on all primaries.
	TableBytes int64 `json:"table_bytes"`
	IndexBytes int64 `json:"global_index_bytes"`
}

type largeStep struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	peaks
}

func (s largeStep) String() string {
	return fmt.Sprintf("  %-20s %7.1f s; at most: disk %d MB, server %.0f MiB, Pelorus %.0f MiB, "+
		"lag %.1f s, request %.2f s",
		s.Name, s.Seconds, s.DiskBytes/1e6, s.ServerMiB, s.PelorusMiB, s.Lag.Seconds(), s.Request.Seconds())
}

type largeQuery struct {
	Name           string  `json:"name"`
	SingleSeconds  float64 `json:"single_server_seconds"`
	ShardedSeconds float64 `json:"two_shards_seconds"`
	sql            string
	answer         [][]client.Value
}

// seconds returns the duration of a step, or NaN if it has not run.
func (r *largeResult) seconds(step string) float64 {
	if i := slices.IndexFunc(r.Steps, func(s largeStep) bool { return s.Name == step }); i >= 0 {
		return r.Steps[i].Seconds
	}
	return math.NaN()
}

func (r *largeReport) print(w io.Writer) {
	for i, size := range r.Sizes {
		fmt.Fprintf(w, "\n%d rows, %s, %s\n", size.Rows, size.Server, r.Machine)
		size.print(w)
		if i == 0 {
			continue
		}
		smaller := r.Sizes[i-1]
		goal := 1.25 * float64(size.Rows) / float64(smaller.Rows)
		for _, step := range []string{stepShardBy, stepThirdShard} {
			printRatio(w, step+" against the smaller size", size.seconds(step)/smaller.seconds(step), goal)
		}
	}
}

func (r *largeResult) print(w io.Writer) {
	var logSum, worst float64
	for _, q := range r.Queries {
		ratio := q.ShardedSeconds / q.SingleSeconds
		logSum += math.Log(ratio)
		worst = max(worst, ratio)
		fmt.Fprintf(w, "  %-9s one server %7.2f s, two shards %7.2f s, ratio %.2f\n",
			q.Name, q.SingleSeconds, q.ShardedSeconds, ratio)
	}
	if len(r.Queries) > 0 {
		printRatio(w, "queries against one server", math.Exp(logSum/float64(len(r.Queries))), 1.5)
		printRatio(w, "the worst query", worst, 4)
	}
	printRatio(w, stepShardBy+" against the rebuild", r.seconds(stepShardBy)/r.seconds(stepRebuild), 4)
	printRatio(w, stepThirdShard+" against the rebuild", r.seconds(stepThirdShard)/r.seconds(stepRebuild), 2)
	if r.TableBytes > 0 {
		rows := int64(r.Rows)
		fmt.Fprintf(w, "  bytes for each row: %d in the table, %d in its two global indexes\n",
			r.TableBytes/rows, r.IndexBytes/rows)
	}
}

func printRatio(w io.Writer, what string, ratio, goal float64) {
	switch {
	case ratio <= goal:
		fmt.Fprintf(w, "  %s: %.2f; goal of at most %g: met\n", what, ratio, goal)
	case !math.IsNaN(ratio):
		fmt.Fprintf(w, "  %s: %.2f; goal of at most %g: MISSED\n", what, ratio, goal)
	}
}

// Package indexbuild lets DDL ask a control node for the global indexes of its tables, and wait
// until they are readable. Package ops/indexes builds them.
package indexbuild

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Keys of the facts that a build records.
const (
	// FactWaiting says which other workflow the build is yielding to. It is absent otherwise.
	FactWaiting = "waiting"
	// FactSkipped says why the build has left out an index.
	FactSkipped = "skipped"
	// FactDuplicates counts the rows that were found to share a unique value with another shard's.
	FactDuplicates = "duplicates"
)

const (
	// maxFailures is the number of failures of a step after which Await stops waiting. The delays
	// between that many attempts outlast a failover.
	maxFailures = 8
	// maxEarlierBuilds limits the builds of others that Await waits for.
	maxEarlierBuilds = 16
)

// Request names the tables whose indexes should be readable.
type Request struct {
	Database string
	Tables   []string
	// ForWorkflow is the ID of the workflow whose step makes the request, if there is one.
	ForWorkflow string
}

// Outcome is the result of Await.
type Outcome struct {
	// Pending is empty if every index that the tables should have is readable, and the gateways
	// have been told. Otherwise it says why not, without row values. Statements then use all
	// shards, and a control node builds the rest by itself later.
	Pending string
	// Duplicates is FactDuplicates. Such rows do not keep an index from becoming readable.
	Duplicates int64
}

// Await has the missing indexes of some tables built, and waits for as long as the build advances.
// The schema change must have ended on all shards. The caller must not have an open transaction on
// the tables, because the build waits for it. When ctx is done, the build goes on.
//
// Each call costs a workflow, so call it only if globalindex.Compare finds an unbuilt index.
func Await(ctx context.Context, t *topo.Topo, log *slog.Logger, r Request) (out Outcome) {
	remaining := slices.Clone(r.Tables)
	for earlier := 0; len(remaining) > 0; {
		build := new(busv1.IndexBuild)
		request := &busv1.BuildIndexes{Database: &r.Database, Tables: remaining, ForWorkflow: &r.ForWorkflow}
		if err := bus.Call(ctx, t, request, build); err != nil {
			out.Pending = err.Error()
			return out
		}
		w, err := run.NewJournal(t, log).Follow(ctx, build.GetWorkflow(), func(w *workflowv1.Workflow) bool {
			return delay(w) != ""
		})
		if err != nil {
			out.Pending = err.Error()
			return out
		}
		facts := workflow.Facts(w.GetFacts())
		duplicates, _ := facts.Number(FactDuplicates)
		out.Duplicates += duplicates
		if reason := delay(w); reason != "" {
			out.Pending = fmt.Sprintf("workflow %s %s", w.GetId(), reason)
			return out
		}

		// An earlier build has planned its work before the caller's schema change.
		if len(build.GetTables()) == 0 {
			earlier++
			if earlier == maxEarlierBuilds {
				out.Pending = "other builds keep using the table"
				return out
			}
			continue
		}
		skipped, _ := facts.Text(FactSkipped)
		out.Pending = cmp.Or(out.Pending, skipped)
		remaining = slices.DeleteFunc(remaining, func(name string) bool {
			return slices.Contains(build.GetTables(), name)
		})
	}
	return out
}

// delay completes a sentence about a build that will not finish soon. It returns "" for one that
// advances or has succeeded.
func delay(w *workflowv1.Workflow) string {
	waiting, _ := workflow.Facts(w.GetFacts()).Text(FactWaiting)
	switch state := w.GetState(); {
	case state == workflowv1.State_STATE_DONE:
		return ""
	case workflow.Final(state):
		return "has failed or was canceled"
	case state == workflowv1.State_STATE_PAUSED:
		return "is paused"
	case waiting != "":
		return "waits, because " + waiting
	case workflow.CurrentStep(w).GetFailures() >= maxFailures:
		return "keeps failing"
	}
	return ""
}

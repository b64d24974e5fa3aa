// Package rejoin rebuilds a tablet that can no longer replicate from its primary. It saves the
// tablet's errant transactions to a file, replaces its data with a clone of another tablet, and
// waits for replication to resume. There are two workflow kinds: rejoin, for a server with errant
// transactions such as a former primary, and clone, for a replica that needs purged binlogs or
// whose data is damaged.
//
// Unsaved transactions are discarded only if an operator forces it. A tablet keeps its data until
// the primary and another replica have everything that it received. A primary's data is never
// replaced. The package does not rewind: a server that can roll back its unacknowledged commits, as
// MariaDB does in crash recovery as a replica, has already done so.
//
// A clone may take hours, so the workflow claims only its tablet and does not block other
// recoveries on the shard.
package rejoin

import (
	"cmp"
	"fmt"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/anypb"
)

const (
	// lockTTL is how long the workflow stalls if its control node dies.
	lockTTL = 2 * time.Second
	// pollInterval is the time between two polls of an agent's progress.
	pollInterval = 500 * time.Millisecond
	// Step timeouts. saveTimeout allows for reading binlogs, shortTimeout for a few RPCs, and
	// copyTimeout for several terabytes. installTimeout allows for restarting the server on the new
	// data, and joinTimeout for connecting to the primary.
	saveTimeout    = 12 * time.Minute
	shortTimeout   = time.Minute
	copyTimeout    = 24 * time.Hour
	installTimeout = 20 * time.Minute
	joinTimeout    = 5 * time.Minute
	// defaultEvidenceTimeout is how long the install step waits for other tablets to confirm that
	// they have all transactions. They may be restarting, and a brief outage should not waste hours
	// of cloning. It counts toward installTimeout.
	defaultEvidenceTimeout = 2 * time.Minute
	// defaultStuckTimeout is how long a tablet must be unable to replicate before the workflow
	// stops waiting. It is longer than a reparent takes. The tablet is checked stuckChecks times in
	// that period.
	defaultStuckTimeout = 30 * time.Second
	stuckChecks         = 6
	// unreachableTimeout is how long a step waits for an agent that does not respond. The agent
	// itself fails a clone that makes no progress.
	unreachableTimeout = time.Minute
	// maxCopyAttempts limits the clone attempts. Each one selects a donor again.
	maxCopyAttempts = 5
	maxAttempts     = 3
)

// Deps holds the dependencies of the workflows.
type Deps struct {
	Topo   *topo.Topo
	Agents discovery.Agents
	// Name is the name of this node. Release is the version of its binary.
	Name, Release string
	// EvidenceTimeout is how long the install step waits for confirmation from the other tablets.
	// The default is two minutes.
	EvidenceTimeout time.Duration
	// StuckTimeout is how long a cloned tablet must be unable to replicate before the workflow ends
	// without it. The default is 30 seconds.
	StuckTimeout time.Duration
}

// Kinds returns the rejoin and clone workflow kinds.
func Kinds(d Deps) []run.Kind {
	d.EvidenceTimeout, d.StuckTimeout = cmp.Or(d.EvidenceTimeout, defaultEvidenceTimeout),
		cmp.Or(d.StuckTimeout, defaultStuckTimeout)
	return []run.Kind{kind{d, analysis.Rejoin}, kind{d, analysis.Clone}}
}

// kind implements both workflow kinds, which differ only in the finding that triggers them.
type kind struct {
	deps   Deps
	action analysis.Recovery
}

// Name implements run.Kind.
func (k kind) Name() string { return string(k.action) }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			fmt.Sprintf("a %s has no operation %s", k.action, name))
	}
	spec := new(orchv1.RecoverySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, fmt.Errorf("workflow %s: cannot decode the spec: %w", w.GetId(), err)
	}
	namesShard := spec.GetKeyspace() != "" && spec.GetShard() != ""
	if !namesShard || spec.GetTerm() == 0 || spec.GetTablet() == "" {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"the spec must name a keyspace, shard, term and tablet")
	}
	return run.Operation{
		Steps: k.steps(), Locks: []string{"tablets/" + spec.GetTablet()}, LockTTL: lockTTL,
		CancelHint: "wait until the cloned tablet replicates; its old data is kept until then",
	}, nil
}

func (k kind) steps() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "check", ReadOnly: true,
				Changes: "checks that a clone is needed and that a donor is available", Tries: maxAttempts,
			},
			Timeout: shortTimeout, Do: k.do(check),
		},
		{
			Step: workflow.Step{
				Name:    "save errant transactions",
				Changes: "errant transactions are saved to a file on the tablet's host", Tries: maxAttempts,
			},
			Timeout: saveTimeout, Do: k.do(save), Undo: k.do(keepFile),
		},
		{
			Step: workflow.Step{
				Name:    "set type restore",
				Changes: "gateways stop routing to the tablet, and its semi-sync ACKs no longer count",
				Tries:   maxAttempts,
			},
			Timeout: shortTimeout, Do: k.do(setRestore), Undo: k.do(resetType),
		},
		{
			Step: workflow.Step{
				Name: "clone", Changes: "the donor's data is cloned alongside the tablet's current data",
				Tries: maxCopyAttempts,
			},
			Timeout: copyTimeout, Do: k.do(copyData), Undo: k.do(abandon),
		},
		{
			Step: workflow.Step{
				Name:     "install clone",
				Changes:  "the server restarts on the clone, and its old data is kept as a backup",
				NoReturn: "the old data does not match the shard", Tries: maxAttempts,
			},
			Timeout: installTimeout, Do: k.do(install), Done: k.installed,
		},
		{
			Step: workflow.Step{
				Name:    "wait until it replicates",
				Changes: "the tablet replicates from the primary, and its old data is removed",
			},
			Timeout: joinTimeout, Do: k.do(join),
		},
		{
			Step:    workflow.Step{Name: "reset type", Changes: "the tablet's previous type is restored"},
			Timeout: shortTimeout, Do: k.do(resetType),
		},
	}
}

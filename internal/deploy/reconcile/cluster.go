package reconcile

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// ReportMaxAge is the age at which a provider's report becomes unknown.
const ReportMaxAge = 45 * time.Second

// Cluster is what a control node observes. Its records come from quorum reads and never from a
// cache, so a record that is missing does not exist.
type Cluster struct {
	// Epoch is described at topo.Topo.Epoch.
	Epoch     int64
	Keyspaces map[string]*Keyspace
	// Reports holds each provider's last report, however old.
	Reports map[string]*specv1.Report
	// Workflows holds the workflows of the record's reshards by ID, also if they are finished.
	Workflows map[string]*workflowv1.Workflow
	// Backlogs says what the streams of such a workflow must still do before a cutover, by its ID.
	// A workflow is idle while its streams copy, so its state does not show that.
	Backlogs map[string]string
	// Calls holds the state of the latest call for each scope. A success appears in one pass.
	Calls map[string]CallState
	// ClockLead is an upper bound on how far the control node's clock is ahead of the tablets'.
	ClockLead time.Duration
}

// RecopyBacklog is the entry of Cluster.Backlogs for a workflow that is copying a table again.
const RecopyBacklog = "an altered table is being copied again"

// Keyspace is an observed keyspace.
type Keyspace struct {
	// Record is nil if the keyspace does not exist.
	Record *topov1.Keyspace
	Shards map[string]*Shard
	// Restore is the open workflow that creates the keyspace with RestoredShards, if any.
	Restore        *workflowv1.Workflow
	RestoredShards []string
	// RestartBlocker is the ID of a workflow that a restart would interrupt, such as a backup.
	RestartBlocker string
	// Holders are the claims of the operations in the keyspace.
	Holders []*workflowv1.Holder
}

// Shard is an observed shard.
type Shard struct {
	// Record is nil if only tablets have registered.
	Record  *topov1.Shard
	Tablets map[string]*Tablet
	// Maintenance is the ID of an open maintenance window. Recovery and Movement are the IDs of the
	// workflows that claim the shard's primary and its rows.
	Maintenance, Recovery, Movement string
}

// Tablet is an observed tablet. Each flag is true only on evidence, so all are false if nothing is
// known.
type Tablet struct {
	Record *topov1.Tablet
	// Responding says that the server answers its agent. Healthy says that it also takes writes,
	// or replicates with little lag; Problem says why not.
	Responding, Healthy bool
	Problem             string
	// ReportedAt is when the agent's last status arrived.
	ReportedAt time.Time
	// Failing says that the agent cannot start the server.
	Failing bool
	// Unreachable says that this node cannot reach the agent, and that the primary's agent reaches
	// neither the agent nor the server.
	Unreachable bool
	// Server is the series that the tablet last ran, or nil.
	Server *specv1.Server
}

// Call is a request to the control API. The API checks it against the current state, like an
// operator's, and it can be repeated.
type Call struct {
	// Scope is a keyspace, a shard or a tablet. It has one call at a time.
	Scope       string
	Description string
	Request     proto.Message
}

// CallState is the progress of a Call. It has succeeded if it is neither running nor has failures.
type CallState struct {
	Description string
	Running     bool
	// Failures counts the consecutive failures, of which Error is the last.
	Failures int
	Error    string
	RetryAt  time.Time
}

// Keyspace returns the entry of a keyspace, which it adds if necessary.
func (c *Cluster) Keyspace(name string) *Keyspace {
	if c.Keyspaces[name] == nil {
		c.Keyspaces[name] = &Keyspace{Shards: map[string]*Shard{}}
	}
	return c.Keyspaces[name]
}

// Shard returns the entry of a shard, which it adds if necessary.
func (k *Keyspace) Shard(name string) *Shard {
	if k.Shards[name] == nil {
		k.Shards[name] = &Shard{Tablets: map[string]*Tablet{}}
	}
	return k.Shards[name]
}

// Serving returns the names of the serving shards in key range order. k may be nil.
func (k *Keyspace) Serving() []string {
	if k == nil {
		return nil
	}
	return inRangeOrder(filter(sortedKeys(k.Shards), func(name string) bool {
		return k.Shards[name].Record.GetServing()
	}))
}

// hasPrimaries reports whether any shard has ever taken writes.
func (c *Cluster) hasPrimaries() bool {
	for _, k := range c.Keyspaces {
		for _, s := range k.Shards {
			if s.Record.GetTerm() > 0 {
				return true
			}
		}
	}
	return false
}

// NewCluster returns an empty cluster.
func NewCluster() *Cluster {
	return &Cluster{
		Keyspaces: map[string]*Keyspace{}, Reports: map[string]*specv1.Report{},
		Workflows: map[string]*workflowv1.Workflow{}, Backlogs: map[string]string{}, Calls: map[string]CallState{},
	}
}

// IsCurrent reports whether a provider's report, which may be nil, is recent enough to act on.
func IsCurrent(r *specv1.Report, now time.Time) bool {
	return r.GetReceivedAt() != nil && now.Sub(r.GetReceivedAt().AsTime()) < ReportMaxAge
}

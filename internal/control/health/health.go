// Package health summarizes what a control node knows about tablets and shards. It is the only
// source of their health for the API, the console and the metrics, so that these never disagree.
package health

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/mysql/activity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// maxHealthProbes limits the servers that one status request queries at once.
	maxHealthProbes = 32
	// probeTimeout limits the query of a server whose agent is down.
	probeTimeout = time.Second
)

// Reporter derives health from a control node's observations. It is safe for concurrent use.
type Reporter struct {
	Fleet *discovery.Fleet
	// Orchestrator adds its findings and its contact with the servers. It may be nil.
	Orchestrator *orch.Orchestrator
	// DBA is the account with which a primary is inspected while its agent is down.
	DBA credentials.Login
}

// Keyspace returns the status of a keyspace and of all its shards.
func (r Reporter) Keyspace(ctx context.Context, v *topo.KeyspaceView) *controlv1.KeyspaceStatus {
	names := shardNames(v)
	first := v.Databases[v.Name]
	out := &controlv1.KeyspaceStatus{
		Name: &v.Name, Keyspace: v.Record, HasVschema: new(first != nil && first.VSchema != ""),
		Shards: make([]*controlv1.ShardStatus, len(names)),
	}
	fanout.Do(maxHealthProbes, names, func(i int, name string) {
		out.Shards[i] = r.Shard(ctx, v, name)
	})
	return out
}

// Shard returns the status of a shard and of its tablets.
func (r Reporter) Shard(ctx context.Context, v *topo.KeyspaceView, name string) *controlv1.ShardStatus {
	rec := v.Shards[name]
	now := time.Now()
	out := &controlv1.ShardStatus{Keyspace: &v.Name, Name: &name, Shard: rec}
	observed := make(map[string]evidence.Observation)
	for alias, t := range v.Tablets {
		if t.GetShard() == name {
			observed[alias] = r.Fleet.Observe(t)
			out.Tablets = append(out.Tablets, r.Tablet(t, rec))
		}
	}
	slices.SortFunc(out.Tablets, func(a, b *controlv1.TabletStatus) int {
		return strings.Compare(a.GetTablet().GetAlias(), b.GetTablet().GetAlias())
	})
	var view orch.View
	if r.Orchestrator != nil {
		view, _ = r.Orchestrator.Shard(v.Name, name)
	}
	probe := evidence.Probe{Contact: view.Input.Evidence.Servers[rec.GetPrimary()]}
	reachable := fact.Is(probe.Contact, func(c evidence.Contact) bool { return c.Reachability == evidence.Reachable })
	// Gateways do not need the agent, so a primary whose agent is silent may still take writes.
	o, registered := observed[rec.GetPrimary()]
	agentSilent := registered && (o.Stale(now) || o.Unreachable != "")
	if agentSilent && reachable.IsTrue() {
		r.inspect(ctx, o.Record, &probe)
	}
	sum := evidence.ShardHealth(rec, v.Record, observed, probe, now)
	if reasons := doctor.Degradations(view.Findings); sum.Health == evidence.OK && len(reasons) > 0 {
		sum.Health = evidence.Degraded
		sum.Reasons = reasons
	}
	out.Health = healthToProto(sum.Health)
	out.Reasons = sum.Reasons
	if sum.Health == evidence.Down {
		out.Advice = new(doctor.Advice(out, sum.Outage, view.Findings, view.Input.History))
	}
	return out
}

// inspect asks a server without an agent whether it takes writes. If that fails, the answer in
// probe stays unknown.
func (r Reporter) inspect(ctx context.Context, t *topov1.Tablet, probe *evidence.Probe) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := client.Dial(ctx, shards.Login(t, r.DBA))
	if err != nil {
		return
	}
	defer conn.Close()
	sample, err := activity.Read(ctx, conn)
	if err != nil {
		return
	}
	probe.Writable, probe.HasReplicas = fact.Of(!sample.ReadOnly), fact.Of(sample.Replicas > 0)
	if sample.CommitWait == activity.Ack {
		probe.AckWait = sample.CommitAge
	}
}

// Tablet combines a tablet's record, last report and health summary.
func (r Reporter) Tablet(t *topov1.Tablet, shard *topov1.Shard) *controlv1.TabletStatus {
	o := r.Fleet.Observe(t)
	now := time.Now()
	sum := evidence.TabletHealth(o, shard, now)
	out := &controlv1.TabletStatus{
		Tablet: t, Status: o.Status, Stale: new(o.Stale(now)), Health: healthToProto(sum.Health),
		Reasons: sum.Reasons,
	}
	if o.Status != nil {
		out.ReceivedAt = timestamppb.New(o.ReceivedAt)
	}
	if o.Unreachable != "" {
		out.Unreachable = &o.Unreachable
	}
	return out
}

func healthToProto(h evidence.Health) *controlv1.Health {
	switch h {
	case evidence.OK:
		return controlv1.Health_HEALTH_OK.Enum()
	case evidence.Degraded:
		return controlv1.Health_HEALTH_DEGRADED.Enum()
	case evidence.Down:
		return controlv1.Health_HEALTH_DOWN.Enum()
	}
	return controlv1.Health_HEALTH_UNKNOWN.Enum()
}

// shardNames returns the shards that have a record or a registered tablet, in key range order.
func shardNames(v *topo.KeyspaceView) []string {
	var names []string
	for name := range v.Shards {
		names = append(names, name)
	}
	for _, t := range v.Tablets {
		if !slices.Contains(names, t.GetShard()) {
			names = append(names, t.GetShard())
		}
	}
	slices.SortFunc(names, topo.CompareShards)
	return names
}

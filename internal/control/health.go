package control

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/activity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxHealthProbes limits the servers that one status request queries at once.
const maxHealthProbes = 32

func (s *Server) keyspaceStatus(ctx context.Context, v *topo.KeyspaceView) *controlv1.KeyspaceStatus {
	names := shardNames(v)
	out := &controlv1.KeyspaceStatus{
		Name: &v.Name, Keyspace: v.Record, HasVschema: proto.Bool(v.VSchema != ""),
		Shards: make([]*controlv1.ShardStatus, len(names)),
	}
	var g errgroup.Group
	g.SetLimit(maxHealthProbes)
	for i, name := range names {
		g.Go(func() error {
			out.Shards[i] = s.shardStatus(ctx, v, name)
			return nil
		})
	}
	_ = g.Wait() // nothing fails
	return out
}

// shardStatus is the only source of shard health for the API, the console and the metrics.
func (s *Server) shardStatus(ctx context.Context, v *topo.KeyspaceView, name string) *controlv1.ShardStatus {
	rec, now := v.Shards[name], time.Now()
	out := &controlv1.ShardStatus{Keyspace: &v.Name, Name: &name, Shard: rec}
	observed := make(map[string]evidence.Observation)
	for alias, t := range v.Tablets {
		if t.GetShard() == name {
			observed[alias] = s.Fleet.Observe(t)
			out.Tablets = append(out.Tablets, s.tabletStatus(t, rec))
		}
	}
	slices.SortFunc(out.Tablets, func(a, b *controlv1.TabletStatus) int {
		return strings.Compare(a.GetTablet().GetAlias(), b.GetTablet().GetAlias())
	})
	var view orch.View
	if s.Orchestrator != nil {
		view, _ = s.Orchestrator.Shard(v.Name, name)
	}
	probe := evidence.Probe{Contact: view.Input.Evidence.Servers[rec.GetPrimary()]}
	reachable := fact.Is(probe.Contact, func(c evidence.Contact) bool { return c.Reachability == evidence.Reachable })
	if o, ok := observed[rec.GetPrimary()]; ok && (o.Stale(now) || o.Unreachable != "") && reachable.IsTrue() {
		s.inspect(ctx, o.Record, &probe)
	}
	sum := evidence.ShardHealth(rec, v.Record, observed, probe, now)
	if reasons := doctor.Degradations(view.Findings); sum.Health == evidence.OK && len(reasons) > 0 {
		sum.Health, sum.Reasons = evidence.Degraded, reasons
	}
	out.Health, out.Reasons = healthToProto(sum.Health), sum.Reasons
	if sum.Health == evidence.Down {
		out.Advice = proto.String(doctor.Advice(out, sum.Outage, view.Findings, view.Input.History))
	}
	return out
}

// inspect asks a server without an agent whether it takes writes. If that fails, the answer in
// probe stays unknown.
func (s *Server) inspect(ctx context.Context, t *topov1.Tablet, probe *evidence.Probe) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := client.Dial(ctx, client.Config{Addr: serverAddr(t), User: s.DBA.User, Password: s.DBA.Secret()})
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

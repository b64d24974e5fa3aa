package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile/loop"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxServingLag is the lag up to which the reconciler relies on a replica.
const maxServingLag = 10 * time.Second

// Reconciler returns a reconciler that acts through the API's handlers. The owner of the Server
// calls its Run.
func (s *Server) Reconciler() *loop.Loop {
	return &loop.Loop{
		Store: loop.Store{Topo: s.Topo}, Movement: s.movementDeps(), Call: s.dispatch, Log: s.Log,
		ClockLead: s.Fleet.ClockLead,
		Tablets: func(view *topo.ShardView) map[string]*reconcile.Tablet {
			return describeTablets(view, s.Fleet.Observe, time.Now())
		},
	}
}

// describeTablets reduces the agents' reports to the facts on which the reconciler acts. A field
// that an agent does not report leaves its fact false.
func describeTablets(
	view *topo.ShardView, observe func(*topov1.Tablet) evidence.Observation, now time.Time,
) map[string]*reconcile.Tablet {
	currentStatus := func(o evidence.Observation) *tabletv1.FullStatus {
		if o.Stale(now) || o.Unreachable != "" {
			return nil
		}
		return o.Status
	}
	var peers []*tabletv1.Peer
	if primary := view.Tablets[view.Shard.GetPrimary()]; primary != nil {
		peers = currentStatus(observe(primary)).GetPeers().GetList()
	}
	isLost := func(c tabletv1.Contact) bool {
		return c == tabletv1.Contact_CONTACT_REFUSED || c == tabletv1.Contact_CONTACT_SILENT
	}

	out := map[string]*reconcile.Tablet{}
	for alias, rec := range view.Tablets {
		o := observe(rec)
		status := currentStatus(o)
		server := status.GetServer()
		health := evidence.TabletHealth(o, view.Shard, now)
		t := &reconcile.Tablet{
			Record: rec, ReportedAt: o.ReceivedAt, Responding: server.GetResponding(),
			Problem: strings.Join(health.Reasons, "; "),
			// The orchestrator rebuilds damaged data in place.
			Failing: server.GetErrorLogTail() != "" && health.Health == evidence.Down && !server.GetDataDamaged(),
		}
		t.Unreachable = o.Unreachable != "" && !o.Rejected && slices.ContainsFunc(peers, func(p *tabletv1.Peer) bool {
			return p.GetAlias() == alias && isLost(p.GetAgent()) && isLost(p.GetServer())
		})
		lag, _ := evidence.Lag(status) // without it, a replica's health is unknown
		switch {
		case rec.GetType() == topov1.TabletType_TABLET_TYPE_RESTORE:
			t.Problem = "it is being cloned"
		case server.GetStopping() || rec.GetRestarting():
			t.Problem = cmp.Or(t.Problem, "it is restarting")
		case health.Health != evidence.OK || status == nil:
		case status.GetPrimaryTerm() != view.Shard.GetTerm():
			// An empty server has no heartbeat row by which to lag.
			t.Problem = "it has not reached the current primary's transactions"
		case lag > maxServingLag && alias != view.Shard.GetPrimary():
			t.Problem = "it lags by more than " + maxServingLag.String()
		default:
			t.Healthy = true
		}
		if f, v, err := flavor.Detect(cmp.Or(server.GetVersion(), rec.GetServerVersion())); err == nil {
			t.Server = &specv1.Server{
				Flavor: new(cmp.Or(rec.GetFlavor(), f.Name())), Series: new(fmt.Sprintf("%d.%d", v.Major, v.Minor)),
			}
		}
		out[alias] = t
	}
	return out
}

// reconcilerKey marks the context of the reconciler's calls, for requests that name no requester.
type reconcilerKey struct{}

// dispatch passes a request of the reconciler to its handler.
func (s *Server) dispatch(ctx context.Context, request proto.Message) error {
	ctx = context.WithValue(ctx, reconcilerKey{}, true)
	switch r := request.(type) {
	case *controlv1.CreateKeyspaceRequest:
		return invoke(ctx, keyspaceService{s}.CreateKeyspace, r)
	case *controlv1.UpdateKeyspaceRequest:
		return invoke(ctx, keyspaceService{s}.UpdateKeyspace, r)
	case *controlv1.DeleteKeyspaceRequest:
		return invoke(ctx, keyspaceService{s}.DeleteKeyspace, r)
	case *controlv1.CreateShardRequest:
		return invoke(ctx, shardService{s}.CreateShard, r)
	case *controlv1.DeleteShardRequest:
		return invoke(ctx, shardService{s}.DeleteShard, r)
	case *controlv1.InitShardRequest:
		return invoke(ctx, shardService{s}.InitShard, r)
	case *controlv1.ReparentPlannedRequest:
		return invoke(ctx, shardService{s}.ReparentPlanned, r)
	case *controlv1.SetTabletTypeRequest:
		return invoke(ctx, fleetService{s}.SetTabletType, r)
	case *controlv1.DeleteTabletRequest:
		return invoke(ctx, fleetService{s}.DeleteTablet, r)
	case *controlv1.CreateReshardRequest:
		return invoke(ctx, s.reshards().CreateReshard, r)
	case *controlv1.VerifyReshardRequest:
		return invoke(ctx, s.reshards().VerifyReshard, r)
	case *controlv1.SwitchTrafficRequest:
		return invoke(ctx, s.reshards().SwitchTraffic, r)
	case *controlv1.ReverseTrafficRequest:
		return invoke(ctx, s.reshards().ReverseTraffic, r)
	case *controlv1.CompleteReshardRequest:
		return invoke(ctx, s.reshards().CompleteReshard, r)
	case *controlv1.CancelReshardRequest:
		return invoke(ctx, s.reshards().CancelReshard, r)
	case *controlv1.SetBackupScheduleRequest:
		return invoke(ctx, s.Backups.SetBackupSchedule, r)
	case *controlv1.ListBackupsRequest:
		return invoke(ctx, s.Backups.ListBackups, r)
	case *controlv1.CreateBackupRequest:
		return invoke(ctx, s.Backups.CreateBackup, r)
	case *controlv1.RestoreBackupRequest:
		return invoke(ctx, s.Backups.RestoreBackup, r)
	}
	return fmt.Errorf("the reconciler has no handler for %T", request)
}

func invoke[Req, Res any](
	ctx context.Context, handler func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), r *Req,
) error {
	_, err := handler(ctx, connect.NewRequest(r))
	return err
}

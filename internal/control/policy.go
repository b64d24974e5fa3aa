package control

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"log/slog"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Audit log events.
const (
	eventModeSet            obs.EventName = "orchestrator_mode_set"
	eventMaintenanceStarted obs.EventName = "maintenance_started"
	eventMaintenanceEnded   obs.EventName = "maintenance_ended"
)

// checkScope validates a scope and checks that its keyspace and shard exist. A window for a
// nonexistent shard would protect nothing.
func (s OrchestratorService) checkScope(ctx context.Context, requested *orchv1.Scope) (*orchv1.Scope, error) {
	scope, err := policy.CheckScope(requested)
	if err != nil || scope.Keyspace == nil {
		return scope, err
	}
	if _, _, err := s.Topo.Keyspace(ctx, scope.GetKeyspace()); err != nil {
		if errors.Is(err, topo.ErrNotFound) {
			err = errcode.Wrap(errcode.RecordMissing, err, "keyspace", scope.GetKeyspace())
		}
		return nil, err
	}
	if scope.Shard == nil {
		return scope, nil
	}
	if _, _, err := s.Topo.Shard(ctx, scope.GetKeyspace(), scope.GetShard()); err != nil {
		if errors.Is(err, topo.ErrNotFound) {
			err = errcode.Wrap(errcode.RecordMissing, err, "shard", scope.GetKeyspace()+"/"+scope.GetShard())
		}
		return nil, err
	}
	return scope, nil
}

func scopeAttr(s *orchv1.Scope) slog.Attr {
	return slog.String("scope", recovery.Scope{Keyspace: s.GetKeyspace(), Shard: s.GetShard()}.String())
}

// GetPolicy implements the API.
func (s OrchestratorService) GetPolicy(
	ctx context.Context, _ *connect.Request[controlv1.GetPolicyRequest],
) (*connect.Response[controlv1.GetPolicyResponse], error) {
	p, _, err := s.Topo.Policy(ctx)
	if err != nil {
		return nil, err
	}
	policy.Prune(p, s.Now())
	return connect.NewResponse(&controlv1.GetPolicyResponse{
		Modes: p.GetModes(), Windows: p.GetWindows(), Acknowledgements: p.GetAcknowledgements(),
	}), nil
}

// SetMode implements the API.
func (s OrchestratorService) SetMode(
	ctx context.Context, req *connect.Request[controlv1.SetModeRequest],
) (*connect.Response[controlv1.SetModeResponse], error) {
	scope, err := s.checkScope(ctx, req.Msg.GetScope())
	if err != nil {
		return nil, err
	}
	resp := new(controlv1.SetModeResponse)
	err = s.Topo.UpdatePolicy(ctx, func(p *orchv1.Policy) error {
		err := policy.SetMode(p, scope, req.Msg.Observe, req.Msg.GetBy(), s.Now())
		resp.Modes = p.GetModes()
		return err
	})
	if err != nil {
		return nil, err
	}
	mode := "inherit"
	switch {
	case req.Msg.Observe == nil:
	case req.Msg.GetObserve():
		mode = "observe"
	default:
		mode = "act"
	}
	obs.Event(ctx, s.Log, eventModeSet, scopeAttr(scope), slog.String("mode", mode), slog.String("by", req.Msg.GetBy()))
	return connect.NewResponse(resp), nil
}

// StartMaintenance implements the API.
func (s OrchestratorService) StartMaintenance(
	ctx context.Context, req *connect.Request[controlv1.StartMaintenanceRequest],
) (*connect.Response[controlv1.StartMaintenanceResponse], error) {
	m := req.Msg
	if (m.GetUntil() == nil) == (m.GetDuration() == nil) {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("specify either an end time or a duration for the maintenance window"))
	}
	scope, err := s.checkScope(ctx, m.GetScope())
	if err != nil {
		return nil, err
	}
	var w *orchv1.Window
	err = s.Topo.UpdatePolicy(ctx, func(p *orchv1.Policy) error {
		now := s.Now()
		freeze, until := m.GetFreeze(), m.GetUntil()
		if until == nil {
			until = timestamppb.New(now.Add(m.GetDuration().AsDuration()))
		}
		id := windowID(request.From(ctx))
		if i := slices.IndexFunc(p.GetWindows(), func(o *orchv1.Window) bool { return o.GetId() == id }); i >= 0 {
			w = p.GetWindows()[i]
			sameRequest := proto.Equal(w.GetScope(), scope) && w.GetFreeze() == freeze && w.GetReason() == m.GetReason()
			if sameRequest {
				return nil // an earlier attempt has opened it
			}
		}
		w = &orchv1.Window{Id: &id, Scope: scope, Freeze: &freeze, Owner: m.Owner, Reason: m.Reason, Until: until}
		return policy.OpenWindow(p, w, now)
	})
	if err != nil {
		return nil, err
	}
	obs.Event(ctx, s.Log, eventMaintenanceStarted, scopeAttr(scope), slog.String("id", w.GetId()),
		slog.Bool("freeze", w.GetFreeze()),
		slog.Time("until", w.GetUntil().AsTime()), slog.String("owner", w.GetOwner()),
		slog.String("reason", w.GetReason()))
	return connect.NewResponse(&controlv1.StartMaintenanceResponse{Window: w}), nil
}

// windowID returns a short ID that is easy to type. It is the same for all attempts of a call, and
// random for a call without an ID. A duplicate is rejected when the window is added.
func windowID(call request.Call) string {
	sum := sha256.Sum256([]byte(cmp.Or(call.ID, request.NewID())))
	return "m" + hex.EncodeToString(sum[:3])
}

// EndMaintenance implements the API.
func (s OrchestratorService) EndMaintenance(
	ctx context.Context, req *connect.Request[controlv1.EndMaintenanceRequest],
) (*connect.Response[controlv1.EndMaintenanceResponse], error) {
	var w *orchv1.Window
	err := s.Topo.UpdatePolicy(ctx, func(p *orchv1.Policy) (err error) {
		w, err = policy.CloseWindow(p, req.Msg.GetId(), s.Now())
		return err
	})
	if err != nil {
		return nil, err
	}
	obs.Event(ctx, s.Log, eventMaintenanceEnded, scopeAttr(w.GetScope()), slog.String("id", w.GetId()),
		slog.String("by", req.Msg.GetBy()))
	return connect.NewResponse(&controlv1.EndMaintenanceResponse{Window: w}), nil
}

package control

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// UpdateTablet implements the API.
func (s fleetService) UpdateTablet(
	ctx context.Context, req *connect.Request[controlv1.UpdateTabletRequest],
) (*connect.Response[controlv1.UpdateTabletResponse], error) {
	m := req.Msg
	if _, defined := topov1.Promotion_name[int32(m.GetPromotion())]; !defined {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("promotion must be prefer, neutral, prefer_not or must_not"))
	}
	rec, _, err := s.tablet(ctx, m.GetAlias())
	if err == nil && m.GetClearDivergence() {
		err = s.clearDivergence(ctx, rec)
	}
	if err == nil && m.Promotion != nil {
		// The lock keeps the rule from changing under a reparent that has selected its candidate.
		err = s.withShardLock(ctx, rec.GetKeyspace(), rec.GetShard(), func(ctx context.Context) error {
			return s.Topo.UpdateTablet(ctx, m.GetAlias(), func(stored *topov1.Tablet) error {
				stored.Promotion, rec = m.Promotion, stored
				return nil
			})
		})
	}
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.UpdateTabletResponse{Tablet: rec}), nil
}

func (s fleetService) clearDivergence(ctx context.Context, t *topov1.Tablet) error {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	_, err := s.Agents.Agent(t).SetDivergence(ctx, connect.NewRequest(&tabletv1.SetDivergenceRequest{}))
	if err != nil {
		return agentError(t, err)
	}
	return nil
}

package peers

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// RequestGrant asks peer t for a lease grant. self is this tablet's alias.
func (p *Peers) RequestGrant(
	ctx context.Context, t *topov1.Tablet, self string, term uint64,
) (*tabletv1.ConfirmLeadershipResponse, error) {
	resp, err := p.Client(t).ConfirmLeadership(ctx,
		connect.NewRequest(&tabletv1.ConfirmLeadershipRequest{Alias: &self, Term: &term}))
	if err != nil {
		return nil, fmt.Errorf("request a lease grant from %s: %w", t.GetAlias(), err)
	}
	if resp.Msg.ConfirmedFor != nil {
		p.recordGrant(t.GetAlias(), term)
	}
	return resp.Msg, nil
}

package peers

import (
	"context"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// RequestGrant asks peer t for a lease grant. self and own are this tablet's alias and record.
//
// Agents of release 0.1 do not implement the RPC, so the grant is inferred from their status and
// inferred is true. Such a peer has not helped to end the term if it knows no newer term and still
// replicates from this server. The inferred grant lasts as long as a reparent waits after stopping
// that peer's receiver.
func (p *Peers) RequestGrant(
	ctx context.Context, t *topov1.Tablet, self string, own *topov1.Tablet, term uint64,
) (grant *tabletv1.ConfirmLeadershipResponse, inferred bool, err error) {
	resp, err := p.Client(t).ConfirmLeadership(ctx,
		connect.NewRequest(&tabletv1.ConfirmLeadershipRequest{Alias: &self, Term: &term}))
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		grant, err = p.inferGrant(ctx, t, own, term)
		return grant, true, err
	}
	if err != nil {
		return nil, false, fmt.Errorf("request a lease grant from %s: %w", t.GetAlias(), err)
	}
	if resp.Msg.ConfirmedFor != nil {
		p.recordGrant(t.GetAlias(), term)
	}
	return resp.Msg, false, nil
}

// inferGrant derives a grant or refusal from a peer's status. Missing fields result in a refusal.
func (p *Peers) inferGrant(
	ctx context.Context, t, own *topov1.Tablet, term uint64,
) (*tabletv1.ConfirmLeadershipResponse, error) {
	resp, err := p.Client(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, fmt.Errorf("read the status of %s, which does not support lease grants: %w", t.GetAlias(), err)
	}
	st, grant := resp.Msg.GetStatus(), &tabletv1.ConfirmLeadershipResponse{}
	r := st.GetReplication()
	from := address(r.GetSourceHost(), r.GetSourcePort())
	refusal := ""
	switch {
	case st == nil || st.Term == nil:
		refusal = "its agent does not support lease grants and does not report its term"
	case st.GetTerm() > term:
		grant.NewerTerm, refusal = st.Term, fmt.Sprintf("it has seen newer term %d", st.GetTerm())
	case r.GetReceiver() != "Yes" || own.GetMysqlPort() == 0 || from != serverAddr(own):
		refusal = "its agent does not support lease grants, and its server is not known to replicate from this one"
	default:
		grant.ConfirmedFor = durationpb.New(leadership.GrantTTL)
		return grant, nil
	}
	grant.Refusal = &refusal
	return grant, nil
}

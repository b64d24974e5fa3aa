package peers

import (
	"context"
	"errors"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// fakeAgent gives a fixed response to requests for a grant.
type fakeAgent struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	confirm func() (*tabletv1.ConfirmLeadershipResponse, error)
}

func (a *fakeAgent) ConfirmLeadership(
	context.Context, *connect.Request[tabletv1.ConfirmLeadershipRequest],
) (*connect.Response[tabletv1.ConfirmLeadershipResponse], error) {
	answer, err := a.confirm()
	return connect.NewResponse(answer), err
}

func TestRequestGrant(t *testing.T) {
	for name, tt := range map[string]struct {
		answer *tabletv1.ConfirmLeadershipResponse
		err    error
	}{
		"yes":      {answer: &tabletv1.ConfirmLeadershipResponse{ConfirmedFor: durationpb.New(leadership.GrantTTL)}},
		"no":       {answer: &tabletv1.ConfirmLeadershipResponse{Refusal: new("no")}},
		"an error": {err: connect.NewError(connect.CodeInternal, errors.New("its disk is full"))},
	} {
		t.Run(name, func(t *testing.T) {
			_, handler := tabletv1connect.NewTabletServiceHandler(&fakeAgent{
				confirm: func() (*tabletv1.ConfirmLeadershipResponse, error) { return tt.answer, tt.err },
			})
			server := httptest.NewServer(handler)
			defer server.Close()
			peer := tablet(port(t, server.Listener.Addr().String()), 0)
			answer, err := New(Account{}, nil).RequestGrant(t.Context(), peer, "zone1-1", 7)
			if (err != nil) != (tt.err != nil) || !proto.Equal(answer, tt.answer) {
				t.Errorf("response %v, error %v", answer, err)
			}
		})
	}
}

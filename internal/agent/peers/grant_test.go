package peers

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// fakeAgent responds like an agent of this release, or of release 0.1 if confirm is nil.
type fakeAgent struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	confirm func() (*tabletv1.ConfirmLeadershipResponse, error)
	status  *tabletv1.FullStatus
}

func (a *fakeAgent) ConfirmLeadership(
	context.Context, *connect.Request[tabletv1.ConfirmLeadershipRequest],
) (*connect.Response[tabletv1.ConfirmLeadershipResponse], error) {
	answer, err := a.confirm()
	return connect.NewResponse(answer), err
}

func (a *fakeAgent) GetFullStatus(
	context.Context, *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: a.status}), nil
}

// TestRequestGrant verifies that a current agent's response is used as is. For an older agent, a
// grant is inferred only if its status shows replication from this server.
func TestRequestGrant(t *testing.T) {
	own := tablet(1, 3306)
	replicating := func(change func(*tabletv1.FullStatus)) *fakeAgent {
		st := &tabletv1.FullStatus{Term: proto.Uint64(7), Replication: &tabletv1.ReplicationStatus{
			Receiver: proto.String("Yes"), SourceHost: own.Host, SourcePort: own.MysqlPort,
		}}
		change(st)
		return &fakeAgent{status: st}
	}
	responding := func(answer *tabletv1.ConfirmLeadershipResponse, err error) *fakeAgent {
		a := replicating(func(*tabletv1.FullStatus) {})
		a.confirm = func() (*tabletv1.ConfirmLeadershipResponse, error) { return answer, err }
		return a
	}
	for name, tt := range map[string]struct {
		agent                   *fakeAgent
		confirms, inferred, bad bool
		newer                   uint64
	}{
		"yes": {
			agent: responding(&tabletv1.ConfirmLeadershipResponse{ConfirmedFor: durationpb.New(leadership.GrantTTL)},
				nil), confirms: true,
		},
		"no": {
			agent: responding(&tabletv1.ConfirmLeadershipResponse{Refusal: proto.String("no")}, nil),
		},
		"an error": {
			agent: responding(nil, connect.NewError(connect.CodeInternal, errors.New("its disk is full"))), bad: true,
		},
		"older: replicates from this server": {
			agent: replicating(func(*tabletv1.FullStatus) {}), confirms: true, inferred: true,
		},
		"older: a newer term": {
			agent: replicating(func(s *tabletv1.FullStatus) { s.Term = proto.Uint64(8) }), inferred: true, newer: 8,
		},
		"older: no term": {
			agent: replicating(func(s *tabletv1.FullStatus) { s.Term = nil }), inferred: true,
		},
		"older: no status": {agent: &fakeAgent{}, inferred: true},
		"older: replication absent": {
			agent: replicating(func(s *tabletv1.FullStatus) { s.Replication = nil }), inferred: true,
		},
		"older: receiver stopped": {
			agent:    replicating(func(s *tabletv1.FullStatus) { s.Replication.Receiver = proto.String("No") }),
			inferred: true,
		},
		"older: receiver absent": {
			agent: replicating(func(s *tabletv1.FullStatus) { s.Replication.Receiver = nil }), inferred: true,
		},
		"older: replicates from another server": {
			agent:    replicating(func(s *tabletv1.FullStatus) { s.Replication.SourcePort = proto.Uint32(3307) }),
			inferred: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, handler := tabletv1connect.NewTabletServiceHandler(tt.agent)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if tt.agent.confirm == nil && strings.HasSuffix(r.URL.Path, "/ConfirmLeadership") {
					http.NotFound(w, r)
					return
				}
				handler.ServeHTTP(w, r)
			}))
			defer server.Close()
			answer, inferred, err := New(Account{}, nil).RequestGrant(t.Context(),
				tablet(port(t, server.Listener.Addr().String()), 0), "zone1-1", own, 7)
			if (err != nil) != tt.bad || inferred != tt.inferred ||
				(answer.GetConfirmedFor().AsDuration() == leadership.GrantTTL) != tt.confirms ||
				answer.GetNewerTerm() != tt.newer {
				t.Errorf("response %v, inferred %v, error %v", answer, inferred, err)
			}
			if err == nil && !tt.confirms && answer.GetRefusal() == "" {
				t.Error("the refusal has no reason")
			}
		})
	}
}

package agent

import (
	"context"
	"net"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/peers"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// fakeReplica returns the record of a fake agent that reports only an executed position.
func fakeReplica(t *testing.T, typ topov1.TabletType, executed string) *topov1.Tablet {
	report := func(context.Context, *tabletv1.GetFullStatusRequest) (*tabletv1.GetFullStatusResponse, error) {
		status := &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{Executed: &executed}}
		return &tabletv1.GetFullStatusResponse{Status: status}, nil
	}
	handler := connect.NewUnaryHandlerSimple(tabletv1connect.TabletServiceGetFullStatusProcedure, report)
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	addr := server.Listener.Addr().(*net.TCPAddr)
	return &topov1.Tablet{Type: &typ, Host: new(addr.IP.String()), AgentPort: new(uint32(addr.Port))}
}

// With one of two replicas drained, the default policy would not turn semi-sync on, but leaves it
// on. The drained replica has the commit in each case, which does not help a failover.
func TestIsReplicatedWithDrainedReplica(t *testing.T) {
	const before, commit = "0-1-6", "0-1-7"
	position, err := gtid.Parse(gtid.MariaDB, commit)
	if err != nil {
		t.Fatal(err)
	}
	state, err := statefile.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	released := tailer.SemiSyncHistory{WasOn: true, HasReleased: true}
	onlyReleased := tailer.SemiSyncHistory{HasReleased: true}
	for name, c := range map[string]struct {
		history tailer.SemiSyncHistory
		policy  topov1.Durability
		fence   string
		waits   bool
	}{
		"fenced by its agent":         {history: released, fence: "demoted", waits: true},
		"fenced before any reader":    {history: onlyReleased, fence: "demoted", waits: true},
		"remote fence or KILL":        {history: released, waits: true},
		"drained after the promotion": {history: tailer.SemiSyncHistory{WasOn: true}, waits: true},
		"promoted without semi-sync":  {history: onlyReleased},
		"fenced without semi-sync":    {fence: "demoted"},
		"turned off by the policy":    {history: released, policy: topov1.Durability_DURABILITY_NONE},
	} {
		for _, executed := range []string{before, commit} {
			view := &topo.ShardView{
				Shard: &topov1.Shard{Primary: new("a"), Term: new(uint64(1))},
				Tablets: map[string]*topov1.Tablet{
					"b": fakeReplica(t, topov1.TabletType_TABLET_TYPE_REPLICA, executed),
					"c": fakeReplica(t, topov1.TabletType_TABLET_TYPE_DRAINED, commit),
				},
			}
			a := &Agent{
				cfg: Config{Alias: "a"}, stateFile: state,
				role: roleState{
					view: view, keyspace: &topov1.Keyspace{Durability: &c.policy},
					ready: true, ownType: topov1.TabletType_TABLET_TYPE_PRIMARY, fenceReason: c.fence,
				},
			}
			a.peers = peers.New(peers.Account{}, nil)
			want := executed == commit || !c.waits
			if got := a.isReplicated(t.Context(), position, c.history); got != want {
				t.Errorf("%s, with the replica at %s: got %v, want %v", name, executed, got, want)
			}
		}
	}
}

package agent

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReceivedPositionAfterReboot restarts a replica's host while its primary is down. The replica
// may report a received position only if its relay log was flushed.
func TestReceivedPositionAfterReboot(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startShard(t, flavor, 2)
			a, b := s.tablets[0], s.tablets[1]
			s.setPrimary(1, a.cfg.Alias)
			b.wait("the term marker", func(st *tabletv1.FullStatus) bool { return st.GetPrimaryTerm() == 1 })
			a.kill()
			if err := a.server().Kill(); err != nil {
				t.Fatal(err)
			}
			for _, step := range []struct {
				name         string
				clean, known bool
				nextOptions  []string
			}{
				{"shutdown", true, true, []string{"sync_relay_log = 1"}},
				{"power loss with sync_relay_log", false, true, nil},
				{"power loss", false, false, nil},
			} {
				b.kill()
				b.cfg.ServerOptions = step.nextOptions
				b.reboot(step.clean)
				st := b.wait("the receiver to start", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetReceiver() == "Connecting"
				})
				if r := st.GetReplication(); (r.RequiredPosition != nil) != step.known ||
					r.GetRequiredPosition() != "" {
					t.Errorf("after a %s: %v", step.name, r)
				}
			}
			res, err := b.client.StopReceiver(t.Context(),
				connect.NewRequest(&tabletv1.StopReceiverRequest{Term: new(uint64(1))}))
			if err != nil || !res.Msg.GetIncomplete() || res.Msg.Received != nil {
				t.Errorf("StopReceiver returned %v, %v", res, err)
			}
			a.start()
			if _, err := b.client.StartReceiver(t.Context(),
				connect.NewRequest(&tabletv1.StartReceiverRequest{Term: new(uint64(1))})); err != nil {
				t.Fatal(err)
			}
			b.wait("the position to be known again", func(st *tabletv1.FullStatus) bool {
				r := st.GetReplication()
				return r != nil && r.RequiredPosition != nil && r.GetRequiredPosition() == ""
			})
		})
	}
}

// reboot stops the agent and the server, and starts the agent as if the boot ID had changed.
func (m *member) reboot(clean bool) {
	m.t.Helper()
	m.kill()
	if clean {
		if _, err := m.server().Stop(m.t.Context()); err != nil {
			m.t.Fatal(err)
		}
	}
	store, err := statefile.Open(m.cfg.Dir)
	if err == nil {
		err = errors.Join(m.server().Kill(), store.Update(func(s *statefile.State) { s.BootID = "earlier" }))
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.start()
}

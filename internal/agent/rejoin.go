package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// replaceTime bounds one attempt to put a copy in the place of the server's data: its end, and the reading of its binary logs.
const replaceTime = 12 * time.Minute

// newRejoin makes the part that brings back a server whose history is not its primary's.
func (a *Agent) newRejoin() (*rejoin.Rejoin, error) {
	return rejoin.New(rejoin.Config{
		Dir: a.cfg.Dir, Alias: a.cfg.Alias, Server: a.srv, DB: a.db, DBA: a.creds.DBA, Tablet: tablet{a}, Log: a.log,
		BeforeSwap: func() error { return repl.LosesData(a.memory) },
	})
}

// tablet is what of the agent package rejoin uses.
type tablet struct{ agent *Agent }

func (t tablet) Admit(ctx context.Context, term uint64) error {
	return (&service{agent: t.agent}).admit(ctx, term)
}

func (t tablet) Peer(alias string) (*topov1.Tablet, error) { return t.agent.peer(alias) }
func (t tablet) Look()                                     { t.agent.look() }
func (t tablet) PeerClient(p *topov1.Tablet) tabletv1connect.TabletServiceClient {
	return t.agent.peers.Client(p)
}

func (t tablet) Follows() (rejoin.Primary, error) {
	a := t.agent
	a.mu.Lock()
	d := duty.Decide(a.cfg.Alias, a.view, a.keyspace, a.memory.State())
	a.mu.Unlock()
	if d.Task != duty.Follow {
		return rejoin.Primary{}, fmt.Errorf("the tablet has no primary to follow: %s", d.Says())
	}
	return rejoin.Primary{Alias: d.Primary, Host: d.Host, Port: d.Port, Term: d.Term}, nil
}

// arrange finishes what has begun to replace the server's data. Other data may be those of another server altogether.
func (a *Agent) arrange(ctx context.Context, d duty.Duty) error {
	ctx, cancel := context.WithTimeout(ctx, replaceTime)
	defer cancel()
	changed, err := a.rejoin.Arrange(ctx, d.Task == duty.Reign)
	if changed {
		a.forgetServer()
	}
	return err
}

// forgetServer makes the next look find out anew what the server is.
func (a *Agent) forgetServer() {
	a.db.Forget()
	a.door.Forget()
	a.aside.Forget()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.repl, a.granted = nil, ""
}

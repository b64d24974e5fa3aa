package agent

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/streamer"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// dialLocal returns a function that connects to the local server and runs initial statements.
func (a *Agent) dialLocal(as credentials.Login) func(context.Context, []string) (*client.Conn, error) {
	return func(ctx context.Context, initial []string) (*client.Conn, error) {
		c := a.db.As(as.User, as.Secret())
		return client.DialReserved(ctx, client.Config{
			Network: c.Network, Addr: c.Addr, User: c.User, Password: c.Password, InitSQL: initial,
			TLSPolicy: a.node.ServerPolicy,
		})
	}
}

// newStreamer creates the component that streams this shard's rows to other shards.
func (a *Agent) newStreamer() *streamer.Streamer {
	return streamer.New(streamer.Config{
		Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard, Alias: a.cfg.Alias, Topo: a.topo, Login: a.creds.Stream,
		IsPrimary: a.isWritablePrimary, InPlannedReparent: a.isDemotedPrimary, Agent: a.peers.Client, Log: a.log,
		DialSource: a.dialLocal(a.creds.DBA), DialCleanup: a.dialLocal(a.creds.Stream),
		Trusted: []string{a.creds.Stream.User, a.creds.DBA.User}, Sealer: a.creds.Sealer(),
	})
}

// isWritablePrimary reports whether the server is the primary and is not fenced.
func (a *Agent) isWritablePrimary() bool {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.ready && a.role.ownType == topov1.TabletType_TABLET_TYPE_PRIMARY && a.role.fenceReason == ""
}

// isDemotedPrimary reports whether this tablet has been demoted and the next term has not started
// yet.
func (a *Agent) isDemotedPrimary() bool {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.view != nil && a.role.view.Shard.GetPrimary() == a.cfg.Alias &&
		a.stateFile.State().Demoted(a.role.view.Shard.GetTerm())
}

// reportStreams adds the state of the account lock and of the data movement streams to the status.
func (a *Agent) reportStreams(s *tabletv1.FullStatus) {
	if closed, known := a.accountLock.Locked(); known {
		s.AppAccountLocked = &closed
	} else {
		s.Unknowns["app_account_locked"] = "the agent has not checked whether the application account is locked"
	}
	s.Streams = a.streamer.Report()
}

package agent

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/streamer"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// replicaStatusTimeout bounds asking the replicas what they have received.
const replicaStatusTimeout = 2 * time.Second

// dialLocal returns a function that connects to the local server and runs initial statements.
func (a *Agent) dialLocal(as credentials.Login) func(context.Context, []string) (*client.Conn, error) {
	return func(ctx context.Context, initial []string) (*client.Conn, error) {
		conn, err := a.dialUnsigned(as)(ctx, initial)
		if err == nil {
			ddlnote.Sign(conn)
		}
		return conn, err
	}
}

// dialUnsigned is like dialLocal for sessions that send their DDL exactly as it is given.
func (a *Agent) dialUnsigned(as credentials.Login) func(context.Context, []string) (*client.Conn, error) {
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
		SourceHolder: a.creds.KeyspacePeer,
		IsPrimary:    a.isWritablePrimary, InPlannedReparent: a.isDemotedPrimary, Agent: a.peers.Client, Log: a.log,
		DialSource: a.dialLocal(a.creds.DBA), DialCleanup: a.dialLocal(a.creds.Stream),
		Trusted: []string{a.creds.Stream.User, a.creds.DBA.User}, Sealer: a.creds.Sealer(), Acks: a.acks,
	})
}

// isReplicated implements tailer.AckCheck.IsReplicated for this tablet's server.
func (a *Agent) isReplicated(ctx context.Context, position gtid.Position, history tailer.SemiSyncHistory) bool {
	view, keyspace := a.shardView()
	if view == nil {
		return false
	}
	// A failover looks for acknowledged commits only on these replicas.
	ackers := durability.Ackers(keyspace, view.Tablets, a.cfg.Alias)
	// The default policy needs two replicas to turn semi-sync on, but leaves it on while one of
	// them is drained.
	mayHaveKeptSemiSync := len(ackers) > 0 && keyspace.GetDurability() != topov1.Durability_DURABILITY_NONE
	isServing := view.Shard.GetPrimary() == a.cfg.Alias && a.isWritablePrimary() && !a.isDemotedPrimary()
	isFencedWithCommits := history.HasReleased && !isServing
	// A remote fence or a KILL releases commits while this agent still considers itself serving.
	hasKeptSemiSync := mayHaveKeptSemiSync && (history.WasOn || isFencedWithCommits)
	if !durability.SemiSync(keyspace, view.Tablets, a.cfg.Alias) && !hasKeptSemiSync {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, replicaStatusTimeout)
	defer cancel()
	answers := make(chan bool, len(ackers))
	for _, alias := range ackers {
		go func() { answers <- a.hasReceived(ctx, view.Tablets[alias], position) }()
	}
	for range ackers {
		if <-answers {
			return true
		}
	}
	return false
}

// hasReceived reports whether a replica is known to have received a position.
func (a *Agent) hasReceived(ctx context.Context, replica *topov1.Tablet, position gtid.Position) bool {
	resp, err := a.peers.Client(replica).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return false
	}
	status := resp.Msg.GetStatus()
	for _, text := range []string{status.GetReplication().GetReceived(), status.GetServer().GetExecuted()} {
		if has, err := gtid.Parse(position.Flavor(), text); err == nil && has.Contains(position).IsTrue() {
			return true
		}
	}
	return false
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
	s.CopyRate = a.streamer.CopyRate()
	if s.CopyRate == nil {
		s.Unknowns["copy_rate"] = "the agent has made no large copy since it started"
	}
}

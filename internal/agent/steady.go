package agent

import (
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// settleTime is how long reconcile passes keep their full rate after a change. It covers the
	// steps that a pass defers, such as the start of replication after a planned reparent.
	settleTime = 5 * time.Second
	// restTime is the longest time between two passes over a steady server.
	restTime = 5 * time.Second
)

// reconcileInputs holds what a reconcile pass would read from the server, as the latest status has
// it. While these stay the same, a pass would only repeat the status queries. Absent fields read as
// zero, which is safe because a comparison only triggers a pass.
type reconcileInputs struct {
	state       statefile.State
	credentials credentials.Credentials
	// changes is health.Reader.Changes.
	changes uint64

	pid, serverID                        uint32
	primaryTerm                          uint64
	readOnly, superReadOnly, offlineMode bool
	// gtidIntervals grows if a MySQL replica skips a transaction.
	gtidIntervals int

	configured, autoPosition bool
	sourceHost               string
	sourcePort               uint32

	sourceEnabled, replicaEnabled, waitNoReplica bool
	waitPoint                                    string
	timeoutMS                                    uint64
	clients, ackCount                            uint32
}

// reconcileInputs returns the inputs of the next pass. steady is false if a pass has work to do or
// to repeat even though they do not change.
func (a *Agent) reconcileInputs() (in reconcileInputs, steady bool) {
	status, _ := a.hub.Last()
	server := status.GetServer()
	replication := status.GetReplication()
	semiSync := status.GetSemiSync()
	in = reconcileInputs{
		state: a.stateFile.State(), credentials: a.creds.Current(), changes: a.reader.Changes(),
		pid: server.GetPid(), serverID: server.GetServerId(), primaryTerm: status.GetPrimaryTerm(),
		readOnly: server.GetReadOnly(), superReadOnly: server.GetSuperReadOnly(), offlineMode: server.GetOfflineMode(),
		gtidIntervals: strings.Count(server.GetExecuted(), ":"),
		configured:    replication.GetConfigured(), autoPosition: replication.GetAutoPosition(),
		sourceHost: replication.GetSourceHost(), sourcePort: replication.GetSourcePort(),
		sourceEnabled: semiSync.GetSourceEnabled(), replicaEnabled: semiSync.GetReplicaEnabled(),
		waitNoReplica: semiSync.GetWaitNoReplica(), waitPoint: semiSync.GetWaitPoint(),
		timeoutMS: semiSync.GetTimeoutMs(), clients: semiSync.GetClients(), ackCount: semiSync.GetAckCount(),
	}
	// isReconciled is false after a failed pass and after any change of the desired state.
	if !a.isReconciled() || !server.GetResponding() || in.state.RequiredPosition != "" {
		return in, false
	}
	// A pass suspends writes once commits have been blocked for long enough.
	if server.GetStuckCommits() > 0 {
		return in, false
	}
	if !in.configured {
		return in, true
	}
	threadsRun := replication.GetReceiver() == "Yes" && replication.GetApplier() == "Yes"
	acksAsConfigured := semiSync.GetReplicaActive() == in.replicaEnabled
	return in, threadsRun && acksAsConfigured
}

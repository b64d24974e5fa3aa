package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/watchdog"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

const (
	// restartAfterTimeouts is the number of further hang timeouts after which the agent restarts a
	// hung server. A failover is faster than crash recovery, so it gets the first chance.
	restartAfterTimeouts = 4
	// hungReadTimeout bounds a status read from a server that is known to be hung.
	hungReadTimeout = 50 * time.Millisecond
)

var errServerHung = errors.New("the server is hung; check its process and its host")

func (a *Agent) newWatchdog(server dba.Config) *watchdog.Watchdog {
	return watchdog.New(watchdog.Config{
		Timeout: leadership.HangTimeout(a.cfg.Lease), Server: server, Dir: a.cfg.Dir, Host: a.hostMonitor,
		Reader: a.reader,
		Process: func() (int, bool) {
			if a.srv == nil {
				return 0, true
			}
			p, err := a.srv.Find()
			return p.Pid, err == nil && !a.hostMonitor.Starting() && !a.srv.ShuttingDown()
		},
	})
}

// stall returns the watchdog's verdict.
func (a *Agent) stall() tabletv1.Stall {
	verdict, _ := a.watchdog.Verdict()
	return verdict
}

// serverHung reports whether the server's process exists but is known not to answer.
func (a *Agent) serverHung() bool {
	return a.stall() == tabletv1.Stall_STALL_HUNG || a.srv != nil && a.srv.Dying()
}

// demoteStalled ends the term of a stalled server, which cannot be fenced over SQL. It always
// returns an error, because the final position is unknown.
//
// A managed server is killed, so that it cannot acknowledge a write if it resumes. The agent
// releases the lease if it cannot kill the server or cannot persist the demotion.
func (a *Agent) demoteStalled(ctx context.Context, term uint64) error {
	stall := a.stall()
	persistErr := a.writeDemotion(ctx, term)
	if err := ctx.Err(); err != nil {
		return connect.NewError(connect.CodeCanceled, err)
	}
	a.markDemoted(term)
	a.setReady(false)
	if a.srv == nil {
		a.lease.Resign()
		return internalError(errors.New("the adopted server is hung; its agent has released the lease and fences " +
			"the server when it responds"))
	}
	a.killedInTerm.Store(term)
	if err := a.srv.Abort(); err != nil {
		return internalError(err)
	}
	// The log may be on the stalled disk.
	go a.log.Error("server_killed", "term", term, "reason", "it was demoted while it made no progress", "stall", stall)
	if persistErr != nil {
		a.lease.Resign()
		return internalError(persistErr)
	}
	return connect.NewError(connect.CodeUnavailable,
		fmt.Errorf("the stalled server was killed and will not accept writes again in term %d", term))
}

// needsForcedDemotion reports whether Demote must use demoteStalled. An adopted server that still
// answers is fenced over SQL as far as possible.
func (a *Agent) needsForcedDemotion() bool {
	return a.serverHung() || a.srv != nil && a.stall() != tabletv1.Stall_STALL_NONE
}

// restartHungServer kills a managed server that stays hung, until ctx is done. The reconcile loop
// then restarts it as after a crash. This covers replicas, and primaries that cannot be replaced.
func (a *Agent) restartHungServer(ctx context.Context) {
	limit := restartAfterTimeouts * leadership.HangTimeout(a.cfg.Lease)
	for !a.cfg.KeepHungServer && retry.Tick(ctx, time.Second) == nil {
		if stall, age := a.watchdog.Verdict(); stall != tabletv1.Stall_STALL_HUNG || age < limit || a.serverDown() {
			continue
		}
		if err := a.srv.Abort(); err != nil {
			a.log.Error("failed to kill the hung server", "error", err)
			continue
		}
		a.log.Error("server_killed", "reason", "it is hung", "next", "the agent restarts it")
	}
}

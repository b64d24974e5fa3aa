package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// cloneInstallStallLimit is how long an attempt to replace the server's data with a clone may make
// no progress.
const cloneInstallStallLimit = 12 * time.Minute

// newRejoin creates the component that recovers a server whose history has diverged from the
// primary's.
func (a *Agent) newRejoin() (*rejoin.Rejoin, error) {
	return rejoin.New(rejoin.Config{
		Dir: a.cfg.Dir, Alias: a.cfg.Alias, Server: a.srv, DB: a.db, DBA: a.creds.DBA,
		Tablet: rejoinAdapter{a}, Log: a.log, DonorTLS: a.donorTLS,
		OnTruncated: func(gtids string) { a.rewinder.Rewound(gtids) },
		FromBackup:  func(ctx context.Context) (clone.Source, error) { return a.backups.FromBackup(ctx) },
		Damage:      a.damage,
		Provision: func(ctx context.Context, db *dba.DB) (*flavor.Flavor, error) {
			return bootstrap.NewProvisioner(db, a.creds, false).InitialSetup(ctx, a.database())
		},
		BeforeSwap: func() error { return repl.RecordDataLoss(a.stateFile) },
		Renumber: func(ctx context.Context, fl *flavor.Flavor) error {
			return repl.New(a.db, fl, a.creds, a.log).WithIdentity(a.srv).RenumberClone(ctx)
		},
	})
}

// rejoinAdapter exposes the agent to package rejoin.
type rejoinAdapter struct{ agent *Agent }

func (t rejoinAdapter) CheckTerm(ctx context.Context, term uint64) error {
	return (&service{agent: t.agent}).checkTerm(ctx, term)
}

func (t rejoinAdapter) Peer(alias string) (*topov1.Tablet, error) { return t.agent.peer(alias) }
func (t rejoinAdapter) TriggerReconcile()                         { t.agent.triggerReconcile() }
func (t rejoinAdapter) PeerClient(p *topov1.Tablet) tabletv1connect.TabletServiceClient {
	return t.agent.peers.Client(p)
}

func (t rejoinAdapter) ReplicationSource() (rejoin.Primary, error) {
	a := t.agent
	a.role.mu.Lock()
	d := computeDesiredState(a.cfg.Alias, a.role.view, a.role.keyspace, a.stateFile.State())
	a.role.mu.Unlock()
	if d.Role != roleReplica {
		return rejoin.Primary{}, fmt.Errorf("the tablet has no primary to replicate from: %s", d.Describe())
	}
	return rejoin.Primary{Alias: d.Primary, Host: d.Host, Port: d.Port, Term: d.Term}, nil
}

// advanceClone continues a pending replacement of the server's data. The new data may come from a
// different server, so cached server state is discarded.
func (a *Agent) advanceClone(ctx context.Context, d desiredState, r *mysqld.RestartBackoff) error {
	if a.srv != nil {
		var cancel func()
		ctx, cancel = a.srv.WhileWorking(ctx, cloneInstallStallLimit)
		defer cancel()
	}
	changed, err := a.rejoin.AdvanceClone(ctx, d.Role == rolePrimary)
	if changed {
		a.resetServerCache()
		a.damage.Reset()
		*r = mysqld.RestartBackoff{} // the failures on the old data must not delay this start
	}
	return err
}

// observeExit examines the last exit of the stopped server. If its data is damaged, the next start
// is postponed, because a start withdraws the verdict and the orchestrator needs time to act on it.
func (a *Agent) observeExit(r *mysqld.RestartBackoff) {
	if a.damage.Observe() {
		a.log.Error("data_damaged", "error", a.damage.Problem())
		r.Postpone(time.Now())
	}
}

// awaitsClone reports whether a failing server must stay down because it is being rebuilt. More
// starts would only change the files that are about to be examined, and compete for memory.
func (a *Agent) awaitsClone(d desiredState) bool {
	if d.Role != roleReplica || !a.damage.Failing() {
		return false
	}
	// The failures of an installed clone must go on, so that they end in a rollback or a verdict.
	if clones, _ := a.rejoin.Clones(); clones.Pending() || clones.Joining() {
		return false
	}
	view, _ := a.shardView()
	return view != nil && view.Tablets[a.cfg.Alias].GetType() == topov1.TabletType_TABLET_TYPE_RESTORE
}

// recordRun tells the damage detector that a managed server has its role. A failure to record
// that only prevents an automatic rebuild.
func (a *Agent) recordRun(d desiredState) {
	rp, err := a.currentRepl()
	if a.srv == nil || err != nil {
		return
	}
	var ackTerm uint64
	if d.Role == roleReplica && d.Acks {
		ackTerm = d.Term
	}
	if err := a.damage.Running(rp.Flavor().Version().String(), ackTerm); err != nil {
		a.log.Debug("failed to record the server's successful start", "error", err)
	}
}

// resetServerCache discards pooled connections and cached server state, so that the next reconcile
// pass detects the server again.
func (a *Agent) resetServerCache() {
	a.db.Reset()
	a.accountLock.Invalidate()
	a.fenceDB.Reset()
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.repl, a.role.grantedDB = nil, ""
}

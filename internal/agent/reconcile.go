package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// startStallLimit is how long a starting server may make no progress. The start as a whole has
	// no limit, because crash recovery of a large server can take hours.
	startStallLimit = 15 * time.Minute
	// convergeTimeout bounds one attempt to give the server its role.
	convergeTimeout = 30 * time.Second
	// replayWait is how long one attempt waits for the replay of redo records. That can take hours,
	// and other operations, such as a demotion, must be able to run in between.
	replayWait = 2 * time.Second
	// stopStallLimit is how long a shutdown may make no progress before the server is killed. A
	// server that is flushing dirty pages is never killed. A primary gets the shorter
	// primaryStopStallLimit because it is not replaced until it has exited.
	stopStallLimit, primaryStopStallLimit = 5 * time.Minute, 30 * time.Second
	// fastStopTimeout bounds a shutdown that an operator has asked to be fast.
	fastStopTimeout = 10 * time.Second
)

// reconcileLoop reconciles the server with its desired state on every change, and every
// ReconcileInterval until the server has settled. It runs until ctx is done.
func (a *Agent) reconcileLoop(ctx context.Context) {
	var r mysqld.RestartBackoff
	settler := retry.Settler[reconcileInputs]{Settle: settleTime, Rest: restTime}
	for ctx.Err() == nil {
		inputs, steady := a.reconcileInputs()
		if !steady {
			settler.Disturb()
		}
		if settler.Due(inputs, time.Now()) {
			a.recordReconcileResult(ctx, a.reconcileOnce(ctx, &r))
		}
		select {
		case <-ctx.Done():
		case <-a.wake:
			settler.Disturb()
		case <-retry.NextTick(a.cfg.ReconcileInterval):
		}
	}
}

// recordReconcileResult stores the latest error for the status and logs it when it changes.
func (a *Agent) recordReconcileResult(ctx context.Context, err error) {
	if a.awaitsRebuild() {
		err = fmt.Errorf("the server has no role yet: %w", lineage.ErrSuspended)
	}
	text := ""
	if err != nil {
		text = err.Error()
	}
	a.role.mu.Lock()
	changed := a.role.lastError != text
	a.role.lastError = text
	a.role.ready = a.role.ready && err == nil
	a.role.mu.Unlock()
	a.deployment.initializing.Store(false)
	if changed && ctx.Err() == nil {
		if err != nil {
			a.log.Warn("server is not in its desired state", "error", err)
		} else {
			a.log.Info("server is in its desired state")
		}
	}
}

func (a *Agent) reconcileOnce(ctx context.Context, r *mysqld.RestartBackoff) error {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return err
	}
	defer end()
	a.resumeAfterAbandonedReparent(ctx)
	a.role.mu.Lock()
	state := a.stateFile.State()
	d := computeDesiredState(a.cfg.Alias, a.role.view, a.role.keyspace, state).WithTempSource(a.role.tempSource,
		time.Now())
	stopped := state.Stopped || a.role.down
	primaryID := statefile.PrimaryID(a.cfg.Keyspace, a.cfg.Shard, d.Primary)
	a.role.primary = d.Primary
	a.role.mu.Unlock()
	if stopped {
		if a.serverDown() { // clients may be connected until it exits
			a.lease.Resign()
		}
		a.setReady(false)
		if a.damage != nil { // a server that is stopped on purpose is not rebuilt
			a.damage.Reset()
		}
		return a.stateFile.TryRecordTerm(d.Term, primaryID)
	}
	// A Demote call in progress fences the server itself, and triggers another pass when it ends.
	if d.Role == roleFenced && a.demoting.Load() > 0 {
		return nil
	}
	// An unknown role is no evidence that this tablet was replaced, so it keeps its lease.
	if d.Primary != a.cfg.Alias && d.Role != roleUnknown {
		a.lease.Resign()
	}
	persisted := make(chan error, 1) // persist concurrently so the disk does not delay the role change
	go func() { persisted <- a.stateFile.TryRecordTerm(d.Term, primaryID) }()
	err = errors.Join(a.fitness.Flush(), a.applyDesiredState(ctx, d, r))
	if err = errors.Join(err, <-persisted); err == nil {
		a.role.mu.Lock()
		a.role.reconciled = d
		a.role.mu.Unlock()
	}
	return err
}

// applyDesiredState starts and bootstraps the server if necessary, and applies its role.
func (a *Agent) applyDesiredState(ctx context.Context, d desiredState, r *mysqld.RestartBackoff) error {
	if err := a.advanceClone(ctx, d, r); err != nil {
		return err
	}
	if err := a.ensureServer(ctx, d, r); err != nil {
		return err
	}
	// The limit begins only here, because crash recovery in the step above can take minutes.
	ctx, cancel := context.WithTimeout(ctx, convergeTimeout)
	defer cancel()
	if err := a.ensureSetup(ctx); err != nil {
		a.hasServedSinceStart = false // an adopted server may be restarting
		return err
	}
	if err := a.converge(ctx, d); err != nil {
		return err
	}
	a.recordRun(d)
	if a.srv == nil || a.srv.Initialized() {
		return a.checkDatabaseName()
	}
	return fmt.Errorf("data directory %s was deleted and the server will not survive a restart; reparent if it is "+
		"the primary, then run \"pelorus tablet clone %s\"",
		a.srv.DataDir(), a.cfg.Alias)
}

// ensureServer starts the server if it is not running. The role must be known first, because it
// determines how MariaDB performs crash recovery and whether a missing data directory may be
// initialized.
func (a *Agent) ensureServer(ctx context.Context, d desiredState, r *mysqld.RestartBackoff) error {
	if a.srv == nil {
		return nil
	}
	if a.srv.Dying() {
		return errors.New("the server was killed but has not exited; check for a stalled disk or a frozen cgroup")
	}
	// If the process exists but does not respond yet, the first query reports that.
	if running, err := r.Running(a.srv); running {
		if err == nil && a.srv.ShuttingDown() { // a start was requested during the shutdown
			err = errors.New("the server is still shutting down; it will be restarted after it exits")
		}
		if cause := a.checkRelayLog(d, true); cause != nil { // a full disk must not block role changes
			a.log.Warn("failed to record the host's boot ID", "error", cause)
		}
		return err
	}
	a.observeExit(r)
	if a.awaitsClone(d) {
		return errors.New("the server cannot start, and a clone is replacing its data; no action is needed")
	}
	if d.Role == roleUnknown {
		return fmt.Errorf("the server is down and stays down until its role is known: %s", d.Reason)
	}
	if d.Primary == a.cfg.Alias && a.killedInTerm.Load() == d.Term && a.demoted(d.Term) {
		// Crash recovery as a primary would commit transactions that the next primary lacks.
		return errors.New("the stalled server was killed and stays down until the reparent ends")
	}
	due := r.Due(time.Now(), d.Role == rolePrimary && d.SemiSync)
	if err := a.awaitFailover(ctx, d); err != nil {
		return err
	}
	if problem := a.damage.Problem(); !due && problem != nil {
		return problem
	}
	if !due {
		err := fmt.Errorf("the server is down; the next start attempt is at %s", r.Next().Format(time.TimeOnly))
		if why := r.LastError(); why != "" {
			err = fmt.Errorf("%w; the last start failed: %s", err, why)
		}
		return err
	}
	if err := a.trimBinlog(ctx, d); err != nil {
		return err
	}
	err := a.startServer(ctx, d, r)
	if err != nil && ctx.Err() == nil {
		a.startFailure.Store(&err)
	}
	return err
}

func (a *Agent) startServer(ctx context.Context, d desiredState, r *mysqld.RestartBackoff) error {
	ctx, cancel := a.srv.WhileWorking(ctx, startStallLimit)
	defer cancel()
	// Only a replica can be rebuilt, so a primary's start does not wait for an empty server.
	keepBinlog := a.damage.BeforeStart(ctx, d.Role == roleReplica)
	begin := time.Now()
	r.RecordAttempt(begin)
	a.hasServedSinceStart = false
	role := mysqld.RoleReplica
	// A demoted tablet is still the shard's primary until the record names another one.
	fencedPrimary := d.Role == roleFenced && d.Primary == a.cfg.Alias
	if d.Role == rolePrimary || fencedPrimary {
		role = mysqld.RolePrimary
	}
	a.deployment.initializing.Store(role == mysqld.RoleReplica && !a.srv.Initialized()) // until this pass ends
	upgraded, err := a.srv.RefreshBinary(ctx)
	if err == nil {
		err = a.rewinder.Disarm()
	}
	if err == nil {
		err = a.initDataDir(ctx, d, role)
	}
	if err == nil {
		err = a.checkRelayLog(d, false)
	}
	if err == nil {
		err = a.upgradeData(ctx)
	}
	if err != nil {
		r.RecordResult(err)
		return err
	}
	if upgraded {
		a.publishServerVersion(ctx)
	}
	// The agent may have started after the binary was upgraded, while the old server was still
	// running.
	if rp, err := a.currentRepl(); err == nil && rp.Flavor().Version() != a.srv.Binary().Flavor.Version() {
		a.resetServerCache()
	}
	if role == mysqld.RoleReplica {
		if err := a.rejoin.PreserveBinlogs(); err != nil {
			r.RecordResult(err)
			return err
		}
	}
	a.hostMonitor.SetStarting(true)
	started, err := a.srv.Start(ctx, mysqld.StartOptions{Role: role, KeepBinlog: keepBinlog})
	a.hostMonitor.SetStarting(false)
	r.RecordResult(err)
	if err != nil {
		if a.serverDown() {
			a.observeExit(r)
		}
		// The detector's description is one line, while err quotes the error log.
		return a.rejoin.StartFailed(cmp.Or(a.damage.Problem(), err))
	}
	// Pooled connections and cached state belong to the previous server process.
	a.db.Reset()
	a.accountLock.Invalidate()
	a.fitness.Invalidate()
	if started {
		a.log.Info("server_started", "took", time.Since(begin).Round(time.Millisecond),
			"version", a.srv.Binary().Version)
	}
	return nil
}

// publishServerVersion updates the server version in the tablet record after the binary has changed
// since registration.
func (a *Agent) publishServerVersion(ctx context.Context) {
	ctx, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	version := a.srv.Binary().Version
	err := a.topo.UpdateTablet(ctx, a.cfg.Alias, func(rec *topov1.Tablet) error {
		rec.ServerVersion = &version
		return nil
	})
	if err != nil {
		a.log.Warn("failed to update the server version in the tablet record after an upgrade", "error", err,
			"next", "the record is updated when the agent restarts")
	}
}

// ensureSetup detects the server's flavor and updates the accounts and the sidecar database. It
// does so on the first call and when the keyspace's database name changes. Other calls only verify
// that the setup is intact.
func (a *Agent) ensureSetup(ctx context.Context) error {
	database := a.database()
	a.role.mu.Lock()
	known := a.role.repl
	a.role.mu.Unlock()
	if known != nil {
		if err := a.ensureGrants(ctx, database); err != nil {
			return err
		}
		if time.Since(a.setupCheckedAt) < a.cfg.ReconcileInterval/2 { // checked recently; do not delay a role change
			return nil
		}
		if !a.timeZonesRetryAt.IsZero() && time.Now().After(a.timeZonesRetryAt) {
			a.loadTimeZones(ctx, known.Flavor())
		}
		err := a.restoreSetup(ctx, known, database)
		if err == nil {
			a.setupCheckedAt = time.Now()
		}
		if errno.IsLoginDenied(err) { // the account was changed or the data was replaced
			a.resetServerCache()
		}
		return err
	}
	fl, err := a.provision(ctx, database)
	if err != nil {
		return err
	}
	if a.rewinder != nil {
		if err := a.rewinder.Verify(ctx); err != nil {
			return err
		}
	}
	if err := errors.Join(a.fitness.Load(), a.rejoin.Started(ctx, fl)); err != nil {
		return err
	}
	if warning := fl.UntestedWarning(); warning != "" {
		a.log.Warn("server_version_untested", "version", fl.Version(), "reason", warning)
	}
	a.recordDataVersion(fl)
	a.setUpAccounts(ctx, fl, database)
	a.loadTimeZones(ctx, fl)
	rp := repl.New(a.db, fl, a.creds, a.log).WithAdopted(a.srv == nil).WithPositionStore(a.stateFile)
	rp.WithSecurity(sourceSecurity{a})
	rp.WithCommitDrainer(a.redo)
	if a.cfg.MaxApplierWait > 0 {
		rp.WithUnblocker(a.unblocker)
	}
	if a.srv != nil {
		rp.WithIdentity(a.srv).WithRelayLogFiles(a.srv)
	}
	a.role.mu.Lock()
	a.role.repl, a.role.grantedDB = rp, database
	a.role.mu.Unlock()
	a.reader.SetFlavor(fl)
	rp.EndUnloggedDDL(ctx) // no request could stop the sorts of an earlier agent
	return rp.KeepSettings(ctx)
}

// provision creates what the server lacks of Pelorus's accounts and tables, and logs what that was.
func (a *Agent) provision(ctx context.Context, database string) (*flavor.Flavor, error) {
	fl, missing, err := a.provisioner.Prepare(ctx, database)
	if missing != "" {
		a.log.Info("server_setup", "reason", missing)
	}
	return fl, err
}

// ensureGrants completes the setup for a database whose name has become known or has changed. The
// caller must hold op.
func (a *Agent) ensureGrants(ctx context.Context, database string) error {
	a.role.mu.Lock()
	granted := a.role.grantedDB
	a.role.mu.Unlock()
	if granted == database {
		return nil
	}
	fl, err := a.provision(ctx, database)
	if err != nil {
		return err
	}
	a.setUpAccounts(ctx, fl, database)
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.grantedDB = database
	return nil
}

// converge applies the desired role. It does not touch a server that already has that role.
func (a *Agent) converge(ctx context.Context, d desiredState) error {
	rp, err := a.currentRepl()
	if err != nil {
		return err
	}
	switch d.Role {
	case roleUnknown:
		return fmt.Errorf("leaving the server's role unchanged: %s", d.Reason)
	case roleFenced:
		if a.srv == nil && d.Primary == "" {
			// An adopted server may be serving applications. Leave it as it is until the shard has
			// a primary, and after the shard is deleted.
			a.setFence("")
			a.setOwnType(topov1.TabletType_TABLET_TYPE_SPARE)
			a.setReady(false)
			return nil
		}
		a.setFence(d.Reason)
		a.setOwnType(topov1.TabletType_TABLET_TYPE_SPARE)
		a.redo.Stop()
		if err := rp.Fence(ctx); err != nil {
			return err
		}
		a.setReady(false)
		return nil
	case roleReplica:
		return a.ensureReplica(ctx, rp, d)
	case rolePrimary:
		return a.ensurePrimary(ctx, rp, d)
	}
	return fmt.Errorf("unknown role %d", d.Role)
}

func (a *Agent) ensureReplica(ctx context.Context, rp *repl.Repl, d desiredState) error {
	if rp.ReplicationDeferred(d.Term) {
		return nil
	}
	if err := a.provisioner.CheckCanReplicate(ctx); err != nil {
		return err
	}
	a.markReplica(d.Primary)
	a.hasServedSinceStart = true
	// Row locks left from this server's time as primary would block the replication applier.
	if err := a.redo.ReleaseLocks(ctx, a.db); err != nil {
		return err
	}
	if err := a.rewindDeposed(ctx, d); err != nil {
		return err
	}
	source := repl.Source{
		Host: d.Host, Port: d.Port, Term: d.Term, Acks: d.Acks,
		KeepReceiverStopped: a.stateFile.State().KeepsReceiverStopped(d.Term),
		Temporary:           d.TemporarySource,
	}
	changed, err := a.replicateFrom(ctx, rp, source)
	if err = errors.Join(err, rp.UpdateRequiredPosition(ctx, source)); err != nil {
		return err
	}
	if changed {
		a.log.Info("replication_set", "source", d.Primary, "host", d.Host, "port", d.Port, "term", d.Term,
			"acks", d.Acks)
	}
	a.setReady(true)
	// Replicas accept reads even in a non-serving shard, so the account is always unlocked.
	if _, err := a.accountLock.Set(ctx, rp.Flavor(), false); err != nil {
		return err
	}
	if a.rewinder != nil {
		if err := a.rewinder.Disarm(); err != nil {
			return err
		}
	}
	return a.rejoin.OnReplica(ctx, rp)
}

// markReplica records that the server is fenced and has the type in its tablet record, or replica
// by default.
func (a *Agent) markReplica(primary string) {
	a.setFence("the shard's primary is " + primary)
	typ := topov1.TabletType_TABLET_TYPE_REPLICA
	if view, _ := a.shardView(); view != nil {
		switch t := view.Tablets[a.cfg.Alias].GetType(); t {
		case topov1.TabletType_TABLET_TYPE_PRIMARY, topov1.TabletType_TABLET_TYPE_UNSPECIFIED:
		default:
			typ = t
		}
	}
	a.setOwnType(typ)
	a.redo.Stop()
}

// ensurePrimary makes the server the writable primary of its term. It completes or repeats the
// promotion unless the server is already primary, as it is after an agent restart.
func (a *Agent) ensurePrimary(ctx context.Context, rp *repl.Repl, d desiredState) error {
	open, err := a.isOpen(ctx, rp, d)
	if err != nil {
		return err
	}
	if a.demoted(d.Term) { // demoted since the desired state was computed
		return fmt.Errorf("the primary of term %d was demoted: %w", d.Term, repl.ErrRefused)
	}
	a.lease.Campaign(d.Term, open)
	if !open {
		if err := rp.TryQuiesce(ctx); err != nil { // the lease is acquired concurrently
			a.setFence(err.Error())
			a.setOwnType(topov1.TabletType_TABLET_TYPE_PRIMARY)
			if errors.Is(err, repl.ErrTimeout) { // retry after the queued operations
				a.triggerReconcile()
			}
			return err
		}
	}
	if err := a.ensureLeadership(ctx, rp, d); err != nil {
		return err
	}
	if suspended, err := a.reconcileSuspension(ctx, rp, d, open); suspended || err != nil {
		return err
	}
	if !open {
		if a.redo.Replaying() {
			// The orchestrator would otherwise try to remove the source throughout the replay.
			if err := rp.ResetSource(ctx); err != nil {
				a.log.Warn("failed to remove the replication source during the replay", "error", err)
			}
		} else {
			a.setFence(fmt.Sprintf("promotion for term %d is in progress", d.Term))
		}
		if _, err := a.promote(ctx, rp, d); err != nil {
			// After a restart of the agent, its role is still unknown. The orchestrator replaces an
			// incomplete primary only if that reports its fence.
			if errors.Is(err, repl.ErrRefused) {
				a.setOwnType(topov1.TabletType_TABLET_TYPE_PRIMARY)
			}
			return err
		}
		if err := a.enableWrites(ctx, rp, d); err != nil {
			return err
		}
	} else if changed, err := a.lockApplications(ctx, rp, d.LockAppAccount); err != nil {
		return err
	} else if changed {
		a.log.Info("applications_admitted", "admitted", !d.LockAppAccount, "term", d.Term)
	}
	a.markWritable()
	a.hasServedSinceStart = true
	a.updateResolver(d)
	a.setReady(true)
	if !open {
		a.triggerReconcile() // finish in the next pass so callers are not delayed
		return nil
	}
	a.armRewind(ctx, d.Term) // in case that failed during the promotion
	a.rejoin.OnPrimary(d.Term)
	if err := rp.ResetSource(ctx); err != nil {
		return err
	}
	changed, err := rp.AdjustSemiSync(ctx, d.SemiSync, d.DurabilityNone)
	if changed {
		a.acks.Reset()
		a.log.Info("semi_sync_changed", "wanted", d.SemiSync, "term", d.Term)
	}
	if errors.Is(err, repl.ErrNoAckers) {
		return nil // the fault is on the replicas, not on this server
	}
	return err
}

// isOpen reports whether the server has been opened to applications as the primary of d's term.
// read_only alone does not tell, because admitDefiners turns it off before the replay.
func (a *Agent) isOpen(ctx context.Context, rp *repl.Repl, d desiredState) (bool, error) {
	if a.redo.Replaying() {
		return false, nil
	}
	writable, err := rp.IsPrimary(ctx, d.Term)
	if err != nil || !writable {
		return false, err
	}
	if _, known := a.accountLock.Locked(); known || d.LockAppAccount {
		return true, nil
	}
	// An earlier agent may have died during the replay. It has then left the accounts locked.
	locked, err := a.accountLock.LockedOnServer(ctx, rp.Flavor())
	if err != nil || !locked {
		return err == nil, err
	}
	mustReplay, err := txresolver.MayRunStoredCode(ctx, a.db)
	return err == nil && !mustReplay, err
}

// promote makes the server a primary but leaves it fenced.
func (a *Agent) promote(ctx context.Context, rp *repl.Repl, d desiredState) (position string, err error) {
	database, err := a.resolveDatabase(ctx, "")
	if err != nil {
		return "", err
	}
	if err := a.ensureGrants(ctx, database); err != nil { // a Promote call can precede the next pass
		return "", err
	}
	if err := a.detectRevertedData(ctx, rp, d.Term); err != nil {
		return "", err
	}
	if err := a.rejoin.BeforePromote(ctx, rp, d.Term); err != nil {
		// On failure, transactions that were received again are saved too.
		a.log.Warn("promotion_state_not_recorded", "term", d.Term, "error", err)
	}
	// The last regular check may be seconds old, and a primary's first writes need the settings.
	if err := rp.KeepSettings(ctx); err != nil {
		return "", err
	}
	a.acks.Reset()
	defer a.acks.Reset()
	return rp.Promote(ctx, repl.Promotion{
		Term: d.Term, Alias: a.cfg.Alias, Database: database, SemiSync: d.SemiSync,
	})
}

// enableWrites takes over unfinished cross-shard transactions and then opens the server to
// application writes.
func (a *Agent) enableWrites(ctx context.Context, rp *repl.Repl, d desiredState) (err error) {
	defer a.unblocker.Hurry()()
	if err := a.stateFile.RecordTerm(d.Term, ""); err != nil { // the term may not be on disk yet
		return err
	}
	a.armRewind(ctx, d.Term)
	storedCode, err := txresolver.MayRunStoredCode(ctx, a.db)
	if storedCode {
		defer func() {
			// A replay that continues needs read_only off, and the accounts are still locked.
			if err != nil && !a.redo.Replaying() {
				err = errors.Join(err, a.fenceNow(context.WithoutCancel(ctx), rp))
			}
		}()
	}
	if err == nil {
		err = a.replayRedo(ctx, rp, d, storedCode)
	}
	if errors.Is(err, txresolver.ErrReplaying) {
		// Orchestrators of every release wait for a primary that its own agent has fenced.
		a.setFence(err.Error())
		a.setOwnType(topov1.TabletType_TABLET_TYPE_PRIMARY)
		a.triggerReconcile()           // continue after the queued operations
		return txresolver.ErrReplaying // without the counts, which would be logged in each pass
	}
	if err != nil {
		return fmt.Errorf("recover cross-shard transactions before enabling writes: %w", err)
	}
	if err := a.confirmPrimary(ctx, rp, d); err != nil {
		return err
	}
	// Lock the account first, or a shard that is not serving would briefly accept writes.
	if _, err := a.accountLock.Set(ctx, rp.Flavor(), d.LockAppAccount); err != nil {
		return err
	}
	if err := rp.EnableWrites(ctx); err != nil {
		return err
	}
	// The lease may have lapsed, and the server may have been fenced, while writes were being
	// enabled.
	if err := a.ensureLeadership(ctx, rp, d); err != nil {
		return err
	}
	a.log.Info("primary_opened", "term", d.Term, "semi_sync", d.SemiSync)
	return nil
}

// replayRedo starts the replay of the redo records unless it is running, and waits briefly for it.
func (a *Agent) replayRedo(ctx context.Context, rp *repl.Repl, d desiredState, storedCode bool) error {
	// admitDefiners must not be repeated. It kills the sessions of the gateways' accounts, and a
	// replay appears under such an account while it runs a trigger.
	if a.redo.Replaying() {
		return a.redo.AwaitReplay(ctx, a.db, replayWait)
	}
	if storedCode {
		if err := a.admitDefiners(ctx, rp, d); err != nil {
			return err
		}
	}
	return a.redo.BeforeOpen(ctx, a.db, replayWait)
}

// confirmPrimary fails unless the server may become writable now.
func (a *Agent) confirmPrimary(ctx context.Context, rp *repl.Repl, d desiredState) error {
	if err := a.ensureLeadership(ctx, rp, d); err != nil {
		return err
	}
	// A Demote call may have arrived while the server was starting or recovery was taking row
	// locks. That call is waiting for this operation to finish.
	if a.demoted(d.Term) {
		return fmt.Errorf("the primary of term %d was demoted: %w", d.Term, repl.ErrRefused)
	}
	return nil
}

// admitDefiners lets the stored code of replayed transactions write. It keeps gateways out by
// locking their accounts instead of by read_only.
func (a *Agent) admitDefiners(ctx context.Context, rp *repl.Repl, d desiredState) error {
	if err := a.accountLock.LockBriefly(ctx, rp.Flavor()); err != nil {
		return err
	}
	if err := a.confirmPrimary(ctx, rp, d); err != nil {
		return err
	}
	return rp.EnableWrites(ctx)
}

// updateResolver starts the cross-shard transaction resolver. If the application account is locked
// there are no such transactions, so it stops the resolver instead.
func (a *Agent) updateResolver(d desiredState) {
	if d.LockAppAccount {
		a.redo.Stop()
	} else {
		a.redo.Start()
	}
}

func (a *Agent) demoted(term uint64) bool {
	return a.stateFile.State().Demoted(term)
}

func (a *Agent) setTempSource(source *tempSource) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.tempSource = source
}

// markDemoted records that the server is no longer primary. This also applies to a server that is
// down, because it restarts fenced.
func (a *Agent) markDemoted(term uint64) {
	a.setFence(fmt.Sprintf("the primary of term %d was demoted", term))
	a.setOwnType(topov1.TabletType_TABLET_TYPE_SPARE)
}

// serverDown reports whether the server process is stopped, killed or starting. In all cases the
// server comes up fenced.
func (a *Agent) serverDown() bool {
	if a.srv == nil {
		return false // the process of an adopted server is not tracked
	}
	_, err := a.srv.Find()
	return errors.Is(err, mysqld.ErrNotRunning) || a.hostMonitor.Starting() || a.srv.Dying()
}

// signalOpened makes the agent publish its status without waiting for the next interval.
func (a *Agent) signalOpened() {
	select {
	case a.opened <- struct{}{}:
	default:
	}
}

// markWritable records that the server is the writable primary.
func (a *Agent) markWritable() {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.fenceReason != "" {
		a.signalOpened()
		a.requestHeartbeat()
	}
	a.role.fenceReason = ""
	a.role.ownType = topov1.TabletType_TABLET_TYPE_PRIMARY
	a.role.known = true
}

func (a *Agent) setReady(ready bool) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if ready && !a.role.ready {
		a.requestHeartbeat()
	}
	a.role.ready = ready
}

func (a *Agent) setFence(reason string) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.fenceReason = reason
}

func (a *Agent) setOwnType(t topov1.TabletType) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.ownType, a.role.known = t, true
}

// shardView returns the last view and the keyspace's record; both may be nil.
func (a *Agent) shardView() (*topo.ShardView, *topov1.Keyspace) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.view, a.role.keyspace
}

package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// startTime bounds one start: a crash recovery of a large server takes minutes.
	startTime = 15 * time.Minute
	// convergeTime bounds one attempt to give the server its role.
	convergeTime = 30 * time.Second
	// stopTime bounds an orderly end of the server before it is killed: it writes to the disk what it has changed in memory, which may be
	// gigabytes. A primary gets reignStopTime, because until it has ended nobody takes its place.
	stopTime, reignStopTime, fastStopTime = 5 * time.Minute, 30 * time.Second, 10 * time.Second
)

// keep compares the server with its duty, at each change and each KeepInterval, until ctx ends.
func (a *Agent) keep(ctx context.Context) {
	var r mysqld.Restarts
	ticker := time.NewTicker(a.cfg.KeepInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		a.note(ctx, a.keepOnce(ctx, &r))
		select {
		case <-ctx.Done():
		case <-a.wake:
		case <-ticker.C:
		}
	}
}

// note keeps the last error for the status, and logs it when it changes.
func (a *Agent) note(ctx context.Context, err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	a.mu.Lock()
	changed := a.lastError != text
	a.lastError, a.ready = text, a.ready && err == nil
	a.mu.Unlock()
	if changed && ctx.Err() == nil {
		if err != nil {
			a.log.Warn("the server does not play its role", "error", err)
		} else {
			a.log.Info("the server plays its role")
		}
	}
}

func (a *Agent) keepOnce(ctx context.Context, r *mysqld.Restarts) error {
	end, err := a.begin(ctx)
	if err != nil {
		return err
	}
	defer end()
	a.goOn(ctx)
	a.mu.Lock()
	remembered := a.memory.State()
	d := duty.Decide(a.cfg.Alias, a.view, a.keyspace, remembered).By(a.detour, time.Now())
	stopped, lord := remembered.Stopped || a.down, memory.Lord(a.cfg.Keyspace, a.cfg.Shard, d.Primary)
	a.primary = d.Primary
	a.mu.Unlock()
	if stopped {
		if a.serverDown() { // until then somebody may be in
			a.lease.Retire()
		}
		a.setReady(false)
		return a.memory.Remind(d.Term, lord)
	}
	if d.Task == duty.Fence && a.demoting.Load() > 0 {
		return nil
	}
	if d.Primary != a.cfg.Alias && d.Task != duty.Hold {
		a.lease.Retire()
	}
	learnt := make(chan error, 1) // the server need not wait for the disk
	go func() { learnt <- a.memory.Remind(d.Term, lord) }()
	err = a.play(ctx, d, r)
	if err = errors.Join(err, <-learnt); err == nil {
		a.mu.Lock()
		a.played = d
		a.mu.Unlock()
	}
	return err
}

// play brings the server to its duty.
func (a *Agent) play(ctx context.Context, d duty.Duty, r *mysqld.Restarts) error {
	if err := a.arrange(ctx, d); err != nil {
		return err
	}
	if err := a.ensureServer(ctx, d, r); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, convergeTime)
	defer cancel()
	if err := a.ensureSetup(ctx); err != nil {
		return err
	}
	if err := a.converge(ctx, d); err != nil || a.srv == nil || a.srv.Initialised() {
		return err
	}
	return fmt.Errorf("the data directory %s was deleted, and the server goes on only until it ends: choose another primary if it reigns, then pelorus tablet clone %s",
		a.srv.DataDir(), a.cfg.Alias)
}

// ensureServer starts the server if it does not run. Without knowing its role a server is not started, because that
// decides how MariaDB recovers, and whether one without data may begin anew.
func (a *Agent) ensureServer(ctx context.Context, d duty.Duty, r *mysqld.Restarts) error {
	if a.srv == nil {
		return nil
	}
	// A process that is there and does not answer yet shows in the first question that it is asked.
	if running, err := r.Running(a.srv); running {
		if err == nil && a.srv.Ending() { // it was told to start again meanwhile
			err = errors.New("the server is still shutting down; it is started again when it has ended")
		}
		return err
	}
	if d.Task == duty.Hold {
		return fmt.Errorf("the server is down and stays down until its role is known: %s", d.Why)
	}
	if !r.Due(time.Now(), d.Task == duty.Reign && d.SemiSync) {
		err := fmt.Errorf("the server is down; it is started again at %s", r.Next().Format(time.TimeOnly))
		if why := r.Why(); why != "" {
			err = fmt.Errorf("%w; the last start failed: %s", err, why)
		}
		return err
	}
	return a.startServer(ctx, d, r)
}

func (a *Agent) startServer(ctx context.Context, d duty.Duty, r *mysqld.Restarts) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	begin := time.Now()
	r.Tried(begin)
	role := mysqld.RoleReplica
	if d.Task == duty.Reign || (d.Task == duty.Fence && d.Primary == a.cfg.Alias) {
		role = mysqld.RolePrimary
	}
	upgraded, err := a.srv.Renew(ctx)
	if err == nil {
		err = a.initialise(ctx, d, role)
	}
	if err != nil {
		r.Failed(err)
		return err
	}
	if upgraded {
		a.tellVersion(ctx)
	}
	// The agent may have begun after the upgrade, beside the server of before.
	if rp, err := a.currentRepl(); err == nil && rp.Flavor().Version() != a.srv.Binary().Flavor.Version() {
		a.forgetServer()
	}
	if role == mysqld.RoleReplica {
		if err := a.rejoin.Keep(); err != nil {
			r.Failed(err)
			return err
		}
	}
	a.vitals.SetStarting(true)
	started, err := a.srv.Start(ctx, mysqld.StartOptions{Role: role})
	a.vitals.SetStarting(false)
	r.Failed(err)
	if err != nil {
		return a.rejoin.StartFailed(err)
	}
	a.db.Forget()
	a.door.Forget()
	if started {
		a.log.Info("server_started", "took", time.Since(begin).Round(time.Millisecond), "version", a.srv.Binary().Version)
	}
	return nil
}

// tellVersion corrects the server's version in the tablet's record: it was another one when the agent registered.
func (a *Agent) tellVersion(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, topoTime)
	defer cancel()
	version := a.srv.Binary().Version
	err := a.topo.UpdateTablet(ctx, a.cfg.Alias, func(rec *topov1.Tablet) error { rec.ServerVersion = &version; return nil })
	if err != nil {
		a.log.Warn("the tablet's record has the version of its server before the upgrade", "error", err, "next", "the next agent corrects it")
	}
}

// initialise makes the server's data directory if there is none, for a server that then has to be set up. A primary had one when it was
// chosen: if that is gone, an empty server must not reign in its place. A replica may have acknowledged commits with the one before.
func (a *Agent) initialise(ctx context.Context, d duty.Duty, role mysqld.Role) error {
	if a.srv.Initialised() {
		return nil
	}
	if role == mysqld.RolePrimary {
		return fmt.Errorf("the data directory %s of the shard's primary is gone: put it back, or let another tablet reign: pelorus reparent emergency", a.srv.DataDir())
	}
	if newcomer := a.isNewcomer(ctx); d.Primary != "" && !newcomer {
		if err := errors.Join(a.memory.Learn(d.Term, ""), repl.LosesData(a.memory), a.memory.Change(func(s *memory.State) { s.Emptied = true })); err != nil {
			return err
		}
	}
	a.forgetServer()
	return a.srv.Initialise(ctx)
}

// isNewcomer says, once, that the tablet had neither a record nor data when this agent began.
func (a *Agent) isNewcomer(ctx context.Context) bool {
	select {
	case is := <-a.newcomer:
		return is
	case <-ctx.Done():
		return false
	}
}

// ensureSetup learns what the server is, and brings accounts and sidecar up to date: once, and when the name of the keyspace's
// database becomes known. After that it only looks whether the server is still set up.
func (a *Agent) ensureSetup(ctx context.Context) error {
	database := a.database()
	a.mu.Lock()
	known, granted := a.repl, a.granted
	a.mu.Unlock()
	if known != nil && granted == database {
		if time.Since(a.restored) < a.cfg.KeepInterval/2 { // a change of role need not wait for what was seen just now
			return nil
		}
		err := a.restoreSetup(ctx, known, database)
		if err == nil {
			a.restored = time.Now()
		}
		if dba.Errno(err) == accounts.ErrAccessDenied { // the account was changed, or the server has other data
			a.forgetServer()
		}
		return err
	}
	fl, missing, err := a.ways.Prepare(ctx, database)
	if missing != "" {
		a.log.Info("server_setup", "reason", missing)
	}
	if err != nil {
		return err
	}
	if err := a.rejoin.Started(ctx, fl); err != nil {
		return err
	}
	rp := repl.New(a.db, fl, a.creds, a.log).Adopted(a.srv == nil).Remember(a.memory)
	if a.srv != nil {
		rp.Identified(a.srv)
	}
	a.mu.Lock()
	a.repl, a.granted = rp, database
	a.mu.Unlock()
	a.reader.Use(fl)
	return nil
}

// converge gives the server the role that is its duty. A server that already has it is not touched.
func (a *Agent) converge(ctx context.Context, d duty.Duty) error {
	rp, err := a.currentRepl()
	if err != nil {
		return err
	}
	switch d.Task {
	case duty.Hold:
		return fmt.Errorf("the server keeps its role: %s", d.Why)
	case duty.Fence:
		if a.srv == nil && d.Primary == "" {
			// Somebody's server that applications use goes on as it is until it is its shard's primary, and when there is no such shard any more.
			a.setFence("")
			a.setOwn(topov1.TabletType_TABLET_TYPE_SPARE)
			a.setReady(false)
			return nil
		}
		a.setFence(d.Why)
		a.setOwn(topov1.TabletType_TABLET_TYPE_SPARE)
		a.redo.Stop()
		if err := rp.Fence(ctx); err != nil {
			return err
		}
		a.setReady(false)
		return nil
	case duty.Follow:
		return a.follow(ctx, rp, d)
	case duty.Reign:
		return a.reign(ctx, rp, d)
	}
	return fmt.Errorf("no such task: %d", d.Task)
}

func (a *Agent) follow(ctx context.Context, rp *repl.Repl, d duty.Duty) error {
	if rp.StepsBack(d.Term) {
		return nil
	}
	if err := a.ways.MayFollow(ctx); err != nil {
		return err
	}
	a.setFollower(d.Primary)
	source := repl.Source{Host: d.Host, Port: d.Port, Term: d.Term, Acks: d.Acks, HoldReceiver: a.memory.State().Held(d.Term), Aside: d.Aside}
	changed, err := rp.Follow(ctx, source)
	if err = errors.Join(err, rp.Settle(ctx, source)); err != nil {
		return err
	}
	if changed {
		a.log.Info("replication_set", "source", d.Primary, "host", d.Host, "port", d.Port, "term", d.Term, "acks", d.Acks)
	}
	a.setReady(true)
	if _, err := a.door.Set(ctx, rp.Flavor(), false); err != nil { // readers come to replicas of any shard
		return err
	}
	return a.rejoin.Followed(ctx, rp)
}

// setFollower notes that the server is closed, and of the type that its record says, or else a replica.
func (a *Agent) setFollower(primary string) {
	a.setFence("the shard's primary is " + primary)
	typ := topov1.TabletType_TABLET_TYPE_REPLICA
	if view, _ := a.shardView(); view != nil {
		switch t := view.Tablets[a.cfg.Alias].GetType(); t {
		case topov1.TabletType_TABLET_TYPE_PRIMARY, topov1.TabletType_TABLET_TYPE_UNSPECIFIED:
		default:
			typ = t
		}
	}
	a.setOwn(typ)
	a.redo.Stop()
}

// reign makes the server the writable primary of its term: at once if it was it before the agent's restart, else by
// finishing or repeating a promotion.
func (a *Agent) reign(ctx context.Context, rp *repl.Repl, d duty.Duty) error {
	open, err := rp.Reigns(ctx, d.Term)
	if err != nil {
		return err
	}
	if a.demoted(d.Term) { // meanwhile
		return fmt.Errorf("the reign of term %d was ended by a demotion: %w", d.Term, repl.ErrRefused)
	}
	a.lease.Seek(d.Term, open)
	if !open {
		if err := rp.Prepare(ctx); err != nil { // the lease comes meanwhile
			a.setFence(err.Error())
			a.setOwn(topov1.TabletType_TABLET_TYPE_PRIMARY)
			if errors.Is(err, repl.ErrTimeout) { // its next turn comes after the operations that wait
				a.look()
			}
			return err
		}
	}
	if err := a.proven(ctx, rp, d); err != nil {
		return err
	}
	if !open {
		a.setFence(fmt.Sprintf("the reign of term %d is being prepared", d.Term))
		if _, err := a.promote(ctx, rp, d); err != nil {
			return err
		}
		if err := a.open(ctx, rp, d); err != nil {
			return err
		}
	} else if changed, err := a.door.Set(ctx, rp.Flavor(), d.Closed); err != nil {
		return err
	} else if changed {
		a.log.Info("applications_admitted", "admitted", !d.Closed, "term", d.Term)
	}
	a.setFence("")
	a.setOwn(topov1.TabletType_TABLET_TYPE_PRIMARY)
	a.resolve(d)
	a.setReady(true)
	if !open {
		a.look() // what is left to do keeps nobody waiting who asks whether the server is open
		return nil
	}
	a.rejoin.Reigns(d.Term)
	if err := rp.ForgetSource(ctx); err != nil {
		return err
	}
	changed, err := rp.AdjustSemiSync(ctx, d.SemiSync, d.Never)
	if changed {
		a.log.Info("semi_sync_changed", "wanted", d.SemiSync, "term", d.Term)
	}
	if errors.Is(err, repl.ErrNoAckers) {
		return nil // it is the replicas that are not as they should be
	}
	return err
}

// promote makes the server a primary that is still closed.
func (a *Agent) promote(ctx context.Context, rp *repl.Repl, d duty.Duty) (position string, err error) {
	if err := a.rejoin.BeforeReign(ctx, rp, d.Term); err != nil { // then all that was cut off is saved, also what came back
		a.log.Warn("cut_off_not_noted", "term", d.Term, "error", err)
	}
	return rp.Promote(ctx, repl.Reign{Term: d.Term, Alias: a.cfg.Alias, Database: a.database(), SemiSync: d.SemiSync})
}

// open takes over what transactions across shards left behind, and lets applications in.
func (a *Agent) open(ctx context.Context, rp *repl.Repl, d duty.Duty) error {
	if err := a.memory.Learn(d.Term, ""); err != nil { // it may be under way
		return err
	}
	if err := a.redo.BeforeOpen(ctx, a.db); err != nil {
		return fmt.Errorf("take over the transactions across shards before opening: %w", err)
	}
	if err := a.proven(ctx, rp, d); err != nil {
		return err
	}
	// A demotion may have come while the server was being started or its locks taken; it waits for this operation's end.
	if a.demoted(d.Term) {
		return fmt.Errorf("the reign of term %d was ended by a demotion: %w", d.Term, repl.ErrRefused)
	}
	if _, err := a.door.Set(ctx, rp.Flavor(), d.Closed); err != nil {
		return err
	}
	if err := rp.Open(ctx); err != nil {
		return err
	}
	// The reign may have lapsed, and the server been fenced, in the middle of it.
	if err := a.proven(ctx, rp, d); err != nil {
		return err
	}
	a.log.Info("primary_opened", "term", d.Term, "semi_sync", d.SemiSync)
	return nil
}

// resolve lets transactions across shards be finished here, unless applications are kept out: then there are none.
func (a *Agent) resolve(d duty.Duty) {
	if d.Closed {
		a.redo.Stop()
	} else {
		a.redo.Start()
	}
}

func (a *Agent) demoted(term uint64) bool {
	return a.memory.State().Demoted(term)
}

func (a *Agent) setDetour(way *duty.Detour) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.detour = way
}

// resigned notes that the server is the primary no more, also where it is down and comes up closed.
func (a *Agent) resigned(term uint64) {
	a.setFence(fmt.Sprintf("the reign of term %d was ended by a demotion", term))
	a.setOwn(topov1.TabletType_TABLET_TYPE_SPARE)
}

// serverDown says that the server's process does not run, or is only coming up, and it comes up closed.
func (a *Agent) serverDown() bool {
	if a.srv == nil {
		return false // nothing is known of the process of an adopted server
	}
	_, err := a.srv.Find()
	return errors.Is(err, mysqld.ErrNotRunning) || a.vitals.Starting()
}

func (a *Agent) setReady(ready bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ready = ready
}

func (a *Agent) setFence(reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.fenceReason = reason
}

func (a *Agent) setOwn(t topov1.TabletType) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.own, a.decided = t, true
}

// shardView returns the last view and the keyspace's record; both may be nil.
func (a *Agent) shardView() (*topo.ShardView, *topov1.Keyspace) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.view, a.keyspace
}

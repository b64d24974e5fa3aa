package sim

import (
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// This file models how an agent kills, rewinds and restarts its server.

const (
	// A crashed primary stays down for failoverStartWait, or for failoverEndWait during a failover.
	// Once replaced, it waits up to newPrimaryWait for the new primary's position.
	failoverStartWait, failoverEndWait, newPrimaryWait = 2 * time.Second, 10 * time.Second, 15 * time.Second
	// restartAfterHangTimeouts is the number of hang timeouts after which a hung server is killed.
	restartAfterHangTimeouts = 5
)

// watchServer samples the server once per reportInterval, and kills it if it stays hung.
func (a *agent) watchServer() {
	s := a.server()
	if !s.Up() || !s.Paused() {
		a.silentFor = 0
		return
	}
	a.silentFor += reportInterval
	if a.silentFor > restartAfterHangTimeouts*leadership.HangTimeout(leadership.LeaseTTL) {
		s.crash()
	}
}

// stall returns the watchdog's verdict.
func (a *agent) stall() tabletv1.Stall {
	if a.silentFor > leadership.HangTimeout(leadership.LeaseTTL) {
		return tabletv1.Stall_STALL_HUNG
	}
	return tabletv1.Stall_STALL_NONE
}

func (a *agent) ensureServer(p *engine.Proc, primary, staleView bool) error {
	s, term := a.server(), a.view.shard.GetTerm()
	if s.Up() {
		if !s.waitResponsive(p, reconcileTimeout) {
			return errServerTimeout
		}
		return nil
	}
	if a.crashSeenAt == 0 {
		a.crashSeenAt = a.w.Now()
	}
	if a.tab.damaged {
		return errDown
	}
	if staleView || a.w.Now() < a.nextStart || a.w.Now() < a.tab.brokenUntil ||
		primary && (a.killedInTerm == term && a.disk.isDemoted(term) || a.awaitsFailover(p, term)) {
		return errDown
	}
	if !primary && a.mayRewind(term) {
		keep, err := a.survivingPrefix(p)
		if err != nil && a.w.Now()-a.crashSeenAt < newPrimaryWait {
			return err
		}
		if err == nil && s.canTrimTo(keep) {
			a.w.log("%s rewinds %d transactions", a.tab.alias, len(s.binlog)-keep)
			s.truncate(keep)
			s.renumber()
			a.w.rewinds++
		}
	}
	a.checkRelayLog(primary)
	a.disk.armed, a.nextStart = 0, a.w.Now()+restartDelay
	p.Sleep(serverStartDuration)
	if !s.Up() {
		s.start(primary)
	}
	a.crashSeenAt = 0
	return nil
}

// awaitsFailover reports whether a crashed primary stays down because it is about to be replaced.
func (a *agent) awaitsFailover(p *engine.Proc, term uint64) bool {
	elapsed := a.w.Now() - a.crashSeenAt
	peerDown := slices.ContainsFunc(a.w.tablets, func(t *tablet) bool {
		return a.peers[t].server.reachability == tabletv1.Contact_CONTACT_REFUSED
	})
	if a.disk.armed == 0 || elapsed >= failoverEndWait || elapsed >= failoverStartWait && peerDown {
		return false
	}
	if a.disk.isDemoted(term) || elapsed < failoverStartWait && a.semiSync() {
		return true
	}
	busy, err := a.w.topology(p).ReparentInProgress(ctx, keyspaceName, shardName)
	return err == nil && busy || a.view.shard.GetTerm() > term
}

// mayRewind reports whether a MySQL server last ran as the primary of a term before the given one.
func (a *agent) mayRewind(term uint64) bool {
	return !a.server().mariadb && !a.w.spec.RewindFails && a.disk.armed != 0 && a.disk.armed < term
}

// survivingPrefix returns how many transactions of the binlog are part of the current term.
func (a *agent) survivingPrefix(p *engine.Proc) (int, error) {
	var promotion gtid.Set
	if in := a.view.shard.GetPromotionPosition(); in.GetTerm() == a.view.shard.GetTerm() && a.w.spec.semiSync() {
		var err error
		if promotion, err = gtid.ParseSet(in.GetPosition()); err != nil {
			return 0, err
		}
	}
	history, err := a.primaryHistory(p)
	if err != nil && promotion.Empty() {
		return 0, err
	}
	log := a.server().binlog
	for _, t := range lacking(history, log) {
		if !promotion.Contains(gtid.Set{}.Add(sid(t.server), int64(t.seq))) {
			return slices.Index(log, t), nil
		}
	}
	return len(log), nil
}

// canTrimTo reports whether there are transactions after the first n, and none is committed.
func (s *server) canTrimTo(n int) bool { return s.visible <= n && n < len(s.binlog) }

// killIfRewindable kills a deposed primary whose waiting commits a rewind can roll back.
func (a *agent) killIfRewindable(p *engine.Proc, term uint64) error {
	s := a.server()
	if !a.mayRewind(term) || len(s.waiting) == 0 || a.view == nil || a.view.shard.GetTerm() != term {
		return nil
	}
	if keep, err := a.survivingPrefix(p); err == nil && s.canTrimTo(keep) {
		s.crash()
	}
	if !s.Up() {
		return errDown
	}
	return nil
}

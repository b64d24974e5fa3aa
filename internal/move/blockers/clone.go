package blockers

import (
	"context"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// waitingClonesQuery lists the sessions that have just warned of a clone's wait for a prepared
// transaction. MySQL repeats the warning every five seconds, and shows the wait nowhere else.
const waitingClonesQuery = "SELECT DISTINCT thread_id FROM performance_schema.error_log " +
	"WHERE error_code = 'MY-011975' AND prio = 'Warning' AND logged > NOW() - INTERVAL 10 SECOND"

// pageCopyLock returns the clones that wait for prepared transactions. They do so in their page
// copy, during which InnoDB builds no index.
func (s Search) pageCopyLock(ctx context.Context, all []process) heldLock {
	lock := heldLock{name: "the end of a clone's page copy"}
	if !slices.ContainsFunc(all, func(p process) bool { return p.cloning }) {
		return lock
	}
	rows, _ := s.Query(ctx, waitingClonesQuery) // optional, like the other sources of locks
	warned := slices.Concat(rows...)
	for _, p := range all {
		if p.cloning && slices.Contains(warned, strconv.FormatUint(p.id, 10)) {
			lock.holders = append(lock.holders, p.id)
		}
	}
	return lock
}

// DeadlockedClones returns the holders that are clones and can never finish. A MySQL clone waits
// for all prepared transactions, including one that must commit after the applier that the clone
// blocks. The server does not detect this cycle.
func (c Conflict) DeadlockedClones() (clones []Holder) {
	if !c.ByApplier || !c.hasPreparedFollower() {
		return nil
	}
	for _, p := range c.processes {
		if p.cloning && slices.ContainsFunc(c.Holders, func(h Holder) bool { return h.ID == p.id }) {
			clones = append(clones, c.search.holder(p))
		}
	}
	return clones
}

// hasPreparedFollower reports whether an applier waits for its turn to commit, and no running
// transaction can be what it waits for.
func (c Conflict) hasPreparedFollower() (found bool) {
	fl := c.search.Flavor
	for _, p := range c.processes {
		isBlocked := p.awaitsRows || fl.LockWaitOf(p.state) != flavor.NoLockWait || fl.MayAwaitPageCopy(p.state)
		switch {
		case !p.isApplier() || isBlocked:
		case fl.AwaitsCommitOrder(p.state):
			found = true
		case p.trx != "":
			return false
		}
	}
	return found
}

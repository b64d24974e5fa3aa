package admit

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// awaitReadLocks delays a write while the lock of any session pauses its keyspace, and DDL for as
// long as the lock is held. It then returns ErrRestart.
func (g *Gate) awaitReadLocks(st Statement) error {
	locks := g.cfg.ReadLocks
	// This is the only cost for a statement while the cluster has no lock.
	if !locks.MayHaveLocks() || st.Local || st.HoldsReadLock {
		return nil
	}
	if err := g.awaitTableLocks(st); err != nil || !st.Plan.Writes() {
		return err
	}
	writes := func(keyspace string) bool {
		isInKeyspace := func(name string) bool {
			database, _, _ := strings.Cut(name, ".")
			ks := st.Snapshot.KeyspaceOf(database)
			return ks != nil && ks.Name == keyspace
		}
		return slices.ContainsFunc(st.Plan.Databases, isInKeyspace) || slices.ContainsFunc(st.Plan.Tables, isInKeyspace)
	}

	var waited bool
	var err error
	switch {
	// The holder reads the definitions of tables as they are now, and not from its snapshot.
	case st.Plan.Class == plan.DDL && !st.Plan.Temporary:
		waited, err = g.awaitUnlocked(func(l readlock.Announced) bool { return writes(l.Keyspace) })
	// A transaction that has its connections goes on until COMMIT, since it may have row locks.
	case g.back.Tx.OnServers() && !g.back.Tx.Locked():
	case !g.hasAwaitedPause:
		waited, err = locks.AwaitWrites(g.back.WaitContext(), writes)
		g.hasAwaitedPause = waited
	}
	switch {
	case err != nil:
		return cmp.Or(g.back.Interrupted(), err)
	case waited: // the schema or the shards may have changed
		return ErrRestart
	}
	return nil
}

// awaitUnlocked waits for read locks as a server waits for a metadata lock.
func (g *Gate) awaitUnlocked(matches func(readlock.Announced) bool) (waited bool, _ error) {
	timeout, err := g.back.ReadTimeout("lock_wait_timeout")
	if err != nil {
		return false, err
	}
	timedOut := wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
	ctx, cancel := context.WithTimeoutCause(g.back.WaitContext(), timeout, timedOut)
	defer cancel()
	return g.cfg.ReadLocks.AwaitUnlocked(ctx, matches)
}

// awaitTableLocks delays a statement that could begin a transaction while another session
// acquires the locks of LOCK TABLES. It then returns ErrRestart.
func (g *Gate) awaitTableLocks(st Statement) error {
	mayBegin := st.Plan.Writes() || g.back.Tx.AwaitsServer()
	if !mayBegin || g.back.Tx.OnServers() || g.hasAwaitedTables {
		return nil
	}
	waited, err := g.cfg.ReadLocks.AwaitTableLocks(g.back.WaitContext(), st.Plan.Databases)
	g.hasAwaitedTables = waited
	switch {
	case err != nil:
		return cmp.Or(g.back.Interrupted(), err)
	case waited: // the schema or the shards may have changed
		return ErrRestart
	}
	return nil
}

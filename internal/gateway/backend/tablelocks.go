package backend

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// lockProbe asks a connection whether LOCK TABLES is in effect, which no status flag shows. It
// fails with errno.LockedTablesActive if so, and otherwise with errno.UnknownTable. It needs no
// privilege, and leaves the transaction alone.
const lockProbe = "HANDLER _pelorus_probe CLOSE"

// UnlockCommits reports whether UNLOCK TABLES commits the open transaction. It does so while tables
// are locked. On MySQL it also does after the last locked table has been dropped.
func (t *Txn) UnlockCommits() bool { return t.locked || t.unlockCommits }

// NoteKeysDisabled records whether the last DDL under the current LOCK TABLES was ALTER TABLE ...
// DISABLE KEYS, which a dump runs before it inserts the rows of a table.
func (t *Txn) NoteKeysDisabled(disabled bool) { t.keysDisabled = disabled }

// HasTableLocks reports whether the session has locked any table on a shard.
func (t *Txn) HasTableLocks(sh *discovery.Shard) bool {
	p := t.find(sh)
	return p != nil && p.tableLocks
}

// ProbeTableLock returns the server's error if LOCK TABLES is in effect on sh, and a statement
// cannot use a table of sh.Database under the given alias. It must be called between statements.
func (b *Backend) ProbeTableLock(sh *discovery.Shard, table, alias string) error {
	p := b.Tx.find(sh)
	if p == nil || !p.tableLocks {
		return nil
	}
	_, _, err := QueryAll(b.ctx, p.Conn, "SELECT 1 FROM "+value.Ident(sh.Database.DBName)+"."+value.Ident(table)+
		" AS "+value.Ident(alias)+" LIMIT 0", 1)
	b.noteFailure(p, nil) // with autocommit off, a transaction may have begun
	if errno.Is(err, errno.TableNotLocked) {
		return err
	}
	return nil // the statement itself meets any other error, and a lost connection
}

// releaseTableLocks does to the table locks what the start of a transaction does.
func (b *Backend) releaseTableLocks() error {
	b.Tx.unlockCommits = false
	if !b.Tx.locked {
		return nil
	}
	return b.UnlockTables()
}

// LockRelease is the way in which a statement may have ended LOCK TABLES on a server.
type LockRelease uint8

const (
	// ByDrop is for DDL. A server ends LOCK TABLES when it has dropped its last locked table. The
	// session's locks on other servers stay.
	ByDrop LockRelease = iota
	// ByLastDrop is for DDL that has dropped the last of the tables that the client has locked. The
	// locks that the gateway has added for them end too.
	ByLastDrop
	// ByStoredCode is for a procedure or block. If it has begun a transaction on its server, the
	// locks on the other servers end too.
	ByStoredCode
)

// SyncTableLocks asks the servers whether a statement has ended LOCK TABLES, and updates the
// session's state. It must be called between statements, while Tx.Locked is true.
func (b *Backend) SyncTableLocks(cause LockRelease) {
	t := &b.Tx
	anyReleased := false
	for _, p := range t.shardSessions {
		if !p.tableLocks {
			continue
		}
		// After any other error the locks still count, so CheckReservedConns reports their loss.
		if _, err := p.Conn.Exec(b.ctx, lockProbe); errno.Is(err, errno.UnknownTable) {
			p.tableLocks = false
			p.Conn.Dirty = true // on MySQL, its next UNLOCK TABLES would still commit
			anyReleased = true
		}
	}
	releasesAll := cause == ByLastDrop || cause == ByStoredCode && anyReleased
	for _, p := range slices.Clone(t.shardSessions) {
		if !releasesAll || !p.tableLocks {
			continue
		}
		if _, err := p.Conn.Exec(b.ctx, "UNLOCK TABLES"); err != nil {
			b.Drop(p)
			continue
		}
		p.tableLocks = false
		p.clearTxn() // the statement has committed implicitly
	}
	if slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool { return p.tableLocks }) {
		return
	}
	t.locked = false
	t.unlockCommits = cause != ByStoredCode && !b.cfg.MariaDB
	b.ReleaseIdleConns()
}

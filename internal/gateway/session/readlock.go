package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file has FLUSH TABLES WITH READ LOCK. Until UNLOCK TABLES, the session reads from the lock's
// snapshot, whatever transactions the client begins and ends. See package readlock.

// releaseWait is how long a snapshot that has missed the position of a lock waits for the message
// that the lock has ended. Another gateway can get that message first, and resume its writes.
const releaseWait = time.Second

// readLock is the lock that a session holds.
type readLock struct {
	*readlock.Lock
	// inTxn is true if the client has begun a transaction. It keeps the snapshot after the lock.
	inTxn bool
	// hasRead is true once a statement has read a table.
	hasRead bool
}

// lockSession implements readlock.Session.
type lockSession struct {
	s   *Session
	log binlogdump.Log
}

func (l lockSession) Announce(ctx context.Context, m *busv1.ReadLock) error {
	// This gateway must not depend on etcd to resume its own writes.
	if _, err := l.s.shared.Backend.ReadLocks.Apply(ctx, m); err != nil {
		return err
	}
	return errors.Join(bus.Notify(ctx, l.s.shared.Topo, m)...)
}

func (l lockSession) Locate(ctx context.Context, isUrgent bool) (*binlogv1.LocateResponse, error) {
	return l.s.shared.Binlogs.Locate(ctx, l.log, isUrgent)
}

func (l lockSession) Snapshot() (map[string]uint64, error) {
	return l.s.back.BeginSnapshot(l.log.Keyspace)
}

func (l lockSession) Rollback() { l.s.back.Rollback() }

// isGlobalReadLock reports whether a FLUSH statement locks all tables.
func isGlobalReadLock(sql []byte, mode parse.Mode) bool {
	var words []string
	for _, token := range parse.Lexemes(sql, mode) {
		if !slices.Contains([]string{"LOCAL", "NO_WRITE_TO_BINLOG", ";"}, token.Word) {
			words = append(words, token.Word)
		}
	}
	return slices.Equal(words, []string{"FLUSH", "TABLES", "WITH", "READ", "LOCK"}) ||
		slices.Equal(words, []string{"FLUSH", "TABLE", "WITH", "READ", "LOCK"})
}

// takeReadLock runs FLUSH TABLES WITH READ LOCK on the keyspace of a log.
func (s *Session) takeReadLock(log binlogdump.Log) error {
	switch {
	case !s.user.account.Grants.On(log.Keyspace, "").Has(grant.Reload):
		return errcode.New(errcode.PrivilegeNeeded, grant.Reload.String())
	case s.readLock != nil:
		return nil
	case s.back.Tx.Locked():
		return wire.Errorf(errno.LockedTablesActive,
			"Can't execute the given command because you have active locked tables or an active transaction")
	case !s.back.Route.Scope.Primary():
		return errcode.New(errcode.Unsupported, "a read lock on replicas", "dump from the primaries")
	}
	timeout, err := s.back.ReadTimeout("lock_wait_timeout")
	if err != nil {
		return err
	}
	if err := s.back.Commit(); err != nil {
		return err
	}

	// MariaDB allows a timeout of zero.
	timeout = min(max(timeout, time.Second), readlock.MaxAcquireTime)
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), timeout)
	defer cancel()
	lock, err := readlock.Acquire(ctx, lockSession{s, log}, log.Keyspace, s.user.account.Name.SQL())
	if err != nil {
		// The cause is not wrapped, because some would make the statement start again.
		return cmp.Or(s.back.Interrupted(), error(errcode.New(errcode.NoReadLock, log.Keyspace, err.Error())))
	}
	s.readLock = &readLock{Lock: lock}
	s.back.Tx.SetLogPosition(log.Keyspace, lock.Position)
	s.back.Tx.KeepSnapshot(true)
	s.addConditions("Warning", errcode.New(errcode.ReadLockExpires, log.Keyspace, readlock.MaxPause))
	return nil
}

// releaseReadLock ends the session's lock, if it has one. It reports whether writes had resumed.
func (s *Session) releaseReadLock() (hadResumed bool) {
	l := s.readLock
	if l == nil {
		return false
	}
	s.readLock = nil
	s.back.Tx.KeepSnapshot(false)
	paused, hadResumed := l.Release(s.ctx)
	s.log.Info("read lock released", "user", s.user.login.User, "keyspace", l.Keyspace,
		"transactions", l.Position.GetTransactions(), "writes_paused", paused.Round(time.Millisecond))
	return hadResumed
}

// lockUnderReadLock runs LOCK TABLES or UNLOCK TABLES while the session has a read lock.
func (s *Session) lockUnderReadLock(st *parse.LockTablesStmt) error {
	switch {
	case st.Write:
		return readLockConflict()
	case !st.Unlock: // the snapshot cannot change, and a server would end it
		return nil
	}
	l := s.readLock
	hadResumed := s.releaseReadLock()
	if l.inTxn || !s.back.Tx.Autocommit {
		return nil
	}
	s.back.Rollback()
	// The client has relied on the lock to stop writes, as for a copy by another connection.
	if hadResumed && !l.hasRead {
		return errcode.New(errcode.ReadLockExpires, l.Keyspace, readlock.MaxPause)
	}
	return nil
}

func readLockConflict() error {
	return wire.Errorf(errno.ReadLockConflict, "Can't execute the query because you have a conflicting read lock")
}

// admitUnderReadLock checks a statement of a session that has a read lock.
func (s *Session) admitUnderReadLock(st *statement) error {
	if x, ok := st.tree.(*parse.LockTablesStmt); ok && x.Unlock {
		return nil
	}
	// An error has rolled the transaction back. Any later read would be beyond the position.
	if !s.back.Tx.KeepsSnapshot() {
		return errcode.New(errcode.NoSnapshot, "that of the read lock was lost; run UNLOCK TABLES")
	}
	if st.local {
		_, loadsRows := st.tree.(*parse.LoadDataStmt)
		if loadsRows || ddl.DatabaseStatement(st.tree) != nil {
			return readLockConflict()
		}
		return nil
	}
	if st.plan.Writes() {
		return readLockConflict()
	}
	readsRows := st.plan.Class == plan.Read && len(st.plan.Tables) > 0
	s.readLock.hasRead = s.readLock.hasRead || readsRows
	return nil
}

// startTxn runs BEGIN. A consistent snapshot must be at the position of each read lock that another
// session of the user holds, because that is how mydumper gives its connections the same rows.
func (s *Session) startTxn(st *parse.TxnStmt) error {
	if s.readLock != nil {
		s.readLock.inTxn = true
		return nil
	}
	var locks []readlock.Announced
	registry := s.shared.Backend.ReadLocks
	// The locks are listed first, so that their transactions are visible to the snapshot.
	if st.Snapshot && registry.MayHaveLocks() && s.back.Route.Scope.Primary() {
		locks = registry.GrantedTo(s.user.account.Name.SQL())
	}
	if err := s.back.StartTxn(st); err != nil || len(locks) == 0 {
		return err
	}
	log, err := s.binlog.Choose()
	if err != nil || !s.back.Tx.HasSnapshot() {
		return nil // the session cannot be part of a dump of that keyspace
	}
	for _, lock := range locks {
		if lock.Keyspace != log.Keyspace {
			continue
		}
		if err := s.joinReadLock(log, lock); err != nil {
			s.back.Rollback()
			return cmp.Or(s.back.Interrupted(), err)
		}
	}
	return nil
}

// joinReadLock returns an error if the new snapshot is not at the position of a lock that is held.
func (s *Session) joinReadLock(log binlogdump.Log, lock readlock.Announced) error {
	terms, err := s.back.IncludeInSnapshot(log.Keyspace)
	if err != nil {
		return errcode.New(errcode.ReadLockMissed, log.Keyspace, err.Error())
	}
	locating, cancel := context.WithTimeout(s.back.WaitContext(), readlock.MaxPause)
	defer cancel()
	end, missed := s.shared.Binlogs.Locate(locating, log, true)
	if missed == nil {
		missed = readlock.Verify(*lock.Transactions, terms, end)
	}
	if missed == nil {
		s.back.Tx.SetLogPosition(log.Keyspace, end.GetPosition())
		return nil
	}

	// A program keeps its lock until all its snapshots have begun. So if the lock ends first, this
	// snapshot has nothing to do with it.
	releasing, cancel := context.WithTimeout(s.back.WaitContext(), releaseWait)
	defer cancel()
	isSame := func(other readlock.Announced) bool { return other.ID == lock.ID }
	if _, err := s.shared.Backend.ReadLocks.AwaitUnlocked(releasing, isSame); err != nil {
		return errcode.New(errcode.ReadLockMissed, log.Keyspace, missed.Error())
	}
	return nil
}

package backend

import (
	"bytes"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// HasCreatedTemporary reports whether the session holds a connection on which it may have created a
// temporary table. No query may be running.
func (t *Txn) HasCreatedTemporary() bool {
	return slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool { return p.tempTables })
}

func (p *ShardSession) mayHaveTemporary() bool { return p.tempTables || p.tempTablesOfCode }

// MayHaveUnknownTemporary reports whether code that a server has run may have left a temporary
// table, whose name the gateway has not seen.
func (t *Txn) MayHaveUnknownTemporary() bool {
	return slices.ContainsFunc(t.shardSessions, func(p *ShardSession) bool { return p.tempTablesOfCode })
}

// DropTemporaryTables closes the connections that may have any, and rolls the transaction back. The
// session then ends with its next command; see CheckReservedConns. No query may be running.
func (b *Backend) DropTemporaryTables() {
	if !slices.ContainsFunc(b.Tx.shardSessions, (*ShardSession).mayHaveTemporary) {
		return
	}
	for _, p := range slices.Clone(b.Tx.shardSessions) {
		if p.mayHaveTemporary() {
			b.Drop(p)
		}
	}
	b.stateLost.Store(true)
	b.Rollback()
}

// HasTemporary reports whether the session has a temporary table of that name on any shard of a
// database. It sends no query to a connection that cannot have one.
func (b *Backend) HasTemporary(database, table string) (bool, error) {
	db := b.Route.Snapshot().Databases[database]
	if db == nil || !slices.ContainsFunc(b.Tx.shardSessions, (*ShardSession).mayHaveTemporary) {
		return false, nil
	}
	for _, sh := range db.Shards {
		if definition, err := b.ShowTemporary(sh, table); definition != nil || err != nil {
			return definition != nil, err
		}
	}
	return false, nil
}

// ShowTemporary returns the CREATE statement of a temporary table that the session has on sh, or
// nil if it has none of that name in sh.Database. Servers offer no list of such tables.
func (b *Backend) ShowTemporary(sh *discovery.Shard, table string) ([]byte, error) {
	p := b.Tx.find(sh)
	if p == nil || !p.mayHaveTemporary() {
		return nil, nil
	}
	// For a permanent table, the query can wait for a metadata lock.
	b.track(p.Conn, true)
	_, rows, err := QueryAll(b.ctx, p.Conn,
		"SHOW CREATE TABLE "+value.Ident(sh.Database.DBName)+"."+value.Ident(table), 1)
	b.track(p.Conn, false)
	b.noteFailure(p, nil) // with autocommit off, a transaction may have begun
	switch {
	case err != nil && isConnBroken(err):
		b.Drop(p)
		// The cause is kept as text, because it is not a response to the client's statement.
		return nil, errcode.Wrap(errcode.SessionLost, errors.New(err.Error()))
	case errno.Is(err, errno.Interrupted):
		return nil, b.orInterrupted(err)
	// A temporary table needs no privilege and no lock, so any other error shows that there is
	// none.
	case err != nil, len(rows) == 0 || len(rows[0]) < 2:
		return nil, nil //nolint:nilerr // see above
	}
	statement := withoutZeros(rows[0][1])
	if !bytes.HasPrefix(statement, []byte("CREATE TEMPORARY ")) {
		return nil, nil
	}
	return statement, nil
}

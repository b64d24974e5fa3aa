package backend

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// ForServer translates database names in sql to their names on the servers. Plans contain only
// the clients' names, so every statement must pass through it exactly once.
func (b *Backend) ForServer(sh *discovery.Shard, sql []byte) ([]byte, error) {
	if shadow := b.cfg.Shadow; shadow != nil {
		var err error
		if sql, err = shadow.Apply(sql, b.Mode, sh.Database.Name, b.cfg.Targets.Current().Catalog); err != nil {
			return nil, err
		}
	}
	d := sh.Keyspace.Renamed
	if !d.Affects(sql) {
		return sql, nil
	}
	return d.Translate(sql, b.Mode, func(table string) (names []string, err error) {
		// The columns of information_schema differ between versions, so a server lists them.
		c, err := (&Statement{b: b}).scratchConn(b.WaitContext(), Target{sh, plan.HealthyShard}, b.connectScratch)
		if err != nil {
			return nil, err
		}
		defer b.release(c)
		// With autocommit off, the query may begin a transaction.
		c.Dirty = c.Dirty || !b.Tx.Autocommit
		cols, _, err := QueryAll(b.ctx, c, "SELECT * FROM information_schema."+value.Ident(table)+" LIMIT 0", 0)
		for i := range cols {
			names = append(names, cols[i].Name)
		}
		return names, err
	})
}

// mayEnter reports whether the user's server account can have db as its default database.
func (b *Backend) mayEnter(db *discovery.Database) bool {
	bound := b.binding(db.Keyspace.Name)
	if bound != nil && db.OnSource() {
		return bound.account.Grants.Sees(db.Name)
	}
	// The server account also has the privileges that the gateway needs for the user's statements,
	// such as those on the copies of a reference table.
	return bound == nil || bound.server.Sees(db.Name)
}

// mayEnterAs is mayEnter for the identity of the user or of the definer of the running code.
func (b *Backend) mayEnterAs(id *pool.Identity, db *discovery.Database) bool {
	if b.definer != nil && id.User == b.definer.Name.SQL() {
		return b.definerBinding(db.Keyspace.Name).server.Sees(db.Name)
	}
	return b.mayEnter(db)
}

// defaultDatabase returns the default database for a statement on db that runs as id.
func (b *Backend) defaultDatabase(db *discovery.Database, id *pool.Identity) pool.Database {
	// Expressions and named locks need no privilege, and a procedure reaches a lookup table.
	isUser := id != nil && id.User != ""
	if isUser && !b.mayEnterAs(id, db) {
		return pool.NoDatabase()
	}
	return db.OnServers()
}

// selectDatabase makes db the default database of a connection that the session holds. If the
// connection is lost, the transaction is aborted. ctx bounds the wait for the user's grants.
func (b *Backend) selectDatabase(ctx context.Context, p *ShardSession, db *discovery.Database) error {
	if p.Conn.IsIn(b.defaultDatabase(db, p.Conn.Identity())) {
		return nil
	}
	enter := func(id *pool.Identity) error {
		// In MySQL this waits for DROP DATABASE, so KILL must be able to reach it.
		b.track(p.Conn, true)
		defer b.track(p.Conn, false)
		return p.Conn.Select(b.ctx, b.defaultDatabase(db, id))
	}
	var err error
	if ep := cmp.Or(p.endpoint, p.shard.Primary); ep != nil {
		err = b.awaitAccount(ctx, ep, b.identity, enter) // the database may be newer than the grants
	} else {
		err = enter(p.Conn.Identity())
	}
	// A refusal leaves the transaction as it was.
	if err == nil || errcode.Has(err, errcode.AccountNotReady) || !isConnBroken(err) {
		return err
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	b.Drop(p)
	err = errcode.Wrap(errcode.TxnRolledBack, err, p.LossReason())
	b.abortErr = cmp.Or(b.abortErr, err)
	return err
}

// noteDatabases records the databases of a statement that is about to run on p through sh. The
// caller must hold txMu if other queries may be running.
func (b *Backend) noteDatabases(p *ShardSession, sh *discovery.Shard) {
	if !p.mayBeInTxn() {
		p.topology = cmp.Or(p.chosenIn, b.cfg.Targets.Current())
	}
	p.database = sh.Database.DBName
	p.noteUse(sh.Database)
	for _, db := range b.Route.Databases() {
		if db.On(sh) != nil {
			p.noteUse(db)
		}
	}
}

func (p *ShardSession) noteUse(db *discovery.Database) {
	// A dump of thousands of databases uses one after the other, so the last is the likeliest.
	for _, other := range slices.Backward(p.used) {
		if other.Name == db.Name {
			return
		}
	}
	p.used = append(p.used, db)
}

// movedDuringTxn returns a database whose move keeps the transaction on p from running a statement
// on sh, or nil.
func (b *Backend) movedDuringTxn(p *ShardSession, sh *discovery.Shard) *discovery.Database {
	if !p.mayBeInTxn() || p.topology == nil || p.topology.Layout == b.cfg.Targets.Current().Layout {
		return nil
	}
	// The locks stayed behind, and the new home would show later commits.
	if db := b.departed(p.used); db != nil && !p.unused {
		return db
	}
	if !p.shard.Is(sh) {
		return nil
	}
	// The transaction's snapshot of this shard may be older than the rows that have arrived, so the
	// tables would look empty.
	for _, db := range append([]*discovery.Database{sh.Database}, b.Route.Databases()...) {
		if before := p.topology.Databases[db.Name]; before != nil && hasMoved(before, db) {
			return db
		}
	}
	return nil
}

// departed returns one of the databases that has moved since its snapshot, or nil.
func (b *Backend) departed(databases []*discovery.Database) *discovery.Database {
	for _, db := range databases {
		if now := b.cfg.Targets.Current().Databases[db.Name]; now != nil && hasMoved(db, now) {
			return db
		}
	}
	return nil
}

// hasMoved reports whether a database has been moved to another shard between two snapshots. That
// excludes a reshard, which keeps the home, and a new database of the same name.
func hasMoved(before, after *discovery.Database) bool {
	if before.OnSource() || after.OnSource() {
		return after.ChangedSides(before)
	}
	if before.Record.GetId() != after.Record.GetId() || bytes.Equal(before.Home(), after.Home()) {
		return false
	}
	from, to := before.HomeShard(), after.HomeShard()
	return from == nil || to == nil || !from.Is(to)
}

// InSessionDatabase returns the value of the session's database for the physical shard sh, or sh if
// that database is not there. It is for work that needs the shard but none of its databases, and
// saves changing the default database.
func (b *Backend) InSessionDatabase(snap *discovery.Snapshot, sh *discovery.Shard) *discovery.Shard {
	if db := snap.Databases[b.Route.Scope.Database]; db != nil {
		return cmp.Or(db.On(sh), sh)
	}
	return sh
}

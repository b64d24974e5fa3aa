package backend

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// textFor returns the text that runs q on c, which is to sh. A statement on a lookup table or on
// the other table of a foreign key goes through a procedure if the connection's account lacks the
// privileges for it. The connection decides, not the session, because the grants can change while a
// query waits for one.
func (b *Backend) textFor(c *pool.Conn, sh *discovery.Shard, q exec.Query) []byte {
	if !needsProcedure(c.Identity(), sh, q) {
		return q.SQL
	}
	return redo.CallStatement(c.Pool().RecordKey(), c.ConnectionID(), b.portable(sh, q), q.Write || q.Lock)
}

// portable returns q in the form that redo.CallStatement requires.
func (b *Backend) portable(sh *discovery.Shard, q exec.Query) []byte {
	if q.Lookup != nil {
		return q.Lookup.Portable(sh.Database.DBName, b.Settings.Charset())
	}
	return q.SQL
}

func needsProcedure(id *pool.Identity, sh *discovery.Shard, q exec.Query) bool {
	table := q.Linked
	if q.Lookup != nil {
		table = q.Lookup.Table.Name
	}
	if table == "" || id == nil {
		return false
	}
	isGuarded := func(name string) bool { return id.Guarded.Has(sh.Keyspace.Name, sh.Database.Name, name) }
	return isGuarded(table) || slices.ContainsFunc(q.AlsoLinked, isGuarded)
}

// HasPrivilegeOn implements dml.Session.
func (r *Statement) HasPrivilegeOn(database, table string) bool {
	account := r.b.account.Load()
	return account == nil || account.Grants.On(database, table)&grant.TableLevel != 0
}

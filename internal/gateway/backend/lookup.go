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
	if !needsProcedure(c, sh, q) {
		return q.SQL
	}
	sql := q.SQL
	if q.Lookup != nil {
		sql = q.Lookup.Portable(sh.Database.DBName, b.Settings.Charset())
	}
	return redo.CallStatement(c.Pool().RecordKey(), c.ConnectionID(), sql, q.Write || q.Lock)
}

func needsProcedure(c *pool.Conn, sh *discovery.Shard, q exec.Query) bool {
	table := q.Linked
	if q.Lookup != nil {
		table = q.Lookup.Table.Name
	}
	if table == "" || c.Identity() == nil {
		return false
	}
	isGuarded := func(name string) bool { return c.Identity().Guarded.Has(sh.Keyspace.Name, sh.Database.Name, name) }
	return isGuarded(table) || slices.ContainsFunc(q.AlsoLinked, isGuarded)
}

// HasPrivilegeOn implements dml.Session.
func (r *Statement) HasPrivilegeOn(database, table string) bool {
	account := r.b.account.Load()
	return account == nil || account.Grants.On(database, table)&grant.TableLevel != 0
}

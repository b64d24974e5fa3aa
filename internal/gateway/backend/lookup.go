package backend

import (
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// textFor returns the text that runs q on c, which is to sh. A statement on a lookup table goes
// through a procedure if the connection's account lacks the privileges for it. The connection
// decides, not the session, because the grants can change while a query waits for one.
func (b *Backend) textFor(c *pool.Conn, sh *discovery.Shard, q exec.Query) []byte {
	if !needsProcedure(c, sh, q) {
		return q.SQL
	}
	sql := q.Lookup.Portable(sh.Database.DBName, b.Settings.Charset())
	return redo.CallStatement(c.Pool().RecordKey(), c.ConnectionID(), sql, q.Write || q.Lock)
}

func needsProcedure(c *pool.Conn, sh *discovery.Shard, q exec.Query) bool {
	if q.Lookup == nil || c.Identity() == nil {
		return false
	}
	return c.Identity().Guarded.Has(sh.Keyspace.Name, sh.Database.Name, q.Lookup.Table.Name)
}

package backend

import (
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// DatabaseOf returns the names of a database for clients and for servers.
func DatabaseOf(db *discovery.Database) rewrite.Database {
	return rewrite.Database{Name: db.Name, DBName: db.DBName}
}

// ForServer translates database names in sql to their names on the servers. Plans contain only
// the clients' names, so every statement must pass through it exactly once.
func (b *Backend) ForServer(sh *discovery.Shard, sql []byte) ([]byte, error) {
	d := DatabaseOf(sh.Database)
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

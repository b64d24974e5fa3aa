package undolog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// formerKeys returns the remote foreign keys that may have been this server's own when it ran the
// transaction. The binlog has the rows of a gateway's cascade, but not those of the server's. from
// is a position before the transaction. See cascades.Elsewhere for matter.
func (r *partReader) formerKeys(
	conn *client.Conn, from gtid.Position, matter func([]cascades.Key) bool,
) ([]cascades.Key, error) {
	keys, err := r.remoteKeys()
	if err != nil {
		return nil, fmt.Errorf("read the remote foreign keys: %w", err)
	}
	if !matter(keys) {
		return nil, nil
	}
	suspects, err := r.databasesThatLostKeys(conn, from)
	if err != nil {
		return nil, fmt.Errorf("search the binlog for dropped foreign keys: %w", err)
	}
	// This binlog does not show what has happened to a database after it has moved.
	for database := range r.successors {
		suspects[strings.ToLower(database)] = true
	}
	return slices.DeleteFunc(keys, func(k cascades.Key) bool {
		return !suspects[strings.ToLower(k.ChildDatabase)] && !suspects[strings.ToLower(k.ParentDatabase)]
	}), nil
}

// remoteKeys returns the keys that gateways enforce now. A database of another keyspace keeps the
// name that clients use.
func (r *partReader) remoteKeys() (keys []cascades.Key, _ error) {
	vschemas, err := r.cfg.VSchemas(r.ctx)
	if err != nil {
		return nil, err
	}
	onServer := map[string]string{}
	for dbName, name := range r.req.GetDatabases() {
		onServer[name] = dbName
	}
	for _, db := range vschemas.Databases() {
		dbName := cmp.Or(onServer[db.Name], db.Name)
		for _, t := range db.Tables() {
			for _, k := range t.ForeignKeys {
				key := cascades.Key{ForeignKey: k.ForeignKey, ChildDatabase: dbName, ChildTable: t.Name}
				key.ParentDatabase = cmp.Or(onServer[k.ParentDatabase], k.ParentDatabase, dbName)
				keys = append(keys, key)
			}
		}
	}
	return keys, nil
}

// databasesThatLostKeys returns the databases, in lower case, in which the server has dropped a
// foreign key after the transaction. It ignores which key, because a later RENAME TABLE can change
// the names of both the key and its table.
func (r *partReader) databasesThatLostKeys(conn *client.Conn, from gtid.Position) (map[string]bool, error) {
	end, err := dump.End(r.ctx, conn)
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	isLater := false
	skipRows := func(none struct{}, _ *event.Rows) (struct{}, int, error) { return none, 0, nil }
	visit := func(txn *tailer.Txn[struct{}]) error {
		if !isLater {
			isLater = r.isWanted(txn.ID)
			return nil
		}
		for _, s := range txn.Statements {
			for _, database := range dropsKeysIn(s) {
				found[strings.ToLower(database)] = true
			}
		}
		return nil
	}
	restart := func() error {
		isLater = false
		return nil
	}
	return found, scan(r.ctx, r.Service, tailer.Config[struct{}]{From: from, Decode: skipRows}, end, visit, restart)
}

// dropsKeysIn returns the databases in which a logged statement may have dropped a foreign key.
func dropsKeysIn(s tailer.Statement) (databases []string) {
	parsed, err := parse.Parse([]byte(s.Text), s.Mode())
	if err != nil && move.Mentions(s.Text, "FOREIGN") {
		return []string{s.Database}
	}
	x, isDDL := parsed.(*parse.DDLStmt)
	if !isDDL {
		return nil
	}
	dropsKey := slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		drop, ok := clause.(*parse.DropClause)
		return ok && drop.Part == parse.PartForeignKey
	})
	for _, t := range x.Tables {
		switch {
		case dropsKey:
			databases = append(databases, cmp.Or(t.Schema.Name, s.Database))
		case x.Verb == "DROP" && x.Object == "DATABASE": // it may have moved away and returned
			databases = append(databases, t.Name.Name)
		}
	}
	return databases
}

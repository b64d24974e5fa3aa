package undolog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// formerKeys returns the foreign keys that this server may have had when it ran the transaction,
// and that the recorder of cascades may not know. from is a position before the transaction. See
// cascades.Elsewhere for matter.
func (r *partReader) formerKeys(
	conn *client.Conn, from gtid.Position, matter func([]cascades.Key) bool,
) ([]cascades.Key, error) {
	later := sync.OnceValues(func() (losses, error) { return r.laterLosses(conn, from) })
	// The binlog has the rows of a gateway's cascade, but the key may have been the server's then.
	remote, err := r.remoteKeys()
	if err != nil {
		return nil, fmt.Errorf("read the remote foreign keys: %w", err)
	}
	unread, err := r.unreadKeys(conn, later)
	if err != nil {
		return nil, fmt.Errorf("search the binlog for new foreign keys: %w", err)
	}
	if !matter(slices.Concat(remote, unread)) {
		return nil, nil
	}
	lost, err := later()
	if err != nil {
		return nil, fmt.Errorf("search the binlog for dropped foreign keys: %w", err)
	}
	remote = slices.DeleteFunc(remote, func(k cascades.Key) bool { return !lost.inDatabaseOf(k) })
	// The server would still have a key that no later statement has touched.
	unread = slices.DeleteFunc(unread, func(k cascades.Key) bool { return !lost.mayInclude(k) })
	return slices.Concat(remote, unread), nil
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

// losses describes the statements after which a server may no longer show a foreign key as it was.
// All names are in lower case.
type losses struct {
	// databases have lost a key. It does not matter which, because RENAME TABLE can change the
	// names of both the key and its table.
	databases map[string]bool
	// tables were dropped, replaced, renamed or altered.
	tables map[tableName]bool
}

func (l losses) add(s tailer.Statement) {
	for _, database := range dropsKeysIn(s) {
		l.databases[strings.ToLower(database)] = true
	}
	x := ddlOf(s)
	if x == nil || x.Object != "TABLE" {
		return
	}
	if x.OrReplace || slices.Contains([]string{"DROP", "RENAME", "ALTER"}, x.Verb) {
		for _, t := range x.Tables {
			l.tables[tableName{cmp.Or(t.Schema.Name, s.Database), t.Name.Name}.folded()] = true
		}
	}
}

func (l losses) inDatabaseOf(k cascades.Key) bool {
	return l.databases[strings.ToLower(k.ChildDatabase)] || l.databases[strings.ToLower(k.ParentDatabase)]
}

func (l losses) mayInclude(k cascades.Key) bool {
	return l.inDatabaseOf(k) || l.tables[childOf(k).folded()] || l.tables[parentOf(k).folded()]
}

// laterLosses reads the binlog from the transaction to its end.
func (r *partReader) laterLosses(conn *client.Conn, from gtid.Position) (losses, error) {
	found := losses{databases: map[string]bool{}, tables: map[tableName]bool{}}
	// This binlog does not show what has happened to a database after it has moved.
	for database := range r.successors {
		found.databases[strings.ToLower(database)] = true
	}
	end, err := dump.End(r.ctx, conn)
	if err != nil {
		return found, err
	}
	return found, r.eachStatement(from, r.end, end, found.add)
}

func skipRows(none struct{}, _ *event.Rows) (struct{}, int, error) { return none, 0, nil }

// eachStatement visits the statements between two coordinates once. from must not follow the first.
func (r *partReader) eachStatement(
	from gtid.Position, after, end event.Coordinates, visit func(tailer.Statement),
) error {
	cfg := tailer.Config[struct{}]{From: from, Decode: skipRows}
	seen := after
	return scan(r.ctx, r.Service, cfg, end, func(txn *tailer.Txn[struct{}]) error {
		// A large CREATE TABLE ... SELECT has its statement in a part that has no end yet.
		if !txn.More && !seen.Before(txn.End()) {
			return nil
		}
		for _, s := range txn.Statements {
			visit(s)
		}
		if !txn.More {
			seen = txn.End()
		}
		return nil
	}, func() error { return nil })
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

package trash

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// A replica of the merged binlog enforces the foreign keys of logged rows before the server does.
// If a parent row were deleted in between, the replica would stop, or run the cascade alone.
// A guard table prevents that. It has the values of one foreign key of the kept rows, and a key to
// the same parent without any action. Unlike a lock, it lasts through a crash or a failover.

const (
	// factGuards is set once a shard may have guard tables. It has the name of an empty table that
	// a shard gets when all of them are in force. The name is random, because a workflow that was
	// lost with the topology may have left the guards of other tables.
	factGuards = "guards"
	// guardSettings has a short timeout because MySQL locks a parent exclusively to create or drop
	// its child, and the parent's readers wait behind that request.
	guardSettings = rowSettings + ", lock_wait_timeout = 3 /*!80400 , restrict_fk_on_non_standard_key = OFF */"
)

// guardDatabase has the guard tables. The holding database could be purged while they are needed.
func (r restore) guardDatabase() string { return r.holdingDatabase() + trash.GuardSuffix }

// guard describes a guard table on one shard.
type guard struct {
	// child is the kept table that has key.
	child string
	key   *parse.ForeignKeyDef
	// parentDatabase is where the parent's rows are now.
	parentDatabase string
}

func (g guard) parent() string {
	return value.Ident(g.parentDatabase) + "." + value.Ident(g.key.Parent.Name.Name)
}

// guardParents makes the servers refuse to delete the parents of the kept rows, or to change their
// keys, until dropGuards.
func (l logging) guardParents(ctx context.Context, tables []loggedTable) error {
	if l.newName != "" { // a copy has no foreign keys
		return nil
	}
	guards := make([][]guard, len(l.conns))
	err := fanout.All(fanout.Shards, l.conns, func(shard int, _ *client.Conn) (err error) {
		guards[shard], err = l.planGuards(ctx, shard, tables)
		return err
	})
	if err != nil || len(slices.Concat(guards...)) == 0 {
		return err
	}
	complete, isSet := l.work.Facts().Text(factGuards)
	if !isSet {
		complete = "_complete_" + strings.ToLower(rand.Text())
	}
	if err := cmp.Or(l.work.Set(factGuards, workflow.Text(complete)), l.work.Save(ctx)); err != nil {
		return err
	}
	return fanout.All(fanout.Shards, guards, func(shard int, own []guard) error {
		return l.createGuards(ctx, l.conns[shard], own, complete)
	})
}

// planGuards returns a guard for each foreign key that a shard's kept rows are going to have.
func (l logging) planGuards(ctx context.Context, shard int, tables []loggedTable) (guards []guard, _ error) {
	for _, t := range tables {
		if !t.hasKeptRows(shard) {
			continue
		}
		// A truncated table keeps the keys that it has now, and a dropped one gets its old ones.
		text := string(t.copies[shard].GetDefinition())
		if t.liveTypes[shard] != "" {
			query := "SHOW CREATE TABLE " + value.Ident(l.db.DBName) + "." + value.Ident(t.into)
			if err := l.conns[shard].EachRow(ctx, query, func(row []string) { text = row[1] }); err != nil {
				return nil, err
			}
		}
		def, err := ddl.ParseDefinition(text)
		if err != nil {
			return nil, err
		}
		for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](def.Elements) {
			database, parent := cmp.Or(key.Parent.Schema.Name, l.db.DBName), key.Parent.Name.Name
			isKeptParent := func(other loggedTable) bool { return other.name == parent && other.hasKeptRows(shard) }
			// Such a parent can return before its child. The guard's key follows the rename.
			if database == l.db.DBName && slices.ContainsFunc(tables, isKeptParent) {
				database = l.holdingDatabase()
			}
			guards = append(guards, guard{t.name, key, database})
		}
	}
	return guards, nil
}

// createGuards gives a shard its guard tables, unless an earlier attempt has completed them.
func (l logging) createGuards(ctx context.Context, conn *client.Conn, guards []guard, completeTable string) error {
	database := value.Ident(l.guardDatabase())
	complete := database + "." + value.Ident(completeTable)
	if _, _, err := conn.QueryAll(ctx, "SELECT 1 FROM "+complete); !errno.IsMissingTable(err) {
		return err
	}
	// The shard has logged no row yet, so nothing depends on the tables of an earlier attempt.
	err := execAll(ctx, conn, guardSettings, unseen+"DROP DATABASE IF EXISTS "+database,
		unseen+"CREATE DATABASE "+database)
	if err != nil {
		return err
	}
	for i, g := range guards {
		table := fmt.Sprint("_guard_", i) // a restore from a backup finds helpers by the underscore
		err := l.createGuard(ctx, conn, database+"."+table, g)
		if err == nil {
			err = l.checkParentStays(ctx, conn, table, g)
		}
		if err != nil {
			return fmt.Errorf("protect the parent rows of foreign key %s of table %s: %w",
				g.key.Name.Name, g.child, err)
		}
	}
	return execAll(ctx, conn, unseen+"CREATE TABLE "+complete+" (id INT PRIMARY KEY) ENGINE=InnoDB",
		"SET lock_wait_timeout = DEFAULT")
}

// createGuard creates and fills the guard table with a qualified name.
func (l logging) createGuard(ctx context.Context, conn *client.Conn, name string, g guard) error {
	child, err := tabledef.LoadOne(ctx, conn, l.holdingDatabase(), g.child)
	if err != nil {
		return err
	}
	var definitions, values, conditions []string
	for _, c := range g.key.Columns {
		column := value.Ident(c.Name)
		query := "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, IFNULL(COLLATION_NAME, '') " +
			"FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = " + value.String(l.holdingDatabase()) +
			" AND TABLE_NAME = " + value.String(g.child)
		if err := conn.EachRow(ctx, query, func(row []string) {
			if !strings.EqualFold(row[0], c.Name) {
				return
			}
			dataType, columnType, collation := row[1], row[2], row[3]
			if collation != "" {
				columnType += " COLLATE " + value.String(collation)
			}
			definitions = append(definitions, column+" "+columnType)
			// A foreign key compares the numbers of members, whose names COLUMN_TYPE can garble.
			if dataType == "enum" || dataType == "set" {
				values = append(values, "CAST("+column+" AS UNSIGNED)")
			} else {
				values = append(values, column)
			}
		}); err != nil {
			return err
		}
		conditions = append(conditions, column+" IS NOT NULL")
	}
	create := fmt.Sprintf("CREATE TABLE %s (%s, PRIMARY KEY (%s), FOREIGN KEY (%[3]s) REFERENCES %s (%s)) "+
		"ENGINE=InnoDB ROW_FORMAT=DYNAMIC",
		name, strings.Join(definitions, ", "), columnList(g.key.Columns), g.parent(), columnList(g.key.ParentColumns))
	if err := execAll(ctx, conn, unseen+create); err != nil {
		return err
	}

	kept := value.Ident(l.holdingDatabase()) + "." + value.Ident(g.child) + " AS kept"
	fill := func(condition string) error {
		// A transaction that has deleted a parent must commit before the value arrives. Otherwise
		// the shard's own replicas would apply the delete after the insert, and refuse it.
		lock := "LOCK TABLES " + g.parent() + " AS parent READ, " + kept + " READ, " + name + " WRITE"
		err := conn.ExecAll(ctx, lockInEngine, lock)
		if err != nil && !errno.IsMissingTable(err) { // a foreign key can outlast its parent table
			return err
		}
		insert := fmt.Sprintf("INSERT IGNORE INTO %s SELECT %s FROM %s WHERE %s AND (%s)",
			name, strings.Join(values, ", "), kept, strings.Join(conditions, " AND "), condition)
		return execAll(ctx, conn, insert, "COMMIT", "UNLOCK TABLES", "SET autocommit = 1")
	}
	if child.Definition.Versioned { // as in logRows, it is not scanned by key
		return fill("TRUE")
	}
	return l.eachChunk(ctx, conn, child, fill)
}

// checkParentStays fails if a migration may take the key of a new guard table away with the old
// parent, or has just done so. A cutover that blocks the parent later finds the key, and waits.
func (l logging) checkParentStays(ctx context.Context, conn *client.Conn, table string, g guard) error {
	parent := value.String(g.key.Parent.Name.Name)
	var isSwapping bool
	err := cmp.Or(
		conn.EachRow(ctx, "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = "+
			value.String(g.parentDatabase)+" AND EVENT_OBJECT_TABLE = "+parent, func(row []string) {
			isBlock := strings.HasPrefix(row[0], move.SchemaChangeBlockPrefix) && !move.IsReplaceTrigger(row[0])
			isSwapping = isSwapping || isBlock
		}),
		conn.EachRow(ctx, "SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = "+
			value.String(l.guardDatabase())+" AND TABLE_NAME = "+value.String(table)+
			" AND REFERENCED_TABLE_NAME <> "+parent, func([]string) { isSwapping = true }))
	if isSwapping {
		return fmt.Errorf("a migration is cutting over table %s", g.parent())
	}
	return err
}

func columnList(columns []parse.Ident) string {
	var names []string
	for _, c := range columns {
		names = append(names, c.Name)
	}
	return move.IdentList(names)
}

// dropGuards may run once the servers and the consumers have the same rows. It does not ask for a
// merged binlog, which may have been disabled since guardParents.
func (s Service) dropGuards(ctx context.Context, w *run.Work) error {
	if _, mayExist := w.Facts().Text(factGuards); !mayExist {
		return nil
	}
	if err := s.eachPart(s.dropGuardsOf)(ctx, w); err != nil {
		return err
	}
	return w.Set(factGuards, nil)
}

// tryDropGuards is dropGuards while writes wait. A shard without a primary or a long reader of a
// parent must not hold them all, so it leaves the work to the last step after a few attempts.
func (s Service) tryDropGuards(ctx context.Context, w *run.Work) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	err := s.dropGuards(ctx, w)
	if err != nil && w.Attempt() >= stepTries {
		w.Warn("the parents of the restored rows cannot be deleted until the restore has ended: " + err.Error())
		return nil
	}
	return err
}

func (s Service) dropGuardsOf(ctx context.Context, w *run.Work, r restore) error {
	return s.withSessions(ctx, w, r, func(l logging) error {
		return fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
			return execAll(ctx, conn, guardSettings, unseen+"DROP DATABASE IF EXISTS "+value.Ident(r.guardDatabase()))
		})
	})
}

package undolog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// This file finds a cascading key that was created and dropped before the recorder could read it,
// as while the agent was down. Only the statement that created it tells what it did.

// visibilityDelay allows for DDL that is in the binlog before queries see its effect.
const visibilityDelay = time.Minute

// unreadKeys returns the cascading keys that were created before the transaction, and after the
// recorder had last read all keys. It may return older ones too. It sets r.suspects.
func (r *partReader) unreadKeys(conn *client.Conn, later func() (losses, error)) ([]cascades.Key, error) {
	files, err := listFiles(r.ctx, conn)
	if err != nil {
		return nil, err
	}
	own := slices.IndexFunc(files, func(f file) bool { return f.end.File == r.end.File })
	if own < 0 {
		return nil, fmt.Errorf("binlog %s has just been purged", r.end.File)
	}
	since := r.cfg.Cascades.KnewAllKeys(files[own].first)
	// All earlier files would have to be read. A mistake is usually recent, so it is faster to find
	// out first whether any key can have gone.
	if since.IsZero() && own > 0 {
		if lost, err := later(); err != nil || len(lost.databases)+len(lost.tables) == 0 {
			return nil, err
		}
	}
	first := own
	for first > 0 && files[first-1].last.Add(visibilityDelay).After(since) {
		first--
	}
	for ; ; first++ {
		keys, err := r.keysDeclaredSince(conn, files[first])
		// A restored server cannot send the files from before it got its position.
		isGone := errors.Is(err, dump.ErrPurged) || errors.Is(err, os.ErrNotExist)
		if err == nil {
			return keys, r.findSuspects(conn, files[first], files[own])
		}
		if !isGone || first == own {
			return nil, err
		}
	}
}

// findSuspects covers the keys whose DDL precedes first, the oldest file that was searched. The
// recorder knows each that still existed when it next read all keys. Any other was removed before
// that, by a statement after the transaction in the file own.
func (r *partReader) findSuspects(conn *client.Conn, first, own file) error {
	before, created, err := first.start(conn.IsMariaDB())
	if isComplete := before.String() == ""; err != nil || isComplete {
		return err
	}
	read := r.cfg.Cascades.FirstKnewAllKeys(created.Add(visibilityDelay))
	isKnownAt := func(at time.Time) bool { return !read.IsZero() && at.After(read) }
	if isKnownAt(own.first) {
		return nil
	}
	from, _, err := own.start(conn.IsMariaDB())
	if err != nil {
		return err
	}
	end, err := dump.End(r.ctx, conn)
	if err != nil {
		return err
	}
	visit := func(txn *tailer.Txn[struct{}]) error {
		isLater := txn.More || r.end.Before(txn.End())
		if !isLater || isKnownAt(txn.Time) {
			return nil
		}
		for _, s := range txn.Statements {
			r.suspects = append(r.suspects, mayLoseKeys(s)...)
		}
		return nil
	}
	cfg := tailer.Config[struct{}]{From: from, Decode: skipRows}
	return scan(r.ctx, r.Service, cfg, end, visit, func() error { return nil })
}

// mayLoseKeys returns the tables, as "database.table" or "database.*", whose foreign keys a
// statement may have removed. Migrations and the trash remove a table by renaming it.
func mayLoseKeys(s tailer.Statement) (tables []string) {
	x := ddlOf(s)
	if x == nil || x.Object != "TABLE" {
		for _, database := range dropsKeysIn(s) {
			tables = append(tables, database+".*")
		}
		return tables
	}
	dropsKey := slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		drop, ok := clause.(*parse.DropClause)
		return ok && (drop.Part == parse.PartForeignKey || drop.Part == parse.PartConstraint)
	})
	removesTable := x.OrReplace || x.Verb == "DROP" || x.Verb == "RENAME"
	if !dropsKey && !removesTable {
		return nil
	}
	for _, t := range x.Tables {
		database := cmp.Or(t.Schema.Name, s.Database)
		isInternalDatabase := database == flavor.Sidecar || trash.IsHoldingDatabase(database)
		if !isInternalDatabase && !reserved.IsHelperTable(t.Name.Name) {
			tables = append(tables, database+"."+t.Name.Name)
		}
	}
	return tables
}

// keysDeclaredSince returns the cascading keys from the DDL between the start of a file and the
// transaction.
func (r *partReader) keysDeclaredSince(conn *client.Conn, first file) ([]cascades.Key, error) {
	from, _, err := first.start(conn.IsMariaDB())
	if err != nil {
		return nil, err
	}
	server, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return nil, err
	}
	d := declaredKeys{hasColumnKeys: server.HasImplicitForeignKeys()}
	if d.naming, err = readNaming(r.ctx, conn); err != nil {
		return nil, err
	}
	err = r.eachStatement(from, event.Coordinates{File: first.end.File}, r.end, d.apply)
	return slices.DeleteFunc(d.keys, func(k cascades.Key) bool {
		return strings.HasPrefix(k.ChildTable, reserved.HelperTablePrefix)
	}), err
}

type tableName struct{ database, table string }

func (n tableName) folded() tableName {
	return tableName{strings.ToLower(n.database), strings.ToLower(n.table)}
}

func childOf(k cascades.Key) tableName  { return tableName{k.ChildDatabase, k.ChildTable} }
func parentOf(k cascades.Key) tableName { return tableName{k.ParentDatabase, k.ParentTable} }

// ddlOf returns the tree of a statement on permanent objects, or nil.
func ddlOf(s tailer.Statement) *parse.DDLStmt {
	parsed, _ := parse.Parse([]byte(s.Text), s.Mode())
	if x, isDDL := props.Body(parsed).(*parse.DDLStmt); isDDL && !x.Temporary {
		return x
	}
	return nil
}

// declaredKeys has the cascading keys that a series of statements has created. It keeps a key
// unless it is certain that a statement has dropped it.
type declaredKeys struct {
	naming
	// hasColumnKeys is false if the server ignores REFERENCES in the definition of a column.
	hasColumnKeys bool
	keys          []cascades.Key
}

// naming says how a server compares the names of tables.
type naming struct{ foldsNames bool }

func readNaming(ctx context.Context, conn *client.Conn) (n naming, _ error) {
	err := conn.EachRow(ctx, "SELECT @@lower_case_table_names", func(row []string) { n.foldsNames = row[0] != "0" })
	return n, err
}

func (n naming) resolve(t parse.TableName, database string) tableName {
	name := tableName{cmp.Or(t.Schema.Name, database), t.Name.Name}
	if n.foldsNames {
		return name.folded()
	}
	return name
}

func (d *declaredKeys) drop(matches func(cascades.Key) bool) {
	d.keys = slices.DeleteFunc(d.keys, matches)
}

func (d *declaredKeys) apply(s tailer.Statement) {
	x := ddlOf(s)
	if x == nil || len(x.Tables) == 0 {
		return
	}
	var names []tableName
	for _, t := range x.Tables {
		names = append(names, d.resolve(t, s.Database))
	}
	switch x.Verb + " " + x.Object {
	case "DROP DATABASE":
		d.drop(func(k cascades.Key) bool { return k.ChildDatabase == names[0].table })
	case "DROP TABLE":
		d.drop(func(k cascades.Key) bool { return slices.Contains(names, childOf(k)) })
	case "RENAME TABLE":
		for pair := range slices.Chunk(names, 2) {
			d.rename(pair[0], pair[len(pair)-1])
		}
	case "CREATE TABLE", "ALTER TABLE":
		d.alter(names[0], x.Clauses)
		d.add(names[0], x, s.MariaDB)
		for _, clause := range x.Clauses {
			if c, ok := clause.(*parse.RenameTableClause); ok {
				d.rename(names[0], d.resolve(c.To, s.Database))
			}
		}
	}
}

// alter applies the clauses that drop a key or rename a column.
func (d *declaredKeys) alter(table tableName, clauses []parse.AlterClause) {
	// A key keeps the old name too, because a further column only makes it count more often.
	renameColumn := func(from, to string) {
		for i, k := range d.keys {
			isRenamed := func(name string) bool { return strings.EqualFold(name, from) }
			if from != to && parentOf(k) == table && slices.ContainsFunc(k.ParentColumns, isRenamed) {
				d.keys[i].ParentColumns = append(k.ParentColumns, to)
			}
		}
	}
	for _, clause := range clauses {
		switch c := clause.(type) {
		case *parse.DropClause:
			if c.Part == parse.PartForeignKey || c.Part == parse.PartConstraint {
				d.drop(func(k cascades.Key) bool { return childOf(k) == table && k.Name == c.Name.Name })
			}
		case *parse.RenameClause:
			renameColumn(c.Old.Name, c.New.Name)
		case *parse.ChangeClause:
			renameColumn(c.Old.Name, c.Column.Name.Name)
		}
	}
}

// generatedInfix stands between the table and the number in a name that InnoDB gives to a key.
const generatedInfix = "_ibfk_"

func (d *declaredKeys) add(child tableName, x *parse.DDLStmt, mariaDB bool) {
	unnamed := 0
	addKey := func(def *parse.ForeignKeyDef, columns []string) {
		parent := d.resolve(def.Parent, child.database)
		key := catalog.ForeignKey{
			Name: def.Name.Name, Columns: columns, ParentDatabase: parent.database, ParentTable: parent.table,
			ParentColumns: parse.NamesOf(def.ParentColumns), OnUpdate: def.OnUpdate, OnDelete: def.OnDelete,
		}
		if mariaDB {
			key.Name = cmp.Or(key.Name, def.Index.Name)
		}
		// The numbers that ALTER TABLE assigns depend on the keys that the table already has.
		if key.Name == "" && x.Verb == "CREATE" {
			unnamed++
			key.Name = fmt.Sprint(child.table, generatedInfix, unnamed)
		}
		if key.Cascades() {
			d.keys = append(d.keys,
				cascades.Key{ForeignKey: key, ChildDatabase: child.database, ChildTable: child.table})
		}
	}
	for _, element := range x.Elements() {
		switch e := element.(type) {
		case *parse.ForeignKeyDef:
			if len(e.Columns) > 0 { // otherwise it is a part of the preceding column
				addKey(e, parse.NamesOf(e.Columns))
			}
		case *parse.ColumnDef:
			if e.References != nil && d.hasColumnKeys {
				addKey(e.References, []string{e.Name.Name})
			}
		}
	}
}

func (d *declaredKeys) rename(from, to tableName) {
	for i := range d.keys {
		k := &d.keys[i]
		if parentOf(*k) == from {
			k.ParentDatabase, k.ParentTable = to.database, to.table
		}
		if childOf(*k) != from {
			continue
		}
		k.ChildDatabase, k.ChildTable = to.database, to.table
		if number, isGenerated := strings.CutPrefix(k.Name, from.table+generatedInfix); isGenerated {
			k.Name = to.table + generatedInfix + number
		}
	}
}

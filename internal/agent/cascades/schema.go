package cascades

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

type tableName struct{ database, table string }

func (n tableName) String() string { return n.database + "." + n.table }

// folded returns the name for comparisons with DDL, in which the server may ignore case.
func (n tableName) folded() tableName {
	return tableName{strings.ToLower(n.database), strings.ToLower(n.table)}
}

// foreignKey is a key that changes the rows of its child.
type foreignKey struct {
	catalog.ForeignKey
	parent, child tableName
}

// schema has the keys of each database of a server. It outlives a recorder, so that DDL in one
// database does not cause thousands of others to be read again.
type schema map[string]*databaseKeys

// databaseKeys has the keys whose children are in one database, and the tables at both ends.
type databaseKeys struct {
	keys   []foreignKey
	tables []*move.Table
}

// mayHaveCascadingKeys is false if no key changes children. It opens no tables.
func mayHaveCascadingKeys(ctx context.Context, conn *client.Conn) (bool, error) {
	query := "SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE " +
		"DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL') LIMIT 1"
	if conn.IsMariaDB() { // the four low bits stand for those rules
		query = "SELECT 1 FROM information_schema.INNODB_SYS_FOREIGN WHERE TYPE & 15 LIMIT 1"
	}
	_, rows, err := conn.QueryAll(ctx, query)
	// An undo reads the keys of another shard with its stream account, which lacks PROCESS.
	if errno.Is(err, errno.PrivilegeNeeded) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("look for cascading foreign keys: %w", err)
	}
	return len(rows) > 0, nil
}

// load reads the databases that s lacks.
func (s schema) load(ctx context.Context, conn *client.Conn) error {
	if found, err := mayHaveCascadingKeys(ctx, conn); err != nil || !found {
		clear(s)
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SHOW DATABASES")
	if err != nil {
		return fmt.Errorf("list databases: %w", err)
	}
	system := []string{"information_schema", "performance_schema", "mysql", "sys", flavor.Sidecar}
	for _, row := range rows {
		name := row[0].String()
		if s[name] != nil || slices.Contains(system, name) {
			continue
		}
		loaded, err := loadDatabase(ctx, conn, name)
		if err != nil {
			return fmt.Errorf("read the foreign keys of database %s: %w", name, err)
		}
		s[name] = loaded
	}
	return nil
}

func loadDatabase(ctx context.Context, conn *client.Conn, database string) (*databaseKeys, error) {
	references, err := tabledef.Reader(ctx, conn, database).ForeignKeys()
	if err != nil {
		return nil, err
	}
	out := &databaseKeys{}
	names := map[string][]string{}
	for _, r := range references {
		// A key without columns was dropped meanwhile. The recorder will see that statement.
		if !r.Cascades() || len(r.Columns) == 0 || strings.HasPrefix(r.ChildTable, reserved.HelperTablePrefix) {
			continue
		}
		k := foreignKey{
			ForeignKey: r.ForeignKey,
			parent:     tableName{cmp.Or(r.ParentDatabase, database), r.ParentTable},
			child:      tableName{database, r.ChildTable},
		}
		out.keys = append(out.keys, k)
		names[k.parent.database] = append(names[k.parent.database], k.parent.table)
		names[database] = append(names[database], k.child.table)
	}
	for in, list := range names {
		slices.Sort(list)
		definitions, err := tabledef.Definitions(ctx, conn, in, slices.Compact(list))
		if err != nil {
			return nil, err
		}
		for _, definition := range definitions {
			t, err := move.NewTable(in, definition)
			if err != nil {
				return nil, err
			}
			out.tables = append(out.tables, t)
		}
	}
	return out, nil
}

// forget removes what depends on a database, given in lower case.
func (s schema) forget(database string) {
	maps.DeleteFunc(s, func(name string, d *databaseKeys) bool {
		return strings.ToLower(name) == database ||
			slices.ContainsFunc(d.keys, func(k foreignKey) bool { return k.parent.folded().database == database })
	})
}

func (s schema) keys() (all []foreignKey) {
	for _, name := range slices.Sorted(maps.Keys(s)) {
		all = append(all, s[name].keys...)
	}
	return all
}

// graph connects the tables of a schema by their keys. It is immutable.
type graph struct {
	tables map[tableName]*table
	// names has the folded names at both ends of all keys, also of a parent that does not exist.
	names map[tableName]bool
}

// table is the parent or the child of a key.
type table struct {
	*move.Table
	columns []*changev1.Column
	// key has the positions of the columns that identify a row. It is empty if there are none.
	key []int
	// above has the links whose child this table is, and below those whose parent it is.
	above, below []*link
}

// link is a key with its tables resolved.
type link struct {
	foreignKey
	from, to *table
	// referenced has positions in the parent, and referring the corresponding ones in the child.
	referenced, referring []int
	// noDelete and noUpdate say why the effect of deleting or updating a parent cannot be derived.
	// They are empty if it can.
	noDelete, noUpdate string
}

func (s schema) graph() *graph {
	g := &graph{tables: map[tableName]*table{}, names: map[tableName]bool{}}
	for _, d := range s {
		for _, t := range d.tables {
			key, _ := positions(t, t.KeyColumns())
			g.tables[tableName{t.Database, t.Name}] = &table{Table: t, columns: cdc.DefinedColumns(t), key: key}
		}
	}
	var links []*link
	for _, k := range s.keys() {
		g.names[k.parent.folded()] = true
		g.names[k.child.folded()] = true
		l := &link{foreignKey: k, from: g.tables[k.parent], to: g.tables[k.child]}
		// Either the parent does not exist, or DDL ran while the schema was read. The recorder will
		// see that statement before it stores anything.
		if l.from == nil || l.to == nil {
			continue
		}
		var hasReferenced, hasReferring bool
		l.referenced, hasReferenced = positions(l.from.Table, k.ParentColumns)
		l.referring, hasReferring = positions(l.to.Table, k.Columns)
		if hasReferenced && hasReferring {
			l.from.below = append(l.from.below, l)
			l.to.above = append(l.to.above, l)
			links = append(links, l)
		}
	}
	for _, l := range links {
		l.noDelete = l.obstacle(l.OnDelete, false)
		l.noUpdate = l.obstacle(l.OnUpdate, true)
	}
	return g
}

func positions(t *move.Table, names []string) (out []int, found bool) {
	for _, name := range names {
		out = append(out, t.Definition.ColumnIndex(name))
	}
	return out, !slices.Contains(out, -1)
}

func overlap(a, b []int) bool {
	return slices.ContainsFunc(a, func(at int) bool { return slices.Contains(b, at) })
}

// obstacle returns why the effect of one of the link's rules cannot be derived exactly, or "".
func (l *link) obstacle(rule string, isUpdate bool) string {
	child := l.to
	if child.Definition.Versioned {
		return "the table is system-versioned"
	}
	if len(child.key) == 0 && len(child.below) > 0 {
		return "the table has no unique key, and has children of its own"
	}
	setsNull := rule != catalog.Cascade
	if !setsNull && !isUpdate {
		return ""
	}
	for _, c := range child.Columns {
		if c.IsGenerated() && overlap(child.Definition.ColumnsIn(c.Generated), l.referring) {
			return "generated column " + c.Name + " depends on the key"
		}
	}
	if !setsNull {
		for i, at := range l.referring {
			if child.Columns[at].Base != l.from.Columns[l.referenced[i]].Base {
				return "the server may pad the values, because the columns have different types"
			}
		}
		return ""
	}
	// Whether another key still finds the row then depends on the order in which the server visits
	// the keys and the parents.
	isShared := slices.ContainsFunc(child.above, func(o *link) bool {
		sameRules := o.OnDelete == l.OnDelete && o.OnUpdate == l.OnUpdate
		sameColumns := slices.Equal(o.referenced, l.referenced) && slices.Equal(o.referring, l.referring)
		isDuplicate := o.from == l.from && sameRules && sameColumns
		return !isDuplicate && overlap(o.referring, l.referring)
	})
	if isShared || slices.ContainsFunc(child.below, func(o *link) bool { return overlap(o.referenced, l.referring) }) {
		return "it sets a column to NULL that belongs to another cascading key"
	}
	return ""
}

// isComparable reports whether the link's columns are equal for the server exactly if their texts,
// or the weights of their texts, are equal.
func (l *link) isComparable() bool {
	for i, at := range l.referring {
		parent, child := &l.from.Columns[l.referenced[i]], &l.to.Columns[at]
		isApproximate := child.Kind == value.KindFloat || child.Kind == value.KindDouble
		isInteger := child.Kind == value.KindInt || child.Kind == value.KindUint
		switch {
		case isApproximate, parent.Collation != child.Collation:
			return false
		case parent.SQL == child.SQL, child.Kind == value.KindString:
		case parent.Base == "varbinary" && child.Base == "varbinary":
		case isInteger && !parent.Zerofill && !child.Zerofill:
		default:
			return false
		}
	}
	return true
}

// affectedBy returns the databases, in lower case, in which a logged statement may have changed a
// key, or the definition or rows of one of its tables.
func (g *graph) affectedBy(s tailer.Statement) (databases []string) {
	// A new key is recognized by a word, because a missed one would lead to incomplete records.
	mayAddKey := move.Mentions(s.Text, "REFERENCES")
	parsed, _ := parse.Parse([]byte(s.Text), s.Mode())
	ddl, isDDL := parsed.(*parse.DDLStmt)
	isReadable := isDDL && utf8.ValidString(s.Text)
	switch {
	case !isReadable: // such as a write that was logged as text
		for name := range g.names {
			if move.Mentions(s.Text, name.table) || !utf8.ValidString(s.Text) {
				databases = append(databases, name.database)
			}
		}
		if mayAddKey {
			databases = append(databases, strings.ToLower(s.Database))
		}
	case ddl.Temporary, ddl.Verb == "ANALYZE":
	case ddl.Object == "DATABASE":
		for name := range g.names {
			isNamed := func(t parse.TableName) bool { return strings.EqualFold(t.Name.Name, name.database) }
			if slices.ContainsFunc(ddl.Tables, isNamed) {
				return []string{name.database}
			}
		}
	case ddl.Object == "TABLE", ddl.Object == "INDEX":
		isRelevant := mayAddKey
		for _, t := range ddl.Tables {
			name := tableName{cmp.Or(t.Schema.Name, s.Database), t.Name.Name}.folded()
			// An online schema change renames a helper table, whose keys were ignored until then.
			revealsKeys := ddl.Verb == "RENAME" && strings.HasPrefix(name.table, reserved.HelperTablePrefix)
			isRelevant = isRelevant || revealsKeys || g.names[name]
			databases = append(databases, name.database)
		}
		if !isRelevant {
			return nil
		}
	}
	slices.Sort(databases)
	return slices.Compact(databases)
}

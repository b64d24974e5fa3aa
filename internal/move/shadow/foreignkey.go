package shadow

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// foreignKey is a key as SHOW CREATE TABLE prints it. A rule that the server omits is empty. It
// must stay so, because MariaDB turns an explicit RESTRICT into NO ACTION when it adds a key in
// place.
type foreignKey struct{ catalog.ForeignKey }

// String returns the CONSTRAINT clause.
func (k foreignKey) String() string {
	parent := value.Ident(k.ParentTable)
	if k.ParentDatabase != "" {
		parent = value.Ident(k.ParentDatabase) + "." + parent
	}
	clause := fmt.Sprintf("CONSTRAINT %s FOREIGN KEY (%s) REFERENCES %s (%s)",
		value.Ident(k.Name), move.IdentList(k.Columns), parent, move.IdentList(k.ParentColumns))
	if k.OnDelete != "" {
		clause += " ON DELETE " + k.OnDelete
	}
	if k.OnUpdate != "" {
		clause += " ON UPDATE " + k.OnUpdate
	}
	return clause
}

// named returns the same key with another name.
func (k foreignKey) named(name string) foreignKey {
	k.Name = name
	return k
}

// refersTo reports whether the parent is a table of the child's database.
func (k foreignKey) refersTo(table string) bool {
	return k.ParentDatabase == "" && k.ParentTable == table
}

// isMoving reports whether the cutover of the key's parent has yet to restore the key.
func (k foreignKey) isMoving() bool {
	return helperName.MatchString(k.ParentTable) || temporaryKeyName.MatchString(k.Name)
}

// temporaryKeyName matches the names that a change gives to keys. The prefix alone would also match
// the names that a server generates for the keys of a user's table _plr.
var temporaryKeyName = regexp.MustCompile(`^` + reserved.HelperTablePrefix + `[0-9a-f]{8}_`)

// IsMovingKey reports whether a key of an application's table has a temporary name or parent,
// because the parent is being swapped.
func IsMovingKey(k catalog.Reference) bool {
	return !reserved.IsHelperTable(k.ChildTable) && foreignKey{k.ForeignKey}.isMoving()
}

// HasMovingKey reports whether a result of SHOW CREATE TABLE has such a key.
func HasMovingKey(definition string) bool {
	d, err := ddl.ParseDefinition(definition)
	return err == nil && slices.ContainsFunc(foreignKeysOf(d), foreignKey.isMoving)
}

// findKey returns the key with a name. Such names are case-insensitive.
func findKey(keys []foreignKey, name string) (foreignKey, bool) {
	if i := slices.IndexFunc(keys, func(k foreignKey) bool { return strings.EqualFold(k.Name, name) }); i >= 0 {
		return keys[i], true
	}
	return foreignKey{}, false
}

func foreignKeysOf(d *ddl.Definition) []foreignKey { return foreignKeysIn(d.Elements) }

// addedKeys returns the foreign keys that an ALTER TABLE from the binlog gives a table.
func addedKeys(q tailer.Statement, table string) (keys []catalog.Reference) {
	stmt, _ := parse.Parse([]byte(q.Text), q.Mode())
	if x, isDDL := stmt.(*parse.DDLStmt); isDDL && ddl.AltersTable(x) {
		for _, k := range foreignKeysIn(x.Elements()) {
			keys = append(keys, catalog.Reference{ChildTable: table, ForeignKey: k.ForeignKey})
		}
	}
	return keys
}

func foreignKeysIn(elements []parse.TableElement) (keys []foreignKey) {
	names := func(columns []parse.Ident) (out []string) {
		for _, c := range columns {
			out = append(out, c.Name)
		}
		return out
	}
	for _, e := range parse.ElementsOf[*parse.ForeignKeyDef](elements) {
		keys = append(keys, foreignKey{catalog.ForeignKey{
			Name: e.Name.Name, Columns: names(e.Columns), OnDelete: e.OnDelete, OnUpdate: e.OnUpdate,
			ParentDatabase: e.Parent.Schema.Name, ParentTable: e.Parent.Name.Name,
			ParentColumns: names(e.ParentColumns),
		}})
	}
	return keys
}

func loadForeignKeys(ctx context.Context, conn *client.Conn, c Change, table string) ([]foreignKey, error) {
	d, err := readDefinition(ctx, conn, c, table)
	if err != nil {
		return nil, err
	}
	return foreignKeysOf(d), nil
}

// parseForeignKeys is the inverse of clausesOf.
func parseForeignKeys(clauses []string) ([]foreignKey, error) {
	if len(clauses) == 0 {
		return nil, nil
	}
	d, err := ddl.ParseDefinition("CREATE TABLE t (" + strings.Join(clauses, ", ") + ")")
	if err != nil {
		return nil, err
	}
	return foreignKeysOf(d), nil
}

func clausesOf(keys []foreignKey) (clauses []string) {
	for _, k := range keys {
		clauses = append(clauses, k.String())
	}
	return clauses
}

// foreignKeys returns the table's own keys in the definition that serves and in the other one.
func (c Change) foreignKeys() (serving, receiving []foreignKey, err error) {
	before, err := parseForeignKeys(c.GetOldForeignKeys())
	if err != nil {
		return nil, nil, err
	}
	after, err := parseForeignKeys(c.GetNewForeignKeys())
	if c.Forward() {
		return before, after, err
	}
	return after, before, err
}

// alterKeysClauses returns the clauses that drop and add foreign keys in one atomic statement.
func alterKeysClauses(drop, add []foreignKey) string {
	var clauses []string
	for _, k := range drop {
		clauses = append(clauses, "DROP FOREIGN KEY "+value.Ident(k.Name))
	}
	for _, k := range add {
		clauses = append(clauses, "ADD "+k.String())
	}
	return strings.Join(clauses, ", ")
}

// alterKeys drops and adds foreign keys of a table that applications do not use.
func alterKeys(ctx context.Context, conn *client.Conn, c Change, table string, drop, add []foreignKey) error {
	if len(drop)+len(add) == 0 {
		return nil
	}
	return conn.ExecAll(ctx, c.tag()+"ALTER TABLE "+c.qualified(table)+" "+alterKeysClauses(drop, add))
}

// childKey is a foreign key by which another table refers to the changed one.
type childKey struct {
	Table string     `json:"table"`
	Key   foreignKey `json:"key"`
}

// isChildKey reports whether a key leads from another table of the application to the changed one.
func (c Change) isChildKey(k catalog.Reference) bool {
	// The helper table of a child's own change has the key during its trial.
	isOther := k.ChildTable != c.GetTable() && !helperName.MatchString(k.ChildTable)
	return isOther && k.ParentDatabase == "" && k.ParentTable == c.GetTable()
}

// loadChildKeys returns the keys by which other tables of the database refer to the changed one,
// sorted by table.
func loadChildKeys(ctx context.Context, conn *client.Conn, c Change) (out []childKey, _ error) {
	all, err := tabledef.Reader(ctx, conn, c.GetDatabase()).ForeignKeys()
	if err != nil {
		return nil, err
	}
	for _, k := range all {
		if !c.isChildKey(k) {
			continue
		}
		// Only the definition shows which rules are implicit.
		keys, err := loadForeignKeys(ctx, conn, c, k.ChildTable)
		if err != nil {
			return nil, err
		}
		key, found := findKey(keys, k.Name)
		if !found {
			return nil, fmt.Errorf("foreign key %s is missing from the definition of table %s", k.Name, k.ChildTable)
		}
		out = append(out, childKey{Table: k.ChildTable, Key: key})
	}
	return out, nil
}

// childTables returns the names of the tables that have the sorted keys.
func childTables(keys []childKey) (names []string) {
	for _, k := range keys {
		names = append(names, k.Table)
	}
	return slices.Compact(names)
}

// ancestors returns the other tables whose writes could violate some foreign keys of a table, or
// cascade into it. all has the keys of the whole database. The result is sorted.
func ancestors(all []catalog.Reference, table string, own []foreignKey) (names []string) {
	add := func(k catalog.ForeignKey) {
		if k.ParentDatabase == "" && k.ParentTable != table && !slices.Contains(names, k.ParentTable) {
			names = append(names, k.ParentTable)
		}
	}
	for _, k := range own {
		add(k.ForeignKey)
	}
	// names grows during the loop, because a write to a grandparent can change a parent.
	for i := 0; i < len(names); i++ {
		for _, k := range all {
			if k.ChildTable == names[i] && k.Cascades() {
				add(k.ForeignKey)
			}
		}
	}
	slices.Sort(names)
	return names
}

// pinIndexesClauses returns the clauses that make the indexes which foreign keys have created
// permanent, or "". A server replaces such an index when a foreign key is added, which would change
// its name and could rebuild it.
func pinIndexesClauses(ctx context.Context, conn *client.Conn, c Change, table string) (string, error) {
	t, err := tabledef.LoadOne(ctx, conn, c.GetDatabase(), table)
	if err != nil {
		return "", err
	}
	indexes := slices.DeleteFunc(t.IndexesByName(), func(x catalog.Index) bool { return x.Unique })
	return join(indexes, ", ", func(_ int, x catalog.Index) string {
		return "RENAME INDEX " + value.Ident(x.Name) + " TO " + value.Ident(x.Name)
	}), nil
}

// pinIndexes runs pinIndexesClauses on a helper table.
func pinIndexes(ctx context.Context, conn *client.Conn, c Change, table string) error {
	clauses, err := pinIndexesClauses(ctx, conn, c, table)
	if err != nil || clauses == "" {
		return err
	}
	return conn.ExecAll(ctx, c.tag()+"ALTER TABLE "+c.qualified(table)+" "+clauses)
}

package ddl

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRandomDDL runs random statements on a server. Each one that the server accepts must parse
// without opaque syntax, and a Draft must predict what information_schema shows afterwards. The
// same holds for the output of SHOW CREATE.
func TestRandomDDL(t *testing.T) {
	statements := 600
	if testenv.AtLeast(testenv.Full) {
		statements = 6000
	}
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		conn, err := client.Dial(t.Context(), client.Config{
			Network: "unix", Addr: s.Socket, User: "root",
			InitSQL: []string{"SET NAMES utf8mb4", "SET sql_log_bin = 0"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		o := &oracle{t: t, conn: conn}
		g := &generator{rng: testenv.Rand(t)}
		accepted := 0
		for i := range statements {
			if i%150 == 0 {
				g.ansiQuotes = !g.ansiQuotes
				o.reset(g.ansiQuotes)
			}
			sql := RewriteGlobal(g.statement(o.database().Tables()), o.mode)
			if _, _, err := conn.QueryAll(t.Context(), sql); err != nil {
				_, _ = parse.Parse([]byte(sql), o.mode) // it must not panic
				if header := parse.ParseHeader([]byte(sql), o.mode); header != nil && header.OrReplace {
					o.reload() // MariaDB drops the old table even if it cannot create the new one
				}
				continue
			}
			accepted++
			o.check(sql)
			if o.failures > 20 {
				t.FailNow()
			}
		}
		t.Logf("the server accepted %d of %d statements", accepted, statements)
		if accepted < statements/8 {
			t.Errorf("the server accepted only %d of %d statements", accepted, statements)
		}
	})
}

// oracle compares statements with their effects on database d of a server.
type oracle struct {
	t        *testing.T
	conn     *client.Conn
	mode     parse.Mode
	schema   catalog.Shard // as of the last accepted statement
	failures int
}

func (o *oracle) errorf(format string, args ...any) {
	o.t.Helper()
	o.t.Errorf(format, args...)
	o.failures++
}

func (o *oracle) query(sql string, row func([]string)) error {
	_, rows, err := o.conn.QueryAll(o.t.Context(), sql)
	for _, values := range rows {
		var fields []string
		for _, v := range values {
			fields = append(fields, string(v))
		}
		row(fields)
	}
	return err
}

// ask returns the first row of a statement that must succeed.
func (o *oracle) ask(sql string) (first []string) {
	o.t.Helper()
	if err := o.query(sql, func(row []string) {
		if first == nil {
			first = row
		}
	}); err != nil {
		o.t.Fatalf("%s: %v", sql, err)
	}
	return first
}

func (o *oracle) reset(ansiQuotes bool) {
	sqlMode := "STRICT_ALL_TABLES"
	if ansiQuotes {
		sqlMode += ",ANSI_QUOTES"
	}
	o.mode = ModeOf(sqlMode, o.conn.ServerVersion())
	o.ask("SET sql_mode = '" + sqlMode + "'")
	o.ask("DROP DATABASE IF EXISTS d")
	o.ask("CREATE DATABASE d COLLATE utf8mb4_bin")
	o.ask("USE d")
	f, _, err := flavor.Detect(o.conn.ServerVersion())
	if err != nil {
		o.t.Fatal(err)
	}
	o.schema = catalog.Shard{Name: "-"}
	o.schema.Properties = catalog.Properties{Flavor: f, DBName: "d", Charset: "utf8mb4", Collation: "utf8mb4_bin"}
}

func (o *oracle) database() *catalog.Database {
	shard := o.schema
	return catalog.Merge("d", &shard)
}

// parse returns the tree of a statement that the server has accepted or printed, or nil.
func (o *oracle) parse(sql string) *parse.DDLStmt {
	stmt, err := parse.Parse([]byte(sql), o.mode)
	x, _ := stmt.(*parse.DDLStmt)
	switch {
	case err != nil:
		o.errorf("%s\n%v", sql, err)
	case x != nil && len(x.Opaque) > 0:
		o.errorf("%s\nhas the opaque text %q", sql, x.Opaque[0].Text([]byte(sql)))
	}
	return x
}

func (o *oracle) reload() {
	tables, err := infoschema.Reader{DBName: "d", Query: o.query}.Definitions(o.conn.IsMariaDB(), nil)
	if err != nil {
		o.t.Fatal(err)
	}
	o.schema.Tables = tables
}

func (o *oracle) check(sql string) {
	x := o.parse(sql)
	if x != nil && x.Stored != nil {
		o.checkStored(sql, x)
		return
	}
	before := o.database()
	o.reload()
	tables := o.schema.Tables
	if x == nil {
		return
	}
	// After ALTER TABLE a RENAME b PARTITION BY .., MariaDB 10.11 still has a table a.
	renames := x.Verb == "ALTER" && len(x.Tables) > 1
	if renames && o.mode.MariaDB && endsStatement(x.Clauses[len(x.Clauses)-1]) {
		return
	}
	draft := NewDraft(before, o.mode)
	draft.Apply([]byte(sql), x)
	names := slices.Concat(slices.Collect(maps.Keys(tables)), slices.Collect(maps.Keys(draft.Tables)))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		// A server adds and replaces indexes for foreign keys, which a draft does not predict.
		allIndexes := !addsForeignKey(x) && !hasForeignKeys(before)
		if got, want := describe(draft.Tables[name], allIndexes), describe(tables[name], allIndexes); got != want {
			o.errorf("%s\ntable %s:\n   was %s\n draft %s\nserver %s",
				sql, name, describe(before.Table(name), true), got, want)
		}
	}
	for _, name := range x.Tables {
		if table := tables[name.Name.Name]; table != nil {
			o.checkShowCreate(table)
		}
	}
}

func hasForeignKeys(db *catalog.Database) bool {
	return slices.ContainsFunc(db.Tables(), func(t *catalog.Table) bool { return len(t.ForeignKeys) > 0 })
}

func (o *oracle) checkShowCreate(table *catalog.Table) {
	text := o.ask("SHOW CREATE TABLE " + value.Ident(table.Name))[1]
	x := o.parse(text)
	if x == nil {
		return
	}
	draft := NewDraft(catalog.Merge("d", &catalog.Shard{Name: "-", Properties: o.schema.Properties}), o.mode)
	draft.Apply([]byte(text), x)
	// SHOW CREATE omits the NULL that a nullable AUTO_INCREMENT column needs.
	if c := table.AutoIncrement(); c != nil && c.Nullable {
		return
	}
	if got, want := describe(draft.Tables[table.Name], true), describe(table, true); got != want {
		o.errorf("%s\n draft %s\nserver %s", text, got, want)
	}
	if o.mode.ANSIQuotes {
		return
	}
	d, err := ParseDefinition(text)
	if err != nil {
		o.errorf("%v", err)
	} else if all := d.Filter(func(parse.TableElement) bool { return true }); all != text {
		o.errorf("%s\nis put together as\n%s", text, all)
	} else if rest := o.parse(d.WithoutPartitioning()); rest != nil && rest.Table.Partitioning != nil {
		o.errorf("%s\nkeeps its partitioning", text)
	}
}

// checkStored compares the header of a new view or stored program, and then drops the object.
func (o *oracle) checkStored(sql string, x *parse.DDLStmt) {
	name := x.Name
	if x.Object == "VIEW" {
		name = x.Tables[0]
	}
	object := x.Object + " " + value.Ident(name.Name.Name)
	defer o.ask("DROP " + object)
	query := map[string]string{
		"VIEW": "SELECT definer, '', '' FROM information_schema.views WHERE table_schema = 'd'",
		"TRIGGER": "SELECT definer, CONCAT(action_timing, event_manipulation, event_object_table), action_statement " +
			"FROM information_schema.triggers WHERE trigger_schema = 'd'",
		"EVENT": "SELECT definer, IF(status LIKE '%SIDE%', 'DISABLE ON REPLICA', LEFT(status, LENGTH(status) - 1)), " +
			"event_definition FROM information_schema.events WHERE event_schema = 'd'",
	}[x.Object]
	want := o.ask(cmp.Or(query, "SELECT definer, (SELECT GROUP_CONCAT(parameter_mode, parameter_name ORDER BY "+
		"ordinal_position SEPARATOR '') FROM information_schema.parameters WHERE specific_schema = 'd'), "+
		"routine_definition FROM information_schema.routines WHERE routine_schema = 'd'"))
	// Servers store a body with some of its comments, so compare its tokens.
	want[2] = parse.Lexemes([]byte(want[2]), o.mode).Text([]byte(want[2]))

	shown := o.ask("SHOW CREATE " + object)
	create := slices.IndexFunc(shown, func(field string) bool { return strings.HasPrefix(field, "CREATE ") })
	for _, text := range []string{sql, shown[max(create, 0)]} {
		x := o.parse(text)
		if x == nil {
			continue
		}
		got := []string{"root@localhost", "", parse.NewSource([]byte(text), o.mode).Text(x.Stored.Body)}
		if x.Definer != nil && !x.Definer.CurrentUser {
			got[0] = x.Definer.User + "@" + cmp.Or(x.Definer.Host, "%")
		}
		switch x.Object {
		case "VIEW":
			got[2] = "" // the server rewrites the query
		case "TRIGGER":
			got[1] = x.Stored.Timing + x.Stored.Events[0] + x.Tables[0].Name.Name
		case "EVENT":
			got[1] = cmp.Or(x.Stored.Status, "ENABLE")
		}
		for _, p := range x.Stored.Params {
			got[1] += p.Mode + p.Def.Name.Name
		}
		squeeze := func(fields []string) string { return strings.ReplaceAll(strings.Join(fields, "|"), " ", "") }
		if !strings.EqualFold(squeeze(got), squeeze(want)) {
			o.errorf("%s\n  tree %q\nserver %q", text, got, want)
		}
	}
}

// describe returns the properties of a table that a draft predicts. Without allIndexes it has only
// the unique keys, and not their names.
func describe(t *catalog.Table, allIndexes bool) string {
	if t == nil {
		return "absent"
	}
	flag := func(set bool, text string) string {
		if set {
			return " " + text
		}
		return ""
	}
	var columns, keys []string
	for _, c := range t.Columns {
		// Servers choose the size of TEXT and BLOB, and MariaDB stores JSON as text.
		kind := strings.NewReplacer("tinytext", "text", "mediumtext", "text", "longtext", "text", "json", "text",
			"tinyblob", "blob", "mediumblob", "blob", "longblob", "blob").Replace(c.Base)
		hasCharset := c.Base != "json" && c.Base != "longtext"
		columns = append(columns, c.Name+" "+kind+flag(c.Unsigned, "unsigned")+
			flag(hasCharset && c.Charset != "", c.Charset)+
			flag(!c.Nullable, "not-null")+flag(c.AutoIncrement, "auto")+flag(c.Generated != "", "generated")+
			flag(c.Stored, "stored")+flag(c.Invisible, "invisible")+flag(c.OnUpdate != "", "on-update"))
	}
	for _, x := range t.Indexes {
		key := "key" + flag(allIndexes, x.Name) + flag(x.Unique, "unique") + flag(x.Invisible, "invisible")
		key += flag(x.Global, "global")
		for _, part := range x.Parts {
			key += " (" + part.Column + ")"
		}
		if allIndexes || x.Unique {
			keys = append(keys, strings.ToLower(key))
		}
	}
	for _, k := range t.ForeignKeys {
		keys = append(keys, strings.ToLower(fmt.Sprint("foreign ", k.Columns, k.ParentDatabase,
			k.ParentTable, k.ParentColumns,
			flag(catalog.ChangesChildren(k.OnDelete), "delete "+k.OnDelete),
			flag(catalog.ChangesChildren(k.OnUpdate), "update "+k.OnUpdate))))
	}
	slices.Sort(keys)
	return strings.Join(append(columns, keys...), ", ")
}

package gather

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

func column(name, typ, collation string) Column {
	return Column{Name: name, Type: catalog.ParseType(typ, collation), Nullable: true}
}

func index(name string, unique bool, columns ...string) catalog.Index {
	out := catalog.Index{Name: name, Unique: unique}
	for _, c := range columns {
		out.Parts = append(out.Parts, catalog.IndexPart{Column: c})
	}
	return out
}

func TestColumnDefinitions(t *testing.T) {
	typ := func(sql string) catalog.Type { return catalog.ParseType(sql, "") }
	for want, c := range map[string]Column{
		"`c` int NULL":                          {Type: typ("int"), Nullable: true},
		"`c` int NOT NULL DEFAULT 5 INVISIBLE":  {Type: typ("int"), Default: "5", Invisible: true},
		"`c` int NOT NULL AUTO_INCREMENT":       {Type: typ("int"), AutoIncrement: true},
		"`c` int AS (a + 1)":                    {Type: typ("int"), Generated: "a + 1"},
		"`c` timestamp NOT NULL DEFAULT 0":      {Type: typ("timestamp")},
		"`c` timestamp NOT NULL DEFAULT NOW()":  {Type: typ("timestamp"), Default: "NOW()"},
		"`c` timestamp NULL":                    {Type: typ("timestamp"), Nullable: true},
		"`c` blob NULL CHECK (JSON_VALID(`c`))": {Type: typ("blob"), Nullable: true, JSONText: true},
	} {
		c.Name = "c"
		if got := c.definitionSQL(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestKeysOfTables(t *testing.T) {
	columns := []Column{column("a", "int", ""), column("b", "int", "")}
	secondary := []catalog.Index{index("", true, "a"), index("", false, "b")}
	for _, c := range []struct {
		name       string
		table      Table
		indexed    bool
		has, lacks string
	}{
		{"rows are numbered without a primary key", Table{Columns: columns}, true, rowColumn, "KEY (`"},
		{"a primary key orders the rows",
			Table{Columns: columns, Indexes: []catalog.Index{index("PRIMARY", true, "b", "a")}},
			false, "PRIMARY KEY (`b`, `a`)", rowColumn},
		{"a large table has all indexes", Table{Columns: columns, Indexes: secondary}, true, ", KEY (`b`)", "_empty"},
		{"a small table keeps its unique keys", Table{Columns: columns, Indexes: secondary},
			false, "UNIQUE KEY (`a`)", "KEY (`b`)"},
		{"a table needs a visible column", Table{}, false, "_pelorus_empty", "KEY (`"},
		{"a clone adds nothing", Table{Columns: columns, Clone: "src"}, true, "LIKE `src`", rowColumn},
	} {
		sql := string(c.table.createSQL(c.indexed))
		if !strings.Contains(sql, c.has) || strings.Contains(sql, c.lacks) {
			t.Errorf("%s: got %s", c.name, sql)
		}
	}
}

func TestWideRows(t *testing.T) {
	const utf8 = "utf8mb4_bin"
	narrow, wide := column("narrow", "varchar(8000)", utf8), column("wide", "varchar(9000)", utf8)
	withDefault, fixed := wide, wide
	withDefault.Default = "'x'"
	fixed.KeepType = true
	for _, c := range []struct {
		name  string
		table Table
		want  string
	}{
		{"the row fits", Table{Columns: []Column{narrow, narrow}}, "varchar varchar"},
		{"only the widest changes", Table{Columns: []Column{narrow, wide}}, "varchar text"},
		{"as many as needed", Table{Columns: []Column{wide, wide, wide}}, "text text varchar"},
		{"latin1 takes one byte", Table{Columns: []Column{wide, column("l", "varchar(20000)", "latin1_bin")}},
			"varchar varchar"},
		{"bytes stay bytes", Table{Columns: []Column{narrow, column("b", "varbinary(60000)", "")}}, "varchar blob"},
		{"not with a default", Table{Columns: []Column{narrow, withDefault}}, "text varchar"},
		{"not in an index", Table{Columns: []Column{narrow, wide}, Indexes: []catalog.Index{index("", false, "wide")}},
			"text varchar"},
		{"nothing can change", Table{Columns: []Column{fixed, fixed}}, "varchar varchar"},
	} {
		var bases []string
		for i, fitted := range c.table.fittedColumns() {
			bases = append(bases, fitted.Base)
			original := c.table.Columns[i]
			if fitted.Collation != original.Collation || !strings.HasPrefix(original.Base, "var") {
				t.Errorf("%s: column %d is %s, and the table's own is %s", c.name, i, fitted.Definition(), original.SQL)
			}
		}
		if got := strings.Join(bases, " "); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestIncomplete(t *testing.T) {
	for _, c := range []struct {
		typ, collation string
		mariaDB, want  bool
	}{
		{"enum('a','b')", "utf8mb4_bin", false, false},
		{"enum('a','?')", "utf8mb4_bin", false, true},
		{"set('a')", "", false, true},
		{"varbinary(9)", "", false, false},
		{"longtext", "utf8mb4_bin", true, true},
		{"longtext", "utf8mb4_bin", false, false},
		{"longtext", "utf8mb4_general_ci", true, false},
	} {
		typ := catalog.ParseType(c.typ, c.collation)
		if got := Incomplete(&typ, c.mariaDB); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

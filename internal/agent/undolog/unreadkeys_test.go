package undolog

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

func TestDeclaredKeys(t *testing.T) {
	const create = "CREATE TABLE c (a INT, b INT, FOREIGN KEY (a) REFERENCES other (id), " +
		"FOREIGN KEY (b) REFERENCES p (id) ON DELETE CASCADE);"
	for script, want := range map[string]string{
		"ALTER TABLE c DROP FOREIGN KEY c_ibfk_1":                    "{db c}{db p}[id]",
		"ALTER TABLE c DROP FOREIGN KEY c_ibfk_2":                    "",
		"DROP TEMPORARY TABLE c; DROP TABLE x.c, C; DROP DATABASE x": "{db c}{db p}[id]",
		"DROP DATABASE db": "",
		"RENAME TABLE p TO q, c TO x.d; DROP TABLE c":                                 "{x d}{db q}[id]",
		"ALTER TABLE c RENAME d; ALTER TABLE d DROP CONSTRAINT d_ibfk_2":              "",
		"ALTER TABLE p CHANGE id n INT":                                               "{db c}{db p}[id n]",
		"DROP TABLE c; ALTER TABLE x.e ADD f INT REFERENCES p (n) ON UPDATE SET NULL": "{x e}{x p}[n]",
	} {
		d := declaredKeys{hasColumnKeys: true}
		for text := range strings.SplitSeq(create+script, ";") {
			d.apply(tailer.Statement{Database: "db", Text: text, MariaDB: true})
		}
		got := ""
		for _, k := range d.keys {
			got += fmt.Sprintf("%v%v%v", childOf(k), parentOf(k), k.ParentColumns)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
}

func TestMayLoseKeys(t *testing.T) {
	for text, want := range map[string]string{
		"ALTER TABLE c DROP CONSTRAINT k": "[db.c]",
		"ALTER TABLE c DROP a, ADD b INT": "[]",
		"CREATE TABLE c (a INT)":          "[]",
		"DROP TABLE x.c, _pelorus.c":      "[x.c]",
		"DROP DATABASE x":                 "[x.*]",
	} {
		if got := fmt.Sprint(mayLoseKeys(tailer.Statement{Database: "db", Text: text})); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

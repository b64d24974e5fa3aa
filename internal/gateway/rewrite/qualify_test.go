package rewrite

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestQualify(t *testing.T) {
	// Each @ marks a name that must get the qualifier, and ~ an alias that keeps the name f(t.a).
	for _, marked := range []string{
		"SELECT @f(t.a)~, other.g(1), CONCAT(a) FROM @t JOIN other.u WHERE a IN (SELECT b FROM@`v w`)",
		"SELECT 1 FROM DUAL",
		"WITH c AS (SELECT * FROM @t) SELECT * FROM c UNION TABLE @u",
		"INSERT INTO @t (a) SELECT a FROM @u ON DUPLICATE KEY UPDATE a = @f(a)",
		"UPDATE @t, @u AS x SET t.a = x.a",
		"DELETE FROM @t WHERE a = 1",
		"DELETE @t, x FROM @t JOIN @u AS x",
		"DELETE FROM @t USING @t JOIN @u",
		"CALL @p(@f())",
		"WITH t AS (SELECT * FROM @t), u AS (SELECT * FROM t, @v), v AS (SELECT 1) TABLE u UNION TABLE v",
		"WITH RECURSIVE t AS (SELECT 1 UNION SELECT * FROM t) SELECT * FROM t",
		"UPDATE @t SET a = (WITH t AS (SELECT 1) SELECT * FROM t) WHERE b IN (SELECT b FROM @t)",
		"DELETE @t FROM @t JOIN (SELECT a FROM @u AS t) AS d USING (a)",
		"SELECT @`my f`(1) AS a",
		"INSERT INTO @t WITH u AS (SELECT 1) TABLE u ON DUPLICATE KEY UPDATE a = (TABLE u)",
	} {
		checkQualify(t, marked, parse.Mode{})
	}
	checkQualify(t, "DO NEXTVAL(@s), NEXT VALUE FOR @s, SETVAL(@s, 5), LASTVAL(other.s)", parse.Mode{MariaDB: true})
}

func checkQualify(t *testing.T, marked string, mode parse.Mode) {
	t.Helper()
	sql := []byte(strings.NewReplacer("@", "", "~", "").Replace(marked))
	tree, err := parse.Parse(sql, mode)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	got, _ := Qualify(tree, sql, mode, "db")
	want := strings.NewReplacer("@", " `db`.", "~", " AS `f(t.a)`").Replace(marked)
	if string(got) != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

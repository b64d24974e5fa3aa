package rewrite

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestQualify(t *testing.T) {
	// Each @ marks a name that must get the qualifier.
	for _, marked := range []string{
		"SELECT @f(t.a), other.g(1), CONCAT(a) FROM @t JOIN other.u WHERE a IN (SELECT b FROM@`v w`)",
		"SELECT 1 FROM DUAL",
		"WITH c AS (SELECT * FROM @t) SELECT * FROM c UNION TABLE @u",
		"INSERT INTO @t (a) SELECT a FROM @u ON DUPLICATE KEY UPDATE a = @f(a)",
		"UPDATE @t, @u AS x SET t.a = x.a",
		"DELETE FROM @t WHERE a = 1",
		"DELETE @t, x FROM @t JOIN @u AS x",
		"DELETE FROM @t USING @t JOIN @u",
		"CALL @p(@f())",
	} {
		sql := []byte(strings.ReplaceAll(marked, "@", ""))
		tree, err := parse.Parse(sql, parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		got, _ := Qualify(tree, sql, parse.Mode{}, "db")
		if want := strings.ReplaceAll(marked, "@", " `db`."); string(got) != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

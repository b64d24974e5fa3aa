package compare

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func rulesOf(t *testing.T, query string) Rules {
	t.Helper()
	cluster, _ := vschema.NewCluster(map[string]vschema.Input{"d": {Shards: []string{"-"}}}, "", 1)
	env := semantics.Env{VSchema: cluster, Database: "d", Catalog: catalogtest.New(map[string][]string{"d": {
		"t (id bigint primary key, n bigint, s varchar(9), f double, code varchar(9), unique (code))",
		"u (id bigint primary key, t_id bigint)",
		"some_rows (id bigint) as select id from t limit 2",
		"stamped (id bigint, at datetime) as select id, now() from t",
	}})}
	stmt, err := parse.Parse([]byte(query), env.Mode)
	if err != nil {
		t.Fatal(err)
	}
	return RulesOf([]byte(query), stmt, env, plan.SelectLimit{})
}

// result parses rows such as "1,a 2,NULL".
func result(text string, columns int) *Result {
	res := &Result{Columns: columns}
	for line := range strings.FieldsSeq(text) {
		var row Row
		for value := range strings.SplitSeq(line, ",") {
			row = append(row, []byte(value))
			if value == "NULL" {
				row[len(row)-1] = nil
			}
		}
		res.Rows = append(res.Rows, row)
	}
	return res
}

func TestCompare(t *testing.T) {
	for _, c := range []struct {
		query, a, b string
		want        Verdict
	}{
		{"SELECT id FROM t", "1 2", "2 1", Equal},
		{"SELECT id FROM t", "1 2", "1", Different},
		{"SELECT n FROM t", "1 1 2", "1 2 2", Different},
		{"SELECT s FROM t", "a", "A", Different},
		{"SELECT id, s FROM t", "1,", "1,NULL", Different},

		// Order and ties.
		{"SELECT id FROM t ORDER BY id", "1 2", "2 1", Different},
		{"SELECT n FROM t ORDER BY id", "1 2", "2 1", Different},
		{"SELECT id FROM t ORDER BY n", "1 2", "2 1", Equal},
		{"SELECT id, n FROM t ORDER BY n", "1,5 2,5", "2,5 1,5", Equal},
		{"SELECT id, n FROM t ORDER BY 2", "1,5 2,6", "2,6 1,5", Different},
		{"SELECT s FROM t ORDER BY s", "a A", "A a", Equal},
		{"SELECT s FROM t ORDER BY s", "e é", "é e", Equal},
		{"SELECT id FROM t ORDER BY code", "1 2", "2 1", Equal}, // both may be NULL
		{"SELECT id FROM t ORDER BY RAND(), id", "1 2", "2 1", Equal},
		{"SELECT u.id FROM t JOIN u ON u.t_id = t.id ORDER BY t.id", "1 2", "2 1", Equal},
		{"SELECT u.id FROM t JOIN u ON u.t_id = t.id ORDER BY u.id", "1 2", "2 1", Different},
		{"SELECT t.id FROM t LEFT JOIN u ON u.t_id = t.id ORDER BY u.id", "1 2", "2 1", Equal},
		{"SELECT id FROM t UNION ALL SELECT id FROM u ORDER BY id", "1 2", "2 1", Different},

		// LIMIT.
		{"SELECT id FROM t LIMIT 2", "1 2", "3 4", Open},
		{"SELECT id FROM t LIMIT 2", "1 2", "3", Different},
		{"SELECT id FROM t LIMIT 3", "1 2", "3 4", Different},
		{"SELECT id FROM t LIMIT 3 OFFSET 1", "1 2", "3 4", Open},
		{"SELECT n FROM t WHERE id = 1 LIMIT 1", "1", "2", Different},
		{"SELECT n FROM t WHERE code = 'a' LIMIT 1", "1", "2", Different},
		{"SELECT n FROM t WHERE code = 0 LIMIT 1", "1", "2", Open},
		{"SELECT id, n FROM t ORDER BY n LIMIT 2", "1,4 2,5", "1,4 3,5", Equal},
		{"SELECT id, n FROM t ORDER BY n LIMIT 2", "1,4 2,5", "3,4 2,5", Different},
		{"SELECT id, n FROM t ORDER BY n LIMIT 2", "1,4 2,5", "1,4 2,6", Different},
		{"SELECT id, n FROM t ORDER BY n LIMIT 1, 2", "1,4 2,5", "3,4 2,5", Equal},
		{"SELECT SUM(id) FROM (SELECT id FROM t LIMIT 2) x", "1", "2", Open},
		{"SELECT SUM(id) FROM (SELECT id FROM t ORDER BY id LIMIT 2) x", "1", "2", Different},
		{"SELECT * FROM stamped", "1,a", "1,b", Equal},
		{"SELECT * FROM stamped", "1,a", "2,a", Different},
		{"SELECT id FROM some_rows", "1", "2", Open},
		{"SELECT id, (SELECT id FROM u LIMIT 1) FROM t", "1,1", "1,2", Equal},
		{"SELECT id FROM t WHERE EXISTS (SELECT 1 FROM u LIMIT 1)", "1", "2", Different},

		// Groups.
		{"SELECT n, id FROM t GROUP BY n", "1,1", "1,2", Equal},
		{"SELECT id, n FROM t GROUP BY id", "1,1", "1,2", Different},
		{"SELECT n, COUNT(*) FROM t", "1,2", "3,2", Equal},
		{"SELECT n FROM t GROUP BY n HAVING MAX(id) > 1", "1", "2", Different},
		{"SELECT n, id FROM t GROUP BY n HAVING id > 1", "1,2", "", Open},
		{"SELECT s, COUNT(*) FROM t GROUP BY s", "a,2", "A,2", Equal},
		{"SELECT s, COUNT(*) FROM t GROUP BY s", "a,2", "b,2", Different},
		{"SELECT s, COUNT(*) FROM t GROUP BY s", "e,2", "é,2", Equal},
		{"SELECT s, COUNT(*) FROM t GROUP BY s", "e,2", "é,3", Different},
		{"SELECT HEX(s) FROM t GROUP BY s", "61", "41", Open},
		{"SELECT n % 2, COUNT(*) FROM t GROUP BY n % 2", "0,1", "1,1", Different},
		{"SELECT DISTINCT s FROM t", "a", "A", Equal},
		{"SELECT s FROM t UNION SELECT code FROM t", "a", "A", Equal},
		{"SELECT MIN(s) FROM t", "a", "A", Equal},
		{"SELECT GROUP_CONCAT(id) FROM t", "1;2", "2;1", Open},
		{"SELECT GROUP_CONCAT(id ORDER BY id) FROM t", "1;2", "2;1", Different},
		{"SELECT SUM(f), COUNT(*) FROM t", "0.3,2", "0.30000000000000004,2", Equal},
		{"SELECT SUM(n) FROM t", "3", "4", Different},

		// Values that each server or session has for itself.
		{"SELECT id, NOW(), UUID(), @@hostname FROM t", "1,a,a,a", "1,b,b,b", Equal},
		{"SELECT id, NOW() FROM t", "1,a", "2,a", Different},
		{"SELECT id FROM t WHERE n > UNIX_TIMESTAMP()", "1", "", Open},
		{"SELECT x FROM (SELECT RAND() AS x FROM t) y", "1", "2", Open},
		{"SELECT id, ROW_NUMBER() OVER (ORDER BY n) FROM t", "1,1 2,2", "1,2 2,1", Equal},
		{"SELECT id, COUNT(*) OVER () FROM t", "1,1", "1,2", Different},
	} {
		rules := rulesOf(t, c.query)
		columns := strings.Count(strings.Fields(c.a)[0], ",") + 1
		a, b := result(c.a, columns), result(c.b, columns)
		if got, difference := rules.Compare(a, b); got != c.want {
			t.Errorf("%s: %q and %q: verdict %d (%s), want %d", c.query, c.a, c.b, got, difference.What, c.want)
		}
		if c.want == Different && rules.Fingerprint(a) == rules.Fingerprint(b) {
			t.Errorf("%s: %q and %q have the same fingerprint", c.query, c.a, c.b)
		}
	}
}

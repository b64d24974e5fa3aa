package sqlfuzz

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// comparedSetOperations checks EXCEPT and INTERSECT in the subqueries of IN, ANY and ALL. MySQL
// answers these wrongly, so the reference server reads the operation's result from a table, while
// the gateway gets the operation itself. MariaDB's answer does not depend on the order of the rows,
// so the gateway must give the same one.
func (f *fleet) comparedSetOperations(t *testing.T) {
	const sharded = `{"column_vindexes": [{"column": "id", "name": "h"}]}`
	s, err := script.Parse(`
		@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {`+
		`"t1": `+sharded+`, "t2": `+sharded+`, "t3": `+sharded+`}}
		CREATE TABLE t1 (id int PRIMARY KEY, v int, n int DEFAULT 0)
		CREATE TABLE t2 (id int PRIMARY KEY, v int)
		CREATE TABLE t3 (id int PRIMARY KEY, v int)
		CREATE TABLE main.t4 (v int)`, f.flavor)
	must(t, err)
	c := f.start(t, s)
	rng := testenv.Rand(t)
	oneOf := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	rounds := 5
	if testenv.AtLeast(testenv.Full) {
		rounds = 100
	}
	for range rounds {
		var lines []string
		for _, table := range []string{"t1", "t2", "t3"} {
			rows := make([]string, 1+rng.IntN(6))
			for i := range rows {
				rows[i] = fmt.Sprintf("(%d, %s)", i+1, oneOf("0", "1", "2", "3", "NULL"))
			}
			lines = append(lines, "INSERT INTO "+table+" (id, v) VALUES "+strings.Join(rows, ", "))
		}
		laterArms := oneOf(" EXCEPT", " INTERSECT") + " SELECT v FROM t3" +
			oneOf("", "", " UNION SELECT v + 1 FROM t3 WHERE id = 1")
		lines = append(lines, "INSERT INTO main.t4 SELECT v FROM t2"+laterArms)

		const stored = "SELECT v FROM main.t4"
		for _, test := range []string{"v IN", "v NOT IN", "(v IS NULL) NOT IN", "v = ANY", "v <> ALL", "v > ALL"} {
			where := " WHERE " + test + " (" + stored + ") ORDER BY id"
			lines = append(lines, oneOf("SELECT id FROM t1", "UPDATE t1 SET n = n + 1")+where)
		}
		alwaysTrue := oneOf("", " WHERE t2.id + t1.id > 0")
		expand := strings.NewReplacer(stored, "SELECT v FROM t2"+alwaysTrue+laterArms)
		text := strings.Join(lines, "\n")
		if f.flavor == servers.MariaDB {
			text = expand.Replace(text)
		} else {
			c.tamper = expand
		}
		round, err := script.Parse(text, f.flavor)
		must(t, err)
		if d, _ := c.run(round.Statements); d != nil {
			t.Fatalf("%v\n%s", d, expand.Replace(text))
		}
	}
	if n := c.stats.refusals.total(); n > 0 {
		t.Errorf("%d statements were refused", n)
	}
}

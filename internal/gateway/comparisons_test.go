package gateway

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// comparedColumns are the columns of the tables source and target, with their values in three rows.
var comparedColumns = []struct {
	name, sqlType string
	values        [3]string
}{
	{"big", "BIGINT", [3]string{"9007199254740992", "9007199254740993", "20"}},
	{"n", "INT", [3]string{"20", "2020", "200101"}},
	{"de", "DECIMAL(20,1)", [3]string{"9007199254740992", "9007199254740993", "2020.4"}},
	{"db", "DOUBLE", [3]string{"9007199254740992", "20", "2020.4"}},
	{"y", "YEAR", [3]string{"2020", "1999", "0"}},
	{"tm", "TIME", [3]string{"'10:00:00'", "'00:00:20'", "'100:00:00'"}},
	{"d", "DATE", [3]string{"'2020-01-01'", "'1999-01-01'", "'2020-01-02'"}},
	{"dt", "DATETIME", [3]string{"'2020-01-01'", "'1999-01-01'", "'2020-01-01 10:00:00'"}},
	{"v", "VARCHAR(30)", [3]string{"'9007199254740993'", "'20'", "'10:00'"}},
}

// comparedValues has literals by the type of a variable that can hold them.
var comparedValues = map[string][]string{
	"INT":          {"0", "20", "2020", "200101", "20200101", "NULL"},
	"BIGINT":       {"9007199254740993"},
	"DOUBLE":       {"20e0", "9007199254740992e0"},
	"DECIMAL(6,1)": {"20.0", "2020.4"},
	"VARCHAR(30)":  {"'0'", "'20'", "'2020'", "'10:00'", "'2020-01-01'", "'2020-1-1'", "'2020-02-31'"},
	"CHAR(20)":     {"'9007199254740991'", "'9007199254740993'"},
	"DATE":         {"DATE'2020-01-01'"},
	"TIME":         {"TIME'10:00:00'"},
	"TIME(1)":      {"TIME'10:00:00.4'"},
	"DATETIME":     {"TIMESTAMP'2020-01-01 10:00:00'"},
	"DATETIME(1)":  {"TIMESTAMP'2020-01-01 10:00:00.4'"},
	"YEAR":         {"2020"},
}

// In the scripts below, [a; b] stands for several comparisons of a with b. The last statement shows
// the result.
const (
	upsertOfQuery = "INSERT INTO target (id) SELECT s.id + 1 FROM source s ON DUPLICATE KEY UPDATE result = "
	updateOfJoin  = "UPDATE target JOIN source s ON s.id + 1 = target.id SET result = "
	showResults   = "\nSELECT result FROM target ORDER BY id"

	functionScript = "DROP FUNCTION IF EXISTS f\n" +
		"CREATE FUNCTION f() RETURNS $t READS SQL DATA RETURN (SELECT $v FROM source LIMIT 1)\n" +
		"SELECT [$c; f()] FROM source ORDER BY id"
)

// valueScripts compare the column $c with the value $v, whose type is $t.
var valueScripts = map[string]string{
	"variable in a query": "SET @v = $v\nSELECT [$c; @v] FROM source ORDER BY id",
	"variable in a write": "SET @v = $v\nUPDATE target SET result = [$c; @v] WHERE id IN (2, 3, 4)" + showResults,
	"variable in an operand": "SET @v = $v\nUPDATE target SET result = CONCAT_WS(',', $c = COALESCE(@v, NULL), " +
		"$c < @v + 0, +$c = @v, (SELECT $c) = @v) WHERE id IN (2, 3, 4)" + showResults,
	"variable in a search": "SET @v = $v\nSELECT @v IN (SELECT $c FROM source WHERE id = 1)",
	"variable in a subquery": "SET @v = $v\nSELECT $c = (SELECT @v), $c IN (SELECT @v), $c < ANY (SELECT @v) " +
		"FROM source ORDER BY id",
	"variable in an upsert": "SET @v = $v\n" + upsertOfQuery + "[s.$c; @v]" + showResults,
	"variable in a join":    "SET @v = $v\n" + updateOfJoin + "[s.$c; @v]" + showResults,
	"literal in an upsert":  upsertOfQuery + "[s.$c; $v]" + showResults,
	"literal in a join":     updateOfJoin + "[s.$c; $v]" + showResults,
	"local variable": "DROP PROCEDURE IF EXISTS p\n" +
		"CREATE PROCEDURE p(x $t) SELECT [$c; x], $c = COALESCE(x, NULL), ($c, 1) = (x, 1) FROM source ORDER BY id\n" +
		"CALL p($v)",
	"local variable in a filter": "DROP PROCEDURE IF EXISTS p\n" +
		"CREATE PROCEDURE p(x $t) SELECT id FROM source WHERE $c <= x ORDER BY id\nCALL p($v)",
	"variable beside an alias": "SET @v = $v\nSELECT [n; @v] FROM (SELECT id, $c AS n FROM source) d ORDER BY id",
	"variable beside a temporary table": "SET @v = $v\nDROP TEMPORARY TABLE IF EXISTS copied\n" +
		"CREATE TEMPORARY TABLE copied SELECT id, $c AS n FROM source\n" +
		"SELECT id FROM copied c JOIN target USING (id) WHERE c.n <= @v ORDER BY id",
	"function": functionScript,
	"function of each row": strings.NewReplacer("f() RETURNS", "f(i INT) RETURNS", "f()", "f(id)").
		Replace(functionScript),
	"deterministic function": strings.Replace(functionScript, "READS SQL DATA", "DETERMINISTIC", 1),
	// MySQL has bugs with a list of TIME parameters, and with a number above 65535 beside a YEAR.
	"parameter in a filter": "SET @v = $v\nPREPARE q FROM 'SELECT id FROM source WHERE big = ? ORDER BY id'\n" +
		"EXECUTE q USING @v",
	"parameter in a subquery": "SET @v = $v\nPREPARE q FROM 'SELECT $c = (SELECT ?), $c IN (SELECT ?) FROM source " +
		"ORDER BY id'\nEXECUTE q USING @v, @v",
	"parameter as a limit": "SET @v = $v\nPREPARE q FROM 'SELECT id FROM source WHERE tm < ? ORDER BY id'\n" +
		"EXECUTE q USING @v",
	"parameter": "SET @v = $v\nPREPARE q FROM 'SELECT $c = ?, NULLIF($c, ?) IS NULL FROM source ORDER BY id'\n" +
		"EXECUTE q USING @v, @v",
}

// columnScripts compare the column $c with the column $v of another table.
var columnScripts = map[string]string{
	"upsert":             upsertOfQuery + "[target.$c; s.$v]" + showResults,
	"upsert with a sum":  upsertOfQuery + "[target.$c; s.$v + 0]" + showResults,
	"upsert of a choice": upsertOfQuery + "[target.$c; COALESCE(s.$v, NULL)]" + showResults,
	"update of a join":   updateOfJoin + "[target.$c; s.$v]" + showResults,
	"join":               "SELECT t.id, s.id FROM target t JOIN source s ON t.$c = s.$v ORDER BY 1, 2",
	"first row":          "SELECT id FROM target WHERE $c = (SELECT $v FROM source WHERE id = 1) ORDER BY id",
	"last row":           "SELECT id FROM target WHERE $c = (SELECT $v FROM source WHERE id = 3) ORDER BY id",
}

var severalComparisons = regexp.MustCompile(`\[(.*); (.*)\]`)

// TestComparisons compares a column of each type with values of each type, in every place where the
// gateway replaces a variable or a column with a constant. A server converts a constant to the type
// of the column, and leaves other values as they are.
func TestComparisons(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "app", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		server := borrowServer(t, flavor)
		mustExec(t, connect(t, server.Addr, ""), "CREATE DATABASE app")
		c := comparer{single: connect(t, server.Addr, "app"), gateway: connect(t, b.addr, "app")}
		for _, sql := range comparedTables() {
			mustExec(t, c.single, sql)
			mustExec(t, c.gateway, shardByComment.ReplaceAllString(sql, "$1"))
		}
		for name, script := range valueScripts {
			var scripts []string
			for sqlType, values := range comparedValues {
				for _, value := range values {
					scripts = append(scripts, strings.NewReplacer("$v", value, "$t", sqlType).Replace(script))
				}
			}
			t.Run(name, func(t *testing.T) { c.runForEachColumn(t, scripts) })
		}
		for name, script := range columnScripts {
			var scripts []string
			for _, other := range comparedColumns {
				scripts = append(scripts, strings.ReplaceAll(script, "$v", other.name))
			}
			t.Run(name, func(t *testing.T) { c.runForEachColumn(t, scripts) })
		}
	})
}

func comparedTables() []string {
	var columns string
	var rows [3]string
	for _, c := range comparedColumns {
		columns += ", " + c.name + " " + c.sqlType
		for i, value := range c.values {
			rows[i] += ", " + value
		}
	}
	const options = ") DEFAULT COLLATE utf8mb4_general_ci /* SHARD BY (id) */"
	statements := []string{
		"SET sql_mode = ''",
		"CREATE TABLE source (id INT PRIMARY KEY" + columns + options,
		"CREATE TABLE target (id INT PRIMARY KEY, result VARCHAR(50)" + columns + options,
	}
	for i, row := range rows {
		statements = append(statements, fmt.Sprintf("INSERT INTO source VALUES (%d%s)", i+1, row),
			fmt.Sprintf("INSERT INTO target VALUES (%d, ''%s)", i+2, row))
	}
	return statements
}

// comparer has a connection to one server, and one to a gateway with the same rows.
type comparer struct{ single, gateway *client.Conn }

// runForEachColumn requires the gateway to fail each script, or to give the result of the server.
func (c comparer) runForEachColumn(t *testing.T, scripts []string) {
	accepted := 0
	var lastFailure error
	for _, script := range scripts {
		script = severalComparisons.ReplaceAllString(script,
			"CONCAT_WS(',', $1 = $2, $1 < $2, $1 BETWEEN $2 AND $2, $1 IN ($2, $2))")
		for _, column := range comparedColumns {
			statements := strings.Split(strings.ReplaceAll(script, "$c", column.name), "\n")
			got, err := lastRows(t, c.gateway, statements)
			if err != nil {
				lastFailure = err
				continue
			}
			accepted++
			if want, err := lastRows(t, c.single, statements); got != want || err != nil {
				t.Errorf("%s\nserver:  %s %v\ngateway: %s", strings.Join(statements, "; "), want, err, got)
			}
		}
	}
	// An upsert refuses most pairs of different types.
	if all := len(scripts) * len(comparedColumns); accepted < all/8 {
		t.Errorf("the gateway accepted only %d of %d scripts; the last failed with %v", accepted, all, lastFailure)
	}
}

// lastRows runs statements, rolls their writes back, and returns the rows of the last one.
func lastRows(t *testing.T, c *client.Conn, statements []string) (rows string, _ error) {
	mustExec(t, c, "BEGIN")
	defer mustExec(t, c, "ROLLBACK")
	for _, sql := range statements {
		_, values, err := c.QueryAll(t.Context(), sql)
		if err != nil {
			return "", err
		}
		rows = fmt.Sprintf("%q", values)
	}
	return rows, nil
}

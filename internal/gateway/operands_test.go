package gateway

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestOperands generates writes in which a value from another shard reaches an assignment as a
// constant. Whatever the gateway accepts must store what one server stores.
func TestOperands(t *testing.T) {
	testenv.Require(t, testenv.Full)
	writes := 8000
	if testenv.AtLeast(testenv.Long) {
		writes = 100_000
	}
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "app", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		server := borrowServer(t, flavor)
		mustExec(t, connect(t, server.Addr, ""), "CREATE DATABASE app")
		single, gw := connect(t, server.Addr, "app"), connect(t, b.addr, "app")
		g := newOperandGenerator(testenv.Rand(t, flavor), flavor)
		for _, sql := range g.setUp() {
			mustExec(t, single, sql)
			mustExec(t, gw, shardByComment.ReplaceAllString(sql, "$1"))
		}

		accepted := 0
		all := slices.Clone(foundWrites)
		for range writes {
			all = append(all, g.write())
		}
		for _, w := range all {
			got, isStored := w.try(t, gw)
			if !isStored { // many combinations are refused, and that stores nothing wrong
				continue
			}
			accepted++
			if want, _ := w.try(t, single); got != want {
				t.Errorf("%s: %s; %s\n--- server:\n%s--- gateway:\n%s", flavor, w.mode, w.sql, want, got)
			}
		}
		t.Logf("the gateway accepted %d of %d writes", accepted, writes)
		if accepted < writes/4 {
			t.Error("too few writes were compared")
		}
	})
}

// operandColumn is a column of the table that is read, with its value in each of three rows.
type operandColumn struct {
	sqlType string
	values  [3]string
}

var operandColumns = map[string]operandColumn{
	"i":        {"INT", [3]string{"7", "-3", "0"}},
	"i_null":   {"INT", [3]string{"NULL", "1", "NULL"}},
	"u":        {"BIGINT UNSIGNED", [3]string{"18446744073709551615", "2", "0"}},
	"zerofil":  {"INT(5) ZEROFILL", [3]string{"42", "1", "0"}},
	"de":       {"DECIMAL(10,3)", [3]string{"1.5", "-2.125", "0"}},
	"de_wide":  {"DECIMAL(50,25)", [3]string{"1.1234567890123456789012345", "20200102.5", "0"}},
	"de_whole": {"DECIMAL(10,0)", [3]string{"2", "20200102", "0"}},
	"de_null":  {"DECIMAL(8,4)", [3]string{"NULL", "NULL", "1"}},
	"f":        {"FLOAT", [3]string{"1.1", "1234567.9", "1e20"}},
	"f_fixed":  {"FLOAT(7,2)", [3]string{"1.1", "2.5", "0"}},
	"d":        {"DOUBLE", [3]string{"0.1", "2.5", "1e15"}},
	"d_fixed":  {"DOUBLE(10,3)", [3]string{"1.123", "2.5", "0"}},
	"d_null":   {"DOUBLE", [3]string{"NULL", "NULL", "NULL"}},
	"b8":       {"BIT(8)", [3]string{"65", "2", "0"}},
	"b64":      {"BIT(64)", [3]string{"18446744073709551615", "49", "0"}},
	"y":        {"YEAR", [3]string{"2020", "1970", "0"}},
	"da":       {"DATE", [3]string{"'2020-01-02'", "'1999-12-31'", "'0000-00-00'"}},
	"dt":       {"DATETIME(3)", [3]string{"'2020-01-02 03:04:05.6'", "'1999-12-31 23:59:59.999'", "'0000-00-00'"}},
	"dt_null":  {"DATETIME(2)", [3]string{"NULL", "NULL", "NULL"}},
	"ts":       {"TIMESTAMP(2) NULL", [3]string{"'2020-01-02 03:04:05.6'", "'1999-12-31 23:59:59'", "'0000-00-00'"}},
	"tm":       {"TIME(1)", [3]string{"'10:11:12.5'", "'-100:00:01'", "'00:00:02'"}},
	"e":        {"ENUM('x','2','b','1.5')", [3]string{"'b'", "2", "'1.5'"}},
	"st":       {"SET('a','b','4')", [3]string{"'a,b'", "4", "''"}},
	"v":        {"VARCHAR(30)", [3]string{"'Ab é'", "'2.50'", "'2020-01-02'"}},
	"v_bin":    {"VARCHAR(30) COLLATE utf8mb4_bin", [3]string{"'Ab'", "'b'", "'1 '"}},
	"v_latin":  {"VARCHAR(30) CHARSET latin1", [3]string{"'Aé'", "'b'", "'12'"}},
	"v_utf16":  {"VARCHAR(30) CHARSET utf16", [3]string{"'Aé'", "'b'", "'12'"}},
	"v_null":   {"VARCHAR(5)", [3]string{"NULL", "'b'", "NULL"}},
	"c":        {"CHAR(5)", [3]string{"'b'", "'2'", "''"}},
	"tx":       {"TEXT", [3]string{"'[1, 2]'", "'3'", "''"}},
	"bi":       {"VARBINARY(20)", [3]string{"x'41ff'", "'12'", "'b'"}},
	"bi_fixed": {"BINARY(3)", [3]string{"'A'", "'12'", "''"}},
	"j":        {"JSON", [3]string{`'{"a": 1.50, "b": "x"}'`, `'"b"'`, "'2.5'"}},
	"g":        {"POINT", [3]string{"POINT(1, 2)", "POINT(0, 0)", "NULL"}},
	"j_scalar": {"JSON", [3]string{"'true'", "'null'", "'2'"}},
}

var mariaDBOperandColumns = map[string]operandColumn{
	"uu": {"UUID", [3]string{"'123e4567-e89b-12d3-a456-426655440000'", "NULL", "NULL"}},
	"ip": {"INET6", [3]string{"'::1'", "'1::2'", "NULL"}},
}

// ownColumns are the columns of the written row that an expression may read.
var ownColumns = map[string]string{
	"own_i": "INT DEFAULT 3", "own_u": "BIGINT UNSIGNED DEFAULT 18446744073709551615",
	"own_de": "DECIMAL(6,2) DEFAULT 1.25", "own_d": "DOUBLE DEFAULT 0.3", "own_v": "VARCHAR(20) DEFAULT 'ab'",
	"own_da": "DATE DEFAULT '2020-01-02'", "own_dt": "DATETIME DEFAULT '2020-01-02 03:04:06'",
}

// targetTypes are the types of the columns to_0, to_1 and so on. The common ones are repeated.
var targetTypes = []string{
	"VARCHAR(200)", "VARCHAR(200)", "VARCHAR(200)", "BIGINT", "BIGINT", "DECIMAL(60,25)", "DECIMAL(60,25)", "DOUBLE",
	"DOUBLE", "VARBINARY(200)", "VARCHAR(200) CHARSET latin1", "VARCHAR(6)", "CHAR(40)", "TEXT", "BLOB",
	"BIGINT UNSIGNED", "DECIMAL(20,2)", "FLOAT", "FLOAT(9,3)", "BIT(64)", "YEAR", "DATETIME(6)", "DATE", "TIME(3)",
	"TIMESTAMP(3) NULL", "ENUM('b','1.5','x','2','7','2020')", "SET('4','b','a','2')", "JSON",
}

// operandTemplates has every construct that planner/reader.go lists. Each ? is an operand.
var operandTemplates = strings.Split(
	"-?;+?;~?;NOT ?;? + ?;? - ?;? * ?;? / ?;? DIV ?;? % ?;? | ?;? & ?;? ^ ?;? << 1;? >> ?;? AND ?;? OR ?;? XOR ?;"+
		"? = ?;? <=> ?;? <> ?;? < ?;? >= ?;? IN (?, ?);? BETWEEN ? AND ?;? LIKE ?;? IS NULL;? IS TRUE;ISNULL(?);"+
		"IF(?, ?, ?);IF(1, ?, ?);IF(0, ?, ?);IFNULL(?, ?);COALESCE(?, ?);COALESCE(?);CASE WHEN ? THEN ? END;"+
		"CASE ? WHEN ? THEN 1 ELSE 0 END;GREATEST(?, ?);LEAST(?, ?);NULLIF(?, ?);"+
		"(?, ?) < (?, ?);(SELECT MAX(id) FROM source AS other WHERE other.i = ?);"+
		"ABS(?);SIGN(?);ROUND(?);ROUND(?, 1);ROUND(?, ?);TRUNCATE(?, 1);FLOOR(?);CEIL(?);MOD(?, ?);SQRT(?);POW(?, 2);"+
		"EXP(?);LN(?);FROM_UNIXTIME(?);"+
		"CONCAT(?);CONCAT(?, ?);CONCAT_WS(',', ?, ?);UPPER(?);LOWER(?);TRIM(?);LTRIM(?);RTRIM(?);REPLACE(?, ?, ?);"+
		"LENGTH(?);CHAR_LENGTH(?);INSTR(?, ?);FIND_IN_SET(?, ?);MD5(?);SHA1(?);SHA2(?, 256);LEFT(?, 3);RIGHT(?, ?);"+
		"SUBSTRING(?, ?);SUBSTRING_INDEX(?, ?, 1);LOCATE(?, ?);LPAD(?, 9, ?);RPAD(?, 9, '.');? COLLATE utf8mb4_bin;"+
		"DATE(?);YEAR(?);MONTH(?);DAY(?);DATEDIFF(?, ?);TIMESTAMPDIFF(SECOND, ?, ?);UNIX_TIMESTAMP(?);"+
		"DATE_FORMAT(?, '%Y %f');? + INTERVAL ? DAY;? - INTERVAL ? SECOND;DATE_ADD(?, INTERVAL 1 HOUR);"+
		"JSON_EXTRACT(?, '$');JSON_UNQUOTE(?);JSON_LENGTH(?);JSON_CONTAINS(?, ?);JSON_REMOVE(?, '$.a');"+
		"JSON_MERGE_PATCH('{}', ?);JSON_MERGE_PRESERVE(?, '[1]');JSON_ARRAY(?);JSON_OBJECT('a', ?);"+
		"JSON_SET('{}', '$.a', ?);JSON_ARRAY_APPEND(?, '$', ?);"+
		"CAST(? AS CHAR);CAST(? AS SIGNED);CAST(? AS UNSIGNED);CAST(? AS DECIMAL(30,10));CAST(? AS DOUBLE);"+
		"CAST(? AS FLOAT);CAST(? AS DATETIME(2));CAST(? AS DATE);CAST(? AS TIME);CAST(? AS BINARY);CAST(? AS JSON);"+
		"CONVERT(? USING latin1)", ";")

var operandLiterals = []string{"0", "2", "1.5", "1e0", "'b'", "'2020-01-02'", "NULL"}

// operandGenerator makes writes that read table source, and change joined or upserted.
type operandGenerator struct {
	*rand.Rand
	columns map[string]operandColumn
	names   []string // of columns, in order
}

func newOperandGenerator(r *rand.Rand, flavor string) *operandGenerator {
	columns := maps.Clone(operandColumns)
	if flavor == "mariadb" {
		maps.Copy(columns, mariaDBOperandColumns)
	}
	return &operandGenerator{Rand: r, columns: columns, names: slices.Sorted(maps.Keys(columns))}
}

func (g *operandGenerator) pick(choices []string) string { return choices[g.IntN(len(choices))] }

func (g *operandGenerator) setUp() []string {
	var read, written string
	for _, name := range g.names {
		read += ", " + name + " " + g.columns[name].sqlType
	}
	for name, definition := range ownColumns {
		written += ", " + name + " " + definition
	}
	for i, sqlType := range targetTypes {
		written += fmt.Sprintf(", to_%d %s", i, sqlType)
	}
	const options = ") DEFAULT COLLATE utf8mb4_general_ci /* SHARD BY (id) */"
	statements := []string{
		"SET sql_mode = ''",
		"CREATE TABLE source (id INT PRIMARY KEY" + read + options,
		"CREATE TABLE joined (id INT PRIMARY KEY, source INT" + written + options,
		"CREATE TABLE upserted (id INT PRIMARY KEY, source INT UNIQUE" + written + read + options,
	}
	for row := 1; row <= 3; row++ {
		var values string
		for _, name := range g.names {
			values += ", " + g.columns[name].values[row-1]
		}
		statements = append(statements,
			fmt.Sprintf("INSERT INTO source VALUES (%d%s)", row, values),
			fmt.Sprintf("INSERT INTO joined (id, source) VALUES (%d, %d)", row+10, row),
			fmt.Sprintf("INSERT INTO upserted (id, source) VALUES (%d, %d)", row+10, row))
	}
	return statements
}

// expression returns an expression in which {name} is a column of source, and [name] one of the
// written row. If isForeign is true, it has one of the former.
func (g *operandGenerator) expression(depth int, isForeign bool) string {
	switch {
	case depth > 0:
	case isForeign || g.IntN(4) == 0:
		return "{" + g.pick(g.names) + "}"
	case g.IntN(3) == 0:
		return g.pick(operandLiterals)
	default:
		return "[" + g.pick(slices.Sorted(maps.Keys(ownColumns))) + "]"
	}
	parts := strings.Split(g.pick(operandTemplates), "?")
	deepest := 1 + g.IntN(len(parts)-1)
	text := parts[0]
	for i := 1; i < len(parts); i++ {
		if i == deepest {
			text += g.expression(depth-1, isForeign) + parts[i]
		} else {
			text += g.expression(0, false) + parts[i]
		}
	}
	return "(" + text + ")"
}

var (
	foreignColumn = regexp.MustCompile(`\{(\w+)\}`)
	ownColumn     = regexp.MustCompile(`\[(own_\w+)\]`)
)

// operandWrite is a statement, with the SQL mode to run it in and a query for what it has stored.
type operandWrite struct{ mode, sql, query string }

// foundWrites are generated writes that once stored a wrong value.
var foundWrites = []operandWrite{
	{"SET sql_mode = ''", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 3 " +
		"ON DUPLICATE KEY UPDATE upserted.to_6 = source.y - upserted.own_i", "SELECT to_6 FROM upserted WHERE id = 13"},
	{"SET sql_mode = DEFAULT", "INSERT INTO upserted (id, source, v) SELECT id + 40, id, v FROM source WHERE id = 3 " +
		"ON DUPLICATE KEY UPDATE upserted.to_4 = CAST(VALUES(v) AS DECIMAL(30,10))",
		"SELECT to_4 FROM upserted WHERE id = 13"},
	{"SET sql_mode = DEFAULT", "INSERT INTO upserted (id, source, ts, v_null) SELECT id + 40, id, ts, v_null " +
		"FROM source WHERE id = 1 ON DUPLICATE KEY UPDATE upserted.to_16 = VALUES(ts) IN (1e0, VALUES(v_null))",
		"SELECT to_16 FROM upserted WHERE id = 11"},
	{"SET sql_mode = DEFAULT", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 3 " +
		"ON DUPLICATE KEY UPDATE upserted.to_6 = source.y > '99' AND source.y > POW(99, 1)",
		"SELECT to_6 FROM upserted WHERE id = 13"},
	{"SET sql_mode = ''", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 2 " +
		"ON DUPLICATE KEY UPDATE upserted.to_3 = source.bi < source.g", "SELECT to_3 FROM upserted WHERE id = 12"},
	{"SET sql_mode = ''", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 2 " +
		"ON DUPLICATE KEY UPDATE upserted.to_3 = COALESCE(source.b64, source.v_null COLLATE utf8mb4_bin)",
		"SELECT to_3 FROM upserted WHERE id = 12"},
	{"SET sql_mode = DEFAULT", "UPDATE joined SET to_12 = JSON_OBJECT('a', REPLACE((SELECT v_utf16 FROM source " +
		"WHERE id = joined.source), own_da, 2)) WHERE joined.source = 1", "SELECT to_12 FROM joined WHERE id = 11"},
	{"SET sql_mode = ''", "INSERT INTO upserted (id, source, da, tm) SELECT id + 40, id" +
		", da, tm FROM source WHERE id = 3 ON DUPLICATE KEY UPDATE to_9 = IF(0, VALUES(tm), VALUES(da))",
		"SELECT to_9 FROM upserted WHERE id = 13"},
	{"SET sql_mode = ''", "UPDATE joined SET to_6 = TRIM((SELECT bi_fixed FROM source WHERE id = joined.source) " +
		"/ own_dt) WHERE source = 2",
		"SELECT to_6 FROM joined WHERE id = 12"},
	{"SET sql_mode = DEFAULT", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 2 " +
		"ON DUPLICATE KEY UPDATE to_5 = RIGHT(own_d, source.de <> '2020-01-02')",
		"SELECT to_5 FROM upserted WHERE id = 12"},
	{"SET sql_mode = ''", "UPDATE joined SET to_15 = GREATEST((SELECT e FROM source WHERE id = joined.source), 'b') " +
		"/ (SELECT zerofil FROM source WHERE id = joined.source) WHERE source = 2",
		"SELECT to_15 FROM joined WHERE id = 12"},
	{"SET sql_mode = DEFAULT", "UPDATE joined STRAIGHT_JOIN source ON source.id = joined.source " +
		"SET own_da = own_da, to_12 = own_da DIV source.v WHERE joined.source = 3",
		"SELECT to_12 FROM joined WHERE id = 13"},
	{"SET sql_mode = ''", "UPDATE joined JOIN source ON source.id = joined.source " +
		"SET to_14 = +source.zerofil WHERE joined.source = 2",
		"SELECT to_14 FROM joined WHERE id = 12"},
	{"SET sql_mode = DEFAULT", "UPDATE joined SET to_11 = NULLIF((SELECT de FROM source " +
		"WHERE id = joined.source), own_u) WHERE source = 3",
		"SELECT to_11 FROM joined WHERE id = 13"},
	{"SET sql_mode = DEFAULT", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 3 " +
		"ON DUPLICATE KEY UPDATE to_11 = CHAR_LENGTH(CAST(source.v AS DECIMAL(30,10)))",
		"SELECT to_11 FROM upserted WHERE id = 13"},
	{"SET sql_mode = ''", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 2 " +
		"ON DUPLICATE KEY UPDATE to_7 = COALESCE(source.g, 2) IS NULL",
		"SELECT to_7 FROM upserted WHERE id = 12"},
	{"SET sql_mode = ''", "INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = 2 " +
		"ON DUPLICATE KEY UPDATE to_5 = COALESCE(source.b64, source.j)",
		"SELECT to_5 FROM upserted WHERE id = 12"},
	{"SET sql_mode = DEFAULT", "UPDATE joined SET to_17 = COALESCE((SELECT j_scalar FROM source " +
		"WHERE id = joined.source)) WHERE source = 1",
		"SELECT to_17 + 0e0 FROM joined WHERE id = 11"},
	{"SET sql_mode = ''", "UPDATE joined SET to_0 = JSON_ARRAY((SELECT tm FROM source WHERE id = joined.source)) " +
		"WHERE source = 2", "SELECT to_0 FROM joined WHERE id = 12"},
	{"SET sql_mode = ''", "UPDATE joined SET to_12 = -(SELECT st FROM source WHERE id = joined.source) " +
		"WHERE source = 3", "SELECT to_12 FROM joined WHERE id = 13"},
}

func (g *operandGenerator) write() operandWrite {
	template := g.expression([]int{0, 1, 1, 1, 1, 2, 2, 2}[g.IntN(8)], true)
	target := g.IntN(len(targetTypes))
	column := fmt.Sprintf("to_%d", target)
	assignment := func(table, foreign string) string {
		value := ownColumn.ReplaceAllString(foreignColumn.ReplaceAllString(template, foreign), table+".$1")
		return fmt.Sprintf("%s.%s /* %s */ = %s", table, column, targetTypes[target], value)
	}
	// Each write takes one row, so that the refusal of one value does not hide the other values.
	row := 1 + g.IntN(3)
	const scalar = "(SELECT $1 FROM source WHERE id = joined.source)"
	table, sql := "joined", ""
	switch g.IntN(6) {
	case 0: // the gateway selects the whole value
		sql = "UPDATE joined JOIN source ON source.id = joined.source SET " + assignment(table, "source.$1")
	case 1: // the columns that are assigned first keep the expression on the shard
		sql = "UPDATE joined STRAIGHT_JOIN source ON source.id = joined.source SET "
		for _, own := range ownColumn.FindAllStringSubmatch(template, -1) {
			sql += "joined." + own[1] + " = joined." + own[1] + ", "
		}
		sql += assignment(table, "source.$1")
	case 2:
		sql = "UPDATE joined SET " + assignment(table, scalar)
	case 3:
		table = "upserted"
		sql = fmt.Sprintf("INSERT INTO upserted (id) SELECT id + 10 FROM source WHERE id = %d "+
			"ON DUPLICATE KEY UPDATE %s", row, assignment(table, "source.$1"))
	default: // the conflict is with a row of another shard
		table = "upserted"
		var values []string
		for _, name := range g.names {
			if strings.Contains(template, "{"+name+"}") {
				values = append(values, name)
			}
		}
		all := strings.Join(values, ", ")
		sql = fmt.Sprintf("INSERT INTO upserted (id, source, %s) SELECT id + 40, id, %s FROM source WHERE id = %d "+
			"ON DUPLICATE KEY UPDATE %s", all, all, row, assignment(table, "VALUES($1)"))
	}
	if table == "joined" {
		sql += fmt.Sprintf(" WHERE joined.source = %d", row)
	}
	shown := column
	switch name, _, _ := strings.Cut(targetTypes[target], "("); name {
	case "FLOAT", "DOUBLE": // the sum has all digits of a FLOAT, and is the same for 0 and -0
		shown += " + 0e0"
	case "BIT", "VARBINARY", "BLOB":
		shown = "HEX(" + column + ")"
	}
	return operandWrite{
		mode:  "SET sql_mode = " + g.pick([]string{"''", "''", "DEFAULT"}),
		sql:   sql,
		query: fmt.Sprintf("SELECT %s FROM %s WHERE id = %d", shown, table, row+10),
	}
}

// try runs the write and rolls it back. It returns the stored value, or the write's error.
func (w operandWrite) try(t *testing.T, c *client.Conn) (result string, isStored bool) {
	mustExec(t, c, w.mode)
	mustExec(t, c, "BEGIN")
	defer mustExec(t, c, "ROLLBACK")
	if _, err := c.Exec(t.Context(), w.sql); err != nil {
		return formatError(err), false
	}
	return runLine(c, w.query), true
}

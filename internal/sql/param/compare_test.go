package param

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// sample returns the parameter for a name such as "s:2.5", which is the string '2.5'.
func sample(name string) wire.Param {
	prefix, s, _ := strings.Cut(name, ":")
	var f float64
	var n int64
	_, _ = fmt.Sscan(s, &f) // only for the numbers
	_, _ = fmt.Sscan(s, &n)
	switch prefix {
	case "s":
		return wire.TextParam(s)
	case "blob":
		return wire.BlobParam([]byte(s))
	case "i":
		return wire.IntParam(n)
	case "u":
		return wire.UintParam(uint64(n))
	case "d":
		return wire.FloatParam(f)
	case "f":
		return wire.Param{Type: wire.TypeFloat,
			Raw: binary.LittleEndian.AppendUint32(nil, math.Float32bits(float32(f)))}
	case "dec":
		return wire.Param{Type: wire.TypeNewDecimal, Raw: []byte(s)}
	case "date":
		return wire.Param{Type: wire.TypeDate, Raw: []byte{0xe8, 7, 1, 2}}
	case "datetime":
		return wire.Param{Type: wire.TypeDatetime, Raw: []byte{0xe8, 7, 1, 2, 3, 4, 5}}
	case "micro":
		return wire.Param{Type: wire.TypeTimestamp, Raw: []byte{0xe8, 7, 1, 2, 3, 4, 5, 0x20, 0xa1, 7, 0}}
	case "time":
		return wire.Param{Type: wire.TypeTime, Raw: []byte{0, 0, 0, 0, 0, 3, 4, 5}}
	}
	return wire.NullParam()
}

const (
	numbers = "s:3|s:-3|s:+3|s: 3|s:03|s:2.5|s:0.1|s:1e1|s:25e-1|s:3x|s:|s:9007199254740993|s:18446744073709551615|" +
		"blob:3|i:3|i:-3|i:0|u:3|d:3|d:2.5|d:0.1|d:9007199254740992|f:0.1|dec:2.50|dec:3|null"
	dates = "s:2024-01-02|s:2024-01-02 03:04:05|s:2024-01-02 03:04:05.5|s:2024-1-2|s:20240102|s:2024-01-02T03:04:05|" +
		"s:|s:x|s:0000-00-00|i:20240102|i:20240102030405|d:20240102|date|datetime|micro|null"
	times = "s:03:04:05|s:3:4:5|i:30405|time|null"
	texts = "s:a|s:A|s:03|s:é|s:it's \\|s:\xff|blob:A|blob:é|blob:\xff|i:3|d:3|d:2.5|dec:2.50|date|datetime|time|null"
	pairs = "s:0.2,s:0.3|s:3,s:3|s:3,i:3|i:3,i:3|i:3,d:3|s:2.5,i:1|i:1,s:2.5|dec:0.2,dec:0.3|s:3,null"
)

// contexts lists statements, and the values with which to run them. A write is followed by a read
// of the table.
var contexts = []struct{ statements, samples string }{
	{"?|i + ?|u - ?|p * ?|i / ?|? / 7|? / p|d + ?|? + 1|-?|big + ?|i DIV ?|i % ?|SUM(p * ?)|CONCAT(?)|CONCAT(p * ?)|" +
		"COALESCE(?, i)|COALESCE(?, p)|IF(i, ?, d)|GREATEST(p, ?)|CASE WHEN i THEN ? ELSE 0 END|ROUND(p, ?)|" +
		"CAST(? AS SIGNED)|CAST(? AS DECIMAL(9,2))|JSON_ARRAY(?)|da + INTERVAL ? DAY|SUBSTRING(s, ?)|i & ?|" +
		"i = ?|big = ?|big IN (?, 1)|u < ?|p = ?|d = ?|f = ?|s = ?|bt = ?|j = ?|e = ?|y > ?|i BETWEEN ? AND 5|" +
		"(i, s) = (?, '03')|" +
		"SELECT i FROM t UNION ALL SELECT ?|SELECT n FROM three LIMIT ?|SELECT n FROM three LIMIT 2 OFFSET ?|" +
		"SELECT n, 0 - n, 0 - n FROM three ORDER BY ?, n|" +
		"UPDATE t SET i = ?|UPDATE t SET big = big + ?|UPDATE t SET p = ?|UPDATE t SET p = p * ?|UPDATE t SET d = ?|" +
		"UPDATE t SET s = ?|UPDATE t SET bt = ?|UPDATE t SET y = ?|UPDATE t SET e = ?|UPDATE t SET j = ?|" +
		"UPDATE t SET u = 1 WHERE i = ?|INSERT INTO t (i) VALUES (?)|INSERT INTO t (bt) VALUES (?)|" +
		"INSERT INTO t (big) SELECT ?|INSERT INTO t (bt) SELECT ?", numbers},
	{"?|da = ?|dt = ?|dt > ?|da IN (?, '2020-01-01')|DATE(dt) = ?|? BETWEEN da AND dt|COALESCE(?, da)|" +
		"COALESCE(?, dt)|? + INTERVAL 1 DAY|DATEDIFF(?, da)|TIMESTAMPDIFF(SECOND, da, ?)|DATE_FORMAT(?, '%Y %H')|" +
		"UPDATE t SET da = ?|UPDATE t SET dt = ?|UPDATE t SET u = 1 WHERE da = ?|SELECT i FROM t WHERE dt >= ?", dates},
	{"ti = ?|COALESCE(?, ti)|ADDTIME(dt, ?)|UPDATE t SET ti = ?", times},
	{"?|w = ?|w LIKE ?|w IN (?, 'x')|b = ?|CONCAT(w, ?)|HEX(?)|CHAR_LENGTH(?)|COALESCE(?, b)|JSON_ARRAY(?)|" +
		"UPDATE t SET s = ?|UPDATE t SET b = ?|UPDATE t SET l = ?", texts},
	{"p + ? = ?|? + ?|? = ?|p * ?, s = ?|d + ?, i + ?|COALESCE(?, p), i + ?|big IN (?, ?)|" +
		"SELECT n FROM three LIMIT ?, ?", pairs},
}

var trailingZeros = regexp.MustCompile(`\.0*$|(\.\d*[1-9])0*$`)

// knownDifferences lists the samples, by statement, for which the expressions differ from the
// parameters on some server. docs/design/parameters.md describes them.
var knownDifferences = map[string][]string{
	// Numbers that the other operand's type cannot hold.
	"CAST(? AS SIGNED)": {"s:18446744073709551615"},
	"y > ?":             {"s:9007199254740993", "s:18446744073709551615"},
	// The same number with other digits.
	"?":                                  {"f:0.1"},
	"SELECT i FROM t UNION ALL SELECT ?": {"dec:2.50", "dec:3"},
	// Another error.
	"UPDATE t SET bt = ?":           {"s:-3"},
	"INSERT INTO t (bt) VALUES (?)": {"s:-3"},
	"INSERT INTO t (bt) SELECT ?":   {"s:-3"},
	// Invalid dates.
	"da IN (?, '2020-01-01')":      {"s:", "s:x"},
	"COALESCE(?, dt)":              {"s:0000-00-00"},
	"TIMESTAMPDIFF(SECOND, da, ?)": {"s:0000-00-00"},
	"DATE_FORMAT(?, '%Y %H')":      {"s:0000-00-00"},
	"? + INTERVAL 1 DAY":           {"s:0000-00-00"},
	"DATEDIFF(?, da)":              {"s:0000-00-00"},
	// Invalid text.
	"w = ?":              {"s:\xff"},
	"w LIKE ?":           {"s:\xff"},
	"w IN (?, 'x')":      {"s:\xff"},
	"CONCAT(w, ?)":       {"s:\xff", "blob:\xff"},
	"JSON_ARRAY(?)":      {"s:\xff"},
	"UPDATE t SET l = ?": {"s:\xff"},
}

// compareWithServer runs each statement with parameters, and with the expressions in their place.
// It passes each difference to report.
func compareWithServer(t *testing.T, c *client.Conn, report func(statement, sample, difference string)) {
	err := c.ExecAll(t.Context(),
		"SET NAMES utf8mb4",
		`CREATE TEMPORARY TABLE t (i INT, big BIGINT, u BIGINT UNSIGNED, p DECIMAL(20,2), d DOUBLE, f FLOAT,
			s VARCHAR(30), w VARCHAR(30), l VARCHAR(30) CHARSET latin1, b VARBINARY(30), da DATE, dt DATETIME,
			ti TIME, y YEAR, j JSON, e ENUM('2','3','a'), bt BIT(8)) CHARSET utf8mb4`,
		`INSERT INTO t VALUES (3, 9007199254740993, 3, 0.1, 0.1, 0.1, '03', 'a', 'a', 'a', '2024-01-02',
			'2024-01-02 03:04:05', '03:04:05', 2024, '3', '3', 3)`,
		"CREATE TEMPORARY TABLE three (n INT PRIMARY KEY)",
		"INSERT INTO three VALUES (1), (2), (3)")
	if err != nil {
		t.Fatal(err)
	}
	session := Session{Mode: parse.Mode{MariaDB: c.IsMariaDB()}}
	for _, group := range contexts {
		for statement := range strings.SplitSeq(group.statements, "|") {
			sql := statement
			if verb, _, _ := strings.Cut(sql, " "); verb != "SELECT" && verb != "UPDATE" && verb != "INSERT" {
				sql = "SELECT " + sql + " FROM t"
			}
			tree, err := parse.Parse([]byte(sql), session.Mode)
			if err != nil {
				t.Fatal(sql, err)
			}
			for names := range strings.SplitSeq(group.samples, "|") {
				var params []wire.Param
				var values []Value
				for name := range strings.SplitSeq(names, ",") {
					p := sample(name)
					v, err := FromProtocol(&p)
					if err != nil {
						t.Fatal(name, err)
					}
					params = append(params, p)
					values = append(values, v)
				}
				want, definitions := outcome(t, c, sql, params)
				placeholders := Placeholders(tree, len(values), definitions, nil)
				list, err := Expressions(placeholders, values, session)
				inlined := sql
				for _, e := range list {
					inlined = strings.Replace(inlined, "?", string(e), 1)
				}
				got := describeError(t, err)
				if err == nil {
					got, _ = outcome(t, c, inlined, nil)
				}
				// Two contexts give a decimal parameter another number of decimals than any
				// constant.
				if strings.HasPrefix(statement, "CASE") || strings.HasPrefix(statement, "ROUND") {
					got = trailingZeros.ReplaceAllString(got, "$1")
					want = trailingZeros.ReplaceAllString(want, "$1")
				}
				if got != want && !slices.Contains(knownDifferences[statement], names) {
					report(statement, names, fmt.Sprintf("%q gives %q, want %q", list, got, want))
				}
			}
		}
	}
}

// outcome prepares and executes sql, and rolls it back. It returns the rows or the error, and the
// parameter definitions.
func outcome(t *testing.T, c *client.Conn, sql string, params []wire.Param) (string, []wire.Column) {
	ctx := t.Context()
	// A statement keeps the types of earlier executions, so each one is prepared anew.
	st, err := c.Prepare(ctx, sql)
	if err != nil {
		return describeError(t, err), nil
	}
	defer st.Close(ctx)
	isWrite := !strings.HasPrefix(sql, "SELECT")
	if isWrite {
		if err := c.ExecAll(ctx, "BEGIN"); err != nil {
			t.Fatal(err)
		}
		defer c.ExecAll(ctx, "ROLLBACK")
	}
	rows, err := st.Execute(ctx, params...)
	if err == nil && isWrite {
		if err = rows.Close(); err == nil {
			column := strings.Trim(strings.Fields(sql)[3], "()")
			rows, err = c.Query(ctx, "SELECT CAST("+column+" AS BINARY) FROM t")
		}
	}
	if err != nil {
		return describeError(t, err), st.Params
	}
	var out []string
	for rows.Next() {
		for _, v := range rows.Values() {
			if v == nil {
				v = []byte("NULL")
			}
			out = append(out, string(v))
		}
	}
	if err := rows.Close(); err != nil {
		return describeError(t, err), st.Params
	}
	return strings.Join(out, " "), st.Params
}

func describeError(t *testing.T, err error) string {
	if err == nil {
		return ""
	}
	my, ok := errors.AsType[*wire.MySQLError](err)
	if !ok {
		t.Fatal(err)
	}
	return fmt.Sprint("error ", my.Errno)
}

// Package storedgen generates procedures, functions and triggers, and statements that run them.
//
// One server gives the same answers to a program whatever plans it chooses, because of these rules:
//
//   - A statement that reads or writes several rows orders them by a unique key.
//   - A function whose number of calls depends on the plan has no effects and handles its own
//     errors. It does not read the table that its statement writes.
//   - A user variable that a program reads keeps its type. MySQL remembers its first type.
//   - A trigger or cascade changes only tables with a higher number than its own.
//   - The value of an AUTO_INCREMENT column, which may have gaps, only serves to find its row.
//
// Every loop counts its rounds, and every recursion its calls, so a program ends.
// The text has the marks of package script.
package storedgen

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// class groups the types among which most assignments succeed.
type class int

const (
	integer class = iota
	fraction
	text
	binary
	temporal
	special
)

// dataType is a type with values that fit it, and values that need a conversion or do not fit.
type dataType struct {
	sql       string
	class     class
	fit, edgy []string
}

// isLong reports whether a column of the type can have neither a literal default nor a whole index.
func (t *dataType) isLong() bool {
	return t.sql == "BLOB" || t.sql == "JSON" || strings.HasPrefix(t.sql, "TEXT")
}

// isKey reports whether the type is intType or an idType, whose values are mostly small.
func (t *dataType) isKey() bool { return slices.Equal(t.fit, intType().fit) }

func list(values string) []string { return strings.Split(values, "|") }

func intType() *dataType {
	return &dataType{"INT", integer, list("0|1|2|3|4|6|7|-1|12"), list("2147483648|2.5|'4'|'5x'|3.5e0")}
}

func dataTypes(isMariaDB bool) []*dataType {
	words, oddWords := list(`''|'a'|'A'|'b'|'é'|'a '|'12'|'it''s'|'x\\y'`), list("'much too long'|'😀'|12.50|'ab      '")
	newest := "utf8mb4_0900_ai_ci"
	if isMariaDB {
		newest = "utf8mb4_general_nopad_ci"
	}
	times := list("'2020-02-29 12:00:00'|'1999-12-31 23:59:59'|'2024-01-01 00:00:00'")
	oddTimes := list("'2020-02-30'|'0000-00-00'|'2021-03-04 05:06:07.891234'|20200102|'soon'")
	return []*dataType{
		intType(),
		{"TINYINT", integer, list("0|1|-128|127|5"), list("128|-200|1.5|'x'")},
		{"SMALLINT UNSIGNED", integer, list("0|1|65535|4"), list("-1|65536|'7 '")},
		{"BIGINT", integer, list("0|-3|9223372036854775807|9007199254740993"), list("9223372036854775808|1e30")},
		{"BIGINT UNSIGNED", integer, list("0|2|18446744073709551615"), list("-1|0.4")},
		{"DECIMAL(6,2)", fraction, list("0|1.5|-2.25|9999.99|3"), list("1.005|10000|'1.2x'|1e-1")},
		{"DECIMAL(24,10)", fraction, list("0|0.0000000001|-12345678901234.5|2"), list("1/3|1e20")},
		{"FLOAT", fraction, list("0|0.1|-1.5|16777217|1.2345678|3e20"), list("1e39|'x'")},
		{"FLOAT(7,2)", fraction, list("0|0.1|-1.5|12345.67|4"), list("1e6|0.125|'x'")},
		{"DOUBLE(9,3)", fraction, list("0|0.1|-2.5|0.001|4"), list("1e7|1/3")},
		{"DOUBLE", fraction, list("0|0.1|-2.5|1e100|0.30000000000000004|4"), list("'1e'|1/3")},
		{"CHAR(5) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci", text, words, oddWords},
		{"VARCHAR(6)", text, words, oddWords},
		{"VARCHAR(8) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin", text, words, oddWords},
		{"VARCHAR(8) CHARACTER SET utf8mb4 COLLATE " + newest, text, words, oddWords},
		{"VARCHAR(8) CHARACTER SET latin1", text, words, oddWords},
		{"TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci", text, words, oddWords},
		{"BLOB", binary, list("''|'a'|x'00ff'|x'275c'|'12'"), list("12|'é'")},
		{"BINARY(3)", binary, list("'a'|x'00ff80'|'abc'"), list("'abcd'|7")},
		{"DATE", temporal, list("'2020-02-29'|'1999-12-31'|'2024-01-01'"), oddTimes},
		{"DATETIME", temporal, times, oddTimes},
		{"DATETIME(3)", temporal, append(list("'2020-02-29 12:00:00.125'"), times...), oddTimes},
		{"TIMESTAMP", temporal, times, append(list("'1960-01-01'"), oddTimes...)},
		{"TIME(1)", special, list("'12:00:00'|'-01:02:03.5'|'100:00:00'"), list("'900:00:00'|1234")},
		{"ENUM('b','a','12')", special, list("'a'|'b'|'12'"), list("'A'|2|'z'|0|7")},
		{"SET('b','a')", special, list("''|'a'|'b,a'"), list("'a,b'|3|'z'")},
		{"BIT(10)", special, list("b'0'|b'1000001'|1023|5"), list("1024|'a'")},
		{"JSON", special, list(`'{"a": 1}'|'[1, "é", 2.5]'|'"a"'|'null'|'3'`), list("'{'|JSON_OBJECT('b', 1.50)")},
	}
}

// value is a column, a variable or a parameter.
type value struct {
	name string
	*dataType
}

// Schema is a set of tables for which programs can be generated.
type Schema struct {
	// Tables has the names of the tables, each before its parent. Create has their definitions.
	Tables, Create []string
	// Fill has an INSERT for each table but the log.
	Fill []string
	// Contents has a query for the rows of each table.
	Contents []string

	IsMariaDB bool

	types  []*dataType
	tables []table
}

type dice struct{ *rand.Rand }

func (d dice) chance(percent int) bool { return d.IntN(100) < percent }

func pick[T any](d dice, from []T) T { return from[d.IntN(len(from))] }

func (d dice) oneOf(from ...string) string { return pick(d, from) }

// option is one way to generate text.
type option struct {
	weight int
	text   func() string
}

func (d dice) choose(options ...option) string {
	total := 0
	for _, o := range options {
		total += o.weight
	}
	n := d.IntN(total)
	for n >= options[0].weight {
		n -= options[0].weight
		options = options[1:]
	}
	return options[0].text()
}

// when returns weight if an option is allowed, and otherwise 0.
func when(isAllowed bool, weight int) int {
	if isAllowed {
		return weight
	}
	return 0
}

// NewSchema generates four tables, of which at most one is not sharded, and a log.
func NewSchema(r *rand.Rand, isMariaDB bool) *Schema {
	d, s := dice{r}, &Schema{IsMariaDB: isMariaDB, types: dataTypes(isMariaDB)}
	s.tables = make([]table, 4)
	unsharded, order := d.IntN(5), d.Perm(len(s.tables))
	for i, index := range order {
		s.addTable(d, index, order[:i], index != unsharded)
	}
	s.Tables, s.Contents = append(s.Tables, "log"), append(s.Contents, "SELECT place, what FROM log ORDER BY id")
	s.Create = append(s.Create, "CREATE TABLE log (id BIGINT AUTO_INCREMENT PRIMARY KEY, place INT, what BLOB) "+
		script.Placement+"(id) */")
	return s
}

func names(values []value) string {
	return join(values, func(v value) string { return v.name })
}

func join[T any](items []T, format func(T) string) string {
	parts := make([]string, len(items))
	for i, item := range items {
		parts[i] = format(item)
	}
	return strings.Join(parts, ", ")
}

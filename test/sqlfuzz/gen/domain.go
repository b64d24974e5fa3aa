package gen

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// kind selects the operations that apply to a domain.
type kind uint8

const (
	other    kind = iota // compared and sorted, but not computed with
	integer              // signed and small
	number               // sums are exact
	text                 // has a collation
	temporal             // has a date
	document             // JSON, which is not compared
)

// domain is a small set of values, and the column types that can store all of them.
type domain struct {
	name      string // of its columns
	kind      kind
	types     []string
	values    []string // literals that differ in every type
	variants  []string // literals that may equal one of values with another spelling
	converted []string // literals that a comparison or an assignment must convert
	vindexes  []string // vindex types that accept it; empty if it is not used in keys
	group     string   // the domains of a group can be compared with each other
}

func list(s string) []string { return strings.Split(s, "|") }

func integerDomain() *domain {
	return &domain{
		name: "n", kind: integer, group: "number", types: list("int|int|bigint|bigint|smallint|tinyint|mediumint"),
		values: list("1|2|3|4|5|6|7|8|9|11|0|-1"), converted: list("'2'|'04'|3.0|6e0|' 7'|TRUE|'+1'|(2 + 2)|12"),
		vindexes: list("hash|hash|xxhash|binary_md5"),
	}
}

func (g *Generator) textDomain(name string) *domain {
	collations := list("utf8mb4_0900_ai_ci|utf8mb4_0900_ai_ci|utf8mb4_0900_as_cs|utf8mb4_0900_bin")
	if g.mariaDB {
		collations = list("utf8mb4_uca1400_ai_ci|utf8mb4_uca1400_as_cs|utf8mb4_nopad_bin|utf8mb4_general_nopad_ci")
	}
	collation := g.oneOf(append(collations, "utf8mb4_general_ci", "utf8mb4_bin", "utf8mb4_unicode_520_ci",
		"latin1_swedish_ci", "utf8mb3_general_ci")...)
	d := &domain{
		name: name, kind: text, values: list(`'a'|'b'|'ab'|'é'|''|'z'|'10'|'9'|'it''s'|'a\\b'|'a b'|'ss'`),
		variants: list("'A'|'á'|'a '|'B'|'Ab'|'e'|'É'|' '|'ß'|'s'"),
		vindexes: list("xxhash|unicode_loose_md5|unicode_loose_xxhash|binary_md5"),
	}
	for _, t := range list("varchar(12)|varchar(12)|varchar(40)|char(12)|text") {
		if collation == "utf8mb4_uca1400_as_cs" { // some sorts cut longer keys off before the weights for case
			t = "varchar(12)"
		}
		if t != "char(12)" || !strings.Contains(collation, "nopad") && !strings.Contains(collation, "0900") {
			d.types = append(d.types, t+" COLLATE "+collation) // indexes and scans disagree about CHAR with NO PAD
		}
	}
	return d
}

func (g *Generator) otherDomains() []*domain {
	hashed := list("xxhash|binary_md5")
	year := "year"
	if g.mariaDB { // it propagates YEAR constants into other comparisons wrongly
		year = "smallint unsigned"
	}
	all := []*domain{
		g.textDomain("w"),
		{name: "z", types: list("int(4) zerofill"), values: list("0|1|2|4|77|12345"), vindexes: list("hash|xxhash")},
		{
			name: "wide", types: list("decimal(40,20)"), vindexes: hashed,
			values: list("0.0|1.00000000000000000001|1.00000000000000000002|-7.5|12345678901234567890.5"),
		},
		{name: "u", group: "number", types: list("int unsigned|bigint unsigned|tinyint unsigned"),
			values: list("0|1|2|3|4|6|7|200"), converted: list("'3'|4.0"), vindexes: list("hash|xxhash|reverse_bits")},
		{
			name: "big", types: list("bigint unsigned"), vindexes: list("hash|numeric|reverse_bits"),
			converted: list("'4'"),
			values: list(
				"1|4|9007199254740992|9007199254740993|9223372036854775807|9223372036854775808|18446744073709551615"),
		},
		{name: "d", kind: number, group: "number", types: list("decimal(10,2)|decimal(12,4)|decimal(30,10)"),
			values: list("0.00|1.00|2.00|4.00|1.50|-2.25|3.33|10.01|999.99"), converted: list("1|'1.5'|2.000|4e0"),
			vindexes: hashed},
		{name: "f", kind: number, group: "number", types: list("double|float"),
			values: list("0e0|1e0|2e0|0.5e0|-1.25e0|4e0|100e0"), converted: list("1|'0.5'")},
		{
			name: "r", types: []string{g.oneOf("double", "float")},
			values: list("0.1e0|1000001e0|1000002e0|1e20|-3.3e0|1.23456789e0"),
		},
		{
			name: "b", types: []string{g.oneOf("varbinary(8)", "binary(3)", "blob")},
			vindexes: list("binary|xxhash|binary_md5"),
			values:   list("x'610000'|x'41'|x'6120'|x'ff00fe'|x''|x'275c00'|x'80'|x'c3a9ff'"), converted: list("'A'"),
		},
		{
			name: "day", kind: temporal, group: "date", types: list("date"), vindexes: hashed,
			converted: list("'2024-1-2'|20240229|DATE '1999-12-31'"),
			values:    list("'2024-01-02'|'2024-02-29'|'1999-12-31'|'2024-01-03'|'2030-06-15'|'1000-01-01'"),
		},
		{name: "ts", kind: temporal, group: "date", vindexes: hashed, converted: list("'2024-01-02'|20240229120000"),
			types: list(g.oneOf("datetime|datetime(3)", "timestamp|timestamp(6)")),
			values: list("'2024-01-02 00:00:00'|'2024-02-29 12:00:00'|'1999-12-31 23:59:59'|'2024-01-02 " +
				"05:30:00'|'2030-06-15 01:02:03'")},
		{name: "tm", types: list("time(2)"), vindexes: hashed,
			values: list("'00:00:00'|'-10:00:00'|'09:30:00.25'|'100:00:00'|'-00:00:01.50'|'23:59:59'")},
		{
			name: "y", types: list(year), values: list("1901|1999|2000|2024|2155"), converted: list("'2024'"),
			vindexes: list("hash|xxhash"),
		},
		{name: "e", types: list("enum('z','m','a','k')"), values: list("'z'|'m'|'a'|'k'"), converted: list("'M'")},
		{name: "st", types: list("set('z','m','a')"), values: list("''|'z'|'m'|'z,a'|'z,m,a'")},
		{name: "bits", types: list("bit(10)"), values: list("0|1|5|48|256|1023")},
		{name: "j", kind: document, types: list("json"),
			values: list(`'{"a": 1}'|'{"a": 2, "b": [1.5, "é"]}'|'[1, 2, 4]'|'[]'|'"x"'|'null'|'3'`)},
	}
	if g.mariaDB {
		all = append(all, &domain{name: "ip", types: list("inet6"), vindexes: hashed,
			values: list("'::1'|'2001:db8::1'|'fe80::2'|'2001:db8::ff'|'a::'")})
	}
	return all
}

// stored returns a literal to store in a column of d.
func (g *Generator) stored(d *domain) string {
	if g.variants {
		return pick(g.values, slices.Concat(d.values, d.variants)...)
	}
	return pick(g.values, d.values...)
}

// operand returns a literal or parameter to compare with a value of d.
func (g *Generator) operand(d *domain) string {
	if unusual := slices.Concat(d.converted, d.variants, []string{"NULL"}); g.values.IntN(100) < 2*len(unusual) {
		return script.Parameter(pick(g.values, unusual...))
	}
	return script.Parameter(pick(g.values, d.values...))
}

package shardkey

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	numbers = `0|2|02|-2|-0|3|50|127|128|-129|256|2.0|2.4|2.5|-2.5|3.5|.5|2.|-0.4|-0.0|9.995|99999.999|1e0|2.5e0|3.5e0|-2.5e0|` +
		`1e2|1e-1|1.005e0|1e30|-1e30|1234567|1234568|0x02|x'32'|0x0100|b'10'|0xffffffffffffffff|''|'2'|'02'|' 2'|'2 '|'+2'|'-2'|` +
		`'2.0'|'2.4'|'2.5'|'-2.5'|'.5'|'2x'|'x'|'-'|'- 2'|'1e2'|'25e-1'|'1e'|'0x02'|_binary'2'|9007199254740992|` +
		`9007199254740993|'9007199254740993'|9007199254740993.0|9007199254740992e0|9223372036854775807|` +
		`9223372036854775806|'9223372036854775807'|'9223372036854775808'|-9223372036854775808|18446744073709551615|` +
		`18446744073709551616|99999999999999999999999|NULL`
	texts = `''|' '|'a'|'A'|'a '|' a'|'b'|'a,b'|'B,a'|'abcd'|'abcde'|'abc  x'|'é'|'éééééé'|'€'|'я'|'😀'|'?'|0x61|x'6100'|` +
		`0xe9|_binary'é'|b'1100001'|'2'|'02'|'2x'|0|1|2|02|3|9|-2|-0|2.0|2.50|.5|2.|1e0|15e-1|1e2|123456|NULL`
	times = `'2024-01-02'|'2024-1-2'|'24-1-2'|'99/12/31'|'2024.01.02'|'20240102'|'240102'|20240102|240102|20240102030405|` +
		`'240102030405'|20240102030405.678|'2024-01-02 03:04:05'|'2024-01-02T3:4:5'|'2024-01-02 03:04'|'2024-01-02 03'|` +
		`' 2024-01-02 '|'2024-01-02 00:00:00'|'2024-01-02 03:04:05.5'|'2024-01-02 03:04:05.675'|'2024-01-02 03:04:06'|` +
		`'2024-01-02 03:04:05.123456789'|'2024-12-31 23:59:59.999'|'2024-02-30'|'0000-00-00'|'00-00-00'|'1969-01-01'|` +
		`'00-01-01'|'0001-01-01'|'03:04:05'|'3:4:5'|'3:04'|'-3:04:05.675'|'100:00:00'|'-0:00:00.001'|30405|'30405'|5.5|` +
		`'900:00:00'|0|'0'|'0000'|24|'24'|70|2024|'2024'|1900|'x'`
	addresses = `'123e4567-e89b-12d3-a456-426655440000'|'123E4567E89B12D3A456426655440000'|'::1'|'0::01'|'2001:DB8::1'|` +
		`'1:0:2:3:4:5:6:7'|'1:0:0:2:0:0:3:4'|'::1.2.3.4'|'::ffff:1.2.3.4'|'1.2.3.4'|'x'`
)

// literal classifies SQL text as the planner does.
func literal(sql string) vindex.Value {
	v := vindex.Value{Kind: vindex.Int, Raw: []byte(sql)}
	switch {
	case sql == "NULL":
		return vindex.Value{}
	case sql[0] == '\'':
		v.Kind, v.Raw = vindex.Text, v.Raw[1:len(sql)-1]
	case sql[0] == '_':
		v.Kind, v.Raw = vindex.Binary, v.Raw[len("_binary'"):len(sql)-1]
	case strings.Contains(sql, "x"):
		v.Kind = vindex.HexLiteral
	case sql[0] == 'b':
		v.Kind = vindex.BitLiteral
	case strings.Contains(sql, "e"):
		v.Kind = vindex.Float
	case strings.Contains(sql, "."):
		v.Kind = vindex.Decimal
	}
	return v
}

// parameter returns v as a parameter of a prepared statement, if it can be one.
func parameter(v vindex.Value) (p wire.Param, ok bool) {
	p.Raw = v.Raw
	switch v.Kind {
	case vindex.Text:
		p.Type = wire.TypeString
	case vindex.Binary:
		p.Type = wire.TypeBlob
	case vindex.Decimal:
		p.Type = wire.TypeNewDecimal
	case vindex.Float:
		f, _ := strconv.ParseFloat(string(v.Raw), 64)
		p.Type, p.Raw = wire.TypeDouble, binary.LittleEndian.AppendUint64(nil, math.Float64bits(f))
	case vindex.Int:
		n, err := strconv.ParseInt(string(v.Raw), 10, 64)
		p.Type, p.Raw = wire.TypeLongLong, binary.LittleEndian.AppendUint64(nil, uint64(n))
		return p, err == nil
	default:
		return p, false
	}
	return p, true
}

type conversionCase struct {
	types, values, set string
	session            Session
}

// TestAgainstServers checks that each predicted key is the key of the rows that a server stores or
// finds. Keys of stored rows are computed as resharding computes them.
func TestAgainstServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		const stringTypes = "char(4) collate utf8mb4_bin|varchar(4) collate utf8mb4_bin|varchar(4) collate " +
			"latin1_bin|" +
			"varchar(4) collate utf8mb3_bin|varchar(4) collate utf16_bin|binary(4)|varbinary(4)|" +
			"enum('b','a','1','é') collate utf8mb4_general_ci|set('b','a') collate utf8mb4_general_ci"
		noPad, rounding := "utf8mb4_0900_bin", "TIME_TRUNCATE_FRACTIONAL"
		var cases []conversionCase
		if s.Flavor == "mariadb" {
			noPad, rounding = "utf8mb4_nopad_bin", "TIME_ROUND_FRACTIONAL"
			cases = append(cases, conversionCase{types: "uuid|inet4|inet6", values: addresses})
		}
		cases = append(cases, []conversionCase{
			{types: "tinyint|int(5) unsigned zerofill|bigint|bigint unsigned|decimal(5,2)|decimal(20,0)|" +
				"decimal(5,1) unsigned zerofill|double|float|double(6,2)|bit(9)", values: numbers},
			{types: stringTypes + "|char(4) collate " + noPad + "|varchar(4) collate " + noPad, values: texts},
			{stringTypes, texts, "NAMES latin1", Session{Charset: "latin1"}},
			{stringTypes, texts, "NAMES binary", Session{Charset: "binary"}},
			{types: "date|datetime|datetime(2)|datetime(6)|time|time(2)|year", values: times},
			{"date|datetime(2)|time", times, "sql_mode = " + rounding, Session{OtherRounding: true}},
			{"timestamp(2)", times, "time_zone = '-05:30'", Session{TimeZone: "-05:30"}},
		}...)
		for _, c := range cases {
			for definition := range strings.SplitSeq(c.types, "|") {
				c.check(t, s, definition)
			}
		}
	})
}

func (c conversionCase) check(t *testing.T, s *servers.Server, definition string) {
	ctx := t.Context()
	conn, err := client.Dial(ctx, client.Config{Addr: s.Addr, User: "root", InitSQL: []string{
		"CREATE DATABASE IF NOT EXISTS d", "USE d", "SET sql_mode = '', time_zone = '+00:00'",
		"CREATE TEMPORARY TABLE t (n int, k " + definition + " NULL, KEY (k))", "SET " + cmp.Or(c.set, "@a = 1"),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	// run returns the rows of a statement whose ? is the i-th input. Odd inputs are parameters.
	inputs := strings.Split(c.values, "|")
	run := func(sql string, i int) (rows [][]client.Value) {
		if p, ok := parameter(literal(inputs[i/2])); ok && i%2 == 1 {
			stmt, err := conn.Prepare(ctx, sql)
			if err != nil {
				t.Fatal(err)
			}
			if r, err := stmt.Execute(ctx, slices.Repeat([]wire.Param{p}, len(stmt.Params))...); err == nil {
				for r.Next() {
					rows = append(rows, []client.Value{bytes.Clone(r.Raw()[3:])}) // one short string
				}
				_ = r.Close()
			}
			_ = stmt.Close(ctx)
		} else if i%2 == 0 {
			_, rows, _ = conn.QueryAll(ctx, strings.ReplaceAll(sql, "?", inputs[i/2])) // an error has no rows
		}
		return rows
	}
	for i := range 2 * len(inputs) {
		run(fmt.Sprintf("INSERT INTO t VALUES (%d, ?)", i), i)
	}
	found := make([][][]client.Value, 2*len(inputs))
	for i := range found {
		found[i] = run("SELECT CONCAT(n) FROM t WHERE k = ?", i)
		found[i] = append(found[i], run("SELECT CONCAT(n) FROM t IGNORE INDEX (k) WHERE k = ?", i)...)
		found[i] = append(found[i], run("SELECT CONCAT(n) FROM t IGNORE INDEX (k) WHERE k IN (?, ?)", i)...)
	}
	run("SET NAMES utf8mb4, time_zone = '+00:00'", 0)
	sql, collation, _ := strings.Cut(definition, " collate ")
	typ := catalog.ParseType(sql, collation)
	col := column{session: c.session, exact: true}
	col.bind(&typ, s.Flavor == "mariadb", true)
	placement := ForRows(newVindex(t, "binary"), []catalog.Type{typ}).(vindex.Functional)
	stored, certain := map[string][]byte{}, 0
	for _, row := range run("SELECT n, k FROM t WHERE k IS NOT NULL", 0) {
		d, _ := placement.Map(vindex.Value{Kind: vindex.Text, Raw: row[1]}, nil)
		stored[string(row[0])] = d.ID
	}
	for i := range found {
		what := fmt.Sprintf("%s %s: %s (parameter: %t)", definition, c.set, inputs[i/2], i%2 == 1)
		want, inserted := stored[strconv.Itoa(i)]
		if key, ok := col.key(literal(inputs[i/2]), assignment, nil); ok && inserted {
			certain++
			if !bytes.Equal(key.Raw, want) {
				t.Errorf("%s is stored as %q, predicted %q", what, want, key.Raw)
			}
		}
		key, ok := col.key(literal(inputs[i/2]), comparison, nil)
		other := func(row []client.Value) bool { return !bytes.Equal(stored[string(row[0])], key.Raw) }
		if at := slices.IndexFunc(found[i], other); ok && at >= 0 {
			t.Errorf("%s finds %q, predicted %q", what, stored[string(found[i][at][0])], key.Raw)
		}
	}
	if certain == 0 && c.set == "" {
		t.Errorf("%s %s: no value was converted", definition, c.set)
	}
}

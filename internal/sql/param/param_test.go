package param

import (
	"bytes"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// expressions returns the expressions for samples, separated by " | ". All placeholders have the
// derived type.
func expressions(t *testing.T, sql string, derived byte, samples string, mode parse.Mode) string {
	t.Helper()
	tree, err := parse.Parse([]byte(sql), mode)
	if err != nil {
		t.Fatal(err)
	}
	var values []Value
	var definitions []wire.Column
	for name := range strings.SplitSeq(samples, ",") {
		p := sample(name)
		v, err := FromProtocol(&p)
		if err != nil {
			t.Fatal(err)
		}
		values = append(values, v)
		definitions = append(definitions, wire.Column{Type: derived})
	}
	isTemporal := func(c *parse.ColumnRef) bool { return c.Name.Name == "born" }
	list, err := Expressions(Placeholders(tree, len(values), definitions, isTemporal), values, Session{Mode: mode})
	if err != nil {
		return describeError(t, err)
	}
	return string(bytes.Join(list, []byte(" | ")))
}

// The planner can select shards only by literals.
func TestKeysStayLiterals(t *testing.T) {
	for _, c := range []struct {
		sql           string
		derived       byte
		samples, want string
	}{
		{"SELECT 1 FROM t WHERE id IN (?, ?, ?)", wire.TypeLongLong, "s:9007199254740993,d:4,u:5",
			"9007199254740993 | 4 | 5"},
		{"SELECT 1 FROM t WHERE (a, b) IN ((?, (?)))", wire.TypeNewDecimal, "s:2.5,i:3", "2.5 | 3"},
		{"SELECT 1 FROM t WHERE born = ?", wire.TypeDate, "date", "'2024-01-02'"},
		{"SELECT 1 FROM t WHERE born = ? AND code = ?", wire.TypeNull, "date,date",
			"'2024-01-02' | CAST('2024-01-02' AS DATE)"},
		{"SELECT 1 FROM t WHERE id = UUID_TO_BIN(?, ?)", wire.TypeVarString, "s:ab,u:1", "'ab' | 1"},
		{"INSERT INTO t VALUES (?, ?, ?)", wire.TypeLongLong, "s:007,d:4,null", "'007' | 4 | NULL"},
		{"SELECT SUM(a) OVER (ORDER BY a ROWS ? PRECEDING), NTILE(?) OVER () FROM t", wire.TypeLongLong, "s:1,u:2",
			"1 | 2"},
		{"DELETE FROM t LIMIT ?", wire.TypeLongLong, "s:2; DROP TABLE t", "2"},
	} {
		mode := parse.Mode{MariaDB: c.derived == wire.TypeNull}
		if got := expressions(t, c.sql, c.derived, c.samples, mode); got != c.want {
			t.Errorf("%s with %s: %s, want %s", c.sql, c.samples, got, c.want)
		}
	}
}

func TestSignature(t *testing.T) {
	placeholders := []Placeholder{{use: stored, derived: text}, {derived: signed}, {use: rowCount, derived: unsigned}}
	signature := func(a, b string) uint64 {
		return Signature(placeholders, []wire.Param{sample(a), sample(b), sample("i:1")})
	}
	if signature("s:007", "s:9223372036854775807") != 0 || signature("null", "i:1") != 0 {
		t.Error("values that fit have a signature")
	}
	mistyped := signature("i:7", "i:1")
	if mistyped == 0 || mistyped != signature("i:8", "null") || mistyped == signature("i:7", "s:1.5") {
		t.Error("the signature does not follow the types")
	}
	params := []wire.Param{sample("d:1"), sample("s:1234567890123456789"), sample("s:1")}
	if n := testing.AllocsPerRun(10, func() { Signature(placeholders, params) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// FuzzExpressions checks that no value escapes from its expression.
func FuzzExpressions(f *testing.F) {
	for _, s := range []string{"", "-", ".", "+.5", "1e400", "1e-70", "1' OR '1", `\`, "2024-00-00'", "1 OR 1"} {
		for derived := range blob + 1 {
			f.Add([]byte(s), wire.TypeNewDecimal, uint8(derived), uint8(computed), false)
			f.Add([]byte(s), wire.TypeString, uint8(derived), uint8(compared), true)
			f.Add([]byte(s), wire.TypeBlob, uint8(derived), uint8(rowCount), true)
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte, sent, derived, u uint8, noBackslash bool) {
		v, err := FromProtocol(&wire.Param{Type: sent, Raw: raw})
		if err != nil {
			return
		}
		mode := parse.Mode{NoBackslashEscapes: noBackslash}
		p := Placeholder{use: use(u) % (sortKey + 1), derived: kind(derived) % (blob + 1)}
		list, err := Expressions([]Placeholder{p}, []Value{v}, Session{Mode: mode})
		if err != nil {
			return
		}
		tree, err := parse.Parse([]byte("SELECT "+string(list[0])+", 1"), mode)
		query, ok := tree.(*parse.SelectStmt)
		if err != nil || !ok || len(query.Items) != 2 {
			t.Fatalf("%q: %v", list[0], err)
		}
		switch query.Items[0].Expr.(type) {
		case *parse.Literal, *parse.Unary, *parse.FuncCall:
		default:
			t.Fatalf("%q is not a constant", list[0])
		}
	})
}

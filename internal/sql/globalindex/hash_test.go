package globalindex

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// offline returns a Hasher without a server.
func offline() Hasher {
	query := func(context.Context, string) ([][]byte, error) { return nil, errors.New("no server") }
	return Hasher{Query: query, Cache: &sync.Map{}}
}

// TestVectors pins hashes and digests, which index tables store. checkSearch pins those that
// need a server.
func TestVectors(t *testing.T) {
	// The values of a case have the same hash. The digest is that of the first.
	for _, c := range []struct{ elements, values, want string }{
		{"a BIGINT UNIQUE", "7|007", "8107 "},
		{"a BIGINT UNIQUE", "-1", "7fff "},
		{"a BIGINT UNIQUE", "0|-0", "8100 "},
		{"a BIGINT UNSIGNED UNIQUE", "18446744073709551615", "88ffffffffffffffff "},
		{"a INT, b INT, UNIQUE (a, b)", "1,2", "7f97e827a22ead2c 330c3b183eb95f70"},
		{"a DECIMAL(9,3) UNIQUE", "-10.500|-10.5|-0010.50", "61da4d43df0eca04 969610b752d0f8be"},
		{"a DECIMAL(9,3) UNIQUE", "0.000|0|-0.0", "6e340b9cffb37a98 9ca544e6bb780a2c"},
		{"a DOUBLE UNIQUE", "0|-0", "92c0a3cd8b571ac5 634aa066fcc63d7b"},
		{"a DOUBLE UNIQUE", "1e20|100000000000000000000", "75784becea0c6526 617a1576eaa81117"},
		{"a DATE UNIQUE", "2020-10-10", "e69e5cda4891f542 404d2b07f715fd54"},
		{"a DATETIME(3) UNIQUE", "2020-10-10 00:00:00.000|2020-10-10 00:00:00",
			"2f20ca46909b392f 3c768eac131881cd"},
		{"a TIMESTAMP(3) UNIQUE", "1600000000.500|1600000000.5", "40354e655a8687d3 dc57f6e5ba831701"},
		{"a TIME(1) UNIQUE", "-01:00:00.0|-01:00:00", "12ca7c24f93e17bc 669a4b80f9c31022"},
		{"a ENUM('x', 'y') UNIQUE", "2|\x002", "b3aee76d8457705d 6be446d114b5e62c"},
		{"a VARBINARY(9), UNIQUE (a(3))", "abc|abcd", "1a60c38bbdf04315 e5d12747a45f7e02"},
		{"a VARCHAR(9) COLLATE utf8mb4_bin, UNIQUE (a(2))", "é|é |é x",
			"31ac70a75edaad47 d7776692194b55b9"},
	} {
		x := indexOn(t, c.elements)
		var rows [][][]byte
		for text := range strings.SplitSeq(c.values, "|") {
			var row [][]byte
			for field := range strings.SplitSeq(text, ",") {
				row = append(row, []byte(field))
			}
			rows = append(rows, row)
		}
		values, err := offline().Rows(t.Context(), x, append(rows, make([][]byte, 2)))
		if err != nil {
			t.Fatalf("%s: %v", c.elements, err)
		}
		if null := values[len(rows)]; null.Hash != nil {
			t.Errorf("%s: NULL has the hash %x", c.elements, null.Hash)
		}
		for i, v := range values[:len(rows)] {
			if got := fmt.Sprintf("%x %x", v.Hash, values[0].Digest); got != c.want {
				t.Errorf("%s: %q: got %q, want %q", c.elements, rows[i], got, c.want)
			}
		}
	}
}

// The hash of an integer has no digest, so it must differ between all values.
func TestIntegerOrder(t *testing.T) {
	numbers := []int64{math.MinInt64, math.MaxInt64}
	for shift := range 63 {
		n := int64(1) << shift
		numbers = append(numbers, n-1, n, n+1, -n-1, -n, -n+1)
	}
	slices.Sort(numbers)
	x := indexOn(t, "a BIGINT UNIQUE")
	var previous []byte
	for _, n := range slices.Compact(numbers) {
		values, err := offline().Rows(t.Context(), x, [][][]byte{{fmt.Append(nil, n)}})
		if err != nil || bytes.Compare(previous, values[0].Hash) >= 0 {
			t.Fatalf("%d: got %x after %x (%v)", n, values, previous, err)
		}
		previous = values[0].Hash
	}
}

func TestSearchDeclines(t *testing.T) {
	for _, c := range []struct {
		elements, list string
		ok             bool
	}{
		{"a BIGINT UNIQUE", "1|'2'|3.0|NULL", true},
		{"a BIGINT UNIQUE", "9007199254740993e0", false},
		{"a BIGINT UNIQUE", "9007199254740993|'2'", false},
		{"a VARBINARY(9) UNIQUE", "2", false},
		{"a VARCHAR(9) UNIQUE", "2", false},
		{"a FLOAT UNIQUE", "2", false},
		{"a TIMESTAMP UNIQUE", "'2020-10-10'", false}, // the servers' time zone is unknown
		{"a ENUM('x', 'X') UNIQUE", "'x'", false},
	} {
		var tuples [][]vindex.Value
		for sql := range strings.SplitSeq(c.list, "|") {
			tuples = append(tuples, []vindex.Value{literal(sql)})
		}
		_, ok, err := offline().Search(t.Context(), indexOn(t, c.elements), shardkey.Session{}, tuples)
		if ok != c.ok || err != nil {
			t.Errorf("%s IN (%s): got %t, %v", c.elements, c.list, ok, err)
		}
	}
	x := indexOn(t, "a VARCHAR(9) COLLATE latin1_bin UNIQUE")
	for collation, want := range map[string]bool{"latin1_bin": true, "utf8mb4_bin": false, "latin1_german1_ci": false} {
		if other := catalog.ParseType("char(3)", collation); x.Accepts(0, &other) != want {
			t.Errorf("a join with %s: want %t", collation, want)
		}
	}
}

// literal classifies SQL text as the planner does.
func literal(sql string) vindex.Value {
	v := vindex.Value{Kind: vindex.Int, Raw: []byte(sql)}
	switch {
	case sql == "NULL":
		return vindex.Value{}
	case sql[0] == '\'':
		v.Kind = vindex.Text
		v.Raw = v.Raw[1 : len(sql)-1]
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

func FuzzHash(f *testing.F) {
	f.Add([]byte("2020-10-10 01:02:03.5"), uint8(vindex.Text))
	f.Add([]byte("-1.50"), uint8(vindex.Decimal))
	var indexes []*Index
	for typ := range strings.FieldsSeq("INT DECIMAL(9,2) DOUBLE DATETIME(1) TIME YEAR BIT(9) SET('a') UUID INET6") {
		indexes = append(indexes, indexOn(f, "a "+typ+" UNIQUE"))
	}
	f.Fuzz(func(t *testing.T, raw []byte, kind uint8) {
		v := vindex.Value{Kind: vindex.ValueKind(kind) % (vindex.BitLiteral + 1), Raw: raw}
		for _, x := range indexes {
			_, _ = offline().Rows(t.Context(), x, [][][]byte{{raw}})
			_, _, _ = offline().Search(t.Context(), x, shardkey.Session{}, [][]vindex.Value{{v}})
		}
		_, _ = ParseSortKey(raw)
		_, _ = ParseEntry([][]byte{raw, raw, raw, raw, raw})
	})
}

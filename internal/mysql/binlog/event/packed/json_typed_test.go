package packed

import (
	"encoding/binary"
	"strings"
	"testing"
)

func TestAppendTypedJSON(t *testing.T) {
	for _, tc := range []struct{ digits, text, want string }{
		{"01", `["2020-01-01"]`, "JSON_ARRAY(CAST('2020-01-01' AS DATE))"},
		// Array elements precede object members.
		{"00140", `{"a": 1.5, "b": ["2020-01-01", "2020-01-01"]}`,
			"JSON_OBJECT('a', 1.5, 'b', JSON_ARRAY('2020-01-01', CAST('2020-01-01' AS DATE)))"},
		{"0408", `[5, 1.5, 7]`, "JSON_ARRAY(5., 1.5e0, CAST(7 AS UNSIGNED))"},
		{"8", `5000000000`, `'5000000000'`}, {"9", `5000000000`, "JSON_ARRAY(5000000000)"},
		{"1", `5`, ""}, {"00", `5`, ""}, {"5", `"base64:type246:AA=="`, ""},
	} {
		got, ok := AppendTypedJSON(nil, []byte(tc.digits), []byte(tc.text))
		if ok != (tc.want != "") || !strings.Contains(string(got), tc.want) || ok && !IsLiteral(got) {
			t.Errorf("%s as %s: got %s, %t, want %s", tc.text, tc.digits, got, ok, tc.want)
		}
	}
}

// A server parses an integer above 32 bits in JSON text as unsigned.
func TestLargeSignedIntegerKeepsItsType(t *testing.T) {
	for n, want := range map[uint64]string{1<<32 - 1: "'4294967295'", 1 << 32: "JSON_ARRAY(4294967296)"} {
		got, ok := AppendJSONLiteral(nil, binary.LittleEndian.AppendUint64([]byte{jsonInt64}, n))
		if !ok || !strings.Contains(string(got), want) {
			t.Errorf("got %s, %t, want %s", got, ok, want)
		}
	}
}

// FuzzAppendTypedJSON checks that no input ends the executable comments early.
func FuzzAppendTypedJSON(f *testing.F) {
	f.Add("0156", `{"*/": "*/", "b": "base64:type252:AP8=", "c": "base64:type16:BQ=="}`)
	f.Fuzz(func(t *testing.T, digits, text string) {
		got, _ := AppendTypedJSON(nil, []byte(digits), []byte(text))
		if s := string(got); strings.HasPrefix(s, "/*") && strings.Count(s, "*/") != 2 {
			t.Errorf("got %s", s)
		}
	})
}

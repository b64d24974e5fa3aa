package packed

import (
	"strings"
	"testing"
)

// TestJSONText checks that a number is written as DECIMAL only if no integer or DOUBLE prints that
// way. Package move/applier tests this against real servers.
func TestJSONText(t *testing.T) {
	for text, want := range map[string]string{
		`{"a": [1, -2.5, "19.90, \"", 1e30, true, null]}`: ``,
		`18446744073709551615`:                            ``,
		`[19.90]`:                                         `JSON_ARRAY(19.90)`,
		`-0.0`:                                            ``,
		`{"a": 18446744073709551616, "b": [0.5, 1e-9, 7, "x*/", {}], "c": false, "d": null}`: `JSON_OBJECT('a', 18446744073709551616., 'b', JSON_ARRAY(0.5e0, 1e-9, 7, _utf8mb4 x'782a2f', JSON_OBJECT()), 'c', false, 'd', null)`,
	} {
		if want != "" {
			want = "/*!50700 JSON_EXTRACT(JSON_ARRAY(" + want + "),'$[0]')*/"
		}
		got := string(AppendJSONText(nil, []byte(text)))
		if want == "" && got != string(AppendQuoted(nil, []byte(text), "utf8mb4")) || !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s", text, got)
		}
	}
}

// FuzzJSONText checks that no input can terminate an executable comment early or leave it open.
func FuzzJSONText(f *testing.F) {
	for _, s := range []string{`{"a": 19.90, "*/": "*/"}`, `[1.10`, `"\`, `-`, `1.10 2`, `{1.10: 2}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		got := string(AppendJSONText(nil, text))
		if !IsLiteral([]byte(got)) {
			t.Errorf("%q: %s", text, got)
		}
	})
}

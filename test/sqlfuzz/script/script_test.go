package script

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestDecode(t *testing.T) {
	for line, want := range map[string]Statement{
		"@exec DO ?{1}, ?{'a'}":  {SQL: "DO ?, ?", Prepared: true, Params: []string{"1", "'a'"}},
		"SELECT ?{1} ORDER BY 1": {SQL: "SELECT 1 ORDER BY 1", Query: true, Ordered: true},
		"(SELECT 1 ORDER BY 1)":  {SQL: "(SELECT 1 ORDER BY 1)", Query: true},
	} {
		if got := Decode(line); !reflect.DeepEqual(got, want) {
			t.Errorf("Decode(%q) = %+v, want %+v", line, got, want)
		}
	}
}

func TestShrink(t *testing.T) {
	statements := []string{
		"DO 1", "DO x" + Optional(", 2"), "SELECT 3", "SELECT " + Optional(Reducible("f(y)", "y")), "DO 4",
	}
	s := Script{Statements: Shrink(statements, func(trial []string) bool {
		text := Unmarked(strings.Join(trial, ";"))
		return strings.Contains(text, "x") && strings.Contains(text, "y")
	})}
	got, err := Parse(s.String(), "mysql")
	if want := []string{"DO x", "SELECT y"}; err != nil || !slices.Equal(got.Statements, want) {
		t.Errorf("got %q, %v; want %q", got.Statements, err, want)
	}
}

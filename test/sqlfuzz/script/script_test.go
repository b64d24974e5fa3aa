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

		"SET STATEMENT a = 1 FOR SELECT 1": {SQL: "SET STATEMENT a = 1 FOR SELECT 1", Query: true},
		"@2 DO 1 " + AnyLocks:              {SQL: "DO 1 " + AnyLocks, Session: 2, AnyLocks: true},

		"@3 @exec SELECT ?{1}" + Meanwhile(2, "DO 4"): {
			SQL: "SELECT ?", Prepared: true, Params: []string{"1"}, Query: true, Session: 3, Write: "DO 4",
			WriteAfter: 2,
		},
	} {
		if got := Decode(line); !reflect.DeepEqual(got, want) {
			t.Errorf("Decode(%q) = %+v, want %+v", line, got, want)
		}
	}
}

func TestStepsSurviveParse(t *testing.T) {
	s := Script{Shards: 2, Statements: []string{"DO ?{1}", "@1 DO ?{2}", "@2 @exec DO ?{3}"}}
	parsed, err := Parse(s.String(), "mysql")
	if err != nil {
		t.Fatal(err)
	}
	setup, steps := parsed.Steps()
	if !slices.Equal(setup, []string{"DO 1"}) || !slices.Equal(steps, []string{"@1 DO 2", "@2 @exec DO ?{3}"}) {
		t.Errorf("got the setup %q and the steps %q", setup, steps)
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

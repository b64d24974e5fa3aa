package movetables

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// TestSetRules checks that every name of a table resolves to the right keyspace for each tablet
// type, and that routesOf returns the same routes.
func TestSetRules(t *testing.T) {
	for _, c := range []struct {
		to   routes
		want string
	}{
		{routes{"primary": "a", "replica": "a", "rdonly": "a"}, "b.t>a.t"},
		{routes{"primary": "b", "replica": "b", "rdonly": "b"}, "a.t>b.t"},
		{routes{"primary": "a", "replica": "b", "rdonly": "a"},
			"a.t@replica>b.t b.t>a.t b.t@replica>b.t"},
		{routes{"primary": "b", "replica": "b", "rdonly": "a"},
			"a.t>b.t a.t@rdonly>a.t b.t@rdonly>a.t"},
	} {
		rules := &vschema.Rules{Rules: []vschema.Rule{
			{FromTable: "other", ToTables: []string{"a.other"}}, {FromTable: "b.t@replica", ToTables: []string{"a.t"}},
			{FromTable: "a.t", ToTables: []string{"b.t"}},
		}}
		setRules(rules, "a", "b", "t", c.to)
		var got []string
		for _, r := range rules.Rules[1:] {
			got = append(got, r.FromTable+">"+strings.Join(r.ToTables, ","))
		}
		if rules.Rules[0].FromTable != "other" || strings.Join(got, " ") != c.want {
			t.Errorf("%v: %q, want %q", c.to, got, c.want)
		}
		if again := routesOf(rules, "a", "t"); fmt.Sprint(again) != fmt.Sprint(c.to) {
			t.Errorf("routesOf returned %v, want %v", again, c.to)
		}
		cluster, problems := vschema.NewCluster(map[string]vschema.Input{
			"a": {Shards: []string{"0"}}, "b": {Shards: []string{"0"}},
		}, rules.Encode(), 1)
		if len(problems) > 0 {
			t.Errorf("%v: %v", c.to, problems)
		}
		for typ, keyspace := range c.to {
			for _, from := range []string{"a", "b"} {
				if found, err := cluster.FindTableOn(typ, from, "", "t"); err != nil ||
					found.String() != keyspace+".t" {
					t.Errorf("%v: %q.t for %s is %v (%v), want %s.t", c.to, from, typ, found, err, keyspace)
				}
			}
		}
		removeRules(rules, "a", "b", "t")
		if len(rules.Rules) != 1 {
			t.Errorf("remaining rules: %v", rules.Rules)
		}
	}
}

// TestConflictingRule checks that user-defined rules are neither overwritten nor allowed to bypass
// the workflow's rules.
func TestConflictingRule(t *testing.T) {
	for text, want := range map[string]string{
		``: "",
		`{"rules": [{"from_table": "a.other", "to_tables": ["b.other"]}]}`: "",
		`{"rules": [{"from_table": "t", "to_tables": ["c.t"]}]}`:           "",
		`{"rules": [{"from_table": "b.t", "to_tables": ["a.t"]}]}`:         "",
		`{"rules": [{"from_table": "a.t", "to_tables": ["b.t"]}]}`:         "a.t",
		`{"rules": [{"from_table": "b.t@replica", "to_tables": ["c.t"]}]}`: "b.t@replica",
		`{"rules": [{"from_table": "c.alias", "to_tables": ["a.t"]}]}`:     "c.alias",
		`{"rules": [{"from_table": "c.closed", "to_tables": []}]}`:         "",
		`{"rules": [{"from_keyspace": "old", "to_keyspace": "a"}]}`:        "old",
		`{"rules": [{"from_keyspace": "old", "to_keyspace": "c"}]}`:        "",
	} {
		rules, err := vschema.ParseRules(text)
		if err != nil {
			t.Fatal(err)
		}
		if got := conflictingRule(rules, "a", "b", "t"); got != want {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

// TestOwner checks that the rules of a table cannot change while it is being moved, and that other
// rules can.
func TestOwner(t *testing.T) {
	m := &reshardv1.Movement{
		Workflow: new("b.in"), Tables: []*reshardv1.MovedTable{{Name: new("t")}},
		Sources: []*reshardv1.MovementEnd{{Keyspace: new("a")}},
		Targets: []*reshardv1.MovementEnd{{Keyspace: new("b")}},
	}
	before := &vschema.Rules{}
	setRules(before, "a", "b", "t", routes{"primary": "a", "replica": "b", "rdonly": "a"})
	same := &vschema.Rules{
		Rules: append([]vschema.Rule{{FromTable: "other", ToTables: []string{"a.other"}}}, before.Rules...),
	}
	for _, c := range []struct {
		after *vschema.Rules
		want  string
	}{
		{same, ""}, {&vschema.Rules{}, "b.in"}, {&vschema.Rules{Rules: before.Rules[1:]}, "b.in"},
		{&vschema.Rules{Rules: append(slices.Clone(before.Rules), vschema.Rule{FromTable: "a.t"})}, "b.in"},
	} {
		if got, _ := Owner([]*reshardv1.Movement{m}, before, c.after); got != c.want {
			t.Errorf("%v: %q, want %q", c.after, got, c.want)
		}
	}
}

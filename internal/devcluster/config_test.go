package devcluster

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParseConfig(t *testing.T) {
	spec, err := parseConfig([]byte(`
flavor: mariadb
cells: [a, b]
gateways: 2
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 0, rdonly: 1, durability: semi_sync, schema: s.sql}
  - {name: lookup, shards: ["-"]}
`))
	if err != nil {
		t.Fatal(err)
	}
	zero := 0
	want := Config{
		Flavor: "mariadb", Cells: []string{"a", "b"}, Gateways: 2, Controls: 1, ServerOptions: []string{},
		Keyspaces: []KeyspaceConfig{
			{
				Name: "shop", Shards: []string{"-80", "80-"}, Replicas: &zero, Rdonly: 1, Durability: "semi_sync",
				Schema: "s.sql",
			},
			{Name: "lookup", Shards: []string{"-"}},
		},
	}
	if d := cmp.Diff(want, spec); d != "" {
		t.Error(d)
	}
	if n := spec.Keyspaces[1].ReplicaCount(); n != 2 {
		t.Errorf("default replica count is %d, want 2", n)
	}
}

func TestParseConfigRejectsInvalid(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"flavour: mysql", "flavour"},
		{"flavor: postgres", "must be auto"},
		{"cells: [a, a]", "twice"},
		{"cells: []", "no cell"},
		{"gateways: 0", "0 gateways"},
		{"controls: 100", "100 control"},
		{"keyspaces: [{name: k, shards: [\"-80\"]}]", "80-"},
		{"keyspaces: [{name: k, shards: [\"-80\", \"60-\"]}]", "overlap"},
		{"keyspaces: [{name: k, shards: [x]}]", "x"},
		{"keyspaces: [{name: k}]", "no shards"},
		{"keyspaces: [{name: mysql, shards: [\"-\"]}]", "mysql"},
		{"keyspaces: [{name: k, shards: [\"-\"]}, {name: k, shards: [\"-\"]}]", "twice"},
		{"keyspaces: [{name: k, shards: [\"-\"], replicas: -1}]", "-1 replicas"},
		{"keyspaces: [{name: k, shards: [\"-\"], durability: strong}]", "strong"},
		{"server_options: [\"a=1\\nb=2\"]", "must be a single line"},
		{"- a list", "not a valid configuration"},
	} {
		if _, err := parseConfig([]byte(c.text)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: error %v, want one with %q", c.text, err, c.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("keyspaces: [{name: k, shards: [\"-80\", \"80-\"]}]"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if spec, err := parseConfig(b); err == nil {
			if err := spec.Validate(); err != nil {
				t.Errorf("parsed config fails validation: %v", err)
			}
		}
	})
}

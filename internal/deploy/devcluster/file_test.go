package devcluster

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/providertest"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parsed(t *testing.T, text string) *File {
	t.Helper()
	f := &File{Text: text}
	must(t, f.parse())
	return f
}

// TestRepeatedUp checks which options change the spec of an existing cluster.
func TestRepeatedUp(t *testing.T) {
	const last = "keyspaces: [{name: k, shards: 4}] # a comment"
	const explicit = "{flavor: auto, cells: [zone1], gateways: 1, " +
		"keyspaces: [{name: k, shards: [-40, 40-80, 80-c0, c0-], replicas: 2, schema: moved.sql}]}"
	replicas := func(n int) Options { return Options{EditKeyspace: func(k *spec.Keyspace) { k.Replicas = &n }} }
	server := providertest.FakeServer(t, "8.4.6")
	for name, c := range map[string]struct {
		options Options
		want    string
	}{
		"no options":        {Options{}, "kept"},
		"the same file":     {Options{File: parsed(t, last), Flavor: "mysql"}, "kept"},
		"explicit defaults": {Options{File: parsed(t, explicit)}, "kept"},
		"the same flag":     {replicas(2), "kept"},
		"another file":      {Options{File: parsed(t, "keyspaces: [{name: k, shards: 2}] # merged")}, "applied"},
		"another flag":      {replicas(1), "refused"},
		"other cells":       {Options{Cells: []string{"a"}}, "refused"},
		"another flavor":    {Options{Flavor: "mariadb"}, "refused"},
	} {
		s := &state{File: parsed(t, last), Flavor: "mysql", Mysqld: server}
		file, err := s.adapt(t.Context(), c.options, nil, nil)
		got := "applied"
		switch {
		case errors.Is(err, ErrConfigMismatch):
			got = "refused"
		case err != nil:
			t.Fatal(err)
		case file.sameAs(s.File):
			got = "kept"
		case file.Text != c.options.File.Text:
			t.Errorf("%s: the text has become %q", name, file.Text)
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// TestUpgradedServerIsKept repeats the first --mysqld after server_version has upgraded a tablet.
func TestUpgradedServerIsKept(t *testing.T) {
	first := providertest.FakeServer(t, "8.0.40")
	s := &state{Flavor: "mysql", Mysqld: first, Processes: []*member{
		{Role: RoleTablet, settings: settings{Server: process.Server{Path: first, Series: "8.0"}}},
		{Role: RoleTablet, settings: settings{Server: process.Server{Path: "/newer", Series: "8.4"}}},
	}}
	for _, path := range []string{first, providertest.FakeServer(t, "8.0.41")} {
		must(t, s.adaptServer(t.Context(), path, nil))
		if a, b := s.Processes[0].Server, s.Processes[1].Server; a.Path != path || b.Path != "/newer" {
			t.Errorf("after --mysqld %s, the servers are %v and %v", path, a, b)
		}
	}
}

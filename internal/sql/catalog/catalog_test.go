package catalog_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
)

func TestDrift(t *testing.T) {
	for other, want := range map[string]*catalog.Drift{
		"t (a int(11), b int)":              nil,
		"u (a int, b int)":                  {Whole: true},
		"t (a int, b int, c int)":           {Shape: true, Columns: []string{"c"}},
		"t (a int, b int unsigned)":         {Columns: []string{"b"}},
		"t (b int, a int)":                  {Shape: true},
		"t (a int, b int default 1)":        {Inserts: true},
		"t (a int, b int unique)":           {Keys: true},
		"t (a int, b int, primary key (a))": {Writes: true, Keys: true, Inserts: true},
		"t (a int, b int, key (b))":         {},
	} {
		got := catalog.Merge("ks", catalogtest.Shard(catalogtest.MySQL, "ks", "t (a int, b int)"),
			catalogtest.Shard(catalogtest.MySQL, "ks", other)).Table("t").Drift
		if got != nil {
			got.Kind, got.Name, got.Detail, got.Variants = "", "", "", nil
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, want %+v", other, got, want)
		}
	}
}

// FuzzParseType checks that any text parses, and that ENUM members survive the server's quoting.
func FuzzParseType(f *testing.F) {
	for _, seed := range []string{"", "decimal(5,2) unsigned", "enum('a", "it's\\\n,) unsigned"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		catalog.ParseType(text, text)
		quoted := strings.NewReplacer(`'`, `''`, `\`, `\\`, "\n", `\n`).Replace(text)
		if got := catalog.ParseType("enum('"+quoted+"','z')", ""); !slices.Equal(got.Values, []string{text, "z"}) {
			t.Errorf("%q: members %q", text, got.Values)
		}
	})
}

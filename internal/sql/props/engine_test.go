package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestNontransactional(t *testing.T) {
	withTrigger := func(name, engine, body string) *catalog.Table {
		triggers := []catalog.Trigger{{Timing: "AFTER", Event: "INSERT", Body: body}}
		return &catalog.Table{Name: name, Engine: engine, Triggers: triggers}
	}
	own := catalog.Merge("k", &catalog.Shard{
		Tables: map[string]*catalog.Table{
			"t":       {Name: "t", Engine: "InnoDB"},
			"m":       {Name: "m", Engine: "MyISAM"},
			"v":       {Name: "v", View: &catalog.View{Definition: "select a from m"}},
			"logged":  withTrigger("logged", "InnoDB", "INSERT INTO m VALUES (1)"),
			"remote":  withTrigger("remote", "InnoDB", "INSERT INTO other.heap VALUES (1)"),
			"logging": withTrigger("logging", "Aria", "INSERT INTO t VALUES (1)"),
		},
		Routines: []*catalog.Routine{
			{Name: "p", Kind: "PROCEDURE", Body: "UPDATE m SET a = a + 1"},
			{Name: "f", Kind: "FUNCTION", Body: "BEGIN DELETE FROM m; RETURN 1; END"},
		},
	})
	other := catalog.Merge("other", &catalog.Shard{
		Tables: map[string]*catalog.Table{"heap": {Name: "heap", Engine: "MEMORY"}},
	})
	env := Env{Catalog: catalog.New(1, own, other), Database: "k"}
	for _, c := range []struct {
		sql, tables string
		want        Nontransactional
	}{
		{"INSERT INTO t VALUES (1)", "k.t", Nontransactional{}},
		{"INSERT INTO t SELECT a FROM m", "k.t k.m", Nontransactional{}},
		{"DELETE FROM t WHERE a IN (SELECT a FROM m)", "k.t k.m", Nontransactional{}},
		{"INSERT INTO m SELECT a FROM t", "k.m k.t", Nontransactional{"m", true}},
		{"UPDATE m SET a = (SELECT a FROM t)", "k.m k.t", Nontransactional{"m", true}},
		{"UPDATE m JOIN t SET m.a = 1, t.a = 1", "k.m k.t", Nontransactional{"m", false}},
		{"INSERT INTO v VALUES (1)", "k.v", Nontransactional{"m", false}},
		{"INSERT INTO logged VALUES (1)", "k.logged", Nontransactional{"m", false}},
		{"INSERT INTO remote VALUES (1)", "k.remote", Nontransactional{"heap", false}},
		{"INSERT INTO logging VALUES (1)", "k.logging", Nontransactional{"logging", false}},
		{"INSERT INTO t VALUES (f())", "k.t", Nontransactional{"m", false}},
		{"CALL p()", "", Nontransactional{"m", false}},
	} {
		tree, err := parse.Parse([]byte(c.sql), parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", c.sql, err)
		}
		s := Statement{Src: []byte(c.sql), Tree: tree, Class: Write, Tables: strings.Fields(c.tables)}
		if c.tables == "" {
			s.Class = Other
		}
		if got := env.Derive(s).Nontransactional; got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.sql, got, c.want)
		}
	}
}

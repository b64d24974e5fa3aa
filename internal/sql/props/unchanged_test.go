package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// derive returns the properties of a statement in database k, whose table "audited" has a trigger.
func derive(t *testing.T, sql string, class Class, tables ...string) Properties {
	t.Helper()
	shard := catalogtest.Shard(catalogtest.MariaDB, "k",
		"plain (id bigint primary key, n bigint)", "audited (id bigint primary key, n bigint)",
		"versioned (id bigint primary key, n bigint)", "v (n bigint) as select n from plain")
	shard.Tables["audited"].Triggers = []catalog.Trigger{
		{Name: "note", Timing: "BEFORE", Event: "UPDATE", Body: "INSERT INTO plain VALUES (1, 1)"},
	}
	shard.Tables["versioned"].Versioned = true
	env := Env{Catalog: catalog.New(1, catalog.Merge("k", shard)), Database: "k", Mode: parse.Mode{MariaDB: true}}
	tree, err := parse.Parse([]byte(sql), env.Mode)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return env.Derive(Statement{Src: []byte(sql), Tree: tree, Class: class, Tables: tables})
}

func TestUnchangedIf(t *testing.T) {
	for _, c := range []struct {
		sql, table string
		want       Evidence
	}{
		{"UPDATE plain SET n = 1", "plain", NoRowAffected},
		{"DELETE IGNORE FROM plain", "plain", NoRowAffected},
		{"INSERT IGNORE INTO plain VALUES (1, 1)", "plain", NoRowAffected},
		{"INSERT INTO plain VALUES (1, 1) ON DUPLICATE KEY UPDATE n = 1", "plain", NoRowAffected},
		{"DELETE FROM audited", "audited", NoRowAffected},
		{"UPDATE audited SET n = 1", "audited", NoRowMatched},
		{"UPDATE versioned SET n = 1", "versioned", NoRowMatched},
		{"UPDATE IGNORE audited SET n = 1", "audited", NoEvidence},
		{"DELETE IGNORE FROM audited", "audited", NoEvidence},
		{"INSERT IGNORE INTO audited VALUES (1, 1)", "audited", NoEvidence},
		{"DELETE FROM plain WHERE n = f()", "plain", NoEvidence},
		{"UPDATE v SET n = 1", "v", NoEvidence},
		{"UPDATE unknown SET n = 1", "unknown", NoEvidence},
	} {
		if got := derive(t, c.sql, Write, "k."+c.table).UnchangedIf; got != c.want {
			t.Errorf("%s: evidence %d, want %d", c.sql, got, c.want)
		}
	}
	if got := derive(t, "UPDATE plain SET n = 1", Write).UnchangedIf; got != NoEvidence {
		t.Errorf("a statement for one named shard, whose tables are unknown: evidence %d", got)
	}
}

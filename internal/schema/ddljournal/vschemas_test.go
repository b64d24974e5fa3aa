package ddljournal

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func document(t *testing.T, text string) *vschema.Document {
	t.Helper()
	doc, err := vschema.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

// An edit must keep what other statements have stored since it was planned, and be repeatable.
func TestEditKeepsConcurrentChanges(t *testing.T) {
	before := document(t, `{"sharded": true, "tables": {"old": {"type": "reference"}}}`)
	after := document(t, `{"sharded": true, "vindexes": {"v": {"type": "hash"}},
		"tables": {"new": {"column_vindexes": [{"column": "id", "name": "v"}]}}}`)
	current := document(t, `{"sharded": true, "vindexes": {"v": {"type": "xxhash"}},
		"tables": {"old": {"type": "reference"}, "other": {"column_vindexes": [{"column": "k", "name": "v"}]}}}`)
	want := document(t, `{"sharded": true, "vindexes": {"v": {"type": "xxhash"}, "v_2": {"type": "hash"}},
		"tables": {"new": {"column_vindexes": [{"column": "id", "name": "v_2"}]},
			"other": {"column_vindexes": [{"column": "k", "name": "v"}]}}}`)
	e := difference("shop", before, after)
	for attempt := range 2 {
		e.apply(current)
		if current.Encode() != want.Encode() {
			t.Errorf("attempt %d: got %s, want %s", attempt, current.Encode(), want.Encode())
		}
	}
}

func TestApplies(t *testing.T) {
	for sql, want := range map[string]bool{
		"CREATE TABLE t (i INT)":              true,
		"TRUNCATE t":                          true,
		"DROP TRIGGER g":                      true,
		"ALTER DATABASE CHARACTER SET latin1": true,
		"SET STATEMENT max_statement_time = 1 FOR TRUNCATE t": true,
		"CREATE TEMPORARY TABLE t (i INT)":                    false,
		"/*!40000 ALTER TABLE t DISABLE KEYS */":              false,
		"ALTER TABLE t ANALYZE PARTITION p":                   false,
		"OPTIMIZE TABLE t":                                    false,
		"DROP DATABASE d":                                     false,
		"SELECT 1":                                            false,
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{MariaDB: true, Version: 11_08_00})
		if err != nil || Applies(stmt) != want {
			t.Errorf("%s: got %v, %v", sql, !want, err)
		}
	}
}

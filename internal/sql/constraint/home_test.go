package constraint

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// homeSchema returns a spread database with the unsharded tables u and u2. entries are those of its
// vschema, for the tables a and ref.
func homeSchema(t *testing.T, options, entries string) Schema {
	t.Helper()
	c, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {
		JSON: `{` + options + `"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {` + entries + `}}`,
	}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	return Schema{VSchema: c, Catalog: catalogtest.New(map[string][]string{"shop": {
		"a (id int primary key, v int)", "ref (id int primary key, v int)",
		"u (id int primary key auto_increment, v int unique)", "u2 (id int primary key, v int)",
		"all_a (id) as select id from a",
	}})}
}

const spreadEntries = `"a": {"column_vindexes": [{"column": "id", "name": "h"}]}, "ref": {"type": "reference"}`

var homeShorthand = strings.NewReplacer("$P", "CREATE PROCEDURE p(k INT)", "$Q", "CREATE PROCEDURE q(k INT)",
	"$V", "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO", "$T", "CREATE TRIGGER g AFTER INSERT ON", "$E", "FOR EACH ROW")

func checkHomeCases(t *testing.T, s Schema, cases string) {
	t.Helper()
	for line := range strings.Lines(homeShorthand.Replace(cases)) {
		checkCase(t, s, "shop", line)
	}
}

func TestCodeAtHome(t *testing.T) {
	checkHomeCases(t, homeSchema(t, "", spreadEntries),
		`$P BEGIN CREATE TEMPORARY TABLE t (a INT); INSERT INTO t SELECT v FROM u, ref; DROP TABLE t; END
		$P BEGIN CREATE TEMPORARY TABLE t LIKE a; TRUNCATE u; ALTER TABLE u2 ADD w INT; END
		$P BEGIN DECLARE c CURSOR FOR SELECT v FROM u; DECLARE EXIT HANDLER FOR NOT FOUND DELETE FROM u2; OPEN c; END
		$P SELECT v FROM u, ref USING NEWER SYNTAX
		$P CALL q(k - 1) && $Q BEGIN DELETE FROM u; CALL p(k); END
		$T u $E INSERT INTO u2 SELECT id, v FROM ref
		$V INSERT INTO u (v) SELECT COUNT(*) FROM u2
		$V BEGIN DELETE FROM u LIMIT 5; DELETE FROM a; END
		$P SELECT id FROM all_a USING NEWER SYNTAX => NEWER
		$P UPDATE ref SET v = 1 USING NEWER SYNTAX => NEWER
		$P CREATE TEMPORARY TABLE a (id INT) => TEMPORARY
		$P CREATE TEMPORARY TABLE t SELECT * FROM a => table a
		$P BEGIN CREATE TEMPORARY TABLE t (a INT); DELETE FROM a WHERE id = k; END => TEMPORARY
		$P BEGIN DELETE FROM u; DELETE FROM a WHERE id = k; END => table a
		$P CALL q(k) && $Q BEGIN DELETE FROM a WHERE id = k; CALL p(k + 1); END => other shards
		$P BEGIN PREPARE s FROM @text; EXECUTE s; END => "PROCEDURE p"
		$T a $E INSERT INTO u (v) VALUES (1) => table u
		$V BEGIN INSERT INTO u (v) VALUES (1); DELETE FROM a; END => table u`)
	checkHomeCases(t, homeSchema(t, "", ""),
		`$P BEGIN PREPARE s FROM @text; EXECUTE s; DEALLOCATE PREPARE s; END
		$V BEGIN PREPARE s FROM @text; EXECUTE s; END`)
}

func TestOptOutCoversOneRoutine(t *testing.T) {
	checkHomeCases(t, homeSchema(t, `"shard_local_routines": ["PROCEDURE p"],`, spreadEntries),
		`$P DELETE FROM a
		$P DELETE FROM a WHERE id = k && $Q CALL p(k)
		$Q DELETE FROM a => "PROCEDURE q"
		CREATE FUNCTION p() RETURNS INT RETURN (SELECT COUNT(*) FROM a) => "FUNCTION p"
		$P DELETE FROM a && $Q CALL p(k) => calls p, which has opted out
		$P DELETE FROM a && $T a $E CALL p(NEW.id) => calls p, which has opted out`)
}

func TestEventAtHome(t *testing.T) {
	for _, c := range []struct {
		options, body string
		want          bool
	}{
		{"", "DO 1", true},
		{"", "INSERT INTO u (v) SELECT v FROM ref", true},
		{"", "CALL later()", true},
		{"", "DELETE FROM a", false},
		{"", "BEGIN DELETE FROM u; DELETE FROM a; END", false},
		{`"shard_local": ["routines"],`, "UPDATE ref SET v = v + 1", false},
		{`"shard_local": ["routines"],`, "EXECUTE s", false},
		{`"shard_local_routines": ["EVENT e"],`, "EXECUTE s", true},
	} {
		s := homeSchema(t, c.options, spreadEntries)
		event := &catalog.Routine{Kind: catalog.Event, Name: "e", Body: c.body}
		if got := s.EventAtHome(s.VSchema.Database("shop"), event); got != c.want {
			t.Errorf("%s %s: got %t", c.options, c.body, got)
		}
	}
}

// TestEventStaysBehind checks an event that was created before its table was sharded.
func TestEventStaysBehind(t *testing.T) {
	home := catalogtest.Shard(catalogtest.MySQL, "shop", "a (id int primary key, v int)")
	other := catalogtest.Shard(catalogtest.MySQL, "shop", "a (id int primary key, v int)")
	home.Name, other.Name = "-80", "80-"
	home.Routines = []*catalog.Routine{{Kind: catalog.Event, Name: "e", Body: "DELETE FROM a"}}
	for entries, want := range map[string]int{"": 0, spreadEntries: 1} {
		s := homeSchema(t, "", entries)
		s.Catalog = catalog.New(1, catalog.Merge("shop", home, other))
		if faults := s.Faults("shop"); len(faults) != want {
			t.Errorf("with the entries {%s}: got %d faults, want %d", entries, len(faults), want)
		}
	}
}

func TestKeyspaceIDOfUnknownSyntax(t *testing.T) {
	s := homeSchema(t, "", spreadEntries)
	for sql, atHome := range map[string]bool{
		"SELEC 1":                         true,
		"SELECT * FROM u, ref QUALIFY":    true,
		"DELETE FROM u RETURNING OLD":     true,
		"DELETE FROM ref RETURNING OLD":   false,
		"SELECT * FROM u, a QUALIFY":      false,
		"SELECT * FROM all_a QUALIFY":     false,
		"EXECUTE SOMETHING @text USING 1": false,
	} {
		if id := s.KeyspaceIDOf(s.VSchema.Database("shop"), sql, false); (id != nil) != atHome {
			t.Errorf("%s: got the keyspace ID %x", sql, id)
		}
	}
}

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
func homeSchema(t *testing.T, entries string) Schema {
	t.Helper()
	c, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {
		JSON: `{"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {` + entries + `}}`,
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
	checkHomeCases(t, homeSchema(t, spreadEntries),
		`$P BEGIN CREATE TEMPORARY TABLE t (a INT); INSERT INTO t SELECT v FROM u, ref; DROP TABLE t; END
		$P BEGIN CREATE TEMPORARY TABLE t LIKE a; TRUNCATE u; ALTER TABLE u2 ADD w INT; END
		$P BEGIN DECLARE c CURSOR FOR SELECT v FROM u; DECLARE EXIT HANDLER FOR NOT FOUND DELETE FROM u2; OPEN c; END
		$P SELECT v FROM u, ref USING NEWER SYNTAX
		$P CALL q(k - 1) && $Q BEGIN DELETE FROM u; CALL p(k); END
		$T u $E INSERT INTO u2 SELECT id, v FROM ref
		$V INSERT INTO u (v) SELECT COUNT(*) FROM u2
		$V BEGIN DELETE FROM u LIMIT 5; DELETE FROM a; END => table a
		$P SELECT id FROM all_a USING NEWER SYNTAX => NEWER
		$P UPDATE ref SET v = 1 USING NEWER SYNTAX => NEWER
		$P CREATE TEMPORARY TABLE a (id INT) => TEMPORARY
		$P CREATE TEMPORARY TABLE t SELECT * FROM a => table a
		$P BEGIN CREATE TEMPORARY TABLE t (a INT); DELETE FROM a WHERE id = k; END => TEMPORARY
		$P BEGIN DELETE FROM u; DELETE FROM a WHERE id = k; END => table a
		$P CALL q(k) && $Q BEGIN DELETE FROM a WHERE id = k; CALL p(k + 1); END => other shards
		$P BEGIN PREPARE s FROM @text; EXECUTE s; END => PREPARE
		$T a $E INSERT INTO u (v) VALUES (1) => table u
		$V BEGIN INSERT INTO u (v) VALUES (1); DELETE FROM a; END => table a`)
	checkHomeCases(t, homeSchema(t, ""),
		`$P BEGIN PREPARE s FROM @text; EXECUTE s; DEALLOCATE PREPARE s; END
		$V BEGIN PREPARE s FROM @text; EXECUTE s; END`)
}

func TestEventLeavesDatabase(t *testing.T) {
	s := after(homeSchema(t, ""), "shop", []string{
		"CREATE PROCEDURE dyn() EXECUTE s", "CREATE PROCEDURE afar() CALL other.p()",
		"CREATE VIEW listed AS SELECT table_name FROM information_schema.tables",
		"CREATE TRIGGER g AFTER INSERT ON u2 FOR EACH ROW DELETE FROM other.t",
	})
	for body, want := range map[string]bool{
		"DELETE x FROM shop.u x WHERE x.id = 1":                  false,
		"SELECT COUNT(*) INTO @n FROM information_schema.tables": true,
		"SELECT COUNT(*) INTO @n FROM listed":                    true,
		"CALL dyn()":                                             true,
		"CALL afar()":                                            true,
		"SET @n = other.f()":                                     true,
		"INSERT INTO u2 VALUES (1, 1)":                           true,
	} {
		if got := s.EventLeavesDatabase("shop", &catalog.Routine{Kind: catalog.Event, Body: body}); got != want {
			t.Errorf("%s: got %t", body, got)
		}
	}
}

func TestKeyspaceIDOfUnknownSyntax(t *testing.T) {
	s := homeSchema(t, spreadEntries)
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

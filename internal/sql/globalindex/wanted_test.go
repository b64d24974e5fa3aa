package globalindex

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	optOutOfFKs  = `"shard_local": ["foreign_keys"],`
	optOutOfKeys = `"shard_local": ["unique_keys"],`
	// strayEvent stands for code that was created directly on a server, which therefore runs it.
	strayEvent = "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO "
	twoKeys    = "$C t (id INT PRIMARY KEY, s INT, a INT UNIQUE, n INT) && $C u (s INT PRIMARY KEY, a INT) && "
)

func TestWanted(t *testing.T) {
	const child = "$C u (s INT PRIMARY KEY, a INT, UNIQUE (s, a)) && $C t (id INT PRIMARY KEY, s INT, a INT, "
	// want lists the wanted indexes, and then the refused ones after a "!".
	for _, c := range []struct{ options, script, want string }{
		{"", "$C t (id INT PRIMARY KEY, s INT, a INT UNIQUE, UNIQUE k (a, s), KEY n (id, a))", "t.PRIMARY t.a"},
		{"", "$C t (s INT, a INT, UNIQUE k (a), KEY g (a) $G, KEY h (s, a) $G)", "t.k t.h"},
		{"", "$C t (s VARCHAR(9), UNIQUE k (s(3)))", "t.k"},
		{"", "$C other (s VARCHAR(9) PRIMARY KEY)", "other.PRIMARY"},
		{"", "$C mail (s INT PRIMARY KEY, a INT UNIQUE) && $C visit (id INT PRIMARY KEY, a INT UNIQUE)",
			"visit.PRIMARY"},
		{"", "$C lookup (id INT PRIMARY KEY, a INT UNIQUE, k BINARY(8))", "!lookup.PRIMARY"},
		{"", "$C ref (id INT PRIMARY KEY, a INT, KEY g (a) $G) && $C undeclared (id INT PRIMARY KEY)", ""},
		{"", "$C t (id INT PRIMARY KEY, s INT) ENGINE = MyISAM", "!t.PRIMARY"},
		{"", "$C t (s INT, a POINT UNIQUE, b FLOAT UNIQUE, c TEXT, FULLTEXT f (c) $G, KEY g (s, b) $G)",
			"t.b !t.a !t.f !t.g"},
		{optOutOfKeys, "$C t (id INT PRIMARY KEY, s INT, a INT, UNIQUE k (a) $G)", "t.k"},
		{`"shard_local": ["auto_increment"],`, "$C t (id SERIAL, s INT, a INT UNIQUE)", "t.a"},
		{`"shard_local": ["auto_increment"],`, "$C t (id INT AUTO_INCREMENT, s INT, KEY g (id) $G)", "!t.g"},
		{"", "$C t (id INT AUTO_INCREMENT, s INT, KEY g (id) $G)", "t.g"},

		// Stored code.
		{"", twoKeys + "CREATE PROCEDURE p(k INT) BEGIN DELETE FROM t WHERE s = k; UPDATE t SET n = 1 WHERE s = k; END",
			"t.PRIMARY t.a"},
		{"", twoKeys + strayEvent + "UPDATE t SET a = 1", "t.PRIMARY !t.a"},
		{"", twoKeys + strayEvent + "UPDATE t SET s = 1", "!t.PRIMARY !t.a"},
		{"", twoKeys + strayEvent + "UPDATE t SET id = 1", "!t.PRIMARY !t.a"},
		{"", twoKeys + "CREATE TRIGGER g BEFORE INSERT ON t $E SET NEW.a = 1", "t.PRIMARY !t.a"},
		{"", twoKeys + "CREATE TRIGGER g AFTER UPDATE ON u $E INSERT INTO t (s) VALUES (1)",
			"!t.PRIMARY !t.a"},
		{"", twoKeys + strayEvent + "INSERT INTO t SELECT * FROM tmp", "!t.PRIMARY !t.a"},
		{"", twoKeys + strayEvent + "CREATE TEMPORARY TABLE tmp SELECT * FROM t", "t.PRIMARY t.a"},
		{"", twoKeys + strayEvent + "EXECUTE s", "!t.PRIMARY !t.a"},
		{"", twoKeys + "CREATE PROCEDURE p() EXECUTE s", "t.PRIMARY t.a"},
		{"",
			twoKeys + "CREATE PROCEDURE p() EXECUTE s && CREATE TRIGGER g AFTER UPDATE ON u $E CALL p()",
			"!t.PRIMARY !t.a"},
		{"", twoKeys + "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO ALTER TABLE t DROP PARTITION p", "t.PRIMARY t.a"},
		{"", twoKeys + "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO RENAME TABLE t TO v, u TO t", "!t.PRIMARY !t.a"},
		{"", "$C t (s INT, n INT, at TIMESTAMP UNIQUE ON UPDATE NOW()) && " +
			"CREATE PROCEDURE p(k INT) UPDATE t SET n = 1 WHERE s = k", "!t.at"},

		// Cascades.
		{"", child + "FOREIGN KEY (s) REFERENCES u (s) ON UPDATE CASCADE ON DELETE CASCADE)", "t.PRIMARY"},
		{"", child + "KEY g (a) $G, FOREIGN KEY (s, a) REFERENCES u (s, a) ON UPDATE CASCADE)", "t.PRIMARY t.g"},
		{optOutOfFKs, child + "KEY g (a) $G, FOREIGN KEY (a) REFERENCES u (a) ON UPDATE CASCADE)", "t.PRIMARY !t.g"},
		{optOutOfFKs, child + "KEY g (a) $G, FOREIGN KEY (a) REFERENCES u (a) ON DELETE SET NULL)", "t.PRIMARY t.g"},
		{"",
			child + "FOREIGN KEY (s) REFERENCES u (s) ON UPDATE CASCADE) && " + strayEvent + "UPDATE u SET s = 1",
			"!t.PRIMARY"},
	} {
		result := Compare(schemaOf(testVSchema(t, c.options), shardAfter(t, c.script)), "shop")
		var got []string
		for _, x := range result.Wanted {
			got = append(got, x.Table.Name+"."+x.Names[0])
		}
		for _, r := range result.Refused {
			got = append(got, "!"+r.Table.Name+"."+r.Name)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s %s:\ngot %v, want %s; refusals %v", c.options, c.script, got, c.want, result.Refused)
		}
	}
}

// TestCodeCannotBypassDeclaredIndex checks both orders in which the conflict can arise.
func TestCodeCannotBypassDeclaredIndex(t *testing.T) {
	const (
		index   = "CREATE INDEX g ON u (a) $G"
		routine = "CREATE TRIGGER g BEFORE UPDATE ON u $E SET NEW.a = 1"
	)
	for _, order := range [][2]string{{index, routine}, {routine, index}} {
		s := schemaOf(testVSchema(t, ""), shardAfter(t, twoKeys+order[0]))
		noRows := func(string, string) (map[string][]string, error) { return nil, nil }
		if err := s.CheckDDL("shop", []string{expand(order[1])}, noRows); !errcode.Has(err, errcode.NotShardLocal) {
			t.Errorf("%s after %s: got %v", order[1], order[0], err)
		}
	}
}

// TestIdentity pins a stored digest, and checks which definitions share one.
func TestIdentity(t *testing.T) {
	if got, want := indexOn(t, "a INT, b VARCHAR(9), UNIQUE (a, b(3))").Identity.Key, "d4d7a279cfe507d8"; got != want {
		t.Errorf("got the key %s, want %s", got, want)
	}
	seen := map[string]string{}
	for _, same := range [][]string{
		{"a INT UNIQUE", "A BIGINT UNSIGNED PRIMARY KEY", "a TINYINT, KEY k (a DESC) $G"},
		{"b INT UNIQUE"},
		{"a DECIMAL(9,2) UNIQUE", "a DECIMAL(20,5) UNIQUE"},
		{"a VARCHAR(9) UNIQUE", "a CHAR(20) UNIQUE", "a VARCHAR(9), UNIQUE (a(9))"},
		{"a VARCHAR(9), UNIQUE (a(3))", "a TEXT, UNIQUE (a(3))"},
		{"a VARCHAR(9) COLLATE utf8mb4_bin UNIQUE"},
		{"a DATETIME UNIQUE", "a DATETIME(6) UNIQUE"},
		{"a TIMESTAMP UNIQUE"},
		{"a INT, b INT, UNIQUE (a, b)"},
		{"a INT, b INT, UNIQUE (b, a)"},
	} {
		key := indexOn(t, same[0]).Identity.Key
		if seen[key] != "" {
			t.Errorf("%s has the identity of %s", same[0], seen[key])
		}
		seen[key] = same[0]
		for _, other := range same[1:] {
			if indexOn(t, other).Identity.Key != key {
				t.Errorf("%s and %s have different identities", same[0], other)
			}
		}
	}
}

func TestStates(t *testing.T) {
	const definition = "$C t (id INT PRIMARY KEY, s INT)"
	v := testVSchema(t, "")
	id := indexOn(t, "id INT PRIMARY KEY").Identity
	states := map[byte]catalog.IndexState{'b': catalog.Building, 'r': catalog.Readable, 'x': catalog.Retired}
	// A table is its name, and its state on two shards. "+" adds a second identity.
	for _, c := range []struct{ tables, readable, surplus string }{
		{"1rr", "1", ""}, {"1bb", "", ""}, {"1rb", "", ""}, {"1rx", "", "1"}, {"1r-", "", "1"}, {"1-x", "", "1"},
		{"1bb 2rr", "2", ""}, {"1rr 2rr 3bb 4bb", "1", "2 4"}, {"1rr+", "", "1"}, {"1rr 2rr+", "", "2"},
	} {
		shards := []*catalog.Shard{shardAfter(t, definition), shardAfter(t, definition)}
		for table := range strings.FieldsSeq(c.tables) {
			identities := []catalog.IndexIdentity{id, {Table: "u", Key: id.Key}}[:len(table)-2]
			for i, shard := range shards {
				if state := states[table[1+i]]; state != "" {
					addTable(shard, table[:1], state, identities...)
				}
			}
		}
		s := schemaOf(v, shards...)
		db := s.Catalog.Database("shop")
		if len(db.Tables()) != 1 || db.Drifts() != nil {
			t.Errorf("%s: got the tables %v and the drift %v", c.tables, db.Tables(), db.Drifts())
		}
		x := ForKey(Of(s, v.Database("shop").Table("t")), "PRIMARY")
		if len(x.Tables) != len(strings.Fields(c.tables)) {
			t.Errorf("%s: a writer claims only in %s", c.tables, suffixes(x.Tables))
		}
		readable := ""
		if table := x.Readable(); table != nil {
			readable = suffixes([]*catalog.IndexTable{table})
		}
		if surplus := suffixes(Compare(s, "shop").Surplus); readable != c.readable || surplus != c.surplus {
			t.Errorf("%s: got readable %q and surplus %q, want %q and %q",
				c.tables, readable, surplus, c.readable, c.surplus)
		}
	}
}

func TestDrift(t *testing.T) {
	const definition = "$C u (s INT) && $C t (a INT UNIQUE, s INT)"
	for other, wanted := range map[string]int{
		"$C u (s INT) && $C t (a BIGINT UNIQUE, s INT, n INT)": 1,
		"$C u (s INT) && $C t (a CHAR(9) UNIQUE, s INT)":       0,
		"$C u (s INT) && $C t (a INT, s INT)":                  0,
		"$C u (s INT)":                                         0,
	} {
		c := Compare(schemaOf(testVSchema(t, ""), shardAfter(t, definition), shardAfter(t, other)), "shop", "t")
		if len(c.Wanted) != wanted || len(c.Unbuilt()) != wanted {
			t.Errorf("%s: wanted %v", other, c.Wanted)
		}
	}
}

// TestOptOut checks that an index stays complete while it is unwanted, but that a vschema does not
// bring it back into use.
func TestOptOut(t *testing.T) {
	strict, lax := testVSchema(t, ""), testVSchema(t, optOutOfKeys)
	shard := shardAfter(t, "$C t (id INT PRIMARY KEY, s INT, a INT, KEY g (a) $G)")
	addWanted(strict, shard)
	if got := Of(schemaOf(lax, shard), lax.Database("shop").Table("t")); len(got) != 2 || got[0].Unique {
		t.Errorf("writers maintain %v", got)
	}
	for _, c := range [][2]*vschema.Cluster{{strict, lax}, {lax, strict}} {
		if got := suffixes(PlanVSchema(schemaOf(c[0], shard), "shop", c[1])); got != "t.PRIMARY" {
			t.Errorf("the change drops %q", got)
		}
	}
}

func TestWatched(t *testing.T) {
	for elements, want := range map[string][]int{
		"a INT UNIQUE, n INT, b INT, PRIMARY KEY (s, b)":                    {0, 2, 3},
		"a INT UNIQUE, n INT, b INT, PRIMARY KEY (s), UNIQUE (s, b)":        {0, 3},
		"a INT UNIQUE, n INT, b INT NOT NULL, UNIQUE (s, b)":                {0, 2, 3},
		"a INT UNIQUE, n FLOAT, b INT, PRIMARY KEY (s, n), UNIQUE k (s, b)": {0, 1, 2, 3},
	} {
		if got := indexOn(t, elements).Watched; !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", elements, got, want)
		}
	}
}

func TestPlace(t *testing.T) {
	c := Compare(schemaOf(testVSchema(t, ""), shardAfter(t, "$C t (id INT UNIQUE, s INT) && "+
		"$C visit (id INT UNIQUE, a INT)")), "shop")
	functional, lookup := c.Wanted[0], c.Wanted[1]
	shard := vindex.KeyRange{Start: []byte{0x80}}
	long := bytes.Repeat([]byte{0x90}, 100)
	for i, c := range []struct {
		x        *Index
		id, want []byte
	}{
		{functional, long[:8], long[:8]}, {functional, long, long[:64]}, {functional, nil, shard.Start},
		{functional, []byte{0x10}, shard.Start}, {lookup, long[:8], shard.Start},
	} {
		if got := c.x.Place(c.id, shard); !bytes.Equal(got, c.want) {
			t.Errorf("case %d: got %x, want %x", i, got, c.want)
		}
	}
}

// TestImplicitEntry checks that movers put an entry on the shard where gateways look for it.
func TestImplicitEntry(t *testing.T) {
	name := TableName(1)
	doc := (&vschema.Document{Sharded: true}).ForTable(name)
	entry := doc.Tables[name].ColumnVindexes[0]
	v, err := vindex.New(doc.Vindexes[entry.Name].Type, entry.Name, nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c, _ := vschema.NewCluster(map[string]vschema.Input{
		"shop": {Shards: []string{"-40", "40-80", "80-c0", "c0-"}}, "plain": {},
	}, "", 0)
	shards := c.Database("shop").Shards
	for i := range 50 {
		hash := []byte{1, byte(i)}
		dest, err := vindex.Compute(v, []vindex.Value{{Kind: vindex.Binary, Raw: hash}})
		if err != nil || ShardOf(shards, hash) != vschema.Locate(shards, dest.ID) {
			t.Errorf("hash %x: got shard %d, and the keyspace ID %x, %v", hash, ShardOf(shards, hash), dest.ID, err)
		}
	}
	for _, database := range []string{"shop", "plain"} {
		if _, err := c.FindTable(database, "", name); !errcode.Has(err, errcode.NoSuchTable) {
			t.Errorf("a client of %s finds the table: %v", database, err)
		}
	}
}

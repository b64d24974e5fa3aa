package sqlfuzz

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// planted tests the fuzzer itself, by changing the statements that the gateway receives.
func (f *fleet) planted(t *testing.T) {
	if f.flavor == servers.MySQL {
		t.Run("comparisons", f.plantedKinds)
		return
	}
	bug, report := strings.NewReplacer(" LEFT JOIN ", " JOIN "), ""
	t.Run("shrink", func(t *testing.T) {
		g := gen.New(rand.New(rand.NewPCG(1, 1)), true, 2) // the limits below hold for this script
		s := g.Script(500)
		c := f.start(t, s)
		c.tamper = bug
		var d *difference
		if d, s.Statements = c.run(s.Statements); d == nil {
			t.Fatal("the planted bug was not detected")
		}
		short, _ := c.shrink(s, d, 5000)
		report = short.String()
		t.Logf("reduced %d bytes to:\n%s", len(s.String()), report)
		if len(short.Statements) > 4 || strings.Contains(report, "), (") || len(report) > len(s.String())/3 {
			t.Error("want at most four statements and one row per table")
		}
	})
	t.Run("replay", func(t *testing.T) {
		s, err := script.Parse(report, f.flavor)
		must(t, err)
		c := f.start(t, s)
		for _, c.tamper = range []*strings.Replacer{bug, nil} {
			if d, _ := c.run(s.Statements); (d != nil) != (c.tamper != nil) {
				t.Errorf("bug planted: %t, difference: %v", c.tamper != nil, d)
			}
		}
	})
}

func (f *fleet) plantedKinds(t *testing.T) {
	s, err := script.Parse(`
		@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {"t1": {"column_vindexes": [{"column": "id", "name": "h"}]}}}
		CREATE TABLE t1 (id int PRIMARY KEY, n int)
		CREATE TABLE main.t2 (id int AUTO_INCREMENT PRIMARY KEY)
		INSERT INTO t1 VALUES (1, 10), (4, 40)
		@exec SELECT n AS x FROM t1 WHERE id > ?{0} ORDER BY id DESC
		DELETE FROM t1 WHERE id = 9
		INSERT INTO main.t2 VALUES (7)`, f.flavor)
	must(t, err)
	c := f.start(t, s)
	for _, bug := range [][3]string{
		{"rows", ">", "<"}, {"order", "DESC", "ASC"}, {"names", "AS x", "AS y"}, {"types", "n AS", "n + 0e0 AS"},
		{"outcome", "n AS", "m AS"}, {"affected rows", "9", "1"}, {"insert ID", "7", "8"}, {"contents", "40", "41"},
	} {
		c.tamper = strings.NewReplacer(bug[1], bug[2])
		if d, _ := c.run(s.Statements); d == nil || !strings.HasPrefix(d.kind, bug[0]) {
			t.Errorf("planted a difference in %s, found %v", bug[0], d)
		}
	}
	c.tamper = nil
	if d, _ := c.run(s.Statements); d != nil {
		t.Fatal(d)
	}
	execute(t, c.shards[0].conn, "INSERT INTO shop.t1 VALUES (4, 40)")
	execute(t, c.shards[1].conn, "DELETE FROM shop.t1")
	if c.audit() == nil {
		t.Error("a row on the wrong shard was not detected")
	}
}

package placement

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

func TestSupplement(t *testing.T) {
	const (
		head = "CREATE TABLE `c` (\n  `id` int DEFAULT NULL COMMENT 'a\\'),\\n CONSTRAINT'," +
			"\n  KEY `k` (`id`) /*!80000 INVISIBLE */"
		local = ",\n  CONSTRAINT `b` FOREIGN KEY (`id`) REFERENCES `p` (`id`)"
		check = ",\n  CONSTRAINT `a` CHECK (`id` > 0)"
		tail  = "\n) ENGINE=InnoDB COMMENT='AUTO_INCREMENT=3'"
	)
	remote := func(name string) string { return strings.Replace(local, "`b`", "`"+name+"`", 1) }
	keys := func(version string, names ...string) Supplement {
		f, _, _ := flavor.Detect(version)
		s := Supplement{Flavor: f}
		for _, name := range names {
			s.Keys = append(s.Keys, catalog.ForeignKey{
				Name: name, Columns: []string{"id"}, ParentTable: "p", ParentColumns: []string{"id"},
			})
		}
		return s
	}
	ansi := strings.NewReplacer("`", `"`).Replace
	counter := func(n string) string {
		return head + strings.Replace(tail, "InnoDB", "InnoDB AUTO_INCREMENT="+n, 1)
	}
	const mysql, mariaDB = catalogtest.MySQL, catalogtest.MariaDB
	for name, c := range map[string]struct {
		Supplement
		text, want string
	}{
		"MySQL's order": {keys(mysql, "Z", "a"), head + local + check + tail,
			head + remote("a") + local + remote("Z") + check + tail},
		"MariaDB's order": {keys(mariaDB, "a", "z", "Z"), head + local + tail,
			head + remote("Z") + remote("a") + local + remote("z") + tail},
		"being converted": {keys(mysql, "b"), head + local + tail, head + local + tail},
		"ANSI_QUOTES":     {keys(mysql, "b"), ansi(head) + "\n)", ansi(head+local) + "\n)"},
		"without quotes": {keys(mysql, "usage"), "CREATE TABLE c (\n  id int\n)",
			"CREATE TABLE c (\n  id int,\n  CONSTRAINT `usage` FOREIGN KEY (id) REFERENCES p (id)\n)"},
		"new counter":    {Supplement{AutoIncrement: 9}, head + tail, counter("9")},
		"higher counter": {Supplement{AutoIncrement: 10}, counter("9"), counter("10")},
		"lower counter":  {Supplement{AutoIncrement: 8}, counter("9"), counter("9")},
		"temporary": {keys(mysql, "b"), "CREATE TEMPORARY TABLE c (\n  id int\n)",
			"CREATE TEMPORARY TABLE c (\n  id int\n)"},
	} {
		if got := c.Apply(c.text); got != c.want {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, c.want)
		}
	}

	for _, partitions := range []string{"", "\n/*!50100 PARTITION BY HASH (`id`)\nPARTITIONS 2 */"} {
		text := Supplement{Clause: "SHARD BY (`id`)"}.Apply(head + tail + partitions)
		c := newCluster(t, mysql, `{"sharded": true}`)
		if got := c.describe(c.run(text)); !strings.Contains(got, "[shop.c hash(id)]") {
			t.Errorf("%s: %s", text, got)
		}
		if _, err := ddl.ParseDefinition(text); err != nil {
			t.Error(err)
		}
	}
}

func FuzzSupplement(f *testing.F) {
	f.Add("CREATE TABLE c (\n  id int,\n  CONSTRAINT a CHECK (1)\n) ENGINE=x AUTO_INCREMENT=2")
	mysql, _, _ := flavor.Detect(catalogtest.MySQL)
	s := Supplement{Flavor: mysql, Keys: []catalog.ForeignKey{{Name: "k"}}, Clause: "SHARD BY NONE", AutoIncrement: 5}
	f.Fuzz(func(_ *testing.T, text string) { s.Apply(text) })
}

// TestDumpOrder loads the statements of a dump, in which each table and its triggers precede the
// tables that sort after it, into a database that is compact at first. It then loads them again.
func TestDumpOrder(t *testing.T) {
	const dump = `
		DROP TABLE IF EXISTS a_view
		CREATE VIEW a_view AS SELECT 1 AS id
		DROP TABLE IF EXISTS b_plain
		CREATE TABLE b_plain (id INT PRIMARY KEY, m INT, u INT, KEY (m), KEY (u), CONSTRAINT bm FOREIGN KEY (m) REFERENCES member (id), CONSTRAINT bu FOREIGN KEY (u) REFERENCES z_plain (id) ON DELETE CASCADE)
		CREATE TRIGGER tb AFTER DELETE ON b_plain FOR EACH ROW UPDATE z_plain SET n = n + 1
		DROP TABLE IF EXISTS doc
		CREATE TABLE doc (id INT PRIMARY KEY, m INT, k INT, KEY (m), KEY (k), CONSTRAINT dm FOREIGN KEY (m) REFERENCES member (id) ON DELETE CASCADE, CONSTRAINT dk FOREIGN KEY (k) REFERENCES kind (id)) /*!999999 SHARD BY (id) */
		DROP TABLE IF EXISTS fee
		CREATE TABLE fee (m INT, KEY (m), CONSTRAINT fm FOREIGN KEY (m) REFERENCES member (id) ON DELETE RESTRICT) /*!999999 SHARD BY (m) */
		CREATE TRIGGER tf AFTER INSERT ON fee FOR EACH ROW INSERT INTO trail (m) VALUES (NEW.m)
		DROP TABLE IF EXISTS kind
		CREATE TABLE kind (id INT PRIMARY KEY) /*!999999 SHARD BY REFERENCE */
		DROP TABLE IF EXISTS member
		CREATE TABLE member (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */
		CREATE TRIGGER tm AFTER INSERT ON member FOR EACH ROW INSERT INTO trail (m) VALUES (NEW.id)
		DROP TABLE IF EXISTS trail
		CREATE TABLE trail (m INT, KEY (m), CONSTRAINT tm FOREIGN KEY (m) REFERENCES member (id)) /*!999999 SHARD BY (m) */
		DROP TABLE IF EXISTS z_plain
		CREATE TABLE z_plain (id INT PRIMARY KEY, n INT)
		DROP VIEW IF EXISTS a_view
		CREATE VIEW a_view AS SELECT id FROM doc`
	const entries = " => [one.b_plain bm(m)>one.member(id)] [one.doc hash(id) dm(m)>one.member(id)] " +
		"[one.fee hash(m)] [one.kind reference] [one.member hash(id)] [one.trail hash(m)]"
	for _, version := range []string{catalogtest.MySQL, catalogtest.MariaDB} {
		runScripts(t, version, []script{{version, "", "USE one\nchecks off" + dump + entries + dump + entries}})
	}
}

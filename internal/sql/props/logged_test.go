package props

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// deriveWithTrigger returns the properties of a statement on t, which has a BEFORE UPDATE trigger.
func deriveWithTrigger(t *testing.T, body string, class Class, sql string) Properties {
	t.Helper()
	table := catalogtest.Table("t (id int primary key, n int, u char(36) default uuid(), up datetime)")
	table.Triggers = []catalog.Trigger{{Name: "x", Timing: "BEFORE", Event: "UPDATE", Body: body}}
	db := catalog.Merge("k", &catalog.Shard{Tables: map[string]*catalog.Table{
		"t":   table,
		"log": catalogtest.Table("log (id int, n int, who varchar(99), at timestamp default current_timestamp)"),
		"seq": catalogtest.Table("seq (k int primary key auto_increment, n int, u char(36) default uuid())"),
	}})
	tree, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatal(err)
	}
	env := Env{Catalog: catalog.New(1, db), Database: "k"}
	return env.Derive(Statement{Src: []byte(sql), Tree: tree, Class: class, Tables: []string{"k.t"}})
}

func TestLogged(t *testing.T) {
	const (
		logUser = "INSERT INTO log (id, n, who) VALUES (NEW.id, NEW.n, USER())"
		unknown = "map[]"
	)
	for body, want := range map[string]string{
		logUser: "map[k.log:[who]]",

		"INSERT INTO log VALUES (NEW.id, OLD.n, NEW.u, NOW()), (1, 2, '', SYSDATE())":   "map[k.log:[at who]]",
		"INSERT log SET id = NEW.id, who = UUID(), n = LENGTH(who)":                     "map[k.log:[n who]]",
		"INSERT INTO log (n) VALUES ((SELECT MAX(k) FROM seq))":                         "map[k.log:[n]]",
		"INSERT INTO seq (n) VALUES (@actor)":                                           "map[k.seq:[k u]]",
		"BEGIN SET NEW.up = NOW(); IF NEW.n <> OLD.n THEN " + logUser + "; END IF; END": "map[k.log:[who]]",
		"BEGIN SET NEW.up = SYSDATE(); INSERT INTO log (at) VALUES (NEW.up); END":       "map[k.log:[at]]",

		"IF RAND() < 0.5 THEN " + logUser + "; END IF":                                unknown,
		"IF NEW.u < 'a' THEN " + logUser + "; END IF":                                 unknown,
		"BEGIN DECLARE v INT DEFAULT RAND(); INSERT INTO log (n) VALUES (v); END":     unknown,
		"BEGIN SET NEW.up = NOW(), @v = UUID(); INSERT INTO log (n) VALUES (@v); END": unknown,
		"INSERT INTO log (who, n) VALUES (@v := UUID(), @v)":                          unknown,
		"BEGIN " + logUser + "; UPDATE log SET n = LENGTH(who); END":                  unknown,
		"BEGIN DECLARE CONTINUE HANDLER FOR 1062 BEGIN END; " + logUser + "; END":     unknown,
		"CASE NEW.n WHEN 1 THEN " + logUser + "; END CASE":                            unknown,
		"INSERT IGNORE INTO log (who) VALUES (USER())":                                unknown,
		"INSERT INTO log (who) SELECT USER() FROM seq":                                unknown,
		"INSERT INTO log SET who = USER() ON DUPLICATE KEY UPDATE n = LENGTH(USER())": unknown,
	} {
		v := deriveWithTrigger(t, body, Write, "UPDATE t SET n = 1").Volatility
		if got := fmt.Sprint(v.Logged); got != want || v.Confined != (want != unknown) {
			t.Errorf("%s: %s, confined %t; want %s", body, got, v.Confined, want)
		}
	}
	if v := deriveWithTrigger(t, logUser, Write, "UPDATE IGNORE t SET n = 1").Volatility; v.Logged != nil {
		t.Errorf("with IGNORE: %v", v.Logged)
	}
	v := deriveWithTrigger(t, "SET NEW.n = (SELECT MAX(k) FROM seq)", Write, "UPDATE t SET n = 1").Volatility
	if got := fmt.Sprint(v.Read); got != "[k.seq]" {
		t.Errorf("the trigger reads %s", got)
	}
}

func TestReadColumns(t *testing.T) {
	for sql, want := range map[string]bool{
		"SELECT id, n FROM t":                                     false,
		"SELECT COUNT(*) FROM (SELECT * FROM t) x":                false,
		"SELECT 1 FROM t WHERE EXISTS (SELECT * FROM t)":          false,
		"SELECT id FROM t ORDER BY U":                             true,
		"SELECT u FROM (SELECT * FROM t) x":                       true,
		"SELECT * FROM (SELECT * FROM t) x":                       true,
		"SELECT c FROM (SELECT * FROM t) x (a, b, c, d)":          true,
		"SELECT COUNT(*) FROM (SELECT DISTINCT * FROM t) x":       true,
		"SELECT n FROM (SELECT * FROM t ORDER BY 3 LIMIT 1) x":    true,
		"SELECT n FROM (SELECT * FROM t UNION SELECT * FROM t) x": true,
		"SELECT 1 FROM (SELECT * FROM t) x NATURAL JOIN t":        true,
	} {
		p := deriveWithTrigger(t, "SET NEW.up = NOW()", Read, sql)
		if p.ReadColumns.HasAny([]string{"u"}) != want || p.ReadsServerFilled != want {
			t.Errorf("%s: reads u is not %t", sql, want)
		}
	}
}

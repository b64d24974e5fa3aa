package schemadiff

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// The tests of package agent/definitions check the statements against real servers.

func oneTable(create string) Schema {
	o := Object{Kind: Table, Name: "t", Create: create, Collations: map[string]string{}}
	for _, charset := range []string{"latin1", "utf8mb4"} {
		if strings.Contains(create, charset) {
			o.Collations["c"] = charset + "_bin"
		}
	}
	return Schema{"db", []Object{o}}
}

func TestDestructiveColumnChanges(t *testing.T) {
	// "<" marks a safe change in one direction, and "!" changes that are destructive in both.
	for line := range strings.Lines(`int < bigint
int unsigned < bigint
int ! int unsigned
int < decimal(10,0)
int ! decimal(9,0)
decimal(5,2) < decimal(7,3)
decimal(5,2) ! decimal(5,3)
float < double
int NOT NULL < int
datetime < datetime(3)
date < datetime
datetime ! timestamp
bit(3) < bit(4)
enum('a','b') < enum('b','c','a')
set('a','b') ! set('a','c')
enum('a','b') CHARSET utf8mb4 < varchar(1) CHARSET utf8mb4
char(5) CHARSET utf8mb4 < varchar(5) CHARSET utf8mb4
varchar(5) CHARSET utf8mb4 < text CHARSET utf8mb4
varchar(100) CHARSET utf8mb4 ! tinytext CHARSET utf8mb4
text CHARSET utf8mb4 < longtext CHARSET utf8mb4
text CHARSET utf8mb4 ! text CHARSET latin1
varbinary(5) < blob
binary(4) ! binary(5)
int ! varchar(5) CHARSET latin1
int GENERATED ALWAYS AS (1) STORED < int`) {
		a, b, widens := strings.Cut(strings.TrimSpace(line), " < ")
		if !widens {
			a, b, _ = strings.Cut(a, " ! ")
		}
		for i, pair := range [][2]string{{a, b}, {b, a}} {
			changes, err := Diff(oneTable("CREATE TABLE `t` (`c` "+pair[0]+")"),
				oneTable("CREATE TABLE `t` (`c` "+pair[1]+")"), parse.Mode{})
			if err != nil || len(changes) != 1 || (changes[0].Destructive == nil) != (widens && i == 0) {
				t.Errorf("%s to %s: got %q, %v", pair[0], pair[1], changes, err)
			}
		}
	}
}

func TestParseFile(t *testing.T) {
	got, err := ParseFile(`-- dump
/*!40101 SET NAMES utf8 */; USE shop; INSERT INTO t VALUES (';');
CREATE TABLE shop.t (a TEXT DEFAULT '
DELIMITER x
');
DELIMITER $$
/*!50003 CREATE*/ /*!50017 DEFINER=root@localhost*/ /*!50003 TRIGGER shop.g BEFORE INSERT ON shop.t
FOR EACH ROW BEGIN SET @a = '$$'; END */$$
DELIMITER ;
CREATE EVENT e ON SCHEDULE EVERY 1 DAY ENABLE COMMENT 'x' DO DELETE FROM shop.t`, parse.Mode{Version: 80000}, "shop")
	var text []string
	for _, s := range got {
		text = append(text, strings.Join(strings.Fields(s.SQL), " "))
	}
	want := "CREATE TABLE t (a TEXT DEFAULT ' DELIMITER x ')|CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW " +
		"BEGIN SET @a = '$$'; END|CREATE EVENT e ON SCHEDULE EVERY 1 DAY DISABLE COMMENT 'x' DO DELETE FROM shop.t"
	if err != nil || strings.Join(text, "|") != want || got[1].Line != 7 {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, bad := range []string{
		"GRANT ALL ON *.* TO x", "CREATE USER event", "ALTER EVENT e ENABLE", "CREATE TEMPORARY TABLE t (a INT)",
		"CREATE TABLE t AS SELECT 1", "CREATE TABLE t (a INT) /*!999999 SHARD BY a */", "CALL p()", "SELECT 1",
		"CREATE TABLE t (a INT) ENGINE='federated'", "CREATE TABLE t (a TEXT DEFAULT 'x",
	} {
		if got, err := ParseFile(bad, parse.Mode{}, "shop"); err == nil {
			t.Errorf("%s: got %+v", bad, got)
		}
	}
}

func FuzzParseFile(f *testing.F) {
	f.Add("DELIMITER //\nCREATE DEFINER=a@b EVENT e ON SCHEDULE AT NOW() DISABLE ON SLAVE DO SET @a = 1//")
	f.Fuzz(func(t *testing.T, text string) {
		list, _ := ParseFile(text, parse.Mode{}, "db")
		for _, s := range list {
			if verb := strings.ToUpper(s.SQL[:4]); verb != "CREA" && verb != "DROP" && verb != "ALTE" {
				t.Errorf("got %q", s.SQL)
			}
		}
	})
}

func FuzzDiff(f *testing.F) {
	f.Add("CREATE TABLE `t` (`c` int, KEY `k` (`c`), CONSTRAINT `f` FOREIGN KEY (`c`) REFERENCES `t` (`c`)) ENGINE=x",
		"CREATE TABLE `t` (`d` text) PARTITION BY RANGE (`d`) (PARTITION a VALUES LESS THAN (1))")
	f.Fuzz(func(t *testing.T, a, b string) {
		for _, kind := range []string{Table, View, Trigger, Event, Sequence} {
			x, y := oneTable(a), oneTable(b)
			x.Objects[0].Kind, y.Objects[0].Kind = kind, kind
			_, _ = Diff(x, y, parse.Mode{}) // it must not panic
		}
	})
}

// TestDiffKeepsDefiners requires the file's definer. Without it, an object would get the privileges
// of the user who applies the statement.
func TestDiffKeepsDefiners(t *testing.T) {
	mode := parse.Mode{Version: 80000}
	for _, create := range []string{
		"CREATE ALGORITHM=MERGE DEFINER=ann@'%' VIEW v AS SELECT 1",
		"CREATE DEFINER=ann@'%' PROCEDURE p() DO 1",
		"CREATE DEFINER=ann@'%' FUNCTION f() RETURNS INT RETURN 1",
		"CREATE DEFINER=ann@'%' TRIGGER g BEFORE INSERT ON t FOR EACH ROW DO 1",
		"CREATE DEFINER=ann@'%' EVENT e ON SCHEDULE EVERY 1 DAY DO DO 1",
	} {
		file, err := ParseFile(create, mode)
		if err != nil || strings.Contains(file[0].SQL, "DEFINER") {
			t.Fatalf("%s: got %+v, %v", create, file, err)
		}
		loaded := Object{
			Kind: file[0].Kind, Name: file[0].Name, Source: file[0].Source,
			Create: strings.Replace(create, "ann", "loader", 1),
		}
		onShard := Object{Kind: loaded.Kind, Name: loaded.Name, Create: strings.Replace(create, "ann", "plr_u_ann", 1)}
		for want, o := range map[string]Object{create: loaded, onShard.Create: onShard} {
			changes, err := Diff(Schema{}, Schema{Objects: []Object{o}}, mode)
			if err != nil || len(changes) != 1 || changes[0].SQL != want {
				t.Errorf("got %q, %v; want %s", changes, err, want)
			}
		}
	}
}

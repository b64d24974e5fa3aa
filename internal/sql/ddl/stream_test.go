package ddl

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func describeRotation(text string) string {
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	x, ok := parsed.(*parse.DDLStmt)
	if !ok || len(x.Tables) != 1 {
		return "other"
	}
	r, ok := RotationOf(x)
	if !ok {
		return "other"
	}
	return fmt.Sprint([]string{"truncation", "removal", "layout", "maintenance"}[r.Kind], r.Named, r.Created,
		r.IfExists)
}

var rotationCases = map[string]string{
	"TRUNCATE t":                                                      "truncation[] [] false",
	"ALTER TABLE d.t TRUNCATE PARTITION ALL":                          "truncation[] [] false",
	"ALTER TABLE t TRUNCATE PARTITION `all`":                          "truncation[all] [] false",
	"/* a */ alter table `t` /* b */ drop partition P0 ,`a``b,c`":     "removal[p0 a`b,c] [] false",
	"ALTER TABLE t DROP PARTITION IF EXISTS p0":                       "removal[p0] [] true",
	"ALTER TABLE t DROP PARTITION été":                                "removal[été] [] false",
	"ALTER TABLE t ADD PARTITION(PARTITION p3 VALUES LESS THAN (30))": "layout[] [p3] false",
	"ALTER TABLE t REORGANIZE PARTITION a, `into` INTO (PARTITION c VALUES IN (1,2),PARTITION `b` VALUES IN (3))": "" +
		"layout[a into] [c b] false",
	"ALTER TABLE t OPTIMIZE PARTITION p0":                   "maintenance[] [] false",
	"ALTER TABLE t ADD PARTITION PARTITIONS 2":              "other",
	"ALTER TABLE t COALESCE PARTITION 2":                    "other",
	"ALTER TABLE t DROP partition_key":                      "other",
	"ALTER TABLE t EXCHANGE PARTITION p0 WITH TABLE u":      "other",
	"ALTER TABLE t COMMENT 'DROP PARTITION p0'":             "other",
	"ALTER TABLE t PARTITION BY HASH (id) (PARTITION only)": "other",
}

func TestRotationOf(t *testing.T) {
	for text, want := range rotationCases {
		if got := describeRotation(text); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func FuzzRotationOf(f *testing.F) {
	for text := range rotationCases {
		f.Add(text)
	}
	f.Fuzz(func(_ *testing.T, text string) { describeRotation(text) })
}

func mustParse(t *testing.T, sql string, mode parse.Mode) *parse.DDLStmt {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), mode)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return stmt.(*parse.DDLStmt)
}

// TestStreamObstacle checks that only the syntax of a statement decides, never a name, string or
// comment that looks like syntax. Each line is a statement, then "=>" and part of the obstacle.
func TestStreamObstacle(t *testing.T) {
	stream := Stream{ShardingColumns: []string{"owner id", "region"}, Merges: true}
	for line := range strings.Lines(strings.ReplaceAll(`ALTER TABLE cars ADD INDEX idx_user (owner)
CREATE INDEX i ON app_user (owner)
ALTER TABLE cars ADD INDEX random_order (r)
ALTER TABLE cars ADD COLUMN engine VARCHAR(20)
ALTER TABLE cars ADD INDEX user (user), ADD KEY rand (r), ADD UNIQUE uuid (uuid(8)), ADD KEY sysdate (a)
ALTER TABLE cars ADD serial INT, ADD versioning INT, ADD tablespace INT, ADD auto_increment INT AFTER engine
ALTER TABLE cars ADD ~primary~ INT, ADD "references" INT, ADD INDEX ~ignore~ (~current_user~)
ALTER TABLE cars ADD a CHAR(9) DEFAULT 'USER()' COMMENT 'PRIMARY KEY, DROP region' /* ENGINE=MyISAM */ -- @x
ALTER TABLE cars ADD a INT DEFAULT (~current_role~ + nextval)
ALTER TABLE cars ADD a CHAR(9) AS (CONVERT(b USING latin1))
ALTER TABLE cars ADD a INT DEFAULT 0, ADD now DATETIME ON UPDATE NOW()
ALTER TABLE cars ADD a INT DEFAULT (UNIX_TIMESTAMP(sold))
ALTER TABLE cars ADD a INT, MODIFY sold DATETIME DEFAULT NOW()
ALTER TABLE cars DROP INDEX region, RENAME KEY ~owner id~ TO k, DROP CHECK region, ALTER region SET DEFAULT 1
ALTER TABLE cars MODIFY owner INT, DROP id, ADD a INT AFTER region
ALTER TABLE cars ENGINE = 'innodb', ALGORITHM = COPY
TRUNCATE cars
ALTER TABLE cars ADD COLUMN who VARCHAR(80) DEFAULT CURRENT_USER => CURRENT_USER
alter table cars add who text default current_role => current_role
ALTER TABLE cars ADD a INT DEFAULT (@x) => @x
ALTER TABLE cars ADD (a INT, b TEXT DEFAULT (CONCAT('x', @@Hostname))) => @@Hostname
ALTER TABLE cars ADD a TEXT DEFAULT (~user~ /* */ ()) => user
ALTER TABLE cars ADD a TEXT DEFAULT SCHEMA() => SCHEMA()
ALTER TABLE cars ADD a BLOB DEFAULT (COLUMN_CREATE('a', 1 AS CHAR(3), 'b', USER())) => COLUMN_CREATE
ALTER TABLE cars ADD a INT /*!50100 DEFAULT (rand()) */ => rand()
ALTER TABLE cars ADD a INT /*M!100200 DEFAULT NEXT VALUE FOR s */ => NEXT VALUE
ALTER TABLE cars ADD a INT DEFAULT s.nextval => nextval
ALTER TABLE cars ADD sold DATE DEFAULT (CurDate()) => current time
ALTER TABLE cars MODIFY ~owner id~ BIGINT => sharding key
ALTER TABLE cars CHANGE COLUMN IF EXISTS "Owner ID" o INT => sharding key
ALTER TABLE cars ADD a INT, DROP/**/REGION => sharding key
ALTER TABLE cars MODIFY shop . cars . region INT => sharding key
ALTER TABLE cars RENAME COLUMN region TO r => sharding key
ALTER TABLE cars ADD a INT KEY => primary key
ALTER TABLE cars DROP CONSTRAINT ~primary~ => primary key
ALTER TABLE cars ADD a SERIAL => AUTO_INCREMENT
ALTER TABLE cars ADD a INT REFERENCES b (id) => foreign key
ALTER TABLE cars ENGINE = NotInnoDB => engine
ALTER TABLE cars PARTITION BY KEY () (PARTITION p ENGINE MyISAM) => engine
ALTER TABLE cars CONVERT TO CHARSET latin1 => converts
ALTER TABLE cars ADD SYSTEM VERSIONING => versioning
ALTER TABLE cars DISCARD TABLESPACE => files
ALTER TABLE cars ADD a INT SPARKLING => SPARKLING
ALTER TABLE cars POLISH region => POLISH`, "~", "`")) {
		sql, want, _ := strings.Cut(strings.TrimSpace(line), " => ")
		x := mustParse(t, sql, parse.Mode{ANSIQuotes: true, MariaDB: true, Version: parse.AnyVersion})
		got := StreamObstacle([]byte(sql), x, stream)
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
	const addsTime = "ALTER TABLE cars ADD sold DATETIME DEFAULT NOW()"
	if got := StreamObstacle([]byte(addsTime), mustParse(t, addsTime, parse.Mode{}), Stream{}); got != "" {
		t.Errorf("with one source, %s: got %q", addsTime, got)
	}
}

func TestScopeOf(t *testing.T) {
	for sql, want := range map[string]string{
		`CREATE DEFINER="a"@"%" TRIGGER x AFTER UPDATE ON t FOR EACH ROW DO '\'`: "trigger t",
		"/*!50003 CREATE*/ /*!50017 DEFINER=`a`@`b`*/ /*!50003 TRIGGER x BEFORE INSERT ON t " +
			"FOR EACH ROW DO 1*/": "trigger t",
		"ALTER DEFINER = CURRENT_USER() EVENT e DO TRUNCATE t":                   "",
		"create or replace definer=event@localhost procedure p() do 1":           "",
		"CREATE DEFINER = user@h TRIGGER x BEFORE DELETE ON t FOR EACH ROW DO 1": "trigger t",
		"DROP TRIGGER x":                            "trigger unknown",
		"DROP TABLE event, user":                    "event user",
		"ALTER TABLE `trigger` ADD x INT":           "trigger",
		"ALTER TABLE t POLISH u":                    "unknown t",
		"ALTER TABLE t COMMENT '\x83\x5c'":          "unknown t",
		"CREATE TABLE t (a INT COMMENT '\x83\x5c')": "t",
		"SET STATEMENT a = 1 FOR TRUNCATE t":        "t",
		"DROP SCHEMA `a b`":                         "database a b",
		"/* a */ GRANT ALL ON t TO 'a\\'":           "",
		"DELETE FROM t":                             "unknown",
	} {
		scope := ScopeOf([]byte(sql), parse.Mode{ANSIQuotes: true, MariaDB: true})
		var got []string
		if scope.Trigger {
			got = append(got, "trigger")
		}
		if scope.Unknown {
			got = append(got, "unknown")
		}
		if scope.Database != "" {
			got = append(got, "database", scope.Database)
		}
		for _, table := range scope.Tables {
			got = append(got, table.Name.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

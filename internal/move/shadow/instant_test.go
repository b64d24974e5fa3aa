package shadow

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestChangesOnlyMetadata compares the answer for an empty copy with what the server then does to
// a table with rows. The root pages of its indexes show whether it has built any.
func TestChangesOnlyMetadata(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const setup = "CREATE TABLE t (id int PRIMARY KEY, s varchar(100), short varchar(40), n int NOT NULL, " +
		"old varchar(9) CHARSET utf8mb3, e enum('a'), b varbinary(9), KEY by_n (n), KEY by_s (s)) CHARSET utf8mb4; " +
		"INSERT INTO t VALUES (1, 's', 's', 1, 'o', 'a', 'b')"
	forServers(t, func(t *testing.T, s *servers.Server) {
		answers := map[bool]int{}
		for _, clauses := range []string{
			"MODIFY s varchar(200)", "MODIFY s varchar(50)", "MODIFY short varchar(60)", "MODIFY short varchar(100)",
			"MODIFY b varbinary(99)", "MODIFY old varchar(9) CHARSET utf8mb4", "MODIFY e enum('a', 'b')",
			"MODIFY short varchar(40) COLLATE utf8mb4_bin", "MODIFY s varchar(100) COLLATE utf8mb4_bin",
			"MODIFY n int NULL", "MODIFY n bigint NOT NULL", "MODIFY n int NOT NULL FIRST",
			"CHANGE s name varchar(300)",
			"DROP KEY by_n", "DROP KEY by_n, MODIFY s varchar(200)", "DROP KEY by_n, ADD x int", "ADD KEY (short)",
			"RENAME INDEX by_n TO other", "COMMENT 'c'", "ADD x int", "ADD x int, MODIFY s varchar(200)", "FORCE",
			"ADD x int, ALGORITHM = INPLACE", "ADD x int, ALGORITHM = COPY", "ADD x int, LOCK = NONE",
			"MODIFY s varchar(200), ALGORITHM = COPY", "ADD CHECK (n > 0)", "ADD UNIQUE (n)", "DROP b",
			"ADD v int AS (n + 1)", "ADD v int AS (n + 1) STORED", "ADD x int DEFAULT (n + 1)",
			"ADD x int CHECK (x > n)",
		} {
			t.Run(clauses, func(t *testing.T) {
				f := newFixture(t, s, setup)
				c := Change{&migrationv1.SchemaChange{
					Database: new("online"), Table: new("t"), Sql: new("ALTER TABLE t " + clauses), Plain: new(true),
					SqlMode: new(strictMode), TimeZone: new(zone),
				}}
				got, err := ChangesOnlyMetadata(t.Context(), f.dial("root"), f.admin(), c)
				f.compareQueries("SHOW TABLES FROM %s", "SHOW CREATE TABLE %s.t")

				prefix := "information_schema.innodb_"
				if f.conn.IsMariaDB() {
					prefix += "sys_"
				}
				roots := fmt.Sprintf("SELECT i.space, page_no FROM %stables t JOIN %[1]sindexes i USING (table_id) "+
					"WHERE t.name = 'plain/t'", prefix)
				f.in("plain", "CREATE TEMPORARY TABLE roots "+roots)
				if refusal := f.alterPlain(clauses); refusal != nil || err != nil {
					if errno.Of(refusal) != errno.Of(err) || refusal == nil {
						t.Errorf("got %v, want %v", err, refusal)
					}
					return
				}
				built := f.query(roots + " AND (i.space, page_no) NOT IN (SELECT * FROM roots)")
				if got != (built == "[]") {
					t.Errorf("got %v, but the server has built the indexes %s", got, built)
				}
				answers[got]++
			})
		}
		if min(answers[true], answers[false]) < 10 {
			t.Errorf("the answers are one-sided: %v", answers)
		}
	})
}

// TestFillTime requires that a copy fills new columns as ALTER TABLE does at the recorded time.
func TestFillTime(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const clauses = "ADD a datetime NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, " +
		"ADD b timestamp(6) NULL DEFAULT NOW(6), ADD c datetime(2) DEFAULT LOCALTIME(2), ADD d datetime DEFAULT (NOW())"
	forServers(t, func(t *testing.T, s *servers.Server) {
		for _, key := range []string{"PRIMARY KEY", ""} {
			for _, clauses := range []string{
				clauses, "ADD a date DEFAULT (CURDATE() + INTERVAL 1 DAY), ADD b bigint DEFAULT (UNIX_TIMESTAMP())",
				"ADD a varchar(40) DEFAULT (CONCAT('at ', NOW(3))), ADD b bigint DEFAULT ((YEAR(NOW()) + 1) * (2 + 3))",
			} {
				t.Run(key, func(t *testing.T) {
					f := newFixture(t, s, "CREATE TABLE t (id int "+key+"); INSERT INTO t VALUES (1), (2)")
					f.settings.FillTimeMicros = new(int64(1_600_000_000_765_625))
					must(t, f.runPlain(clauses))
					must(t, f.alterPlain(clauses))
					f.compare()
				})
			}
		}
	})
}

func TestGeneratesValues(t *testing.T) {
	c := Change{&migrationv1.SchemaChange{FillTimeMicros: new(int64(1))}}
	for expression, want := range map[string]bool{
		"7": false, "CURRENT_TIMESTAMP": false, "(CURDATE() + INTERVAL 1 DAY)": false, "(n + 1)": false,
		"(NOW() + INTERVAL n DAY)": true, "(UUID())": true, "(CONCAT(NOW(), RAND()))": true, "(SYSDATE())": true,
	} {
		s, err := ddl.ParseAlter("ALTER TABLE t ADD x text DEFAULT "+expression, ddl.ModeOf("", ""))
		must(t, err)
		if got := c.GeneratesValues(s); got != want {
			t.Errorf("%s: got %v", expression, got)
		}
	}
}

package ddl

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func parseForMariaDB(t *testing.T, sql string) (parse.Source, parse.Statement) {
	t.Helper()
	mode := parse.Mode{MariaDB: true, Version: 11_08_00}
	stmt, err := parse.Parse([]byte(sql), mode)
	if err != nil || Of(stmt) == nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return parse.NewSource([]byte(sql), mode), stmt
}

func TestObjects(t *testing.T) {
	// "+" marks an object that must exist, "-" one that must not, and parentheses one that is no
	// target.
	for sql, want := range map[string]string{
		"CREATE TABLE a (i INT)":                                     "-d.a",
		"CREATE TABLE IF NOT EXISTS e.a LIKE b":                      "e.a (+d.b)",
		"CREATE TABLE e.a (i INT, FOREIGN KEY (i) REFERENCES p (i))": "-e.a (e.p)",
		"DROP TABLE a, e.b":                                          "+d.a +e.b",
		"DROP VIEW IF EXISTS v":                                      "d.v",
		"RENAME TABLE a TO x, b TO a, x TO b":                        "+d.a -d.x +d.b",
		"ALTER TABLE a RENAME TO b":                                  "+d.a -d.b",
		"ALTER TABLE a EXCHANGE PARTITION p WITH TABLE b":            "+d.a +d.b",
		"CREATE INDEX IF NOT EXISTS i ON a (i)":                      "+d.a",
		"CREATE TRIGGER e.g BEFORE INSERT ON a FOR EACH ROW DO 1":    "-TRIGGER e.g +e.a",
		"DROP PROCEDURE p":                                           "+PROCEDURE d.p",
		"ALTER DATABASE d CHARACTER SET latin1":                      "",
	} {
		_, stmt := parseForMariaDB(t, sql)
		var got []string
		for _, o := range Objects(Of(stmt), "d") {
			text := map[fact.Truth]string{fact.True: "+", fact.False: "-"}[o.MustExist] +
				strings.TrimPrefix(o.Kind+" ", TableKind+" ") + o.Database + "." + o.Name
			if !o.IsTarget {
				text = "(" + text + ")"
			}
			got = append(got, text)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func TestEffectsOnDefinitions(t *testing.T) {
	for sql, want := range map[string]string{
		"ALTER TABLE a ADD INDEX (i)":                              "",
		"ALTER TABLE a ADD j INT":                                  "redefines",
		"ALTER TABLE a DROP j":                                     "redefines",
		"ALTER TABLE a MODIFY j BIGINT":                            "redefines",
		"ALTER TABLE a CHANGE j k INT":                             "renames redefines",
		"ALTER TABLE a RENAME COLUMN j TO k":                       "renames",
		"ALTER TABLE a RENAME COLUMN j TO k, RENAME COLUMN k TO j": "traceless renames",
		"ALTER TABLE a DROP j, ADD j INT":                          "traceless redefines",
		"ALTER TABLE a RENAME TO b":                                "renames",
		"ALTER TABLE a TRUNCATE PARTITION p":                       "traceless",
		"RENAME TABLE a TO b":                                      "renames",
		"RENAME TABLE a TO x, b TO a, x TO b":                      "traceless renames",
		"TRUNCATE a":                                               "traceless",
		"CREATE OR REPLACE VIEW v AS SELECT 1":                     "",
	} {
		_, stmt := parseForMariaDB(t, sql)
		x := Of(stmt)
		var got []string
		for _, effect := range []struct {
			name string
			has  bool
		}{{"traceless", MayLeaveNoTrace(x)}, {"renames", Renames(x)}, {"redefines", RedefinesColumns(x)}} {
			if effect.has {
				got = append(got, effect.name)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func TestLockWait(t *testing.T) {
	const unset = time.Duration(-1)
	for sql, want := range map[string]time.Duration{
		"ALTER TABLE a ADD wait INT":                           unset,
		"ALTER TABLE a NOWAIT ADD j INT":                       0,
		"ALTER TABLE a WAIT 3 ADD j INT":                       3 * time.Second,
		"SET STATEMENT lock_wait_timeout = 7 FOR DROP TABLE a": 7 * time.Second,
	} {
		got, isSet := LockWait(parseForMariaDB(t, sql))
		if isSet != (want != unset) || isSet && got != want {
			t.Errorf("%s: got %v, %v", sql, got, isSet)
		}
	}
}

func TestTrial(t *testing.T) {
	def, err := ParseDefinition("CREATE TABLE `a` (\n  `i` int,\n  `s` text,\n  `g` int AS (`i` + 1) VIRTUAL,\n" +
		"  FULLTEXT KEY `f` (`s`),\n  CONSTRAINT `k` FOREIGN KEY (`i`) REFERENCES `p` (`i`)\n" +
		") ENGINE=InnoDB DEFAULT CHARSET=latin1\n PARTITION BY HASH (`i`)")
	if err != nil {
		t.Fatal(err)
	}
	trialOf := func(sql string) *Trial {
		src, stmt := parseForMariaDB(t, sql)
		return TrialOf(src, Of(stmt), true)
	}
	plain := trialOf("ALTER TABLE a MODIFY i TINYINT")
	create := plain.CreateSQL(def)
	for part, want := range map[string]bool{"latin1": true, "`g`": true, "FULLTEXT": false, "`k`": false,
		"HASH": false} {
		if strings.Contains(create, part) != want {
			t.Errorf("%s has %s: %v", create, part, !want)
		}
	}
	if got, want := plain.FillSQL(def), "INSERT INTO "+TrialTable+" (`i`, `s`) SELECT `i`, `s` FROM `a`"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	for sql, want := range map[string]string{
		"ALTER TABLE a MODIFY i TINYINT, ALGORITHM = COPY, RENAME TO b": "ALTER TABLE $ MODIFY i TINYINT",
		"ALTER TABLE a DROP INDEX f, ADD CHECK (i > 0)":                 "ALTER TABLE $ ADD CHECK (i > 0)",
		"CREATE UNIQUE INDEX u ON a (i)":                                "ALTER TABLE $ ADD UNIQUE INDEX u (i)",
		"ALTER TABLE a MISSPELLED":                                      "ALTER TABLE $ MISSPELLED",
		"SET STATEMENT sql_mode = '' FOR ALTER TABLE a MODIFY i BIT": "SET STATEMENT sql_mode = '' FOR " +
			"ALTER TABLE $ MODIFY i BIT",
		"ALTER TABLE a ADD FOREIGN KEY (i) REFERENCES q (j)": "ALTER TABLE $ FORCE partial SELECT 1 FROM " +
			TrialTable + " c WHERE c.`i` IS NOT NULL " +
			"AND NOT EXISTS (SELECT 1 FROM q p WHERE p.`j` = c.`i`) LIMIT 1",
		"ALTER TABLE a PARTITION BY RANGE (i) (PARTITION p VALUES LESS THAN MAXVALUE)": "ALTER TABLE $ FORCE partial",
		"ALTER TABLE a PARTITION BY LIST (i) (PARTITION p VALUES IN (1))": "ALTER TABLE $ FORCE " +
			"partial obstacle",
		"ALTER TABLE a ADD PERIOD FOR p (s, e)": " partial obstacle",
		"ALTER TABLE a ROW_FORMAT = COMPRESSED": " obstacle",
	} {
		trial := trialOf(sql)
		got := strings.ReplaceAll(trial.AlterSQL(def), TrialTable, "$")
		if trial.IsPartial {
			got += " partial"
		}
		if trial.Obstacle != "" {
			got += " obstacle"
		}
		for _, query := range trial.OrphanSQL() {
			got += " " + query
		}
		if got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", sql, got, want)
		}
	}
}

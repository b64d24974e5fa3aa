package ddl

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestWithInnoDB(t *testing.T) {
	// The first version of each part in braces is the client's, and the second the server's.
	for _, test := range []string{
		"CREATE TABLE t (engine INT) COMMENT 'ENGINE=MyISAM' ENGINE = innodb ROW_FORMAT=FIXED",
		"CREATE TABLE t (a INT) ENGINE={MyISAM|InnoDB} ROW_FORMAT={FIXED|DYNAMIC}",
		"CREATE TABLE t (a INT) ENGINE {'csv'|InnoDB} ENGINE = {`heap`|InnoDB} ROW_FORMAT=COMPACT",
		"CREATE TABLE t ENGINE = {MEMORY|InnoDB} SELECT 1",
		"CREATE TABLE t (a INT) /*!50100 ENGINE={ARCHIVE|InnoDB} */",
		"CREATE TABLE t (a INT) PARTITION BY HASH (a) (PARTITION p STORAGE ENGINE = {Aria|InnoDB})",
		"ALTER TABLE t ADD b INT, ENGINE = {MyISAM|InnoDB}",
		"SET STATEMENT sql_mode = '' FOR CREATE SEQUENCE s ENGINE = {MyISAM|InnoDB}",
		"CREATE PROCEDURE p(n INT) BEGIN SELECT engine = memory FROM cars; " +
			"IF n THEN CREATE TEMPORARY TABLE u ENGINE={MEMORY|InnoDB} SELECT n; END IF; " +
			"ALTER TABLE u ENGINE = {MyISAM|InnoDB}; END",
		"CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO CREATE TABLE u (a INT) ENGINE {Aria|InnoDB}",
		"CREATE TABLE t (a INT) ENGINE = MERGE UNION = (u) refused",
		"ALTER TABLE t ENGINE = BLACKHOLE refused",
	} {
		test, isRefused := strings.CutSuffix(test, " refused")
		var sent, want string
		for i, part := range strings.FieldsFunc(test, func(r rune) bool { return r == '{' || r == '}' }) {
			before, after := part, part
			if i%2 == 1 {
				before, after, _ = strings.Cut(part, "|")
			}
			sent += before
			want += after
		}
		mode := ModeOf("", "10.11.6-MariaDB")
		tree, err := parse.Parse([]byte(sent), mode)
		if err != nil {
			t.Fatalf("%s: %v", sent, err)
		}
		s, err := WithInnoDB([]byte(sent), Of(tree), mode)
		got := sent
		if s != nil {
			got = string(s.SQL)
		}
		if got != want || (err != nil) != isRefused || (s == nil) != (sent == want) {
			t.Errorf("%s: got %s (%v), want %s", sent, got, err, want)
		}
	}
}

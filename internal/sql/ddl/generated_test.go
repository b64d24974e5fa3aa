package ddl

import (
	"strings"
	"testing"
)

func TestGeneratedIndexes(t *testing.T) {
	table := func(indexes string) *Definition {
		d, err := ParseDefinition("CREATE TABLE `t` (`o` int, `q` int, " + indexes + ") ENGINE=InnoDB")
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	const unique, addKey = "UNIQUE KEY u (o,q)", "ALTER TABLE t ADD CONSTRAINT n FOREIGN KEY (o) REFERENCES p (i)"
	for _, c := range []struct {
		sql, original, copied, clauses string
		isAlike                        bool
	}{
		{"ALTER TABLE t ADD CONSTRAINT u UNIQUE (o, q)", unique, unique + ", KEY k (o)", "DROP INDEX `k`", true},
		{"CREATE INDEX i ON t (o)", "KEY i (o)", "KEY k (o), KEY i (o)", "DROP INDEX `k`", true},
		{addKey, "KEY n (o)", "KEY k (o)", "RENAME INDEX `k` TO `n`", false},
		{addKey, unique, unique + ", KEY k (o)", "", true},
		{addKey, unique, unique + ", KEY n (o)", "", false},
		{"ALTER TABLE t ADD UNIQUE u (o, q)", unique, unique + ", KEY k (q)", "", false},
		{"ALTER TABLE t ADD UNIQUE u (o, q)", unique, unique + ", UNIQUE KEY k (o)", "", false},
		{"ALTER TABLE t ADD UNIQUE u (o, q)", unique + ", KEY k (o)", unique + ", KEY k (o)", "", true},
	} {
		_, stmt := parseForMariaDB(t, c.sql)
		x := Of(stmt)
		original := table(c.original)
		copied := table(c.copied)
		shards := []*Definition{original, copied}
		if got := strings.Join(copied.ReplacedIndexClauses(x, shards), ", "); got != c.clauses {
			t.Errorf("%+v: the copy gets %q", c, got)
		}
		if got := original.ReplacedIndexClauses(x, shards); got != nil {
			t.Errorf("%+v: the original gets %q", c, got)
		}
		if got := original.WithoutRedundantIndexes(x) == copied.WithoutRedundantIndexes(x); got != c.isAlike {
			t.Errorf("%+v: alike is %v", c, got)
		}
	}
}

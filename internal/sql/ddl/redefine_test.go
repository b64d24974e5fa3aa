package ddl_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestKeepsWritePlans(t *testing.T) {
	def := catalogtest.Table("t (id int primary key, a int, unique key u (a), key k (a, id))")
	for sql, want := range map[string]bool{
		"CREATE INDEX i ON t (a)": true, "CREATE UNIQUE INDEX i ON t (a)": false,
		"DROP INDEX k ON t": true, "DROP INDEX U ON t": false, "ALTER TABLE t DROP PRIMARY KEY": false,
		"ALTER TABLE t ADD CHECK (a > 0), COMMENT 'c', ALGORITHM = COPY": true,
		"ALTER TABLE t ADD KEY (a), ADD b INT":                           false,
		"ALTER TABLE t ALTER a SET DEFAULT 1":                            false,
		"ALTER TABLE t ENGINE = MyISAM":                                  false,
		"ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4":                 false,
		"ALTER TABLE t SOMETHING NEW":                                    false,
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		if got := ddl.KeepsWritePlans(ddl.Of(stmt), def); got != want {
			t.Errorf("%s: got %t", sql, got)
		}
	}
}

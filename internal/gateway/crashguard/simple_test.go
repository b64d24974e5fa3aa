package crashguard

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestOnlySimpleNewReadsAreResent crashes every server that gets a new statement, and counts them.
func TestOnlySimpleNewReadsAreResent(t *testing.T) {
	tables := catalog.New(1, catalog.Merge("d", &catalog.Shard{Tables: map[string]*catalog.Table{
		"computed": {Name: "computed", Engine: "InnoDB", Columns: []catalog.Column{{Name: "a", Generated: "1"}}},
		"t":        {Name: "t", Engine: "InnoDB"},
		"v":        {Name: "v", View: new(catalog.View)},
	}}))
	for want, statements := range map[int][]string{
		2: {
			"SELECT 1",
			"SELECT * FROM t WHERE id = ? /* trace */",
			"SELECT x.a AS b FROM d.t x WHERE (id IN (1, -2) OR a != 'x') AND a IS NULL ORDER BY a LIMIT 5",
			"SELECT COUNT(*) FROM t WHERE id BETWEEN 1 AND 2",
		},
		1: {
			"",
			"SELECT SLEEP(3) FROM t WHERE id = 1",
			"SELECT a FROM t ORDER BY f(a)",
			"SELECT a FROM t WHERE a REGEXP 'x'",
			"SELECT a FROM t WHERE a IN (SELECT a FROM t)",
			"SELECT a FROM t WHERE a IN (" + strings.Repeat("1,", maxSimpleBytes) + "1)",
			"SELECT /*!50000 SLEEP(3), */ a FROM t",
			"SELECT /*+ MRR(t) */ a FROM t",
			"SELECT COUNT(*) OVER () FROM t",
			"SELECT a FROM t GROUP BY a",
			"SELECT a FROM t FOR UPDATE",
			"SELECT * FROM t, t u",
			"SELECT * FROM t JOIN t u",
			"WITH t AS (SELECT 1) SELECT * FROM t",
			"SELECT * FROM v",
			"SELECT * FROM computed",
			"SELECT * FROM other.t",
			"DELETE FROM t WHERE id = 1",
		},
	} {
		for _, sql := range statements {
			w := &Watch{Guard: New(Config{Secret: t.Name, Log: slog.New(slog.DiscardHandler)})}
			err := w.Begin(Statement{Subject: blame.Subject{Database: "d"}, SQL: []byte(sql)})
			crashes := 0
			for ; err == nil && crashes < 5; crashes++ {
				at := time.Now().Add(time.Duration(crashes) * time.Second)
				w.NoteCrash(blame.Loss{Server: "s", Opened: at, Sent: at, Lost: at}, tables)
				err = w.Check()
			}
			if crashes != want || errcode.Has(err, errcode.CrashBlocked) != (want == 2) {
				t.Errorf("%.100s: %d crashes and %v, want %d", sql, crashes, err, want)
			}
		}
	}
}

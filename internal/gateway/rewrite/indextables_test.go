package rewrite

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// filterCases has one statement per line, followed by its rewritten form unless it stays the same.
// {t} stands for the condition on table t.
const filterCases = `SELECT 1 FROM tables ORDER BY 1 => SELECT 1 FROM tables WHERE {tables} ORDER BY 1
SELECT 1 FROM COLUMNS c WHERE a OR b => SELECT 1 FROM COLUMNS c WHERE {c} AND (a OR b)
SELECT 1 FROM tables t, (columns c) WHERE(a) => SELECT 1 FROM tables t, (columns c) WHERE {t} AND {c} AND ((a))
SELECT 1 FROM tables t LEFT JOIN columns c ON a => SELECT 1 FROM tables t LEFT JOIN columns c ON {c} AND (a) WHERE {t}
SELECT 1 FROM tables t RIGHT JOIN views v ON a => SELECT 1 FROM tables t RIGHT JOIN views v ON {t} AND (a)
SELECT 1 FROM views LEFT JOIN tables USING (a) => SELECT 1 FROM views LEFT JOIN tables USING (a) WHERE {tables}
SELECT (SELECT 1 FROM tables) => SELECT (SELECT 1 FROM tables WHERE {tables} ) AS ` + "`(SELECT 1 FROM tables)`" + `
SELECT 1 FROM tables WHERE DATABASE() => SELECT 1 FROM tables WHERE {tables} AND ('information_schema')
TABLE tables LIMIT 1 => SELECT * FROM (TABLE tables) AS ` + "`tables`" + ` WHERE {tables} LIMIT 1
WITH tables AS (SELECT 1) SELECT * FROM tables
SELECT 1 FROM shop.tables, routines
SELECT 1 FROM triggers g => SELECT 1 FROM triggers g WHERE {g}`

func TestIndexTableFilters(t *testing.T) {
	condition := regexp.MustCompile("\\(LOCATE\\('(?:_pelorus_index_', `(\\w+)`.TABLE_NAME|" +
		"pelorus_block_plr_replace_', `(g)`.TRIGGER_NAME)\\) > 0\\) IS NOT TRUE")
	values := &Values{Database: "information_schema", HasIndexTables: func() bool { return true }}
	for line := range strings.SplitSeq(filterCases, "\n") {
		sql, want, _ := strings.Cut(line, " => ")
		stmt, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		got := string(Statement(stmt, []byte(sql), parse.Mode{}, values).SQL)
		if got = strings.Join(strings.Fields(condition.ReplaceAllString(got, "{$1$2}")), " "); got != want {
			t.Errorf("%s\n got %s\nwant %s", sql, got, want)
		}
	}
}

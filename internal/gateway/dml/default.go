package dml

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ExactDefault returns a literal for the default of a column if the catalog's may be wrong, and
// otherwise "". information_schema rounds a FLOAT, replaces the characters beyond utf8mb3, and cuts
// off or replaces binary bytes. table is quoted, and query returns the only value of a result.
func ExactDefault(table string, c *catalog.Column, query func(sql string) ([]byte, error)) (string, error) {
	item, literal := "HEX(DEFAULT(c))", "x'%s'"
	switch {
	case c.Default == "", c.DefaultIsExpr:
		return "", nil
	case c.Kind == value.KindFloat && c.Default != "0":
		item, literal = "DEFAULT(c) + 0e0", "%s"
	case c.Kind == value.KindString && strings.Contains(c.Default, "?"):
		literal = "_" + c.Charset + " " + literal
	case c.Kind != value.KindBytes:
		return "", nil
	}
	// DEFAULT needs a row. The outer join makes one without reading the table, and the derived
	// table inherits the default.
	text, err := query(fmt.Sprintf("SELECT CAST(CONVERT(%s USING ascii) AS BINARY) FROM (SELECT t.%s AS c "+
		"FROM (SELECT 1) AS one LEFT JOIN %s AS t ON FALSE LIMIT 1) AS d LIMIT 1", item, value.Ident(c.Name), table))
	// An INSERT must not need the SELECT privilege.
	if errno.Is(err, errno.TableAccessDenied) {
		return "", nil
	}
	if err != nil || text == nil {
		return "", err
	}
	return fmt.Sprintf(literal, text), nil
}

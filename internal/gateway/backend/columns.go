package backend

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// HasColumns implements dml.Session. The result of SELECT * would not show an invisible column. So
// it asks information_schema, on a connection whose account sees the columns of every table.
func (r *Statement) HasColumns(ctx context.Context, ref exec.ShardRef, def *catalog.Table) (bool, error) {
	sh, err := r.shard(ref)
	if err != nil {
		return false, err
	}
	hasColumns, err := r.peekScratch(ctx, sh, sameColumnsSQL(def), dml.PeekCommitted, true)
	if hasColumns || err != nil {
		return hasColumns, err
	}
	return false, r.b.Fence.Fence.Reread(ctx, sh.Database.Name, def)
}

// sameColumnsSQL returns a query that has a row if the table has exactly the columns of def. It
// compares what a copy of a row depends on: their names, their types, and which are generated.
func sameColumnsSQL(def *catalog.Table) []byte {
	const described = "CAST(CONVERT(CONCAT_WS(' ', COLUMN_NAME, COLUMN_TYPE, NULLIF(COLLATION_NAME, ''), " +
		"IF(GENERATION_EXPRESSION <> '', 'generated', NULL)) USING utf8mb4) AS BINARY)"
	var known []string
	for _, c := range def.Columns {
		text := strings.TrimSpace(c.SQL + " " + c.Collation)
		if c.Generated != "" {
			text += " generated"
		}
		known = append(known, fmt.Sprintf("x'%x'", c.Name+" "+text))
	}
	return fmt.Appendf(nil, "SELECT 1 FROM (SELECT COUNT(*) AS total, SUM(%s IN (%s)) AS known "+
		"FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = %s) AS counts "+
		"WHERE total = %d AND known = total",
		described, strings.Join(known, ", "), value.String(def.Name), len(known))
}

package preflight

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// sampledDocuments limits the rows that checkTypedJSON reads for a column. Verification covers the
// others, and those that are written later.
const sampledDocuments = 1000

// checkTypedJSON rejects the temporal and binary values in the JSON documents of a MySQL server
// that cannot list their types. A copy would turn them into strings.
func checkTypedJSON(ctx context.Context, conn *client.Conn, database string, tables []*catalog.Table) error {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil || fl.IsMariaDB() || fl.Has(flavor.JSONTypes) {
		return err
	}
	var errs []error
	for _, t := range tables {
		for _, c := range t.Columns {
			if c.Base != "json" || c.Generated != "" { // a target computes a generated column itself
				continue
			}
			table, column := value.Ident(database)+"."+value.Ident(t.Name), value.Ident(c.Name)
			condition := move.HasTypedStringsSQL(column)
			_, rows, err := conn.QueryAll(ctx, fmt.Sprintf(
				"SELECT 1 FROM (SELECT %s FROM %s%s LIMIT %d) AS sample WHERE %s LIMIT 1",
				column, table, move.NoView, sampledDocuments, condition))
			if err != nil {
				return err
			}
			if len(rows) > 0 {
				errs = append(errs, Obstacle("column "+c.Name+" of table "+t.Name,
					"its documents have temporal or binary values, which a copy from this MySQL version "+
						"would turn into strings",
					"upgrade the server to 8.0.14 or later, or store those values as strings; find them with "+
						"SELECT * FROM "+table+" WHERE "+condition+";"))
			}
		}
	}
	return errors.Join(errs...)
}

package definitions

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
)

// read returns the objects of a database, without index tables and what workflows create. It makes
// the database the session's default.
func read(ctx context.Context, c *dba.Conn, database string) (*tabletv1.Definitions, error) {
	if err := c.Exec(ctx, sessionSQL, "SET sql_mode = ''", "USE "+value.Ident(database)); err != nil {
		return nil, err
	}
	query := func(columns, table, schemaColumn, rest string) (*dba.Result, error) {
		return c.Query(ctx, "SELECT "+columns+" FROM information_schema."+table+" WHERE "+schemaColumn+" = "+
			value.String(database)+rest, math.MaxInt32)
	}
	columns, err := query("TABLE_NAME, COLUMN_NAME, COLLATION_NAME", "COLUMNS", "TABLE_SCHEMA",
		" AND COLLATION_NAME IS NOT NULL")
	if err != nil {
		return nil, err
	}
	collations := map[string]map[string]string{}
	for i := range columns.Rows {
		if collations[columns.Text(i, 0)] == nil {
			collations[columns.Text(i, 0)] = map[string]string{}
		}
		collations[columns.Text(i, 0)][columns.Text(i, 1)] = columns.Text(i, 2)
	}
	out := &tabletv1.Definitions{Database: &database}
	for _, q := range [][4]string{
		{"IF(TABLE_TYPE IN ('VIEW', 'SEQUENCE'), TABLE_TYPE, 'TABLE'), TABLE_NAME, TABLE_NAME", "TABLES",
			"TABLE_SCHEMA",
			" AND TABLE_TYPE <> 'TEMPORARY' ORDER BY 2"},
		{"ROUTINE_TYPE, ROUTINE_NAME", "ROUTINES", "ROUTINE_SCHEMA",
			" AND ROUTINE_TYPE IN ('FUNCTION', 'PROCEDURE') ORDER BY 2"},
		{"'TRIGGER', TRIGGER_NAME, EVENT_OBJECT_TABLE", "TRIGGERS", "EVENT_OBJECT_SCHEMA",
			" ORDER BY 3, ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER"},
		{"'EVENT', EVENT_NAME", "EVENTS", "EVENT_SCHEMA", " ORDER BY 2"},
	} {
		list, err := query(q[0], q[1], q[2], q[3])
		if err != nil {
			return nil, err
		}
		for i := range list.Rows {
			kind, name := strings.ToLower(list.Text(i, 0)), list.Text(i, 1)
			table := list.Text(i, 2)
			isInternalTable := reserved.IsInternalTable(table)
			if isInternalTable || kind == schemadiff.Trigger && isInternalTrigger(name) {
				continue
			}
			shown, err := c.Query(ctx, "SHOW CREATE "+kind+" "+value.Ident(name), 1)
			if err != nil {
				return nil, fmt.Errorf("read %s %s: %w", kind, name, err)
			}
			o := &tabletv1.Definition{Kind: &kind, Name: &name, Create: []byte(shown.Text(0, createColumn(kind)))}
			switch kind {
			case schemadiff.Table:
				o.Collations = collations[name]
			case schemadiff.Event:
				o.Create, _ = ddl.WithOriginalEvent(o.Create, parse.Mode{}.WithSQLMode(shown.Text(0, 1)))
			case schemadiff.Trigger:
				o.Create, _ = ddl.WithOriginalBody(o.Create, parse.Mode{}.WithSQLMode(shown.Text(0, 1)))
			}
			out.Objects = append(out.Objects, o)
		}
	}
	return out, nil
}

func isInternalTrigger(name string) bool {
	return strings.HasPrefix(name, reserved.WriteBlockPrefix) || strings.HasPrefix(name, flavor.Sidecar) ||
		reserved.IsHelperTable(name)
}

// createColumn returns the position of the statement in the result of SHOW CREATE.
func createColumn(kind string) int {
	switch kind {
	case schemadiff.Table, schemadiff.View, schemadiff.Sequence:
		return 1
	case schemadiff.Event:
		return 3
	}
	return 2
}

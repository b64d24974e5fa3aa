// Package objectdef reads the definitions of views and stored code from a server. Agents use it,
// and so does the control node that creates an import.
package objectdef

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// SessionSQL makes a session print definitions as they were written. A statement that waits for a
// lock blocks all other users of its table, so the wait is short.
const SessionSQL = "SET NAMES utf8mb4, sql_mode = '', character_set_results = binary, sql_quote_show_create = 1, " +
	"lock_wait_timeout = 2"

// listQueries select the kind, name, definer and one detail of the objects in a database.
var listQueries = map[string]string{
	stored.Function: "SELECT ROUTINE_TYPE, ROUTINE_NAME, DEFINER, '' FROM information_schema.ROUTINES " +
		"WHERE ROUTINE_SCHEMA = %s ORDER BY 1, 2",
	stored.View: "SELECT 'VIEW', TABLE_NAME, DEFINER, '' FROM information_schema.VIEWS WHERE TABLE_SCHEMA = %s " +
		"ORDER BY 2",
	stored.Sequence: "SELECT 'SEQUENCE', TABLE_NAME, '', '' FROM information_schema.TABLES WHERE TABLE_SCHEMA = %s " +
		"AND TABLE_TYPE = 'SEQUENCE' ORDER BY 2",
	stored.Event: "SELECT 'EVENT', EVENT_NAME, DEFINER, STATUS FROM information_schema.EVENTS " +
		"WHERE EVENT_SCHEMA = %s ORDER BY 2",
	stored.Trigger: "SELECT 'TRIGGER', TRIGGER_NAME, DEFINER, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS " +
		"WHERE EVENT_OBJECT_SCHEMA = %s ORDER BY 4, ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER",
}

// maxRows limits the objects of a database.
const maxRows = 150_000

// Read returns all objects of a database except for its sequences. It changes the session.
func Read(ctx context.Context, c *client.Conn, database string) ([]*stored.Object, error) {
	if err := c.ExecAll(ctx, SessionSQL, "USE "+value.Ident(database)); err != nil {
		return nil, err
	}
	objects, err := List(ctx, c, database, stored.Function, stored.View, stored.Event, stored.Trigger)
	for i := 0; err == nil && i < len(objects); i++ {
		err = Describe(ctx, c, objects[i])
	}
	return objects, err
}

// List returns the objects of some kinds without their definitions. stored.Function includes all
// routines.
func List(ctx context.Context, c *client.Conn, database string, kinds ...string) (out []*stored.Object, _ error) {
	for _, kind := range kinds {
		// The LIMIT overrides the server's sql_select_limit.
		query := fmt.Sprintf(listQueries[kind]+" LIMIT %d", value.String(database), maxRows)
		err := c.EachRow(ctx, query, func(row []string) {
			row = append(row, "", "", "", "") // a server can send any number of columns
			o := &stored.Object{Kind: new(row[0]), Name: new(row[1]), Definer: new(row[2])}
			switch detail := row[3]; {
			case kind == stored.Trigger &&
				(strings.HasPrefix(o.GetName(), reserved.WriteBlockPrefix) || reserved.IsHelperTable(detail)):
				return
			case kind == stored.Trigger:
				o.Table = &detail
			case detail == "ENABLED", detail == "DISABLED":
				o.Enabled = new(detail == "ENABLED")
			}
			out = append(out, o)
		})
		if err == nil && len(out) >= maxRows {
			err = fmt.Errorf("more than the supported %d rows", maxRows)
		}
		if err != nil {
			return nil, fmt.Errorf("list the stored objects of %s: %w", database, err)
		}
	}
	return out, nil
}

// Describe adds the definition and settings to an object of the session's database. If the server
// refuses, it sets Problem.
func Describe(ctx context.Context, c *client.Conn, o *stored.Object) error {
	if strings.HasPrefix(o.GetKind(), "PACKAGE") {
		return nil
	}
	columns, rows, err := c.QueryAll(ctx, "SHOW CREATE "+o.GetKind()+" "+value.Ident(o.GetName()))
	if n := errno.Of(err); n != 0 && n != errno.LockWaitTimeout {
		o.Problem = new(strings.ToValidUTF8(err.Error(), "?"))
		return nil
	}
	if err != nil || len(rows) == 0 {
		return fmt.Errorf("read %s: %w", stored.Describe(o), cmp.Or(err, errors.New("the server returned no row")))
	}
	row := map[string]string{}
	for i, column := range columns {
		if rows[0][i] != nil {
			row[column.Name] = rows[0][i].String()
		}
	}
	for name, text := range row {
		if (strings.HasPrefix(name, "Create ") || name == "SQL Original Statement") && text != "" {
			o.Sql = []byte(text)
		}
	}
	if o.Sql == nil {
		o.Problem = new("the agent's account lacks SHOW_ROUTINE or a global SELECT privilege")
	}
	o.SqlMode, o.TimeZone = new(row["sql_mode"]), new(row["time_zone"])
	o.DatabaseCollation = new(row["Database Collation"])
	o.CharacterSetClient, o.CollationConnection = new(row["character_set_client"]), new(row["collation_connection"])
	if o.GetKind() == stored.Event {
		original, isInert := ddl.WithOriginalEvent(o.GetSql(), ddl.ModeOf(o.GetSqlMode(), c.ServerVersion()))
		o.Sql = original
		o.Inert = &isInert
	}
	if o.GetKind() == stored.Sequence { // it has no settings, and is printed in UTF-8
		o.CharacterSetClient = new("utf8mb4")
		o.CollationConnection = new("utf8mb4_bin")
	}
	return nil
}

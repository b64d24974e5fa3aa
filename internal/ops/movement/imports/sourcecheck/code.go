package sourcecheck

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// checkClientFunctions finds the stored code that calls a function such as USER(). On a server, it
// would describe the gateway's connection.
func (c *check) checkClientFunctions(ctx context.Context) error {
	for _, from := range []struct{ kind, body string }{
		{"trigger", "action_statement"}, {"routine", "routine_definition"}, {"event", "event_definition"},
	} {
		schema := from.kind + "_schema"
		query := "SELECT " + schema + ", " + from.kind + "_name, " + from.body + ", sql_mode " +
			"FROM information_schema." + from.kind + "s WHERE " + c.inDatabases(schema) + " ORDER BY 1, 2"
		err := c.conn.EachRow(ctx, query, func(row []string) {
			database, name, body := row[0], row[1], []byte(row[2])
			mode := parse.Mode{MariaDB: c.flavor.IsMariaDB()}.WithSQLMode(row[3])
			function := props.ClientFunction(body, mode)
			isWriteBlock := strings.HasPrefix(name, reserved.WriteBlockPrefix)
			if function == "" || isWriteBlock || slices.Contains(c.result.NeedGateways, database) {
				return
			}
			c.result.NeedGateways = append(c.result.NeedGateways, database)
			c.warn("%s %s.%s calls %s(), which on the source would describe the gateway's connection; until the "+
				"switch, gateways refuse the statements that make the source run such code",
				from.kind, database, name, function)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

package preflight

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// checkTimeZoneDependence rejects tables that store or index a value derived from a TIMESTAMP, such
// as its date. The value depends on the writer's time zone, and streams write in UTC. It would
// change in transit, and a diff would not notice because it skips generated columns.
//
// It also rejects CHECK constraints that depend on the local form of a TIMESTAMP. A stream would
// stall on a row that was valid on the source.
func checkTimeZoneDependence(ctx context.Context, conn *client.Conn, database string, tables []*catalog.Table) error {
	_, checks, err := conn.QueryAll(ctx, enforcedChecksSQL(conn.IsMariaDB(), database))
	if err != nil {
		return err
	}
	checksOf := map[string][][]client.Value{}
	for _, check := range checks {
		checksOf[check[0].String()] = append(checksOf[check[0].String()], check)
	}
	var errs []error
	for _, t := range tables {
		refuse := func(object string) {
			errs = append(errs, Obstacle(object+" of table "+t.Name,
				"it stores a value derived from a TIMESTAMP in the writer's time zone, which would change because "+
					"rows are moved in UTC",
				"convert the TIMESTAMP to DATETIME, or make the generated column VIRTUAL and remove it from all keys"))
		}
		zoned := zoneColumns{mode: parse.Mode{MariaDB: conn.IsMariaDB()}}
		for _, c := range t.Columns {
			if c.Base == "timestamp" && c.Generated == "" {
				zoned.timestamps = append(zoned.timestamps, c.Name)
			}
		}
		// A generated column can use only the generated columns before it, so one pass finds all.
		for _, c := range t.Columns {
			if c.Generated == "" {
				continue
			}
			// A generated TIMESTAMP is converted from the session's time zone, whatever it is made
			// of.
			if c.Base != "timestamp" && !zoned.affect(c.Generated, false) {
				continue
			}
			zoned.derived = append(zoned.derived, c.Name)
			if c.Stored {
				refuse("column " + c.Name)
			}
		}
		// An index stores the values of a virtual column.
		isDerived := func(p catalog.IndexPart) bool {
			return slices.Contains(zoned.derived, p.Column) || zoned.affect(p.Expression, false)
		}
		for _, x := range t.Indexes {
			if slices.ContainsFunc(x.Parts, isDerived) {
				refuse("key " + x.Name)
			}
		}
		for _, check := range checksOf[t.Name] {
			clause := infoschema.Expression(check[2].String(), conn.IsMariaDB())
			if zoned.affect(clause, true) {
				errs = append(errs, Obstacle(fmt.Sprintf("CHECK constraint %s of table %s", check[1], t.Name),
					"it evaluates a TIMESTAMP in the writer's time zone and could reject rows, which are moved in UTC",
					"convert the TIMESTAMP to DATETIME or drop the constraint"))
			}
		}
	}
	return errors.Join(errs...)
}

// enforcedChecksSQL returns a query for the table, name and expression of each enforced CHECK
// constraint. MySQL supports them since 8.0.16.
func enforcedChecksSQL(mariaDB bool, database string) string {
	if mariaDB {
		return "SELECT table_name, constraint_name, check_clause FROM information_schema.check_constraints WHERE " +
			"constraint_schema = " + value.String(database)
	}
	// Older servers skip the comment, and the query then returns no rows.
	return "SELECT '', '', '' FROM DUAL WHERE FALSE /*!80016 UNION ALL SELECT table_name, constraint_name, " +
		"check_clause FROM information_schema.table_constraints " +
		"JOIN information_schema.check_constraints USING (constraint_schema, constraint_name) WHERE enforced " +
		"= 'YES' AND table_schema = " + value.String(database) + " */"
}

// zoneColumns are the columns of a table whose values depend on the session's time zone.
type zoneColumns struct {
	mode parse.Mode
	// timestamps are the TIMESTAMP columns, and derived the generated columns computed from them.
	timestamps, derived []string
}

// affect reports whether an expression depends on the session's time zone. In a constraint, two
// TIMESTAMP columns may be compared, because their order is the same in every time zone.
func (z zoneColumns) affect(expression string, constraint bool) bool {
	if expression == "" {
		return false
	}
	src := []byte("SELECT " + expression)
	stmt, err := parse.Parse(src, z.mode)
	if err != nil {
		return len(z.timestamps)+len(z.derived) > 0 // it may use any column
	}
	depends := false
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n := n.(type) {
		case *parse.ColumnRef:
			depends = depends || z.isTimestamp(n) || namesOneOf(n, z.derived)
		case *parse.IsExpr:
			return n.What != "NULL" || !z.isTimestamp(n.Expr)
		case *parse.Binary:
			compares := slices.Contains([]string{"=", "<>", "<", "<=", ">", ">="}, n.Op)
			ofTimestamps := z.isTimestamp(n.Left) && z.isTimestamp(n.Right)
			return !constraint || !compares || !ofTimestamps
		case *parse.FuncCall:
			// UNIX_TIMESTAMP(ts) and CAST(ts AT TIME ZONE ...) read the stored instant itself.
			if len(n.Args) == 1 && z.isTimestamp(n.Args[0]) {
				rest := parse.Lexemes(src[n.Args[0].Range().End:n.End], z.mode)
				return n.Name != "UNIX_TIMESTAMP" && !rest.Starts("AT", "TIME", "ZONE")
			}
			// On any other value, these convert between an instant and a local time.
			depends = depends || n.Name == "UNIX_TIMESTAMP" || n.Name == "FROM_UNIXTIME"
		}
		return true
	})
	return depends
}

func (z zoneColumns) isTimestamp(e parse.Expr) bool { return namesOneOf(e, z.timestamps) }

// namesOneOf reports whether e is a reference to one of the columns.
func namesOneOf(e parse.Expr, columns []string) bool {
	ref, ok := e.(*parse.ColumnRef)
	return ok && slices.ContainsFunc(columns, func(name string) bool { return strings.EqualFold(name, ref.Name.Name) })
}

package movement

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// checkTimeZoneDependence rejects tables that store or index a value derived from a TIMESTAMP, such
// as its date. The value depends on the writer's time zone, and streams write in UTC. It would
// change in transit, and a diff would not notice because it skips generated columns.
//
// It also rejects CHECK constraints that depend on the local form of a TIMESTAMP. A stream would
// stall on a row that was valid on the source. where selects the tables and must start with
// table_schema.
func checkTimeZoneDependence(ctx context.Context, conn *client.Conn, where string) error {
	_, columns, err := conn.QueryAll(ctx,
		"SELECT table_name, column_name, data_type = 'timestamp', extra LIKE '%VIRTUAL%', generation_expression FROM "+
			"information_schema.columns WHERE "+where+
			" AND (data_type = 'timestamp' OR generation_expression <> '') ORDER BY table_name, ordinal_position")
	if err != nil {
		return err
	}
	_, keys, err := conn.QueryAll(ctx,
		"SELECT table_name, index_name, column_name /*!80013 , expression */ FROM information_schema.statistics WHERE "+
			where)
	if err != nil {
		return err
	}
	var errs []error
	refuse := func(object string, table client.Value) {
		errs = append(errs, Obstacle(object+" of table "+table.String(),
			"it stores a value derived from a TIMESTAMP in the writer's time zone, which would change because rows "+
				"are moved in UTC",
			"convert the TIMESTAMP to DATETIME, or make the generated column VIRTUAL and remove it from all keys"))
	}
	// By table: TIMESTAMP columns, and columns derived from them.
	timestamps, derived := map[string][]string{}, map[string][]string{}
	for _, c := range columns {
		table := c[0].String()
		if c[4].String() == "" {
			timestamps[table] = append(timestamps[table], c[1].String())
		}
	}
	for _, c := range columns {
		table, expression := c[0].String(), c[4].String()
		if expression == "" || c[2].String() != "1" && !dependsOnTimeZone(expression, timestamps[table],
			derived[table]) {
			continue
		}
		if c[3].String() != "1" {
			refuse("column "+c[1].String(), c[0])
		}
		derived[table] = append(derived[table], c[1].String())
	}
	for _, k := range keys {
		table := k[0].String()
		if slices.Contains(derived[table], k[2].String()) ||
			len(k) > 3 && dependsOnTimeZone(k[3].String(), timestamps[table], derived[table]) {
			refuse("key "+k[1].String(), k[0])
		}
	}
	_, checks, err := conn.QueryAll(ctx, enforcedChecksSQL(conn.IsMariaDB(), where))
	if err != nil {
		return err
	}
	for _, c := range checks {
		if table := c[0].String(); constraintDependsOnTimeZone(c[2].String(), timestamps[table], derived[table]) {
			errs = append(errs, Obstacle(fmt.Sprintf("CHECK constraint %s of table %s", c[1], table),
				"it evaluates a TIMESTAMP in the writer's time zone and could reject rows, which are moved in UTC",
				"convert the TIMESTAMP to DATETIME or drop the constraint"))
		}
	}
	return errors.Join(errs...)
}

// enforcedChecksSQL returns a query for the table, name and expression of each enforced CHECK
// constraint. MySQL supports them since 8.0.16.
func enforcedChecksSQL(mariaDB bool, where string) string {
	if mariaDB {
		return "SELECT table_name, constraint_name, check_clause FROM information_schema.check_constraints WHERE " +
			strings.Replace(where, "table_schema", "constraint_schema", 1)
	}
	return "SELECT '', '', '' FROM DUAL WHERE FALSE /*!80016 UNION ALL SELECT table_name, constraint_name, " +
		"check_clause FROM information_schema.table_constraints " +
		"JOIN information_schema.check_constraints USING (constraint_schema, constraint_name) WHERE enforced " +
		"= 'YES' AND " + where + " */"
}

// columnComparison matches a plain comparison of two columns, as the server prints it.
var columnComparison = regexp.MustCompile("^(`[^`]+`) (?:=|<>|<|<=|>|>=) (`[^`]+`)$")

// constraintDependsOnTimeZone is like dependsOnTimeZone but allows comparisons of two TIMESTAMP
// columns, whose order is the same in every time zone.
func constraintDependsOnTimeZone(expression string, timestamps, derived []string) bool {
	isTime := func(name string) bool {
		return slices.ContainsFunc(timestamps, func(t string) bool { return strings.EqualFold(value.Ident(t), name) })
	}
	for _, all := range strings.Split(expression, " or ") {
		for _, term := range strings.Split(all, " and ") {
			operands := columnComparison.FindStringSubmatch(strings.Trim(term, "()"))
			if (operands == nil || !isTime(operands[1]) || !isTime(operands[2])) &&
				dependsOnTimeZone(term, timestamps, derived) {
				return true
			}
		}
	}
	return false
}

// dependsOnTimeZone reports whether an expression, as the server prints it, depends on the session
// time zone. timestamps lists the TIMESTAMP columns, and derived the columns that already depend on
// it.
func dependsOnTimeZone(expression string, timestamps, derived []string) bool {
	text := strings.ToLower(expression)
	for _, t := range timestamps {
		name := strings.ToLower(value.Ident(t))
		for _, safe := range []string{
			"unix_timestamp(" + name + ")", name + " is null", name + " is not null", name + " at time zone",
		} {
			text = strings.ReplaceAll(text, safe, "")
		}
	}
	return strings.Contains(text, "unix_timestamp(") || strings.Contains(text, "from_unixtime(") ||
		slices.ContainsFunc(slices.Concat(timestamps, derived), func(c string) bool {
			return strings.Contains(text, strings.ToLower(value.Ident(c)))
		})
}

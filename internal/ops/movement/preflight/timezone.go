package preflight

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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
	var errs []error
	for _, t := range tables {
		refuse := func(object string) {
			errs = append(errs, Obstacle(object+" of table "+t.Name,
				"it stores a value derived from a TIMESTAMP in the writer's time zone, which would change because "+
					"rows are moved in UTC",
				"convert the TIMESTAMP to DATETIME, or make the generated column VIRTUAL and remove it from all keys"))
		}
		var timestamps []string
		for _, c := range t.Columns {
			if c.Base == "timestamp" && c.Generated == "" {
				timestamps = append(timestamps, c.Name)
			}
		}
		// A generated column can use only the generated columns before it, so one pass finds all.
		var derived []string
		for _, c := range t.Columns {
			if c.Generated == "" {
				continue
			}
			// A generated TIMESTAMP is converted from the session's time zone, whatever it is made
			// of.
			if c.Base != "timestamp" && !dependsOnTimeZone(c.Generated, timestamps, derived) {
				continue
			}
			derived = append(derived, c.Name)
			if c.Stored {
				refuse("column " + c.Name)
			}
		}
		// An index stores the values of a virtual column.
		isDerived := func(p catalog.IndexPart) bool {
			return slices.Contains(derived, p.Column) || dependsOnTimeZone(p.Expression, timestamps, derived)
		}
		for _, x := range t.Indexes {
			if slices.ContainsFunc(x.Parts, isDerived) {
				refuse("key " + x.Name)
			}
		}
		for _, check := range checks {
			if check[0].String() == t.Name && constraintDependsOnTimeZone(check[2].String(), timestamps, derived) {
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
			comparesTimestamps := operands != nil && isTime(operands[1]) && isTime(operands[2])
			if !comparesTimestamps && dependsOnTimeZone(term, timestamps, derived) {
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

package movable

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// zoned refuses tables that keep what a server makes of a TIMESTAMP, such as its day: that depends on the time zone of whoever writes, which is UTC for streams. Rows would change on
// their way, and no comparison would show it, since generated columns are left out of those. It also refuses CHECK constraints that judge a TIMESTAMP by its text: a stream would stand still at
// a row that was right where it was written. where chooses the tables and begins with their table_schema.
func zoned(ctx context.Context, conn *client.Conn, where string) error {
	_, columns, err := conn.QueryAll(ctx, "SELECT table_name, column_name, data_type = 'timestamp', extra LIKE '%VIRTUAL%', generation_expression FROM information_schema.columns WHERE "+where+
		" AND (data_type = 'timestamp' OR generation_expression <> '') ORDER BY table_name, ordinal_position")
	if err != nil {
		return err
	}
	_, keys, err := conn.QueryAll(ctx, "SELECT table_name, index_name, column_name /*!80013 , expression */ FROM information_schema.statistics WHERE "+where)
	if err != nil {
		return err
	}
	refused := func(what string, table client.Value) error {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("%s of table %s keeps what is made of a TIMESTAMP in the time zone of whoever writes, and rows are moved in UTC, so that it would get other values: "+
			"make the TIMESTAMP a DATETIME, or take the generated column out of all keys and make it VIRTUAL", what, table)))
	}
	times, moving := map[string][]string{}, map[string][]string{} // by tables: columns of type TIMESTAMP, and those that are made of them
	for _, c := range columns {
		if table := c[0].String(); c[4].String() == "" {
			times[table] = append(times[table], c[1].String())
		}
	}
	for _, c := range columns {
		table, expression := c[0].String(), c[4].String()
		if expression == "" || c[2].String() != "1" && !depends(expression, times[table], moving[table]) {
			continue
		}
		if c[3].String() != "1" {
			return refused("column "+c[1].String(), c[0])
		}
		moving[table] = append(moving[table], c[1].String())
	}
	for _, k := range keys {
		table := k[0].String()
		if slices.Contains(moving[table], k[2].String()) || len(k) > 3 && depends(k[3].String(), times[table], moving[table]) {
			return refused("key "+k[1].String(), k[0])
		}
	}
	_, checks, err := conn.QueryAll(ctx, enforced(conn.IsMariaDB(), where))
	if err != nil {
		return err
	}
	for _, c := range checks {
		if table := c[0].String(); judges(c[2].String(), times[table], moving[table]) {
			return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("CHECK constraint %s of table %s judges a TIMESTAMP in the time zone of whoever writes, and rows are moved in UTC, "+
				"so that it would refuse some: make the TIMESTAMP a DATETIME, or drop the constraint", c[1], table)))
		}
	}
	return nil
}

// enforced lists the tables, names and expressions of CHECK constraints. MySQL has them from 8.0.16 on.
func enforced(mariaDB bool, where string) string {
	if mariaDB {
		return "SELECT table_name, constraint_name, check_clause FROM information_schema.check_constraints WHERE " + strings.Replace(where, "table_schema", "constraint_schema", 1)
	}
	return "SELECT '', '', '' FROM DUAL WHERE FALSE /*!80016 UNION ALL SELECT table_name, constraint_name, check_clause FROM information_schema.table_constraints " +
		"JOIN information_schema.check_constraints USING (constraint_schema, constraint_name) WHERE enforced = 'YES' AND " + where + " */"
}

// compared is the comparison of two columns, and nothing else, as servers print it.
var compared = regexp.MustCompile("^(`[^`]+`) (?:=|<>|<|<=|>|>=) (`[^`]+`)$")

// judges says whether a constraint's answer depends on the time zone of the session, as depends does. Which of two TIMESTAMPs is the later one does not.
func judges(expression string, times, moving []string) bool {
	isTime := func(name string) bool {
		return slices.ContainsFunc(times, func(t string) bool { return strings.EqualFold(value.Ident(t), name) })
	}
	for _, all := range strings.Split(expression, " or ") {
		for _, term := range strings.Split(all, " and ") {
			sides := compared.FindStringSubmatch(strings.Trim(term, "()"))
			if (sides == nil || !isTime(sides[1]) || !isTime(sides[2])) && depends(term, times, moving) {
				return true
			}
		}
	}
	return false
}

// depends says whether the value of an expression, as servers print it, depends on the time zone of the session: times are columns of type TIMESTAMP, moving those that depend on it themselves.
func depends(expression string, times, moving []string) bool {
	text := strings.ToLower(expression)
	for _, t := range times {
		name := strings.ToLower(value.Ident(t))
		for _, same := range []string{"unix_timestamp(" + name + ")", name + " is null", name + " is not null", name + " at time zone"} {
			text = strings.ReplaceAll(text, same, "")
		}
	}
	return strings.Contains(text, "unix_timestamp(") || strings.Contains(text, "from_unixtime(") ||
		slices.ContainsFunc(slices.Concat(times, moving), func(c string) bool { return strings.Contains(text, strings.ToLower(value.Ident(c))) })
}

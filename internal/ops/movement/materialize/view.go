package materialize

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// columnKind describes how a result column is computed.
type columnKind int

const (
	plainValue  columnKind = iota // an expression of each row, or a grouping column
	countRows                     // COUNT(*)
	countValues                   // COUNT(x)
	sumValues                     // SUM(x)
)

// column is a column of the result.
type column struct {
	name string
	kind columnKind
	expr parse.Expr // nil for countRows
	// source is the name of the source column, or "" for an expression.
	source string
}

// view is a query whose result can be maintained incrementally.
type view struct {
	src []byte
	// table is the table in the FROM clause.
	table   string
	columns []column
	where   parse.Expr
	grouped bool
}

// rowCountColumn is added to count the rows of each group if the query has no COUNT(*).
const rowCountColumn = "_rows"

// errQuery is wrapped by the errors for unsupported queries.
var errQuery = errors.New("the query cannot be materialized")

func unsupported(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errQuery, fmt.Sprintf(format, args...))
}

// parseView parses a single-table SELECT of columns and expressions. With GROUP BY it may also use
// COUNT and SUM.
func parseView(query string) (*view, error) {
	src := []byte(query)
	stmt, err := parse.Parse(src, parse.Mode{})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errQuery, err)
	}
	q, ok := stmt.(*parse.SelectStmt)
	switch {
	case !ok:
		return nil, unsupported("expected a single SELECT")
	case q.With != nil, q.Distinct, q.Having != nil, q.OrderBy != nil, q.Limit != nil, q.Into != nil,
		q.Lock != nil, q.Windows != nil, q.Qualify != nil, q.Rollup:
		return nil,
			unsupported("only WHERE and GROUP BY are supported: no DISTINCT, HAVING, ORDER BY, LIMIT or other clauses")
	case len(q.From) != 1:
		return nil, unsupported("FROM must name exactly one table")
	}
	from, ok := q.From[0].(*parse.TableRef)
	if !ok || from.Table.Schema.Name != "" {
		return nil, unsupported("FROM must name one table of the source database, without a qualifier")
	}
	v := &view{src: src, table: from.Table.Name.Name, where: q.Where, grouped: q.GroupBy != nil}
	if v.where != nil {
		if err := checkDeterministic(v.where); err != nil {
			return nil, err
		}
	}
	for _, item := range q.Items {
		c, err := v.parseColumn(item)
		if err != nil {
			return nil, err
		}
		v.columns = append(v.columns, c)
	}
	return v, v.checkGroupBy(q.GroupBy)
}

// parseColumn parses an item of the select list.
func (v *view) parseColumn(item parse.SelectItem) (column, error) {
	if item.Star {
		return column{}, unsupported("name the columns instead of *")
	}
	c := column{name: item.Alias.Name, expr: item.Expr}
	if ref, ok := item.Expr.(*parse.ColumnRef); ok {
		c.source = ref.Name.Name
		if c.name == "" {
			c.name = ref.Name.Name
		}
	}
	if f, ok := item.Expr.(*parse.FuncCall); ok && isAggregate(f.Name) {
		switch {
		case f.Distinct, f.Over != nil, len(f.Args) != 1 && !f.Star:
			return c, unsupported("%s must have one argument and neither DISTINCT nor OVER", f.Name)
		case f.Name == "COUNT" && f.Star:
			c.kind, c.expr = countRows, nil
		case f.Name == "COUNT":
			c.kind, c.expr = countValues, f.Args[0]
		case f.Name == "SUM":
			c.kind, c.expr = sumValues, f.Args[0]
		default:
			return c, unsupported("only the aggregate functions COUNT and SUM are supported, and not %s", f.Name)
		}
	}
	if c.name == "" {
		return c, unsupported("give %s a name with AS", item.Text(v.src))
	}
	if c.expr == nil {
		return c, nil
	}
	return c, checkDeterministic(c.expr)
}

// aggregates lists the aggregate functions.
var aggregates = []string{
	"COUNT", "SUM", "AVG", "MIN", "MAX", "GROUP_CONCAT", "BIT_AND", "BIT_OR", "BIT_XOR", "STD", "STDDEV", "VARIANCE",
	"JSON_ARRAYAGG", "JSON_OBJECTAGG", "ANY_VALUE",
}

func isAggregate(name string) bool { return slices.Contains(aggregates, name) }

// checkDeterministic rejects expressions that depend on anything but the row.
func checkDeterministic(e parse.Expr) (err error) {
	parse.Walk(e, func(n parse.Node) bool {
		switch n := n.(type) {
		case *parse.Subquery, *parse.Variable, *parse.Param, *parse.RawExpr:
			err = unsupported("expressions must not contain a subquery, variable or parameter")
		case *parse.InExpr:
			if n.Query != nil {
				err = unsupported("expressions must not contain a subquery")
			}
		case *parse.FuncCall:
			// The value must be the same when a row is added and when it is removed.
			if props.Function(n.Name) != 0 || isAggregate(n.Name) || n.Schema.Name != "" {
				err = unsupported("function %s is not a deterministic function of the row", n.Name)
			}
		}
		return err == nil
	})
	return err
}

// checkGroupBy checks that GROUP BY matches the select list.
func (v *view) checkGroupBy(by []parse.OrderItem) error {
	if !v.grouped {
		if i := slices.IndexFunc(v.columns, func(c column) bool { return c.kind != plainValue }); i >= 0 {
			return unsupported("aggregate %s requires GROUP BY", v.columns[i].name)
		}
		return nil
	}
	for _, item := range by {
		ref, ok := item.Expr.(*parse.ColumnRef)
		if !ok || !slices.ContainsFunc(v.columns, func(c column) bool {
			return c.kind == plainValue &&
				(strings.EqualFold(c.name, ref.Name.Name) || strings.EqualFold(c.source, ref.Name.Name))
		}) {
			return unsupported("each GROUP BY column must be in the select list and be referenced by name")
		}
	}
	if n := len(v.groupColumns()); n != len(by) {
		return unsupported("GROUP BY has %d columns and the select list has %d non-aggregate columns; they must match",
			len(by), n)
	}
	// Only the count shows when a group has lost its last row, since a sum can be 0 with rows.
	if !slices.ContainsFunc(v.columns, func(c column) bool { return c.kind == countRows }) {
		v.columns = append(v.columns, column{name: rowCountColumn, kind: countRows})
	}
	return nil
}

// groupColumns returns the columns that identify a group.
func (v *view) groupColumns() []column {
	return slices.DeleteFunc(slices.Clone(v.columns), func(c column) bool { return c.kind != plainValue })
}

// qualify returns the text of e with each column qualified by row, which is NEW, OLD or a table
// alias.
func (v *view) qualify(e parse.Expr, row string) string {
	var refs []*parse.ColumnRef
	parse.Walk(e, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			refs = append(refs, ref)
		}
		return true
	})
	slices.SortFunc(refs, func(a, b *parse.ColumnRef) int { return a.Start - b.Start })
	var b strings.Builder
	at := e.Range().Start
	for _, ref := range refs {
		b.Write(v.src[at:ref.Start])
		b.WriteString(row + "." + value.Ident(ref.Name.Name))
		at = ref.End
	}
	b.Write(v.src[at:e.Range().End])
	return b.String()
}

// sourceColumn returns the source column for a result column, or "" if it is not a plain column.
func (v *view) sourceColumn(name string) string {
	for _, c := range v.columns {
		if strings.EqualFold(c.name, name) {
			return c.source
		}
	}
	return ""
}

// check validates the query against the column types. It rejects nullable grouping columns, inexact
// sums and expressions that depend on the time zone.
func (v *view) check(t *move.Table) error {
	types := map[string]move.Column{}
	for _, c := range t.Columns {
		types[strings.ToLower(c.Name)] = c
	}
	all := v.columns
	if v.where != nil { // nullable columns are allowed in WHERE
		all = append(slices.Clone(all), column{kind: countValues, expr: v.where})
	}
	for _, c := range all {
		if c.expr == nil {
			continue
		}
		var err error
		parse.Walk(c.expr, func(n parse.Node) bool {
			switch n := n.(type) {
			case *parse.IsExpr:
				ref, ok := n.Expr.(*parse.ColumnRef) // independent of the time zone
				return !ok || types[strings.ToLower(ref.Name.Name)].Name == ""
			case *parse.FuncCall:
				if c.kind == sumValues && n.Name == "CAST" {
					return false // the user has chosen the precision
				}
			case *parse.Binary:
				if c.kind == sumValues && n.Op == "/" {
					err = unsupported("a sum of quotients is rounded differently when it is computed incrementally; "+
						"use CAST(%s AS DECIMAL(30, 10))", c.expr.Range().Text(v.src))
				}
			case *parse.ColumnRef:
				col, ok := types[strings.ToLower(n.Name.Name)]
				isGroupingColumn := c.kind == plainValue && v.grouped
				switch {
				case !ok:
					err = unsupported("table %s has no column %s", t.Name, n.Name.Name)
				case c.kind == sumValues && (col.Base == "float" || col.Base == "double"):
					err = unsupported("a sum of %s, which is a %s, is not exact; use SUM(CAST(%s AS DECIMAL(30, 10)))",
						col.Name, col.SQL, col.Name)
				case c.source == "" && col.Base == "timestamp":
					err = unsupported("expressions on TIMESTAMP column %s depend on the time zone; select it "+
						"unchanged or convert it to DATETIME", col.Name)
				case col.Nullable && c.kind == sumValues && !coalesced(c.expr):
					err = unsupported("column %s is nullable; use SUM(COALESCE(%[1]s, 0)) AS %s", col.Name, c.name)
				case col.Nullable && isGroupingColumn && !coalesced(c.expr):
					err = unsupported("cannot group by nullable column %s; use COALESCE(%[1]s, ...) AS %s",
						col.Name, c.name)
				}
			}
			return err == nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// coalesced reports whether an expression is a call to COALESCE or IFNULL.
func coalesced(e parse.Expr) bool {
	f, ok := e.(*parse.FuncCall)
	return ok && (f.Name == "COALESCE" || f.Name == "IFNULL")
}

// createTableSQL returns the statement that creates the empty result table. sharding lists the
// columns of the source table that choose the shard of a result row. isEncrypted is true if the
// source has MySQL's option ENCRYPTION, which the result then gets too.
func (v *view) createTableSQL(
	into, staging string, source *move.Table, sharding []string, isEncrypted bool,
) (string, error) {
	kind, key := "PRIMARY KEY", source.KeyColumns()
	var list, by, primary []string
	for _, c := range v.columns {
		text := "COUNT(*)"
		switch c.kind {
		case plainValue:
			text = v.qualify(c.expr, "r")
			by = append(by, text)
			if v.grouped {
				primary = append(primary, value.Ident(c.name))
			}
		case countValues:
			text = "COUNT(" + v.qualify(c.expr, "r") + ")"
		case sumValues:
			text = "SUM(" + v.qualify(c.expr, "r") + ")"
		}
		list = append(list, text+" AS "+value.Ident(c.name))
	}
	// The statement selects no rows. It only makes the server derive the column types.
	out := "SELECT " + strings.Join(list, ", ") + " FROM " + staging + " AS r WHERE FALSE"
	if v.grouped {
		out += " GROUP BY " + strings.Join(by, ", ")
	} else {
		for _, k := range key {
			i := slices.IndexFunc(v.columns, func(c column) bool { return strings.EqualFold(c.source, k) })
			if i < 0 {
				return "", unsupported("the select list must include key column %s", k)
			}
			primary = append(primary, value.Ident(v.columns[i].name))
		}
		// Each shard is written on its own, so a row that changes its shard can be on two for a
		// while. A replica of the merged binlog has both in one table.
		for _, c := range v.columns {
			isSource := func(name string) bool { return strings.EqualFold(name, c.source) }
			if !slices.ContainsFunc(sharding, isSource) || slices.ContainsFunc(key, isSource) {
				continue
			}
			def := source.Definition.Column(c.source)
			primary = append(primary, value.Ident(c.name)+keyPrefix(def))
			if def.Nullable {
				kind = "UNIQUE KEY"
			}
		}
	}
	if isEncrypted {
		out = "ENCRYPTION = 'Y' " + out
	}
	return "CREATE TABLE " + into + " (" + kind + " (" + strings.Join(primary, ", ") + ")) " + out, nil
}

// keyPrefix returns the length in parentheses with which a long string fits into a key, or "".
func keyPrefix(c *catalog.Column) string {
	const longest, longestOfLOB = 255, 63 // a TINYTEXT holds 63 characters of four bytes
	switch {
	case strings.HasSuffix(c.Base, "text"), strings.HasSuffix(c.Base, "blob"):
		return fmt.Sprintf("(%d)", longestOfLOB)
	case strings.HasPrefix(c.Base, "var") && c.Length > longest:
		return fmt.Sprintf("(%d)", longest)
	}
	return ""
}

// addRowSQL returns the trigger body that adds NEW to the result. removeRowSQL returns the one that
// removes OLD.
func (v *view) addRowSQL(into string) string {
	var names, values, increments []string
	for _, c := range v.columns {
		name, text := value.Ident(c.name), "1"
		switch c.kind {
		case plainValue:
			text = v.qualify(c.expr, "NEW")
		case countValues:
			text = "((" + v.qualify(c.expr, "NEW") + ") IS NOT NULL)"
		case sumValues:
			// Adding NULL would make the sum NULL permanently.
			text = "COALESCE(" + v.qualify(c.expr, "NEW") + ", 0)"
		}
		names, values = append(names, name), append(values, text)
		if c.kind != plainValue {
			increments = append(increments, name+" = "+name+" + VALUES("+name+")")
		}
	}
	head, tail := "REPLACE INTO ", ""
	if v.grouped {
		head = "INSERT INTO "
		tail = " ON DUPLICATE KEY UPDATE " + strings.Join(increments, ", ")
	}
	return v.ifSelected("NEW",
		head+into+" ("+strings.Join(names, ", ")+") VALUES ("+strings.Join(values, ", ")+")"+tail+";")
}

func (v *view) removeRowSQL(into string, key []string) string {
	var conditions, decrements []string
	count := ""
	for _, c := range v.columns {
		name := value.Ident(c.name)
		switch {
		case c.kind == countRows:
			count = name
			decrements = append(decrements, name+" = "+name+" - 1")
		case c.kind == countValues:
			decrements = append(decrements, name+" = "+name+" - (("+v.qualify(c.expr, "OLD")+") IS NOT NULL)")
		case c.kind == sumValues:
			decrements = append(decrements, name+" = "+name+" - COALESCE("+v.qualify(c.expr, "OLD")+", 0)")
		case v.grouped || slices.ContainsFunc(key, func(k string) bool { return strings.EqualFold(c.source, k) }):
			conditions = append(conditions, name+" <=> ("+v.qualify(c.expr, "OLD")+")")
		}
	}
	where := " WHERE " + strings.Join(conditions, " AND ")
	if !v.grouped {
		return v.ifSelected("OLD", "DELETE FROM "+into+where+";")
	}
	return v.ifSelected("OLD",
		"UPDATE "+into+" SET "+strings.Join(decrements, ", ")+where+"; DELETE FROM "+into+where+" AND "+count+" = 0;")
}

// ifSelected wraps body in the query's WHERE condition.
func (v *view) ifSelected(row, body string) string {
	if v.where == nil {
		return body
	}
	return "IF " + v.qualify(v.where, row) + " THEN " + body + " END IF;"
}

// triggers returns the statements that create the triggers on the staging table. They update the
// result in the transaction that writes the rows.
func (v *view) triggers(database, staging, into string, key []string) []string {
	at := value.Ident(database) + "." + value.Ident(staging)
	result := value.Ident(database) + "." + value.Ident(into)
	add, remove := v.addRowSQL(result), v.removeRowSQL(result, key)
	var out []string
	for _, t := range []struct{ event, body string }{
		{"INSERT", add}, {"UPDATE", remove + " " + add}, {"DELETE", remove},
	} {
		name := value.Ident(database) + "." + value.Ident(staging+"_"+strings.ToLower(t.event[:1]))
		out = append(out, "CREATE TRIGGER "+name+" AFTER "+t.event+" ON "+at+" FOR EACH ROW BEGIN "+t.body+" END")
	}
	return out
}

// triggerName returns the name in a CREATE TRIGGER statement, as it is written.
func triggerName(create string) string {
	name := parse.ParseHeader([]byte(create), parse.Mode{}).Name
	return create[name.Start:name.End]
}

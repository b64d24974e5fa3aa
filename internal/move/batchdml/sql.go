package batchdml

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// ScanID identifies the table and the order of its scan key.
func (s *Statement) ScanID() string {
	return fmt.Sprintf("%s/%s/%x", s.Target.Database.Keyspace, s.Target, s.Table.KeyDigest())
}

// ClockExpr returns an expression for the results of NOW() and similar calls, or "" without any.
func (s *Statement) ClockExpr() string {
	if len(s.clocks) == 0 {
		return ""
	}
	calls := make([]string, len(s.clocks))
	for i, f := range s.clocks {
		calls[i] = string(f.Text(s.sql))
	}
	return "CAST(CONVERT(CONCAT_WS(',', " + strings.Join(calls, ", ") + ") USING ascii) AS BINARY)"
}

// WithClock returns the statement with literals in place of those calls. result is the value of
// ClockExpr.
func (s *Statement) WithClock(result string) ([]byte, error) {
	values := strings.FieldsFunc(result, func(r rune) bool { return r == ',' })
	if len(values) != len(s.clocks) || strings.Trim(result, "0123456789-:. ,") != "" {
		return nil, fmt.Errorf("read the time for a batched statement: the server has returned %q", result)
	}
	var edits parse.Edits
	for i, v := range values {
		switch {
		case strings.Contains(v, " "):
			v = "TIMESTAMP'" + v + "'"
		case strings.Contains(v, "-"):
			v = "DATE'" + v + "'"
		case strings.Contains(v, ":"):
			v = "TIME'" + v + "'"
		}
		edits.Replace(s.clocks[i].Span, v+" ")
	}
	return edits.Apply(nil, s.sql), nil
}

// WriteSQL returns the statement for the rows of a range.
func (s *Statement) WriteSQL(r move.Range) string {
	return s.restricted(s.Table.RangeCondition(s.alias(), r))
}

// EmptyWriteSQL returns the statement for no rows, which a server still checks.
func (s *Statement) EmptyWriteSQL() string { return s.restricted("FALSE") }

func (s *Statement) restricted(condition string) string {
	var edits parse.Edits
	if s.where == nil {
		edits.Insert(s.tree.Range().End, " WHERE "+condition)
	} else {
		edits.Insert(s.where.Range().Start, " "+condition+" AND (")
		edits.Insert(s.where.Range().End, ")")
	}
	return string(edits.Apply(nil, s.sql))
}

func (s *Statement) alias() string {
	return value.Ident(cmp.Or(s.ref.Alias.Name, s.ref.Table.Name.Name))
}

// NthKeySQL returns a query for the key of the nth row in a range. Decode it with KeyOf.
func (s *Statement) NthKeySQL(r move.Range, n int) string {
	return fmt.Sprintf("%s LIMIT 1 OFFSET %d", s.selectKeys(r, false), n-1)
}

// LastKeySQL returns a query for the key at which the scan can end. It locks its row, because only
// a locking read is certain to find one that is moving between shards.
func (s *Statement) LastKeySQL() string {
	return s.selectKeys(move.Range{}, true) + " LIMIT 1 FOR UPDATE"
}

// selectKeys differs from the queries of move.Table in being valid under any session settings.
func (s *Statement) selectKeys(r move.Range, backward bool) string {
	var items, order []string
	for i, name := range s.Table.KeyColumns() {
		column := s.alias() + "." + value.Ident(name)
		items = append(items, exact.SelectStored(column, &s.Table.Definition.Column(name).Type))
		if descends := s.Table.Descending()&(1<<i) != 0; descends != backward {
			column += " DESC"
		}
		order = append(order, column)
	}
	conditions := append(s.keyConditions(), s.Table.RangeCondition(s.alias(), r))
	return fmt.Sprintf("SELECT %s FROM %s %s WHERE %s ORDER BY %s", strings.Join(items, ", "),
		s.ref.Table.Text(s.sql), s.alias(), strings.Join(conditions, " AND "), strings.Join(order, ", "))
}

// keyConditions returns the terms of the client's condition that compare the first key column with
// constants. The scan skips what they exclude. With any other term, the search for a boundary could
// read any number of rows, and the batch would then lock them.
func (s *Statement) keyConditions() (terms []string) {
	for _, term := range props.Conjuncts(s.where) {
		var operand parse.Expr
		switch x := term.(type) {
		case *parse.Binary:
			if slices.Contains([]string{"=", "<", "<=", ">", ">="}, x.Op) {
				operand = x.Left
			}
		case *parse.Between:
			operand = x.Expr
		case *parse.InExpr:
			operand = x.Expr
		}
		column, isUsable := operand.(*parse.ColumnRef)
		if !isUsable || !strings.EqualFold(column.Name.Name, s.Table.KeyColumns()[0]) {
			continue
		}
		parse.Walk(term, func(n parse.Node) bool {
			switch n.(type) {
			case *parse.Literal, *parse.Binary, *parse.Unary, *parse.Paren, *parse.Interval:
			default:
				isUsable = isUsable && (n == term || n == operand)
			}
			return isUsable
		})
		if isUsable {
			terms = append(terms, "("+string(term.Range().Text(s.sql))+")")
		}
	}
	return terms
}

// KeyOf decodes a row of NthKeySQL or LastKeySQL. It returns nil for a key that cannot bound a
// range, because a server may refuse to compare a zero or invalid date.
func (s *Statement) KeyOf(row [][]byte) (key move.Key, _ error) {
	for i, name := range s.Table.KeyColumns() {
		typ := &s.Table.Definition.Column(name).Type
		isComparable := exact.Comparable(row[i], typ)
		if typ.Base == "timestamp" { // its value is a number of seconds
			isComparable = strings.Trim(string(row[i]), "0.") != ""
		}
		if !isComparable {
			return nil, nil
		}
		literal, err := exact.AppendLiteral(nil, row[i], typ)
		if err != nil {
			return nil, err
		}
		key = append(key, string(literal))
	}
	return key, nil
}

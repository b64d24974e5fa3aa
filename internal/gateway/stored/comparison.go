package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A server converts a literal to the type of the column that it is compared with, but not always
// the variable or the function that the literal replaces; see rewrite.Comparison.

// comparedVariables returns the comparisons of columns with the variables of s.
func comparedVariables(s *program.SQL) map[parse.Span][]rewrite.Comparison {
	if len(s.Refs) == 0 {
		return nil
	}
	isReference := map[parse.Span]bool{}
	for _, ref := range s.Refs {
		isReference[ref.Span] = true
	}
	return rewrite.Comparisons(s.Tree, func(n parse.Node) bool { return isReference[n.Range()] })
}

// comparedValue is the value of a variable or a function, with its comparisons in a statement.
type comparedValue struct {
	datum
	tree        parse.Statement
	comparisons []rewrite.Comparison
	// varies is true for the result of a function that is not declared DETERMINISTIC, or whose
	// arguments depend on the row.
	varies bool
}

// comparedSQL returns an expression that a server compares as it would compare the original of v.
// sql is the literal for v, and is returned unchanged wherever it has the same effect.
func (r *Runner) comparedSQL(v comparedValue, sql string) (string, error) {
	if len(v.comparisons) == 0 || v.typ == nil {
		return sql, nil
	}
	tables := r.tablesOf(v.tree)
	dependsOnLiteral := slices.ContainsFunc(v.comparisons, func(c rewrite.Comparison) bool {
		c.Kind, c.Text = v.typ.Kind, string(v.data)
		if v.isNull() {
			c.Kind = value.KindNull
		}
		return c.DependsOnLiteral(tables)
	})
	if !dependsOnLiteral {
		return sql, nil
	}
	// Beside a date, a YEAR is the start of that year and not a number.
	if v.typ.Kind == value.KindYear {
		meetsDate := slices.ContainsFunc(v.comparisons, func(c rewrite.Comparison) bool {
			choices, _ := resultsOf(c.Within)
			return (c.Within == nil || choices != nil) && c.MayMeet(tables, isTemporal)
		})
		switch {
		case !r.mariaDB:
			sql = "CAST(" + sql + " AS YEAR)"
		case meetsDate: // MariaDB has no such cast
			return "", refuse("a YEAR that is compared with a date or time column")
		}
	}
	switch {
	case v.varies:
		sql = "IF(RAND(0) < 1, " + sql + ", NULL)"
		// Beside a date, MySQL takes a string that is no date for a zero date if a function returns
		// it, and for NULL if IF or CASE chooses it.
		if isString := v.typ.Kind == value.KindString || v.typ.Kind == value.KindBytes; isString {
			sql = "CONCAT(" + sql + ")"
		}
		return sql, nil
	case r.mariaDB:
		return sql, nil
	}
	return props.NonConstant(sql), nil
}

// tablesOf returns the definitions of a statement's tables, with nil for one that may be temporary.
func (r *Runner) tablesOf(tree parse.Statement) (tables []*catalog.Table) {
	parse.Walk(tree, func(n parse.Node) bool {
		if ref, ok := n.(*parse.TableRef); ok {
			// The catalog lacks temporary tables. Any other name that it lacks is a WITH query.
			if def := r.tableNamed(ref.Table); def != nil || r.back.Tx.HasCreatedTemporary() {
				tables = append(tables, def)
			}
		}
		return true
	})
	return tables
}

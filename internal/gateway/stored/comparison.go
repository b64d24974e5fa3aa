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

// comparisons is rewrite.Comparisons, or nil on MariaDB, which converts a variable like a literal.
func (r *Runner) comparisons(
	tree parse.Statement, isVariable func(parse.Node) bool,
) map[parse.Span][]rewrite.Comparison {
	if r.mariaDB {
		return nil
	}
	return rewrite.Comparisons(tree, isVariable)
}

// comparedVariables returns the comparisons of columns with the variables of s.
func (r *Runner) comparedVariables(s *program.SQL) map[parse.Span][]rewrite.Comparison {
	if len(s.Refs) == 0 {
		return nil
	}
	isReference := map[parse.Span]bool{}
	for _, ref := range s.Refs {
		isReference[ref.Span] = true
	}
	return r.comparisons(s.Tree, func(n parse.Node) bool { return isReference[n.Range()] })
}

// nonConstant returns an expression that a server compares like a variable. sql is d's literal.
func (d datum) nonConstant(sql string) string {
	if d.typ.Kind == value.KindYear { // beside a date it is the start of the year, and no number
		sql = "CAST(" + sql + " AS YEAR)"
	}
	return props.NonConstant(sql)
}

// isConvertedAsLiteral reports whether a server would convert the literal for d to the type of a
// column in one of its comparisons, and so get another result than for a variable.
func (r *Runner) isConvertedAsLiteral(d datum, tree parse.Statement, comparisons []rewrite.Comparison) bool {
	if len(comparisons) == 0 || d.typ == nil {
		return false
	}
	var tables []*catalog.Table
	parse.Walk(tree, func(n parse.Node) bool {
		if ref, ok := n.(*parse.TableRef); ok {
			// The catalog lacks temporary tables. Any other name that it lacks is a WITH query.
			if def := r.tableNamed(ref.Table); def != nil || r.back.Tx.HasCreatedTemporary() {
				tables = append(tables, def)
			}
		}
		return true
	})
	return slices.ContainsFunc(comparisons, func(c rewrite.Comparison) bool {
		c.Kind, c.Text = d.typ.Kind, string(d.data)
		if d.isNull() {
			c.Kind = value.KindNull
		}
		return c.DependsOnLiteral(tables)
	})
}

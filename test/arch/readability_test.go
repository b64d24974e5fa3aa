package arch

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// TestOneStatementPerIf rejects a statement in the header of an if that does not compute a value
// for the condition, as in "if s.Release(); done". A reader takes such a statement for a part of
// the test and overlooks that it always runs.
func TestOneStatementPerIf(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if f.generated {
			continue
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			s, ok := n.(*ast.IfStmt)
			if ok && s.Init != nil && !feedsCondition(s.Init, s.Cond) {
				t.Errorf("%s: move the statement in the header of this if to its own line", tr.at(s.Pos()))
			}
			return true
		})
	}
}

// feedsCondition reports whether stmt sets a variable or field that cond reads.
func feedsCondition(stmt ast.Stmt, cond ast.Expr) bool {
	assign, ok := stmt.(*ast.AssignStmt)
	if !ok || (assign.Tok != token.DEFINE && assign.Tok != token.ASSIGN) {
		return false
	}
	read := map[string]bool{}
	ast.Inspect(cond, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok {
			read[id.Name] = true
		}
		return true
	})
	return slices.ContainsFunc(assign.Lhs, func(target ast.Expr) bool { return read[assignedName(target)] })
}

// assignedName returns the variable or field that an assignment to target changes.
func assignedName(target ast.Expr) string {
	switch x := target.(type) {
	case *ast.Ident:
		return x.Name
	case *ast.SelectorExpr:
		return x.Sel.Name
	case *ast.IndexExpr:
		return assignedName(x.X)
	case *ast.StarExpr:
		return assignedName(x.X)
	case *ast.ParenExpr:
		return assignedName(x.X)
	}
	return ""
}

// maxInlineOperands is the number of operands up to which a condition may be laid out freely.
const maxInlineOperands = 3

// TestConditionsAreShort rejects a boolean expression with more than maxInlineOperands operands,
// unless it is written as a list with one operand on each line.
func TestConditionsAreShort(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		product := strings.HasPrefix(f.path, "internal/") || strings.HasPrefix(f.path, "cmd/")
		if !product || f.test || f.generated {
			continue
		}
		var visit func(ast.Node) bool
		visit = func(n ast.Node) bool {
			condition, ok := n.(*ast.BinaryExpr)
			if !ok || !isLogical(condition) {
				return true
			}
			operands := logicalOperands(condition)
			lines := map[int]bool{}
			for _, operand := range operands {
				lines[tr.fset.Position(operand.Pos()).Line] = true
				// An operand can contain conditions of its own, as in a function literal.
				ast.Inspect(operand, visit)
			}
			if len(operands) > maxInlineOperands && len(lines) < len(operands) {
				t.Errorf("%s: this condition has %d operands; name its parts, or put each on its own line",
					tr.at(condition.Pos()), len(operands))
			}
			return false
		}
		ast.Inspect(f.ast, visit)
	}
}

func isLogical(e *ast.BinaryExpr) bool { return e.Op == token.LAND || e.Op == token.LOR }

// logicalOperands returns the expressions that e combines with &&, ||, ! and parentheses.
func logicalOperands(e ast.Expr) []ast.Expr {
	switch x := ast.Unparen(e).(type) {
	case *ast.UnaryExpr:
		if x.Op == token.NOT {
			return logicalOperands(x.X)
		}
	case *ast.BinaryExpr:
		if isLogical(x) {
			return append(logicalOperands(x.X), logicalOperands(x.Y)...)
		}
	}
	return []ast.Expr{ast.Unparen(e)}
}

package arch

import (
	"go/ast"
	"go/token"
	"slices"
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

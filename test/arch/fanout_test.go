package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"testing"
)

// handWrittenFanOuts returns the errgroups that do what package fanout does: a loop starts one task
// for each item, the next statement waits for them, and the group has no other task.
func handWrittenFanOuts(root ast.Node) (found []token.Pos) {
	ast.Inspect(root, func(n ast.Node) bool {
		block, ok := n.(*ast.BlockStmt)
		if !ok {
			return true
		}
		for _, declaration := range block.List {
			group := declaredErrgroup(declaration)
			if group == "" || countCalls(block, group+".Go") != 1 {
				continue
			}
			at := slices.IndexFunc(block.List, func(s ast.Stmt) bool { return onlyStartsTasks(s, group) })
			if at >= 0 && at+1 < len(block.List) && countCalls(block.List[at+1], group+".Wait") > 0 {
				found = append(found, declaration.Pos())
			}
		}
		return true
	})
	return found
}

// declaredErrgroup returns the name of the errgroup that s declares, or "".
func declaredErrgroup(s ast.Stmt) string {
	switch s := s.(type) {
	case *ast.DeclStmt:
		v, ok := s.Decl.(*ast.GenDecl).Specs[0].(*ast.ValueSpec)
		if ok && v.Type != nil && types.ExprString(v.Type) == "errgroup.Group" {
			return v.Names[0].Name
		}
	case *ast.AssignStmt:
		if call, ok := s.Rhs[0].(*ast.CallExpr); ok && types.ExprString(call.Fun) == "errgroup.WithContext" {
			return types.ExprString(s.Lhs[0])
		}
	}
	return ""
}

// onlyStartsTasks reports whether s is a loop that does nothing but start a task of the group.
func onlyStartsTasks(s ast.Stmt, group string) bool {
	loop, ok := s.(*ast.RangeStmt)
	if !ok || len(loop.Body.List) != 1 {
		return false
	}
	call, ok := loop.Body.List[0].(*ast.ExprStmt)
	return ok && countCalls(call, group+".Go") == 1
}

func countCalls(root ast.Node, function string) (calls int) {
	for n := range ast.Preorder(root) {
		if call, ok := n.(*ast.CallExpr); ok && types.ExprString(call.Fun) == function {
			calls++
		}
	}
	return calls
}

func TestOneFanOut(t *testing.T) {
	planted, err := parser.ParseExpr("func() { var g errgroup.Group; for range shards { g.Go(f) }; g.Wait() }")
	if err != nil || len(handWrittenFanOuts(planted)) != 1 {
		t.Fatalf("the rule misses a planted violation (parse error: %v)", err)
	}
	tr := load(t)
	for _, f := range tr.files {
		if f.test || !under(f.pkg, "internal") {
			continue
		}
		for _, at := range handWrittenFanOuts(f.ast) {
			t.Errorf("%s: this errgroup runs one function for each item of a list: use base/fanout, "+
				"which also passes a panic on to the caller", tr.at(at))
		}
	}
}

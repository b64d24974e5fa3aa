package arch

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// productDeclarations calls visit for each declaration of the product's code. name is
// "package.function", or "" for other declarations.
func (tr *tree) productDeclarations(visit func(f file, name string, decl ast.Decl)) {
	for _, f := range tr.files {
		if f.test || f.generated || !under(f.pkg, "internal", "cmd") {
			continue
		}
		for _, decl := range f.ast.Decls {
			name := ""
			if fn, ok := decl.(*ast.FuncDecl); ok {
				name = f.ast.Name.Name + "." + fn.Name.Name
			}
			visit(f, name, decl)
		}
	}
}

// readsErrorText lists the functions that may search the text of an error, and why.
var readsErrorText = map[string]string{
	"errno.NamesKey":       "a server reports which key has a duplicate only in its message",
	"clone.redactPassword": "it removes a secret from the text and decides nothing",
	"parse.ErrorDetail":    "it removes a prefix for display and decides nothing",
}

// TestNoMatchingOnErrorText rejects string and pattern searches in err.Error() and in the error
// fields of messages. Such a search breaks when a message is reworded, and matches data that a
// message quotes. Use errors.Is, errcode or errno; package apierr carries them between processes.
func TestNoMatchingOnErrorText(t *testing.T) {
	searches := regexp.MustCompile(`^(Contains|Has(Prefix|Suffix)|Cut|(Last)?Index|Split|TrimPrefix|Match|Find)`)
	errorText := regexp.MustCompile(`^(Error|GetError|GetLastError)$`)
	isErrorText := func(e ast.Expr) bool {
		call, ok := e.(*ast.CallExpr)
		return ok && len(call.Args) == 0 && errorText.MatchString(calledName(call))
	}
	tr := load(t)
	tr.productDeclarations(func(_ file, name string, decl ast.Decl) {
		ast.Inspect(decl, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || readsErrorText[name] != "" {
				return true
			}
			if searches.MatchString(calledName(call)) && slices.ContainsFunc(call.Args, isErrorText) {
				t.Errorf("%s: decide on the error's type or code, not on its text", tr.at(call.Pos()))
			}
			return true
		})
	})
}

// calledName returns Name of a call x.Name(...), or "".
func calledName(call *ast.CallExpr) string {
	if sel, ok := call.Fun.(*ast.SelectorExpr); ok {
		return sel.Sel.Name
	}
	return ""
}

// TestServerErrorNumbers rejects a number in the range of server errors that is declared as an
// error, compared with an error number or passed to package errno. Package errno names them all.
func TestServerErrorNumbers(t *testing.T) {
	aboutErrors := regexp.MustCompile(`^(err|Err|warn)|[eE]rrno|^Code$`)
	mentionsErrors := func(n ast.Node) bool {
		found := false
		ast.Inspect(n, func(n ast.Node) bool {
			id, ok := n.(*ast.Ident)
			found = found || ok && aboutErrors.MatchString(id.Name)
			return !found
		})
		return found
	}
	tr := load(t)
	check := func(context ast.Node, values ...ast.Expr) {
		for _, v := range values {
			lit, ok := v.(*ast.BasicLit)
			if !ok || lit.Kind != token.INT {
				continue
			}
			if n, _ := strconv.Atoi(lit.Value); 1000 < n && n < 5000 && mentionsErrors(context) {
				t.Errorf("%s: use a constant of package errno for %d", tr.at(lit.Pos()), n)
			}
		}
	}
	tr.productDeclarations(func(f file, _ string, decl ast.Decl) {
		if under(f.pkg, "internal/mysql/errno", "internal/errcode") {
			return
		}
		ast.Inspect(decl, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ValueSpec:
				check(n, n.Values...)
			case *ast.BinaryExpr:
				check(n, n.X, n.Y)
			case *ast.KeyValueExpr:
				check(n.Key, n.Value)
			case *ast.CallExpr:
				check(n.Fun, n.Args...)
			case *ast.SwitchStmt:
				for _, clause := range n.Body.List {
					if n.Tag != nil {
						check(n.Tag, clause.(*ast.CaseClause).List...)
					}
				}
			}
			return true
		})
	})
}

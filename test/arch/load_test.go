package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/pelorusdb/pelorus"

// file is one Go file of the project.
type file struct {
	path      string // relative to the root, such as "internal/topo/store.go"
	pkg       string // its directory, such as "internal/topo"
	test      bool
	generated bool
	ast       *ast.File
	lines     int
}

// tree is all Go files of the project, in the order of their paths.
type tree struct {
	root  string
	fset  *token.FileSet
	files []file
}

// load returns all Go files of the project. All tests share the result and must not modify it.
func load(t *testing.T) *tree {
	t.Helper()
	tr, err := parseOnce()
	if err != nil {
		t.Fatal(err)
	}
	if len(tr.files) < 20 {
		t.Fatalf("only %d Go files found under %s: the rules would pass vacuously", len(tr.files), tr.root)
	}
	return tr
}

var parseOnce = sync.OnceValues(parse)

func parse() (*tree, error) {
	root, err := filepath.Abs("../..")
	if err != nil {
		return nil, err
	}
	tr := &tree{root: root, fset: token.NewFileSet()}
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := d.Name()
		if d.IsDir() {
			if path != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "node_modules" ||
				name == "bin" || name == "pelorus-data") {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(name, ".go") {
			return nil
		}
		return tr.add(path)
	})
	return tr, err
}

func (tr *tree) add(path string) error {
	src, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	parsed, err := parser.ParseFile(tr.fset, path, src, parser.ParseComments)
	if err != nil {
		return err
	}
	rel, err := filepath.Rel(tr.root, path)
	if err != nil {
		return err
	}
	rel = filepath.ToSlash(rel)
	tr.files = append(tr.files, file{
		path: rel, pkg: filepath.ToSlash(filepath.Dir(rel)), test: strings.HasSuffix(rel, "_test.go"),
		generated: ast.IsGenerated(parsed), ast: parsed, lines: strings.Count(string(src), "\n"),
	})
	return nil
}

// packages groups the hand-written, non-test files by package.
func (tr *tree) packages() map[string][]file {
	out := map[string][]file{}
	for _, f := range tr.files {
		if !f.test && !f.generated {
			out[f.pkg] = append(out[f.pkg], f)
		}
	}
	return out
}

// imports returns the file's import paths.
func (f *file) imports() []string {
	var out []string
	for _, s := range f.ast.Imports {
		out = append(out, strings.Trim(s.Path.Value, `"`))
	}
	return out
}

// selectors calls visit for each use of a name of an imported package, such as ("time", "Now").
func (f *file) selectors(visit func(pkg, name string, at token.Pos)) {
	local := map[string]string{} // name in this file → import path
	for _, s := range f.ast.Imports {
		path := strings.Trim(s.Path.Value, `"`)
		name := filepath.Base(strings.TrimSuffix(path, "/v2"))
		if s.Name != nil {
			name = s.Name.Name
		}
		local[name] = path
	}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		// An identifier that the parser resolved is a local variable, not a package.
		if id, ok := sel.X.(*ast.Ident); ok && id.Obj == nil && local[id.Name] != "" {
			visit(local[id.Name], sel.Sel.Name, sel.Pos())
		}
		return true
	})
}

// at formats a position as "path:line".
func (tr *tree) at(pos token.Pos) string {
	p := tr.fset.Position(pos)
	rel, err := filepath.Rel(tr.root, p.Filename)
	if err != nil {
		rel = p.Filename
	}
	p.Filename = filepath.ToSlash(rel)
	p.Column = 0
	return p.String()
}

// under reports whether pkg is one of the roots or a subpackage of one.
func under(pkg string, roots ...string) bool {
	return slices.ContainsFunc(roots, func(r string) bool { return pkg == r || strings.HasPrefix(pkg, r+"/") })
}

package arch

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// TestNamedTestsExist keeps the page on testing from citing a test that was renamed, moved or
// deleted. Many packages use the same test names, so a package that the page gives must match too.
func TestNamedTestsExist(t *testing.T) {
	const page = "docs/testing.md"
	tr := load(t)
	packagesOf := map[string][]string{}
	for _, f := range tr.files {
		for _, decl := range f.ast.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok && f.test {
				packagesOf[fn.Name.Name] = append(packagesOf[fn.Name.Name], f.pkg)
			}
		}
	}

	text, err := os.ReadFile(filepath.Join(tr.root, page))
	if err != nil {
		t.Fatal(err)
	}
	citation := regexp.MustCompile("`((?:Test|Fuzz)\\w+)[^`]*`(?:\\sin\\s`([\\w/]+)`)?")
	citations := citation.FindAllStringSubmatch(string(text), -1)
	if len(citations) == 0 {
		t.Fatalf("%s names no test", page)
	}
	for _, m := range citations {
		name, pkg := m[1], m[2]
		switch found := packagesOf[name]; {
		case len(found) == 0:
			t.Errorf("%s names %s, which does not exist", page, name)
		case pkg != "" && !slices.Contains(found, pkg):
			t.Errorf("%s names %s in %s, but it is only in %v", page, name, pkg, found)
		}
	}
}

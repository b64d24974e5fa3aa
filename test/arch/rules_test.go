package arch

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// layers lists the packages under internal/ by layer, lowest first. A package may import its own
// layer and lower ones. Every package must be assigned to a layer here.
var layers = [][]string{
	{"base"},
	{"mysql", "errcode", "upgrade"},
	{"sql"},
	{"api"},
	{"redo", "security", "storage", "support"},
	{"topo"},
	{"workflow"},
	{"changes"},
	{"move"},
	{"backup"},
	{"schema"},
	{"insight"},
	{"gateway", "agent", "orch", "ops"},
	{"deploy"},
	{"control"},
	{"cli"},
}

// roles must not import one another. They communicate through API messages and etcd.
var roles = []string{"internal/gateway", "internal/agent", "internal/orch", "internal/ops"}

// pure packages have no goroutine, clock, network, disk or global randomness.
var pure = []string{
	"internal/errcode", "internal/base/fact", "internal/base/prose", "internal/base/rowdata", "internal/upgrade",
	"internal/mysql/errno", "internal/mysql/capacity",
	"internal/mysql/value", "internal/mysql/gtid", "internal/mysql/flavor", "internal/mysql/binlog/event",
	"internal/sql/parse", "internal/sql/vindex", "internal/sql/vschema", "internal/sql/plan",
	"internal/sql/semantics", "internal/sql/logical", "internal/sql/props", "internal/sql/keyed",
	"internal/sql/constraint", "internal/sql/program", "internal/gateway/tableaudit",
	"internal/sql/misread", "internal/sql/grant", "internal/sql/ddl", "internal/sql/suggest", "internal/sql/schemadiff",
	"internal/sql/shardschema", "internal/sql/param", "internal/sql/effort",
	"internal/sql/catalog", "internal/sql/shardkey", "internal/sql/exact", "internal/sql/planner",
	"internal/sql/globalindex", "internal/sql/placement", "internal/sql/reserved", "internal/topo/dbstate",
	"internal/api/presence", "internal/topo/durability", "internal/topo/leadership", "internal/topo/acl",
	"internal/security/privilege", "internal/redo", "internal/workflow", "internal/move", "internal/backup/cut",
	"internal/gateway/rewrite", "internal/gateway/overload", "internal/agent/lease", "internal/agent/suspend",
	"internal/control/doctor", "internal/deploy/spec", "internal/deploy/reconcile",
	"internal/orch/evidence", "internal/orch/analysis", "internal/orch/recovery", "internal/orch/decision",
	"internal/orch/policy", "internal/changes/undo", "internal/insight/blame", "internal/insight/rehearsal/compare",
}

// impureBelow lists packages below a pure one that are not pure themselves.
var impureBelow = []string{
	"internal/move/pause",
	"internal/workflow/run", "internal/workflow/workflowtest", "internal/move/copier", "internal/move/loader",
	"internal/move/extsort",
	"internal/move/tabledef", "internal/move/chunk", "internal/move/keycheck", "internal/move/external",
	"internal/move/deferred", "internal/move/objectdef",
	"internal/move/applier", "internal/move/diff", "internal/move/blockers", "internal/move/shadow",
	"internal/agent/lease/keeper", "internal/redo/newrows", "internal/redo/rowcheck", "internal/deploy/reconcile/loop",
}

// maxFileLines limits files. Functions have no limit: a long one that reads from top to bottom is
// easier to follow than its fragments.
const maxFileLines = 800

// layerOf returns the layer of a project package. Above those of internal/ come cmd and the
// operator, and then tests and examples.
func layerOf(pkg string) (int, bool) {
	if under(pkg, "cmd", "operator") {
		return len(layers), true
	}
	if under(pkg, "test", "examples") {
		return len(layers) + 1, true
	}
	rest, ok := strings.CutPrefix(pkg, "internal/")
	if !ok {
		return 0, false
	}
	first, _, _ := strings.Cut(rest, "/")
	for i, names := range layers {
		if slices.Contains(names, first) {
			return i, true
		}
	}
	return 0, false
}

func TestFewDirectories(t *testing.T) {
	const limit = 24
	if n := len(slices.Concat(layers...)); n > limit {
		t.Errorf("internal/ has %d directories, more than %d: put the new package below an existing one", n, limit)
	}
}

func TestImportDirection(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		from, ok := layerOf(f.pkg)
		if !ok {
			t.Errorf("%s: package %s has no layer: add it to layers", f.path, f.pkg)
			continue
		}
		for _, path := range f.imports() {
			pkg, ours := strings.CutPrefix(path, module+"/")
			if !ours {
				continue
			}
			to, _ := layerOf(pkg)
			// A test may start real servers and clusters through the packages below test/. The test
			// of a package between the API and the roles may also use the real callers among those.
			firstShared, _ := layerOf("internal/api")
			roleLayer, _ := layerOf(roles[0])
			isFixture := f.test && (under(pkg, "test") || from >= firstShared && to < roleLayer)
			if to > from && !isFixture {
				t.Errorf("%s imports %s of a higher layer (%d > %d)", f.path, pkg, to, from)
			}
			for _, r := range roles {
				if under(pkg, r) && under(f.pkg, roles...) && !under(f.pkg, r) {
					t.Errorf("%s: a role imports another role, %s", f.path, pkg)
				}
			}
		}
	}
}

func TestPurePackages(t *testing.T) {
	forbiddenImports := []string{
		"crypto/rand", "io/ioutil", "log", "log/slog", "math/rand", "math/rand/v2", "net", "net/http", "os",
		"os/exec", "os/signal",
		"sync/atomic", "syscall", "golang.org/x/sync/errgroup", "golang.org/x/sys/unix",
	}
	// One-time initialization and object pools are not observable state.
	allowedSync := []string{"Once", "OnceFunc", "OnceValue", "OnceValues", "Pool"}
	forbiddenTime := []string{
		"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Local",
	}
	tr := load(t)
	for _, f := range tr.files {
		if f.test || !under(f.pkg, pure...) || under(f.pkg, impureBelow...) {
			continue
		}
		for _, path := range f.imports() {
			if slices.Contains(forbiddenImports, path) {
				t.Errorf("%s: a pure package imports %s", f.path, path)
			}
		}
		f.selectors(func(pkg, name string, at token.Pos) {
			switch {
			case pkg == "time" && slices.Contains(forbiddenTime, name),
				pkg == "sync" && !slices.Contains(allowedSync, name),
				pkg == "context" && name == "AfterFunc":
				t.Errorf("%s: a pure package uses %s.%s", tr.at(at), pkg, name)
			}
		})
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if g, ok := n.(*ast.GoStmt); ok {
				t.Errorf("%s: a pure package starts a goroutine", tr.at(g.Pos()))
			}
			return true
		})
	}
}

// blankImports lists the allowed blank imports. All other dependencies are wired explicitly.
var blankImports = map[string]string{
	"embed":                          "makes //go:embed work for a string or byte slice",
	"github.com/go-sql-driver/mysql": "registers the driver with database/sql; tests only",
}

func TestNoHiddenWiring(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if f.generated {
			continue
		}
		for _, s := range f.ast.Imports {
			path := strings.Trim(s.Path.Value, `"`)
			if s.Name != nil && s.Name.Name == "_" && blankImports[path] == "" {
				t.Errorf("%s: blank import of %s", tr.at(s.Pos()), path)
			}
			if s.Name != nil && s.Name.Name == "." {
				t.Errorf("%s: dot import of %s", tr.at(s.Pos()), path)
			}
			if path == "github.com/go-sql-driver/mysql" && !f.test && !under(f.pkg, "test", "examples") {
				t.Errorf("%s: go-sql-driver is allowed only in tests and examples; use internal/mysql/client", f.path)
			}
		}
		for _, d := range f.ast.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv == nil && fn.Name.Name == "init" {
				t.Errorf("%s: init function", tr.at(fn.Pos()))
			}
		}
	}
}

// sleepExceptions maps the files that may call time.Sleep to the reason.
var sleepExceptions = map[string]string{}

func TestNoSleep(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		f.selectors(func(pkg, name string, at token.Pos) {
			if pkg == "time" && name == "Sleep" && sleepExceptions[f.path] == "" {
				t.Errorf("%s: time.Sleep: wait for the condition, for a timer with ctx, or use testenv.Bubble",
					tr.at(at))
			}
			if pkg == "testing/synctest" && name == "Test" && !strings.HasSuffix(f.pkg, "testenv") {
				t.Errorf("%s: synctest.Test runs on several processors: use testenv.Bubble", tr.at(at))
			}
		})
	}
}

// TestNoFieldOfAbsentMessage forbids reading a field directly from the result of a protobuf getter.
// A sender of another release may omit a nested message. Methods are safe on a nil message, but a
// field access panics.
func TestNoFieldOfAbsentMessage(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if f.generated || f.test {
			continue
		}
		methods := map[ast.Expr]bool{}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				methods[n.Fun] = true
			case *ast.SelectorExpr:
				call, ok := n.X.(*ast.CallExpr)
				if !ok || methods[n] {
					return true
				}
				if get, ok := call.Fun.(*ast.SelectorExpr); ok && len(call.Args) == 0 &&
					strings.HasPrefix(get.Sel.Name, "Get") {
					t.Errorf("%s: %s().%s: check that the message is not nil first",
						tr.at(n.Pos()), get.Sel.Name, n.Sel.Name)
				}
			}
			return true
		})
	}
}

// TestUnknownFactsAreChecked forbids discarding the second result of a fact's Get, which would
// treat an unknown value as its zero value.
func TestUnknownFactsAreChecked(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if f.generated || f.test {
			continue
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			as, ok := n.(*ast.AssignStmt)
			if !ok || len(as.Lhs) != 2 || len(as.Rhs) != 1 {
				return true
			}
			second, _ := as.Lhs[1].(*ast.Ident)
			call, _ := as.Rhs[0].(*ast.CallExpr)
			if second == nil || second.Name != "_" || call == nil || len(call.Args) > 0 {
				return true
			}
			if get, ok := call.Fun.(*ast.SelectorExpr); ok && get.Sel.Name == "Get" {
				t.Errorf("%s: the value may be unknown: check Get's second result, or use fact.Is or fact.Match; use "+
					"OrElse only where no decision depends on it", tr.at(as.Pos()))
			}
			return true
		})
	}
}

func TestNoMutableGlobals(t *testing.T) {
	tr := load(t)
	for pkg, files := range tr.packages() {
		if !under(pkg, "internal", "cmd", "operator") {
			continue
		}
		globals := map[string]bool{}
		for _, f := range files {
			for _, d := range f.ast.Decls {
				if g, ok := d.(*ast.GenDecl); ok && g.Tok == token.VAR {
					for _, s := range g.Specs {
						for _, n := range s.(*ast.ValueSpec).Names {
							globals[n.Name] = true
						}
					}
				}
			}
		}
		for _, f := range files {
			check := func(e ast.Expr) {
				id, ok := e.(*ast.Ident)
				if !ok || id.Name == "_" || !globals[id.Name] {
					return
				}
				// A local variable of the same name was declared inside a function; a global is
				// unresolved or at file level.
				if id.Obj == nil || f.ast.Scope.Lookup(id.Name) == id.Obj {
					t.Errorf("%s: assigns to the package variable %s", tr.at(id.Pos()), id.Name)
				}
			}
			ast.Inspect(f.ast, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.AssignStmt:
					if n.Tok != token.DEFINE {
						for _, e := range n.Lhs {
							check(e)
						}
					}
				case *ast.IncDecStmt:
					check(n.X)
				}
				return true
			})
		}
	}
}

func TestDocumented(t *testing.T) {
	tr := load(t)
	for pkg, files := range tr.packages() {
		if !slices.ContainsFunc(files, func(f file) bool { return f.ast.Doc != nil && len(f.ast.Doc.Text()) > 40 }) {
			t.Errorf("%s: no package comment: describe the package's purpose", pkg)
		}
		if files[0].ast.Name.Name == "main" {
			continue
		}
		for _, f := range files {
			for _, d := range f.ast.Decls {
				undocumented(d, func(name string, at token.Pos) {
					t.Errorf("%s: exported %s has no comment", tr.at(at), name)
				})
			}
		}
	}
}

// undocumented calls report for each exported name of a declaration without a comment of its own or
// of its group.
func undocumented(d ast.Decl, report func(name string, at token.Pos)) {
	switch d := d.(type) {
	case *ast.FuncDecl:
		if d.Name.IsExported() && d.Doc == nil && exportedReceiver(d) && !wellKnown[d.Name.Name] {
			report(d.Name.Name, d.Pos())
		}
	case *ast.GenDecl:
		for _, s := range d.Specs {
			switch s := s.(type) {
			case *ast.TypeSpec:
				if s.Name.IsExported() && s.Doc == nil && d.Doc == nil {
					report(s.Name.Name, s.Pos())
				}
			case *ast.ValueSpec:
				if s.Doc == nil && s.Comment == nil && d.Doc == nil && slices.ContainsFunc(s.Names,
					(*ast.Ident).IsExported) && len(d.Specs) == 1 {
					report(s.Names[0].Name, s.Pos())
				}
			}
		}
	}
}

// wellKnown lists methods whose meaning the standard library defines, so they need no comment.
var wellKnown = map[string]bool{
	"String": true, "Error": true, "Unwrap": true, "Is": true, "Close": true, "Len": true, "Less": true, "Swap": true,
	"Write": true, "Read": true, "ServeHTTP": true, "MarshalJSON": true, "UnmarshalJSON": true,
}

func exportedReceiver(d *ast.FuncDecl) bool {
	if d.Recv == nil {
		return true
	}
	e := d.Recv.List[0].Type
	for {
		switch x := e.(type) {
		case *ast.StarExpr:
			e = x.X
		case *ast.IndexExpr:
			e = x.X
		case *ast.IndexListExpr:
			e = x.X
		case *ast.Ident:
			return x.IsExported()
		default:
			return true
		}
	}
}

func TestSizes(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if f.generated {
			continue
		}
		if f.lines > maxFileLines {
			t.Errorf("%s has %d lines, more than %d: split it", f.path, f.lines, maxFileLines)
		}
	}
}

// TestSessionSize keeps the gateway's Session from absorbing every new kind of statement.
func TestSessionSize(t *testing.T) {
	const limit = 250
	methods := 0
	for _, f := range load(t).packages()["internal/gateway/session"] {
		for _, d := range f.ast.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if ok && fn.Recv != nil && types.ExprString(fn.Recv.List[0].Type) == "*Session" {
				methods++
			}
		}
	}
	if methods == 0 || methods >= limit {
		t.Errorf("Session has %d methods, want under %d: give a group of them a type of its own", methods, limit)
	}
}

// TestListedPackagesExist keeps a renamed package from silently escaping its rules.
func TestListedPackagesExist(t *testing.T) {
	packages := load(t).packages()
	for _, pkg := range slices.Concat(roles, pure, impureBelow) {
		if packages[pkg] == nil {
			t.Errorf("the rules list %s, which does not exist", pkg)
		}
	}
}

// TestReferenceNamesPackages verifies that the package reference lists every gateway package, since
// the gateway has the most.
func TestReferenceNamesPackages(t *testing.T) {
	tr := load(t)
	doc, err := os.ReadFile(filepath.Join(tr.root, "docs/design/packages.md"))
	if err != nil {
		t.Fatal(err)
	}
	for pkg := range tr.packages() {
		if name, ok := strings.CutPrefix(pkg, "internal/gateway/"); ok && !strings.Contains(string(doc), "`"+name+"`") {
			t.Errorf("docs/design/packages.md does not name %s", pkg)
		}
	}
}

func TestPackageNames(t *testing.T) {
	forbidden := []string{"base", "common", "helper", "helpers", "lib", "misc", "shared", "types", "util", "utils"}
	tr := load(t)
	for pkg := range tr.packages() {
		if slices.Contains(forbidden, filepath.Base(pkg)) {
			t.Errorf("%s: generic package name: name the package for its subject", pkg)
		}
	}
}

func TestNoUnfinishedMarkers(t *testing.T) {
	marks := regexp.MustCompile(`\b(TO` + `DO|FIX` + `ME|XX` + `X|HA` + `CK)\b`)
	tr := load(t)
	for _, f := range tr.files {
		if f.generated {
			continue
		}
		for _, g := range f.ast.Comments {
			if m := marks.FindString(g.Text()); m != "" {
				t.Errorf("%s: %s in a comment: finish it or open an issue", tr.at(g.Pos()), m)
			}
		}
	}
}

func TestDependenciesHaveReasons(t *testing.T) {
	root := load(t).root
	mod, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	operatorMod, err := os.ReadFile(filepath.Join(root, "operator/go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	mod = append(mod, operatorMod...)
	doc, err := os.ReadFile(filepath.Join(root, "docs/design/dependencies.md"))
	if err != nil {
		t.Fatal(err)
	}
	direct := directDependencies(load(t))
	for _, m := range regexp.MustCompile(`(?m)^\t(\S+) v\S+`).FindAllStringSubmatch(string(mod), -1) {
		path := m[1]
		used := slices.ContainsFunc(direct, func(p string) bool { return p == path || strings.HasPrefix(p, path+"/") })
		named := strings.Contains(string(doc), "`"+path+"`")
		if used && !named {
			t.Errorf("docs/design/dependencies.md does not explain why %s is needed", path)
		}
		if !used && named {
			t.Errorf("docs/design/dependencies.md names %s, which nothing imports", path)
		}
	}
}

// directDependencies returns the third-party packages that the project's files import.
func directDependencies(tr *tree) []string {
	seen := map[string]bool{}
	for _, f := range tr.files {
		for _, p := range f.imports() {
			if first, _, _ := strings.Cut(p, "/"); strings.Contains(first, ".") && !strings.HasPrefix(p, module) {
				seen[p] = true
			}
		}
	}
	var out []string
	for p := range seen {
		out = append(out, p)
	}
	slices.Sort(out)
	return out
}

func TestErrorCodesDocumented(t *testing.T) {
	tr := load(t)
	doc, err := os.ReadFile(filepath.Join(tr.root, "docs/errors.md"))
	if err != nil {
		t.Fatal(err)
	}
	code := regexp.MustCompile(`PLR[0-9]{4}\b`)
	for _, f := range tr.files {
		if f.test {
			continue
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
				for _, c := range code.FindAllString(lit.Value, -1) {
					if !strings.Contains(string(doc), c) {
						t.Errorf("%s: %s is not in docs/errors.md", tr.at(lit.Pos()), c)
					}
				}
			}
			return true
		})
	}
}

// TestNoKillByName requires processes to be killed by PID, because a name may match unrelated
// processes.
func TestNoKillByName(t *testing.T) {
	byName := regexp.MustCompile(`\b(p` + `kill|kill` + `all|skill)\b`)
	root := load(t).root
	var scripts []string
	for _, pattern := range []string{
		"Makefile", ".ci/*", "scripts/*", "test/*/*.sh", "test/*/*/*.sh", "examples/*/*.sh",
	} {
		found, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		scripts = append(scripts, found...)
	}
	if len(scripts) < 4 {
		t.Fatalf("only %d scripts found", len(scripts))
	}
	for _, s := range scripts {
		src, err := os.ReadFile(s)
		if err != nil {
			t.Fatal(err)
		}
		if m := byName.FindString(string(src)); m != "" {
			t.Errorf("%s uses %s", s, m)
		}
	}
	tr := load(t)
	for _, f := range tr.files {
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING && byName.MatchString(lit.Value) &&
				!under(f.pkg, "test/arch") {
				t.Errorf("%s uses %s", tr.at(lit.Pos()), fmt.Sprintf("%.60s", lit.Value))
			}
			return true
		})
	}
}

// TestTestsAreSeeded rejects the global generator of math/rand in tests, because PELORUS_SEED
// cannot repeat its choices.
func TestTestsAreSeeded(t *testing.T) {
	tr := load(t)
	for _, f := range tr.files {
		if !f.test && !under(f.pkg, "test") && !strings.HasSuffix(f.pkg, "test") {
			continue
		}
		f.selectors(func(pkg, name string, at token.Pos) {
			if strings.HasPrefix(pkg, "math/rand") && name != "Rand" && !strings.HasPrefix(name, "New") {
				t.Errorf("%s: rand.%s ignores the seed; use testenv.Rand", tr.at(at), name)
			}
		})
	}
}

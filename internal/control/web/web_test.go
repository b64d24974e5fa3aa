package web

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestBuildIsCurrent repeats the checksum that web/pack.mjs stores with each build.
func TestBuildIsCurrent(t *testing.T) {
	sources := os.DirFS("../../../web")
	paths := []string{"index.html", "pack.mjs", "package-lock.json", "vite.config.ts"}
	if err := fs.WalkDir(sources, "src", func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && !strings.HasPrefix(d.Name(), ".") {
			paths = append(paths, path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(paths)
	sum := sha256.New()
	for _, path := range paths {
		text, err := fs.ReadFile(sources, path)
		if err != nil {
			t.Fatal(err)
		}
		if path == "package-lock.json" && strings.Contains(string(text), `"resolved"`) {
			t.Error("web/package-lock.json contains registry addresses; web/.npmrc should prevent that")
		}
		fmt.Fprintf(sum, "%s %x\n", path, sha256.Sum256(text))
	}
	built, err := os.ReadFile("dist/sources.sha256")
	if err != nil || string(built) != fmt.Sprintf("%x\n", sum.Sum(nil)) {
		t.Errorf("internal/control/web/dist was not built from the sources in web; run `make console` (%v)", err)
	}
}

// TestFieldsStillExist fails if a protobuf field has changed or gone since the console was built.
// A new field needs no new build.
func TestFieldsStillExist(t *testing.T) {
	paths, _ := filepath.Glob("../../../proto/*/*/*/*.proto") // the pattern is valid
	declaration := regexp.MustCompile(`(?m)^(?:(?:message|enum) (\w+)| +([\w.<>, ]+ = \d+);)`)
	current := map[string]bool{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		owner := ""
		for _, m := range declaration.FindAllStringSubmatch(string(text), -1) {
			owner = cmp.Or(m[1], owner)
			current[owner+" "+m[2]+"\n"] = true
		}
	}
	built, err := os.ReadFile("dist/fields.txt")
	if err != nil || len(built) == 0 {
		t.Fatalf("the build lists no fields: %v", err)
	}
	for field := range strings.Lines(string(built)) {
		if !current[field] {
			t.Errorf("the console was built with %q, which has changed; run `make console`", strings.TrimSpace(field))
		}
	}
}

func get(path string, header ...string) *httptest.ResponseRecorder {
	mux, w, r := http.NewServeMux(), httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, path, nil)
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	Register(mux)
	mux.ServeHTTP(w, r)
	return w
}

func TestFiles(t *testing.T) {
	page := get("/")
	policy := page.Header().Get("Content-Security-Policy")
	if !strings.HasPrefix(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
		t.Errorf("the page has the policy %q", policy)
	}
	links := regexp.MustCompile(`(?:src|href)="([^"]*)"`).FindAllStringSubmatch(page.Body.String(), -1)
	if len(links) < 3 {
		t.Fatalf("the page lacks its script, style sheet or icon:\n%s", page.Body)
	}
	for _, link := range append(links, []string{"", "/console/licenses.txt"}) {
		plain, packed := get(link[1]), get(link[1], "Accept-Encoding", "gzip, br")
		if plain.Code != http.StatusOK || packed.Header().Get("Content-Encoding") != "gzip" ||
			plain.Body.Len() <= packed.Body.Len() {
			t.Errorf("%s: status %d, %d bytes, %d compressed", link[1], plain.Code, plain.Body.Len(), packed.Body.Len())
		}
		if w := get(link[1], "If-None-Match", plain.Header().Get("ETag")); w.Code != http.StatusNotModified {
			t.Errorf("%s: status %d for a cached copy", link[1], w.Code)
		}
		if w := get(link[1], "If-None-Match", page.Header().Get("ETag")); w.Code != http.StatusOK {
			t.Errorf("%s: status %d for an outdated copy", link[1], w.Code)
		}
	}
}

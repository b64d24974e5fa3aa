package arch

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"
)

const maxCommentColumns, maxCodeColumns, tabColumns = 100, 120, 4

// texts returns the handwritten Go files, protobuf files, scripts and documents by path.
func (tr *tree) texts(t *testing.T) map[string]string {
	t.Helper()
	var paths []string
	for _, f := range tr.files {
		if !f.generated {
			paths = append(paths, filepath.Join(tr.root, f.path))
		}
	}
	for _, pattern := range []string{
		"*.md", "docs/*.md", "docs/*/*.md", "proto/*/*/*/*.proto", "scripts/*", "Makefile",
	} {
		found, err := filepath.Glob(filepath.Join(tr.root, pattern))
		if err != nil || len(found) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		paths = append(paths, found...)
	}
	texts := map[string]string{}
	for _, path := range paths {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		texts[strings.TrimPrefix(path, tr.root+"/")] = string(b)
	}
	return texts
}

// TestLineLength exempts lines with a literal that cannot be wrapped: a raw string, or a long
// string without spaces.
func TestLineLength(t *testing.T) {
	tr := load(t)
	texts, unbreakable := tr.texts(t), regexp.MustCompile(`\S{60}`)
	for _, f := range tr.files {
		exempt := map[int]bool{}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if lit, ok := n.(*ast.BasicLit); ok && (lit.Value[0] == '`' || unbreakable.MatchString(lit.Value)) {
				for line := tr.fset.Position(lit.Pos()).Line; line <= tr.fset.Position(lit.End()).Line; line++ {
					exempt[line] = true
				}
			}
			return true
		})
		for i, line := range strings.Split(texts[f.path], "\n") {
			limit := maxCodeColumns
			// A marker for the operator's generator cannot be wrapped.
			if strings.HasPrefix(strings.TrimSpace(line), "//") && !strings.Contains(line, "// +kubebuilder:") {
				limit = maxCommentColumns
			}
			columns := utf8.RuneCountInString(line) + (tabColumns-1)*strings.Count(line, "\t")
			if columns > limit && !exempt[i+1] {
				t.Errorf("%s:%d has %d columns, more than %d", f.path, i+1, columns, limit)
			}
		}
	}
}

// rejectedWords maps patterns of nonstandard words to the terms to use instead.
var rejectedWords = map[string]string{
	`reign(s|ed|ing)?`:               "primary term, is primary",
	`debts?|owe[sd]?|owing`:          "required position, pending cleanup",
	`inheritance`:                    "promotion position",
	`famil(y|ies)`:                   "flavor",
	`hand-overs?|handovers?`:         "planned reparent",
	`dut(y|ies)`:                     "desired state",
	`doors?`:                         "account lock",
	`standstill|st(ands?|ood) still`: "pause, stall",
	`vitals`:                         "host health",
	`patience`:                       "timeout",
	`cure[sd]?`:                      "recovery action, hint",
	`mend(s|ed)?`:                    "repair",
	`scenes?`:                        "analysis context",
	`stirred`:                        "significant change",
	`rulings?`:                       "policy decision",
	`clearances?`:                    "acknowledgement",
	`wish(es)?`:                      "request",
	`way back|taken? back`:           "rollback, reverse replication",
	`leftovers|tidy`:                 "orphans, cleanup",
	`riders?`:                        "key range check",
	`seams?|mortal`:                  "failpoint",
	`bed|slaughter`:                  "fixture",
	`deeds?`:                         "side effects",
	`hoards?`:                        "retained memory",
	`resting`:                        "idle",
	`(no|some|any)body|whoever`:      "the name of the actor",
}

// keptNames matches names from other projects that contain a rejected word.
var keptNames = regexp.MustCompile("MetricFamil|font-family|mod tidy")

func TestStandardTerms(t *testing.T) {
	var patterns []string
	for pattern := range rejectedWords {
		patterns = append(patterns, pattern)
	}
	rejected := regexp.MustCompile(`^(` + strings.Join(patterns, "|") + `)$`)
	accepted := map[string]bool{} // matching every occurrence would take most of the time of lint
	word := regexp.MustCompile(`(?i:hand-over|way back|taken? back|st(ands?|ood) still)\b|[A-Z]?[a-z]+|[A-Z]+`)
	for path, text := range load(t).texts(t) {
		if path == "test/arch/style_test.go" {
			continue
		}
		// Line 0 is the file name.
		for i, line := range strings.Split(path+"\n"+text, "\n") {
			for _, w := range word.FindAllString(line, -1) {
				w = strings.ToLower(w)
				accepted[w] = accepted[w] || !rejected.MatchString(w)
				if accepted[w] || keptNames.MatchString(line) {
					continue
				}
				for pattern, term := range rejectedWords {
					if regexp.MustCompile(`^(` + pattern + `)$`).MatchString(w) {
						t.Errorf("%s:%d: replace %q with %s", path, i, w, term)
					}
				}
			}
		}
	}
}

// TestDocumentLinks checks relative links in documents, and references to the manual in all files.
func TestDocumentLinks(t *testing.T) {
	tr := load(t)
	link, reference := regexp.MustCompile(`\]\(([^):#]+)[)#]`), regexp.MustCompile(`docs/[\w/-]+\.md`)
	for path, text := range tr.texts(t) {
		targets := reference.FindAllString(text, -1)
		if strings.HasSuffix(path, ".md") {
			for _, m := range link.FindAllStringSubmatch(text, -1) {
				targets = append(targets, filepath.Join(filepath.Dir(path), m[1]))
			}
		}
		for _, target := range targets {
			if _, err := os.Stat(filepath.Join(tr.root, target)); err != nil {
				t.Errorf("%s refers to %s, which does not exist", path, target)
			}
		}
	}
}

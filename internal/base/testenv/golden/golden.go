// Package golden compares a test's output with a file that is kept in the repository. Running
// "go test PACKAGE -rewrite" replaces the files with the current output; review the difference.
package golden

import (
	"flag"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var rewrite = flag.Bool("rewrite", false, "replace golden files with the current output")

// Rewriting reports whether the test runs with -rewrite.
func Rewriting() bool { return *rewrite }

// Check fails the test unless the file at path contains exactly got. With -rewrite, it writes got
// to the file instead. A relative path starts at the test's package directory.
func Check(t testing.TB, path, got string) {
	t.Helper()
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v; run the test with -rewrite to create the file", err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s differs (-file +output); run the test with -rewrite to accept the output:\n%s", path, diff)
	}
}

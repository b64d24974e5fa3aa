// Package release reads the RELEASES file and builds released Pelorus binaries from the Git
// history, so that tests can mix old and new versions.
//
// It never fetches. If the history is missing, as in a shallow clone, the test is skipped, or fails
// if PELORUS_HISTORY is "required". One binary per release is cached in bin/, next to the other
// test binaries.
package release

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Release is a line of RELEASES.
type Release struct {
	// Version is MAJOR.MINOR.PATCH, Commit is the 40-digit hash of the released commit, and Date is
	// the release date.
	Version, Commit, Date string
}

// linePattern matches one line of RELEASES.
var linePattern = regexp.MustCompile(`^(\d+\.\d+\.\d+) ([0-9a-f]{40}) (\d{4}-\d{2}-\d{2})$`)

// versionFile declares the version of a commit, in a line that versionPattern matches.
const versionFile = "internal/base/version/version.go"

var versionPattern = regexp.MustCompile(`const Version = "(.*)"`)

// parse parses the content of RELEASES, which lists the oldest release first.
func parse(text string) ([]Release, error) {
	var out []Release
	for l := range strings.Lines(text) {
		m := linePattern.FindStringSubmatch(strings.TrimSpace(l))
		if m == nil {
			return nil, fmt.Errorf("RELEASES: the line %q is not VERSION COMMIT DATE", l)
		}
		out = append(out, Release{Version: m[1], Commit: m[2], Date: m[3]})
	}
	return out, nil
}

// All returns all releases, oldest first.
func All(t testing.TB) []Release {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(moduleRoot(t), "RELEASES"))
	if err != nil {
		t.Fatal(err)
	}
	all, err := parse(string(b))
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// Previous returns the last release, which is the only one that this tree can share a cluster with.
// It skips the test if nothing has been released.
func Previous(t testing.TB) Release {
	t.Helper()
	all := All(t)
	if len(all) == 0 {
		t.Skip("RELEASES names no release to upgrade from")
	}
	return all[len(all)-1]
}

// Binary returns the path of the release's pelorus binary, which it builds unless it is cached.
func (r Release) Binary(t testing.TB) string {
	t.Helper()
	r.requireHistory(t)
	path := filepath.Join(moduleRoot(t), "bin", "pelorus-"+r.Version+"-"+r.Commit[:12])
	if _, err := os.Stat(path); err == nil {
		return path
	}
	if err := r.build(moduleRoot(t), t.TempDir(), path); err != nil {
		t.Fatalf("build release %s: %v", r.Version, err)
	}
	return path
}

// File returns the content of a file at the release's commit.
func (r Release) File(t testing.TB, name string) string {
	t.Helper()
	r.requireHistory(t)
	out, err := git(moduleRoot(t), "show", r.Commit+":"+name)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func (r Release) requireHistory(t testing.TB) {
	t.Helper()
	_, err := git(moduleRoot(t), "cat-file", "-e", r.Commit+"^{commit}")
	if err == nil {
		return
	}
	reason := fmt.Sprintf("release %s is not in the history of this clone (run `git fetch --unshallow`): %v",
		r.Version, err)
	if os.Getenv("PELORUS_HISTORY") == "required" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// build builds the release in the empty directory source. It installs the binary atomically,
// because other tests may be looking for it.
func (r Release) build(root, source, path string) error {
	archive, err := git(root, "archive", r.Commit)
	if err != nil {
		return err
	}
	tar := exec.Command("tar", "-x", "-C", source)
	tar.Stdin = bytes.NewReader(archive)
	if out, err := tar.CombinedOutput(); err != nil {
		return fmt.Errorf("unpack the source: %w\n%s", err, out)
	}
	if err := r.stampVersion(filepath.Join(source, versionFile)); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	unfinished := fmt.Sprintf("%s.%d", path, os.Getpid())
	// The compiler flags come from GOFLAGS, as for this tree, so that both share the build cache.
	// The Makefile sets -trimpath there, which keeps the directory out of the cache's keys.
	cmd := exec.Command("go", "build", "-buildvcs=false", "-o", unfinished, "./cmd/pelorus")
	cmd.Dir = source
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build in %s: %w\n%s", source, err, out)
	}
	return os.Rename(unfinished, path)
}

// stampVersion makes the source file at path declare the release's version. The commit of an oldest
// release that was never published can declare a later one; see "Changing a format" in
// CONTRIBUTING.md.
func (r Release) stampVersion(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !versionPattern.Match(text) {
		return fmt.Errorf("%s declares no version", versionFile)
	}
	return os.WriteFile(path, versionPattern.ReplaceAll(text, fmt.Appendf(nil, "const Version = %q", r.Version)), 0o644)
}

func git(root string, args ...string) ([]byte, error) {
	cmd := exec.Command("git", append([]string{"-C", root}, args...)...)
	var errOut bytes.Buffer
	cmd.Stderr = &errOut
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(errOut.String()))
	}
	return out, nil
}

// moduleRoot returns the module's directory.
func moduleRoot(t testing.TB) string {
	t.Helper()
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		t.Fatalf("find the module's directory: %v", err)
	}
	return strings.TrimSpace(string(out))
}

// Package release reads the RELEASES file and builds released Pelorus binaries from the Git
// history, so that tests can mix old and new versions.
//
// It never fetches. If the history is missing, as in a shallow clone, the test is skipped, or fails
// if PELORUS_HISTORY is "required". One binary per release is cached in bin/, next to the other
// test binaries.
package release

import (
	"bytes"
	"errors"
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
	if len(out) == 0 {
		return nil, errors.New("RELEASES names no release")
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

// Previous returns the latest release, from which this tree must support upgrades.
func Previous(t testing.TB) Release {
	t.Helper()
	all := All(t)
	return all[len(all)-1]
}

// Binary returns the path of the release's pelorus binary. If it is not cached, building it takes
// about a minute.
func (r Release) Binary(t testing.TB) string {
	t.Helper()
	r.requireHistory(t)
	path := filepath.Join(moduleRoot(t), "bin", "pelorus-"+r.Version+"-"+r.Commit[:12])
	if _, err := os.Stat(path); err == nil {
		return path
	}
	if err := r.build(moduleRoot(t), path); err != nil {
		t.Fatal(err)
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

// build builds the release in a temporary directory. It installs the binary atomically, because
// other tests may be looking for it.
func (r Release) build(root, path string) error {
	tree, err := os.MkdirTemp("", "pelorus-release-")
	if err != nil {
		return fmt.Errorf("build release %s: %w", r.Version, err)
	}
	defer os.RemoveAll(tree)
	tar, err := git(root, "archive", r.Commit)
	if err != nil {
		return err
	}
	unpack := exec.Command("tar", "-x", "-C", tree)
	unpack.Stdin = bytes.NewReader(tar)
	if out, err := unpack.CombinedOutput(); err != nil {
		return fmt.Errorf("unpack release %s: %w\n%s", r.Version, err, out)
	}
	binary := filepath.Join(tree, "pelorus")
	cmd := exec.Command("go", "build", "-buildvcs=false", "-o", binary, "./cmd/pelorus")
	cmd.Dir = tree
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build release %s: %w\n%s", r.Version, err, out)
	}
	return installBinary(binary, path)
}

// installBinary copies a binary to path atomically.
func installBinary(binary, path string) error {
	b, err := os.ReadFile(binary)
	if err != nil {
		return fmt.Errorf("install release binary: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("install release binary: %w", err)
	}
	f, err := os.CreateTemp(filepath.Dir(path), "release-*")
	if err != nil {
		return fmt.Errorf("install release binary: %w", err)
	}
	defer os.Remove(f.Name()) // no effect after a successful rename
	_, err = f.Write(b)
	err = errors.Join(err, f.Chmod(0o755), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("install release binary: %w", err)
	}
	return nil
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

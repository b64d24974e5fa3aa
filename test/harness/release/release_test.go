package release

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

func TestParse(t *testing.T) {
	const commit = "0123456789012345678901234567890123456789"
	for _, bad := range []string{
		"1.3 " + commit + " 2026-01-02\n", "1.3.0 " + commit[1:] + " 2026-01-02\n", "1.3.0 " + commit + "\n",
		"1.3.0 " + commit + " 2026-01-02\n\n",
	} {
		if got, err := parse(bad); err == nil {
			t.Errorf("%q is read as %v", bad, got)
		}
	}
	got, err := parse("1.3.0 " + commit + " 2026-01-02\n1.4.0 " + commit + " 2026-02-03\n")
	want := []Release{{"1.3.0", commit, "2026-01-02"}, {"1.4.0", commit, "2026-02-03"}}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v, want %v", got, err, want)
	}
}

// TestReleases checks that versions increase, that this tree's version is the highest, and that
// each commit declares the version listed for it. Before 1.0, the only release may be a commit of
// this tree's version, which has changed a format.
func TestReleases(t *testing.T) {
	last := ""
	all := All(t)
	for _, r := range all {
		if sortKey(r.Version) <= sortKey(last) {
			t.Errorf("release %s comes after %s", r.Version, last)
		}
		declared := versionPattern.FindStringSubmatch(r.File(t, versionFile))[1]
		isMovedForward := len(all) == 1 && upgrade.Own().Major == 0 && declared == version.Version
		if declared != r.Version && !isMovedForward {
			t.Errorf("the commit of release %s declares version %s", r.Version, declared)
		}
		last = r.Version
	}
	if sortKey(version.Version) <= sortKey(last) {
		t.Errorf("this tree has version %s, but %s is already released", version.Version, last)
	}
	if err := upgrade.Admit(upgrade.Own(), upgrade.OfRelease(last)); err != nil {
		t.Errorf("a cluster of the last release cannot be upgraded to this tree: %v", err)
	}
}

// sortKey pads a version so that versions compare correctly as strings.
func sortKey(v string) string {
	var out strings.Builder
	for part := range strings.SplitSeq(v, ".") {
		fmt.Fprintf(&out, "%6s.", part)
	}
	return out.String()
}

// Package upgrade makes the decisions about the cluster version: which binaries may run, which
// features they may use, and when the version may advance. Package topo/clusterversion stores and
// watches it. See docs/design/cluster-version.md.
package upgrade

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Version is a cluster version. It has no patch number, because a patch release changes no format
// and no protocol.
type Version struct{ Major, Minor uint16 }

// String returns MAJOR.MINOR.
func (v Version) String() string { return fmt.Sprintf("%d.%d", v.Major, v.Minor) }

// Before reports whether v is older than other.
func (v Version) Before(other Version) bool {
	return cmp.Or(cmp.Compare(v.Major, other.Major), cmp.Compare(v.Minor, other.Minor)) < 0
}

// Oldest returns the oldest cluster version in which a binary of version v runs. The first release
// of a new major version must add a case here for the last release of the one before.
func (v Version) Oldest() Version {
	if v.Minor == 0 {
		return v
	}
	return Version{v.Major, v.Minor - 1}
}

// Parse reads MAJOR.MINOR, or the result of Version.Record. Any other text, including the empty
// one, gives an unknown version.
func Parse(text string) fact.Fact[Version] {
	text, _, _ = strings.Cut(text, formatSeparator)
	majorText, minorText, _ := strings.Cut(text, ".")
	major, majorErr := strconv.ParseUint(majorText, 10, 16)
	minor, minorErr := strconv.ParseUint(minorText, 10, 16)
	if majorErr != nil || minorErr != nil {
		return fact.Fact[Version]{}
	}
	return fact.Known(Version{uint16(major), uint16(minor)}, time.Time{}, "")
}

// OfRelease returns the version of a release such as 1.2.1.
func OfRelease(release string) fact.Fact[Version] {
	patch := strings.LastIndexByte(release, '.')
	return Parse(release[:max(patch, 0)])
}

// Own returns the version of this binary.
func Own() Version {
	v, ok := OfRelease(version.Version).Get()
	if !ok {
		panic("version.Version is not MAJOR.MINOR.PATCH")
	}
	return v
}

// Admit returns errcode.BinaryTooOld or errcode.BinaryTooNew unless a binary may run in a cluster.
func Admit(binary Version, cluster fact.Fact[Version]) error {
	v, known := cluster.Get()
	switch {
	case !known:
		// A new cluster has no version until a control node has started, and the loss of one record
		// must not stop every process. No feature is active meanwhile.
		return nil
	case binary.Before(v):
		return errcode.New(errcode.BinaryTooOld, binary, v)
	case v.Before(binary.Oldest()):
		return errcode.New(errcode.BinaryTooNew, binary, v)
	}
	return nil
}

// Restore decides about restoring a backup that was taken at version archived. It returns the
// version that the cluster has after a restore of the whole cluster, which a restore of single
// keyspaces ignores.
func Restore(binary Version, cluster, archived fact.Fact[Version], wholeCluster bool) (Version, error) {
	v, known := archived.Get()
	if !known {
		// The cluster was created for this restore, so its own version says nothing about the data.
		return binary.Oldest(), nil
	}
	if err := (Feature{Name: "restoring this backup", Since: v}).Require(cluster); err != nil {
		return v, err
	}
	if wholeCluster {
		return v, Admit(binary, archived)
	}
	return v, nil
}

package upgrade

import (
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Feature is a format, protocol or behavior that the previous release cannot handle.
type Feature struct {
	// Name is the subject of the sentence "... needs cluster version 0.4".
	Name string
	// Since is the version of the release that introduces the feature.
	Since Version
}

// RestoreOfLookupPlacement makes the copy of such a table unsharded. An older control node that
// took the workflow over would give the copy the lookup vindex, which does not lead to its rows.
var RestoreOfLookupPlacement = Feature{Name: "restoring a table that a lookup vindex places", Since: Version{0, 5}}

// Features lists the features that some cluster may lack. Before release 1.0, a changed format gets
// a new oldest release instead; see docs/design/cluster-version.md.
// Declare each as a variable in this file, and delete it, with its checks, once Own().Oldest() has
// reached its version.
func Features() []Feature { return []Feature{RestoreOfLookupPlacement} }

// Active reports whether a cluster may use the feature. It may not while its version is unknown.
func (f Feature) Active(cluster fact.Fact[Version]) bool {
	v, known := cluster.Get()
	return known && !v.Before(f.Since)
}

// Require returns errcode.NotFinalized unless the feature is active.
func (f Feature) Require(cluster fact.Fact[Version]) error {
	if f.Active(cluster) {
		return nil
	}
	return errcode.New(errcode.NotFinalized, f.Name, f.Since, Describe(cluster))
}

// Describe returns a version as text, or "unknown".
func Describe(v fact.Fact[Version]) string { return fact.Map(v, Version.String).OrElse("unknown") }

package spec

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
)

// Fulfills reports whether an instance, as its provider reports it, is as it was assigned.
func Fulfills(reported, assigned *specv1.Instance) bool {
	if reported == nil || reported.GetState() != assigned.GetState() {
		return false
	}
	runs := assigned.GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING
	return !runs || len(Differences(reported.GetSettings(), assigned.GetSettings())) == 0
}

// Differences describes the settings in want that have lacks, such as "release 0.4.1". It compares
// only the fields that this release knows, so that a newer peer's field causes no restart.
func Differences(have, want *specv1.Settings) []string {
	var out []string
	differs := func(have, want string) bool { return want != "" && have != want }
	if differs(have.GetRelease(), want.GetRelease()) {
		out = append(out, "release "+want.GetRelease())
	}
	if differs(have.GetRevision(), want.GetRevision()) {
		out = append(out, "revision "+want.GetRevision())
	}
	if server := want.GetServer(); differs(have.GetServer().GetSeries(), server.GetSeries()) {
		out = append(out, server.GetFlavor()+" "+server.GetSeries())
	}
	if !slices.Equal(have.GetServerOptions(), want.GetServerOptions()) {
		out = append(out, "new server options")
	}
	if have.GetBackupUrl() != want.GetBackupUrl() {
		out = append(out, "new backup storage")
	}
	return out
}

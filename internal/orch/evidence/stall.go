package evidence

import tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"

// StallReason describes how a tablet's server is stalled. It returns "" if the agent reports no
// stall.
func StallReason(status *tabletv1.FullStatus) string {
	switch status.GetServer().GetStall() {
	case tabletv1.Stall_STALL_HUNG:
		return "its server is hung"
	case tabletv1.Stall_STALL_DISK:
		return "its disk is stalled"
	case tabletv1.Stall_STALL_COMMIT:
		return "its server cannot commit"
	default:
		return ""
	}
}

// ServerDown reports whether a tablet's server is known to be stopped or still starting. A server
// that runs but does not respond is not down, because it may still commit.
func ServerDown(status *tabletv1.FullStatus) bool {
	sv := orEmpty(status.GetServer())
	unresponsive := sv.Responding != nil && !sv.GetResponding()
	stopped := sv.Running != nil && !sv.GetRunning()
	return unresponsive && (stopped || sv.GetStarting())
}

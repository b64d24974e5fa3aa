package fitness

import (
	"slices"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// Unfit reports whether a status shows a replica that a failover can neither promote nor fetch
// transactions from.
func Unfit(s *tabletv1.FullStatus) bool {
	return s.GetFitness().GetSettings() != "" || s.GetFitness().GetDivergence() != "" ||
		s.GetReplication().GetDelay().AsDuration() > 0
}

// WithholdAcks decides whether an unfit replica withholds its semi-sync ACKs, given whether it does
// so now. A transaction that only it has acknowledged would block a failover, so it leaves the ACKs
// to fit replicas for as long as they send them. ackers holds the statuses of the other semi-sync
// replicas. The status of an unreachable agent is nil.
func WithholdAcks(withholding bool, own, primary *tabletv1.FullStatus, ackers []*tabletv1.FullStatus) bool {
	available := func(s *tabletv1.FullStatus) bool { return s.GetServer().GetResponding() && !Unfit(s) }
	ss := primary.GetSemiSync()
	if !slices.ContainsFunc(ackers, available) || ss.GetWaitingForAck() {
		return false
	}
	if ss == nil || ss.Clients == nil { // the primary may have failed, which must not change anything
		return withholding
	}
	if withholding {
		return ss.GetClients() > 0
	}
	// With a stopped applier or several channels, the agent cannot restart the receiver to resume.
	_, severalChannels := own.GetUnknowns()["replication"]
	if severalChannels || own.GetReplication().GetApplier() != "Yes" {
		return false
	}
	return ss.GetSourceEnabled() && ss.GetClients() > 1 &&
		slices.ContainsFunc(ackers, func(s *tabletv1.FullStatus) bool {
			return available(s) && s.GetSemiSync().GetReplicaActive() && s.GetReplication().GetReceiver() == "Yes"
		})
}

package evidence

import (
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// SignificantChange reports whether two consecutive reports differ in a way that needs immediate
// analysis, such as in liveness, writability or replication state. Constantly changing values, such
// as positions, wait for the next analysis pass.
func SignificantChange(before, now *tabletv1.FullStatus) bool {
	if (before == nil) != (now == nil) {
		return true
	}
	return significantFieldsOf(before) != significantFieldsOf(now)
}

// significantFields holds the fields that SignificantChange compares. Absent fields read as zero,
// which is safe because the comparison only triggers an analysis.
type significantFields struct {
	running, responding, starting, readOnly, fenced bool
	configured, keptStopped                         bool
	receiver, applier                               string
	ioErrno, sqlErrno                               uint32
	pid                                             uint32
	term, primaryTerm                               uint64
	stall                                           tabletv1.Stall
	leaseHeld                                       bool
}

func significantFieldsOf(m *tabletv1.FullStatus) significantFields {
	s, r := m.GetServer(), m.GetReplication()
	return significantFields{
		running: s.GetRunning(), responding: s.GetResponding(), starting: s.GetStarting(), readOnly: s.GetReadOnly(),
		fenced:     m.GetFenced(),
		configured: r.GetConfigured(), keptStopped: r.GetKeptStopped(),
		receiver: r.GetReceiver(), applier: r.GetApplier(),
		ioErrno: r.GetLastIoErrno(), sqlErrno: r.GetLastSqlErrno(), pid: s.GetPid(), term: m.GetTerm(),
		primaryTerm: m.GetPrimaryTerm(),
		stall:       s.GetStall(),
		leaseHeld:   m.GetLease().GetHeld(),
	}
}

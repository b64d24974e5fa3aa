package overload

import (
	"cmp"
	"slices"
	"time"
)

const (
	// reportTime is how long a flow stays in the report after its last statement was shed.
	reportTime = 5 * time.Minute
	// maxReportedFlows bounds a report.
	maxReportedFlows = 20
)

// shedCount counts the statements that were shed in one overload, which a pause of reportTime ends.
type shedCount struct {
	count uint64
	last  time.Time
}

func (s *shedCount) add(now time.Time) { *s = shedCount{s.at(now).count + 1, now} }

// at returns s, or the zero value if its overload has ended.
func (s *shedCount) at(now time.Time) shedCount {
	if now.Sub(s.last) > reportTime {
		return shedCount{}
	}
	return *s
}

// Report describes a controller's work for the operator.
type Report struct {
	// Shed and Queued count statements since the controller was created.
	Shed, Queued uint64
	Waiting      int
	// RecentlyShed counts statements since the last five minutes without shedding. LastShed is zero
	// if there were none.
	RecentlyShed uint64
	LastShed     time.Time
	// Flows lists up to 20 flows that have statements now, or were shed in the last five minutes.
	// The one that asks for the most time of the server comes first.
	Flows []FlowReport
}

// FlowReport is one flow of a Report. For transactions whose cost is mostly that of a follow-up, it
// has the digest and the text of the follow-up.
type FlowReport struct {
	Flow
	Text                    string
	Running, Waiting, Limit int
	// Shed and LastShed are like RecentlyShed and LastShed of a Report.
	Shed     uint64
	LastShed time.Time
	// Cost is how long a statement has lately held its connection, or 0 if none has run.
	Cost time.Duration

	mostlyWaits bool
}

// Report returns the current state.
func (c *Controller) Report(now time.Time) Report {
	total := c.recent.at(now)
	r := Report{Shed: c.shed, Queued: c.queued, Waiting: c.waiting, RecentlyShed: total.count, LastShed: total.last}
	for _, f := range c.flows {
		shed := f.recent.at(now)
		// A follow-up is reported in the flow of its transaction.
		if f.IsFollowUp || f.isIdle() && shed.count == 0 {
			continue
		}
		name, text := f.Flow, f.text
		if cmp.Or(shed.last, now).Sub(f.culprit.at) < lossMemory || f.heldUp > 0 {
			name.Digest, text = f.culprit.digest, f.culprit.text
		}
		size := f.size
		if f.isShared {
			size = min(size, c.shared.size)
		}
		r.Flows = append(r.Flows, FlowReport{
			Flow: name, Text: text, Running: max(0, f.running-f.heldUp), Waiting: len(f.queue) + f.heldUp,
			Limit: size, Shed: shed.count, LastShed: shed.last, Cost: f.currentCost(now),
			mostlyWaits: f.mostlyWaits() && f.heldUp == 0,
		})
	}
	slices.SortFunc(r.Flows, func(a, b FlowReport) int {
		return cmp.Or(cmp.Compare(b.demand(), a.demand()), cmp.Compare(b.Shed, a.Shed), cmp.Compare(a.Digest, b.Digest))
	})
	r.Flows = r.Flows[:min(len(r.Flows), maxReportedFlows)]
	return r
}

// OnlyWaits reports whether the flow neither keeps the server busy nor is shed.
func (f FlowReport) OnlyWaits() bool { return f.mostlyWaits && f.Shed == 0 }

// demand is the time for which the flow's statements ask. Those that merely wait have
// none, or an idle transaction would be named as the cause of every overload.
func (f FlowReport) demand() time.Duration {
	if f.OnlyWaits() {
		return 0
	}
	return time.Duration(max(1, f.Running+f.Waiting)) * min(f.Cost, time.Second)
}

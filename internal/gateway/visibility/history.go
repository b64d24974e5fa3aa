package visibility

import (
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// probe is the result of redo.Probe.
type probe struct {
	ended             time.Time
	records, receipts []footprint.Footprint
	// highest is the highest number of a receipt that this or an earlier probe has seen.
	highest uint64
	// hasFailed is true if the probe shows nothing, and lacksReceipts if it has only the newest.
	hasFailed, lacksReceipts bool
}

func parseProbe(rows [][]string, above uint64) probe {
	p := probe{highest: above}
	var next uint64 // stays 0 unless the server is a primary
	for _, row := range rows {
		if len(row) != 3 {
			return probe{hasFailed: true}
		}
		number, _ := strconv.ParseUint(row[1], 10, 64) // 0 if it is no number
		switch row[0] {
		case redo.ProbeServer:
			// The commits of a former primary's successor leave no receipts with its server_id.
			if row[2] == "0" || row[2] == "OFF" {
				next = number
			}
		case redo.ProbeRecord:
			p.records = append(p.records, footprint.Parse(row[2]))
		case redo.ProbeReceipt:
			p.receipts = append(p.receipts, footprint.Parse(row[2]))
			p.highest = max(p.highest, number)
		}
	}
	// After a restart with an earlier time, old receipts would hide the new ones.
	if next <= p.highest {
		return probe{hasFailed: true}
	}
	p.lacksReceipts = len(p.receipts) >= redo.KeptReceipts
	return p
}

func (p *probe) isEmpty() bool { return !p.hasFailed && len(p.records)+len(p.receipts) == 0 }

func (p *probe) size() int { return 1 + len(p.records) + len(p.receipts) }

// history has the recent probes of one server, in their order.
type history struct {
	probes    []probe
	size      int
	highest   uint64 // of the last probe
	isTrimmed bool
}

func (h *history) add(p probe) {
	h.highest = p.highest
	// The first of several empty probes stands for them all.
	if n := len(h.probes); n > 0 && h.probes[n-1].isEmpty() && p.isEmpty() {
		return
	}
	h.probes = append(h.probes, p)
	h.size += p.size()
	for h.size > maxHistory && len(h.probes) > 1 {
		h.size -= h.probes[0].size()
		h.probes[0] = probe{}
		h.probes = h.probes[1:]
		h.isTrimmed = true
	}
}

// hasSuspect reports whether a transaction that matches may have had a record on the server at some
// moment between began and the last probe.
//
// Such a record is in the last probe before began, or was saved later. A later one either is still
// there, or has become a receipt. That receipt has got its number after the earlier probe, so it is
// above all that the probe has seen.
func (h *history) hasSuspect(began time.Time, matches func(footprint.Footprint) bool) bool {
	for _, p := range slices.Backward(h.probes) {
		if p.hasFailed || slices.ContainsFunc(p.records, matches) {
			return true
		}
		if p.ended.Before(began) {
			return false
		}
		if p.lacksReceipts || slices.ContainsFunc(p.receipts, matches) {
			return true
		}
	}
	// Only a history that has lost nothing goes back to the server's first receipt.
	return h.isTrimmed || len(h.probes) == 0
}

// isCommitting reports whether the last probe has a record that matches.
func (h *history) isCommitting(matches func(footprint.Footprint) bool) bool {
	return len(h.probes) > 0 && slices.ContainsFunc(h.probes[len(h.probes)-1].records, matches)
}

// hasSeen reports whether a probe since some time has had a transaction that matches.
func (h *history) hasSeen(since time.Time, matches func(footprint.Footprint) bool) bool {
	for _, p := range slices.Backward(h.probes) {
		if p.ended.Before(since) {
			break
		}
		if p.hasFailed || slices.ContainsFunc(p.records, matches) || slices.ContainsFunc(p.receipts, matches) {
			return true
		}
	}
	return false
}

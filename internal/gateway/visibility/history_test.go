package visibility

import (
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// TestHistoryHasEverySuspect runs a model of one server, whose participants get their receipts'
// numbers in one order and commit in another. A transaction is a suspect if it had a record at any
// time since a read began, and is none if it had ended before the probe that preceded the read.
func TestHistoryHasEverySuspect(t *testing.T) {
	type participant struct{ savedAt, number, endedAt int }
	rng := testenv.Rand(t)
	for range 500 {
		const steps = 40
		var h history
		all := make([]participant, 8)
		began := 1 + rng.IntN(steps-1)
		preceding := 0
		for now := 1; now <= steps; now++ {
			switch p := &all[rng.IntN(len(all))]; {
			case now == steps || rng.IntN(5) == 0:
				rows := [][]string{{redo.ProbeServer, strconv.Itoa(now), "OFF"}}
				for id, p := range all {
					written := footprint.Footprint{strconv.Itoa(id): footprint.Everything()}.String()
					if p.savedAt > 0 && p.endedAt == 0 {
						rows = append(rows, []string{redo.ProbeRecord, "0", written})
					} else if uint64(p.number) > h.highest {
						rows = append(rows, []string{redo.ProbeReceipt, strconv.Itoa(p.number), written})
					}
				}
				result := parseProbe(rows, h.highest)
				result.ended = time.Unix(int64(now), 0)
				h.add(result)
				if now < began {
					preceding = now
				}
			case p.savedAt == 0:
				p.savedAt = now
			case p.number == 0:
				p.number = now
			case p.endedAt == 0:
				p.endedAt = now
			}
		}
		for id, p := range all {
			isSuspect := h.hasSuspect(time.Unix(int64(began), 0), func(f footprint.Footprint) bool {
				return f.Touches(strconv.Itoa(id), footprint.Everything())
			})
			overlaps := p.savedAt > 0 && (p.endedAt == 0 || p.endedAt >= began)
			precedes := p.savedAt == 0 || p.endedAt > 0 && p.endedAt < preceding
			if overlaps && !isSuspect || precedes && isSuspect {
				t.Fatalf("%+v with a read from %d: suspect is %t", p, began, isSuspect)
			}
		}
	}
}

func TestUnusableProbes(t *testing.T) {
	for name, rows := range map[string][][]string{
		"no answer":             nil,
		"former primary":        {{redo.ProbeServer, "9", "ON"}},
		"receipt of the future": {{redo.ProbeServer, "9", "OFF"}, {redo.ProbeReceipt, "12", ""}},
	} {
		var h history
		h.add(parseProbe(rows, 0))
		if !h.hasSuspect(time.Time{}, func(footprint.Footprint) bool { return false }) {
			t.Errorf("%s: the read counts as whole", name)
		}
	}
}

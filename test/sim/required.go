package sim

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// unknownPosition is the stored form of an unknown required position, and the prefix of an inexact
// one.
const unknownPosition = "?"

// requiredPosition bounds the transactions that a replica may have acknowledged and then lost. See
// repl.PositionStore.
type requiredPosition struct {
	stored string
	term   uint64
}

// unmetPosition returns the position that the server must still reach, "" if there is none, or nil
// if that is unknown.
func (a *agent) unmetPosition() *string {
	if a.disk.required.stored == "" {
		return new("")
	}
	s := a.server()
	return repl.UnmetPosition(a.disk.required.stored,
		repl.Progress{Received: new(s.receivedText()), Applied: new(s.position())})
}

// requiredBound returns the required position, or "" if there is none or it is unknown.
func (a *agent) requiredBound() string {
	return strings.TrimPrefix(a.disk.required.stored, unknownPosition)
}

// checkRelayLog records that a reboot of the host may have truncated the relay log.
func (a *agent) checkRelayLog(primary bool) {
	if a.tab.rebooted && a.server().source != nil {
		a.disk.required = requiredPosition{unknownPosition, a.disk.term}
		if in := a.view.shard.GetPromotionPosition(); primary && in.GetTerm() == a.view.shard.GetTerm() {
			a.disk.required.stored += in.GetPosition()
		}
	}
	a.tab.rebooted = false
}

// updateRequiredPosition bounds an unknown required position by the source's position, and clears
// one that the replica has reached.
func (a *agent) updateRequiredPosition(p *engine.Proc, src *tablet) {
	r, s := &a.disk.required, a.server()
	if r.stored == unknownPosition && (s.receiver.stream != nil || s.receiver.text == errPurged.Error()) {
		at, err := engine.Call(p, src.server.Actor, queryTimeout, func(*engine.Proc) (string, error) {
			return src.server.position(), nil
		})
		if err == nil {
			*r = requiredPosition{unknownPosition + at, a.disk.term}
		}
	}
	if unmet := a.unmetPosition(); unmet != nil && *unmet == "" || s.lastTerm() > r.term {
		*r = requiredPosition{}
	}
}

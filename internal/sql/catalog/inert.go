package catalog

import "strings"

// No session can keep a server from firing a trigger. The servers' copy of a trigger that gateways
// run is therefore inert: its body is inside a loop that never starts. The servers still check the
// body, and keep the trigger with its table. See docs/design/stored-code.md.

// InertPrefix and InertSuffix enclose the body of an inert trigger.
const (
	InertPrefix = "pelorus_gateway: WHILE FALSE DO "
	InertSuffix = "; END WHILE"
)

// CutInert returns the original of a trigger's body, and whether the body is inert.
func CutInert(body string) (original string, isInert bool) {
	inner, hasPrefix := strings.CutPrefix(body, InertPrefix)
	inner, hasSuffix := strings.CutSuffix(inner, InertSuffix)
	if hasPrefix && hasSuffix {
		return inner, true
	}
	return body, false
}

// AddTrigger appends a trigger, with the body that the servers have, to the list in which it belongs.
func (t *Table) AddTrigger(trigger Trigger) {
	var isInert bool
	if trigger.Body, isInert = CutInert(trigger.Body); isInert {
		t.GatewayTriggers = append(t.GatewayTriggers, trigger)
	} else {
		t.Triggers = append(t.Triggers, trigger)
	}
}

// AllTriggers returns the triggers that servers fire, followed by those that gateways fire.
func (t *Table) AllTriggers() []Trigger {
	if len(t.GatewayTriggers) == 0 {
		return t.Triggers
	}
	return append(t.Triggers[:len(t.Triggers):len(t.Triggers)], t.GatewayTriggers...)
}

// FiresInGateway reports whether gateways fire a trigger of t, which may be nil, for an event.
func (t *Table) FiresInGateway(event string) bool {
	for _, version := range t.Versions() {
		for i := range version.GatewayTriggers {
			if version.GatewayTriggers[i].Event == event {
				return true
			}
		}
	}
	return false
}

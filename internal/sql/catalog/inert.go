package catalog

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// No session can keep a server from firing a trigger. The servers' copy of a trigger that gateways
// run is therefore inert: its body is inside a loop that never reaches it. The servers still check
// the body, and keep the trigger with its table. See docs/design/stored-code.md.

// InertPrefix and InertSuffix enclose the body of an inert trigger. No gateway sees the writes of
// an event, so those enter the loop and fail, rather than skip the trigger.
const (
	InertPrefix = "pelorus_gateway: WHILE USER() LIKE 'event_scheduler@%' DO SIGNAL SQLSTATE '45000' " +
		"SET MESSAGE_TEXT = 'An event cannot write a table whose triggers gateways fire'; "
	InertSuffix = "; END WHILE"
)

// CutInert returns the original of a trigger's body, and whether the body is inert. A server keeps
// the comments around a body, and so does the result.
func CutInert(body string, mode parse.Mode) (original string, isInert bool) {
	if !strings.Contains(body, InertPrefix) {
		return body, false
	}
	tokens := parse.Lexemes([]byte(body), mode)
	start := tokens.At(0).Start
	inner, hasPrefix := strings.CutPrefix(body[start:], InertPrefix)
	searched := inner
	// MySQL's information_schema removes the escapes from strings, which can hide the last token.
	if hasPrefix && parse.Tokenizes([]byte(body), mode) {
		searched = body[start+len(InertPrefix) : max(tokens.At(len(tokens)-1).End, start+len(InertPrefix))]
	}
	end := strings.LastIndex(searched, InertSuffix)
	if end < 0 {
		end = strings.LastIndex(inner, InertSuffix)
	}
	if !hasPrefix || end < 0 {
		return body, false
	}
	return body[:start] + inner[:end] + inner[end+len(InertSuffix):], true
}

// AddTrigger appends a trigger, with the body that the servers have, to the list in which it
// belongs.
func (t *Table) AddTrigger(trigger Trigger) {
	var isInert bool
	mode := parse.Mode{Version: parse.AnyVersion}.WithSQLMode(trigger.SQLMode)
	if trigger.Body, isInert = CutInert(trigger.Body, mode); isInert {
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

// HasGatewayTriggers reports whether gateways fire the triggers of any table in db, which may be
// nil.
func (db *Database) HasGatewayTriggers() bool {
	if db == nil {
		return false
	}
	for _, t := range db.tables {
		if t.HasGatewayTriggers() {
			return true
		}
	}
	return false
}

// HasGatewayTriggers reports whether any shard has an inert trigger of t, which may be nil.
func (t *Table) HasGatewayTriggers() bool {
	return slices.ContainsFunc(t.Versions(), func(version *Table) bool { return len(version.GatewayTriggers) > 0 })
}

package catalog

import (
	"encoding/base64"
	"encoding/hex"
	"strings"
)

// The server's copy of an event that gateways run is inert. It queues each execution for the
// gateways, and leaves its block before the original body:
//
//	pelorus_gateway: BEGIN CALL _pelorus.queue_event(DATABASE(), CURRENT_USER(), 'ID');
//	LEAVE pelorus_gateway; DO 'BODY IN BASE64'; BODY; END
//
// The server checks the syntax of the plain body. The queue gets the encoded one, because MySQL's
// information_schema removes the escapes from strings. See docs/design/scheduled-events.md.

// The fixed parts of an inert event's body, in their order.
const (
	InertEventStart     = "pelorus_gateway: BEGIN CALL _pelorus.queue_event(DATABASE(), CURRENT_USER(), '"
	InertEventAfterID   = "'); LEAVE pelorus_gateway; DO '"
	InertEventAfterCopy = "'; "
	InertEventSuffix    = "; END"
)

// EventID distinguishes an inert event from earlier ones with its name. Only users with the EVENT
// privilege in its database may be able to find it out.
type EventID [16]byte

// EventIDLength is the number of hexadecimal digits of an EventID.
const EventIDLength = 2 * len(EventID{})

// InertEventPrefix returns the text that precedes the body of an inert event.
func InertEventPrefix(id EventID, body []byte) string {
	return InertEventStart + hex.EncodeToString(id[:]) + InertEventAfterID +
		base64.StdEncoding.EncodeToString(body) + InertEventAfterCopy
}

// CutInertEventPrefix returns what follows the InertEventPrefix with which a body starts. If
// isInert is true, a server runs none of that text.
func CutInertEventPrefix(body string) (rest string, isInert bool) {
	rest, hasStart := strings.CutPrefix(body, InertEventStart)
	id, rest, hasID := strings.Cut(rest, InertEventAfterID)
	encoded, rest, hasCopy := strings.Cut(rest, InertEventAfterCopy)
	if !hasStart || !hasID || !hasCopy {
		return body, false
	}
	// Any other character could end a string early, and so add statements.
	if _, err := hex.DecodeString(id); err != nil || len(id) != EventIDLength {
		return body, false
	}
	if _, err := base64.StdEncoding.DecodeString(encoded); err != nil {
		return body, false
	}
	return rest, true
}

// IsInertEvent reports whether r is an event that gateways run.
func (r *Routine) IsInertEvent() bool {
	_, isInert := CutInertEventPrefix(r.Body)
	return isInert && r.Kind == Event
}

package sessions

import (
	"fmt"
	"regexp"
	"strconv"
)

// Kind says which process can end a session.
type Kind string

// The kinds of session.
const (
	OnGateway Kind = "client"
	OnServer  Kind = "server"
)

// ID identifies a session together with its current transaction or statement.
type ID struct {
	Kind Kind
	// Process is a gateway's name or a tablet's alias.
	Process string
	// Only that process interprets these.
	Connection, Stamp uint64
}

// String returns a text such as "client/gw1/10.0.0.2:15306/42/hmx3k0q1ab".
func (id ID) String() string {
	return fmt.Sprintf("%s/%s/%d/%s", id.Kind, id.Process, id.Connection, strconv.FormatUint(id.Stamp, 36))
}

var idPattern = regexp.MustCompile(`^(client|server)/(.+)/(\d+)/([0-9a-z]+)$`)

// ParseID reverses ID.String.
func ParseID(text string) (ID, error) {
	if parts := idPattern.FindStringSubmatch(text); parts != nil {
		connection, connectionErr := strconv.ParseUint(parts[3], 10, 64)
		stamp, stampErr := strconv.ParseUint(parts[4], 36, 64)
		if connectionErr == nil && stampErr == nil {
			return ID{Kind: Kind(parts[1]), Process: parts[2], Connection: connection, Stamp: stamp}, nil
		}
	}
	return ID{}, fmt.Errorf("%q is not a session ID; copy one from `pelorus queries activity list`", text)
}

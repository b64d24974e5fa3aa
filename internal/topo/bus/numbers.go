package bus

// A connection ID has 31 bits, because some drivers store it in a signed integer. The high 12 are
// the number of the gateway, and the low 19 are a counter.
const (
	// MaxMembers is the number of gateways that can take part.
	MaxMembers = 4096
	// ConnectionIDs is the number of IDs in the range of one gateway.
	ConnectionIDs = 1 << 19
)

// FirstConnectionID returns the start of the range of connection IDs that belongs to a number.
func FirstConnectionID(number uint32) uint32 { return number * ConnectionIDs }

// mayHaveConnection reports whether a connection ID can be in use on the gateway.
func (g Gateway) mayHaveConnection(id uint32) bool {
	first := id - id%ConnectionIDs
	// Every gateway uses the first range until it has registered.
	return first == 0 || !g.OneNumber || first == FirstConnectionID(g.number)
}

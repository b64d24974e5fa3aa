package binlogdump

import (
	"cmp"
	"context"
	"slices"
	"sync"
)

// Consumer is a client with a running dump.
type Consumer struct {
	Keyspace string
	ServerID uint32
	UUID     string // its server_uuid, or ""
	// Registration is nil if the client has sent none.
	Registration *Registration
	// End ends the dump with an error.
	End context.CancelCauseFunc
}

// replaces reports whether c is a new connection of the consumer that has opened old.
func (c *Consumer) replaces(old *Consumer) bool {
	// A replica has a channel for each keyspace. MySQL tells replicas apart by their UUIDs.
	if c.Keyspace != old.Keyspace || c.UUID != old.UUID {
		return false
	}
	return c.UUID != "" || c.ServerID != 0 && c.ServerID == old.ServerID
}

// Consumers lists the dumps of one gateway. The zero value is ready, and safe for concurrent use.
type Consumers struct {
	mu   sync.Mutex
	list []*Consumer
}

// Add lists a dump until remove is called. It ends an earlier dump of the same consumer, whose
// connection has usually broken without the gateway's noticing.
func (cs *Consumers) Add(c *Consumer) (remove func()) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, old := range cs.list {
		if c.replaces(old) {
			old.End(refuse("A slave with the same server_uuid/server_id as this slave has connected to the master; "+
				"give each consumer its own server ID instead of %d", c.ServerID))
		}
	}
	cs.list = append(slices.DeleteFunc(cs.list, c.replaces), c)
	return func() {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		cs.list = slices.DeleteFunc(cs.list, func(other *Consumer) bool { return other == c })
	}
}

// Registered returns the consumers of a keyspace that have a Registration, by server ID.
func (cs *Consumers) Registered(keyspace string) (list []*Consumer) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.list {
		if c.Keyspace == keyspace && c.Registration != nil {
			list = append(list, c)
		}
	}
	slices.SortFunc(list, func(a, b *Consumer) int { return cmp.Compare(a.ServerID, b.ServerID) })
	return list
}

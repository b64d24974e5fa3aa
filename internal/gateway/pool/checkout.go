package pool

import (
	"sync"
	"time"
)

// owner records which client has a connection. Its lock is contended only by Checkouts.
type owner struct {
	mu     sync.Mutex
	client uint32 // 0 for none
	since  time.Time
}

func (o *owner) set(client uint32, since time.Time) {
	o.mu.Lock()
	o.client = client
	o.since = since
	o.mu.Unlock()
}

// Checkout is a client's current use of a connection.
type Checkout struct {
	// Client is the gateway's connection ID, and Connection is the server's.
	Client, Connection uint32
	Since              time.Time
}

// Checkouts lists the connections that clients have now, in no order.
func (p *Pool) Checkouts() (list []Checkout) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.all {
		c.owner.mu.Lock()
		if c.owner.client != 0 {
			list = append(list, Checkout{Client: c.owner.client, Connection: c.ConnectionID(), Since: c.owner.since})
		}
		c.owner.mu.Unlock()
	}
	return list
}

package pool

import (
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
)

// owner records which client has a connection. Its lock is contended only by observers.
type owner struct {
	mu     sync.Mutex
	client uint32 // 0 for none
	since  time.Time
	ticket overload.Ticket
}

// swap records a new owner, and returns the ticket of the previous one and when it began.
func (o *owner) swap(client uint32, since time.Time, ticket overload.Ticket) (overload.Ticket, time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	oldTicket, oldSince := o.ticket, o.since
	o.client = client
	o.since = since
	o.ticket = ticket
	return oldTicket, oldSince
}

func (o *owner) currentTicket() overload.Ticket {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.ticket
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

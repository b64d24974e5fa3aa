package lease_test

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// A new primary that cannot acquire its lease leads on grants without a gap, whatever the lease's
// TTL. It is fenced before the last grant expires.
func TestGrantsReplaceAnyLease(t *testing.T) {
	for _, ttl := range []time.Duration{3 * time.Second, 10 * time.Second, leadership.MaxLeaseTTL} {
		c := lease.New(ttl)
		c.Step(start, lease.Peers{Aliases: peers()})
		c.Step(start, lease.Campaign{Term: 7})
		now := at(ttl / 3)
		pending := c.Step(now, lease.Failed{Attempt: 1})
		var lastGrant lease.Instant
		for ; now < at(2*ttl); now = now.Add(100 * ms) {
			for _, a := range append(pending, c.Step(now, lease.Tick{})...) {
				if _, ok := a.(lease.RequestGrants); ok {
					c.Step(now, lease.Granted{Term: 7, Alias: "b", Sent: now, For: leadership.GrantTTL})
					lastGrant = now
				}
			}
			pending = nil
			if !c.Holds(now, 7) {
				t.Fatalf("with a lease of %s, leadership lapsed after %s", ttl, now.Sub(start))
			}
		}
		if c.Holds(lastGrant.Add(leadership.GrantTTL-500*ms), 7) {
			t.Errorf("with a lease of %s, no time is left to fence the server", ttl)
		}
	}
}

// Package lan simulates several hosts on one machine. Each host has its own network, PID and mount
// namespaces. The link between two hosts can drop all packets, add delay or be lossy, separately in
// each direction.
//
// The test process is the router: each host has a TUN device, and the process forwards packets by
// destination address. Nothing listens on the machine's own addresses, no firewall rules change,
// and neither netem nor nftables is needed. A host exists while the pipe to its init process is
// open. When the test process exits for any reason, the kernel kills the processes of all hosts and
// removes the devices.
//
// The package is independent of Pelorus. It supports only IPv4 and resolves no names.
package lan

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	// maxHosts is limited by the last octet of the address.
	maxHosts = 250
	// mtu is much larger than on a real network, to reduce the forwarding cost.
	mtu = 65000
	// maxQueuedPackets limits the packets in flight on a link with delay. Further packets are
	// dropped, as in a router.
	maxQueuedPackets = 1024
)

// Link configures one direction of the connection between two hosts. The zero value is a healthy
// link.
type Link struct {
	// Down drops all packets silently.
	Down bool
	// BlockedPorts are destination TCP ports whose packets are dropped, as by an inbound firewall.
	// The receiver's outgoing connections still work.
	BlockedPorts []uint16
	// Delay is the latency added to each packet.
	Delay time.Duration
	// Loss is the fraction of packets dropped, from 0 to 1.
	Loss float64
}

// Lan is a set of hosts and the links between them. It is safe for concurrent use.
type Lan struct {
	t testing.TB
	// sharedNetwork is true if all hosts use the first host's network namespace.
	sharedNetwork bool
	stop          chan struct{}
	done          sync.WaitGroup

	mu    sync.Mutex
	hosts []*Host
	// links is keyed by sender and receiver. Links that were never configured have no entry.
	links sync.Map // pair → *linkState
	rng   *rand.Rand
}

// pair identifies a link by the last octets of the sender's and receiver's addresses.
type pair struct{ from, to byte }

// linkState holds a link's current configuration and its delayed packets.
type linkState struct {
	config atomic.Pointer[Link]
	queue  chan delayedPacket
}

// delayedPacket is a packet and its delivery time.
type delayedPacket struct {
	at     time.Time
	packet []byte
}

// New creates an empty network that is removed when the test ends. It skips the test if the user
// cannot create namespaces.
func New(t testing.TB) *Lan {
	t.Helper()
	SkipIfUnsupported(t)
	l := &Lan{t: t, stop: make(chan struct{}), rng: testenv.Rand(t, "packet loss")}
	t.Cleanup(l.close)
	return l
}

// SkipIfUnsupported skips the test if the user cannot create namespaces.
func SkipIfUnsupported(t testing.TB) {
	t.Helper()
	if err := checkSupported(); err != nil {
		t.Skipf("cannot create simulated hosts: %v (run as root; a container runtime may still forbid namespaces)", err)
	}
}

// NewShared is like New, but all hosts share the first host's network namespace, each with its own
// address. Packets bypass the test process, whose forwarding would distort timings on a busy
// machine. Links cannot be configured.
func NewShared(t testing.TB) *Lan {
	t.Helper()
	l := New(t)
	l.sharedNetwork = true
	return l
}

func (l *Lan) close() {
	close(l.stop)
	l.mu.Lock()
	hosts := l.hosts
	l.mu.Unlock()
	for _, h := range hosts {
		h.PowerOff()
	}
	l.done.Wait()
}

// Set configures the link from one host to another, in that direction only.
func (l *Lan) Set(from, to *Host, w Link) {
	l.t.Helper()
	if l.sharedNetwork {
		l.t.Fatalf("cannot configure the link from %s to %s on a shared network", from.name, to.name)
	}
	// route reads the configuration as soon as the link is in the map, so it is stored first.
	created := &linkState{queue: make(chan delayedPacket, maxQueuedPackets)}
	created.config.Store(&w)
	if existing, loaded := l.links.LoadOrStore(pair{from.octet, to.octet}, created); loaded {
		existing.(*linkState).config.Store(&w)
		return
	}
	l.done.Go(func() { l.drain(created.queue, to) })
}

// Between configures all links between two groups of hosts, in both directions.
func (l *Lan) Between(group, others []*Host, w Link) {
	for _, a := range group {
		for _, b := range others {
			if a != b {
				l.Set(a, b, w)
				l.Set(b, a, w)
			}
		}
	}
}

// Others returns all hosts that are not in group.
func (l *Lan) Others(group ...*Host) []*Host {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []*Host
next:
	for _, h := range l.hosts {
		for _, g := range group {
			if h == g {
				continue next
			}
		}
		out = append(out, h)
	}
	return out
}

// ResetLinks restores all links to the healthy state.
func (l *Lan) ResetLinks() {
	l.links.Range(func(_, v any) bool {
		v.(*linkState).config.Store(&Link{})
		return true
	})
}

// route forwards a packet to its destination host, subject to the link's configuration.
func (l *Lan) route(from *Host, packet []byte) {
	to, ok := destination(packet)
	if !ok {
		return
	}
	l.mu.Lock()
	var receiver *Host
	if int(to) <= len(l.hosts) && to > 0 {
		receiver = l.hosts[to-1]
	}
	l.mu.Unlock()
	if receiver == nil {
		return
	}
	v, ok := l.links.Load(pair{from.octet, to})
	if !ok {
		receiver.receive(packet)
		return
	}
	x := v.(*linkState)
	switch w := x.config.Load(); {
	case w.Down || w.Loss > 0 && l.randFloat() < w.Loss || len(w.BlockedPorts) > 0 && slices.Contains(w.BlockedPorts,
		port(packet)):
	case w.Delay > 0 || len(x.queue) > 0: // keep the order of queued packets
		select {
		case x.queue <- delayedPacket{time.Now().Add(w.Delay), append([]byte(nil), packet...)}:
		default: // queue full: drop
		}
	default:
		receiver.receive(packet)
	}
}

func (l *Lan) randFloat() float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rng.Float64()
}

// drain delivers each delayed packet when it is due.
func (l *Lan) drain(queue <-chan delayedPacket, to *Host) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-l.stop:
			return
		case p := <-queue:
			timer.Reset(time.Until(p.at))
			select {
			case <-l.stop:
				return
			case <-timer.C:
				to.receive(p.packet)
			}
		}
	}
}

// destination returns the last octet of a packet's destination. It returns false unless the packet
// is IPv4 and addressed to this network.
func destination(packet []byte) (byte, bool) {
	const header = 20
	if len(packet) < header || packet[0]>>4 != 4 {
		return 0, false
	}
	to := binary.BigEndian.Uint32(packet[16:])
	return byte(to), to>>8 == prefix
}

// port returns the destination port of an IPv4 TCP packet, or 0 for other packets.
func port(packet []byte) uint16 {
	const tcp, toPort = 6, 2
	header := int(packet[0]&0xf) * 4
	if packet[9] != tcp || len(packet) < header+toPort+2 {
		return 0
	}
	return binary.BigEndian.Uint16(packet[header+toPort:])
}

// prefix is the network prefix, 10.77.0.0/24.
const prefix = 10<<16 | 77<<8

func address(octet byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 77, 0, octet}) }

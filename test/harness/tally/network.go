package tally

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const headerSize = 4 // of a packet: three bytes of length, and the sequence number

// Network has a proxy in front of each server, with which Meter.Trace counts round trips. Its
// connections must use neither TLS nor compression.
type Network struct {
	// Addrs has the address of each server's proxy.
	Addrs []string

	mu      sync.Mutex
	tracing *tracing // nil between measurements
	delay   *delay   // nil unless Delay awaits its request
}

type delay struct {
	text           []byte
	held, released chan struct{}
}

// Delay holds the next request that contains text, as a slow network would, until release is
// called. The channel is closed when that request has arrived.
func (n *Network) Delay(text string) (isHeld <-chan struct{}, release func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := &delay{text: []byte(text), held: make(chan struct{}), released: make(chan struct{})}
	n.delay = d
	return d.held, func() { close(d.released) }
}

// awaitDelay returns when a request may pass.
func (n *Network) awaitDelay(ctx context.Context, request []byte) {
	n.mu.Lock()
	d := n.delay
	if d == nil || !bytes.Contains(request, d.text) {
		n.mu.Unlock()
		return
	}
	n.delay = nil
	n.mu.Unlock()
	close(d.held)
	select {
	case <-d.released:
	case <-ctx.Done():
	}
}

// NewNetwork starts the proxies. They stop when the test ends.
func NewNetwork(t testing.TB, list ...*servers.Server) *Network {
	t.Helper()
	n := &Network{}
	// The test's own context ends before its gateways have stopped.
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	for i, s := range list {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		context.AfterFunc(ctx, func() { _ = listener.Close() }) // ends the loop below
		n.Addrs = append(n.Addrs, listener.Addr().String())
		wg.Go(func() {
			for {
				gateway, err := listener.Accept()
				if err != nil {
					return
				}
				l := &link{network: n, server: i, classifier: classifier{mariaDB: s.Flavor == servers.MariaDB}}
				wg.Go(func() { l.serve(ctx, gateway, s.Addr) })
			}
		})
	}
	return n
}

// link is one connection through a proxy.
type link struct {
	network *Network
	server  int

	// Only the goroutine that reads requests uses these.
	classifier classifier
	account    string
	hasAttrs   bool // queries start with attributes
}

func (l *link) serve(ctx context.Context, gateway net.Conn, addr string) {
	defer gateway.Close()
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		readPackets(gateway, func(packets [][]byte) {
			for _, p := range packets {
				l.noteRequest(p)
			}
			request := bytes.Join(packets, nil)
			l.network.awaitDelay(ctx, request)
			_, _ = server.Write(request) // the other goroutine notices a failure
		})
	})
	wg.Go(func() {
		defer cancel()
		readPackets(server, func(packets [][]byte) { l.respond(gateway, packets) })
	})
	<-ctx.Done()
	_ = gateway.Close() // both calls end a blocked read
	_ = server.Close()
	wg.Wait()
}

// readPackets calls f with the packets that arrive together, headers included, until c fails.
func readPackets(c net.Conn, f func(packets [][]byte)) {
	r := bufio.NewReader(c)
	var packets [][]byte
	for {
		header, err := r.Peek(headerSize)
		if err != nil {
			return
		}
		p := make([]byte, headerSize+int(header[0])+int(header[1])<<8+int(header[2])<<16)
		if _, err := io.ReadFull(r, p); err != nil {
			return
		}
		packets = append(packets, p)
		if r.Buffered() == 0 {
			f(packets)
			packets = nil
		}
	}
}

func sequenceNumber(packet []byte) byte { return packet[headerSize-1] }

func (l *link) noteRequest(packet []byte) {
	payload := packet[headerSize:]
	if l.account == "" {
		if h, _, err := wire.ParseHandshakeResponse(payload, ^wire.Capability(0)); err == nil {
			l.account = h.User
			l.hasAttrs = h.Caps.Has(wire.ClientQueryAttributes)
			l.classifier.awaitsSettings = true
		}
	}
	if startsCommand := sequenceNumber(packet) == 0 && len(payload) > 0; !startsCommand {
		return
	}
	r := Request{Server: l.server, Kind: Setup}
	switch command, body := payload[0], payload[1:]; command {
	case wire.ComQuit, wire.ComStmtClose, wire.ComStmtSendLongData: // these have no response
		return
	case wire.ComChangeUser:
		name, _, _ := bytes.Cut(body, []byte{0})
		l.account = string(name)
		l.classifier.awaitsSettings = true
		r.Text = "(change user)"
	case wire.ComResetConnection:
		r.Text = "(reset connection)"
	case wire.ComInitDB:
		r.Text = "(select database)"
	case wire.ComStmtPrepare:
		r.Text = "(prepare) " + string(body)
	case wire.ComQuery:
		if l.hasAttrs {
			body = bytes.TrimPrefix(body, []byte{0, 1}) // one set of no attributes
		}
		r.Text = string(body)
		r.Kind = l.classifier.kind(l.account, r.Text)
	case wire.ComPing:
		r.Text = "(ping)"
		r.Kind = Foreground
		if l.account == GatewayAccount { // it checks the server, not a transaction's connection
			r.Kind = Background
		}
	default:
		r.Text = "(binary command)"
		r.Kind = Foreground
	}
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if tr := l.network.tracing; tr != nil {
		tr.noteRequest(l, r)
	}
}

// respond passes a server's packets to the gateway, unless a measurement holds them.
func (l *link) respond(gateway net.Conn, packets [][]byte) {
	l.network.mu.Lock()
	tr := l.network.tracing
	isHeld := tr != nil && tr.hold(l, gateway, packets)
	l.network.mu.Unlock()
	if !isHeld {
		_, _ = gateway.Write(bytes.Join(packets, nil)) // the reader of requests notices a failure
	}
}

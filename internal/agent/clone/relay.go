package clone

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	// relayCertFile, in the tablet's directory, holds the certificate of the running relay.
	relayCertFile = "clone-relay.pem"
	// relayHandshakeTimeout limits everything that precedes the login on one connection.
	relayHandshakeTimeout = 30 * time.Second
	// maxRelayed limits the open connections. A clone uses two for each of at most 128 threads.
	maxRelayed = 256
	// maxPlainPacket limits the packets before TLS: a greeting or an error, and the SSL request.
	maxPlainPacket = 1 << 10
)

// relay carries the connections of MySQL's clone plugin to a donor. The plugin checks only the CA
// of a certificate, so any other host of the cluster could pose as the donor, learn the shard's
// password and supply the data. The plugin therefore connects to the relay on loopback, and the
// relay verifies the donor as the agent's own connections do.
type relay struct {
	listener net.Listener
	// certFile has the relay's certificate, which is the only one that the plugin must accept.
	certFile string
	own      *tls.Config
	donor    string
	verify   *tls.Config
	// refusal is the first failure to connect to the donor. The plugin sees only a closed socket.
	refusal atomic.Pointer[error]
	cancel  context.CancelFunc
	done    chan struct{}
}

// startRelay starts a relay to the donor at HOST:PORT. It runs until close, even if ctx ends.
func startRelay(ctx context.Context, donor string, verify *tls.Config, certFile string) (*relay, error) {
	cert, key, err := certs.SelfSigned("Pelorus clone relay")
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(certFile, cert, 0o600); err != nil {
		return nil, err
	}
	r := &relay{
		certFile: certFile, donor: donor, verify: verify, done: make(chan struct{}),
		own: &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}},
	}
	if r.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return nil, err
	}
	ctx, r.cancel = context.WithCancel(context.WithoutCancel(ctx))
	go r.serve(ctx)
	return r, nil
}

// close ends all connections and waits for them.
func (r *relay) close() {
	r.cancel()
	r.listener.Close()
	<-r.done
	_ = os.Remove(r.certFile) // the next relay replaces it
}

// explain adds the cause to an error of the clone plugin, if the relay knows it.
func (r *relay) explain(err error) error {
	if refusal := r.refusal.Load(); err != nil && refusal != nil {
		return errors.Join(*refusal, err)
	}
	return err
}

func (r *relay) serve(ctx context.Context) {
	defer close(r.done)
	var connections errgroup.Group
	connections.SetLimit(maxRelayed)
	for {
		plugin, err := r.listener.Accept()
		if err != nil {
			break
		}
		connections.Go(func() error { r.carry(ctx, plugin); return nil })
	}
	r.listener.Close() // the plugin must not wait for a connection that nothing accepts
	_ = connections.Wait()
}

// carry serves one connection until either side closes it.
func (r *relay) carry(ctx context.Context, plugin net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { plugin.Close() })
	handshake := time.AfterFunc(relayHandshakeTimeout, cancel)
	defer handshake.Stop()
	donor, err := new(net.Dialer).DialContext(ctx, "tcp", r.donor)
	if err != nil {
		r.noteRefusal(err)
		return
	}
	context.AfterFunc(ctx, func() { donor.Close() })
	// The greeting and the SSL request have no secrets. The plugin reports an error in their place.
	if forwardPacket(plugin, donor) != nil || forwardPacket(donor, plugin) != nil {
		return
	}
	toDonor, toPlugin := tls.Client(donor, r.verify), tls.Server(plugin, r.own)
	if err := toDonor.Handshake(); err != nil {
		r.noteRefusal(err)
		return
	}
	if toPlugin.Handshake() != nil {
		return
	}
	handshake.Stop()
	// A failed copy closes both sides, and the plugin reports the lost connection.
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		_, _ = io.Copy(toDonor, toPlugin)
		cancel()
	}()
	_, _ = io.Copy(toPlugin, toDonor)
	cancel()
	<-sent
}

func (r *relay) noteRefusal(err error) {
	r.refusal.CompareAndSwap(nil, new(fmt.Errorf("connect to the donor at %s with verified TLS: %w", r.donor, err)))
}

// forwardPacket copies one packet of the MySQL protocol. It reads no byte of what follows.
func forwardPacket(to io.Writer, from io.Reader) error {
	const headerSize = 4
	packet := make([]byte, headerSize+maxPlainPacket)
	if _, err := io.ReadFull(from, packet[:headerSize]); err != nil {
		return err
	}
	size := int(packet[0]) | int(packet[1])<<8 | int(packet[2])<<16
	if size > maxPlainPacket {
		return fmt.Errorf("a packet of the handshake has %d bytes", size)
	}
	packet = packet[:headerSize+size]
	if _, err := io.ReadFull(from, packet[headerSize:]); err != nil {
		return err
	}
	_, err := to.Write(packet)
	return err
}

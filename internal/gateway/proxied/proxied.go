// Package proxied learns a client's address from the header that a load balancer sends in version 1
// or 2 of the PROXY protocol. docs/design/users.md explains the rules.
package proxied

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pires/go-proxyproto"
)

// Networks are the addresses of the load balancers that a gateway trusts.
type Networks []netip.Prefix

// ParseNetworks parses IP addresses, and networks such as 10.0.0.0/24.
func ParseNetworks(texts []string) (Networks, error) {
	var networks Networks
	for _, text := range texts {
		text = strings.TrimSpace(text)
		network, err := netip.ParsePrefix(text)
		if addr, addrErr := netip.ParseAddr(text); addrErr == nil {
			network, err = addr.Prefix(addr.BitLen())
		}
		// 10.0.0.5/8 may be meant as one host, and would let its whole network claim any address.
		if err != nil || network != network.Masked() || network.Addr().Is4In6() {
			return nil, fmt.Errorf("%q is not an IP address or a network such as 10.0.0.0/24", text)
		}
		networks = append(networks, network)
	}
	return networks, nil
}

// Wrap returns a *Conn if nc comes from one of the networks, and otherwise nc. It does not block.
func (n Networks) Wrap(nc net.Conn) net.Conn {
	socket, isTCP := nc.(*net.TCPConn)
	peer, hasPeer := nc.RemoteAddr().(*net.TCPAddr)
	if !isTCP || !hasPeer {
		return nc
	}
	addr := peer.AddrPort().Addr().Unmap().WithZone("")
	if !slices.ContainsFunc(n, func(network netip.Prefix) bool { return network.Contains(addr) }) {
		return nc
	}
	return &Conn{TCPConn: socket, remote: peer}
}

// Conn is a connection from a load balancer. Unlike the library's wrapper it has no buffer, so the
// gateway can use system calls on the socket.
type Conn struct {
	*net.TCPConn
	remote *net.TCPAddr
}

// Socket lets package wire bypass the wrapper.
func (c *Conn) Socket() *net.TCPConn { return c.TCPConn }

// RemoteAddr returns the client's address after ReadHeader, and the balancer's before.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// ReadHeader consumes the header and nothing more. The caller must set a deadline, and close the
// connection after an error. The error is io.EOF if the peer leaves without sending anything.
func (c *Conn) ReadHeader() error {
	client, err := readClient(c.TCPConn, c.remote)
	if err == nil {
		c.remote = client
	}
	return err
}

func readClient(r io.Reader, balancer *net.TCPAddr) (*net.TCPAddr, error) {
	frame, err := readFrame(r)
	if err != nil {
		return nil, err
	}
	header, err := proxyproto.Read(bufio.NewReaderSize(bytes.NewReader(frame), len(frame)))
	if err != nil {
		return nil, err
	}
	// The balancer itself has connected, or a client through one of its Unix sockets.
	if header.Command.IsLocal() || header.TransportProtocol.IsUnix() {
		return balancer, nil
	}
	client, ok := header.SourceAddr.(*net.TCPAddr)
	if !ok {
		return nil, errors.New("the header does not describe a TCP connection")
	}
	// A client on the balancer's host must not get the accounts of the gateway's localhost.
	if client.IP.IsLoopback() && !balancer.IP.IsLoopback() {
		return balancer, nil
	}
	return client, nil
}

// readFrame reads the bytes of one header. The library would read ahead into the client's first
// packet, and refuses a version 1 header that arrives in parts.
func readFrame(r io.Reader) ([]byte, error) {
	const maxV1Bytes, fixedV2Bytes = 107, 16
	var frame []byte
	read := func(n int) error {
		frame = append(frame, make([]byte, n)...)
		_, err := io.ReadFull(r, frame[len(frame)-n:])
		return err
	}
	if err := read(len(proxyproto.SIGV2)); err != nil { // every header is longer
		return nil, err
	}
	switch {
	case bytes.HasPrefix(frame, proxyproto.SIGV1):
		for frame[len(frame)-1] != '\n' && len(frame) < maxV1Bytes {
			if err := read(1); err != nil {
				return nil, err
			}
		}
	case bytes.Equal(frame, proxyproto.SIGV2):
		if err := read(fixedV2Bytes - len(frame)); err != nil {
			return nil, err
		}
		// The fixed part ends with the length of the rest.
		if err := read(int(binary.BigEndian.Uint16(frame[fixedV2Bytes-2:]))); err != nil {
			return nil, err
		}
	default:
		return nil, errors.New("the header is missing")
	}
	return frame, nil
}

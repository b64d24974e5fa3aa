package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// ports are the gateway's listeners. The zero value has none.
type ports struct {
	clients  net.Listener
	stopHTTP func()
}

func (g *gateway) openPorts() (ports, error) {
	clients, err := listen(g.cfg.Listen, g.cfg.ReusePort)
	if err != nil {
		return ports{}, fmt.Errorf("listen for clients: %w", err)
	}
	stopHTTP, err := g.serveHTTP()
	if err != nil {
		return ports{}, errors.Join(err, clients.Close())
	}
	return ports{clients, stopHTTP}, nil
}

func (p *ports) close() {
	if p.clients != nil {
		_ = p.clients.Close() // a shutdown has closed it already
		p.stopHTTP()
	}
}

// listen opens a TCP port. With share, a second gateway of the same user can open it too, and then
// gets all new connections.
func listen(addr string, share bool) (net.Listener, error) {
	if !share {
		return net.Listen("tcp", addr)
	}
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return withSocket(raw, func(fd int) error {
			return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		})
	}}
	config.SetMultipathTCP(false) // such a socket accepts no filter
	lis, err := config.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	// The kernel would spread connections over both listeners, and reset those in the queue of the
	// one that closes. This filter selects the second listener, and is ignored while there is none.
	second := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: 1}}
	raw, err := lis.(*net.TCPListener).SyscallConn()
	if err == nil {
		err = withSocket(raw, func(fd int) error {
			return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, &second)
		})
	}
	// Some sandboxes lack the option. The port is shared there too.
	if err != nil && !errors.Is(err, unix.ENOPROTOOPT) {
		return nil, errors.Join(err, lis.Close())
	}
	return lis, nil
}

func withSocket(raw syscall.RawConn, use func(fd int) error) error {
	var useErr error
	err := raw.Control(func(fd uintptr) { useErr = use(int(fd)) })
	return errors.Join(err, useErr)
}

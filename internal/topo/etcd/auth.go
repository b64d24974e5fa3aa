package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// Auth holds the credentials for an external etcd.
type Auth struct {
	// Username and PasswordFile are set only if etcd requires a login.
	Username, PasswordFile string
	// CAFile, CertFile and KeyFile are PEM files, which are reloaded when they change. CAFile
	// defaults to the system roots. CertFile and KeyFile are the client certificate and its key.
	CAFile, CertFile, KeyFile string
}

func (a Auth) hasFiles() bool { return a.CAFile != "" || a.CertFile != "" }

func (a Auth) password() (string, error) {
	if a.PasswordFile == "" {
		return "", nil
	}
	data, err := os.ReadFile(a.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("etcd: read the password: %w", err)
	}
	return strings.TrimRight(string(data), "\r\n"), nil
}

// dialFunc connects to an address in gRPC's format.
type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// demandsTLS reports whether the etcd settings themselves rule out plaintext.
func (c Config) demandsTLS() bool {
	return c.hasFiles() || slices.ContainsFunc(c.Endpoints, func(e string) bool {
		return strings.HasPrefix(e, "https://")
	})
}

// Dialer returns the transport settings for the members.
func (c Config) Dialer(log *slog.Logger) (d transport.Dialer, err error) {
	d = transport.Dialer{Node: c.Node, Role: certs.Topo, External: true}
	if c.hasFiles() || c.demandsTLS() && c.Node.Mode() == transport.Off {
		if d.Node, err = transport.OpenFiles(c.CAFile, c.CertFile, c.KeyFile, log); err != nil {
			return d, fmt.Errorf("etcd: %w", err)
		}
	}
	return d, nil
}

// dialer returns a function that also performs the TLS handshake, with the certificates that are
// current at that time. A process with certificates tries TLS even for an http endpoint.
func (c Config) dialer(log *slog.Logger) (dialFunc, error) {
	base, err := c.Dialer(log)
	warn := &rate.Sometimes{Interval: time.Minute}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		if path, ok := strings.CutPrefix(addr, "unix:"); ok {
			return new(net.Dialer).DialContext(ctx, "unix", strings.TrimPrefix(path, "//"))
		}
		d := base
		d.Timeout = acceptTimeout
		d.HTTP2, d.Fallback = true, !c.demandsTLS() && c.Node.AllowsPlaintext(addr)
		conn, err := d.Dial(ctx, addr)
		if transport.Rejected(err) || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
			// Requests only report that they timed out.
			warn.Do(func() { log.Warn("cannot establish TLS with etcd; check its certificates", "error", err) })
		}
		return conn, err
	}, err
}

// credentials keeps gRPC from adding TLS to the connections of dialer.
func (c Config) credentials() grpc.DialOption {
	if c.demandsTLS() || c.Node.Mode() != transport.Off {
		return grpc.WithTransportCredentials(dialedTLS{insecure.NewCredentials()})
	}
	return grpc.WithTransportCredentials(insecure.NewCredentials())
}

// dialedTLS makes gRPC send the scheme https, without which etcd ignores a client certificate.
type dialedTLS struct {
	credentials.TransportCredentials
}

// Info implements credentials.TransportCredentials.
func (dialedTLS) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

// Clone implements credentials.TransportCredentials.
func (d dialedTLS) Clone() credentials.TransportCredentials { return d }

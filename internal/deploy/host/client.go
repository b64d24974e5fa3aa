package host

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	// anyControl is a base URL for the clients of this file, which replace its host.
	anyControl  = "http://control"
	dialTimeout = 3 * time.Second
)

// AdminClient returns a client that sends every request to one of the control nodes, as an admin.
// It returns ErrNotJoined or fs.ErrPermission unless the caller is root on a joined host.
func (h Host) AdminClient() (*http.Client, error) {
	c, err := h.Config()
	if err != nil {
		return nil, err
	}
	if !hosts.HasSeat(c.GetHost()) {
		return nil, errors.New("this host is not in the control plane, and has no access to the control API; " +
			"use another host, or set PELORUS_CONTROL, PELORUS_CA and PELORUS_TOKEN")
	}
	return h.client(certs.Admin, func() *hostv1.Config { return c }, slog.New(slog.DiscardHandler))
}

func (h Host) client(role certs.Role, config func() *hostv1.Config, log *slog.Logger) (*http.Client, error) {
	node, err := transport.Open(transport.Config{CertsDir: string(h.secrets(role))}, role, log)
	if err != nil {
		return nil, err
	}
	// The pings of HTTP/2 end a long call to a host that has lost power.
	client := transport.Dialer{Node: node, Role: certs.Control, HTTP2: true, Timeout: dialTimeout}.Client()
	client.Transport = &failover{next: client.Transport, config: config}
	return client, nil
}

// failover uses one control node until that fails, starting with the host's own.
type failover struct {
	next     http.RoundTripper
	config   func() *hostv1.Config
	failures atomic.Int64
}

// RoundTrip implements http.RoundTripper. It repeats a request only if that was never sent.
func (f *failover) RoundTrip(r *http.Request) (*http.Response, error) {
	c := f.config()
	controls := c.GetControls()
	own := max(0, slices.Index(controls, hosts.Addr(c.GetHost(), hosts.ControlPort)))
	err := errors.New("no control node is known")
	for range controls {
		failures := f.failures.Load()
		attempt := r.Clone(r.Context())
		attempt.URL.Host = controls[(own+int(failures))%len(controls)]
		attempt.Host = ""
		if r.GetBody != nil {
			if attempt.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
		var res *http.Response
		res, err = f.next.RoundTrip(attempt)
		if err != nil || mayDifferByNode(res.StatusCode) {
			f.failures.CompareAndSwap(failures, failures+1) // concurrent calls skip one node only
		}
		network, isNetwork := errors.AsType[*net.OpError](err)
		neverSent := isNetwork && network.Op == "dial" || errors.Is(err, transport.ErrHandshake)
		if !neverSent {
			return res, err
		}
	}
	return nil, err
}

// mayDifferByNode reports whether an HTTP status can mean that a node lacks etcd or a recent key.
func mayDifferByNode(status int) bool {
	isDenial := status == http.StatusUnauthorized || status == http.StatusForbidden
	return isDenial || status >= http.StatusInternalServerError
}

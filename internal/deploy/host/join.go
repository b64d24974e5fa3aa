package host

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"connectrpc.com/connect"
	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1/hostv1connect"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	joinTimeout   = time.Minute
	maxTrustBytes = 64 << 10
)

// Init makes this host the first of a new cluster, and starts nothing. backupKey is the path of an
// existing key, or "" for a new one. A host that has a cluster is left as it is.
func (h Host) Init(ctx context.Context, self *hostv1.Host, settings Settings, backupKey string) error {
	if _, err := h.Config(); !errors.Is(err, ErrNotJoined) {
		return err
	}
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	if err := h.prepare(ctx, self, settings); err != nil {
		return err
	}
	if backupKey == "" {
		backupKey = h.path(privateDir, backupKeyFile)
		defer os.Remove(backupKey)
		if err := storage.GenerateKey(backupKey); err != nil {
			return err
		}
	}
	if err := (storage.Config{KeyFile: backupKey}).Validate(); err != nil {
		return err
	}
	key, err := os.ReadFile(backupKey)
	if err != nil {
		return err
	}
	r, err := hosts.NewRegistry(self, key)
	if err != nil {
		return err
	}
	return h.installRegistry(r, self.GetName())
}

// Join registers this host with the control node at HOST:PORT, and starts nothing. It can be
// repeated.
func (h Host) Join(ctx context.Context, self *hostv1.Host, settings Settings, control, token string) error {
	if c, err := h.Config(); !errors.Is(err, ErrNotJoined) {
		if err == nil && hosts.CheckPin(token, c.GetTrustedCas()) != nil {
			return errors.New("this host belongs to another cluster; see `pelorus host reset`")
		}
		return err
	}
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	if err := h.prepare(ctx, self, settings); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	client, err := h.verifiedClient(ctx, control, token)
	if err != nil {
		return fmt.Errorf("verify the control node at %s: %w", control, err)
	}
	defer client.CloseIdleConnections()
	res, err := hostv1connect.NewHostServiceClient(client, "http://"+control, apierr.Typed()).JoinHost(ctx,
		connect.NewRequest(&hostv1.JoinHostRequest{Token: &token, Host: self}))
	if err != nil {
		return err
	}
	return h.apply(res.Msg.GetConfig())
}

// verifiedClient returns a client that trusts only control nodes of the token's cluster.
func (h Host) verifiedClient(ctx context.Context, control, token string) (*http.Client, error) {
	// This connection carries no secret, and the token verifies its answer.
	unverified := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}, DisableKeepAlives: true,
	}}
	service := hostv1connect.NewHostServiceClient(unverified, "https://"+control,
		connect.WithReadMaxBytes(maxTrustBytes))
	trust, err := service.GetTrust(ctx, connect.NewRequest(&hostv1.GetTrustRequest{}))
	if err != nil {
		return nil, err
	}
	if err := hosts.CheckPin(token, trust.Msg.GetTrustedCas()); err != nil {
		return nil, err
	}
	if err := writeFile(h.CAFile(), trust.Msg.GetTrustedCas(), 0o644, nil); err != nil {
		return nil, err
	}
	node, err := transport.OpenFiles(h.CAFile(), "", "", slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	return transport.Dialer{Node: node, Role: certs.Control}.Client(), nil
}

// prepare checks that the host can run its roles, and writes its settings and keys.
func (h Host) prepare(ctx context.Context, self *hostv1.Host, settings Settings) error {
	if err := errors.Join(hosts.Validate(self), settings.Validate()); err != nil {
		return err
	}
	ports := map[certs.Role][]int{
		certs.Control: {hosts.ControlPort, hosts.EtcdClientPort, hosts.EtcdPeerPort},
		certs.Tablet:  {firstAgentPort, firstServerPort},
		certs.Gateway: {gatewayPort, gatewayHTTPPort},
	}
	for _, role := range self.GetRoles() {
		for _, port := range ports[certs.Role(role)] {
			listener, err := net.Listen("tcp", hosts.Addr(self, port))
			if err != nil {
				return fmt.Errorf("role %s cannot run: %w; check --address, and that no other cluster uses this host",
					role, err)
			}
			listener.Close()
		}
	}
	if hosts.Offers(self, certs.Tablet) {
		servers, err := findServers(ctx, settings)
		if err != nil {
			return err
		}
		if len(servers) == 0 {
			return errors.New("found neither MySQL nor MariaDB; install one, pass --server-binary, or omit tablet " +
				"from --roles")
		}
	}
	text, err := yaml.Marshal(settings)
	if err != nil {
		return err
	}
	const header = "# What this host offers. A change of max_tablets, memory, flags or restart has the cluster\n" +
		"# restart the host's processes one at a time. See docs/guides/hosts.md.\n"
	if err := writeFile(h.SettingsFile, append([]byte(header), text...), 0o644, nil); err != nil {
		return err
	}
	return h.addKeys(self)
}

// DefaultAddress returns the address from which this machine reaches HOST:PORT. Without a peer, it
// returns the machine's only address, and prefers IPv4.
func DefaultAddress(peer string) (string, error) {
	if peer != "" {
		conn, err := net.Dial("udp", peer) // it only selects a route, and sends nothing
		if err != nil {
			return "", err
		}
		defer conn.Close()
		return conn.LocalAddr().(*net.UDPAddr).IP.String(), nil
	}
	all, err := net.InterfaceAddrs()
	if err != nil {
		return "", err
	}
	var v4, v6 []string
	for _, addr := range all {
		switch network, ok := addr.(*net.IPNet); {
		case !ok || !network.IP.IsGlobalUnicast():
		case network.IP.To4() != nil:
			v4 = append(v4, network.IP.String())
		default:
			v6 = append(v6, network.IP.String())
		}
	}
	found := append(v4, v6...)
	// The default route is no guide, because it often leads to the public network.
	if len(v4) != 1 && len(found) != 1 {
		return "", fmt.Errorf("this host has the addresses %v; select one with --address", found)
	}
	return found[0], nil
}

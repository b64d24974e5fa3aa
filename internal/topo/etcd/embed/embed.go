// Package embed runs an etcd member inside the process. Writes are synced to disk, as in etcd's
// default configuration.
//
// The package serves the client and peer ports itself, in order to reload certificates and to
// authorize each request by the caller's role. etcd's JSON gateway is not served.
package embed

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	etcdstore "github.com/pelorusdb/pelorus/internal/topo/etcd"
)

const (
	// readyTimeout limits startup. A single node elects itself within about a second and then
	// replays its WAL.
	readyTimeout = 60 * time.Second
	// defaultQuotaBytes is the backend quota. 30,000 tablet records of 300 bytes need 9 MB, and the
	// rest holds history until compaction.
	defaultQuotaBytes = 2 << 30
	// minQuotaBytes leaves room for a few records of the largest size.
	minQuotaBytes = 16 << 20
)

// Config is the configuration of the topo role.
type Config struct {
	// DataDir holds etcd's log and snapshots; it is created with mode 0700.
	DataDir string `json:"data_dir" yaml:"data_dir"`
	// Host is the IP address or DNS name to listen on; 127.0.0.1 unless set.
	Host string `json:"host" yaml:"host"`
	// ClientPort serves the etcd API, /health and /metrics. PeerPort serves the peer protocol.
	ClientPort int `json:"client_port" yaml:"client_port"`
	PeerPort   int `json:"peer_port" yaml:"peer_port"`
	// Members lists the peer addresses of all members as NAME=HOST:PORT, and Name selects this one.
	// Without Members, etcd has a single member and PeerPort stays closed.
	Name    string
	Members []string
	// Join makes a member without data join a running cluster. It replaces the member that had its
	// address. A member with a new address must have been added.
	Join bool
	// QuotaBytes limits the size of etcd's database. 0 selects the default.
	QuotaBytes int64
	// Prefix is the key prefix of the cluster. Agents and gateways can write nothing outside it.
	Prefix string
	// RestrictGateways keeps gateways from changing users and vschemas.
	RestrictGateways bool
	Security         transport.Config
	// AuditLog is the file for denied and administrative requests. The default is the process log.
	AuditLog string
}

// DefaultConfig returns the configuration for a local cluster.
func DefaultConfig() Config {
	return Config{
		DataDir: "./pelorus-data/topo", Host: "127.0.0.1", ClientPort: 15379, PeerPort: 15380,
		QuotaBytes: defaultQuotaBytes,
	}
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if c.DataDir == "" {
		return fmt.Errorf("topo: no data directory given: %w", topo.ErrInvalid)
	}
	isName := c.Host != "" && !strings.ContainsAny(c.Host, ":/ ")
	if net.ParseIP(c.Host) == nil && !isName {
		return fmt.Errorf("topo: host %q is neither an IP address nor a DNS name: %w", c.Host, topo.ErrInvalid)
	}
	for name, port := range map[string]int{"client": c.ClientPort, "peer": c.PeerPort} {
		if port < 1 || port > 65535 {
			return fmt.Errorf("topo: %s port %d must be between 1 and 65535: %w", name, port, topo.ErrInvalid)
		}
	}
	if c.QuotaBytes != 0 && c.QuotaBytes < minQuotaBytes {
		return fmt.Errorf("topo: the quota is %d bytes, but must be at least %d: %w", c.QuotaBytes, minQuotaBytes,
			topo.ErrInvalid)
	}
	if c.ClientPort == c.PeerPort {
		return fmt.Errorf("topo: client and peer port are both %d: %w", c.PeerPort, topo.ErrInvalid)
	}
	if err := cmp.Or(c.validateMembers(), c.Security.Validate(c.Host)); err != nil {
		return fmt.Errorf("topo: %w: %w", err, topo.ErrInvalid)
	}
	return nil
}

// Endpoint returns the node's client URL.
func (c Config) Endpoint() string {
	u := c.url(c.addr(c.ClientPort))
	return u.String()
}

func (c Config) addr(port int) string { return net.JoinHostPort(c.Host, strconv.Itoa(port)) }

func (c Config) url(addr string) url.URL {
	if c.Security.CertsDir == "" {
		return url.URL{Scheme: "http", Host: addr}
	}
	return url.URL{Scheme: "https", Host: addr}
}

// index returns the position of this member in Members, or -1.
func (c Config) index() int {
	return slices.IndexFunc(c.Members, func(m string) bool { return strings.HasPrefix(m, c.Name+"=") })
}

// peerAddr returns the HOST:PORT at which the other members reach this one.
func (c Config) peerAddr() string { return strings.TrimPrefix(c.Members[c.index()], c.Name+"=") }

func (c Config) validateMembers() error {
	for _, m := range c.Members {
		name, addr, _ := strings.Cut(m, "=")
		if _, _, err := net.SplitHostPort(addr); err != nil || name == "" {
			return fmt.Errorf("member %q must be NAME=HOST:PORT", m)
		}
	}
	switch {
	case len(c.Members) == 0 && !c.Join:
	case c.index() < 0:
		return fmt.Errorf("--members must include this member's --name %q", c.Name)
	case transport.IsLoopback(c.Host) && !transport.IsLoopback(c.peerAddr()) && net.ParseIP(c.peerHost()) != nil:
		return fmt.Errorf("the other members cannot reach %s, because --host is %s", c.peerAddr(), c.Host)
	case !strings.HasSuffix(c.peerAddr(), ":"+strconv.Itoa(c.PeerPort)):
		return fmt.Errorf("--members has the address %s for this member, but --peer-port is %d",
			c.peerAddr(), c.PeerPort)
	}
	return nil
}

func (c Config) peerHost() string {
	host, _, _ := net.SplitHostPort(c.peerAddr()) // see validateMembers
	return host
}

// etcd builds the etcd server configuration.
func (c Config) etcd(log *slog.Logger) *embed.Config {
	ec := embed.NewConfig()
	ec.Name = "pelorus"
	ec.Dir = filepath.Join(c.DataDir, "etcd")
	ec.ListenClientUrls, ec.ListenPeerUrls = nil, nil
	ec.AdvertiseClientUrls = []url.URL{c.url(c.addr(c.ClientPort))}
	ec.AdvertisePeerUrls = []url.URL{c.url(c.addr(c.PeerPort))}
	ec.InitialCluster = ec.InitialClusterFromName(ec.Name)
	ec.ZapLoggerBuilder = embed.NewZapLoggerBuilder(etcdstore.ZapLogger(log, slog.LevelWarn))
	ec.QuotaBackendBytes = cmp.Or(c.QuotaBytes, defaultQuotaBytes)
	// An hour of history is enough for a watcher to reconnect. After a longer gap it relists.
	// spaceKeeper compacts sooner if the history grows fast.
	ec.AutoCompactionMode, ec.AutoCompactionRetention = "periodic", "1h"
	if len(c.Members) > 0 {
		c.addMembers(ec)
		return ec
	}
	// A single node has no peers to wait for.
	ec.TickMs, ec.ElectionMs = 10, 100
	ec.InitialElectionTickAdvance = true
	return ec
}

func (c Config) addMembers(ec *embed.Config) {
	var members []string
	for _, m := range c.Members {
		name, addr, _ := strings.Cut(m, "=")
		u := c.url(addr)
		members = append(members, name+"="+u.String())
	}
	ec.Name, ec.InitialCluster = c.Name, strings.Join(members, ",")
	ec.AdvertisePeerUrls = []url.URL{c.url(c.peerAddr())}
	ec.AdvertiseClientUrls = []url.URL{c.url(net.JoinHostPort(c.peerHost(), strconv.Itoa(c.ClientPort)))}
	if c.Join {
		ec.ClusterState = embed.ClusterStateFlagExisting
	}
	if dir := certs.Dir(c.Security.CertsDir); dir != "" {
		peer := &ec.PeerTLSInfo
		peer.CertFile, peer.KeyFile = dir.Cert(certs.Topo), dir.Key(certs.Topo)
		peer.TrustedCAFile, peer.ServerName = dir.CA(), certs.PeerName
	}
}

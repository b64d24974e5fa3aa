package cluster

import (
	"fmt"
	"log/slog"
	"net/http"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// Access returns the cluster's credentials.
func (c *Cluster) Access() devcluster.Access {
	c.t.Helper()
	a, err := devcluster.ReadAccess(c.Dir)
	if err != nil {
		c.t.Fatal(err)
	}
	return a
}

// Node returns the cluster's identity for a process role or for admin.
func (c *Cluster) Node(role certs.Role) *transport.Node {
	c.t.Helper()
	a := c.Access()
	node, err := transport.Open(transport.Config{CertsDir: string(a.Certs), Mode: a.TLSMode}, role,
		slog.New(slog.DiscardHandler))
	if err != nil {
		c.t.Fatal(err)
	}
	return node
}

// HTTP returns a client that calls processes of the given role as an admin.
func (c *Cluster) HTTP(to certs.Role) *http.Client {
	client, _ := c.clients.LoadOrStore(to, transport.Dialer{Node: c.Node(certs.Admin), Role: to}.Client())
	return client.(*http.Client)
}

// EtcdConfig returns the settings with which a control node reaches the embedded etcd.
func (c *Cluster) EtcdConfig() etcd.Config {
	cfg := etcd.Config{Node: c.Node(certs.Control), Logger: slog.New(slog.DiscardHandler)}
	for _, p := range c.Processes() {
		if p.Role == devcluster.RoleTopo {
			cfg.Endpoints = append(cfg.Endpoints, fmt.Sprintf("127.0.0.1:%d", p.Port))
		}
	}
	return cfg
}

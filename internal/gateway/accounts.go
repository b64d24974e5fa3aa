package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// watchAccounts keeps the accounts up to date until ctx is done.
func (g *gateway) watchAccounts(ctx context.Context) {
	for view := range g.topo.WatchGlobal(ctx) {
		g.accounts.Load(view.Users)
	}
}

func gatewayName(listen net.Addr) string {
	host, _ := os.Hostname() // the address alone also serves as a name
	return host + "/" + listen.String()
}

// joinBus registers the gateway and starts to answer the requests of other gateways and control
// nodes. The channel is closed once the gateway is registered.
func (g *gateway) joinBus(ctx context.Context, wg *sync.WaitGroup, listen net.Addr) <-chan struct{} {
	registered := make(chan struct{})
	joined := sync.OnceFunc(func() { close(registered) })
	m := &bus.Member{
		Topo: g.topo, Log: g.log,
		Handlers: []bus.Handler{
			bus.Handle(g.handleReloadUsers), bus.Handle(g.handleReloadRules), bus.Handle(g.handleList),
			bus.Handle(g.handleKill), bus.Handle(g.handleReloadKeyspace), bus.HandleSchemaChanges(g.handleChange),
			bus.Handle(g.shared.Backend.Fence.Confirm), bus.Handle(g.shared.Backend.ReadLocks.Apply),
		},
		Describe: func() bus.Gateway { return g.describe(listen) },
		Joined: func(number uint32) {
			g.shared.Clients.SetRange(bus.FirstConnectionID(number))
			g.schemas.EtcdResponded()
			g.shared.Backend.Fence.Joined()
			g.shared.Backend.Locations.Clear() // it may have missed bus.FoundDuplicates
			joined()
		},
		Renewed: func() {
			g.schemas.EtcdResponded()
			g.shared.Backend.Fence.Renewed()
		},
	}
	wg.Go(func() { m.Run(ctx) })
	return registered
}

func (g *gateway) handleReloadUsers(ctx context.Context, req *busv1.ReloadUsers) (*busv1.Done, error) {
	return new(busv1.Done), g.accounts.Await(ctx, g.topo, req.GetNames()...)
}

func (g *gateway) handleReloadKeyspace(ctx context.Context, req *busv1.ReloadKeyspace) (*busv1.Done, error) {
	if err := g.targets.AwaitRevision(ctx, req.GetKeyspace(), req.GetRevision()); err != nil {
		return nil, err
	}
	// The keyspace may have got a merged binlog, which starts once all gateways stamp their
	// commits.
	g.clock.Await(ctx)
	return new(busv1.Done), nil
}

func (g *gateway) handleReloadRules(ctx context.Context, _ *busv1.ReloadQueryRules) (*busv1.Done, error) {
	return new(busv1.Done), g.reloadRules(ctx)
}

func (g *gateway) handleList(ctx context.Context, req *busv1.ListConnections) (*busv1.Connections, error) {
	return g.visitClients(ctx, req.GetFilter(), func(*clients.Client) {}), nil
}

func (g *gateway) handleKill(ctx context.Context, req *busv1.KillConnections) (*busv1.Connections, error) {
	if req.Filter == nil {
		return nil, errors.New("a request to kill connections has no filter")
	}
	return g.visitClients(ctx, req.Filter, func(c *clients.Client) { c.Session().Kill(req.GetQueryOnly()) }), nil
}

// visitClients calls visit for each client that matches the filter, and describes those clients.
func (g *gateway) visitClients(
	ctx context.Context, filter *busv1.ConnectionFilter, visit func(*clients.Client),
) *busv1.Connections {
	filter = cmp.Or(filter, new(busv1.ConnectionFilter))
	var list []*topov1.ClientConnection
	for _, c := range g.shared.Clients.List() {
		info := c.Info()
		otherID := filter.Id != nil && filter.GetId() != info.ID
		otherUser := filter.User != nil && filter.GetUser() != info.User
		if otherID || otherUser {
			continue
		}
		visit(c)
		list = append(list, &topov1.ClientConnection{
			Id: &info.ID, User: &info.User, Host: &info.Host, Keyspace: new(strings.ToValidUTF8(info.Database, "?")),
			Command: &info.Command, Seconds: new(int64(info.Time.Seconds())), OldPassword: &info.OldPassword,
		})
	}
	return bus.ConnectionsReply(ctx, list)
}

// restrictClientTLS applies RequireTLS and TLSClientCA to the client listener.
func (c *Config) restrictClientTLS(sc *wire.ServerConfig) error {
	if sc.TLS == nil && (c.RequireTLS || c.TLSClientCA != "") {
		return errcode.New(errcode.BadConfig, "require-tls and tls-client-ca need tls-cert or certs-dir")
	}
	sc.RequireTLS = c.RequireTLS
	if c.TLSClientCA == "" {
		return nil
	}
	base := sc.TLS.Clone()
	// The file is read for each handshake, so that it can be replaced without a restart.
	sc.TLS.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		text, err := os.ReadFile(c.TLSClientCA)
		if err != nil {
			return nil, fmt.Errorf("read the CA for client certificates: %w", err)
		}
		cfg := base.Clone()
		// Only accounts that require a certificate need one.
		cfg.ClientAuth = tls.VerifyClientCertIfGiven
		cfg.ClientCAs = x509.NewCertPool()
		// A resumed session would keep a certificate that the new file no longer accepts.
		cfg.SessionTicketsDisabled = true
		if !cfg.ClientCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("read the CA for client certificates: %s has no PEM certificate", c.TLSClientCA)
		}
		return cfg, nil
	}
	// A bad file should stop the gateway now, rather than fail every login.
	_, err := sc.TLS.GetConfigForClient(nil)
	return err
}

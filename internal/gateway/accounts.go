package gateway

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/gatewaybus"
)

// The rate of account statements and cross-gateway KILLs for all users who are not administrators.
const topoRate, topoBurst = 10, 50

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

// joinBus starts to answer the requests of other gateways and control nodes. It waits briefly for
// the gateway's range of connection IDs.
func (g *gateway) joinBus(ctx context.Context, wg *sync.WaitGroup, listen net.Addr) {
	waiting, joined := context.WithTimeout(ctx, 3*time.Second)
	defer joined()
	m := &gatewaybus.Member{
		Topo: g.topo, Name: gatewayName(listen), Log: g.log, Handle: g.handleRequest,
		Describe: func() gatewaybus.Info { return g.describe(listen) },
		Joined: func(number uint32) {
			g.shared.Clients.SetRange(number)
			joined()
		},
	}
	wg.Go(func() { m.Run(ctx) })
	<-waiting.Done()
}

func (g *gateway) handleRequest(ctx context.Context, req *topov1.GatewayRequest) ([]*topov1.ClientConnection, error) {
	if req.GetReloadQueryRules() {
		return nil, g.reloadRules(ctx)
	}
	kill := req.GetKill() || req.GetKillQuery()
	if !kill && !req.GetList() {
		return nil, g.accounts.Await(ctx, g.topo, req.GetReloadUsers()...)
	}
	var list []*topov1.ClientConnection
	for _, c := range g.shared.Clients.List() {
		info := c.Info()
		if req.ConnectionId != nil && req.GetConnectionId() != info.ID ||
			req.User != nil && req.GetUser() != info.User {
			continue
		}
		if kill {
			c.Session().Kill(!req.GetKill())
		}
		list = append(list, &topov1.ClientConnection{
			Id: &info.ID, User: &info.User, Host: &info.Host, Keyspace: new(strings.ToValidUTF8(info.Keyspace, "?")),
			Command: &info.Command, Seconds: new(int64(info.Time.Seconds())),
		})
	}
	return list, nil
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
		cfg.ClientAuth, cfg.ClientCAs, cfg.SessionTicketsDisabled = tls.VerifyClientCertIfGiven,
			x509.NewCertPool(), true
		if !cfg.ClientCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("read the CA for client certificates: %s has no PEM certificate", c.TLSClientCA)
		}
		return cfg, nil
	}
	_, err := sc.TLS.GetConfigForClient(nil)
	return err
}

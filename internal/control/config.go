// Package control implements the control node, which serves the cluster's admin API. It
// authenticates and validates operator requests, carries them out through the topology and the
// agents, and reports cluster status.
//
// A control node is stateless and is not in the query path, so any number of them can run. Each
// node also hosts the orchestrator (package orch), which detects failures and chooses recovery
// actions.
package control

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Config configures a control node. Start from DefaultConfig.
type Config struct {
	// Listen is the HOST:PORT that serves gRPC, Connect, JSON, the web page, /healthz and /metrics.
	Listen string
	// Etcd lists the etcd endpoints. Prefix is the cluster's key prefix; empty selects the default.
	Etcd   []string
	Prefix string
	// TokenFile, if set, contains a secret that every caller must send as a bearer token or basic
	// auth password.
	TokenFile string
	// Name identifies this node in locks and logs. It defaults to the host and port.
	Name string
	// HooksFile, if set, lists the commands and webhooks to notify about findings and recoveries.
	// See docs/guides/hooks.md.
	HooksFile string
	// CredentialsFile contains the MySQL account credentials. Servers are probed even without it,
	// because a rejected login shows that a server is alive.
	CredentialsFile string
	// Observe disables automatic recoveries on this node. It still carries out operator requests.
	Observe bool
	// Failpoint lets tests crash this node at a chosen point in a workflow. It is nil in
	// production.
	Failpoint run.Failpoint
}

// DefaultConfig returns the configuration of a local cluster.
func DefaultConfig() Config {
	return Config{Listen: "127.0.0.1:15000", Etcd: []string{"http://127.0.0.1:15379"}}
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		return errcode.Wrap(errcode.BadConfig, err, fmt.Sprintf("listen address %q must be HOST:PORT", c.Listen))
	}
	if err := (etcd.Config{Endpoints: c.Etcd, Prefix: c.Prefix}).Validate(); err != nil {
		return errcode.Wrap(errcode.BadConfig, err, "topology")
	}
	return nil
}

// maxTokenBytes limits the size of the token.
const maxTokenBytes = 4096

// token reads the API token. It returns "" if no file is configured.
func (c Config) token() (string, error) {
	if c.TokenFile == "" {
		return "", nil
	}
	b, err := os.ReadFile(c.TokenFile)
	if err != nil {
		return "", errcode.Wrap(errcode.BadConfig, err, "cannot read the token file")
	}
	b = bytes.TrimSpace(b)
	if len(b) < 16 || len(b) > maxTokenBytes {
		return "", errcode.New(errcode.BadConfig, fmt.Sprintf("the token in %s must be 16 to %d bytes long",
			c.TokenFile, maxTokenBytes))
	}
	return string(b), nil
}

// credentials reads the MySQL credentials. They are empty if no file is configured.
func (c Config) credentials() (credentials.Credentials, error) {
	if c.CredentialsFile == "" {
		return credentials.Credentials{}, nil
	}
	creds, err := credentials.Load(c.CredentialsFile)
	if err != nil {
		return creds, errcode.Wrap(errcode.BadConfig, err, "cannot read the credentials file")
	}
	return creds, nil
}

// Run runs a control node until ctx is canceled.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	token, err := cfg.token()
	if err != nil {
		return err
	}
	store, err := etcd.Open(etcd.Config{Endpoints: cfg.Etcd, Prefix: cfg.Prefix, Logger: log})
	if err != nil {
		return fmt.Errorf("control: %w", err)
	}
	defer store.Close()
	guard := lineage.NewGuard(store, lineage.Config{AssignID: true, Log: log})
	tp := topo.New(guard).WithLogger(log)
	var hookConfig hooks.Config
	if cfg.HooksFile != "" {
		if hookConfig, err = hooks.Load(cfg.HooksFile); err != nil {
			return err
		}
	}

	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("control: listen on %s: %w", cfg.Listen, err)
	}
	name := cfg.Name
	if name == "" {
		host, _ := os.Hostname() // on error, the address alone names the node
		name = "control " + host + " " + ln.Addr().String()
	}
	creds, err := cfg.credentials()
	if err != nil {
		return err
	}
	dialer := discovery.NewDialer()
	defer dialer.Close()
	o, err := newOrchestrator(cfg, node{
		name: name, address: ln.Addr().String(), hooks: hooks.New(hookConfig, name, log), accounts: creds,
	}, tp, dialer, log)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	rebuilder := newRebuilder(guard, dialer, name, log)
	wg.Go(func() { guard.Run(ctx) })
	wg.Go(func() { rebuilder.Run(ctx) })
	wg.Go(func() { o.run(ctx) })
	adopter := &reparent.Adopter{Topo: tp, Agents: dialer, Owner: name, Log: log}
	wg.Go(func() { adopter.Run(ctx) })
	srv := New(Parts{
		Topo: tp, Fleet: o.fleet, Agents: dialer, Log: log, Token: token, Name: name, Workflows: o.workflows,
		Hooks: o.hooks, Orchestrator: o.loop,
		Streams: creds.Stream, DBA: creds.DBA, Guard: guard, Rebuilder: rebuilder,
	})
	log.InfoContext(ctx, "control ready", "listen", ln.Addr().String(), "name", name)
	if err := obs.Serve(ctx, ln, srv.Handler()); err != nil {
		return fmt.Errorf("control: serve on %s: %w", cfg.Listen, err)
	}
	return nil
}

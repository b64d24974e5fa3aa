// Package node assembles and runs a control node: the API of package control, the orchestrator
// (package orch), which detects failures and chooses recovery actions, and the workflows of package
// ops.
//
// A control node is stateless and is not in the query path, so any number of them can run.
package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/control/laghistory"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/rebuild"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// stopTimeout is how long canceled calls have to finish at shutdown.
const stopTimeout = 3 * time.Second

// Config configures a control node. Start from DefaultConfig.
type Config struct {
	// Listen is the HOST:PORT that serves gRPC, Connect, JSON, the console, /healthz and /metrics.
	Listen string
	// Etcd lists the etcd endpoints. Prefix is the cluster's key prefix; empty selects the default.
	Etcd   []string
	Prefix string
	// EtcdAuth holds the credentials for an external etcd, and Security the TLS settings.
	EtcdAuth etcd.Auth
	Security transport.Config
	// AuditLog is the file of the audit log. The default is the process log.
	AuditLog string
	// AccessFile, if set, is an access.File. TokenFile, if set, contains one more admin token.
	AccessFile, TokenFile string
	// Name identifies this node in locks and logs. It defaults to the host and port.
	Name string
	// HooksFile, if set, lists the commands and webhooks to notify about findings and recoveries.
	// See docs/guides/hooks.md.
	HooksFile string
	// CredentialsFile contains the MySQL account credentials. Servers are probed even without it,
	// because a rejected login shows that a server is alive.
	CredentialsFile string
	// RegistryFile and RegistryKeyFile are set on a joined host; see hosts.OpenStore.
	RegistryFile, RegistryKeyFile string
	// Backup locates the backup storage.
	Backup storage.Config
	// BackupLimits applies to scheduled backups, and is the default for others.
	BackupLimits backups.Limits
	// BinlogURL is the default storage of new merged binlogs. If it is empty, that is Backup.URL.
	BinlogURL string
	// Traces locates the receiver of the spans of workflows.
	Traces traces.Config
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
	if err := c.Backup.Validate(); err != nil {
		return errcode.Wrap(errcode.BadConfig, err, "backup storage")
	}
	if err := (storage.Config{URL: c.BinlogURL}).Validate(); err != nil {
		return errcode.Wrap(errcode.BadConfig, err, "storage of merged binlogs")
	}
	if err := c.Traces.Validate(); err != nil {
		return errcode.New(errcode.BadConfig, err.Error())
	}
	return c.Security.Validate(c.Listen)
}

// credentials watches the MySQL credentials. They are empty if no file is configured.
func (c Config) credentials(ctx context.Context, log *slog.Logger) (credentials.Credentials, error) {
	if c.CredentialsFile == "" {
		return credentials.Credentials{}, nil
	}
	creds, err := credentials.Watch(ctx, c.CredentialsFile, log)
	if err == nil && creds.GatewayOnly() {
		err = credentials.ErrGatewayOnly
	}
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
	security, err := openSecurity(cfg, log)
	if err != nil {
		return err
	}
	defer security.Audit.Close()
	ctx = security.Node.WithServerPolicy(ctx)
	store, err := etcd.Open(security.Etcd)
	if err != nil {
		return fmt.Errorf("control: %w", err)
	}
	defer store.Close()
	guard := lineage.NewGuard(store, lineage.Config{AssignID: true, Log: log})
	tp := topo.New(guard).WithLogger(log)
	clusterVersion := clusterversion.NewTracker(tp, upgrade.Own(), nil, log)
	if security.Tokens, err = access.OpenTokens(cfg.AccessFile, cfg.TokenFile, log); err != nil {
		return clusterVersion.Explain(ctx, errcode.Wrap(errcode.BadConfig, err, "API identities"))
	}
	var hookConfig hooks.Config
	if cfg.HooksFile != "" {
		if hookConfig, err = hooks.Load(cfg.HooksFile); err != nil {
			return clusterVersion.Explain(ctx, err)
		}
	}
	var hostManager *hosts.Manager
	if cfg.RegistryFile != "" {
		hostManager = &hosts.Manager{Membership: store, Audit: security.Audit, Log: log}
		if hostManager.Store, err = hosts.OpenStore(store, cfg.RegistryFile, cfg.RegistryKeyFile, log); err != nil {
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
	creds, err := cfg.credentials(ctx, log)
	if err != nil {
		return err
	}
	dialer := discovery.NewDialer(security.Node)
	defer dialer.Close()
	exporter, err := traces.Open(ctx, cfg.Traces, "control", log)
	if err != nil {
		return err
	}
	defer exporter.Close()
	o, err := newOrchestrator(cfg, identity{
		transport: security.Node, traces: exporter,
		name: name, address: security.Node.Advertise(ln.Addr().String()),
		hooks:    hooks.New(hookConfig, name, log),
		accounts: creds, cluster: func() string { return guard.Header().Cluster },
	}, tp, dialer, log)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { guard.Run(ctx) })
	if err := clusterVersion.Join(ctx, func() <-chan struct{} {
		wg.Go(func() { o.member.Run(ctx) })
		return o.member.Registered()
	}); err != nil {
		_ = ln.Close() // nothing was served
		return err
	}
	wg.Go(func() {
		if clusterVersion.Run(ctx) != nil {
			cancel()
		}
	})
	wg.Go(func() { createClusterVersion(ctx, tp) })
	rebuilder := rebuild.New(rebuild.Config{Guard: guard, Status: dialer.LatestStatus, Owner: name, Log: log})
	wg.Go(func() { rebuilder.Run(ctx) })
	srv := control.New(control.Parts{
		Topo: tp, Fleet: o.fleet, Agents: dialer, Log: log, Security: security, Name: name, Workflows: o.workflows,
		Hooks: o.hooks, Orchestrator: o.loop, ClusterVersion: clusterVersion,
		Sealer:  creds.Sealer(),
		Streams: creds.Stream, DBA: creds.DBA, App: creds.App, Guard: guard, Rebuilder: rebuilder, Backups: o.backups,
		Suggestions: &o.suggestions, Restores: &o.restores, Hosts: hostManager, TopoSpace: store.Space,
		BinlogStorage: storage.Config{URL: cmp.Or(cfg.BinlogURL, cfg.Backup.URL), KeyFile: cfg.Backup.KeyFile},
	})
	wg.Go(func() { o.run(ctx) }) // after New, which completes the workflows of backups and suggestions
	lags := func() map[laghistory.Replica]time.Duration { return laghistory.Sample(o.fleet) }
	wg.Go(func() { srv.Lags.Run(ctx, tp, lags, func() bool { return o.member.Owns(topo.LagHistoryRange) }) })
	wg.Go(func() { srv.Migrations().Run(ctx) })
	wg.Go(func() { srv.Reconciler().Run(ctx, func() bool { return o.member.Owns(topo.SpecKey) }) })
	wg.Go(func() { srv.DeleteExpiredRules(ctx, func() bool { return o.member.Owns(topo.QueryRulesRange) }) })
	wg.Go(func() { srv.PruneCode(ctx, func() bool { return o.member.Owns(topo.CodeRange) }) })
	wg.Go(func() { srv.KeepDigestHistory(ctx, func() bool { return o.member.Owns(topo.DigestHistoryRange) }) })
	wg.Go(func() { srv.DriveRehearsals(ctx, o.member.Owns) })
	wg.Go(func() { srv.Binlogs.Run(ctx, o.member.Owns) })
	wg.Go(func() { srv.Counters.Run(ctx, srv.Fleet.Keyspaces, o.member.Owns) })
	wg.Go(func() { srv.ServeCalls(ctx) })
	if hostManager != nil {
		wg.Go(func() { hostManager.Run(ctx) })
	}
	log.InfoContext(ctx, "control ready", "listen", ln.Addr().String(), "name", name)
	if err := security.Node.Serve(ctx, ln, srv.Handler(), stopTimeout); err != nil {
		return fmt.Errorf("control: serve on %s: %w", cfg.Listen, err)
	}
	return clusterVersion.Refusal()
}

func openSecurity(cfg Config, log *slog.Logger) (s control.Security, err error) {
	if host, _, _ := net.SplitHostPort(cfg.Listen); host != "" {
		cfg.Security.AllowedHosts = append(slices.Clip(cfg.Security.AllowedHosts), host)
	}
	if s.Node, err = transport.Open(cfg.Security, certs.Control, log); err != nil {
		return s, errcode.Wrap(errcode.BadConfig, err, "TLS")
	}
	s.Etcd = etcd.Config{Endpoints: cfg.Etcd, Prefix: cfg.Prefix, Logger: log, Auth: cfg.EtcdAuth, Node: s.Node}
	s.Audit, err = audit.Open(cfg.AuditLog, log)
	return s, err
}

// createClusterVersion gives a new cluster its version. It retries until etcd answers.
func createClusterVersion(ctx context.Context, tp *topo.Topo) {
	_ = retry.Poll(ctx, time.Second, func() (bool, error) { // it fails only when ctx ends
		attempt, cancel := tp.WithTimeout(ctx, 5*time.Second, 6)
		defer cancel()
		return clusterversion.Create(attempt, tp, upgrade.Own()) == nil, nil
	})
}

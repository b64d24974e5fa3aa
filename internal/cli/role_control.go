package cli

import (
	"context"
	"log/slog"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/control/node"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
)

func (a *app) controlCommand() *cobra.Command {
	cfg := node.DefaultConfig()
	const short = "Run a control node (admin API, orchestrator and web console)"
	const example = "  pelorus run control --listen 10.0.0.5:15000 --access-file /etc/pelorus/access.yaml \\\n" +
		"    --etcd https://etcd1:15379 --certs-dir /etc/pelorus/certs --credentials /etc/pelorus/credentials.yaml"
	return a.roleCommand("control", short, example, func(f *pflag.FlagSet) {
		f.StringVar(&cfg.Listen, "listen", cfg.Listen,
			"HOST:PORT to serve the API (gRPC, Connect, JSON) and the web console on")
		f.StringVar(&cfg.Name, "name", cfg.Name,
			"name of this node in locks and logs (default: derived from the host and listen address)")
		f.StringVar(&cfg.TokenFile, "token-file", cfg.TokenFile,
			"file containing one admin token in plaintext")
		f.StringVar(&cfg.AccessFile, "access-file", "",
			"YAML file of API tokens and the OIDC issuer (see pelorus security token)")
		f.StringVar(&cfg.HooksFile, "hooks", cfg.HooksFile,
			"YAML file of commands and webhooks to notify about findings and recoveries")
		f.StringVar(&cfg.CredentialsFile, "credentials", cfg.CredentialsFile,
			"file of MySQL account credentials, used by workflows and to probe or fence a server whose agent is "+
				"unreachable")
		f.BoolVar(&cfg.Observe, "observe", cfg.Observe,
			"detect problems but start no automatic recovery from this node")
		f.StringVar(&cfg.RegistryFile, "registry-file", "", "copy of the registry of hosts (set by pelorus run host)")
		f.StringVar(&cfg.RegistryKeyFile, "registry-key-file", "", "key of --registry-file (set by pelorus run host)")
		etcdFlags(f, &cfg.Etcd, &cfg.Prefix)
		securityFlags(f, &cfg.Security, &cfg.EtcdAuth)
		backupFlags(f, &cfg.Backup)
		traceFlags(f, &cfg.Traces)
		f.Var(newSizeValue(&cfg.BackupLimits.Bandwidth), "backup-bandwidth",
			"bytes per second that a backup copies from each shard, such as 100MiB (0 is unlimited)")
		f.Uint32Var(&cfg.BackupLimits.ParallelShards, "backup-parallel-shards", backups.DefaultParallelShards,
			"number of shards that a backup copies or verifies at once")
		f.StringVar(&cfg.BinlogURL, "binlog-url", "", "default storage of new merged binlogs (default: --backup-url)")
		f.StringVar(&cfg.AuditLog, "audit-log", "", auditLogHelp)
	}, func() error { return cfg.Validate() }, func(ctx context.Context, log *slog.Logger) error {
		return node.Run(ctx, cfg, log)
	})
}

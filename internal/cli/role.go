package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/support"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
)

// roleCommand builds the command for a server role. Each flag can also be set with the environment
// variable PELORUS_ROLE_FLAG or in the file of --config. run must return when ctx is canceled; the
// cancellation error is not treated as a failure.
func (a *app) roleCommand(
	role, short, example string, flags func(*pflag.FlagSet), validate func() error,
	run func(context.Context, *slog.Logger) error,
) *cobra.Command {
	logs := obs.DefaultLogConfig()
	cmd := &cobra.Command{
		Use:   role,
		Short: short,
		Long: short +
			".\n\nThe process runs until it receives SIGTERM or SIGINT.\n\nEvery flag can also be set with an " +
			"environment variable. For example, --log-level\ncorresponds to " + envName(role, "log-level") +
			", and to the key log-level in the YAML\nfile of --config. Flags override the environment, which " +
			"overrides the file.",
		Example: example,
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := fromEnvironment(cmd, role, os.LookupEnv); err != nil {
				return err
			}
			if err := fromConfigFile(cmd); err != nil {
				return err
			}
			if err := validate(); err != nil {
				return &codedError{Code: exitUsage, Err: err}
			}
			log, err := support.NewLogger(a.Err, logs, slog.String("role", role))
			if err != nil {
				return &codedError{Code: exitUsage, Err: err}
			}
			if err := checkFileModes(cmd.Flags(), log); err != nil {
				return err
			}
			// Roles reload their files by themselves. Unlike signal.Ignore, a handler is not
			// inherited.
			signal.Reset(syscall.SIGHUP)
			signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
			ctx := cmd.Context()
			if err := run(ctx, log); err != nil && !(ctx.Err() != nil && errors.Is(err, ctx.Err())) {
				return err
			}
			return nil
		},
	}
	flags(cmd.Flags())
	cmd.Flags().String("config", "", "YAML file whose keys are the names of these flags")
	cmd.Flags().StringVar(&logs.Format, "log-format", logs.Format, "log format: text or json")
	cmd.Flags().StringVar(&logs.Level, "log-level", logs.Level, "minimum log level: debug, info, warn or error")
	return cmd
}

func envName(role, flag string) string {
	return "PELORUS_" + strings.ToUpper(role+"_"+strings.ReplaceAll(flag, "-", "_"))
}

// fromEnvironment reads from the environment every flag that was not set on the command line.
func fromEnvironment(cmd *cobra.Command, role string, lookup func(string) (string, bool)) error {
	var errs []error
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			return
		}
		variable := envName(role, f.Name)
		value, ok := lookup(variable)
		if !ok {
			return
		}
		if err := cmd.Flags().Set(f.Name, value); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", variable, err))
		}
	})
	if len(errs) > 0 {
		return &codedError{Code: exitUsage, Err: errors.Join(errs...)}
	}
	return nil
}

// etcdFlags adds the flags shared by all roles that read the topology.
func etcdFlags(f *pflag.FlagSet, endpoints *[]string, prefix *string) {
	f.StringSliceVar(endpoints, "etcd", *endpoints,
		"comma-separated etcd endpoints, such as http://127.0.0.1:15379, or file:///PATH of a list that may change")
	f.StringVar(prefix, "etcd-prefix", cmp.Or(*prefix, etcd.DefaultPrefix), "etcd key prefix of this cluster")
}

func (a *app) topoCommand() *cobra.Command {
	cfg := embed.DefaultConfig()
	return a.roleCommand("topo", "Run an embedded etcd member, which stores the topology",
		"  pelorus run topo --data-dir /var/lib/pelorus/topo",
		func(f *pflag.FlagSet) {
			f.StringVar(&cfg.DataDir, "data-dir", cfg.DataDir, "etcd data directory")
			f.StringVar(&cfg.Host, "host", cfg.Host, "IP address or DNS name to listen on")
			f.IntVar(&cfg.ClientPort, "client-port", cfg.ClientPort, "port for etcd client connections")
			f.IntVar(&cfg.PeerPort, "peer-port", cfg.PeerPort, "port for etcd peer traffic")
			f.StringSliceVar(&cfg.Members, "members", nil,
				"peer addresses of all members as NAME=HOST:PORT,... (default: a single member)")
			f.StringVar(&cfg.Name, "name", "", "name of this member in --members")
			f.BoolVar(&cfg.Join, "join", false,
				"with an empty directory, join the running cluster in place of the member that had this address")
			f.StringVar(&cfg.Prefix, "etcd-prefix", etcd.DefaultPrefix,
				"key prefix within which agents and gateways may write")
			f.Var(newSizeValue(&cfg.QuotaBytes), "quota", "size of etcd's database at which it refuses writes")
			f.BoolVar(&cfg.RestrictGateways, "restrict-gateways", false,
				"let only the control API change users, databases and vschemas; disables CREATE USER, GRANT, "+
					"CREATE DATABASE and DDL that changes a vschema")
			listenerFlags(f, &cfg.Security)
			f.StringVar(&cfg.AuditLog, "audit-log", "", auditLogHelp)
		}, func() error { return cfg.Validate() }, func(ctx context.Context, log *slog.Logger) error {
			return embed.Run(ctx, cfg, log)
		})
}

func traceFlags(f *pflag.FlagSet, cfg *traces.Config) {
	f.StringVar(&cfg.Endpoint, "otlp-endpoint", "",
		"URL of an OTLP receiver for traces, such as http://collector:4317 (default: no tracing)")
	f.StringVar(&cfg.Protocol, "otlp-protocol", traces.GRPC, "protocol of --otlp-endpoint: grpc or http/protobuf")
}

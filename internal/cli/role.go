package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
)

// roleCommand builds the command for a server role. Each flag can also be set with the environment
// variable PELORUS_ROLE_FLAG. run must return when ctx is canceled; the cancellation error is not
// treated as a failure.
func (a *App) roleCommand(
	role, short string, flags func(*pflag.FlagSet), validate func() error,
	run func(context.Context, *slog.Logger) error,
) *cobra.Command {
	logs := obs.DefaultLogConfig()
	cmd := &cobra.Command{
		Use:   role,
		Short: short,
		Long: short +
			".\n\nThe process runs until it receives SIGTERM or SIGINT.\n\nEvery flag can also be set with an " +
			"environment variable. For example, --log-level\ncorresponds to " + envName(role, "log-level") +
			". Flags take precedence.",
		GroupID: groupRoles,
		Args:    NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := fromEnvironment(cmd.Flags(), role, os.LookupEnv); err != nil {
				return err
			}
			if err := validate(); err != nil {
				return &CodedError{Code: ExitUsage, Err: err}
			}
			log, err := obs.NewLogger(a.Err, logs, slog.String("role", role))
			if err != nil {
				return &CodedError{Code: ExitUsage, Err: err}
			}
			ctx := cmd.Context()
			if err := run(ctx, log); err != nil && !(ctx.Err() != nil && errors.Is(err, ctx.Err())) {
				return err
			}
			return nil
		},
	}
	flags(cmd.Flags())
	cmd.Flags().StringVar(&logs.Format, "log-format", logs.Format, "log format: text or json")
	cmd.Flags().StringVar(&logs.Level, "log-level", logs.Level, "minimum log level: debug, info, warn or error")
	return cmd
}

func envName(role, flag string) string {
	return "PELORUS_" + strings.ToUpper(role+"_"+strings.ReplaceAll(flag, "-", "_"))
}

// fromEnvironment reads from the environment every flag that was not set on the command line.
func fromEnvironment(flags *pflag.FlagSet, role string, lookup func(string) (string, bool)) error {
	var errs []error
	flags.VisitAll(func(f *pflag.Flag) {
		if v, ok := lookup(envName(role, f.Name)); ok && !f.Changed {
			if err := flags.Set(f.Name, v); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", envName(role, f.Name), err))
			}
		}
	})
	if len(errs) > 0 {
		return &CodedError{Code: ExitUsage, Err: errors.Join(errs...)}
	}
	return nil
}

// etcdFlags adds the flags shared by all roles that read the topology.
func etcdFlags(f *pflag.FlagSet, endpoints *[]string, prefix *string) {
	f.StringSliceVar(endpoints, "etcd", *endpoints, "comma-separated etcd endpoints, such as http://127.0.0.1:15379")
	f.StringVar(prefix, "etcd-prefix", *prefix, "etcd key prefix of this cluster")
}

func (a *App) topoCommand() *cobra.Command {
	cfg := embed.DefaultConfig()
	return a.roleCommand("topo", "Run a single-node embedded etcd for a local or small cluster",
		func(f *pflag.FlagSet) {
			f.StringVar(&cfg.DataDir, "data-dir", cfg.DataDir, "etcd data directory")
			f.StringVar(&cfg.Host, "host", cfg.Host, "address to listen on")
			f.IntVar(&cfg.ClientPort, "client-port", cfg.ClientPort, "port for etcd client connections")
			f.IntVar(&cfg.PeerPort, "peer-port", cfg.PeerPort, "port for etcd peer traffic")
		}, func() error { return cfg.Validate() }, func(ctx context.Context, log *slog.Logger) error {
			return embed.Run(ctx, cfg, log)
		})
}

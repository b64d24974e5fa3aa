package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/deploy/host"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/support"
)

const (
	hostUnit = "pelorus-host"
	// hostStartLimit is how long init and join wait for the service, unless --timeout is given.
	hostStartLimit = 5 * time.Minute
)

// onHost adapts a command that changes this machine.
func onHost(run func(context.Context, host.Host, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		h, err := host.Installed()
		if err != nil {
			return err
		}
		return run(cmd.Context(), h, args)
	}
}

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// hostOffer holds the flags that init and join share.
type hostOffer struct {
	name, address      string
	roles, publicNames []string
	memory             uint64
	settings           host.Settings
}

func (o *hostOffer) addFlags(cmd *cobra.Command) {
	o.settings = host.DefaultSettings()
	f := cmd.Flags()
	f.StringVar(&o.name, "name", "", "name of the host in the cluster (default: its short host name)")
	f.StringVar(&o.address, "address", "", "fixed IP address at which the other hosts reach it (default: detected)")
	f.StringSliceVar(&o.roles, "roles", hosts.Roles(), "what it may run; control includes an etcd member")
	f.StringSliceVar(&o.publicNames, "public-names", nil,
		"further names at which clients reach its gateway and control node, such as that of a load balancer")
	f.StringVar(&o.settings.Cell, "cell", o.settings.Cell, "cell, such as the availability zone")
	f.IntVar(&o.settings.MaxTablets, "max-tablets", o.settings.MaxTablets, "number of tablets that it has room for")
	f.Var(newSizeValue(&o.memory), "memory",
		"memory to use; the buffer pools of --max-tablets share half of it (default: all of the host's)")
	f.StringSliceVar(&o.settings.ServerBinaries, "server-binary", nil,
		"absolute path of mysqld or mariadbd (repeatable; default: search the usual places)")
}

// complete fills in the defaults. control is the HOST:PORT of a control node, if there is one.
func (o *hostOffer) complete(control string) (_ *hostv1.Host, err error) {
	if o.name == "" {
		full, _ := os.Hostname() // Validate rejects an empty name
		o.name, _, _ = strings.Cut(strings.ToLower(full), ".")
	}
	if o.address == "" {
		if o.address, err = host.DefaultAddress(control); err != nil {
			return nil, usagef("%v", err)
		}
	}
	if o.memory != 0 {
		o.settings.Memory = newSizeValue(&o.memory).String()
	}
	self := &hostv1.Host{Name: &o.name, Address: &o.address, Roles: o.roles, PublicNames: o.publicNames}
	if err := errors.Join(hosts.Validate(self), o.settings.Validate()); err != nil {
		return nil, usagef("%v", err)
	}
	return self, nil
}

// startHost enables the service, and waits until check succeeds.
func (a *app) startHost(ctx context.Context, h host.Host, what string, check func(context.Context) error) error {
	if err := systemctl(ctx, "enable", "--now", hostUnit); err != nil {
		return err
	}
	ctx, cancel := progress.WithTimeout(ctx, cmp.Or(a.Timeout, hostStartLimit))
	defer cancel()
	if err := (progress.Wait{What: what, Report: a.reportWait}).Until(ctx, check); err != nil {
		return fmt.Errorf("%w; see `journalctl -u %s` and %s/logs, and repeat the command", err, hostUnit, h.Dir)
	}
	return nil
}

func (a *app) hostInit() *cobra.Command {
	var offer hostOffer
	var backupKey string
	cmd := &cobra.Command{
		Use: "init", Short: "Create a cluster with this machine as its first host", Args: noArgs,
		Long: "Create a cluster with this machine as its first host.\n\nThe command generates the CA and the " +
			"secrets, starts the service " + hostUnit + " with etcd\nand a control node, and prints the command " +
			"with which other hosts join.",
		Example: "  pelorus host init --address 10.0.0.1",
		RunE: onHost(func(ctx context.Context, h host.Host, _ []string) error {
			self, err := offer.complete("")
			if err != nil {
				return err
			}
			if err := h.Init(ctx, self, offer.settings, backupKey); err != nil {
				return err
			}
			// The environment may name another cluster.
			if a.connection.client, err = h.AdminClient(); err != nil {
				return err
			}
			err = a.startHost(ctx, h, "the control node serves", func(ctx context.Context) error {
				res, err := a.control().Spec.GetSpec(ctx, connect.NewRequest(&controlv1.GetSpecRequest{}))
				if err == nil && len(res.Msg.GetProviders()) == 0 {
					return errors.New("this host has not reported to it")
				}
				return err
			})
			if err != nil {
				return err
			}
			fmt.Fprintf(a.Err, "The cluster runs. No backup can be restored without this key, so keep a copy "+
				"elsewhere:\n  %s\n", h.BackupKeyFile())
			// This token is for the other two hosts of the control plane.
			return a.printJoinCommand(ctx, &hostv1.CreateJoinTokenRequest{
				ValidFor: durationpb.New(defaultJoinValidity), Roles: hosts.Roles(), MaxHosts: new(uint32(2)),
				PublicNames: self.GetPublicNames(),
			})
		}),
	}
	offer.addFlags(cmd)
	cmd.Flags().StringVar(&backupKey, "backup-key-file", "",
		"existing backup key, to restore another cluster's backups (default: a new key)")
	return cmd
}

func (a *app) hostJoin() *cobra.Command {
	var offer hostOffer
	cmd := &cobra.Command{
		Use: "join CONTROL TOKEN", Short: "Add this machine to a cluster", Args: exactArgs("CONTROL", "TOKEN"),
		Long: "Add this machine to a cluster, and start the service " + hostUnit + ".\n\n`pelorus host token` prints " +
			"the arguments. Other users of the machine can see a command\nline; pass - as TOKEN to read it from " +
			"standard input.",
		Example: "  pelorus host join 10.0.0.1:15000 - --cell zone2 < token.txt",
		RunE: onHost(func(ctx context.Context, h host.Host, args []string) error {
			control, token := args[0], args[1]
			if _, _, err := net.SplitHostPort(control); err != nil {
				control = net.JoinHostPort(control, strconv.Itoa(hosts.ControlPort))
			}
			self, err := offer.complete(control)
			if err == nil && token == "-" {
				token, err = a.readFile(token)
			}
			if err != nil {
				return err
			}
			if err := h.Join(ctx, self, offer.settings, control, strings.TrimSpace(token)); err != nil {
				return err
			}
			var config *hostv1.Config
			err = a.startHost(ctx, h, "the host has its secrets", func(context.Context) (err error) {
				if config, err = h.Config(); err == nil && config.GetGeneration() == 0 {
					return errors.New("its daemon has not reached a control node")
				}
				return progress.Fatal(err)
			})
			if err == nil {
				fmt.Fprintf(a.Out, "%s has joined at %s\n", config.GetHost().GetName(), config.GetHost().GetAddress())
			}
			return err
		}),
	}
	offer.addFlags(cmd)
	return cmd
}

func (a *app) hostRun() *cobra.Command {
	return &cobra.Command{
		Use: "host", Short: "Run this host's daemon, as the service " + hostUnit + " does", Args: noArgs,
		Example: "  pelorus run host",
		RunE: onHost(func(ctx context.Context, h host.Host, _ []string) error {
			log, err := support.NewLogger(a.Err, obs.DefaultLogConfig())
			if err != nil {
				return err
			}
			err = h.Run(ctx, log)
			if errors.Is(err, host.ErrRemoved) || errors.Is(err, host.ErrNotJoined) {
				return &codedError{Code: exitRefused, Err: err} // systemd does not restart it
			}
			return err
		}),
	}
}

func (a *app) hostStop() *cobra.Command {
	var ifShuttingDown bool
	cmd := &cobra.Command{
		Use: "stop", Short: "Hand over this host's primaries, and stop all its processes", Args: noArgs,
		Example: "  pelorus host stop",
		Long: "Hand over this host's primaries, and stop all its processes.\n\nA shutdown of the machine does the " +
			"same. Stopping only the service leaves the\nprocesses running. `systemctl start " + hostUnit +
			"` or a boot starts them again.",
		RunE: onHost(func(ctx context.Context, h host.Host, _ []string) error {
			if ifShuttingDown {
				// It exits with an error in every state but "running".
				state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output()
				if strings.TrimSpace(string(state)) != "stopping" {
					return nil
				}
			} else if err := systemctl(ctx, "stop", hostUnit); err != nil {
				return err
			}
			return h.Stop(ctx)
		}),
	}
	cmd.Flags().BoolVar(&ifShuttingDown, "if-shutting-down", false,
		"for the service: do nothing unless the machine is shutting down")
	return cmd
}

func (a *app) hostReset() *cobra.Command {
	var confirmed bool
	cmd := &cobra.Command{
		Use: "reset", Short: "Delete the data and keys of this machine, so that it can join again", Args: noArgs,
		Example: "  pelorus host reset --delete-data",
		RunE: onHost(func(ctx context.Context, h host.Host, _ []string) error {
			if !confirmed {
				return usagef("this deletes the databases in %s; run `pelorus host remove` on another host, and "+
					"then confirm with --delete-data", h.Dir)
			}
			if err := systemctl(ctx, "disable", "--now", hostUnit); err != nil {
				return err
			}
			return h.Reset(ctx)
		}),
	}
	cmd.Flags().BoolVar(&confirmed, "delete-data", false, "confirm that the data of all its tablets is deleted")
	return cmd
}

func (a *app) hostRecover() *cobra.Command {
	var lost []string
	cmd := &cobra.Command{
		Use: "recover", Short: "Start a new etcd on this host after the other members are lost", Args: noArgs,
		Long: "Start a new, empty etcd on this host, and remove the hosts of all other members.\n\nThose hosts must " +
			"be off for good. Afterward, rebuild the topology from the\ntablets with `pelorus cluster topo resume`.",
		Example: "  pelorus host recover --lost db1,db2",
		RunE: onHost(func(ctx context.Context, h host.Host, _ []string) error {
			if err := systemctl(ctx, "stop", hostUnit); err != nil {
				return err
			}
			err := h.Recover(ctx, lost)
			if err := errors.Join(err, systemctl(context.WithoutCancel(ctx), "start", hostUnit)); err != nil {
				return err
			}
			fmt.Fprintln(a.Out, "a new etcd is starting; continue with `pelorus doctor`")
			return nil
		}),
	}
	cmd.Flags().StringSliceVar(&lost, "lost", nil, "names of the hosts of all other etcd members")
	return cmd
}

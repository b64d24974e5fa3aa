package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const gatewayFileUsage = "also write this file, which has only the login that gateways need"

func (a *app) credentialsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "credentials", Short: "Create and rotate the passwords of the internal server accounts",
		RunE: helpOnly,
	}
	cmd.AddCommand(a.credentialsInit(), a.credentialsShard(), a.credentialsRotate())
	return cmd
}

func (a *app) credentialsInit() *cobra.Command {
	var gatewayFile string
	cmd := &cobra.Command{
		Use: "init FILE", Short: "Write a credentials file with random passwords", Args: exactArgs("FILE"),
		Example: "  pelorus security credentials init credentials.yaml --gateway-file gateway-credentials.yaml",
		RunE: func(_ *cobra.Command, args []string) error {
			for _, path := range []string{args[0], gatewayFile} {
				if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
					return cmp.Or(err,
						fmt.Errorf("%s exists; change its passwords with pelorus security credentials rotate", path))
				}
			}
			return a.saveCredentials(credentials.Generate(), "init", args[0], gatewayFile)
		},
	}
	cmd.Flags().StringVar(&gatewayFile, "gateway-file", "", gatewayFileUsage)
	return cmd
}

func (a *app) credentialsShard() *cobra.Command {
	return &cobra.Command{
		Use: "shard FILE KEYSPACE/SHARD OUTPUT", Short: "Write the credentials file for the agents of one shard",
		Args: exactArgs("FILE", "KEYSPACE/SHARD", "OUTPUT"),
		Long: "Write the credentials file for the agents of one shard.\n\n" +
			"OUTPUT has the passwords that the shard's servers accept. They derive from those in FILE,\n" +
			"and open no other shard. Run the command again after each step of a rotation.",
		Example: "  pelorus security credentials shard credentials.yaml commerce/-80 low-credentials.yaml",
		RunE: func(_ *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[1])
			if err != nil {
				return err
			}
			all, err := credentials.Load(args[0])
			if err != nil {
				return err
			}
			own, err := all.ForShard(keyspace, shard)
			if err != nil {
				return err
			}
			if old, err := credentials.Load(args[2]); err == nil && old.Shard != own.Shard {
				return fmt.Errorf("%s has other credentials than those of shard %s; choose another OUTPUT", args[2],
					own.Shard)
			}
			return a.saveCredentials(own, credentials.Step(own.Shard), args[2], "")
		},
	}
}

func (a *app) saveCredentials(c credentials.Credentials, step credentials.Step, file, gatewayFile string) error {
	if gatewayFile != "" {
		if old, err := credentials.Load(gatewayFile); err == nil && !old.GatewayOnly() {
			return fmt.Errorf("%s has more than the gateways' login; give --gateway-file another path", gatewayFile)
		}
		if err := replaceCredentials(credentials.Credentials{App: c.App}, gatewayFile); err != nil {
			return err
		}
	}
	if err := replaceCredentials(c, file); err != nil {
		return err
	}
	fmt.Fprintf(a.Out, "%s: wrote %s (fingerprint %s)\n", step, file, c.Fingerprint())
	return nil
}

func (a *app) credentialsRotate() *cobra.Command {
	var gatewayFile, step string
	var force bool
	cmd := &cobra.Command{
		Use: "rotate FILE", Short: "Replace all internal passwords without downtime", Args: exactArgs("FILE"),
		Long: "Replace all internal passwords without downtime.\n\n" +
			"A rotation has three steps: add, switch and retire. Before each, the command waits until\n" +
			"every agent has applied FILE. If all processes read the same file, one call takes all\n" +
			"steps. Otherwise use --step. After each step, write the files of the shards again, and\n" +
			"copy each file to its hosts. Processes reload it within a second.",
		Example: "  pelorus security credentials rotate pelorus-data/credentials.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := credentials.Load(args[0])
			switch {
			case err != nil:
				return err
			case c.GatewayOnly():
				return credentials.ErrGatewayOnly
			case c.Shard != "":
				return credentials.ErrShardOnly
			case step != "" && step != string(c.NextStep()):
				return usagef("the next step of %s is %s, not %s", args[0], c.NextStep(), step)
			case force && step == "":
				return usagef("--force requires --step")
			}
			for taken := credentials.Step(""); ; {
				if !force {
					if err := a.awaitCredentials(cmd.Context(), c); err != nil || taken == credentials.Retire {
						return err
					}
				}
				taken, c = c.NextStep(), c.Rotate()
				if err := a.saveCredentials(c, taken, args[0], gatewayFile); err != nil || step != "" {
					return err
				}
			}
		},
	}
	cmd.Flags().StringVar(&gatewayFile, "gateway-file", "", gatewayFileUsage)
	cmd.Flags().StringVar(&step, "step", "", "take only this step: add, switch or retire")
	cmd.Flags().BoolVar(&force, "force", false, "take the step without asking the agents")
	return cmd
}

// credentialsStallLimit is how long a rotation waits for one more tablet to apply the credentials.
const credentialsStallLimit = time.Minute

// awaitCredentials waits until all agents have applied c. It then gives the other roles, and the
// replication threads, time to follow.
func (a *app) awaitCredentials(ctx context.Context, c credentials.Credentials) error {
	limited, cancel := progress.WithTimeout(ctx, a.Timeout)
	defer cancel()
	var advanced atomic.Bool
	fewestBehind := math.MaxInt
	wait := progress.Wait{
		What: "all tablets have applied credentials " + c.Fingerprint(), Report: a.reportWait,
		StallLimit: credentialsStallLimit, Sensor: func(context.Context) bool { return advanced.Swap(false) },
	}
	err := wait.Until(limited, func(ctx context.Context) error {
		res, err := call(ctx, a, a.control().Cluster.GetStatus, &controlv1.GetStatusRequest{})
		if err != nil {
			return progress.Fatal(err)
		}
		var behind []string
		for _, k := range res.GetKeyspaces() {
			for _, s := range k.GetShards() {
				for _, t := range s.GetTablets() {
					if t.GetStatus().GetCredentialsFingerprint() != c.Fingerprint() {
						behind = append(behind, t.GetTablet().GetAlias())
					}
				}
			}
		}
		if len(behind) == 0 {
			return nil
		}
		if len(behind) < fewestBehind {
			fewestBehind = len(behind)
			advanced.Store(true)
		}
		_ = retry.Sleep(ctx, credentials.ReloadInterval/4) // Until checks ctx
		return fmt.Errorf("tablets %s have not applied credentials %s", strings.Join(behind, ", "), c.Fingerprint())
	})
	if errors.Is(err, progress.ErrTimeout) {
		return fmt.Errorf("%w; copy the file to their hosts, check pelorus doctor, and run the command again", err)
	}
	if err != nil {
		return err
	}
	return retry.Sleep(ctx, 2*credentials.ReloadInterval)
}

// replaceCredentials keeps the owner and mode of an existing file, so that the roles can still read
// it after root has changed it.
func replaceCredentials(c credentials.Credentials, path string) error {
	old, statErr := os.Stat(path)
	if err := c.Save(path); err != nil || statErr != nil {
		return err
	}
	if owner, ok := old.Sys().(*syscall.Stat_t); ok {
		return errors.Join(os.Chown(path, int(owner.Uid), int(owner.Gid)), os.Chmod(path, old.Mode()&0o660))
	}
	return nil
}

package cli

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func (a *app) certsCommand() *cobra.Command {
	ca := new(certs.Authority)
	cmd := &cobra.Command{
		Use: "certs", Short: "Create and rotate the cluster's TLS certificates", RunE: helpOnly,
		Long: "Create and rotate the cluster's TLS certificates.\n\nThese commands only change files. Running " +
			"processes reload them within seconds.\nKeep --ca-dir off the cluster's hosts.",
	}
	cmd.AddCommand(&cobra.Command{
		Use: "init", Short: "Create a certificate authority", Args: noArgs,
		Example: "  pelorus security certs init --ca-dir ca",
		RunE: func(*cobra.Command, []string) error {
			if err := ca.Init(); err != nil {
				return err
			}
			fmt.Fprintf(a.Out, "created a CA in %s; next, run `pelorus security certs issue` for each host\n", *ca)
			return nil
		},
	}, a.certsIssueCommand(ca), a.certsRotateCommand(ca))
	for _, sub := range cmd.Commands() {
		sub.Flags().StringVar((*string)(ca), "ca-dir", "./pelorus-ca", "directory of the CA and its private key")
	}
	return cmd
}

func (a *app) certsIssueCommand(ca *certs.Authority) *cobra.Command {
	var (
		r             certs.Request
		dir           certs.Dir
		roles, shards []string
	)
	cmd := &cobra.Command{
		Use: "issue", Short: "Issue certificates for a host or an API user", Args: noArgs,
		Example: "  pelorus security certs issue --ca-dir ca --dir db1 --roles tablet,gateway --hosts db1,10.0.0.1\n" +
			"  pelorus security certs issue --ca-dir ca --dir ann --roles admin --name ann",
		RunE: func(*cobra.Command, []string) error {
			if dir == "" || len(roles) == 0 || r.Validity <= 0 {
				return usagef("certs issue requires --dir, --roles and a positive --valid-for")
			}
			if len(r.Hosts) > 0 {
				r.Name = cmp.Or(r.Name, r.Hosts[0])
			}
			for _, path := range shards {
				if _, _, err := splitShard(path); err != nil {
					return err
				}
			}
			if len(shards) > 0 {
				r.Shards = certs.OnlyShards(shards...)
			}
			for _, role := range roles {
				r.Role = certs.Role(role)
				if err := ca.Issue(dir, r); err != nil {
					return err
				}
				fmt.Fprintf(a.Out, "issued %s for %s\n", dir.Cert(r.Role), r.Identity)
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar((*string)(&dir), "dir", "", "directory to write to, which becomes the --certs-dir of the roles")
	f.StringSliceVar(&roles, "roles", nil, "any of topo, control, tablet, gateway, viewer, operator and admin")
	f.StringSliceVar(&r.Hosts, "hosts", nil, "DNS names and IP addresses of the host")
	f.StringSliceVar(&shards, "shards", nil, "the only shards, as KEYSPACE/SHARD, for which role tablet may act "+
		"(default: all)")
	f.StringVar(&r.Name, "name", "", "name in audit logs (default: the first of --hosts)")
	f.DurationVar(&r.Validity, "valid-for", certs.DefaultValidity, "lifetime of the certificates")
	return cmd
}

func (a *app) certsRotateCommand(ca *certs.Authority) *cobra.Command {
	var (
		step     string
		validity time.Duration
	)
	cmd := &cobra.Command{
		Use: "rotate DIR...", Args: cobra.ArbitraryArgs, Short: "Renew certificates, or replace the CA",
		Long: "Replace the keys and certificates in each DIR, keeping their identities.\n\nTo replace the CA, run " +
			"the steps add, switch and retire. After each step, copy the\ndirectories to all hosts and wait " +
			"30 seconds.",
		Example: "  pelorus security certs rotate --ca-dir ca db1 db2 db3\n  pelorus security certs rotate --ca-dir " +
			"ca --ca add db1 db2 db3",
		RunE: func(_ *cobra.Command, args []string) (err error) {
			if len(args) == 0 || validity <= 0 {
				return usagef("certs rotate requires at least one DIR and a positive --valid-for")
			}
			var dirs []certs.Dir
			for _, dir := range args {
				dirs = append(dirs, certs.Dir(dir))
			}
			next := ""
			switch step {
			case "":
				err = ca.Renew(validity, dirs...)
			case "add":
				next, err = ", wait 30 seconds, and run the step switch", ca.AddCA(dirs...)
			case "switch":
				next, err = ", wait 30 seconds, and run the step retire", ca.SwitchCA(validity, dirs...)
			case "retire":
				err = ca.RetireCA(dirs...)
			default:
				return usagef("--ca %q must be add, switch or retire", step)
			}
			if err != nil {
				return fmt.Errorf("rotate certificates: %w", err)
			}
			fmt.Fprintf(a.Out, "updated %s; copy the files to their hosts%s\n", strings.Join(args, ", "), next)
			return nil
		},
	}
	cmd.Flags().StringVar(&step, "ca", "", "step of a CA rotation: add, switch or retire")
	cmd.Flags().DurationVar(&validity, "valid-for", certs.DefaultValidity, "lifetime of the new certificates")
	return cmd
}

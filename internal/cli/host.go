package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/host"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const defaultJoinValidity = time.Hour

func (a *app) hostCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "host", Short: "Join, drain and remove the machines of a cluster", RunE: helpOnly,
		Long: "Join, drain and remove the machines of a cluster.\n\nA host offers room for tablets, a gateway and a " +
			"control node, which `pelorus apply`\nthen places. See docs/guides/deployment.md.",
	}
	cmd.AddCommand(a.hostInit(), a.hostJoin(), a.hostStop(), a.hostReset(), a.hostRecover())
	cmd.AddCommand(a.hostToken(), a.hostList(), a.hostDrain(), a.hostUndrain(), a.hostRemove(), a.hostRotate())
	return cmd
}

func (a *app) hostToken() *cobra.Command {
	var validity time.Duration
	var revoke bool
	req := &hostv1.CreateJoinTokenRequest{MaxHosts: new(uint32)}
	cmd := &cobra.Command{
		Use: "token", Short: "Print a command with which hosts can join", Args: noArgs,
		Example: "  pelorus host token --roles gateway --valid-for 10m\n  pelorus host token --revoke",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !revoke {
				req.ValidFor = durationpb.New(validity)
				return a.printJoinCommand(cmd.Context(), req)
			}
			res, err := call(cmd.Context(), a, a.control().Hosts.RevokeJoinTokens, &hostv1.RevokeJoinTokensRequest{})
			if err != nil {
				return err
			}
			return a.printOutcome(res, "all join tokens are withdrawn")
		},
	}
	a.jsonFlag(cmd)
	f := cmd.Flags()
	f.DurationVar(&validity, "valid-for", defaultJoinValidity, "lifetime of the token, at most 24h")
	f.StringSliceVar(&req.Roles, "roles", []string{string(certs.Tablet), string(certs.Gateway)},
		"roles, and so the secrets, that its hosts can get; add control for a host of the control plane")
	f.Uint32Var(req.MaxHosts, "max-hosts", 1, "number of hosts that can join with it")
	f.StringSliceVar(&req.PublicNames, "public-names", nil,
		"names that its hosts may have in their certificates, besides their own and the address that they join from")
	f.BoolVar(&revoke, "revoke", false, "withdraw all join tokens instead")
	return cmd
}

func (a *app) printJoinCommand(ctx context.Context, req *hostv1.CreateJoinTokenRequest) error {
	res, err := call(ctx, a, a.control().Hosts.CreateJoinToken, req)
	if err != nil {
		return err
	}
	flags := ""
	if len(req.GetRoles()) < len(hosts.Roles()) {
		flags = " --roles " + strings.Join(req.GetRoles(), ",")
	}
	fmt.Fprintf(a.Err, "Run this as root on at most %s within %v, and keep it secret:\n",
		prose.Count(max(req.GetMaxHosts(), 1), "new host"), req.GetValidFor().AsDuration())
	// Other users of a machine can read a command line, but not the input.
	return a.printOutcome(res, "pelorus host join %s -%s <<EOF\n%s\nEOF", res.GetControl(), flags, res.GetToken())
}

// hostRow is a host in `pelorus host list`. What the host has not reported is absent.
type hostRow struct {
	Name       string   `json:"name"`
	Address    string   `json:"address,omitempty"`
	Roles      []string `json:"roles,omitempty"`
	Etcd       string   `json:"etcd,omitempty"`
	Responding bool     `json:"responding"`
	// Behind is true if the host lacks the latest keys or secrets.
	Behind     bool     `json:"behind"`
	Mode       string   `json:"mode,omitempty"`
	Cell       string   `json:"cell,omitempty"`
	Tablets    *int     `json:"tablets,omitempty"`
	MaxTablets *uint32  `json:"max_tablets,omitempty"`
	Running    []string `json:"running,omitempty"`
	Primaries  []string `json:"primaries,omitempty"`
	Releases   []string `json:"releases,omitempty"`
	Servers    []string `json:"servers,omitempty"`
}

// hostRows joins the registry with the reports. Other providers have only a report.
func hostRows(list *hostv1.ListHostsResponse, providers []*controlv1.ProviderStatus) []*hostRow {
	rows := []*hostRow{}
	byName := map[string]*hostRow{}
	rowOf := func(name string) *hostRow {
		if byName[name] == nil {
			byName[name] = &hostRow{Name: name, Behind: slices.Contains(list.GetBehind(), name)}
			rows = append(rows, byName[name])
		}
		return byName[name]
	}
	seats := map[hostv1.Seat]string{
		hostv1.Seat_SEAT_CONTROL: "waiting", hostv1.Seat_SEAT_LEARNER: "joining", hostv1.Seat_SEAT_VOTER: "member",
	}
	for _, h := range list.GetHosts() {
		row := rowOf(h.GetName())
		row.Address = h.GetAddress()
		row.Roles = h.GetRoles()
		row.Etcd = seats[h.GetSeat()]
	}
	for _, p := range providers {
		if p.GetMode() == specv1.ProviderMode_PROVIDER_MODE_REMOVED {
			continue
		}
		report := p.GetReport()
		row := rowOf(report.GetProvider())
		row.Responding = p.GetResponding()
		row.Mode = formatEnum(p.GetMode().String(), "PROVIDER_MODE_")
		row.Cell = report.GetCell()
		row.Primaries = p.GetPrimaries()
		row.Releases = report.GetReleases()
		row.Running = runningInstances(report, func(specv1.Role) bool { return true })
		if slices.Contains(report.GetRoles(), specv1.Role_ROLE_TABLET) {
			isTablet := func(role specv1.Role) bool { return role == specv1.Role_ROLE_TABLET }
			row.Tablets = new(len(runningInstances(report, isTablet)))
			row.MaxTablets = report.MaxTablets
		}
		for _, s := range report.GetServers() {
			row.Servers = append(row.Servers, s.GetFlavor()+" "+s.GetSeries())
		}
	}
	return rows
}

func runningInstances(report *specv1.Report, counts func(specv1.Role) bool) (names []string) {
	for _, entry := range report.GetInstances() {
		instance := entry.GetInstance()
		// An instance has no state while its provider starts or stops it.
		mayRun := instance.State == nil || instance.GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING
		if mayRun && counts(instance.GetRole()) {
			names = append(names, instance.GetName())
		}
	}
	return names
}

func (r *hostRow) cells() []string {
	state := r.Mode
	if !r.Responding {
		state = "silent"
	} else if r.Behind {
		state += ", updating"
	}
	tablets := ""
	if r.Tablets != nil {
		tablets = fmt.Sprint(*r.Tablets)
	}
	if r.MaxTablets != nil {
		tablets += fmt.Sprint("/", *r.MaxTablets)
	}
	return []string{
		r.Name, r.Address, r.Cell, state, strings.Join(r.Roles, ","), r.Etcd, tablets, fmt.Sprint(len(r.Primaries)),
		strings.Join(slices.Concat(r.Releases, r.Servers), ", "),
	}
}

func (a *app) hostList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the hosts with their state, load and software", Args: noArgs,
		Example: "  pelorus host list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			declared, err := call(cmd.Context(), a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
			if err != nil {
				return err
			}
			list, err := call(cmd.Context(), a, a.control().Hosts.ListHosts, &hostv1.ListHostsRequest{})
			if err != nil && exitCode(err) != exitRefused { // a cluster without joined hosts refuses
				return err
			}
			rows := hostRows(list, declared.GetProviders())
			if list.GetRotation() != "" {
				defer fmt.Fprintln(a.Err, list.GetRotation())
			}
			if a.JSON {
				return a.printJSON(rows)
			}
			var table [][]string
			for _, row := range rows {
				table = append(table, row.cells())
			}
			return a.printTable(strings.Fields("NAME ADDRESS CELL STATE ROLES ETCD TABLETS PRIMARIES INSTALLED"), table)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// awaitHosts polls until pending returns "", or else what is left.
func (a *app) awaitHosts(ctx context.Context, what string, pending func(context.Context) (string, error)) error {
	a.waits = true
	ctx, cancel := progress.WithTimeout(ctx, a.Timeout)
	defer cancel()
	return progress.Wait{What: what, Report: a.reportWait}.Until(ctx, func(ctx context.Context) error {
		left, err := pending(ctx)
		if err == nil && left != "" {
			err = errors.New(left)
		} else if !isTopologyDown(err) { // removing a member can cause an election
			return progress.Fatal(err)
		}
		_ = retry.Sleep(ctx, specPollInterval) // Until checks ctx
		return err
	})
}

func (a *app) setHostMode(ctx context.Context, name string, mode specv1.ProviderMode) error {
	_, err := call(ctx, a, a.control().Spec.SetProviderMode,
		&controlv1.SetProviderModeRequest{Provider: &name, Mode: &mode})
	return err
}

func (a *app) hostDrain() *cobra.Command {
	var evacuate bool
	cmd := &cobra.Command{
		Use: "drain NAME", Short: "Move the primaries off a host, and wait for that", Args: exactArgs("NAME"),
		Long: "Move the primaries off a host, and wait for that.\n\nThe host gets no new instances until " +
			"`pelorus host undrain`. Its replicas and its\ngateway keep running, unless you pass --evacuate.",
		Example: "  pelorus host drain db1\n  pelorus host drain db1 --evacuate",
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			mode := specv1.ProviderMode_PROVIDER_MODE_DRAINED
			if evacuate {
				mode = specv1.ProviderMode_PROVIDER_MODE_EVACUATED
			}
			if err := a.setHostMode(cmd.Context(), name, mode); err != nil {
				return err
			}
			goal := name + " is " + formatEnum(mode.String(), "PROVIDER_MODE_")
			err := a.awaitHosts(cmd.Context(), goal, func(ctx context.Context) (string, error) {
				res, err := call(ctx, a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
				if err != nil {
					return "", err
				}
				return leftOnHost(res, name, mode)
			})
			if err == nil {
				fmt.Fprintln(a.Out, goal)
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&evacuate, "evacuate", false,
		"also replace its tablets, gateway and control node on other hosts")
	return cmd
}

// leftOnHost describes what a host must still give up in a mode, or returns "".
func leftOnHost(res *controlv1.GetSpecResponse, name string, mode specv1.ProviderMode) (string, error) {
	i := slices.IndexFunc(res.GetProviders(), func(p *controlv1.ProviderStatus) bool {
		return p.GetReport().GetProvider() == name && p.GetMode() == mode
	})
	if i < 0 {
		return "", &codedError{Code: exitRefused, Err: fmt.Errorf("the mode of %s was changed meanwhile", name)}
	}
	p := res.GetProviders()[i]
	left := p.GetPrimaries()
	if mode == specv1.ProviderMode_PROVIDER_MODE_EVACUATED && res.GetGeneration() > 0 {
		// An etcd member stays until its host is removed.
		left = runningInstances(p.GetReport(), func(role specv1.Role) bool { return role != specv1.Role_ROLE_TOPO })
		if !p.GetResponding() { // its report will not change
			left = slices.DeleteFunc(left, func(name string) bool { return !slices.Contains(p.GetRunning(), name) })
		}
	}
	if len(left) == 0 {
		return "", nil
	}
	text := "it still has " + prose.List(left, 5)
	notes := res.GetStatus().GetNotes() // the most urgent is first
	if len(notes) > 0 {
		note := notes[max(0, indexOfNote(notes, specv1.NoteKind_NOTE_KIND_WAITING))]
		text += "; " + note.GetScope() + ": " + note.GetMessage()
	}
	return text, nil
}

func (a *app) hostUndrain() *cobra.Command {
	return &cobra.Command{
		Use: "undrain NAME", Short: "Return a drained host to service", Args: exactArgs("NAME"),
		Example: "  pelorus host undrain db1",
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := call(cmd.Context(), a, a.control().Spec.GetSpec, &controlv1.GetSpecRequest{})
			if err != nil {
				return err
			}
			isNamed := func(row *hostRow) bool { return row.Name == args[0] }
			if !slices.ContainsFunc(hostRows(nil, res.GetProviders()), isNamed) {
				return &codedError{Code: exitRefused, Err: fmt.Errorf("there is no host %s", args[0])}
			}
			if err := a.setHostMode(cmd.Context(), args[0], specv1.ProviderMode_PROVIDER_MODE_ACTIVE); err != nil {
				return err
			}
			fmt.Fprintln(a.Out, args[0], "is active")
			return nil
		},
	}
}

func (a *app) hostRemove() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "remove NAME", Short: "Remove a lost or evacuated host, and withdraw its access", Args: exactArgs("NAME"),
		Long: "Remove a lost or evacuated host.\n\nIts keys and all join tokens stop working, and other hosts take " +
			"over its instances\nand its etcd member. The command waits until the internal passwords are replaced.",
		Example: "  pelorus host remove db1",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &hostv1.RemoveHostRequest{Name: &args[0], Force: &force}
			if _, err := call(cmd.Context(), a, a.control().Hosts.RemoveHost, req); err != nil {
				return err
			}
			fmt.Fprintln(a.Out, args[0], "is removed")
			return a.awaitRotation(cmd.Context())
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove it although it has a primary or running tablets")
	return cmd
}

func (a *app) awaitRotation(ctx context.Context) error {
	err := a.awaitHosts(ctx, "the old passwords no longer work", func(ctx context.Context) (string, error) {
		res, err := call(ctx, a, a.control().Hosts.ListHosts, &hostv1.ListHostsRequest{})
		return res.GetRotation(), err
	})
	if err != nil {
		return fmt.Errorf("%w; the work continues: see `pelorus host list`", err)
	}
	fmt.Fprintln(a.Out, "the internal passwords are replaced")
	return nil
}

func (a *app) hostRotate() *cobra.Command {
	var force bool
	var validity time.Duration
	rotate := func(cmd *cobra.Command, req *hostv1.RotateSecretsRequest, outcome string) error {
		req.Force = &force
		res, err := call(cmd.Context(), a, a.control().Hosts.RotateSecrets, req)
		if err != nil {
			return err
		}
		if req.GetPasswords() {
			return a.awaitRotation(cmd.Context())
		}
		return a.printOutcome(res, "%s", outcome)
	}
	passwords := &cobra.Command{
		Use: "passwords", Short: "Replace the internal passwords without downtime", Args: noArgs,
		Example: "  pelorus host rotate passwords",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return rotate(cmd, &hostv1.RotateSecretsRequest{Passwords: new(true)}, "")
		},
	}
	ca := &cobra.Command{
		Use: "ca STEP", Short: "Replace the CA in the steps add, switch and retire", Args: exactArgs("STEP"),
		Long: "Replace the CA in the steps add, switch and retire.\n\nAfter add and after retire, give " +
			host.DefaultDir + "/ca.pem to the applications\nand API clients.",
		Example: "  pelorus host rotate ca add",
		RunE: func(cmd *cobra.Command, args []string) error {
			return rotate(cmd, &hostv1.RotateSecretsRequest{CaStep: &args[0]},
				"the hosts are applying the step; wait 30 seconds before the next")
		},
	}
	for _, cmd := range []*cobra.Command{passwords, ca} {
		cmd.Flags().BoolVar(&force, "force", false, "continue without the hosts and tablets that are down")
	}
	certificates := &cobra.Command{
		Use: "certificates", Short: "Set the lifetime of certificates, which renew after half of it", Args: noArgs,
		Example: "  pelorus host rotate certificates --valid-for 2160h",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return rotate(cmd, &hostv1.RotateSecretsRequest{CertificateValidity: durationpb.New(validity)},
				fmt.Sprintf("certificates now last %v", validity))
		},
	}
	certificates.Flags().DurationVar(&validity, "valid-for", certs.DefaultValidity, "lifetime of a certificate")
	cmd := &cobra.Command{Use: "rotate", Short: "Replace the secrets that the hosts share", RunE: helpOnly}
	cmd.AddCommand(passwords, ca, certificates)
	return cmd
}

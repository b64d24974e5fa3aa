package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// hostFlag adds --host and returns its getter, which gives nil if the flag is absent.
func hostFlag(cmd *cobra.Command) func() *string {
	host := cmd.Flags().String("host", "%", "host part of the account: a name, address, network or pattern like 10.0.%")
	return func() *string { return flagIfSet(cmd, "host", *host) }
}

// accountFlags adds the flags of user set that need a current control node. It returns a function
// that builds a request from them.
func accountFlags(cmd *cobra.Command) func() *controlv1.SetUserRequest {
	f, host := cmd.Flags(), hostFlag(cmd)
	require := f.String("require", "", "transport that the account must use: none, ssl or x509")
	locked := f.Bool("locked", false, "refuse logins and end open sessions (--locked=false unlocks)")
	limit := f.Uint32("max-connections", 0, "connection limit on each gateway (0 means the gateway's default)")
	plugin := f.String("auth-plugin", "",
		"how to store the password: caching_sha2_password (salted, the default), mysql_native_password or ed25519")
	admin := f.Bool("admin", false, "grant all privileges, including those to manage users and connections")
	none := f.Bool("no-grants", false, "remove all privileges, or create the user without any")
	retain := f.Bool("retain-current-password", false,
		"keep the current password valid beside the new one, until --discard-old-password")
	discard := f.Bool("discard-old-password", false, "stop accepting the password that was retained")
	return func() *controlv1.SetUserRequest {
		return &controlv1.SetUserRequest{
			Host: host(), Require: flagIfSet(cmd, "require", *require), Locked: flagIfSet(cmd, "locked", *locked),
			MaxConnections: flagIfSet(cmd, "max-connections", *limit),
			AuthPlugin:     flagIfSet(cmd, "auth-plugin", *plugin),
			Admin:          flagIfSet(cmd, "admin", *admin), NoGrants: flagIfSet(cmd, "no-grants", *none),
			RetainCurrentPassword: flagIfSet(cmd, "retain-current-password", *retain),
			DiscardOldPassword:    flagIfSet(cmd, "discard-old-password", *discard),
		}
	}
}

// setUser sends req together with extra, the result of accountFlags.
func (a *app) setUser(cmd *cobra.Command, req, extra *controlv1.SetUserRequest) error {
	if cmd.Flags().Changed("admin") && !extra.GetAdmin() {
		return usagef("--admin=false does not say which privileges remain; use --keyspaces or --no-grants")
	}
	list, err := call(cmd.Context(), a, a.control().Users.ListUsers, &controlv1.ListUsersRequest{})
	if err != nil {
		return err
	}
	proto.Merge(req, extra)
	exists := slices.ContainsFunc(list.GetUsers(), func(u *controlv1.UserInfo) bool {
		return u.GetName() == req.GetName()
	})
	if !exists && req.Password == nil {
		return usagef("user %s does not exist; to create it, pass --password-file or --no-password", req.GetName())
	}
	// A control node that does not know these fields would ignore them, and report success.
	changesOld := req.GetRetainCurrentPassword() || req.GetDiscardOldPassword()
	if changesOld && exists && list.GetUsers()[0].HasOldPassword == nil {
		return fmt.Errorf("cannot change the old password of %s: upgrade the control node first", req.GetName())
	}
	res, err := call(cmd.Context(), a, a.control().Users.SetUser, req)
	if err != nil {
		return err
	}
	a.warn(res.GetWarnings()...)
	if res.GetCreated() {
		return a.printOutcome(res, "user %s created", req.GetName())
	}
	return a.printOutcome(res, "user %s changed", req.GetName())
}

func (a *app) userShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show the grants of a user's accounts", Args: exactArgs("NAME"),
		Example: "  pelorus user show app",
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := call(cmd.Context(), a, a.control().Users.ListUsers, &controlv1.ListUsersRequest{})
			if err != nil {
				return err
			}
			res, lines := new(controlv1.ListUsersResponse), []string(nil)
			for _, u := range list.GetUsers() {
				if u.GetName() == args[0] {
					res.Users, lines = append(res.Users, u), append(lines, u.GetGrants()...)
				}
			}
			if lines == nil {
				return fmt.Errorf("user %s does not exist; see pelorus user list", args[0])
			}
			return a.printOutcome(res, "%s", strings.Join(lines, "\n"))
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

// userGrant returns the command "grant" or "revoke".
func (a *app) userGrant(verb, short string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " NAME PRIVILEGES OBJECT", Short: short, Args: exactArgs("NAME", "PRIVILEGES", "OBJECT"),
		Example: "  pelorus user " + verb + " app select,insert commerce.orders\n" +
			"  pelorus user " + verb + " app 'select (id, name)' commerce.customer\n" +
			"  pelorus user " + verb + " app execute 'procedure commerce.ship'\n" +
			"  pelorus user " + verb + " owner 'all,grant option' 'commerce.*'",
	}
	host := hostFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		res, err := call(cmd.Context(), a, a.control().Users.ChangeGrants, &controlv1.ChangeGrantsRequest{
			Name: &args[0], Host: host(), Privileges: strings.Split(args[1], ","), Object: &args[2],
			Revoke: new(verb == "revoke"),
		})
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings()...)
		return a.printOutcome(res, "%s", strings.Join(res.GetUser().GetGrants(), "\n"))
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) userRename() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rename NAME NEW_NAME", Short: "Change the name or host of an account",
		Args:    exactArgs("NAME", "NEW_NAME"),
		Example: "  pelorus user rename app app --new-host 10.0.0.0/16",
	}
	host, newHost := hostFlag(cmd), cmd.Flags().String("new-host", "", "new host part (default: unchanged)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		res, err := call(cmd.Context(), a, a.control().Users.RenameUser, &controlv1.RenameUserRequest{
			Name: &args[0], Host: host(), NewName: &args[1], NewHost: flagIfSet(cmd, "new-host", *newHost),
		})
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings()...)
		return a.printOutcome(res, "user %s renamed", args[0])
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) userConnections() *cobra.Command {
	cmd := &cobra.Command{
		Use: "connections", Short: "List the client connections of all gateways", Args: noArgs,
		Example: "  pelorus user connections --user app",
	}
	user := cmd.Flags().String("user", "", "list only this user's connections")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		res, err := call(cmd.Context(), a, a.control().Users.ListConnections,
			&controlv1.ListConnectionsRequest{User: flagIfSet(cmd, "user", *user)})
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings()...)
		if a.JSON {
			return a.printProto(res)
		}
		var rows [][]string
		for _, c := range res.GetConnections() {
			rows = append(rows, []string{
				fmt.Sprint(c.GetId()), c.GetGateway(), c.GetUser(), c.GetHost(), c.GetKeyspace(), c.GetCommand(),
				fmt.Sprint(c.GetSeconds()), reportedBool(c.OldPassword),
			})
		}
		return a.printTable([]string{
			"ID", "GATEWAY", "USER", "HOST", "KEYSPACE", "COMMAND", "SECONDS", "OLD PASSWORD",
		}, rows)
	}
	a.jsonFlag(cmd)
	return cmd
}

func reportedBool(b *bool) string {
	if b == nil {
		return "unknown"
	}
	return strconv.FormatBool(*b)
}

func (a *app) userKill() *cobra.Command {
	cmd := &cobra.Command{
		Use: "kill [ID]", Short: "End a client connection, or all those of a user, on any gateway",
		Example: "  pelorus user kill 4194311\n  pelorus user kill --user app",
		Args:    cobra.ArbitraryArgs,
	}
	user := cmd.Flags().String("user", "", "end all connections of this user")
	gateway := cmd.Flags().String("gateway", "", "act only on this gateway, as named by user connections")
	query := cmd.Flags().Bool("query", false, "end only the running statement")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req := &controlv1.KillConnectionsRequest{
			User: flagIfSet(cmd, "user", *user), Gateway: flagIfSet(cmd, "gateway", *gateway), QueryOnly: query,
		}
		if id, err := strconv.ParseUint(strings.Join(args, " "), 10, 32); err == nil {
			req.Id = new(uint32(id))
		} else if len(args) > 0 || *user == "" {
			return usagef("%s requires one connection ID or --user", cmd.CommandPath())
		}
		res, err := call(cmd.Context(), a, a.control().Users.KillConnections, req)
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings()...)
		return a.printOutcome(res, "connections killed: %d\nA busy server can take longer to stop a statement; "+
			"`pelorus queries activity list` shows what still runs.", len(res.GetConnections()))
	}
	a.jsonFlag(cmd)
	return cmd
}

package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func (a *app) tokenCommand() *cobra.Command {
	var (
		role     string
		validity string
	)
	file := &accessFile{app: a}
	cmd := &cobra.Command{
		Use: "token", Short: "Manage the tokens of the control API", RunE: helpOnly,
		Long: "Manage the tokens of the control API.\n\nThese commands edit the access file, which holds only " +
			"hashes. Joined hosts share one.\nOtherwise, copy it to every control node. " +
			"A change applies within a second.",
	}
	var loopbackHTTP bool
	var keyspaces []string
	create := &cobra.Command{
		Use: "create NAME", Short: "Create a token and print it", Args: exactArgs("NAME"),
		Long: "Create a token and print it.\n\nThe token expires after 90 days unless --valid-for says otherwise. " +
			"`pelorus doctor`\nwarns before it does.",
		Example: "  pelorus security token create ann --role operator --valid-for 30d\n" +
			"  pelorus security token create search-indexer --role feed --keyspace commerce",
		RunE: func(cmd *cobra.Command, args []string) error {
			isFeed := certs.Role(role) == certs.Feed
			if isFeed != (len(keyspaces) > 0) {
				return usagef("--role feed and --keyspace must be used together")
			}
			expires, err := tokenExpiry(validity)
			if err != nil {
				return err
			}
			if isFeed {
				a.warnOfUnknownKeyspaces(cmd.Context(), keyspaces)
			}
			token := ""
			err = file.edit(cmd.Context(), func(f *access.File) error {
				token = f.Add(args[0], certs.Role(role), expires, keyspaces...)
				if loopbackHTTP {
					f.AllowLoopbackHTTP(args[0])
				}
				return nil
			})
			if err != nil {
				return err
			}
			// Scripts redirect the standard output into a file that must have only the token.
			fmt.Fprintln(a.Out, token)
			if !expires.IsZero() {
				fmt.Fprintf(a.Err, "token %s expires at %s\n", args[0], expires.Format(time.RFC3339))
			}
			return nil
		},
	}
	create.Flags().StringVar(&role, "role", string(certs.Viewer), "viewer, operator, admin or feed")
	create.Flags().StringSliceVar(&keyspaces, "keyspace", nil,
		"database whose change feed a token of the role feed may read (repeatable)")
	create.Flags().StringVar(&validity, "valid-for", "90d", "lifetime of the token, such as 12h or 30d, or forever")
	create.Flags().BoolVar(&loopbackHTTP, "loopback-http", false,
		"also accept the token without TLS from the control node's own machine, for the web console")
	list := &cobra.Command{
		Use: "list", Short: "List the tokens", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.listTokens(cmd.Context(), file) },
	}
	a.jsonFlag(list)
	cmd.AddCommand(create, list, a.tokenOIDC(file), &cobra.Command{
		Use: "revoke NAME", Short: "Revoke a token", Args: exactArgs("NAME"),
		Example: "  pelorus security token revoke ann",
		RunE: func(cmd *cobra.Command, args []string) error {
			err := file.edit(cmd.Context(), func(f *access.File) error {
				if !f.Remove(args[0]) {
					return fmt.Errorf("the access file has no token %s", args[0])
				}
				return nil
			})
			if err == nil {
				fmt.Fprintf(a.Out, "token %s revoked\n", args[0])
			}
			return err
		},
	})
	for _, sub := range cmd.Commands() {
		file.addFlags(sub)
	}
	return cmd
}

// tokenExpiry interprets --valid-for. It returns the zero time for a token that never expires.
func tokenExpiry(validity string) (time.Time, error) {
	if validity == "forever" {
		return time.Time{}, nil
	}
	lifetime, err := parseDays("valid-for", validity)
	if err != nil {
		return time.Time{}, usagef("--valid-for %s: use a positive duration such as 12h or 30d, or forever", validity)
	}
	return time.Now().Add(lifetime).UTC().Round(time.Second), nil
}

// warnOfUnknownKeyspaces catches a misspelled name. It is no error, because a token, like a grant,
// may precede its keyspace.
func (a *app) warnOfUnknownKeyspaces(ctx context.Context, names []string) {
	res, err := call(ctx, a, a.control().Keyspaces.ListKeyspaces, &controlv1.ListKeyspacesRequest{})
	if err != nil {
		a.warn(fmt.Sprintf("cannot check that the keyspaces exist: %v", err))
		return
	}
	var existing []string
	for _, k := range res.GetKeyspaces() {
		existing = append(existing, k.GetName())
	}
	for _, name := range names {
		if slices.Contains(existing, name) {
			continue
		}
		// Any database has a vschema, and a keyspace is the name of its first.
		if _, err := call(ctx, a, a.control().Keyspaces.GetVSchema,
			&controlv1.GetVSchemaRequest{Database: &name}); err != nil {
			a.warn(fmt.Sprintf("keyspace %q does not exist; the cluster has %s",
				name, cmp.Or(prose.List(existing, 10), "none")))
		}
	}
}

func (a *app) listTokens(ctx context.Context, file *accessFile) error {
	f, _, err := file.load(ctx)
	if err != nil {
		return err
	}
	if a.JSON {
		return a.printJSON(append([]access.Token{}, f.Tokens...))
	}
	var rows [][]string
	for _, t := range f.Tokens {
		expires := "never"
		if !t.Expires.IsZero() {
			expires = t.Expires.Format(time.RFC3339)
		}
		rows = append(rows, []string{t.Name, string(t.Role), expires, strings.Join(t.Keyspaces, ",")})
	}
	return a.printTable([]string{"NAME", "ROLE", "EXPIRES", "KEYSPACES"}, rows)
}

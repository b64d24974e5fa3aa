package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// completionTimeout limits the question to the control node, during which the shell does not react.
const completionTimeout = 3 * time.Second

// nameSource lists the names of one kind of object in the cluster.
type nameSource func(ctx context.Context) ([]string, error)

// addCompletions lets a shell complete the names of objects for cmd and all its subcommands. The
// placeholder in a command's usage line, such as KEYSPACE, says what its first argument names.
func (a *app) addCompletions(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		a.addCompletions(sub)
	}
	for flag, source := range map[string]nameSource{"keyspace": a.keyspaceNames, "database": a.databaseNames} {
		if cmd.Flags().Lookup(flag) != nil {
			_ = cmd.RegisterFlagCompletionFunc(flag, completeFrom(source)) // it fails only for a repeated call
		}
	}
	words := strings.Fields(strings.NewReplacer("[/SHARD]", "|KEYSPACE/SHARD", "[", "", "]", "").Replace(cmd.Use))
	if len(words) < 2 || cmd.ValidArgsFunction != nil {
		return
	}
	var sources []nameSource
	for placeholder := range strings.SplitSeq(words[1], "|") {
		switch placeholder {
		case "KEYSPACE":
			sources = append(sources, a.keyspaceNames)
		case "KEYSPACE/SHARD":
			sources = append(sources, a.shardNames)
		case "DATABASE":
			sources = append(sources, a.databaseNames)
		case "KEYSPACE.NAME":
			sources = append(sources, a.workflowIDs(nil))
		}
	}
	// These take the name of something that does not exist yet.
	takesNewName := slices.Contains([]string{"adopt", "move-tables", "materialize"}, cmd.Name()) ||
		cmd.Name() == "create" && cmd.Parent().Name() != "backup"
	if len(sources) > 0 && !takesNewName {
		cmd.ValidArgsFunction = completeFirstArg(sources...)
	}
}

func completeFirstArg(sources ...nameSource) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return completeFrom(sources...)(cmd, args, typed)
	}
}

func completeFrom(sources ...nameSource) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		var all []string
		for _, source := range sources {
			names, _ := source(ctx) // a shell has no place for an error, and the command itself will report it
			all = append(all, names...)
		}
		all = slices.DeleteFunc(all, func(name string) bool {
			return !strings.HasPrefix(name, typed) || !isPlainWord(name)
		})
		slices.Sort(all)
		return slices.Compact(all), cobra.ShellCompDirectiveNoFileComp
	}
}

// isPlainWord reports whether a shell takes a name literally. SQL users choose the names of
// databases, and bash expands the candidates of a completion.
func isPlainWord(name string) bool {
	return strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./") == ""
}

func (a *app) keyspaceNames(ctx context.Context) (names []string, _ error) {
	res, err := call(ctx, a, a.control().Keyspaces.ListKeyspaces, new(controlv1.ListKeyspacesRequest))
	for _, k := range res.GetKeyspaces() {
		names = append(names, k.GetName())
	}
	return names, err
}

func (a *app) shardNames(ctx context.Context) (names []string, _ error) {
	res, err := call(ctx, a, a.control().Shards.ListShards, new(controlv1.ListShardsRequest))
	for _, s := range res.GetShards() {
		names = append(names, s.GetKeyspace()+"/"+s.GetName())
	}
	return names, err
}

func (a *app) databaseNames(ctx context.Context) (names []string, _ error) {
	res, err := call(ctx, a, a.control().Databases.ListDatabases, new(controlv1.ListDatabasesRequest))
	for _, d := range res.GetDatabases() {
		names = append(names, d.GetName())
	}
	return names, err
}

// workflowIDs lists the unfinished workflows of some kinds, or of all if kinds is empty.
func (a *app) workflowIDs(kinds []string) nameSource {
	return func(ctx context.Context) (ids []string, _ error) {
		res, err := call(ctx, a, a.control().Workflows.ListWorkflows, new(controlv1.ListWorkflowsRequest))
		for _, w := range res.GetWorkflows() {
			if appliesTo(kinds, w.GetKind()) {
				ids = append(ids, w.GetId())
			}
		}
		return ids, err
	}
}

package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

func (a *app) schemaDiff() *cobra.Command {
	var file, shard, failOn string
	cmd := &cobra.Command{
		Use: "diff DATABASE", Short: "Print the statements that lead to a schema file, and the drift between shards",
		Long: "Print the statements that lead to a schema file, and the drift between shards.\n\n" +
			"The command changes nothing. Its standard output is valid input for `schema apply --file`.\n" +
			"A comment precedes each destructive statement. Drift is printed as comments.",
		Example: "  pelorus schema diff commerce --file schema.sql\n  pelorus schema diff commerce --fail-on any",
		Args:    exactArgs("DATABASE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains([]string{"", "destructive", "any"}, failOn) {
				return usagef("--fail-on must be destructive or any")
			}
			req := &controlv1.DiffSchemaRequest{Database: &args[0], Shard: &shard}
			if cmd.Flags().Changed("file") {
				text, err := a.readFile(file)
				if err != nil {
					return err
				} else if !utf8.ValidString(text) {
					return fmt.Errorf("schema file %s is not UTF-8 text", file)
				}
				req.Desired = &text
			}
			res, err := call(cmd.Context(), a, a.control().Advisor.DiffSchema, req)
			if err != nil {
				return err
			}
			destructive := slices.ContainsFunc(res.GetStatements(), func(s *controlv1.SchemaChange) bool {
				return len(s.GetDestructive()) > 0
			})
			if a.JSON {
				err = a.printProto(res)
			} else {
				err = a.printSchemaDiff(res, req.Desired != nil, destructive)
			}
			switch {
			case err != nil:
				return err
			case failOn == "destructive" && destructive:
				return errors.New("some statements are destructive")
			case failOn == "any" && len(res.GetStatements())+len(res.GetDrift()) > 0:
				return errors.New("the schemas differ")
			}
			return nil
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&file, "file", "", "file with the whole desired schema, or - for standard input")
	cmd.Flags().StringVar(&shard, "shard", "", "shard to compare with (default: one that agrees with most others)")
	cmd.Flags().StringVar(&failOn, "fail-on", "",
		"exit with status 1 if a statement is destructive, or if there is any difference: destructive or any")
	return cmd
}

// sqlComment turns each line of a text into a comment.
func sqlComment(text string) string {
	return "-- " + strings.NewReplacer("\n", "\n-- ", "\r", " ").Replace(text) + "\n"
}

func schemaScript(list []*controlv1.SchemaChange) (script string) {
	for _, s := range list {
		for _, reason := range s.GetDestructive() {
			script += sqlComment("DESTRUCTIVE: " + reason)
		}
		script += s.GetSql() + ";\n"
	}
	return script
}

func (a *app) printSchemaDiff(res *controlv1.DiffSchemaResponse, hasFile, destructive bool) error {
	script, shards := schemaScript(res.GetStatements()), strings.Join(res.GetShards(), ",")
	for _, d := range res.GetDrift() {
		others := strings.Join(d.GetShards(), ",")
		script += sqlComment("DRIFT: shard " + others + " differs from " + shards + ". To repair it, run with " +
			"--shards=" + others + ":\n" + strings.TrimSpace(schemaScript(d.GetStatements())))
	}
	_, err := fmt.Fprint(a.Out, script)
	a.warn(res.GetWarnings()...)
	switch {
	case len(res.GetDrift()) > 0 && len(res.GetStatements()) > 0:
		a.warn("the shards have different schemas, and the statements fit only " + shards + "; repair the drift first")
	case script == "" && hasFile:
		fmt.Fprintln(a.Err, "all shards match the file")
	case script == "":
		fmt.Fprintln(a.Err, "all shards have the same schema")
	}
	if destructive {
		a.warn("some statements are destructive; review them before applying them")
	}
	return err
}

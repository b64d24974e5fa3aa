package cli

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// jsonFlag adds the --json flag to a command.
func (a *app) jsonFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&a.JSON, "json", false, "print the result as JSON")
}

// printJSON prints v as an indented JSON document.
func (a *app) printJSON(v any) error {
	enc := json.NewEncoder(a.Out)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// printProto prints a message as JSON with its proto field names. Unset (unknown) fields are
// omitted.
func (a *app) printProto(m proto.Message) error {
	b, err := protoJSON(m)
	if err != nil {
		return err
	}
	// protojson deliberately varies its whitespace. Reindenting makes the output stable.
	return a.printJSON(b)
}

// printMerged prints the fields of several messages as one JSON object.
func (a *app) printMerged(messages ...proto.Message) error {
	fields := map[string]json.RawMessage{}
	for _, m := range messages {
		b, err := protoJSON(m)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(b, &fields); err != nil {
			return fmt.Errorf("encode response: %w", err)
		}
	}
	return a.printJSON(fields)
}

// protoJSON encodes a message like printProto, for embedding in a larger document.
func protoJSON(m proto.Message) (json.RawMessage, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true, UseEnumNumbers: false}.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return b, nil
}

// printTable prints rows in aligned columns. Empty cells are printed as "-" so that scripts can
// split on whitespace.
func (a *app) printTable(head []string, rows [][]string) error {
	w := tabwriter.NewWriter(a.Out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(head, "\t"))
	for _, r := range rows {
		cells := make([]string, len(r))
		for i, cell := range r {
			cells[i] = cell
			if cell == "" {
				cells[i] = "-"
			}
		}
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	return w.Flush()
}

// noArgs rejects positional arguments.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usagef("%s takes no arguments, got %q; see `%s --help`", cmd.CommandPath(), args[0], cmd.CommandPath())
	}
	return nil
}

// exactArgs requires exactly one positional argument per name.
func exactArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != len(names) {
			return usagef("%s requires %s; see `%s --help`", cmd.CommandPath(), strings.Join(names, " "),
				cmd.CommandPath())
		}
		return nil
	}
}

// rangeArgs requires from least to most positional arguments, which usage describes.
func rangeArgs(least, most int, usage string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < least || len(args) > most {
			return usagef("%s takes %s; see `%s --help`", cmd.CommandPath(), usage, cmd.CommandPath())
		}
		return nil
	}
}

// printOutcome prints the outcome of a state-changing command: the response with --json, otherwise
// a one-line message.
func (a *app) printOutcome(res proto.Message, format string, args ...any) error {
	if a.JSON {
		return a.printProto(res)
	}
	_, err := fmt.Fprintf(a.Out, format+"\n", args...)
	return err
}

// helpOnly is the RunE of a command that only groups subcommands.
func helpOnly(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usagef("unknown command %q for `%s`; see `%s --help`", args[0], cmd.CommandPath(), cmd.CommandPath())
	}
	return cmd.Help()
}

// warn records warnings. They are printed last, where no other output can scroll them away.
func (a *app) warn(warnings ...string) {
	a.reporting.Lock()
	defer a.reporting.Unlock()
	for _, warning := range warnings {
		if !slices.Contains(a.warnings, warning) {
			a.warnings = append(a.warnings, warning)
		}
	}
}

// flushWarnings prints the recorded warnings. Run calls it at the end, and a command does before it
// asks for a confirmation.
func (a *app) flushWarnings() {
	a.reporting.Lock()
	defer a.reporting.Unlock()
	for _, warning := range a.warnings {
		fmt.Fprintln(a.Err, "pelorus: warning: "+inert(prose.OneLine(warning)))
	}
	a.warnings = nil
}

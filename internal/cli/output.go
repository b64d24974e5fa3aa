package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// JSONFlag adds the --json flag to a command.
func (c *Console) JSONFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.JSON, "json", false, "print the result as JSON")
}

// PrintJSON prints v as an indented JSON document.
func (c *Console) PrintJSON(v any) error {
	enc := json.NewEncoder(c.Out)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// PrintProto prints a message as JSON with its proto field names. Unset (unknown) fields are
// omitted.
func (c *Console) PrintProto(m proto.Message) error {
	b, err := ProtoJSON(m)
	if err != nil {
		return err
	}
	// protojson deliberately varies its whitespace. Reindenting makes the output stable.
	return c.PrintJSON(b)
}

// ProtoJSON encodes a message like PrintProto, for embedding in a larger document.
func ProtoJSON(m proto.Message) (json.RawMessage, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true, UseEnumNumbers: false}.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return b, nil
}

// Table prints rows in aligned columns. Empty cells are printed as "-" so that scripts can split on
// whitespace.
func (c *Console) Table(head []string, rows [][]string) error {
	w := tabwriter.NewWriter(c.Out, 0, 8, 2, ' ', 0)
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

// NoArgs rejects positional arguments.
func NoArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return Usagef("%s takes no arguments, got %q; see `%s --help`", cmd.CommandPath(), args[0], cmd.CommandPath())
	}
	return nil
}

// ExactArgs requires exactly one positional argument per name.
func ExactArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != len(names) {
			return Usagef("%s requires %s; see `%s --help`", cmd.CommandPath(), strings.Join(names, " "),
				cmd.CommandPath())
		}
		return nil
	}
}

// PrintOutcome prints the outcome of a state-changing command: the response with --json, otherwise
// a one-line message.
func (c *Console) PrintOutcome(res proto.Message, format string, args ...any) error {
	if c.JSON {
		return c.PrintProto(res)
	}
	_, err := fmt.Fprintf(c.Out, format+"\n", args...)
	return err
}

// HelpOnly is the RunE of a command that only groups subcommands.
func HelpOnly(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return Usagef("unknown command %q for `%s`; see `%s --help`", args[0], cmd.CommandPath(), cmd.CommandPath())
	}
	return cmd.Help()
}

package cli

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
)

const referencePath = "../../docs/reference/cli.md"

// newRoot returns a new command tree that is not connected to any I/O.
func newRoot() *cobra.Command { return new(app).root() }

// descendants returns the commands below cmd in depth-first order.
func descendants(cmd *cobra.Command) []*cobra.Command {
	var all []*cobra.Command
	for _, sub := range cmd.Commands() {
		all = append(append(all, sub), descendants(sub)...)
	}
	return all
}

// isGroup reports whether cmd only groups subcommands. `pelorus undo` also takes an ID.
func isGroup(cmd *cobra.Command) bool { return cmd.HasSubCommands() && !cmd.HasAvailableLocalFlags() }

// pflag takes a word in backticks for the name of the flag's value, and prints it after the flag.
func TestNoBackticksInFlagUsage(t *testing.T) {
	root, checked := newRoot(), 0
	for _, cmd := range append(descendants(root), root) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			checked++
			if strings.Contains(f.Usage, "`") {
				t.Errorf("%s --%s: use double quotes in %q", cmd.CommandPath(), f.Name, f.Usage)
			}
		})
	}
	if checked < 100 {
		t.Errorf("only %d flags were checked", checked)
	}
}

func TestReferenceIsCurrent(t *testing.T) {
	// Some flags take their default from the environment.
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PELORUS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("USER", "$USER")
	golden.Check(t, referencePath, renderReference(newRoot()))
}

func renderReference(root *cobra.Command) string {
	b := new(strings.Builder)
	b.WriteString("# Command-line reference\n\n" +
		"<!-- Generated from the help texts by `go test ./internal/cli -rewrite`. Do not edit. -->\n\n")
	fmt.Fprintf(b, "%s\n", root.Long)
	for _, group := range root.Groups() {
		fmt.Fprintf(b, "\n| %s | Description |\n|---|---|\n", strings.TrimSuffix(group.Title, ":"))
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID && !cmd.Hidden {
				renderIndexRow(b, cmd)
			}
		}
	}
	b.WriteString("\n## Global flags\n")
	renderFlags(b, root.PersistentFlags())
	for _, cmd := range descendants(root) {
		if !cmd.Hidden {
			renderCommand(b, cmd)
		}
	}
	return b.String()
}

func renderIndexRow(b *strings.Builder, cmd *cobra.Command) {
	fmt.Fprintf(b, "| [%s](#%s) | %s |\n", cmd.Name(), strings.ReplaceAll(cmd.CommandPath(), " ", "-"), cmd.Short)
}

// indentedLines matches the aligned lists in help texts, which Markdown would reflow.
var indentedLines = regexp.MustCompile(`\n+(  .*(?:\n  .*)*)`)

func renderCommand(b *strings.Builder, cmd *cobra.Command) {
	description := indentedLines.ReplaceAllString(cmp.Or(cmd.Long, cmd.Short+"."), "\n\n```text\n$1\n```")
	heading := strings.Repeat("#", len(strings.Fields(cmd.CommandPath())))
	fmt.Fprintf(b, "\n%s %s\n\n%s\n", heading, cmd.CommandPath(), description)
	if !isGroup(cmd) {
		fmt.Fprintf(b, "\nUsage: `%s %s`\n", cmd.Parent().CommandPath(), cmd.Use)
	}
	if cmd.Example != "" {
		fmt.Fprintf(b, "\n```sh%s\n```\n", strings.ReplaceAll("\n"+cmd.Example, "\n  ", "\n"))
	}
	renderFlags(b, cmd.LocalFlags())
	if cmd.HasSubCommands() {
		b.WriteString("\n| Subcommand | Description |\n|---|---|\n")
		for _, sub := range cmd.Commands() {
			if !sub.Hidden {
				renderIndexRow(b, sub)
			}
		}
	}
}

func renderFlags(b *strings.Builder, flags *pflag.FlagSet) {
	if !flags.HasAvailableFlags() {
		return
	}
	b.WriteString("\n| Flag | Default | Description |\n|---|---|---|\n")
	escape := strings.NewReplacer("|", `\|`).Replace
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		valueType, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + valueType)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		value := ""
		if !slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
			value = "`" + strings.Trim(f.DefValue, "[]") + "`"
		}
		fmt.Fprintf(b, "| `%s` | %s | %s |\n", escape(name), value, escape(usage))
	})
}

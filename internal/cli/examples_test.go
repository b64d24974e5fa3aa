package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// readOnlyCommands lists the commands that change no state and therefore need no example.
var readOnlyCommands = []string{
	"backup show", "cluster top", "database show", "doctor", "keyspace list", "keyspace show", "local ps",
	"orchestrator analyse", "orchestrator maintenance list", "orchestrator recovery list",
	"orchestrator recovery show", "queries transaction list", "queries transaction show", "schema show",
	"security audit list", "security audit table list",
	"security token list", "shard list", "shard show", "status", "tablet errant",
	"tablet list", "tablet show", "tablet status", "user list", "version", "vschema routing-rules show",
	"vschema show", "vschema vindex map", "workflow list", "workflow streams",
}

func TestCommandExamples(t *testing.T) {
	readOnly := 0
	for _, cmd := range descendants(newRoot()) {
		path, hasOwnExample := cmd.CommandPath(), false
		for _, args := range invocations(cmd.Example) {
			invoked, err := checkInvocation(args)
			if err != nil {
				t.Errorf("%s: example %q: %v", path, args, err)
			} else if invoked.CommandPath() == path {
				hasOwnExample = true
			}
		}
		if slices.Contains(readOnlyCommands, strings.TrimPrefix(path, "pelorus ")) {
			readOnly++
		} else if !hasOwnExample && !isGroup(cmd) {
			t.Errorf("%s has no example that runs it; add one, or list the command in readOnlyCommands", path)
		}
	}
	if readOnly != len(readOnlyCommands) {
		t.Errorf("only %d of the %d commands in readOnlyCommands exist", readOnly, len(readOnlyCommands))
	}
}

var fencedBlock = regexp.MustCompile("(?ms)^[ \t]*```[^\n]*\n(.*?)^[ \t]*```")

func TestDocumentedCommands(t *testing.T) {
	repo := os.DirFS("../..")
	files := []string{"README.md"}
	err := fs.WalkDir(repo, "docs", func(path string, _ fs.DirEntry, err error) error {
		// TestCommandExamples covers the generated reference.
		if strings.HasSuffix(path, ".md") && !strings.HasSuffix(referencePath, path) {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	checked := 0
	for _, file := range files {
		text, err := fs.ReadFile(repo, file)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range fencedBlock.FindAllSubmatch(text, -1) {
			for _, args := range invocations(string(block[1])) {
				checked++
				if _, err := checkInvocation(args); err != nil {
					t.Errorf("%s: pelorus %s: %v", file, strings.Join(args, " "), err)
				}
			}
		}
	}
	if checked == 0 {
		t.Error("found no commands in the documentation")
	}
	t.Logf("checked %d commands in %d files", checked, len(files))
}

// checkInvocation parses a command line without running it, and returns the command it selects.
func checkInvocation(args []string) (*cobra.Command, error) {
	root := newRoot()
	root.SetErr(io.Discard)
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	cmd, rest, err := root.Find(escapeKeyRanges(args))
	if err != nil {
		return nil, err
	}
	err = cmd.ParseFlags(rest)
	positional := cmd.Flags().Args()
	switch {
	case cmd.HasSubCommands() && cmd.Use == cmd.Name() && len(positional) > 0: // it names no argument
		return nil, fmt.Errorf("unknown command %q", positional[0])
	case errors.Is(err, pflag.ErrHelp):
		return cmd, nil
	case err != nil:
		return nil, err
	}
	errs := []error{cmd.ValidateArgs(positional)}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Hidden {
			errs = append(errs, fmt.Errorf("--%s is deprecated or does not apply", f.Name))
		}
		if !f.Changed && strings.HasSuffix(f.Usage, "(required)") {
			errs = append(errs, fmt.Errorf("--%s is required", f.Name))
		}
	})
	return cmd, errors.Join(errs...)
}

// shellWord matches one word, including its quoted parts and command substitutions.
const shellWord = `(?:'[^']*'|"(?:\\.|[^"\\])*"|\$\([^)]*\)|\\.|[^\s'"|&;<>()\\])+`

var (
	// invocationStart matches "pelorus " where a shell or systemd expects a command.
	invocationStart = regexp.MustCompile(
		`(?m)(?:^|[|&;]|\$\()[ \t]*(?:(?:\$|sudo|watch|do|then|\w+=\S*) +)*(?:ExecStart=)?(?:[\w./-]*/)?pelorus `)
	nextArgument = regexp.MustCompile(`^[ \t]*(` + shellWord + `)`)
	argumentsEnd = regexp.MustCompile(`^[ \t]*(#|\d>)`)
)

// invocations returns the arguments of each pelorus command in a shell script or transcript.
func invocations(script string) [][]string {
	script = strings.ReplaceAll(script, "\\\n", "")
	var all [][]string
	for _, start := range invocationStart.FindAllStringIndex(script, -1) {
		var args []string
		for rest := script[start[1]:]; !argumentsEnd.MatchString(rest); {
			match := nextArgument.FindStringSubmatch(rest)
			if match == nil {
				break
			}
			args = append(args, strings.NewReplacer(`'`, "", `"`, "").Replace(match[1]))
			rest = rest[len(match[0]):]
		}
		all = append(all, args)
	}
	return all
}

func TestInvocations(t *testing.T) {
	got := invocations(`$ bin/pelorus up --detach  # it's ready
pelorus: an error
pelorus> SELECT 1;
# pelorus nonsense
cat f | A=b pelorus sql \
  -e 'SELECT 1;
SELECT 2' 2>&1 | head && ./pelorus down > log
id=$(pelorus changes feed k --cursor $(cat c))`)
	want := [][]string{
		{"up", "--detach"}, {"sql", "-e", "SELECT 1;\nSELECT 2"}, {"down"},
		{"changes", "feed", "k", "--cursor", "$(cat c)"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestCheckInvocationRejectsMistakes(t *testing.T) {
	for _, line := range []string{
		"nonsense", "reshard nonsense", "status --nonsense", "status extra", "shard show", "vschema apply k",
		"run gateway --memory lots", "run gateway --held-bytes 1", "reshard complete k.w --keep-write-block",
	} {
		if _, err := checkInvocation(strings.Fields(line)); err == nil {
			t.Errorf("pelorus %s was accepted", line)
		}
	}
}

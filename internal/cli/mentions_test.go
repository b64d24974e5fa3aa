package cli

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

var (
	// mention matches a command up to the end of its quotation or clause. The first alternative
	// skips the Unix account, the Kubernetes resource and the SQL comments of that name.
	mention = regexp.MustCompile(`(?:-[gou]|\bas|kubectl.*(?:get|annotate|describe)|/\*) ?pelorus|` +
		"(?:^|[^\\w./=-]|bin/)pelorus ([a-z][^`\"'<;|&()\n]*)")
	// commandWord matches what can be a command's name, unlike a placeholder such as %s or VERB.
	commandWord = regexp.MustCompile(`^[a-z][a-z-]*$`)
	flagWord    = regexp.MustCompile(`^--([a-z][a-z-]*[a-z])(=|$)`)
	// wrappedCode matches a command in backticks that continues on the next line.
	wrappedCode = regexp.MustCompile("(`pelorus[^`\n]*)\n[ \t]*(?:// )?")
	// wordsAfterName follow the program's name in ordinary sentences and in markers.
	wordsAfterName = []string{
		"binary", "binaries", "command", "commands", "process", "processes", "executable", "and", "at", "of", "or",
		"with", "placeholder", "waits",
	}
)

// resolve returns an error if a command line names a command or a flag that does not exist. The
// line may be incomplete, and may have placeholders.
func resolve(root *cobra.Command, words []string) error {
	cmd := root
	for ; len(words) > 0 && cmd.HasSubCommands(); words = words[1:] {
		name := strings.TrimRight(words[0], ".,:")
		i := slices.IndexFunc(cmd.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name })
		if takesArgument := cmd.Use != cmd.Name(); i < 0 && takesArgument {
			break
		}
		switch {
		case i < 0 && (commandWord.MatchString(name) || cmd != root && lacksFlag(cmd, name)):
			return fmt.Errorf("`%s` has no %s", cmd.CommandPath(), name)
		case i < 0, name != words[0]: // a placeholder, or the end of a clause
			return nil
		}
		cmd = cmd.Commands()[i]
	}
	for _, word := range words {
		if word == "pelorus" || word == "#" {
			break
		}
		if lacksFlag(cmd, word) {
			return fmt.Errorf("`%s` has no %s", cmd.CommandPath(), word)
		}
	}
	return nil
}

func lacksFlag(cmd *cobra.Command, word string) bool {
	m := flagWord.FindStringSubmatch(word)
	return m != nil && m[1] != "help" && cmd.Flag(m[1]) == nil
}

// mentionsIn returns the words of each command that a text mentions.
func mentionsIn(text string) (lines [][]string) {
	if !strings.Contains(text, "pelorus") {
		return nil
	}
	var matches [][]string
	for line := range strings.Lines(wrappedCode.ReplaceAllString(text, "$1 ")) {
		if strings.Contains(line, "pelorus ") { // much faster than the expression
			matches = append(matches, mention.FindAllStringSubmatch(line, -1)...)
		}
	}
	for _, m := range matches {
		words := strings.Fields(m[1])
		if len(words) > 0 && !slices.Contains(wordsAfterName, strings.TrimRight(words[0], ".,:")) {
			lines = append(lines, words)
		}
		lines = append(lines, mentionsIn(m[1])...)
	}
	return lines
}

// unknownText stands for a part of a string that is known only at run time.
const unknownText = "X"

// textOf returns the value of a string expression, as far as it consists of literals.
func textOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return textOf(e.X) + textOf(e.Y)
		}
	case *ast.CallExpr:
		if calledMethod(e) == "Sprintf" {
			return textOf(e.Args[0])
		}
	}
	return unknownText
}

func calledMethod(call *ast.CallExpr) string {
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		return selector.Sel.Name
	}
	return ""
}

// commandOf returns the command line that a call or a list in a cluster test stands for, or nil.
// The harness's methods always take one. Fixtures have many helpers of their own, so any other
// arguments count from the first one that begins with a top-level command, if they have a flag.
func commandOf(root *cobra.Command, method string, args []ast.Expr) []string {
	var texts []string
	for _, arg := range args {
		texts = append(texts, textOf(arg))
	}
	switch method {
	case "Pelorus", "Try":
		return texts
	case "PelorusWithin":
		return texts[1:]
	case "Command", "CommandContext", "Errorf", "Fatalf", "kubectl": // other programs, and messages
		return nil
	}
	for i, text := range texts {
		words := strings.Fields(text)
		if len(words) == 1 {
			words = texts[i:]
		}
		isFirstWord := func(cmd *cobra.Command) bool { return cmd.Name() == words[0] }
		if slices.ContainsFunc(words, flagWord.MatchString) && slices.ContainsFunc(root.Commands(), isFirstWord) {
			return words
		}
	}
	return nil
}

// commandsInGo returns the commands in the comments and strings of a Go file and, for a cluster
// test, in its argument lists.
func commandsInGo(root *cobra.Command, source []byte, isClusterTest bool) (lines [][]string, _ error) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, comment := range file.Comments {
		lines = append(lines, mentionsIn(comment.Text())...)
	}
	for node := range ast.Preorder(file) {
		var words []string
		switch node := node.(type) {
		case *ast.BasicLit, *ast.BinaryExpr:
			lines = append(lines, mentionsIn(textOf(node.(ast.Expr)))...)
		case *ast.CallExpr:
			if isClusterTest {
				words = commandOf(root, calledMethod(node), node.Args)
			}
		case *ast.CompositeLit:
			if isClusterTest {
				words = commandOf(root, "", node.Elts)
			}
		}
		if len(words) > 0 {
			lines = append(lines, words)
		}
	}
	return lines, nil
}

// TestMentionedCommandsExist resolves the commands in the manual, messages, comments, scripts, the
// console and the cluster tests. Many of those tests run too rarely to reveal a renamed command.
func TestMentionedCommandsExist(t *testing.T) {
	root, repo := newRoot(), os.DirFS("../..")
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	checked := map[string]int{}
	check := func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{"dist", "gen", "testdata", "node_modules"}, entry.Name()) {
			return fs.SkipDir
		}
		// This package's tests try wrong commands on purpose.
		if isOwnTest, _ := path.Match("internal/cli/*_test.go", name); isOwnTest || !entry.Type().IsRegular() {
			return nil
		}
		source, err := fs.ReadFile(repo, name)
		var lines [][]string
		isClusterTest := strings.HasPrefix(name, "test/")
		if path.Ext(name) != ".go" {
			lines = mentionsIn(string(source))
		} else if err == nil && (isClusterTest || strings.Contains(string(source), "pelorus ")) {
			lines, err = commandsInGo(root, source, isClusterTest)
		}
		for _, words := range lines {
			checked[strings.Split(name, "/")[0]]++
			// The cluster tests of usage errors mark their mistakes with this word.
			line := strings.Join(words, " ")
			if err := resolve(root, words); err != nil && !strings.Contains(line, "nonsense") {
				t.Errorf("%s: pelorus %.80s: %v", name, line, err)
			}
		}
		return err
	}
	for _, top := range []string{
		"README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md", "Makefile", "docs", "examples", "internal",
		"operator", "packaging", "proto", "scripts", "test", "web/src",
	} {
		must(t, fs.WalkDir(repo, top, check))
	}
	for top, least := range map[string]int{"docs": 500, "internal": 500, "test": 500, "packaging": 5, "web": 3} {
		if checked[top] < least {
			t.Errorf("found only %d commands in %s", checked[top], top)
		}
	}
	t.Log(checked)
}

func TestWrongMentionsAreFound(t *testing.T) {
	root := newRoot()
	for _, statement := range []string{
		`f("see pelorus migration show")`,
		`f("run pelorus import " + "cancel " + id)`,
		`f("pelorus status or pelorus trash list")`,
		`f("pelorus tablet --alias a")`,
		"// `pelorus workflow\n// cutover`",
		`c.Pelorus("movetables", verb, id)`,
		`c.PelorusWithin(limit, "workflow", "cancel", id, "--keep")`,
		`fx.expect(0, "import complete --wait "+id)`,
		`_ = []string{"changes", "shop", "--snapshot"}`,
	} {
		lines, err := commandsInGo(root, []byte("package p\nfunc _() {\n"+statement+"\n}"), true)
		must(t, err)
		if !slices.ContainsFunc(lines, func(words []string) bool { return resolve(root, words) != nil }) {
			t.Errorf("%s was accepted as %q", statement, lines)
		}
	}
}

func TestCommandTree(t *testing.T) {
	root := newRoot()
	if n := len(root.Commands()); n > 30 {
		t.Errorf("there are %d top-level commands; put the new one under an existing one", n)
	}
	for _, cmd := range descendants(root) {
		if len(cmd.Aliases) > 0 {
			t.Errorf("%s has aliases", cmd.CommandPath())
		}
		if cmd.Parent() == root && !root.ContainsGroup(cmd.GroupID) {
			t.Errorf("the help lists %s under no task", cmd.CommandPath())
		}
	}
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"

	"github.com/peterh/liner"
	"golang.org/x/term"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// sqlPrompt returns the prompt for the first line of a statement or for a continuation line.
func sqlPrompt(firstLine bool) string {
	if firstLine {
		return "pelorus> "
	}
	return "      -> "
}

// canEditLines reports whether liner can be used. It needs the process's own standard input and
// output, on a terminal that has cursor control and a known width.
func (a *app) canEditLines() bool {
	redirected := a.In != os.Stdin || a.Out != os.Stdout
	if redirected || !isTerminal(os.Stdin) || !liner.TerminalSupported() {
		return false
	}
	columns, _, err := term.GetSize(int(os.Stdout.Fd()))
	return err == nil && columns > 0
}

// runEditor runs an interactive session with line editing and history.
func (a *app) runEditor(ctx context.Context, conn *client.Conn) error {
	editor := liner.NewLiner()
	defer editor.Close() // restores the terminal
	editor.SetCtrlCAborts(true)
	editor.SetMultiLineMode(true)
	// Without a completer, liner drops tabs, which would change pasted statements.
	editor.SetWordCompleter(func(line string, pos int) (string, []string, string) {
		runes := []rune(line)
		return string(runes[:pos]), []string{"\t"}, string(runes[pos:])
	})
	history := &historyFile{path: historyPath(), warnings: a.Err}
	for _, entry := range history.load() {
		editor.AppendHistory(entry)
	}
	for {
		statement, err := editStatement(ctx, editor)
		switch {
		case errors.Is(err, liner.ErrPromptAborted):
			continue
		case errors.Is(err, io.EOF):
			fmt.Fprintln(a.Out)
			return nil
		case err != nil:
			return err
		}
		if entry := historyEntry(statement); entry != "" {
			editor.AppendHistory(entry)
			history.add(entry)
		}
		if err := a.query(ctx, conn, statement); err != nil {
			if conn.Broken() {
				return err
			}
			fmt.Fprintln(a.Err, formatError(err))
		}
	}
}

// editStatement reads lines until the statement is complete. Ctrl-C and Ctrl-D discard an
// unfinished statement, which might be a DELETE that still lacks its WHERE clause.
func editStatement(ctx context.Context, editor *liner.State) (string, error) {
	var lines strings.Builder
	for statement := ""; ; {
		line, err := editLine(ctx, editor, sqlPrompt(statement == ""))
		if err != nil {
			return "", fmt.Errorf("read statements: %w", err)
		}
		lines.WriteString(line + "\n")
		if lines.Len() > maxStatementBytes {
			return "", errStatementTooLong
		}
		statement = strings.TrimSpace(lines.String())
		if end := statementEnd(statement); end > 0 {
			return statement[:end], nil
		}
	}
}

// statementEnd returns the offset after the semicolon that ends text, or 0 if the last statement is
// unfinished. It ignores semicolons in strings, comments and compound statements. A line comment
// may follow the semicolon.
func statementEnd(text string) int {
	for src, at := []byte(text), 0; at < len(src); {
		first, next, err := parse.Split(src[at:], parse.Mode{})
		semicolon := strings.IndexByte(text[at+first.End:at+next], ';')
		if err != nil || semicolon < 0 {
			break
		}
		if lineComment.MatchString(text[at+next:]) {
			return at + first.End + semicolon + 1
		}
		at += next
	}
	return 0
}

// lineComment matches empty text or a single line comment.
var lineComment = regexp.MustCompile(`^(#.*|--( .*)?)?$`)

// editLine reads one line. A prompt cannot be interrupted, so when a signal cancels ctx, its
// goroutine remains until the process exits.
func editLine(ctx context.Context, editor *liner.State, prompt string) (string, error) {
	if err := ctx.Err(); err != nil {
		return "", err
	}
	var line string
	done := make(chan error, 1)
	go func() {
		var err error
		line, err = editor.Prompt(prompt)
		done <- err
	}()
	select {
	case err := <-done:
		return line, err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

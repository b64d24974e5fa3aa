package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/peterh/liner"
	"golang.org/x/sys/unix"
)

const (
	maxHistoryEntries = liner.HistoryLimit
	// maxHistoryEntryBytes limits an entry in the file. Longer statements can be recalled only in
	// the session that ran them.
	maxHistoryEntryBytes = 8 << 10
)

var (
	// mayContainPassword is the default history filter of the mysql client.
	mayContainPassword = regexp.MustCompile(`(?i)identified|password`)

	// multilineToken matches the parts of a statement that can contain a line break.
	multilineToken = regexp.MustCompile(`(?s)` + strings.Join([]string{
		`'(\\.|[^'\\])*'`, `"(\\.|[^"\\])*"`, "`[^`]*`", // strings and quoted identifiers
		`/\*.*?\*/`,                    // block comments
		`(\s|--\n|(#|--[ \t])[^\n]*)+`, // white space and line comments
	}, "|"))

	escapeLineBreaks = strings.NewReplacer(`\\`, `\\`, "\\\n", `\n`, "\n", `\n`)
)

// historyEntry returns an equivalent statement on one line, because the editor handles only single
// lines. It removes line comments, which would otherwise hide the rest of the statement. The result
// is empty if the statement may contain a password or cannot be written on one line.
func historyEntry(statement string) string {
	if mayContainPassword.MatchString(statement) {
		return ""
	}
	if !strings.Contains(statement, "\n") {
		return statement
	}
	entry := multilineToken.ReplaceAllStringFunc(statement, func(token string) string {
		switch token[0] {
		case '\'', '"':
			return escapeLineBreaks.Replace(token)
		case '`':
			return token
		case '/':
			if strings.HasPrefix(token, "/*!") || strings.HasPrefix(token, "/*M!") {
				return token // the server executes the content
			}
			return strings.ReplaceAll(token, "\n", " ")
		}
		return " "
	})
	if strings.Contains(entry, "\n") {
		return ""
	}
	return strings.TrimSpace(entry)
}

// historyPath returns the path of the history file. A user without a home directory has none.
func historyPath() string {
	path := os.DevNull
	if home, err := os.UserHomeDir(); err == nil {
		path = filepath.Join(home, ".pelorus_history")
	}
	return envOr("PELORUS_HISTFILE", path)
}

// historyFile stores the latest history entries, one per line. Concurrent sessions can share the
// file. After an error, historyFile prints one warning and stores nothing more.
type historyFile struct {
	path     string
	warnings io.Writer
}

// load returns the entries, oldest first.
func (h *historyFile) load() (entries []string) {
	h.disableOnError(h.withLock(func(_ *os.File, stored []string) error {
		entries = stored
		return nil
	}))
	return entries
}

// add appends entry unless it is too long or repeats the last entry.
func (h *historyFile) add(entry string) {
	h.disableOnError(h.withLock(func(f *os.File, entries []string) error {
		if len(entry) > maxHistoryEntryBytes || len(entries) > 0 && entries[len(entries)-1] == entry {
			return nil
		}
		entries = append(entries, entry)
		entries = entries[max(0, len(entries)-maxHistoryEntries):]
		n, err := f.WriteAt([]byte(strings.Join(entries, "\n")+"\n"), 0)
		if err != nil {
			return err
		}
		return f.Truncate(int64(n))
	}))
}

// withLock calls use with the locked file and its entries. It does nothing if the path is not a
// regular file, such as /dev/null.
func (h *historyFile) withLock(use func(f *os.File, entries []string) error) error {
	f, err := os.OpenFile(h.path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return err
	}
	if err := f.Chmod(0o600); err != nil {
		return err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", h.path, err)
	}
	content, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	return use(f, strings.FieldsFunc(string(content), func(r rune) bool { return r == '\n' }))
}

func (h *historyFile) disableOnError(err error) {
	if err != nil {
		fmt.Fprintf(h.warnings, "pelorus: warning: cannot save the history: %v; "+
			"set PELORUS_HISTFILE to a writable file\n", err)
		h.path = os.DevNull
	}
}

package sourceguard

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// checkQualifiers refuses a text that qualifies a name with one of the source's other databases.
func (c *checker) checkQualifiers(tokens parse.Cursor) {
	if name := c.foreignQualifier(tokens); name != "" {
		c.deny("statements on database " + name)
	}
}

// foreignQualifier returns a database outside the import that the tokens may use, or "". In a.b,
// only the source's list of databases shows whether a can be one.
func (c *checker) foreignQualifier(tokens parse.Cursor) string {
	for _, name := range Qualifiers(tokens) {
		switch {
		case c.isImported(name), !c.Whole && c.IsKnown(name):
			continue
		case semantics.IsSystemSchema(strings.ToLower(name)):
			return name
		}
		if c.allDatabases == nil && c.err == nil {
			c.allDatabases, c.err = c.AllDatabases()
		}
		// The name is in the client's character set, and the source may ignore case.
		mayEqual := func(database string) bool {
			return strings.EqualFold(database, name) || !isASCII(database) && !isASCII(name)
		}
		if slices.ContainsFunc(c.allDatabases, mayEqual) {
			return name
		}
	}
	return ""
}

// Qualifiers returns the names that may be those of databases, because a dot follows them.
func Qualifiers(tokens parse.Cursor) (names []string) {
	for i, token := range tokens {
		// In a.b.c, b is not a database.
		if token.Name != "" && tokens.At(i+1).Word == "." && tokens.At(i-1).Word != "." {
			names = append(names, token.Name)
		}
	}
	return names
}

func isASCII(s string) bool { return !strings.ContainsFunc(s, func(r rune) bool { return r > '~' }) }

// needOnNamed requires privileges on database, and on each imported one that the tokens name.
func (c *checker) needOnNamed(privileges grant.Privilege, database string, tokens parse.Cursor) {
	for _, name := range append(Qualifiers(tokens), database) {
		if c.isImported(name) {
			c.need(privileges, name, "")
		}
	}
}

// IsRestrictedVariable reports whether a session variable can hide writes from the binlog, change
// their form there, or reach another session. Servers reserve these for administrators.
func IsRestrictedVariable(name string) bool {
	name = strings.ToLower(name)
	for _, prefix := range []string{"binlog_", "gtid_", "pseudo_", "sql_log_", "wsrep_", "debug_"} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return slices.Contains([]string{"skip_replication", "skip_parallel_replication", "server_id", "debug"}, name)
}

// NamesReservedVariable reports whether a statement may name one of Pelorus's user variables, one
// of which exempts a session from the write blocks on a source.
func NamesReservedVariable(sql []byte, mode parse.Mode) bool {
	if bytes.IndexByte(sql, '@') < 0 {
		return false
	}
	return slices.ContainsFunc(parse.Lexemes(sql, mode), func(token parse.Lexeme) bool {
		if token.Variable == "" {
			return false
		}
		// Servers ignore the accents in a name, and resolve the escapes in a quoted one.
		name := strings.ToLower(token.Variable)
		hasAccents := strings.HasPrefix(name, "_") && !isASCII(name)
		hasEscapes := strings.Contains(name, "_") && bytes.IndexByte(token.Text(sql), '\\') >= 0
		return strings.HasPrefix(name, "_pelorus") || hasAccents || hasEscapes
	})
}

// HasConditionalComment reports whether sql may have a comment that some servers execute. It does
// not allocate.
func HasConditionalComment(sql []byte) bool {
	return bytes.Contains(sql, []byte("/*!")) || bytes.Contains(sql, []byte("/*M!"))
}

// CheckComments returns the value of Verdict.AdminOnly if the source would read a statement in
// another way than the gateway, because they differ in which comments they execute.
func CheckComments(sql []byte, env Env) error {
	if !HasConditionalComment(sql) || slices.Equal(parse.Lexemes(sql, env.Mode), parse.Lexemes(sql, env.SourceMode)) {
		return nil
	}
	return errcode.New(errcode.SourceNeedsAdmin, "a comment that depends on the server's version", env.Workflow)
}

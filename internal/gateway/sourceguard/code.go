package sourceguard

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Stored code has no syntax tree, so this file reads its tokens. It errs on the safe side: a column
// that is named like a statement counts as that statement, unless it is quoted or qualified.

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

// newCode checks code that the user has written, and that will have the privileges of the import's
// account. Its author must already be allowed everything that it could do.
func (c *checker) newCode(database string, tokens parse.Cursor) {
	c.checkQualifiers(tokens)
	c.needOnNamed(grant.DatabaseLevel, database, tokens)
	// The tables of a view are in the session's database, unless they are qualified.
	if c.isImported(c.Database) {
		c.need(grant.DatabaseLevel, c.Database, "")
	}
	c.runCode(database, tokens)
}

// runCode checks code of a database that runs with the privileges of the import's account.
func (c *checker) runCode(database string, tokens parse.Cursor) {
	for i, token := range tokens {
		// A word after a dot is only a name, unless it is that of a variable in @@session.name.
		isQualified := tokens.At(i-1).Word == "." && tokens.At(i-3).Word != "@@"
		if !isQualified && reachesServer(tokens[i:]) {
			c.needAdministrator("code with " + cmp.Or(token.Name, tokens.At(i+1).Name, token.Value))
		}
		if token.Name == "" {
			continue
		}
		owner := database
		if qualifier := tokens.At(i - 2).Name; tokens.At(i-1).Word == "." && c.isImported(qualifier) {
			owner = qualifier
		}
		c.useInvoker(owner, c.catalog(owner), token.Name)
	}
}

// serverWords begin or mark the statements that can act outside the databases that they name.
var serverWords = strings.Fields(`
	EXECUTE PREPARE GRANT REVOKE KILL SHOW FLUSH RESET PURGE SHUTDOWN RESTART INSTALL UNINSTALL BACKUP CLONE
	BINLOG XA OUTFILE DUMPFILE INFILE DIRECTORY SONAME GLOBAL PERSIST PERSIST_ONLY`)

// reachesServer reports whether the first of the tokens may begin such a statement.
func reachesServer(tokens parse.Cursor) bool {
	first, rest := tokens[0], tokens[1:]
	setsRestricted := rest.Is("=", ":=") && IsRestrictedVariable(cmp.Or(first.Name, first.Value))
	switch {
	case strings.EqualFold(first.Name, "LOAD_FILE"), setsRestricted:
		return true
	case tokens.Is("CREATE", "ALTER", "DROP", "RENAME"):
		return !rest.Is("TABLE", "TEMPORARY", "INDEX", "UNIQUE", "KEY", "COLUMN")
	case tokens.Is("SET"):
		return rest.Is("PASSWORD", "ROLE", "DEFAULT", "RESOURCE", "SESSION") && !isVariableAssignment(rest)
	case tokens.Is(","): // MariaDB's SET takes a password after variables
		return rest.Starts("PASSWORD", "=") || rest.Starts("PASSWORD", "FOR")
	case tokens.Is("CHANGE", "START", "STOP"):
		return rest.Is("MASTER", "REPLICATION", "SLAVE", "REPLICA", "ALL", "GROUP_REPLICATION")
	case tokens.Is("LOCK"):
		return rest.Is("INSTANCE")
	case tokens.Is("EXPLAIN", "DESCRIBE", "DESC"):
		return rest.Is("FOR", "FORMAT")
	}
	return tokens.Is(serverWords...)
}

// isVariableAssignment reports whether the tokens after SET assign a column or variable that is
// named like a statement. SET PASSWORD = has both meanings.
func isVariableAssignment(tokens parse.Cursor) bool {
	if tokens.Is("SESSION") {
		return !tokens[1:].Is("AUTHORIZATION")
	}
	return tokens.Is("RESOURCE", "ROLE") && tokens[1:].Is("=", ":=")
}

// useInvoker checks the views and routines of a name that have SQL SECURITY INVOKER. On the source,
// their invoker is the import's account. db may be nil.
func (c *checker) useInvoker(database string, db *catalog.Database, name string) {
	key := grant.Object{Database: database, Table: name}
	if db == nil || c.visited[key] {
		return
	}
	c.visited[key] = true
	if t := db.Table(name); t != nil && t.View != nil && t.View.Invoker {
		c.invokerCode(database, t.View.Definition, "")
	}
	for _, routine := range []*catalog.Routine{db.Procedure(name), db.Function(name)} {
		if routine != nil && routine.Invoker {
			c.invokerCode(database, routine.Body, routine.SQLMode)
		}
	}
}

// invokerCode requires, on whole databases, the privileges of the kinds of statement in a body.
func (c *checker) invokerCode(database, body, sqlMode string) {
	tokens := parse.Lexemes([]byte(body), c.SourceMode.WithSQLMode(sqlMode))
	if body == "" || c.foreignQualifier(tokens) != "" {
		c.needAdministrator("a view or routine with SQL SECURITY INVOKER that is hidden or uses other databases")
		return
	}
	var privileges grant.Privilege
	for i, token := range tokens {
		switch next := tokens[i+1:]; {
		case token.Word == "SELECT", token.Word == "WHERE":
			privileges |= grant.Select
		case token.Word == "CALL":
			privileges |= grant.Execute
		case next.Is("("): // INSERT, REPLACE and TRUNCATE are functions too
		case next.Is("TEMPORARY"):
			privileges |= grant.CreateTemporaryTables
		case token.Word == "REPLACE":
			privileges |= grant.Insert | grant.Delete
		case token.Word == "TRUNCATE", token.Word == "RENAME":
			privileges |= grant.Drop
		case tokens[i:].Is("INSERT", "UPDATE", "DELETE", "CREATE", "ALTER", "DROP"):
			privileges |= grant.Named(token.Word)
		}
	}
	c.needOnNamed(privileges, database, tokens)
	c.runCode(database, tokens)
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

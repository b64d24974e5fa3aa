// Package ddl analyzes the statements of online schema changes and parses ddl_strategy. It finds
// the table, the renamed and dropped columns, and the clauses that cannot run on a shadow table.
// Servers validate everything else.
package ddl

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// ErrDirect means that a statement rewrites no rows, so that it runs directly under any strategy.
var ErrDirect = errors.New("the statement does not alter the definition of one table")

// Alter is an ALTER TABLE. CREATE INDEX and DROP INDEX are converted to it.
type Alter struct {
	// Schema is "" unless the table name is qualified.
	Schema, Table string
	// Renamed maps old column names to new ones. Dropped lists the dropped columns, and Constraints
	// the constraints that the statement names. All old names are in lower case.
	Renamed              map[string]string
	Dropped, Constraints []string
	// OnlyDropsIndexes is true if every clause is DROP INDEX or DROP KEY.
	OnlyDropsIndexes bool
	clauses          []tokens
}

// token is a lexeme with its text. spaced is true if white space or a comment precedes it.
type token struct {
	parse.Lexeme
	text   string
	spaced bool
}

type tokens []token

func (t tokens) at(i int) token {
	if i < 0 || i >= len(t) {
		return token{}
	}
	return t[i]
}

func (t tokens) is(i int, words ...string) bool { return slices.Contains(words, t.at(i).Word) }

// skip removes a sequence of words from the start if all are present.
func (t *tokens) skip(words ...string) bool {
	for i, w := range words {
		if !t.is(i, w) {
			return false
		}
	}
	*t = (*t)[len(words):]
	return true
}

func (t tokens) from(i int) tokens { return t[min(i, len(t)):] }

func (t tokens) contains(words ...string) bool {
	for i := range t {
		if rest := t[i:]; !t.is(i-1, ".") && rest.skip(words...) {
			return true
		}
	}
	return false
}

func word(text string) token { return token{parse.Lexeme{Word: text}, text, true} }

// Refuse returns the error for a statement that cannot run online.
func Refuse(reason string) error { return errcode.New(errcode.NotOnline, reason) }

// ParseAlter analyzes one statement. It returns ErrDirect for statements such as CREATE TABLE and DROP
// PARTITION, and errcode.NotOnline for those that a shadow table cannot carry out.
func ParseAlter(sql string, mode parse.Mode) (*Alter, error) {
	src := []byte(sql)
	var t tokens
	for _, x := range parse.Lexemes(src, mode) {
		t = append(t, token{x, string(x.Text(src)), t.at(len(t)-1).End < x.Start})
	}
	for t.is(len(t)-1, ";") {
		t = t[:len(t)-1]
	}
	s, isAlter := &Alter{Renamed: map[string]string{}}, false
	switch {
	case t.skip("ALTER", "TABLE"), t.skip("ALTER", "ONLINE", "TABLE"):
		t.skip("IF", "EXISTS")
		t, isAlter = s.readTable(t), true
	case t.is(0, "ALTER") && (t.is(1, "IGNORE") || t.is(2, "IGNORE")):
		return nil, Refuse("ALTER IGNORE TABLE discards rows")
	case t.is(0, "CREATE", "DROP") && (t.is(1, "INDEX") || t.is(1, "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR")):
		t, isAlter = s.readIndexStatement(t), true
	case t.skip("CREATE", "OR", "REPLACE") && (t.is(0, "INDEX") || t.is(1, "INDEX")):
		return nil, Refuse("CREATE OR REPLACE INDEX must be written as ALTER TABLE")
	}
	if !isAlter {
		return nil, ErrDirect
	}
	if !parse.Tokenizes(src, mode) || s.Table == "" || t.contains(";") || !utf8.ValidString(sql) {
		return nil, Refuse("it is not one valid statement in UTF-8")
	}
	if err := s.readClauses(split(t)); err != nil {
		return nil, err
	}
	return s, nil
}

// readTable consumes the table name and MariaDB's lock timeout.
func (s *Alter) readTable(t tokens) tokens {
	s.Table, t = t.at(0).Name, t.from(1)
	if t.skip(".") {
		s.Schema, s.Table, t = s.Table, t.at(0).Name, t.from(1)
	}
	if t.skip("WAIT") {
		return t.from(1)
	}
	t.skip("NOWAIT")
	return t
}

// readIndexStatement returns the ALTER TABLE clause for CREATE INDEX or DROP INDEX.
func (s *Alter) readIndexStatement(t tokens) tokens {
	on := slices.IndexFunc(t, func(x token) bool { return x.Word == "ON" })
	if on < 0 {
		return nil
	}
	out := append(tokens{word("ADD")}, t[1:on]...)
	if t.is(0, "DROP") {
		out[0] = word("DROP")
	}
	depth := 0
	for _, x := range s.readTable(t[on+1:]) {
		if depth == 0 && (x.Word == "ALGORITHM" || x.Word == "LOCK") {
			out = append(out, word(","))
		}
		out, depth = append(out, x), depth+nesting(x)
	}
	return out
}

func nesting(x token) int { return map[string]int{"(": 1, ")": -1}[x.Word] }

// split divides tokens at the commas outside parentheses. It removes ALGORITHM and LOCK clauses.
func split(t tokens) (out []tokens) {
	start, depth := 0, 0
	for i := 0; i <= len(t); i++ {
		depth += nesting(t.at(i))
		if i < len(t) && (depth > 0 || !t.is(i, ",")) {
			continue
		}
		clause := t[start:i]
		start = i + 1
		if clause.skip("ALGORITHM") || clause.skip("LOCK") {
			clause.skip("=")
			clause = clause.from(1)
		}
		if len(clause) > 0 {
			out = append(out, clause)
		}
	}
	return out
}

// directClause names a clause that only changes metadata or discards data, or returns "".
func directClause(c tokens) string {
	switch {
	case c.is(0, "ADD", "DROP", "TRUNCATE", "EXCHANGE", "ANALYZE", "CHECK", "REPAIR", "CONVERT") &&
		c.is(1, "PARTITION"), c.is(0, "CONVERT") && c.is(1, "TABLE"), c.is(0, "ENABLE", "DISABLE", "DISCARD", "IMPORT"):
		return c.at(0).Word + " " + c.at(1).Word
	case c.is(0, "DROP") && c.is(1, "FOREIGN"):
		return "DROP FOREIGN KEY"
	case c.is(0, "RENAME") && !c.is(1, "COLUMN", "INDEX", "KEY"):
		return "renaming the table"
	}
	return ""
}

// refusedPhrases lists what a shadow table cannot check, or what refers to other objects.
var refusedPhrases = map[string]string{
	"REFERENCES":        "a new foreign key must be checked against the parent table",
	"DATA DIRECTORY":    "DATA DIRECTORY is not allowed",
	"INDEX DIRECTORY":   "INDEX DIRECTORY is not allowed",
	"SYSTEM VERSIONING": "system versioning cannot be added to or removed from a shadow table",
	"UNION":             "only InnoDB tables are supported",
}

// usesSession reports whether a token starts a use of a sequence, a variable or the current user.
// The copy would evaluate it in the agent's session, with the agent's privileges.
func usesSession(c tokens, i int) bool {
	switch name := strings.ToUpper(c[i].Name); name {
	case "NEXTVAL", "SETVAL", "LASTVAL", "CURRVAL", "USER", "SESSION_USER", "SYSTEM_USER", "CONNECTION_ID":
		if strings.HasSuffix(name, "VAL") {
			return c.is(i+1, "(") || c.is(i-1, ".")
		}
		return c.is(i+1, "(") && c.is(i+2, ")")
	}
	return c.is(i, "CURRENT_USER", "CURRENT_ROLE") || c.is(i, "NEXT", "PREVIOUS") && c.is(i+1, "VALUE") ||
		strings.HasPrefix(c[i].text, "@")
}

func (s *Alter) readClauses(clauses []tokens) error {
	if len(clauses) == 0 || clauses[0].is(1, "PARTITION") && directClause(clauses[0]) != "" ||
		!slices.ContainsFunc(clauses, func(c tokens) bool { return directClause(c) == "" }) {
		return ErrDirect
	}
	s.clauses, s.OnlyDropsIndexes = clauses, true
	for _, c := range clauses {
		if name := directClause(c); name != "" {
			return Refuse(name + " needs a statement of its own")
		}
		for _, phrase := range slices.Sorted(maps.Keys(refusedPhrases)) {
			if c.contains(strings.Fields(phrase)...) {
				return Refuse(refusedPhrases[phrase])
			}
		}
		for i := range c {
			if usesSession(c, i) {
				return Refuse("a copy cannot evaluate " + c[i].text + " for the user who has submitted it")
			}
			if namesConstraint(c, i) {
				s.Constraints = append(s.Constraints, strings.ToLower(c[i].Name))
			}
		}
		s.OnlyDropsIndexes = s.OnlyDropsIndexes && c.is(0, "DROP") && c.is(1, "INDEX", "KEY") &&
			!strings.EqualFold(c.at(len(c)-1).Name, "PRIMARY")
		s.readColumns(c)
	}
	return nil
}

// readColumns notes a clause that drops or renames a column.
func (s *Alter) readColumns(c tokens) {
	verb, rest := c.at(0).Word, c.from(1)
	explicit := rest.skip("COLUMN")
	rest.skip("IF", "EXISTS")
	name := strings.ToLower(rest.at(0).Name)
	switch {
	case verb == "CHANGE":
		s.Renamed[name] = rest.at(1).Name
	case verb == "RENAME" && explicit:
		s.Renamed[name] = rest.at(2).Name
	case verb == "DROP" && (explicit || !rest.is(0, "INDEX", "KEY", "PRIMARY", "CHECK", "CONSTRAINT") &&
		!(rest.is(0, "PERIOD") && rest.is(1, "FOR"))):
		s.Dropped = append(s.Dropped, name)
	}
}

// namesConstraint reports whether a token is the name of a check or foreign key constraint.
func namesConstraint(c tokens, i int) bool {
	return c[i].Name != "" && c.is(i-1, "CHECK", "CONSTRAINT") && !c.is(i, "CHECK", "UNIQUE", "PRIMARY", "IF")
}

// Clauses returns the text after the table name, without comments and without ALGORITHM and LOCK.
// constraints maps lower-case constraint names to replacements, and may be nil.
func (s *Alter) Clauses(constraints map[string]string) string {
	var b strings.Builder
	for n, c := range s.clauses {
		if n > 0 {
			b.WriteString(", ")
		}
		for i, x := range c {
			if i > 0 && x.spaced {
				b.WriteByte(' ')
			}
			if to := constraints[strings.ToLower(x.Name)]; to != "" && namesConstraint(c, i) {
				x.text = value.Ident(to)
			}
			b.WriteString(x.text)
		}
	}
	return b.String()
}

// ModeOf returns the parser settings for a server's sql_mode and version string.
func ModeOf(sqlMode, serverVersion string) parse.Mode {
	has := func(flag string) bool { return slices.Contains(strings.Split(strings.ToUpper(sqlMode), ","), flag) }
	var major, minor, patch int
	// Without a version, the parser assumes the oldest supported one.
	_, _ = fmt.Sscanf(strings.TrimPrefix(serverVersion, "5.5.5-"), "%d.%d.%d", &major, &minor, &patch)
	return parse.Mode{
		ANSIQuotes: has("ANSI_QUOTES"), NoBackslashEscapes: has("NO_BACKSLASH_ESCAPES"),
		MariaDB: strings.Contains(serverVersion, "MariaDB"), Version: major*10_000 + minor*100 + patch,
	}
}

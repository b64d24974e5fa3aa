package events

import (
	"regexp"
	"slices"
	"strings"
)

// statement is the effect of a CREATE EVENT or ALTER EVENT statement on an event's status.
type statement struct {
	// from and to are the event's names before and after the statement.
	from, to name
	// status is unknown if the statement leaves it unchanged.
	status status
	// conditional is true for CREATE EVENT IF NOT EXISTS, which is logged even if it does nothing.
	conditional bool
	// drop is true for DROP EVENT.
	drop bool
}

// maxTokens limits how much of a statement is examined. The status precedes the event's body.
const maxTokens = 512

// tokenPattern matches one token in its first group, or else white space or a comment. The
// contents of a versioned comment count as code.
var tokenPattern = regexp.MustCompile(`^(?s:\s+|/\*M?!\d*|\*/|/\*.*?\*/|(?:#|--\s)[^\n]*|(` +
	"`(?:[^`]|``)*`" + `|"(?:[^"\\]|\\.|"")*"|'(?:[^'\\]|\\.|'')*'|[\w$\x{80}-\x{10FFFF}]+|.))`)

// tokens is the unread part of a statement.
type tokens []string

func tokenize(text string) (out tokens) {
	for len(out) < maxTokens {
		m := tokenPattern.FindStringSubmatch(text)
		if m == nil {
			break
		}
		text = text[len(m[0]):]
		if m[1] != "" {
			out = append(out, m[1])
		}
	}
	return out
}

// accept consumes the given words if they come next.
func (t *tokens) accept(words ...string) bool {
	if len(*t) < len(words) || !slices.EqualFunc((*t)[:len(words)], words, strings.EqualFold) {
		return false
	}
	*t = (*t)[len(words):]
	return true
}

// next consumes a token and returns it without identifier quotes.
func (t *tokens) next() string {
	if len(*t) == 0 {
		return ""
	}
	s := (*t)[0]
	*t = (*t)[1:]
	if q := s[:1]; len(s) > 1 && (q == "`" || q == `"`) {
		return strings.ReplaceAll(s[1:len(s)-1], q+q, q)
	}
	return s
}

func (t *tokens) name(database string) name {
	first := t.next()
	if t.accept(".") {
		return newName(first, t.next())
	}
	return newName(database, first)
}

func (t *tokens) skipDefiner() {
	if !t.accept("DEFINER", "=") {
		return
	}
	t.next()
	t.accept("(", ")")
	for t.accept("@") || t.accept(".") {
		t.next()
	}
}

// parseStatement parses the Info column of SHOW BINLOG EVENTS for a query event, which has the form
// "use `DATABASE`; STATEMENT". It returns false for a statement that is not about an event.
func parseStatement(info string) (s statement, ok bool) {
	t, database := tokenize(info), ""
	if t.accept("USE") {
		database = t.next()
		t.accept(";")
	}
	switch {
	case t.accept("CREATE"):
		t.accept("OR", "REPLACE")
		s.status = enabled
	case t.accept("DROP"):
		s.drop = true
	case !t.accept("ALTER"):
		return statement{}, false
	}
	t.skipDefiner()
	if !t.accept("EVENT") {
		return statement{}, false
	}
	t.accept("IF", "EXISTS")
	s.conditional = t.accept("IF", "NOT", "EXISTS")
	s.from = t.name(database)
	s.to = s.from
	for len(t) > 0 && !t.accept("DO") && !t.accept("COMMENT") {
		switch {
		case t.accept("RENAME", "TO"):
			s.to = t.name(database)
		case t.accept("ENABLE"):
			s.status = enabled
		case t.accept("DISABLE", "ON"):
			s.status = replicaSide
		case t.accept("DISABLE"):
			s.status = disabled
		default:
			t.next()
		}
	}
	return s, true
}

// trace follows one event backward through the binlog to the statement that last set its status.
type trace struct {
	// name is the event's name at the point that the trace has reached.
	name   name
	status status
	// done is false while earlier statements can change the result.
	done bool
}

// undo moves the trace to the point before s.
func (t *trace) undo(s statement) {
	if t.done {
		return
	}
	if s.to != t.name {
		t.done = s.from == t.name && t.status != unknown // a rename freed the name
		return
	}
	t.name, t.done = s.from, s.drop || s.status != unknown && !s.conditional
	if s.status != unknown {
		t.status = s.status
	}
}

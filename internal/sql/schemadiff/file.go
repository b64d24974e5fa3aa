package schemadiff

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxFileStatements limits the definitions in a file.
const maxFileStatements = 10_000

// Statement is a statement of a schema file, prepared for a scratch database.
type Statement struct {
	Line int
	// SQL starts with CREATE, ALTER or DROP. It has no DEFINER, and does not name the keyspace. It
	// creates an event as disabled.
	SQL string
	// Kind and Name are set if the statement creates a view or stored code. Source is then the
	// value for Object.Source.
	Kind, Name, Source string
}

// ParseFile splits a schema file, which may be the output of mysqldump. databases are the names by
// which the file may qualify its own objects. Statements that set up a session or load rows are
// skipped, and any other statement that is not a definition is an error.
func ParseFile(text string, mode parse.Mode, databases ...string) (out []Statement, _ error) {
	pieces, err := split(strings.TrimPrefix(text, "\uFEFF"), mode)
	if err != nil {
		return nil, err
	}
	declared := map[string]bool{}
	for _, p := range pieces {
		if w := p.words.drop(0, "IF", "NOT", "EXISTS"); w.starts("CREATE") {
			name := w.from(kindAt(w) + 1)
			if name.at(1).Word == "." {
				name = name.from(2)
			}
			declared[name.at(0).Name] = true
		}
	}
	for _, p := range pieces {
		s, err := prepare(p.words, mode, func(w words, end int) words {
			return w.unqualified(end, databases, func(name string) bool { return declared[name] })
		})
		switch s.Line = p.line; {
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", p.line, err)
		case len(out) == maxFileStatements:
			return nil, fmt.Errorf("the file has more than %d definitions", maxFileStatements)
		case s.SQL != "":
			out = append(out, s)
		}
	}
	return out, nil
}

type piece struct {
	line  int
	words words
}

var delimiterLine = regexp.MustCompile(`(?im)^[ \t]*DELIMITER[ \t]+(\S+)[ \t\r]*$`)

// split returns the statements of a file, which may use the DELIMITER command of the mysql client.
func split(text string, mode parse.Mode) (out []piece, _ error) {
	line, delimiter := 1, ";"
	for text != "" {
		section, rest, next := text, "", ""
		for _, m := range delimiterLine.FindAllStringSubmatchIndex(text, -1) {
			if parse.Tokenizes([]byte(text[:m[0]]), mode) { // the line is not inside a string or comment
				section, rest, next = text[:m[0]], text[m[1]:], text[m[2]:m[3]]
				break
			}
		}
		for src := []byte(section); len(src) > 0; {
			end, after, err := statementEnd(src, delimiter, mode)
			if err != nil {
				return nil, fmt.Errorf("after line %d: %w", line, err)
			}
			w := tokenize(string(src[:end]), mode)
			for w.at(len(w)-1).Word == ";" {
				w = w[:len(w)-1]
			}
			if len(w) > 0 {
				out = append(out, piece{line + strings.Count(string(src[:w[0].Start]), "\n"), w})
			}
			line, src = line+strings.Count(string(src[:after]), "\n"), src[after:]
		}
		text, delimiter = rest, next
	}
	return out, nil
}

// statementEnd returns the end of the first statement in src and the start of the next.
func statementEnd(src []byte, delimiter string, mode parse.Mode) (end, next int, err error) {
	if delimiter == ";" {
		if _, next, err = parse.Split(src, mode); next <= 0 {
			next = len(src)
		}
		return next, next, err
	}
	for text := string(src); ; end++ {
		at := strings.Index(text[end:], delimiter)
		end += at
		if at < 0 {
			if !parse.Tokenizes(src, mode) {
				err = parse.ErrSyntax
			}
			return len(src), len(src), err
		}
		// A word at this place is a token unless it is in a string or comment.
		probe := parse.Lexemes([]byte(text[:end]+" x"), mode)
		if len(probe) > 0 && probe[len(probe)-1].Start == end+1 {
			return end, end + len(delimiter), nil
		}
	}
}

// prepare checks one statement. It returns no SQL for one that is skipped.
func prepare(w words, mode parse.Mode, unqualify func(w words, end int) words) (s Statement, _ error) {
	if slices.Contains([]string{"SET", "USE", "LOCK", "UNLOCK", "INSERT", "REPLACE", "START", "BEGIN", "COMMIT"},
		w[0].Word) || slices.Contains([]string{"DATABASE", "SCHEMA"}, w.at(1).Word) || w.starts("DO", "SETVAL") ||
		w.starts("SELECT", "SETVAL") {
		return s, nil
	}
	w = w.withoutDefiner()
	kind := w.at(kindAt(w)).Word
	allowed := []string{
		"CREATE", "DROP", "ALTER", "OR", "REPLACE", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR", "ALGORITHM", "=",
		"UNDEFINED", "MERGE", "TEMPTABLE", "SQL", "SECURITY", "DEFINER", "INVOKER", "AGGREGATE",
	}
	if !(w.starts("CREATE") || w.starts("DROP") || w.starts("ALTER", "TABLE")) || kind == "" ||
		slices.ContainsFunc(w.upto(kindAt(w)), func(x word) bool { return !slices.Contains(allowed, x.Word) }) {
		return s, fmt.Errorf("%.60q does not define a table, view, routine, trigger or event", w.String())
	}
	// A body is kept as it is written, because the server does not resolve its names yet.
	header := len(w)
	if end, ok := map[string]string{"FUNCTION": "(", "PROCEDURE": "(", "TRIGGER": "FOR", "EVENT": "ON"}[kind]; ok {
		header = w.find(end)
	}
	w = unqualify(w, header)
	if kind == "TABLE" {
		if err := checkTable(w, mode); err != nil {
			return s, err
		}
	}
	s.SQL = w.String()
	if !w.starts("CREATE") || kind == "TABLE" || kind == "INDEX" || kind == "SEQUENCE" {
		return s, nil
	}
	at := kindAt(w)
	if w.from(at+1).starts("IF", "NOT", "EXISTS") {
		w = w.without(at+1, 3)
	}
	s.Kind, s.Name = strings.ToLower(kind), w.at(at+1).Name
	if w.starts("CREATE", "OR", "REPLACE") {
		w = w.without(1, 2)
	}
	s.Source = w.String()
	if s.Kind == Event { // it would write to the binlog
		w, _ = withoutStatus(w)
		at := min(w.find("COMMENT"), w.find("DO"))
		s.SQL = slices.Concat(w.upto(at), words{keyword("DISABLE"), keyword("")}, w.from(at)).String()
	}
	return s, nil
}

// checkTable refuses a table that would read data or depend on something outside the file.
func checkTable(w words, mode parse.Mode) error {
	tree, _ := parse.Parse([]byte(w.String()), mode)
	if ddl, ok := tree.(*parse.DDLStmt); ok && ddl.Query != nil || w.has("SELECT") {
		return fmt.Errorf("%.60q has a query; list its columns instead", w.String())
	}
	for i, x := range w {
		switch {
		case x.Word == "REFERENCES" && w.at(i+2).Word == ".":
			return fmt.Errorf("a foreign key refers to database %s, which is not the keyspace", w.at(i+1).Name)
		case x.Word == "DIRECTORY" && (w.at(i-1).Word == "DATA" || w.at(i-1).Word == "INDEX") &&
			w.at(i+1).Word != "(":
			return fmt.Errorf("%s DIRECTORY would create files outside the scratch database; omit it", w[i-1].Word)
		case x.Word == "ENGINE" || x.Word == "=" && w.at(i-1).Word == "ENGINE":
			engine := strings.ToUpper(w.at(i+1).Name + w.at(i+1).Value)
			if slices.Contains([]string{"FEDERATED", "CONNECT", "SPIDER", "SPHINX", "S3"}, engine) {
				return fmt.Errorf("engine %s uses data outside the server", engine)
			}
		}
	}
	return nil
}

// withoutStatus removes ENABLE or DISABLE from the header of an event. status is "ENABLE",
// "DISABLE", or "" if the event is disabled only because the server is or was a replica.
func withoutStatus(w words) (_ words, status string) {
	start := w.find("ON", "SCHEDULE")
	header := w.upto(start + w.from(start).find("DO"))
	at := start + min(header.from(start).find("ENABLE"), header.from(start).find("DISABLE"))
	switch {
	case at >= len(header):
		return w, "ENABLE"
	case w.at(at+1).Word == "ON":
		return w.without(at, 3), ""
	}
	return w.without(at, 1), w[at].Word
}

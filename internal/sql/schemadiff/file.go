package schemadiff

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxFileStatements limits the definitions in a file.
const maxFileStatements = 10_000

// Statement is a statement of a schema file, prepared for a scratch database.
type Statement struct {
	Line int
	// SQL starts with CREATE, ALTER or DROP. It has no DEFINER, and does not name the database. It
	// creates an event as disabled.
	SQL string
	// Kind and Name are set if the statement creates a view or stored code. Source is then the
	// value for Object.Source, and keeps the DEFINER.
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
		if p.tree.Verb == "CREATE" {
			declared[nameOf(p.tree)] = true
		}
	}
	for _, p := range pieces {
		s, err := prepare(p.withoutDefiner().unqualified(databases, func(name string) bool { return declared[name] }))
		s.Line = p.line
		if s.Source != "" {
			s.Source = withDefiner(s.Source, p.definer(), mode)
		}
		switch {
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

// nameOf returns the name of the object that a CREATE statement defines, or "" for an index.
func nameOf(x *parse.DDLStmt) string {
	if x.Name.Name.Name == "" && x.Object != "INDEX" && len(x.Tables) > 0 {
		return x.Tables[0].Name.Name
	}
	return x.Name.Name.Name
}

type piece struct {
	line int
	// statement lacks the SHARD BY clause.
	statement
	shardBy shardBy
}

// newPiece takes a statement of a file apart.
func newPiece(original string, line int, mode parse.Mode) (piece, error) {
	s := newStatement(original, mode)
	p := piece{line: line, statement: s}
	if s.tree.Object != "TABLE" || s.err != nil {
		return p, nil
	}
	// newStatement has removed the comments that servers skip, and with them a clause inside one.
	stmt, err := parse.Parse([]byte(original), mode)
	if err != nil {
		return p, fmt.Errorf("line %d: %w", line, err)
	}
	if x := ddl.Of(stmt); x != nil && x.ShardBy != nil {
		if len(x.ShardBy) > 1 {
			return p, fmt.Errorf("line %d: give each table of a schema file its own statement with SHARD BY", line)
		}
		by := x.ShardBy[0]
		p.shardBy = shardBy{by, original[by.Start:by.End]}
		p.statement = s.without(s.tree.PlacementSpans...)
	}
	return p, nil
}

// delimiterLine matches a command of the mysql client, which is not SQL.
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
			first := parse.Lexemes(src[:end], mode).At(0)
			firstLine := line + bytes.Count(src[:first.Start], []byte("\n"))
			p, err := newPiece(ddl.RewriteGlobal(string(src[:end]), mode), firstLine, mode)
			if err != nil {
				return nil, err
			}
			if p.text != "" {
				out = append(out, p)
			}
			line += bytes.Count(src[:after], []byte("\n"))
			src = src[after:]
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
		tokens := parse.Lexemes([]byte(text[:end]+" x"), mode)
		if len(tokens) > 0 && tokens[len(tokens)-1].Start == end+1 {
			return end, end + len(delimiter), nil
		}
	}
}

// prepare checks one statement. It returns no SQL for one that is skipped.
func prepare(s statement) (Statement, error) {
	x := s.tree
	setsUp := s.tokens.Is("SET", "USE", "LOCK", "UNLOCK", "START", "BEGIN", "COMMIT") || x.Object == "DATABASE"
	// mariadb-dump restores the position of a sequence with SETVAL.
	setsSequence := s.tokens.Starts("DO", "SETVAL") || s.tokens.Starts("SELECT", "SETVAL")
	if setsUp || setsSequence || s.tokens.Is("INSERT", "REPLACE") {
		return Statement{}, nil
	}
	hasCode := slices.Contains([]string{"VIEW", "FUNCTION", "PROCEDURE", "TRIGGER", "EVENT"}, x.Object)
	isSchemaObject := hasCode || slices.Contains([]string{"TABLE", "INDEX", "SEQUENCE"}, x.Object)
	altersTable := x.Verb == "ALTER" && x.Object == "TABLE" && !x.Ignore
	defines := x.Verb == "CREATE" || x.Verb == "DROP" || altersTable
	if !defines || !isSchemaObject || x.Temporary {
		return Statement{}, fmt.Errorf("%.60q does not define a table, view, routine, trigger or event", s.text)
	}
	if x.Object == "TABLE" {
		if err := checkTable(s); err != nil {
			return Statement{}, err
		}
		s = s.withStandInParents()
	}
	if x.Verb != "CREATE" || !hasCode {
		return Statement{SQL: s.text}, nil
	}
	plain := s.without(x.Conditions...)
	out := Statement{SQL: s.text, Kind: strings.ToLower(x.Object), Name: nameOf(x), Source: plain.text}
	if out.Kind != Event {
		return out, nil
	}
	// A running event would write to the binlog. Without its header, the status has no known place.
	if len(x.Opaque) > 0 || plain.stored().Schedule == nil {
		return Statement{}, fmt.Errorf("%.60q: %w in the schedule or options of the event", s.text, parse.ErrSyntax)
	}
	var edits parse.Edits
	edits.Replace(plain.stored().StatusSpan, " DISABLE ")
	out.SQL = plain.edited(&edits).text
	return out, nil
}

// checkTable refuses a table that would read data or depend on something outside the file.
func checkTable(s statement) error {
	x := s.tree
	if s.err != nil {
		return s.err
	}
	if x.Query != nil {
		return fmt.Errorf("%.60q has a query; list its columns instead", s.text)
	}
	// The server reports other mistakes, but these words would escape the checks below.
	for _, span := range x.Opaque {
		if s.tokens.Within(span).Has("SELECT", "REFERENCES", "DIRECTORY", "ENGINE") {
			return fmt.Errorf("%w near %.60q", parse.ErrSyntax, s.textOf(span))
		}
	}
	for _, o := range ddl.StorageOptions(x) {
		switch engine := strings.ToUpper(o.Value); {
		case o.Name == "DATA DIRECTORY", o.Name == "INDEX DIRECTORY":
			return fmt.Errorf("%s would create files outside the scratch database; omit it", o.Name)
		case o.Name == "ENGINE" && slices.Contains([]string{"FEDERATED", "CONNECT", "SPIDER", "SPHINX", "S3"}, engine):
			return fmt.Errorf("engine %s uses data outside the server", engine)
		}
	}
	return nil
}

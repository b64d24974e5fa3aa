// Package script defines the test cases of the SQL fuzzer and reduces them.
//
// A script is text with one statement or directive per line:
//
//	# COMMENT
//	@shards N                the number of shards of keyspace shop
//	@vschema KEYSPACE JSON   for shop, or for the unsharded keyspace main
//	CREATE ...               the leading CREATE and ALTER statements are the schema
//	SQL                      a text query
//	@exec SQL                a prepared statement, in which ?{LITERAL} is a parameter
//	@mysql LINE              a line for one flavor; likewise @mariadb
//	@1 LINE                  a step of session 1 in a concurrent script; likewise up to @9
//
// The statements of a concurrent script that name no session come first and fill its tables.
//
// The order of rows matters if a statement has an ORDER BY outside of parentheses, or contains the
// comment Sorted. A later ALTER TABLE can change a placement with the comment Placement.
package script

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The keyspaces of every script. Sessions use Sharded by default.
const (
	Sharded   = "shop"
	Unsharded = "main"
)

// Prepared is the prefix of a prepared statement. Sorted marks a result with an implicit order.
const (
	Prepared = "@exec "
	Sorted   = "/* sorted */"
)

// AnyViolation marks a write that can violate several constraints. It may report any of them.
const AnyViolation = "/* any violation */"

// AnyLocks marks a step whose locks SQL does not determine. Depending on its plan, a server also
// locks gaps, deleted rows, or rows that it reads and then rejects.
const AnyLocks = "/* any locks */"

// Meanwhile returns a comment for the end of a step that is a query. It asks for write to commit
// in the middle of the query, once the gateway has sent the given number of requests for rows.
// The write must change one row on one shard.
func Meanwhile(requests int, write string) string {
	return fmt.Sprintf(" /* after %d: %s */", requests, write)
}

// Placement starts a comment that gateways obey and the reference server skips.
const Placement = "/*!999999 SHARD BY "

// Script is a schema, and statements that start from its empty tables in a new session.
type Script struct {
	Shards     int
	VSchemas   map[string]string // JSON by keyspace
	Schema     []string
	Statements []string // may contain the marks of Reducible
}

// Parse reads the lines of a script that apply to a flavor.
func Parse(text, flavor string) (s Script, err error) {
	s.Shards, s.VSchemas = 2, map[string]string{}
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimPrefix(strings.TrimSpace(line), "@"+flavor+" ")
		switch verb, rest, _ := strings.Cut(line, " "); {
		case line == "" || line[0] == '#' || verb == "@mysql" || verb == "@mariadb":
		case verb == "@shards":
			if s.Shards, err = strconv.Atoi(rest); err != nil {
				return s, fmt.Errorf("line %d: %w", i+1, err)
			}
		case verb == "@vschema":
			keyspace, doc, _ := strings.Cut(rest, " ")
			s.VSchemas[keyspace] = doc
		case sessionPrefix.MatchString(line):
			s.Statements = append(s.Statements, line)
		case line[0] == '@' && verb+" " != Prepared:
			return s, fmt.Errorf("line %d: unknown directive %s", i+1, verb)
		case (verb == "CREATE" || verb == "ALTER") && s.Statements == nil:
			s.Schema = append(s.Schema, line)
		default:
			s.Statements = append(s.Statements, line)
		}
	}
	return s, nil
}

// HasForeignKeys reports whether a write can depend on, or change, a table that it does not name.
func (s Script) HasForeignKeys() bool {
	return slices.ContainsFunc(s.Schema, func(line string) bool { return strings.Contains(line, "FOREIGN KEY") })
}

// Steps separates the statements that name a session from those before them. Only a concurrent
// script has steps.
func (s Script) Steps() (setup, steps []string) {
	first := slices.IndexFunc(s.Statements, sessionPrefix.MatchString)
	if first < 0 {
		return s.Statements, nil
	}
	return s.Statements[:first], s.Statements[first:]
}

// String returns the text that Parse reads.
func (s Script) String() string {
	lines := []string{"@shards " + strconv.Itoa(s.Shards)}
	for _, keyspace := range slices.Sorted(maps.Keys(s.VSchemas)) {
		lines = append(lines, "@vschema "+keyspace+" "+s.VSchemas[keyspace])
	}
	for _, line := range slices.Concat(s.Schema, s.Statements) {
		line = Unmarked(line)
		if !Decode(line).Prepared {
			line = Inline(line)
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n") + "\n"
}

var (
	parameter = regexp.MustCompile(`\?\{([^}]*)\}`)
	bindable  = regexp.MustCompile(`^(NULL|-?[0-9][0-9.e]*|'[^'\\}]*'|x'[0-9a-f]*')$`)
	query     = regexp.MustCompile(`^(SET STATEMENT .*? FOR )?\(*(SELECT|WITH|TABLE) `)

	sessionPrefix = regexp.MustCompile(`^@([1-9]) `)
	meanwhile     = regexp.MustCompile(` /\* after ([0-9]{1,3}): (.*?) \*/$`)
)

// Parameter makes a literal a parameter of prepared statements, unless it has no binary form.
func Parameter(literal string) string {
	if !bindable.MatchString(literal) {
		return literal
	}
	return "?{" + literal + "}"
}

// Inline replaces parameters by their literals.
func Inline(sql string) string { return parameter.ReplaceAllString(sql, "$1") }

// MapParameters replaces the literal of each parameter by its image under f.
func MapParameters(sql string, f func(literal string) string) string {
	return parameter.ReplaceAllStringFunc(sql, func(p string) string { return Parameter(f(Inline(p))) })
}

// Statement is a decoded line.
type Statement struct {
	SQL          string
	Prepared     bool
	Params       []string // a literal for each question mark
	Query        bool     // it changes nothing
	Ordered      bool
	Moves        bool // it changes the placement of a table
	AnyViolation bool

	// These are zero except in the steps of a concurrent script.
	Session  int
	AnyLocks bool
	// Write and WriteAfter are the arguments of Meanwhile.
	Write      string
	WriteAfter int
}

// Decode interprets an element of Script.Statements.
func Decode(line string) Statement {
	var s Statement
	line = Unmarked(line)
	if m := sessionPrefix.FindStringSubmatch(line); m != nil {
		s.Session = int(m[1][0] - '0')
		line = strings.TrimPrefix(line, m[0])
	}
	if m := meanwhile.FindStringSubmatch(line); m != nil {
		s.WriteAfter, _ = strconv.Atoi(m[1]) // it has at most three digits
		s.Write = m[2]
		line = strings.TrimSuffix(line, m[0])
	}
	sql, prepared := strings.CutPrefix(line, Prepared)
	s.SQL = Inline(sql)
	s.Prepared = prepared
	s.Query = query.MatchString(sql)
	s.AnyLocks = strings.Contains(sql, AnyLocks)
	if prepared {
		for _, m := range parameter.FindAllStringSubmatch(sql, -1) {
			s.Params = append(s.Params, m[1])
		}
		s.SQL = parameter.ReplaceAllString(sql, "?")
	}
	if at := strings.LastIndex(sql, " ORDER BY "); at >= 0 {
		s.Ordered = strings.Count(sql[at:], "(") == strings.Count(sql[at:], ")")
	}
	s.Ordered = s.Ordered || strings.Contains(sql, Sorted)
	s.Moves = strings.Contains(sql, Placement)
	s.AnyViolation = strings.Contains(sql, AnyViolation)
	return s
}

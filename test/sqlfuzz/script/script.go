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

// String returns the text that Parse reads.
func (s Script) String() string {
	lines := []string{"@shards " + strconv.Itoa(s.Shards)}
	for _, keyspace := range slices.Sorted(maps.Keys(s.VSchemas)) {
		lines = append(lines, "@vschema "+keyspace+" "+s.VSchemas[keyspace])
	}
	for _, line := range slices.Concat(s.Schema, s.Statements) {
		if line = Unmarked(line); !strings.HasPrefix(line, Prepared) {
			line = Inline(line)
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n") + "\n"
}

var (
	parameter = regexp.MustCompile(`\?\{([^}]*)\}`)
	bindable  = regexp.MustCompile(`^(NULL|-?[0-9][0-9.e]*|'[^'\\}]*'|x'[0-9a-f]*')$`)
	query     = regexp.MustCompile(`^\(*(SELECT|WITH|TABLE) `)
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

// Statement is a decoded line.
type Statement struct {
	SQL          string
	Prepared     bool
	Params       []string // a literal for each question mark
	Query        bool     // it changes nothing
	Ordered      bool
	Moves        bool // it changes the placement of a table
	AnyViolation bool
}

// Decode interprets an element of Script.Statements.
func Decode(line string) Statement {
	sql, prepared := strings.CutPrefix(Unmarked(line), Prepared)
	s := Statement{SQL: Inline(sql), Prepared: prepared, Query: query.MatchString(sql)}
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

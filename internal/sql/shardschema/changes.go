package shardschema

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxNames is the number of objects above which the whole schema is read.
const maxNames = batchSize

// Changes lists the parts of a schema that may have changed. The zero value lists none.
type Changes struct {
	All      bool
	Routines bool
	Names    []string // tables, views and triggers; those that depend on them are implied
	// CreatedSince, unless it is 0, stands for the tables that were dropped, and those that were
	// created from that time on. It is a Unix time by the server's clock.
	CreatedSince int64
}

// Empty reports whether c lists nothing.
func (c Changes) Empty() bool {
	return !c.All &&
		!c.Routines &&
		len(c.Names) == 0 &&
		c.CreatedSince == 0
}

// Add extends c by other. It does not modify the elements of either list of names.
func (c *Changes) Add(other Changes) {
	c.Routines = c.Routines || other.Routines
	if c.CreatedSince == 0 || other.CreatedSince != 0 && other.CreatedSince < c.CreatedSince {
		c.CreatedSince = other.CreatedSince
	}
	if len(other.Names) > 0 {
		names := slices.Concat(c.Names, other.Names)
		slices.Sort(names)
		c.Names = slices.Compact(names)
	}
	if c.All || other.All || len(c.Names) > maxNames {
		*c = Changes{All: true}
	}
}

// ChangesOf returns what a DDL statement may change. object is as in parse.DDLStmt, and names are
// in the character set of the statement. If object is empty, anything may have changed.
func ChangesOf(object string, names []string) Changes {
	var c Changes
	switch object {
	case "TABLE", "INDEX", "VIEW", "SEQUENCE", "TRIGGER":
	case "FUNCTION", "PROCEDURE", "PACKAGE":
		c.Routines = true
	default:
		c.All = true
	}
	// The character set is not known here, and only ASCII is the same in all of them.
	isASCII := !strings.ContainsFunc(strings.Join(names, ""), func(r rune) bool { return r >= utf8.RuneSelf })
	// The views that call a function change with it, so the names of routines count too.
	c.Add(Changes{All: len(names) == 0 || !isASCII, Names: names})
	return c
}

// Logged returns what a statement from the binlog may have changed in s, and how the server has
// counted it. database is the statement's default database. Both results are zero unless it is DDL.
func (s *Schema) Logged(text []byte, database string, mode parse.Mode) (Changes, Counters) {
	counted := countersOfText(text, mode)
	if counted == (Counters{}) {
		return Changes{}, counted
	}
	tree, _ := parse.Parse(text, mode)
	if set, ok := tree.(*parse.SetStmt); ok { // MariaDB's SET STATEMENT ... FOR
		tree = set.Body
	}
	ddl, ok := tree.(*parse.DDLStmt)
	if !ok {
		return Changes{All: true}, counted
	}

	var names, databases []string
	for _, t := range append(slices.Clip(ddl.Tables), ddl.Name) {
		switch {
		case t.Name.Name == "":
		case ddl.Object == "DATABASE":
			databases = append(databases, t.Name.Name)
		default:
			names = append(names, strings.Clone(t.Name.Name))
			databases = append(databases, cmp.Or(t.Schema.Name, database))
		}
	}
	if len(databases) == 0 { // as in ALTER DATABASE without a name
		databases = []string{database}
	}
	// One name in this database is enough, because the table of a trigger is in the trigger's
	// database even without a qualifier. Reading a name from another database does no harm.
	if slices.ContainsFunc(databases, func(name string) bool { return strings.EqualFold(name, s.DBName) }) {
		return ChangesOf(ddl.Object, names), counted
	}
	var c Changes
	for _, other := range slices.Compact(databases) {
		c.Add(Changes{Names: s.UsersOf(other)})
	}
	return c, counted
}

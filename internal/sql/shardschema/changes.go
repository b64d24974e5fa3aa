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

// Logged is a statement from the binlog. It is the zero value unless the statement is DDL.
type Logged struct {
	// Counted is how the server has counted it.
	Counted Counters
	// Opaque is true if the statement could not be parsed. It may then have changed any database,
	// although In reports only its default database.
	Opaque bool

	databases []string
	changes   Changes
}

// ParseLogged interprets a statement from the binlog. database is its default database.
func ParseLogged(text []byte, database string, mode parse.Mode) Logged {
	l := Logged{Counted: countersOfText(text, mode)}
	if l.Counted == (Counters{}) {
		return l
	}
	tree, _ := parse.Parse(text, mode)
	if set, ok := tree.(*parse.SetStmt); ok { // MariaDB's SET STATEMENT ... FOR
		tree = set.Body
	}
	ddl, ok := tree.(*parse.DDLStmt)
	if !ok {
		return Logged{Counted: l.Counted, Opaque: true, databases: []string{database}, changes: Changes{All: true}}
	}

	var names []string
	for _, t := range append(slices.Clip(ddl.Tables), ddl.Name) {
		switch {
		case t.Name.Name == "":
		case ddl.Object == "DATABASE":
			l.databases = append(l.databases, strings.Clone(t.Name.Name))
		default:
			names = append(names, strings.Clone(t.Name.Name))
			l.databases = append(l.databases, strings.Clone(cmp.Or(t.Schema.Name, database)))
		}
	}
	if len(l.databases) == 0 { // as in ALTER DATABASE without a name
		l.databases = []string{database}
	}
	l.databases = slices.Compact(l.databases)
	l.changes = ChangesOf(ddl.Object, names)
	return l
}

// In returns what the statement may have changed in a database, given by its name on the server. s
// is that database's schema. It may be nil if that is unknown or RefersToOthers is false.
func (l Logged) In(dbName string, s *Schema) (c Changes) {
	for _, named := range l.databases {
		// One name in this database is enough, because the table of a trigger is in the trigger's
		// database even without a qualifier. Reading a name from another database does no harm.
		if strings.EqualFold(named, dbName) {
			c.Add(l.changes)
		} else if s != nil {
			c.Add(Changes{Names: s.UsersOf(named)})
		}
	}
	return c
}

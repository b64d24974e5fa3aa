package directwrites

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxStatementStart is how many bytes of a statement are kept to recognize a scheduled event.
const maxStatementStart = 200

// changes is what a transaction did to the imported databases.
type changes struct {
	// tables has some of the changed objects, as DATABASE.NAME.
	tables []string
	// statement is the start of the first statement, if the server has logged it.
	statement string
}

func (c changes) merge(later changes) changes {
	for _, table := range later.tables {
		c.tables = withName(c.tables, table)
	}
	c.statement = cmp.Or(c.statement, later.statement)
	return c
}

// annotate is tailer.Config.Annotate.
func annotate(c changes, statement []byte, _ marker.Keyring) changes {
	if c.statement == "" {
		c.statement = string(statement[:min(len(statement), maxStatementStart)])
	}
	return c
}

// isMarked reports whether a transaction has external.Mark.
func isMarked(origin tailer.Origin, mariaDB bool) bool {
	if mariaDB {
		return origin.SkipsParallel
	}
	return origin.TimeNames == external.MarkLocale
}

// scope is the set of imported databases.
type scope struct {
	databases map[string]bool
	// foldsNames is true if the server has lower_case_table_names. The keys are then in lower case.
	foldsNames bool
}

func newScope(databases []string, foldsNames bool) scope {
	s := scope{databases: map[string]bool{}, foldsNames: foldsNames}
	for _, name := range databases {
		s.databases[s.fold(name)] = true
	}
	return s
}

func (s scope) fold(name string) string {
	if s.foldsNames {
		return strings.ToLower(name)
	}
	return name
}

func (s scope) add(c changes, database, object string) changes {
	if s.databases[s.fold(database)] {
		c.tables = withName(c.tables, database+"."+object)
	}
	return c
}

// addRows is tailer.Config.Decode. It reports no size, so that the tailer delivers a prepared XA
// transaction like any other.
func (s scope) addRows(c changes, rows *event.Rows) (changes, int, error) {
	return s.add(c, rows.Table.Database, rows.Table.Name), 0, nil
}

// addStatements adds the objects of DDL, and the databases of writes that are logged as statements.
func (s scope) addStatements(c changes, statements []tailer.Statement) changes {
	for _, q := range statements {
		src := []byte(q.Text)
		affected := ddl.ScopeOf(src, q.Mode())
		if affected.Database != "" {
			c = s.add(c, affected.Database, "*")
		}
		names := affected.Tables
		// Views and stored code have no rows, but a switch moves them too.
		header := parse.ParseHeader(src, q.Mode())
		if header != nil && slices.Contains([]string{"VIEW", "PROCEDURE", "FUNCTION", "EVENT"}, header.Object) {
			names = append(header.Tables, header.Name)
		}
		for _, n := range names {
			if n.Name.Name != "" {
				c = s.add(c, cmp.Or(n.Schema.Name, q.Database), n.Name.Name)
			}
		}
		if !affected.Unknown {
			continue
		}
		c = s.add(c, q.Database, "*")
		for name := range s.databases {
			if move.Mentions(q.Text, name) {
				c = s.add(c, name, "*")
			}
		}
	}
	return c
}

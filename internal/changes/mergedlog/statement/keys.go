package statement

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file remembers the tables whose unique keys consumers lack while streams fill them. A
// workflow repeats its notes after a failure, and cannot know which of them the log has. A replica
// would stop at a second DROP PRIMARY KEY.

// keyChange is what a ddlnote.Keys says about one table.
type keyChange struct {
	Table   Table
	Relaxed bool     `json:",omitempty"`
	Output  []Output `json:",omitempty"`
}

// describeKeys completes the entry of a note with Keys.
func (l logged) describeKeys(e *entry) error {
	keys, database := l.note.Keys, l.note.Subject.Database
	l.note.SQL = make([][]byte, 1) // which also makes output use the note's database
	for _, name := range slices.Sorted(maps.Keys(keys.SQL)) {
		l.note.SQL[0] = []byte(keys.SQL[name])
		output, err := l.output(l.note.SQL)
		if err != nil {
			return err
		}
		table := Table{database, name}
		e.Objects = append(e.Objects, object{fold(database), fold(name)})
		e.Keys = append(e.Keys, keyChange{Table: table, Relaxed: keys.Relaxed, Output: output})
		// The rows that follow the return of the keys fit either definition, and need not wait.
		if keys.Relaxed {
			e.Tables = append(e.Tables, table)
		}
	}
	// The keys can return only after the last row that a stream has written on any shard.
	e.IsReady = keys.Relaxed
	return nil
}

// changeKeys takes note that an entry is being written, and returns its statements on keys.
func (t *Tracker) changeKeys(e *entry) (due []Output) {
	if e.EndsTables {
		t.relaxed = slices.DeleteFunc(t.relaxed, e.ends)
	}
	for _, change := range e.Keys {
		at := slices.Index(t.relaxed, change.Table)
		switch isRelaxed := at >= 0; {
		case change.Relaxed == isRelaxed:
			continue
		case isRelaxed:
			t.relaxed = slices.Delete(t.relaxed, at, at+1)
		default:
			t.relaxed = append(t.relaxed, change.Table)
		}
		due = append(due, change.Output...)
	}
	e.Keys = nil
	return due
}

// ends reports whether a statement with EndsTables names a table or its database. The comparison is
// exact, because another table's name may differ only in case.
func (e *entry) ends(t Table) bool {
	return slices.Contains(e.Tables, t) || slices.Contains(e.Tables, Table{Database: t.Database})
}

func endsTables(x *parse.DDLStmt) bool {
	hasTables := x.Object == "TABLE" || x.Object == "DATABASE"
	return hasTables && (x.Verb == "DROP" || x.Verb == "RENAME")
}

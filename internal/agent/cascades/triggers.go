package cascades

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// Triggers notes, from a transaction's row events, whether a server's foreign key may have acted.
// The zero value is ready to use.
type Triggers struct {
	tables map[tableName]*trigger
}

// trigger is what happened to the rows of one table.
type trigger struct {
	deleted bool
	// updated has the lower-case names of the columns that changed. "" stands for any column.
	updated map[string]bool
}

// cascadesUnlogged reports whether a foreign key can have changed rows for an event without events
// of their own.
func cascadesUnlogged(rows *event.Rows) bool {
	return rows.Change != event.Insert && !rows.NoForeignKeyChecks && !rows.LogsCascades
}

// Add notes an event. Call it before the first rows.Next; it leaves the iterator where it is.
func (t *Triggers) Add(rows *event.Rows) {
	if !cascadesUnlogged(rows) || rows.Table.Database == flavor.Sidecar {
		return
	}
	if t.tables == nil {
		t.tables = map[tableName]*trigger{}
	}
	name := tableName{rows.Table.Database, rows.Table.Name}
	noted := t.tables[name]
	if noted == nil {
		noted = &trigger{updated: map[string]bool{}}
		t.tables[name] = noted
	}
	if rows.Change == event.Delete {
		noted.deleted = true
		return
	}
	own := *rows
	changed := make([]bool, len(rows.Table.Columns))
	for own.Next() {
		for i := range changed {
			changed[i] = changed[i] || differs(own.Before(), own.After(), i)
		}
	}
	for i, c := range rows.Table.Columns {
		if changed[i] || own.Err() != nil {
			noted.updated[strings.ToLower(c.Name)] = true
		}
	}
}

// differs reports whether an update changed a column. Like InnoDB, it compares bytes.
func differs(before, after *event.Row, column int) bool {
	return before.IsNull(column) != after.IsNull(column) || !bytes.Equal(before.Raw(column), after.Raw(column))
}

// Key is a foreign key that the server may no longer have. It names both databases as that does.
type Key struct {
	catalog.ForeignKey
	ChildDatabase, ChildTable string
}

func resolveKeys(keys []Key) (out []foreignKey) {
	for _, k := range keys {
		out = append(out, foreignKey{
			ForeignKey: k.ForeignKey,
			parent:     tableName{k.ParentDatabase, k.ParentTable},
			child:      tableName{k.ChildDatabase, k.ChildTable},
		})
	}
	return out
}

// reach returns the tables, as "database.table", that the keys can have changed.
func (t *Triggers) reach(keys []foreignKey) []string {
	byParent := map[tableName][]foreignKey{}
	for _, k := range keys {
		byParent[k.parent] = append(byParent[k.parent], k)
	}
	reached := map[string]bool{}
	type step struct {
		child   tableName
		key     string // with its columns, because a later key can have the name of a dropped one
		deletes bool
	}
	taken := map[step]bool{}
	var visit func(tableName, *trigger)
	follow := func(k foreignKey, deletes bool) {
		this := step{k.child, fmt.Sprint(k.Name, k.Columns), deletes}
		if taken[this] {
			return
		}
		taken[this] = true
		reached[k.child.String()] = true
		next := &trigger{deleted: deletes, updated: map[string]bool{}}
		if !deletes {
			for _, column := range k.Columns {
				next.updated[strings.ToLower(column)] = true
			}
		}
		visit(k.child, next)
	}
	visit = func(parent tableName, what *trigger) {
		isUpdated := func(column string) bool { return what.updated[""] || what.updated[strings.ToLower(column)] }
		for _, k := range byParent[parent] {
			if what.deleted && catalog.ChangesChildren(k.OnDelete) {
				follow(k, k.OnDelete == catalog.Cascade)
			}
			// The statement that created a key may have left its columns to the server.
			mayBeAny := len(k.ParentColumns) == 0 && len(what.updated) > 0
			if catalog.ChangesChildren(k.OnUpdate) && (mayBeAny || slices.ContainsFunc(k.ParentColumns, isUpdated)) {
				follow(k, false)
			}
		}
	}
	for name, what := range t.tables {
		visit(name, what)
	}
	return slices.Sorted(maps.Keys(reached))
}

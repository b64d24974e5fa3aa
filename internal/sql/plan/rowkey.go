package plan

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// RowKey returns the positions of the columns that identify a row of t on one server. They are
// those of the first unique key without NULLs. If there is none, unique is false and they are all
// columns that are not generated, because rows that agree in those are interchangeable.
func RowKey(t *catalog.Table) (columns []int, unique bool) {
	for _, index := range t.Indexes {
		// A unique key allows any number of NULLs. A part that is an expression has no column.
		var notNull []int
		for _, part := range index.Parts {
			if i := t.ColumnIndex(part.Column); i >= 0 && !t.Columns[i].Nullable {
				notNull = append(notNull, i)
			}
		}
		if index.Unique && len(notNull) == len(index.Parts) {
			return notNull, true
		}
	}
	for i := range t.Columns {
		// A generated value follows from the other columns.
		if t.Columns[i].Generated == "" {
			columns = append(columns, i)
		}
	}
	return columns, false
}

// VindexItem returns the select item that reads a column of type t as the input of a vindex. Text
// is returned as bytes in UTF-8, whatever the session's character set is.
func VindexItem(column string, t *catalog.Type) string {
	if t.Collation != "" {
		return exact.Bytes("CONVERT("+exact.Unpadded(column, t)+" USING utf8mb4)", t)
	}
	return column
}

// Linked returns the lookup tables and the copies of t, which may be nil. Statements on t depend on
// their definitions too.
func Linked(t *vschema.Table) []*vschema.Table {
	if t == nil {
		return nil
	}
	linked := Copies(t)
	for _, v := range t.ColumnVindexes {
		if v.Lookup != nil {
			linked = append(linked, v.Lookup)
		}
	}
	return linked
}

// Copies returns the tables that must receive every write to t, with the source first. It returns
// nil unless t is a reference table or the source of one.
func Copies(t *vschema.Table) []*vschema.Table {
	if t.Source != nil {
		t = t.Source
	}
	// A reference table without a source has a copy on each of its shards.
	onEveryShard := t.Reference && t.Database.Sharded
	if len(t.ReferencedBy) == 0 && !onEveryShard {
		return nil
	}
	return slices.Concat([]*vschema.Table{t}, t.ReferencedBy)
}

// LockedRow is the one row for whose lock a statement may have to wait. The gateway uses it only to
// queue statements, so no result depends on it.
type LockedRow struct {
	Database, Table string
	Index           string     // the primary key or a unique key
	Values          []ValueRef // one for each part of Index
	Kind            LockKind
	// ZeroGenerates is true if the statement inserts one of Values into an AUTO_INCREMENT column.
	ZeroGenerates bool
}

// LockKind separates statements on one key value of which some can wait while others do not.
type LockKind uint8

// Kinds of locks.
const (
	ExclusiveLock LockKind = iota
	SharedLock
	InsertLock // if the row does not exist, only an insert waits for the lock on its gap
)

package vschema

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// BarrierClass selects the statements that wait at a Barrier.
type BarrierClass int32

// The values are stored, as those of topov1.BarrierClass.
const (
	// DDLBarrier holds all DDL in a database, while a workflow relies on its definitions.
	DDLBarrier BarrierClass = 1
	// NameBarrier holds the statements that name a table, while its vschema entry may not match the
	// servers because the table is being created or renamed.
	NameBarrier BarrierClass = 2
	// RowsBarrier holds the statements that reach the rows of a table, also through views and
	// stored code, while the shards replace those rows. An open transaction is rolled back instead.
	RowsBarrier BarrierClass = 3
	// TableBarrier refuses DDL that would give the name of a table to other rows, while a batched
	// statement scans it. KeyBarrier also refuses the writes that may change its scan key.
	TableBarrier BarrierClass = 4
	KeyBarrier   BarrierClass = 5
)

// GuardsScan reports whether the class is TableBarrier or KeyBarrier.
func (c BarrierClass) GuardsScan() bool { return c == TableBarrier || c == KeyBarrier }

// Barrier makes gateways hold a class of statements until a workflow lowers it. It is stored beside
// the Document of a database, and is no part of it. See docs/design/barriers.md.
type Barrier struct {
	// Workflow is the ID of the owner.
	Workflow string
	Class    BarrierClass
	// Table is empty for a DDLBarrier.
	Table string
}

// Err returns the error of a statement that cannot wait any longer at a barrier of a database.
func (b Barrier) Err(database string) error {
	if b.Table == "" {
		return errcode.New(errcode.HeldByWorkflow, "database "+database, b.Workflow)
	}
	return errcode.New(errcode.HeldByWorkflow, "table "+b.Table, b.Workflow)
}

// Barriers lists the barriers of one database. It is shared, so no method modifies it.
type Barriers []Barrier

// Barriers returns the barriers of db, which may be nil. It does not allocate.
func (db *Database) Barriers() Barriers {
	if db == nil || db.source == nil {
		return nil
	}
	return db.source.Barriers
}

// Find returns the first barrier of a class on a table, or on any object if table is empty.
func (list Barriers) Find(class BarrierClass, table string) (_ Barrier, found bool) {
	for _, b := range list {
		// The servers may ignore the case of names.
		if b.Class == class && (table == "" || strings.EqualFold(b.Table, table)) {
			return b, true
		}
	}
	return Barrier{}, false
}

// Has reports whether Find finds a barrier.
func (list Barriers) Has(class BarrierClass, table string) bool {
	_, found := list.Find(class, table)
	return found
}

// HasOwn reports whether a workflow has a barrier of a class.
func (list Barriers) HasOwn(workflow string, class BarrierClass) bool {
	return len(list.Without(workflow, class)) < len(list)
}

// With returns the list with those of the added barriers that it lacks.
func (list Barriers) With(added ...Barrier) Barriers {
	list = slices.Clone(list)
	for _, b := range added {
		if !slices.Contains(list, b) {
			list = append(list, b)
		}
	}
	return list
}

// Without returns the list without a workflow's barriers of a class.
func (list Barriers) Without(workflow string, class BarrierClass) Barriers {
	return slices.DeleteFunc(slices.Clone(list), func(b Barrier) bool {
		return b.Workflow == workflow && b.Class == class
	})
}

// ignoreBarrier decodes a field that a saved file may have from the time when barriers were part of
// the document.
func ignoreBarrier(n node) error {
	n.warnf("this state of a workflow is no part of the vschema; it is ignored")
	return nil
}

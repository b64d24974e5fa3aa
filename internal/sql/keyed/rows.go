package keyed

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// Use says why a commit reads some rows.
type Use uint8

// The uses. Before and After need rows that the transaction is known to have locked. The others
// also accept rows that it has not touched.
const (
	Before      Use = iota + 1 // a replay must find the same values
	After                      // a replay must store the same values
	Changes                    // a replay must change the same rows in the same way
	Overwritten                // the same, but only the number of the new rows must be equal
	// A Trace compares either of these; see inputs.go.
	inputs
	outputs
	// The values of these rows lead a Trace to those that their triggers or cascades may have
	// changed.
	toTriggers
	toCascades
)

// Source is a query that lacks its condition. The conditions of equal Sources can share one query.
type Source struct {
	Target
	Use Use
	// isLocked is true if the conditions are unique keys that the transaction has locked.
	isLocked bool
	// isWide is true if they may select many more rows than the write has read.
	isWide bool
	// mayFireUnchanged is true if triggers may have fired for rows that Changes does not compare.
	mayFireUnchanged bool
	// maySkip is true if other rows decide which of these an INSERT stores.
	maySkip bool
	// haveMoved is true if the rows have got unknown keys, so that the source is the whole table.
	haveMoved bool
}

// Rows names the rows of a Source that satisfy any of the conditions.
type Rows struct {
	Source
	Conditions []string
	// isOmitted, unless it is nil, accepts the columns whose values Query leaves out.
	isOmitted func(*catalog.Column) bool
}

// MaxConditionBytes is the size at which conditions should get a query of their own. A server scans
// a whole index if it needs too much memory for the ranges.
const MaxConditionBytes = 16 << 10

// Query returns a query for the rows, which needs no default database.
//
// For Before and After, it returns the stored values, and needs exact.StoreSettings. For the
// others, it has the form that rowcheck.Digest requires, under any settings.
func (r *Rows) Query() string {
	var stored []*catalog.Column
	for i := range r.Table.Columns {
		c := &r.Table.Columns[i]
		if c.Generated == "" && (r.isOmitted == nil || !r.isOmitted(c)) {
			stored = append(stored, c)
		}
	}
	if r.Use == Changes || r.Use == Overwritten {
		return r.selectItems(packed(rowKey(r.Table)), packed(stored))
	}
	items := make([]string, len(stored))
	for i, c := range stored {
		items[i] = value.Ident(c.Name)
		if mayBeLong(c) {
			items[i] = "SHA2(" + items[i] + ", 224)"
		} else if c.Kind == value.KindFloat { // its text is rounded
			items[i] += " + 0e0"
		}
	}
	return r.selectItems(items...)
}

func mayBeLong(c *catalog.Column) bool {
	return strings.HasSuffix(c.Base, "blob") || strings.HasSuffix(c.Base, "text") || c.Kind == value.KindJSON
}

// packed returns an expression for one binary string with the values of some columns, or NULL.
func packed(columns []*catalog.Column) string {
	if len(columns) == 0 {
		return "NULL"
	}
	items := make([]string, len(columns))
	for i, c := range columns {
		item := "CONVERT(SHA2(" + value.Ident(c.Name) + ", 224) USING ascii)"
		if !mayBeLong(c) {
			item = exact.SelectStored(value.Ident(c.Name), &c.Type)
		}
		items[i] = "IFNULL(CONVERT(HEX(CAST(" + item + " AS BINARY)) USING ascii), 0x2d)"
	}
	return "CAST(CONCAT_WS(0x2c, " + strings.Join(items, ", ") + ") AS BINARY)"
}

func (r *Rows) selectItems(items ...string) string {
	// A scan would also find the uncommitted row of an INSERT that waits for one of these keys.
	var indexes []string
	for _, index := range r.Table.Indexes {
		if r.isLocked && index.Unique && !index.Invisible {
			indexes = append(indexes, value.Ident(index.Name))
		}
	}
	from := r.sql()
	if len(indexes) > 0 {
		from += " FORCE INDEX (" + strings.Join(indexes, ", ") + ")"
	}
	return "SELECT " + strings.Join(items, ", ") + " FROM " + from + " WHERE " + strings.Join(r.Conditions, " OR ")
}

func (t Target) sql() string { return value.Ident(t.Database.DBName) + "." + value.Ident(t.Table.Name) }

// rowKey returns the columns of the first unique key that every row has, or nil.
func rowKey(t *catalog.Table) []*catalog.Column {
	keys := uniqueKeys(t)
	if at := slices.IndexFunc(keys, isRowKey); at >= 0 {
		return keys[at]
	}
	return nil
}

func isRowKey(columns []*catalog.Column) bool {
	return !slices.ContainsFunc(columns, func(c *catalog.Column) bool { return c == nil || c.Nullable })
}

// selection is a set of rows that includes all those of a write. It is nil for a statement that has
// not run.
type selection struct {
	Rows
	// filters select further rows, by the values of the rows of the table via.
	filters []filter
	via     Target
	// isPartial is true if that of any filter was.
	isPartial bool
}

// newSelection returns a selection without rows. Only the statement itself is known to have locked
// its keys, because stored code may have skipped a write.
func (s *scope) newSelection(t Target) *selection {
	rows := &selection{Rows: Rows{Source: Source{Target: t, isLocked: s.code == nil}}}
	if s.code != nil {
		rows.via = Target{s.code.database, s.code.table}
	}
	return rows
}

// selectionOf returns the rows of a condition, which the transaction has locked.
func selectionOf(t Target, condition string) *selection {
	return &selection{Rows: Rows{Source: Source{Target: t, isLocked: true}, Conditions: []string{condition}}}
}

func (s *selection) add(f filter) {
	s.isPartial = s.isPartial || f.isPartial
	if len(f.references()) > 0 {
		s.filters = append(s.filters, f)
		return
	}
	condition, isWide := f.sql(s.Table)
	s.Conditions = append(s.Conditions, condition)
	s.isWide = s.isWide || isWide
	s.isLocked = s.isLocked && !f.isPartial
}

// use has the commit read some rows, which may be nil.
func (a *analysis) use(rows *selection, use Use) {
	if rows == nil {
		return
	}
	source := rows.Source
	source.Use = use
	if len(rows.Conditions) > 0 {
		a.Rows = append(a.Rows, Rows{Source: source, Conditions: rows.Conditions})
	}
	for _, f := range rows.filters {
		a.links = append(a.links, link{from: rows.via, kind: toTriggers, to: source, filter: f})
	}
}

// check has a replay compare some rows, which may be nil. If the transaction may not have locked
// them all, others can change them without harm, so only its own changes are compared.
func (a *analysis) check(rows *selection, ifLocked ...Use) {
	if rows != nil && !rows.isLocked {
		a.use(rows, Changes)
		return
	}
	for _, use := range ifLocked {
		a.use(rows, use)
	}
}

// follow has the commit also compare what the triggers and cascades of some rows have changed.
func (a *analysis) follow(rows *selection, deletes bool, assigned []string) {
	if rows == nil {
		return
	}
	if hasTriggers(rows.Table) {
		a.use(rows, toTriggers)
	}
	isSearchable := func(name string) bool { return IsInIndex(rows.Table, rows.Table.Column(name)) }
	mayCascade := deletes || slices.ContainsFunc(assigned, isSearchable)
	if mayCascade {
		a.linkCascades(rows.Target, deletes, assigned)
	}
	isFoundByValues := len(assigned) > 0 && rowKey(rows.Table) == nil
	// A later write can delete an updated row by its new values, which no committed read finds.
	if (mayCascade || isFoundByValues) && hasCascades(rows.Target) {
		a.use(rows, toCascades)
	}
}

// IsInIndex reports whether an index has any part of a column, as one does for each foreign key.
func IsInIndex(t *catalog.Table, c *catalog.Column) bool {
	isPart := func(part catalog.IndexPart) bool { return t.Column(part.Column) == c }
	hasPart := func(index catalog.Index) bool { return slices.ContainsFunc(index.Parts, isPart) }
	return slices.ContainsFunc(t.Indexes, hasPart)
}

func changesChildren(rule string) bool { return rule == "CASCADE" || strings.HasPrefix(rule, "SET ") }

func hasCascades(t Target) bool {
	return slices.ContainsFunc(t.Database.Children(t.Table.Name), func(child catalog.Child) bool {
		return changesChildren(child.Key.OnDelete) || changesChildren(child.Key.OnUpdate)
	})
}

func hasTriggers(t *catalog.Table) bool {
	return slices.ContainsFunc(t.Versions(), func(version *catalog.Table) bool { return len(version.Triggers) > 0 })
}

// linkCascades adds a link to each table that a server changes if it deletes rows of parent, or
// assigns some of their columns. It reports whether there is any.
func (a *analysis) linkCascades(parent Target, deletes bool, assigned []string) (found bool) {
	a.parents = append(a.parents, Parent{parent.Database.DBName, parent.Table.Name, deletes})
	for _, child := range parent.Database.Children(parent.Table.Name) {
		rule := child.Key.OnDelete
		if !deletes {
			rule = child.Key.OnUpdate
		}
		isAssigned := func(name string) bool { return indexFold(assigned, name) >= 0 }
		isAffected := deletes || slices.ContainsFunc(child.Key.ParentColumns, isAssigned)
		if !isAffected || !changesChildren(rule) {
			continue
		}
		found = true
		// Foreign keys can form a cycle.
		step := fmt.Sprint(parent.sql(), child.Table, child.Key.Columns, child.Key.ParentColumns, deletes)
		if !slices.Contains(a.cascades, step) {
			a.cascades = append(a.cascades, step)
			a.linkCascade(parent, child, deletes && rule == "CASCADE", rule != "CASCADE")
		}
	}
	return found
}

func (a *analysis) linkCascade(parent Target, child catalog.Child, deletes, setsNull bool) {
	t := Target{parent.Database, parent.Database.Table(child.Table)}
	var f filter
	for i, name := range child.Key.Columns {
		c, parentColumn := t.Table.Column(name), parent.Table.Column(child.Key.ParentColumns[i])
		if c == nil || parentColumn == nil { // the shards differ
			f.isPartial = true
			continue
		}
		f.terms = append(f.terms, term{column: c, values: []string{reference(parentColumn)}})
	}
	if !deletes {
		a.noteMovedRows(t)
		a.noteUpdated(t, child.Key.Columns, false)
	}
	uses := []Use{Changes}
	// A cascade fires no trigger, but a later write can meet its rows under another key.
	if h := a.historyOf(t, true); h != nil {
		uses = append(uses, toTriggers)
		h.deletes = deletes
		for _, name := range child.Key.Columns {
			if !deletes {
				h.assign(name, "", true)
			}
		}
	}
	// As in follow, a later write can find a row by its new key, unless that is NULL.
	if a.linkCascades(t, deletes, child.Key.Columns) || !setsNull && hasCascades(t) {
		uses = append(uses, toCascades)
	}
	for _, use := range uses {
		a.links = append(a.links, link{
			from: parent, kind: toCascades, to: Source{Target: t, Use: use}, filter: f,
			copiesKey: !deletes && !setsNull,
		})
	}
}

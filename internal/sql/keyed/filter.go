package keyed

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// filter is a conjunction that holds for the rows of a write. A term whose value the gateway does
// not know is left out, which can only select more rows.
type filter struct {
	terms []term
	// isPartial is true if a term of the write has been left out or weakened.
	isPartial bool
}

// term says that a column has one of some values.
type term struct {
	column *catalog.Column
	// values are results of render. Each has at most one reference.
	values []string
	// orNull adds the rows in which the column is NULL.
	orNull bool
	// orZero adds those with the implicit default, which a server outside strict mode stores in the
	// place of NULL and of an invalid value.
	orZero bool
	// inAnyZone is true if the values are times in a time zone that is unknown.
	inAnyZone bool
}

// referenceMark surrounds the name of a column of the row that has fired a trigger or cascade. No
// name and no result of render contains it otherwise.
const referenceMark = "\x00"

func reference(c *catalog.Column) string { return referenceMark + c.Name + referenceMark }

// splitReference returns the name in the reference of v, or "", and the text around it.
func splitReference(v string) (before, name, after string) {
	before, rest, _ := strings.Cut(v, referenceMark)
	name, after, _ = strings.Cut(rest, referenceMark)
	return before, name, after
}

// references returns the names in all references of f.
func (f *filter) references() (names []string) {
	for _, t := range f.terms {
		for _, v := range t.values {
			if _, name, _ := splitReference(v); name != "" {
				names = append(names, name)
			}
		}
	}
	return names
}

func (f *filter) isFree(c *catalog.Column) bool {
	return !slices.ContainsFunc(f.terms, func(x term) bool { return x.column == c })
}

// hasIndex reports whether a server can find the rows without a scan of the table.
func (f *filter) hasIndex(t *catalog.Table) bool {
	return slices.ContainsFunc(t.Indexes, func(index catalog.Index) bool {
		return !t.IsHashed(index) && !f.isFree(t.Column(index.Parts[0].Column))
	})
}

// sql returns the condition of a filter without references, and its value of Source.isWide.
func (f *filter) sql(t *catalog.Table) (condition string, isWide bool) {
	isFixed := func(key []*catalog.Column) bool { return !slices.ContainsFunc(key, f.isFree) }
	isInexact := func(x term) bool { return x.orNull || x.inAnyZone }
	if f.isPartial {
		isWide = slices.ContainsFunc(f.terms, isInexact) || !slices.ContainsFunc(uniqueKeys(t), isFixed)
	}
	// Without an index, a limit on the rows that a query returns would not limit those that it
	// reads.
	if len(f.terms) == 0 || f.isPartial && !f.hasIndex(t) {
		return "TRUE", f.isPartial
	}
	terms := make([]string, len(f.terms))
	for i := range f.terms {
		terms[i] = f.terms[i].sql()
	}
	return strings.Join(terms, " AND "), isWide
}

func (t *term) sql() string {
	name := value.Ident(t.column.Name)
	var alternatives []string
	switch {
	case t.inAnyZone:
		const maxOffset = 15 * 60 * 60 // seconds
		for _, v := range t.values {
			seconds := "TIMESTAMPDIFF(SECOND, 19700101, " + v + ")"
			alternatives = append(alternatives, fmt.Sprintf(
				"%s BETWEEN IFNULL(FROM_UNIXTIME(%s - %d), 0) AND IFNULL(FROM_UNIXTIME(%[2]s + %[3]d), 99991231)",
				name, seconds, maxOffset))
		}
	case len(t.values) == 1:
		alternatives = []string{name + " = " + t.values[0]}
	default:
		alternatives = []string{name + " IN (" + strings.Join(t.values, ", ") + ")"}
	}
	if t.orNull {
		alternatives = append(alternatives, name+" IS NULL")
	}
	if t.orZero {
		alternatives = append(alternatives, t.zeroSQL())
	}
	if len(alternatives) == 1 {
		return alternatives[0]
	}
	return "(" + strings.Join(alternatives, " OR ") + ")"
}

func (t *term) zeroSQL() string {
	isZero := value.Ident(t.column.Name) + " = 0"
	switch t.column.Kind {
	case value.KindEnum, value.KindDate, value.KindDateTime, value.KindTime, value.KindYear:
		return isZero // sql_mode decides which values are invalid
	case value.KindString, value.KindBytes:
		isZero = value.Ident(t.column.Name) + " = " + asStored("x''", &t.column.Type)
	}
	// A server removes this from the condition unless a value is NULL.
	return "(" + strings.Join(t.values, " IS NULL OR ") + " IS NULL) AND " + isZero
}

// matchingRows returns a selection that has all rows of an UPDATE or DELETE. It ignores the terms
// for the columns in leftOut.
func (s *scope) matchingRows(t Target, c *change, leftOut ...string) *selection {
	if !s.hasRun() {
		return nil
	}
	rows := s.newSelection(t)
	rows.isLocked = false
	if c.where == nil {
		rows.add(filter{})
	}
	for _, alternative := range operands(c.where, "OR") {
		terms := operands(alternative, "AND")
		var f filter
		// A row that may be an input must be found in all its versions, which only its key does.
		var keyColumns []*catalog.Column
		if hasTriggers(t.Table) || c.event == "SELECT" {
			keyColumns = s.knownKey(t.Table, terms)
		}
		for i := range t.Table.Columns {
			column := &t.Table.Columns[i]
			x, isKnown := s.termOf(column, s.valuesOf(t.Table, column, terms)...)
			// follow does not lead to the children of a row that has only got such a value.
			mayHideParent := hasCascades(t) && !IsInIndex(t.Table, column)
			isBesideKey := keyColumns != nil && !slices.Contains(keyColumns, column)
			isLeftOut := mayHideParent || isBesideKey || indexFold(leftOut, column.Name) >= 0
			if isKnown && !isLeftOut {
				f.terms = append(f.terms, x)
			}
		}
		// A commit must not scan a large table for a write that has not even run.
		mayScanInVain := s.code != nil && s.code.hasBranched && !f.hasIndex(t.Table)
		f.isPartial = len(f.terms) < len(terms) || mayScanInVain
		rows.add(f)
	}
	return rows
}

// knownKey returns the columns of a unique key for which some terms give known values, or nil.
func (s *scope) knownKey(t *catalog.Table, terms []parse.Expr) []*catalog.Column {
	isUnknown := func(c *catalog.Column) bool {
		_, isKnown := s.termOf(c, s.valuesOf(t, c, terms)...)
		return !isKnown
	}
	for _, columns := range uniqueKeys(t) {
		if !slices.ContainsFunc(columns, isUnknown) {
			return columns
		}
	}
	return nil
}

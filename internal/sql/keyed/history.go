package keyed

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// history says which values the triggers of a table may have seen. A commit can read only the
// committed and the latest version of a row. Any version in between has got its values from a write
// of the transaction, so the history keeps those.
type history struct {
	table                     Target
	inserts, updates, deletes bool
	// isIndirect is true for the writes of stored code and cascades, whose order is unknown.
	isIndirect bool
	// losesRows is true if the selections of the writes may not find the latest version of a row.
	losesRows bool
	// columns has those that a trigger may name, in lower case.
	columns map[string]*columnHistory
}

type columnHistory struct {
	// assignments is 0, 1, or more if the column of one row may have been updated several times.
	assignments int
	// values are the constants that have been written. hasUnknown is true if there were others.
	values     map[string]bool
	hasUnknown bool
	bytes      int
}

// maxColumnBytes limits the values of a columnHistory.
const maxColumnBytes = 32 << 10

// add records a value, which is "" if it is unknown.
func (c *columnHistory) add(v string) {
	switch {
	case c.hasUnknown || c.values[v]:
	case v == "" || c.bytes+len(v) > maxColumnBytes:
		c.values, c.hasUnknown = nil, true
	default:
		if c.values == nil {
			c.values = map[string]bool{}
		}
		c.values[v] = true
		c.bytes += len(v)
	}
}

// historyOf returns a new history for one write of a table, or nil if it needs none.
func (a *analysis) historyOf(t Target, isIndirect bool) *history {
	if !a.hasRun() || !hasTriggers(t.Table) {
		return nil
	}
	h := &history{table: t, isIndirect: isIndirect, columns: map[string]*columnHistory{}}
	for _, version := range t.Table.Versions() {
		for _, trigger := range version.Triggers {
			tokens := parse.Lexemes([]byte(trigger.Body), a.modeOf(trigger.SQLMode))
			for i, x := range tokens {
				if isRowName(x.Name) && tokens.At(i+1).Word == "." {
					h.columns[strings.ToLower(tokens.At(i+2).Name)] = new(columnHistory)
				}
			}
		}
	}
	a.histories = append(a.histories, h)
	return h
}

// assign records an update of a column to v, which is "" if it is unknown.
func (h *history) assign(name, v string, mayRepeat bool) {
	h.updates = true
	if c := h.columns[strings.ToLower(name)]; c != nil {
		c.add(v)
		c.assignments++
		if mayRepeat {
			c.assignments++
		}
	}
}

// constant returns the value that a column gets from an expression, or "" if it is unknown.
func (s *scope) constant(c *catalog.Column, expr parse.Expr) string {
	// An ENUM accepts both numbers and labels, which one IN list must not mix.
	if c == nil || c.Kind == value.KindEnum {
		return ""
	}
	// A TIMESTAMP depends on the time zone, and a long value is hardly a key.
	const maxLength = 1024
	if c.Base == "timestamp" || expr == nil || len(expr.Range().Text(s.src)) > maxLength {
		return ""
	}
	t, isKnown := s.storedTerm(c, expr)
	if !isKnown || len(t.values) > 1 || strings.Contains(t.values[0], referenceMark) {
		return ""
	}
	return t.values[0]
}

// noteAssignments adds some assignments to h, which may be nil. It returns the columns that they
// may change, including those that a server changes with them.
func (s *scope) noteAssignments(h *history, t *catalog.Table, set []parse.Assignment, mayRepeat bool) []string {
	if len(set) == 0 || !s.hasRun() {
		return nil
	}
	names := assignedNames(set)
	for i := range t.Columns {
		c := &t.Columns[i]
		if c.OnUpdate != "" || c.Generated != "" || (props.Env{Mode: s.mode}).TriggerAssignsOn("UPDATE", t, c.Name) {
			names = append(names, c.Name)
		}
	}
	if h == nil {
		return names
	}
	for i, name := range names {
		v := ""
		if i < len(set) {
			v = s.constant(t.Column(name), set[i].Value)
		}
		h.assign(name, v, mayRepeat || s.code != nil)
	}
	return names
}

func (h *history) stores() bool { return h.inserts || h.updates }

// merge adds a later write of the same table.
func (h *history) merge(later *history) {
	h.isIndirect = h.isIndirect || later.isIndirect
	mayDeleteOwnRows := later.deletes && h.stores()
	mayRunInReverse := h.isIndirect && h.deletes && later.stores()
	h.losesRows = h.losesRows || mayDeleteOwnRows || mayRunInReverse
	h.inserts = h.inserts || later.inserts
	h.updates = h.updates || later.updates
	h.deletes = h.deletes || later.deletes
	h.losesRows = h.losesRows || later.losesRows
	for name, c := range h.columns {
		other := later.columns[name]
		if other == nil { // the triggers have changed
			delete(h.columns, name)
			continue
		}
		c.assignments += other.assignments
		if other.hasUnknown {
			c.add("")
		}
		for v := range other.values {
			c.add(v)
		}
	}
}

// hiddenValues returns the values that a column may have had only in versions that cannot be read.
func (h *history) hiddenValues(name string) (values []string, areKnown bool) {
	c := h.columns[strings.ToLower(name)]
	if c == nil {
		return nil, false
	}
	mayOverwriteOwnValues := c.assignments > 1 || c.assignments == 1 && h.inserts
	if !h.losesRows && !mayOverwriteOwnValues {
		return nil, true
	}
	for v := range c.values {
		values = append(values, v)
	}
	slices.Sort(values)
	return values, !c.hasUnknown
}

// hasSeveralVersions reports whether one row may have had different values in a column.
func (h *history) hasSeveralVersions(name string) bool {
	hidden, _ := h.hiddenValues(name)
	c := h.columns[strings.ToLower(name)]
	return len(hidden) > 0 || c != nil && c.assignments > 0
}

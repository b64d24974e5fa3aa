package keyed

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// link leads from the rows of a table to those that a trigger or cascade may change for them.
type link struct {
	from Target
	kind Use // toTriggers or toCascades
	to   Source
	// filter selects the rows of to. Its references are to columns of from.
	filter filter
	// copiesKey is true for ON UPDATE CASCADE.
	copiesKey bool
}

// Trace finds the rows that the triggers and cascades of one transaction may have changed on one
// server. No server reports them, so it starts at the rows of the statements, reads their values,
// and puts those into the conditions of the triggers and foreign keys. The zero value is empty.
type Trace struct {
	links []link
	// isLinked has a description of each of links, and histories is by Target.sql.
	isLinked  map[string]bool
	histories map[string]*history
	// visited has a hash of each condition that a link has led to, which ends cycles.
	visited map[uint64]bool
	seed    maphash.Seed
	// bytes counts the links, values and conditions that have been built.
	bytes int
	// lacksOutputs is true if the inputs must be compared; see inputs.go.
	hasInputs, hasUnnamedInputs, lacksOutputs bool
	inputs                                    []Rows
	// mixesRandomValues is true if columns whose origin is not generated may get such values.
	mixesRandomValues bool
	// These name tables as Target.name does; see outputs.go.
	origins       originsByTable
	volatile      []string
	appendedAbove map[string]uint64
	parents       []Parent
	// mayVary is true if that of any Write was; see shown.go.
	mayVary bool
	shown   shownTables
}

// Parent is a table whose changes would cascade into any children. A catalog does not know the
// children in other databases, so a Trace cannot follow those.
type Parent struct {
	DBName, Table string
	// Deletes is true if rows may have been deleted, and false if an indexed column was assigned.
	Deletes bool
}

// Parents returns those of all statements.
func (t *Trace) Parents() []Parent { return t.parents }

// Reader runs the queries of a Trace beside the open transaction.
type Reader interface {
	// Values returns the result of a query under exact.StoreSettings, as of Before or After. A NULL
	// is nil.
	Values(query string, version Use) ([][][]byte, error)
	// Compare has a replay compare some rows, which have one of the exported uses.
	Compare(rows Rows) error
	// Require has a replay compare the committed result of a query.
	Require(query string) error
}

// ErrTooMany means that a Trace would have to read or remember too much.
var ErrTooMany = errors.New("too many rows may have been changed by triggers, procedures or cascades")

const (
	// maxWideRows limits the rows that a commit reads only because a key is unknown.
	maxWideRows = 10_000
	// maxFollowedRows limits those whose values lead to others.
	maxFollowedRows = 250_000
	// maxTraceBytes limits Trace.bytes, and with it the memory.
	maxTraceBytes = 64 << 20
	// maxDepth is above the depth of 15 at which InnoDB fails a cascade.
	maxDepth = 64
)

// spend counts the memory of some strings with a total length, and reports whether it is available.
func (t *Trace) spend(count, length int) bool {
	const overhead = 32
	t.bytes += count*overhead + length
	return t.bytes <= maxTraceBytes
}

// Add records a statement of the transaction. The caller keeps its Rows for Follow.
func (t *Trace) Add(w *Write) {
	if w.isTooLarge {
		t.spend(1, maxTraceBytes)
	}
	t.mayVary = t.mayVary || w.mayVary
	t.hasInputs = t.hasInputs || w.hasInputs
	t.hasUnnamedInputs = t.hasUnnamedInputs || w.hasUnnamedInputs
	for _, o := range w.origins {
		all := t.origins.of(o.table)
		all.merge(o)
		t.mayVary = t.mayVary || len(o.formulas) > 0
		t.mixesRandomValues = t.mixesRandomValues || all.mixesRandomValues()
	}
	t.mixesRandomValues = t.mixesRandomValues || w.keepsRandomValues
	for _, parent := range w.parents {
		if !slices.Contains(t.parents, parent) {
			t.parents = append(t.parents, parent)
		}
	}
	if t.isLinked == nil && len(w.links)+len(w.histories) > 0 {
		t.isLinked, t.histories, t.visited = map[string]bool{}, map[string]*history{}, map[uint64]bool{}
		t.seed = maphash.MakeSeed()
	}
	for _, l := range w.links {
		description := fmt.Sprint(l) // it has the addresses of the definitions, which links keeps alive
		if !t.isLinked[description] && t.spend(2, 2*len(description)) {
			t.isLinked[description] = true
			t.links = append(t.links, l)
		}
	}
	for _, h := range w.histories {
		if earlier := t.histories[h.table.sql()]; earlier != nil {
			earlier.merge(h)
		} else {
			t.histories[h.table.sql()] = h
		}
	}
}

// Follow passes some Rows of a statement, or those to which they lead, to r.Compare. Call it after
// the last Add. It returns ErrTooMany, or an error of r.
func (t *Trace) Follow(rows Rows, r Reader) error {
	if err := t.checkBudget(); err != nil {
		return err
	}
	return t.follow(rows, r, 0)
}

func (t *Trace) checkBudget() error {
	if t.bytes > maxTraceBytes {
		return ErrTooMany
	}
	return nil
}

// Finish follows the rows that no query could find, such as one that was inserted and deleted
// again. Call it after the last Follow.
func (t *Trace) Finish(r Reader) error {
	for i, l := range t.links {
		if l.kind != toTriggers || !t.isNeeded(&l.to) {
			continue
		}
		if err := t.followLink(i, nil, r, 0); err != nil {
			return err
		}
	}
	if err := cmp.Or(t.checkBudget(), t.checkCascades()); err != nil {
		return err
	}
	if err := t.compareAppended(r); err != nil {
		return err
	}
	return t.compareInputs(r)
}

func (t *Trace) follow(rows Rows, r Reader, depth int) error {
	if !t.isNeeded(&rows.Source) {
		return nil
	}
	switch rows.Use {
	case Before, After, Changes:
		return t.compare(rows, r)
	case inputs:
		return t.keepInputs(rows)
	case outputs:
		return t.compareNewValues(rows, r)
	}
	var links []int
	var columns []string
	for i, l := range t.links {
		if l.kind == rows.Use && l.from.sql() == rows.sql() && t.isNeeded(&l.to) {
			links = append(links, i)
			columns = append(columns, l.filter.references()...)
		}
	}
	if len(links) == 0 {
		return nil
	}
	if depth == maxDepth {
		return ErrTooMany
	}
	slices.Sort(columns)
	found, err := t.read(rows, slices.Compact(columns), r)
	for i := 0; err == nil && i < len(links); i++ {
		err = t.followLink(links[i], found, r, depth)
	}
	return err
}

// CheckSize returns ErrTooMany if reading the rows could cost far more than their write.
func (r *Rows) CheckSize(reader Reader) error {
	if !r.isWide {
		return nil
	}
	beyond, err := reader.Values(fmt.Sprintf("%s LIMIT %d, 1", r.selectItems("1"), maxWideRows), Before)
	if len(beyond) > 0 {
		return fmt.Errorf("%w, in %s", ErrTooMany, r.sql())
	}
	return err
}

// literals has the values of some rows, as a list for each column's name.
type literals map[string][]string

// read returns the values of some columns, in each version of the rows that can lead to others.
func (t *Trace) read(rows Rows, columns []string, r Reader) (literals, error) {
	if err := rows.CheckSize(r); err != nil {
		return nil, err
	}
	items := make([]string, len(columns))
	for i, name := range columns {
		c := rows.Table.Column(name)
		if c == nil {
			return nil, fmt.Errorf("the definition of %s has changed", rows.sql())
		}
		items[i] = exact.SelectStored(value.Ident(name), &c.Type)
	}
	query := rows.selectItems(items...)
	// The children of a new row or key are the transaction's own, and have been selected already.
	versions := []Use{Before}
	if rows.Use == toTriggers {
		versions = t.histories[rows.sql()].versions()
		// An UPDATE also fires triggers for a row that it leaves as it is. No other check shows
		// that such a row leads a replay to the same rows.
		if rows.mayFireUnchanged {
			if err := r.Require(query); err != nil {
				return nil, err
			}
		}
	}
	found := literals{}
	for _, version := range versions {
		result, err := r.Values(fmt.Sprint(query, " LIMIT ", maxFollowedRows), version)
		if err != nil {
			return nil, err
		}
		if len(result) == maxFollowedRows {
			return nil, ErrTooMany
		}
		for i, name := range columns {
			columnType := &rows.Table.Column(name).Type
			for _, row := range result {
				literal, err := exact.AppendLiteral(nil, row[i], columnType)
				if err != nil {
					return nil, err
				}
				if !t.spend(1, len(literal)) {
					return nil, ErrTooMany
				}
				found[name] = append(found[name], string(literal))
			}
		}
	}
	return found, nil
}

// versions returns those in which the table's triggers may have seen a row.
func (h *history) versions() (list []Use) {
	if h.updates || h.deletes {
		list = append(list, Before)
	}
	if h.stores() {
		list = append(list, After)
	}
	return list
}

// followLink follows the rows to which t.links[at] leads from some others.
func (t *Trace) followLink(at int, found literals, r Reader, depth int) error {
	l := &t.links[at]
	batch, size := Rows{Source: l.to}, 0
	for f := range t.filtersOf(l, found) {
		if err := t.checkBudget(); err != nil {
			return err
		}
		condition, isWide := f.sql(l.to.Table)
		hash := maphash.String(t.seed, fmt.Sprint(l.to, condition))
		if t.visited[hash] {
			continue
		}
		t.visited[hash] = true
		batch.Conditions = append(batch.Conditions, condition)
		batch.isWide = batch.isWide || isWide
		size += len(condition)
		if size < MaxConditionBytes {
			continue
		}
		if err := t.follow(batch, r, depth+1); err != nil {
			return err
		}
		batch, size = Rows{Source: l.to}, 0
	}
	if size == 0 {
		return nil
	}
	return t.follow(batch, r, depth+1)
}

// filtersOf yields the filter of a link with values in the place of its references.
func (t *Trace) filtersOf(l *link, found literals) iter.Seq[filter] {
	names := l.filter.references()
	hidden := func(string) ([]string, bool) { return nil, true }
	combinesRows := len(found) == 0
	if l.kind == toTriggers {
		h := t.histories[l.from.sql()]
		hidden = func(name string) ([]string, bool) {
			values, areKnown := h.hiddenValues(name)
			return values, areKnown && !t.hidesReference(l, name)
		}
		// A trigger can combine the old value of one column with the new value of another.
		combinesRows = combinesRows || slices.ContainsFunc(names, h.hasSeveralVersions)
	}
	return func(yield func(filter) bool) {
		if combinesRows || len(names) == 0 {
			f, hasRows := t.resolve(&l.filter, func(name string) ([]string, bool) {
				values, areKnown := hidden(name)
				return append(values, found[name]...), areKnown
			})
			if hasRows {
				yield(f)
			}
			return
		}
		for row := range found[names[0]] {
			f, _ := t.resolve(&l.filter, func(name string) ([]string, bool) {
				_, areKnown := hidden(name)
				return found[name][row : row+1], areKnown
			})
			if !yield(f) {
				return
			}
		}
	}
}

// valuesOf returns the literals that can take the place of a column.
type valuesOf func(name string) (_ []string, areKnown bool)

// resolve replaces each reference with all of its values. hasRows is false if a term has none left,
// or if the memory is used up.
func (t *Trace) resolve(f *filter, literalsOf valuesOf) (_ filter, hasRows bool) {
	resolved := filter{isPartial: f.isPartial}
	for _, x := range f.terms {
		var values []string
		isKnown := true
		for _, v := range x.values {
			before, name, after := splitReference(v)
			literals, areKnown := []string{""}, true
			if name != "" {
				literals, areKnown = literalsOf(name)
				before, after = before+"(", ")"+after
			}
			isKnown = isKnown && areKnown
			for _, literal := range literals {
				if !t.spend(1, len(v)+len(literal)) {
					return resolved, false
				}
				values = append(values, before+literal+after)
			}
		}
		switch {
		case !isKnown:
			resolved.isPartial = true
		case len(values) == 0:
			return resolved, false
		default:
			slices.Sort(values)
			x.values = slices.Compact(values)
			resolved.terms = append(resolved.terms, x)
		}
	}
	return resolved, true
}

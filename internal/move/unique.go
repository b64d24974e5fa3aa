package move

import (
	"hash/fnv"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// uniques are the unique keys of a table besides the one by which its rows are told apart. By them rows stand in each other's way.
type uniques struct {
	// columns are the places of those of their columns whose values rows keep at hand, and keys has for each key which of these are its own. Parts that are cut off, computed or
	// long are left out: more rows seem to be in each other's way then, and never fewer.
	columns []int
	keys    [][]int
	// used has a bit for each column on which one of the keys may depend, by its place in the table.
	used uint64
	// hashed is how many of them are Hashed. Their values are not locked as those in an index are, so all rows count as being in each other's way.
	hashed int
}

// uniquesOf finds them, once the table's own key is known.
func (t *Table) uniquesOf(indexes []Index) (u uniques) {
	for _, x := range indexes {
		if !x.Unique || x.Name == t.index {
			continue
		}
		if x.Hashed {
			u.hashed++
		}
		var key []int
		for _, p := range x.Parts {
			at := t.column(p.Column)
			if at < 0 || t.Columns[at].Generated {
				u.used = math.MaxUint64
				continue
			}
			if u.used |= 1 << at; p.Prefix || x.Hashed || t.Columns[at].long() {
				continue
			}
			if !slices.Contains(u.columns, at) {
				u.columns = append(u.columns, at)
			}
			key = append(key, slices.Index(u.columns, at))
		}
		u.keys = append(u.keys, key)
	}
	return u
}

// A mark is the hash of a value of a unique key. Rows with the same mark may stand in each other's way.
//
// Which texts are equal only a server knows, so marks guess: see alike. A wrong guess costs time and no row, since of two sessions that write equal values one has to wait for the other.
type mark uint64

// marks appends those of a row: for its own key if that has text in it, and for each other key in which it has no NULL.
func (t *Table) marks(dst []mark, key, unique Place) []mark {
	if t.collated() {
		dst = append(dst, markOf(len(t.others.keys), key))
	}
	if len(unique) < len(t.others.columns) { // a row of which only the place is known
		return dst
	}
	for n, parts := range t.others.keys {
		values := make([]string, len(parts))
		for i, at := range parts {
			values[i] = unique[at]
		}
		if !slices.Contains(values, "NULL") {
			dst = append(dst, markOf(n, values))
		}
	}
	return dst
}

// collated says that keys may be equal without having the same bytes.
func (t *Table) collated() bool {
	return slices.ContainsFunc(t.key, func(at int) bool { return t.Columns[at].class() == text })
}

// markOf is the mark of some literals in the nth key.
func markOf(n int, literals []string) mark {
	h := fnv.New64a()
	for _, l := range literals {
		_, _ = h.Write(append([]byte(alike(l)), 0)) // it never fails
	}
	return mark(h.Sum64() + uint64(n))
}

// alike makes the same of literals that the usual collations take for equal: they differ in case, or in spaces at their ends.
func alike(literal string) string { return strings.ToLower(strings.TrimRight(literal, "' ")) }

// marks appends those of a row as the target has it before the batch, and after it.
func (s *state) marks(dst []mark, t *Table) []mark {
	if s.stood {
		dst = t.marks(dst, s.place, s.unique)
	}
	if !s.now.None() {
		dst = t.marks(dst, s.place, s.now.unique)
	}
	return dst
}

// marksIn are all marks of some batches, which others may be writing meanwhile.
func (t *Table) marksIn(batches []*Batch) map[mark]bool {
	if !t.collated() && len(t.others.keys) == 0 {
		return nil
	}
	var marks []mark
	out := map[mark]bool{}
	for _, b := range batches {
		for _, s := range b.rows { // in any order, for a set; not by its own, which Statements sorts
			marks = s.marks(marks[:0], t)
			for _, m := range marks {
				out[m] = true
			}
		}
	}
	return out
}

// Apart divides the changes of a batch, which stays as it is, into those that are free of what earlier batches of its table do, and those that are bound to come behind them: rows
// that these have too, or that have a value of a unique key in common with one of theirs, before or after the change. In a Shared table all are bound.
func (b *Batch) Apart(earlier []*Batch) (free, bound *Batch) {
	t := b.table
	free, bound = t.NewBatch(), &Batch{table: t, filled: b.filled}
	if t.home != nil || slices.ContainsFunc(earlier, func(e *Batch) bool { return len(e.filled) > 0 }) {
		bound.order = slices.Clone(b.order)
		return free, bound
	}
	var marks []mark
	taken := t.marksIn(earlier)
	for _, s := range b.order {
		key := s.place.id()
		marks = s.marks(marks[:0], t)
		if slices.ContainsFunc(earlier, func(e *Batch) bool { return e.rows[key] != nil }) || slices.ContainsFunc(marks, func(m mark) bool { return taken[m] }) {
			bound.order = append(bound.order, s)
		} else {
			free.order = append(free.order, s)
		}
	}
	return free, bound
}

// upserts writes whole rows into a table with several unique keys. REPLACE would delete each row and insert it again, which locks its neighbours in those keys too, so that sessions
// without a common value wait for each other. A row that another one stands in the way of fails the statement: see Claim.Instead.
func (t *Table) upserts(rows []*Row, most int, yield func(string, *Claim) bool) bool {
	if len(rows) == 0 {
		return true
	}
	set := make([]string, len(t.written))
	for i, at := range t.written {
		name := value.Ident(t.Columns[at].Name)
		if set[i] = name + " = VALUES(" + name + ")"; t.Columns[at].class() == folded && t.Columns[at].base() != "bit" {
			set[i] = name + " = CAST(VALUES(" + name + ") AS UNSIGNED)" // members would go by their names, which need not tell them apart
		}
	}
	end := " ON DUPLICATE KEY UPDATE " + strings.Join(set, ", ")
	return pack(t.Into("INSERT"), texts(rows), ", ", most, func(sql string, from, to int) bool {
		return yield(sql+end, &Claim{table: t, tried: rows[from:to]})
	})
}

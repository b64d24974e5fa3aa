package compare

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
)

// Row has the values of a row as text. NULL is nil.
type Row [][]byte

// Result is the answer of one side. Each row has Columns values.
type Result struct {
	Columns int
	Rows    []Row
}

// Identical reports whether two results have the same rows in the same order. No rules are needed
// to call them equal.
func Identical(a, b *Result) bool {
	return a.Columns == b.Columns && slices.EqualFunc(a.Rows, b.Rows, func(x, y Row) bool {
		return slices.EqualFunc(x, y, func(v, w []byte) bool { return (v == nil) == (w == nil) && bytes.Equal(v, w) })
	})
}

// Verdict is the outcome of a comparison.
type Verdict uint8

// The verdicts.
const (
	// Equal means that the results agree in all that is determined.
	Equal Verdict = iota + 1
	// Different means that at most one of them can be correct for the same data.
	Different
	// Open means that the results are not identical, and that none of their values is determined.
	Open
)

// Difference describes a verdict of Different.
type Difference struct {
	// What is a phrase without row values.
	What string
	// InA and InB have up to maxShownRows of the rows in which the results differ.
	InA, InB []Row
}

const maxShownRows = 3

// Compare compares two results of the query. The Difference is set only for the verdict Different.
func (r *Rules) Compare(a, b *Result) (Verdict, Difference) {
	switch {
	case Identical(a, b):
		return Equal, Difference{}
	case a.Columns != b.Columns:
		return Different, Difference{What: fmt.Sprintf("%d columns instead of %d", b.Columns, a.Columns)}
	case r.openRows:
		return Open, Difference{}
	}
	v := r.viewOf(a, b)
	inA, inB := v.unmatched(v.determinedRows(a), v.determinedRows(b))
	if len(a.Rows) != len(b.Rows) {
		return Different, Difference{fmt.Sprintf("%d rows instead of %d", len(b.Rows), len(a.Rows)), inA, inB}
	}
	if len(inA)+len(inB) > 0 {
		return Different, Difference{"other values", inA, inB}
	}
	for i := range a.Rows {
		if v.position(a.Rows[i]) != v.position(b.Rows[i]) {
			what := fmt.Sprintf("another row at position %d", i+1)
			return Different, Difference{what, a.Rows[i : i+1], b.Rows[i : i+1]}
		}
	}
	hasValues := slices.ContainsFunc(v.values, func(f freedom) bool { return f != open })
	comparedRows := hasValues && len(v.determinedRows(a)) > 0
	if !comparedRows && len(v.keys) == 0 {
		return Open, Difference{}
	}
	return Equal, Difference{}
}

// Fingerprint returns a hash of what is determined in a result. It shows whether the answer of one
// side has changed.
func (r *Rules) Fingerprint(res *Result) uint64 {
	hash := func(text string) uint64 {
		h := fnv.New64a()
		_, _ = h.Write([]byte(text)) // a hash cannot fail
		return h.Sum64()
	}
	v := r.viewOf(res)
	sum := uint64(len(res.Rows))
	for _, row := range res.Rows {
		sum = sum*31 + hash(v.position(row))
	}
	for _, row := range v.determinedRows(res) {
		sum += hash(encode(row, v.values))
	}
	return sum
}

// view applies rules to some results.
type view struct {
	*Rules
	// values says how each column is compared. order does so for the position of a row.
	values, order []freedom
	// keys is Rules.keys up to the first column that cannot be compared.
	keys []int
}

func (r *Rules) viewOf(results ...*Result) view {
	n := results[0].Columns
	v := view{Rules: r, values: make([]freedom, n), order: slices.Repeat([]freedom{open}, n)}
	for i := range n {
		v.values[i] = r.column(i)
		if v.values[i] == collated && !canFold(results, i) {
			v.values[i] = open
		}
	}
	for _, i := range r.keys {
		if i >= n || !canFold(results, i) {
			break
		}
		v.keys = append(v.keys, i)
		v.order[i] = collated // 'a' and 'A' tie
	}
	if r.total {
		v.order = v.values
	}
	return v
}

// canFold reports whether a column has only values for which fold stands in for any collation. That
// takes printable ASCII, because 'é' can equal 'e'. Servers sort long values by a prefix.
func canFold(results []*Result, column int) bool {
	const maxLength = 255
	isSpecial := func(c byte) bool { return c < ' ' || c > '~' }
	for _, res := range results {
		for _, row := range res.Rows {
			if len(row[column]) > maxLength || slices.ContainsFunc(row[column], isSpecial) {
				return false
			}
		}
	}
	return true
}

func fold(value []byte) []byte { return bytes.ToLower(bytes.TrimRight(value, " ")) }

// encode returns a text that is the same for two rows if they agree as far as columns demands.
func encode(row Row, columns []freedom) string {
	var out []byte
	for i, value := range row {
		if columns[i] == open {
			continue
		}
		if value == nil {
			out = append(out, 0)
			continue
		}
		if columns[i] == collated {
			value = fold(value)
		}
		out = append(binary.AppendUvarint(out, uint64(len(value))+1), value...)
	}
	return string(out)
}

// position returns what every correct result has at the position of a row.
func (v view) position(row Row) string { return encode(row, v.order) }

// determinedRows returns the rows of a result that every correct one must have.
func (v view) determinedRows(res *Result) []Row {
	rows := res.Rows
	reachesLimit := v.limit.exists && uint64(len(rows)) >= v.limit.rows
	isCut := reachesLimit || v.limit.hasOffset
	if v.total || !isCut || len(rows) == 0 {
		return rows
	}
	// A LIMIT chooses freely among the rows that tie with the first or the last.
	first, last := v.position(rows[0]), v.position(rows[len(rows)-1])
	return slices.DeleteFunc(slices.Clone(rows), func(row Row) bool {
		at := v.position(row)
		tiesWithLast := reachesLimit && at == last
		tiesWithFirst := v.limit.hasOffset && at == first
		return tiesWithLast || tiesWithFirst
	})
}

// unmatched returns some rows of each list that have no counterpart in the other.
func (v view) unmatched(a, b []Row) (inA, inB []Row) {
	surplus := func(rows, others []Row) (found []Row) {
		counts := map[string]int{}
		for _, row := range others {
			counts[encode(row, v.values)]++
		}
		for _, row := range rows {
			key := encode(row, v.values)
			counts[key]--
			if counts[key] < 0 && len(found) < maxShownRows {
				found = append(found, row)
			}
		}
		return found
	}
	return surplus(a, b), surplus(b, a)
}

package move

import (
	"hash/fnv"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// uniqueKeys describes the unique keys of a table other than the one that identifies its rows.
// Different rows can conflict on them.
type uniqueKeys struct {
	// columns holds the positions of the key columns whose values each Row tracks. keys holds, for
	// each key, indexes into columns. Prefix, computed and LOB parts are omitted, which can report
	// false conflicts but never misses one.
	columns []int
	keys    [][]int
	// used is a bitmap of the columns on which one of the keys may depend.
	used uint64
	// hashed is the number of hashed keys. The server does not lock their values as it does index
	// entries, so all rows are treated as conflicting.
	hashed int
}

// secondaryKeys collects the other unique keys. t.index must already be set.
func (t *Table) secondaryKeys(indexes []catalog.Index) (u uniqueKeys) {
	for _, x := range indexes {
		if !x.Unique || x.Name == t.index {
			continue
		}
		hashed := t.Definition.IsHashed(x)
		if hashed {
			u.hashed++
		}
		var key []int
		for _, p := range x.Parts {
			at := t.columnIndex(p.Column)
			// The columns behind an expression are unknown, so any column may affect the key.
			if at < 0 || t.Columns[at].IsGenerated() {
				u.used = math.MaxUint64
				continue
			}
			u.used |= 1 << at
			if p.Prefix > 0 || hashed || t.Columns[at].isLOB() {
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

// A keyHash is the hash of a unique key value. Rows with the same hash may conflict.
//
// Only the server knows which strings are equal under a collation, so the hash approximates this
// (see normalizeLiteral). A wrong guess costs time but loses no rows, because the server serializes
// sessions that write equal values.
type keyHash uint64

// appendKeyHashes appends the hashes for a row: one for its own key if that contains a string, and
// one for every other unique key without a NULL value.
func (t *Table) appendKeyHashes(dst []keyHash, key, unique Key) []keyHash {
	if t.hasCollatedKey() {
		dst = append(dst, hashKey(len(t.secondary.keys), key))
	}
	if len(unique) < len(t.secondary.columns) { // only the key of the row is known
		return dst
	}
	for n, parts := range t.secondary.keys {
		values := make([]string, len(parts))
		for i, at := range parts {
			values[i] = unique[at]
		}
		// A unique key allows any number of rows with NULL.
		if !slices.Contains(values, "NULL") {
			dst = append(dst, hashKey(n, values))
		}
	}
	return dst
}

// hasCollatedKey reports whether key values with different bytes can be equal.
func (t *Table) hasCollatedKey() bool {
	return slices.ContainsFunc(t.key, func(at int) bool { return t.Columns[at].class == classText })
}

// hashKey hashes a value of the nth key.
func hashKey(n int, literals []string) keyHash {
	h := fnv.New64a()
	for _, l := range literals {
		_, _ = h.Write(append([]byte(normalizeLiteral(l)), 0)) // never fails
	}
	return keyHash(h.Sum64() + uint64(n))
}

// normalizeLiteral folds case and trims trailing spaces, as the common collations do.
func normalizeLiteral(literal string) string {
	return strings.ToLower(strings.TrimRight(literal, "' "))
}

// appendKeyHashes appends the hashes for the row's values before and after the batch.
func (s *rowState) appendKeyHashes(dst []keyHash, t *Table) []keyHash {
	if s.existed {
		dst = t.appendKeyHashes(dst, s.key, s.unique)
	}
	if !s.latest.IsZero() {
		dst = t.appendKeyHashes(dst, s.key, s.latest.unique)
	}
	return dst
}

// writeSet returns all key hashes in the given batches. Other goroutines may be writing the batches
// to the target.
func (t *Table) writeSet(batches []*Batch) map[keyHash]bool {
	if !t.hasCollatedKey() && len(t.secondary.keys) == 0 {
		return nil
	}
	var hashes []keyHash
	out := map[keyHash]bool{}
	for _, b := range batches {
		for _, s := range b.rows { // not b.order, which Statements sorts concurrently
			hashes = s.appendKeyHashes(hashes[:0], t)
			for _, m := range hashes {
				out[m] = true
			}
		}
	}
	return out
}

// DivideByDependency divides the changes into those that are independent of the earlier batches and
// those that must be applied after them. A change is dependent if it shares a row or an old or new
// unique key value with an earlier batch. In a MultiSource table all changes are dependent. b is
// not modified.
func (b *Batch) DivideByDependency(earlier []*Batch) (independent, dependent *Batch) {
	t := b.table
	independent = t.NewBatch()
	dependent = &Batch{table: t, copied: b.copied, counts: b.counts, transient: b.transient}
	if t.shardKey != nil || slices.ContainsFunc(earlier, func(e *Batch) bool { return len(e.copied) > 0 }) {
		dependent.order = slices.Clone(b.order)
		return independent, dependent
	}
	var hashes []keyHash
	earlierWrites := t.writeSet(earlier)
	for _, s := range b.order {
		key := s.key.id()
		hashes = s.appendKeyHashes(hashes[:0], t)
		if slices.ContainsFunc(earlier, func(e *Batch) bool { return e.rows[key] != nil }) ||
			slices.ContainsFunc(hashes, func(m keyHash) bool { return earlierWrites[m] }) {
			dependent.order = append(dependent.order, s)
		} else {
			independent.order = append(independent.order, s)
		}
	}
	return independent, dependent
}

// upserts yields INSERT ... ON DUPLICATE KEY UPDATE statements for a table with several unique
// keys. REPLACE would delete and reinsert each row and lock its neighbors in those indexes, so
// sessions with no common value would block each other. A conflict with another row fails the
// statement (see ConditionalWrite.FallbackSQL).
func (t *Table) upserts(rows []*Row, maxBytes int, yield func(string, *ConditionalWrite) bool) bool {
	if len(rows) == 0 {
		return true
	}
	set := make([]string, len(t.writable))
	for i, at := range t.writable {
		name := value.Ident(t.Columns[at].Name)
		set[i] = name + " = VALUES(" + name + ")"
		if t.Columns[at].class == classOrdinal &&
			t.Columns[at].Base != "bit" {
			// Assign by number, since member names can be ambiguous.
			set[i] = name + " = CAST(VALUES(" + name + ") AS UNSIGNED)"
		}
	}
	end := " ON DUPLICATE KEY UPDATE " + strings.Join(set, ", ")
	return packStatements(t.InsertPrefix("INSERT"), rowTexts(rows), ", ",
		maxBytes, func(sql string, from, to int) bool {
			return yield(sql+end, &ConditionalWrite{table: t, attempted: rows[from:to]})
		})
}

// DuplicatesSQL returns a query for the keys of the rows that must go before a unique key can be
// added: of each set of rows with equal values, all but the first. parts has an expression for each
// part of that key. Decode the result with KeyOf.
func (t *Table) DuplicatesSQL(parts []string) string {
	key := strings.Join(t.quotedKey(), ", ")
	return "SELECT " + t.keySelect() + " FROM (SELECT " + key + ", ROW_NUMBER() OVER (PARTITION BY " +
		strings.Join(parts, ", ") + " ORDER BY " + key + ") AS _pelorus_n" + t.from() + " WHERE " +
		strings.Join(parts, " IS NOT NULL AND ") + " IS NOT NULL) numbered WHERE _pelorus_n > 1"
}

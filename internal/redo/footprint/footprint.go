// Package footprint summarizes which rows a transaction has written, or a statement reads. A
// summary may cover more rows than that, but never fewer. See docs/design/isolation.md.
package footprint

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Any stands for all databases, tables or keys in an Entry. Hash never returns it.
const Any = 0

// Entry has the hashes of a table's name, of its database's, and of a keyspace ID.
type Entry struct{ Table, Database, Key uint32 }

// Hash returns the FNV-1a hash of a name or a keyspace ID. It does not allocate.
func Hash[T string | []byte](data T) uint32 {
	const offset, prime = 2166136261, 16777619
	h := uint32(offset)
	for i := range len(data) {
		h = (h ^ uint32(data[i])) * prime
	}
	return max(h, 1)
}

// Of returns the entry for the rows of a table, named as "database.table", with the Hash of a
// keyspace ID or with Any.
func Of(table string, key uint32) Entry {
	database, name, _ := strings.Cut(strings.ToLower(table), ".")
	return Entry{Hash(name), Hash(database), key}
}

func (e Entry) overlaps(other Entry) bool {
	agree := func(a, b uint32) bool { return a == b || a == Any || b == Any }
	return agree(e.Table, other.Table) && agree(e.Database, other.Database) && agree(e.Key, other.Key)
}

// Set covers rows of one shard.
type Set []Entry

// Everything returns the set of all rows.
func Everything() Set { return Set{{}} }

// maxEntries limits a Set.
const maxEntries = 32

// With returns a set that also covers e. It may modify s.
func (s Set) With(e Entry) Set {
	wholeTable := Entry{e.Table, e.Database, Any}
	if slices.ContainsFunc(s, func(old Entry) bool { return old == e || old == wholeTable || old == Entry{} }) {
		return s
	}
	if len(s) < maxEntries {
		return append(s, e)
	}
	tables := s.Tables()
	if len(tables) == maxEntries {
		return Everything()
	}
	return tables.With(wholeTable)
}

// Tables returns the set of all rows in the tables of s.
func (s Set) Tables() (tables Set) {
	for _, e := range s {
		tables = tables.With(Entry{e.Table, e.Database, Any})
	}
	return tables
}

// Overlaps reports whether two sets may have a row in common.
func (s Set) Overlaps(other Set) bool {
	return slices.ContainsFunc(s, func(e Entry) bool { return slices.ContainsFunc(other, e.overlaps) })
}

// Footprint has the rows that a transaction has written on each KEYSPACE/SHARD. A nil Footprint is
// unknown, and covers all rows of all shards.
type Footprint map[string]Set

// Touches reports whether the transaction may have written some of the rows on a shard.
func (f Footprint) Touches(shard string, rows Set) bool { return f == nil || f[shard].Overlaps(rows) }

// String encodes f. Each shard has a line with its name and its entries, separated by spaces. An
// entry has three hexadecimal numbers, separated by colons.
func (f Footprint) String() string {
	var text []byte
	for _, shard := range slices.Sorted(maps.Keys(f)) {
		text = append(text, shard...)
		for _, e := range f[shard] {
			text = fmt.Appendf(text, " %x:%x:%x", e.Table, e.Database, e.Key)
		}
		text = append(text, '\n')
	}
	return string(text)
}

// Parse decodes the result of String. It returns nil for any other text.
func Parse(text string) Footprint {
	if !strings.HasSuffix(text, "\n") {
		return nil
	}
	f := Footprint{}
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 {
			return nil
		}
		var set Set
		for _, field := range fields[1:] {
			var e Entry
			for _, number := range []*uint32{&e.Table, &e.Database, &e.Key} {
				var digits string
				digits, field, _ = strings.Cut(field, ":")
				n, err := strconv.ParseUint(digits, 16, 32)
				if err != nil {
					return nil
				}
				*number = uint32(n)
			}
			set = append(set, e)
		}
		f[fields[0]] = set
	}
	return f
}

// Named returns the set of the tables with some names, in any database.
func Named(tables ...string) (s Set) {
	for _, name := range tables {
		s = s.With(Entry{Table: Hash(strings.ToLower(name))})
	}
	return s
}

// Condition returns SQL that is true if the encoded Footprint in a column may have a table with the
// name of one in s.
func (s Set) Condition(column string) string {
	terms := []string{"IFNULL(" + column + ", '') = ''"}
	for i, e := range slices.Concat(Everything(), s.Tables()) {
		if i > 0 && e.Table == Any {
			return "TRUE"
		}
		terms = append(terms, fmt.Sprintf("LOCATE(' %x:', %s)", e.Table, column))
	}
	return "(" + strings.Join(terms, " OR ") + ")"
}

package catalog

import (
	"maps"
	"net/url"
	"slices"
	"strings"
)

// This file reads the stored form of global indexes. See docs/design/global-indexes.md.

// GlobalMarker starts the comment of an index that was declared GLOBAL.
const GlobalMarker = "pelorus:global"

// DeclaresGlobal reports whether the comment of an index declares it global.
func DeclaresGlobal(comment string) bool { return strings.HasPrefix(comment, GlobalMarker) }

// IndexState is the state of an index table, and the name of its last column. A query for entries
// names the column "readable", so each server refuses it in any other state.
type IndexState string

// The states, in the only order in which a table passes through them. Writers claim entries in all.
const (
	Building IndexState = "building" // entries may be missing
	Readable IndexState = "readable" // every row has its entry
	Retired  IndexState = "retired"  // the table is about to be dropped
)

// IndexIdentity says whose entries an index table has.
type IndexIdentity struct {
	Table string
	// Key is a digest of all else that gives the entries their meaning, in hexadecimal.
	Key string
}

// IndexTable is a hidden table with the entries of a global index, combined over the shards.
type IndexTable struct {
	Name string
	// Identities has one element, and two while DDL renames the indexed table or a column. It is
	// empty if the table's comment is in an unknown format.
	Identities []IndexIdentity
	// State is Retired if one shard says so, Readable if all shards do, and otherwise Building.
	State IndexState
	// Partial is true if a shard lacks the table, which is then being created or dropped.
	Partial bool
	Rows    int64 // rough estimate, summed over the shards; 0 may mean unknown
}

const indexCommentPrefix = "pelorus:index"

// IndexComment returns the comment of an index table, such as "pelorus:index orders/0f3a...". It is
// ASCII without quotes or backslashes.
func IndexComment(identities ...IndexIdentity) string {
	words := []string{indexCommentPrefix}
	for _, id := range identities {
		words = append(words, url.PathEscape(id.Table)+"/"+id.Key)
	}
	return strings.Join(words, " ")
}

// ParseIndexComment is the inverse of IndexComment. It skips the words that it does not understand.
func ParseIndexComment(comment string) (identities []IndexIdentity) {
	words := strings.Fields(comment)
	if len(words) == 0 || words[0] != indexCommentPrefix {
		return nil
	}
	for _, word := range words[1:] {
		escaped, key, found := strings.Cut(word, "/")
		if table, err := url.PathUnescape(escaped); found && err == nil {
			identities = append(identities, IndexIdentity{Table: table, Key: key})
		}
	}
	return identities
}

// IndexTables returns the index tables that any shard has, sorted by name. Table and Tables omit
// them, and they never count as drift.
func (db *Database) IndexTables() []*IndexTable {
	if db == nil {
		return nil
	}
	return db.indexTables
}

// IndexTablesOf returns those of IndexTables that have an identity of the named table, which need
// not exist.
func (db *Database) IndexTablesOf(table string) []*IndexTable {
	if db == nil || db.IsTemporary(table) {
		return nil
	}
	return db.indexTablesOf[db.fold(table)]
}

// Serves reports whether an index table has the entries of an identity.
func (db *Database) Serves(t *IndexTable, id IndexIdentity) bool {
	return slices.ContainsFunc(t.Identities, func(own IndexIdentity) bool {
		return own.Key == id.Key && db.fold(own.Table) == db.fold(id.Table)
	})
}

// addIndexTables merges the named index tables. Where the shards disagree, the result makes
// gateways write more entries and read fewer.
func (db *Database) addIndexTables(names map[string]bool, shards []*Shard) {
	db.indexTablesOf = map[string][]*IndexTable{}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		merged := &IndexTable{Name: name, State: Building}
		readable := 0
		for _, s := range shards {
			t := s.Tables[name]
			if t == nil {
				merged.Partial = true
				continue
			}
			merged.Rows += t.Rows
			if t.Column(string(Readable)) != nil {
				readable++
			}
			if t.Column(string(Retired)) != nil {
				merged.State = Retired
			}
			for _, id := range ParseIndexComment(t.Comment) {
				if !db.Serves(merged, id) {
					merged.Identities = append(merged.Identities, id)
				}
			}
		}
		if readable == len(shards) {
			merged.State = Readable
		}
		db.indexTables = append(db.indexTables, merged)
		for _, id := range merged.Identities {
			// Both identities have the same table while a column is renamed.
			if table := db.fold(id.Table); !slices.Contains(db.indexTablesOf[table], merged) {
				db.indexTablesOf[table] = append(db.indexTablesOf[table], merged)
			}
		}
	}
}

package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// KeyScope specifies what enforces a unique key.
type KeyScope uint8

// Scopes of unique keys.
const (
	LocalKey  KeyScope = iota // each shard: equal values are on one shard, or the vschema opts out
	LookupKey                 // the table of an owned unique lookup vindex
	GlobalKey                 // the gateway, with a uniqueness check on the other shards
)

// UniqueKey is a primary or unique key of a table.
type UniqueKey struct {
	catalog.Index
	Columns []int // positions in catalog.Table.Columns of the columns that the parts read
	Scope   KeyScope
}

// UniqueKeys returns the unique keys of t, in the order in which a server checks them.
func (e Env) UniqueKeys(t *vschema.Table) (keys []UniqueKey) {
	def := e.Catalog.Table(t.Keyspace.Name, t.Name)
	if def == nil {
		return nil
	}
	for _, index := range def.Indexes {
		if index.Unique {
			key := newUniqueKey(def, index)
			key.Scope = e.scopeOf(t, def, &key)
			keys = append(keys, key)
		}
	}
	return keys
}

// newUniqueKey returns a key without its scope.
func newUniqueKey(def *catalog.Table, index catalog.Index) UniqueKey {
	key := UniqueKey{Index: index}
	// MariaDB adds the end of the period to each key of a versioned table. It is the same in all
	// current rows, and the catalog lacks it unless it is declared.
	key.Parts = slices.DeleteFunc(slices.Clone(key.Parts), func(part catalog.IndexPart) bool {
		c := def.Column(part.Column)
		return part.Column != "" && (c == nil || c.Generated == "ROW END")
	})
	for _, part := range key.Parts {
		if part.Column != "" {
			key.Columns = append(key.Columns, def.ColumnIndex(part.Column))
		}
		key.Columns = append(key.Columns, ColumnsIn(def, part.Expression)...)
	}
	slices.Sort(key.Columns)
	key.Columns = slices.Compact(key.Columns)
	return key
}

// scopeOf determines what enforces a unique key of t.
func (e Env) scopeOf(t *vschema.Table, def *catalog.Table, key *UniqueKey) KeyScope {
	scope := LocalKey
	spansShards := t.Keyspace.Sharded && t.Primary() != nil && t.Pinned == nil
	if spansShards && !t.ShardLocal(vschema.UniqueKeys) {
		scope = GlobalKey
	}
	// If each shard numbers its own rows, equal numbers on two shards are expected.
	if c := def.AutoIncrement(); c != nil && key.contains([]string{c.Name}) {
		if t.ShardLocal(vschema.AutoIncrement) || e.AutoColumn(t) == "" {
			scope = LocalKey
		}
	}
	for i := range t.ColumnVindexes {
		// Rows with equal keys must have the same value for the vindex, and the same keyspace ID.
		cv := &t.ColumnVindexes[i]
		if !cv.Vindex.Unique() || !key.contains(cv.Columns) || !e.Key(t, cv).Exact() {
			continue
		}
		lookup, isLookup := cv.Vindex.(vindex.Lookup)
		if !isLookup || i == 0 { // duplicates meet on one shard
			return LocalKey
		}
		// Duplicates meet in the lookup table, unless its backfill is still running.
		if cv.Owned && !lookup.Table().WriteOnly {
			scope = LookupKey
		}
	}
	return scope
}

// GlobalKeys returns the unique keys of t for which a write must check the other shards.
func (e Env) GlobalKeys(t *vschema.Table) []UniqueKey {
	return slices.DeleteFunc(e.UniqueKeys(t), func(k UniqueKey) bool { return k.Scope != GlobalKey })
}

// contains reports whether the key has the whole values of the columns.
func (k *UniqueKey) contains(columns []string) bool {
	for _, name := range columns {
		// Values that share only a prefix are duplicates, but may be on different shards.
		isWhole := func(p catalog.IndexPart) bool { return p.Prefix == 0 && strings.EqualFold(p.Column, name) }
		if !slices.ContainsFunc(k.Parts, isWhole) {
			return false
		}
	}
	return true
}

// ColumnsIn returns the positions of the columns that an expression of the catalog reads.
func ColumnsIn(def *catalog.Table, expression string) (out []int) {
	for _, token := range parse.Lexemes([]byte(expression), parse.Mode{}) {
		// A server quotes every column, so an unquoted word is a keyword or function.
		if at := def.ColumnIndex(token.Name); at >= 0 && token.Word == "" {
			out = append(out, at)
		}
	}
	return out
}

// checkedKeys returns the names of the keys that need a uniqueness check.
func checkedKeys(keys []UniqueKey) (names []string) {
	for _, k := range keys {
		if k.Scope == GlobalKey {
			names = append(names, k.Name)
		}
	}
	return names
}

// describeChecks returns the suffix of an EXPLAIN line that names the uniqueness checks, or "".
func describeChecks(keys []UniqueKey) string {
	names := checkedKeys(keys)
	if len(names) == 0 {
		return ""
	}
	return "; uniqueness check of " + strings.Join(names, ", ") + " on all shards"
}

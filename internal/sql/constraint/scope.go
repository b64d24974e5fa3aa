package constraint

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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

// Scope returns what enforces an index of t. It is LocalKey for an index that is not unique.
func (s Schema) Scope(t *vschema.Table, index catalog.Index) KeyScope {
	if !index.Unique {
		return LocalKey
	}
	scope := LocalKey
	spansShards := t.Database.Sharded && t.Primary() != nil && t.Pinned == nil
	if spansShards && !t.ShardLocal(vschema.UniqueKeys) {
		scope = GlobalKey
	}
	// If each shard numbers its own rows, equal numbers on two shards are expected.
	if c := s.def(t).AutoIncrement(); c != nil && hasWhole(index, c.Name) && t.ShardLocal(vschema.AutoIncrement) {
		scope = LocalKey
	}
	for i := range t.ColumnVindexes {
		// Rows with equal keys must have the same value for the vindex, and the same keyspace ID.
		cv := &t.ColumnVindexes[i]
		if !cv.Vindex.Unique() || !hasWhole(index, cv.Columns...) || !s.key(t, cv).Exact() {
			continue
		}
		lookup, isLookup := cv.Vindex.(vindex.Lookup)
		if !isLookup || i == 0 { // duplicates meet on one shard
			return LocalKey
		}
		// Duplicates meet in the lookup table, unless it is write_only and so may lack rows.
		if cv.Owned && !lookup.Table().WriteOnly && s.keepsEqualKeysTogether(cv.Lookup) {
			scope = LookupKey
		}
	}
	return scope
}

// keepsEqualKeysTogether reports whether the rows of t with equal sharding keys are on one shard.
// t may be nil.
func (s Schema) keepsEqualKeysTogether(t *vschema.Table) bool {
	isSharded := t != nil && t.Database.Sharded && t.Primary() != nil
	return !isSharded || s.key(t, t.Primary()).Exact()
}

// hasWhole reports whether an index has the whole values of the columns.
func hasWhole(index catalog.Index, columns ...string) bool {
	for _, name := range columns {
		// Values that share only a prefix are duplicates, but may be on different shards.
		isWhole := func(p catalog.IndexPart) bool { return p.Prefix == 0 && strings.EqualFold(p.Column, name) }
		if !slices.ContainsFunc(index.Parts, isWhole) {
			return false
		}
	}
	return true
}

package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Scopes of unique keys. See constraint.KeyScope.
const (
	LocalKey  = constraint.LocalKey
	LookupKey = constraint.LookupKey
	GlobalKey = constraint.GlobalKey
)

// UniqueKey is a primary or unique key of a table.
type UniqueKey struct {
	catalog.Index
	Columns []int // positions in catalog.Table.Columns of the columns that the parts read
	Scope   constraint.KeyScope
}

// UniqueKeys returns the unique keys of t, in the order in which a server checks them.
func (e Env) UniqueKeys(t *vschema.Table) (keys []UniqueKey) {
	def := e.Catalog.Table(t.Database.Name, t.Name)
	if def == nil {
		return nil
	}
	for _, index := range def.Indexes {
		if index.Unique {
			key := UniqueKey{Index: index, Scope: e.Schema().Scope(t, index)}
			key.Parts, key.Columns = def.KeyParts(index)
			keys = append(keys, key)
		}
	}
	return keys
}

// GlobalKeys returns the unique keys of t for which a write must check the other shards.
func (e Env) GlobalKeys(t *vschema.Table) []UniqueKey {
	return slices.DeleteFunc(e.UniqueKeys(t), func(k UniqueKey) bool { return k.Scope != GlobalKey })
}

// GlobalIndexes returns the global indexes of t that exist. See globalindex.Of.
func (e Env) GlobalIndexes(t *vschema.Table) []*globalindex.Index {
	return globalindex.Of(e.Schema(), t)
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

// describeChecks returns the suffix of an EXPLAIN line that names the global indexes and the
// uniqueness checks of a write, or "".
func describeChecks(keys []UniqueKey, indexes []*globalindex.Index) (out string) {
	var maintained, narrowed, everywhere []string
	for _, x := range indexes {
		maintained = append(maintained, x.Names...)
	}
	for _, name := range checkedKeys(keys) {
		if globalindex.ForKey(indexes, name).Readable() != nil {
			narrowed = append(narrowed, name)
		} else {
			everywhere = append(everywhere, name)
		}
	}
	if maintained != nil {
		out += "; maintain global index " + strings.Join(maintained, ", ")
	}
	if narrowed != nil {
		out += "; uniqueness check of " + strings.Join(narrowed, ", ") + " by its index"
	}
	if everywhere != nil {
		out += "; uniqueness check of " + strings.Join(everywhere, ", ") + " on all shards"
	}
	return out
}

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
	GlobalKey                 // the gateway, which probes the other shards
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
	for i := 0; def != nil && i < len(def.Indexes); i++ {
		if def.Indexes[i].Unique {
			keys = append(keys, e.uniqueKey(t, def, def.Indexes[i]))
		}
	}
	return keys
}

// GlobalKeys returns the unique keys of t for which a write must probe the other shards.
func (e Env) GlobalKeys(t *vschema.Table) []UniqueKey {
	return slices.DeleteFunc(e.UniqueKeys(t), func(k UniqueKey) bool { return k.Scope != GlobalKey })
}

func (e Env) uniqueKey(t *vschema.Table, def *catalog.Table, index catalog.Index) UniqueKey {
	k := UniqueKey{Index: index}
	k.Parts = slices.DeleteFunc(slices.Clone(k.Parts), func(p catalog.IndexPart) bool {
		c := def.Column(p.Column) // all current rows of a versioned table have the same end
		return p.Column != "" && (c == nil || c.Generated == "ROW END")
	})
	for _, p := range k.Parts {
		if p.Column != "" {
			k.Columns = append(k.Columns, def.ColumnIndex(p.Column))
		}
		k.Columns = append(k.Columns, ColumnsIn(def, p.Expression)...)
	}
	slices.Sort(k.Columns)
	k.Columns = slices.Compact(k.Columns)
	if t.Keyspace.Sharded && t.Primary() != nil && t.Pinned == nil && !t.ShardLocal(vschema.UniqueKeys) {
		k.Scope = GlobalKey
	}
	if c := def.AutoIncrement(); c != nil && t.ShardLocal(vschema.AutoIncrement) && k.contains([]string{c.Name}) {
		k.Scope = LocalKey
	}
	if c := def.AutoIncrement(); c != nil && e.AutoColumn(t) == "" && k.contains([]string{c.Name}) {
		k.Scope = LocalKey // each shard numbers its own rows
	}
	for i := range t.ColumnVindexes {
		cv := &t.ColumnVindexes[i]
		if !cv.Vindex.Unique() || !k.contains(cv.Columns) || !e.Key(t, cv).Exact() {
			continue
		}
		lookup, ok := cv.Vindex.(vindex.Lookup)
		if !ok || i == 0 {
			k.Scope = LocalKey
			break
		}
		if cv.Owned && !lookup.Table().WriteOnly {
			k.Scope = LookupKey
		}
	}
	return k
}

// contains reports whether the key has the whole values of the columns.
func (k *UniqueKey) contains(columns []string) bool {
	return !slices.ContainsFunc(columns, func(name string) bool {
		return !slices.ContainsFunc(k.Parts, func(p catalog.IndexPart) bool {
			return p.Prefix == 0 && strings.EqualFold(p.Column, name)
		})
	})
}

// ColumnsIn returns the positions of the columns that an expression of the catalog reads.
func ColumnsIn(def *catalog.Table, expression string) (out []int) {
	for _, word := range parse.Lexemes([]byte(expression), parse.Mode{}) {
		if at := def.ColumnIndex(word.Name); at >= 0 && word.Word == "" {
			out = append(out, at)
		}
	}
	return out
}

// DescribeKeys returns the suffix of an EXPLAIN line that names the probed keys, or "".
func DescribeKeys(keys []UniqueKey) string {
	var names []string
	for _, k := range keys {
		if k.Scope == GlobalKey {
			names = append(names, k.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "; probe all shards for unique key " + strings.Join(names, ", ")
}

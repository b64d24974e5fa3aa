package vschema

import (
	"encoding/json"
	"maps"
	"slices"
)

// Feature is a value of the shard_local list of a keyspace or table. Each shard handles a listed
// feature by itself, and Pelorus neither enforces nor checks it across shards.
type Feature string

// Features that can be shard-local. Routines includes events.
const (
	UniqueKeys    Feature = "unique_keys"
	ForeignKeys   Feature = "foreign_keys"
	Triggers      Feature = "triggers"
	Routines      Feature = "routines"
	AutoIncrement Feature = "auto_increment"
)

// ShardLocal reports whether the keyspace opts out of cross-shard handling of f.
func (k *Keyspace) ShardLocal(f Feature) bool {
	return slices.Contains(k.local, f) || f == ForeignKeys && k.ForeignKeyMode == "unmanaged"
}

// ShardLocal reports whether the table or its keyspace opts out of cross-shard handling of f.
func (t *Table) ShardLocal(f Feature) bool {
	return slices.Contains(t.local, f) || t.Keyspace.ShardLocal(f)
}

func (n node) features(to *[]Feature) error {
	return n.items(func(n node) error {
		var name string
		err := n.oneOf(&name, "", string(UniqueKeys), string(ForeignKeys), string(Triggers), string(Routines),
			string(AutoIncrement))
		*to = append(*to, Feature(name))
		return err
	})
}

// localVindex names the placeholder that holds the shard_local lists of a stored document.
const localVindex = "_pelorus_shard_local"

// Stored is like Encode, but returns the form for the topology. Release 0.2 stops serving a
// keyspace whose vschema has an unknown field. The shard_local lists are therefore stored as the
// owner of an unused vindex, which that release ignores and preserves. Parse reads both forms.
func (d *Document) Stored() string {
	out, lists := *d, map[string][]Feature{} // by table; "" is the keyspace
	out.Tables, out.Vindexes = maps.Clone(d.Tables), maps.Clone(d.Vindexes)
	if len(d.ShardLocal) > 0 {
		lists[""], out.ShardLocal = d.ShardLocal, nil
	}
	for name, t := range d.Tables {
		if len(t.ShardLocal) > 0 {
			lists[name], t.ShardLocal = t.ShardLocal, nil
			out.Tables[name] = t
		}
	}
	if text, err := json.Marshal(lists); err == nil && len(lists) > 0 {
		put(&out.Vindexes, localVindex, VindexDoc{Type: "null", Owner: string(text)})
	}
	return out.Encode()
}

// restoreLocal reverses Stored.
func (d *Document) restoreLocal() {
	var lists map[string][]Feature
	if json.Unmarshal([]byte(d.Vindexes[localVindex].Owner), &lists) != nil {
		return
	}
	delete(d.Vindexes, localVindex)
	d.ShardLocal = append(d.ShardLocal, lists[""]...)
	for name, t := range d.Tables {
		t.ShardLocal = append(t.ShardLocal, lists[name]...)
		d.Tables[name] = t
	}
}

// IsShardLocal is like Table.ShardLocal for a table of the document.
func (d *Document) IsShardLocal(table string, f Feature) bool {
	t := Table{
		Keyspace: &Keyspace{ForeignKeyMode: d.ForeignKeyMode, local: d.ShardLocal}, local: d.Tables[table].ShardLocal,
	}
	return t.ShardLocal(f)
}

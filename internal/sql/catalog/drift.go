package catalog

// Drift describes how the shards of a keyspace disagree about one object.
type Drift struct {
	Kind string // "table", "view", "function" or "procedure"
	Name string
}

// Merge combines the schemas of a keyspace's shards. There must be at least one.
func Merge(name string, shards ...*Shard) *Keyspace {
	k := &Keyspace{Name: name, Database: shards[0].Database, tables: shards[0].Tables, routines: map[string]*Routine{}}
	for _, r := range shards[0].Routines {
		k.routines[routineKey(r.Kind, r.Name)] = r
	}
	return k
}

package preflight

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// CheckLocalCounter rejects a table whose rows could not be merged if each shard numbers its own.
// The rows stay distinct if each unique key with the AUTO_INCREMENT column also has all sharding
// columns.
func CheckLocalCounter(t *catalog.Table, sharding []string) error {
	counter := t.AutoIncrement()
	if counter == nil {
		return nil
	}
	for _, key := range t.Indexes {
		// A prefix of a sharding column can be the same on two shards.
		lacks := func(column string) bool {
			return !slices.ContainsFunc(key.Parts, func(p catalog.IndexPart) bool {
				return p.Prefix == 0 && strings.EqualFold(p.Column, column)
			})
		}
		if !key.Unique || lacks(counter.Name) {
			continue
		}
		if len(sharding) == 0 || slices.ContainsFunc(sharding, lacks) {
			return Obstacle("column "+counter.Name+" of table "+t.Name,
				"it is AUTO_INCREMENT, and each shard would generate values independently",
				"add "+cmp.Or(strings.Join(sharding, " and "), "the sharding column")+" to key "+key.Name+
					", or remove auto_increment from shard_local in the vschema")
		}
	}
	return nil
}

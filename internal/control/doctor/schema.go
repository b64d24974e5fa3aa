package doctor

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckSchemas reports objects that differ between or cannot work on shards, and vindexes that
// cannot route reads. vschemas must have every keyspace of c.
func (f *Findings) CheckSchemas(c *catalog.Catalog, vschemas *vschema.Cluster) {
	for _, k := range c.Keyspaces() {
		for _, d := range k.Drifts() {
			f.Add(Warning, "schema_drift", k.Name, d.Kind+" "+d.Name+": "+d.Detail,
				"finish or revert the change on those shards: pelorus schema apply "+k.Name+" --shards SHARD")
		}
		for _, fault := range (constraint.Schema{VSchema: vschemas, Catalog: c}).Faults(k.Name) {
			f.Add(Warning, "not_shard_local", k.Name, fault.Object+" cannot work on shards: "+fault.Reason,
				fault.Fix+", or accept per-shard behavior with "+fault.OptOut)
		}
		for _, t := range vschemas.Keyspace(k.Name).Tables() {
			for _, cv := range t.ColumnVindexes {
				if shardkey.New(c, t, &cv, shardkey.Session{}).Exact() {
					continue
				}
				f.Add(Warning, "vindex_collation", k.Name,
					fmt.Sprintf(
						"reads of table %s by %s may go to all shards, because vindex %s separates values that "+
							"the collation treats as equal", t.Name, strings.Join(cv.Columns, ", "), cv.Name),
					`give the column a binary collation, or a Unicode collation for a unicode_loose vindex; `+
						`if a key is always spelled the same way, list the column `+
						`in the vschema with "collation_name": "binary"`)
			}
		}
	}
}

package doctor

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckSchemas reports objects that differ between or cannot work on shards, and vindexes that
// cannot route reads. vschemas must have every keyspace of c.
func (f *Findings) CheckSchemas(c *catalog.Catalog, vschemas *vschema.Cluster) {
	for _, db := range c.Databases() {
		schema := constraint.Schema{VSchema: vschemas, Catalog: c, Mode: constraint.ModeOf(db)}
		for _, d := range db.Drifts() {
			if d.Kind == "event" {
				continue // the other shards are meant to lack it
			}
			f.Add(Warning, "schema_drift", db.Name, d.Kind+" "+d.Name+": "+d.Detail,
				"finish or revert the change on those shards: pelorus schema apply "+db.Name+" --shards SHARD")
		}
		for _, fault := range (constraint.Schema{VSchema: vschemas, Catalog: c}).Faults(db.Name) {
			f.Add(Warning, "not_shard_local", db.Name, fault.Object+" cannot work on shards: "+fault.Reason,
				fault.Remedy())
		}
		for _, r := range db.Routines() {
			if r.Kind != catalog.Event {
				continue
			}
			// Faults has reported an event that gateways cannot run either.
			if needsGateway, _ := schema.GatewaysRunEvent(db.Name, r); needsGateway {
				f.Add(Warning, "not_shard_local", db.Name,
					"event "+db.Name+"."+r.Name+" runs on one server, but "+schema.EventFault(db.Name, r).Reason,
					"create it again through a gateway")
			}
		}
		for _, step := range placement.Missing(c, vschemas.Database(db.Name)) {
			f.Add(Warning, "placement_lost", db.Name,
				"table "+step.Table+" has not got back the placement that it had before a schema change",
				"run "+step.SQL()+", or keep it as it is with another SHARD BY, such as SHARD BY NONE")
		}
		for _, r := range globalindex.Compare(schema, db.Name).Refused {
			// A unique key still works. An index that was declared global does nothing for its
			// purpose.
			severity, effect := Info, "each write of it is checked on all shards"
			if r.Declared {
				severity, effect = Warning, "reads by it go to all shards"
			}
			f.Add(severity, "global_index_refused", db.Name,
				fmt.Sprintf("index %s of table %s cannot be global, so %s: %s", r.Name, r.Table.Name, effect, r.Reason),
				"remove the cause, or add the sharding columns to the index")
		}
		for _, t := range vschemas.Database(db.Name).Tables() {
			for _, cv := range t.ColumnVindexes {
				if shardkey.New(c, t, &cv, shardkey.Session{}).Exact() {
					continue
				}
				f.Add(Warning, "vindex_collation", db.Name,
					fmt.Sprintf(
						"reads of table %s by %s may go to all shards, because vindex %s separates values that "+
							"the collation treats as equal", t.Name, strings.Join(cv.Columns, ", "), cv.Name),
					`give the column a binary collation, or shard the table with the vindex for its collation; `+
						`if a key is always spelled the same way, list the column `+
						`in the vschema with "collation_name": "binary"`)
			}
		}
	}
}

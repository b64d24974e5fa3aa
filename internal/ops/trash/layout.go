package trash

import (
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file decides where the kept rows belong today. It performs no I/O.

// layout places the tables of a part on shards.
type layout struct {
	doc    *vschema.Document
	home   []byte
	shards []string
}

// holders returns the shards that have rows of a table. The table "" stands for the home.
func (l layout) holders(table string) []string {
	if route := loader.Route(l.doc, table, l.home, l.shards); route.Shard != nil {
		return []string{route.GetShard()}
	}
	return l.shards
}

// relocation compares the layout of a part with the one that a restore needs.
type relocation struct {
	*part
	// now has all serving shards of the keyspace.
	then, now layout
	// targets has the shards that need a record.
	targets []string
}

// newRelocation chooses the targets. d is the database that gets the tables, or nil if the restore
// creates it.
func newRelocation(p *part, then, now layout, d *topo.Database) relocation {
	r := relocation{part: p, then: then, now: now}
	isNeeded := map[string]bool{}
	for _, table := range r.placed() {
		for _, shard := range now.holders(table) {
			isNeeded[shard] = true
		}
	}
	for _, shard := range now.shards {
		// Only a record brings a shard the views and routines of a database.
		hasDatabase := now.doc.Sharded || d != nil && d.BelongsOn(shard)
		if isNeeded[shard] || hasDatabase && p.first().GetKind() == trash.DropDatabase {
			r.targets = append(r.targets, shard)
		}
	}
	return r
}

// placed returns the tables, and for a database also its home, which has the events.
func (r relocation) placed() []string {
	if r.first().GetKind() == trash.DropDatabase {
		return append(r.tables(), "")
	}
	return r.tables()
}

// isNeeded reports whether renaming the kept tables would leave any row on the wrong shard.
func (r relocation) isNeeded() bool {
	hasMoved := func(table string) bool {
		return !samePlacement(r.then.doc, r.now.doc, table) || !isSubset(r.then.holders(table), r.now.holders(table))
	}
	hasShards := isSubset(r.then.shards, r.now.shards) && isSubset(r.targets, r.then.shards)
	return !hasShards || slices.ContainsFunc(r.placed(), hasMoved)
}

func samePlacement(a, b *vschema.Document, table string) bool {
	return reflect.DeepEqual(placementOf(a, table), placementOf(b, table))
}

func findTable(r *tabletv1.TrashRecord, name string) *tabletv1.KeptTable {
	at := slices.IndexFunc(r.GetTables(), func(t *tabletv1.KeptTable) bool { return t.GetName() == name })
	if at < 0 {
		return nil
	}
	return r.Tables[at]
}

// counterOf returns the next AUTO_INCREMENT value of a table, which may be nil, or 0.
func counterOf(t *tabletv1.KeptTable) uint64 {
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	if err != nil {
		return 0
	}
	return def.Counter()
}

// planRecords returns the record of each target. sources has the whole record of each of r.shards.
func (r relocation) planRecords(id string, sources []*tabletv1.TrashRecord) (records []*tabletv1.TrashRecord) {
	common := proto.CloneOf(r.first())
	common.Id = &id
	common.Database.Home = r.now.home
	common.Vschema = new(r.now.doc.Encode())
	common.Shards = r.targets
	common.Complete = new(false)
	common.Tables = nil
	for _, name := range r.tables() {
		common.Tables = append(common.Tables, r.mergeTable(name, sources))
	}

	var atHome, elsewhere []*stored.Object
	for i, sh := range r.shards {
		if slices.Contains(r.then.holders(""), sh.GetName()) {
			atHome = sources[i].GetObjects()
		} else {
			elsewhere = sources[i].GetObjects()
		}
	}
	// An event must not run twice.
	if len(r.shards) == 1 {
		elsewhere = slices.DeleteFunc(slices.Clone(atHome), isEvent)
	}
	for _, target := range r.targets {
		record := proto.CloneOf(common)
		record.Objects = elsewhere
		if slices.Contains(r.now.holders(""), target) {
			record.Objects = atHome
		}
		records = append(records, record)
	}
	return records
}

func isEvent(o *stored.Object) bool { return o.GetKind() == stored.Event }

// mergeTable returns a table for the record of any target, with an equal share of the size.
func (r relocation) mergeTable(name string, sources []*tabletv1.TrashRecord) *tabletv1.KeptTable {
	var best *tabletv1.KeptTable
	var bytes, rows uint64
	for _, source := range sources {
		t := findTable(source, name)
		bytes += t.GetBytes()
		rows += t.GetRows()
		// An empty copy can be out of date. If all are empty, the definition carries the counter.
		isBetter := t.GetHasRows() || counterOf(t) > counterOf(best)
		if best == nil || isBetter && !best.GetHasRows() {
			best = t
		}
	}
	merged := proto.CloneOf(best)
	merged.Bytes = new(bytes / uint64(len(r.targets)))
	merged.Rows = new(rows / uint64(len(r.targets)))
	return merged
}

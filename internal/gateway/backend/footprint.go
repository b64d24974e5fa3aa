package backend

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// tableOf returns the definition of an entry of plan.Plan.Tables, with its database.
func tableOf(c *catalog.Catalog, table string) (*catalog.Database, *catalog.Table) {
	database, name, _ := strings.Cut(table, ".")
	return c.Database(database), c.Table(database, name)
}

// rowsReadBy returns the rows that a statement may use. keys has the footprint.Hash of each
// keyspace ID by which it is routed, or is nil.
func (b *Backend) rowsReadBy(pl *plan.Plan, keys []uint32) (rows footprint.Set) {
	if pl.Uses&props.CallsStored != 0 || pl.Class == plan.Other {
		return footprint.Everything()
	}
	if keys == nil || len(pl.Tables) > 1 {
		keys = []uint32{footprint.Any}
	}
	// The writer of a parent does not know of its children in other databases.
	leavesDatabase := func(key catalog.ForeignKey) bool { return key.ParentDatabase != "" }
	for _, table := range pl.Tables {
		_, def := tableOf(b.cfg.Targets.Current().Catalog, table)
		if def != nil && (def.View != nil || slices.ContainsFunc(def.ForeignKeys, leavesDatabase)) {
			return footprint.Everything()
		}
		for _, key := range keys {
			rows = rows.With(footprint.Of(table, key))
		}
	}
	return rows
}

// noteFootprint adds the rows that a write may have changed to those of p.
func (b *Backend) noteFootprint(p *ShardSession, w *WriteRecord) {
	pl := w.Plan
	isPlannedWrite := pl != nil && pl.Class == plan.Write
	namesItsTables := isPlannedWrite && pl.Uses&props.CallsStored == 0 && len(pl.Tables) > 0
	if !namesItsTables || w.Lookup {
		p.footprint = footprint.Everything()
		return
	}
	// Each table is followed once. Only the statement's own rows have known keys.
	tables := slices.Concat(pl.Tables, pl.Volatility.Written)
	isOwn := func(table string) bool { return len(pl.Related)+1 == len(pl.Tables) && pl.OwnTables()[0] == table }
	for i := 0; i < len(tables); i++ {
		db, def := tableOf(b.cfg.Targets.Current().Catalog, tables[i])
		// A trigger that is off the list of package keyed may write to another database.
		isBaseTable := def != nil && def.View == nil
		if !isBaseTable || len(def.Triggers) > 0 && pl.Replay.Reason != "" {
			p.footprint = footprint.Everything()
			return
		}
		keys := []uint32{footprint.Any}
		if w.Keys != nil && isOwn(tables[i]) {
			keys = w.Keys
		}
		for _, key := range keys {
			p.footprint = p.footprint.With(footprint.Of(tables[i], key))
		}
		for _, child := range db.Children(def.Name) {
			if !child.Key.Cascades() {
				continue
			}
			name := db.Name + "." + child.Table
			p.footprint = p.footprint.With(footprint.Of(name, footprint.Any))
			if !slices.Contains(tables, name) {
				tables = append(tables, name)
			}
		}
	}
}

// writtenRows returns the rows that the transaction may have changed on any shard.
func (t *Txn) writtenRows() (rows footprint.Set) {
	for _, p := range t.shardSessions {
		for _, e := range p.footprint {
			rows = rows.With(e)
		}
	}
	return rows
}

// RoutedKeys returns the footprint.Hash of the keyspace ID by which Find has just routed a plan, or
// nil if there is none.
func (b *Backend) RoutedKeys(pl *plan.Plan) []uint32 {
	if pl.Fast == nil || pl.Fast.Kind != plan.ByValue || b.Route.LastPlan != pl.Fast {
		return nil
	}
	return []uint32{b.Route.LastKey}
}

package suggest

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// design is a vschema with the objects that it is judged by, on an imagined pair of shards.
type design struct {
	doc    *vschema.Document
	source *catalog.Database
	tables map[string]*catalog.Table
	// routines replaces those of source if partial is set.
	routines []*catalog.Routine
	partial  bool
}

func (d *design) schema() constraint.Schema {
	cluster, _ := vschema.NewCluster( // an invalid entry makes its table's statements fail
		map[string]vschema.Input{d.source.Name: {JSON: d.doc.Encode(), Shards: []string{"-80", "80-"}}}, "", 0)
	shard := &catalog.Shard{Properties: d.source.Properties, Tables: maps.Clone(d.tables), Routines: d.routines}
	if !d.partial {
		shard.Routines = d.source.Routines()
	}
	shard.Routines = slices.Clone(shard.Routines)
	return constraint.Schema{VSchema: cluster, Catalog: catalog.New(0, catalog.Merge(d.source.Name, shard))}
}

func (d *design) faults() []*constraint.Fault { return d.schema().Faults(d.source.Name) }

// env returns the planner's view of the design, once all its global indexes have been built.
func (d *design) env(mode parse.Mode) plan.Env {
	s := d.schema()
	if wanted := globalindex.Compare(s, d.source.Name).Wanted; len(wanted) > 0 {
		built := *d
		built.tables = maps.Clone(d.tables)
		for i, x := range wanted {
			name := globalindex.TableName(uint64(i))
			built.tables[name] = &catalog.Table{
				Name: name, Comment: catalog.IndexComment(x.Identity),
				Columns: []catalog.Column{{Name: string(catalog.Readable)}},
			}
		}
		s = built.schema()
	}
	return plan.Env{VSchema: s.VSchema, Catalog: s.Catalog, Database: d.source.Name, Mode: mode}
}

func describe(f *constraint.Fault) string {
	return f.Object + ": " + f.Reason + ". Fix: " + f.Fix + "."
}

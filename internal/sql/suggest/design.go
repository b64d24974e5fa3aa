package suggest

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// imaginedShards returns the shards on which a design is judged. On one, every query is cheap.
func imaginedShards() []string { return []string{"-80", "80-"} }

// design is a vschema with the objects that it is judged by.
type design struct {
	// cluster has the vschema and the other databases. If it is empty, doc is the only vschema.
	cluster constraint.Schema
	doc     *vschema.Document

	source   *catalog.Database
	tables   map[string]*catalog.Table
	routines []*catalog.Routine
}

// whole returns the design with all objects of the database in s.
func (p *problem) whole(s constraint.Schema) *design {
	db := s.Catalog.Database(p.source.Name)
	return &design{cluster: s, source: db, tables: definitions(db), routines: db.Routines()}
}

// definitions returns the application's tables and views, as if all shards agreed on them.
func definitions(db *catalog.Database) map[string]*catalog.Table {
	defs := map[string]*catalog.Table{}
	for _, t := range db.Tables() {
		if !Hidden(t.Name) {
			defs[t.Name] = new(*t)
			defs[t.Name].Drift = nil
		}
	}
	return defs
}

func (d *design) schema() constraint.Schema {
	s := constraint.Schema{VSchema: d.cluster.VSchema, Mode: constraint.ModeOf(d.source)}
	var databases []*catalog.Database
	if s.VSchema == nil {
		inputs := map[string]vschema.Input{d.source.Name: {JSON: d.doc.Encode(), Shards: imaginedShards()}}
		s.VSchema, _ = vschema.NewCluster(inputs, "", 0) // an invalid entry makes its table's statements fail
	} else {
		databases = d.cluster.Catalog.Databases()
	}
	shard := &catalog.Shard{
		Properties: d.source.Properties, Tables: maps.Clone(d.tables), Routines: slices.Clone(d.routines),
	}
	// The later of two databases with one name replaces the earlier.
	s.Catalog = catalog.New(0, append(databases, catalog.Merge(d.source.Name, shard))...)
	return s
}

// fault returns why an object cannot work, or nil if all can.
func (d *design) fault() *constraint.Fault {
	for _, f := range d.schema().Faults(d.source.Name) {
		if !f.Deferred {
			return f
		}
	}
	return nil
}

// interpreted returns why gateways would run a routine instead of the servers, or nil.
func (d *design) interpreted() *constraint.Fault {
	for _, f := range d.schema().Interpreted(d.source.Name) {
		if !f.Deferred {
			return f
		}
	}
	return nil
}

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

// spread returns s with the database spread over several shards, and without routing rules. The
// tables keep their placements.
func spread(s constraint.Schema, database string) (constraint.Schema, error) {
	text, err := placement.SpreadDocument(s.VSchema, database)
	if err != nil {
		return s, err
	}
	inputs := map[string]vschema.Input{}
	for _, db := range s.VSchema.Databases() {
		in := db.Input()
		if db.Name == database {
			in.JSON = text
			if len(in.Shards) < 2 {
				in.Shards = imaginedShards()
			}
		}
		inputs[db.Name] = in
	}
	s.VSchema, _ = s.VSchema.Recompile(inputs, "", 0) // other databases' problems do not matter here
	return s, s.VSchema.Database(database).Err()
}

// with returns the present schema with another vschema for the database.
func (p *problem) with(doc *vschema.Document) constraint.Schema {
	s := p.present
	s.VSchema, _ = s.VSchema.With(map[string]string{p.source.Name: doc.Encode()}) // as in design.schema
	return s
}

// document returns a vschema with only the placements of some tables, and the user's own opt-outs.
func (p *problem) document(a assignment, tables []int) *vschema.Document {
	doc := &vschema.Document{
		Sharded: true, Vindexes: map[string]vschema.VindexDoc{}, Tables: map[string]vschema.TableDoc{},
		ShardLocal:    p.current.ShardLocal,
		OwnNamedLocks: p.current.OwnNamedLocks, ReadAtomicity: p.current.ReadAtomicity,
	}
	for _, i := range tables {
		name := p.tables[i].def.Name
		target := p.tables[i].options[a[i]].target
		entry := vschema.TableDoc{Pinned: target.Pinned, ShardLocal: p.current.Tables[name].ShardLocal}
		switch {
		case target.Reference:
			entry.Type = vschema.TypeReference
		case len(target.Columns) > 0:
			entry.ColumnVindexes = []vschema.ColumnVindexDoc{addVindex(doc, target)}
		case entry.Pinned == "" && len(entry.ShardLocal) == 0:
			continue
		}
		doc.Tables[name] = entry
	}
	return doc
}

// addVindex defines the vindex of a sharded table in doc.
func addVindex(doc *vschema.Document, target placement.Target) vschema.ColumnVindexDoc {
	v := target.Vindex
	if v.Params["table"] != "" { // doc lacks the lookup table
		v = vschema.VindexDoc{Type: "xxhash"}
	}
	name := v.Type
	if len(v.Params) > 0 {
		name = cmp.Or(target.VindexName, v.Type)
	}
	doc.Vindexes[name] = v
	if len(target.Columns) == 1 {
		return vschema.ColumnVindexDoc{Name: name, Column: target.Columns[0]}
	}
	return vschema.ColumnVindexDoc{Name: name, Columns: target.Columns}
}

// importDocument returns the vschema for another keyspace.
func (p *problem) importDocument(a assignment) *vschema.Document {
	doc := p.document(a, slices.Sorted(maps.Values(p.index)))
	for _, t := range p.tables {
		old := p.current.Tables[t.def.Name]
		entry, exists := doc.Tables[t.def.Name]
		// The servers lack the remote keys, so only the vschema can bring them along.
		entry.ForeignKeys = old.ForeignKeys
		entry.GeneratedIndexes = old.GeneratedIndexes
		if old.AutoIncrement != nil { // the sequence stays in its database
			entry.AutoIncrement = new(*old.AutoIncrement)
			if !strings.Contains(entry.AutoIncrement.Sequence, ".") {
				entry.AutoIncrement.Sequence = p.source.Name + "." + entry.AutoIncrement.Sequence
			}
		}
		hasSettings := entry.Pinned != "" || entry.AutoIncrement != nil || len(entry.ForeignKeys) > 0
		if exists || hasSettings {
			doc.Tables[t.def.Name] = entry
		}
	}
	return doc
}

package backups

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file decides where the rows of a restored table were, where they go, and how the copy is
// defined. It performs no I/O.

// original is a database as it was at the point of a plan.
type original struct {
	*topo.Database
	plan *backupv1.Plan
	// doc is its vschema. wide also has the entries that only its neighboring versions have. An
	// entry is stored shortly after its table is renamed, and doc alone could hide that table's
	// rows on all shards but one.
	doc, wide *vschema.Document
}

func newOriginal(versions backup.Versions, plan *backupv1.Plan) (*original, error) {
	o := &original{Database: versions[0], plan: plan}
	text, err := backup.SettleVSchema(o.VSchema, o.Name, plan)
	if err != nil {
		return nil, err
	}
	if o.doc, err = vschema.Parse(text); err != nil {
		return nil, fmt.Errorf("parse the archived vschema: %w", err)
	}
	if text, err = versions.WithMissingEntries(text, func(string) (bool, error) { return true, nil }); err != nil {
		return nil, err
	}
	o.wide, err = vschema.Parse(text)
	return o, err
}

func shardContains(shard string, keyspaceID []byte) bool {
	keys, err := vindex.ParseShardName(shard)
	return err == nil && keys.Contains(keyspaceID)
}

// readsFrom reports whether a shard's rows of a table are copied. One shard is enough for a
// reference table.
func (o *original) readsFrom(shard, table string) bool {
	if o.wide.Placement(table) == vschema.Sharded {
		return true
	}
	if id := o.doc.KeyspaceID(table, o.Home()); id != nil {
		return shardContains(shard, id)
	}
	return o.IsHome(shard)
}

// sources returns the cuts of the shards that have rows of a table, or of the whole database if
// table is "". The first one supplies the definitions. It is the home if that is among them,
// because only the home has the events, and is sure to have the other objects up to date.
func (o *original) sources(table string) (cuts []*backupv1.Cut) {
	tables := []string{table}
	if table == "" { // which stands for the tables without an entry
		tables = slices.AppendSeq(tables, maps.Keys(o.wide.Tables))
	}
	for _, c := range o.plan.GetCuts() {
		shard := c.GetShard().GetName()
		hasRows := slices.ContainsFunc(tables, func(name string) bool { return o.readsFrom(shard, name) })
		switch {
		case !c.GetRestored() || !hasRows:
		case o.IsHome(shard):
			cuts = slices.Insert(cuts, 0, c)
		default:
			cuts = append(cuts, c)
		}
	}
	return cuts
}

// placingLookup returns the lookup table of a table's primary vindex, or nil if it has none.
func placingLookup(doc *vschema.Document, table string) *vindex.LookupTable {
	primary := doc.Tables[table].ColumnVindexes
	if doc.Placement(table) != vschema.Sharded || len(primary) == 0 {
		return nil
	}
	def := doc.Vindexes[primary[0].Name]
	v, _ := vindex.New(def.Type, "", def.Params, vindex.Options{}) // the agents report an invalid one
	if lookup, isLookup := v.(vindex.Lookup); isLookup {
		return lookup.Table()
	}
	return nil
}

// checkLookups fails unless a copy of the whole database on the given shards can have the tables
// whose primary vindex is a lookup.
func (o *original) checkLookups(targets []string) error {
	for _, name := range slices.Sorted(maps.Keys(o.doc.Tables)) {
		lookup := placingLookup(o.doc, name)
		if lookup == nil {
			continue
		}
		// A live lookup table lacks the entries that were deleted since, which would hide rows.
		_, isDeclared := o.doc.Tables[lookup.Name]
		isCopied := lookup.Database == o.Name || lookup.Database == "" && isDeclared
		if !isCopied {
			return fmt.Errorf("the lookup table %s, which places the rows of table %s, is in another database",
				lookup.Name, name)
		}
		for _, c := range o.sources(name) {
			if _, err := coveringShard(targets, c.GetShard().GetName(), name); err != nil {
				return err
			}
		}
	}
	return nil
}

// coveringShard returns the one of targets that has the whole key range of source. The keyspace IDs
// of a table that a lookup places cannot be computed, so only that shard can take its rows.
func coveringShard(targets []string, source, table string) (string, error) {
	old, err := vindex.ParseShardName(source)
	if err != nil {
		return "", err
	}
	for _, shard := range targets {
		if keys, err := vindex.ParseShardName(shard); err == nil && keys.Covers(old) {
			return shard, nil
		}
	}
	return "", fmt.Errorf("a lookup vindex places the rows of table %s, and their shard %s has been split",
		table, source)
}

// withoutOrphans removes what an open workflow was still filling or had not put into use.
func (o *original) withoutOrphans(contents *tabletv1.ExtractContents) {
	for _, orphan := range o.plan.GetOrphans() {
		if backup.OrphanDatabase(orphan) != o.Name || !orphan.GetStarted() || orphan.GetShard() != "" {
			continue
		}
		contents.Tables = slices.DeleteFunc(contents.Tables, func(t *tabletv1.ExtractedTable) bool {
			return slices.Contains(orphan.GetDrop(), t.GetName())
		})
		if contents.Objects == nil {
			continue
		}
		unused := stored.Index(orphan.GetObjects())
		contents.Objects.Objects = slices.DeleteFunc(contents.Objects.Objects, func(object *stored.Object) bool {
			return unused[stored.IDOf(object)] != nil || slices.Contains(orphan.GetDrop(), object.GetTable())
		})
	}
}

// isEmptied reports whether an open workflow was filling a table that the application had created.
// Its rows are not consistent with the rest.
func (o *original) isEmptied(table string) bool {
	return slices.ContainsFunc(o.plan.GetOrphans(), func(orphan *backupv1.Orphan) bool {
		isWhole := orphan.GetStarted() && orphan.GetShard() == ""
		return isWhole && backup.OrphanDatabase(orphan) == o.Name && slices.Contains(orphan.GetTruncate(), table)
	})
}

// destination is where the copy goes.
type destination struct {
	// doc has the placement of the copies, under the names of their originals.
	doc    *vschema.Document
	home   []byte
	shards []string
}

// placement returns the vschema whose entries place the copies, under the names of the originals.
// A table that is restored into a compact database is unsharded, so that it changes no other. So
// is one that a lookup has placed, because the live lookup table may no longer lead to its rows.
func (r *partRestore) placement(o *original, target *topo.Database, primaries []shards.Primary) *vschema.Document {
	isSpread := vschema.IsSharded(target.VSchema) || len(primaries) > 1
	staysSharded := isSpread && placingLookup(o.doc, r.table) == nil
	if r.table != "" && !staysSharded {
		return new(vschema.Document)
	}
	return o.doc
}

// route returns the instruction to copy a table from the old shard source into a staging table.
func (d destination) route(source, table, staging string) (*tabletv1.LoadedTable, error) {
	if placingLookup(d.doc, table) != nil {
		shard, err := coveringShard(d.shards, source, table)
		return &tabletv1.LoadedTable{Name: &table, Into: &staging, Shard: &shard}, err
	}
	out := loader.Route(d.doc, table, d.home, d.shards)
	out.Into = &staging
	return out, nil
}

// addEntry gives a table in the live vschema the placement that another has in from. It reports
// whether that needs an entry. The entry leaves out lookup vindexes, sequences, foreign keys and
// the source of a reference table, because each would tie the copy to live tables.
func addEntry(live *vschema.Document, name string, from *vschema.Document, table string) bool {
	old := from.Tables[table]
	entry := vschema.TableDoc{ShardLocal: old.ShardLocal, FromDDL: true}
	switch from.Placement(table) {
	case vschema.Reference:
		entry.Type = vschema.TypeReference
	case vschema.Sharded:
		primary := old.ColumnVindexes[0]
		def := from.Vindexes[primary.Name]
		def.Owner = ""
		// The name may have come to mean another function.
		base := primary.Name
		for n := 2; ; n++ {
			existing, isTaken := live.Vindexes[primary.Name]
			if !isTaken || reflect.DeepEqual(existing, def) {
				break
			}
			primary.Name = fmt.Sprintf("%s_%d", base, n)
		}
		if live.Vindexes == nil {
			live.Vindexes = map[string]vschema.VindexDoc{}
		}
		live.Vindexes[primary.Name] = def
		entry.ColumnVindexes = []vschema.ColumnVindexDoc{primary}
	default:
		if !from.Sharded || old.Pinned == "" {
			return false
		}
		entry.Pinned = old.Pinned
	}
	if live.Tables == nil {
		live.Tables = map[string]vschema.TableDoc{}
	}
	live.Sharded = true
	live.Tables[name] = entry
	return true
}

// ownRowEngines lists the engines that keep a table's rows in the table. A copy in another, such as
// MERGE or FEDERATED, would write to the tables that the original stands for.
var ownRowEngines = []string{"innodb", "myisam", "aria", "memory", "archive", "csv", "rocksdb"}

func hasOwnRows(d *ddl.Definition) bool {
	return slices.Contains(ownRowEngines, strings.ToLower(d.Options.Value("ENGINE")))
}

// copyRules says how the definition of a copy differs from its original.
type copyRules struct {
	// database is the original's, as named on the servers. wholeDatabase is true if all its tables
	// are copied.
	database      string
	wholeDatabase bool
	// stagingNames has the name of each copied table's staging table.
	stagingNames map[string]string
	// mariaDB is true if the names of checks need to be unique only within a table.
	mariaDB bool
}

// define returns the statement that creates the staging table for a definition, and the names of
// the foreign keys that it lacks. A key to a live table would block or follow that table's deletes.
func (c copyRules) define(d *ddl.Definition, staging string) (create string, removed []string, _ error) {
	d, err := ddl.ParseDefinition(d.Filter(func(e parse.TableElement) bool {
		key, isKey := e.(*parse.ForeignKeyDef)
		if !isKey {
			return true
		}
		staysInside := c.wholeDatabase && cmp.Or(key.Parent.Schema.Name, c.database) == c.database
		if !staysInside {
			removed = append(removed, key.Name.Name)
		}
		return staysInside
	}))
	if err != nil {
		return "", nil, err
	}
	var edits parse.Edits
	edits.Replace(d.Name.Span, value.Ident(staging))
	// The keys that stay refer to the parents' staging tables, and follow them when those are
	// renamed. A key with the parent's final name would not do: if one RENAME TABLE has the child
	// before the parent, MySQL neither checks nor cascades the parent's deletes until it restarts.
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](d.Elements) {
		parent := key.Parent.Name.Name
		edits.Replace(key.Parent.Span, value.Ident(cmp.Or(c.stagingNames[parent], parent)))
	}
	// MySQL requires the names of checks to be unique in a database. It names these TABLE_chk_N,
	// and renames them with the table.
	if !c.wholeDatabase && !c.mariaDB {
		for _, check := range parse.ElementsOf[*parse.CheckDef](d.Elements) {
			edits.Replace(parse.Span{Start: check.Start, End: check.Definition.Start}, "")
		}
	}
	return string(edits.Apply(nil, []byte(d.Text))), removed, nil
}

// rowFormat returns a text that is equal for two definitions if their rows fit each other's table.
func rowFormat(d *ddl.Definition) string {
	var columns []string
	if normal, err := ddl.ParseDefinition(d.Normalized()); err == nil {
		d = normal
	}
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		columns = append(columns, d.Through(c))
	}
	return strings.Join(columns, "\n") + "\n" + d.Options.Value("CHARSET")
}

// Package constraint decides whether foreign keys, triggers, routines and events keep their meaning
// on shards, and whether a change to a schema or vschema would hide existing rows.
//
// A server runs these objects on its own rows only. An object is accepted if every row that it uses
// is provably on that shard, and if it writes nothing that gateways maintain. Anything else is a
// Fault, and gateways run such stored code instead. Package placement avoids the fault of a foreign
// key by making it remote, so that gateways enforce it. See docs/design/constraints.md.
package constraint

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Schema is the vschemas of a cluster together with its catalog.
type Schema struct {
	VSchema *vschema.Cluster
	Catalog *catalog.Catalog
	Mode    parse.Mode       // of the client's text
	Session shardkey.Session // the client's settings
	// NumbersRows is true if the statement's AUTO_INCREMENT values are made unique across shards,
	// as by an online schema change.
	NumbersRows bool
	// Meter limits the analysis of stored code. If it is nil, each routine or trigger gets its own.
	Meter *effort.Meter
}

// Fault explains why an object cannot work on shards.
type Fault struct {
	Object      string // such as "trigger shop.audit"
	Reason, Fix string
	OptOut      string // the vschema setting that accepts the object, if there is one
	// Deferred is true if the object may be created, so that only its use is refused. It usually
	// names a table that does not exist yet.
	Deferred bool
	// NeedsInert is set if the fault goes away once all triggers of that table are inert on the
	// servers, so that gateways fire them.
	NeedsInert *vschema.Table
}

// Err returns the error for a client, or nil if f is nil.
func (f *Fault) Err() error {
	if f == nil {
		return nil
	}
	return errcode.New(errcode.NotShardLocal, f.Object, f.Reason, f.Remedy())
}

// Remedy returns Fix together with OptOut.
func (f *Fault) Remedy() string {
	if f.OptOut == "" {
		return f.Fix
	}
	return f.Fix + ", or accept per-shard behavior with " + f.OptOut
}

func optOut(f vschema.Feature, where string) string {
	return fmt.Sprintf(`"shard_local": [%q] on %s in the vschema`, f, where)
}

// Applies reports whether the objects of a database, which may be nil, need to be checked.
func Applies(db *vschema.Database) bool {
	if db == nil {
		return false
	}
	return db.Sharded || db.HasCopies || db.HasForeignKeys
}

// NeedsDefinitions reports whether gateways can decide by the catalog what a write to a table
// does. db may be nil. One server does all the work if it has every row and every foreign key.
func NeedsDefinitions(db *vschema.Database, table string) bool {
	if !Applies(db) {
		return false
	}
	t := db.Table(table)
	isCopied := t != nil && (t.Source != nil || len(t.ReferencedBy) > 0)
	// A cascade can lead from any table to one with a remote key.
	return len(db.Shards) > 1 || db.HasForeignKeys || isCopied
}

// checker holds the results of one question, which may reach an object several times.
type checker struct {
	Schema
	triggers map[*catalog.Trigger]*Fault
	routines map[*catalog.Routine]*Routine
	cascades map[cascade]bool
	writes   []bypass // of all code that was analyzed
}

func (s Schema) checker() *checker {
	return &checker{
		Schema: s, triggers: map[*catalog.Trigger]*Fault{}, routines: map[*catalog.Routine]*Routine{},
		cascades: map[cascade]bool{},
	}
}

func (s Schema) def(t *vschema.Table) *catalog.Table { return s.Catalog.Table(t.Database.Name, t.Name) }

func (s Schema) key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key {
	return shardkey.New(s.Catalog, t, cv, s.Session)
}

// placed returns a table whose placement is known, or nil.
func placed(db *vschema.Database, name string) *vschema.Table {
	if t := db.Resolve(name); t != nil && t.Err() == nil {
		return t
	}
	return nil
}

// Faults returns the faults of all objects in a database. It ignores routing rules, which may still
// lead away from tables that are being moved into the database with their objects.
func (s Schema) Faults(database string) (out []*Fault) {
	s.VSchema = s.VSchema.WithoutRules()
	db, c := s.VSchema.Database(database), s.checker()
	hasInertTriggers := db != nil && s.Catalog.Database(database).HasGatewayTriggers()
	if !Applies(db) && !hasInertTriggers && !s.reachesRemoteKeys(db) {
		return nil
	}
	add := func(f *Fault) {
		if f != nil && !slices.ContainsFunc(out, func(known *Fault) bool { return *known == *f }) {
			out = append(out, f)
		}
	}
	for _, def := range s.Catalog.Database(database).Tables() {
		t := placed(db, def.Name)
		// A materialization keeps its source rows on the shards of the result that their triggers
		// write, whatever the vschema says.
		if t == nil || strings.HasPrefix(def.Name, reserved.StagingTablePrefix) {
			continue
		}
		for _, key := range t.ForeignKeys {
			add(s.remoteKey(key))
		}
		for _, version := range def.Versions() {
			for i := range version.ForeignKeys {
				key := &version.ForeignKeys[i]
				add(cmp.Or(c.foreignKey(t, key), c.action(t, key, Delete)))
			}
			for i := range version.Triggers {
				add(s.withRemedy(t, c.trigger(t, &version.Triggers[i])))
			}
		}
		add(s.CheckGatewayTriggers(t))
	}
	for _, r := range s.Catalog.Database(database).Routines() {
		add(c.routineFault(db, r))
	}
	return out
}

// unmaintained explains why only a gateway can make a change to t. It returns nil if a server can.
func (s Schema) unmaintained(w Write) *Fault {
	t, def := w.Table, s.def(w.Table)
	for i, cv := range t.ColumnVindexes {
		changed := w.assigns(def, cv.Columns...)
		// A gateway creates or verifies the vindex entry of each new row, but deletes only owned
		// ones.
		needsEntry := changed || w.Event == Insert
		leavesEntry := w.Event == Delete && cv.Owned
		switch {
		case i == 0 && changed:
			return &Fault{
				Reason: "it changes the sharding key of table " + t.Name, Fix: "set that column in the application",
			}
		case i > 0 && (needsEntry || leavesEntry):
			return &Fault{
				Reason: "it changes table " + t.Name + " without maintaining vindex " + cv.Name,
				Fix:    "make that change in the application",
			}
		}
	}
	if c := Counted(s.Catalog, t); c != nil && w.assigns(def, c.Name) {
		return generates(t)
	}
	if def == nil || t.Primary() == nil {
		return nil
	}
	for _, index := range def.Indexes {
		changed := w.Event == Insert || slices.ContainsFunc(index.Parts, func(p catalog.IndexPart) bool {
			return w.assigns(def, append(mentioned(p.Expression), p.Column)...)
		})
		if changed && !t.ShardLocal(vschema.UniqueKeys) && s.Scope(t, index) != LocalKey {
			return &Fault{
				Reason: "it writes table " + t.Name + " without checking unique key " + index.Name + " on other shards",
				Fix:    "add the sharding column to that key", OptOut: optOut(vschema.UniqueKeys, "table "+t.Name),
			}
		}
		if index.Global && w.needsEntry(def, index) {
			return &Fault{
				Reason: "it writes table " + t.Name + " without maintaining global index " + index.Name,
				Fix:    "make that change in the application, use an ordinary index",
			}
		}
	}
	return nil
}

func generates(t *vschema.Table) *Fault {
	f := &Fault{
		Reason: "it bypasses the AUTO_INCREMENT counter or sequence of table " + t.Name,
		Fix:    "give that table a key without generated values, or write it in the application",
	}
	if t.AutoIncrement == nil && !hasCopies(t) {
		f.OptOut = optOut(vschema.AutoIncrement, "table "+t.Name)
	}
	return f
}

// mentioned returns the names in an expression of the catalog.
func mentioned(expression string) (names []string) {
	for _, x := range parse.Lexemes([]byte(expression), parse.Mode{}) {
		if x.Name != "" {
			names = append(names, x.Name)
		}
	}
	return names
}

func indexFold(names []string, name string) int {
	return slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// varies reports whether stored code, or an expression of the catalog, uses something whose value
// differs between servers.
func varies(sql string, mode parse.Mode) bool {
	for t := parse.Lexemes([]byte(sql), mode); !t.Empty(); t.Next() {
		isCall := t.At(1).Word == "("
		if isCall && props.Function(t.At(0).Word).Is(ddl.VariesBetweenServers) || t.Is("SERVER_ID", "SERVER_UUID") {
			return true
		}
	}
	return false
}

// ModeOf returns the default lexical mode of a database's servers.
func ModeOf(db *catalog.Database) parse.Mode {
	v := db.Flavor.Version()
	return parse.Mode{MariaDB: db.Flavor.IsMariaDB(), Version: v.Major*10000 + v.Minor*100 + v.Patch}
}

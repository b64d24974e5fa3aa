package constraint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Bypasses lists the inserts and updates that the servers of a database may make by themselves, in
// stored code and cascades. A global index would get no entries for them.
type Bypasses struct {
	schema  Schema
	byTable map[*vschema.Table][]bypass
	// anyTable names code whose writes are unknown, or is empty.
	anyTable string
}

// bypass is a write that an object makes on a server.
type bypass struct {
	Write
	object string
	// followsParent is true for a cascade that copies the sharding key of the parent. The gateway
	// that changes the parent then visits the children.
	followsParent bool
}

// Bypasses analyzes all stored code and foreign keys of a sharded database. It includes code with
// a Fault, because a session that has selected a shard can still run that.
func (s Schema) Bypasses(database string) *Bypasses {
	s.VSchema = s.VSchema.WithoutRules()
	b := &Bypasses{schema: s, byTable: map[*vschema.Table][]bypass{}}
	db := s.VSchema.Database(database)
	current := s.Catalog.Database(database)
	if db == nil || !db.Sharded {
		return b
	}
	c := s.checker()
	probe := s.checker()
	for _, r := range current.Routines() {
		// The statements of a routine that gateways run pass through gateways. An event that is in
		// the catalog still runs on its server.
		if r.Kind != catalog.Event && probe.interpreted(db, r) != nil {
			continue
		}
		// One procedure with dynamic SQL, which gateways refuse to call, must not cost every table
		// its indexes. An event runs in spite of a fault.
		result := c.routine(db, r)
		if result.writesAnyTable && (result.Fault == nil || r.Kind == catalog.Event) {
			b.anyTable = cmp.Or(b.anyTable, strings.ToLower(r.Kind)+" "+db.Name+"."+r.Name)
		}
	}
	var cascades []bypass
	for _, def := range current.Tables() {
		t := placed(db, def.Name)
		if t == nil {
			continue
		}
		for _, version := range def.Versions() {
			for i := range version.Triggers {
				if x := c.analyzeTrigger(t, &version.Triggers[i]); x.result.writesAnyTable {
					b.anyTable = cmp.Or(b.anyTable, x.object)
				}
			}
			for i := range version.ForeignKeys {
				// Many schemas have ON UPDATE CASCADE on every foreign key. If it is a fault,
				// gateways refuse to change the parent, so it stays without effect.
				for _, event := range []string{Update, Delete} {
					if key := &version.ForeignKeys[i]; c.action(t, key, event) == nil {
						cascades = append(cascades, c.cascadeOf(t, key, event, true))
					}
				}
			}
		}
	}

	// No gateway refuses the cascades that start from these writes.
	seen := map[cascade]bool{}
	for queue := c.writes; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		b.add(w)
		if w.Table == nil || w.Table.Database != db {
			continue
		}
		for _, ref := range current.Children(w.Table.Name) {
			child := placed(db, ref.Table)
			step := cascade{ref.Key, w.Event}
			affectsChildren := w.Event == Delete || w.assigns(s.def(w.Table), ref.Key.ParentColumns...)
			if child != nil && affectsChildren && !seen[step] {
				seen[step] = true
				queue = append(queue, c.cascadeOf(child, ref.Key, w.Event, false))
			}
		}
	}
	for _, w := range cascades {
		b.add(w)
	}
	return b
}

// cascadeOf returns the write that follows an event on the parent of a foreign key. Its Table is
// nil if there is none. byGateway says whether a gateway has sent the event.
func (c *checker) cascadeOf(child *vschema.Table, key *catalog.ForeignKey, event string, byGateway bool) bypass {
	w, rule := actionOf(child, key, event)
	return bypass{
		Write: w, object: "foreign key " + key.Name + " of table " + child.String(),
		followsParent: byGateway && c.copiesParentKey(child, key, rule),
	}
}

func (b *Bypasses) add(w bypass) {
	// The entry of a deleted row merely becomes an orphan.
	if w.Table != nil && w.Event != Delete {
		b.byTable[w.Table] = append(b.byTable[w.Table], w)
	}
}

// Affects reports whether Writer can find an object for t.
func (b *Bypasses) Affects(t *vschema.Table) bool { return b.anyTable != "" || len(b.byTable[t]) > 0 }

// Writer names an object, such as "trigger shop.audit", that may insert rows into the sharded table
// t, give a row a new value in an index, or change one of the other columns. It returns "" if there
// is none.
func (b *Bypasses) Writer(t *vschema.Table, index catalog.Index, others []string) string {
	def := b.schema.def(t)
	for _, w := range b.byTable[t] {
		if w.needsEntry(def, index) {
			return w.object
		}
		if w.followsParent {
			w.Columns = slices.DeleteFunc(slices.Clone(w.Columns), func(name string) bool {
				return t.Primary().Index(name) >= 0
			})
		}
		if w.changes(def, others...) {
			return w.object
		}
	}
	return b.anyTable
}

// changes is like assigns, but includes the columns that ON UPDATE CURRENT_TIMESTAMP sets.
func (w Write) changes(def *catalog.Table, columns ...string) bool {
	if w.Event != Update {
		return false
	}
	w.Columns = slices.Clone(w.Columns)
	for i := range def.Columns {
		if def.Columns[i].OnUpdate != "" {
			w.Columns = append(w.Columns, def.Columns[i].Name)
		}
	}
	return w.assigns(def, columns...)
}

// needsEntry reports whether w can give a row a value of an index that it did not have before.
func (w Write) needsEntry(def *catalog.Table, index catalog.Index) bool {
	var columns []string
	for _, part := range index.Parts {
		// A key with a NULL part has no entry.
		if w.setsNull && indexFold(w.Columns, part.Column) >= 0 {
			return false
		}
		columns = append(append(columns, part.Column), mentioned(part.Expression)...)
	}
	return w.Event == Insert || w.changes(def, columns...)
}

// mayWrite records a statement that cannot be analyzed as a write to each table that it names.
func (x *code) mayWrite(statement string) {
	words := parse.Lexemes([]byte(statement), x.mode)
	// Dynamic SQL can compose any name.
	if words.Has("EXECUTE") || words.Has("PREPARE") {
		x.result.writesAnyTable = true
	}
	for _, name := range x.namesIn(words) {
		t := x.database.Table(semantics.DeclaredName(x.Catalog, x.database, name))
		def := x.Catalog.Table(x.database.Name, name)
		if t == nil || def == nil {
			continue
		}
		x.fail(cmp.Or(x.skipsRemoteKey(Write{Table: t, Event: Insert}),
			x.skipsRemoteKey(Write{Table: t, Event: Delete})))
		for _, event := range []string{Insert, Update, Delete} {
			x.fail(x.skipsGatewayTrigger(Write{Table: t, Event: event}))
		}
		for _, w := range anyWrites(t, def) {
			x.record(w)
		}
	}
}

// addsNoRows recognizes the DDL that stored code commonly runs, and that leaves no row without its
// entries: maintenance, temporary tables, and the rotation of partitions.
func addsNoRows(x *parse.DDLStmt) bool {
	switch x.Verb {
	case "TRUNCATE", "ANALYZE", "OPTIMIZE", "CHECK", "CHECKSUM":
		return true
	case "ALTER":
		return x.Object == "TABLE" && !slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
			c, ok := clause.(*parse.PartitionClause)
			return !ok || !slices.Contains([]string{"ADD", "DROP", "TRUNCATE", "REORGANIZE"}, c.Verb)
		})
	}
	return x.Temporary
}

// record notes a write for Bypasses.
func (x *code) record(w Write) { x.writes = append(x.writes, bypass{Write: w, object: x.object}) }

package gen

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

type column struct {
	name string
	*domain
	typ                          string // empty in a derived table
	notNull, optional, generated bool   // an INSERT may omit an optional column
	hasDefault                   bool
	sharding                     bool // a vindex maps it
	indexed                      bool // it is in a key that may have a global index
}

// routes reports whether a condition on the column can select shards.
func (c *column) routes() bool { return c.sharding || c.indexed }

func columnName(c *column) string { return c.name }

func (c *column) indexable() bool {
	return c.vindexes != nil && !c.generated && !strings.HasPrefix(c.typ, "text") && c.typ != "blob"
}

// table is a table, view, derived table or common table expression.
type table struct {
	name    string
	columns []*column
	primary []*column   // nil if rows can be identical
	unique  [][]*column // includes primary
	auto    *column
	base    *table // where writes go: the table itself, or the table of an updatable view
	// unsharded is true if one shard has all rows, and so generates the values of auto.
	unsharded bool
}

func (t *table) stored() bool { return t.base == t }

func (t *table) isUnique(c *column) bool {
	return slices.ContainsFunc(t.unique, func(key []*column) bool { return slices.Contains(key, c) })
}

func (g *Generator) ddl(format string, args ...any) {
	g.schema.Schema = append(g.schema.Schema, script.Inline(script.Unmarked(fmt.Sprintf(format, args...))))
}

func (g *Generator) createSchema() {
	g.integer = integerDomain()
	g.domains = append(some(g.shape, 4, g.otherDomains()), g.textDomain("s"), g.integer)
	doc := &vschema.Document{
		Sharded: true, Vindexes: map[string]vschema.VindexDoc{}, Tables: map[string]vschema.TableDoc{},
	}
	var key *domain
	var vindex string
	for i := range 3 {
		if i == 0 || g.chance(30) { // otherwise it is co-located with the previous table
			key = pick(g.shape, g.integer, pick(g.shape, filter(g.domains, func(d *domain) bool {
				return (&column{domain: d, typ: d.types[0]}).indexable()
			})...))
			vindex = g.oneOf(key.vindexes...)
		}
		g.shard(g.createTable(fmt.Sprint("t", i+1), key), vindex, doc)
	}
	t4 := g.createTable("t4", key)
	switch n := g.shape.IntN(100); {
	case n < 20:
		doc.Tables["t4"] = vschema.TableDoc{Pinned: "90"}
	case n < 45: // without an entry, it is unsharded
	default:
		doc.Tables["t4"] = vschema.TableDoc{Type: vschema.TypeReference}
	}
	t4.unsharded = doc.Tables["t4"].Type != vschema.TypeReference
	g.createViews()
	g.createTable(script.Unsharded+".t5", key).unsharded = true
	text, _ := json.Marshal(doc) // it has only strings and booleans
	g.schema.VSchemas = map[string]string{script.Sharded: string(text)}
}

// createTable creates a table whose first columns are the integer id and a column of domain key.
func (g *Generator) createTable(name string, key *domain) *table {
	id := &column{name: "id", domain: g.integer, typ: g.oneOf("int", "bigint"), notNull: true}
	k := &column{name: "k" + key.name, domain: key, notNull: true}
	for k.typ == "" || !k.indexable() {
		k.typ = g.oneOf(key.types...)
	}
	t := &table{name: name, columns: []*column{id, k}}
	t.base, t.primary = t, pick(g.shape, []*column{id}, []*column{id}, []*column{k, id}, []*column{id, k},
		[]*column{k}, nil)
	lines := []string{"id " + id.typ + " NOT NULL", k.name + " " + k.typ + " NOT NULL"}
	if !slices.Contains(t.primary, k) && g.chance(30) {
		k.notNull, k.optional, lines[1] = false, true, k.name+" "+k.typ+" NULL"
	}
	if len(t.primary) > 0 && t.primary[0] == id && g.chance(35) {
		t.auto, lines[0] = id, lines[0]+" AUTO_INCREMENT"
	}
	for _, d := range some(g.shape, g.between(2, 4), g.domains) {
		c := &column{name: d.name, domain: d, typ: g.oneOf(d.types...), notNull: g.chance(25)}
		line := c.name + " " + c.typ + " NULL"
		c.optional = !c.notNull
		if c.notNull {
			line = c.name + " " + c.typ + " NOT NULL"
		}
		if c.indexable() && g.chance(30) {
			line += " DEFAULT " + d.values[1]
			c.optional, c.hasDefault = true, true
		}
		t.columns, lines = append(t.columns, c), append(lines, line)
	}
	if t.auto == nil && g.chance(15) {
		t.columns = append(t.columns, &column{name: "g", domain: g.integer, generated: true})
		lines = append(lines, "g int AS (id MOD 3) "+g.oneOf("STORED", "VIRTUAL"))
	}
	if t.primary != nil {
		t.unique, lines = [][]*column{t.primary}, append(lines, "PRIMARY KEY ("+commas(t.primary, columnName)+")")
	}
	columns := some(g.shape, g.between(1, 2), filter(t.columns[1:], (*column).indexable))
	var keys []*column
	if g.chance(25) {
		t.unique, lines = append(t.unique, columns), append(lines, "UNIQUE KEY ("+commas(columns, columnName)+")")
	} else if g.chance(40) {
		// This is how a dump declares a global index, so the reference server accepts it too.
		lines = append(lines, "KEY ("+commas(columns, columnName)+") COMMENT '"+catalog.GlobalMarker+"'")
		keys = columns
	}
	for _, c := range slices.Concat(keys, slices.Concat(t.unique...)) {
		c.indexed = true
	}
	g.ddl("CREATE TABLE %s (%s)", name, strings.Join(lines, ", "))
	g.tables = append(g.tables, t)
	return t
}

// shard adds t to the vschema, possibly with a lookup vindex.
func (g *Generator) shard(t *table, vindex string, doc *vschema.Document) {
	id, k := t.columns[0], t.columns[1]
	var entry vschema.TableDoc
	add := func(name string, v vschema.VindexDoc, columns ...*column) {
		cv := vschema.ColumnVindexDoc{Name: name}
		for _, c := range columns {
			c.sharding, cv.Columns = true, append(cv.Columns, c.name)
		}
		doc.Vindexes[name], entry.ColumnVindexes = v, append(entry.ColumnVindexes, cv)
		doc.Tables[t.name] = entry
	}
	switch {
	case g.chance(8):
		add(t.name+"_multi", vschema.VindexDoc{Type: "multicol", Params: map[string]string{
			"column_count": "2", "column_vindex": "hash,xxhash",
		}}, id, k)
	case k.domain == g.integer && g.chance(35):
		add(vindex, vschema.VindexDoc{Type: vindex}, id)
	default:
		add(vindex, vschema.VindexDoc{Type: vindex}, k)
	}
	free := filter(t.columns, func(c *column) bool { return c.indexable() && !c.sharding })
	if len(free) == 0 || t.primary == nil || g.chance(60) {
		return
	}
	c := pick(g.shape, free...)
	from, kind := []*column{c}, g.oneOf("lookup", "consistent_lookup")
	if slices.ContainsFunc(t.unique, func(key []*column) bool { return slices.Equal(key, from) }) {
		kind += "_unique"
	} else {
		from = append(from, filter(t.primary, func(p *column) bool { return p != c })...)
	}
	name, keyspace := t.name+"_lookup", g.oneOf(script.Sharded, script.Unsharded)
	by := g.oneOf(c.vindexes...)
	if keyspace == script.Sharded {
		doc.Vindexes[by] = vschema.VindexDoc{Type: by}
		doc.Tables[name] = vschema.TableDoc{ColumnVindexes: []vschema.ColumnVindexDoc{{Name: by, Column: c.name}}}
	}
	g.ddl("CREATE TABLE %s.%s (%s, keyspace_id varbinary(32), PRIMARY KEY (%s))", keyspace, name,
		commas(from, func(c *column) string { return c.name + " " + c.typ + " NOT NULL" }), commas(from, columnName))
	add(name, vschema.VindexDoc{Type: kind, Owner: t.name, Params: map[string]string{
		"table": keyspace + "." + name, "from": strings.ReplaceAll(commas(from, columnName), " ", ""),
		"to":           "keyspace_id",
		"ignore_nulls": "true",
	}}, from...)
}

// createViews creates an updatable view, whose name includes that of its table, and a random view.
func (g *Generator) createViews() {
	view := *pick(g.shape, g.tables...)
	view.name += "_view"
	g.ddl("CREATE VIEW %s AS SELECT * FROM %s WHERE %s",
		view.name, view.base.name, g.oneOf("id > 2", "id MOD 3 <> 0", "id <> 4"))
	g.tables = append(g.tables, &view)
	g.variants, g.budget, g.names = true, 2, 100
	q := g.query(request{})
	g.ddl("CREATE VIEW v1 AS %s", q.sql)
	g.tables = append(g.tables, &table{name: "v1", columns: q.columns})
}

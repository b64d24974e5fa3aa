package gen

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file generates tables with foreign keys, and writes to them. SQL does not say in which order
// a server follows the keys of a row, or visits the children of a key. Hence these rules:
//
//   - Each key has its own columns in the child.
//   - No cascade can delete both a parent and a child that restricts its deletion.
//   - At most one cascading key refers back, which keeps chains far from the limit of 15 levels.
//   - A write orders its rows, and selects them by columns that its cascades do not change.
//   - A statement that can violate several constraints is marked with script.AnyViolation.

const (
	relatedTables = 4
	// filledRows is the number of rows with which each table starts. Their IDs begin at 1.
	filledRows = 8

	cascade, setNull = "CASCADE", "SET NULL"
)

// foreignKey refers to the column id of its parent, or to the unique key (k, id).
type foreignKey struct {
	child, parent      *table
	columns            []*column // of the child; the last refers to id
	onDelete, onUpdate string    // empty for the default
	// refersBack is true unless the parent is created, and filled, before the child.
	refersBack bool
}

// The first columns of each table are id, k and the integer n, which is in no key.
func (t *table) id() *column { return t.columns[0] }
func (t *table) k() *column  { return t.columns[1] }
func (t *table) n() *column  { return t.columns[2] }

// NewRelated returns a generator whose tables have foreign keys, and get their placement from DDL.
// With moves, the scripts also change it.
func NewRelated(r *rand.Rand, mariaDB bool, shards int, moves bool) *Generator {
	g := &Generator{shape: r, values: r, mariaDB: mariaDB, moves: moves, schema: script.Script{
		Shards: shards, VSchemas: map[string]string{script.Sharded: `{"sharded": true}`},
	}}
	g.integer = integerDomain()
	g.domains = []*domain{g.textDomain("s"), g.integer}
	for i := range relatedTables {
		d := pick(g.shape, g.integer, g.integer, g.domains[0])
		t := &table{name: fmt.Sprint("t", i+1), columns: []*column{
			{name: "id", domain: g.integer, typ: "int", notNull: true, indexed: true},
			{name: "k" + d.name, domain: d, typ: d.types[0], notNull: true, indexed: true},
			{name: "n", domain: g.integer, typ: "int", optional: true},
		}}
		t.base = t
		t.primary = []*column{t.id()}
		t.unique = [][]*column{t.primary, {t.k(), t.id()}}
		g.tables = append(g.tables, t)
	}
	for i := 1; i < relatedTables; i++ {
		g.addKey(i, g.shape.IntN(i))
	}
	for range g.between(1, 3) { // these can be self-references, and close cycles
		child := g.shape.IntN(relatedTables)
		g.addKey(child, pick(g.shape, child, g.shape.IntN(relatedTables), g.shape.IntN(relatedTables)))
	}
	g.createRelatedTables()
	return g
}

// addKey adds a foreign key between the tables with two indexes, unless it would break a rule.
func (g *Generator) addKey(child, parent int) {
	key := &foreignKey{child: g.tables[child], parent: g.tables[parent], refersBack: parent >= child}
	actions := []string{cascade, cascade, cascade, "RESTRICT", "NO ACTION", "", setNull, setNull}
	k := key.child.k()
	isTaken := slices.ContainsFunc(g.keys, func(o *foreignKey) bool { return o.columns[0] == k })
	mayUseK := k.domain == g.integer && !isTaken && !key.refersBack
	var added []*column
	if mayUseK && g.chance(35) {
		// The column can have children of its own, so that updates cascade through several tables.
		key.columns = []*column{k}
		actions = filter(actions, func(action string) bool { return action != setNull })
	} else {
		referred := []*column{key.parent.id()}
		// MySQL 9.7 takes a row for its own parent if the first column of such a key matches.
		mayBeComposite := g.mariaDB || child != parent
		if g.chance(35) && mayBeComposite {
			referred = []*column{key.parent.k(), key.parent.id()}
		}
		for _, c := range referred {
			name := fmt.Sprintf("r%d_%s", len(g.keys)+1, c.name)
			added = append(added, &column{name: name, domain: c.domain, typ: c.typ, optional: true, indexed: true})
		}
		key.columns = added
	}
	key.onUpdate = g.oneOf(actions...)
	for _, key.onDelete = range some(g.shape, len(actions), actions) {
		if keys := append(slices.Clone(g.keys), key); g.deletesInAnyOrder(keys) {
			g.keys = keys
			key.child.columns = append(key.child.columns, added...)
			return
		}
	}
}

// deletesInAnyOrder reports whether the outcome of deleting a row is the same for any order of
// keys.
func (g *Generator) deletesInAnyOrder(keys []*foreignKey) bool {
	if len(filter(keys, func(k *foreignKey) bool { return k.refersBack && k.onDelete == cascade })) > 1 {
		return false
	}
	for _, root := range g.tables {
		reached := deletedWith(root, keys)
		for _, key := range keys {
			restricts := key.onDelete != cascade && key.onDelete != setNull
			losesParents := key.parent == root || slices.Contains(reached, key.parent)
			if restricts && losesParents && slices.Contains(reached, key.child) {
				return false
			}
		}
	}
	return true
}

// deletedWith returns the tables from which a cascade can delete rows if it starts in root.
func deletedWith(root *table, keys []*foreignKey) (reached []*table) {
	for next := []*table{root}; len(next) > 0; next = next[1:] {
		for _, key := range keys {
			cascades := key.parent == next[0] && key.onDelete == cascade
			if cascades && !slices.Contains(reached, key.child) {
				reached = append(reached, key.child)
				next = append(next, key.child)
			}
		}
	}
	return reached
}

func (g *Generator) keysOf(child *table) []*foreignKey {
	return filter(g.keys, func(key *foreignKey) bool { return key.child == child })
}

func (g *Generator) createRelatedTables() {
	var later []*foreignKey
	for _, t := range g.tables {
		var lines []string
		for _, c := range t.columns {
			if c.notNull {
				lines = append(lines, c.name+" "+c.typ+" NOT NULL")
			} else {
				lines = append(lines, c.name+" "+c.typ)
			}
		}
		lines = append(lines, "PRIMARY KEY (id)", "UNIQUE KEY ("+t.k().name+", id)")
		for _, key := range g.keysOf(t) {
			if key.refersBack && key.parent != t {
				later = append(later, key)
			} else {
				lines = append(lines, key.sql())
			}
		}
		clause := ""
		if g.chance(85) { // otherwise the vschema has no entry for it
			clause = " " + g.placement(t)
		}
		g.ddl("CREATE TABLE %s (%s)%s", t.name, strings.Join(lines, ", "), clause)
	}
	for _, key := range later {
		g.ddl("ALTER TABLE %s ADD %s", key.child.name, key.sql())
	}
}

func (key *foreignKey) sql() string {
	referred := "id"
	if len(key.columns) > 1 {
		referred = key.parent.k().name + ", id"
	}
	sql := fmt.Sprintf("FOREIGN KEY (%s) REFERENCES %s (%s)", commas(key.columns, columnName), key.parent.name,
		referred)
	if key.onDelete != "" {
		sql += " ON DELETE " + key.onDelete
	}
	if key.onUpdate != "" {
		sql += " ON UPDATE " + key.onUpdate
	}
	return sql
}

// placement returns a random placement, in the comment that the reference server skips.
func (g *Generator) placement(t *table) string {
	k := t.k().name
	choices := []string{"(id)", "(id)", "(id)", "(id)", "(" + k + ")", "(" + k + ", id)", "REFERENCE", "NONE"}
	for _, key := range g.keysOf(t) { // these can put a child on its parent's shard
		choices = append(choices, "("+commas(key.columns, columnName)+")", "("+key.columns[0].name+")")
	}
	return script.Placement + g.oneOf(choices...) + " */"
}

// firstK returns the value of k that fillRelated gives to the row with an ID. An integer is the ID
// of a row in every table.
func firstK(t *table, id int) string { return t.k().values[id%3] }

// reference returns values for a key's columns that refer to the row with an ID, as it was filled.
func (key *foreignKey) reference(id int) []string {
	if len(key.columns) == 1 {
		return []string{fmt.Sprint(id)}
	}
	return []string{firstK(key.parent, id), fmt.Sprint(id)}
}

// fillRelated returns statements that fill all tables and violate no key.
func (g *Generator) fillRelated() (statements []string) {
	var updates []string
	for _, t := range g.tables {
		rows := make([]string, filledRows)
		for i := range rows {
			values := map[*column]string{t.id(): fmt.Sprint(i + 1), t.n(): g.literal(t.n())}
			for _, key := range g.keysOf(t) {
				if key.refersBack || g.chance(30) { // parents without children can be deleted
					continue
				}
				for j, value := range key.reference(g.between(1, filledRows)) {
					values[key.columns[j]] = value
				}
			}
			values[t.k()] = firstK(t, i+1)
			rows[i] = "(" + commas(t.columns, func(c *column) string { return cmp.Or(values[c], "NULL") }) + ")"
		}
		statements = append(statements, "INSERT INTO "+t.name+" VALUES "+reducibleList(rows))
		for _, key := range filter(g.keysOf(t), func(key *foreignKey) bool { return key.refersBack }) {
			for _, id := range some(g.shape, 5, []int{1, 2, 3, 4, 5, 6, 7, 8}) {
				set := assignments(key.columns, key.reference(g.between(1, filledRows)))
				updates = append(updates, fmt.Sprintf("UPDATE %s SET %s WHERE id = %d", t.name, set, id))
			}
		}
	}
	return append(statements, updates...)
}

func assignments(columns []*column, values []string) string {
	return commas(columns, func(c *column) string { return c.name + " = " + values[slices.Index(columns, c)] })
}

// anyID returns the ID of a row that usually exists.
func (g *Generator) anyID() int { return 1 + g.values.IntN(filledRows+2) }

// anyReference returns values for a key's columns. Some have no parent, or need none.
func (g *Generator) anyReference(key *foreignKey) []string {
	id := g.anyID()
	values := key.reference(id)
	first := key.columns[0]
	switch n := g.values.IntN(100); {
	case n < 25 && !first.notNull:
		values[g.values.IntN(len(values))] = "NULL"
	case n < 40 && first.kind == text && g.variants: // the collation decides whether it has a parent
		values[0] = strings.ToUpper(values[0])
	}
	for i, value := range values {
		values[i] = script.Parameter(value)
	}
	return values
}

// relatedStatement returns one statement, which is usually a write.
func (g *Generator) relatedStatement() string {
	t := pick(g.shape, g.tables...)
	prefix := g.maybe(25, script.Prepared)
	switch n := g.shape.IntN(100); {
	case n < 10:
		// Rollbacks also keep the cascades from emptying the tables.
		return g.oneOf("BEGIN", "BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "ROLLBACK", "ROLLBACK")
	case n < 18 && g.moves:
		return "ALTER TABLE " + t.name + " " + g.placement(t)
	case n < 40:
		return g.statement(0)
	case n < 64:
		return prefix + g.insertRelated(t)
	case n < 88:
		return prefix + g.updateRelated(t)
	}
	// An index scan skips the rows that a cascade has deleted, whereas a sort counts them toward
	// the limit.
	isInCycle := slices.Contains(deletedWith(t, g.keys), t)
	return prefix + "DELETE " + g.maybeIgnore(t) + "FROM " + t.name + g.selectRelated(!isInCycle)
}

// maybeIgnore returns the modifier of an UPDATE or DELETE of t, which can be empty.
func (g *Generator) maybeIgnore(t *table) string {
	// If IGNORE hides an error within a cascade, MySQL 9.7 keeps a part of it and leaves orphans.
	acts := func(action string) bool { return action == cascade || action == setNull }
	startsCascade := slices.ContainsFunc(g.keys, func(key *foreignKey) bool {
		return key.parent == t && (acts(key.onDelete) || acts(key.onUpdate))
	})
	if startsCascade && !g.mariaDB {
		return ""
	}
	return g.maybe(15, "IGNORE ")
}

// selectRelated returns the clauses that select and order the rows of an UPDATE or DELETE.
func (g *Generator) selectRelated(mayLimit bool) string {
	id := func() string { return script.Parameter(fmt.Sprint(g.anyID())) }
	if g.chance(55) {
		return " WHERE id = " + id()
	}
	where := g.oneOf("id IN ("+id()+", "+id()+", "+id()+")", "id > 3 + "+id(), "id MOD 4 = "+g.count(4), "n > "+id())
	// After a sort, MySQL silently ends a DELETE at the first row that a cascade has removed. A
	// range makes it scan the index instead.
	if !mayLimit {
		where += " AND id > -1000"
	}
	sql := " WHERE " + where + " ORDER BY id" + g.maybe(40, " DESC")
	if mayLimit {
		sql += g.maybe(30, " LIMIT "+g.count(4))
	}
	return sql
}

func (g *Generator) insertRelated(t *table) string {
	rows := make([]string, pick(g.shape, 1, 1, 2, 3))
	for i := range rows {
		id := 1 + g.values.IntN(2*filledRows)
		values := map[*column]string{
			t.id(): script.Parameter(fmt.Sprint(id)), t.k(): script.Parameter(firstK(t, id)), t.n(): g.literal(t.n()),
		}
		for _, key := range g.keysOf(t) {
			for j, value := range g.anyReference(key) {
				values[key.columns[j]] = value
			}
		}
		rows[i] = "(" + commas(t.columns, func(c *column) string { return values[c] }) + ")"
	}
	into := " INTO " + t.name + " VALUES " + reducibleList(rows)
	switch n := g.shape.IntN(100); {
	case n < 45:
		return "INSERT" + into
	case n < 65:
		return "INSERT IGNORE" + into
	case n < 80:
		return "REPLACE" + into + " " + script.AnyViolation
	}
	// It never assigns NULL, for which a server can miscount an unchanged row.
	set := "n = COALESCE(n, 0) + 1"
	if keys := g.keysOf(t); len(keys) > 0 && g.chance(60) {
		key := pick(g.shape, keys...)
		set = assignments(key.columns, key.reference(g.anyID()))
	}
	return "INSERT" + into + " ON DUPLICATE KEY UPDATE " + set + " " + script.AnyViolation
}

// updateRelated changes either the columns that children refer to, or one key of the table. MySQL
// 9.6 and later refuse a row that changes its ID and refers to the new one.
func (g *Generator) updateRelated(t *table) string {
	var set string
	switch keys, n := g.keysOf(t), g.shape.IntN(100); {
	case n < 35:
		set = "id = " + g.oneOf("id + 1", "id + 8", script.Parameter(fmt.Sprint(g.anyID()+3)))
	case n < 50:
		set = t.k().name + " = " + script.Parameter(firstK(t, g.anyID()))
	case n < 90 && len(keys) > 0:
		key := pick(g.shape, keys...)
		set = assignments(key.columns, g.anyReference(key)) + g.maybe(30, ", n = 5")
	default:
		set = "n = " + script.Parameter(g.literal(t.n()))
	}
	return "UPDATE " + g.maybeIgnore(t) + t.name + " SET " + set + g.selectRelated(true) + " " +
		script.AnyViolation
}

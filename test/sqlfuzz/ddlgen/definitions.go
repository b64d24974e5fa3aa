package ddlgen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// placement returns a clause for a new table, which the reference server skips.
func (g *Generator) placement(t Table) string {
	if t.Database != script.Sharded || g.chance(30) {
		return ""
	}
	return " " + script.Placement + g.pick("(id)", "(id)", "(id)", "REFERENCE") + " */"
}

func (g *Generator) columnType() string {
	return g.pick("INT", "INT", "BIGINT", "TINYINT", "VARCHAR(9)", "VARCHAR(2)", "DECIMAL(6,2)", "DECIMAL(3,1)")
}

// create returns the start of a CREATE TABLE, up to the name.
func (g *Generator) create(t Table, temporary bool) string {
	replaces := g.mariaDB && g.chance(25)
	text := "CREATE "
	if replaces {
		text += "OR REPLACE "
	}
	if temporary {
		text += "TEMPORARY "
	}
	text += "TABLE "
	if !replaces {
		text += g.maybe(20, "IF NOT EXISTS ")
	}
	return text + g.name(t)
}

func (g *Generator) createTable() string {
	if g.chance(35) {
		// A temporary table often hides a permanent one.
		t := g.anyTable()
		return g.sequence(g.create(t, true)+" (id INT PRIMARY KEY, k INT)",
			"INSERT INTO "+t.String()+" (id) VALUES (1), (4) "+script.AnyViolation)
	}
	t := g.fresh()
	if g.chance(25) {
		return g.create(t, false) + " LIKE " + g.name(g.existing()) + g.markIfTaken(t)
	}
	elements := []string{"id INT PRIMARY KEY", "k INT" + g.maybe(20, " DEFAULT 4"), "s " + g.columnType()}
	if g.chance(25) {
		elements = append(elements, "UNIQUE KEY uk (k)")
	}
	if g.chance(30) {
		elements = append(elements, g.foreignKey("k"))
	}
	return g.create(t, false) + " (" + strings.Join(elements, ", ") + ")" + g.placement(t)
}

func (g *Generator) foreignKey(column string) string {
	g.mayHaveParents = true
	return fmt.Sprintf("%sFOREIGN KEY (%s) REFERENCES %s (id)%s", g.maybe(50, "CONSTRAINT "+g.pick("fk1 ", "fk2 ")),
		column, g.existing(), g.pick("", " ON DELETE CASCADE", " ON DELETE SET NULL"))
}

func (g *Generator) createFromQuery() string {
	t, from, other := g.fresh(), g.existing(), g.existing()
	// On MariaDB, the rows of such a temporary table survive a rollback, and an error at one of
	// them silently rolls the transaction back.
	isInTransaction := slices.Contains(g.planned, "COMMIT") || slices.Contains(g.planned, "ROLLBACK")
	temporary := g.chance(25) && !(g.mariaDB && isInTransaction)
	list := "a.id, " + g.pick("a."+g.column(from)+" AS k", "a."+g.column(from)+" + 1 AS k", "10 DIV (a.id - 4) AS k") +
		g.maybe(40, ", "+g.columnValue()+" AS s")
	query := "SELECT " + list + " FROM " + g.name(from) + " AS a"
	switch g.random.IntN(4) {
	case 0:
		query += " JOIN " + g.name(other) + " AS b ON b.id = a.id"
	case 1:
		query = "WITH found AS (" + query + ") SELECT * FROM found"
	}
	placement := ""
	if !temporary {
		placement = g.placement(t)
	}
	return g.create(t, temporary) + " (PRIMARY KEY (id))" + placement + " AS " + query + g.markIfTaken(t)
}

// markIfTaken returns the mark for a statement that creates t from another table, if it has two
// faults when that table is missing. A gateway looks at the source first, and MariaDB at the name.
func (g *Generator) markIfTaken(t Table) string {
	if g.state.Columns[t] == nil {
		return ""
	}
	return " " + script.AnyViolation
}

func (g *Generator) alterTable() string { return g.alter(g.existing()) }

func (g *Generator) alter(t Table) string {
	column, added := g.column(t), g.pick("k", "s", "c1", "c1", "c2", "c2")
	if g.chance(10) {
		return fmt.Sprintf("CREATE %sINDEX %s ON %s (%s)",
			g.maybe(50, "UNIQUE "), g.pick("i1", "uk"), g.name(t), column)
	}
	// MariaDB lets CREATE TABLE ... SELECT read a virtual column that divides by zero. A gateway
	// that gathers the rows reports the error.
	faultyKind := g.pick("VIRTUAL", "STORED")
	if g.mariaDB {
		faultyKind = "STORED"
	}
	clause := func() string {
		return g.pick(
			"ADD "+added+" "+g.columnType()+g.maybe(50, " DEFAULT 3")+g.maybe(20, " FIRST"),
			"ADD "+added+" INT AS (10 DIV (id - 4)) "+faultyKind,
			"ADD "+added+" INT AS (id + 1) "+g.pick("VIRTUAL", "STORED"),
			"DROP COLUMN "+column,
			"RENAME COLUMN "+column+" TO "+added,
			"MODIFY "+column+" "+g.columnType()+g.maybe(25, " NOT NULL"),
			"ALTER "+column+" SET DEFAULT "+g.key(),
			"ADD INDEX i1 ("+column+")",
			"ADD UNIQUE KEY uk ("+column+")",
			"DROP INDEX "+g.pick("i1", "uk"),
			"ADD CONSTRAINT "+g.pick("c1", "c2")+" CHECK ("+g.pick("id <> 6", "id < 100")+")",
			"ADD "+g.foreignKey(column),
			"DROP FOREIGN KEY "+g.pick("fk1", "fk2"),
			"RENAME TO "+g.name(g.fresh()))
	}
	text := "ALTER TABLE " + g.name(t) + " " + clause()
	if g.chance(15) {
		text += ", " + clause()
	}
	return text + " " + script.AnyViolation
}

func (g *Generator) dropTable() string {
	names, ifExists := g.name(g.existing()), g.maybe(40, "IF EXISTS ")
	// If one table is a parent, MariaDB drops the others before it fails. A gateway may drop none.
	mayDropPart := g.mariaDB && g.mayHaveParents
	if g.chance(35) && !mayDropPart {
		names += ", " + g.name(g.anyTable())
		// If one table is missing, MariaDB drops the others. A gateway drops none, as MySQL does.
		if g.mariaDB {
			ifExists = "IF EXISTS "
		}
	}
	return "DROP " + g.maybe(15, "TEMPORARY ") + "TABLE " + ifExists + names
}

func (g *Generator) truncate() string { return "TRUNCATE " + g.name(g.existing()) }

func (g *Generator) rename() string {
	from, to := g.existing(), g.fresh()
	if g.chance(70) {
		to.Database = from.Database
	}
	text := "RENAME TABLE " + g.name(from) + " TO " + g.name(to)
	switch g.random.IntN(4) {
	case 0: // another table takes the name
		text += ", " + g.name(g.existing()) + " TO " + g.name(from)
	case 1: // after a temporary table, the name means the permanent one
		text += ", " + g.name(from) + " TO " + g.name(Table{from.Database, g.fresh().Name})
	}
	return text
}

func (g *Generator) view() string {
	t := g.existing()
	view := Table{t.Database, viewName}
	if g.chance(25) {
		return "DROP VIEW " + g.maybe(50, "IF EXISTS ") + g.name(view)
	}
	text := fmt.Sprintf("CREATE %sVIEW %s AS SELECT id, %s FROM %s WHERE id > 1",
		g.maybe(70, "OR REPLACE "), g.name(view), g.column(t), g.name(t))
	// The statement is not allowed under LOCK TABLES, and its table may not be locked either.
	if isLocked := slices.Contains(g.planned, "UNLOCK TABLES"); isLocked {
		text += " " + script.AnyViolation
	}
	return text
}

func (g *Generator) trigger() string {
	t := g.existing()
	trigger := g.name(Table{t.Database, g.pick("tr1", "tr2")})
	if g.chance(20) {
		return "DROP TRIGGER " + g.maybe(50, "IF EXISTS ") + trigger
	}
	return fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW SET NEW.%s = NEW.id + 10",
		trigger, g.pick("INSERT", "UPDATE"), g.name(t), g.column(t))
}

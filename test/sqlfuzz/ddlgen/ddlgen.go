// Package ddlgen generates scripts that change schemas and session state: DDL, temporary tables,
// variables, transactions, table locks and several databases, with writes that fill the tables.
//
// Package gen knows its schema, because it never changes. Here most statements can fail, so the
// generator is told which tables exist before each statement. It takes all names from a few small
// sets. Statements therefore often meet a name that is taken, hidden by a temporary table, or gone.
//
// The answer to each statement is determined. Every table has the primary key id, and a write whose
// outcome depends on the order of rows has an ORDER BY.
package ddlgen

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// The databases of a script besides script.Sharded. A script starts with Side and without Scratch.
const (
	Side    = "side"
	Scratch = "scratch"
)

// Variables is a query for the user variables that scripts assign.
const Variables = "SELECT @n, @v, @w"

// Table is a table or a view.
type Table struct{ Database, Name string }

func (t Table) String() string { return t.Database + "." + t.Name }

// Databases returns every database that a script can name.
func Databases() []string { return []string{script.Sharded, Side, Scratch} }

// Tables returns every table and view that a script can name.
func Tables() (all []Table) {
	for _, database := range Databases() {
		for _, name := range append(tableNames(), viewName) {
			all = append(all, Table{database, name})
		}
	}
	return all
}

const viewName = "view1"

func tableNames() []string { return []string{"t1", "t2", "t3", "t4"} }

// State is what the session sees on the reference server.
type State struct {
	// Database is the default database, or "" if there is none.
	Database string
	// Columns has the column names of each table and view, temporary ones included.
	Columns map[Table][]string
}

// Generator produces one script.
type Generator struct {
	random  *rand.Rand
	mariaDB bool
	state   State
	// planned holds the remaining statements of a sequence, such as LOCK TABLES to UNLOCK TABLES.
	// An empty one stands for a random statement.
	planned []string
	// typed has the user variables to which the script has assigned a literal other than NULL.
	typed []string
	// mayHaveParents is true once a statement has had a foreign key.
	mayHaveParents bool
}

// New returns a generator whose script starts by creating and filling some tables.
func New(random *rand.Rand, mariaDB bool) *Generator {
	g := &Generator{random: random, mariaDB: mariaDB, state: State{Database: script.Sharded}}
	for _, t := range []Table{{script.Sharded, "t1"}, {script.Sharded, "t2"}, {Side, "t1"}} {
		g.planned = append(g.planned,
			"CREATE TABLE "+t.String()+" (id INT PRIMARY KEY, k INT, s VARCHAR(9))"+g.placement(t),
			"INSERT INTO "+t.String()+" VALUES (1, 4, 'one'), (2, 1, '02'), (4, 0, '4'), (6, 300, NULL)")
	}
	return g
}

// Next returns the next statement, in the syntax of package script.
func (g *Generator) Next(state State) string {
	g.state = state
	if len(g.planned) > 0 {
		next := g.planned[0]
		g.planned = g.planned[1:]
		if next != "" {
			return next
		}
	}
	kinds := []struct {
		weight   int
		generate func() string
	}{
		{8, g.createTable}, {8, g.createFromQuery}, {16, g.alterTable}, {6, g.dropTable}, {3, g.truncate},
		{5, g.rename}, {3, g.view}, {4, g.trigger},
		{12, g.insert}, {8, g.update}, {3, g.deleteRows}, {3, g.query},
		{5, g.assign}, {3, g.execute}, {5, g.transaction}, {3, g.lockTables}, {4, g.database},
	}
	total := 0
	for _, kind := range kinds {
		total += kind.weight
	}
	draw := g.random.IntN(total)
	for _, kind := range kinds {
		draw -= kind.weight
		if draw < 0 {
			return kind.generate()
		}
	}
	panic("the weights do not add up")
}

// sequence returns the first statement, and plans the others before those that are already planned.
func (g *Generator) sequence(statements ...string) string {
	g.planned = slices.Concat(statements[1:], g.planned)
	return statements[0]
}

func (g *Generator) chance(percent int) bool { return g.random.IntN(100) < percent }

func (g *Generator) pick(choices ...string) string { return choices[g.random.IntN(len(choices))] }

// maybe returns text with the given chance, and otherwise "".
func (g *Generator) maybe(percent int, text string) string {
	if g.chance(percent) {
		return text
	}
	return ""
}

// anyTable returns a table name that may or may not be taken.
func (g *Generator) anyTable() Table {
	database := g.pick(script.Sharded, script.Sharded, script.Sharded, Side)
	if g.state.Database == Scratch && g.chance(50) {
		database = Scratch
	}
	return Table{database, g.pick(tableNames()...)}
}

// table usually returns a table that exists if exists is true, and a free name otherwise.
func (g *Generator) table(exists bool) Table {
	t := g.anyTable()
	for attempt := 0; attempt < 8 && (g.state.Columns[t] != nil) != exists; attempt++ {
		t = g.anyTable()
	}
	return t
}

func (g *Generator) existing() Table { return g.table(!g.chance(5)) }

// fresh returns the name for a new table.
func (g *Generator) fresh() Table { return g.table(g.chance(20)) }

// name returns t as a statement spells it. A session without a database must get an error for an
// unqualified name, so it uses some.
func (g *Generator) name(t Table) string {
	mayOmitDatabase := t.Database == g.state.Database || g.state.Database == ""
	if mayOmitDatabase && g.chance(70) {
		return t.Name
	}
	return t.String()
}

// column returns a column of t other than id, or a likely name if it has none.
func (g *Generator) column(t Table) string {
	columns := slices.DeleteFunc(slices.Clone(g.state.Columns[t]), func(name string) bool { return name == "id" })
	if len(columns) == 0 {
		return "k"
	}
	return g.pick(columns...)
}

// key returns an ID. With two shards, 4 and 6 are on one and the others on the other.
func (g *Generator) key() string { return g.pick("1", "2", "3", "4", "4", "5", "6", "6") }

func (g *Generator) literal() string {
	return g.pick(g.key(), g.key(), g.key(), "0", "300", "2.25", "'7'", "NULL")
}

func (g *Generator) value() string {
	if g.chance(20) {
		return g.pick("@v", "@w")
	}
	return g.literal()
}

func (g *Generator) insert() string {
	t := g.existing()
	verb := g.pick("INSERT", "INSERT", "INSERT IGNORE", "REPLACE")
	if g.chance(25) {
		from := g.existing()
		return fmt.Sprintf("%s INTO %s (id, %s) SELECT id + %s, %s FROM %s ORDER BY id %s",
			verb, g.name(t), g.column(t), g.key(), g.column(from), g.name(from), script.AnyViolation)
	}
	var rows []string
	for range 1 + g.random.IntN(3) {
		rows = append(rows, fmt.Sprintf("(%d, %s)", 1+g.random.IntN(12), g.value()))
	}
	return fmt.Sprintf("%s INTO %s (id, %s) VALUES %s %s",
		verb, g.name(t), g.column(t), strings.Join(rows, ", "), script.AnyViolation)
}

func (g *Generator) update() string {
	t := g.existing()
	if g.chance(25) {
		// Each alias matches one row, so the order of the assignments does not matter.
		other := g.existing()
		return fmt.Sprintf("UPDATE %s AS a JOIN %s AS b ON b.id = a.id + 2 SET a.%s = %s, b.%s = %s WHERE a.id = %s %s",
			g.name(t), g.name(other), g.column(t), g.literal(), g.column(other), g.literal(), g.key(),
			script.AnyViolation)
	}
	where := g.pick("id = "+g.key(), "id > "+g.key()+" ORDER BY id")
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s %s",
		g.name(g.updatable(t)), g.column(t), g.value(), where, script.AnyViolation)
}

// updatable sometimes replaces t with its database's view.
func (g *Generator) updatable(t Table) Table {
	if view := (Table{t.Database, viewName}); g.state.Columns[view] != nil && g.chance(30) {
		return view
	}
	return t
}

func (g *Generator) deleteRows() string {
	return fmt.Sprintf("DELETE FROM %s WHERE id %s %s ORDER BY id", g.name(g.existing()), g.pick("=", ">"), g.key())
}

func (g *Generator) query() string {
	a, b := g.updatable(g.existing()), g.existing()
	return fmt.Sprintf("%sSELECT a.*, b.id AS other FROM %s AS a LEFT JOIN %s AS b ON b.id = a.id + 2",
		g.maybe(40, script.Prepared), g.name(a), g.name(b))
}

// assign sets a user variable. Their types differ, because a statement must not lose them.
func (g *Generator) assign() string {
	variable := g.pick("@v", "@w")
	t := g.existing()
	literal := g.pick("1.5", "'ab'", "'12'", "3", "1e0", "NULL", "x'34'", "DATE'2020-02-29'")
	setsLiteral := "SET " + variable + " = " + literal
	statement := g.pick(setsLiteral,
		"SET "+variable+" = (SELECT COUNT(*) FROM "+g.name(t)+")",
		"SELECT "+g.column(t)+" INTO "+variable+" FROM "+g.name(t)+" WHERE id = "+g.key())
	if statement == setsLiteral && literal != "NULL" {
		g.typed = append(g.typed, variable)
	}
	return statement
}

// columnValue returns an expression from which CREATE TABLE ... SELECT derives a column.
func (g *Generator) columnValue() string {
	value := g.pick("@v", "@w", "'text'", "1.5", "NULL")
	// On MySQL, the type of a variable that was never assigned depends on whether the binlog is on,
	// and on whether the plan of an earlier write has evaluated it.
	if isVariable := value[0] == '@'; isVariable && !g.mariaDB && !slices.Contains(g.typed, value) {
		return "NULL"
	}
	return value
}

func (g *Generator) execute() string {
	t := g.existing()
	if g.chance(50) {
		return g.sequence("SET @n = "+g.pick("0", "1", "2", "-1"),
			"PREPARE p FROM 'DELETE FROM "+g.name(t)+" ORDER BY id LIMIT ?'",
			"EXECUTE p USING @n", "DEALLOCATE PREPARE p")
	}
	// A statement in between can change the table or the default database.
	return g.sequence("PREPARE q FROM 'UPDATE "+g.name(t)+" SET "+g.column(t)+" = ? WHERE id = "+g.key()+"'",
		"", "EXECUTE q USING @v "+script.AnyViolation)
}

func (g *Generator) transaction() string {
	end := g.pick("COMMIT", "ROLLBACK", "ROLLBACK")
	switch g.random.IntN(4) {
	case 0:
		return g.sequence("SET autocommit = 0", g.insert(), "", "", end, "SET autocommit = 1")
	case 1:
		return g.sequence("BEGIN", g.insert(), "SAVEPOINT here", g.update(), "", "ROLLBACK TO here", end)
	case 2:
		return g.sequence("SET foreign_key_checks = 0", g.dropTable(), "", "SET foreign_key_checks = 1")
	}
	return g.sequence("BEGIN", g.insert(), "", "", end)
}

func (g *Generator) lockTables() string {
	t, other := g.existing(), g.existing()
	lock := "LOCK TABLES " + t.String() + " WRITE"
	if other != t && g.chance(50) {
		lock += ", " + other.String() + g.pick(" READ", " WRITE")
	}
	change := g.pick("DROP TABLE "+t.String(), "TRUNCATE "+t.String(), g.alter(t), "DELETE FROM "+t.String(), "")
	if g.chance(50) {
		return g.sequence(lock, change, "", "UNLOCK TABLES")
	}
	// UNLOCK TABLES commits only if the session still has a lock.
	return g.sequence(lock, change, "SET autocommit = 0", "DELETE FROM "+other.String()+" WHERE id > 1 ORDER BY id",
		"UNLOCK TABLES", "ROLLBACK", "SET autocommit = 1")
}

func (g *Generator) database() string {
	switch g.random.IntN(4) {
	case 0:
		return g.sequence("CREATE DATABASE "+g.maybe(50, "IF NOT EXISTS ")+Scratch+" CHARACTER SET utf8mb4",
			"USE "+Scratch, g.createTable(), "", "")
	case 1:
		// A gateway refuses to use a temporary table that has outlived its database.
		var names []string
		for _, t := range Tables() {
			if t.Database == Scratch {
				names = append(names, t.String())
			}
		}
		// This leaves the session without a database.
		return g.sequence("CREATE DATABASE IF NOT EXISTS "+Scratch+" CHARACTER SET utf8mb4", "USE "+Scratch,
			"DROP TEMPORARY TABLE IF EXISTS "+strings.Join(names, ", "),
			"DROP DATABASE "+Scratch, "", "", "USE "+script.Sharded)
	}
	return "USE " + g.pick(script.Sharded, script.Sharded, Side)
}

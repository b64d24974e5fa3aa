// Package gen generates random schemas, data and statements whose answers SQL determines.
//
// The generator follows these rules, so that a comparison needs no tolerance:
//
//   - Every ORDER BY is total, and every LIMIT has one.
//   - If equal strings can differ in spelling, no query returns one as the representative of
//     others.
//   - Floating-point values that are added are multiples of a power of two.
//   - No expression fails for only some rows, because the order of evaluation is unspecified.
//   - A write that depends on the order of rows has an ORDER BY.
//   - No AUTO_INCREMENT value is generated after a statement that may leave a gap, or in one
//     that may leave gaps between its own rows.
//
// Foreign keys need further rules, which foreignkeys.go lists, and so do the scripts of Concurrent.
package gen

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// Generator produces scripts for one schema.
type Generator struct {
	// shape makes all choices except literals, which come from values. Repeating a shape with other
	// literals tests the reuse of plans.
	shape, values *rand.Rand
	mariaDB       bool
	schema        script.Script
	domains       []*domain
	integer       *domain
	tables        []*table      // including views
	keys          []*foreignKey // only NewRelated creates any
	moves         bool          // scripts change the placement of tables
	application   bool          // see NewApplication
	reports       bool          // see NewReports

	variants bool            // the data has strings that are equal but spelled differently
	large    bool            // tables can have too many rows for the grammar's joins; see fillLarge
	gaps     map[*table]bool // the next AUTO_INCREMENT value is unspecified
	// hasBegun is true once the script has opened a transaction. COMMIT does not reset it, because
	// shrinking can remove that.
	hasBegun bool

	reading bool     // the current statement is a query
	negated bool     // the current condition is inside NOT
	names   int      // aliases in the current statement
	budget  int      // further tables that the statement may use
	ctes    []*table // visible common table expressions
	hidden  []*table // tables that subqueries must not read
}

// New returns a generator with a random schema.
func New(r *rand.Rand, mariaDB bool, shards int) *Generator {
	g := &Generator{shape: r, values: r, mariaDB: mariaDB, schema: script.Script{Shards: shards}}
	g.createSchema()
	return g
}

// Script returns statements that fill the tables, followed by n random statements.
func (g *Generator) Script(n int) script.Script {
	s := g.schema
	g.variants, g.gaps = g.chance(35), map[*table]bool{}
	g.hasBegun = false
	if g.keys != nil {
		s.Statements = g.fillRelated()
	} else {
		for _, t := range g.tables {
			if t.stored() && g.chance(97) {
				s.Statements = append(s.Statements, g.fill(t))
			}
		}
	}
	g.large = g.application && g.chance(50)
	if g.large {
		s.Statements = append(s.Statements, g.fillLarge()...)
	}
	writes, seed := pick(g.shape, 0, 15, 30, 60), g.values.Uint64()

	for range n {
		if g.values.IntN(100) >= 15 {
			seed = g.values.Uint64()
		}
		g.shape = rand.New(rand.NewPCG(seed, 0))
		switch {
		case g.keys != nil:
			s.Statements = append(s.Statements, g.relatedStatement())
		case g.application:
			s.Statements = append(s.Statements, g.applicationStatements(writes)...)
		default:
			s.Statements = append(s.Statements, g.statement(writes))
		}
	}
	return s
}

func (g *Generator) statement(writes int) string {
	g.names, g.budget, g.ctes, g.hidden = 0, pick(g.shape, 1, 2, 2, 3, 3, 4, 5), nil, nil
	g.reading = false
	prefix := g.maybe(25, script.Prepared)
	switch {
	case g.chance(2 + writes/5):
		control := g.oneOf("BEGIN", "BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "ROLLBACK", "SAVEPOINT p", "SAVEPOINT p",
			"ROLLBACK TO p", "SET autocommit = 0", "SET autocommit = 1")
		g.hasBegun = g.hasBegun || control == "BEGIN" || control == "SET autocommit = 0"
		return control
	case g.chance(1):
		return "SET " + g.oneOf("time_zone = '+05:30'", "time_zone = '-08:00'", "sql_mode = ''", "sql_mode = DEFAULT",
			"div_precision_increment = 6", "character_set_results = latin1", "character_set_results = NULL")
	case g.chance(writes/10) && len(g.gaps) == 0: // it is undefined after a failed INSERT
		return prefix + "SELECT LAST_INSERT_ID()"
	case g.chance(writes):
		return prefix + g.write()
	case g.chance(2):
		return prefix + g.invalid()
	}
	g.reading = true
	if g.reports && g.chance(55) {
		return prefix + g.report()
	}
	if g.chance(20) {
		return prefix + g.fromTemplate(templates)
	}
	return prefix + g.topQuery()
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// some returns up to n elements of list in a random order.
func some[T any](r *rand.Rand, n int, list []T) []T {
	list = slices.Clone(list)
	r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(n, len(list))]
}

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(x T) bool { return !keep(x) })
}

// commas formats the elements of list and separates them with commas.
func commas[T any](list []T, format func(T) string) string {
	parts := make([]string, len(list))
	for i, x := range list {
		parts[i] = format(x)
	}
	return strings.Join(parts, ", ")
}

// reducibleList joins items with commas, so that the shrinker can drop either half.
func reducibleList(items []string) string {
	if len(items) == 1 {
		return items[0]
	}
	left, right := reducibleList(items[:len(items)/2]), reducibleList(items[len(items)/2:])
	return script.Reducible(script.Optional(left+", ")+right, left)
}

func (g *Generator) chance(percent int) bool { return g.shape.IntN(100) < percent }

func (g *Generator) between(low, high int) int { return low + g.shape.IntN(high-low+1) }

func (g *Generator) oneOf(list ...string) string { return pick(g.shape, list...) }

// maybe returns text, marked as optional, with the given probability.
func (g *Generator) maybe(percent int, text string) string {
	if !g.chance(percent) {
		return ""
	}
	return script.Optional(text)
}

func (g *Generator) name(prefix string) string {
	g.names++
	return fmt.Sprint(prefix, g.names)
}

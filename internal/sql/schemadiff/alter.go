package schemadiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// alteration is the difference between two versions of a table, apart from its foreign keys.
type alteration struct {
	old, next   *table
	mariaDB     bool
	clauses     []string
	destructive []string
	// repartition ends the ALTER TABLE. A server needs a statement of its own for each of before
	// and after.
	repartition   string
	before, after []Change
	// rebuilt has the columns that are dropped and added again.
	rebuilt []string
	// renewed has the indexes of next that are dropped and added again.
	renewed []*element
}

func alter(old, next *table, renewed []*element, mariaDB bool) *alteration {
	a := &alteration{old: old, next: next, renewed: renewed, mariaDB: mariaDB}
	a.columns()
	a.indexes()
	a.constraints()
	a.tableOptions()
	a.partitions()
	return a
}

func (a *alteration) add(format string, args ...any) {
	a.clauses = append(a.clauses, fmt.Sprintf(format, args...))
}

func (a *alteration) warn(format string, args ...any) {
	a.destructive = append(a.destructive, fmt.Sprintf(format, args...))
}

func (a *alteration) columns() {
	for _, was := range a.old.columns {
		switch c := a.next.column(was.name); {
		case c == nil && !was.generated: // a generated column has no data of its own
			a.warn("drops column %s", was.name)
		case c != nil && c.virtual != was.virtual: // a server cannot convert it
			a.rebuilt = append(a.rebuilt, c.name)
			if !was.generated || !c.generated {
				a.warn("replaces the values of column %s", c.name)
			}
		case c != nil:
			continue
		}
		a.add("DROP COLUMN %s", value.Ident(was.name))
	}
	source := func(c *column) *column {
		if slices.Contains(a.rebuilt, c.name) {
			return nil
		}
		return a.old.column(c.name)
	}
	// The columns whose old order is kept need no AFTER. Choosing as many as possible moves the
	// fewest.
	var positions []int
	last := -1 // the last column that exists already; ADD appends the later ones in order
	for i, c := range a.next.columns {
		positions = append(positions, slices.Index(a.old.columns, source(c)))
		if positions[i] >= 0 {
			last = i
		}
	}
	stays := longestAscending(positions)
	for i, c := range a.next.columns {
		was, place := source(c), " FIRST"
		if stays[i] || i > last {
			place = ""
		} else if i > 0 {
			place = " AFTER " + value.Ident(a.next.columns[i-1].name)
		}
		switch {
		case was == nil:
			a.add("ADD COLUMN %s%s", c.text, place)
			continue
		case was.name != c.name: // they differ only in case
			a.add("CHANGE COLUMN %s %s%s", value.Ident(was.name), c.text, place)
		case was.key != c.key || place != "":
			a.add("MODIFY COLUMN %s%s", c.text, place)
		}
		for _, loss := range losses(was, c) {
			a.warn("column %s %s", c.name, loss)
		}
	}
}

// longestAscending marks a longest ascending subsequence of the values that are not negative.
func longestAscending(values []int) []bool {
	length, previous, best := make([]int, len(values)), make([]int, len(values)), -1
	for i, v := range values {
		previous[i] = -1
		if v < 0 {
			continue
		}
		for j := range i {
			if values[j] >= 0 && values[j] < v && length[j] > length[i] {
				length[i], previous[i] = length[j], j
			}
		}
		length[i]++
		if best < 0 || length[i] > length[best] {
			best = i
		}
	}
	marked := make([]bool, len(values))
	for ; best >= 0; best = previous[best] {
		marked[best] = true
	}
	return marked
}

// mustRenew reports whether an index must be dropped and added even if its definition stays.
func (a *alteration) mustRenew(e *element) bool {
	// Dropping a column removes it from its indexes, and adding it again does not put it back.
	isRebuilt := func(name string) bool {
		return slices.ContainsFunc(a.rebuilt, func(column string) bool { return strings.EqualFold(column, name) })
	}
	usesRebuilt := slices.ContainsFunc(e.columns(), isRebuilt)
	for _, part := range e.index().Parts {
		parse.Walk(part.Expr, func(n parse.Node) bool {
			column, ok := n.(*parse.ColumnRef)
			usesRebuilt = usesRebuilt || ok && isRebuilt(column.Name.Name)
			return true
		})
	}
	return usesRebuilt ||
		slices.ContainsFunc(a.renewed, func(x *element) bool { return x.key == e.key })
}

func (a *alteration) indexes() {
	isSame := func(e *element, list []*element) bool {
		other := named(list, e.name)
		return other != nil && other.key == e.key && !a.mustRenew(e)
	}
	add := slices.DeleteFunc(slices.Clone(a.next.indexes), func(e *element) bool { return isSame(e, a.old.indexes) })
	for _, was := range a.old.indexes {
		if isSame(was, a.next.indexes) {
			continue
		}
		now := named(add, was.name)
		renamed := slices.IndexFunc(add, func(e *element) bool {
			return e.key == was.key && named(a.old.indexes, e.name) == nil
		})
		hidden := func(e *element) []parse.Span { return spansOf(e.index().Options, "INVISIBLE", "IGNORED") }
		onlyVisibility := now != nil &&
			a.next.create.key(now.node, hidden(now)...) == a.old.create.key(was.node, hidden(was)...)
		switch {
		case was.name == "PRIMARY":
			a.add("DROP PRIMARY KEY")
		case onlyVisibility && !a.mustRenew(was):
			states := []string{"VISIBLE", "INVISIBLE"}
			if a.mariaDB {
				states = []string{"NOT IGNORED", "IGNORED"}
			}
			if hidden(now) != nil {
				states = states[1:]
			}
			a.add("ALTER INDEX %s %s", value.Ident(was.name), states[0])
			add = slices.DeleteFunc(add, func(e *element) bool { return e == now })
		case now == nil && renamed >= 0 && !a.mustRenew(was):
			a.add("RENAME INDEX %s TO %s", value.Ident(was.name), value.Ident(add[renamed].name))
			add = slices.Delete(add, renamed, renamed+1)
		default:
			a.add("DROP INDEX %s", value.Ident(was.name))
		}
	}
	for _, e := range add {
		a.add("ADD %s", e.text)
	}
}

func dropCheck(e *element, mariaDB bool) string {
	if mariaDB {
		return "DROP CONSTRAINT " + value.Ident(e.name)
	}
	return "DROP CHECK " + value.Ident(e.name)
}

// addConstraint returns the clause that adds e. If the server named e, and another constraint has
// or had that name, the clause takes a free one.
func (t *table) addConstraint(e *element, old, next []*element) string {
	if !generatedName.MatchString(e.name) || named(old, e.name) == nil {
		return "ADD " + e.text
	}
	var definition parse.Span
	switch node := e.node.(type) {
	case *parse.ForeignKeyDef:
		definition = node.Definition
	case *parse.CheckDef:
		definition = node.Definition
	}
	// Each constraint searches its own residue class, so two of them never take the same number.
	stem := strings.TrimRight(e.name, "0123456789")
	for n, step := 1+slices.Index(next, e), len(next); ; n += max(step, 1) {
		if name := fmt.Sprint(stem, n); named(old, name) == nil && named(next, name) == nil {
			return "ADD CONSTRAINT " + value.Ident(name) + " " + t.create.textOf(definition)
		}
	}
}

func (a *alteration) constraints() {
	drop, add := match(a.old.checks, a.next.checks)
	// An online schema change on MySQL adds or removes ddl.CheckMark or a leading underscore.
	add = slices.DeleteFunc(add, func(e *element) bool {
		before := len(drop)
		drop = slices.DeleteFunc(drop, func(o *element) bool {
			differsByUnderscore := o.name == "_"+e.name || "_"+o.name == e.name
			differsByMark := ddl.ClientCheckName(o.name) == ddl.ClientCheckName(e.name)
			wasRenamed := differsByUnderscore || differsByMark
			return !a.mariaDB && o.key == e.key && wasRenamed
		})
		return len(drop) < before
	})
	for _, e := range drop {
		a.add("%s", dropCheck(e, a.mariaDB))
	}
	for _, e := range add {
		a.add("%s", a.next.addConstraint(e, a.old.checks, a.next.checks))
	}
	drop, add = match(a.old.periods, a.next.periods)
	for _, e := range drop {
		a.add("DROP PERIOD FOR %s", a.old.create.textOf(e.node.(*parse.PeriodDef).Name))
	}
	for _, e := range add {
		a.add("ADD %s", e.text)
	}
}

// defaultOption returns the value that removes a table option.
func defaultOption(name string) string {
	switch name {
	case "COMMENT", "CONNECTION", "COMPRESSION", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE_ATTRIBUTE":
		return "''"
	case "KEY_BLOCK_SIZE", "MAX_ROWS", "MIN_ROWS", "AVG_ROW_LENGTH", "CHECKSUM", "DELAY_KEY_WRITE", "AUTOEXTEND_SIZE":
		return "0"
	case "ENCRYPTION":
		return "'N'"
	case "TABLESPACE":
		return "innodb_file_per_table"
	}
	return "DEFAULT"
}

func (a *alteration) tableOptions() {
	differs := func(name string) bool {
		was := named(a.old.options, name)
		now := named(a.next.options, name)
		return (was == nil) != (now == nil) || was != nil && was.key != now.key
	}
	var list []string
	for _, e := range a.next.options {
		// Each of these resets the other, so they are set together.
		isCharset := e.name == "CHARSET" || e.name == "COLLATE"
		charsetDiffers := differs("CHARSET") || differs("COLLATE")
		changed := differs(e.name) || isCharset && charsetDiffers
		switch {
		case e.name == "AUTO_INCREMENT", !changed:
		case e.name == "WITH SYSTEM VERSIONING":
			a.add("ADD SYSTEM VERSIONING")
		default:
			list = append(list, e.text)
			engine := e.option().Value
			if e.name == "ENGINE" && (strings.EqualFold(engine, "BLACKHOLE") || strings.EqualFold(engine, "MEMORY")) {
				a.warn("engine %s does not keep rows", engine)
			}
		}
	}
	for _, e := range a.old.options {
		switch {
		case named(a.next.options, e.name) != nil, e.name == "AUTO_INCREMENT":
		case e.name == "COLLATE": // setting the character set has reset it
		case strings.HasSuffix(e.name, " DIRECTORY"): // ALTER TABLE ignores these
		case e.name == "PAGE_CHECKSUM":
		case e.name == "TABLESPACE" && strings.EqualFold(e.option().Value, defaultOption(e.name)):
		case e.name == "WITH SYSTEM VERSIONING":
			a.add("DROP SYSTEM VERSIONING")
			a.warn("drops the history of the rows")
		default:
			list = append(list, e.name+"="+defaultOption(e.name))
		}
	}
	if list != nil {
		a.add("%s", strings.Join(list, " "))
	}
}

func alterSQL(table string, clauses []string, end string) string {
	if len(clauses) <= 1 && !strings.Contains(end, "\n") {
		return "ALTER TABLE " + value.Ident(table) + " " +
			strings.TrimSpace(strings.Join(clauses, "")+" "+end)
	}
	return "ALTER TABLE " + value.Ident(table) + "\n  " + strings.TrimSpace(strings.Join(clauses, ",\n  ")+"\n  "+end)
}

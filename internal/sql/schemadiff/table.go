package schemadiff

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// table is the output of SHOW CREATE TABLE in parts.
type table struct {
	*object
	columns                               []*column
	indexes, foreignKeys, checks, periods []*element
	options                               []*element // named by their upper-case keywords
	partitioning                          words
}

// element is a named part of a table.
type element struct {
	name string
	text words
	key  string // equal for equal definitions; omits the name
}

type column struct {
	element
	kind               catalog.Type
	nullable           bool
	generated, virtual bool
}

// named returns the element with a name, ignoring case, or nil.
func named(list []*element, name string) *element {
	if at := slices.IndexFunc(list, func(e *element) bool { return strings.EqualFold(e.name, name) }); at >= 0 {
		return list[at]
	}
	return nil
}

func (t *table) column(name string) *column {
	if at := slices.IndexFunc(t.columns, func(c *column) bool { return strings.EqualFold(c.name, name) }); at >= 0 {
		return t.columns[at]
	}
	return nil
}

func parseTable(o *object) *table {
	t := &table{object: o}
	body, rest := o.create.group()
	for _, w := range body.items() {
		switch nameAt := w.find("KEY") + 1; {
		case w.at(0).Word == "":
			t.columns = append(t.columns, parseColumn(w, o.Collations[w.at(0).Name]))
		case w.starts("CONSTRAINT") && w.at(2).Word == "FOREIGN":
			t.foreignKeys = append(t.foreignKeys, &element{w.at(1).Name, w, foreignKeyKey(w.from(2))})
		case w.starts("CONSTRAINT"):
			t.checks = append(t.checks, &element{w.at(1).Name, w, w.from(2).key()})
		case w.starts("PERIOD"):
			t.periods = append(t.periods, &element{w.at(2).Name, w, w.key()})
		case w.starts("PRIMARY"):
			t.indexes = append(t.indexes, &element{"PRIMARY", w, w.key()})
		default:
			t.indexes = append(t.indexes, &element{w.at(nameAt).Name, w, w.without(nameAt, 1).key()})
		}
	}
	at := rest.find("PARTITION", "BY")
	t.partitioning = rest.from(at)
	for w := rest.upto(at); len(w) > 0; {
		n := min(w.find("=")+2, len(w))
		name := w.upto(n - 2).codeKey()
		switch {
		case w.starts("WITH", "SYSTEM", "VERSIONING"):
			n, name = 3, "VERSIONING"
		case w.starts("TABLESPACE"), w.starts("STORAGE"):
			n, name = 2, w[0].Word
		case w.at(n-1).Word == "(": // the tables of a MERGE table
			_, after := w.group()
			n = len(w) - len(after)
		}
		name = strings.TrimSpace(strings.ReplaceAll(name, "\x00", " "))
		t.options, w = append(t.options, &element{name, w.upto(n), w.upto(n).key()}), w.from(n)
	}
	return t
}

// foreignKeyKey omits the actions that are the default. InnoDB treats both names alike.
func foreignKeyKey(w words) string {
	for _, event := range []string{"DELETE", "UPDATE"} {
		w = w.drop(0, "ON", event, "RESTRICT").drop(0, "ON", event, "NO", "ACTION")
	}
	return w.key()
}

// parseColumn takes the collation from information_schema, because SHOW CREATE TABLE prints it
// depending on the table's default and on how it was declared.
func parseColumn(w words, collation string) *column {
	end := 2
	if w.at(end).Word == "(" {
		_, after := w.group()
		end = len(w) - len(after)
	}
	for w.at(end).Word == "UNSIGNED" || w.at(end).Word == "ZEROFILL" {
		end++
	}
	attributes := w.from(end)
	return &column{
		element: element{w.at(0).Name, w, w.from(1).drop(1, "CHARACTER", "SET").drop(1, "COLLATE").key() + collation},
		kind:    catalog.ParseType(w.upto(end).from(1).String(), collation), nullable: !attributes.has("NOT", "NULL"),
		generated: attributes.has("GENERATED"), virtual: attributes.has("VIRTUAL"),
	}
}

// parent returns the table and columns that a foreign key refers to. The table is "" if it is in
// another database.
func parent(key *element) (table string, columns []string) {
	w := key.text.from(key.text.find("REFERENCES") + 1)
	if w.at(1).Word == "." {
		return "", nil
	}
	return w.at(0).Name, w.names()
}

// generatedName matches the names that servers give to constraints without one.
var generatedName = regexp.MustCompile(`(_ibfk_|_chk_|^CONSTRAINT_|^)\d+$`)

// match returns the constraints of old that must be dropped, and those of next that must be added.
// A constraint to which the server gave its name matches an equal one with any name.
func match(old, next []*element) (drop, add []*element) {
	drop = slices.Clone(old)
	take := func(e *element, anyName bool) bool {
		at := slices.IndexFunc(drop, func(o *element) bool { return o.key == e.key && (anyName || o.name == e.name) })
		if at >= 0 {
			drop = slices.Delete(drop, at, at+1)
		}
		return at >= 0
	}
	add = slices.DeleteFunc(slices.Clone(next), func(e *element) bool { return take(e, false) })
	add = slices.DeleteFunc(add, func(e *element) bool { return generatedName.MatchString(e.name) && take(e, true) })
	return drop, add
}

// createSQL returns the definition of t without some of its foreign keys.
func (t *table) createSQL(omit []*element) string {
	body, rest := t.create.group()
	var lines []string
	for _, w := range body.items() {
		if !w.starts("CONSTRAINT") || w.at(2).Word != "FOREIGN" || named(omit, w.at(1).Name) == nil {
			lines = append(lines, w.String())
		}
	}
	return t.create.upto(t.create.find("(")).String() + " (\n  " + strings.Join(lines, ",\n  ") + "\n) " + rest.String()
}

package schemadiff

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// table is the output of SHOW CREATE TABLE in parts.
type table struct {
	*object
	columns                               []*column
	indexes, foreignKeys, checks, periods []*element
	options                               []*element // named as in parse.Option
	partitioning                          *parse.Partitioning
	opaque                                []string // the keys of the elements and options of unknown syntax
}

// element is a named part of a table.
type element struct {
	name string
	text string
	key  string // equal for equal definitions; omits the name
	node parse.Node
}

func (e *element) index() *parse.IndexDef           { return e.node.(*parse.IndexDef) }
func (e *element) foreignKey() *parse.ForeignKeyDef { return e.node.(*parse.ForeignKeyDef) }
func (e *element) option() parse.Option             { return e.node.(parse.Option) }

// columns returns the columns of an index or foreign key. An expression counts as "".
func (e *element) columns() (names []string) {
	if key, ok := e.node.(*parse.ForeignKeyDef); ok {
		return parse.NamesOf(key.Columns)
	}
	for _, part := range e.index().Parts {
		names = append(names, part.Column.Name)
	}
	return names
}

type column struct {
	element
	kind                    catalog.Type
	nullable, autoIncrement bool
	generated, virtual      bool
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

func parseTable(o *object) (*table, error) {
	s := o.create
	def := s.tree.Table
	if s.err != nil || def == nil {
		return nil, fmt.Errorf("parse the definition of table %s: %w", o.Name, cmp.Or(s.err, parse.ErrSyntax))
	}
	t := &table{object: o, partitioning: def.Partitioning}
	for _, e := range def.Elements {
		add := func(list *[]*element, name, key string) {
			*list = append(*list, &element{name: name, text: s.textOf(e), key: key, node: e})
		}
		switch e := e.(type) {
		case *parse.ColumnDef:
			t.columns = append(t.columns, parseColumn(s, e, o.Collations[e.Name.Name]))
		case *parse.ForeignKeyDef:
			add(&t.foreignKeys, e.Name.Name, foreignKeyKey(e))
		case *parse.CheckDef:
			add(&t.checks, e.Name.Name, s.key(e.Definition))
		case *parse.PeriodDef:
			add(&t.periods, e.Name.Name, s.key(e))
		case *parse.IndexDef:
			add(&t.indexes, catalog.IndexOf(parse.Source{}, e).Name, s.key(e, e.Name.Span))
		default:
			t.opaque = append(t.opaque, s.key(e))
		}
	}
	for _, o := range def.Options {
		if o.Name == "" {
			t.opaque = append(t.opaque, s.key(o))
			continue
		}
		t.options = append(t.options, &element{name: o.Name, text: s.textOf(o), key: s.key(o), node: o})
	}
	return t, nil
}

// foreignKeyKey omits the actions that are the default. InnoDB treats both names alike.
func foreignKeyKey(key *parse.ForeignKeyDef) string {
	action := func(rule string) string {
		if rule == "RESTRICT" || rule == "NO ACTION" {
			return ""
		}
		return rule
	}
	return fmt.Sprintf("%q %q.%q %q %q %q", parse.NamesOf(key.Columns), key.Parent.Schema.Name, key.Parent.Name.Name,
		parse.NamesOf(key.ParentColumns), action(key.OnDelete), action(key.OnUpdate))
}

// parseColumn takes the collation from information_schema, because SHOW CREATE TABLE prints it
// depending on the table's default and on how it was declared.
func parseColumn(s statement, def *parse.ColumnDef, collation string) *column {
	key := s.key(def, append(spansOf(def.Options, "CHARSET", "COLLATE"), def.Name.Span)...) + collation
	return &column{
		element:  element{name: def.Name.Name, text: s.textOf(def), key: key, node: def},
		kind:     catalog.ParseType(s.textOf(def.Type), collation),
		nullable: !def.NotNull, autoIncrement: def.AutoIncrement,
		generated: def.Generated != nil || def.Options.Get("AS ROW") != nil,
		virtual:   def.Generated != nil && !def.Stored,
	}
}

// parent returns the table and columns that a foreign key refers to. The table is "" if it is in
// another database.
func parent(e *element) (table string, columns []string) {
	key := e.foreignKey()
	if key.Parent.Schema.Name != "" {
		return "", nil
	}
	return key.Parent.Name.Name, parse.NamesOf(key.ParentColumns)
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
	// Exact matches come first, so that a generated name does not take a constraint that has one.
	add = slices.DeleteFunc(slices.Clone(next), func(e *element) bool { return take(e, false) })
	add = slices.DeleteFunc(add, func(e *element) bool { return generatedName.MatchString(e.name) && take(e, true) })
	return drop, add
}

// createSQL returns the definition of t without some of its foreign keys.
func (t *table) createSQL(omit []*element) string {
	s := t.create
	var lines []string
	for _, e := range s.tree.Table.Elements {
		if !slices.ContainsFunc(omit, func(key *element) bool { return key.node == e }) {
			lines = append(lines, s.textOf(e))
		}
	}
	list := s.tree.Table.ElementsSpan
	return s.text[:list.Start] + "(\n  " + strings.Join(lines, ",\n  ") + "\n)" + s.text[list.End:]
}

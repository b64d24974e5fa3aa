package grant

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Object is what privileges are granted on. The zero value is *.*, and an empty Table is
// database.*. Names are case-sensitive.
type Object struct {
	Database, Table string
	// Pattern is set if Database is a LIKE pattern. Table is then empty.
	Pattern bool
	// Column limits the object to one column of the table. It is a result of Fold.
	Column string
	// Routine is Procedure or Function if Table is the name of a routine, and a result of Fold.
	Routine string
}

// The values of Object.Routine.
const (
	Procedure = "PROCEDURE"
	Function  = "FUNCTION"
)

// Fold returns the name of a column or a routine in lower case, because servers ignore its case.
func Fold(name string) string {
	return strings.Map(func(r rune) rune {
		// The Kelvin sign must not become k, which is another name for a server.
		if lower := unicode.ToLower(r); unicode.ToUpper(lower) == r {
			return lower
		}
		return r
	}, name)
}

// OnRoutine returns the object for a routine. kind is Procedure or Function.
func OnRoutine(kind, database, name string) Object {
	return Object{Database: database, Table: Fold(name), Routine: kind}
}

// WithColumn returns the object for a column of the table o, or for the table if name is empty.
func (o Object) WithColumn(name string) Object {
	o.Column = Fold(name)
	return o
}

// IsNarrow reports whether o is a column or a routine. A server accepts a grant on such an object
// only while it exists.
func (o Object) IsNarrow() bool { return o.Column != "" || o.Routine != "" }

// All returns the meaning of ALL PRIVILEGES on o.
func (o Object) All() Privilege {
	switch {
	case o.Database == "":
		return GlobalLevel
	case o.Table == "":
		return DatabaseLevel
	case o.Routine != "":
		return RoutineLevel
	case o.Column != "":
		return ColumnLevel
	}
	return TableLevel
}

// Grantable returns the privileges that exist at the level of o.
func (o Object) Grantable() Privilege {
	if o.Column != "" { // its GRANT OPTION is that of the table
		return ColumnLevel
	}
	if o.Table == "" && !o.Pattern {
		return o.All() | KeyspaceLevel | GrantOption
	}
	return o.All() | GrantOption
}

// List returns the privileges p as a GRANT statement on o names them, such as "SELECT (`a`)".
func (o Object) List(p Privilege) string {
	if o.Column == "" {
		return p.String()
	}
	column := " (" + value.Ident(o.Column) + ")"
	return strings.Join(p.Names(), column+", ") + column
}

// String returns the object as SHOW GRANTS prints it after ON. For a column, that is its table.
func (o Object) String() string {
	part := func(name string) string {
		if name == "" {
			return "*"
		}
		return value.Ident(name)
	}
	database := o.Database
	if o.Table == "" && !o.Pattern {
		database = strings.NewReplacer(`\`, `\\`, "%", `\%`).Replace(database) // see OnDatabase
	}
	return strings.TrimPrefix(o.Routine+" ", " ") + part(database) + "." + part(o.Table)
}

// Set holds the grants of an account. It has no empty entries, and nil grants nothing. Treat it as
// immutable: With and Without return copies.
type Set map[Object]Privilege

// With returns s plus those privileges of p that exist at the level of o.
func (s Set) With(o Object, p Privilege) Set { return s.replace(o, s[o]|p&o.Grantable()) }

// Without returns s minus the privileges p that were granted on exactly o.
func (s Set) Without(o Object, p Privilege) Set { return s.replace(o, s[o]&^p) }

func (s Set) replace(o Object, p Privilege) Set {
	out := make(Set, len(s)+1)
	maps.Copy(out, s)
	out[o] = p
	if p == 0 {
		delete(out, o)
	}
	return out
}

// Global returns the privileges on *.*.
func (s Set) Global() Privilege { return s[Object{}] }

// On returns the privileges that apply to a table, including those of the levels above it. With an
// empty table it returns those that apply to the whole database. It does not allocate.
func (s Set) On(database, table string) Privilege {
	p := s.Global() | s.databaseLevel(database)
	if table != "" {
		p |= s[Object{Database: database, Table: table}]
	}
	return p
}

// databaseLevel returns the grant on a database, or else that of the most specific pattern that
// matches it. As on a server, these do not add up, so a grant on one database can restrict it.
func (s Set) databaseLevel(database string) Privilege {
	named := s[Object{Database: database}]
	// KeyspaceLevel is about the keyspace of that name, and restricts nothing.
	if named&^KeyspaceLevel != 0 {
		return named
	}
	return named | s.bestPattern(func(pattern string) bool { return matches(pattern, database) })
}

// bestPattern returns the grant of the most specific pattern that accept selects, or 0.
func (s Set) bestPattern(accept func(pattern string) bool) (p Privilege) {
	best := ""
	for o, granted := range s {
		if o.Pattern && accept(o.Database) && isMoreSpecific(o.Database, best) {
			best = o.Database
			p = granted
		}
	}
	return p
}

// OnObject is like On. For a pattern, it returns what a grant gives on all databases that match.
func (s Set) OnObject(o Object) Privilege {
	switch {
	case o.Routine != "":
		return s.On(o.Database, "") | s[o]
	case !o.Pattern:
		return s.On(o.Database, o.Table) | s[o]
	}
	return s.Global() | s.bestPattern(func(pattern string) bool { return includes(pattern, o.Database) })
}

// OnAnyColumn is like On, but also has the privileges on only some columns of the table. It suits
// only a caller that leaves the exact check to a server.
func (s Set) OnAnyColumn(database, table string) Privilege {
	p := s.On(database, table)
	for o, granted := range s {
		if o.Column != "" && o.Database == database && o.Table == table {
			p |= granted
		}
	}
	return p
}

// Anywhere returns the privileges that s has on a database or on any object in it.
func (s Set) Anywhere(database string) Privilege {
	p := s.On(database, "")
	for o, granted := range s {
		if o.Database == database && o.Table != "" {
			p |= granted
		}
	}
	return p
}

// Union returns the grants of an account that has all the sets, such as those of its roles.
func Union(sets ...Set) Set {
	out := Set{}
	for _, s := range sets {
		for o, p := range s {
			out[o] |= p
		}
	}
	// A grant on one database hides only the patterns of its own set.
	for o := range out {
		isOneDatabase := o.Database != "" && o.Table == "" && !o.Pattern
		if isOneDatabase && out[o]&^KeyspaceLevel != 0 {
			for _, s := range sets {
				out[o] |= s.databaseLevel(o.Database)
			}
		}
	}
	return out
}

// Sees reports whether s has a privilege on the database or on an object in it.
func (s Set) Sees(database string) bool {
	if s.On(database, "")&DatabaseLevel != 0 {
		return true
	}
	for o, p := range s {
		if o.Database == database && o.Table != "" && p&DatabaseLevel != 0 {
			return true
		}
	}
	return false
}

// ReadOnly reports whether s has no privilege that can change or lock data.
func (s Set) ReadOnly() bool {
	for _, p := range s {
		if p&DatabaseLevel&^Reading != 0 {
			return false
		}
	}
	return true
}

// Covers reports whether s allows everything that other allows.
func (s Set) Covers(other Set) bool {
	for o, p := range other {
		if !s.OnObject(o).Has(p) {
			return false
		}
	}
	// A grant of s can take away a part of a pattern that both have.
	for o := range s {
		if o.Table == "" && !s.OnObject(o).Has(other.OnObject(o)) {
			return false
		}
	}
	return true
}

// Within returns what the servers of a database must enforce: at most one entry for database.*,
// which includes the global level, and one for each table, column and routine that has more. Sets
// that allow the same in the database give equal results.
func (s Set) Within(database string) Set {
	out := Set{}
	whole := s.On(database, "") & DatabaseLevel
	if whole != 0 {
		out[Object{Database: database}] = whole
	}
	for o, p := range s {
		p &= o.All() &^ whole
		// If a privilege on the database allows a write, MySQL looks for SELECT on the columns
		// that the write reads, but not for SELECT on their table.
		if o.Column != "" && whole == 0 {
			p &^= s[o.WithColumn("")]
		}
		if o.Database == database && o.Table != "" && p != 0 {
			out[o] = p
		}
	}
	return out
}

// Objects returns the objects of s in a fixed order: *.*, then databases, tables, routines and
// columns.
func (s Set) Objects() []Object {
	return slices.SortedFunc(maps.Keys(s), func(a, b Object) int {
		order := cmp.Or(cmp.Compare(b.All(), a.All()), cmp.Compare(a.Database, b.Database),
			cmp.Compare(a.Table, b.Table), cmp.Compare(a.Routine, b.Routine), cmp.Compare(a.Column, b.Column))
		if order == 0 && a.Pattern != b.Pattern { // a name can have the text of a pattern
			return cmp.Compare(a.String(), b.String())
		}
		return order
	})
}

// Statements returns the rows of SHOW GRANTS for an account.
func (s Set) Statements(to Name) []string {
	// A table and its columns share a row.
	hasRow := Set{{}: 0}
	columns := map[Object][]Object{}
	for _, o := range s.Objects() {
		table := o.WithColumn("")
		hasRow[table] = 0
		if o.Column != "" {
			columns[table] = append(columns[table], o)
		}
	}
	var rows []string
	for _, o := range hasRow.Objects() {
		row := "GRANT " + s.privilegeList(o, columns[o]) + " ON " + o.String() + " TO " + to.SQL()
		if s[o].Has(GrantOption) {
			row += " WITH GRANT OPTION"
		}
		rows = append(rows, row)
	}
	return rows
}

// privilegeList returns the text between GRANT and ON for an object and those of its columns that
// have grants.
func (s Set) privilegeList(o Object, columns []Object) string {
	list := (s[o] &^ GrantOption).Names()
	if s[o].Has(o.All()) && o.Routine == "" {
		list = append([]string{"ALL PRIVILEGES"}, (s[o] &^ o.All() &^ GrantOption).Names()...)
	}
	for _, privilege := range ColumnLevel.Names() {
		var names []string
		for _, c := range columns {
			if s[c].Has(Named(privilege)) {
				names = append(names, value.Ident(c.Column))
			}
		}
		if len(names) > 0 {
			list = append(list, privilege+" ("+strings.Join(names, ", ")+")")
		}
	}
	return cmp.Or(strings.Join(list, ", "), "USAGE")
}

// Administrator returns ALL PRIVILEGES ON *.* WITH GRANT OPTION.
func Administrator() Set { return Set{{}: GlobalLevel | GrantOption} }

// ForDatabases returns the grants that a database list and a read-only flag stand for. An empty
// list means all databases.
func ForDatabases(databases []string, readOnly bool) Set {
	p := DatabaseLevel | VSchemaAdmin
	if readOnly {
		p = Reading
	}
	if len(databases) == 0 {
		return Set{{}: p}
	}
	s := Set{}
	for _, k := range databases {
		if k != "" {
			s[Object{Database: k}] = p & DatabaseLevel
		}
	}
	return s
}

// Databases returns the sorted names and patterns on which s has privileges, or all as true if it
// sees every database. Use Sees to test a name.
func (s Set) Databases() (names []string, all bool) {
	if s.Global()&DatabaseLevel != 0 {
		return nil, true
	}
	for o, p := range s {
		if p&DatabaseLevel != 0 {
			names = append(names, o.Database)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), false
}

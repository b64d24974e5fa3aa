package grant

import (
	"cmp"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Object is what privileges are granted on. The zero value is *.*, and an empty Table is
// keyspace.*. Names are case-sensitive and contain no wildcards.
type Object struct{ Keyspace, Table string }

// All returns the meaning of ALL PRIVILEGES on o.
func (o Object) All() Privilege {
	switch {
	case o.Keyspace == "":
		return GlobalLevel
	case o.Table == "":
		return KeyspaceLevel
	}
	return TableLevel
}

// String returns the object as SHOW GRANTS prints it.
func (o Object) String() string {
	part := func(name string) string {
		if name == "" {
			return "*"
		}
		return value.Ident(name)
	}
	return part(o.Keyspace) + "." + part(o.Table)
}

// Set holds the grants of an account. It has no empty entries, and nil grants nothing. Treat it as
// immutable: With and Without return copies.
type Set map[Object]Privilege

// With returns s plus those privileges of p that exist at the level of o.
func (s Set) With(o Object, p Privilege) Set { return s.replace(o, s[o]|p&(o.All()|GrantOption)) }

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
// empty table it returns those that apply to the whole keyspace. It does not allocate.
func (s Set) On(keyspace, table string) Privilege {
	return s[Object{}] | s[Object{Keyspace: keyspace}] | s[Object{keyspace, table}]
}

// Sees reports whether s has a privilege on the keyspace or on one of its tables.
func (s Set) Sees(keyspace string) bool {
	if s.On(keyspace, "")&KeyspaceLevel != 0 {
		return true
	}
	for o, p := range s {
		if o.Keyspace == keyspace && p&KeyspaceLevel != 0 {
			return true
		}
	}
	return false
}

// ReadOnly reports whether s has no privilege that can change or lock data.
func (s Set) ReadOnly() bool {
	for _, p := range s {
		if p&KeyspaceLevel&^Reading != 0 {
			return false
		}
	}
	return true
}

// Covers reports whether s allows everything that other allows.
func (s Set) Covers(other Set) bool {
	for o, p := range other {
		if !s.On(o.Keyspace, o.Table).Has(p) {
			return false
		}
	}
	return true
}

// Within returns what the servers of a keyspace must enforce: at most one entry for keyspace.*,
// which includes the global level, and one for each table that has more. Sets that allow the same
// in the keyspace give equal results.
func (s Set) Within(keyspace string) Set {
	out := Set{}
	whole := s.On(keyspace, "") & KeyspaceLevel
	if whole != 0 {
		out[Object{Keyspace: keyspace}] = whole
	}
	for o, p := range s {
		p &= TableLevel &^ whole
		if o.Keyspace == keyspace && p != 0 {
			out[o] = p
		}
	}
	return out
}

// Objects returns the objects of s in a fixed order: *.*, then keyspaces, then tables.
func (s Set) Objects() []Object {
	return slices.SortedFunc(maps.Keys(s), func(a, b Object) int {
		return cmp.Or(cmp.Compare(b.All(), a.All()), cmp.Compare(a.Keyspace, b.Keyspace), cmp.Compare(a.Table, b.Table))
	})
}

// Statements returns the rows of SHOW GRANTS for an account.
func (s Set) Statements(to Name) []string {
	objects := s.Objects()
	if s.Global() == 0 {
		objects = slices.Insert(objects, 0, Object{})
	}
	var rows []string
	for _, o := range objects {
		list := (s[o] &^ GrantOption).String()
		if s[o].Has(o.All()) {
			list = "ALL PRIVILEGES"
		}
		row := "GRANT " + list + " ON " + o.String() + " TO " + to.SQL()
		if s[o].Has(GrantOption) {
			row += " WITH GRANT OPTION"
		}
		rows = append(rows, row)
	}
	return rows
}

// Administrator returns ALL PRIVILEGES ON *.* WITH GRANT OPTION.
func Administrator() Set { return Set{{}: GlobalLevel | GrantOption} }

// ForKeyspaces returns the grants that a keyspace list and a read-only flag stand for. An empty
// list means all keyspaces.
func ForKeyspaces(keyspaces []string, readOnly bool) Set {
	p := KeyspaceLevel | VSchemaAdmin
	if readOnly {
		p = Reading
	}
	if len(keyspaces) == 0 {
		return Set{{}: p}
	}
	s := Set{}
	for _, k := range keyspaces {
		if k != "" {
			s[Object{Keyspace: k}] = p & KeyspaceLevel
		}
	}
	return s
}

// Keyspaces returns the sorted keyspaces that s sees, or all as true if it sees every keyspace.
func (s Set) Keyspaces() (names []string, all bool) {
	if s.Global()&KeyspaceLevel != 0 {
		return nil, true
	}
	for o, p := range s {
		if p&KeyspaceLevel != 0 {
			names = append(names, o.Keyspace)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), false
}

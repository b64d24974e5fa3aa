package schemadiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// step is the work on one table. old is nil if it is created, and next if it is dropped.
type step struct {
	old, next *table
	position  int
	// A foreign key is dropped or added by the table's own statement if a server accepts that.
	// Otherwise it is dropped before all such statements, or added after them.
	drop, add, dropEarly, addLate []*element
}

type steps map[string]*step

func (s *step) table() *table {
	if s.next != nil {
		return s.next
	}
	return s.old
}

// diffTables orders the statements by the foreign keys between the tables.
func diffTables(old, next objects, mode parse.Mode) ([]Change, error) {
	all := steps{}
	var kept, dropped []*step
	for _, o := range next[Table] {
		t, err := parseTable(o)
		if err != nil {
			return nil, err
		}
		all[o.Name] = &step{next: t}
		kept = append(kept, all[o.Name])
	}
	for _, o := range old[Table] {
		if all[o.Name] == nil {
			all[o.Name] = new(step)
			dropped = append(dropped, all[o.Name])
		}
		t, err := parseTable(o)
		if err != nil {
			return nil, err
		}
		s := all[o.Name]
		s.old = t
		if s.next != nil && !slices.Equal(s.old.opaque, s.next.opaque) {
			return nil, fmt.Errorf("table %s differs in unknown syntax (%q and %q); alter it by hand",
				o.Name, s.old.opaque, s.next.opaque)
		}
	}
	for _, s := range slices.Concat(kept, dropped) {
		if err := all.matchKeys(s); err != nil {
			return nil, err
		}
	}
	order := slices.Concat(all.sort(kept), all.sort(dropped))
	for i, s := range order {
		s.position = i
	}
	var early, main, late []Change
	for _, s := range order {
		all.separate(s)
		if clauses := all.earlyClauses(s, mode.MariaDB); clauses != nil {
			early = append(early, s.old.change(alterSQL(s.old.Name, clauses, "")))
		}
		main = append(main, s.statements(mode.MariaDB)...)
		if s.addLate != nil {
			var clauses []string
			for _, x := range s.endangered(s.addLate) {
				clauses = append(clauses, "DROP INDEX "+value.Ident(x.name), "ADD "+x.text)
			}
			late = append(late, s.next.change(alterSQL(s.next.Name, append(clauses, s.addClauses(s.addLate)...), "")))
		}
	}
	return slices.Concat(early, main, late), nil
}

// matchKeys finds the foreign keys to drop and to add. A server does not change a column while a
// foreign key uses it, so such a key is in both lists.
func (all steps) matchKeys(s *step) error {
	switch {
	case s.old == nil:
		s.add = slices.Clone(s.next.foreignKeys)
	case s.next == nil:
		s.drop = slices.Clone(s.old.foreignKeys)
	default:
		blocks := func(key *element) bool { return all.changesColumns(s, key) }
		kept := slices.DeleteFunc(slices.Clone(s.old.foreignKeys), blocks)
		s.drop, s.add = match(kept, s.next.foreignKeys)
		s.dropEarly = slices.DeleteFunc(slices.Clone(s.old.foreignKeys),
			func(key *element) bool { return !blocks(key) })
	}
	for _, key := range s.add {
		if name, _ := parent(key); name != "" && (all[name] == nil || all[name].next == nil) {
			return fmt.Errorf("foreign key %s of table %s refers to table %s, which the schema lacks", key.name,
				s.next.Name, name)
		}
	}
	for _, key := range s.table().foreignKeys {
		if name, _ := parent(key); s.next != nil && all[name] != nil && all[name].next == nil {
			return fmt.Errorf("table %s would be dropped, but foreign key %s refers to it", name, key.name)
		}
	}
	return nil
}

// changesColumns reports whether a column on either side of an existing key is redefined.
func (all steps) changesColumns(child *step, key *element) bool {
	name, columns := parent(key)
	return child.redefines(key.columns()) || all[name].redefines(columns)
}

// isAltered reports whether the table exists before and after the step. s may be nil.
func (s *step) isAltered() bool { return s != nil && s.old != nil && s.next != nil }

// redefines reports whether one of the columns exists before and after the step, and changes in a
// way that a server refuses while a foreign key uses it. s may be nil.
func (s *step) redefines(columns []string) bool {
	return s.isAltered() && slices.ContainsFunc(columns, func(name string) bool {
		a, b := s.old.column(name), s.next.column(name)
		if a == nil || b == nil {
			return false
		}
		sameType := a.kind.Definition() == b.kind.Definition() && a.nullable == b.nullable
		sameSource := a.virtual == b.virtual && a.autoIncrement == b.autoIncrement
		return !sameType || !sameSource || a.name != b.name
	})
}

// affected returns the step of a key's parent if it creates, drops or changes what the key needs.
func (all steps) affected(key *element) *step {
	name, columns := parent(key)
	s := all[name]
	if !s.isAltered() || s.redefines(columns) || s.changesStorage() {
		return s
	}
	// The key needs an index of the parent that starts with its columns.
	indexes := func(t *table) (keys []string) {
		for _, x := range t.indexes {
			if len(columns) > 0 && strings.EqualFold(x.columns()[0], columns[0]) {
				keys = append(keys, x.key)
			}
		}
		return slices.Sorted(slices.Values(keys))
	}
	if slices.Equal(indexes(s.old), indexes(s.next)) {
		return nil
	}
	return s
}

// changesStorage reports whether the table gains or loses the ability to have foreign keys.
func (s *step) changesStorage() bool {
	if !s.isAltered() {
		return false
	}
	a, b := named(s.old.options, "ENGINE"), named(s.next.options, "ENGINE")
	changesEngine := a != nil && b != nil && a.key != b.key
	// InnoDB has no foreign keys on partitioned tables.
	return changesEngine || (s.old.partitioning == nil) != (s.next.partitioning == nil)
}

// sort puts a parent before the children that gain a key to it, and after those that lose one.
func (all steps) sort(list []*step) []*step {
	needs, member := map[*step][]*step{}, map[*step]bool{}
	for _, s := range list {
		member[s] = true
	}
	for _, s := range list {
		for _, key := range s.add {
			if p := all.affected(key); member[p] {
				needs[s] = append(needs[s], p)
			}
		}
		for _, key := range s.drop {
			if p := all.affected(key); member[p] {
				needs[p] = append(needs[p], s)
			}
		}
	}
	return ordered(list, func(s *step) []*step { return needs[s] })
}

// separate moves the foreign keys that cannot be part of the table's own statement.
func (all steps) separate(s *step) {
	// One ALTER TABLE cannot change both a key to its own table and what that key needs.
	changesOwnParent := func(parent *step) bool { return parent == s && s.isAltered() }
	s.drop = slices.DeleteFunc(s.drop, func(key *element) bool {
		p := all.affected(key)
		parentGoesFirst := p != nil && (p.position < s.position || changesOwnParent(p))
		early := parentGoesFirst || s.changesStorage() ||
			all.reusesName(s, key, func(t *table) []*element { return t.foreignKeys })
		if early {
			s.dropEarly = append(s.dropEarly, key)
		}
		return early
	})
	s.add = slices.DeleteFunc(s.add, func(key *element) bool {
		p := all.affected(key)
		parentGoesLast := p != nil && (p.position > s.position || changesOwnParent(p))
		late := parentGoesLast || s.changesStorage()
		if late {
			s.addLate = append(s.addLate, key)
		}
		return late
	})
}

// reusesName reports whether the new schema has a constraint with the name of one that s drops.
// Such names are unique in a database, and one statement cannot both drop and add a foreign key's.
func (all steps) reusesName(s *step, e *element, list func(*table) []*element) bool {
	for _, other := range all {
		// addConstraint replaces a generated name of the same table with a free one.
		isRenumbered := other == s && generatedName.MatchString(e.name)
		if other.next != nil && named(list(other.next), e.name) != nil && !isRenumbered {
			return true
		}
	}
	return false
}

func (all steps) earlyClauses(s *step, mariaDB bool) []string {
	clauses := dropClauses(s.dropEarly)
	// In MySQL the names of checks are unique in a database, and dropped tables go last.
	for _, check := range s.table().checks {
		if s.next == nil && !mariaDB && all.reusesName(s, check, func(t *table) []*element { return t.checks }) {
			clauses = append(clauses, dropCheck(check, mariaDB))
		}
	}
	return clauses
}

func dropClauses(keys []*element) (out []string) {
	for _, key := range keys {
		out = append(out, "DROP FOREIGN KEY "+value.Ident(key.name))
	}
	return out
}

// endangered returns the existing indexes that a server may replace when it adds the foreign keys.
// It does so to an index that it created for an earlier key, and gives the new index the name of
// the new key. Declaring the index again prevents that.
func (s *step) endangered(keys []*element) (out []*element) {
	for _, x := range s.next.indexes {
		columns := x.columns()
		existed := s.old != nil && slices.ContainsFunc(s.old.indexes, func(o *element) bool { return o.key == x.key })
		replaces := func(key *element) bool {
			own := key.columns()
			keepsName := key.name == x.name && !generatedName.MatchString(key.name)
			return !keepsName && len(own) >= len(columns) && slices.Equal(own[:len(columns)], columns)
		}
		if existed && x.index().Kind == "" && slices.ContainsFunc(keys, replaces) {
			out = append(out, x)
		}
	}
	return out
}

func (s *step) addClauses(keys []*element) (out []string) {
	var taken []*element
	if s.old != nil {
		taken = slices.DeleteFunc(slices.Clone(s.old.foreignKeys), func(key *element) bool {
			return slices.Contains(s.dropEarly, key)
		})
	}
	for _, key := range keys {
		out = append(out, s.next.addConstraint(key, taken, s.next.foreignKeys))
	}
	return out
}

func (s *step) statements(mariaDB bool) []Change {
	switch {
	case s.old == nil:
		return []Change{s.next.change(s.next.createSQL(s.addLate))}
	case s.next == nil:
		return []Change{s.old.change(s.old.dropSQL(), "drops table "+s.old.Name)}
	}
	a := alter(s.old, s.next, s.endangered(s.add), mariaDB)
	out := a.before
	clauses := slices.Concat(dropClauses(s.drop), a.clauses, s.addClauses(s.add))
	if clauses != nil || a.repartition != "" {
		out = append(out, s.next.change(alterSQL(s.next.Name, clauses, a.repartition), a.destructive...))
	}
	return append(out, a.after...)
}

package catalog

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// Drift describes how the shards of a database disagree about one object.
type Drift struct {
	Kind   string // "table", "view", "function", "procedure" or "event"
	Name   string
	Detail string // one difference and the shards that have it, for messages

	// The following fields tell which statements depend on the difference. None is set if the
	// shards differ only in non-unique indexes.
	Whole   bool     // the object is missing on a shard, or its query or body differs
	Shape   bool     // the columns differ in number, order or visibility
	Columns []string // columns that are missing on a shard or differ in type
	Inserts bool     // defaults or nullability differ
	// Keys is true if other unique keys than the primary key differ. The definition in the Database
	// then has only those that all shards have.
	Keys     bool
	Writes   bool     // primary keys, foreign keys, triggers, ON UPDATE clauses or engines differ
	Variants []*Table // the definitions that differ from the one in the Database
	// OnlyUnconfirmed is true for code on which the home and all other known shards agree,
	// but too few shards are known.
	OnlyUnconfirmed bool
}

// OfColumns reports whether the shards have different columns. d may be nil.
func (d *Drift) OfColumns() bool {
	if d == nil {
		return false
	}
	return d.Whole || d.Shape || len(d.Columns) > 0
}

// Merge combines the schemas of a database's shards. There must be at least one.
func Merge(name string, shards ...*Shard) *Database {
	db := &Database{
		Name: name, Properties: shards[0].Properties,
		tables: make(map[string]*Table, len(shards[0].Tables)), routines: map[string]*Routine{},
	}
	routines := map[string][]*Routine{}
	indexTables := map[string]bool{}
	for i, s := range shards {
		for table := range s.Tables {
			if reserved.IsIndexTable(table) {
				indexTables[table] = true
			} else if key := db.fold(table); db.tables[key] == nil {
				db.tables[key] = db.mergeTable(table, shards)
			}
		}
		for _, r := range s.Routines {
			key := routineKey(r.Kind, r.Name)
			if routines[key] == nil {
				routines[key] = make([]*Routine, len(shards))
			}
			routines[key][i] = r
		}
	}
	for key, copies := range routines {
		db.routines[key] = db.mergeRoutine(copies, shards)
	}
	db.indexChildren()
	db.addIndexTables(indexTables, shards)
	slices.SortFunc(db.drifts, func(a, b *Drift) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
	return db
}

// mergeTable chooses the definition with the most columns. A statement for a single shard can then
// use a column that only some shards have.
func (db *Database) mergeTable(name string, shards []*Shard) *Table {
	if len(shards) == 1 {
		return shards[0].Tables[name]
	}
	var merged Table
	var base *Shard
	var rows int64
	for _, s := range shards {
		if t := s.Tables[name]; t != nil {
			rows += t.Rows
			if base == nil || len(t.Columns) > len(merged.Columns) {
				merged, base = *t, s
			}
		}
	}
	merged.Rows = rows
	d := Drift{Kind: "table", Name: name}
	if merged.View != nil {
		d.Kind = "view"
	}
	var first string
	var differing []string
	for _, s := range shards {
		t := s.Tables[name]
		if s == base || t != nil && t.SameDefinition(&merged) {
			continue
		}
		what := d.compare(&merged, t)
		if what == "" {
			continue
		}
		if first = cmp.Or(first, what); what == first {
			differing = append(differing, s.Name)
		}
		if t != nil && !slices.ContainsFunc(d.Variants, t.SameDefinition) {
			d.Variants = append(d.Variants, t)
		}
	}
	// While ADD UNIQUE has finished on only some shards, the key is not in effect. A gateway that
	// enforced it would scan and lock the table on the others.
	if d.Keys && !d.Writes {
		original := merged
		merged.Indexes = slices.DeleteFunc(slices.Clone(merged.Indexes), func(index Index) bool {
			lacks := func(t *Table) bool { return !slices.Contains(indexSet(t, true), indexSignature(index)) }
			return index.Unique && slices.ContainsFunc(d.Variants, lacks)
		})
		if len(merged.Indexes) < len(original.Indexes) {
			d.Variants = append(d.Variants, &original)
		}
	}
	if first != "" {
		d.Detail = describe(first, differing, base.Name)
		merged.Drift = new(d)
		db.drifts = append(db.drifts, merged.Drift)
	}
	return &merged
}

func describe(what string, differing []string, base string) string {
	return fmt.Sprintf("%s on shard %s, compared with shard %s", what, strings.Join(differing, ", "), base)
}

// SameDefinition reports whether t and o are equal apart from Rows and Drift.
func (t *Table) SameDefinition(o *Table) bool {
	a, b := *t, *o
	a.Rows, a.Drift = b.Rows, b.Drift
	a.Cardinalities = b.Cardinalities
	return reflect.DeepEqual(&a, &b)
}

// compare records how t differs from base. It returns the first difference, or "" if none matters.
func (d *Drift) compare(base, t *Table) (first string) {
	note := func(flag *bool, differs bool, what string) {
		if differs {
			*flag, first = true, cmp.Or(first, what)
		}
	}
	note(&d.Whole, t == nil, "it is missing")
	if t == nil {
		return first
	}
	note(&d.Whole, (t.View == nil) != (base.View == nil) ||
		t.View != nil && t.View.Definition != base.View.Definition, "the definition differs")
	if t.View != nil && base.View != nil {
		isSame := sameDefiner(t.View.Definer, base.View.Definer) && t.View.Invoker == base.View.Invoker
		note(&d.Whole, !isSame, "the definer differs")
	}
	for _, c := range slices.Concat(base.Columns, t.Columns) {
		a := base.Column(c.Name)
		b := t.Column(c.Name)
		differs := false
		note(&differs, b == nil, "column "+c.Name+" is missing")
		note(&differs, a == nil, "column "+c.Name+" is added")
		if !differs {
			note(&differs, !sameType(a.Type, b.Type),
				"column "+c.Name+" is "+b.Definition()+" instead of "+a.Definition())
			note(&differs, a.Generated != b.Generated, "the expression of column "+c.Name+" differs")
			note(&d.Inserts, a.Default != b.Default || a.Nullable != b.Nullable || a.AutoIncrement != b.AutoIncrement,
				"the default or nullability of column "+c.Name+" differs")
			note(&d.Writes, a.OnUpdate != b.OnUpdate, "ON UPDATE of column "+c.Name+" differs")
		}
		if differs && !slices.Contains(d.Columns, c.Name) {
			d.Columns = append(d.Columns, c.Name)
		}
	}
	note(&d.Shape, !slices.EqualFunc(base.Columns, t.Columns, func(a, b Column) bool {
		return strings.EqualFold(a.Name, b.Name) && a.Invisible == b.Invisible
	}), "the order or visibility of the columns differs")
	note(&d.Writes, primaryKeyOf(base) != primaryKeyOf(t), "the primary keys differ")
	note(&d.Keys, !slices.Equal(indexSet(base, true), indexSet(t, true)), "the unique keys differ")
	note(&d.Writes, !slices.Equal(foreignKeySet(base), foreignKeySet(t)), "the foreign keys differ")
	sameTrigger := func(a, b Trigger) bool { return a.Timing == b.Timing && a.Event == b.Event && a.Body == b.Body }
	// A gateway runs one shard's version on all of them.
	runsAlike := func(a, b Trigger) bool {
		return sameTrigger(a, b) && a.Definer == b.Definer && readsAlike(a.SQLMode, b.SQLMode)
	}
	note(&d.Writes, !slices.EqualFunc(base.Triggers, t.Triggers, sameTrigger) ||
		!slices.EqualFunc(base.GatewayTriggers, t.GatewayTriggers, runsAlike), "the triggers differ")
	note(&d.Writes, base.Engine != t.Engine || base.Versioned != t.Versioned, "the engine or versioning differs")
	note(new(bool), !slices.Equal(indexSet(base, false), indexSet(t, false)), "the non-unique indexes differ")
	return first
}

// sameDefiner ignores a difference between two accounts of adopted servers. Gateways run no code
// for those, whereas a single shard must not be able to choose a user.
func sameDefiner(a, b string) bool {
	return a == b || !strings.HasPrefix(a, flavor.UserAccountPrefix) && !strings.HasPrefix(b, flavor.UserAccountPrefix)
}

// readsAlike reports whether a text has the same syntax under two values of sql_mode.
func readsAlike(a, b string) bool { return parse.Mode{}.WithSQLMode(a) == parse.Mode{}.WithSQLMode(b) }

// sameRoutine compares the signatures and definers of two routines, and their bodies if both are
// known.
func sameRoutine(a, b *Routine) bool {
	bodiesKnown := a.Body != "" && b.Body != ""
	if bodiesKnown && a.Body != b.Body {
		return false
	}
	if !sameDefiner(a.Definer, b.Definer) || a.Invoker != b.Invoker || !readsAlike(a.SQLMode, b.SQLMode) {
		return false
	}
	return sameType(a.Returns, b.Returns) && slices.EqualFunc(a.Params, b.Params, func(p, q Param) bool {
		return p.Name == q.Name && p.Mode == q.Mode && sameType(p.Type, q.Type)
	})
}

// sameType ignores display widths, which depend on the server version.
func sameType(a, b Type) bool {
	hasDisplayWidth := a.Kind == value.KindInt || a.Kind == value.KindUint || a.Kind == value.KindYear
	// ZEROFILL pads values to the width, so there the width changes results.
	if hasDisplayWidth && !a.Zerofill {
		a.Length = b.Length
	}
	a.SQL = b.SQL
	return reflect.DeepEqual(a, b)
}

// indexSet and foreignKeySet omit names, because generated names depend on a table's history.
func indexSet(t *Table, unique bool) []string {
	var out []string
	for _, index := range t.Indexes {
		if index.Unique == unique {
			out = append(out, indexSignature(index))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func indexSignature(index Index) string {
	parts := slices.Clone(index.Parts)
	for i := range parts {
		parts[i].Descending = false // older servers accept DESC and ignore it
		// The type follows from the expression, and its spelling depends on the version.
		parts[i].Type = ""
		parts[i].Collation = ""
	}
	// A difference between unique keys stops upserts, which a declaration must not do.
	return fmt.Sprint(index.Type, parts, index.Global && !index.Unique)
}

// primaryKeyOf returns the signature of a table's primary key, or "" if it has none.
func primaryKeyOf(t *Table) string {
	if key := t.PrimaryKey(); key != nil {
		return indexSignature(*key)
	}
	return ""
}

func foreignKeySet(t *Table) []string {
	var out []string
	for _, key := range t.ForeignKeys {
		out = append(out, foreignKeySignature(key))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func foreignKeySignature(key ForeignKey) string {
	key.Name = ""
	return strings.ReplaceAll(fmt.Sprint(key), "NO ACTION", "RESTRICT")
}

// HasForeignKey reports whether t has a key like this one under any name.
func (t *Table) HasForeignKey(key ForeignKey) bool {
	return slices.Contains(foreignKeySet(t), foreignKeySignature(key))
}

// mergeRoutine combines the copies of a routine, which has one entry per shard.
func (db *Database) mergeRoutine(copies []*Routine, shards []*Shard) *Routine {
	at := slices.IndexFunc(copies, func(r *Routine) bool { return r != nil })
	merged := *copies[at]
	var differing []string
	for i, r := range copies {
		if r == nil || !sameRoutine(r, &merged) {
			differing = append(differing, shards[i].Name)
		}
	}
	// A shard that hides its body cannot confirm that of another.
	if slices.ContainsFunc(copies, func(r *Routine) bool { return r != nil && r.Body == "" }) {
		merged.Body = ""
	}
	if differing != nil {
		merged.Drift = &Drift{
			Kind: strings.ToLower(merged.Kind), Name: merged.Name, Whole: true,
			Detail: describe("it is missing or differs", differing, shards[at].Name),
		}
		db.drifts = append(db.drifts, merged.Drift)
	}
	return &merged
}

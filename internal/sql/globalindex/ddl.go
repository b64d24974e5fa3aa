package globalindex

import (
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Change says what to do to the index tables around one DDL statement:
//
//  1. Create a table for each of Create, and give each of Renames both its identities.
//  2. Announce those tables. If a gateway does not confirm, drop the renamed ones too.
//  3. Drop each of Drop.
//  4. Run the statement.
//  5. If it has succeeded on all shards, leave each of Renames only its new identity, and otherwise
//     drop it. Make the created tables readable only if all gateways have confirmed, and this very
//     statement has created or emptied the table on all shards. IF NOT EXISTS can do nothing, and
//     TRUNCATE can find a temporary table.
//
// It is safe to stop after any step, to skip Create, or to drop a table instead of renaming it. A
// control node builds whatever is missing afterwards.
type Change struct {
	// Create lists the indexes of a table that will be empty. For a new table they are predicted. A
	// wrong prediction leaves a table that matches no index, and so is surplus.
	Create  []*Index
	Renames []Rename
	Drop    []*catalog.IndexTable
}

// Rename gives a readable index table, whose entries stay valid, another identity.
type Rename struct {
	Table    *catalog.IndexTable
	From, To catalog.IndexIdentity
}

// PlanDDL returns the Change for a statement on all shards of a keyspace. x was parsed from src. An
// index table that the Change does not name stays as it is. PlanDDL fails with
// errcode.GlobalIndexRefused if the statement declares a global index that would be of no use.
func PlanDDL(s constraint.Schema, keyspace string, src []byte, x *parse.DDLStmt) (*Change, error) {
	change := &Change{}
	k := s.VSchema.Keyspace(keyspace)
	current := s.Catalog.Keyspace(keyspace)
	if k == nil || current == nil || x.Temporary {
		return change, nil
	}
	if !k.Sharded && len(current.IndexTables()) == 0 {
		return change, nil
	}
	d := newDDLPlanner(s, k, src, x)

	// Another table is at stake only if the statement adds or removes code that writes it.
	for _, table := range current.IndexTables() {
		isNamed := slices.ContainsFunc(d.names, func(name string) bool {
			return slices.Contains(current.IndexTablesOf(name), table)
		})
		isBypassed := slices.ContainsFunc(table.Identities, func(id catalog.IndexIdentity) bool {
			t := k.Table(id.Table)
			return d.before.bypasses.Affects(t) || d.after.bypasses.Affects(t)
		})
		if !isNamed && !isBypassed {
			continue
		}
		switch from, to := d.follow(table, isNamed); {
		case to == nil:
			change.Drop = append(change.Drop, table)
		case from.Identity == to.Identity:
		case table.State == catalog.Readable && d.canServeBoth(from, to):
			change.Renames = append(change.Renames, Rename{Table: table, From: from.Identity, To: to.Identity})
		default:
			change.Drop = append(change.Drop, table)
		}
	}
	if len(d.names) == 0 {
		return change, nil
	}

	t := k.Table(d.names[0])
	creates := x.Verb == "CREATE" && x.Object == "TABLE"
	isNewTable := creates && (x.OrReplace || d.before.def(t) == nil)
	// The draft lacks the columns that come from a query, and the table does not stay empty.
	startsEmpty := isNewTable && x.Query == nil
	wanted, refused := d.after.wanted(t)
	if !d.uncertain && (startsEmpty || x.Verb == "TRUNCATE") {
		change.Create = wanted
	}
	_, refusedBefore := d.before.wanted(t)
	for _, r := range refused {
		isNew := !slices.ContainsFunc(refusedBefore, func(old Refusal) bool { return old.Name == r.Name })
		// A dump must load again into a keyspace that still has its routines.
		matters := r.Declared && (r.inherent || !creates)
		if isNew && matters && declaresGlobal(x) {
			return nil, errcode.New(errcode.GlobalIndexRefused, r.Name, t.String(), r.Reason)
		}
	}
	return change, nil
}

func declaresGlobal(x *parse.DDLStmt) bool {
	return slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](x.Elements()), func(def *parse.IndexDef) bool {
		return catalog.DeclaresGlobal(def.Options.Value("COMMENT"))
	})
}

// ddlPlanner compares a keyspace before and after one statement.
type ddlPlanner struct {
	keyspace      *vschema.Keyspace
	before, after *survey
	origins       map[string]*ddl.Origin
	names         []string // of the tables that the statement acts on, as it spells them
	// uncertain is true if those tables may get rows or values that the draft does not show.
	uncertain bool
	lenient   bool // a value that does not fit its new type is changed and not rejected
}

func newDDLPlanner(s constraint.Schema, k *vschema.Keyspace, src []byte, x *parse.DDLStmt) *ddlPlanner {
	current := s.Catalog.Keyspace(k.Name)
	d := &ddlPlanner{
		keyspace: k, before: newSurvey(s, k),
		uncertain: len(x.Opaque) > 0 || slices.ContainsFunc(x.Clauses, bringsRows),
		lenient:   s.Session.Lenient || x.Ignore,
	}
	// A draft compares names exactly and ignores databases.
	respelled := *x
	respelled.Tables = slices.Clone(x.Tables)
	for i, name := range x.Tables {
		if x.Object == "TABLE" || x.Object == "INDEX" {
			d.names = append(d.names, name.Name.Name)
		}
		if def := current.Table(name.Name.Name); def != nil {
			respelled.Tables[i].Name.Name = def.Name
		}
		if !slices.Contains([]string{"", k.Name, current.DBName}, name.Schema.Name) {
			d.uncertain = true
		}
	}
	draft := ddl.NewDraft(current, s.Mode)
	draft.Apply(src, &respelled)
	d.origins = draft.Origins
	s.Catalog = catalog.New(0, append(s.Catalog.Keyspaces(), catalog.Merge(k.Name, &draft.Shard))...)
	d.after = newSurvey(s, k)
	return d
}

// bringsRows reports whether a clause of ALTER TABLE can put rows into a table.
func bringsRows(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.PartitionClause:
		return c.Verb == "EXCHANGE" || c.Verb == "CONVERT" || c.Verb == "IMPORT"
	case *parse.CommandClause:
		return c.Name == "IMPORT TABLESPACE"
	}
	return false
}

// follow returns the wanted index whose entries a table has, and the wanted index whose entries
// they are after the statement. Both are nil unless both exist.
func (d *ddlPlanner) follow(table *catalog.IndexTable, isNamed bool) (from, to *Index) {
	isSettled := len(table.Identities) == 1 && table.State != catalog.Retired
	if !isSettled || isNamed && d.uncertain {
		return nil, nil
	}
	// A table that is not wanted now may lack entries, so the statement must not bring it into use.
	owner := table.Identities[0].Table
	wanted, _ := d.before.wanted(d.keyspace.Table(owner))
	i := slices.IndexFunc(wanted, func(x *Index) bool { return slices.Contains(x.Tables, table) })
	if i < 0 {
		return nil, nil
	}
	from = wanted[i]

	for _, name := range append([]string{owner}, d.names...) {
		t := d.keyspace.Table(name)
		def := d.after.def(t)
		if def == nil {
			continue
		}
		// A table has no origin after TRUNCATE or CREATE OR REPLACE.
		origin := d.origins[def.Name]
		if origin == nil || origin.Table != from.Def.Name {
			continue
		}
		wanted, _ := d.after.wanted(t)
		for _, to := range wanted {
			if d.keepsEntries(from, to, origin) {
				return from, to
			}
		}
	}
	return nil, nil
}

// keepsEntries reports whether each row has the same entry in both indexes.
func (d *ddlPlanner) keepsEntries(from, to *Index, origin *ddl.Origin) bool {
	if !constraint.SamePlacement(from.Table, to.Table) {
		return false
	}
	sameParts := slices.EqualFunc(from.Parts, to.Parts, func(a, b Part) bool {
		if a.Column < 0 || b.Column < 0 {
			return a.Expression == b.Expression
		}
		oldName := origin.Column(to.Def.Columns[b.Column].Name)
		return a.Prefix == b.Prefix && strings.EqualFold(oldName, from.Def.Columns[a.Column].Name)
	})
	if !sameParts {
		return false
	}
	// The draft starts from one shard's definition, but the statement converts those of all.
	for _, old := range from.Def.Versions() {
		r := redefinition{old: old, next: to.Def, origin: origin, lenient: d.lenient}
		for _, p := range to.Parts {
			changesColumn := p.Column >= 0 && !r.keepsValues(&to.Def.Columns[p.Column])
			if changesColumn || !r.keepsResult(p.Expression) {
				return false
			}
		}
		if slices.ContainsFunc(to.Table.Primary().Columns, r.changesKeyspaceIDs) {
			return false
		}
	}
	return true
}

// canServeBoth reports whether an index table stays complete while the shards run the statement one
// after another. Meanwhile a gateway can write to a shard with a definition from another.
func (d *ddlPlanner) canServeBoth(from, to *Index) bool {
	if from.Table == to.Table {
		// If the statement passes a column's name on, the gateway would claim the other's values.
		for i, a := range from.Parts {
			if a.Column < 0 {
				continue
			}
			oldName := from.Def.Columns[a.Column].Name
			newName := to.Def.Columns[to.Parts[i].Column].Name
			isReused := to.Def.Column(oldName) != nil || from.Def.Column(newName) != nil
			if isReused && !strings.EqualFold(oldName, newName) {
				return false
			}
		}
		return true
	}
	// If another table gives up the new name or takes the old one, a write that is planned for that
	// table must claim here too. It does if that table has the same key.
	agrees := func(v *survey, x *Index) bool {
		def := v.def(x.Table)
		return def == nil || withIdentity(possible(v.schema, x.Table, def), x.Identity) != nil
	}
	return agrees(d.before, to) && agrees(d.after, from)
}

// redefinition is a table before and after a statement.
type redefinition struct {
	old, next *catalog.Table
	origin    *ddl.Origin
	lenient   bool
}

// keepsValues reports whether a column of the new table has the values of its predecessor.
func (r redefinition) keepsValues(c *catalog.Column) bool {
	old := r.old.Column(r.origin.Column(c.Name))
	if old == nil || old.Generated != c.Generated || !r.keepsResult(c.Generated) {
		return false
	}
	// A server numbers the rows that have 0. It may replace NULL with 0, '' or the current time.
	getsNumbers := c.AutoIncrement && !old.AutoIncrement
	losesNull := old.Nullable && !c.Nullable
	if getsNumbers || losesNull {
		return false
	}
	return reflect.DeepEqual(old.Type, c.Type) || widens(&old.Type, &c.Type, r.lenient)
}

// keepsResult reports whether an expression, which may be empty, has the same inputs as before. A
// wider type is not enough, because CONCAT(1.5) differs from CONCAT(1.50).
func (r redefinition) keepsResult(expression string) bool {
	for _, at := range r.old.ColumnsIn(expression) {
		old := &r.old.Columns[at]
		c := r.next.Column(old.Name)
		// keepsValues comes back here for a generated column. That ends, because such a column
		// reads only earlier ones.
		isSame := c != nil && strings.EqualFold(r.origin.Column(c.Name), old.Name)
		if !isSame || !reflect.DeepEqual(old.Type, c.Type) || !r.keepsValues(c) {
			return false
		}
	}
	return true
}

// changesKeyspaceIDs reports whether a sharding column can map to other keyspace IDs than before.
// Package constraint allows that while the keyspace has a single shard.
func (r redefinition) changesKeyspaceIDs(name string) bool {
	old := r.old.Column(name)
	c := r.next.Column(name)
	if old == nil || c == nil || !strings.EqualFold(r.origin.Column(name), name) {
		return true
	}
	// A vindex can hash the text of a value, with its fractional digits and trailing spaces.
	printsAlike := old.Scale == c.Scale && (old.Base == "char") == (c.Base == "char")
	return !printsAlike || !r.keepsValues(c)
}

// widens reports whether a conversion leaves every value as it is, or else fails.
func widens(from, to *catalog.Type, lenient bool) bool {
	if classOf(from) != classOf(to) || from.Collation != to.Collation {
		return false
	}
	keepsNegatives := from.Unsigned || !to.Unsigned
	switch classOf(from) {
	case classInteger:
		return !lenient || keepsNegatives && to.MaxInteger() >= from.MaxInteger()
	case classDecimal:
		return keepsNegatives && to.Scale >= from.Scale && to.Length-to.Scale >= from.Length-from.Scale
	case classFloat:
		return keepsNegatives && strings.EqualFold(from.SQL, to.SQL)
	case classDate, classDateTime, classTimestamp, classTime:
		return to.Scale >= from.Scale
	case classBit:
		return to.Length >= from.Length
	case classEnum, classSet:
		// Entries come from the numbers of the members, which only appending preserves.
		return len(to.Values) >= len(from.Values) && slices.Equal(from.Values, to.Values[:len(from.Values)])
	case classText, classBytes:
		// BINARY pads with zero bytes, and CHAR strips spaces. Even a strict server cuts off the
		// trailing spaces that do not fit.
		switch to.Base {
		case "binary":
			return from.Base == "binary" && from.Length == to.Length
		case "char":
			return from.Base == "char" && to.Length >= from.Length
		}
		// The size of TEXT is in bytes, of which a character takes up to four.
		if from.Kind == value.KindString && (from.Length == 0) != (to.Length == 0) {
			return to.Length == 0 && capacity(to) >= 4*capacity(from)
		}
		return capacity(to) >= capacity(from)
	case classYear, classUUID, classInet4, classInet6:
		return true
	}
	return false
}

// capacity returns the declared length of a string type, or else its size in bytes.
func capacity(t *catalog.Type) int64 {
	if t.Length > 0 {
		return int64(t.Length)
	}
	switch t.Base {
	case "tinytext", "tinyblob":
		return 1<<8 - 1
	case "text", "blob":
		return 1<<16 - 1
	case "mediumtext", "mediumblob":
		return 1<<24 - 1
	case "longtext", "longblob":
		return 1<<32 - 1
	}
	return 0
}

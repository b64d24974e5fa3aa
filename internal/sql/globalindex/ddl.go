package globalindex

import (
	"cmp"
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

// PlanDDL returns the Change for a statement on all shards of a database. x was parsed from src. An
// index table that the Change does not name stays as it is. PlanDDL fails with
// errcode.GlobalIndexRefused if the statement declares a global index that would be of no use.
func PlanDDL(s constraint.Schema, database string, src []byte, x *parse.DDLStmt) (*Change, error) {
	return PlanPlacedDDL(s, s.VSchema, database, src, x)
}

// PlanPlacedDDL is PlanDDL for a statement that also replaces s.VSchema with next. Gateways must
// not write a table whose entry is new until they have next.
func PlanPlacedDDL(
	s constraint.Schema, next *vschema.Cluster, database string, src []byte, x *parse.DDLStmt,
) (*Change, error) {
	db := s.VSchema.Database(database)
	current := s.Catalog.Database(database)
	if db == nil || current == nil || x.Temporary {
		return &Change{}, nil
	}
	if !db.Sharded && len(current.IndexTables()) == 0 {
		return &Change{}, nil
	}
	// These change neither rows nor definitions. A user who may only read can run CHECK TABLE,
	// which must not drop an index table that another client's DDL is renaming.
	if slices.Contains([]string{"ANALYZE", "CHECK", "CHECKSUM", "OPTIMIZE"}, x.Verb) {
		return &Change{}, nil
	}
	d := newDDLPlanner(s, db, next, src, x)
	change := &Change{Tables: d.names}

	// Removing rows invalidates no entry. So these two keep the indexes if they fail, as they do
	// for the parent of a foreign key.
	switch {
	case x.Verb == "TRUNCATE":
		d.planTruncate(change)
		return change, nil
	case x.Verb == "DROP" && x.Object == "TABLE":
		change.Orphaned = indexTablesOf(current, d.names)
		return change, nil
	}

	creates := x.Verb == "CREATE" && x.Object == "TABLE"
	var old, t *vschema.Table
	if len(d.names) > 0 {
		old = db.Table(d.names[0])
		t = d.next.Table(d.names[0])
	}
	isAbsent := creates && d.before.def(t) == nil
	startsEmpty := isAbsent && x.Query == nil

	// Another table is at stake only if the statement adds or removes code that writes it.
	named := indexTablesOf(current, d.names)
	for _, table := range current.IndexTables() {
		isNamed := slices.Contains(named, table)
		isBypassed := slices.ContainsFunc(table.Identities, func(id catalog.IndexIdentity) bool {
			return d.before.bypasses.Affects(db.Table(id.Table)) || d.after.bypasses.Affects(d.next.Table(id.Table))
		})
		// Another client may be creating the same table, and may be the one that succeeds.
		isOfRival := isNamed && startsEmpty && table.State == catalog.Building
		if isOfRival || !isNamed && !isBypassed {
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
	if ddl.AltersTable(x) || x.Verb == "RENAME" {
		change.voided = d.voided()
	}

	wanted, refused := d.after.wanted(t)
	switch {
	case d.uncertain, hasOneShard(db):
	case startsEmpty:
		change.Create = wanted
		change.Proof = AbsentBefore
	case isAbsent, creates && x.OrReplace:
		change.Create = wanted
		change.Proof = EmptyAfter
	}

	_, refusedBefore := d.before.wanted(old)
	for _, r := range refused {
		isNew := !slices.ContainsFunc(refusedBefore, func(old Refusal) bool { return old.Name == r.Name })
		// A dump must load again into a database that still has its routines.
		matters := r.Declared && (r.inherent || !creates)
		// The servers have the usual error for a misspelled column.
		isDefined := hasColumnsOf(d.after.def(t), r.Name)
		isRefused := isNew && matters && isDefined
		if isRefused && ddl.DeclaresGlobal(x) {
			return nil, errcode.New(errcode.GlobalIndexRefused, r.Name, t.String(), r.Reason)
		}
	}
	return change, nil
}

// hasColumnsOf reports whether a table has all columns that one of its indexes names.
func hasColumnsOf(def *catalog.Table, index string) bool {
	return !slices.ContainsFunc(def.IndexNamed(index).Parts, func(p catalog.IndexPart) bool {
		return p.Column != "" && def.Column(p.Column) == nil
	})
}

// planTruncate replaces the readable indexes of a table with empty ones.
func (d *ddlPlanner) planTruncate(change *Change) {
	name := d.names[0]
	children := d.before.schema.Catalog.Database(d.database.Name).Children(name)
	mayFail := slices.ContainsFunc(children, func(c catalog.Child) bool { return c.Table != name })
	if d.uncertain || mayFail {
		return
	}
	wanted, _ := d.before.wanted(d.database.Table(name))
	for _, x := range wanted {
		// A write can be planned before the new table exists, and run after TRUNCATE. Its claim in
		// the old one then fails, and it starts again. Only a readable table is in every such plan.
		if x.Readable() != nil {
			change.Create = append(change.Create, x)
			change.Replaced = append(change.Replaced, x.Tables...)
		}
	}
	change.Proof = Truncated
}

// voided returns the identities of the named tables' indexes whose entries do not keep their
// meaning.
func (d *ddlPlanner) voided() (out []catalog.IndexIdentity) {
	for _, name := range d.names {
		wanted, _ := d.before.wanted(d.database.Table(name))
		for _, from := range wanted {
			if to := d.successor(from); d.uncertain || to == nil || to.Identity != from.Identity {
				out = append(out, from.Identity)
			}
		}
	}
	return out
}

// ddlPlanner compares a database before and after one statement.
type ddlPlanner struct {
	// database and next are the vschemas of before and after.
	database, next *vschema.Database
	before, after  *survey
	origins        map[string]*ddl.Origin
	names          []string // of the tables that the statement acts on, as it spells them
	// uncertain is true if those tables may get rows or values that the draft does not show.
	uncertain bool
	lenient   bool // a value that does not fit its new type is changed and not rejected
}

func newDDLPlanner(
	s constraint.Schema, db *vschema.Database, next *vschema.Cluster, src []byte, x *parse.DDLStmt,
) *ddlPlanner {
	current := s.Catalog.Database(db.Name)
	d := &ddlPlanner{
		database: db, next: next.Database(db.Name), before: newSurvey(s, db),
		uncertain: len(x.Opaque) > 0 || slices.ContainsFunc(x.Clauses, bringsRows),
		lenient:   s.Session.Lenient || x.Ignore,
	}
	// CREATE TABLE leaves an existing table alone, whatever its syntax. Applications run it with IF
	// NOT EXISTS at every start.
	onlyCreates := x.Verb == "CREATE" && x.Object == "TABLE" && !x.OrReplace
	if onlyCreates && current.Table(x.Tables[0].Name.Name) != nil {
		d.uncertain = false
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
		if !slices.Contains([]string{"", db.Name, current.DBName}, name.Schema.Name) {
			d.uncertain = true
		}
	}
	draft := ddl.NewDraft(current, s.Mode)
	draft.Apply(src, &respelled)
	// A table without an origin is one that the draft has just created, and so may be modified.
	if x.Object == "TABLE" && x.Query != nil && draft.Origins[respelled.Tables[0].Name.Name] == nil {
		addQueryColumns(draft.Tables[respelled.Tables[0].Name.Name], x.Query, current)
	}
	d.origins = draft.Origins
	s.Catalog = catalog.New(0, append(s.Catalog.Databases(), catalog.Merge(db.Name, &draft.Shard))...)
	s.VSchema = next
	d.after = newSurvey(s, d.next)
	return d
}

// addQueryColumns predicts the columns that CREATE TABLE .. SELECT takes from its query. It assumes
// that the query copies the columns of its tables under their own names.
func addQueryColumns(def *catalog.Table, query parse.Query, db *catalog.Database) {
	var aliases []string
	parse.Walk(query, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			for _, item := range x.Items {
				aliases = append(aliases, strings.ToLower(item.Alias.Name))
			}
		case *parse.TableRef:
			for _, c := range cmp.Or(db.Table(x.Table.Name.Name), &catalog.Table{}).Columns {
				if def.Column(c.Name) == nil && !slices.Contains(aliases, strings.ToLower(c.Name)) {
					def.Columns = append(def.Columns, catalog.Column{Name: c.Name, Type: c.Type, Nullable: c.Nullable})
				}
			}
		}
		return true
	})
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
	wanted, _ := d.before.wanted(d.database.Table(owner))
	i := slices.IndexFunc(wanted, func(x *Index) bool { return slices.Contains(x.Tables, table) })
	if i < 0 {
		return nil, nil
	}
	if to = d.successor(wanted[i]); to == nil {
		return nil, nil
	}
	return wanted[i], to
}

// successor returns the wanted index that has the entries of from after the statement, or nil.
func (d *ddlPlanner) successor(from *Index) *Index {
	for _, name := range append([]string{from.Table.Name}, d.names...) {
		t := d.next.Table(name)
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
				return to
			}
		}
	}
	return nil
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
	if from.Table.Name == to.Table.Name {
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
	// If another table gives up the new name or takes the old one, a write that is planned for one
	// table can reach the other, and would claim in the wrong index. Two clients that swap the same
	// tables at once would also both succeed, and leave each index with the other's name.
	return d.before.def(to.Table) == nil && d.after.def(from.Table) == nil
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
// Package constraint allows that while the database has a single shard.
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

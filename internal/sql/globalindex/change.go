package globalindex

import (
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Change says what to do to the index tables around one statement or one new vschema. Package
// indexddl carries it out.
//
// It is safe to stop at any point, to skip Create, or to drop a table instead of renaming it. A
// control node builds whatever is missing afterwards.
type Change struct {
	// Tables names the tables that the statement acts on.
	Tables []string
	// Create lists the indexes of tables that will be empty. For a new table they are predicted. A
	// wrong prediction leaves a table that matches no index, and so is surplus.
	Create []*Index
	// Proof says what must hold before the tables of Create may become readable.
	Proof Proof
	// Replaced lists valid tables that are dropped before the statement, if Create has succeeded.
	Replaced []*catalog.IndexTable
	Renames  []Rename
	// Drop lists the tables that must be gone before the statement starts.
	Drop []*catalog.IndexTable
	// Orphaned lists the tables to drop after the statement, if no shard has their rows any more.
	Orphaned []*catalog.IndexTable

	// voided lists the indexes whose entries are wrong if they were made before the statement
	// ended.
	voided []catalog.IndexIdentity
}

// Rename gives a readable index table, whose entries stay valid, another identity.
type Rename struct {
	Table    *catalog.IndexTable
	From, To catalog.IndexIdentity
}

// Proof is the reason why a new index table, which no scan has filled, lacks no entry. Each proof
// also needs every gateway to know the index table, and the statement to succeed on all shards.
type Proof uint8

const (
	// AbsentBefore means that no shard had the table after the gateways learned of the index table.
	// It does not matter then which of several CREATE TABLE IF NOT EXISTS has created it.
	AbsentBefore Proof = iota + 1
	// EmptyAfter means that the table has no rows after the gateways have learned its definition
	// and its vschema entry, and have ended the writes that they planned without them.
	EmptyAfter
	// Truncated means that the statement has removed all rows.
	Truncated
)

// Check is a query for the table's database on every shard.
type Check struct {
	SQL string
	// OpensTable is true if the query reads an application's table, which a user can replace with a
	// view. Otherwise it needs an account that sees all tables and events.
	OpensTable bool
}

// Objections returns the queries of which none may return a row for the proof to hold for a table.
func (p Proof) Objections(table string) []Check {
	// The catalogs of gateways lack events, so the plan may have overlooked one that writes the
	// table. A control node decides instead.
	events := "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = DATABASE() AND " +
		"LOCATE(LOWER(" + nameLiteral(table) + "), LOWER(EVENT_DEFINITION)) > 0"
	switch p {
	case AbsentBefore:
		return []Check{{SQL: ExistsCheck(table).SQL + " UNION " + events}}
	case EmptyAfter:
		// A plain read would miss an uncommitted row. This one fails for it.
		rows := "SELECT 1 FROM " + value.Ident(table) + " LIMIT 1 FOR UPDATE NOWAIT"
		return []Check{{SQL: rows, OpensTable: true}, {SQL: events + " LIMIT 1"}}
	}
	return nil
}

// ExistsCheck returns a query that has a row if the table exists.
func ExistsCheck(table string) Check {
	const query = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = "
	return Check{SQL: query + nameLiteral(table)}
}

// nameLiteral returns a literal that means the same under every sql_mode.
func nameLiteral(name string) string { return fmt.Sprintf("_utf8mb4 x'%x'", name) }

// OnlyDrops removes from c all that relies on the statement running now, on all shards, and on the
// tables that the catalog describes.
func (c *Change) OnlyDrops() {
	for _, r := range c.Renames {
		c.Drop = append(c.Drop, r.Table)
	}
	c.Create = nil
	c.Replaced = nil
	c.Renames = nil
}

// Voids reports whether Outdated can find a table.
func (c *Change) Voids() bool { return len(c.voided) > 0 }

// Outdated returns the index tables to drop when the statement has ended. A control node may have
// built them from the old rows while a long ALTER TABLE ran.
func (c *Change) Outdated(now *catalog.Database) (out []*catalog.IndexTable) {
	for _, table := range now.IndexTables() {
		isVoid := slices.ContainsFunc(c.voided, func(id catalog.IndexIdentity) bool { return now.Serves(table, id) })
		isRenamed := slices.ContainsFunc(c.Renames, func(r Rename) bool { return r.Table.Name == table.Name })
		if isVoid && !isRenamed {
			out = append(out, table)
		}
	}
	return out
}

// hasOneShard reports whether a database, which may be nil, gets no new indexes. On one shard they
// would only add a commit to each insert.
func hasOneShard(db *vschema.Database) bool { return db != nil && len(db.Shards) == 1 }

// indexTablesOf returns the index tables of some tables, each once.
func indexTablesOf(db *catalog.Database, tables []string) (out []*catalog.IndexTable) {
	for _, name := range tables {
		for _, table := range db.IndexTablesOf(name) {
			if !slices.Contains(out, table) {
				out = append(out, table)
			}
		}
	}
	return out
}

// PlanRebuild returns the Change for something that can give the rows of some tables any values.
func PlanRebuild(s constraint.Schema, database string, tables ...string) *Change {
	change := &Change{Tables: tables, Drop: indexTablesOf(s.Catalog.Database(database), tables)}
	if len(tables) > 0 {
		for _, x := range Compare(s, database, tables...).Wanted {
			change.voided = append(change.voided, x.Identity)
		}
	}
	return change
}

// PlanBypass returns the Change for a statement other than DDL that the servers run without a
// gateway. stmt was parsed from src, and is nil if that has failed.
func PlanBypass(s constraint.Schema, database string, src []byte, stmt parse.Statement) *Change {
	var names []string
	switch x := stmt.(type) {
	case parse.Query, *parse.DeleteStmt: // they need no entries
	case *parse.InsertStmt:
		names = append(names, x.Table.Name.Name)
	default:
		for _, token := range parse.Lexemes(src, s.Mode) {
			names = append(names, token.Name)
		}
	}
	slices.Sort(names)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return s.Catalog.Table(database, name) == nil
	})
	return PlanRebuild(s, database, names...)
}

// PlanRevert returns the Change for undoing an online ALTER TABLE.
func PlanRevert(s constraint.Schema, database string, x *parse.DDLStmt) *Change {
	// The old definition is unknown, so any column that the statement names may get other values.
	changesColumns := slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.ChangeClause, *parse.ConvertClause:
			return true
		case *parse.DropClause:
			return c.Part == parse.PartColumn
		case *parse.RenameClause:
			return c.Part == parse.PartColumn
		}
		return false
	})
	table := x.Tables[0].Name.Name
	if changesColumns {
		return PlanRebuild(s, database, table)
	}
	// The revert brings back the keys that the statement has dropped, whose index tables have not
	// been maintained. The keys that it removes leave surplus tables, for a control node to drop.
	return &Change{Tables: []string{table}, Drop: Compare(s, database, table).Surplus}
}

// maxCreatedByVSchema limits the work of one change of a vschema. A control node builds the rest.
const maxCreatedByVSchema = 500

// PlanNextVSchema returns the Change for replacing s.VSchema with next. The change counts as
// having succeeded only after its fence: until then, gateways write an undeclared table on its home
// shard, without entries.
func PlanNextVSchema(s constraint.Schema, database string, next *vschema.Cluster) *Change {
	db := s.VSchema.Database(database)
	if db == nil {
		return &Change{}
	}
	isUndeclared := func(table string) bool { return db.Sharded && db.Table(table) == nil }
	change := &Change{Proof: EmptyAfter}
	for _, table := range PlanVSchema(s, database, next) {
		// Another client may be creating or declaring its table right now.
		isAwaited := slices.ContainsFunc(table.Identities, func(id catalog.IndexIdentity) bool {
			return isUndeclared(id.Table) || s.Catalog.Table(database, id.Table) == nil
		})
		if !isAwaited || table.State != catalog.Building {
			change.Drop = append(change.Drop, table)
		}
	}
	if hasOneShard(db) {
		return change
	}
	s.VSchema = next
	for _, x := range Compare(s, database).Wanted {
		if isUndeclared(x.Table.Name) && len(change.Create) < maxCreatedByVSchema {
			change.Create = append(change.Create, x)
		}
	}
	return change
}

// CheckDeclarations returns the error with which PlanDDL would refuse one of several statements.
func CheckDeclarations(s constraint.Schema, database string, statements []string) error {
	draft := ddl.NewDraft(s.Catalog.Database(database), s.Mode)
	for _, sql := range statements {
		stmt, _ := parse.Parse([]byte(sql), s.Mode) // the servers report syntax errors
		x := ddl.Of(stmt)
		if x == nil {
			continue
		}
		if ddl.DeclaresGlobal(x) {
			s.Catalog = catalog.New(0, catalog.Merge(database, &draft.Shard))
			if _, err := PlanDDL(s, database, []byte(sql), x); err != nil {
				return err
			}
		}
		draft.Apply([]byte(sql), x)
	}
	return nil
}

// NewlyUnbuilt returns those of the named tables, or of all if there are none, for which a change
// should wait. They lack an index that they had before, or did not need. An index that was already
// missing is not the concern of an unrelated ALTER TABLE.
func NewlyUnbuilt(before, after constraint.Schema, database string, tables ...string) (out []string) {
	if hasOneShard(after.VSchema.Database(database)) {
		return nil
	}
	unbuilt := Compare(after, database, tables...).Unbuilt()
	if len(unbuilt) == 0 {
		return nil
	}
	earlier := Compare(before, database, tables...).Unbuilt()
	for _, x := range unbuilt {
		if withIdentity(earlier, x.Identity) == nil && !slices.Contains(out, x.Table.Name) {
			out = append(out, x.Table.Name)
		}
	}
	return out
}

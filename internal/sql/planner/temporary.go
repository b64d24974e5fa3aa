package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A temporary table is on the session's connection to the home shard, and counts as an unsharded
// table. See docs/design/unsharded-tables.md.

func (b *builder) isTemporary(database, table string) bool {
	return b.env.Catalog.Database(database).IsTemporary(table)
}

// objectOf returns the table that a name in DDL refers to.
func (b *builder) objectOf(t parse.TableName) grant.Object {
	return grant.Object{Database: cmp.Or(t.Schema.Name, b.env.Database), Table: t.Name.Name}
}

func (b *builder) namesTemporary(t parse.TableName) bool {
	o := b.objectOf(t)
	return b.isTemporary(o.Database, o.Table)
}

// changesOnlyTemporary reports whether DDL leaves every permanent object as it is.
func (b *builder) changesOnlyTemporary(x *parse.DDLStmt) bool {
	switch {
	case x.Temporary:
		return true
	case !slices.ContainsFunc(x.Tables, b.namesTemporary):
		return false
	case x.Object == "INDEX":
		return true
	// CREATE TABLE t makes a permanent table, even while a temporary one has the name.
	case x.Verb == "CREATE", x.Object != "TABLE" && x.Object != "SEQUENCE":
		return false
	case x.Verb == "ALTER": // any other name is the new one
		return b.namesTemporary(x.Tables[0])
	case x.Verb == "RENAME":
		temporary, permanent := b.renamedKinds(x)
		return temporary && !permanent
	}
	// The statement may also name tables that do not exist.
	return all(x.Tables, func(t parse.TableName) bool {
		o := b.objectOf(t)
		return b.env.Catalog.Table(o.Database, o.Table) == nil
	})
}

// renamedKinds reports whether RENAME TABLE renames any temporary table, and any permanent one.
func (b *builder) renamedKinds(x *parse.DDLStmt) (temporary, permanent bool) {
	if !b.env.Mode.MariaDB { // MySQL's RENAME TABLE does not see temporary tables
		return false, true
	}
	// Each pair sees the result of the earlier ones. In RENAME TABLE t TO a, t TO b, the second t
	// is the permanent table that the temporary one has hidden.
	isTemporary := map[grant.Object]bool{}
	for _, t := range x.Tables {
		isTemporary[b.objectOf(t)] = b.namesTemporary(t)
	}
	for pair := range slices.Chunk(x.Tables, 2) {
		from, to := b.objectOf(pair[0]), b.objectOf(pair[len(pair)-1])
		if !isTemporary[from] {
			permanent = true
			continue
		}
		temporary = true
		isTemporary[from] = false
		isTemporary[to] = true
	}
	return temporary, permanent
}

// checkRenamedTemporary refuses a RENAME TABLE with temporary tables that no one server can run.
// Separate statements would not be atomic.
func (b *builder) checkRenamedTemporary(x *parse.DDLStmt, db *vschema.Database) error {
	if x.Verb != "RENAME" || x.Object != "TABLE" {
		return nil
	}
	temporary, permanent := b.renamedKinds(x)
	if !temporary {
		return nil
	}
	for _, t := range x.Tables {
		other := b.database(b.objectOf(t).Database)
		// The other shards, or the vschema, would apply the temporary table's pair to a permanent
		// table.
		hasMoreThanServer := other.Sharded || other.Table(t.Name.Name) != nil
		if permanent && hasMoreThanServer {
			return errcode.New(errcode.Unsupported, "RENAME TABLE of both temporary and permanent tables",
				"use a separate statement for the temporary tables")
		}
		// The table would stay on a connection that statements with its new name do not use.
		if !vschema.ShareShard(db, db.Home, other, other.Home) {
			return errcode.New(errcode.Unsupported, "moving a temporary table to a database with another home",
				"copy it with CREATE TEMPORARY TABLE ... SELECT")
		}
	}
	return nil
}

// checkDroppedOnce refuses a DROP TABLE that names a table twice. A server does so while it parses
// the statement, and therefore neither drops anything nor commits the open transaction.
func (b *builder) checkDroppedOnce(x *parse.DDLStmt) error {
	if x.Verb != "DROP" || x.Object != "TABLE" {
		return nil
	}
	named := map[grant.Object]bool{}
	for _, t := range x.Tables {
		o := b.objectOf(t)
		if o.Database == "" { // ddlDatabase reports it
			return nil
		}
		if named[o] {
			return wire.Errorf(errno.NonUniqueTable, "Not unique table/alias: '%s'", o.Table)
		}
		named[o] = true
	}
	return nil
}

// dropInSteps plans a DROP TABLE that names a temporary table, and another table that may not be on
// the same connection alone. It returns nil for any other statement.
func (b *builder) dropInSteps(x *parse.DDLStmt) (*plan.Plan, error) {
	if x.Verb != "DROP" || x.Object != "TABLE" {
		return nil, nil
	}
	var permanent []string
	temporary := map[string][]string{} // by database
	databases := map[*vschema.Database]bool{}
	isAnySpread := false
	for _, t := range x.Tables {
		db := b.database(b.objectOf(t).Database)
		if db == nil { // ddlDatabase reports it
			return nil, nil
		}
		databases[db] = true
		isAnySpread = isAnySpread || db.Sharded
		name := string(t.Text(b.src))
		if x.Temporary || b.namesTemporary(t) {
			temporary[db.Name] = append(temporary[db.Name], name)
		} else {
			permanent = append(permanent, name)
		}
	}
	needsOtherShards := len(databases) > 1 || isAnySpread && !b.changesOnlyTemporary(x)
	if len(temporary) == 0 || !needsOtherShards {
		return nil, nil
	}
	for _, t := range x.Tables {
		o := b.objectOf(t)
		b.recordTable(o.Database, o.Table)
	}

	condition := ""
	if x.IfExists {
		condition = "IF EXISTS "
	}
	op := &plan.DropTables{}
	if len(permanent) > 0 {
		op.Permanent = "DROP TABLE " + condition + strings.Join(permanent, ", ")
	}
	for _, database := range slices.Sorted(maps.Keys(temporary)) {
		op.Temporary = append(op.Temporary, "DROP TEMPORARY TABLE "+condition+strings.Join(temporary[database], ", "))
	}
	return &plan.Plan{
		Class: plan.DDL, Root: op, NoCache: true, Temporary: len(permanent) == 0,
		Reason: "a temporary table is on one connection",
	}, nil
}

// checkTemporary refuses DDL on temporary tables that a spread database cannot run.
func checkTemporary(x *parse.DDLStmt) error {
	if x.ShardBy != nil {
		return errcode.New(errcode.Unsupported, "SHARD BY for a temporary table",
			"remove the clause, since a temporary table is always unsharded")
	}
	return nil
}

// checkLikeTemporary refuses a CREATE TABLE ... LIKE in db if one of its tables is temporary, and a
// connection that creates the new table lacks the source. Its server would report a missing table,
// or copy the permanent one that a temporary table hides. Between two permanent tables, package
// placement spells the definition out.
func (b *builder) checkLikeTemporary(x *parse.DDLStmt, db *vschema.Database) error {
	source := b.objectOf(x.Like)
	from := b.database(source.Database)
	if source.Table == "" || from == nil || semantics.IsSystemSchema(source.Database) {
		return nil
	}
	// The catalog knows only the temporary tables of the databases that are loaded.
	copiesTemporary := b.namesTemporary(x.Like) || slices.ContainsFunc(b.env.Temporary, func(t catalog.Temporary) bool {
		return t.Database == source.Database && t.Name == source.Table
	})
	sharesHome := vschema.ShareShard(db, db.Home, from, from.Home)
	runsOnAllShards := db.Sharded && !x.Temporary
	homeHasSource := sharesHome || from.Sharded && from.Keyspace == db.Keyspace
	const hint = "use CREATE TABLE ... SELECT, or the text of SHOW CREATE TABLE"
	switch {
	case copiesTemporary && (runsOnAllShards || !sharesHome):
		return errcode.New(errcode.Unsupported, "CREATE TABLE ... LIKE a temporary table", hint)
	case x.Temporary && !homeHasSource:
		return errcode.New(errcode.Unsupported, "CREATE TEMPORARY TABLE ... LIKE a table on another shard", hint)
	}
	return nil
}

// temporaryPlan returns the plan for DDL that changes only temporary tables.
func (b *builder) temporaryPlan(x *parse.DDLStmt, db *vschema.Database) *plan.Plan {
	p := &plan.Plan{Class: plan.DDL, Fast: b.anyShard(db.Name), Temporary: true, Reason: "unsharded keyspace"}
	if db.Sharded {
		p.Fast = pinnedShard(db, db.Home)
		p.Reason = "a temporary table is on the home shard"
	}
	p.Fast.Rewrite = b.ddlEdits(x, db).rewrite(b.statementSpan())
	return p
}

// runsAtHome reports whether the home shard of db can run a query in DDL as it is.
func (a *analysis) runsAtHome(db *vschema.Database) bool {
	// A function can write a table that has a remote key, or triggers that gateways fire.
	if db.AllAtHome() && !a.callsGatewayFunction(db) {
		return true
	}
	// Nothing checks the calls in DDL, so they are left to the INSERT of createSelect.
	callsFunction := false
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		f, ok := n.(*parse.FuncCall)
		callsFunction = callsFunction || ok && props.IsStored(f, a.b.env.Mode)
		return !callsFunction
	})
	return !callsFunction && all(a.Sources, func(s *semantics.Source) bool {
		return !s.Stored() || s.Kind == semantics.Reference || s.Table.AtHome()
	})
}

// noteTemporary records whether a source means a temporary table, or the table that one hides.
func (b *builder) noteTemporary(s *semantics.Source) {
	if s.Table == nil || !b.isTemporary(s.Table.Database.Name, s.Table.Name) {
		return
	}
	client := b.root()
	if client.meansTemporary == nil {
		client.meansTemporary = map[string]bool{}
	}
	inView := s.Block != nil && s.Block.View != nil
	earlier, seen := client.meansTemporary[s.Table.String()]
	client.meansTemporary[s.Table.String()] = !inView && (earlier || !seen)
}

// checkHidden refuses a plan whose own statements name a table that a temporary table hides. The
// home would run them on the temporary table. That is not what a view, a lookup vindex, a copy or a
// foreign key means, nor DDL that the other shards run on the permanent table.
func (b *builder) checkHidden(p *plan.Plan, stmt parse.Statement) error {
	_, hasSteps := p.Root.(*plan.DropTables) // each step is checked by itself
	x := ddl.Of(stmt)
	ignoresTemporary := x != nil && x.Verb == "RENAME" && !b.env.Mode.MariaDB
	isExempt := p.Temporary || hasSteps || ignoresTemporary
	if len(b.env.Temporary) == 0 || isExempt {
		return nil
	}
	// A server resolves the names of a forwarded statement. But the plan of a write through a view
	// has lacked the definition of the sharded table.
	if p.Fast != nil && (p.Class != plan.Write || p.Fast.Kind != plan.ByValue) {
		return nil
	}
	for _, name := range p.Tables {
		database, table, _ := strings.Cut(name, ".")
		if b.meansTemporary[name] {
			continue
		}
		if b.isTemporary(database, table) {
			return errcode.New(errcode.HiddenByTemporary, name)
		}
		for _, t := range relatedTables(b.database(database), table, p.Writes()) {
			if b.isTemporary(t.Database.Name, t.Name) {
				return errcode.New(errcode.HiddenByTemporary, t.String())
			}
		}
	}
	return nil
}

// relatedTables returns the tables that the gateway may use along with one of db, which may be nil.
func relatedTables(db *vschema.Database, name string, writes bool) []*vschema.Table {
	if db == nil || db.Table(name) == nil {
		return nil
	}
	t := db.Table(name)
	related := plan.Linked(t)
	if !writes {
		return related
	}
	for _, key := range slices.Concat(t.ForeignKeys, t.Children) {
		related = append(related, key.Child, key.Parent)
	}
	return related
}

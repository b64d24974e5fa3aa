package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// withFunctions adapts a target to the stored functions and sequences that the statement itself
// uses. It returns nil if one of its shards lacks the database of one.
func (a *analysis) withFunctions(target *logical.Target) *logical.Target {
	env := a.b.env
	var called []*vschema.Database
	var own *vschema.Database // the session's, if a call depends on the default database
	a.b.walk(a.Root.Node, func(n parse.Node) bool {
		f, ok := n.(*parse.FuncCall)
		if !ok {
			return true
		}
		qualifier, usesObject := objectQualifier(f, env.Mode)
		db := a.b.database(cmp.Or(qualifier, env.Database))
		switch {
		case !usesObject, db == nil, slices.Contains(called, db) && qualifier != "":
		case qualifier != "":
			called = append(called, db)
		// An unknown name can be a loadable function, which every server has.
		case own == nil && (props.UsesSequence(f, env.Mode) || env.Catalog.Database(db.Name).Function(f.Name) != nil):
			own = db
			called = append(called, db)
		}
		return true
	})
	// Without tables, routeSingle finds the database of one function.
	needsNoOther := !slices.ContainsFunc(called, func(db *vschema.Database) bool { return db != target.Database })
	if needsNoOther || target.Database == nil && len(called) == 1 {
		return target
	}
	// If the session's database has one of the tables, it is the target's already.
	last := cmp.Or(own, target.Database, called[0])
	for _, db := range append(called, last) {
		target = target.Through(db)
	}
	return target
}

// defaultAmong returns the default database for a statement on several databases.
func (b *builder) defaultAmong(databases []string) string {
	if slices.Contains(databases, b.env.Database) { // names without a qualifier may refer to it
		return b.env.Database
	}
	return databases[0]
}

// isServerOfAll reports whether each shard of defaultAmong(databases) has all the databases.
func (b *builder) isServerOfAll(databases []string) bool {
	chosen := b.database(b.defaultAmong(databases))
	return chosen != nil && all(databases, func(name string) bool { return isWherever(b.database(name), chosen) })
}

// isWherever reports whether db, which may be nil, is now on every shard that has other.
func isWherever(db, other *vschema.Database) bool {
	switch {
	case db == nil || db.Keyspace != other.Keyspace:
		return false
	case db.Sharded || db == other:
		return true
	}
	hasOneShard := !other.Sharded || len(other.Shards) == 1
	return hasOneShard && vschema.ShareShard(db, db.Home, other, other.Home)
}

// leaveDroppedDatabase handles a session whose database has been dropped. As on a server, only the
// statements that need it fail.
func (b *builder) leaveDroppedDatabase(p *plan.Plan, stmt parse.Statement) error {
	name := b.env.Database
	if name == "" || p.Fast == nil || p.Fast.Database != name {
		return nil
	}
	if b.env.VSchema == nil || b.database(name) != nil {
		return nil
	}
	// The statement will run in another database, whose objects must not take the place of these.
	mayUseObjects := true
	switch x := stmt.(type) {
	case *parse.ShowStmt:
		mayUseObjects = describesDatabase(x)
	case parse.Query:
		// Only a session for one shard gets here with tables other than system tables.
		uses := props.UsesOf(stmt, b.env.Mode)
		mayUseObjects = uses&props.CallsStored != 0 || uses&props.UsesTables != 0 && b.env.ForcedShard != ""
	}
	if mayUseObjects {
		return errcode.New(errcode.NoSuchDatabase, name)
	}
	p.Fast.Database = ""
	return nil
}

// describesDatabase reports whether SHOW is about the objects of one database.
func describesDatabase(x *parse.ShowStmt) bool {
	isSystem := semantics.IsSystemSchema(cmp.Or(x.DB.Name, x.Table.Schema.Name))
	listsObjects := slices.Contains([]string{"TABLES", "TABLE STATUS", "TRIGGERS", "EVENTS"}, showKind(x))
	return !isSystem && (listsObjects || x.Table.Name.Name != "")
}

// showKind returns the keywords of SHOW, without those that only add columns or rows.
func showKind(x *parse.ShowStmt) string {
	words := strings.Fields(strings.ToUpper(x.What))
	isModifier := func(word string) bool { return word == "FULL" || word == "EXTENDED" }
	return strings.Join(slices.DeleteFunc(words, isModifier), " ")
}

// ddlEdits returns the edits for DDL that runs with database as its default database. They qualify
// the names that refer to the session's database instead.
func (b *builder) ddlEdits(x *parse.DDLStmt, database *vschema.Database) *editor {
	ed := &editor{b: b}
	if b.env.Database == "" || b.env.Database == database.Name {
		return ed
	}
	qualify := func(name parse.TableName) {
		if name.Name.Name != "" && name.Schema.Name == "" {
			ed.insert(name.Start, value.Ident(b.env.Database)+".")
		}
	}
	qualify(x.Like)
	if x.Query == nil {
		return ed
	}
	bound, _ := semantics.Bind(b.src, x.Query, b.names()) // the servers report missing tables
	done := map[parse.Node]bool{}                         // a table in a WITH query has a source for each use
	for _, s := range bound.Sources {
		isNamed := s.Table != nil && s.Block != nil && s.Block.View == nil
		if isNamed && !done[s.Node] {
			done[s.Node] = true
			qualify(s.Ref.Table)
		}
	}
	return ed
}

// checkBeside refuses an object of database that uses a table of another one. Servers evaluate the
// object by themselves, so the table's rows must stay on its shard through every reshard.
func checkBeside(object string, database *vschema.Database, t *vschema.Table) error {
	other := t.Database
	switch {
	case other == database:
		return nil
	case other.Keyspace != database.Keyspace:
		return errcode.New(errcode.CrossKeyspace, database.Name+", "+other.Name)
	case database.Sharded && !other.Sharded:
		return errcode.New(errcode.NotBeside, object, t.String(),
			"database "+database.Name+" is on every shard; create the object in "+other.Name+" instead")
	case database.Sharded: // the gateway expands the view, and every shard has the definitions
		return nil
	case t.Placement() != vschema.Unsharded:
		return errcode.New(errcode.NotBeside, object, t.String(),
			"its rows are on several shards; create the object in "+other.Name+" instead")
	case !bytes.Equal(t.KeyspaceID(), database.Home):
		return errcode.New(errcode.NotBeside, object, t.String(),
			"run pelorus database move "+database.Name+" --beside "+other.Name)
	}
	return nil
}

// checkCodeBeside applies checkBeside to a trigger, routine or event of a compact database. Without
// it, the code could use the empty copy of a table whose rows are on another shard. Package
// constraint checks the code of spread databases.
func (b *builder) checkCodeBeside(x *parse.DDLStmt, database *vschema.Database) error {
	hasCode := x.Stored != nil && x.Object != "VIEW"
	// Gateways run an event that names another database, unless one server has all databases.
	runsInGateway := x.Object == catalog.Event && constraint.HasDistantNeighbor(b.env.VSchema, database)
	if !hasCode || database.Sharded || runsInGateway {
		return nil
	}
	// The tree does not cover a body, so the tokens decide.
	tokens := parse.Lexemes(b.src, b.env.Mode)
	isDot := func(i int) bool { return i >= 0 && i < len(tokens) && tokens[i].Word == "." }
	// In a.b, a is not a database if the code has a table or alias of that name.
	isTable := map[string]bool{"NEW": true, "OLD": true, "new": true, "old": true}
	for i, token := range tokens {
		isTable[token.Name] = isTable[token.Name] || !isDot(i+1)
	}
	for i, token := range tokens {
		other := b.database(token.Name)
		isQualifier := isDot(i+1) && !isDot(i-1) && i+2 < len(tokens)
		if other == nil || !isQualifier || isTable[token.Name] {
			continue
		}
		// No move could bring that database closer, so the gateway will run the procedure.
		if x.Object == catalog.Procedure && other.Keyspace != database.Keyspace {
			continue
		}
		name := semantics.DeclaredName(b.env.Catalog, other, tokens[i+2].Name)
		// A refusal would show that the table exists, and where. The server denies its use anyway.
		if b.env.Privileges != nil && b.env.Privileges(other.Name, name)&grant.DatabaseLevel == 0 {
			continue
		}
		t := cmp.Or(other.Resolve(name), &vschema.Table{Database: other, Name: name})
		if err := checkBeside(strings.ToLower(x.Object)+" "+x.Name.Name.Name, database, t); err != nil {
			return err
		}
	}
	return nil
}

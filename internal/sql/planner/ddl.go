package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// ddl plans a schema change or table maintenance. A change to a permanent definition runs on every
// shard of its database.
func (b *builder) ddl(x *parse.DDLStmt) (*plan.Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, x.Verb+" "+x.Object)
	}
	if err := b.checkDroppedOnce(x); err != nil {
		return nil, err
	}
	if p, err := b.dropInSteps(x); p != nil || err != nil {
		return p, err
	}
	database, err := b.ddlDatabase(x)
	if err != nil {
		return nil, err
	}
	if err := b.checkRenamedTemporary(x, database); err != nil {
		return nil, err
	}
	if x.Query != nil && x.Object == "VIEW" {
		// Each shard stores the view, and so must have all its tables.
		if err := b.checkView(x, database); err != nil {
			return nil, err
		}
	}
	if err := b.checkCodeBeside(x, database); err != nil {
		return nil, err
	}
	onlyTemporary := b.changesOnlyTemporary(x)
	if onlyTemporary && database.Sharded {
		if err := checkTemporary(x); err != nil {
			return nil, err
		}
	}
	if x.Query != nil && x.Object == "TABLE" {
		if p, err := b.createSelect(x, database); p != nil || err != nil {
			return p, err
		}
	}
	if err := b.checkLikeTemporary(x, database); err != nil {
		return nil, err
	}
	if onlyTemporary {
		return b.temporaryPlan(x, database), nil
	}
	if p := b.maintenanceAtHome(x, database); p != nil {
		return p, nil
	}
	if x.Object == catalog.Event && database.Sharded {
		fast := pinnedShard(database, database.Home)
		return &plan.Plan{Class: plan.DDL, Fast: fast, NoCache: true, Reason: "events are on the home shard"}, nil
	}
	// Even an unsharded table may have copies or lookup tables in other databases.
	dependents := b.truncateDependents(x, database)
	if !database.Sharded && dependents == nil {
		fast := &plan.Fast{Database: database.Name, Kind: plan.Unsharded}
		fast.Rewrite = b.ddlEdits(x, database).rewrite(b.statementSpan())
		return &plan.Plan{Class: plan.DDL, Fast: fast, Reason: "unsharded keyspace"}, nil
	}

	text := b.ddlEdits(x, database).compile(b.statementSpan())
	switch x.Verb {
	case "CHECKSUM":
		op := &plan.Checksum{
			Input: &plan.Route{Database: database.Name, Dest: plan.Dest{Kind: plan.DestAll}, Text: text, Lock: true},
		}
		// The copies of an unsharded table are empty, and add nothing.
		for _, name := range x.Tables {
			t := database.Table(semantics.DeclaredName(b.env.Catalog, database, name.Name.Name))
			op.Copied = append(op.Copied, t != nil && t.Reference)
		}
		return &plan.Plan{Class: plan.DDL, Root: op, NoCache: true, Reason: "each shard has a part of the sum"}, nil
	case "ANALYZE", "OPTIMIZE", "CHECK", "REPAIR":
		// Each shard returns Table, Op, Msg_type and Msg_text. The client sees each message once.
		var keys []plan.Key
		for c := range plan.Column(4) {
			keys = append(keys, plan.Key{Col: c, Weight: plan.NoColumn, Number: -1})
		}
		route := &plan.Route{Database: database.Name, Dest: plan.Dest{Kind: plan.DestAll}, Text: text, Lock: true}
		return &plan.Plan{
			Class: plan.DDL, Root: &plan.Dedup{Input: route, Keys: keys}, NoCache: true,
			Reason: "each shard reports on its part of the table",
		}, nil
	}
	op := &plan.Broadcast{Database: database.Name, Text: text, RetryHint: ddlRetryHint(x), Then: dependents}
	if len(x.Tables) > 0 && x.Verb == "ALTER" {
		// ALTER reports the rows that it copied. Those of a reference table must count only once.
		t := database.Table(x.Tables[0].Name.Name)
		op.Disjoint = t != nil && t.Primary() != nil
	}
	return &plan.Plan{
		Class: plan.DDL, Root: op, NoCache: true, Reason: "a schema change applies to every shard",
	}, nil
}

// ddlDatabase returns the default database for a schema change. One server must have all its
// tables.
func (b *builder) ddlDatabase(x *parse.DDLStmt) (*vschema.Database, error) {
	names := map[string]bool{}
	for _, t := range x.Tables {
		name := cmp.Or(t.Schema.Name, b.env.Database)
		if x.Object == "DATABASE" { // the parser lists it as a table
			name = t.Name.Name
		}
		if name == "" {
			return nil, errcode.New(errcode.NoDatabase)
		}
		if b.database(name) == nil {
			return nil, errcode.New(errcode.NoSuchDatabase, name)
		}
		// A migration would move the permanent table that the session cannot see.
		if len(x.ShardBy) > 1 && b.namesTemporary(t) {
			return nil, checkTemporary(x)
		}
		// DDL does not follow routing rules, so it would change a table that queries no longer use.
		if to := b.env.VSchema.RoutedTo(name, t.Name.Name); to != "" && x.Object != "DATABASE" {
			return nil, errcode.New(errcode.Unsupported,
				x.Verb+" of a table that a routing rule redirects to another keyspace", "refer to it as "+to)
		}
		names[name] = true
		b.recordTable(name, t.Name.Name)
	}
	if name := x.Name.Schema.Name; name != "" { // a routine, trigger or event
		names[name] = true
		b.recordTable(name, "*")
	}
	if len(names) == 0 {
		if b.env.Database == "" {
			return nil, errcode.New(errcode.NoDatabase)
		}
		names[b.env.Database] = true
	}
	list := slices.Sorted(maps.Keys(names))
	database := b.database(b.defaultAmong(list))
	if database == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, b.defaultAmong(list))
	}
	onlyMovesNames := x.Object == "TABLE" && (x.Verb == "RENAME" || x.Verb == "DROP")
	for _, name := range list {
		other := b.database(name)
		switch {
		case other == database:
		case other == nil:
			return nil, errcode.New(errcode.NoSuchDatabase, name)
		case other.Keyspace != database.Keyspace:
			return nil, errcode.New(errcode.CrossKeyspace, strings.Join(list, ", "))
		// Both are on all shards, and the vschema entries follow the tables.
		case onlyMovesNames && other.Sharded && database.Sharded:
		case other.Sharded || database.Sharded:
			return nil, errcode.New(errcode.CrossKeyspace, strings.Join(list, ", "))
		case !isWherever(other, database):
			return nil, errcode.New(errcode.NotBeside, x.Verb+" "+x.Object+" in "+database.Name, "database "+name,
				"run pelorus database move "+name+" --beside "+database.Name)
		}
	}
	return database, nil
}

// ddlRetryHint returns instructions for completing a schema change that failed on some shards.
func ddlRetryHint(x *parse.DDLStmt) string {
	hasCondition := x.IfExists || x.IfNotExists || x.OrReplace
	switch {
	case hasCondition || x.Verb == "TRUNCATE":
		return "repeat the statement: it is safe on the shards where it succeeded"
	case x.Verb == "CREATE" && x.Object == "TABLE":
		return "repeat the statement with IF NOT EXISTS"
	case x.Verb == "DROP" && x.Object != "INDEX": // MySQL has no DROP INDEX IF EXISTS
		return "repeat the statement with IF EXISTS"
	}
	return "fix the cause and run the statement on the shards where it failed: USE `KEYSPACE:SHARD`"
}

// managed handles statements about databases and accounts, which the cluster manages instead of SQL
// clients. It returns nil for other statements.
func (b *builder) managed(stmt parse.Statement) (*plan.Plan, error) {
	switch x := stmt.(type) {
	case *parse.OtherStmt:
		// On a server, these would change the accounts of one shard only.
		if len(x.Words) > 0 && (x.Words[0] == "GRANT" || x.Words[0] == "REVOKE") {
			return nil, errcode.New(errcode.AccountManaged, x.Words[0])
		}
	case *parse.DDLStmt:
		switch {
		case x.Object == "USER" || x.Object == "ROLE":
			return nil, errcode.New(errcode.AccountManaged, x.Verb+" "+x.Object)
		// A session runs these without a plan. On a server, they would contradict the topology.
		case x.Object == "DATABASE" && x.Verb != "ALTER":
			return nil, errcode.New(errcode.Unsupported, x.Verb+" DATABASE inside another statement",
				"send it by itself")
		}
	}
	return nil, nil
}

// checkView refuses to create a view that its database's servers could not store.
func (b *builder) checkView(x *parse.DDLStmt, database *vschema.Database) error {
	bound, _ := semantics.Bind(b.src, x.Query, b.names()) // the servers report missing tables
	for _, s := range bound.Sources {
		// The tables of an existing view are that view's concern.
		named := s.Table != nil && s.Block != nil && s.Block.View == nil
		if !named {
			continue
		}
		if err := checkBeside("view "+x.Tables[0].Name.Name, database, s.Table); err != nil {
			return err
		}
	}
	// Every shard stores the view of a spread database, and one that lacks a function rejects it.
	var err error
	b.walk(x.Query, func(n parse.Node) bool {
		if f, isCall := n.(*parse.FuncCall); isCall && database.Sharded {
			if other := b.database(f.Schema.Name); other != nil && !other.Sharded {
				function := &vschema.Table{Database: other, Name: strings.ToLower(f.Name)}
				err = checkBeside("view "+x.Tables[0].Name.Name, database, function)
			}
		}
		return err == nil
	})
	return err
}

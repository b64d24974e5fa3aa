package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// load plans LOAD DATA into a table that is stored on one shard. For a sharded table, the session
// handles LOAD DATA LOCAL itself by reading the file and inserting the rows.
func (b *builder) load(x *parse.LoadDataStmt) (*plan.Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "LOAD DATA")
	}
	target, err := b.source(x.Table)
	if err != nil {
		return nil, err
	}
	if target.Table == nil {
		return b.anyShardPlan(plan.Write, "system table"), nil
	}
	// A reference table does not qualify either, because every copy would need the file.
	fast := onlyShardOf(target)
	if fast == nil { // the file is on a server, where the gateway cannot read it
		return nil, errcode.New(errcode.Unsupported, "LOAD DATA of a file on the server",
			"use LOAD DATA LOCAL or INSERT")
	}
	ed := &editor{b: b}
	ed.qualifyTable(target)
	fast.Rewrite = ed.rewrite(b.statementSpan())
	return &plan.Plan{
		Class: plan.Write, Fast: fast, Guards: b.guards,
		Reason: "all rows of the table are on one shard",
	}, nil
}

// onlyShardOf returns the one shard that stores a table, or nil if there are several.
func onlyShardOf(s *semantics.Source) *plan.Fast {
	switch s.Kind {
	case semantics.Unsharded:
		return &plan.Fast{Database: s.Table.Database.Name, Kind: plan.Unsharded}
	case semantics.Pinned:
		return &plan.Fast{Database: s.Table.Database.Name, Kind: plan.Pinned, ID: s.Table.Pinned}
	}
	return nil
}

// listingOf returns the plan.Plan.Listing of a statement.
func (b *builder) listingOf(stmt parse.Statement) *plan.Need {
	need := func(database, table string, anyOf grant.Privilege) *plan.Need {
		return &plan.Need{Object: grant.Object{Database: cmp.Or(database, b.env.Database), Table: table}, AnyOf: anyOf}
	}
	const usesColumns = grant.Select | grant.Insert | grant.Update
	switch x := stmt.(type) {
	case *parse.ExplainStmt:
		if x.Stmt == nil { // DESCRIBE t
			return need(x.Table.Schema.Name, x.Table.Name.Name, usesColumns)
		}
	case *parse.ShowStmt:
		database := cmp.Or(x.DB.Name, x.Table.Schema.Name)
		switch showKind(x) {
		case "TABLES", "TABLE STATUS", "COLUMNS", "FIELDS", "INDEX", "INDEXES", "KEYS":
			return need(database, x.Table.Name.Name, usesColumns)
		case "TRIGGERS":
			return need(database, "", grant.Trigger)
		case "PROCEDURE STATUS", "FUNCTION STATUS":
			b.private = true // the value of a literal decides, and the fingerprint omits it
			return &plan.Need{Object: grant.Object{Database: b.routineDatabase(x.Where)}, AnyOf: grant.Execute}
		}
	}
	return nil
}

// show sends SHOW to one shard of the database that the statement refers to.
func (b *builder) show(x *parse.ShowStmt) (*plan.Plan, error) {
	if kind := showKind(x); kind == "PROCEDURE STATUS" || kind == "FUNCTION STATUS" {
		return b.showRoutines(x)
	}
	if showKind(x) == "STATUS" {
		b.private = true // the pattern decides, and the fingerprint omits it
		// mariadb-dump --master-data asks this, and would record the position of an arbitrary
		// server.
		if x.HasLike && strings.HasPrefix(strings.ToLower(x.Like), "binlog_snapshot") {
			return nil, errcode.New(errcode.Unsupported, "a binlog position for the whole cluster",
				"dump without --master-data, or run `pelorus changes binlog enable` first")
		}
	}
	b.readsMetadata = showsObjects(x)
	if showKind(x) == "TABLE STATUS" {
		return b.showTableStatus(x)
	}
	return b.showDefinition(cmp.Or(x.DB.Name, x.Table.Schema.Name), x.Table, showsTable(x))
}

// showDefinition plans a statement that describes a database or one of its objects. Both may be
// empty. isTable is true if the object is a table, a view or a sequence.
func (b *builder) showDefinition(database string, table parse.TableName, isTable bool) (*plan.Plan, error) {
	p, err := b.onDatabase(database, plan.Show, "every shard returns the same result")
	if err != nil || !isTable || table.Name.Name == "" {
		return p, err
	}
	// The copies of an unsharded table lack its AUTO_INCREMENT value, which a dump must have.
	db := b.database(p.Fast.Database)
	if id := b.keyspaceIDOf(db, parse.TableName{Name: table.Name}); id != nil {
		p.Fast = pinnedShard(db, id)
		p.Reason = pinnedReason(db, id)
	}
	return p, nil
}

// onDatabase sends the statement to one shard of a database. An empty name means the session's.
func (b *builder) onDatabase(database string, class plan.Class, reason string) (*plan.Plan, error) {
	if database == "" || semantics.IsSystemSchema(database) {
		return b.anyShardPlan(class, reason), nil
	}
	if b.database(database) == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	if database != b.env.Database { // the user must be allowed to see it
		b.recordTable(database, "*")
	}
	return &plan.Plan{Class: class, Fast: b.anyShard(database), Reason: reason}, nil
}

// explain sends EXPLAIN or DESCRIBE to one of the relevant shards.
func (b *builder) explain(x *parse.ExplainStmt) (*plan.Plan, error) {
	// The variable would stay on a pooled connection.
	if x.HasInto {
		return nil, errcode.New(errcode.Unsupported, "EXPLAIN ... INTO", "read the plan from the result")
	}
	if x.Stmt == nil { // DESCRIBE t
		b.readsMetadata = true
		return b.showDefinition(x.Table.Schema.Name, x.Table, true)
	}
	if x.Format == "PELORUS" {
		return b.explainPlan(x)
	}
	// A server can also explain a statement that the gateway would refuse.
	inner, err := b.statement(x.Stmt)
	if err != nil || inner.Fast == nil {
		return b.explainAny(x)
	}
	p := &plan.Plan{
		Class: plan.Show, Fast: inner.Fast, Guards: b.guards, Reason: "explained where it would run",
	}
	if x.Analyze { // it runs the statement
		p.Class = inner.Class
	}
	return p, nil
}

// explainPlan handles EXPLAIN FORMAT=PELORUS by returning the gateway's plan without contacting a
// server.
func (b *builder) explainPlan(x *parse.ExplainStmt) (*plan.Plan, error) {
	sub := &builder{src: b.src, slots: b.slots, env: b.env, subSpan: x.BodySpan, meter: b.meter, output: b.output}
	inner, err := sub.statement(x.Stmt)
	if err != nil {
		return nil, err
	}
	b.seen = sub.seen // a plan reveals its tables, so they need the same privileges
	b.meansTemporary = sub.meansTemporary
	inner.Tables = b.tableNames()
	inner.Guards = sub.guards
	inner.Env = b.env                          // Type needs the vschema
	if x.Analyze && inner.Class == plan.Read { // a write is explained without running it
		return &plan.Plan{
			Class: plan.Read, Root: &plan.Profile{Plan: inner}, Locks: inner.Locks, NoCache: true,
			Reason: inner.Reason,
		}, nil
	}
	lines := strings.Split(strings.TrimSuffix(inner.Explain(), "\n"), "\n")
	return &plan.Plan{
		Class: plan.Show, Root: &plan.Lines{Name: "plan", Text: lines}, NoCache: true,
		Reason: "handled by the gateway",
	}, nil
}

// explainAny runs EXPLAIN for a multi-shard statement on one shard.
func (b *builder) explainAny(x *parse.ExplainStmt) (*plan.Plan, error) {
	a, err := b.analyze(x.Stmt)
	if err != nil {
		return nil, err
	}
	// One shard could measure only its own part, and lacks the tables of other databases.
	_, isQuery := x.Stmt.(parse.Query)
	if isQuery && x.Analyze || a.SpansDatabases() {
		return b.explainPlan(x)
	}
	if x.Analyze { // it would run the write on one shard only
		return nil, errcode.New(errcode.Unsupported, "EXPLAIN ANALYZE across shards",
			"choose one shard with USE `KEYSPACE:SHARD`")
	}
	database := ""
	if tables := b.tableNames(); len(tables) > 0 {
		database, _, _ = strings.Cut(tables[len(tables)-1], ".")
	}
	p, err := b.onDatabase(database, plan.Show, "explained on one of its shards")
	if err != nil {
		return nil, err
	}
	p.Fast.Rewrite = a.qualify().rewrite(b.statementSpan())
	return p, nil
}

// other plans a statement of which only the first words and the tables are known.
func (b *builder) other(x *parse.OtherStmt) (*plan.Plan, error) {
	if db := b.database(b.env.Database); db != nil && db.Sharded && props.IsCompound(x) {
		// The statements inside the block see only the rows of the shard that runs it.
		id := b.schema().KeyspaceIDOf(db, string(x.Text(b.src)), true)
		if id == nil {
			return nil, errcode.New(errcode.Unsupported, "a compound statement that may use sharded tables",
				"choose one shard with USE `KEYSPACE:SHARD`")
		}
		return &plan.Plan{Class: plan.Other, Fast: pinnedShard(db, id), Reason: pinnedReason(db, id)}, nil
	}
	if len(x.Tables) == 0 {
		return b.anyShardPlan(plan.Other, "no table is named"), nil
	}
	databases := map[string]bool{}
	var deciding *semantics.Source // a sharded table if there is one, and else the first table
	for _, name := range x.Tables {
		s, err := b.source(name)
		if err != nil {
			return nil, err
		}
		if s.Table == nil {
			continue
		}
		if deciding == nil || isSharded(s) {
			deciding = s
		}
		databases[s.Table.Database.Name] = true
	}
	// Every server has the system tables.
	if deciding == nil {
		return b.anyShardPlan(plan.Other, "system tables"), nil
	}
	if len(databases) > 1 {
		return nil, errcode.New(errcode.CrossKeyspace, strings.Join(slices.Sorted(maps.Keys(databases)), ", "))
	}
	fast := onlyShardOf(deciding)
	if fast == nil { // the gateway does not know how to combine the results of this statement
		return nil, errcode.New(errcode.Unsupported, strings.Join(x.Words, " "),
			"choose one shard with USE `KEYSPACE:SHARD`")
	}
	reason := "unsharded keyspace"
	if fast.Kind == plan.Pinned {
		reason = pinnedReason(deciding.Table.Database, fast.ID)
	}
	return &plan.Plan{Class: plan.Other, Fast: fast, Reason: reason}, nil
}

// setStatement plans SET STATEMENT ... FOR by planning the inner statement.
func (b *builder) setStatement(x *parse.SetStmt) (*plan.Plan, error) {
	b.applyKeyChecks(x)
	// The session applies the variables to the queries of a plan; see plan.Plan.NeedsSettings. Only
	// a statement that one shard runs keeps the prefix.
	if body := props.Body(x); b.env.Mode.MariaDB && props.IsRowStatement(body) {
		whole := b.subSpan
		b.subSpan = body.Range()
		p, err := b.statement(body)
		if err != nil || p.Fast == nil {
			return p, err
		}
		b.subSpan = whole
	}
	inner, err := b.statement(x.Body)
	if err != nil {
		return nil, err
	}
	// DDL keeps its text. Only the checks of the journal look inside SET STATEMENT.
	_, isBroadcast := inner.Root.(*plan.Broadcast)
	keepsPrefix := isBroadcast && inner.Class == plan.DDL
	inner.NeedsSettings = inner.Fast == nil && !keepsPrefix // generated queries would lack it
	if inner.NeedsSettings && !b.env.Mode.MariaDB {
		return nil, errcode.New(errcode.SyntaxError, "MySQL has no SET STATEMENT")
	}
	return inner, nil
}

// call sends CALL to the procedure's database. In a sharded one, placeStoredCode selects the shard.
func (b *builder) call(x *parse.CallStmt) (*plan.Plan, error) {
	database := cmp.Or(x.Name.Schema.Name, b.env.Database)
	db := b.database(database)
	if db == nil || !db.Sharded {
		return b.onDatabase(database, plan.Other, "a procedure of an unsharded keyspace")
	}
	// Without its body, nothing shows which shard may run it.
	isKnown := b.env.Catalog.Database(database).Procedure(x.Name.Name.Name) != nil
	needsBody := !db.AllAtHome() || b.env.Catalog.Database(database).HasGatewayTriggers()
	if !isKnown && needsBody {
		return nil, errcode.New(errcode.NoSuchProcedure, database, x.Name.Name.Name)
	}
	p, err := b.onDatabase(database, plan.Other, "the procedure uses no sharded table")
	if err == nil && !isKnown {
		p.Fast = pinnedShard(db, db.Home)
	}
	return p, err
}

// do plans DO like a query whose result is discarded.
func (b *builder) do(x *parse.DoStmt) (*plan.Plan, error) {
	// Without a subquery, DO reads no table and any server can evaluate it.
	if slices.ContainsFunc(x.Exprs, containsQuery) || b.usesForeignSequence(x) {
		return b.read(x)
	}
	return b.anyShardPlan(plan.Other, "no table is named"), nil
}

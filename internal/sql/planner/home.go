package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file finds what the home shard of a spread database can run alone. Queries and writes need
// nothing from it, since an unsharded table is pinned to the home. See
// docs/design/unsharded-tables.md.

// KeyspaceIDOfTable returns the keyspace ID of all rows of a table or view in a spread database. It
// returns nil if there is no such ID, and for a compact database.
func KeyspaceIDOfTable(database, table string, env plan.Env) []byte {
	b := newBuilder(nil, nil, env)
	return b.keyspaceIDOf(b.database(database), parse.TableName{Name: parse.Ident{Name: table}})
}

// keyspaceIDOf is KeyspaceIDOfTable for several tables, which must all have the same ID. db may be
// nil. It does not record the tables.
func (b *builder) keyspaceIDOf(db *vschema.Database, names ...parse.TableName) (id []byte) {
	if db == nil || !db.Sharded {
		return nil
	}
	for _, name := range names {
		name.Schema.Name = cmp.Or(name.Schema.Name, db.Name)
		bound, err := semantics.Bind(b.src, &parse.TableStmt{Table: name}, b.names())
		if err != nil {
			return nil
		}
		for _, s := range bound.Sources {
			if !s.Stored() {
				continue
			}
			if s.Kind != semantics.Pinned || s.Table.Database != db {
				return nil
			}
			if id != nil && !bytes.Equal(id, s.Table.Pinned) {
				return nil
			}
			id = s.Table.Pinned
		}
	}
	return id
}

// KeyspaceIDOfLoad returns the keyspace ID whose shard can run LOAD DATA in a spread database as it
// is, or nil if the gateway must read the rows.
func KeyspaceIDOfLoad(src []byte, x *parse.LoadDataStmt, env plan.Env) (id []byte) {
	b := newBuilder(src, nil, env)
	// If the meter stops this, planning the gateway's INSERT statements reports the same error.
	_ = b.meter.Run(func() error {
		id = b.keyspaceIDOfLoad(x)
		return nil
	})
	return id
}

func (b *builder) keyspaceIDOfLoad(x *parse.LoadDataStmt) []byte {
	a, err := b.analyze(insertOf(x))
	if err != nil {
		return nil
	}
	target := a.SingleShard(a.Sources)
	isRedirected := len(a.qualify().edits) > 0
	if target == nil || target.Pinned == nil || isRedirected {
		return nil
	}
	if !all(a.Sources, func(s *semantics.Source) bool { return !s.Stored() || b.serverMaintains(s.Table) }) {
		return nil
	}
	// The INSERT statements of the gateway get these checks, and their errors.
	p := &plan.Plan{Class: plan.Write, Fast: pinnedShard(target.Database, target.Pinned)}
	if interpreted, err := b.interpretTriggers(x); interpreted != nil || err != nil {
		return nil
	}
	if b.placeStoredCode(p, x) != nil {
		return nil
	}
	return target.Pinned
}

// insertOf returns an INSERT that uses the same tables as x, for the binder.
func insertOf(x *parse.LoadDataStmt) *parse.InsertStmt {
	return &parse.InsertStmt{Span: x.Span, Table: x.Table, Replace: x.Duplicate == "REPLACE", Set: x.Set}
}

// pinnedShard returns the destination for the shard that has a keyspace ID.
func pinnedShard(db *vschema.Database, id []byte) *plan.Fast {
	return &plan.Fast{Database: db.Name, Kind: plan.Pinned, ID: id}
}

// pinnedReason returns Plan.Reason for a statement whose tables have the keyspace ID.
func pinnedReason(db *vschema.Database, id []byte) string {
	if bytes.Equal(id, db.Home) {
		return "unsharded table"
	}
	return "pinned table"
}

// serverMaintains reports whether one server can make any change to t without the gateway.
func (b *builder) serverMaintains(t *vschema.Table) bool {
	if t.Placement() != vschema.Unsharded {
		return false
	}
	return !b.env.EnforcesKeys(t) && plan.Copies(t) == nil && b.env.AutoColumn(t) == ""
}

// viewsNeedNoGateway reports whether a server can write through the statement's views.
func (a *analysis) viewsNeedNoGateway() bool {
	return all(a.Sources, func(s *semantics.Source) bool {
		return !s.Stored() || s.Block.View == nil || a.b.serverMaintains(s.Table)
	})
}

// maintenanceAtHome plans DDL that changes no definition, if one shard has all rows of its tables.
// The empty copies on the other shards would only add rows to its result. It returns nil otherwise.
func (b *builder) maintenanceAtHome(x *parse.DDLStmt, db *vschema.Database) *plan.Plan {
	if x.Object != "TABLE" || !keepsDefinitions(x) {
		return nil
	}
	id := b.keyspaceIDOf(db, x.Tables...)
	if id == nil {
		return nil
	}
	// The gateway must empty the copies of a table, and check its children.
	if x.Verb == "TRUNCATE" {
		t, err := b.names().FindTable(db.Name, x.Tables[0].Name.Name)
		if err != nil || !b.serverMaintains(t) {
			return nil
		}
	}
	return &plan.Plan{Class: plan.DDL, Fast: pinnedShard(db, id), NoCache: true, Reason: pinnedReason(db, id)}
}

// keepsDefinitions reports whether DDL on tables concerns only their rows or their storage.
func keepsDefinitions(x *parse.DDLStmt) bool {
	switch x.Verb {
	case "TRUNCATE", "ANALYZE", "OPTIMIZE", "CHECK", "REPAIR", "CHECKSUM":
		return true
	case "ALTER":
		return x.ShardBy == nil && len(x.Clauses) > 0 && all(x.Clauses, clauseKeepsDefinition)
	}
	return false
}

func clauseKeepsDefinition(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.CommandClause: // a dump sends these around the rows of each table
		return c.Name == "DISABLE KEYS" || c.Name == "ENABLE KEYS"
	case *parse.PartitionClause:
		return slices.Contains([]string{"ANALYZE", "CHECK", "OPTIMIZE", "REPAIR"}, c.Verb)
	}
	return false
}

// showsTable reports whether the name in a SHOW statement is that of a table, view or sequence.
func showsTable(x *parse.ShowStmt) bool {
	kind := x.What[strings.LastIndexByte(x.What, ' ')+1:]
	return slices.Contains([]string{"TABLE", "VIEW", "SEQUENCE", "COLUMNS", "FIELDS", "INDEX", "INDEXES", "KEYS"}, kind)
}

// showsObjects reports whether a SHOW statement describes objects of a database, and not a server.
func showsObjects(x *parse.ShowStmt) bool {
	lists := strings.HasSuffix(x.What, "TABLES") || x.What == "TABLE STATUS" || x.What == "EVENTS"
	return lists || x.Table.Name.Name != ""
}

// pin is the one shard of a spread database that can evaluate a call.
type pin struct {
	database *vschema.Database
	id       []byte
}

// pinOfCalls returns the pin of the first call below root that has one, or nil. placeStoredCode
// refuses a plan if another call disagrees.
func (a *analysis) pinOfCalls(root parse.Node) (found *pin) {
	if a.Effect == logical.Pure { // it has neither stored functions nor sequences
		return nil
	}
	a.Walk(root, func(u *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && found == nil {
			found = cmp.Or(a.pinOfSequence(u, f), a.pinOfFunction(u, f))
		}
		return found == nil
	})
	return found
}

// databaseOfName returns the database of a function or sequence, or nil. qualifier may be empty.
func (a *analysis) databaseOfName(u *semantics.Unit, qualifier string) *vschema.Database {
	if u.View != nil { // its qualifiers are the names on the servers
		return u.View.Table.Database
	}
	return a.b.database(cmp.Or(qualifier, a.b.env.Database))
}

// pinOfSequence returns the home if f uses a sequence of a spread database. Every shard has a copy
// of the sequence, and those would hand out the same values.
func (a *analysis) pinOfSequence(u *semantics.Unit, f *parse.FuncCall) *pin {
	if !props.UsesSequence(f, a.b.env.Mode) || len(f.Args) == 0 {
		return nil
	}
	qualifier, _ := objectQualifier(f, a.b.env.Mode)
	if db := a.databaseOfName(u, qualifier); db != nil && db.Sharded {
		return &pin{db, db.Home}
	}
	return nil
}

// pinOfFunction returns the shard of the unsharded tables that a stored function reads, or nil. A
// function that writes has none, since the final query of a gather is not part of an atomic commit.
func (a *analysis) pinOfFunction(u *semantics.Unit, f *parse.FuncCall) *pin {
	db := a.databaseOfName(u, f.Schema.Name)
	if db == nil || !db.Sharded || !props.IsStored(f, a.b.env.Mode) {
		return nil
	}
	def := a.b.env.Catalog.Database(db.Name).Function(f.Name)
	if def == nil {
		return nil
	}
	if r := a.b.schema().Routine(db, def); r.Pinned != nil && r.Fault == nil && !r.Writes {
		return &pin{db, r.Pinned}
	}
	return nil
}

// allows reports whether a single-shard plan runs on the pinned shard, or can be sent there. fast
// may be nil.
func (p *pin) allows(fast *plan.Fast) bool {
	if fast == nil || fast.Database != p.database.Name {
		return false
	}
	return fast.Kind == plan.AnyShard || bytes.Equal(fast.ID, p.id)
}

// mustGatherForCalls reports whether a query calls something that its shards cannot evaluate, as in
// SELECT tax_rate(country) FROM orders. Its rows then go to the shard that can. shards may be nil.
func (a *analysis) mustGatherForCalls(shards *routing) bool {
	required := a.pinOfCalls(a.Root.Node)
	return required != nil && (shards == nil || !required.allows(shards.fast))
}

// pinOfRows returns the shard on which the rows of an INSERT must be staged, or nil. It refuses a
// call with a pin in the clauses that each row's own shard evaluates.
func (ins *insertPlanner) pinOfRows() (*pin, error) {
	var later []parse.Expr
	for _, set := range ins.stmt.OnDuplicate {
		later = append(later, set.Value)
	}
	for _, item := range ins.stmt.Returning {
		if item.Expr != nil {
			later = append(later, item.Expr)
		}
	}
	if slices.ContainsFunc(later, func(e parse.Expr) bool { return ins.pinOfCalls(e) != nil }) {
		return nil, errcode.New(errcode.Unsupported,
			"a sequence, or a function that reads unsharded tables, in ON DUPLICATE KEY UPDATE or RETURNING",
			"assign the value to a variable first")
	}
	return cmp.Or(ins.pinOfCalls(ins.stmt), ins.pinOfDistantSequence()), nil
}

// stageWithSequence makes any staging of the rows happen on their table's own shard, if one of its
// defaults uses a sequence. The staging table has that default too, and the copy of the sequence on
// another shard would hand out the same values again. Only an unsharded table may use that default.
func (ins *insertPlanner) stageWithSequence() error {
	source, db := ins.op.Source, ins.op.Table.Database
	def := ins.b.env.Catalog.Table(db.Name, ins.op.Table.Name)
	if !props.DefaultUsesSequence(def, ins.b.env.Mode) || ins.op.Table.Placement() != vschema.Unsharded {
		return nil
	}
	var home []byte
	if db.Sharded {
		home = ins.op.Table.Pinned
	}
	isElsewhere := source.Database != db.Name || source.Pinned != nil && !bytes.Equal(source.Pinned, home)
	isTied := source.Session || source.Pinned != nil
	if isElsewhere && isTied {
		return errcode.New(errcode.Unsupported,
			"this INSERT from another shard into "+ins.op.Table.String()+", whose default uses a sequence,",
			"select the rows into a temporary table of its database first")
	}
	for gather := source; gather != nil; gather = gather.Preferred {
		gather.Database, gather.Pinned = db.Name, home
	}
	return nil
}

// pinOfDistantSequence returns the one shard of a database whose sequence the rows use, if a shard
// of their table lacks that database. Otherwise it returns nil.
func (ins *insertPlanner) pinOfDistantSequence() (found *pin) {
	ins.Walk(ins.stmt, func(u *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && props.UsesSequence(f, ins.b.env.Mode) {
			qualifier, _ := objectQualifier(f, ins.b.env.Mode)
			if db := ins.databaseOfName(u, qualifier); db != nil && !isWherever(db, ins.op.Table.Database) {
				found = &pin{database: db}
			}
		}
		return found == nil
	})
	return found
}

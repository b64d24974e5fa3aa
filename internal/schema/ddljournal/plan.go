package ddljournal

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// plan is all that an owner needs to run a statement. The journal has it as JSON, so fields may be
// added but not renamed.
type plan struct {
	Planned time.Time
	Session Session
	// By is Statement.By.
	By   string
	Mode parse.Mode
	// Statements starts with the client's, whose SQL is empty if only the placement changes.
	Statements []shardStatement
	// Home is the shard on which the first statement starts, unless it would fail on another.
	Home string

	ChecksKeys bool
	// ReadsRows is true if the first statement can fail because of a shard's rows.
	ReadsRows bool
	// Cost is known for some statements that alter a large table.
	Cost alterCost `json:",omitempty"`
	// ChangesColumns is true if a read cannot combine shards before and after the first statement.
	ChangesColumns bool `json:",omitempty"`
	// ChecksRows is true if Pelorus itself must check the rows, as for a unique key across shards.
	ChecksRows bool `json:",omitempty"`
	// HoldsBriefly is true if gateways buffer statements only until the writes have been stopped.
	HoldsBriefly bool `json:",omitempty"`
	// SameRows is true if every shard has the same rows, so that one stands for all.
	SameRows bool
	// OneTime is true if all shards must take Planned for the current time.
	OneTime bool
	// AddsCounts is true if the affected rows of the shards add up.
	AddsCounts bool
	// NeedsEmptyTable is true for a new placement on several shards.
	NeedsEmptyTable bool
	// Fills is true if the new table is dropped again unless it gets its rows.
	Fills bool

	// Gateways buffer statements on Buffered, and refuse those on Marked.
	Buffered, Marked []name
	Edits            []edit
	// Redefined has the tables on whose old definitions no write may rely afterward.
	Redefined []name `json:",omitempty"`
	// IsAwaitedByLog is true if all writes to Redefined stop until the last shard has run the
	// statement; see stopWritesForLog.
	IsAwaitedByLog bool `json:",omitempty"`
	// ChangesFiring is the result of decision.changesFiring. All writes to Redefined then stop.
	ChangesFiring bool `json:",omitempty"`
	// StopsOnlyForCopies is true if Redefined has tables only because of stopWritesForCopies.
	StopsOnlyForCopies bool `json:",omitempty"`
	// MayRename is true if all writes to Redefined stop, so that the trash may rename the tables.
	// LocalParents then has the tables to which those have foreign keys on the servers.
	MayRename    bool   `json:",omitempty"`
	LocalParents []name `json:",omitempty"`
	// Reverts takes the entry of a table away again, if Fills.
	Reverts     []edit
	Fences      []gatewayfence.Change
	Conversions []placement.Conversion
	NewKeys     []foreignKey
	// Reindexed has the tables whose global indexes the statement may invalidate.
	Reindexed []string
	// Foreign has the tables of other databases that the statement renames or drops.
	Foreign  []name
	Counters []name
	// Log is nil unless the keyspace has a merged binlog.
	Log *logPlan `json:",omitempty"`
}

// shardStatement is a statement for all shards of a database.
type shardStatement struct {
	ShardSQL
	Shards       []string
	Verb, Object string
	Objects      []object
	// NoTrace is the result of ddl.MayLeaveNoTrace.
	NoTrace bool
	// Keeps is true if the rows of its tables go to the trash first.
	Keeps bool `json:",omitempty"`
}

// object is something whose definition a statement changes or relies on.
type object struct {
	ddl.Object
	// DBName is the name of its database on the servers.
	DBName string
	// IsTable is true for a base table that exists before the statement, unless that only finds its
	// name taken.
	IsTable bool
	IsView  bool `json:",omitempty"`
	// IsTemporary is true if the statement removes a temporary table of this name instead.
	IsTemporary bool `json:",omitempty"`
	// IsParent is true for the parent of a new foreign key that the servers get.
	IsParent bool
	// Home is the only shard with rows if the table is unsharded, and otherwise "".
	Home string
}

// main returns the client's statement.
func (p *plan) main() *shardStatement { return &p.Statements[0] }

// isUnsharded reports whether all tables that the statement changes have their rows on Home.
func (p *plan) isUnsharded() bool {
	targets := slices.DeleteFunc(slices.Clone(p.main().Objects), func(o object) bool {
		return !o.IsTarget || o.Kind != ddl.TableKind
	})
	return len(targets) > 0 && !slices.ContainsFunc(targets, func(o object) bool { return o.Home != p.Home })
}

// firstOwner is what only the process that has received a statement knows about it.
type firstOwner struct {
	*execution
	// ctx outlasts the workflow's lock. A statement that is running on a server is protected by a
	// named lock there, so a slow etcd need not cost the client its response.
	ctx context.Context
	// planned is the latest decision. The workflow's claims follow from the first.
	planned *decision
	indexes *globalindex.Change

	// giveUp ends this process's part in the workflow. It runs while no step does.
	giveUp       *time.Timer
	failingSince time.Time
}

// makePlan plans the statement again, now that no other can change its tables.
func (o *firstOwner) makePlan(ctx context.Context) (*plan, error) {
	early := o.planned
	if err := o.checkMoves(ctx); err != nil {
		return nil, err
	}
	schema, err := o.schema(ctx, true)
	if err != nil {
		return nil, err
	}
	if schema.VSchema, err = o.storedVSchemas(ctx, schema.VSchema); err != nil {
		return nil, err
	}
	d, err := o.decideOn(ctx, schema)
	if err != nil {
		return nil, err
	}
	sameCourse := (d.Moves == nil) == (early.Moves == nil) && slices.Equal(d.Spread, early.Spread) && len(d.Inert) == 0
	claimed := early.claimedNames()
	lacksClaim := slices.ContainsFunc(d.claimedNames(), func(n name) bool { return !slices.Contains(claimed, n) })
	if !sameCourse || lacksClaim || !isSubset(d.vschemas(), early.vschemas()) {
		return nil, errStale
	}
	d.isLarge = early.isLarge
	o.planned = d
	if err := o.check(ctx, d); err != nil {
		return nil, err
	}

	// Plan can turn CREATE INDEX into ALTER TABLE, and removes the keys that stay off the servers.
	tree, err := parse.Parse(d.SQL, o.Mode)
	if err != nil {
		return nil, fmt.Errorf("parse the statement for the servers: %w", err)
	}
	x := ddl.Of(tree)
	p := &plan{
		Planned: time.Now(), Session: o.Session, Mode: o.Mode, Home: shardOf(d.db, d.db.Home), ChecksKeys: o.checksKeys,
		NeedsEmptyTable: d.Moves != nil && len(d.db.Shards) > 1, Fills: o.Fill != nil, By: o.By,
		Marked: d.marks(), Edits: d.edits(), Fences: d.fences(), Conversions: d.Conversions,
		Redefined: d.redefined(), ChecksRows: d.Moves == nil && d.ChecksRows(), ChangesFiring: d.changesFiring(),
	}
	p.Mode.Seed = 0 // it is a secret of this process, and only fingerprints need it
	if p.Statements, err = o.shardStatements(ctx, d, x); err != nil {
		return nil, err
	}
	d.describeRows(p, x)
	if o.keeps && !o.Progress.needsRenameSince.IsZero() {
		if err := o.planRenames(ctx, p); err != nil {
			return nil, err
		}
	} else if o.keeps {
		p.stopWritesForCopies()
	}
	// One server fills all rows of a new column with one time. The copies of a reference table must
	// also agree on the less obvious uses of the clock, such as the date of a TIME that becomes a
	// DATETIME.
	fillsWithTime := ddl.FindImpure(ddl.FillExprs(x), props.Clock) != nil
	hasCopies := p.SameRows || len(p.Statements) > 1
	p.OneTime = fillsWithTime || hasCopies && ddl.RedefinesColumns(x)
	for _, key := range d.Validate {
		p.NewKeys = append(p.NewKeys, foreignKeyOf(key, d.before.Catalog.Database(key.Child.Database.Name).Flavor))
	}
	if p.Fills {
		p.Reverts = d.reverts()
	}
	if err := o.planIndexes(d, p, x); err != nil {
		return nil, err
	}
	p.Counters = d.counters()
	p.Log = d.planLog(x)
	return p, o.checkNewKeys(ctx, d, p)
}

// timestamp returns the value that the servers' variable of that name gets for the statements, or
// "" if it stays as it is.
func (p *plan) timestamp() string {
	sessionHasOwnTime := parse.Lexemes([]byte(p.Session.Settings), p.Mode).Has("TIMESTAMP")
	if !p.OneTime || sessionHasOwnTime {
		return ""
	}
	return fmt.Sprintf("%d.%06d", p.Planned.Unix(), p.Planned.Nanosecond()/1000)
}

// checkMoves refuses a statement that the move of one of its databases cannot follow. A move writes
// the database's record before it looks for open statements, so one of the two sees the other.
func (o *firstOwner) checkMoves(ctx context.Context) error {
	for _, database := range databases.ChangedBy(o.ddl, o.Database) {
		db := o.planned.before.VSchema.Database(database)
		err := databases.CheckStoredMove(ctx, o.runner.Topo, db, o.ddl)
		if errcode.Has(err, errcode.HeldByWorkflow) { // the caller waits for the cutover
			return fmt.Errorf("%w: %s", errStale, err.Error())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkScans must follow the creation of the workflow. A batched statement stores its barrier
// before it lists the workflows, so one sees the other.
func (o *firstOwner) checkScans(ctx context.Context) error {
	if o.Guarded == nil {
		return nil
	}
	stored, err := o.runner.Topo.Databases(ctx, o.planned.keyspace)
	if err != nil {
		return o.withoutEtcd(err)
	}
	for _, d := range stored {
		if batchdml.HasNewScan(o.Guarded.Database(d.Name).Barriers(), d.Barriers) {
			return fmt.Errorf("%w: a batched statement has begun", errStale)
		}
	}
	return nil
}

func isSubset(part, whole []string) bool {
	return !slices.ContainsFunc(part, func(s string) bool { return !slices.Contains(whole, s) })
}

// storedVSchemas returns vschemas in which the statement's databases are as etcd has them. The
// previous holder of a claim has stored its change, but this process may not have received it.
func (o *firstOwner) storedVSchemas(ctx context.Context, known *vschema.Cluster) (*vschema.Cluster, error) {
	documents := map[string]string{}
	for _, database := range o.databases {
		db := known.Database(database)
		stored, err := o.runner.Topo.ResolveDatabase(ctx, database)
		if errors.Is(err, topo.ErrNotFound) || db == nil {
			return nil, errStale
		}
		if err != nil {
			return nil, o.withoutEtcd(err)
		}
		var serving []string
		for _, shard := range stored.Shards {
			serving = append(serving, shard.GetName())
		}
		if !bytes.Equal(stored.Home(), db.Home) || !slices.Equal(serving, shardNames(db)) {
			return nil, errStale
		}
		if stored.VSchema != db.Input().JSON {
			documents[database] = stored.VSchema
		}
	}
	if len(documents) == 0 {
		return known, nil
	}
	current, _ := known.With(documents) // Plan reports a problem that concerns the statement
	return current, nil
}

// check refuses a statement that would break a constraint or hide rows.
func (o *firstOwner) check(ctx context.Context, d *decision) error {
	err := d.check(ctx)
	// Only an online schema change can number the rows of several shards.
	if errcode.Has(err, errcode.PlacementChange) && o.onlineErr != nil {
		return o.onlineErr
	}
	if err != nil || d.Moves == nil {
		return err
	}
	movements, err := o.runner.Topo.Movements(ctx)
	if err != nil {
		return o.withoutEtcd(err)
	}
	return move.CheckVSchemaChange(movements, d.db, d.After.VSchema.Database(o.database))
}

// shardStatements returns the statements for the servers. x is the tree of d.SQL.
func (o *firstOwner) shardStatements(ctx context.Context, d *decision, x *parse.DDLStmt) ([]shardStatement, error) {
	if d.Moves != nil {
		statement := d.shardStatement(ShardSQL{Database: o.database}, x, o.Database)
		return []shardStatement{statement}, nil
	}
	translated, err := o.client.Translate(ctx, d.SQL)
	if err != nil {
		return nil, err
	}
	statements := []shardStatement{d.shardStatement(translated[0], x, o.Database)}
	if o.AtHome {
		main := &statements[0]
		if main.Objects[0].Home == "" { // the table has just been sharded
			return nil, errStale
		}
		main.Shards = []string{main.Objects[0].Home}
	}
	for _, next := range translated[1:] {
		tree, err := parse.Parse(next.SQL, o.Mode)
		if err != nil {
			return nil, fmt.Errorf("parse the statement for a dependent table: %w", err)
		}
		statements = append(statements, d.shardStatement(next, ddl.Of(tree), next.Database))
	}
	return statements, nil
}

// shardStatement describes a statement. x is its tree, whose unqualified names are in database.
func (d *decision) shardStatement(sql ShardSQL, x *parse.DDLStmt, database string) shardStatement {
	db := d.before.VSchema.Database(sql.Database)
	s := shardStatement{
		ShardSQL: sql, Shards: shardNames(db), Verb: x.Verb, Object: x.Object, NoTrace: ddl.MayLeaveNoTrace(x),
		Keeps: d.x.keeps && RemovesRows(x.Verb, x.Object),
	}
	named := ddl.Objects(x, database)
	// A view, or the columns of a new table, can fail on a shard where one of these differs.
	if x.Query != nil {
		parse.Walk(x.Query, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				named = append(named, ddl.Object{
					Database: cmp.Or(ref.Table.Schema.Name, database), Kind: ddl.TableKind, Name: ref.Table.Name.Name,
				})
			}
			return true
		})
	}
	hasKeys := len(parse.ElementsOf[*parse.ForeignKeyDef](x.Elements())) > 0
	for _, o := range named {
		def := d.before.Catalog.Table(o.Database, o.Name)
		// The servers decide about the tables of other databases, and a name can be that of a CTE.
		if !o.IsTarget && (o.Database != sql.Database || def == nil) {
			continue
		}
		listed := object{Object: o, IsParent: hasKeys && !o.IsTarget && o.MustExist == fact.Unknown}
		// Without its catalog, the database is the default one of the connections.
		if current := d.before.Catalog.Database(o.Database); current != nil && o.Database != sql.Database {
			listed.DBName = current.DBName
		}
		if o.Kind == ddl.TableKind {
			listed.Name = d.nameOf(o).Table
			isInTheWay := o.IsTarget && onlyCreates(x)
			listed.IsTable = def != nil && def.View == nil && !isInTheWay
			listed.IsView = def != nil && def.View != nil
			listed.Home = d.homeOf(name{o.Database, listed.Name}, def != nil)
		}
		s.Objects = append(s.Objects, listed)
	}
	return s
}

// onlyCreates reports whether a statement leaves a table or view of its name alone. A server then
// does not wait for the transactions on that.
func onlyCreates(x *parse.DDLStmt) bool {
	return x.Verb == "CREATE" && !x.OrReplace && slices.Contains([]string{"TABLE", "VIEW", "SEQUENCE"}, x.Object)
}

// homeOf returns the shard of an unsharded table, or "". The placement of a table that does not
// exist yet is the one that it gets.
func (d *decision) homeOf(n name, exists bool) string {
	vschemas := d.After.VSchema
	if exists {
		vschemas = d.before.VSchema
	}
	db := vschemas.Database(n.Database)
	if db == nil {
		return ""
	}
	t := db.Resolve(n.Table)
	if t == nil || t.Placement() != vschema.Unsharded {
		return ""
	}
	return shardOf(db, t.KeyspaceID())
}

// describeRows sets the fields that follow from where the rows are. x is the tree of d.SQL.
func (d *decision) describeRows(p *plan, x *parse.DDLStmt) {
	main := p.main()
	if i := slices.IndexFunc(main.Objects, func(o object) bool { return o.IsTarget && o.Home != "" }); i >= 0 {
		p.Home = main.Objects[i].Home
	}
	if d.x.isLogged(d.keyspace) {
		p.stopWritesForLog(x)
	}
	if ddl.AltersTable(x) && d.Moves == nil {
		trial := ddl.TrialOf(parse.NewSource(d.SQL, p.Mode), x, p.ChecksKeys)
		p.ReadsRows = d.Rows.Kind != vindex.DestNone && trial.ReadsRows()
		p.Cost = d.x.cost
		p.ChangesColumns = ddl.RedefinesColumns(x) || slices.ContainsFunc(x.Clauses, func(c parse.AlterClause) bool {
			rename, ok := c.(*parse.RenameClause)
			return ok && rename.Part == parse.PartColumn
		})
		t := d.db.Resolve(main.Objects[0].Name)
		p.SameRows = t != nil && t.Placement() == vschema.Reference
		p.AddsCounts = t != nil && t.Placement() == vschema.Sharded
	}

	// Statements need not wait while a large table gets an index, which no plan depends on.
	changesPlans := len(p.Redefined) > 0 || ddl.RedefinesColumns(x) || ddl.Renames(x)
	isHarmless := d.isLarge && !p.ReadsRows && !changesPlans
	isOnOneServer := p.isUnsharded() || len(main.Shards) == 1
	// The client's own locks keep other sessions away, and one server changes its tables at once.
	// The trash empties them before the statement, though.
	isOneStep := len(p.Marked) == 0 && isOnOneServer && !main.Keeps
	isAtomic := d.x.HoldsLocks || isOneStep
	// Under a remote foreign key, even the writes to an unsharded table are stopped. Transactions
	// that write it more than once must end first, or they and the statement would wait for each
	// other in every attempt.
	// The same is true where gateways fire triggers.
	reachesKeys := d.db.HasForeignKeys && slices.ContainsFunc(p.Redefined, d.mayReachKeys)
	firesInGateway := func(n name) bool {
		return p.ChangesFiring || d.before.Catalog.Table(n.Database, n.Table).HasGatewayTriggers()
	}
	stopsTransactions := !d.x.HoldsLocks && (reachesKeys || slices.ContainsFunc(p.Redefined, firesInGateway))
	p.HoldsBriefly = isAtomic && stopsTransactions
	if isHarmless || isAtomic && !p.HoldsBriefly {
		return
	}
	for _, o := range main.Objects {
		// A trial holds only while no parent row is deleted.
		isChanged := o.IsTarget && !onlyCreates(x)
		isNeeded := isChanged || o.IsParent && p.ReadsRows
		if isNeeded && d.before.Catalog.Table(o.Database, o.Name) != nil {
			p.Buffered = append(p.Buffered, name{o.Database, o.Name})
		}
	}
	// Transactions on these must end before the fence of the marks waits for them.
	for _, n := range p.Marked {
		if d.before.Catalog.Table(n.Database, n.Table) != nil && !slices.Contains(p.Buffered, n) {
			p.Buffered = append(p.Buffered, n)
		}
	}
}

// mayReachKeys is false for a base table that has no vschema entry, trigger or foreign key, and
// that no key refers to. The remote keys of other tables do not concern its writes.
func (d *decision) mayReachKeys(n name) bool {
	current := d.before.Catalog.Database(n.Database)
	def := current.Table(n.Table)
	if def == nil || def.View != nil || hasEntry(d.before.VSchema, n) {
		return true
	}
	isChild := func(t *catalog.Table) bool {
		return slices.ContainsFunc(t.ForeignKeys, func(key catalog.ForeignKey) bool {
			return strings.EqualFold(key.ParentTable, n.Table)
		})
	}
	return len(def.ForeignKeys) > 0 || len(def.AllTriggers()) > 0 || slices.ContainsFunc(current.Tables(), isChild)
}

// hasEntry reports whether a vschema has a table, or one whose name differs only in case.
func hasEntry(vschemas *vschema.Cluster, n name) bool {
	db := vschemas.Database(n.Database)
	isNamed := func(t *vschema.Table) bool { return strings.EqualFold(t.Name, n.Table) }
	return db != nil && slices.ContainsFunc(db.Tables(), isNamed)
}

// planIndexes decides what becomes of the global indexes. x is the tree of d.SQL.
func (o *firstOwner) planIndexes(d *decision, p *plan, x *parse.DDLStmt) (err error) {
	if d.Moves != nil {
		o.indexes = globalindex.PlanNextVSchema(d.before, o.database, d.After.VSchema)
		p.Reindexed = d.MovedTables()
		return nil
	}
	if o.indexes, err = globalindex.PlanPlacedDDL(d.before, d.After.VSchema, o.database, d.SQL, x); err != nil {
		return err
	}
	for _, object := range p.main().Objects {
		if object.IsTarget && object.Database != o.database {
			p.Foreign = append(p.Foreign, name{object.Database, object.Name})
		}
	}
	if len(o.indexes.Drop) > 0 || o.indexes.Voids() {
		p.Reindexed = slices.Clone(o.indexes.Tables)
	}
	for _, table := range o.indexes.Drop {
		for _, identity := range table.Identities {
			p.Reindexed = append(p.Reindexed, identity.Table)
		}
	}
	return nil
}

// counters returns the tables whose AUTO_INCREMENT counters must follow the statement.
func (d *decision) counters() (tables []name) {
	if d.Moves == nil && len(ddl.ResetTables(d.x.ddl)) == 0 {
		return nil
	}
	// The server numbers the rows of a table without an entry. Other statements may still have to
	// remove the counter that such a table has kept from an earlier placement.
	keepsTables := onlyCreates(d.x.ddl) || d.x.AtHome
	for _, o := range d.x.objects {
		if keepsTables && !hasEntry(d.After.VSchema, d.nameOf(o)) {
			continue
		}
		if o.IsTarget && constraint.Applies(d.After.VSchema.Database(o.Database)) {
			tables = append(tables, d.nameOf(o))
		}
	}
	return tables
}

// targetNames returns the names of the objects that a statement changes, by database.
func (s *shardStatement) targetNames() map[string][]string {
	names := map[string][]string{s.Database: nil}
	for _, o := range s.Objects {
		if o.IsTarget {
			names[o.Database] = append(names[o.Database], strings.Clone(o.Name))
		}
	}
	return names
}

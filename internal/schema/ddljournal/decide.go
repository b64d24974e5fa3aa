package ddljournal

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// execution is one call of Runner.Run.
type execution struct {
	*Statement
	runner *Runner
	client Client

	ddl     *parse.DDLStmt
	objects []ddl.Object
	// database is the one that the statement changes.
	database   string
	checksKeys bool
	// databases are those whose catalogs the last plan has needed.
	databases []string
	// onlineErr is the reason why the statement has not become an online schema change, or nil.
	onlineErr error
	cost      alterCost
	// keeps is true if the rows of the statement's tables go to the trash. notices says why they do
	// not, if the client must know.
	keeps   bool
	notices []error
	// planned is the latest plan, or nil.
	planned *decision
	// handOver, unless it is nil, names the events that must become inert before the next attempt.
	handOver *migrationv1.Spec
}

func newExecution(r *Runner, c Client, st *Statement) *execution {
	x := &execution{Statement: st, runner: r, client: c, ddl: ddl.Of(st.Tree), checksKeys: !st.NoKeyChecks}
	x.objects = ddl.Objects(x.ddl, st.Database)
	x.database = st.Database
	if len(x.objects) > 0 {
		x.database = x.objects[0].Database
	}
	if x.ddl.Object == "DATABASE" && len(x.ddl.Tables) > 0 {
		x.database = x.ddl.Tables[0].Name.Name
	}
	if set, ok := st.Tree.(*parse.SetStmt); ok {
		for _, item := range set.Items {
			if strings.EqualFold(item.Var.Name, "foreign_key_checks") {
				x.checksKeys = !IsOff(string(item.Value.Range().Text(st.SQL)))
			}
		}
	}
	return x
}

// IsOff reports whether the SQL value of a boolean variable turns it off.
func IsOff(text string) bool {
	return slices.Contains([]string{"0", "OFF", "FALSE"}, strings.ToUpper(strings.Trim(text, `'"`)))
}

// Applies reports whether a statement is for Runner.Run. The others change no definition, or are
// about objects that are not in a database.
func Applies(stmt parse.Statement) bool {
	x := ddl.Of(stmt)
	if x == nil || x.Temporary {
		return false
	}
	if x.Object == "DATABASE" {
		return x.Verb == "ALTER"
	}
	// A dump sends these around the rows of each table. InnoDB ignores them.
	onlySwitchesKeys := len(x.Clauses) == 1 && x.ShardBy == nil && switchesKeys(x.Clauses[0])
	reports := slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		c, ok := clause.(*parse.PartitionClause)
		return ok && slices.Contains([]string{"ANALYZE", "CHECK", "OPTIMIZE", "REPAIR"}, c.Verb)
	})
	if onlySwitchesKeys || reports {
		return false
	}
	changes := slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb)
	return changes && len(ddl.Objects(x, "")) > 0
}

func switchesKeys(clause parse.AlterClause) bool {
	c, ok := clause.(*parse.CommandClause)
	return ok && (c.Name == "DISABLE KEYS" || c.Name == "ENABLE KEYS")
}

// decision is what a statement does to one state of the schema.
type decision struct {
	*placement.Change
	x      *execution
	before constraint.Schema
	// db is the database that the statement changes, before the change.
	db           *vschema.Database
	keyspace     string
	needsJournal bool
	// onlyKeeps is true if the statement needs the journal just for the trash.
	onlyKeeps bool
	// isLarge is true if a shard of the altered table is known to have more than maxSmallRows.
	isLarge bool
}

// decide plans the statement. fresh has the servers asked about its tables first.
func (x *execution) decide(ctx context.Context, fresh bool) (*decision, error) {
	schema, err := x.schema(ctx, fresh)
	if err != nil {
		return nil, err
	}
	return x.decideOn(ctx, schema)
}

func (x *execution) statement() placement.Statement {
	return placement.Statement{
		SQL: x.SQL, Tree: x.ddl, Database: x.Database, Mode: x.Mode,
		NoKeyChecks: !x.checksKeys, NonStandardKeys: x.NonStandardKeys,
	}
}

// schema returns the vschemas, and the catalogs that the statement needs.
func (x *execution) schema(ctx context.Context, fresh bool) (constraint.Schema, error) {
	schema, err := x.client.Schema(ctx, nil, nil)
	if err != nil {
		return schema, err
	}
	x.databases = placement.Databases(schema.VSchema, x.statement())
	db := schema.VSchema.Database(x.database)
	if db == nil {
		return schema, errcode.New(errcode.NoSuchDatabase, x.database)
	}
	// A plain compact database has no rule that needs its catalog, so its DDL loads none.
	hasRules := constraint.Applies(db) || db.ForeignKeyMode == "disallow"
	if hasRules && !slices.Contains(x.databases, x.database) {
		x.databases = append(x.databases, x.database)
	}
	// The plan must know which tables exist, so that gateways hold their statements.
	for _, o := range x.objects {
		if x.keeps && schema.VSchema.Database(o.Database) != nil && !slices.Contains(x.databases, o.Database) {
			x.databases = append(x.databases, o.Database)
		}
	}
	if len(x.databases) == 0 {
		return schema, nil
	}
	var suspects []string
	if fresh {
		suspects = []string{}
		for _, o := range x.objects {
			suspects = append(suspects, strings.Clone(o.Name))
		}
	}
	return x.client.Schema(ctx, x.databases, suspects)
}

func (x *execution) decideOn(ctx context.Context, schema constraint.Schema) (*decision, error) {
	statement := x.statement()
	statement.ShowCreate = func(database, table string) (string, error) {
		return x.showCreate(ctx, schema.VSchema.Database(database), table)
	}
	change, err := placement.Plan(schema, statement)
	if err != nil {
		return nil, err
	}
	db := schema.VSchema.Database(x.database)
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, x.database)
	}
	if err := batchdml.CheckDDL(schema.VSchema, statement.Database, statement.Tree); err != nil {
		return nil, err
	}
	// A workflow raises its barrier before it looks for open statements.
	if b, isHeld := db.Barriers().Find(vschema.DDLBarrier, ""); isHeld {
		return nil, fmt.Errorf("%w: %s", errStale, b.Err(db.Name).Error())
	}
	if change.SQL, err = x.withMarkedChecks(ctx, db, change.SQL); err != nil {
		return nil, err
	}
	d := &decision{Change: change, x: x, before: schema, db: db, keyspace: db.Keyspace}
	changesVSchemas := len(change.Documents)+len(change.Conversions) > 0 || change.Moves != nil
	// The journal has names in UTF-8, so it could not check what becomes of others. A merged binlog
	// has no place for a statement while clients write rows of both definitions.
	wantsDirect := x.Direct || x.NotUTF8 && !x.hasASCIINames()
	isDirect := wantsDirect && !x.isLogged(db.Keyspace)
	changesShards := len(db.Shards) > 1 && change.SQL != nil && !x.AtHome
	stopsWrites := len(d.redefined()) > 0 && !x.AtHome
	// Only the journal can keep writes away between a check of the rows and the last shard.
	checksRows := changesShards && isDirect && change.ChecksRows()
	needsAllOrNone := (changesShards || stopsWrites) && !isDirect
	needsVSchemas := changesVSchemas || x.Fill != nil // for the mark of the new table
	// A caller that runs the statement itself would leave the Followups out.
	needsVSchemas = needsVSchemas || len(change.Followups) > 0
	// A direct statement goes on if it cannot stop the writes, which would then miss their
	// triggers.
	stopsAllWrites := stopsWrites && d.changesFiring()
	needsOwnSteps := needsVSchemas || len(change.Inert) > 0
	needsStop := checksRows || stopsAllWrites
	d.needsJournal = needsOwnSteps || needsStop || needsAllOrNone
	d.onlyKeeps = x.keeps && !d.needsJournal
	d.needsJournal = d.needsJournal || x.keeps
	x.planned = d
	return d, nil
}

// withMarkedChecks gives the statement for the servers their names of CHECK constraints; see
// ddl.CheckMark.
func (x *execution) withMarkedChecks(ctx context.Context, db *vschema.Database, sql []byte) ([]byte, error) {
	if x.Mode.MariaDB || len(ddl.CheckNames(x.ddl)) == 0 {
		return sql, nil
	}
	text, err := x.showCreate(ctx, db, x.ddl.Tables[0].Name.Name)
	if err != nil && !isRefusal(err) {
		return nil, err
	}
	def, invalid := ddl.ParseDefinition(text)
	if invalid != nil { // the statement itself reports a view, or a table that is missing
		return sql, nil
	}
	tree, err := parse.Parse(sql, x.Mode)
	if err != nil {
		return nil, fmt.Errorf("parse the statement for the servers: %w", err)
	}
	return def.WithMarkedChecks(sql, ddl.Of(tree)), nil
}

// showCreate returns the definition of a table on the home of its database.
func (x *execution) showCreate(ctx context.Context, db *vschema.Database, table string) (text string, _ error) {
	err := withConn(ctx, x.client, AsSystem, x.Session, db.Name, shardOf(db, db.Home), func(c *Conn) error {
		_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(table))
		if err == nil {
			text = rows[0][1].String()
		}
		return err
	})
	return text, err
}

// shardOf returns the serving shard that has a keyspace ID, or "".
func shardOf(db *vschema.Database, id []byte) string {
	for _, shard := range db.Shards {
		if shard.Range.Contains(id) {
			return shard.Name
		}
	}
	return ""
}

func shardNames(db *vschema.Database) (names []string) {
	for _, shard := range db.Shards {
		names = append(names, shard.Name)
	}
	return names
}

func (x *execution) query(ctx context.Context) constraint.Query {
	return func(database, sql string) (map[string][]string, error) { return x.client.Query(ctx, database, sql) }
}

func (x *execution) hasASCIINames() bool {
	return !slices.ContainsFunc(x.objects, func(o ddl.Object) bool { return !isASCII(o.Database + o.Name) })
}

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
}

// title describes the statement without its text, which can have row values.
func (x *execution) title() string {
	var names []string
	for _, o := range x.objects {
		if o.IsTarget {
			names = append(names, o.Database+"."+o.Name)
		}
	}
	action := strings.ToLower(x.ddl.Verb + " " + x.ddl.Object)
	if x.ddl.Object == "INDEX" {
		action += " on"
	}
	return strings.ToValidUTF8(action+" "+cmp.Or(prose.List(names, 3), x.database), "?")
}

// fences returns what a fence must cover once the new vschemas are stored, sorted by database.
func (d *decision) fences() (changes []gatewayfence.Change) {
	byDatabase := map[string]*gatewayfence.Change{}
	of := func(database string) *gatewayfence.Change {
		if byDatabase[database] == nil {
			byDatabase[database] = new(gatewayfence.Between(d.before.VSchema, d.After.VSchema, database))
		}
		return byDatabase[database]
	}
	for database := range d.Documents {
		// A gateway must also stop deleting the rows of a parent without looking for new children.
		for _, table := range slices.Clone(of(database).Tables) {
			t := d.After.VSchema.Database(database).Table(table)
			if t == nil {
				continue
			}
			for _, key := range t.ForeignKeys {
				if parent := key.Parent.Database.Name; d.isNewKey(key) && d.After.VSchema.Database(parent) != nil {
					of(parent).Tables = append(of(parent).Tables, key.Parent.Name)
				}
			}
		}
	}
	for _, database := range slices.Sorted(maps.Keys(byDatabase)) {
		changes = append(changes, *byDatabase[database])
	}
	return changes
}

// isNewKey reports whether the child of a remote key had none to that parent before.
func (d *decision) isNewKey(key *vschema.ForeignKey) bool {
	old := d.before.VSchema.Database(key.Child.Database.Name).Table(key.Child.Name)
	return old == nil || !slices.ContainsFunc(old.ForeignKeys, func(other *vschema.ForeignKey) bool {
		return other.Name == key.Name && other.Parent.String() == key.Parent.String()
	})
}

// marksTargets reports whether a statement's tables could be used wrongly between its first shard
// and its new vschemas. A new table would count as unsharded meanwhile, and a renamed one could
// have the entry of another. Any other statement only leaves an entry late.
func (d *decision) marksTargets() bool {
	x := d.x.ddl
	createsTable := x.Verb == "CREATE" && x.Object == "TABLE"
	placesRows := createsTable || ddl.Renames(x) || d.Moves != nil
	// No other session may use a table that is dropped again unless it gets its rows.
	return len(d.Documents) > 0 && placesRows || d.x.Fill != nil
}

// marks returns the tables on which gateways may run no statement until the vschemas are stored.
func (d *decision) marks() (tables []name) {
	if !d.marksTargets() {
		return nil
	}
	for _, o := range d.x.objects {
		if o.IsTarget {
			tables = append(tables, d.nameOf(o))
		}
	}
	// The entries of these have the old name of a parent, a lookup table or a sequence.
	if ddl.Renames(d.x.ddl) {
		tables = append(tables, d.changedEntries()...)
	}
	return distinct(tables)
}

func (d *decision) changedEntries() (tables []name) {
	for database := range d.Documents {
		for _, table := range gatewayfence.Between(d.before.VSchema, d.After.VSchema, database).Tables {
			tables = append(tables, name{database, table})
		}
	}
	return tables
}

// nameOf returns the name under which the servers have an object.
func (d *decision) nameOf(o ddl.Object) name {
	current := d.before.Catalog.Database(o.Database)
	if current != nil && current.FoldNames && current.Table(o.Name) == nil {
		return name{o.Database, strings.ToLower(o.Name)}
	}
	if def := current.Table(o.Name); def != nil {
		return name{o.Database, def.Name}
	}
	return name{o.Database, strings.Clone(o.Name)}
}

// vschemas returns the sorted names of the databases whose vschemas the statement may write.
func (d *decision) vschemas() (databases []string) {
	for _, change := range d.fences() {
		databases = append(databases, change.Database)
	}
	for _, table := range d.marks() {
		databases = append(databases, table.Database)
	}
	slices.Sort(databases)
	return slices.Compact(databases)
}

// claimedNames returns all that the statement changes or relies on.
func (d *decision) claimedNames() []name {
	// One server orders its statements by itself. With a claim, TRUNCATE would wait for the end of
	// a migration that can follow it.
	if d.onlyKeeps {
		return nil
	}
	names := d.changedEntries()
	for _, o := range d.x.objects {
		if o.Kind == ddl.TableKind {
			names = append(names, d.nameOf(o))
		} else {
			names = append(names, name{o.Database, o.Kind + " " + strings.ToLower(o.Name)})
		}
	}
	for _, c := range d.Conversions {
		names = append(names, name{c.Database, c.Table})
	}
	if d.x.ddl.Object == "DATABASE" {
		names = append(names, name{d.x.database, ""})
	}
	return names
}

// claims returns the claims of the statement's workflow.
func (d *decision) claims() (claims []*claim.Claim) {
	objects := map[string][]string{d.x.database: nil}
	for _, database := range d.vschemas() {
		objects[database] = nil
	}
	for _, n := range d.claimedNames() {
		database := cmp.Or(n.Database, d.x.database)
		objects[database] = append(objects[database], n.Table)
	}
	for _, database := range slices.Sorted(maps.Keys(objects)) {
		claims = append(claims, claim.Statement(d.pathOf(database, objects[database]...))...)
	}
	return claims
}

// pathOf returns the path of some tables, or of a whole database. The database need not exist.
func (d *decision) pathOf(database string, tables ...string) claim.Path {
	p := claim.Path{Keyspace: d.keyspace, Database: strings.ToValidUTF8(database, "?"), Tables: tables}
	if db := d.before.VSchema.Database(database); db != nil && database != d.x.database {
		p.Keyspace = cmp.Or(db.Keyspace, database)
	}
	return p
}

// name is a table with the name of its database that clients use.
type name struct{ Database, Table string }

func (n name) String() string { return n.Database + "." + n.Table }

func distinct(names []name) []name {
	slices.SortFunc(names, func(a, b name) int { return strings.Compare(a.String(), b.String()) })
	return slices.Compact(names)
}

// byDatabase groups the names of tables, and keeps their order.
func byDatabase(names []name) map[string][]string {
	tables := map[string][]string{}
	for _, n := range names {
		tables[n.Database] = append(tables[n.Database], n.Table)
	}
	return tables
}

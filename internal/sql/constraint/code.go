package constraint

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Routine says where stored code can run. With neither Key nor Pinned, any shard can run it.
type Routine struct {
	Fault  *Fault
	Key    *shardkey.Key // maps the arguments at Params to the shard; it has the parameters' types
	Params []int
	Pinned []byte
	Writes bool
	// UsesSharded is true if it may use rows of a sharded table.
	UsesSharded bool
	// Reads has the tables that it is known to use, as sorted "database.table" names.
	Reads []string

	// writesAnyTable is true if it has dynamic SQL or a hidden body, or calls such code.
	writesAnyTable bool

	varies  bool // its result can differ between servers
	running bool // its analysis is in progress
}

// Routine analyzes a function or procedure of a database.
func (s Schema) Routine(db *vschema.Database, r *catalog.Routine) *Routine {
	return s.checker().routine(db, r)
}

// code is the state of the analysis of one body. It implements logical.Context, with the variables
// that can select the shard as the only constants.
type code struct {
	*checker
	*flatBody
	result   *Routine
	object   string
	database *vschema.Database
	mode     parse.Mode
	meter    *effort.Meter // see useMeter

	params    []catalog.Param
	table     *vschema.Table // of a trigger
	recursive bool
	// awayFromHome is the fault if the code does not run at the home, or nil; see requireHome.
	awayFromHome *Fault
	// namesSystemTable spares most code the search of checkMetadata.
	namesSystemTable bool
}

func (c *checker) routine(db *vschema.Database, r *catalog.Routine) *Routine {
	if c.routines[r] == nil {
		c.routines[r] = &Routine{running: true}
		(&code{
			checker: c, result: c.routines[r], database: db, params: r.Params,
			object: strings.ToLower(r.Kind) + " " + db.Name + "." + r.Name,
		}).analyze(r.Body, r.SQLMode)
	}
	return c.routines[r]
}

func (c *checker) trigger(t *vschema.Table, def *catalog.Trigger) *Fault {
	if f, done := c.triggers[def]; done {
		return f
	}
	c.triggers[def] = nil // ends the recursion if the trigger's writes lead back to it
	c.triggers[def] = c.analyzeTrigger(t, def).result.Fault
	return c.triggers[def]
}

func (c *checker) analyzeTrigger(t *vschema.Table, def *catalog.Trigger) *code {
	x := &code{
		checker: c, result: &Routine{Pinned: t.Pinned}, database: t.Database, table: t,
		object: "trigger " + t.Database.Name + "." + def.Name,
	}
	x.analyze(def.Body, def.SQLMode)
	// Assigning NEW.column is an update of the row that no gateway sees.
	w := Write{Table: t, Event: Update}
	for _, name := range slices.Sorted(maps.Keys(x.assigned)) {
		if column, ok := strings.CutPrefix(name, "new."); ok {
			w.Columns = append(w.Columns, column)
		}
	}
	if len(w.Columns) > 0 {
		x.record(w)
		x.fail(c.unmaintained(w))
		x.fail(c.skipsRemoteKey(w))
	}
	// A single server generates the value after its BEFORE triggers, but a gateway does so first.
	precedesInsert := def.Timing == "BEFORE" && def.Event == Insert
	auto := Counted(c.Catalog, t)
	if auto != nil && precedesInsert && readsNew(parse.Lexemes([]byte(def.Body), x.mode), auto.Name) {
		x.fail(&Fault{
			Reason: "NEW." + auto.Name + " would be the generated value instead of 0", Fix: "use AFTER INSERT",
		})
	}
	// A single server applies the actions of foreign keys before its AFTER triggers. A gateway
	// applies those of remote keys after the statement that has fired the trigger.
	if def.Timing == "AFTER" && def.Event != Insert {
		for _, changed := range c.changedByRemoteKeys(t, def.Event) {
			if slices.Contains(x.result.Reads, changed) {
				x.fail(&Fault{
					Reason: "it would use table " + changed + " before the action of a foreign key across shards",
					Fix:    "make that change in the application",
				})
			}
		}
	}
	// Each shard runs the trigger on its own copy of a reference table.
	if t.Reference && t.Database.Sharded && x.result.varies {
		x.fail(oneCopy(t))
	}
	return x
}

func readsNew(t parse.Cursor, column string) bool {
	for !t.Empty() {
		if variableName(&t) == "new."+strings.ToLower(column) {
			return true
		}
	}
	return false
}

// fail records a fault, which may be nil.
func (x *code) fail(f *Fault) {
	if f == nil {
		return
	}
	f.Object = cmp.Or(f.Object, x.object)
	// The first fault is reported, unless it would let the object be created and a later one not.
	if old := x.result.Fault; old == nil || old.Deferred && !f.Deferred {
		x.result.Fault = f
	}
}

// unknown records a construct that cannot be analyzed. A compact database may use any.
func (x *code) unknown(what string) {
	if x.database.Sharded {
		x.fail(needsOtherShards(what))
	}
}

func (x *code) analyze(body, sqlMode string) {
	x.mode = ModeOf(x.Catalog.Database(x.database.Name)).WithSQLMode(sqlMode)
	x.analyzeBody(body)
}

// analyzeBody is analyze after x.mode has been set.
func (x *code) analyzeBody(body string) {
	x.useMeter(body)
	db := x.Catalog.Database(x.database.Name)
	x.flatBody = flatten(body, x.mode)
	x.result.varies = varies(body, x.mode)
	if body == "" {
		x.unknownTables("its body, which the server hides,")
		x.result.writesAnyTable = true
	}
	// All statements are resolved first, because a later CALL can assign an earlier one's variable.
	parsed := make([]parse.Statement, len(x.statements))
	for i, text := range x.statements {
		if stmt, err := parse.Parse([]byte(text), x.mode); err == nil {
			x.resolve(stmt, db)
			parsed[i] = stmt
		}
	}
	for i, stmt := range parsed {
		switch s := stmt.(type) {
		case *parse.TxnStmt, *parse.DeallocateStmt:
		case *parse.ShowStmt:
			parse.Walk(s, func(n parse.Node) bool {
				if f, isCall := n.(*parse.FuncCall); isCall {
					x.call(f.Schema.Name, db.Function(f.Name), f.Args, nil)
				}
				return true
			})
		case *parse.CallStmt:
			x.statement(x.statements[i], &parse.DoStmt{Exprs: s.Args})
			x.call(s.Name.Schema.Name, db.Procedure(s.Name.Name.Name), s.Args, nil)
		case parse.Query, *parse.DoStmt, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
			x.statement(x.statements[i], stmt)
		case *parse.DDLStmt:
			x.ddl(x.statements[i], s)
		default:
			x.opaque(x.statements[i])
		}
	}
	x.checkUserFunctions(body)
	x.checkMetadata(body)
	x.settleHome()
	x.result.running = false
	// The recursive call was skipped, so its arguments may select another shard.
	if x.recursive && x.result.Key != nil {
		x.unknown("a recursive call")
	}
}

// checkUserFunctions records a fault if code of a spread database asks who runs it. A server knows
// only the user's server account, so an audit trigger would store that name instead of the user's.
func (x *code) checkUserFunctions(body string) {
	if !x.database.Sharded {
		return
	}
	if function := props.ClientFunction([]byte(body), x.mode); function != "" {
		x.fail(&Fault{
			Reason: "on a server, " + function + "() would describe the gateway's connection instead of the client's",
			Fix:    "pass the value in a variable",
		})
	}
}

// checkMetadata records a fault if code of a spread database may look for another database in
// information_schema. Any shard may run it, and can lack a compact one.
func (x *code) checkMetadata(body string) {
	if !x.database.Sharded || !x.namesSystemTable {
		return
	}
	if props.MayDescribeOtherDatabases(x.Catalog.Database(x.database.Name), []byte(body), x.mode) {
		x.fail(&Fault{
			Reason: "a server's information_schema lacks the databases of other servers",
			Fix:    "add a condition such as TABLE_SCHEMA = DATABASE()",
		})
	}
}

// variableMark starts the name of a column reference that means a variable. No column matches it.
const variableMark = "\x00"

// resolve marks the variables in a statement, and replaces DBName with the clients' name.
func (x *code) resolve(stmt parse.Statement, db *catalog.Database) {
	targets := map[*parse.ColumnRef]bool{}
	assigns := func(list []parse.Assignment) {
		for i := range list {
			targets[&list[i].Column] = true
		}
	}
	rename := func(t *parse.TableName) {
		if t.Schema.Name == db.DBName {
			t.Schema.Name = db.Name
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n := n.(type) {
		case *parse.TableRef:
			rename(&n.Table)
		case *parse.UpdateStmt:
			assigns(n.Set)
		case *parse.InsertStmt:
			rename(&n.Table)
			assigns(n.Set)
			assigns(n.OnDuplicate)
		case *parse.ColumnRef:
			rename(&n.Table)
			row := strings.ToLower(n.Table.Name.Name)
			name := strings.ToLower(n.Name.Name)
			isTriggerRow := x.table != nil && (row == "new" || row == "old")
			switch {
			case targets[n]: // the left side of SET is always a column
			case row == "" && (x.locals[name] || x.param(name) >= 0): // a variable hides a column
				n.Name.Name = variableMark + name
			case x.locals[row] || isTriggerRow:
				n.Name.Name = variableMark + row + "." + name
			}
		}
		return true
	})
	if call, ok := stmt.(*parse.CallStmt); ok {
		r := db.Procedure(call.Name.Name.Name)
		for i := 0; r != nil && i < min(len(call.Args), len(r.Params)); i++ {
			if r.Params[i].Mode != "IN" {
				x.assigned[variable(call.Args[i])] = true
			}
		}
	}
}

// variable returns the name of the variable that e, which may be nil, refers to, or "".
func variable(e parse.Expr) string {
	if c, ok := semantics.Unparen(e).(*parse.ColumnRef); ok && strings.HasPrefix(c.Name.Name, variableMark) {
		return c.Name.Name[1:]
	}
	return ""
}

func (x *code) param(name string) int {
	return slices.IndexFunc(x.params, func(p catalog.Param) bool { return strings.EqualFold(p.Name, name) })
}

// Key implements logical.Context.
func (x *code) Key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key { return x.key(t, cv) }

// Routable implements logical.Context.
func (x *code) Routable(e semantics.Expr) bool {
	name := variable(e.Node)
	row, column, _ := strings.Cut(name, ".")
	// Only a value that the code received, and never changes, is known before the code runs.
	isInput := name != "" && !x.assigned[name] && !x.locals[row]
	if !isInput {
		return false
	}
	if x.table != nil {
		return x.table.Primary() != nil && x.table.Primary().Index(column) >= 0
	}
	i := x.param(name)
	return i >= 0 && x.params[i].Mode != "OUT"
}

// SameValue implements logical.Context.
func (*code) SameValue(a, b semantics.Expr) bool { return variable(a.Node) == variable(b.Node) }

// Guard implements logical.Context.
func (*code) Guard(semantics.Expr) {}

// EffectOfCall implements logical.Context.
func (*code) EffectOfCall(*parse.FuncCall) logical.Effect { return logical.Pure }

// here reports whether key maps the values to the shard that runs the code. The first such question
// about a routine selects its shard.
func (x *code) here(key *shardkey.Key, values []parse.Expr) bool {
	var names []string
	for _, e := range values {
		if !x.Routable(semantics.Expr{Node: e}) {
			return false
		}
		names = append(names, variable(e))
	}
	if t := x.table; t != nil {
		row, _, _ := strings.Cut(names[0], ".")
		return shardkey.Colocated(key, x.key(t, t.Primary())) &&
			slices.EqualFunc(names, t.Primary().Columns, func(name, column string) bool {
				return strings.EqualFold(name, row+"."+column)
			})
	}
	var params []int
	var types []catalog.Type
	for _, name := range names {
		params = append(params, x.param(name))
		types = append(types, x.params[x.param(name)].Type)
	}
	r := x.result
	if r.Key == nil && r.Pinned == nil && !key.Writer().NeedsLookup() {
		r.Key = key.ForVariables(types)
		r.Params = params
	}
	return r.Key != nil && slices.Equal(r.Params, params) && shardkey.Colocated(r.Key, key)
}

// pinnedHere is like here for a keyspace ID.
func (x *code) pinnedHere(id []byte) bool {
	r := x.result
	choosesShard := x.table == nil // a trigger runs where its row is
	if choosesShard && r.Key == nil && r.Pinned == nil {
		r.Pinned = id
	}
	return slices.Equal(x.result.Pinned, id)
}

func (x *code) elsewhere(what string) *Fault {
	f := needsOtherShards(what)
	switch {
	case x.table == nil:
		f.Fix = "equate each sharding key with the same unmodified parameter"
	case x.table.Primary() != nil:
		f.Fix = "equate the sharding key with NEW." + x.table.Primary().Columns[0] + " and use the same vindex"
	}
	return f
}

// checkForeignTables records a fault if code of a spread database names a table or sequence of
// another database. The fault is the same whether or not that table exists, because the author of
// the code may have no right to know.
func (x *code) checkForeignTables(stmt parse.Statement) {
	check := func(name parse.TableName) {
		x.namesSystemTable = x.namesSystemTable || semantics.IsSystemSchema(name.Schema.Name)
		if listsForeignKeys(name) {
			x.fail(&Fault{
				Reason: "a server's " + name.Name.Name + " lacks the foreign keys that gateways enforce",
				Fix:    "run that query in the application",
			})
		}
		if x.isOwnDatabase(name.Schema.Name) || semantics.IsSystemSchema(name.Schema.Name) {
			return
		}
		// A routing rule may lead back to this database.
		t, err := x.VSchema.FindTable(x.database.Name, name.Schema.Name, name.Name.Name)
		if err != nil || t.Database != x.database {
			x.fail(x.elsewhere("its use of table " + name.Name.Name))
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n := n.(type) {
		case *parse.TableRef:
			check(n.Table)
		case *parse.TableStmt:
			check(n.Table)
		case *parse.InsertStmt:
			check(n.Table)
		case *parse.FuncCall:
			if sequence, ok := props.SequenceOf(n, x.mode); ok {
				check(sequence)
			}
		}
		return true
	})
}

// listsForeignKeys reports whether a table is one in which migrations look for a foreign key.
func listsForeignKeys(name parse.TableName) bool {
	tables := []string{"KEY_COLUMN_USAGE", "REFERENTIAL_CONSTRAINTS", "TABLE_CONSTRAINTS"}
	return strings.EqualFold(name.Schema.Name, "information_schema") && indexFold(tables, name.Name.Name) >= 0
}

// useMeter gives x a meter for its text, unless it has one. Each object gets its own, because a
// check of a whole database may analyze thousands.
func (x *code) useMeter(text string) {
	x.meter = cmp.Or(x.meter, x.Meter)
	if x.meter == nil {
		x.meter = effort.New([]byte(text), x.mode, nil)
	}
}

func (x *code) statement(text string, stmt parse.Statement) {
	if x.database.Sharded {
		x.checkForeignTables(stmt)
	}
	x.useMeter(text)
	err := x.meter.Run(func() error {
		bound, err := semantics.Bind([]byte(text), stmt, semantics.Env{
			VSchema: x.VSchema, Catalog: x.Catalog, Database: x.database.Name, Mode: x.mode, Meter: x.meter,
		})
		if err == nil {
			x.boundStatement(stmt, bound)
		}
		return err
	})
	if err == nil {
		return
	}
	switch stmt.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
		x.mayWrite(text)
	}
	// The analysis may have ended before it reached a function that writes.
	if errcode.Has(err, errcode.PlanningLimit) {
		x.result.writesAnyTable = true
	}
	if x.database.Sharded {
		x.result.UsesSharded = true
		x.fail(&Fault{
			Reason: "it uses a table whose placement is unknown (" + errcode.Force(err).Error() + ")",
			Fix:    "correct that name or the vschema", Deferred: true,
		})
	}
}

// boundStatement checks the tables, writes and calls of a statement whose names are resolved.
func (x *code) boundStatement(stmt parse.Statement, bound *semantics.Statement) {
	tree := logical.Build(bound, x)
	for _, s := range bound.Sources {
		if s.Stored() {
			x.result.noteReads(s.Table.String())
		}
		if !s.Stored() || !x.database.Sharded {
			continue
		}
		x.result.UsesSharded = x.result.UsesSharded || s.Kind == semantics.Sharded
		f := x.elsewhere("its use of table " + s.Table.Name)
		f.Deferred = s.Open || x.lacksKey(s.Table)
		switch {
		case x.isAbsent(s):
			x.requireHome(f)
		case !x.local(tree, s):
			x.fail(f)
		}
	}
	for _, w := range WritesOf(bound) {
		x.write(w)
	}
	bound.Walk(stmt, func(u *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok {
			// Every shard has a copy of a sequence, and only that of the home counts.
			if props.UsesSequence(f, x.mode) {
				x.requireHome(needsOtherShards("a server's sequence"))
			}
			x.call(f.Schema.Name, x.Catalog.Database(x.database.Name).Function(f.Name), f.Args, u)
		}
		return true
	})
}

// local reports whether the rows that a statement uses of s are on the shard that runs the code.
func (x *code) local(tree *logical.Tree, s *semantics.Source) bool {
	switch {
	case s.Table.Database != x.database:
		return false
	case s.Kind == semantics.Reference:
		return true
	case s.Kind == semantics.Pinned:
		return x.pinnedHere(s.Table.Pinned)
	}
	insert, _ := tree.Root.Node.(*parse.InsertStmt)
	if s != tree.Sources[0] { // a table in the query of INSERT .. SELECT
		insert = nil
	}
	key := s.Table.Primary()
	for row := 0; row == 0 || insert != nil && row < len(insert.Rows); row++ {
		values := make([]parse.Expr, len(key.Columns))
		for i, name := range key.Columns {
			if insert != nil {
				values[i] = inserted(tree, insert, row, name)
			} else if e, ok := tree.Constant(s.Column(name)); ok {
				values[i] = e.Node
			}
		}
		if !x.here(x.key(s.Table, key), values) {
			return false
		}
	}
	return true
}

// inserted returns the value of a column in one row of an INSERT, or nil.
func inserted(tree *logical.Tree, insert *parse.InsertStmt, row int, column string) parse.Expr {
	var names []string
	var values []parse.Expr
	for _, c := range insert.Columns {
		names = append(names, c.Name)
	}
	for _, a := range insert.Set {
		names = append(names, a.Column.Name.Name)
		values = append(values, a.Value)
	}
	// Without a column list, the values belong to the visible columns.
	if def := tree.Sources[0].Def; names == nil && def != nil {
		for _, c := range def.Columns {
			if !c.Invisible {
				names = append(names, c.Name)
			}
		}
	}
	if row < len(insert.Rows) {
		values = insert.Rows[row].Values
	}
	for _, q := range tree.Root.Block.Nested {
		for i := 0; !q.Open && i < len(q.Outputs); i++ {
			e, _ := tree.Constant(q.Outputs[i].Column)
			values = append(values, cmp.Or(e.Node, q.Outputs[i].Expr))
		}
	}
	if i := indexFold(names, column); i >= 0 && i < len(values) {
		return values[i]
	}
	return nil
}

func (x *code) write(w Write) {
	t := w.Table
	x.result.Writes = true
	x.record(w)
	// A trigger of a reference table runs on every shard of its database, but in no other database.
	runsOnEveryShard := x.table != nil && x.table.Reference
	hasForeignCopies := t.Source != nil || len(t.ReferencedBy) > 0
	if hasCopies(t) && (!runsOnEveryShard || hasForeignCopies) {
		x.fail(oneCopy(t))
	}
	if def := x.def(t); w.Event == Insert && def != nil {
		column := ""
		if c := Counted(x.Catalog, t); c != nil {
			column = c.Name
		} else if t.AutoIncrement != nil && t.Database.Sharded {
			column = t.AutoIncrement.Column
		}
		// A trigger copies its row's key, but an argument can be NULL.
		isKey := vindexOn(t, column) != nil
		if column != "" && (x.table == nil || !isKey) {
			f := generates(t)
			if isKey { // Counted ignores the opt-out for a vindex column
				f.OptOut = ""
			}
			x.fail(f)
		}
		for _, c := range def.Columns {
			x.result.varies = x.result.varies || varies(c.Default, parse.Mode{})
		}
	}
	x.fail(x.unmaintained(w))
	x.fail(x.skipsRemoteKey(w))
	x.fail(x.skipsGatewayTrigger(w))
	x.fail(x.reactions(w))
}

// call checks a call of r, which is nil unless it is a routine of the database. u binds the
// arguments of a function.
func (x *code) call(database string, r *catalog.Routine, args []parse.Expr, u *semantics.Unit) {
	if !x.isOwnDatabase(database) {
		// Only a spread database of this keyspace is on every shard. One that does not exist yet
		// may be compact.
		other := x.VSchema.Database(database)
		isSpreadHere := other != nil && other.Sharded && other.Keyspace == x.database.Keyspace
		isEverywhere := semantics.IsSystemSchema(database) || isSpreadHere
		if x.database.Sharded && !isEverywhere {
			x.fail(x.elsewhere("its call of a routine of database " + database))
		}
		return
	}
	if r == nil {
		return
	}
	callee := x.routine(x.database, r)
	if callee.running {
		x.recursive = true
		if callee != x.result {
			x.requireHome(needsOtherShards("a recursive call"))
		}
		return
	}
	x.fail(callee.Fault)
	own := x.result
	own.Writes = own.Writes || callee.Writes
	own.varies = own.varies || callee.varies
	own.writesAnyTable = own.writesAnyTable || callee.writesAnyTable
	own.UsesSharded = own.UsesSharded || callee.UsesSharded
	own.noteReads(callee.Reads...)
	onThisShard := callee.Pinned == nil || x.pinnedHere(callee.Pinned)
	if values := callee.Arguments(args); onThisShard && values != nil {
		// A function that gets the sharding key of the current row needs the shard of that row.
		followsRow := u != nil && x.IsKey(callee.Key, u, values)
		onThisShard = followsRow || x.here(callee.Key, values)
	}
	if !onThisShard {
		x.fail(x.elsewhere("its call of " + r.Name))
	}
}

// Arguments returns the arguments that select the shard. It returns nil if none do, or if some are
// missing, which a server will report.
func (r *Routine) Arguments(args []parse.Expr) (values []parse.Expr) {
	for _, i := range r.Params {
		if i >= len(args) {
			return nil
		}
		values = append(values, args[i])
	}
	return values
}

// IsKey reports whether values are the sharding key of a row, and key maps them to that row's
// shard.
func (s Schema) IsKey(key *shardkey.Key, u *semantics.Unit, values []parse.Expr) bool {
	first := u.ColumnOf(values[0])
	if first == nil || first.Source.Kind != semantics.Sharded {
		return false
	}
	t := first.Source.Table
	return shardkey.Colocated(key, s.key(t, t.Primary())) &&
		slices.EqualFunc(values, t.Primary().Columns, func(e parse.Expr, name string) bool {
			return u.ColumnOf(e) != nil && u.ColumnOf(e) == first.Source.Column(name)
		})
}

package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// builder contains the state for planning one statement.
type builder struct {
	src     []byte
	slots   []parse.Slot
	env     plan.Env
	subSpan parse.Span    // set when planning only a portion of src
	meter   *effort.Meter // shared by all builders of the statement; may be nil
	output  *outputSize   // likewise

	guards           []plan.Guard
	seen             map[string]bool   // the tables used, as "database.table"
	related          []string          // the tables that remote foreign keys lead to; may repeat
	needsParamValues bool              // parameter values affect more than routing
	private          bool              // the plan depends on Env.Visible, Privileges or Temporary
	readsMetadata    bool              // see plan.Plan
	sizes            *plan.SizeRequest // see plan.Plan
	gathersMetadata  bool              // see checkMetadataUse
	sizeColumns      []string          // the columns of information_schema.TABLES that need sizes
	meansTemporary   map[string]bool   // by name of a temporary table; see noteTemporary
	keptCalls        []*parse.FuncCall // the calls of stored functions that a Modify leaves to the shards
	write            *selectForWrite   // set while Modify.Select is being planned
	codeFault        *constraint.Fault // why placeStoredCode has refused a routine, or nil
	claimsByKey      bool              // src is a query of a plan.OrderedLock

	// For generated text, client plans the client's statement. origin maps the offset of each
	// literal that was copied from that statement to its slot there.
	client *builder
	origin map[int32]int
}

// outputSize measures the SQL that is written for a statement, including what no plan keeps.
type outputSize struct {
	bytes  int
	copies []int // how often each of the client's slots was copied
}

// newBuilder returns a builder for the client's statement. Its methods must be called within
// b.meter.Run.
func newBuilder(src []byte, slots []parse.Slot, env plan.Env) *builder {
	b := &builder{
		src: src, slots: slots, env: env, meter: effort.New(src, env.Mode, env.Account),
		output: &outputSize{copies: make([]int, len(slots))},
	}
	b.env.Account = nil // parts of the plan keep the Env, and are shared between sessions
	b.env.Catalog = env.Catalog.WithTemporary(env.Temporary)
	b.private = slices.ContainsFunc(env.Temporary, func(t catalog.Temporary) bool {
		return t.Def != nil || plan.Hides(t, env.VSchema, env.Catalog)
	})
	return b
}

// root returns the builder of the client's statement, to which slots in plans refer.
func (b *builder) root() *builder { return cmp.Or(b.client, b) }

// clientSlot translates slot i to the client's statement. ok is false for a generated literal.
func (b *builder) clientSlot(i int) (slot int, ok bool) {
	if b.client == nil {
		return i, true
	}
	slot, ok = b.origin[b.slots[i].Start]
	return slot, ok
}

// subplan plans a query that was assembled from parts of the statement. The plan has a Root, runs
// with the bindings of the client's statement, and ignores sql_select_limit.
func (b *builder) subplan(t *plan.Text) (*plan.Plan, error) {
	sub, stmt, err := b.derive(t)
	if err != nil {
		return nil, err
	}
	p, err := sub.read(stmt)
	if err != nil || p.Fast == nil {
		return p, err
	}
	// A Fast plan would forward the client's statement, and cannot be the input of an operator.
	p.Root = &plan.Route{
		Database: p.Fast.Database, Dest: destOf(p.Fast), Text: cmp.Or(p.Fast.Rewrite, t), Lock: p.Locks,
	}
	p.Fast = nil
	return p, nil
}

// derive parses generated text and returns a builder for it.
func (b *builder) derive(t *plan.Text) (*builder, parse.Statement, error) {
	client := b.root()
	sub := &builder{env: b.env, client: client, meter: b.meter, output: b.output}
	// The text is rendered with this statement's literals, so that it can be parsed. origin lets
	// the resulting plan refer to the client's slots again.
	sub.src, sub.origin = t.Trace(client.src, client.slots)
	b.meter.Allocate(len(sub.src) + parse.EstimateMemory(sub.src, b.env.Mode))
	var ok bool
	if sub.slots, ok = parse.Slots(sub.src, b.env.Mode); !ok {
		// Without slots, this statement's literals become fixed text in the plan.
		sub.slots = nil
		client.needsParamValues = true
	}
	stmt, err := parse.Parse(sub.src, b.env.Mode)
	if err != nil {
		return nil, nil, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	// If the session has sql_select_limit, an explicit LIMIT keeps it from truncating this query.
	sub.env.SelectLimit.Rows = allRows
	return sub, stmt, nil
}

// names returns the inputs of the binder.
func (b *builder) names() semantics.Env {
	e := &b.env
	return semantics.Env{
		VSchema: e.VSchema, Catalog: e.Catalog, Database: e.Database, TabletType: e.TabletType, Mode: e.Mode,
		Meter: b.meter,
	}
}

// schema returns the inputs of package constraint, whose analysis of stored code counts as
// planning.
func (b *builder) schema() constraint.Schema {
	s := b.env.Schema()
	s.Meter = b.meter
	return s
}

// walk is parse.Walk, but counts the nodes that it visits.
func (b *builder) walk(root parse.Node, visit func(parse.Node) bool) {
	const visitSteps = 4 // most visitors look the node up in several maps
	parse.Walk(root, func(n parse.Node) bool {
		b.meter.Work(visitSteps)
		return visit(n)
	})
}

// table looks up a table in the vschema and records its use.
func (b *builder) table(name parse.TableName) (*vschema.Table, error) {
	t, err := b.names().FindTable(cmp.Or(name.Schema.Name, b.env.Database), name.Name.Name)
	if err == nil {
		b.recordTable(t.Database.Name, t.Name)
	}
	return t, err
}

// source binds one table of a statement that is not analyzed.
func (b *builder) source(name parse.TableName) (*semantics.Source, error) {
	a, err := b.analyze(&parse.TableStmt{Span: name.Span, Table: name})
	if err != nil {
		return nil, err
	}
	return a.Sources[0], nil
}

// recordTable records that the statement uses a table.
func (b *builder) recordTable(database, table string) {
	client := b.root() // the tables of a subplan count for the whole plan
	if client.seen == nil {
		client.seen = map[string]bool{}
	}
	client.seen[database+"."+table] = true
}

// tableNames returns the sorted names of the tables that the statement uses.
func (b *builder) tableNames() []string { return slices.Sorted(maps.Keys(b.seen)) }

// database returns a database of the vschema, or nil.
func (b *builder) database(name string) *vschema.Database {
	if b.env.VSchema == nil || name == "" {
		return nil
	}
	return b.env.VSchema.Database(name)
}

// anyShard returns a destination for an arbitrary shard of the database.
func (b *builder) anyShard(database string) *plan.Fast {
	if semantics.IsSystemSchema(database) { // as after USE information_schema; every server has it
		database = ""
	}
	if db := b.database(database); db != nil && !db.Sharded {
		return &plan.Fast{Database: database, Kind: plan.Unsharded}
	}
	return &plan.Fast{Database: database, Kind: plan.AnyShard}
}

// analysis is a statement in its bound and logical forms. It implements logical.Context.
type analysis struct {
	*logical.Tree
	b *builder
}

// analyze binds a statement and records its tables for access control. It does not record
// information_schema, whose rows are filtered instead.
func (b *builder) analyze(stmt parse.Statement) (*analysis, error) {
	bound, err := semantics.Bind(b.src, stmt, b.names())
	if err != nil {
		return nil, err
	}
	lockedReferences := b.lockedReferences(bound.Sources)
	redirectToOriginals(lockedReferences)
	for _, s := range bound.Sources {
		b.noteTemporary(s)
		if databaseColumn(s) != "" {
			b.root().readsMetadata = true
		}
		schema := strings.ToLower(s.Schema)
		switch {
		case s.Table != nil:
			b.recordTable(s.Table.Database.Name, s.Table.Name)
		case s.Kind == semantics.System && schema != "information_schema":
			// Such as mysql.user or performance_schema.threads.
			b.recordTable(schema, s.Ref.Table.Name.Name)
		}
	}
	a := &analysis{b: b}
	a.Tree = logical.Build(bound, a)
	a.FirstCopies = lockedReferences
	a.BoundedLocks = b.root().claimsByKey
	// GROUP BY 1 and GROUP BY 2 share a fingerprint, but only one may name the sharding key.
	// Without sharded tables, a statement that goes to one server need not care.
	if slices.ContainsFunc(a.Sources, isSharded) {
		a.guardPositions()
	}
	return a, nil
}

func isSharded(s *semantics.Source) bool { return s.Kind == semantics.Sharded }

// guardPositions ties the plan to the column numbers in ORDER BY and GROUP BY.
func (a *analysis) guardPositions() {
	for _, e := range a.Positions {
		a.Guard(e)
	}
}

// owner returns the builder for the text of a unit.
func (a *analysis) owner(u *semantics.Unit) *builder {
	if u.View == nil {
		return a.b
	}
	// The literals of a view are the same for every statement, so its builder has no slots.
	return &builder{src: u.Src, meter: a.b.meter, output: a.b.output}
}

// value returns the reference to a constant in terms of the client's statement.
func (a *analysis) value(e semantics.Expr) (plan.ValueRef, bool) {
	a.b.meter.Work(2)
	b := a.owner(e.Unit)
	ref, ok := b.valueOf(e.Node)
	if !ok && e.View == nil { // a view's strings are in the character set of its creator
		ref, ok = b.encodedValueOf(e.Node)
	}
	if !ok {
		return ref, false
	}
	if ref.Const != nil {
		if e.View != nil { // the catalog has definitions in UTF-8, whatever the session uses
			ref.Const.UTF8 = true
		}
		return ref, true
	}
	if b.client == nil {
		return ref, true
	}
	// In generated text, parameters and slots have other numbers than in the client's statement.
	if ref.Param >= 0 {
		return ref, false
	}
	slot, copied := b.clientSlot(ref.Slot)
	if !copied { // the planner wrote this literal, so it never changes
		constant, err := ref.Resolve(b.src, b.slots, nil)
		return plan.ConstRef(constant), err == nil
	}
	ref.Slot = slot
	return ref, true
}

// constant returns the value that the conditions equate with c, which may be nil.
func (a *analysis) constant(c *semantics.Column) (plan.ValueRef, bool) {
	if e, ok := a.Constant(c); ok {
		return a.value(e)
	}
	return plan.ValueRef{}, false
}

// Key implements logical.Context.
func (a *analysis) Key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key {
	return a.b.env.Key(t, cv)
}

// Routable implements logical.Context.
func (a *analysis) Routable(e semantics.Expr) bool {
	_, ok := a.value(e)
	// The session plans again with Unbound after a vindex has failed to map a value.
	return ok && !a.b.env.Unbound
}

// SameValue implements logical.Context.
func (a *analysis) SameValue(x, y semantics.Expr) bool {
	refX, _ := a.value(x)
	refY, _ := a.value(y)
	same, dependsOnLiterals := a.b.root().sameValue(refX, refY)
	if dependsOnLiterals { // also if they differ, so that equal values get the better plan
		a.Guard(x)
		a.Guard(y)
	}
	return same
}

// Guard implements logical.Context.
func (a *analysis) Guard(e semantics.Expr) { a.owner(e.Unit).guard(e.Node.Range()) }

// EffectOfCall implements logical.Context.
func (a *analysis) EffectOfCall(f *parse.FuncCall) logical.Effect {
	env := a.b.env
	// A function that counts in a user variable must see all rows on one connection.
	if stored := env.Catalog.Database(cmp.Or(f.Schema.Name, env.Database)).Function(f.Name); stored != nil {
		a.b.meter.Work(len(stored.Body))
		if isStoredAggregate(stored, env.Mode) || env.Props().ChangesState(f) {
			return logical.Serial
		}
	}
	traits := props.Call(f)
	// Sequences, locks and files belong to one server, and ROWNUM counts the rows of one query.
	usesServer := traits.Is(props.Sequence|props.NamedLock|props.ServerFile) || f.Name == "ROWNUM"
	// RAND(3) continues one series from row to row, and LAST_INSERT_ID(x) keeps the last x.
	carriesState := len(f.Args) > 0 && (f.Name == "RAND" || f.Name == "LAST_INSERT_ID")
	switch {
	case usesServer || carriesState:
		return logical.Serial
	case traits.Is(props.Generator|props.Sleep) || props.IsStored(f, env.Mode):
		return logical.Volatile
	}
	return logical.Pure
}

// isStoredAggregate reports whether r is an aggregate function of MariaDB, which must see all rows
// of a group. Only its body shows that.
func isStoredAggregate(r *catalog.Routine, mode parse.Mode) bool {
	body := parse.Lexemes([]byte(r.Body), mode)
	for i := range body {
		if body[i:].Starts("FETCH", "GROUP", "NEXT") {
			return true
		}
	}
	return false
}

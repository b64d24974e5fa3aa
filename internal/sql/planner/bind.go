package planner

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// builder contains the state for planning one statement.
type builder struct {
	src              []byte
	slots            []parse.Slot
	env              plan.Env
	subSpan          parse.Span // set when planning only a portion of src
	guards           []plan.Guard
	seen             map[string]bool // "keyspace.table"
	needsParamValues bool            // parameter values affect more than routing
	exactLimit       bool            // see dmlPlanner.limitIsDeterministic
	keptCalls        []*parse.FuncCall
	private          bool // the plan depends on Env.Hidden

	// For generated text, client plans the client's statement. origin maps the offset of each
	// literal that was copied from that statement to its slot there.
	client *builder
	origin map[int32]int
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
	if err == nil && p.Fast != nil {
		p.Root = &plan.Route{Keyspace: p.Fast.Keyspace, Dest: destOf(p.Fast), Text: cmp.Or(p.Fast.Rewrite, t), Lock: p.Locks}
		p.Fast = nil
	}
	return p, err
}

// derive parses generated text and returns a builder for it.
func (b *builder) derive(t *plan.Text) (*builder, parse.Statement, error) {
	client := b.root()
	sub := &builder{env: b.env, client: client}
	sub.src, sub.origin = t.Trace(client.src, client.slots)
	var ok bool
	if sub.slots, ok = parse.Slots(sub.src, b.env.Mode); !ok {
		sub.slots, client.needsParamValues = nil, true
	}
	stmt, err := parse.Parse(sub.src, b.env.Mode)
	if err != nil {
		return nil, nil, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	sub.env.SelectLimit.Rows = allRows
	return sub, stmt, nil
}

func (b *builder) names() semantics.Env {
	e := &b.env
	return semantics.Env{
		VSchema: e.VSchema, Catalog: e.Catalog, Keyspace: e.Keyspace, TabletType: e.TabletType, Mode: e.Mode,
	}
}

// table looks up a table in the vschema and records its use.
func (b *builder) table(name parse.TableName) (*vschema.Table, error) {
	t, err := b.names().FindTable(cmp.Or(name.Schema.Name, b.env.Keyspace), name.Name.Name)
	if err == nil {
		b.recordTable(t.Keyspace.Name, t.Name)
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
func (b *builder) recordTable(keyspace, table string) {
	if b = b.root(); b.seen == nil {
		b.seen = map[string]bool{}
	}
	b.seen[keyspace+"."+table] = true
}

// tableNames returns the sorted names of the tables that the statement uses.
func (b *builder) tableNames() []string { return slices.Sorted(maps.Keys(b.seen)) }

// sortedKeys iterates over a map's keys in order.
func sortedKeys[V any](m map[string]V) iter.Seq[string] {
	return slices.Values(slices.Sorted(maps.Keys(m)))
}

func (b *builder) keyspace(name string) *vschema.Keyspace {
	if b.env.VSchema == nil || name == "" {
		return nil
	}
	return b.env.VSchema.Keyspace(name)
}

// anyShard returns a destination for an arbitrary shard of the keyspace.
func (b *builder) anyShard(keyspace string) *plan.Fast {
	if semantics.IsSystemSchema(keyspace) {
		keyspace = ""
	}
	if ks := b.keyspace(keyspace); ks != nil && !ks.Sharded {
		return &plan.Fast{Keyspace: keyspace, Kind: plan.Unsharded}
	}
	return &plan.Fast{Keyspace: keyspace, Kind: plan.AnyShard}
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
	for _, s := range bound.Sources {
		if s.Table != nil {
			b.recordTable(s.Table.Keyspace.Name, s.Table.Name)
		} else if schema := strings.ToLower(s.Schema); s.Kind == semantics.System && schema != "information_schema" {
			b.recordTable(schema, s.Ref.Table.Name.Name)
		}
	}
	a := &analysis{b: b}
	a.Tree = logical.Build(bound, a)
	if slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool { return s.Kind == semantics.Sharded }) {
		a.guardPositions()
	}
	return a, nil
}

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
	return &builder{src: u.Src}
}

// value returns the reference to a constant in terms of the client's statement.
func (a *analysis) value(e semantics.Expr) (plan.ValueRef, bool) {
	b := a.owner(e.Unit)
	v, ok := b.valueOf(e.Node)
	switch {
	case ok && e.View != nil && v.Const != nil:
		v.Const.UTF8 = true
	case !ok || b.client == nil || v.Const != nil:
	case v.Param >= 0:
		return v, false
	default:
		slot, copied := b.clientSlot(v.Slot)
		if !copied {
			constant, err := v.Resolve(b.src, b.slots, nil)
			return plan.ConstRef(constant), err == nil
		}
		v.Slot = slot
	}
	return v, ok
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
	return ok && !a.b.env.Unbound
}

// SameValue implements logical.Context.
func (a *analysis) SameValue(x, y semantics.Expr) bool {
	vx, _ := a.value(x)
	vy, _ := a.value(y)
	same, guard := a.b.root().sameValue(vx, vy)
	if guard { // also if they differ, so that equal values get the better plan
		a.Guard(x)
		a.Guard(y)
	}
	return same
}

// Guard implements logical.Context.
func (a *analysis) Guard(e semantics.Expr) { a.owner(e.Unit).guard(e.Node.Range()) }

// EffectOfCall implements logical.Context.
func (a *analysis) EffectOfCall(f *parse.FuncCall) logical.Effect {
	generates, listed := props.Function(f.Name).Is(props.Generator), props.Function(f.Name).Is(props.Nondeterministic)
	stored := a.b.env.Catalog.Keyspace(cmp.Or(f.Schema.Name, a.b.env.Keyspace)).Function(f.Name)
	switch {
	case stored != nil && containsWord([]byte(strings.Join(strings.Fields(stored.Body), " ")), "FETCH GROUP NEXT"):
		return logical.Serial // a stored aggregate function of MariaDB
	case stored != nil && a.b.env.Props().ChangesState(f):
		return logical.Serial
	case listed && !generates, f.Name == "ROWNUM", strings.HasSuffix(f.Name, "VALUE FOR"),
		len(f.Args) > 0 && (f.Name == "RAND" || f.Name == "LAST_INSERT_ID"):
		return logical.Serial
	case listed, f.Name == "SLEEP", props.IsStored(f, a.b.env.Mode):
		return logical.Volatile
	}
	return logical.Pure
}

// routing describes the target shards of a whole statement.
type routing struct {
	keyspace string
	fast     *plan.Fast // set for a single shard
	dest     plan.Dest  // the shards that each return part of the result
	in       *parse.InExpr
	stages   logical.Stages
	reason   string
}

// route returns the target shards, or nil if they cannot run the statement independently.
func (a *analysis) route() *routing {
	if t := a.SingleShard(a.Sources); t != nil {
		return a.routeSingle(t)
	}
	s := a.Scatter()
	if s == nil {
		return nil
	}
	v := a.routeTo(&s.Target)
	v.stages, v.reason = s.Stages, "the joined rows are co-located"
	if len(a.Sources) == 1 || a.Root.Block == nil {
		v.reason = "the rows are on several shards"
	}
	return v
}

func (a *analysis) routeTo(t *logical.Target) *routing {
	v := &routing{keyspace: a.b.env.Keyspace, dest: plan.Dest{Kind: plan.DestAll}, in: t.In}
	if t.Keyspace != nil {
		v.keyspace = t.Keyspace.Name
	}
	switch {
	case t.Any:
		v.dest.Kind = plan.DestAny
	case t.Pinned != nil:
		v.dest = plan.Dest{Kind: plan.DestPinned, ID: t.Pinned}
	case t.Key != nil:
		v.dest = (plan.Dest{Kind: plan.DestValue, Vindex: t.Key.Reader(), Lookup: t.Lookup})
		if t.List {
			v.dest.Kind = plan.DestIn
		}
		for _, e := range t.Values {
			ref, _ := a.value(e)
			v.dest.Values = append(v.dest.Values, ref)
		}
	}
	return v
}

func (a *analysis) routeSingle(t *logical.Target) *routing {
	v := a.routeTo(t)
	if t.Keyspace == nil {
		v.keyspace = cmp.Or(a.functionKeyspace(), v.keyspace)
	}
	f := a.b.anyShard(v.keyspace)
	v.fast, v.keyspace = f, f.Keyspace
	switch {
	case t.Keyspace == nil:
		v.reason = "no sharded table"
	case !t.Keyspace.Sharded:
		v.reason = "unsharded keyspace"
	case t.Any:
		v.reason = "reference table"
	case t.Pinned != nil:
		f.Kind, f.ID, v.reason = plan.Pinned, t.Pinned, "pinned table"
	default:
		f.Kind, v.reason = plan.ByValue, "all tables are bound to one value"
	}
	switch x := v.dest.Vindex.(type) {
	case vindex.MultiColumn:
		f.Multi, f.Values = x, v.dest.Values
	case vindex.Functional:
		f.Vindex, f.Value = x, v.dest.Values[0]
	}
	return v
}

// splitIn edits the IN list that selects the shards, so that each receives only its own values. It
// reports whether there is such a list.
func (a *analysis) splitIn(ed *editor, v *routing) bool {
	if v.dest.Kind != plan.DestIn || v.in == nil {
		return false
	}
	var members []*plan.Text
	values := v.in.List
	for _, x := range values {
		members = append(members, (&editor{b: a.b}).compile(x.Range()))
	}
	ed.put(parse.Span{Start: values[0].Range().Start, End: values[len(values)-1].Range().End}, plan.ListText(members))
	return true
}

// qualify returns the edits that a statement needs to run whole on a shard. They rewrite the table
// names that the server would not resolve as the client wrote them.
func (a *analysis) qualify() *editor {
	ed := &editor{b: a.b}
	done, moved := map[parse.Node]bool{}, map[[2]string]bool{}
	for _, s := range a.Sources {
		if s.Block.View == nil && !done[s.Node] && ed.qualifyTable(s) {
			done[s.Node], moved[[2]string{s.Schema, s.Name}] = true, true
		}
	}
	a.dropUnusedCTEs(ed)
	if len(moved) > 0 {
		ed.dropSchemas(a.Root.Node, func(t parse.TableName) bool {
			return moved[[2]string{t.Schema.Name, t.Name.Name}]
		})
	}
	return ed
}

// dropUnusedCTEs empties unused common table expressions that name another keyspace. MariaDB opens
// their tables, which the shard lacks.
func (a *analysis) dropUnusedCTEs(ed *editor) {
	with, home, foreign := a.Root.With, a.b.env.Keyspace, false
	if with == nil || !a.b.env.Mode.MariaDB {
		return
	}
	if i := slices.IndexFunc(a.Sources, (*semantics.Source).Stored); i >= 0 {
		home = a.Sources[i].Table.Keyspace.Name
	}
	for i := range with.CTEs {
		c := &with.CTEs[i]
		if len(a.Uses[c]) > 0 {
			continue
		}
		body := "SELECT 1"
		parse.Walk(c.Query, func(n parse.Node) bool {
			if _, ok := n.(*parse.Param); ok {
				body += " + ?"
			}
			t, ok := n.(*parse.TableRef)
			foreign = foreign || ok && cmp.Or(t.Table.Schema.Name, a.b.env.Keyspace) != home
			return true
		})
		if foreign { // later definitions may refer to this one
			ed.substitute(c.Span, plan.FixedText(value.Ident(c.Name.Name)+" AS ("+body+")"))
		}
	}
}

// dropSchemas removes the database name from the qualifiers of columns and stars that match.
func (e *editor) dropSchemas(root parse.Node, match func(parse.TableName) bool) {
	drop := func(t parse.TableName) {
		if t.Schema.Name != "" && match(t) {
			e.replace(t.Span, value.Ident(t.Name.Name))
		}
	}
	parse.Walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			drop(x.Table)
		case *parse.SelectStmt:
			for _, item := range x.Items {
				drop(item.Table)
			}
		}
		return true
	})
}

// qualifyTable rewrites the name of one table if necessary, and reports whether it did.
func (e *editor) qualifyTable(s *semantics.Source) bool {
	if s.Kind == semantics.System && s.Ref.Table.Schema.Name == "" {
		e.insert(s.Ref.Table.Start, value.Ident(s.Schema)+".")
		return true
	}
	if s.Table == nil || s.Schema == s.Table.Keyspace.Name && s.Ref.Table.Name.Name == s.Table.Name {
		return false
	}
	e.replace(s.Ref.Table.Span, value.Ident(s.Table.Keyspace.Name)+"."+value.Ident(s.Table.Name))
	switch s.Block.Node.(type) {
	case *parse.InsertStmt, *parse.TableStmt: // they allow no alias
	default:
		if s.Ref.Alias.Name == "" && s.Name != s.Table.Name {
			e.insert(max(s.Ref.Table.End, s.Ref.Extra.End), " AS "+value.Ident(s.Name))
		}
	}
	return true
}

func unparenExpr(e parse.Expr) parse.Expr { return semantics.Unparen(e) }

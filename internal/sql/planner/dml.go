package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// dmlPlanner plans an UPDATE or DELETE. See docs/design/writes.md.
type dmlPlanner struct {
	*analysis
	verb    string
	options []parse.SelectOption
	from    []parse.TableExpr
	returns []parse.SelectItem
	history bool // DELETE HISTORY
	targets []*dmlTarget
	invalid bool // a target is not a table or a column of one
}

// dmlTarget is a table whose rows change. It may be inside a view.
type dmlTarget struct {
	*semantics.Source
	set     []assignment
	changed []string // the columns that can get another value
}

type assignment struct {
	column *semantics.Column
	value  parse.Expr
}

// update plans UPDATE.
func (b *builder) update(x *parse.UpdateStmt) (*plan.Plan, error) {
	c := &dmlPlanner{verb: "UPDATE", options: x.Options, from: slices.Concat(x.Tables, x.From), returns: x.Returning}
	if err := c.analyze(b, x); err != nil {
		return nil, err
	}
	for i, s := range x.Set {
		named := c.ColumnOf(&x.Set[i].Column)
		column := baseColumn(named)
		if column == nil || !column.Source.Stored() {
			c.invalid = true
			continue
		}
		t := c.target(column.Source)
		t.set = append(t.set, assignment{column, s.Value})
		if !c.keepsValue(named, s.Value) {
			t.changed = append(t.changed, column.Name)
		}
	}
	for _, t := range c.targets {
		t.addImplicitChanges(b.env.Mode)
	}
	return c.plan()
}

// delete plans DELETE.
func (b *builder) delete(x *parse.DeleteStmt) (*plan.Plan, error) {
	c := &dmlPlanner{verb: "DELETE", options: x.Options, from: x.From, returns: x.Returning, history: x.History}
	if err := c.analyze(b, x); err != nil {
		return nil, err
	}
	for _, name := range x.Targets {
		s := c.Root.Block.Sources[0]
		if x.Multi {
			s = c.sourceNamed(name)
		}
		for s != nil && updatable(s) && len(s.Query.Unparen().Block.Sources) == 1 {
			s = s.Query.Unparen().Block.Sources[0]
		}
		if s == nil || !s.Stored() {
			c.invalid = true
			continue
		}
		c.target(s)
	}
	return c.plan()
}

func (c *dmlPlanner) analyze(b *builder, stmt parse.Statement) (err error) {
	if b.env.Replica {
		return errcode.New(errcode.NotOnReplica, c.verb)
	}
	c.analysis, err = b.analyze(stmt)
	return err
}

// sourceNamed returns the table of FROM that a target of a multi-table DELETE names, or nil.
func (c *dmlPlanner) sourceNamed(name parse.TableName) (found *semantics.Source) {
	for _, s := range c.Root.Block.Sources {
		if strings.EqualFold(s.Name, name.Name.Name) && (name.Schema.Name == "" || s.Schema == name.Schema.Name) &&
			(found == nil || s.Name == name.Name.Name && (found.Name != s.Name || s.Schema == c.b.env.Keyspace)) {
			found = s
		}
	}
	return found
}

func (c *dmlPlanner) target(s *semantics.Source) *dmlTarget {
	at := slices.IndexFunc(c.targets, func(t *dmlTarget) bool { return t.Source == s })
	if at < 0 {
		at, c.targets = len(c.targets), append(c.targets, &dmlTarget{Source: s})
	}
	return c.targets[at]
}

// keepsValue reports whether assigning e leaves a key column as it is, as in id = id or in
// SET id = 5 WHERE id = 5.
func (c *dmlPlanner) keepsValue(column *semantics.Column, e parse.Expr) bool {
	if f, ok := unparenExpr(e).(*parse.FuncCall); ok && f.Name == "LAST_INSERT_ID" && len(f.Args) == 1 &&
		(column.Type == nil || strings.HasSuffix(column.Type.Base, "int")) {
		return c.ColumnOf(f.Args[0]) == column
	}
	s := column.Source
	if c.ColumnOf(e) == column || s.Kind != semantics.Sharded {
		return c.ColumnOf(e) == column
	}
	class, primary := semantics.Classify(column.Type).Class, s.Table.Primary()
	switch {
	case column.Type != nil && class != c.TypeOf(e).Class:
		return false
	case class == semantics.Text: // the spelling may change, which only the primary vindex can ignore
		if len(s.Table.ColumnVindexes) > 1 || !c.Key(s.Table, primary).Exact() || s.Def.PrimaryKey() == nil {
			return false
		}
	}
	if !c.tracks(&dmlTarget{Source: s, changed: []string{column.Name}}) {
		return false // a guard would cost more than it saves
	}
	old, bound := c.Constant(column)
	value := semantics.Expr{Unit: c.Unit, Node: e}
	return bound && c.Routable(value) && c.SameValue(old, value)
}

// addImplicitChanges adds the columns that the server itself may change in an UPDATE.
func (t *dmlTarget) addImplicitChanges(mode parse.Mode) {
	for i := 0; t.Def != nil && i < len(t.Def.Columns); i++ {
		c := &t.Def.Columns[i]
		if c.OnUpdate != "" || triggerAssigns(t.Def, c.Name, mode) || t.changesAt(plan.ColumnsIn(t.Def, c.Generated)) {
			t.changed = append(t.changed, c.Name)
		}
	}
}

// triggerAssigns reports whether a BEFORE UPDATE trigger may assign the column.
func triggerAssigns(def *catalog.Table, column string, mode parse.Mode) bool {
	for _, t := range def.Triggers {
		if t.Timing != "BEFORE" || t.Event != "UPDATE" {
			continue
		}
		words, calls := parse.Lexemes([]byte(t.Body), mode), false
		for i := 1; i+3 < len(words); i++ {
			before, after := words[i-1].Word, words[i+3].Word
			calls = before == "CALL" || calls && before != ";"
			if strings.EqualFold(words[i].Name, "NEW") && strings.EqualFold(words[i+2].Name, column) &&
				(calls || after == ":=" || after == "=" && (before == "SET" || before == ",")) {
				return true
			}
		}
	}
	return false
}

func (t *dmlTarget) changes(columns ...string) bool {
	return slices.ContainsFunc(columns, func(a string) bool {
		return slices.ContainsFunc(t.changed, func(b string) bool { return strings.EqualFold(a, b) })
	})
}

func (t *dmlTarget) changesAt(positions []int) bool {
	return slices.ContainsFunc(positions, func(i int) bool { return t.changes(t.Def.Columns[i].Name) })
}

// changedKeys returns those of keys whose values can change.
func (t *dmlTarget) changedKeys(keys []plan.UniqueKey) []plan.UniqueKey {
	return slices.DeleteFunc(keys, func(k plan.UniqueKey) bool { return !t.changesAt(k.Columns) })
}

// tracks reports whether the gateway must see the old and new values of t's rows.
func (c *dmlPlanner) tracks(t *dmlTarget) bool {
	if c.verb == "DELETE" {
		return len(t.Table.Owned()) > 0 && !c.history
	}
	return t.Kind == semantics.Sharded && (len(t.changedKeys(c.b.env.GlobalKeys(t.Table))) > 0 ||
		slices.ContainsFunc(t.Table.ColumnVindexes, func(cv vschema.ColumnVindex) bool {
			return t.changes(cv.Columns...)
		}))
}

// raisesCounter reports whether the statement assigns a column that gateways generate.
func (c *dmlPlanner) raisesCounter(t *dmlTarget) bool {
	counted := c.b.env.Counted(t.Table)
	return counted != nil && t.changes(counted.Name)
}

// plan sends the statement to the shards if each can run it alone, and otherwise returns a Modify.
func (c *dmlPlanner) plan() (*plan.Plan, error) {
	v, byRow := c.route(), false
	c.b.exactLimit = c.limitIsDeterministic()
	var copied *dmlTarget
	for _, t := range c.targets {
		if err := c.b.checkCopies(t.Table, c.verb); err != nil {
			return nil, err
		}
		byRow = byRow || c.tracks(t) || c.raisesCounter(t)
		if hasCopies(t.Source) {
			copied = t
		}
	}
	switch {
	case c.invalid && (v == nil || v.fast == nil || slices.ContainsFunc(c.Sources, func(s *semantics.Source) bool {
		return hasCopies(s) || s.Kind == semantics.Sharded
	})):
		return c.invalidPlan(), nil
	case copied != nil:
		return c.reference(copied, byRow)
	case byRow:
		return c.modify(nil, "keys or lookup vindexes must be maintained")
	case v == nil || c.outdatesFacts():
		return c.modify(nil, "the statement combines rows of several shards")
	case v.fast != nil:
		return c.b.push(plan.Write, v, c.qualify().rewrite(c.b.statementSpan())), nil
	}
	ed := c.qualify()
	r := &plan.Route{Keyspace: v.keyspace, Dest: v.dest, Write: true}
	r.PerShardList = r.Dest.Lookup == nil && c.splitIn(ed, v)
	r.Text = ed.compile(c.b.statementSpan())
	switch {
	case r.Dest.Kind == plan.DestValue && r.Dest.Vindex.Unique():
	case c.Root.Limit != nil || len(c.returns) > 0 || c.changesState():
		return c.modify(nil, "the order of rows matters across shards")
	case c.b.env.Props().ReplayUnsafeReason(c.Root.Node, false) != "":
		if p, err := c.modify(r, "a transaction must be able to replay the statement"); err == nil {
			return p, nil
		}
	}
	return &plan.Plan{Class: plan.Write, Root: r, Strategy: "write", Reason: v.reason}, nil
}

// limitIsDeterministic reports whether the conditions and ORDER BY together fix a unique key, so
// that LIMIT selects the same rows in a replay.
func (c *dmlPlanner) limitIsDeterministic() bool {
	if c.Root.Limit == nil || len(c.Root.Block.Sources) != 1 {
		return false
	}
	s := c.Root.Block.Sources[0]
	if !s.Stored() || s.Def == nil {
		return false
	}
	key, unique := plan.RowKey(s.Def)
	return unique && !slices.ContainsFunc(key, func(i int) bool {
		_, fixed := c.Constant(s.Columns[i])
		return !fixed && !slices.ContainsFunc(c.Root.Block.Order, func(t semantics.Term) bool {
			return t.Column == s.Columns[i]
		})
	})
}

// outdatesFacts reports whether a subquery on a sharded table uses the new value of a column that a
// condition restricts. Its route may then rely on the old value.
func (c *dmlPlanner) outdatesFacts() bool {
	inspect := func(root parse.Node, column *semantics.Column) (uses, sharded bool) {
		c.Walk(root, func(u *semantics.Unit, n parse.Node) bool {
			ref, ok := n.(*parse.ColumnRef)
			uses = uses || ok && baseColumn(u.ColumnOf(ref)) == column
			sharded = sharded || u.Tables[n] != nil && u.Tables[n].Kind == semantics.Sharded
			return true
		})
		return uses, sharded
	}
	for _, t := range c.targets {
		for i, later := range t.set {
			for n := 0; n < i && containsQuery(later.value); n++ {
				uses, sharded := inspect(later.value, t.set[n].column)
				restricted, _ := inspect(c.Root.Block.Where, t.set[n].column)
				if uses && sharded && (restricted || len(t.Block.Sources) > 1 || t.Block.View != nil) {
					return true
				}
			}
		}
	}
	return false
}

// changesState reports whether one row can affect the next through connection state.
func (c *dmlPlanner) changesState() bool {
	s := props.Statement{Src: c.b.src, Tree: c.Root.Node, Class: plan.Write, Tables: c.b.tableNames()}
	return c.Effect == logical.Serial || c.b.env.Props().EffectsOf(s, props.UsesOf(s.Tree, c.b.env.Mode)).Changes()
}

// destOf turns the destination of a fast plan into that of a route.
func destOf(f *plan.Fast) plan.Dest {
	switch f.Kind {
	case plan.Pinned:
		return plan.Dest{Kind: plan.DestPinned, ID: f.ID}
	case plan.ByValue:
		if f.Multi != nil {
			return plan.Dest{Kind: plan.DestValue, Vindex: f.Multi, Values: f.Values}
		}
		return plan.Dest{Kind: plan.DestValue, Vindex: f.Vindex, Values: []plan.ValueRef{f.Value}}
	case plan.OneShard:
		return plan.Dest{Kind: plan.DestOneShard, Shard: f.Shard}
	}
	return plan.Dest{Kind: plan.DestAny}
}

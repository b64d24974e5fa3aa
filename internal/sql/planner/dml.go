package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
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
	d := &dmlPlanner{verb: "UPDATE", options: x.Options, from: slices.Concat(x.Tables, x.From), returns: x.Returning}
	if err := d.analyze(b, x); err != nil {
		return nil, err
	}
	// The assignments determine the targets. A column of a view stands for the one behind it.
	for i, set := range x.Set {
		named := d.ColumnOf(&x.Set[i].Column)
		column := baseColumn(named)
		// The column is unknown, is computed by a view, or belongs to a derived table.
		if column == nil || !column.Source.Stored() {
			d.invalid = true
			continue
		}
		target := d.target(column.Source)
		target.set = append(target.set, assignment{column, set.Value})
		if !d.keepsValue(named, set.Value) {
			target.changed = append(target.changed, column.Name)
		}
	}
	for _, target := range d.targets {
		// A key can also change without being assigned, through a generated column or a trigger.
		target.addImplicitChanges(b.env)
	}
	return d.plan()
}

// delete plans DELETE.
func (b *builder) delete(x *parse.DeleteStmt) (*plan.Plan, error) {
	d := &dmlPlanner{verb: "DELETE", options: x.Options, from: x.From, returns: x.Returning, history: x.History}
	if err := d.analyze(b, x); err != nil {
		return nil, err
	}
	for _, name := range x.Targets {
		s := d.Root.Block.Sources[0]
		// DELETE a FROM t AS a JOIN u names its targets by their aliases.
		if x.Multi {
			s = d.sourceNamed(name)
		}
		// Servers delete through a view only if it has one table.
		for s != nil && updatable(s) && len(s.Query.Unparen().Block.Sources) == 1 {
			s = s.Query.Unparen().Block.Sources[0]
		}
		// The target is unknown, a derived table, or a view that is not updatable.
		if s == nil || !s.Stored() {
			d.invalid = true
			continue
		}
		d.target(s)
	}
	return d.plan()
}

func (d *dmlPlanner) analyze(b *builder, stmt parse.Statement) (err error) {
	if b.env.Replica {
		return errcode.New(errcode.NotOnReplica, d.verb)
	}
	d.analysis, err = b.analyze(stmt)
	return err
}

// sourceNamed returns the table of FROM that a target of a multi-table DELETE names, or nil.
func (d *dmlPlanner) sourceNamed(name parse.TableName) (found *semantics.Source) {
	for _, s := range d.Root.Block.Sources {
		inSchema := name.Schema.Name == "" || s.Schema == name.Schema.Name
		if !inSchema || !strings.EqualFold(s.Name, name.Name.Name) {
			continue
		}
		if found == nil {
			found = s
			continue
		}
		// Of several candidates, prefer the exact spelling, and then the session's database.
		if s.Name == name.Name.Name && (found.Name != s.Name || s.Schema == d.b.env.Database) {
			found = s
		}
	}
	return found
}

// target returns the entry of d.targets for s, and adds one if there is none.
func (d *dmlPlanner) target(s *semantics.Source) *dmlTarget {
	for _, target := range d.targets {
		if target.Source == s {
			return target
		}
	}
	target := &dmlTarget{Source: s}
	d.targets = append(d.targets, target)
	return target
}

// keepsValue reports whether assigning e leaves a key column as it is, as in id = id or in
// SET id = 5 WHERE id = 5. ORMs write all columns of a row in this way.
func (d *dmlPlanner) keepsValue(column *semantics.Column, e parse.Expr) bool {
	// LAST_INSERT_ID(x) returns x converted to an integer.
	isInteger := column.Type == nil || strings.HasSuffix(column.Type.Base, "int")
	if arg := lastInsertIDArgument(e); arg != nil && isInteger {
		return d.ColumnOf(arg) == column
	}
	if d.ColumnOf(e) == column {
		return true
	}
	s := column.Source
	if !isSharded(s) {
		return false
	}
	// '5.4' may compare like the old value and still be stored as another.
	class := semantics.Classify(column.Type).Class
	if column.Type != nil && class != d.TypeOf(e).Class {
		return false
	}
	// SET name = 'ANN' WHERE name = 'ANN' changes a stored 'Ann'. Only the primary vindex can
	// ignore that, whereas a lookup table stores the spelling.
	if class == semantics.Text {
		ignoresSpelling := len(s.Table.ColumnVindexes) == 1 && d.Key(s.Table, s.Table.Primary()).Exact()
		if !ignoresSpelling || s.Def.PrimaryKey() == nil {
			return false
		}
		if slices.ContainsFunc(d.b.env.GlobalIndexes(s.Table), hashesSpelling) {
			return false
		}
		// For the children of a foreign key, another spelling is another value.
		if len(keysOfUpdate(d.b.env, s.Table, []string{column.Name}).Children) > 0 {
			return false
		}
	}
	// The proof needs guards, which make the plan specific to its literals. That pays only for a
	// column whose change the gateway would have to track.
	if !d.tracks(&dmlTarget{Source: s, changed: []string{column.Name}}) {
		return false
	}
	old, fixed := d.Constant(column)
	assigned := semantics.Expr{Unit: d.Unit, Node: e}
	return fixed && d.Routable(assigned) && d.SameValue(old, assigned)
}

// lastInsertIDArgument returns x if e is LAST_INSERT_ID(x), and nil otherwise.
func lastInsertIDArgument(e parse.Expr) parse.Expr {
	f, ok := semantics.Unparen(e).(*parse.FuncCall)
	if !ok || f.Schema.Name != "" {
		return nil
	}
	if f.Name != "LAST_INSERT_ID" || len(f.Args) != 1 {
		return nil
	}
	return f.Args[0]
}

// addImplicitChanges adds the columns that the server itself may change in an UPDATE.
func (t *dmlTarget) addImplicitChanges(env plan.Env) {
	if t.Def == nil {
		return
	}
	// A generated column reads only earlier generated columns, so one pass finds them all.
	for i := range t.Def.Columns {
		c := &t.Def.Columns[i]
		recomputed := t.changesAt(t.Def.ColumnsIn(c.Generated))
		if c.OnUpdate != "" || recomputed || env.Props().TriggerAssigns(t.Def, c.Name) {
			t.changed = append(t.changed, c.Name)
		}
	}
}

// changes reports whether any of the columns can get another value.
func (t *dmlTarget) changes(columns ...string) bool {
	return slices.ContainsFunc(columns, func(column string) bool {
		return slices.ContainsFunc(t.changed, func(changed string) bool { return strings.EqualFold(column, changed) })
	})
}

// changesAt is like changes for positions in the table's definition.
func (t *dmlTarget) changesAt(positions []int) bool {
	return slices.ContainsFunc(positions, func(i int) bool { return t.changes(t.Def.Columns[i].Name) })
}

// changedKeys returns those of keys whose values can change.
func (t *dmlTarget) changedKeys(keys []plan.UniqueKey) []plan.UniqueKey {
	return slices.DeleteFunc(keys, func(k plan.UniqueKey) bool { return !t.changesAt(k.Columns) })
}

// tracks reports whether the gateway must see the old and new values of t's rows.
func (d *dmlPlanner) tracks(t *dmlTarget) bool {
	work := d.keyWork(t)
	// An UPDATE that stands for an upsert must report the row's new ID.
	counter := t.Def.AutoIncrement()
	assignsCounter := counter != nil && t.changes(counter.Name)
	changesID := d.b.env.Replayable && d.b.env.Unindexed && assignsCounter
	return !work.Empty() || d.tracksPlacement(t) || changesID
}

// tracksPlacement is tracks for vindexes, unique keys and global indexes alone.
func (d *dmlPlanner) tracksPlacement(t *dmlTarget) bool {
	// The server inserts rows for the rest of the period, which need entries.
	if len(d.b.env.GlobalIndexes(t.Table)) > 0 && constraint.HasPortion(t.Source) {
		return true
	}
	if d.verb == "DELETE" {
		// The lookup rows must go too. History rows have none.
		return len(t.Table.Owned()) > 0 && !d.history
	}
	if !isSharded(t.Source) {
		return false
	}
	// A new vindex value moves the row or its lookup row. A new key needs a uniqueness check,
	// and a new indexed value an entry.
	changesVindex := slices.ContainsFunc(t.Table.ColumnVindexes, func(cv vschema.ColumnVindex) bool {
		return t.changes(cv.Columns...)
	})
	return changesVindex || len(t.changedKeys(d.b.env.GlobalKeys(t.Table))) > 0 || len(t.changedIndexes(d.b.env)) > 0
}

// changedIndexes returns the global indexes in which a row of t can need a new entry.
func (t *dmlTarget) changedIndexes(env plan.Env) []*globalindex.Index {
	return slices.DeleteFunc(env.GlobalIndexes(t.Table), func(x *globalindex.Index) bool {
		return !t.changesAt(x.Watched)
	})
}

// hashesSpelling reports whether x can have different hashes for strings that compare equal in
// their column. A prefix or an expression can tell 'ßa' from 'ssa'.
func hashesSpelling(x *globalindex.Index) bool {
	return slices.ContainsFunc(x.Parts, func(p globalindex.Part) bool {
		return p.Column < 0 || p.Prefix > 0 || x.Def.Columns[p.Column].Generated != ""
	})
}

// raisesCounter reports whether the statement assigns a column that gateways generate.
func (d *dmlPlanner) raisesCounter(t *dmlTarget) bool {
	counted := d.b.env.Counted(t.Table)
	// After SET id = 1000, the next generated ID must be greater, as on one server.
	return counted != nil && t.changes(counted.Name)
}

// plan sends the statement to the shards if each can run it alone, and otherwise returns a Modify.
func (d *dmlPlanner) plan() (*plan.Plan, error) {
	shards := d.route()
	needsRows := false // the gateway must see the rows that change
	var copied *dmlTarget
	for _, t := range d.targets {
		if err := d.b.checkCopies(t.Table, d.verb); err != nil {
			return nil, err
		}
		if err := d.b.checkOpaqueView(t.Source); err != nil {
			return nil, err
		}
		// CREATE TABLE makes the index tables first. Until the catalog has the table too, it is
		// unknown which columns they index.
		database := t.Table.Database.Name
		if t.Def == nil && len(d.b.env.Catalog.Database(database).IndexTablesOf(t.Table.Name)) > 0 {
			return nil, errcode.New(errcode.MissingTable, database, t.Table.Name)
		}
		needsRows = needsRows || d.tracks(t) || d.raisesCounter(t)
		// The source of a reference table counts too, although its database has one shard.
		if hasCopies(t.Source) {
			copied = t
		}
	}
	if d.invalid {
		// The statement may be valid after all, if the catalog is stale. It can be left to a server
		// only if no change could then bypass a vindex, a copy or a remote key.
		isPlain := func(s *semantics.Source) bool {
			hasRemoteKey := s.Table != nil && d.b.env.EnforcesKeys(s.Table)
			return !hasCopies(s) && !isSharded(s) && !hasRemoteKey
		}
		if !shards.singleShard() || !all(d.Sources, isPlain) {
			return d.invalidPlan(), nil
		}
	}
	forwarded := shards.singleShard() && !needsRows && copied == nil
	if err := d.checkRanking(forwarded); err != nil {
		return nil, err
	}
	switch {
	case copied != nil:
		// This comes before routing, which would choose just any one copy.
		return d.reference(copied, needsRows)
	case needsRows:
		p, err := d.modify("keys or lookup vindexes must be maintained")
		if err != nil {
			return nil, err
		}
		if !isInvalid(p) && !d.b.env.Replayable {
			p.Root.(*plan.Modify).Unchanged = d.unchangedRoute(shards)
		}
		return p, nil
	case shards == nil || d.outdatesFacts():
		// No shard has all the rows that its own changes depend on.
		return d.modify("the statement combines rows of several shards")
	case d.b.env.Replayable:
		return d.modify("a transaction must be able to replay the statement")
	case shards.singleShard():
		return d.b.push(plan.Write, shards, d.qualify().rewrite(d.b.statementSpan())), nil
	}
	p, err := d.planForEach(shards)
	if err != nil {
		return nil, err
	}
	p.Shortcut = d.writeShortcut()
	return p, nil
}

// planForEach plans a statement for which each of several shards can find and change its own rows.
func (d *dmlPlanner) planForEach(shards *routing) (*plan.Plan, error) {
	ed := d.qualify()
	direct := &plan.Route{Database: shards.database, Dest: shards.dest, Write: true}
	if direct.Dest.Lookup == nil {
		// With a lookup vindex, every selected shard gets the whole list.
		direct.PerShardList = d.divideInList(ed, shards)
	}
	direct.Text = ed.compile(d.b.statementSpan())
	switch {
	case shards.byUniqueValue():
		// The lookup finds one shard, so the cases below do not arise.
	case d.Root.Limit != nil || len(d.returns) > 0 || d.changesState():
		// Each shard would apply LIMIT 10 to its own rows, and have its own @n in @n := @n + 1.
		return d.modify("the order of rows matters across shards")
	}
	direct.Ordered = d.orderWriteLocks(shards)
	return &plan.Plan{Class: plan.Write, Root: direct, Reason: shards.reason}, nil
}

// outdatesFacts reports whether a subquery on a sharded table uses the new value of a column that a
// condition restricts. Its route may then rely on the old value, as in
//
//	UPDATE t SET a = a + 1, b = (SELECT x FROM u WHERE u.id = t.a) WHERE a = id
func (d *dmlPlanner) outdatesFacts() bool {
	inspect := func(root parse.Node, column *semantics.Column) (usesColumn, readsSharded bool) {
		d.Walk(root, func(u *semantics.Unit, n parse.Node) bool {
			if ref, ok := n.(*parse.ColumnRef); ok && baseColumn(u.ColumnOf(ref)) == column {
				usesColumn = true
			}
			if s := u.Tables[n]; s != nil && isSharded(s) {
				readsSharded = true
			}
			return true
		})
		return usesColumn, readsSharded
	}
	for _, t := range d.targets {
		// The conditions of joins and views are not examined, and may restrict any column.
		hasOtherConditions := len(t.Block.Sources) > 1 || t.Block.View != nil
		for i, later := range t.set {
			// Without a subquery, an assignment reads only the row itself.
			if !containsQuery(later.value) {
				continue
			}
			// Assignments run from left to right, so only the earlier ones have taken effect.
			for _, earlier := range t.set[:i] {
				usesColumn, readsSharded := inspect(later.value, earlier.column)
				inWhere, _ := inspect(d.Root.Block.Where, earlier.column)
				restricted := inWhere || hasOtherConditions
				if usesColumn && readsSharded && restricted {
					return true
				}
			}
		}
	}
	return false
}

// changesState reports whether one row can affect the next through connection state.
func (d *dmlPlanner) changesState() bool {
	if d.Effect == logical.Serial {
		return true
	}
	// A trigger can do the same, for example by counting rows in a user variable.
	s := props.Statement{Src: d.b.src, Tree: d.Root.Node, Class: plan.Write, Tables: d.b.tableNames()}
	return d.b.env.Props().EffectsOf(s, props.UsesOf(s.Tree, d.b.env.Mode)).Changes()
}

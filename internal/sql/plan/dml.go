package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// dmlPlanner contains the planning state shared by UPDATE and DELETE.
type dmlPlanner struct {
	b       *builder
	stmt    parse.Statement
	verb    string
	where   parse.Expr
	order   []parse.OrderItem
	limit   *parse.Limit
	span    parse.Span // WHERE clause with its keyword
	returns []parse.SelectItem
	a       *analysis
	targets []*semantics.Source // tables whose rows change
}

// update plans UPDATE.
func (b *builder) update(x *parse.UpdateStmt) (*Plan, error) {
	c := &dmlPlanner{
		b: b, stmt: x, verb: "UPDATE", where: x.Where, order: x.OrderBy, limit: x.Limit, span: x.WhereSpan,
		returns: x.Returning,
	}
	if err := c.analyze(); err != nil {
		return nil, err
	}
	for n, s := range x.Set {
		i := c.a.Root.Block.Sources[0]
		if column := c.a.ColumnOf(&x.Set[n].Column); column != nil {
			i = column.Source
		}
		c.addTarget(i)
		if err := c.checkVindexUpdate(i, s); err != nil {
			return nil, err
		}
	}
	return c.plan(x.Set)
}

// delete plans DELETE.
func (b *builder) delete(x *parse.DeleteStmt) (*Plan, error) {
	c := &dmlPlanner{
		b: b, stmt: x, verb: "DELETE", where: x.Where, order: x.OrderBy, limit: x.Limit, span: x.WhereSpan,
		returns: x.Returning,
	}
	if err := c.analyze(); err != nil {
		return nil, err
	}
	for _, t := range x.Targets {
		found := false
		for _, i := range c.a.Root.Block.Sources {
			if i.Name == t.Name.Name {
				c.addTarget(i)
				found = true
			}
		}
		if !found && !x.Multi && len(c.a.Root.Block.Sources) > 0 {
			c.addTarget(c.a.Root.Block.Sources[0])
		}
	}
	if len(c.targets) == 0 && len(c.a.Root.Block.Sources) > 0 {
		c.addTarget(c.a.Root.Block.Sources[0])
	}
	return c.plan(nil)
}

func (c *dmlPlanner) analyze() (err error) {
	if c.b.env.Replica {
		return errcode.New(errcode.NotOnReplica, c.verb)
	}
	c.a, err = c.b.analyze(c.stmt)
	return err
}

func viewWriteError() error {
	return errcode.New(errcode.Unsupported, "writing through a view", "write to its table")
}

func (c *dmlPlanner) addTarget(i *semantics.Source) {
	for _, t := range c.targets {
		if t == i {
			return
		}
	}
	if i != nil {
		c.targets = append(c.targets, i)
	}
}

// checkVindexUpdate rejects an assignment to a vindex column unless the value stays the same. Owned
// lookup vindexes are exempt.
func (c *dmlPlanner) checkVindexUpdate(i *semantics.Source, s parse.Assignment) error {
	if i == nil || i.Kind != semantics.Sharded || isSelfAssignment(s) {
		return nil
	}
	for _, cv := range i.Table.ColumnVindexes {
		if _, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned {
			continue
		}
		if cv.Index(s.Column.Name.Name) < 0 {
			continue
		}
		if v, ok := c.b.valueOf(s.Value); ok {
			if old, bound := c.a.constant(i.Column(s.Column.Name.Name)); bound {
				if same, guard := c.b.sameValue(v, old); same {
					if guard {
						c.b.guardSlot(v.Slot)
						c.b.guardSlot(old.Slot)
					}
					continue
				}
			}
		}
		return errcode.New(errcode.ShardingKeyChange, s.Column.Name.Name, i.Table.Name)
	}
	return nil
}

// plan routes the statement. set is nil for a DELETE.
func (c *dmlPlanner) plan(set []parse.Assignment) (*Plan, error) {
	for _, t := range c.targets {
		if t.IsView() {
			return nil, viewWriteError()
		}
		if hasCopies(t) && t.Table != nil {
			return c.reference(t)
		}
	}
	v := c.a.route()
	if v == nil {
		return nil, errcode.New(errcode.CrossShardJoin, strings.Join(c.b.tableNames(), ", "))
	}
	ed := c.a.qualify()
	lookups, err := c.affectedLookups(set)
	if err != nil {
		return nil, err
	}
	if v.fast != nil && len(lookups) == 0 {
		return c.b.push(Write, v, ed.rewrite(c.b.statementSpan())), nil
	}
	if v.fast != nil {
		v.dest = destOf(v.fast)
	}
	r := &Route{Keyspace: v.keyspace, Dest: v.dest, Write: true}
	if err := c.checkMultiShard(r); err != nil {
		return nil, err
	}
	r.Split = r.Dest.Lookup == nil && c.a.splitIn(ed, v)
	r.Text = ed.compile(c.b.statementSpan())
	p := &Plan{Class: Write, Root: r, Strategy: "write", Reason: v.reason}
	if len(lookups) > 0 {
		p.Root, err = c.withLookupMaintenance(r, lookups, set, ed)
		p.Reason = "owned lookup vindexes must be updated"
	}
	return p, err
}

// destOf turns the destination of a fast plan into that of a route.
func destOf(f *Fast) Dest {
	switch f.Kind {
	case Pinned:
		return Dest{Kind: DestPinned, ID: f.ID}
	case ByValue:
		if f.Multi != nil {
			return Dest{Kind: DestValue, Vindex: f.Multi, Values: f.Values}
		}
		return Dest{Kind: DestValue, Vindex: f.Vindex, Values: []ValueRef{f.Value}}
	case OneShard:
		return Dest{Kind: DestOneShard, Shard: f.Shard}
	}
	return Dest{Kind: DestAny}
}

// checkMultiShard rejects statements that cannot run independently on several shards.
func (c *dmlPlanner) checkMultiShard(r *Route) error {
	one := r.Dest.Kind == DestPinned || r.Dest.Kind == DestOneShard || r.Dest.Kind == DestAny ||
		r.Dest.Kind == DestValue && r.Dest.Vindex.Unique()
	if one {
		return nil
	}
	if c.limit != nil {
		return errcode.New(errcode.CrossShardLimit, c.verb)
	}
	if len(c.returns) > 0 {
		return errcode.New(errcode.Unsupported, c.verb+" ... RETURNING across shards",
			"filter on the sharding key in the WHERE clause")
	}
	if c.b.env.SafeUpdates && r.Dest.Kind == DestAll && c.where == nil {
		return errcode.New(errcode.UnsafeUpdate)
	}
	return nil
}

// reference plans a change to every copy of a reference table.
func (c *dmlPlanner) reference(t *semantics.Source) (*Plan, error) {
	if c.a.readsDistributed(t) {
		return nil, errcode.New(errcode.Unsupported, c.verb+" of a reference table using a non-reference table",
			"select the rows first and identify them by key")
	}
	return c.b.writeAllCopies(t, c.a)
}

// affectedLookups returns the owned lookup vindexes that the statement must maintain.
func (c *dmlPlanner) affectedLookups(set []parse.Assignment) ([]vschema.ColumnVindex, error) {
	var out []vschema.ColumnVindex
	for _, t := range c.targets {
		if t.Table == nil {
			continue
		}
		for _, cv := range ownedLookups(t.Table) {
			if set == nil || assigns(set, cv.Columns) {
				out = append(out, cv)
			}
		}
	}
	if len(out) > 0 && (len(c.a.Root.Block.Sources) != 1 || c.limit != nil || len(c.order) > 0 || len(c.returns) > 0) {
		return nil, errcode.New(errcode.Unsupported,
			c.verb+" with joins, LIMIT or RETURNING of a table that owns lookup vindexes",
			"identify the rows by key in the WHERE clause")
	}
	return out, checkLookupAssignments(set, out)
}

func assigns(set []parse.Assignment, columns []string) bool {
	for _, s := range set {
		for _, c := range columns {
			if strings.EqualFold(s.Column.Name.Name, c) {
				return true
			}
		}
	}
	return false
}

// newValue returns the expression assigned to column, or nil if the column is not assigned.
func newValue(set []parse.Assignment, column string, ed *editor) *Text {
	var out *Text
	for _, s := range set {
		if strings.EqualFold(s.Column.Name.Name, column) {
			out = ed.compile(s.Value.Range())
		}
	}
	return out
}

// checkLookupAssignments rejects new values for lookup columns that the preliminary SELECT and the
// UPDATE could evaluate differently. The lookup rows would then not match the owner rows.
func checkLookupAssignments(set []parse.Assignment, lookups []vschema.ColumnVindex) error {
	for n, s := range set {
		if !slices.ContainsFunc(lookups, func(cv vschema.ColumnVindex) bool {
			return cv.Index(s.Column.Name.Name) >= 0
		}) {
			continue
		}
		reason := ""
		parse.Walk(s.Value, func(x parse.Node) bool {
			switch x := x.(type) {
			case *parse.FuncCall:
				if isNondeterministic(x) || x.Schema.Name != "" {
					reason = x.Name + "()"
				}
			case *parse.Binary:
				if x.Op == ":=" {
					reason = "the assignment of a variable"
				}
			case *parse.ColumnRef:
				if assigns(set[:n], []string{x.Name.Name}) {
					reason = "column " + x.Name.Name + ", which is assigned earlier in the same SET,"
				}
			}
			return reason == ""
		})
		if reason != "" {
			return errcode.New(errcode.Unsupported,
				reason+" in the new value of "+s.Column.Name.Name+", which has a lookup vindex,",
				"select the value first and set it as a constant")
		}
	}
	return nil
}

// withLookupMaintenance wraps the route in an operator that maintains the lookup rows.
func (c *dmlPlanner) withLookupMaintenance(
	r *Route, lookups []vschema.ColumnVindex, set []parse.Assignment, ed *editor,
) (Op, error) {
	t := c.a.Root.Block.Sources[0]
	op := &Change{Route: r, Table: t.Table, Delete: set == nil}
	read := &Text{}
	sep := "SELECT "
	column := func(name string) {
		read.add(piece{kind: pieceFixed, fixed: sep + quoteName(name)})
		sep = ", "
	}
	for _, name := range t.Table.ColumnVindexes[0].Columns {
		column(name)
		op.KeyCols++
	}
	for _, cv := range lookups {
		lk, ok := cv.Vindex.(vindex.Lookup)
		if !ok {
			continue
		}
		op.Owned = append(op.Owned, Owned{Vindex: lk, Table: cv.Lookup, Columns: cv.Columns})
		for _, name := range cv.Columns {
			column(name)
		}
		for _, name := range cv.Columns {
			if set == nil {
				continue
			}
			value := newValue(set, name, ed)
			if value == nil {
				column(name)
				continue
			}
			read.append(wrap(sep+"(", value, ")"))
		}
	}
	read.add(piece{kind: pieceFixed, fixed: " FROM "})
	read.append(ed.compile(t.Ref.Span))
	if c.span.End > c.span.Start {
		read.add(piece{kind: pieceFixed, fixed: " "})
		read.append(ed.compile(c.span))
	}
	read.add(piece{kind: pieceFixed, fixed: " FOR UPDATE"})
	op.Read = read
	return op, nil
}

package plan

import (
	"slices"
	"strings"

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
	sc      *scope
	targets []*relation // tables whose rows change
}

// update plans UPDATE.
func (b *builder) update(x *parse.UpdateStmt) (*Plan, error) {
	c := &dmlPlanner{
		b: b, stmt: x, verb: "UPDATE", where: x.Where, order: x.OrderBy, limit: x.Limit, span: x.WhereSpan,
		returns: x.Returning,
	}
	if err := c.analyze(x.With, x.Tables); err != nil {
		return nil, err
	}
	for _, s := range x.Set {
		if err := c.a.expr(s.Value, c.sc, c.a.top); err != nil {
			return nil, err
		}
		i := c.sc.owner(&s.Column)
		if i == nil && len(c.sc.relations) > 0 {
			i = c.sc.relations[0]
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
	if err := c.analyze(x.With, x.From); err != nil {
		return nil, err
	}
	for _, t := range x.Targets {
		found := false
		for _, i := range c.sc.relations {
			if i.name == t.Name.Name {
				c.addTarget(i)
				found = true
			}
		}
		if !found && !x.Multi && len(c.sc.relations) > 0 {
			c.addTarget(c.sc.relations[0])
		}
	}
	if len(c.targets) == 0 && len(c.sc.relations) > 0 {
		c.addTarget(c.sc.relations[0])
	}
	return c.plan(nil)
}

// analyze analyzes the tables and the WHERE clause.
func (c *dmlPlanner) analyze(with *parse.With, tables []parse.TableExpr) error {
	if c.b.env.Replica {
		return errcode.New(errcode.NotOnReplica, c.verb)
	}
	c.a = &analysis{b: c.b, top: &block{}}
	c.sc = &scope{parent: withCTEs(nil, with)}
	if err := c.a.from(tables, c.sc, c.a.top); err != nil {
		return err
	}
	if err := c.a.where(c.where, c.sc, c.a.top); err != nil {
		return err
	}
	for _, o := range c.order {
		if err := c.a.expr(o.Expr, c.sc, c.a.top); err != nil {
			return err
		}
	}
	return nil
}

func (c *dmlPlanner) addTarget(i *relation) {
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
func (c *dmlPlanner) checkVindexUpdate(i *relation, s parse.Assignment) error {
	if i == nil || i.kind != relSharded || isSelfAssignment(s) {
		return nil
	}
	for _, cv := range i.table.ColumnVindexes {
		if _, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned {
			continue
		}
		if cv.Index(s.Column.Name.Name) < 0 {
			continue
		}
		if v, ok := c.b.valueOf(s.Value); ok {
			if old, bound := i.block.equalities().value(i.column(s.Column.Name.Name)); bound {
				if same, guard := c.b.sameValue(v, old); same {
					if guard {
						c.b.guardSlot(v.Slot)
						c.b.guardSlot(old.Slot)
					}
					continue
				}
			}
		}
		return errcode.New(errcode.ShardingKeyChange, s.Column.Name.Name, i.table.Name)
	}
	return nil
}

// plan routes the statement. set is nil for a DELETE.
func (c *dmlPlanner) plan(set []parse.Assignment) (*Plan, error) {
	for _, t := range c.targets {
		if hasCopies(t) && t.table != nil {
			return c.reference(t)
		}
	}
	v, err := c.a.route()
	if err != nil {
		return nil, err
	}
	ed := c.b.qualify(c.stmt, c.a.relations)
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
	if in := c.list(r); in != nil {
		ed.putList(in)
		r.Split = true
	}
	r.Text = ed.compile(c.b.statementSpan())
	p := &Plan{Class: Write, Root: r, Strategy: "write", Reason: v.reason}
	if len(lookups) > 0 {
		p.Root, err = c.withLookupMaintenance(r, lookups, set, ed)
		p.Reason = "owned lookup vindexes must be updated"
	}
	return p, err
}

func (c *dmlPlanner) list(r *Route) *parse.InExpr {
	if r.Dest.Kind != DestIn || r.Dest.Lookup != nil {
		return nil
	}
	return topIn(c.where, r.Dest.Values, c.b)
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
func (c *dmlPlanner) reference(t *relation) (*Plan, error) {
	if hasShardSpecificRows(without(c.a.relations, t)) {
		return nil, errcode.New(errcode.Unsupported, c.verb+" of a reference table using a non-reference table",
			"select the rows first and identify them by key")
	}
	return c.b.writeAllCopies(t, c.stmt, c.a.relations)
}

// affectedLookups returns the owned lookup vindexes that the statement must maintain.
func (c *dmlPlanner) affectedLookups(set []parse.Assignment) ([]vschema.ColumnVindex, error) {
	var out []vschema.ColumnVindex
	for _, t := range c.targets {
		if t.table == nil {
			continue
		}
		for _, cv := range ownedLookups(t.table) {
			if set == nil || assigns(set, cv.Columns) {
				out = append(out, cv)
			}
		}
	}
	if len(out) > 0 && (len(c.sc.relations) != 1 || c.limit != nil || len(c.order) > 0 || len(c.returns) > 0) {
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
	t := c.sc.relations[0]
	op := &Change{Route: r, Table: t.table, Delete: set == nil}
	read := &Text{}
	sep := "SELECT "
	column := func(name string) {
		read.add(piece{kind: pieceFixed, fixed: sep + quoteName(name)})
		sep = ", "
	}
	for _, name := range t.table.ColumnVindexes[0].Columns {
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
	read.append(ed.compile(t.ref.Span))
	if c.span.End > c.span.Start {
		read.add(piece{kind: pieceFixed, fixed: " "})
		read.append(ed.compile(c.span))
	}
	read.add(piece{kind: pieceFixed, fixed: " FOR UPDATE"})
	op.Read = read
	return op, nil
}

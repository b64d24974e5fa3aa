package semantics

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// maxSources limits the tables of a statement after expansion, because planning is not linear. A
// server allows 61 tables per join.
const maxSources = 1000

// maskingPolicies is a table that exists only with an optional server component. mysqldump queries
// it and tolerates a missing table, but fails if access is denied. A database has no masking
// policies, so the binder reports the table as missing.
const maskingPolicies = "column_masking_policy"

// IsSystemSchema reports whether name is a schema of which each server has its own.
func IsSystemSchema(name string) bool {
	switch strings.ToLower(name) {
	case "information_schema", "performance_schema", "mysql", "sys":
		return true
	}
	return false
}

// tableList binds comma-separated tables. sc.from holds the tables that a lateral one can see.
func (b *binder) tableList(list []parse.TableExpr, sc *scope) (out *From) {
	for _, t := range list {
		out = b.cross(out, b.tableExpr(t, sc.over(b.cross(sc.from, out))))
	}
	return out
}

// cross returns the product of two operands, either of which may be nil.
func (b *binder) cross(l, r *From) *From {
	if l == nil || r == nil {
		return cmp.Or(l, r)
	}
	b.Meter.Allocate((len(l.columns) + len(r.columns) + len(l.sources) + len(r.sources)) * pointerBytes)
	return &From{
		Left: l, Right: r, columns: slices.Concat(l.columns, r.columns), sources: slices.Concat(l.sources, r.sources),
	}
}

func (b *binder) tableExpr(t parse.TableExpr, sc *scope) *From {
	if b.err != nil { // stop expanding after maxSources
		return nil
	}
	switch x := t.(type) {
	case *parse.TableRef:
		return b.leaf(b.named(x, sc), x, sc)
	case *parse.ParenTable:
		return b.tableList(x.List, sc)
	case *parse.JoinExpr:
		return b.join(x, sc)
	case *parse.Derived:
		s := b.add(&Source{Kind: Derived, Name: x.Alias.Name, Lateral: x.Lateral})
		// It sees the enclosing blocks, but only with LATERAL the tables before it.
		outer := sc.parent
		if x.Lateral {
			outer = sc
		}
		s.Query = b.query(x.Query, outer, nil)
		b.checkNames(s, x.Columns)
		s.export(s.Query, x.Columns)
		return b.leaf(s, x, sc)
	case *parse.TableFunc:
		for _, e := range x.Args {
			b.expr(e, sc)
		}
		// The tree does not have the columns of JSON_TABLE.
		return b.leaf(b.add(&Source{Kind: Function, Name: x.Alias.Name, Lateral: true, Open: true}), x, sc)
	}
	return nil
}

// add registers a source with the statement.
func (b *binder) add(s *Source) *Source {
	b.Sources = append(b.Sources, s)
	if len(b.Sources) > maxSources {
		b.fail(errcode.New(errcode.StatementLimit, "tables", maxSources))
	}
	return s
}

// leaf makes s, which was written as node, a table of the current block.
func (b *binder) leaf(s *Source, node parse.Node, sc *scope) *From {
	s.Node = node
	s.Block = sc.block
	sc.unit.Tables[node] = s
	sc.block.Sources = append(sc.block.Sources, s)
	return &From{Source: s, columns: s.Columns, sources: []*Source{s}}
}

func (b *binder) join(j *parse.JoinExpr, sc *scope) *From {
	left := b.tableExpr(j.Left, sc)
	right := b.tableExpr(j.Right, sc.over(b.cross(sc.from, left))) // a lateral table sees both
	if b.err != nil {
		return nil
	}
	f := b.cross(left, right)
	f.On = j.On
	f.Outer = strings.HasSuffix(j.Kind, "LEFT")
	if strings.HasSuffix(j.Kind, "RIGHT") { // f.columns keeps the written order for *
		f.Left, f.Right = f.Right, f.Left
		f.Outer = true
	}
	b.expr(j.On, sc.over(f)) // ON sees only the operands of its own join

	if strings.HasPrefix(j.Kind, "NATURAL") {
		b.coalesce(f, b.commonNames(f))
	} else if len(j.Using) > 0 {
		var names []string
		for _, id := range j.Using {
			names = append(names, id.Name)
		}
		b.coalesce(f, names)
	}
	return f
}

// commonNames returns the columns that a NATURAL join compares.
func (b *binder) commonNames(f *From) (names []string) {
	// A table with unknown columns may share any name with the other side.
	if slices.ContainsFunc(f.sources, isOpen) {
		for _, c := range f.columns {
			b.unresolved(c.Name)
		}
	}
	for _, left := range f.Left.columns {
		// Invisible columns take no part. An ambiguous name counts, and coalesce leaves it
		// unresolved.
		right, matches := b.findColumn(f.Right.columns, left.Name)
		hidden := left.invisible() || right != nil && right.invisible()
		if matches > 0 && !hidden {
			names = append(names, left.Name)
		}
	}
	return names
}

// coalesce pairs the named columns of a join. Each pair appears once in *, before the other
// columns, and has the value of the left side.
func (b *binder) coalesce(f *From, names []string) {
	paired := map[*Column]bool{}
	for _, name := range names {
		left, _ := b.findColumn(f.Left.columns, name)
		right, _ := b.findColumn(f.Right.columns, name)
		if left == nil || right == nil { // missing or ambiguous
			b.unresolved(name)
			continue
		}
		f.Using = append(f.Using, [2]*Column{left, right})
		paired[left] = true
		paired[right] = true
	}
	b.Meter.Allocate(len(f.columns) * nodeBytes)
	// The common columns follow the order of the left table, and not that of USING.
	common := slices.DeleteFunc(slices.Clone(f.Left.columns), func(c *Column) bool { return !paired[c] })
	rest := slices.DeleteFunc(slices.Concat(f.Left.columns, f.Right.columns), func(c *Column) bool { return paired[c] })
	f.columns = slices.Concat(common, rest)
}

// compares reports whether c is the left column of a pair in f.
func (f *From) compares(c *Column) bool {
	if f == nil {
		return false
	}
	c.Source.Block.Meter.Scan(len(f.Using))
	inOwnPair := slices.ContainsFunc(f.Using, func(pair [2]*Column) bool { return pair[0] == c })
	return inOwnPair || f.Left.compares(c) || f.Right.compares(c)
}

// checkNames fails if the query of s repeats a column name, as a server does before it expands the
// next star. In SELECT d.*, d.* FROM (...) d, each level would otherwise double the columns.
// renamed is the column list that replaces the names. Doubtful cases are left to a server.
func (b *binder) checkNames(s *Source, renamed []parse.Ident) {
	if len(renamed) > 0 {
		return
	}
	first := s.Query
	for len(first.Arms) > 0 {
		first = first.Arms[0]
	}
	const maxName = 64
	seen := map[string]bool{}
	for _, o := range first.Outputs {
		// A server generates another name for an expression whose text is not a valid one.
		isValid := o.Name != "" && len(o.Name) <= maxName && !strings.HasSuffix(o.Name, " ")
		isNamed := o.Column != nil || o.Item != nil && o.Item.Alias.Name != ""
		if !isValid || !isNamed {
			continue
		}
		name := strings.ToLower(o.Name)
		if seen[name] {
			b.fail(errcode.New(errcode.DuplicateColumn, o.Name, s.Name))
			return
		}
		seen[name] = true
	}
}

// export gives s the result columns of q, renamed to names if there are any.
func (s *Source) export(q *Query, names []parse.Ident) {
	if len(names) == 0 {
		s.Open = q.Open
		for _, o := range q.Outputs {
			names = append(names, parse.Ident{Name: o.Name})
		}
	}
	q.Meter.Allocate(len(names) * columnBytes)
	for i, name := range names {
		c := &Column{Source: s, Name: name.Name}
		// The types of a recursive reference are not known until all arms are bound.
		if s.Kind == Derived {
			c.Type = q.OutputType(i)
		}
		s.Columns = append(s.Columns, c)
	}
}

// OutputType returns the type of the i-th result column if it is a plain column of the same type in
// every arm, and nil otherwise.
func (q *Query) OutputType(i int) *catalog.Type {
	q.Meter.Work(1)
	if q.Open || i >= len(q.Outputs) {
		return nil
	}
	if c := q.Outputs[i].Column; c != nil {
		return c.Type
	}
	var common *catalog.Type
	for _, arm := range q.Arms {
		t := arm.OutputType(i)
		if t == nil || t.Values != nil { // a set operation turns ENUM and SET into strings
			return nil
		}
		// The server converts the arms to a wider type, which is not modeled.
		q.Meter.Work(visitSteps)
		if common != nil && t.Definition() != common.Definition() {
			return nil
		}
		common = t
	}
	return common
}

// named binds a reference to a common table expression, table or view.
func (b *binder) named(ref *parse.TableRef, sc *scope) *Source {
	name, qualifier := ref.Table.Name.Name, ref.Table.Schema.Name
	s := b.add(&Source{Ref: ref, Name: cmp.Or(ref.Alias.Name, name), Block: sc.block})
	if b.err != nil {
		return s
	}
	if qualifier == "" && b.cte(s, sc) { // a WITH query hides a table
		return s
	}
	s.Schema = cmp.Or(qualifier, b.env.Database)
	database := s.Schema
	if view := sc.unit.View; view != nil {
		// A view uses its database's name on the servers, which may differ from that for clients.
		home := b.env.Catalog.Database(view.Table.Database.Name)
		s.Schema = cmp.Or(qualifier, home.DBName)
		if s.Schema == home.DBName {
			database = home.Name
		}
	}
	if IsSystemSchema(database) {
		s.Kind = System
		s.Open = true // the catalog does not describe these tables
		if strings.EqualFold(name, maskingPolicies) {
			b.fail(errcode.New(errcode.NoSuchTable, "performance_schema", maskingPolicies))
		}
		return s
	}
	find := b.env.FindTable
	if view := sc.unit.View; view != nil {
		find = b.env.findPermanent
		if err := b.env.checkViewStays(view, database, name); err != nil {
			b.fail(err)
			return s
		}
	}
	t, err := find(database, name)
	if err != nil {
		b.fail(err)
		return s
	}
	s.Table = t
	s.Def = b.env.Catalog.Table(t.Database.Name, t.Name)
	expanded := false
	if s.Def != nil && s.Def.View != nil {
		expanded = b.view(s, sc.block.Locking)
	}
	if !expanded {
		b.stored(s)
	}
	return s
}

// stored sets the kind and the columns of a table.
func (b *binder) stored(s *Source) {
	switch t := s.Table; {
	case !t.Database.Sharded:
		s.Kind = Unsharded
	case t.Reference:
		s.Kind = Reference
	case len(t.Pinned) > 0:
		s.Kind = Pinned
	case len(t.ColumnVindexes) == 0:
		// Nothing says where the rows of this table are.
		b.fail(errcode.New(errcode.NoPrimaryVindex, t.Database.Name, t.Name))
	default:
		s.Kind = Sharded
	}
	if s.Def == nil {
		// The vindex columns are enough to route a statement without the definition.
		s.Open = true
		for _, cv := range s.Table.ColumnVindexes {
			for _, name := range cv.Columns {
				s.assume(name)
			}
		}
		return
	}
	b.Meter.Allocate(len(s.Def.Columns) * columnBytes)
	for i := range s.Def.Columns {
		def := &s.Def.Columns[i]
		s.Columns = append(s.Columns, &Column{Source: s, Name: def.Name, Def: def, Type: &def.Type})
	}
}

// view expands a view. It returns false for a view that one server evaluates alone, and whose
// tables do not matter to the plan. That is then treated as an unsharded table.
func (b *binder) view(s *Source, lock *parse.LockClause) bool {
	home := s.Table.Database
	// A server prints definitions for the default sql_mode, and not for the session's.
	b.Meter.Allocate(len(s.Def.View.Definition) * viewTextBytes)
	src := []byte(s.Def.View.Definition)
	stmt, err := catalog.ParseViewQuery(src, parse.Mode{MariaDB: b.env.Mode.MariaDB, Version: b.env.Mode.Version})
	node, isQuery := stmt.(parse.Query)
	lacksColumns := len(s.Def.Columns) == 0
	if err != nil || !isQuery || lacksColumns {
		if !home.Sharded {
			return false
		}
		if b.env.viewStaysAtHome(s.Table, s.Def.View) {
			s.Table = &vschema.Table{Database: home, Name: s.Table.Name, Pinned: home.Home}
			return false
		}
		// Without the query, nothing shows how the view's rows are spread over the shards.
		if err != nil || !isQuery || !s.Def.View.Flagged {
			b.fail(errcode.New(errcode.InvalidView, home.Name, s.Table.Name))
			return true
		}
	}

	// The scope has no parent, because a view sees nothing of the statement that uses it.
	before := *b.Statement
	unit := b.newUnit(src, s)
	q := b.query(node, &scope{unit: unit}, lock)
	if lacksColumns && (b.err != nil || unit.hasUnresolvedColumn()) { // the view is really invalid
		b.err = errcode.New(errcode.InvalidView, home.Name, s.Table.Name)
		return true
	}
	// In an unsharded database, the expansion matters only if a routing rule has moved a table, or
	// if a write through the view must enforce a remote foreign key.
	matters := func(x *Source) bool {
		if x.Table == nil {
			return false
		}
		return x.Table.Database != home || len(x.Table.ForeignKeys) > 0 || len(x.Table.Children) > 0
	}
	if !home.Sharded && !slices.ContainsFunc(b.Sources[len(before.Sources):], matters) {
		*b.Statement = before
		b.err = nil
		return false
	}
	if err := b.env.checkCallsStay(s, node); err != nil {
		b.fail(err)
	}
	// CREATE VIEW v (a, b) can give the columns other names than the query does.
	names := make([]parse.Ident, len(s.Def.Columns))
	for i := range names {
		names[i].Name = s.Def.Columns[i].Name
	}
	if list := s.Def.View.ColumnList; list != "" {
		for name := range strings.SplitSeq(list, "\x00") {
			names = append(names, parse.Ident{Name: name})
		}
	}
	s.Kind = Derived
	s.Query = q
	s.export(q, names)
	return true
}

// hasUnresolvedColumn reports whether the unit names a column that none of its tables has.
func (u *Unit) hasUnresolvedColumn() bool {
	for _, ref := range u.Refs {
		if ref == (Ref{}) {
			return true
		}
	}
	return false
}

// cte binds s if it names a visible common table expression. A definition sees the earlier ones. In
// WITH RECURSIVE it also sees itself and, on MariaDB, the later ones.
func (b *binder) cte(s *Source, sc *scope) bool {
	name := s.Ref.Table.Name.Name
	for ; sc != nil; sc = sc.parent {
		countSearch(b.Meter, name, 2*sc.declared)
		for i := range sc.declared {
			c := &sc.ctes.CTEs[i]
			// MariaDB always ignores the case of these names.
			if b.sameName(s, c.Name.Name, name) || b.env.Mode.MariaDB && strings.EqualFold(c.Name.Name, name) {
				s.CTE = c
				b.useCTE(s, *sc, i)
				return true
			}
		}
	}
	return false
}

// useCTE binds a new use of the i-th definition of a WITH clause.
func (b *binder) useCTE(s *Source, with scope, i int) {
	if at := slices.IndexFunc(with.defining, func(use *Source) bool { return use.CTE == s.CTE }); at >= 0 {
		// A reference from within the definition. Its columns are those of the first arm, which has
		// been bound already unless the definition is invalid.
		s.Kind = Recursive
		s.Target = with.defining[at]
		first := s.Target.Query.Queries[firstArm(s.CTE.Query)]
		if first == nil || len(first.Outputs) == 0 {
			first = &Query{Unit: b.Unit, Open: true}
		}
		s.export(first, s.CTE.Columns)
		return
	}
	with.unit.Uses[s.CTE] = append(with.unit.Uses[s.CTE], s)

	// with is a copy, which becomes the scope of the definition; see cte for what that can see.
	with.defining = append(slices.Clip(with.defining), s)
	if !with.ctes.Recursive {
		with.declared = i
	} else if !b.env.Mode.MariaDB {
		with.declared = i + 1
	}
	unit := b.newUnit(with.unit.Src, with.unit.View)
	s.Kind = Derived
	s.Query = &Query{Unit: unit} // recursive references need the unit while the query is being bound
	s.Query = b.query(s.CTE.Query, &scope{parent: &with, unit: unit}, nil)
	b.checkNames(s, s.CTE.Columns)
	s.export(s.Query, s.CTE.Columns)
}

// firstArm returns the leftmost block of a query, which names its columns.
func firstArm(q parse.Query) parse.Query {
	switch x := q.(type) {
	case *parse.SetOpStmt:
		return firstArm(x.Left)
	case *parse.ParenQuery:
		return firstArm(x.Query)
	}
	return q
}

// Origin follows a column of a derived table to the column that supplies its values.
func (c *Column) Origin() *Column {
	q := c.Source.Query
	if q == nil || c.Type == nil { // only a plain column passes its type on
		return c
	}
	q.Meter.Scan(len(c.Source.Columns))
	if from := q.Outputs[slices.Index(c.Source.Columns, c)].Column; from != nil {
		return from.Origin()
	}
	return c // of a UNION, which has several sources
}

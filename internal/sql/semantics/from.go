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
// it and tolerates a missing table, but fails if access is denied. A keyspace has no masking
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
		out = cross(out, b.tableExpr(t, sc.over(cross(sc.from, out))))
	}
	return out
}

func cross(l, r *From) *From {
	if l == nil || r == nil {
		return cmp.Or(l, r)
	}
	return &From{
		Left: l, Right: r, columns: slices.Concat(l.columns, r.columns), sources: slices.Concat(l.sources, r.sources),
	}
}

func (b *binder) tableExpr(t parse.TableExpr, sc *scope) *From {
	if b.err != nil {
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
		s, outer := b.add(&Source{Kind: Derived, Name: x.Alias.Name, Lateral: x.Lateral}), sc.parent
		if x.Lateral {
			outer = sc
		}
		s.Query = b.query(x.Query, outer, nil)
		s.export(s.Query, x.Columns)
		return b.leaf(s, x, sc)
	case *parse.TableFunc:
		for _, e := range x.Args {
			b.expr(e, sc)
		}
		return b.leaf(b.add(&Source{Kind: Function, Name: x.Alias.Name, Lateral: true, Open: true}), x, sc)
	}
	return nil
}

func (b *binder) add(s *Source) *Source {
	if b.Sources = append(b.Sources, s); len(b.Sources) > maxSources {
		b.fail(errcode.New(errcode.StatementLimit, "tables", maxSources))
	}
	return s
}

func (b *binder) leaf(s *Source, node parse.Node, sc *scope) *From {
	s.Node, s.Block, sc.unit.Tables[node] = node, sc.block, s
	sc.block.Sources = append(sc.block.Sources, s)
	return &From{Source: s, columns: s.Columns, sources: []*Source{s}}
}

func (b *binder) join(j *parse.JoinExpr, sc *scope) *From {
	left := b.tableExpr(j.Left, sc)
	f := cross(left, b.tableExpr(j.Right, sc.over(cross(sc.from, left))))
	if b.err != nil {
		return nil
	}
	f.On, f.Outer = j.On, strings.HasSuffix(j.Kind, "LEFT")
	if strings.HasSuffix(j.Kind, "RIGHT") {
		f.Left, f.Right, f.Outer = f.Right, f.Left, true
	}
	b.expr(j.On, sc.over(f))
	var names []string
	for _, id := range j.Using {
		names = append(names, id.Name)
	}
	natural := strings.HasPrefix(j.Kind, "NATURAL")
	if natural {
		names = b.commonNames(f)
	}
	if natural || len(names) > 0 {
		b.coalesce(f, names)
	}
	return f
}

// commonNames returns the columns that a NATURAL join compares.
func (b *binder) commonNames(f *From) (names []string) {
	open := slices.ContainsFunc(f.sources, isOpen)
	for _, c := range f.columns {
		if open {
			b.unresolved(c.Name)
		}
	}
	for _, c := range f.Left.columns {
		if r, n := findColumn(f.Right.columns, c.Name); n > 0 && !c.invisible() && (r == nil || !r.invisible()) {
			names = append(names, c.Name)
		}
	}
	return names
}

// coalesce pairs the named columns of a join. Each pair appears once in *, before the other
// columns, and has the value of the left side.
func (b *binder) coalesce(f *From, names []string) {
	paired := map[*Column]bool{}
	for _, name := range names {
		l, _ := findColumn(f.Left.columns, name)
		r, _ := findColumn(f.Right.columns, name)
		if l == nil || r == nil {
			b.unresolved(name)
			continue
		}
		f.Using, paired[l], paired[r] = append(f.Using, [2]*Column{l, r}), true, true
	}
	common := slices.DeleteFunc(slices.Clone(f.Left.columns), func(c *Column) bool { return !paired[c] })
	rest := slices.DeleteFunc(slices.Concat(f.Left.columns, f.Right.columns), func(c *Column) bool { return paired[c] })
	f.columns = slices.Concat(common, rest)
}

// compares reports whether c is the left column of a pair in f.
func (f *From) compares(c *Column) bool {
	return f != nil && (f.Left.compares(c) || f.Right.compares(c) ||
		slices.ContainsFunc(f.Using, func(pair [2]*Column) bool { return pair[0] == c }))
}

// export gives s the result columns of q, renamed to names if there are any.
func (s *Source) export(q *Query, names []parse.Ident) {
	if len(names) == 0 {
		s.Open = q.Open
		for _, o := range q.Outputs {
			names = append(names, parse.Ident{Name: o.Name})
		}
	}
	for i, name := range names {
		c := &Column{Source: s, Name: name.Name}
		if s.Kind == Derived {
			c.Type = q.OutputType(i)
		}
		s.Columns = append(s.Columns, c)
	}
}

// OutputType returns the type of the i-th result column if it is a plain column of the same type in
// every arm, and nil otherwise.
func (q *Query) OutputType(i int) *catalog.Type {
	if q.Open || i >= len(q.Outputs) {
		return nil
	}
	if c := q.Outputs[i].Column; c != nil {
		return c.Type
	}
	var common *catalog.Type
	for _, arm := range q.Arms {
		t := arm.OutputType(i)
		// A set operation turns ENUM and SET into strings.
		if t == nil || t.Values != nil || common != nil && t.Definition() != common.Definition() {
			return nil
		}
		common = t
	}
	return common
}

// named binds a reference to a common table expression, table or view.
func (b *binder) named(ref *parse.TableRef, sc *scope) *Source {
	name := ref.Table.Name.Name
	s := b.add(&Source{Ref: ref, Name: cmp.Or(ref.Alias.Name, name)})
	if b.err != nil || ref.Table.Schema.Name == "" && b.cte(s, sc) {
		return s
	}
	s.Schema = cmp.Or(ref.Table.Schema.Name, b.env.Keyspace)
	keyspace := s.Schema
	if view := sc.unit.View; view != nil {
		home := b.env.Catalog.Keyspace(view.Table.Keyspace.Name)
		if s.Schema = cmp.Or(ref.Table.Schema.Name, home.DBName); s.Schema == home.DBName {
			keyspace = home.Name
		}
	}
	if IsSystemSchema(keyspace) {
		s.Kind, s.Open = System, true
		if strings.EqualFold(name, maskingPolicies) {
			b.fail(errcode.New(errcode.NoSuchTable, "performance_schema", maskingPolicies))
		}
		return s
	}
	t, err := b.env.FindTable(keyspace, name)
	if err != nil {
		b.fail(err)
		return s
	}
	s.Table, s.Def = t, b.env.Catalog.Table(t.Keyspace.Name, t.Name)
	if s.Def == nil || s.Def.View == nil || !b.view(s, sc.block.Locking) {
		b.stored(s)
	}
	return s
}

// FindTable resolves a table through the routing rules and the vschema. keyspace may be empty. A
// view needs no vschema entry.
func (e Env) FindTable(keyspace, name string) (*vschema.Table, error) {
	if e.VSchema == nil || keyspace == "" && IsSystemSchema(name) {
		return nil, errcode.New(errcode.NoKeyspace)
	}
	if e.VSchema.HasTableRules() {
		if k := e.VSchema.RoutedObject(cmp.Or(e.TabletType, vschema.Primary), keyspace,
			vschema.ViewPrefix+name); k != nil {
			return &vschema.Table{Keyspace: k, Name: name}, nil
		}
	}
	t, err := e.VSchema.FindTableOn(cmp.Or(e.TabletType, vschema.Primary), keyspace, "", name)
	if err == nil {
		return t, t.Err()
	}
	if k, def := e.VSchema.Keyspace(keyspace), e.Catalog.Table(keyspace, name); k != nil && k.Sharded && def != nil &&
		def.View != nil {
		return &vschema.Table{Keyspace: k, Name: name}, nil
	}
	return nil, err
}

// stored sets the kind and the columns of a table.
func (b *binder) stored(s *Source) {
	switch t := s.Table; {
	case !t.Keyspace.Sharded:
		s.Kind = Unsharded
	case t.Reference:
		s.Kind = Reference
	case len(t.Pinned) > 0:
		s.Kind = Pinned
	case len(t.ColumnVindexes) == 0:
		b.fail(errcode.New(errcode.NoPrimaryVindex, t.Keyspace.Name, t.Name))
	default:
		s.Kind = Sharded
	}
	if s.Open = s.Def == nil; s.Open {
		for _, cv := range s.Table.ColumnVindexes {
			for _, name := range cv.Columns {
				s.assume(name)
			}
		}
		return
	}
	for i := range s.Def.Columns {
		def := &s.Def.Columns[i]
		s.Columns = append(s.Columns, &Column{Source: s, Name: def.Name, Def: def, Type: &def.Type})
	}
}

// view expands a view. It returns false for a view that its unsharded keyspace can evaluate alone,
// which is then treated as a table.
func (b *binder) view(s *Source, lock *parse.LockClause) bool {
	home, src := s.Table.Keyspace, []byte(s.Def.View.Definition)
	stmt, err := parse.Parse(src, parse.Mode{MariaDB: b.env.Mode.MariaDB, Version: b.env.Mode.Version})
	node, ok := stmt.(parse.Query)
	if err != nil || !ok || len(s.Def.Columns) == 0 {
		if home.Sharded {
			b.fail(errcode.New(errcode.InvalidView, home.Name, s.Table.Name))
		}
		return home.Sharded
	}
	before := *b.Statement
	q := b.query(node, &scope{unit: newUnit(src, s)}, lock)
	moved := func(x *Source) bool { return x.Table != nil && x.Table.Keyspace != home }
	if !home.Sharded && !slices.ContainsFunc(b.Sources[len(before.Sources):], moved) {
		*b.Statement, b.err = before, nil
		return false
	}
	names := make([]parse.Ident, len(s.Def.Columns))
	for i := range names {
		names[i].Name = s.Def.Columns[i].Name
	}
	s.Kind, s.Query = Derived, q
	s.export(q, names)
	return true
}

// cte binds s if it names a visible common table expression. A definition sees the earlier ones. In
// WITH RECURSIVE it also sees itself and, on MariaDB, the later ones.
func (b *binder) cte(s *Source, sc *scope) bool {
	name := s.Ref.Table.Name.Name
	for ; sc != nil; sc = sc.parent {
		for i := range sc.declared {
			c := &sc.ctes.CTEs[i]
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
	if at := slices.IndexFunc(with.defining, func(d *Source) bool { return d.CTE == s.CTE }); at >= 0 {
		s.Kind, s.Target = Recursive, with.defining[at]
		first := s.Target.Query.Queries[firstArm(s.CTE.Query)]
		if first == nil || len(first.Outputs) == 0 {
			first = &Query{Open: true}
		}
		s.export(first, s.CTE.Columns)
		return
	}
	with.unit.Uses[s.CTE] = append(with.unit.Uses[s.CTE], s)
	with.defining = append(slices.Clip(with.defining), s)
	if !with.ctes.Recursive {
		with.declared = i
	} else if !b.env.Mode.MariaDB {
		with.declared = i + 1
	}
	unit := newUnit(with.unit.Src, with.unit.View)
	s.Kind, s.Query = Derived, &Query{Unit: unit} // recursive references need the unit
	s.Query = b.query(s.CTE.Query, &scope{parent: &with, unit: unit}, nil)
	s.export(s.Query, s.CTE.Columns)
}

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
	if q, i := c.Source.Query, slices.Index(c.Source.Columns, c); q != nil && c.Type != nil &&
		q.Outputs[i].Column != nil {
		return q.Outputs[i].Column.Origin()
	}
	return c
}

package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// NeedsOf returns the privileges that the objects named in a statement require, after routing
// rules. It works for statements that cannot be planned, so that the caller can check the result
// before a planning error reveals anything.
//
// Servers make the complete check. This one covers what a gateway does without them or with its own
// rights, such as EXPLAIN, lookups and sequences.
func NeedsOf(stmt parse.Statement, env plan.Env) []plan.Need {
	n := &needFinder{env: (&builder{env: env}).names(), routed: env.ForcedShard == ""}
	n.walk(stmt, needScope{})
	return n.list
}

// maxMatched limits the lists of tables that are matched with each other. No server joins as many,
// so in a longer list every table counts as a match.
const maxMatched = 64

type needFinder struct {
	env        semantics.Env
	routed     bool // routing rules apply
	explaining bool
	list       []plan.Need
	seen       map[plan.Need]bool
	writeOnly  *parse.TableRef // the target of an UPDATE or DELETE that reads no column
}

type needScope struct {
	ctes *cteScope
	lock *parse.LockClause
}

type cteScope struct {
	index   map[string]int
	visible int // how many of the definitions are in scope
	outer   *cteScope
}

func (n *needFinder) cteKey(name string) string {
	if n.env.Mode.MariaDB {
		return strings.ToLower(name)
	}
	return name
}

func (n *needFinder) isCTE(t parse.TableName, sc needScope) bool {
	for c := sc.ctes; c != nil && t.Schema.Name == ""; c = c.outer {
		if i, ok := c.index[n.cteKey(t.Name.Name)]; ok && i < c.visible {
			return true
		}
	}
	return false
}

func (n *needFinder) add(need plan.Need) {
	if semantics.IsSystemSchema(need.Keyspace) {
		if need.Object != (grant.Object{Keyspace: "mysql", Table: "user"}) {
			return
		}
		need.AnyOf = grant.CreateUser // the gateway provides this table
	}
	if n.seen == nil {
		n.seen = map[plan.Need]bool{}
	}
	if !n.seen[need] && need.Object != (grant.Object{}) {
		n.seen[need], n.list = true, append(n.list, need)
	}
}

func (n *needFinder) resolve(t parse.TableName) plan.Need {
	o := grant.Object{Keyspace: cmp.Or(t.Schema.Name, n.env.Keyspace), Table: t.Name.Name}
	need := plan.Need{Object: o, Inferred: o.Keyspace == ""}
	if (n.routed || need.Inferred) && !semantics.IsSystemSchema(o.Keyspace) {
		if to, err := n.env.FindTable(o.Keyspace, o.Table); err == nil {
			need.Object = grant.Object{Keyspace: to.Keyspace.Name, Table: to.Name}
		}
		if need.Object != o && !need.Inferred {
			need.Alias = o
		}
	}
	return need
}

func (n *needFinder) table(t parse.TableName, anyOf grant.Privilege) {
	if t.Name.Name == "" {
		return
	}
	need := n.resolve(t)
	need.AnyOf = anyOf
	n.add(need)
	if def := n.env.Catalog.Table(need.Keyspace, need.Table); n.explaining && def != nil && def.View != nil {
		need.AnyOf = grant.ShowView
		n.add(need)
	}
}

func (n *needFinder) tableIf(condition bool, t parse.TableName, anyOf grant.Privilege) {
	if condition {
		n.table(t, anyOf)
	}
}

func (n *needFinder) keyspace(name string, anyOf grant.Privilege) {
	n.add(plan.Need{Object: grant.Object{Keyspace: cmp.Or(name, n.env.Keyspace)}, AnyOf: anyOf})
}

// walk visits a statement, with a new scope for each statement nested in it.
func (n *needFinder) walk(stmt parse.Statement, sc needScope) {
	var with *parse.With
	switch x := stmt.(type) {
	case parse.Query:
		clauses := semantics.ClausesOf(x)
		with, sc.lock = clauses.With, cmp.Or(clauses.Lock, sc.lock)
	case *parse.UpdateStmt:
		with = x.With
	case *parse.DeleteStmt:
		with = x.With
	}
	if with != nil {
		index := map[string]int{}
		for i, c := range slices.Backward(with.CTEs) {
			index[n.cteKey(c.Name.Name)] = i
		}
		for i, c := range with.CTEs {
			if with.Recursive && n.env.Mode.MariaDB {
				i = len(with.CTEs)
			} else if with.Recursive {
				i++
			}
			n.walk(c.Query, needScope{ctes: &cteScope{index, i, sc.ctes}})
		}
		sc.ctes = &cteScope{index, len(with.CTEs), sc.ctes}
	}
	n.statement(stmt, sc)
	parse.Walk(stmt, func(node parse.Node) bool {
		switch x := node.(type) {
		case parse.Statement:
			if x != stmt && (with == nil || x.Range().Start >= with.End) {
				inner := sc
				if _, isSelect := stmt.(*parse.SelectStmt); isSelect {
					inner.lock = nil
				}
				n.walk(x, inner)
			}
			return x == stmt
		case *parse.TableRef:
			if x != n.writeOnly {
				n.read(x, sc)
			}
		case *parse.FuncCall:
			if x.Schema.Name != "" {
				n.keyspace(x.Schema.Name, 0)
			}
			if x.Name == "NEXT VALUE FOR" && len(x.Args) == 1 {
				if c, ok := x.Args[0].(*parse.ColumnRef); ok {
					n.table(parse.TableName{Schema: c.Table.Name, Name: c.Name}, grant.Insert)
				}
			}
		}
		return true
	})
}

func (n *needFinder) read(ref *parse.TableRef, sc needScope) {
	if n.isCTE(ref.Table, sc) {
		return
	}
	n.table(ref.Table, grant.Select)
	n.tableIf(sc.lock != nil && slices.ContainsFunc(sc.lock.Parts, func(p parse.LockPart) bool {
		return len(sc.lock.Parts) > maxMatched || p.Strength == "FOR UPDATE" &&
			(len(p.Of) == 0 || len(p.Of) > maxMatched || slices.ContainsFunc(p.Of, refersTo(ref)))
	}), ref.Table, grant.Update|grant.Delete|grant.LockTables)
}

func refersTo(ref *parse.TableRef) func(parse.TableName) bool {
	return func(t parse.TableName) bool {
		return t.Name.Name == cmp.Or(ref.Alias.Name, ref.Table.Name.Name) &&
			(t.Schema.Name == "" || ref.Table.Schema.Name == "" || t.Schema.Name == ref.Table.Schema.Name)
	}
}

// statement adds the needs of a statement's own targets.
func (n *needFinder) statement(stmt parse.Statement, sc needScope) {
	switch x := stmt.(type) {
	case *parse.TableStmt:
		n.read(&parse.TableRef{Table: x.Table}, sc)
	case *parse.InsertStmt:
		n.table(x.Table, grant.Insert)
		n.tableIf(x.Replace, x.Table, grant.Delete)
		n.tableIf(len(x.OnDuplicate) > 0, x.Table, grant.Update)
		n.tableIf(len(x.Returning) > 0, x.Table, grant.Select)
	case *parse.LoadDataStmt:
		n.table(x.Table, grant.Insert)
		n.tableIf(x.Duplicate == "REPLACE", x.Table, grant.Delete)
	case *parse.UpdateStmt:
		n.targets(x, x.Tables, sc, len(x.Set), grant.Update, func(ref *parse.TableRef) bool {
			t := n.resolve(ref.Table)
			return slices.ContainsFunc(x.Set, func(a parse.Assignment) bool {
				return refersTo(ref)(a.Column.Table) || a.Column.Table.Name.Name == "" &&
					n.env.Catalog.Table(t.Keyspace, t.Table).Column(a.Column.Name.Name) != nil
			})
		})
	case *parse.DeleteStmt:
		n.targets(x, x.From, sc, 0, grant.Delete, func(ref *parse.TableRef) bool {
			return slices.ContainsFunc(x.Targets, refersTo(ref))
		})
	case *parse.LockTablesStmt:
		n.routed = false
		for _, t := range x.Tables {
			n.keyspace(t.Schema.Name, grant.LockTables)
			n.table(t, grant.Select)
		}
	case *parse.DDLStmt:
		n.ddl(x)
	case *parse.CallStmt:
		n.keyspace(x.Name.Schema.Name, 0)
	case *parse.ShowStmt:
		if name := cmp.Or(x.DB.Name, x.Table.Schema.Name); name != "" {
			n.keyspace(name, 0)
		} else if n.env.Keyspace == "" {
			n.table(x.Table, 0)
		}
	case *parse.ExplainStmt:
		n.table(x.Table, 0)
		n.explaining = true
		if x.Schema.Name != "" {
			n.keyspace(x.Schema.Name, 0)
		}
	case *parse.OtherStmt:
		for _, t := range x.Tables {
			n.table(t, grant.Select)
		}
	}
}

// targets handles the tables that an UPDATE or DELETE changes. assigned is the number of column
// references that are only assigned to.
func (n *needFinder) targets(
	stmt parse.Statement, from []parse.TableExpr, sc needScope, assigned int, p grant.Privilege,
	changes func(*parse.TableRef) bool,
) {
	var refs []*parse.TableRef
	for _, t := range from {
		parse.Walk(t, func(node parse.Node) bool {
			if ref, ok := node.(*parse.TableRef); ok && !n.isCTE(ref.Table, sc) {
				refs = append(refs, ref)
			}
			_, isTable := node.(parse.TableExpr)
			return isTable
		})
	}
	for _, ref := range refs {
		n.tableIf(len(refs) == 1 || len(refs) > maxMatched || changes(ref), ref.Table, p)
	}
	columns := 0
	parse.Walk(stmt, func(node parse.Node) bool {
		if _, ok := node.(*parse.ColumnRef); ok {
			columns++
		}
		_, subquery := node.(parse.Query) // the server checks its outer references
		return !subquery
	})
	if len(refs) == 1 && columns == assigned {
		n.writeOnly = refs[0]
	}
}

func (n *needFinder) ddl(x *parse.DDLStmt) {
	n.routed = false
	var p grant.Privilege
	switch {
	case x.Object == "DATABASE":
		for _, t := range x.Tables {
			n.keyspace(t.Name.Name, grant.Named(x.Verb))
		}
		return
	case x.Temporary:
		for _, t := range x.Tables {
			n.keyspace(t.Schema.Name, grant.CreateTemporaryTables)
		}
	case x.Object == "INDEX", x.Object == "TRIGGER":
		p = grant.Named(x.Object)
	case x.Object == "VIEW" && x.Query != nil:
		p = grant.CreateView
	case x.Verb == "TRUNCATE":
		p = grant.Drop
	case x.Verb == "RENAME":
		p = grant.Alter
	default:
		p = cmp.Or(grant.Named(x.Verb), grant.Select) // table maintenance reads
	}
	for i, t := range x.Tables {
		if p == grant.Alter && i%2 == 1 { // the new name
			n.table(t, grant.Create)
		} else {
			n.table(t, p)
		}
		n.tableIf(p == grant.Create && x.Query != nil, t, grant.Insert)
	}
	n.table(x.Like, grant.Select)
	switch {
	case x.Object == "EVENT":
		n.keyspace(x.Name.Schema.Name, grant.Event)
	case x.Verb == "CREATE" && (x.Object == "FUNCTION" || x.Object == "PROCEDURE"):
		n.keyspace(x.Name.Schema.Name, grant.CreateRoutine)
	case x.Name.Name.Name != "":
		n.keyspace(x.Name.Schema.Name, 0)
	}
}

// Require sets p.Needs to the needs of its statement and those that only the plan shows. A plan
// that gathers or routes rows uses the tables of a view itself, without the rights of the view's
// definer. The grants on the source of a reference table cover its copies.
func Require(p *plan.Plan, named []plan.Need) {
	p.Needs = named
	copies := map[string]bool{}
	forEachTarget(p, func(t *vschema.Table, privilege grant.Privilege) {
		for _, c := range plan.Copies(t) {
			copies[c.String()] = true
		}
		t = cmp.Or(t.Source, t)
		o := grant.Object{Keyspace: t.Keyspace.Name, Table: t.Name}
		if !slices.ContainsFunc(named, func(n plan.Need) bool { return n.Object == o && n.AnyOf == privilege }) {
			p.Needs = append(p.Needs, plan.Need{Object: o, AnyOf: privilege})
		}
	})
	covered, reads := p.Needs, gathers(p.Root)
	for _, qualified := range p.Tables {
		var need plan.Need
		need.Keyspace, need.Table, _ = strings.Cut(qualified, ".")
		if copies[qualified] || slices.ContainsFunc(covered, func(n plan.Need) bool { return n.Object == need.Object }) {
			continue
		}
		if reads && need.Table != "information_schema" {
			need.AnyOf = grant.Select
		}
		p.Needs = append(p.Needs, need)
	}
}

// forEachTarget calls f for the tables that the gateway changes with statements of its own.
func forEachTarget(p *plan.Plan, f func(*vschema.Table, grant.Privilege)) {
	switch op := p.Root.(type) {
	case *plan.NextValue:
		f(op.Sequence, grant.Insert)
	case *plan.Insert:
		f(op.Table, grant.Insert)
		if op.Replace {
			f(op.Table, grant.Delete)
		} else if op.Upsert != nil {
			f(op.Table, grant.Update)
		}
	case *plan.Modify:
		for _, t := range op.Targets {
			if op.Delete {
				f(t.Table, grant.Delete)
			} else {
				f(t.Table, grant.Update)
			}
		}
	case *plan.Broadcast:
		for _, n := range p.Needs {
			if k := p.Env.VSchema.Keyspace(n.Keyspace); k != nil && op.Then != nil && k.Table(n.Table) != nil {
				f(k.Table(n.Table), grant.Drop)
			}
		}
	}
}

// gathers reports whether an operator or one of its inputs may gather rows.
func gathers(o plan.Op) bool {
	if profile, ok := o.(*plan.Profile); ok {
		o = profile.Plan.Root
	}
	return o != nil && (plan.AsGather(o) != nil || slices.ContainsFunc(o.Inputs(), gathers))
}

// hidden reports whether the user must not learn of a keyspace. A plan that depends on that is not
// shared.
func (b *builder) hidden(keyspace string) bool {
	hidden := slices.Contains(b.env.Hidden, keyspace)
	b.root().private = b.root().private || hidden
	return hidden
}

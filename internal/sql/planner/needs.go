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
	n := &needFinder{env: (&builder{env: env}).names(), routed: env.ForcedShard == "", root: stmt}
	n.walk(stmt, needScope{})
	return n.list
}

// maxMatched limits the lists of tables that are matched with each other. No server joins as many,
// so in a longer list every table counts as a match.
const maxMatched = 64

// needFinder collects privileges from the syntax tree. It does not use the binder, which fails for
// a missing table and would thereby reveal that the table does not exist.
type needFinder struct {
	env        semantics.Env
	root       parse.Statement
	routed     bool // routing rules apply
	explaining bool // the statement is inside an EXPLAIN
	list       []plan.Need
	seen       map[plan.Need]bool
	writeOnly  *parse.TableRef // the target of an UPDATE or DELETE that reads no column
}

// needScope is what a statement inherits from those around it.
type needScope struct {
	ctes *cteScope
	lock *parse.LockClause
}

// cteScope is one WITH clause.
type cteScope struct {
	index   map[string]int // position of each definition, by cteKey
	visible int            // how many of the definitions are in scope
	outer   *cteScope
}

func (n *needFinder) cteKey(name string) string {
	if n.env.Mode.MariaDB { // it ignores the case of these names
		return strings.ToLower(name)
	}
	return name
}

// isCTE reports whether a name refers to a WITH query, which hides the table of that name.
func (n *needFinder) isCTE(t parse.TableName, scope needScope) bool {
	if t.Schema.Name != "" {
		return false
	}
	// A definition that is not visible yet does not hide an outer one, or the table.
	for with := scope.ctes; with != nil; with = with.outer {
		if i, ok := with.index[n.cteKey(t.Name.Name)]; ok && i < with.visible {
			return true
		}
	}
	return false
}

// add records a need once.
func (n *needFinder) add(need plan.Need) {
	// The servers check access to their own schemas. Only mysql.user comes from the gateway.
	if semantics.IsSystemSchema(need.Database) {
		if need.Object != (grant.Object{Database: "mysql", Table: "user"}) {
			return
		}
		need.AnyOf = grant.CreateUser
	}
	// Without any database there is no object to check, and planning fails anyway.
	if n.seen[need] || need.Object == (grant.Object{}) {
		return
	}
	if n.seen == nil {
		n.seen = map[plan.Need]bool{}
	}
	n.seen[need] = true
	n.list = append(n.list, need)
}

// resolve returns the object that a name leads to, without a privilege.
func (n *needFinder) resolve(t parse.TableName) plan.Need {
	named := grant.Object{Database: cmp.Or(t.Schema.Name, n.env.Database), Table: t.Name.Name}
	need := plan.Need{Object: named}
	if !n.routed || semantics.IsSystemSchema(named.Database) {
		return need
	}
	// An unknown table keeps its name, so that it is denied like one that exists.
	if to, err := n.env.FindTable(named.Database, named.Table); err == nil {
		need.Object = grant.Object{Database: to.Database.Name, Table: to.Name}
	}
	// A user keeps access to a table that has moved to another database.
	if need.Object != named {
		need.Alias = named
	}
	return need
}

// table adds a need for any of the privileges on t, which may be empty.
func (n *needFinder) table(t parse.TableName, anyOf grant.Privilege) { n.columns(t, anyOf, nil) }

// columns is like table, but privileges on columns count unless decisive is nil.
func (n *needFinder) columns(t parse.TableName, anyOf grant.Privilege, decisive columnFinder) {
	if t.Name.Name == "" {
		return
	}
	need := n.resolve(t)
	need.AnyOf = anyOf
	def := n.env.Catalog.Table(need.Database, need.Table)
	n.add(withColumns(need, def, decisive))
	// A plan shows the definition of a view.
	if n.explaining && def != nil && def.View != nil {
		need.AnyOf = grant.ShowView
		n.add(need)
	}
}

// database adds a need on a whole database. An empty name means the session's.
func (n *needFinder) database(name string, anyOf grant.Privilege) {
	n.add(plan.Need{Object: grant.Object{Database: cmp.Or(name, n.env.Database)}, AnyOf: anyOf})
}

// walk visits a statement, with a new scope for each statement nested in it.
func (n *needFinder) walk(stmt parse.Statement, scope needScope) {
	var with *parse.With
	switch x := stmt.(type) {
	case parse.Query:
		clauses := semantics.ClausesOf(x)
		with = clauses.With
		scope.lock = cmp.Or(clauses.Lock, scope.lock)
	case *parse.UpdateStmt:
		with = x.With
	case *parse.DeleteStmt:
		with = x.With
	}
	if with != nil {
		scope.ctes = n.walkWith(with, scope.ctes)
	}
	n.statement(stmt, scope)

	parse.Walk(stmt, func(node parse.Node) bool {
		switch x := node.(type) {
		case parse.Statement:
			if x == stmt {
				return true
			}
			if with != nil && x.Range().Start < with.End { // visited above
				return false
			}
			// A locking clause reaches into parentheses and UNION arms, but not into subqueries.
			inner := scope
			if _, isSelect := stmt.(*parse.SelectStmt); isSelect {
				inner.lock = nil
			}
			n.walk(x, inner)
			return false
		case *parse.TableRef:
			// Every other table is read, including the targets of a join.
			if x != n.writeOnly {
				n.read(x, scope)
			}
		case *parse.FuncCall:
			if sequence, ok := sequenceName(x); ok {
				n.table(sequence, grant.Insert)
			} else if qualifier, _ := objectQualifier(x, n.env.Mode); qualifier != "" {
				n.database(qualifier, 0) // the server checks the privilege on the object
			}
		}
		return true
	})
}

// walkWith visits the definitions of a WITH clause, and returns the scope of its statement.
func (n *needFinder) walkWith(with *parse.With, outer *cteScope) *cteScope {
	index := map[string]int{}
	for i, cte := range slices.Backward(with.CTEs) { // the first of two equal names wins
		index[n.cteKey(cte.Name.Name)] = i
	}
	for i, cte := range with.CTEs {
		// In WITH t AS (SELECT * FROM t), the inner t is the real table and needs a privilege.
		visible := i
		if with.Recursive && n.env.Mode.MariaDB { // it also allows references to later definitions
			visible = len(with.CTEs)
		} else if with.Recursive {
			visible = i + 1
		}
		n.walk(cte.Query, needScope{ctes: &cteScope{index, visible, outer}})
	}
	return &cteScope{index, len(with.CTEs), outer}
}

// read adds the needs of a table in FROM.
func (n *needFinder) read(ref *parse.TableRef, scope needScope) {
	if n.isCTE(ref.Table, scope) {
		return
	}
	n.columns(ref.Table, grant.Select, n.searchedKeys(ref))
	// Exclusive locks block other users, so a server grants them only to those who may write.
	if scope.lock != nil && locksExclusively(scope.lock, ref) {
		n.table(ref.Table, grant.Update|grant.Delete|grant.LockTables)
	}
}

// locksExclusively reports whether FOR UPDATE may apply to ref; see maxMatched.
func locksExclusively(lock *parse.LockClause, ref *parse.TableRef) bool {
	if len(lock.Parts) > maxMatched {
		return true
	}
	return slices.ContainsFunc(lock.Parts, func(part parse.LockPart) bool {
		// FOR UPDATE without OF locks every table of the block.
		coversAll := len(part.Of) == 0 || len(part.Of) > maxMatched
		return part.Strength == "FOR UPDATE" && (coversAll || slices.ContainsFunc(part.Of, refersTo(ref)))
	})
}

// refersTo returns a test for the names that may denote ref.
func refersTo(ref *parse.TableRef) func(parse.TableName) bool {
	return func(t parse.TableName) bool {
		bothQualified := t.Schema.Name != "" && ref.Table.Schema.Name != ""
		if bothQualified && t.Schema.Name != ref.Table.Schema.Name {
			return false
		}
		return t.Name.Name == cmp.Or(ref.Alias.Name, ref.Table.Name.Name)
	}
}

// statement adds the needs of a statement's own targets.
func (n *needFinder) statement(stmt parse.Statement, scope needScope) {
	switch x := stmt.(type) {
	case *parse.TableStmt:
		n.read(&parse.TableRef{Table: x.Table}, scope)
	case *parse.InsertStmt:
		n.columns(x.Table, grant.Insert, insertedColumns(x))
		if x.Replace {
			n.table(x.Table, grant.Delete)
		}
		if len(x.OnDuplicate) > 0 {
			n.columns(x.Table, grant.Update, assignedColumns(x.OnDuplicate, nil))
		}
		if len(x.Returning) > 0 {
			n.table(x.Table, grant.Select)
		}
	case *parse.LoadDataStmt:
		n.columns(x.Table, grant.Insert, loadedColumns(x))
		if x.Duplicate == "REPLACE" {
			n.table(x.Table, grant.Delete)
		}
	case *parse.UpdateStmt:
		n.targets(x, x.Tables, scope, len(x.Set), grant.Update, func(ref *parse.TableRef) bool {
			table := n.resolve(ref.Table)
			def := n.env.Catalog.Table(table.Database, table.Table)
			return slices.ContainsFunc(x.Set, func(set parse.Assignment) bool {
				if set.Column.Table.Name.Name == "" { // it may belong to any table that has the column
					return def.Column(set.Column.Name.Name) != nil
				}
				return refersTo(ref)(set.Column.Table)
			})
		})
	case *parse.DeleteStmt:
		n.targets(x, x.From, scope, 0, grant.Delete, func(ref *parse.TableRef) bool {
			return slices.ContainsFunc(x.Targets, refersTo(ref))
		})
	case *parse.LockTablesStmt:
		n.routed = false // it locks the tables that it names
		for _, t := range x.Tables {
			n.database(t.Schema.Name, grant.LockTables)
			n.table(t, grant.Select)
		}
	case *parse.DDLStmt:
		n.ddl(x)
	// For the following, the server checks the privilege. The user must only see the database.
	case *parse.CallStmt:
		n.database(x.Name.Schema.Name, 0)
	case *parse.ShowStmt:
		if name := cmp.Or(x.DB.Name, x.Table.Schema.Name); name != "" {
			n.database(name, 0)
		} else if n.env.Database == "" { // see checkDefaultDatabase
			n.table(x.Table, 0)
		}
	case *parse.ExplainStmt:
		n.table(x.Table, 0)
		n.explaining = true
		if x.Schema.Name != "" {
			n.database(x.Schema.Name, 0)
		}
	case *parse.OtherStmt:
		for _, t := range x.Tables {
			n.table(t, grant.Select)
		}
	}
}

// targets adds privilege for the tables in from that an UPDATE or DELETE changes. assigned is the
// number of column references that are only assigned to.
func (n *needFinder) targets(
	stmt parse.Statement, from []parse.TableExpr, scope needScope, assigned int, privilege grant.Privilege,
	changes func(*parse.TableRef) bool,
) {
	var tables []*parse.TableRef
	for _, t := range from {
		parse.Walk(t, func(node parse.Node) bool {
			if ref, ok := node.(*parse.TableRef); ok && !n.isCTE(ref.Table, scope) {
				tables = append(tables, ref)
			}
			_, isTable := node.(parse.TableExpr) // a table in a subquery cannot be a target
			return isTable
		})
	}
	for _, ref := range tables {
		if len(tables) == 1 || len(tables) > maxMatched || changes(ref) {
			var assigned columnFinder
			if update, isUpdate := stmt.(*parse.UpdateStmt); isUpdate {
				assigned = assignedColumns(update.Set, ref)
			}
			n.columns(ref.Table, privilege, assigned)
		}
	}
	// UPDATE t SET a = 1 reads no column, and so needs no SELECT.
	columns := 0
	parse.Walk(stmt, func(node parse.Node) bool {
		if _, ok := node.(*parse.ColumnRef); ok {
			columns++
		}
		_, isSubquery := node.(parse.Query) // the server checks its outer references
		return !isSubquery
	})
	if len(tables) == 1 && columns == assigned {
		n.writeOnly = tables[0]
	}
}

// ddl adds the needs of a schema change or of table maintenance.
func (n *needFinder) ddl(x *parse.DDLStmt) {
	n.routed = false              // DDL changes the tables that it names
	var privilege grant.Privilege // on each of those tables
	switch {
	case x.Object == "DATABASE":
		for _, t := range x.Tables {
			n.database(t.Name.Name, grant.Named(x.Verb))
		}
		if len(x.Tables) == 0 { // ALTER DATABASE without a name
			n.database("", grant.Named(x.Verb))
		}
		if len(x.Tables) == 0 && n.env.Database != "" { // ALTER DATABASE of the session's database
			n.database("", grant.Named(x.Verb))
		}
		return
	case x.Temporary: // its creator may do anything with it
		for _, t := range x.Tables {
			n.database(t.Schema.Name, grant.CreateTemporaryTables)
		}
	case x.Object == "INDEX", x.Object == "TRIGGER":
		privilege = grant.Named(x.Object)
	case x.Object == "VIEW" && x.Query != nil:
		privilege = grant.CreateView
	case x.Verb == "TRUNCATE":
		privilege = grant.Drop
	case x.Verb == "RENAME":
		privilege = grant.Alter
	default:
		// CREATE, ALTER and DROP are privileges themselves. Table maintenance reads.
		privilege = cmp.Or(grant.Named(x.Verb), grant.Select)
	}
	for i, t := range x.Tables {
		// A rename lists old and new names in turn. A table with SHARD BY is never a new one.
		if isNewName := privilege == grant.Alter && i%2 == 1 && i >= len(x.ShardBy); isNewName {
			n.table(t, grant.Create)
		} else {
			n.table(t, privilege)
		}
		if privilege == grant.Create && x.Query != nil {
			n.table(t, grant.Insert)
		}
	}
	n.table(x.Like, grant.Select)
	n.parents(x)
	switch {
	case x.Object == "EVENT":
		n.database(x.Name.Schema.Name, grant.Event)
	case x.Verb == "CREATE" && (x.Object == "FUNCTION" || x.Object == "PROCEDURE"):
		n.database(x.Name.Schema.Name, grant.CreateRoutine)
	case x.Name.Name.Name != "": // the server checks the privileges on an existing routine
		n.database(x.Name.Schema.Name, 0)
	}
}

// parents adds the needs of new foreign keys. No server checks those of a remote key, with which a
// user could probe the values of any table and block its deletes.
func (n *needFinder) parents(x *parse.DDLStmt) {
	privilege := grant.References
	if n.env.Mode.MariaDB { // it also accepts any privilege on the parent's rows
		privilege |= grant.Select | grant.Insert | grant.Update | grant.Delete
	}
	// MySQL before 9.0 ignores REFERENCES in a column's definition. The version 0 is unknown.
	version := n.env.Mode.Version
	ignoresImplicitKeys := !n.env.Mode.MariaDB && version > 0 && version < 90000
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		parent := key.Parent
		parent.Schema.Name = cmp.Or(parent.Schema.Name, x.Tables[0].Schema.Name)
		if len(key.Columns) == 0 && ignoresImplicitKeys {
			n.table(parent, grant.TableLevel)
		} else {
			n.table(parent, privilege)
		}
	}
}

// Require sets p.Needs to the needs of its statement and those that only the plan shows. A plan
// that gathers or routes rows uses the tables of a view itself, without the rights of the view's
// definer. The grants on the source of a reference table cover its copies.
func Require(p *plan.Plan, named []plan.Need) {
	p.Needs = named
	isCopy := map[string]bool{}
	// Through a view or a copy, the gateway may change a table that the statement does not name.
	forEachTarget(p, func(t *vschema.Table, privilege grant.Privilege) {
		for _, table := range plan.Copies(t) {
			isCopy[table.String()] = true
		}
		t = cmp.Or(t.Source, t)
		object := grant.Object{Database: t.Database.Name, Table: t.Name}
		if !slices.ContainsFunc(named, func(n plan.Need) bool { return n.Object == object && n.AnyOf == privilege }) {
			p.Needs = append(p.Needs, plan.Need{Object: object, AnyOf: privilege, IsOfSteps: true})
		}
	})
	// The remaining tables are inside views. If a server evaluates the view, the definer's rights
	// apply, and the user need only see the database.
	covered := p.Needs
	readsViewTables := gathers(p.Root)
	for _, qualified := range p.OwnTables() {
		need := plan.Need{IsOfSteps: true}
		need.Database, need.Table, _ = strings.Cut(qualified, ".")
		isCovered := slices.ContainsFunc(covered, func(n plan.Need) bool { return n.Object == need.Object })
		if isCovered || isCopy[qualified] {
			continue
		}
		if readsViewTables && need.Table != "information_schema" {
			need.AnyOf = grant.Select
		}
		// Without a privilege, the need only requires seeing the database.
		p.Needs = append(p.Needs, need)
	}
}

// forEachTarget calls f for the tables that the gateway changes with statements of its own.
func forEachTarget(p *plan.Plan, f func(*vschema.Table, grant.Privilege)) {
	switch op := p.Root.(type) {
	case *plan.NextValue:
		// MariaDB requires the same for its own sequences.
		f(op.Sequence, grant.Insert)
	case *plan.Insert:
		f(op.Table, grant.Insert)
		if op.Replace {
			f(op.Table, grant.Delete)
		} else if op.Upsert != nil {
			f(op.Table, grant.Update)
		}
	case *plan.Modify:
		privilege := grant.Update
		if op.Delete {
			privilege = grant.Delete
		}
		for _, target := range op.Targets {
			f(target.Table, privilege)
		}
	case *plan.Broadcast:
		// Plain DDL changes only the tables that it names.
		if op.Then == nil {
			return
		}
		// TRUNCATE of a copy also empties the source of the named table.
		for _, need := range p.Needs {
			if db := p.Env.VSchema.Database(need.Database); db != nil && db.Table(need.Table) != nil {
				f(db.Table(need.Table), grant.Drop)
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

// hidden reports whether the user must not learn of a database. A plan that depends on that is not
// shared.
func (b *builder) hidden(database string) bool {
	hidden := b.env.Visible != nil && !b.env.Visible(database)
	b.root().private = b.root().private || hidden
	return hidden
}

package stored

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The code of several users shares one session and its connections. This file keeps each user's
// values from the others. See docs/design/privileges.md.

// separateUsers must be called before the code of another user than the current one runs, and leave
// after it. Neither user then finds the other's hidden variables. Their names are not enough for
// that, because MariaDB lists the variables of a connection, and an optimizer trace shows them.
func (r *Runner) separateUsers() (leave func()) {
	outer, restore := r.hidden, r.vars.Withdraw(hiddenPrefix)
	r.hidden = nil
	r.clearSent()
	r.userChanges++
	return func() {
		r.userChanges--
		r.clearSent()
		restore()
		r.hidden = outer
	}
}

// clearSent removes the values of hidden variables from the connections. A later step that names
// one sends it again.
func (r *Runner) clearSent() {
	if len(r.sentHidden) > 0 {
		r.back.ClearVariables(slices.Sorted(maps.Keys(r.sentHidden)))
		clear(r.sentHidden)
	}
}

// mayFillTemporary reports whether p, which may be nil, can create or write a temporary table.
func (r *Runner) mayFillTemporary(p *plan.Plan) bool {
	if p == nil {
		return false
	}
	creates := p.Uses&props.CreatesTempTable != 0 || p.Effects != nil && p.Effects.TempTables
	mayWrite := (p.Writes() || p.CallsWriter) && !p.AvoidsTemporary
	return creates || mayWrite && r.back.Tx.HasCreatedTemporary()
}

// mayLeaveSecrets reports whether err has ended another user's code before it could drop a
// temporary table with rows that the caller may not read. One server would have gone on, or run a
// handler, and the caller can provoke a refusal. KILL skips the DROP on one server too.
func (r *Runner) mayLeaveSecrets(err error) bool {
	isGatewaysFailure := err != nil && isFatal(err) && r.back.Interrupted() == nil
	return isGatewaysFailure && r.hasDefinersTable && r.back.HasReadSecrets()
}

// hasPublicText reports whether a statement is known to get no value that only a definer may read.
// The gateway does not track where user variables and dynamic SQL come from.
func (r *Runner) hasPublicText(s *program.SQL, env environment) bool {
	hasUnknownValue := contains(s.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.PrepareStmt, *parse.ExecuteStmt:
			return true
		case *parse.Variable:
			return !x.System
		}
		return false
	})
	if hasUnknownValue || env.isPublic == nil {
		return false
	}
	return !slices.ContainsFunc(s.Refs, func(ref program.Ref) bool { return !env.isPublic(ref.Variable) })
}

// GuardHidden must precede a statement for which a server runs stored code that could use hidden
// variables, because that code may be another user's. It fails if any of them is still needed.
func (r *Runner) GuardHidden() error {
	if len(r.hidden) > 0 {
		return refuse("this use of a routine or trigger that has dynamic SQL, XPath or USER_VARIABLES")
	}
	r.clearSent()
	return nil
}

// checkViewDefiner makes the checks that a server omits once the query of a view is a part of the
// reader's statement. tree has the names that clients use.
func (r *Runner) checkViewDefiner(database string, view *catalog.Table, tree parse.Node) error {
	if view.View.Invoker {
		return nil
	}
	definer, err := r.definer(view.View.Definer)
	if err != nil || definer.Name == r.session.User().Name {
		return err
	}
	dependsOnUser, isAllowed := false, true
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			dependsOnUser = dependsOnUser || x.Name == "CURRENT_USER" || x.Name == "CURRENT_ROLE"
			db := r.back.Route.Snapshot().Catalog.Database(x.Schema.Name)
			if def := db.Function(x.Name); def != nil {
				isAllowed = isAllowed && r.checkExecute(&plan.Routine{Database: db, Def: def}, definer) == nil
			}
		case *parse.TableRef:
			in, def := x.Table.Schema.Name, r.tableNamed(x.Table)
			if in == "" { // a WITH query
				break
			}
			isInvokerView := def != nil && def.View != nil && def.View.Invoker
			dependsOnUser = dependsOnUser || isInvokerView || semantics.IsSystemSchema(in)
			isAllowed = isAllowed && definer.Grants.On(in, x.Table.Name.Name).Has(grant.Select)
		}
		return true
	})
	switch {
	case dependsOnUser:
		return refuse("view " + view.Name + " of another definer, whose rows depend on the current user")
	case !isAllowed:
		return raise(errno.InvalidView, "The definer of view '%s.%s' may not use its tables or functions",
			database, view.Name)
	}
	return nil
}

// checkDefinerWrites is checkViewDefiner for the table that a write changes through a view.
// Otherwise a user who may only read a table could have others write it unawares.
func (r *Runner) checkDefinerWrites(view *plan.InterpretTarget, m *viewMerger) error {
	if view.Def.View.Invoker {
		return nil
	}
	definer, err := r.definer(view.Def.View.Definer)
	if err != nil {
		return err
	}
	table := m.writtenTable()
	granted := definer.Grants.On(table.Schema, table.Ref.Table.Name.Name)
	allows := map[string]bool{
		"INSERT": granted.Has(grant.Insert), "UPDATE": granted.Has(grant.Update), "DELETE": granted.Has(grant.Delete),
	}
	for _, event := range eventsOf(m.write.Root.Node) {
		if !allows[event] {
			return raise(errno.InvalidView, "The definer of view '%s.%s' lacks the %s privilege on its table",
				view.Database.Name, view.Def.Name, event)
		}
	}
	return nil
}

// checkViewNotHidden refuses a view if a temporary table has the name of one of its tables. A view
// ignores temporary tables, but the statement into which the gateway puts its query would not.
func (r *Runner) checkViewNotHidden(view *catalog.Table, query parse.Node) (err error) {
	parse.Walk(query, func(n parse.Node) bool {
		if x, ok := n.(*parse.TableRef); ok && err == nil {
			var isHidden bool
			if isHidden, err = r.back.HasTemporary(x.Table.Schema.Name, x.Table.Name.Name); isHidden {
				err = refuse("view " + view.Name + " while a temporary table hides one of its tables")
			}
		}
		return err == nil
	})
	return err
}

// checkNotHidden refuses a write if its last step may have used a temporary table that a server's
// stored code has created. The triggers would fire for rows that the caller has made up. One check
// before the write would not do, because a function in its values can create the table.
func (w *writer) checkNotHidden() error {
	if len(w.triggers) == 0 {
		return nil
	}
	isHidden, err := w.back.HasTemporary(w.target.Database.Name, w.def.Name)
	if isHidden {
		return refuse("a write to table " + w.def.Name + " while a temporary table of stored code hides it")
	}
	return err
}

// checkSelected must follow a query that has columns of the table from offset on, with the given
// types. Numbers and times go into a trigger's statements unescaped, so a string in their place
// would run as SQL with the definer's privileges.
func (w *writer) checkSelected(rows *rowSet, offset int, types []*catalog.Type) error {
	if err := w.checkNotHidden(); err != nil {
		return err
	}
	isUnescaped := func(t *catalog.Type) bool { return takesNumber(t) || isTemporal(t) }
	for i, declared := range types {
		actual := rows.sources[offset+i].typ
		losesJSON := declared.Kind == value.KindJSON && actual.Kind != value.KindJSON
		differs := losesJSON || isUnescaped(declared) && !isUnescaped(actual)
		if differs && rows.count() > 0 {
			return raise(errno.TableDefinitionChanged, "Table definition has changed, please retry transaction")
		}
	}
	return nil
}

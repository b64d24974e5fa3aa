package stored

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

func savepointAt(depth int) string { return "pelorus_code" + strconv.Itoa(depth) }

// noVariables is the program.Lookup of a client's statement.
func noVariables(*parse.ColumnRef) *program.Variable { return nil }

// begin checks that the user may call a routine, and returns a frame for it.
func (r *Runner) begin(routine *plan.Routine, arguments int) (*frame, error) {
	def, name := routine.Def, routine.Database.Name+"."+routine.Def.Name
	if err := r.checkExecute(routine, r.session.User()); err != nil {
		return nil, err
	}
	if !def.Invoker {
		definer, err := r.definer(def.Definer)
		if err != nil {
			return nil, err
		}
		if err := r.checkExecute(routine, definer); err != nil {
			return nil, err
		}
	}
	if arguments != len(def.Params) {
		return nil, raise(errno.ArgumentCount, "Incorrect number of arguments for %s %s; expected %d, got %d",
			def.Kind, name, len(def.Params), arguments)
	}
	dialect, err := r.vars.Dialect()
	if err != nil {
		return nil, err
	}
	// The catalog may have been reloaded since the outer call.
	levels := 0
	for _, running := range r.running {
		if running.identity == any(def.Kind+" "+name) {
			levels++
		}
	}
	switch {
	case levels > 0 && def.Kind == catalog.Function:
		return nil, raise(errno.RecursiveFunction, "Recursive stored functions and triggers are not allowed.")
	case levels > dialect.MaxRecursion:
		return nil, raise(errno.RecursionLimit,
			"Recursive limit %d (as set by the max_sp_recursion_depth variable) was exceeded for routine %s",
			dialect.MaxRecursion, def.Name)
	case len(r.running) >= maxDepth:
		return nil, errcode.New(errcode.StatementLimit, "levels of stored code", maxDepth)
	}
	p, err := r.programOf(def, func() (*program.Program, error) { return program.OfRoutine(routine.Database, def) })
	if err != nil {
		return nil, err
	}
	return r.newFrame(p, routine.Database), nil
}

func (r *Runner) checkExecute(routine *plan.Routine, user *users.Account) error {
	privileges := user.Grants.OnObject(grant.OnRoutine(routine.Def.Kind, routine.Database.Name, routine.Def.Name))
	if privileges.Has(grant.Execute) {
		return nil
	}
	// MySQL gives the creator of a routine the right to call it.
	if definer, _ := r.definer(routine.Def.Definer); !r.mariaDB && definer != nil && definer.Name == user.Name {
		if privileges.Has(grant.CreateRoutine) {
			return nil
		}
	}
	return raise(errno.RoutineAccessDenied, "execute command denied to user %s for routine '%s.%s'",
		user.Name.SQL(), routine.Database.Name, routine.Def.Name)
}

// runRoutine runs the body of a routine whose parameters are set, and leaves its last warnings in
// r.raised.
func (f *frame) runRoutine(routine *plan.Routine) error {
	def := routine.Def
	c := code{
		identity: def.Kind + " " + routine.Database.Name + "." + def.Name, database: routine.Database.Name,
		program: f.program, sqlMode: def.SQLMode, charsets: def.Charsets,
		kind: strings.ToLower(def.Kind), name: def.Name, routine: def,
		isRegistered: def.Kind == catalog.Event, // the gateway has checked that before the definer's login
	}
	if !def.Invoker {
		c.definer = def.Definer
	}
	raised, last := f.raised, f.session.Last()
	if !f.mariaDB { // there, a procedure can read the condition for which a handler has called it
		last.Warnings = nil
		f.session.SetLast(last)
	}
	err := f.enter(c, f.runBody)
	f.raised = raised
	f.passConditions(def.Name, err)
	return err
}

// callFunction returns the result of a function. used has the tables of the statement that calls
// it.
func (r *Runner) callFunction(function *plan.Routine, arguments []datum, used []string) (datum, error) {
	f, err := r.begin(function, len(arguments))
	if err != nil {
		return datum{}, err
	}
	defer f.release()
	f.returns = destination{name: function.Def.Name, typ: &function.Def.Returns}
	for i, d := range arguments {
		v := f.program.Locals[i]
		d, failure := r.convert(d, destination{name: v.Name, typ: v.Type, ignores: r.ignoresArguments})
		if err := f.assign(v, d, failure); err != nil {
			return datum{}, err
		}
	}
	err = r.partOfStatement("stored function", used, func() error {
		raised := len(r.raised)
		err := f.runRoutine(function)
		for i := raised; err == nil && i < len(r.raised); i++ {
			r.raised[i].IsFromFunction = true
		}
		if err == nil && !f.hasResult {
			return raise(errno.EndedWithoutReturn, "FUNCTION %s ended without RETURN", function.Def.Name)
		}
		return err
	})
	return f.result, err
}

// callStatement runs a CALL that has come through the planner.
func (r *Runner) callStatement(st Statement, procedure *plan.Routine) (wire.OK, error) {
	call := props.Body(st.Tree).(*parse.CallStmt)
	caller := &frame{Runner: r}
	caller.results, _ = st.Sink.(Results)
	if !st.AcceptsResults {
		caller.results = nil
	}
	affected := r.rowsOfCalls
	err := caller.call(program.NewSQL(st.SQL, st.Tree, noVariables), call, procedure, st.Placeholders)
	return r.endOfCall(affected), err
}

// endOfCall returns the last packet of a procedure or compound statement. affected is r.rowsOfCalls
// from before it.
func (r *Runner) endOfCall(affected uint64) wire.OK {
	if r.mariaDB {
		return wire.OK{Affected: r.rowsOfCalls - affected}
	}
	return wire.OK{Affected: uint64(max(r.session.Last().RowCount, 0))}
}

// compound runs a client's compound statement.
func (r *Runner) compound(st Statement, db *catalog.Database) (wire.OK, error) {
	p, err := program.OfBlock(db, string(props.Body(st.Tree).Range().Text(st.SQL)), r.back.Mode)
	if err != nil {
		return wire.OK{}, refuse(err.Error())
	}
	f := r.newFrame(p, nil)
	defer f.release()
	f.results, _ = st.Sink.(Results)
	affected := r.rowsOfCalls
	err = f.runBody()
	r.raised = r.session.Last().Warnings
	return r.endOfCall(affected), err
}

// passesVariable reports whether an argument of a CALL is a variable, which the procedure may
// assign.
func passesVariable(s *program.SQL, call *parse.CallStmt) bool {
	return slices.ContainsFunc(call.Args, func(e parse.Expr) bool { return variableAt(s, e) != nil })
}

// callFrom runs a CALL in stored code that no server could run for it: the procedure may assign the
// code's variables, or must keep to the rules of a function or trigger.
func (f *frame) callFrom(s *program.SQL, call *parse.CallStmt) error {
	name, database := call.Name.Name.Name, f.databaseOf(call.Name)
	if f.database != nil && database == f.database.DBName {
		database = f.database.Name
	}
	// The error must not show whether another tenant has such a procedure.
	if !f.session.User().Grants.Sees(database) {
		return errcode.New(errcode.DatabaseDenied, f.session.User().Name.User, database)
	}
	schemas, err := f.session.Catalog(database)
	if err != nil {
		return err
	}
	db := schemas.Database(database)
	def := db.Procedure(name)
	if def == nil {
		return errcode.New(errcode.NoSuchProcedure, database, name)
	}
	if def.Drift != nil {
		return errcode.New(errcode.SchemaDrift, "procedure "+name, def.Drift.Detail)
	}
	affected := f.rowsOfCalls
	if err := f.call(s, call, &plan.Routine{Database: db, Def: def}, nil); err != nil {
		return err
	}
	last := f.session.Last()
	last.RowCount = int64(f.endOfCall(affected).Affected)
	f.session.SetLast(last)
	return nil
}

// call runs a procedure for the frame that contains the CALL.
func (f *frame) call(s *program.SQL, call *parse.CallStmt, procedure *plan.Routine, marks map[int]Placeholder) error {
	callee, err := f.begin(procedure, len(call.Args))
	if err != nil {
		return err
	}
	defer callee.release()
	name := procedure.Database.Name + "." + procedure.Def.Name
	callee.results = f.results
	switch {
	case !callee.program.ReturnsRows || f.results != nil:
	case f.within != "":
		return raise(errno.ResultSetInFunction, "Not allowed to return a result set from a %s",
			strings.TrimPrefix(f.within, "stored "))
	default:
		return raise(errno.ResultSetNotAllowed, "PROCEDURE %s can't return a result set in the given context", name)
	}
	targets := make([]program.Target, len(call.Args))
	err = f.asOneStatement(s, func() error {
		defer f.back.FixTime()() // each argument is evaluated by a query of its own
		return f.passArguments(s, call, procedure, callee, marks, targets)
	})
	if err != nil {
		return err
	}
	if err := callee.runRoutine(procedure); err != nil {
		return err
	}
	return f.returnParameters(callee, procedure.Def, targets, marks)
}

// passArguments assigns the arguments of a CALL to the parameters of callee. It fills targets with
// the variable that each argument consists of, if any.
func (f *frame) passArguments(
	s *program.SQL, call *parse.CallStmt, procedure *plan.Routine, callee *frame, marks map[int]Placeholder,
	targets []program.Target,
) error {
	name := procedure.Database.Name + "." + procedure.Def.Name
	for i, e := range call.Args {
		param, local := procedure.Def.Params[i], callee.program.Locals[i]
		mark, isMarked := marks[i]
		targets[i] = program.Target{Variable: variableAt(s, e), User: mark.User}
		if user, ok := semantics.Unparen(e).(*parse.Variable); ok && !user.System {
			targets[i].User = user.Name
		}
		isReadOnly := targets[i].Variable != nil && targets[i].Variable.Storage != program.Local && !f.row.mayChange
		if v := targets[i].Variable; v != nil && v.Storage == program.OldRow {
			isReadOnly = true
		}
		isVariable := targets[i] != program.Target{} || isMarked
		if param.Mode != "IN" && (!isVariable || isReadOnly) {
			return raise(errno.ArgumentIsNoVariable, "OUT or INOUT argument %d for routine %s is not a variable "+
				"or NEW pseudo-variable in BEFORE trigger", i+1, name)
		}
		if param.Mode == "OUT" {
			continue
		}
		values, err := f.evaluateParts(s, []parse.Expr{e}, f.environment(), []*catalog.Type{local.Type}, false)
		if err != nil {
			return err
		}
		if err := callee.assign(local, values[0], nil); err != nil {
			return err
		}
	}
	return nil
}

// returnParameters passes on the values of the OUT and INOUT parameters of a procedure that has
// ended.
func (f *frame) returnParameters(
	callee *frame, def *catalog.Routine, targets []program.Target, marks map[int]Placeholder,
) error {
	var items []string
	types := map[int]*catalog.Type{}
	var announce func() func()
	for i, param := range def.Params {
		d := callee.locals[i]
		switch {
		case param.Mode == "IN":
		case targets[i] != program.Target{}:
			d.isField = true // a server copies the parameter's field
			if err := f.assignTarget(targets[i], d); err != nil {
				return err
			}
		default:
			sql, err := f.generalSQL(d)
			if err != nil {
				return err
			}
			types[len(items)], announce = d.typ, marks[i].Announce
			items = append(items, sql+" AS "+value.Ident(param.Name))
		}
	}
	if items == nil || f.results == nil {
		return nil
	}
	defer f.session.SetLast(f.session.Last())
	defer announce()()
	sql := "SELECT " + strings.Join(items, ", ") + " LIMIT 1"
	out := f.runMasked(Step{SQL: []byte(sql), Sink: &typedSink{f.results, types}})
	if out.Err != nil {
		return out.Err
	}
	return f.results.NextResult(wire.OK{})
}

// checkWithin refuses a statement that a function or trigger may not run, also through a procedure.
func (f *frame) checkWithin(tree parse.Statement) error {
	if f.within == "" {
		return nil
	}
	commits := raise(errno.CommitInFunction,
		"Explicit or implicit commit is not allowed in stored function or trigger.")
	var written []parse.TableName
	switch x := tree.(type) {
	case parse.Query, *parse.DoStmt, *parse.CallStmt:
	case *parse.InsertStmt:
		written = append(written, x.Table)
	case *parse.UpdateStmt:
		written = f.updatedTables(x)
	case *parse.DeleteStmt:
		for _, ref := range tableRefs(x.From) {
			name := cmp.Or(ref.Alias.Name, ref.Table.Name.Name)
			isNamed := func(t parse.TableName) bool { return t.Name.Name == name }
			if !x.Multi || slices.ContainsFunc(x.Targets, isNamed) {
				written = append(written, ref.Table)
			}
		}
	case *parse.SetStmt:
		setsAutocommit := slices.ContainsFunc(x.Items, func(item parse.SetItem) bool {
			return item.Var.System && item.Var.Name == "autocommit"
		})
		if setsAutocommit || x.Body != nil {
			return refuse("this form of SET in a " + f.within)
		}
	case *parse.DDLStmt:
		if !x.Temporary {
			return commits
		}
	case *parse.TxnStmt:
		if x.Name.Name == "" {
			return commits
		}
	case *parse.PrepareStmt, *parse.ExecuteStmt, *parse.DeallocateStmt:
		return raise(errno.NotInFunction, "Dynamic SQL is not allowed in stored function or trigger")
	default:
		return refuse("this kind of statement in a " + f.within)
	}
	for _, name := range written {
		table := f.databaseOf(name) + "." + name.Name.Name
		f.writes[table]++
		if slices.Contains(f.used, table) {
			return raise(errno.TableUsedByCaller, "Can't update table '%s' in stored function/trigger because it is "+
				"already used by statement which invoked this stored function/trigger.", name.Name.Name)
		}
	}
	return nil
}

// updatedTables returns the tables that have a column which an UPDATE assigns.
func (r *Runner) updatedTables(x *parse.UpdateStmt) (names []parse.TableName) {
	for _, ref := range tableRefs(x.Tables) {
		isAssigned := func(a parse.Assignment) bool {
			if qualifier := a.Column.Table.Name.Name; qualifier != "" {
				return qualifier == cmp.Or(ref.Alias.Name, ref.Table.Name.Name)
			}
			return r.tableNamed(ref.Table).Column(a.Column.Name.Name) != nil
		}
		if slices.ContainsFunc(x.Set, isAssigned) {
			names = append(names, ref.Table)
		}
	}
	return names
}

// tableRefs returns the tables that a FROM clause joins, without those of its subqueries.
func tableRefs(from []parse.TableExpr) (refs []*parse.TableRef) {
	for _, t := range from {
		parse.Walk(t, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				refs = append(refs, ref)
			}
			_, isTable := n.(parse.TableExpr)
			return isTable
		})
	}
	return refs
}

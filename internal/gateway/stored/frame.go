package stored

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// frame is one run of a program.
type frame struct {
	*Runner
	program  *program.Program
	database *catalog.Database
	locals   []datum
	cursors  []*rowSet // nil while closed
	row      *row      // of a trigger
	results  Results   // nil for a trigger or function

	// isSecret is true for each of locals that was assigned while Backend.HasReadSecrets was true.
	isSecret []bool

	// ignoresFetchErrors is true on MySQL if DO or IGNORE has invoked the code. FETCH counts as a
	// part of that statement, so a value that does not fit only raises a warning.
	ignoresFetchErrors bool

	// returns receives the value of RETURN in a function, and result is that value.
	returns   destination
	result    datum
	hasResult bool

	// blocks has the blocks whose handlers apply, outermost first.
	blocks []activeBlock
	// handling has the conditions whose handlers are running, outermost first.
	handling []caught

	// These describe the diagnostics area; see diagnostics.go. change is that of the running
	// instruction. A handler has begun for as many of the first conditions as handled says.
	change  areaChange
	handled int
	// hasJustRaised is true if the last instruction has raised a condition. hasNewConditions is
	// false while the area is still the caller's.
	hasJustRaised, hasNewConditions bool
}

type activeBlock struct {
	*program.Block
	// isDeclared is false while its variables get their defaults, when its handlers do not exist
	// yet.
	isDeclared bool
}

// jump leaves statements until it reaches target. The zero value continues with the next statement.
type jump struct {
	target   program.Stmt
	iterates bool
	returns  bool
}

func (r *Runner) newFrame(p *program.Program, db *catalog.Database) *frame {
	f := &frame{
		Runner: r, program: p, database: db, locals: make([]datum, len(p.Locals)), cursors: make([]*rowSet, p.Cursors),
		ignoresFetchErrors: r.ignoresArguments, isSecret: make([]bool, len(p.Locals)),
	}
	for i, v := range p.Locals {
		f.locals[i].typ = v.Type
	}
	return f
}

// release gives up the memory of the variables.
func (f *frame) release() {
	for i := range f.locals {
		f.memory.Remove(f.locals[i].size())
	}
	f.locals = nil
}

func (f *frame) runBody() error {
	defer f.back.SetTextPublic(false) // the invoking statement goes on with steps of its own
	if f.program.HasHandlers {
		f.handlers++
		defer func() { f.handlers-- }()
	}
	if err := f.checkAnchors(); err != nil {
		return err
	}
	_, err := f.exec(f.program.Body)
	return err
}

func (f *frame) environment() environment {
	return environment{database: f.database, load: f.load, isPublic: f.isPublic}
}

func (f *frame) isPublic(v *program.Variable) bool {
	// The gateway makes up further variables, such as the operand of CASE.
	isDeclared := v.Index < len(f.isSecret) && f.program.Locals[v.Index] == v
	return isDeclared && !f.isSecret[v.Index]
}

func (f *frame) load(v *program.Variable) (d datum) {
	switch v.Storage {
	case program.NewRow:
		d = f.row.after[v.Index]
	case program.OldRow:
		d = f.row.before[v.Index]
	default:
		d = f.locals[v.Index]
	}
	d.isField = true
	return d
}

// set stores a value that has the variable's type.
func (f *frame) set(v *program.Variable, d datum) error {
	if err := f.memory.Add(d.size()); err != nil {
		return err
	}
	f.memory.Remove(f.locals[v.Index].size())
	f.locals[v.Index], f.isSecret[v.Index] = d, f.back.HasReadSecrets()
	return nil
}

// assign converts a value and stores it. As on a server, the variable is NULL after an error.
func (f *frame) assign(v *program.Variable, d datum, failure error) error {
	if v.Storage == program.NewRow {
		return f.assignColumn(v, d, failure)
	}
	if failure == nil {
		d, failure = f.convert(d, destination{name: v.Name, typ: v.Type})
	}
	if failure == nil && v.IsCounter && d.isNull() {
		failure = errNull(v.Name)
	}
	if failure != nil {
		d = datum{typ: v.Type}
		if v.IsCounter {
			d.data = []byte("0")
		}
	}
	return cmp.Or(failure, f.set(v, d))
}

// assignExpression evaluates an expression and assigns its value.
func (f *frame) assignExpression(v *program.Variable, expression *program.SQL) error {
	return f.asOneStatement(expression, func() error {
		d, err := f.evaluate(expression, f.environment(), v.Type)
		return f.assign(v, d, err)
	})
}

// asOneStatement calls run, which evaluates s and assigns the results to variables. If that fails
// in a procedure, a server also undoes what the stored functions in s have written.
func (f *frame) asOneStatement(s *program.SQL, run func() error) error {
	if f.within != "" || !f.CallsWriter(s.Tree) {
		return run()
	}
	before, wasSecret, isRepeated := slices.Clone(f.locals), slices.Clone(f.isSecret), false
	return f.atomically(true, func() error {
		// An attempt that has met a deadlock has assigned NULL, and s may read that variable.
		for i := 0; isRepeated && i < len(before); i++ {
			if err := f.set(&program.Variable{Index: i}, before[i]); err != nil {
				return err
			}
			f.isSecret[i] = wasSecret[i]
		}
		isRepeated = true
		return run()
	})
}

// assignColumn is assign for a column of NEW. It keeps as much as fits of a value that is rejected.
func (f *frame) assignColumn(v *program.Variable, d datum, failure error) error {
	if failure != nil {
		return &undoneError{failure, "the expression for NEW." + v.Name}
	}
	converted, failure := f.convert(d, destination{name: v.Name, typ: v.Type})
	if failure != nil {
		if f.handlers == 0 || isFatal(failure) {
			return failure
		}
		var err error
		raised := len(f.raised)
		converted, err = f.convert(d, destination{name: v.Name, typ: v.Type, ignores: true})
		f.raised = f.raised[:raised]
		if err != nil {
			return &undoneError{failure, "the assignment to NEW." + v.Name}
		}
	}
	f.row.assign(v.Index, converted)
	f.row.isFromTrigger[v.Index] = true
	if f.row.writtenBytes() > f.maxPacket {
		return f.errTooLarge()
	}
	return failure
}

func (f *frame) assignTarget(t program.Target, d datum) error {
	if t.Variable != nil {
		return f.assign(t.Variable, d, nil)
	}
	return f.setUserVariable(t.User, d)
}

// exec runs a statement. An error is one that no handler has caught.
func (f *frame) exec(stmt program.Stmt) (jump, error) {
	switch x := stmt.(type) {
	case program.List:
		for _, s := range x {
			if next, err := f.exec(s); err != nil || next != (jump{}) {
				return next, err
			}
		}
		return jump{}, nil
	case *program.Block:
		return f.block(x)
	case *program.If:
		return f.branch(x)
	case *program.Loop:
		return f.loop(x)
	case *program.Jump:
		return jump{target: x.Target, iterates: x.Iterates}, nil
	case *program.Return:
		next, wasHandled, err := f.instruction(func() error {
			f.change, f.hasResult = replaces, true
			d, err := f.evaluate(x.Value, f.environment(), f.returns.typ)
			if err == nil {
				f.result, err = f.convert(d, f.returns)
			}
			if err != nil {
				f.result = datum{typ: f.returns.typ}
			}
			return err
		})
		// After a handler the function goes on, and keeps this result unless it returns another.
		next.returns = next.returns || !wasHandled
		return next, err
	case *program.GetDiagnostics:
		return f.getDiagnostics(x)
	case *program.CursorLoop:
		return f.cursorLoop(x)
	case *program.Plain:
		// SHOW WARNINGS leaves the conditions as they are, so it starts no handler.
		if show, ok := x.Tree.(*parse.ShowStmt); ok && showsConditions(show) {
			return jump{}, f.plain(x.SQL)
		}
	}
	next, _, err := f.instruction(func() error { return f.simple(stmt) })
	return next, err
}

// simple runs a statement that contains no other.
func (f *frame) simple(stmt program.Stmt) error {
	switch x := stmt.(type) {
	case *program.Assign:
		return f.assignExpression(x.Variable, x.Value)
	case *program.Open:
		return f.open(x.Cursor)
	case *program.Fetch:
		f.change = continues
		return f.fetch(x)
	case *program.Close:
		f.change = continues
		if f.cursors[x.Cursor.Index] == nil {
			return errCursorNotOpen()
		}
		f.closeCursor(x.Cursor)
	case *program.SelectInto:
		defer func() { f.hasLostRowCount = false }()
		f.change = changeOf(x.Query.Tree)
		return f.asOneStatement(x.Query, func() error { return f.selectInto(x) })
	case *program.Signal:
		return f.signal(x)
	case *program.Plain:
		if _, isCall := x.Tree.(*parse.CallStmt); !isCall { // a procedure may run no statement
			defer func() { f.hasLostRowCount = false }()
		}
		f.change = changeOf(x.Tree)
		return f.plain(x.SQL)
	}
	return nil
}

func (f *frame) block(b *program.Block) (next jump, err error) {
	depth := len(f.blocks)
	f.blocks = append(f.blocks[:depth:depth], activeBlock{Block: b})
	defer func() {
		f.blocks = f.blocks[:depth]
		for _, c := range b.Cursors {
			f.closeCursor(c)
		}
		if next.target == program.Stmt(b) {
			next = jump{}
		}
	}()
	for _, d := range b.Declarations {
		for _, v := range d.Variables {
			next, _, err = f.instruction(func() error {
				if d.Default == nil {
					return f.set(v, datum{typ: v.Type})
				}
				if first := d.Variables[0]; f.mariaDB && v != first {
					return f.set(v, f.load(first))
				}
				return f.assignExpression(v, d.Default)
			})
			if err != nil || next != (jump{}) {
				return next, err
			}
		}
	}
	f.blocks[depth].isDeclared = true
	return f.exec(b.Body)
}

// test evaluates a condition. If a handler has run for it, isOver is true: a server then continues
// after the whole statement that the condition belongs to.
func (f *frame) test(condition func() (bool, error)) (holds, isOver bool, next jump, err error) {
	next, wasHandled, err := f.instruction(func() (err error) {
		holds, err = condition()
		if err == nil && f.isInStrictWrite {
			return f.strictError(f.raised)
		}
		return err
	})
	return holds, wasHandled || err != nil, next, err
}

func (f *frame) branch(x *program.If) (jump, error) {
	var subject *operand
	if x.Operand != nil {
		_, isOver, next, err := f.test(func() (_ bool, err error) {
			subject, err = f.evaluateOperand(x.Operand)
			return false, err
		})
		if isOver {
			return next, err
		}
	}
	for _, b := range x.Branches {
		holds, isOver, next, err := f.test(func() (bool, error) {
			if subject != nil {
				return f.matches(subject, b.Condition)
			}
			return f.isTrue(b.Condition)
		})
		if isOver {
			return next, err
		}
		if holds {
			return f.exec(b.Body)
		}
	}
	if !x.NeedsMatch {
		return f.exec(x.Else)
	}
	notFound := raise(errno.CaseNotFound, "Case not found for CASE statement")
	next, _, err := f.instruction(func() error {
		f.change = continues
		return notFound
	})
	return next, err
}

func (f *frame) loop(l *program.Loop) (jump, error) {
	for {
		if err := f.pace(); err != nil {
			return jump{}, err
		}
		if l.While != nil {
			holds, isOver, next, err := f.test(func() (bool, error) { return f.isTrue(l.While) })
			if isOver || !holds {
				return next, err
			}
		}
		next, err := f.exec(l.Body)
		isOwn := next.target == program.Stmt(l)
		goesOn := next == (jump{}) || isOwn && next.iterates
		if l.Step != nil && err == nil && goesOn {
			isOwn = false
			next, err = f.exec(l.Step)
		}
		switch {
		case isOwn && next.iterates: // this skips UNTIL
			continue
		case isOwn:
			return jump{}, err
		case err != nil || next != (jump{}):
			return next, err
		}
		if l.Until != nil {
			holds, isOver, next, err := f.test(func() (bool, error) { return f.isTrue(l.Until) })
			if isOver || holds {
				return next, err
			}
		}
	}
}

// cursorLoop runs MariaDB's FOR over a cursor. The end of the rows raises no condition.
func (f *frame) cursorLoop(l *program.CursorLoop) (jump, error) {
	if err := f.checkAnchors(); err != nil {
		return jump{}, err
	}
	cursor := l.Fetch.Cursor
	next, err := f.exec(l.Open)
	// MariaDB would raise several further errors, depending on when the query has failed.
	if next == (jump{}) && err == nil && f.cursors[cursor.Index] == nil {
		return next, refuse("a CONTINUE handler for the failure of the query of a FOR loop")
	}
	for next == (jump{}) && err == nil {
		hasRow := false
		next, _, err = f.instruction(func() error {
			err := f.simple(l.Fetch)
			hasRow = err == nil
			if errno.Is(err, errno.NoData) {
				return nil
			}
			return err
		})
		if !hasRow || next != (jump{}) || err != nil {
			break
		}
		if next, err = f.exec(l.Body); next.target == program.Stmt(l) && next.iterates {
			next = jump{}
		}
	}
	if err == nil && (next.target == program.Stmt(l) || next == jump{}) {
		return f.exec(&program.Close{Cursor: cursor})
	}
	return next, err
}

// checkAnchors makes sure that the tables from which variables have their types are still those of
// the catalog with which the program was parsed.
func (f *frame) checkAnchors() error {
	for _, def := range f.program.Anchors {
		database := f.back.Route.Scope.Database
		now := f.back.Route.Snapshot().Catalog.Table(database, def.Name)
		if now == nil || !reflect.DeepEqual(now.Columns, def.Columns) {
			return refuse("a variable with a type from table " + def.Name + ", which has just changed")
		}
		if !f.session.User().Grants.On(database, def.Name).Has(grant.Select) {
			return refuse("a variable with a type from table " + def.Name + " without the SELECT privilege on it")
		}
		if isHidden, err := f.back.HasTemporary(database, def.Name); isHidden || err != nil {
			return cmp.Or(err, refuse("a variable with a type from temporary table "+def.Name))
		}
	}
	return nil
}

func errCursorNotOpen() error { return raise(errno.CursorNotOpen, "Cursor is not open") }

func (f *frame) open(c *program.Cursor) error {
	if f.cursors[c.Index] != nil {
		return raise(errno.CursorAlreadyOpen, "Cursor is already open")
	}
	defer f.asQuery()()
	sql, err := f.bind(c.Query, f.environment(), false)
	if err != nil {
		return err
	}
	targets := func(i int) (types []*catalog.Type) {
		for _, into := range c.Fetches {
			if i < len(into) {
				types = append(types, into[i].Type)
			}
		}
		return types
	}
	restoreCounts := f.keepCounts()
	rows, err := f.read(reading{sql: sql, targets: targets, isStored: true})
	restoreCounts()
	if err != nil {
		return err
	}
	f.setFoundRows(rows) // code commonly finds the size of a cursor in this way
	// A program can have any number of cursors open.
	if err := f.memory.Add(rows.rows.Memory(len(rows.columns))); err != nil {
		rows.close()
		return err
	}
	f.cursors[c.Index] = rows
	return nil
}

func (f *frame) closeCursor(c *program.Cursor) {
	if rows := f.cursors[c.Index]; rows != nil {
		f.memory.Remove(rows.rows.Memory(len(rows.columns)))
		rows.close()
		f.cursors[c.Index] = nil
	}
}

const noData = "No data - zero rows fetched, selected, or processed"

func (f *frame) fetch(x *program.Fetch) error {
	rows := f.cursors[x.Cursor.Index]
	if rows == nil {
		return errCursorNotOpen()
	}
	if len(x.Into) != len(rows.sources) {
		return raise(errno.FetchVariableCount, "Incorrect number of FETCH variables")
	}
	// A server does not count a row whose assignment has failed, so its next FETCH reads one more.
	for rows.pending++; rows.pending > 0; rows.pending-- {
		values, err := rows.fetch()
		if err != nil || values == nil {
			return cmp.Or(err, raise(errno.NoData, noData))
		}
		for i, v := range x.Into {
			d, failure := f.convert(values[i], destination{name: v.Name, typ: v.Type, ignores: f.ignoresFetchErrors})
			if err := f.assign(v, d, failure); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *frame) selectInto(x *program.SelectInto) error {
	defer f.asQuery()()
	types := make([]*catalog.Type, len(x.Into))
	for i, t := range x.Into {
		types[i] = textType() // a user variable keeps all digits, as a string does
		if t.Variable != nil {
			types[i] = t.Variable.Type
		}
	}
	env := f.environment()
	env.receivers = types
	sql, err := f.bind(x.Query, env, false)
	if err != nil {
		return err
	}
	isUserVariable := func(i int) bool { return i < len(x.Into) && x.Into[i].Variable == nil }
	rows, err := f.read(reading{sql: sql, targets: toTypes(types...), keepsCollation: isUserVariable, maxRows: 2})
	if err != nil {
		return err
	}
	defer rows.close()
	if len(rows.sources) != len(x.Into) {
		return raise(errno.SelectColumnCount, "The used SELECT statements have a different number of columns")
	}
	values, err := rows.fetch()
	if err != nil {
		return err
	}
	if values == nil {
		f.warn(backend.Warning{Level: "Warning", Code: errno.NoData, Text: noData})
	} else if v := x.Into[0].Variable; v != nil {
		if failure := f.errorOfItems(sql, rows.hasEffects); failure != nil {
			return f.assign(v, datum{}, failure)
		}
	}
	// A server assigns the first row before it finds a second.
	for i, d := range values {
		if err := f.assignTarget(x.Into[i], d); err != nil {
			return err
		}
	}
	if rows.count() > 1 {
		return raise(errno.TooManyRows, "Result consisted of more than one row")
	}
	last := f.session.Last()
	last.RowCount, last.FoundRows = int64(rows.count()), rows.found
	f.session.SetLast(last)
	f.rowsOfCalls += uint64(rows.count())
	return nil
}

// errorOfItems returns the error that a strict server raises for a warning of SELECT ... INTO. That
// applies only to the warnings of the items, so the query runs again without them.
func (f *frame) errorOfItems(sql []byte, hasEffects bool) error {
	failure := f.strictError(f.raised)
	if failure == nil {
		return nil
	}
	tree, err := f.parseQuery(sql)
	query, isSelect := tree.(*parse.SelectStmt)
	if err != nil || !isSelect {
		return err
	}
	isAggregate := func(n parse.Node) bool {
		call, isCall := n.(*parse.FuncCall)
		return isCall && semantics.IsAggregate(call)
	}
	hasOnlyItems := len(query.From) == 0 && query.Where == nil
	if hasOnlyItems && !contains(query, isAggregate) {
		return failure
	}
	if hasEffects {
		return refuse("SELECT ... INTO that changes something and raises the warning \"" + failure.Error() + "\"")
	}
	// The arguments of an aggregate are evaluated before the assignment, like the other clauses.
	var items []string
	for _, item := range query.Items {
		parse.Walk(item.Expr, func(n parse.Node) bool {
			if isAggregate(n) {
				items = append(items, string(n.Range().Text(sql)))
			}
			_, isSubquery := n.(*parse.Subquery)
			return !isAggregate(n) && !isSubquery
		})
	}
	var edits parse.Edits
	edits.Replace(parse.Span{Start: query.Items[0].Start, End: query.ItemsEnd}, strings.Join(append(items, "1"), ", "))
	all, restoreVariables := f.raised, f.vars.Checkpoint()
	defer restoreVariables()
	f.raised = nil
	out := f.run(Step{SQL: edits.Apply(nil, sql)})
	others := f.raised
	f.raised = all
	if out.Err != nil && isFatal(out.Err) {
		return out.Err
	}
	return f.strictError(slices.DeleteFunc(slices.Clone(all), func(w backend.Warning) bool {
		return slices.Contains(others, w)
	}))
}

// plain runs a statement that a client could send.
func (f *frame) plain(s *program.SQL) error {
	if err := f.checkWithin(s.Tree); err != nil {
		return err
	}
	if call, isCall := s.Tree.(*parse.CallStmt); isCall && (f.within != "" || passesVariable(s, call)) {
		return f.callFrom(s, call)
	}
	if x, isTxn := s.Tree.(*parse.TxnStmt); isTxn && f.within != "" {
		return f.savepoint(x)
	}
	locks := false
	switch s.Tree.(type) {
	case parse.Query:
		defer f.asQuery()()
	case *parse.SetStmt, *parse.DoStmt:
		defer f.asExpression()()
		locks = f.locksReads
	}
	env := f.environment()
	env.showsItems = true
	sql, err := f.bind(s, env, locks)
	if err != nil {
		return err
	}
	step := Step{SQL: sql}
	if f.results != nil {
		step.Sink = withDeclaredTypes(f.results, s.Tree, func(e parse.Expr) *catalog.Type {
			if v := variableAt(s, e); v != nil {
				return v.Type
			}
			return nil
		})
	}
	var out Outcome
	if f.within != "" {
		out = f.runWithin(step, s.Tree)
	} else {
		out = f.runInOrder(step, s.Tree)
	}
	if out.Err != nil {
		return out.Err
	}
	if f.results != nil && f.results.Started() {
		return f.results.NextResult(wire.OK{Warnings: uint16(len(f.raised))})
	}
	if !isGatewayCall(out.Plan) { // the statements of such a call have been counted one by one
		f.rowsOfCalls += out.OK.Affected
	}
	return nil
}

// isGatewayCall reports whether p, which may be nil, makes the gateway run a procedure.
func isGatewayCall(p *plan.Plan) bool {
	if p == nil {
		return false
	}
	op, isInterpreted := p.Root.(*plan.Interpret)
	return isInterpreted && op.Procedure != nil
}

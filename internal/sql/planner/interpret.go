package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The servers run stored code wherever one shard has all its rows. This file decides whether the
// gateway runs it instead. See docs/design/stored-code.md.

// interpretTriggers returns the plan of a write for which the gateway must fire triggers, or nil.
func (b *builder) interpretTriggers(stmt parse.Statement) (*plan.Plan, error) {
	if b.env.ForcedShard != "" || b.env.SkipsGatewayTriggers || !b.mayFireInGateway(stmt) {
		return nil, nil
	}
	if explain, ok := props.Body(stmt).(*parse.ExplainStmt); ok {
		// MariaDB's ANALYZE and MySQL's EXPLAIN ANALYZE run the write.
		if explain.Analyze {
			return nil, refuseInterpreted("an analysis of a write")
		}
		return nil, nil
	}
	a, err := b.analyze(bindable(stmt))
	if err != nil {
		return nil, err
	}
	for _, w := range constraint.WritesOf(a.Statement) {
		def := b.env.Catalog.Table(w.Table.Database.Name, w.Table.Name)
		if def.FiresInGateway(w.Event) {
			return a.interpreted(stmt, "gateways fire the triggers of table "+def.Name)
		}
	}
	return nil, nil
}

// interpretExpressions returns a plan for a query under plan.Env.LocksInFunctions, or nil if a
// server may run its functions. A server would let them read a snapshot.
func (b *builder) interpretExpressions(stmt parse.Statement) (*plan.Plan, error) {
	if _, isQuery := stmt.(parse.Query); !isQuery || !b.env.LocksInFunctions {
		return nil, nil
	}
	return b.interpretForLocks(stmt)
}

// interpretSelection returns a plan that replaces p if that selects the rows or values of a write
// with a query. It returns nil if p has no such query, or if a server may run the functions there.
func (b *builder) interpretSelection(p *plan.Plan, stmt parse.Statement) (*plan.Plan, error) {
	selectsFirst := false
	switch op := p.Root.(type) {
	case *plan.Modify:
		selectsFirst = op.Select != nil
	case *plan.Insert:
		selectsFirst = op.Source != nil && (op.Select || len(op.Source.Tables) > 0)
	}
	if !selectsFirst || !b.reachesStoredCode(p, stmt) {
		return nil, nil
	}
	return b.interpretForLocks(stmt)
}

// interpretForLocks returns a plan in which the gateway runs the functions of stmt that must lock
// the rows that they read, or nil if it calls none.
func (b *builder) interpretForLocks(stmt parse.Statement) (*plan.Plan, error) {
	isRouted := b.env.ForcedShard == "" && b.env.VSchema != nil
	if !isRouted || !b.mayCallFunction(stmt) {
		return nil, nil
	}
	a, err := b.analyze(bindable(stmt))
	if err != nil { // the usual planning reports it
		return nil, nil
	}
	needsLocks := false
	a.Walk(bindable(stmt), func(u *semantics.Unit, n parse.Node) bool {
		db, def := a.functionOf(u, n)
		needsLocks = needsLocks || def != nil && b.inheritsLocking(db, def)
		return !needsLocks
	})
	if !needsLocks {
		return nil, nil
	}
	return a.interpreted(stmt, "its functions must lock the rows that they read")
}

// interpretAbsentFunctions returns the plan of a write that calls a function whose database is
// missing on a shard of the written table. It returns nil for any other statement.
func (b *builder) interpretAbsentFunctions(stmt parse.Statement) (*plan.Plan, error) {
	isRouted := b.env.ForcedShard == "" && b.env.VSchema != nil
	if !isRouted || classOf(props.Body(stmt)) != plan.Write || !b.mayCallFunction(stmt) {
		return nil, nil
	}
	a, err := b.analyze(bindable(stmt))
	if err != nil { // the usual planning reports it
		return nil, nil
	}
	// The query of an INSERT ... SELECT is planned by itself, on shards that have its functions.
	var source parse.Node
	if insert, ok := a.Root.Node.(*parse.InsertStmt); ok && insert.Query != nil {
		source = insert.Query
	}
	var absent *catalog.Routine
	a.Walk(a.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if db, def := a.functionOf(u, n); def != nil && a.mayRunWithout(db) {
			absent = def
		}
		return absent == nil && n != source
	})
	if absent == nil {
		return nil, nil
	}
	// The gateway is taking the write apart already, and needs a shard to run this text.
	if b.env.SkipsGatewayTriggers {
		return nil, refuseInterpreted("this call of a function whose database is on another shard, together")
	}
	return a.interpreted(stmt, "not all of its shards have function "+absent.Name)
}

// mayRunWithout reports whether the statement is a write that may go to a shard which lacks db.
func (a *analysis) mayRunWithout(db *vschema.Database) bool {
	isBeside := func(t *vschema.Table) bool {
		return t.Placement() == vschema.Unsharded && vschema.ShareShard(db, db.Home, t.Database, t.KeyspaceID())
	}
	// Otherwise any shard of a written table's database may be asked to check the statement.
	if all(a.Sources, func(s *semantics.Source) bool { return !s.Stored() || isBeside(s.Table) }) {
		return false
	}
	return slices.ContainsFunc(constraint.WritesOf(a.Statement), func(w constraint.Write) bool {
		return !isWherever(db, w.Table.Database)
	})
}

// mayCallFunction spares most statements a second analysis.
func (b *builder) mayCallFunction(stmt parse.Statement) (found bool) {
	parse.Walk(bindable(stmt), func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			found = found || props.IsStored(x, b.env.Mode)
		case *parse.TableRef:
			def := b.env.Catalog.Table(cmp.Or(x.Table.Schema.Name, b.env.Database), x.Table.Name.Name)
			found = found || def != nil && def.View != nil
		}
		return !found
	})
	return found
}

// inheritsLocking reports whether a function may read rows that a server would lock in a write, but
// not in a query.
func (b *builder) inheritsLocking(db *vschema.Database, def *catalog.Routine) bool {
	if r := b.schema().Routine(db, def); len(r.Reads) == 0 && !r.IsOpaque() {
		return false
	}
	isSeen := map[*catalog.Routine]bool{}
	var inherits func(*catalog.Database, *catalog.Routine) bool
	inherits = func(schema *catalog.Database, routine *catalog.Routine) bool {
		if routine == nil || isSeen[routine] {
			return routine == nil // a routine that the catalog lacks may read anything
		}
		isSeen[routine] = true
		code, err := program.OfRoutine(schema, routine)
		if err != nil || code.InheritsLocking {
			return true
		}
		return slices.ContainsFunc(code.Callees, func(callee program.Callee) bool {
			owner := b.env.Catalog.Database(cmp.Or(callee.Database, schema.Name))
			if callee.IsProcedure {
				return inherits(owner, owner.Procedure(callee.Name))
			}
			return inherits(owner, owner.Function(callee.Name))
		})
	}
	return inherits(b.env.Catalog.Database(db.Name), def)
}

// functionOf returns the stored function that a node calls, or nil.
func (a *analysis) functionOf(u *semantics.Unit, n parse.Node) (*vschema.Database, *catalog.Routine) {
	f, isCall := n.(*parse.FuncCall)
	if !isCall || !props.IsStored(f, a.b.env.Mode) {
		return nil, nil
	}
	db := a.databaseOfName(u, f.Schema.Name)
	if db == nil {
		return nil, nil
	}
	return db, a.b.env.Catalog.Database(db.Name).Function(f.Name)
}

// mayFireInGateway spares most writes a second analysis.
func (b *builder) mayFireInGateway(stmt parse.Statement) (found bool) {
	if classOf(props.Body(stmt)) != plan.Write || b.env.VSchema == nil {
		return false
	}
	check := func(name parse.TableName) {
		t, err := b.names().FindTable(cmp.Or(name.Schema.Name, b.env.Database), name.Name.Name)
		if err != nil {
			return
		}
		t = cmp.Or(t.Source, t)
		for _, def := range b.env.Catalog.Table(t.Database.Name, t.Name).Versions() {
			found = found || def.View != nil || len(def.GatewayTriggers) > 0
		}
	}
	parse.Walk(bindable(stmt), func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			check(x.Table)
		case *parse.InsertStmt:
			check(x.Table)
		}
		return !found
	})
	return found
}

// bindable returns a statement that the binder knows, with the tables and expressions of stmt.
func bindable(stmt parse.Statement) parse.Statement {
	switch x := props.Body(stmt).(type) {
	case *parse.CallStmt:
		return &parse.DoStmt{Span: x.Span, Exprs: x.Args}
	case *parse.LoadDataStmt:
		return insertOf(x)
	default:
		return x
	}
}

// interpretRoutines returns the plan of a statement that could not be left to the servers. If no
// routine can be the reason, it returns refusal.
func (b *builder) interpretRoutines(stmt parse.Statement, refusal error) (*plan.Plan, error) {
	isAboutPlacement := errcode.Has(refusal, errcode.NotShardLocal) || errcode.Has(refusal, errcode.Unsupported)
	if b.env.ForcedShard != "" || b.env.VSchema == nil || !isAboutPlacement {
		return nil, refusal
	}
	reason := "one shard cannot run its stored code"
	if fault := b.codeFault; fault != nil {
		reason = fault.Object + " cannot run on one shard: " + fault.Reason
	}
	switch x := props.Body(stmt).(type) {
	case *parse.OtherStmt:
		db := b.env.Catalog.Database(b.env.Database)
		if !props.IsCompound(x) || !b.env.Mode.MariaDB || db == nil {
			return nil, refusal
		}
		if _, err := program.OfBlock(db, string(x.Text(b.src)), b.env.Mode); err != nil {
			const construct = "a compound statement that may use sharded tables"
			return nil, errcode.New(errcode.Unsupported, construct, err.Error())
		}
		return b.interpretPlan(plan.Other, &plan.Interpret{Block: db}, reason), nil
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.DoStmt, *parse.CallStmt:
	default:
		return nil, refusal
	}
	a, err := b.analyze(bindable(stmt))
	if err != nil {
		return nil, refusal
	}
	if _, isCall := props.Body(stmt).(*parse.CallStmt); !isCall {
		functions, err := a.gatewayFunctions(bindable(stmt), false)
		if err != nil || len(functions.Functions) == 0 {
			return nil, cmp.Or(err, refusal)
		}
	}
	p, err := a.interpreted(stmt, reason)
	if p == nil && err == nil {
		return nil, refusal
	}
	return p, err
}

// Interpreted is like Build, but has the gateway run a CALL or a compound statement that one server
// could run. reason says why, as in "its dynamic SQL may use a sharded database".
func Interpreted(
	src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env, reason string,
) (p *plan.Plan, err error) {
	b := newBuilder(src, slots, env)
	b.codeFault = &constraint.Fault{Object: "the code", Reason: reason}
	refusal := errcode.New(errcode.Unsupported, "this call of stored code, because "+reason+",",
		"see the limits in docs/guides/stored-code.md")
	err = b.meter.Run(func() error {
		p, err = b.interpretRoutines(stmt, refusal)
		return err
	})
	return p, err
}

func refuseInterpreted(what string) error {
	return errcode.New(errcode.Unsupported, what+" with stored code that the gateway runs",
		"see the limits in docs/guides/stored-code.md")
}

// interpreted returns the plan with which the gateway takes stmt apart. It returns neither a plan
// nor an error for the CALL of a procedure that is not the gateway's to run.
func (a *analysis) interpreted(stmt parse.Statement, reason string) (*plan.Plan, error) {
	b, body := a.b, props.Body(stmt)
	// The gateway selects the rows and the values of a write with queries.
	op, err := a.gatewayFunctions(bindable(stmt), b.env.LocksInFunctions || classOf(body) == plan.Write)
	if err != nil {
		return nil, err
	}
	class := classOf(body)
	switch x := body.(type) {
	case *parse.CallStmt:
		db := b.database(cmp.Or(x.Name.Schema.Name, b.env.Database))
		if db == nil {
			return nil, nil
		}
		def := b.env.Catalog.Database(db.Name).Procedure(x.Name.Name.Name)
		if def == nil {
			return nil, nil
		}
		op.Procedure, err = b.gatewayRoutine(db, def)
	case *parse.LoadDataStmt:
		err = refuseInterpreted("this form of LOAD DATA")
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
		op.Targets, err = a.interpretTargets(body)
	}
	if err != nil {
		return nil, err
	}
	p := b.interpretPlan(class, op, reason)
	p.Uses = props.UsesOf(body, b.env.Mode)
	for _, f := range op.Functions {
		p.CallsWriter = p.CallsWriter || class == plan.Read && !f.IsPure
	}
	p.NeedsSettings = !props.SettingsOf(stmt, b.src, b.env.Mode).Empty()
	return p, nil
}

func (b *builder) interpretPlan(class plan.Class, op *plan.Interpret, reason string) *plan.Plan {
	return &plan.Plan{Class: class, Root: op, Reason: reason, Tables: b.tableNames(), NoCache: true, Env: b.env}
}

// gatewayRoutine describes a routine for the gateway, or explains why that cannot run it.
func (b *builder) gatewayRoutine(db *vschema.Database, def *catalog.Routine) (*plan.Routine, error) {
	name := strings.ToLower(def.Kind) + " " + def.Name
	if def.Drift != nil {
		return nil, errcode.New(errcode.SchemaDrift, name, def.Drift.Detail)
	}
	schema := b.env.Catalog.Database(db.Name)
	r := b.schema().Routine(db, def)
	if _, err := program.OfRoutine(schema, def); err != nil {
		if r.Fault != nil {
			return nil, r.Fault.Because(err).Err()
		}
		return nil, errcode.New(errcode.Unsupported, "a call of "+name+" that may run on another shard than its rows",
			"pass a constant in a separate statement, because "+err.Error())
	}
	call := &parse.FuncCall{Schema: parse.Ident{Name: db.Name}, Name: strings.ToUpper(def.Name)}
	mayWrite := r.Writes || r.IsOpaque()
	hasEffects := mayWrite || r.Varies() || b.env.Props().ChangesState(call)
	return &plan.Routine{Database: schema, Def: def, IsPure: !hasEffects, Reads: r.Reads}, nil
}

// gatewayFunctions returns an operator with the functions of stmt that not every shard can run. If
// locksReads is true, it also has those that a query would let read without locks.
func (a *analysis) gatewayFunctions(stmt parse.Statement, locksReads bool) (_ *plan.Interpret, err error) {
	b := a.b
	op := &plan.Interpret{Functions: map[string]*plan.Routine{}, Views: map[string]*catalog.Table{}}
	isInView, hasInvokerInView := false, false
	a.Walk(stmt, func(u *semantics.Unit, n parse.Node) bool {
		db, def := a.functionOf(u, n)
		if def == nil {
			return err == nil
		}
		hasInvokerInView = hasInvokerInView || u.View != nil && def.Invoker
		runsAnywhere := true
		if constraint.Applies(db) {
			r := b.schema().Routine(db, def)
			runsAnywhere = r.Fault == nil && r.Pinned == nil && r.Key == nil
		}
		needsLocks := locksReads && b.inheritsLocking(db, def)
		if runsAnywhere && !needsLocks && !b.env.Props().NeedsGateway(b.env.Catalog.Database(db.Name), def) {
			return true
		}
		isInView = isInView || u.View != nil
		op.Functions[plan.FunctionKey(db.Name, n.(*parse.FuncCall).Name)], err = b.gatewayRoutine(db, def)
		return err == nil
	})
	if err != nil || !isInView {
		return op, err
	}
	// The gateway puts the view's query into the statement, where such a function would have the
	// user's privileges instead of those of the view's definer.
	if hasInvokerInView {
		return nil, refuseInterpreted("a view that calls a function with SQL SECURITY INVOKER, together")
	}
	for _, s := range a.Sources {
		if !s.IsView() {
			continue
		}
		if d := s.Def.Drift; d != nil && d.Whole { // the steps no longer name the view
			return nil, errcode.New(errcode.SchemaDrift, "view "+s.Def.Name, d.Detail)
		}
		op.Views[s.Table.String()] = s.Def
	}
	return op, nil
}

// interpretTargets returns the tables and views that a write changes.
func (a *analysis) interpretTargets(stmt parse.Statement) (list []*plan.InterpretTarget, _ error) {
	if a.b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "a write")
	}
	sources := a.Root.Block.Sources
	var targets []*semantics.Source
	var assigned []*semantics.Column
	switch x := stmt.(type) {
	case *parse.InsertStmt:
		targets = sources[:1]
	case *parse.DeleteStmt:
		for _, s := range sources {
			isNamed := func(t parse.TableName) bool { return strings.EqualFold(t.Name.Name, s.Name) }
			if !x.Multi || slices.ContainsFunc(x.Targets, isNamed) {
				targets = append(targets, s)
			}
		}
	case *parse.UpdateStmt:
		for i := range x.Set {
			name := &x.Set[i].Column
			column := a.ColumnOf(name)
			if column == nil {
				return nil, errcode.New(errcode.InsertUnknownColumn, name.Name.Name)
			}
			if !slices.Contains(targets, column.Source) {
				targets = append(targets, column.Source)
			}
			assigned = append(assigned, column)
		}
	}
	for _, s := range sources {
		if !slices.Contains(targets, s) {
			continue
		}
		target, err := a.interpretTarget(s, assigned)
		if err != nil {
			return nil, err
		}
		// The rows of the second alias would be out of date after the writes of the first.
		if slices.ContainsFunc(list, func(other *plan.InterpretTarget) bool { return other.Def == s.Def }) {
			return nil, refuseInterpreted("a write to two aliases of one table")
		}
		list = append(list, target)
	}
	x, isDelete := stmt.(*parse.DeleteStmt)
	lacksTarget := isDelete && x.Multi && len(list) != len(x.Targets)
	if len(list) == 0 || lacksTarget {
		return nil, refuseInterpreted("a write to a table that is not in its FROM clause")
	}
	return list, nil
}

// interpretTarget describes one of the targets. assigned has the column of each assignment.
func (a *analysis) interpretTarget(s *semantics.Source, assigned []*semantics.Column) (*plan.InterpretTarget, error) {
	isWritable := s.Def != nil && (s.Stored() || updatable(s))
	if !isWritable {
		return nil, refuseInterpreted("this write to a temporary table or a view")
	}
	if constraint.HasPortion(s) {
		return nil, refuseInterpreted("FOR PORTION OF")
	}
	if a.b.limitsDeletedRows(a.Root.Node, s.Table) {
		return nil, refuseLimitOfDeletedRows()
	}
	// The gateway runs this code on all shards, so they must agree on it.
	hasCode := s.Def.View != nil || s.Def.HasGatewayTriggers()
	if d := s.Def.Drift; d != nil {
		if d.Writes || d.Whole && hasCode {
			return nil, errcode.New(errcode.SchemaDrift, d.Kind+" "+s.Def.Name, d.Detail)
		}
	}
	if f := a.b.schema().CheckGatewayTriggers(s.Table); f != nil {
		return nil, f.Err()
	}
	target := &plan.InterpretTarget{Database: a.b.env.Catalog.Database(s.Table.Database.Name), Def: s.Def, Name: s.Name}
	for _, column := range assigned {
		position := -1
		if column.Source == s {
			position = s.Def.ColumnIndex(column.Name)
		}
		target.Assigned = append(target.Assigned, position)
	}
	return target, nil
}

// callsGatewayFunction reports whether the statement calls a function that the home of db may be
// unable to run.
func (a *analysis) callsGatewayFunction(db *vschema.Database) bool {
	op, err := a.gatewayFunctions(a.Root.Node, false)
	if err != nil {
		return true
	}
	for _, f := range op.Functions {
		if f.Database.Name != db.Name || a.b.schema().Routine(db, f.Def).Fault != nil {
			return true
		}
	}
	return false
}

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
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// placeStoredCode refuses a plan that relies on a trigger, foreign key or routine which its shards
// cannot run alone. If any shard could run the plan, the arguments of a routine may select one.
func (b *builder) placeStoredCode(p *plan.Plan, stmt parse.Statement) error {
	// A session for one shard has accepted that code sees only that shard.
	if b.env.ForcedShard != "" || b.env.VSchema == nil {
		return nil
	}
	_, isNextValue := p.Root.(*plan.NextValue)
	if p.Class == plan.DDL || isNextValue { // they run no code
		return nil
	}
	if p.Class == plan.Show {
		return b.checkShownCalls(p, props.Body(stmt))
	}
	// The binder does not know CALL and LOAD DATA, so each is examined as an equivalent statement.
	var call *parse.CallStmt
	switch x := stmt.(type) {
	case *parse.SetStmt:
		return b.placeStoredCode(p, x.Body)
	case *parse.ExplainStmt:
		return b.placeStoredCode(p, x.Stmt)
	case *parse.CallStmt:
		stmt = &parse.DoStmt{Span: x.Span, Exprs: x.Args}
		// The arguments of any other procedure can still call a function of a spread database.
		if constraint.Applies(b.database(p.Fast.Database)) {
			call = x
		}
	case *parse.LoadDataStmt:
		stmt = insertOf(x)
	case nil, *parse.OtherStmt:
		return nil
	}
	if call == nil && !b.reachesStoredCode(p, stmt) { // spares most statements a second analysis
		return nil
	}
	a, err := b.analyze(stmt)
	if err != nil {
		return err
	}

	// First come the triggers and foreign keys, then the procedure, and then each function.
	placer := &codePlacer{analysis: a, plan: p, err: b.schema().CheckWrites(a.Statement).Err()}
	if call != nil {
		database := cmp.Or(call.Name.Schema.Name, b.env.Database)
		// The procedure's shard also evaluates the arguments.
		target := a.SingleShard(a.Sources)
		readsPinned := target != nil && target.Pinned != nil
		if readsPinned {
			readsPinned = placer.runsOn(&pin{target.Database, target.Pinned}, false)
		}
		if !readsPinned && (target == nil || !target.Any) {
			return errcode.New(errcode.Unsupported, "a subquery on a sharded table in CALL",
				"assign it to a variable first")
		}
		procedure := b.env.Catalog.Database(database).Procedure(call.Name.Name.Name)
		placer.place(b.database(database), procedure, a.Unit, call.Args)
	}
	a.Walk(stmt, func(u *semantics.Unit, n parse.Node) bool {
		f, isCall := n.(*parse.FuncCall)
		if !isCall {
			return placer.err == nil
		}
		if required := a.pinOfSequence(u, f); required != nil {
			placer.placeSequence(required)
		}
		if props.IsStored(f, b.env.Mode) {
			database := cmp.Or(f.Schema.Name, b.env.Database)
			if u.View != nil { // a view calls the functions of its own database
				database = u.View.Table.Database.Name
			} else if f.Schema.Name == "" && p.Fast != nil { // and so does the server that runs the plan
				database = p.Fast.Database
			}
			placer.place(b.database(database), b.env.Catalog.Database(database).Function(f.Name), u, f.Args)
		}
		return placer.err == nil
	})
	return placer.err
}

// checkShownCalls refuses SHOW or EXPLAIN if its shard would run a function that needs other
// shards.
func (b *builder) checkShownCalls(p *plan.Plan, stmt parse.Statement) (err error) {
	switch x := stmt.(type) {
	case *parse.ShowStmt:
		b.walk(x, func(n parse.Node) bool {
			if f, isCall := n.(*parse.FuncCall); isCall && props.IsStored(f, b.env.Mode) {
				// The server looks for the function in the default database of the plan.
				database := b.env.Database
				if p.Fast != nil {
					database = p.Fast.Database
				}
				database = cmp.Or(f.Schema.Name, database)
				if b.needsOtherShards(database, b.env.Catalog.Database(database).Function(f.Name)) {
					err = errcode.New(errcode.Unsupported, "a call of function "+strings.ToLower(f.Name)+" in SHOW",
						"assign its result to a variable first")
				}
			}
			return err == nil
		})
	case *parse.ExplainStmt:
		// A server evaluates constant expressions to explain a statement, and keeps their writes.
		if x.Stmt == nil || p.Fast == nil || !b.reachesStoredCode(p, x.Stmt) {
			return nil
		}
		a, bindErr := b.analyze(x.Stmt)
		if bindErr != nil { // the server reports it
			return nil
		}
		op, err := a.gatewayFunctions(x.Stmt, false)
		if err != nil {
			return err
		}
		for _, f := range op.Functions {
			if r := b.schema().Routine(b.database(f.Database.Name), f.Def); r.Writes && r.Pinned == nil {
				return errcode.New(errcode.Unsupported, "EXPLAIN of a call of function "+f.Def.Name+", which writes,",
					"explain the statement without that call")
			}
		}
	}
	return err
}

// needsOtherShards reports whether a routine, which may be nil, can need rows that a shard which
// was chosen without regard to it lacks.
func (b *builder) needsOtherShards(database string, def *catalog.Routine) bool {
	db := b.database(database)
	if def == nil || !constraint.Applies(db) {
		return false
	}
	r := b.schema().Routine(db, def)
	followsArgument := r.Key != nil && len(db.Shards) > 1
	return r.Fault != nil || followsArgument
}

// checkForeignCode refuses a plan whose views or stored code make a server do in another database
// what only gateways can. Package constraint follows code only inside its own database.
func (b *builder) checkForeignCode(p *plan.Plan, stmt parse.Statement) error {
	isRouted := b.env.ForcedShard == "" && b.env.VSchema != nil
	// A server calls the functions in SHOW ... WHERE, and the constant ones in what it explains.
	explain, _ := props.Body(stmt).(*parse.ExplainStmt)
	onlyExplains := p.Class == plan.Show && explain != nil && explain.Stmt != nil
	runsCode := p.Class != plan.Show || onlyExplains || p.Uses&props.CallsStored != 0
	if len(p.Elsewhere) == 0 || !runsCode || !isRouted {
		return nil
	}
	foreign := b.env.Props().ForeignOf(b.describe(p, stmt))
	isMisplaced := func(r props.RoutineOf) bool {
		isMissing := b.isMissing(props.DatabaseUse{From: r.From, Database: r.Database})
		lacksRows := isMissing || b.needsOtherShards(r.Database, r.Def) || b.isPinnedElsewhere(p, r)
		return lacksRows && (!onlyExplains || b.schema().Routine(b.database(r.Database), r.Def).Writes)
	}
	// The code can be older than the table, so that checkCodeBeside has not seen its placement.
	isOutOfReach := slices.ContainsFunc(foreign.Tables, b.isOutOfReach) ||
		slices.ContainsFunc(foreign.Databases, b.isMissing)
	lacksRows := isOutOfReach && !onlyExplains
	if !foreign.WritesInert && !lacksRows && !slices.ContainsFunc(foreign.Routines, isMisplaced) {
		return nil
	}
	// The error names no object, because the user may have no right to know of it.
	return errcode.New(errcode.Unsupported,
		"a view or stored code that reaches a table or code of another database, which may need other shards,",
		"create the view or the code in that database")
}

// isOutOfReach reports whether the code of a compact database uses a table with rows on another
// shard. Package constraint judges the code of a spread database, but misses the sequences in its
// views and DDL. Both run at the home of their own database.
func (b *builder) isOutOfReach(use props.TableUse) bool {
	from, db := b.database(use.From), b.database(use.Database)
	if from == nil || db == nil {
		return false
	}
	if from.Sharded {
		def := b.env.Catalog.Table(use.Database, use.Name)
		return def != nil && def.Sequence && !vschema.ShareShard(from, from.Home, db, db.Home)
	}
	t := cmp.Or(db.Resolve(use.Name), &vschema.Table{Database: db, Name: use.Name})
	if t.Placement() != vschema.Unsharded {
		return true
	}
	return areApart(from.Shards, from.Home, t.KeyspaceID())
}

// isMissing reports whether code names a database of another keyspace, or the code of a compact
// database names one on another shard. The server would raise an error that a handler could hide.
func (b *builder) isMissing(use props.DatabaseUse) bool {
	from, db := b.database(use.From), b.database(use.Database)
	if from == nil || db == nil {
		return false
	}
	if from.Keyspace != db.Keyspace {
		return true
	}
	return !from.Sharded && !db.Sharded && areApart(from.Shards, from.Home, db.Home)
}

// isPinnedElsewhere reports whether p may call a routine of another database on a shard that has
// only empty copies of that routine's unsharded tables. Package constraint does not follow such a
// call, so this also applies to the code of a spread database.
func (b *builder) isPinnedElsewhere(p *plan.Plan, use props.RoutineOf) bool {
	from, db := b.database(use.From), b.database(use.Database)
	if from == nil || !constraint.Applies(db) {
		return false
	}
	id := b.schema().Routine(db, use.Def).Pinned
	switch {
	case id == nil:
		return false
	case !from.Sharded:
		return areApart(from.Shards, from.Home, id)
	case p.Fast != nil && p.Fast.Kind == plan.Pinned:
		return areApart(from.Shards, p.Fast.ID, id)
	}
	return len(from.Shards) > 1
}

// areApart reports whether two keyspace IDs are on different shards. Comparing the IDs would not
// do: an import can bring databases that use each other, and whose homes only share a shard.
func areApart(shards []vschema.ShardInfo, a, b []byte) bool {
	hasBoth := func(sh vschema.ShardInfo) bool { return sh.Range.Contains(a) && sh.Range.Contains(b) }
	return len(shards) > 0 && !slices.ContainsFunc(shards, hasBoth)
}

// reachesStoredCode reports whether the statement may run a routine, trigger or foreign key action,
// or use a server's sequence.
func (b *builder) reachesStoredCode(p *plan.Plan, stmt parse.Statement) bool {
	for name := range b.seen {
		database, table, _ := strings.Cut(name, ".")
		if t := b.env.Catalog.Table(database, table); t != nil && t.View != nil { // it may call a function
			return true
		}
		if p.Class == plan.Write && b.schema().Reacts(database, table) {
			return true
		}
	}
	return props.UsesOf(stmt, b.env.Mode)&(props.CallsStored|props.UsesServerSequence) != 0
}

// codePlacer checks the calls of routines in one statement.
type codePlacer struct {
	*analysis
	plan *plan.Plan
	key  *shardkey.Key // set once a call has selected the shard
	err  error
}

// place makes sure that one call runs on the shard whose rows the routine uses. It may direct the
// plan there, and records an error if that is impossible. def is nil for an unknown routine, which
// a server reports.
func (s *codePlacer) place(db *vschema.Database, def *catalog.Routine, u *semantics.Unit, args []parse.Expr) {
	if s.err != nil || def == nil || !constraint.Applies(db) {
		return
	}
	routine := s.b.schema().Routine(db, def)
	name := strings.ToLower(def.Kind) + " " + def.Name
	if routine.Fault != nil { // its body needs several shards
		s.err, s.b.codeFault = routine.Fault.Err(), routine.Fault
		return
	}
	if def.Kind == catalog.Procedure && def.Drift != nil { // checkDrift covers functions
		// The home needs no other shard's word for code that it runs by itself.
		staysAtHome := routine.Pinned != nil && slices.Equal(routine.Pinned, db.Home)
		if !staysAtHome || !def.Drift.OnlyUnconfirmed {
			s.err = errcode.New(errcode.SchemaDrift, name, def.Drift.Detail)
			return
		}
	}

	keyValues := routine.Arguments(args) // nil unless parameters select its rows
	fast := s.plan.Fast
	onOneShard := fast != nil && fast.Database == db.Name
	if routine.Pinned == nil && keyValues == nil { // any shard can run it
		return
	}
	if routine.Pinned != nil && s.runsOn(&pin{db, routine.Pinned}, routine.Writes) {
		return
	}
	if keyValues != nil {
		// In SELECT order_count(id) FROM customer, each row brings the call to the right shard.
		if s.b.schema().IsKey(routine.Key, u, keyValues) && s.runsWithRows(routine.Writes) {
			return
		}
		// In SELECT order_count(5), the constant does.
		if onOneShard && s.routeBy(routine.Key, u, keyValues) {
			return
		}
	}
	s.err = errcode.New(errcode.Unsupported, "a call of "+name+" that may run on another shard than its rows",
		"pass a constant in a separate statement, or the sharding column in a query that is not gathered")
}

// placeSequence is like place for a call that uses a server's sequence.
func (s *codePlacer) placeSequence(required *pin) {
	if s.err == nil && !s.runsOn(required, false) {
		s.err = errcode.New(errcode.Unsupported, "a sequence in this statement on sharded tables",
			"assign the value to a variable first")
	}
}

// runsOn reports whether the plan evaluates its calls on the required shard, and sends it there if
// it can run anywhere. writes is true if the call changes rows.
func (s *codePlacer) runsOn(required *pin, writes bool) bool {
	p := s.plan
	if profile, ok := p.Root.(*plan.Profile); ok { // EXPLAIN ANALYZE runs this one
		p = profile.Plan
	}
	if fast := p.Fast; fast != nil {
		if !required.allows(fast) {
			return false
		}
		if fast.Kind == plan.AnyShard {
			fast.Kind = plan.Pinned
			fast.ID = required.id
			p.Reason = "the routine uses a pinned table"
			if slices.Equal(required.id, required.database.Home) {
				p.Reason = "a routine or sequence needs the home shard"
			}
		}
		return true
	}
	// Calls stay in the final query of a gather, and in the staging of an INSERT's rows.
	g, _ := p.Root.(*plan.Gather)
	if insert, ok := p.Root.(*plan.Insert); ok && insert.Staged {
		g = insert.Source
	}
	if g == nil || writes {
		return false
	}
	return g.Database == required.database.Name && slices.Equal(g.Pinned, required.id)
}

// runsWithRows reports whether each expression is evaluated on the shard that stores its row. It
// removes the optional parts of the plan that would evaluate one elsewhere. writes is true if the
// routine changes rows.
func (s *codePlacer) runsWithRows(writes bool) bool {
	p := s.plan
	if profile, ok := p.Root.(*plan.Profile); ok { // EXPLAIN ANALYZE runs this one
		p = profile.Plan
	}
	if op, ok := p.Root.(*plan.Spill); ok { // its fallback gathers
		p.Root = op.Input
	}
	if route, ok := p.Root.(*plan.Route); p.Fast != nil || ok && route.Write {
		return true
	}
	// A read of several shards is not a transaction, so its writes would not be atomic.
	return p.Class == plan.Read && plan.AsGather(p.Root) == nil && !writes
}

// routeBy reports whether a single-shard plan runs on the shard of the values, and sends it there
// if it can run anywhere.
func (s *codePlacer) routeBy(key *shardkey.Key, u *semantics.Unit, values []parse.Expr) bool {
	fast := s.plan.Fast
	refs := make([]plan.ValueRef, len(values))
	for i, e := range values {
		var ok bool
		if refs[i], ok = s.argument(u, e); !ok || s.b.env.Unbound {
			return false
		}
	}
	if fast.Kind == plan.AnyShard {
		s.plan.Reason = "an argument of the routine selects the shard"
		if c := refs[0].Const; c != nil && c.Kind == vindex.Null {
			fast.Kind = plan.Pinned
			fast.ID = []byte{0} // the place of NULL keys
			return true
		}
		// The routine may store the value, so it is converted as in an assignment.
		routeByValue(fast, key.Writer(), refs)
		s.key = key
		return true
	}

	// An earlier call, a condition or an inserted row has chosen the shard. The call must agree.
	chosen := s.key
	_, isInsert := s.Root.Node.(*parse.InsertStmt)
	if target := s.SingleShard(s.Sources); chosen == nil && target != nil {
		chosen = target.Key
	} else if isInsert && isSharded(s.Sources[0]) {
		table := s.Sources[0].Table
		chosen = s.Key(table, table.Primary())
	}
	s.planEachTime() // the agreement holds only for this statement's values
	if chosen == nil || fast.Kind != plan.ByValue || !shardkey.Colocated(key, chosen) {
		return false
	}
	return slices.EqualFunc(refs, fast.Refs(), func(x, y plan.ValueRef) bool {
		if x.Param >= 0 || y.Param >= 0 { // checked when the statement runs as text
			return true
		}
		same, _ := s.b.sameValue(x, y)
		return same
	})
}

// planEachTime keeps the plan out of the cache, and makes a prepared statement run as text.
func (s *codePlacer) planEachTime() {
	s.plan.NoCache = true
	// The session prepares a statement on a server only if its plan has no Rewrite.
	s.plan.Fast.Rewrite = cmp.Or(s.plan.Fast.Rewrite, (&editor{b: s.b}).compile(s.b.statementSpan()))
}

// argument returns the value of a constant, or of a user variable that cannot change before the
// call.
func (s *codePlacer) argument(u *semantics.Unit, e parse.Expr) (plan.ValueRef, bool) {
	variable, isVariable := semantics.Unparen(e).(*parse.Variable)
	if !isVariable {
		return s.value(semantics.Expr{Unit: u, Node: e})
	}
	// A write's triggers may assign the variable, just as the statement itself may.
	if variable.System || s.plan.Class == plan.Write || s.assignsVariables() {
		return plan.ValueRef{}, false
	}
	s.planEachTime()
	// The session has the value as a literal. An unset variable is NULL.
	literal := cmp.Or(s.b.env.Variables[strings.ToLower(variable.Name)], "NULL")
	b := &builder{src: []byte("DO " + literal), env: s.b.env}
	stmt, err := parse.Parse(b.src, b.env.Mode)
	if do, ok := stmt.(*parse.DoStmt); ok && err == nil {
		return b.valueOf(do.Exprs[0])
	}
	return plan.ValueRef{}, false
}

// assignsVariables reports whether the statement, or a function that it calls, may assign a
// variable.
func (s *codePlacer) assignsVariables() (found bool) {
	s.Walk(s.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Binary:
			found = found || x.Op == ":="
		case *parse.FuncCall:
			found = found || s.b.env.Props().ChangesState(x)
		}
		return !found
	})
	return found
}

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
	if b.env.ForcedShard != "" || b.env.VSchema == nil || p.Class == plan.DDL || p.Class == plan.Show {
		return nil
	}
	var call *parse.CallStmt
	switch x := stmt.(type) {
	case *parse.SetStmt:
		return b.placeStoredCode(p, x.Body)
	case *parse.ExplainStmt:
		return b.placeStoredCode(p, x.Stmt)
	case *parse.CallStmt:
		call, stmt = x, &parse.DoStmt{Span: x.Span, Exprs: x.Args}
	case *parse.LoadDataStmt:
		stmt = &parse.InsertStmt{Span: x.Span, Table: x.Table, Replace: x.Duplicate == "REPLACE", Set: x.Set}
	case nil, *parse.OtherStmt:
		return nil
	}
	if call == nil && !b.reachesStoredCode(p, stmt) || call != nil && !constraint.Applies(b.keyspace(p.Fast.Keyspace)) {
		return nil
	}
	a, err := b.analyze(stmt)
	if err != nil {
		return err
	}
	s := &codePlacer{analysis: a, plan: p, err: b.env.Schema().CheckWrites(a.Statement).Err()}
	if call != nil {
		k := cmp.Or(call.Name.Schema.Name, b.env.Keyspace)
		if t := a.SingleShard(a.Sources); t == nil || !t.Any {
			return errcode.New(errcode.Unsupported, "a subquery on a sharded table in CALL",
				"assign it to a variable first")
		}
		s.place(b.keyspace(k), b.env.Catalog.Keyspace(k).Procedure(call.Name.Name.Name), a.Unit, call.Args)
	}
	a.Walk(stmt, func(u *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && props.IsStored(f, b.env.Mode) {
			k := cmp.Or(f.Schema.Name, b.env.Keyspace)
			if u.View != nil {
				k = u.View.Table.Keyspace.Name
			} else if f.Schema.Name == "" && p.Fast != nil { // the server looks in its own database
				k = p.Fast.Keyspace
			}
			s.place(b.keyspace(k), b.env.Catalog.Keyspace(k).Function(f.Name), u, f.Args)
		}
		return s.err == nil
	})
	return s.err
}

func (b *builder) reachesStoredCode(p *plan.Plan, stmt parse.Statement) bool {
	for name := range b.seen {
		keyspace, table, _ := strings.Cut(name, ".")
		if t := b.env.Catalog.Table(keyspace, table); t != nil && t.View != nil ||
			p.Class == plan.Write && b.env.Schema().Reacts(keyspace, table) {
			return true
		}
	}
	return props.UsesOf(stmt, b.env.Mode)&props.CallsStored != 0
}

// codePlacer checks the calls of routines in one statement.
type codePlacer struct {
	*analysis
	plan *plan.Plan
	key  *shardkey.Key // set once a call has selected the shard
	err  error
}

func (s *codePlacer) place(k *vschema.Keyspace, def *catalog.Routine, u *semantics.Unit, args []parse.Expr) {
	if s.err != nil || def == nil || !constraint.Applies(k) {
		return
	}
	r, f := s.b.env.Schema().Routine(k, def), s.plan.Fast
	values, name := r.Arguments(args), strings.ToLower(def.Kind)+" "+def.Name
	switch {
	case r.Fault != nil:
		s.err = r.Fault.Err()
	case def.Drift != nil && def.Kind == catalog.Procedure:
		s.err = errcode.New(errcode.SchemaDrift, name, def.Drift.Detail)
	case r.Unproven && k.Sharded && def.Kind == catalog.Procedure && r.Key == nil && r.Pinned == nil:
		s.err = errcode.New(errcode.Unsupported, "CALL of a shard-local procedure without a sharding key",
			"choose one shard with USE `KEYSPACE:SHARD`")
	case r.Pinned != nil && f != nil && f.Keyspace == k.Name && (f.Kind == plan.AnyShard || slices.Equal(f.ID, r.Pinned)):
		f.Kind, f.ID = plan.Pinned, r.Pinned
	case r.Pinned == nil && values == nil:
	case values != nil && s.b.env.Schema().IsKey(r.Key, u, values) && s.runsWithRows(r.Writes):
	case values != nil && f != nil && f.Keyspace == k.Name && s.routeBy(r.Key, u, values):
	case def.Kind == catalog.Function && k.ShardLocal(vschema.Routines):
	default:
		s.err = errcode.New(errcode.Unsupported, "a call of "+name+" that may run on another shard than its rows",
			"pass a constant in a separate statement, or the sharding column in a query that is not gathered")
	}
}

// runsWithRows reports whether each expression is evaluated on the shard that stores its row.
func (s *codePlacer) runsWithRows(writes bool) bool {
	p := s.plan
	if m, ok := p.Root.(*plan.Modify); ok && m.Direct != nil {
		p.Root = m.Direct
	}
	if r, ok := p.Root.(*plan.Route); p.Fast != nil || ok && r.Write {
		return true
	}
	if spill, ok := p.Root.(*plan.Spill); ok {
		p.Root = spill.Input
	}
	return !writes && (p.Strategy == "scatter" || p.Strategy == "merge")
}

// routeBy reports whether a single-shard plan runs on the shard of the values, and sends it there
// if it can run anywhere.
func (s *codePlacer) routeBy(key *shardkey.Key, u *semantics.Unit, values []parse.Expr) bool {
	f, refs := s.plan.Fast, make([]plan.ValueRef, len(values))
	for i, e := range values {
		var ok bool
		if refs[i], ok = s.argument(u, e); !ok || s.b.env.Unbound {
			return false
		}
	}
	if c := refs[0].Const; f.Kind == plan.AnyShard && c != nil && c.Kind == vindex.Null {
		f.Kind, f.ID = plan.Pinned, []byte{0} // the place of NULL keys
		return true
	}
	if f.Kind == plan.AnyShard {
		f.Kind, s.key, s.plan.Reason = plan.ByValue, key, "an argument of the routine selects the shard"
		switch v := key.Writer().(type) {
		case vindex.MultiColumn:
			f.Multi, f.Values = v, refs
		case vindex.Functional:
			f.Vindex, f.Value = v, refs[0]
		}
		return true
	}
	chosen := s.key
	if t := s.SingleShard(s.Sources); chosen == nil && t != nil {
		chosen = t.Key
	} else if _, insert := s.Root.Node.(*parse.InsertStmt); insert && s.Sources[0].Kind == semantics.Sharded {
		chosen = s.Key(s.Sources[0].Table, s.Sources[0].Table.Primary())
	}
	s.planEachTime()
	return chosen != nil && f.Kind == plan.ByValue && shardkey.Colocated(key, chosen) &&
		slices.EqualFunc(refs, f.Refs(), func(x, y plan.ValueRef) bool {
			if x.Param >= 0 || y.Param >= 0 {
				return true
			}
			same, _ := s.b.sameValue(x, y)
			return same
		})
}

// planEachTime keeps the plan out of the cache, and makes a prepared statement run as text.
func (s *codePlacer) planEachTime() {
	s.plan.NoCache = true
	s.plan.Fast.Rewrite = cmp.Or(s.plan.Fast.Rewrite, (&editor{b: s.b}).compile(s.b.statementSpan()))
}

// argument returns the value of a constant, or of a user variable that cannot change before the
// call.
func (s *codePlacer) argument(u *semantics.Unit, e parse.Expr) (plan.ValueRef, bool) {
	v, ok := semantics.Unparen(e).(*parse.Variable)
	if !ok || v.System || s.assignsVariables() || s.plan.Class == plan.Write {
		return s.value(semantics.Expr{Unit: u, Node: e})
	}
	s.planEachTime()
	b := &builder{src: []byte("DO " + cmp.Or(s.b.env.Variables[strings.ToLower(v.Name)], "NULL")), env: s.b.env}
	stmt, err := parse.Parse(b.src, b.env.Mode)
	if do, ok := stmt.(*parse.DoStmt); ok && err == nil {
		return b.valueOf(do.Exprs[0])
	}
	return plan.ValueRef{}, false
}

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

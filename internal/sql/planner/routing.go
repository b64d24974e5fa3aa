package planner

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// routing describes the target shards of a whole statement.
type routing struct {
	database string
	fast     *plan.Fast     // set for a single shard
	dest     plan.Dest      // the shards that each return part of the result
	in       *parse.InExpr  // the condition that lists the values of dest, or nil
	stages   logical.Stages // of the outermost block, that each shard completes
	reason   string         // for EXPLAIN
}

// singleShard reports whether one shard can run the statement. r may be nil.
func (r *routing) singleShard() bool { return r != nil && r.fast != nil }

// byUniqueValue reports whether the rows are on one shard, which may be known only after a lookup.
func (r *routing) byUniqueValue() bool {
	return r.dest.Kind == plan.DestValue && r.dest.Vindex.Unique()
}

// route returns the target shards, or nil if they cannot run the statement independently.
func (a *analysis) route() *routing {
	if a.b.root().gathersMetadata && len(a.metadataTables()) > 0 {
		return nil
	}
	// One shard can run any clause. Several shards can run the statement only if no join or
	// subquery crosses them, and the caller must still combine their results.
	if target := a.SingleShard(a.Sources); target != nil {
		if target = a.withFunctions(target); target == nil {
			return nil
		}
		return a.routeSingle(target)
	}
	scatter := a.Scatter()
	if scatter == nil {
		return nil
	}
	target := a.withFunctions(&scatter.Target)
	if target == nil {
		return nil
	}
	shards := a.routeTo(target)
	shards.stages = scatter.Stages
	switch {
	case shards.dest.Lookup != nil && shards.byUniqueValue():
		shards.reason = "a unique lookup vindex finds the shard"
	case shards.dest.Lookup != nil:
		shards.reason = "a lookup vindex finds the shards"
	case shards.dest.Search != nil:
		shards.reason = "a global index finds the shards"
	case len(a.Sources) == 1 || a.Root.Block == nil: // one table, or a UNION ALL
		shards.reason = "the rows are on several shards"
	default:
		shards.reason = "the joined rows are co-located"
	}
	return shards
}

// routeTo translates a logical target, whose values are expressions, to a destination, whose values
// are found in each statement that uses the plan.
func (a *analysis) routeTo(target *logical.Target) *routing {
	shards := &routing{database: a.b.env.Database, dest: plan.Dest{Kind: plan.DestAll}, in: target.In}
	if target.Database != nil {
		shards.database = target.Database.Name
	}
	switch {
	case target.Any:
		shards.dest.Kind = plan.DestAny
	case target.Pinned != nil:
		shards.dest = plan.Dest{Kind: plan.DestPinned, ID: target.Pinned}
	case target.Key != nil:
		// Reader converts each value as a comparison with the column would.
		shards.dest = plan.Dest{Kind: plan.DestValue, Vindex: target.Key.Reader(), Lookup: target.Lookup}
		if target.List {
			shards.dest.Kind = plan.DestIn
		}
		for _, e := range target.Values {
			ref, _ := a.value(e) // a target has only Routable values
			shards.dest.Values = append(shards.dest.Values, ref)
		}
	default:
		// An index comes last, because it costs a query and may still name several shards.
		if search := a.indexSearch(target.Inputs); search != nil {
			shards.dest = plan.Dest{Kind: plan.DestIndex, Search: search}
		} else if searches := a.branchSearches(target.Inputs); searches != nil {
			shards.dest = plan.Dest{Kind: plan.DestIndex, Search: searches[0], Or: searches[1:]}
		}
	}
	return shards
}

// routeSingle returns the routing for a target that is one shard.
func (a *analysis) routeSingle(target *logical.Target) *routing {
	shards := a.routeTo(target)
	if target.Database == nil { // SELECT billing.tax(5) must run where the function is
		shards.database = cmp.Or(a.functionDatabase(), shards.database)
	}
	// Any shard will do, unless the rows are pinned or selected by a key.
	fast := a.b.anyShard(shards.database)
	shards.fast = fast
	shards.database = fast.Database
	switch {
	case target.Database == nil:
		shards.reason = "no sharded table"
	case !target.Database.Sharded:
		shards.reason = "unsharded keyspace"
	case target.Any:
		shards.reason = "reference table"
	case target.Pinned != nil:
		fast.Kind = plan.Pinned
		fast.ID = target.Pinned
		shards.reason = pinnedReason(target.Database, target.Pinned)
	default:
		routeByValue(fast, shards.dest.Vindex, shards.dest.Values)
		shards.reason = "the sharding key has one value"
	}
	return shards
}

// choiceOf returns Fast.Choice for a plan that has its properties.
func (b *builder) choiceOf(p *plan.Plan) plan.Choice {
	callsFunction := p.Uses&props.CallsStored != 0
	usesDatabase := len(p.Tables) > 0 || p.Uses&props.UsesTables != 0 || callsFunction
	switch {
	case p.SameServer:
		return plan.NoChoice
	case p.Fast.Kind == plan.ByValue: // without a matching row, it locks and writes nothing
		return plan.HealthyShard
	// Locks on two copies of a reference row would not exclude each other. Writers lock the first
	// copy before the others, so a reader that locks it too cannot deadlock with them.
	case p.Locks, p.Class == plan.Write, p.Class == plan.DDL:
		return plan.NoChoice
	// Only the home has the sizes and AUTO_INCREMENT values of unsharded tables, and their events.
	case p.ReadsMetadata && p.Fast.Kind == plan.AnyShard:
		return plan.HomeIfHealthy
	case p.ReplicaSafe && !usesDatabase: // such as the SELECT @@version of a driver that connects
		return plan.HealthyKeyspace
	case p.Fast.Kind == plan.AnyShard:
		return plan.HealthyShard
	}
	return plan.NoChoice
}

// routeByValue sends a Fast plan to the shard of values, which has one entry per column of v.
func routeByValue(fast *plan.Fast, v vindex.Vindex, values []plan.ValueRef) {
	fast.Kind = plan.ByValue
	switch v := v.(type) {
	case vindex.MultiColumn:
		fast.Multi = v
		fast.Values = values
	case vindex.Functional:
		// The common case has fields of its own, so that routing it needs no slice.
		fast.Vindex = v
		fast.Value = values[0]
	}
}

// divideInList edits the IN list that selects the shards, so that each receives only its own
// values. It reports whether there is such a list.
func (a *analysis) divideInList(ed *editor, shards *routing) bool {
	// Values that come from OR or from tuples select shards too, but stay in the text.
	if shards.dest.Kind != plan.DestIn || shards.in == nil {
		return false
	}
	values := shards.in.List
	var members []*plan.Text
	for _, e := range values {
		members = append(members, (&editor{b: a.b}).compile(e.Range()))
	}
	list := parse.Span{Start: values[0].Range().Start, End: values[len(values)-1].Range().End}
	ed.put(list, plan.ListText(members))
	return true
}

// destOf turns the destination of a fast plan into that of a route.
func destOf(f *plan.Fast) plan.Dest {
	switch f.Kind {
	case plan.Pinned:
		return plan.Dest{Kind: plan.DestPinned, ID: f.ID}
	case plan.ByValue:
		if f.Multi != nil {
			return plan.Dest{Kind: plan.DestValue, Vindex: f.Multi, Values: f.Values}
		}
		return plan.Dest{Kind: plan.DestValue, Vindex: f.Vindex, Values: []plan.ValueRef{f.Value}}
	case plan.OneShard:
		return plan.Dest{Kind: plan.DestOneShard, Shard: f.Shard}
	}
	return plan.Dest{Kind: plan.DestAny}
}

// functionDatabase returns a database that qualifies a function or a sequence, or "".
func (a *analysis) functionDatabase() (name string) {
	a.b.walk(a.Root.Node, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		if !ok {
			return true
		}
		if qualifier, _ := objectQualifier(call, a.b.env.Mode); a.b.database(qualifier) != nil {
			name = qualifier
			a.b.recordTable(name, "*") // the user must be allowed to see the database
		}
		return true
	})
	return name
}

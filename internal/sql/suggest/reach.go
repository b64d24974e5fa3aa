package suggest

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Reach classifies a statement by the shards that it needs. A greater value is worse.
type Reach uint8

// Values of Reach. The first two count as reaching one shard.
const (
	OneShard    Reach = iota // its values select the shard, or any shard can run it
	PinnedShard              // always the shard of the unsharded tables
	AfterLookup              // a unique index or lookup vindex finds its one shard, or it maintains one
	SomeShards               // its values select several shards
	Probing                  // it writes to some shards, and checks a unique key on all others
	AllShards                // every shard runs a query
	Combined                 // the gateway or one server joins rows from several shards
	AllCopies                // it writes to a reference table
	Refused                  // the gateway would return an error
)

// String returns the name of r in the API.
func (r Reach) String() string {
	return [...]string{
		"one-shard", "pinned-shard", "lookup", "some-shards", "unique-check", "all-shards", "cross-shard-join",
		"all-copies", "refused",
	}[r]
}

func reachOf(p *plan.Plan, env plan.Env) Reach {
	switch {
	case p.Fast != nil && p.Fast.Kind == plan.Pinned:
		return PinnedShard
	case p.Fast != nil:
		return OneShard
	case p.Shortcut != nil && p.Shortcut.Search.FindsOneRow():
		return AfterLookup
	}
	return reachOfOp(p.Root, env)
}

func reachOfOp(op plan.Op, env plan.Env) (r Reach) {
	switch o := op.(type) {
	case *plan.Route:
		return reachOfRoute(o)
	case *plan.Insert:
		r = max(reachOfInsert(o, env), reachOfKeys(o.KeyWork, env))
	case *plan.Modify:
		return reachOfModify(o, env)
	case *plan.Broadcast:
		return AllShards
	case *plan.Spill:
		return reachOfOp(o.Input, env)
	case *plan.Page:
		return reachOfOp(o.Whole, env)
	case *plan.Seek:
		return reachOfOp(o.Fallback, env)
	case *plan.Join:
		return Combined
	case *plan.Gather:
		if len(o.Tables) > 1 {
			return Combined
		}
	}
	for _, in := range op.Inputs() {
		r = max(r, reachOfOp(in, env))
	}
	return r
}

func reachOfRoute(r *plan.Route) Reach {
	switch d := r.Dest; {
	case r.Write && r.CountOnce:
		return AllCopies
	case d.Kind == plan.DestAll:
		return AllShards
	case d.Kind == plan.DestPinned:
		return PinnedShard
	case d.Kind == plan.DestIndex && d.Search.FindsOneRow() && d.Or == nil:
		return AfterLookup
	case d.Kind == plan.DestIn, d.Kind == plan.DestIndex, d.Lookup != nil && !d.Vindex.Unique():
		return SomeShards
	case d.Lookup != nil:
		return AfterLookup
	}
	return OneShard
}

func reachOfInsert(in *plan.Insert, env plan.Env) Reach {
	switch {
	case in.Table.Reference:
		return AllCopies
	case in.Table.Pinned != nil:
		return PinnedShard
	case probes(env, in.Table, in.Keys):
		return Probing
	case in.Select || len(in.Rows) != 1 || in.Bulk != nil:
		return SomeShards
	case hasEntries(env, in.Table):
		return AfterLookup
	}
	return OneShard
}

// reachOfKeys returns what the remote foreign keys add to a write.
func reachOfKeys(work plan.KeyWork, env plan.Env) Reach {
	for _, key := range work.Children {
		if !routesChildren(env.Catalog.Table(key.Child.Database.Name, key.Child.Name), key) {
			return AllShards
		}
	}
	if work.Empty() {
		return OneShard
	}
	return AfterLookup
}

// probes reports whether a write of the keys must ask all shards, because one has no global index.
func probes(env plan.Env, t *vschema.Table, keys []plan.UniqueKey) bool {
	indexes := env.GlobalIndexes(t)
	return slices.ContainsFunc(keys, func(k plan.UniqueKey) bool {
		return k.Scope == plan.GlobalKey && globalindex.ForKey(indexes, k.Name) == nil
	})
}

// hasEntries reports whether the rows of t have index entries or lookup rows on other shards.
func hasEntries(env plan.Env, t *vschema.Table) bool {
	return len(t.Owned()) > 0 || len(env.GlobalIndexes(t)) > 0
}

func reachOfModify(m *plan.Modify, env plan.Env) Reach {
	if m.Select == nil {
		return Refused
	}
	r := reachOf(m.Select, env)
	for _, t := range m.Targets {
		r = max(r, reachOfKeys(t.KeyWork, env))
		switch {
		case t.Table.Reference:
			r = max(r, AllCopies)
		case probes(env, t.Table, t.Unique):
			r = max(r, Probing)
		case t.Moves:
			r = max(r, SomeShards)
		case t.Tracked && hasEntries(env, t.Table):
			r = max(r, AfterLookup)
		}
	}
	return r
}

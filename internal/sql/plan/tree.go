package plan

import (
	"slices"
	"strings"
)

// Type classifies a plan by the shards that it uses. EXPLAIN, the query statistics and the metrics
// all use these names.
type Type uint8

// Types of plans.
const (
	NoPlan      Type = iota // the statement failed before it had a plan
	Local                   // the gateway answers
	SingleShard             // one shard runs the statement
	MultiShard              // a vindex or a global index selects the shards
	Scatter                 // all shards run the statement
	Joined                  // the gateway joins the rows of two routes
	Gathered                // one server combines the rows of several shards
	Interpreted             // the gateway runs its stored code
)

// String returns the name of the type in the API and in metrics.
func (t Type) String() string {
	return [...]string{"none", "local", "single-shard", "multi-shard", "scatter", "join", "gather", "stored-code"}[t]
}

// Type returns the plan's type. It does not allocate if Fast is set.
func (p *Plan) Type() Type {
	if p.Fast != nil || p.Shortcut != nil && p.Shortcut.Search.FindsOneRow() {
		return SingleShard
	}
	switch op := p.Root.(type) {
	case *Profile:
		return op.Plan.Type()
	case *OrderedLock:
		return (&Plan{Root: op.Input, Env: p.Env}).Type()
	case *Interpret:
		return Interpreted
	case *Lines:
		return Local
	case *Join:
		// A join or gather keeps its name even if its routes scatter.
		return Joined
	case *Spill:
		if hasJoin(op) {
			return Joined
		}
	case *Gather:
		return Gathered
	case *Page:
		if op.Join != nil {
			return Joined
		}
		return Gathered
	case *Seek:
		return (&Plan{Root: op.Fallback, Env: p.Env}).Type()
	case *NextValue:
		return SingleShard
	}
	if p.Scatters() {
		return Scatter
	}
	// Only a plain route can be complete on one shard. Any other operator may involve more.
	if route, ok := p.Root.(*Route); ok && route.Copies == nil && route.Dest.oneShard() {
		return SingleShard
	}
	return MultiShard
}

func hasJoin(o Op) bool {
	_, isJoin := o.(*Join)
	return isJoin || slices.ContainsFunc(o.Inputs(), hasJoin)
}

// oneShard reports whether a destination that does not scatter selects a single shard.
func (d *Dest) oneShard() bool {
	switch d.Kind {
	case DestIn, DestEachDatabase:
		return false
	case DestValue: // a lookup vindex that is not unique may find rows on several
		return d.Vindex.Unique()
	case DestIndex:
		return d.Search.FindsOneRow() && d.Or == nil
	}
	return true
}

// Scatters reports whether any operator uses all shards of a sharded database.
func (p *Plan) Scatters() bool { return p.scatters(p.Root) }

// scatters reports whether o or an operator below it uses all shards.
func (p *Plan) scatters(o Op) bool {
	return o != nil && (p.usesAllShards(o) || slices.ContainsFunc(o.Inputs(), p.scatters))
}

func (p *Plan) usesAllShards(o Op) bool {
	switch o := o.(type) {
	case *Broadcast:
		return true
	case *Route:
		if o.Dest.Kind == DestAll {
			db := p.Env.VSchema.Database(o.Database)
			// In an unsharded database, all shards are one.
			return db != nil && db.Sharded
		}
	}
	return false
}

// Node is an operator in a form for display. See controlv1.PlanNode for the fields.
type Node struct {
	Operator, Detail, SQL string
	Scatter               bool
	Inputs                []Node
}

// Tree returns the lines of Explain as a tree.
func (p *Plan) Tree() Node {
	if p.Fast == nil {
		return p.node(p.Root)
	}
	n := Node{Operator: "Route"}
	n.Detail, n.SQL, _ = strings.Cut(p.Fast.line(), ": ")
	return n
}

func (p *Plan) node(o Op) Node {
	if g, ok := o.(*Gather); ok && g.Preferred != nil {
		o = g.Preferred
	}
	n := Node{Scatter: p.usesAllShards(o)}
	n.Operator, n.Detail, _ = strings.Cut(o.line(), " ")
	switch o.(type) {
	case *OrderedLock, *Route, *Broadcast, *Gather:
		// The lines of these operators end with their query.
		n.Detail, n.SQL, _ = strings.Cut(n.Detail, ": ")
	}
	for _, in := range o.Inputs() {
		n.Inputs = append(n.Inputs, p.node(in))
	}
	return n
}

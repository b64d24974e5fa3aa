package suggest

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// estimate is what the plan of a statement says about one call.
type estimate struct {
	reach    Reach
	cost     Cost // zero if reach is Refused
	scatters bool // every shard takes part
	// keys has the remote keys that the call enforces, including those that its cascades reach.
	keys plan.KeyWork
}

// estimator adds up the steps of a plan. Like the capacity guide, it assumes that rows, index
// entries and counters never share a shard by chance.
type estimator struct {
	estimate
	env    plan.Env
	shards float64

	// checksFirst is true if claims or locks precede the write. They share one round trip.
	checksFirst      bool
	provesLocks      bool // of parents on other shards, in one round trip before the commit
	writes           bool
	needsTransaction bool
	participants     float64 // the shards that commit rows, besides the first
}

// estimate plans a statement as a gateway would.
func (p *problem) estimate(s *statement, env plan.Env) estimate {
	built, err := planner.Build(s.sql, s.slots, s.tree, env)
	if err != nil {
		return estimate{reach: Refused}
	}
	e := p.estimator(env)
	if e.reach = reachOf(built, env); e.reach == Refused {
		return e.estimate
	}
	e.writes = built.MayWrite()
	e.plan(built)
	if e.writes {
		e.add(1, commit)
	}
	e.finish()
	return e.estimate
}

func (p *problem) estimator(env plan.Env) *estimator {
	return &estimator{env: env, shards: float64(p.shards)}
}

func (e *estimator) add(times float64, s step) { e.cost.add(times, s.cost()) }

// send adds a statement that some shards run at the same time.
func (e *estimator) send(shards float64) {
	e.add(shards, shardStatement)
	e.add(1, roundTrip)
	e.scatters = e.scatters || shards == e.shards
}

// finish adds the steps that a call needs only once, and returns its cost.
func (e *estimator) finish() Cost {
	if e.checksFirst {
		e.add(1, roundTrip)
	}
	if e.provesLocks {
		e.add(1, roundTrip)
	}
	if e.participants > 0 {
		e.add(min(e.participants, e.shards-1), participant)
		e.add(1, atomicCommit)
	}
	if e.needsTransaction || e.checksFirst || e.participants > 0 {
		e.add(1, transaction)
		e.add(1, roundTrip) // BEGIN goes with the first statement
	}
	return e.cost
}

// plan adds a whole plan. It returns the most shards that one of its statements uses.
func (e *estimator) plan(p *plan.Plan) (shards float64) {
	switch {
	case p.Fast != nil:
	case p.Shortcut != nil && p.Shortcut.Search.FindsOneRow():
		e.search(p.Shortcut.Search)
	default:
		return e.op(p.Root)
	}
	e.send(1)
	return 1
}

// op is like plan for an operator and its inputs.
func (e *estimator) op(op plan.Op) (shards float64) {
	switch o := op.(type) {
	case *plan.Route:
		return e.route(o)
	case *plan.Broadcast:
		e.send(e.shards)
		return e.shards
	case *plan.Join:
		return max(e.op(o.Left), e.route(o.Right, o.KeyFilter))
	case *plan.GatherTable:
		return e.route(o.Input, o.KeyFilters...)
	case *plan.Gather:
		e.send(1) // the final query
	case *plan.Page:
		return e.op(o.Inputs()[0]) // the first attempt usually answers
	case *plan.Modify:
		return e.modify(o)
	case *plan.Insert:
		shards = e.insert(o)
	}
	for _, in := range op.Inputs() {
		shards = max(shards, e.op(in))
	}
	return shards
}

func (e *estimator) route(r *plan.Route, filters ...plan.KeyFilter) (shards float64) {
	if r.Write && r.CountOnce {
		e.send(1) // locks the first copy
		return e.writeCopies()
	}
	shards = e.find(r.Dest, filters)
	if r.Write && r.Dest.Kind == plan.DestIndex {
		e.send(shards) // the rows are locked first, and then written by key
		e.needsTransaction = true
	}
	e.send(shards)
	if r.Write {
		e.changeRows(shards)
	}
	return shards
}

// find adds the reads that select the shards of a destination, and returns their number.
func (e *estimator) find(d plan.Dest, filters []plan.KeyFilter) (shards float64) {
	if d.Lookup != nil {
		e.add(1, indexRead)
	}
	switch d.Kind {
	case plan.DestIn:
		return float64(min(len(d.Values), fewShards))
	case plan.DestIndex:
		e.search(d.Search)
		return float64(min(len(d.Search.Tuples)+len(d.Or), fewShards))
	case plan.DestAll:
		return e.narrow(filters)
	}
	return 1
}

// narrow is like find for a route that only the keys of earlier rows can keep from a scatter.
func (e *estimator) narrow(filters []plan.KeyFilter) (shards float64) {
	for _, f := range filters {
		switch {
		case f.Search != nil:
			e.search(f.Search)
		case f.Lookup != nil:
			e.add(1, indexRead)
		case f.Vindex == nil:
			continue
		}
		return fewShards
	}
	return e.shards
}

func (e *estimator) search(s *plan.IndexSearch) {
	switch {
	case s.FindsOneRow():
		e.add(coldShare, indexRead)
		if !e.writes { // a plain read checks a remembered shard in the same round trip
			e.add(1-coldShare, shardStatement)
		}
	case s.Index.Unique: // the gateway rarely remembers all of several values
		e.add(1, indexRead)
	default: // it reads the entries again, because a row may have moved
		e.add(2, indexRead)
	}
}

// changeRows adds the transactions of a write that has searched some shards, and returns the number
// on which rows change. A scatter is taken to find its rows on one.
func (e *estimator) changeRows(searched float64) (changed float64) {
	if searched < e.shards {
		e.participants += searched - 1
		return searched
	}
	e.add(searched-1, transaction)
	e.needsTransaction = true
	return 1
}

// writeCopies adds the write of a reference table. Each copy but the first also gets a query for a
// digest of the old rows.
func (e *estimator) writeCopies() (shards float64) {
	e.add(e.shards-1, shardStatement)
	e.send(e.shards)
	e.participants += e.shards - 1
	return e.shards
}

func (e *estimator) insert(in *plan.Insert) (shards float64) {
	if e.env.Counted(in.Table) != nil {
		e.add(1, counter)
	}
	e.enforce(in.KeyWork)
	switch {
	case in.Table.Reference:
		return e.writeCopies()
	case in.Table.Primary() == nil:
		shards = 1
	case in.Select || in.Bulk != nil:
		shards = fewShards
	default:
		shards = float64(min(len(in.Rows), fewShards))
	}
	if in.Searches { // for conflicting rows, on the new row's shard and in the index
		e.send(shards)
		e.add(1, indexRead)
	}
	e.claim(shards, in.Table, in.Keys, in.Indexes)
	e.send(e.changeRows(shards))
	return shards
}

// claim adds the index entries, lookup rows and uniqueness checks for some rows of t.
func (e *estimator) claim(rows float64, t *vschema.Table, keys []plan.UniqueKey, indexes []*globalindex.Index) {
	for _, x := range indexes {
		e.checksFirst = true
		e.add(rows, indexEntry)
		if x.Unique {
			e.add(rows, uniqueCheck)
		}
	}
	for range t.Owned() {
		e.send(rows)
		e.participants += rows
	}
	if probes(e.env, t, keys) {
		e.send(e.shards)
		e.changeRows(e.shards)
	}
}

func (e *estimator) modify(m *plan.Modify) (shards float64) {
	if m.Unchanged != nil { // applications that assign all columns rarely change a parent
		return e.route(m.Unchanged)
	}
	e.needsTransaction = true
	shards = e.plan(m.Select)
	changed := e.changeRows(shards)
	for _, t := range m.Targets {
		e.enforce(t.KeyWork)
		if t.Table.Reference {
			e.writeCopies()
			continue
		}
		if m.DeletedKey == nil { // otherwise the write replaces the query
			e.send(changed)
		}
		if t.Tracked {
			e.claim(changed, t.Table, t.Unique, t.Indexes)
		}
		if t.Moves { // the row is inserted on its new shard
			e.send(changed)
			e.participants += changed
		}
	}
	return shards
}

// enforce adds what a write does for remote foreign keys.
func (e *estimator) enforce(work plan.KeyWork) {
	for _, key := range work.Parents {
		e.keys.Parents = append(e.keys.Parents, key)
		e.lockParent(key)
	}
	for _, key := range work.Children {
		if slices.Contains(e.keys.Children, key) { // cascades can form a cycle
			continue
		}
		e.keys.Children = append(e.keys.Children, key)
		e.findChildren(key)
		if key.OnDelete == catalog.Cascade {
			e.enforce(plan.KeyWork{Children: key.Child.Children})
		}
	}
}

// staysOnShard reports whether a key is remote only because its cascades reach another remote key.
func (e *estimator) staysOnShard(key *vschema.ForeignKey) bool {
	return e.env.Schema().FitsServers(key.Child, &key.ForeignKey)
}

func (e *estimator) lockParent(key *vschema.ForeignKey) {
	e.checksFirst = true
	if e.staysOnShard(key) {
		e.add(1, shardStatement)
	} else {
		e.add(1, parentLock)
		e.provesLocks = true
	}
}

// findChildren adds the search for the children of a removed parent, and the key's action on them.
func (e *estimator) findChildren(key *vschema.ForeignKey) {
	e.needsTransaction = true
	shards := 1.0
	if !routesChildren(e.env.Catalog.Table(key.Child.Database.Name, key.Child.Name), key) {
		shards = e.shards
	}
	e.send(shards) // lists the redo records
	e.send(shards)
	e.changeRows(shards)
	if key.Cascades() {
		e.send(1)
	}
	switch {
	case e.staysOnShard(key):
	case key.Cascades():
		e.participants++
	default:
		e.add(1, transaction)
	}
}

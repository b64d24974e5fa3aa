package suggest

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Costs. A cost of 1 equals that of sending every query to all shards. Each of the first four
// outweighs all that follow.
const (
	// faultCost is for an object that would not work, and for a move that would be refused.
	faultCost = 1e6
	// unmetCost is for a table that the user has named, and that stays as it is.
	unmetCost = 1e4
	// refusalCost is for an observed query that would fail, however rare it is.
	refusalCost = 1e3
	// largeCost is for a large table that stays unsharded.
	largeCost = 10
	// remoteCost multiplies the child's share of the data if a key between large tables spans
	// shards. It exceeds the usual differences between the costs of sharding keys.
	remoteCost = 0.3
	// A small table moves only if that saves this much. Sharding is the cheaper way, because it
	// stays right when the table grows or is written more often.
	followCost, referenceCost = 0.02, 0.03
)

const (
	// maxWork ends a search after a few seconds. A term that must be computed counts as missWork.
	maxWork, missWork = 60_000_000, 2_000
	// minGain is the smallest difference between costs that is not a rounding error.
	minGain = 1e-7
)

// judge returns the value of a term. It asks the planner or the constraint checker only once for
// each combination of options.
func (p *problem) judge(x *term, a assignment) verdict {
	key := make([]byte, 0, 32)
	for _, i := range x.tables {
		key = append(key, a[i])
	}
	v, ok := x.known[string(key)]
	p.work++
	if ok {
		return v
	}
	d := x.objects
	d.doc = p.document(a, x.tables)
	switch {
	case x.query != nil:
		v.reach = x.query.reach(d.env(p.mode))
	case x.key != nil:
		s := d.schema()
		v.remote = !s.FitsServers(s.VSchema.Database(p.source.Name).Resolve(x.key.child.def.Name), &x.key.ForeignKey)
		if v.remote {
			v.fault = p.faultIfRemote(x.key)
		}
	default:
		v.fault = d.fault()
	}
	x.known[string(key)] = v
	p.work += missWork
	return v
}

// faultIfRemote returns what breaks if gateways must enforce a key, such as a trigger that inserts
// its children. That does not depend on where the tables are.
func (p *problem) faultIfRemote(k *foreignKey) *constraint.Fault {
	if k.checked || k.isRemote {
		return k.ifRemote
	}
	k.checked = true
	child := k.child.def.Name
	if p.forImport {
		k.ifRemote = &constraint.Fault{
			Object: "foreign key " + k.Name + " of table " + child,
			Reason: "it would span shards, which movetables does not allow", Fix: "shard the table after the move",
		}
		return k.ifRemote
	}
	doc := *p.current
	doc.Tables = map[string]vschema.TableDoc{}
	maps.Copy(doc.Tables, p.current.Tables)
	entry := doc.Tables[child]
	entry.ForeignKeys = append(slices.Clip(entry.ForeignKeys), vschema.ForeignKeyDoc{
		Name: k.Name, Columns: k.Columns, ParentTable: k.ParentTable, ParentColumns: k.ParentColumns,
		OnDelete: k.OnDelete, OnUpdate: k.OnUpdate,
	})
	doc.Tables[child] = entry
	if faults := p.present.NewFaults(p.with(&doc), p.source.Name); len(faults) > 0 {
		k.ifRemote = faults[0]
	}
	return k.ifRemote
}

// breaks reports whether a term works at present, and would not under a.
func (p *problem) breaks(x *term, a assignment) bool {
	fails := func(v verdict) bool { return v.fault != nil || v.reach == Refused }
	return fails(p.judge(x, a)) && !fails(p.judge(x, make(assignment, len(a))))
}

func (p *problem) cost(x *term, a assignment) float64 {
	switch v := p.judge(x, a); {
	case v.reach == Refused && p.breaks(x, a):
		return refusalCost
	case v.fault != nil && p.breaks(x, a):
		return faultCost
	case x.query != nil:
		return v.reach.cost() * float64(x.query.Calls) / float64(p.calls)
	// A foreign key alone is no reason to move a small table.
	case v.remote && x.key.child.belongsOnShards() && x.key.parent.belongsOnShards():
		return remoteCost * x.key.child.share
	}
	return 0
}

func (p *problem) total(a assignment) (sum float64) {
	for i, t := range p.tables {
		sum += t.options[a[i]].cost
	}
	for _, x := range p.terms {
		sum += p.cost(x, a)
	}
	return sum
}

// solve returns the cheapest assignment that it finds. From the present placement, it applies the
// best move of each table in turn, until no move lowers the cost.
func (p *problem) solve() assignment {
	p.work = 0
	a := make(assignment, len(p.tables))
	cost := p.total(a)
	for improved := true; improved; {
		improved = false
		for i, t := range p.tables {
			if !p.mayGain(a, i) {
				continue
			}
			from := a
			for o := range t.options {
				if p.work > maxWork {
					return a
				}
				alone := slices.Clone(from)
				alone[i] = byte(o)
				for _, next := range []assignment{alone, p.propagate(from, i, byte(o))} {
					if c := p.total(next); c < cost-minGain {
						a = next
						cost = c
						improved = true
					}
				}
			}
		}
	}
	return a
}

// mayGain reports whether another option for table i can lower the cost. It cannot for a small
// table among unsharded ones, and most tables are such.
func (p *problem) mayGain(a assignment, i int) bool {
	t := p.tables[i]
	hasLeft := func(j int) bool { return p.tables[j].options[a[j]].placement() != Unsharded }
	return t.options[a[i]].cost > 0 ||
		slices.ContainsFunc(t.terms, func(x *term) bool { return slices.ContainsFunc(x.tables, hasLeft) })
}

// propagate returns a copy of from in which table first has option o and the related tables follow.
// A single change rarely helps, because a parent and its children must change together. Each
// neighbor of a changed table therefore takes the option that best suits the tables changed so far.
func (p *problem) propagate(from assignment, first int, o byte) assignment {
	a := slices.Clone(from)
	settled := make([]bool, len(from))
	a[first], settled[first] = o, true
	for queue := []int{first}; len(queue) > 0; queue = queue[1:] {
		asked := map[int]bool{}
		for _, x := range p.tables[queue[0]].terms {
			for _, i := range x.tables {
				if settled[i] || asked[i] {
					continue
				}
				asked[i] = true
				p.follow(a, i, settled)
				if a[i] != from[i] {
					settled[i], queue = true, append(queue, i)
				}
			}
		}
	}
	return a
}

// follow gives table i its best option. It ignores the terms that have a table that may yet change.
func (p *problem) follow(a assignment, i int, settled []bool) {
	t := p.tables[i]
	terms := slices.DeleteFunc(slices.Clone(t.terms), func(x *term) bool {
		return slices.ContainsFunc(x.tables, func(j int) bool { return j != i && !settled[j] })
	})
	p.work += len(t.terms)
	costOf := func(o byte) float64 {
		a[i] = o
		sum := t.options[o].cost
		for _, x := range terms {
			sum += p.cost(x, a)
		}
		return sum
	}
	best := a[i]
	least := costOf(best)
	for o := range byte(len(t.options)) {
		if c := costOf(o); c < least-minGain {
			best, least = o, c
		}
	}
	a[i] = best
}

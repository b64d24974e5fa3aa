package suggest

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// faultCost is the cost of a stored object that would not work. It exceeds all other costs.
	faultCost = 1000
	// relaxedFaultCost replaces it to find out what the user would gain by changing objects.
	relaxedFaultCost = 0.02
	// worthReporting is the gain from which such changes are reported.
	worthReporting = 0.1
	// maxWork ends a search after a few seconds. A term that must be computed counts as missWork.
	maxWork, missWork = 60_000_000, 2_000
	// minGain is the smallest difference between costs that is not a rounding error.
	minGain = 1e-9
)

// document returns the vschema for some of the tables.
func (p *problem) document(a assignment, tables []int) *vschema.Document {
	doc := newDocument()
	for _, i := range tables {
		place(doc, p.tables[i].def.Name, p.tables[i].options[a[i]])
	}
	return doc
}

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
	if x.query != nil {
		v.reach = x.query.reach(d.env(p.mode))
	} else if faults := d.faults(); len(faults) > 0 {
		v.fault = faults[0]
	}
	x.known[string(key)], p.work = v, p.work+missWork
	return v
}

func (p *problem) cost(x *term, a assignment, perFault float64) float64 {
	switch v := p.judge(x, a); {
	case x.query != nil:
		return v.reach.cost() * float64(x.query.Calls) / float64(p.calls)
	case v.fault != nil && perFault == faultCost:
		return faultCost * x.gravity
	case v.fault != nil && strings.Contains(v.fault.Reason, "may need other shards"):
		return 2 * perFault // code that uses other shards must be rewritten, which is more work
	case v.fault != nil:
		return perFault
	}
	return 0
}

func (p *problem) total(a assignment, perFault float64) (sum float64) {
	for i, t := range p.tables {
		sum += t.options[a[i]].cost
	}
	for _, x := range p.terms {
		sum += p.cost(x, a, perFault)
	}
	return sum
}

// solve returns the cheapest assignment that it finds. It starts with all tables pinned, which
// satisfies nearly every object, and again with all tables copied.
func (p *problem) solve(perFault float64) assignment {
	var best assignment
	for start := range 2 {
		a := make(assignment, len(p.tables))
		for i, t := range p.tables {
			a[i] = byte(min(start, len(t.options)-1))
		}
		p.work = 0
		if a = p.descend(a, perFault); best == nil || p.total(a, perFault) < p.total(best, perFault)-minGain {
			best = a
		}
	}
	return best
}

// descend applies the best move of each table in turn, until no move lowers the cost.
func (p *problem) descend(a assignment, perFault float64) assignment {
	cost := p.total(a, perFault)
	for improved := true; improved; {
		improved = false
		for i, t := range p.tables {
			from := a
			for o := range t.options {
				if p.work > maxWork {
					return a
				}
				alone := slices.Clone(from)
				alone[i] = byte(o)
				for _, next := range []assignment{alone, p.propagate(from, i, byte(o), perFault)} {
					if c := p.total(next, perFault); c < cost-minGain {
						a, cost, improved = next, c, true
					}
				}
			}
		}
	}
	return a
}

// propagate returns a copy of from in which table first has option o and the related tables follow.
// A single change rarely helps, because a parent and its children must change together. Each
// neighbor of a changed table therefore takes the option that best suits the tables changed so far.
func (p *problem) propagate(from assignment, first int, o byte, perFault float64) assignment {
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
				p.follow(a, i, settled, perFault)
				if a[i] != from[i] {
					settled[i], queue = true, append(queue, i)
				}
			}
		}
	}
	return a
}

// follow gives table i its best option. It ignores the terms that have a table that may yet change.
func (p *problem) follow(a assignment, i int, settled []bool, perFault float64) {
	t := p.tables[i]
	terms := slices.DeleteFunc(slices.Clone(t.terms), func(x *term) bool {
		return slices.ContainsFunc(x.tables, func(j int) bool { return j != i && !settled[j] })
	})
	p.work += len(t.terms)
	costOf := func(o byte) float64 {
		a[i] = o
		sum := t.options[o].cost
		for _, x := range terms {
			sum += p.cost(x, a, perFault)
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

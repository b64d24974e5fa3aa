package suggest

import (
	"cmp"
	"math"
	"slices"
)

const (
	// maxWork ends a search after a few seconds. A term that must be computed counts as missWork.
	maxWork, missWork = 60_000_000, 2_000
	// minGain is the smallest difference between costs that is not a rounding error.
	minGain = 1e-9
)

// score is what the search minimizes: first the penalty, and then the work, in statements. Work is
// never divided by the calls of the database, so a table's key does not depend on unrelated calls.
type score struct{ penalty, work float64 }

func (s score) plus(other score) score { return score{s.penalty + other.penalty, s.work + other.work} }

// compareScores compares the sums of two lists. It adds their differences, because the work of a
// rarely used table could vanish in the rounding of the sums.
func compareScores(a, b []score) int {
	var excess score
	for i := range a {
		excess.penalty += a[i].penalty - b[i].penalty
		excess.work += a[i].work - b[i].work
	}
	if math.Abs(excess.work) < minGain {
		excess.work = 0
	}
	return cmp.Or(cmp.Compare(excess.penalty, 0), cmp.Compare(excess.work, 0))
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
	switch {
	case x.query != nil:
		e := p.estimate(x.query, d.env(p.mode))
		v.reach = e.reach
		v.work = float64(x.query.Calls) * e.cost.weight()
	case x.key != nil:
		v = p.judgeKey(x, d.schema())
	default:
		v.fault = d.fault()
		// SHARD BY and imports hand such a trigger to the gateways.
		if v.fault != nil && v.fault.NeedsInert != nil {
			v.inert = v.fault
			v.fault = nil
		}
		if v.suitsServers() {
			v.inert = d.interpreted()
		}
	}
	x.known[string(key)] = v
	p.work += missWork
	return v
}

// breaks reports whether a term works at present, and would not under a.
func (p *problem) breaks(x *term, a assignment) bool {
	fails := func(v verdict) bool { return v.fault != nil || v.reach == Refused }
	return fails(p.judge(x, a)) && !fails(p.judge(x, make(assignment, len(a))))
}

func (p *problem) termScore(x *term, a assignment) score {
	switch v := p.judge(x, a); {
	case v.reach == Refused && p.breaks(x, a):
		return score{penalty: refusalPenalty}
	case v.fault != nil && p.breaks(x, a):
		return score{penalty: faultPenalty}
	case v.inert != nil && len(x.tables) > 0:
		return score{work: inertCost * p.tables[x.tables[0]].usage(remoteRiskWeight)}
	// A foreign key that no call uses is no reason to move a small table.
	case v.remote && x.key.child.belongsOnShards() && x.key.parent.belongsOnShards():
		return score{work: v.work + remoteCost*x.key.child.usage(remoteRiskWeight)}
	case v.remote, x.query != nil:
		return score{work: v.work}
	}
	return score{}
}

func (t *table) optionScore(o byte) score {
	if t.options[o].isRefused {
		return t.options[o].plus(score{penalty: faultPenalty})
	}
	return t.options[o].score
}

// scores returns one score for each table, and then one for each term.
func (p *problem) scores(a assignment) []score {
	all := make([]score, 0, len(p.tables)+len(p.terms))
	for i, t := range p.tables {
		all = append(all, t.optionScore(a[i]))
	}
	// A key that fits the servers still becomes remote if its cascades reach a remote key.
	isConverted := map[*term]bool{}
	for _, x := range p.terms {
		if x.key != nil && p.judge(x, a).remote {
			for _, y := range x.key.ifRemote.keys {
				isConverted[y] = true
			}
		}
	}
	for _, x := range p.terms {
		s := p.termScore(x, a)
		if isConverted[x] {
			s.work = max(s.work, p.judge(x, a).work)
		}
		all = append(all, s)
	}
	return all
}

// solve returns the cheapest assignment that it finds. From the present placement, it applies the
// best move of each table in turn, until no move lowers the cost.
func (p *problem) solve() assignment {
	p.work = 0
	a := make(assignment, len(p.tables))
	cost := p.scores(a)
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
					if c := p.scores(next); compareScores(c, cost) < 0 {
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
	return t.options[a[i]].score != score{} ||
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
	costOf := func(o byte) []score {
		a[i] = o
		all := []score{t.optionScore(o)}
		for _, x := range terms {
			all = append(all, p.termScore(x, a))
		}
		return all
	}
	best := a[i]
	least := costOf(best)
	for o := range byte(len(t.options)) {
		if c := costOf(o); compareScores(c, least) < 0 {
			best, least = o, c
		}
	}
	a[i] = best
}

package suggest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// maxSearches lets a table whose moves are refused try each of its options.
const maxSearches = maxKeys + 2

// route is a series of moves that would all be accepted.
type route struct {
	order   [][]int // the tables of each statement; empty for an import
	reached assignment
	after   constraint.Schema
	// stuck has the obstacles of the tables that have not reached their goal.
	stuck map[int][]*constraint.Fault
}

// findRoute returns the way to the best assignment that can be reached. The search judges each
// object alone, and only in the final state. It is repeated without the moves that fail the full
// check, so that no table moves for the sake of one that then stays.
func (p *problem) findRoute() (r route) {
	start := route{reached: make(assignment, len(p.tables)), after: p.actual}
	for range maxSearches {
		goal := p.solve()
		if r = p.advance(start, goal); len(r.stuck) == 0 {
			break
		}
		for i := range r.stuck {
			p.tables[i].options[goal[i]].isRefused = true
		}
	}
	// The search only predicts obstacles. No table stays without a refusal of its real statements
	// in the final state, and each move can clear the way for another.
	for advanced := true; advanced; {
		advanced = false
		for i, t := range p.tables {
			if t.options[r.reached[i]].penalty > 0 {
				r, t.obstacles = p.tryOptions(r, i)
				advanced = advanced || r.reached[i] != 0
			}
		}
	}
	return r
}

// tryOptions continues a route with the cheapest move of table i that would be accepted. If there
// is none, it returns the same route and the obstacles of the cheapest move.
func (p *problem) tryOptions(r route, i int) (_ route, obstacles []string) {
	for _, goal := range p.goalsFor(r.reached, i) {
		next := p.advance(r, goal)
		var found []string
		for _, j := range slices.Sorted(maps.Keys(next.stuck)) {
			for _, f := range next.stuck[j] {
				if text := describe(f); !slices.Contains(found, text) {
					found = append(found, text)
				}
			}
		}
		// SHARD BY does not know the application's statements. The user's choice overrules them.
		isRequested := p.tables[i].options[0].penalty == unmetPenalty
		for _, s := range p.queries {
			if !isRequested && p.breaks(s.term, goal) && !p.breaks(s.term, r.reached) {
				found = append(found, fmt.Sprintf("Gateways would refuse %.200s. Fix: change that statement.", s.Text))
			}
		}
		if found == nil {
			return next, nil
		}
		if obstacles == nil {
			obstacles = found
		}
	}
	return r, obstacles
}

// goalsFor returns the assignments in which table i has moved, alone or with related tables that
// have not moved yet. The cheapest is first.
func (p *problem) goalsFor(reached assignment, i int) (goals []assignment) {
	for o := byte(1); int(o) < len(p.tables[i].options); o++ {
		p.tables[i].options[o].isRefused = false
		alone := slices.Clone(reached)
		alone[i] = o
		goals = append(goals, alone)
		together := p.propagate(reached, i, o)
		for j := range together {
			together[j] = cmp.Or(reached[j], together[j])
		}
		if !slices.Equal(together, alone) {
			goals = append(goals, together)
		}
	}
	slices.SortStableFunc(goals, func(a, b assignment) int { return compareScores(p.scores(a), p.scores(b)) })
	return goals
}

// advance continues a route as far toward goal as its moves would be accepted.
func (p *problem) advance(from route, goal assignment) route {
	r := route{
		order: slices.Clone(from.order), reached: slices.Clone(from.reached), after: from.after,
		stuck: map[int][]*constraint.Fault{},
	}
	if p.forImport {
		return p.moveTogether(r, goal)
	}
	return p.moveInTurn(r, goal)
}

// moveTogether checks an import, which switches all tables at once.
func (p *problem) moveTogether(r route, goal assignment) route {
	after := p.with(p.importDocument(goal))
	faults := p.present.NewFaults(after, p.source.Name)
	if len(faults) == 0 {
		return route{reached: goal, after: after}
	}
	for i, o := range goal {
		if o != r.reached[i] {
			r.stuck[i] = faults
		}
	}
	return r
}

// moveInTurn orders the statements that lead to goal. Everything must work after each of them.
func (p *problem) moveInTurn(r route, goal assignment) route {
	// Reference tables go first, so that joins and keys to them never span shards.
	var references, others []int
	for i, o := range goal {
		switch {
		case o == 0:
		case p.tables[i].options[o].target.Reference:
			references = append(references, i)
		default:
			others = append(others, i)
		}
	}
	for advanced := true; advanced; {
		advanced = false
		for _, i := range slices.Concat(references, others) {
			if r.reached[i] != 0 {
				continue
			}
			group := p.groupOf(i, r.reached, goal)
			after, obstacles := p.move(r.after, group, goal)
			if len(obstacles) > 0 {
				r.stuck[i] = obstacles
				continue
			}
			for _, j := range group {
				delete(r.stuck, j)
				r.reached[j] = goal[j]
			}
			r.order = append(r.order, group)
			r.after = after
			advanced = true
		}
	}
	return r
}

// groupOf returns table i and those that must move in the same statement. A trigger that writes a
// second table can stay on the servers before both have moved and afterward, but not in between.
func (p *problem) groupOf(i int, reached, goal assignment) []int {
	group := []int{i}
	next := slices.Clone(reached)
	next[i] = goal[i]
	for at := 0; at < len(group); at++ {
		for _, x := range p.tables[group[at]].terms {
			needsOthers := !p.judge(x, next).suitsServers() && p.judge(x, goal).suitsServers()
			for _, j := range x.tables {
				if needsOthers && next[j] != goal[j] {
					next[j] = goal[j]
					group = append(group, j)
				}
			}
		}
	}
	return group
}

// move plans one ALTER TABLE as its workflow would, and returns the new schema or the obstacles.
func (p *problem) move(s constraint.Schema, group []int, goal assignment) (constraint.Schema, []*constraint.Fault) {
	x := new(parse.DDLStmt)
	for _, i := range group {
		t := p.tables[i]
		x.Tables = append(x.Tables, parse.TableName{Name: parse.Ident{Name: t.def.Name}})
		x.ShardBy = append(x.ShardBy, t.options[goal[i]].clause())
	}
	after, obstacles, err := planMove(s, p.source.Name, x)
	if err != nil {
		object := "table " + p.source.Name + "." + x.Tables[0].Name.Name
		return s, []*constraint.Fault{{Object: object, Reason: err.Error(), Fix: "remove that cause"}}
	}
	return after, obstacles
}

// planMove makes those checks of the workflow behind SHARD BY that need no server.
func planMove(
	s constraint.Schema, database string, x *parse.DDLStmt,
) (after constraint.Schema, obstacles []*constraint.Fault, _ error) {
	goals, err := placement.GoalsOf(s, database, x)
	if err != nil {
		return s, nil, err
	}
	// More keys are remote while the rows are copied than afterward.
	held, err := placement.PlanHold(s, database, "suggestion", goals...)
	if err != nil {
		return s, nil, err
	}
	obstacles = held.Obstacles
	for _, m := range held.Moves {
		obstacles = append(obstacles, m.CascadeObstacles(s)...)
		if f := placement.HistoryObstacle(s.Catalog.Table(database, m.From.Name)); f != nil {
			obstacles = append(obstacles, f)
		}
	}
	if len(obstacles) > 0 {
		return s, obstacles, nil
	}
	moved, err := placement.PlanMove(s.WithInertTriggers(database, held.Inert...), database, goals...)
	if err != nil {
		return s, nil, err
	}
	return moved.After, moved.Obstacles, nil
}

package suggest

import (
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
	for range maxSearches {
		goal := p.solve()
		if p.forImport {
			r = p.moveTogether(goal)
		} else {
			r = p.moveInTurn(goal)
		}
		if len(r.stuck) == 0 {
			break
		}
		for i, t := range p.tables {
			faults, isStuck := r.stuck[i]
			if !isStuck {
				continue
			}
			t.options[goal[i]].cost += faultCost
			if t.obstacles == nil {
				for _, f := range faults {
					t.obstacles = append(t.obstacles, describe(f))
				}
			}
		}
	}
	return r
}

// moveTogether checks an import, which switches all tables at once.
func (p *problem) moveTogether(goal assignment) route {
	after := p.with(p.importDocument(goal))
	faults := p.present.NewFaults(after, p.source.Name)
	if len(faults) == 0 {
		return route{reached: goal, after: after}
	}
	r := route{reached: make(assignment, len(goal)), after: p.present, stuck: map[int][]*constraint.Fault{}}
	for i, o := range goal {
		if o != 0 {
			r.stuck[i] = faults
		}
	}
	return r
}

// moveInTurn orders the statements that lead to goal. Everything must work after each of them.
func (p *problem) moveInTurn(goal assignment) route {
	r := route{reached: make(assignment, len(goal)), after: p.present, stuck: map[int][]*constraint.Fault{}}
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
// second table works before both have moved and afterward, but not in between.
func (p *problem) groupOf(i int, reached, goal assignment) []int {
	group := []int{i}
	next := slices.Clone(reached)
	next[i] = goal[i]
	for at := 0; at < len(group); at++ {
		for _, x := range p.tables[group[at]].terms {
			needsOthers := p.judge(x, next).fault != nil && p.judge(x, goal).fault == nil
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
	refuse := func(t *table, reason, fix string) (constraint.Schema, []*constraint.Fault) {
		return s, []*constraint.Fault{{Object: "table " + p.source.Name + "." + t.def.Name, Reason: reason, Fix: fix}}
	}
	x := new(parse.DDLStmt)
	for _, i := range group {
		t := p.tables[i]
		// Package placement does not check whether the rows can be copied.
		if t.def.Versioned {
			return refuse(t, "a copy would lose its history", "run ALTER TABLE ... DROP SYSTEM VERSIONING")
		}
		x.Tables = append(x.Tables, parse.TableName{Name: parse.Ident{Name: t.def.Name}})
		x.ShardBy = append(x.ShardBy, t.options[goal[i]].clause())
	}
	var change *placement.Change
	goals, err := placement.GoalsOf(s, p.source.Name, x)
	if err == nil {
		change, err = placement.PlanMove(s, p.source.Name, goals...)
	}
	if err != nil {
		return refuse(p.tables[group[0]], err.Error(), "remove that cause")
	}
	return change.After, change.Obstacles
}

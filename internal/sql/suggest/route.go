package suggest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// maxSearches lets a table whose moves are refused try each of its options.
const maxSearches = maxKeys + 2

// route is a series of moves that would all be accepted.
type route struct {
	order   []int // tables; empty for an import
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
				t.obstacles = p.describeObstacles(r, goal, i, faults)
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
			after, obstacles := p.move(r.after, p.tables[i], goal[i])
			if len(obstacles) > 0 {
				r.stuck[i] = obstacles
				continue
			}
			delete(r.stuck, i)
			r.order = append(r.order, i)
			r.reached[i] = goal[i]
			r.after = after
			advanced = true
		}
	}
	return r
}

// move plans one ALTER TABLE as its workflow would, and returns the new schema or the obstacles.
func (p *problem) move(s constraint.Schema, t *table, option byte) (constraint.Schema, []*constraint.Fault) {
	object := "table " + p.source.Name + "." + t.def.Name
	// Package placement does not check whether the rows can be copied.
	if t.def.Versioned {
		return s, []*constraint.Fault{{
			Object: object, Reason: "a copy would lose its history", Fix: "run ALTER TABLE ... DROP SYSTEM VERSIONING",
		}}
	}
	var change *placement.Change
	target, err := placement.Resolve(s, p.source.Name, t.def.Name, t.options[option].clause())
	if err == nil {
		change, err = placement.PlanMove(s, p.source.Name, t.def.Name, target)
	}
	if err != nil {
		return s, []*constraint.Fault{{Object: object, Reason: err.Error(), Fix: "remove that cause"}}
	}
	return change.After, change.Obstacles
}

// describeObstacles says why table i is stuck on the way to goal.
func (p *problem) describeObstacles(r route, goal assignment, i int, faults []*constraint.Fault) (out []string) {
	alone := slices.Clone(r.reached)
	alone[i] = goal[i]
	for _, f := range faults {
		// A trigger that writes a second table works before both have moved, and afterwards.
		at := slices.IndexFunc(p.tables[i].terms, func(x *term) bool {
			own := p.judge(x, alone).fault
			return own != nil && own.Object == f.Object && p.judge(x, goal).fault == nil
		})
		if at < 0 || p.forImport {
			out = append(out, describe(f))
			continue
		}
		var statements []string
		for _, j := range p.tables[i].terms[at].tables {
			if r.reached[j] != goal[j] {
				statements = append(statements, p.tables[j].alter(goal[j]))
			}
		}
		out = append(out, fmt.Sprintf("%s works again only when several tables have moved, and a statement moves one. "+
			"Fix: drop it, run %s, and create it again.", f.Object, strings.Join(statements, "; ")))
	}
	return out
}

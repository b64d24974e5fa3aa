package planner

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// buildReplayable is Build for plan.Env.Replayable. It returns the usual plan if the write cannot
// be turned into keys and constants. The transaction then decides whether it can accept that.
func buildReplayable(src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (*plan.Plan, error) {
	if env.Props().CanEvaluateFirst(stmt, src) {
		p, err := build(src, slots, stmt, env)
		if err == nil && p.ReplayUnsafeReason == "" {
			p.NoCache = true // the same text normally has a cheaper plan
			return p, nil
		}
	}
	env.Replayable = false
	return build(src, slots, stmt, env)
}

// avoidsTemporary returns plan.Plan.AvoidsTemporary for a plan that has its properties.
func (b *builder) avoidsTemporary(p *plan.Plan, stmt parse.Statement) bool {
	// A session for one shard has no list of tables.
	if p.Class != plan.Write || len(p.Tables) == 0 || p.Uses&props.CallsStored != 0 {
		return false
	}
	// These operators read the other tables with queries, which are not replayed.
	tables := p.Tables
	switch op := p.Root.(type) {
	case *plan.Modify:
		tables = nil
		for _, target := range op.Targets {
			if !target.Temporary { // its statements are not replayed either
				tables = append(tables, target.Table.Database.Name+"."+target.Table.Name)
			}
		}
	case *plan.Insert:
		if op.Staged && !upsertHasQuery(stmt) {
			tables = []string{op.Table.Database.Name + "." + op.Table.Name}
		}
	}
	return all(tables, func(name string) bool {
		database, table, _ := strings.Cut(name, ".")
		t := b.env.Catalog.Table(database, table)
		// A function in a view can use a temporary table, and so can a trigger.
		if t == nil || t.View != nil || b.isTemporary(database, table) {
			return false
		}
		return all(t.Triggers, func(trigger catalog.Trigger) bool {
			return props.OnlyEditsRow(b.env.Catalog.Database(database), trigger, b.env.Mode)
		})
	})
}

// upsertHasQuery reports whether ON DUPLICATE KEY UPDATE has a subquery, which the shards run even
// if the new rows are staged.
func upsertHasQuery(stmt parse.Statement) (found bool) {
	insert, ok := props.Body(stmt).(*parse.InsertStmt)
	if !ok {
		return false
	}
	for _, assignment := range insert.OnDuplicate {
		parse.Walk(assignment.Value, func(n parse.Node) bool {
			_, isQuery := n.(parse.Query)
			found = found || isQuery
			return !found
		})
	}
	return found
}

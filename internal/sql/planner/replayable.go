package planner

import (
	"strings"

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
func (b *builder) avoidsTemporary(p *plan.Plan) bool {
	if p.Class != plan.Write || b.private || p.Uses&props.CallsStored != 0 {
		return false
	}
	// These operators read the other tables with queries, which are not replayed.
	tables := p.Tables
	switch op := p.Root.(type) {
	case *plan.Modify:
		tables = nil
		for _, target := range op.Targets {
			tables = append(tables, target.Table.Database.Name+"."+target.Table.Name)
		}
	case *plan.Insert:
		if op.Staged && op.Upsert == nil {
			tables = []string{op.Table.Database.Name + "." + op.Table.Name}
		}
	}
	// A session for one shard has no list of tables.
	return len(tables) > 0 && all(tables, func(name string) bool {
		database, table, _ := strings.Cut(name, ".")
		t := b.env.Catalog.Table(database, table)
		// A trigger can use a temporary table, and so can a function in a view.
		return t != nil && t.View == nil && len(t.Triggers) == 0
	})
}

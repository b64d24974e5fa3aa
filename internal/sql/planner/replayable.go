package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// buildReplayable is Build for plan.Env.Replayable. It returns the usual plan if the write cannot
// be turned into keys and constants. The transaction then decides whether it can accept that.
func buildReplayable(src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (*plan.Plan, error) {
	obstacle := ""
	if env.Props().CanEvaluateFirst(stmt, src) {
		if p, err := build(src, slots, stmt, env); err == nil && !isInvalid(p) {
			obstacle = p.Replay.Reason
			if obstacle == "" {
				return p, nil
			}
		}
	}
	env.Replayable = false
	p, err := build(src, slots, stmt, env)
	// Only one of several shards could run such a write as it is.
	if err == nil && p.Replay.Reason != "" && p.Fast == nil {
		if interpreted := buildWithPureFunctions(src, slots, stmt, env); interpreted != nil {
			return interpreted, nil
		}
	}
	// An error must name the cause that the gateway cannot remove, such as a trigger.
	if err == nil && p.Replay.Reason != "" {
		p.Replay.Reason = cmp.Or(obstacle, p.Replay.Reason)
	}
	return p, err
}

// isInvalid reports whether a plan can only have a server report an error.
func isInvalid(p *plan.Plan) bool {
	op, isModify := p.Root.(*plan.Modify)
	return isModify && op.Select == nil
}

// buildWithPureFunctions returns a plan in which the gateway evaluates the functions of a write.
// It returns nil if it would evaluate none, or if one of them changes something.
func buildWithPureFunctions(src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (p *plan.Plan) {
	b := newBuilder(src, slots, env)
	if env.ForcedShard != "" || classOf(props.Body(stmt)) != plan.Write {
		return nil
	}
	err := b.meter.Run(func() error {
		if !b.mayCallFunction(stmt) {
			return nil
		}
		a, err := b.analyze(bindable(stmt))
		if err == nil {
			p, err = a.interpreted(stmt, "a replay of its functions could have other results")
		}
		return err
	})
	if err != nil || p == nil { // the usual plan reports why the write cannot be replayed
		return nil
	}
	functions := p.Root.(*plan.Interpret).Functions
	for _, function := range functions {
		if !function.IsPure {
			return nil
		}
	}
	if len(functions) == 0 {
		return nil
	}
	return p
}

// judgeReplay sets Replay for a plan that has its properties.
func (b *builder) judgeReplay(p *plan.Plan, stmt parse.Statement) {
	if p.SeesTimePass {
		p.Replay.Reason = "a procedure with several statements that reads or stores the current time"
	}
	if p.Class != plan.Write && !p.RepeatableCall {
		return
	}
	env := b.env.Keyed()
	targetOf := func(database, table string) keyed.Target {
		db := b.env.Catalog.Database(database)
		return keyed.Target{Database: db, Table: db.Table(table)}
	}
	written := keyed.Statement{Src: b.src, Tree: stmt}
	if len(p.Tables) == 1 { // a routing rule may have replaced the table that the text names
		database, table, _ := strings.Cut(p.Tables[0], ".")
		written.Target = targetOf(database, table)
	}

	switch op := p.Root.(type) {
	case *plan.Modify:
		if op.Unchanged != nil { // it is the client's statement with further conditions
			break
		}
		var targets []keyed.Target
		for _, t := range op.Targets {
			if !t.Temporary {
				targets = append(targets, targetOf(t.Table.Database.Name, t.Table.Name))
			}
		}
		event := "UPDATE"
		if op.Delete {
			event = "DELETE"
		}
		p.Replay = env.Rewritten(targets, []string{event}, b.keptCalls)
		return
	case *plan.Insert:
		written.Target = targetOf(op.Table.Database.Name, op.Table.Name)
		written.Staged = op.Staged
		written.KeysGiven = b.env.AutoColumn(op.Table) != ""
		if insert, ok := props.Body(stmt).(*parse.InsertStmt); ok && b.env.Replayable {
			p.Replay = env.Rewritten([]keyed.Target{written.Target}, keyed.Events(insert), nil)
			if def := written.Target.Table; op.Upsert != nil && def != nil {
				op.Upsert.ReportsRow = env.ReportsRow(written.Target, insert)
				if op.Searches && b.triggerAssignsKey(def, op.Keys) { // the search would use another value
					p.Replay.Reason = "a trigger that assigns a unique key"
				}
			}
			return
		}
	}
	p.Replay = env.Analyze(written).Verdict
	p.RepeatableCall = p.RepeatableCall && p.Replay.Reason == ""
}

func (b *builder) triggerAssignsKey(t *catalog.Table, keys []plan.UniqueKey) bool {
	isAssigned := func(at int) bool { return b.env.Props().TriggerAssignsOn("INSERT", t, t.Columns[at].Name) }
	hasAssigned := func(key plan.UniqueKey) bool { return slices.ContainsFunc(key.Columns, isAssigned) }
	return slices.ContainsFunc(keys, hasAssigned)
}

// hasKnownRows reports whether a replay of an INSERT into t computes the same new rows.
func (b *builder) hasKnownRows(x *parse.InsertStmt, t *catalog.Table) bool {
	if x.Query != nil || len(props.UpsertCalls(x)) > 0 || b.env.Props().HasVolatileDefault(t) {
		return false
	}
	return b.env.Keyed().IsKnownValue(&parse.InsertStmt{Rows: x.Rows, Set: x.Set}, nil)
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

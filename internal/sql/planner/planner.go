// Package planner builds plans. For a parsed statement, it determines which query each shard runs
// and how to combine their results into the result that a single server would return.
//
// The planner does not contact servers or evaluate SQL expressions. It builds shard queries by
// applying small edits to the client's original text. See docs/design/planner.md.
package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Build plans stmt, which was parsed from src. slots must come from the fingerprint of src. Errors
// carry errcode codes. The plan keeps no reference to src.
func Build(src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (*plan.Plan, error) {
	if env.Replayable {
		return buildReplayable(src, slots, stmt, env)
	}
	return build(src, slots, stmt, env)
}

func build(src []byte, slots []parse.Slot, stmt parse.Statement, env plan.Env) (p *plan.Plan, err error) {
	b := newBuilder(src, slots, env)
	err = b.meter.Run(func() error {
		p, err = b.build(stmt, env)
		return err
	})
	return p, err
}

// build plans the client's statement. env is the caller's, without the temporary tables.
func (b *builder) build(stmt parse.Statement, env plan.Env) (*plan.Plan, error) {
	if err := b.checkDefaultDatabase(stmt); err != nil {
		return nil, err
	}
	stmt, edited, err := b.followRoutineRules(stmt)
	if err != nil {
		return nil, err
	}
	if p, err := b.interpretTriggers(stmt); p != nil || err != nil {
		return p, err
	}
	if p, err := b.interpretExpressions(stmt); p != nil || err != nil {
		return p, err
	}
	if p, err := b.interpretAbsentFunctions(stmt); p != nil || err != nil {
		return p, err
	}
	if err := b.checkMetadataUse(stmt); err != nil {
		return nil, err
	}
	p, err := b.statement(stmt)
	if err != nil {
		return b.interpretRoutines(stmt, err)
	}
	// A Fast plan without a template would forward the client's text, with the old qualifiers.
	if edited && p.Fast != nil && p.Fast.Rewrite == nil {
		p.Fast.Rewrite = (&editor{b: b}).compile(b.statementSpan())
	}
	if err := b.leaveDroppedDatabase(p, stmt); err != nil {
		return nil, err
	}
	if err := b.placeStoredCode(p, stmt); err != nil {
		return b.interpretRoutines(stmt, err)
	}
	if interpreted, err := b.interpretSelection(p, stmt); interpreted != nil || err != nil {
		return interpreted, err
	}
	p.Tables = b.tableNames()
	p.ReadsMetadata = b.readsMetadata
	p.Listing = b.listingOf(stmt)
	if b.sizes != nil {
		p.Sizes = b.sizes
		p.NoCache = true // a cached plan would keep the numbers, and the name of the table
	}
	if err := b.checkRowID(p, stmt); err != nil {
		return nil, err
	}
	if err := checkDrift(p, stmt, b.env); err != nil {
		return nil, err
	}

	// The operators are final, so the properties describe what the servers will run.
	p.Properties = b.env.Props().Derive(b.describe(p, stmt))
	if err := b.checkForeignCode(p, stmt); err != nil {
		return b.interpretRoutines(stmt, err)
	}
	if err := b.checkGatewayOnly(p.GatewayOnly, stmt); err != nil {
		return b.interpretRoutines(stmt, err)
	}
	if err := b.checkDatabaseOfViews(p); err != nil {
		return nil, err
	}
	b.judgeReplay(p, stmt)
	p.Offset = b.offsetOf(props.Body(stmt))
	p.NeedsSettings = p.NeedsSettings || b.needsSettings(p, stmt)
	p.AvoidsTemporary = b.avoidsTemporary(p, stmt)
	p.KeepsTxn = KeepsTxn(p, b.src, stmt, b.env)
	p.CallsProcedure = CallsProcedure(p, b.src, b.env.Mode)
	_, p.IsCall = props.Body(stmt).(*parse.CallStmt)
	if p.Shortcut != nil {
		single := p.Shortcut.Plan
		single.Tables = p.Tables
		single.Offset = p.Offset
		single.Properties = b.env.Props().Derive(b.describe(single, stmt))
		b.judgeReplay(single, stmt)
		single.AvoidsTemporary = b.avoidsTemporary(single, stmt)
	}
	// This follows the properties. The statements for a remote key fire no trigger and use no
	// default, so their tables must not make a plan depend on the clock or on connection state.
	b.addRelated(p)
	if err := b.checkHidden(p, stmt); err != nil {
		return nil, err
	}
	if p.Fast == nil {
		p.Env = b.env
		// Plans are shared between sessions.
		p.Env.Variables = nil
		p.Env.Visible = nil
		p.Env.Privileges = nil
		p.Env.Temporary = nil
		if !b.private {
			p.Env.Catalog = env.Catalog
		}
	} else {
		p.Fast.Choice = b.choiceOf(p)
	}
	p.TextBytes = b.output.bytes
	p.LiteralCopies = slices.Max(append(b.output.copies, 0))
	p.NoCache = p.NoCache || b.needsParamValues || b.private
	if p.CallsWriter {
		p.Root = withoutSecondAttempt(p.Root)
	}
	// A Fast plan has taken the guards that it needs.
	if p.Fast == nil && !p.NoCache {
		p.Guards = b.guards
	}
	p.LockedRow = b.lockedRow(p, stmt) // it needs no guards
	return p, nil
}

// withoutSecondAttempt returns an operator that does not start again if it runs out of memory. The
// shards would keep what a stored function has written in the first attempt.
func withoutSecondAttempt(root plan.Op) plan.Op {
	switch op := root.(type) {
	case *plan.Spill:
		return op.Input
	case *plan.Join:
		if op.Fallback != nil {
			return op.Fallback
		}
	}
	return root
}

// EffectsOf returns the connection state that a statement may use, or nil. It is for plans that do
// not come from Build. stmt is nil if the parser does not support the statement.
func EffectsOf(p *plan.Plan, src []byte, stmt parse.Statement, env plan.Env) *props.Effects {
	b := newBuilder(src, nil, env)
	return b.env.Props().EffectsOf(b.describe(p, stmt), p.Uses)
}

// describe returns the facts about a planned statement from which its properties follow.
func (b *builder) describe(p *plan.Plan, stmt parse.Statement) props.Statement {
	if body := props.Body(stmt); props.IsRowStatement(body) {
		stmt = body
	}
	s := props.Statement{Src: b.src, Tree: stmt, Class: p.Class, Tables: p.Tables, Locks: p.Locks}
	if p.Fast != nil {
		s.SingleShard = true
		s.Database = p.Fast.Database
	}
	// A replay repeats what the shards received, which these operators have partly evaluated.
	switch op := p.Root.(type) {
	case *plan.Modify:
		s.Form = props.ByKey
	case *plan.Insert:
		if op.Staged {
			s.Form = props.StagedRows
		}
	}
	return s
}

func all[T any](list []T, ok func(T) bool) bool {
	return !slices.ContainsFunc(list, func(x T) bool { return !ok(x) })
}

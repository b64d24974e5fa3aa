package planner

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// statement plans a statement of any kind.
func (b *builder) statement(stmt parse.Statement) (*plan.Plan, error) {
	// This comes first, because selecting a shard must not allow a client to drop its database.
	if p, err := b.managed(stmt); p != nil || err != nil {
		return p, err
	}
	if b.env.ForcedShard != "" {
		return b.targetedShardPlan(stmt), nil
	}
	switch x := stmt.(type) {
	case parse.Query:
		return b.query(x)
	case *parse.InsertStmt:
		return b.insert(x)
	case *parse.UpdateStmt:
		return b.update(x)
	case *parse.DeleteStmt:
		return b.delete(x)
	case *parse.DDLStmt:
		if err := b.checkNewColumns(x); err != nil {
			return nil, err
		}
		return b.ddl(x)
	case *parse.LoadDataStmt:
		return b.load(x)
	case *parse.ShowStmt:
		return b.show(x)
	case *parse.ExplainStmt:
		return b.explain(x)
	case *parse.OtherStmt:
		return b.other(x)
	case *parse.CallStmt:
		return b.call(x)
	case *parse.SetStmt:
		// MariaDB's SET STATEMENT ... FOR runs another statement.
		if x.Body != nil {
			return b.setStatement(x)
		}
	case *parse.DoStmt:
		return b.do(x)
	}
	// The session handles the rest itself, or forwards it to any server.
	return b.anyShardPlan(plan.Other, "session statement"), nil
}

// targetedShardPlan sends the statement to the shard that the session selected with USE.
func (b *builder) targetedShardPlan(stmt parse.Statement) *plan.Plan {
	class := classOf(stmt)
	return &plan.Plan{
		Class: class, Reason: "the session is bound to one shard",
		Fast:  &plan.Fast{Database: b.env.Database, Kind: plan.OneShard, Shard: b.env.ForcedShard},
		Locks: class == plan.Read && props.TakesRowLocks(stmt),
	}
}

// classOf classifies a statement by its type, without analyzing it.
func classOf(stmt parse.Statement) plan.Class {
	switch x := stmt.(type) {
	case parse.Query:
		return plan.Read
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.LoadDataStmt:
		return plan.Write
	case *parse.DDLStmt:
		return plan.DDL
	case *parse.ShowStmt:
		return plan.Show
	case *parse.ExplainStmt:
		// Only EXPLAIN ANALYZE runs its statement.
		if x.Stmt == nil || !x.Analyze {
			return plan.Show
		}
		return classOf(x.Stmt)
	}
	return plan.Other
}

// anyShardPlan sends the statement to any shard of the session's database, or of any database if
// none is selected.
func (b *builder) anyShardPlan(c plan.Class, reason string) *plan.Plan {
	return &plan.Plan{Class: c, Fast: b.anyShard(b.env.Database), Reason: reason}
}

// push returns a plan that pushes the whole statement down to one shard.
func (b *builder) push(class plan.Class, shard *routing, rewrite *plan.Text) *plan.Plan {
	fast := *shard.fast
	fast.Rewrite = rewrite
	return &plan.Plan{Class: class, Fast: &fast, Guards: b.guards, Reason: shard.reason}
}

// statementSpan returns the span of the statement being planned.
func (b *builder) statementSpan() parse.Span {
	if b.subSpan.End > 0 {
		return b.subSpan
	}
	return parse.Span{Start: 0, End: len(b.src)}
}

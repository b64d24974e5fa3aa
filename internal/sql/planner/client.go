package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// CheckGatewayOnly refuses a plan under which a server would evaluate a props.GatewayOnly
// construct. It is for plans that do not come from Build.
func CheckGatewayOnly(p *plan.Plan, src []byte, stmt parse.Statement, env plan.Env) error {
	b := newBuilder(src, nil, env)
	return b.meter.Run(func() error {
		if err := b.checkMetadataUse(stmt); err != nil {
			return err
		}
		return b.checkGatewayOnly(env.Props().Derive(b.describe(p, stmt)).GatewayOnly, stmt)
	})
}

func (b *builder) checkGatewayOnly(found props.GatewayOnly, stmt parse.Statement) error {
	// A session for one shard has asked for that server's own answers.
	if found.Construct == "" || b.env.ForcedShard != "" || !evaluates(props.Body(stmt)) {
		return nil
	}
	return errcode.New(errcode.Unsupported, found.Construct, found.Fix)
}

// evaluates reports whether a statement runs the views and code that it names. LOCK TABLES and
// SHOW CREATE VIEW do not, so a dump still has such objects.
func evaluates(stmt parse.Statement) bool {
	switch x := stmt.(type) {
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.LoadDataStmt, *parse.DoStmt,
		*parse.CallStmt:
		return true
	case *parse.ExplainStmt:
		return x.Analyze
	case *parse.DDLStmt:
		return x.Object == "TABLE"
	}
	return props.IsCompound(stmt)
}

// checkDatabaseOfViews refuses a plan that copies a view's call of DATABASE() into a query for
// another database, such as one of information_schema. A server would return that name.
func (b *builder) checkDatabaseOfViews(p *plan.Plan) error {
	if p.Uses&props.HidesDatabaseUse == 0 || p.Root == nil {
		return nil
	}
	var leavesDatabase func(plan.Op) bool
	leavesDatabase = func(op plan.Op) bool {
		isElsewhere := func(t *plan.GatherTable) bool { return t.Input.Database != b.env.Database }
		if gather := plan.AsGather(op); gather != nil && slices.ContainsFunc(gather.Tables, isElsewhere) {
			return true
		}
		return slices.ContainsFunc(op.Inputs(), leavesDatabase)
	}
	if !leavesDatabase(p.Root) {
		return nil
	}
	return errcode.New(errcode.Unsupported, "a view with DATABASE() in a query that reads other databases",
		"put the name of the database into the view instead")
}

package stored

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A server does not undo a statement that fails in a function or trigger. If a handler catches the
// error, the rows before the failing one stay changed, and so does what their triggers have done.

// runWithin runs a statement of a function or trigger.
func (f *frame) runWithin(step Step, tree parse.Statement) Outcome {
	raised := len(f.raised)
	// In a trigger, MariaDB does not count the rows of INSERT ... VALUES.
	insert, _ := tree.(*parse.InsertStmt)
	insertsValues := insert != nil && insert.Query == nil
	isUncounted := f.mariaDB && f.isInTrigger() && insertsValues
	restoreCounts := f.keepCounts()
	out := f.runInOrder(step, tree)
	if isUncounted && out.Err == nil {
		out.OK.Affected = 0
		restoreCounts()
	}
	// A server can delete the rows that are in the way before a foreign key rejects the new one, or
	// the deletion of a further one. The shards have undone that.
	violatesForeignKey := errno.Is(out.Err, errno.NoParentRow) || errno.Is(out.Err, errno.RowIsReferenced)
	if insert != nil && insert.Replace && violatesForeignKey {
		out.Err = &undoneError{out.Err, "a REPLACE that violates a foreign key"}
	}
	// On MySQL, a strict statement also turns the warnings of an IGNORE in its triggers into
	// errors.
	ignores := out.Plan != nil && out.Plan.Class == plan.Write && props.IgnoresErrors(tree)
	if out.Err == nil && f.isInStrictWrite && ignores {
		failure := f.strictError(f.raised[raised:], errno.BadNull, errno.NoDefault, errno.DataTooLong)
		if failure != nil {
			out.Err = &undoneError{failure, "a write with IGNORE inside a strict statement"}
		}
	}
	return out
}

// undoneError is an error after which a server would have kept an unknown part of the work in a
// function or trigger. No handler may go on from there, so the whole statement is undone.
type undoneError struct {
	error
	what string
}

func (e *undoneError) Unwrap() error { return e.error }

// mayFollowRows reports whether a server may have written some rows before it raises an error.
func (r *Runner) mayFollowRows(err error) bool {
	if err == nil || r.back.Interrupted() != nil {
		return false
	}
	return isAboutRows(err) && !errno.InClass(backend.ToMySQLError(err), errno.ClassSyntaxOrAccess)
}

// runInOrder runs a statement. If that is a write which fails, and a handler could tell that shards
// have worked in another order than a server, it writes the rows again, one at a time.
func (f *frame) runInOrder(step Step, tree parse.Statement) Outcome {
	keepsRows := f.within != ""
	if f.handlers == 0 {
		return f.runMarked(step, tree)
	}
	restoreVariables, last, raised := f.vars.Checkpoint(), f.session.Last(), slices.Clone(f.raised)
	out := f.runMarked(step, tree)
	p := out.Plan
	isUndone := p != nil && !out.OutlastsRollback && f.mayFollowRows(out.Err)
	if !isUndone {
		return out
	}
	// Such a statement has come back to this package, which has left its earlier rows alone.
	if _, isInterpreted := p.Root.(*plan.Interpret); isInterpreted {
		return out
	}
	target := f.targetOfRows(tree)
	if what := f.unknownPart(tree, p, target); what != "" {
		out.Err = &undoneError{out.Err, what}
		return out
	}
	hasServersOrder := p.Fast != nil
	keepsEarlierRows := keepsRows && !insertsOneRow(tree)
	// Which of several errors comes first can decide which handler runs.
	needsConditions := (f.program.ReadsConditions || !insertsOneRow(tree)) && !hasServersOrder
	if target == nil || !keepsEarlierRows && !needsConditions {
		return out
	}
	restoreVariables()
	f.session.SetLast(last)
	conditions := f.raised
	f.raised = raised
	if keepsEarlierRows {
		out.OK, out.Err = f.writeRows(step.SQL, target)
		return out
	}
	// This attempt only finds the conditions, so it is undone even if it succeeds.
	var failure error
	err := f.session.Atomically("pelorus_trial", func() error {
		_, failure = f.writeRows(step.SQL, target)
		return cmp.Or(failure, out.Err)
	}, func() bool { return false })
	isRefused := numberOf(err) == errno.NotSupportedYet
	contradictsServer := insertsOneRow(tree) && f.mayFollowRows(err) && numberOf(err) != numberOf(out.Err)
	if failure == nil || isRefused || contradictsServer {
		f.raised = conditions
	}
	if !isRefused && !contradictsServer {
		out.Err = err
	}
	return out
}

func insertsOneRow(tree parse.Statement) bool {
	x, isInsert := tree.(*parse.InsertStmt)
	return isInsert &&
		len(x.Rows) <= 1 &&
		x.Bulk == nil &&
		x.Query == nil
}

// unknownPart describes a failed statement if the gateway cannot tell what a server would have
// kept of it. Otherwise it returns "". target is from targetOfRows.
func (r *Runner) unknownPart(tree parse.Statement, p *plan.Plan, target *plan.InterpretTarget) string {
	switch {
	case p.CallsWriter:
		return "a statement with a function that a server runs and that writes"
	case p.Class != plan.Write:
		return ""
	case target == nil && insertsOneRow(tree):
		return ""
	case target == nil:
		return "a write with a join, through a view or to a temporary table"
	}
	for _, t := range target.Def.Triggers {
		leavesNothing := t.Timing == "BEFORE" && props.OnlyEditsRow(target.Database, t, r.back.Mode)
		if slices.Contains(eventsOf(tree), t.Event) && !leavesNothing {
			return "a write for which a server fires trigger " + t.Name
		}
	}
	return ""
}

func (r *Runner) isInTrigger() bool {
	return slices.ContainsFunc(r.running, func(c *code) bool {
		_, isTrigger := c.identity.(*catalog.Trigger)
		return isTrigger
	})
}

// targetOfRows returns the permanent table of a write without a join, or nil.
func (f *frame) targetOfRows(tree parse.Statement) *plan.InterpretTarget {
	var from []parse.TableExpr
	var assignments []parse.Assignment
	switch x := tree.(type) {
	case *parse.InsertStmt:
		from = []parse.TableExpr{&parse.TableRef{Table: x.Table}}
	case *parse.UpdateStmt:
		from, assignments = x.Tables, x.Set
	case *parse.DeleteStmt:
		from = x.From
	}
	if from == nil || (selection{from: from}).isJoin() {
		return nil
	}
	ref := from[0].(*parse.TableRef)
	def := f.tableNamed(ref.Table)
	if def == nil || def.View != nil {
		return nil
	}
	target := &plan.InterpretTarget{
		Database: f.back.Route.Snapshot().Catalog.Database(f.databaseOf(ref.Table)), Def: def,
		Name: cmp.Or(ref.Alias.Name, ref.Table.Name.Name),
	}
	for _, a := range assignments {
		target.Assigned = append(target.Assigned, def.ColumnIndex(a.Column.Name.Name))
	}
	if slices.Contains(target.Assigned, -1) {
		return nil
	}
	return target
}

func (r *Runner) isStoredCall(n parse.Node) bool {
	call, ok := n.(*parse.FuncCall)
	return ok && props.IsStored(call, r.back.Mode)
}

// writeRows runs a write as if its table had triggers.
func (r *Runner) writeRows(sql []byte, target *plan.InterpretTarget) (wire.OK, error) {
	tree, err := parse.Parse(sql, r.back.Mode)
	if err != nil {
		return wire.OK{}, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	op := &plan.Interpret{Targets: []*plan.InterpretTarget{target}}
	ok, err := r.write(Statement{SQL: sql, Tree: tree, Plan: &plan.Plan{Root: op, Env: r.env}, isRowByRow: true}, op)
	last := r.session.Last()
	last.RowCount = int64(ok.Affected)
	r.session.SetLast(last)
	return ok, err
}

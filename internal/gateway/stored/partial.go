package stored

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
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
	target, raised := f.targetOfRows(tree), len(f.raised)
	// In a trigger, MariaDB does not count the rows of INSERT ... VALUES.
	insert, _ := tree.(*parse.InsertStmt)
	isUncounted := f.mariaDB && f.isInTrigger() && insert != nil && insert.Query == nil
	restoreCounts := f.keepCounts()
	var out Outcome
	if target == nil || f.handlers == 0 {
		out = f.run(step)
	} else {
		restoreVariables := f.vars.Checkpoint()
		// The session has undone the statement, so its rows are written again, one at a time.
		if out = f.run(step); out.Err != nil && !f.endsProgram(out.Err) && !errno.IsLockConflict(out.Err) {
			restoreVariables()
			out.OK, out.Err = f.writeRows(step.SQL, target)
		}
	}
	if isUncounted && out.Err == nil {
		out.OK.Affected = 0
		restoreCounts()
	}
	// On MySQL, a strict statement also turns the warnings of an IGNORE in its triggers into errors.
	if out.Err == nil && f.isInStrictWrite && ignoresErrors(tree) {
		out.Err = f.strictError(f.raised[raised:], errno.BadNull, errno.NoDefault)
	}
	return out
}

func (r *Runner) isInTrigger() bool {
	return slices.ContainsFunc(r.running, func(identity any) bool {
		_, isTrigger := identity.(*catalog.Trigger)
		return isTrigger
	})
}

func ignoresErrors(tree parse.Statement) bool {
	switch x := tree.(type) {
	case *parse.InsertStmt:
		return x.Ignore
	case *parse.UpdateStmt:
		return hasIgnore(x.Options)
	case *parse.DeleteStmt:
		return hasIgnore(x.Options)
	}
	return false
}

// targetOfRows returns the table of a write that may change several rows in a single statement, or
// nil. The order of a join's rows is not determined, so neither is the part that remains.
func (f *frame) targetOfRows(tree parse.Statement) *plan.InterpretTarget {
	var from []parse.TableExpr
	var events []string
	var assignments []parse.Assignment
	switch x := tree.(type) {
	case *parse.InsertStmt:
		if len(x.Rows) > 1 || x.Bulk != nil || x.Query != nil {
			from, events = []parse.TableExpr{&parse.TableRef{Table: x.Table}}, []string{"INSERT"}
		}
		if x.Replace {
			events = append(events, "DELETE")
		}
		if x.OnDuplicate != nil {
			events = append(events, "UPDATE")
		}
	case *parse.UpdateStmt:
		from, events, assignments = x.Tables, []string{"UPDATE"}, x.Set
	case *parse.DeleteStmt:
		from, events = x.From, []string{"DELETE"}
	}
	if from == nil || (selection{from: from}).isJoin() {
		return nil
	}
	ref := from[0].(*parse.TableRef)
	def := f.tableNamed(ref.Table)
	// Such a write comes back to this package, which then leaves its earlier rows alone.
	isDivided := def != nil && (slices.ContainsFunc(events, def.FiresInGateway) || contains(tree, f.isStoredCall))
	if def == nil || def.View != nil || isDivided {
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
	op := &plan.Interpret{Target: target}
	ok, err := r.write(Statement{SQL: sql, Tree: tree, Plan: &plan.Plan{Root: op, Env: r.env}}, op)
	last := r.session.Last()
	last.RowCount = int64(ok.Affected)
	r.session.SetLast(last)
	return ok, err
}

package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A statement on several shards can list its warnings in another order than one server. Code
// sees that order in two ways: the last warning chooses the handler, and GET DIAGNOSTICS reads a
// warning by its position. Such warnings therefore carry a mark, also into the code of the callers,
// and the gateway refuses either use if another order would change its result.

// runMarked runs a statement, and marks the order of its warnings if it is a write that succeeds.
func (f *frame) runMarked(step Step, tree parse.Statement) Outcome {
	earlier := len(f.raised)
	out := f.run(step)
	if out.Err == nil {
		markOrder(f.raised[earlier:], warningOrderOf(out.Plan, tree))
	}
	return out
}

func markOrder(warnings []backend.Warning, order dml.WarningOrder) {
	if len(warnings) < 2 {
		return
	}
	for i := range warnings {
		warnings[i].Order = max(warnings[i].Order, order)
	}
}

// readsSeveralShards reports whether p, which may be nil, is a query whose shards each evaluate a
// part of it.
func readsSeveralShards(p *plan.Plan) bool {
	if p == nil || p.Class != plan.Read || p.Fast != nil {
		return false
	}
	_, isInterpreted := p.Root.(*plan.Interpret)
	return !isInterpreted
}

// warningOrderOf returns the order in which a write lists its warnings. p may be nil.
func warningOrderOf(p *plan.Plan, tree parse.Statement) dml.WarningOrder {
	if p == nil || p.Class != plan.Write || p.Fast != nil {
		return dml.ServersOrder
	}
	if _, isInterpreted := p.Root.(*plan.Interpret); isInterpreted || insertsOneRow(tree) {
		return dml.ServersOrder
	}
	if leavesOrderOpen(tree) {
		return dml.AnyOrder
	}
	return dml.OtherOrder
}

// leavesOrderOpen reports whether a write is known to let a server choose the order of its rows.
func leavesOrderOpen(tree parse.Statement) bool {
	switch x := tree.(type) {
	case *parse.UpdateStmt:
		return len(x.OrderBy) == 0
	case *parse.DeleteStmt:
		return len(x.OrderBy) == 0
	case *parse.InsertStmt:
		query, isSelect := x.Query.(*parse.SelectStmt)
		return isSelect && len(semantics.ClausesOf(query).OrderBy) == 0
	}
	return false
}

// orderChoosesHandler reports whether another order of the warnings could start another handler.
func (f *frame) orderChoosesHandler(warnings []backend.Warning) bool {
	handlers := map[*program.Handler]bool{}
	for _, w := range slices.Backward(warnings) {
		_, handler := f.handlerFor(w)
		if handler == nil {
			continue
		}
		if w.Order == dml.ServersOrder { // it follows the same warnings in every order
			break
		}
		handlers[handler] = true
	}
	return len(handlers) > 1
}

// orderChoosesItems reports whether x could read other values if one server had listed the
// conditions. w is the condition that x reads.
func orderChoosesItems(x *program.GetDiagnostics, conditions []backend.Warning, w backend.Warning) bool {
	if w.Order != dml.OtherOrder {
		return false
	}
	isText := func(item program.DiagnosticsItem) bool { return item.Name == "MESSAGE_TEXT" }
	readsText := slices.ContainsFunc(x.Items, isText)
	return slices.ContainsFunc(conditions, func(other backend.Warning) bool {
		differs := other.Code != w.Code || readsText && other.Text != w.Text
		return other.Order == dml.OtherOrder && differs
	})
}

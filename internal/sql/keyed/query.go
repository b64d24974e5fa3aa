package keyed

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The gateway cannot rewrite stored code into keys and constants. With gap locks, such code may
// therefore also read or write a range of one table, provided that the order of its rows cannot
// matter. The server then locks the whole range.

// query reads a SELECT whose result the code uses. It must lock its rows.
func (s *scope) query(text string, mayHaveTables bool) {
	if !mayHaveTables {
		return
	}
	switch inner, x := parseAs[*parse.SelectStmt](s, text); {
	case inner == nil:
	case len(x.From) == 0:
		inner.value(x)
	case s.code.isPure:
		s.reject("a query")
	case x.Lock == nil:
		s.reject("a query without FOR UPDATE")
	default:
		inner.lockingQuery(x)
	}
}

// subquery reads a SELECT with tables in an expression. From REPEATABLE READ upward, InnoDB locks
// all that a write reads.
func (s *scope) subquery(x *parse.SelectStmt) {
	if !s.isCodeWrite {
		s.reject("a subquery")
		return
	}
	s.needGaps("a subquery")
	s.lockingQuery(x)
}

func (s *scope) lockingQuery(x *parse.SelectStmt) {
	skipsRows := x.Lock != nil && parse.Lexemes(x.Lock.Text(s.src), s.mode).Has("SKIP")
	groupsRows := x.Distinct || len(x.GroupBy) > 0 || x.Having != nil
	if skipsRows || x.With != nil || groupsRows {
		s.reject("a query of this form")
	}
	for _, item := range x.Items {
		s.value(item.Expr)
	}
	s.change(&change{
		event: "SELECT", from: x.From, items: x.Items, where: x.Where, order: x.OrderBy, hasLimit: x.Limit != nil,
	})
}

func (s *scope) noteQueried(t *catalog.Table) {
	if props.IsNontransactional(t) {
		s.reject("a query of " + t.Name + ", which has no row locks")
	}
	s.queried = append(s.queried, t)
	s.rejectReadBack(t)
}

// rejectReadBack rejects code that may copy a value which its own INSERT has generated.
func (s *scope) rejectReadBack(t *catalog.Table) {
	if slices.Contains(s.inserted, t) && slices.Contains(s.queried, t) {
		s.reject("a query of the new rows of " + t.Name)
	}
}

// mayKeepState reports whether one row of the statement can leave a value for the next.
func (s *scope) mayKeepState() bool {
	tokens := parse.Lexemes(s.src, s.mode)
	return assignsVariable(tokens) || slices.ContainsFunc(tokens, func(x parse.Lexeme) bool {
		return x.Word == "LAST_INSERT_ID" || x.Word == "RAND" || s.code.database.Function(x.Name) != nil
	})
}

func assignsVariable(tokens parse.Cursor) bool {
	return slices.ContainsFunc(tokens, func(x parse.Lexeme) bool { return x.Word == ":=" })
}

// isOrderFree reports whether a statement has the same result for any order of its rows.
func (s *scope) isOrderFree(t *catalog.Table, c *change) bool {
	if c.hasLimit || c.ignores || s.mayKeepState() {
		return false
	}
	fires := slices.ContainsFunc(t.Triggers, func(trigger catalog.Trigger) bool { return trigger.Event == c.event })
	assignsKey := slices.ContainsFunc(assignedNames(c.set), func(name string) bool {
		return slices.Contains(slices.Concat(uniqueKeys(t)...), t.Column(name))
	})
	return !fires && !assignsKey && s.hasOrderFreeItems(t, c.items)
}

func (s *scope) hasOrderFreeItems(t *catalog.Table, items []parse.SelectItem) bool {
	isFree, hasAggregate, hasBareColumn := true, false, false
	for _, item := range items {
		parse.Walk(item.Expr, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.ColumnRef:
				hasBareColumn = hasBareColumn || s.column(t, x) != nil
			case *parse.FuncCall:
				isFree = isFree && x.Over == nil
				if semantics.IsAggregate(x) {
					hasAggregate = true
					isFree = isFree && s.isExactAggregate(t, x)
					return false
				}
			}
			return true
		})
	}
	picksAnyRow := hasAggregate && hasBareColumn
	return isFree && !picksAnyRow
}

// isExactAggregate excludes sums that are rounded, and the least of strings that compare as equal.
func (s *scope) isExactAggregate(t *catalog.Table, call *parse.FuncCall) bool {
	exactKinds := []value.Kind{value.KindInt, value.KindUint, value.KindDecimal, value.KindDate, value.KindDateTime}
	isExact := slices.Contains([]string{"SUM", "AVG", "MIN", "MAX"}, call.Name)
	parse.Walk(call, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			c := s.column(t, x)
			isExact = isExact && c != nil && slices.Contains(exactKinds, c.Kind)
		case *parse.Literal:
			isExact = isExact && (x.Kind == parse.LitInt || x.Kind == parse.LitDecimal)
		case *parse.Binary, *parse.Unary, *parse.Paren:
		default:
			isExact = isExact && n == call
		}
		return isExact
	})
	return isExact || call.Name == "COUNT"
}

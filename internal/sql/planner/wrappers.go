package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The servers' copy of some stored code has a wrapper around its body, so that only gateways run
// it. A query on information_schema reads a derived table that has the bodies without it.

// wrappedBody is a column of information_schema whose values can have a wrapper.
type wrappedBody struct {
	table, column string
	// original returns an expression for the column without the wrapper.
	original func(column string) string
	// before and after are the select lists of the table's other columns, on both flavors.
	before, after string
}

var wrappedBodies = []wrappedBody{{
	table: "TRIGGERS", column: "ACTION_STATEMENT", original: originalOfTrigger,
	before: "TRIGGER_CATALOG, TRIGGER_SCHEMA, TRIGGER_NAME, EVENT_MANIPULATION, EVENT_OBJECT_CATALOG, " +
		"EVENT_OBJECT_SCHEMA, EVENT_OBJECT_TABLE, ACTION_ORDER, ACTION_CONDITION",
	after: "ACTION_ORIENTATION, ACTION_TIMING, ACTION_REFERENCE_OLD_TABLE, ACTION_REFERENCE_NEW_TABLE, " +
		"ACTION_REFERENCE_OLD_ROW, ACTION_REFERENCE_NEW_ROW, CREATED, SQL_MODE, DEFINER, CHARACTER_SET_CLIENT, " +
		"COLLATION_CONNECTION, DATABASE_COLLATION",
}, {
	table: "EVENTS", column: "EVENT_DEFINITION", original: originalOfEvent,
	before: "EVENT_CATALOG, EVENT_SCHEMA, EVENT_NAME, DEFINER, TIME_ZONE, EVENT_BODY",
	after: "EVENT_TYPE, EXECUTE_AT, INTERVAL_VALUE, INTERVAL_FIELD, SQL_MODE, STARTS, ENDS, STATUS, ON_COMPLETION, " +
		"CREATED, LAST_ALTERED, LAST_EXECUTED, EVENT_COMMENT, ORIGINATOR, CHARACTER_SET_CLIENT, " +
		"COLLATION_CONNECTION, DATABASE_COLLATION",
}}

// wrappedBodyOf returns the column of s in which the query could see a wrapper, or nil.
func (b *builder) wrappedBodyOf(s *semantics.Source) *wrappedBody {
	at := slices.IndexFunc(wrappedBodies, func(w wrappedBody) bool {
		return databaseColumn(s) != "" && strings.EqualFold(s.Ref.Table.Name.Name, w.table)
	})
	if at < 0 || b.env.VSchema == nil {
		return nil
	}
	mayHaveWrappers := slices.ContainsFunc(b.env.VSchema.Databases(), constraint.Applies)
	if !mayHaveWrappers || !b.mayRead(s, wrappedBodies[at].column) {
		return nil
	}
	return &wrappedBodies[at]
}

// mayRead reports whether the block of s has a star, or the name of a column. The binder does not
// know the columns of information_schema.
func (b *builder) mayRead(s *semantics.Source, column string) (found bool) {
	x := s.Block.Select // nil for MySQL's TABLE statement
	if x == nil || slices.ContainsFunc(x.Items, func(item parse.SelectItem) bool { return item.Star }) {
		return true
	}
	b.walk(x, func(n parse.Node) bool {
		ref, isColumn := n.(*parse.ColumnRef)
		found = found || isColumn && strings.EqualFold(ref.Name.Name, column)
		return !found
	})
	return found
}

// selectList returns all columns of the table, with the original bodies.
func (w *wrappedBody) selectList() string {
	return w.before + ", " + w.original(w.column) + " AS " + w.column + ", " + w.after
}

func originalOfEvent(column string) string {
	// Neither the ID nor the encoded body can contain the end of the prefix.
	rest := fmt.Sprintf("SUBSTRING(%[1]s, LOCATE(%[2]s, %[1]s) + %[3]d)",
		column, plan.QuoteText(catalog.InertEventAfterCopy), len(catalog.InertEventAfterCopy))
	original := fmt.Sprintf("LEFT(%[1]s, CHAR_LENGTH(%[1]s) - %[2]d)", rest, len(catalog.InertEventSuffix))
	return fmt.Sprintf("IF(LOCATE(%s, %s) = 1, %s, %[2]s)", plan.QuoteText(catalog.InertEventStart), column, original)
}

func originalOfTrigger(column string) string {
	without := func(text, part string) string {
		return fmt.Sprintf("INSERT(%[1]s, LOCATE(%[2]s, %[1]s), %[3]d, '')", text, plan.QuoteText(part), len(part))
	}
	// A server keeps the comments around a body, so the suffix is searched from the end.
	suffix := []byte(catalog.InertSuffix)
	slices.Reverse(suffix)
	original := without("REVERSE("+without(column, catalog.InertPrefix)+")", string(suffix))
	return fmt.Sprintf("IF(LOCATE(%s, %s) > 0, REVERSE(%s), %[2]s)",
		plan.QuoteText(catalog.InertPrefix), column, original)
}

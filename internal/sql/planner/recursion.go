package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// recursionKeys returns the query for the keys of a filter that come from a recursive WITH query.
// It runs the client's own definition over the temporary tables, and returns the column v.
func (g *gatherer) recursionKeys(filter logical.KeyFilter) *plan.Text {
	var definitions []*plan.Text
	var names []string
	for _, use := range filter.Recursion.Definitions {
		// Uses that open no temporary table share one definition.
		if name := g.cteName(use); !slices.Contains(names, name) {
			names = append(names, name)
			definitions = append(definitions, g.finalDefinition(use, name))
		}
	}

	var where []*plan.Text
	for _, cond := range filter.Conds {
		where = append(where, plan.Wrap("(", g.finalText(cond.Unit, cond.Node), ")"))
	}
	// The anchor may have made the column a DECIMAL or ZEROFILL, which a vindex cannot map. A value
	// outside the range of the cast equals no value of the filtered column.
	key := columnName(filter.From)
	switch filter.Type.Kind {
	case value.KindInt, value.KindUint:
		bounds := " BETWEEN -9223372036854775808 AND 9223372036854775807"
		target := "SIGNED"
		if filter.Type.Unsigned {
			bounds = " BETWEEN 0 AND 18446744073709551615"
			target = "UNSIGNED"
		}
		where = append(where, plan.FixedText(key+bounds))
		key = "CAST(" + key + " AS " + target + ")"
	}

	query := new(plan.Text).AddClause("WITH RECURSIVE ", ", ", definitions)
	query.AddFixed(" SELECT DISTINCT " + key + " AS v FROM " + g.cteName(filter.Recursion.Use) +
		" AS " + value.Ident(filter.From.Source.Name))
	return query.AddClause(" WHERE ", " AND ", where)
}

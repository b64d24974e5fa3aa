package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file plans joins of few rows without temporary tables. See "Small joins" in
// docs/design/gather.md.

// maxInlineWidth limits the declared characters in a row of a derived table. A server allows 65,535
// bytes.
const maxInlineWidth = 12_000

// canAttemptSmall reports whether the statement is a client's query that can start over, and that
// needs nothing from the connection that finishes it.
func (g *gatherer) canAttemptSmall() bool {
	needsConnection := g.op.Session || g.op.CalcFound
	isPart := g.b.client != nil || g.Located != nil
	return !needsConnection && !isPart && !props.TakesRowLocks(g.Root.Node)
}

// inline returns plan.Gather.Inline for the queries that have been written, or nil.
func (g *gatherer) inline() *plan.Inline {
	mayBeSmall := func(r *logical.Route) bool {
		isWithinPage := g.drivesPage(r) || len(g.parts.Pages) > 0 && len(r.KeyFilters) > 0
		return isWithinPage || g.parts.ExpectsFewRows(r)
	}
	qualifies := g.hasJSONTable() &&
		g.canAttemptSmall() &&
		all(g.parts.Routes, mayBeSmall) &&
		g.parts.IsPlainJoin()
	if !qualifies {
		return nil
	}
	// Unless it makes a semijoin of an IN, MySQL 8.4 searches the subquery's derived table through
	// an index, and then omits the conditions that name only outer tables.
	if !g.b.env.Mode.MariaDB && g.parts.HasInSubquery() {
		return nil
	}
	// A server indexes a derived table as it likes; see noteKey.
	if len(g.converting) > 0 {
		return nil
	}
	onlyReturned := map[plan.Origin]bool{}
	// Depending on its plan, MySQL itself sorts timestamps by their local time.
	sortsAsPrinted := func(c *semantics.Column) bool {
		return !g.b.env.Mode.MariaDB && c.Type != nil && c.Type.Base == "timestamp"
	}
	for c := range g.parts.OnlyReturned(sortsAsPrinted) {
		onlyReturned[originOf(c)] = true
	}
	out := &plan.Inline{Final: g.op.Final}
	if g.op.HasOffset {
		if g.Root.Limit.Raw {
			return nil
		}
		out.Offset = g.finalText(g.Unit, g.Root.Limit.Offset)
	}
	for i, table := range g.op.Tables {
		// A subquery can repeat an alias of the outer block.
		isOutermost := g.parts.Routes[i].Select.Block == g.Root.Block
		text := g.derivedTable(table, func(c plan.Origin) bool { return isOutermost && onlyReturned[c] })
		// Only a server could compute the keys of any other filter.
		if text == nil || !all(table.KeyFilters, func(f plan.KeyFilter) bool { return f.Copied != "" }) {
			return nil
		}
		g.b.countText(text.Size())
		out.Tables = append(out.Tables, text)
	}
	for _, o := range g.Root.Outputs {
		out.NotNull = append(out.NotNull, g.parts.IsNotNull(o.Column))
	}
	// A derived table has no unique key from which ONLY_FULL_GROUP_BY could tell that GROUP BY u.id
	// determines u.name. Grouping by both forms the same groups.
	if g.parts.Dependencies && len(g.Root.Block.Group) > 0 {
		dependent := g.parts.DependentColumns()
		if !g.parts.CanGroupBy(dependent) {
			return nil
		}
		var keys strings.Builder
		for _, c := range dependent {
			keys.WriteString(", " + g.finalColumn(c))
		}
		ed := g.finalEdits(g.Unit, g.Root.Node)
		ed.insert(g.Root.Block.Select.GroupBySpan.End, keys.String())
		out.Final = ed.compile(g.b.statementSpan())
	}
	return out
}

// derivedTable returns an element of plan.Inline.Tables, or nil if a column would not behave like
// that of the temporary table.
func (g *gatherer) derivedTable(table *plan.GatherTable, isOnlyReturned func(plan.Origin) bool) *plan.Text {
	var definitions, items []string
	innerNames := map[string]string{}
	width := 0
	for i, c := range table.Columns {
		derived, ok := exact.Derived(&c.Type, g.b.env.Mode.MariaDB)
		if !ok || derived.OnlyPrints && !isOnlyReturned(c.Origin) {
			return nil
		}
		width += max(c.Type.Length, 8)
		definitions = append(definitions, fmt.Sprintf("c%d %s PATH _utf8mb4'$[%[1]d]' ERROR ON ERROR", i, derived.Type))
		innerNames[c.Name] = fmt.Sprintf("j.c%d", i)
		// A derived table has no invisible columns. The tie breaker is needed only for the order.
		if !c.Invisible {
			items = append(items, derived.Before+innerNames[c.Name]+derived.After+" AS "+value.Ident(c.Name))
		} else if c.Origin != (plan.Origin{}) {
			return nil
		}
	}
	if width > maxInlineWidth {
		return nil
	}
	var order []*plan.Text // in which a server would scan the temporary table
	if len(table.Indexes) > 0 && table.Indexes[0].Name == "PRIMARY" {
		for _, part := range table.Indexes[0].Parts {
			order = append(order, plan.FixedText(innerNames[part.Column]))
		}
	}
	text := plan.Wrap("(SELECT "+strings.Join(items, ", ")+" FROM JSON_TABLE(", plan.SentText(0),
		", _utf8mb4'$[*]' COLUMNS ("+strings.Join(definitions, ", ")+")) AS j")
	// LIMIT makes the server materialize the table, so the final query reads ordinary columns.
	return plan.Wrap("", text.AddClause(" ORDER BY ", ", ", order), limitClause(allRows)+")")
}

// sortedJoin returns operators that join, group and sort in the gateway, or nil.
func (g *gatherer) sortedJoin() plan.Op {
	if !g.canAttemptSmall() || g.b.env.SelectLimit.Set {
		return nil
	}
	pairs := g.parts.SortedEquijoin()
	// In the hour that repeats, MySQL's order of timestamps depends on its plan.
	sortsTimestamp := func(term semantics.Term) bool { return term.Column != nil && sortsAsEncoded(term.Column) }
	if pairs == nil || !g.b.env.Mode.MariaDB && slices.ContainsFunc(g.Root.Block.Order, sortsTimestamp) {
		return nil
	}
	j := g.newJoinBuilder()
	keysOf := func(terms []semantics.Term) (keys []plan.Key) {
		for _, term := range terms {
			keys = append(keys, j.key(term))
		}
		return keys
	}
	block := g.Root.Block
	groupKeys := keysOf(block.Group)
	// MariaDB returns groups in the order of their keys.
	sortKeys := slices.Concat(keysOf(block.Order), groupKeys)

	// Under ONLY_FULL_GROUP_BY, MariaDB rejects even the columns that a unique key determines.
	// Grouping the right rows by that key changes none of them, and lets the server decide.
	join := j.build(pairs)
	if g.b.env.Mode.MariaDB && len(g.parts.DependentColumns()) > 0 {
		join.Right = j.groupedRight()
	}
	var op plan.Op = join
	if len(groupKeys) > 0 {
		group := &plan.Group{Input: op, Keys: groupKeys}
		for i, o := range g.Root.Outputs {
			if o.Column == nil {
				group.Aggs = append(group.Aggs, plan.Agg{
					Kind: plan.AggCount, Name: o.Name, Col: plan.Column(i), Weight: plan.NoColumn,
				})
			}
		}
		op = group
	}
	op = &plan.Sort{Input: op, Keys: sortKeys}
	if hidden := len(join.Columns) - len(g.Root.Outputs); hidden > 0 {
		op = &plan.Strip{Input: op, Hidden: hidden}
	}
	return &plan.Spill{Input: op, Fallback: g.op}
}

// joinBuilder collects the result columns of a plan.Join, and the select items of its two routes.
type joinBuilder struct {
	*gatherer
	left, right *logical.Route
	items       map[*logical.Route][]*plan.Text
	columns     []plan.JoinColumn
}

// newJoinBuilder starts with the statement's result columns. Each must be a column of a table, or a
// partial aggregate of the left route.
func (g *gatherer) newJoinBuilder() *joinBuilder {
	routes := g.parts.Routes
	j := &joinBuilder{gatherer: g, left: routes[0], right: routes[1], items: map[*logical.Route][]*plan.Text{}}
	// The values go to the client as they are, so they are not encoded for transfer.
	for _, r := range routes {
		for _, c := range r.Columns {
			j.items[r] = append(j.items[r], plan.FixedText(columnName(c)))
		}
	}
	for _, o := range g.Root.Outputs {
		if o.Column == nil {
			j.addItem(j.left, g.shardText(j.left, g.Unit, o.Expr), o.Name)
		} else {
			j.addColumn(o.Column, o.Name)
		}
	}
	return j
}

func (j *joinBuilder) addColumn(c *semantics.Column, name string) {
	r := j.parts.RouteOf[c.Source]
	j.columns = append(j.columns, plan.JoinColumn{Right: r == j.right, Index: slices.Index(r.Columns, c), Name: name})
}

func (j *joinBuilder) addItem(r *logical.Route, item *plan.Text, name string) {
	j.columns = append(j.columns, plan.JoinColumn{Right: r == j.right, Index: len(j.items[r]), Name: name})
	j.items[r] = append(j.items[r], item)
}

// key returns the key for a term of GROUP BY or ORDER BY. It may add a hidden column.
func (j *joinBuilder) key(term semantics.Term) plan.Key {
	key := plan.Key{Col: plan.Column(len(j.columns)), Weight: plan.NoColumn, Number: -1, Desc: term.Desc}
	c := term.Column
	if c == nil {
		key.Col = plan.Column(term.Output)
		key.Name = j.Root.Outputs[term.Output].Name
		return key
	}
	key.Name = c.Name
	if sortsAsEncoded(c) {
		j.addItem(j.parts.RouteOf[c.Source], transferText(plan.FixedText(columnName(c)), c.Type), c.Name)
	} else {
		j.addColumn(c, c.Name)
	}
	return key
}

// build returns the Join by pairs of a left and a right column, without a fallback.
func (j *joinBuilder) build(pairs [][2]*semantics.Column) *plan.Join {
	// The first pair filters the right route. The gateway compares all pairs.
	firstLeft, firstRight := pairs[0][0], pairs[0][1]
	join := &plan.Join{
		Left: j.fetch(j.left, j.items[j.left], false), Right: j.fetch(j.right, j.items[j.right], true),
		KeyFilter: j.keyFilterOn(firstRight, "IN", firstLeft.Type), Outer: j.right.Optional(), Columns: j.columns,
	}
	var on []string
	for _, pair := range pairs {
		join.LeftKeys = append(join.LeftKeys, slices.Index(j.left.Columns, pair[0]))
		join.RightKeys = append(join.RightKeys, slices.Index(j.right.Columns, pair[1]))
		on = append(on, columnName(pair[0])+" = "+columnName(pair[1]))
	}
	join.On = strings.Join(on, " AND ")
	return join
}

// groupedRight returns the right route with its part of the statement's GROUP BY.
func (j *joinBuilder) groupedRight() *plan.Route {
	// The texts of conditions depend on the identity of the route, so a copy would not do.
	r, original := j.right, *j.right
	defer func() { *r = original }()
	dependent := j.parts.DependentColumns()
	r.Grouped = true
	r.Columns = slices.DeleteFunc(slices.Clone(r.Columns), func(c *semantics.Column) bool {
		return slices.Contains(dependent, c)
	})
	return j.fetch(r, j.items[r], true)
}

package planner

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The factors by which the attempts of a plan.Page grow. Without an index for the order or for a
// key filter, each attempt scans a table, so there must be few.
const (
	indexedGrowth  = 4
	scanningGrowth = 32
)

// page returns a Page that replaces the finished Gather, or nil. It changes the decomposition.
func (g *gatherer) page() *plan.Page {
	// Attempts that are thrown away must leave nothing behind, such as locks or variables.
	if g.op.Session || props.TakesRowLocks(g.Root.Node) {
		return nil
	}
	keys := map[*logical.Route][]plan.Key{}
	sortItems := map[*logical.Route][]*plan.Text{}
	pages := g.parts.FindPages(func(page *logical.Page) (ok bool) {
		keys[page.Route], sortItems[page.Route], ok = g.pageKeys(page)
		return ok
	})
	if len(pages) == 0 {
		return nil
	}
	alreadyLimited := pages[0].Route.Limit > 0 // it is then the only page
	g.parts.SchedulePages(pages)

	// The tables have other numbers and key filters now, so everything is written again.
	ordered := *g
	ordered.op = new(*g.op)
	ordered.op.Tables = nil
	ordered.op.Reorders = false
	ordered.op.Inline = nil
	ordered.sortItems = sortItems
	ordered.names = map[*semantics.Column]string{}
	ordered.keyNames = map[*logical.ComputedKey]string{}
	ordered.computed = map[semantics.Expr]string{}
	ordered.writeQueries()

	op := &plan.Page{Ordered: ordered.op, Whole: g.op, WholeFirst: true}
	if pages[0].Select.Query == g.Root.Unparen() {
		op.Join = ordered.join()
		if op.Join == nil && len(pages) == 1 {
			ordered.op.Inline = ordered.inline()
		}
	}
	// The Gather already fetches no more than the page. Only a join in the gateway is faster.
	if alreadyLimited && op.Join == nil {
		return nil
	}
	for _, page := range pages {
		op.Blocks = append(op.Blocks, ordered.pageBlock(page, keys[page.Route]))
		op.Competes = op.Competes || page.Competes
		// The ordinary plan fetches the tables of all blocks, and succeeds only if all are small.
		op.WholeFirst = op.WholeFirst && page.WholeFirst
	}
	return op
}

// pageBlock lowers a page, after the queries have been written for its schedule.
func (g *gatherer) pageBlock(page *logical.Page, keys []plan.Key) plan.PageBlock {
	routes := g.parts.Routes
	block := plan.PageBlock{
		Driving: slices.Index(routes, page.Route), Keys: keys, KeepsTies: page.KeepsTies, Probe: g.probe(page),
		Count: page.Count, Offset: page.Offset, FirstRows: page.FirstRows, Growth: scanningGrowth,
	}
	block.Nests = slices.ContainsFunc(routes[:block.Driving], page.Reads)
	block.End = block.Driving + 1
	for block.End < len(routes) && page.Reads(routes[block.End]) {
		block.End++
	}
	scansTable := func(t *plan.GatherTable) bool {
		isIndexed := func(filter plan.KeyFilter) bool { return filter.Indexed }
		return len(t.KeyFilters) > 0 && !slices.ContainsFunc(t.KeyFilters, isIndexed)
	}
	if page.Indexed && !slices.ContainsFunc(g.op.Tables[block.Driving:block.End], scansTable) {
		block.Growth = indexedGrowth
	}
	return block
}

// probe returns the text for plan.PageBlock.Probe.
func (g *gatherer) probe(page *logical.Page) *plan.Text {
	block := page.Select
	if block.Query == g.Root.Unparen() {
		return g.op.Final
	}
	var names []string
	var definitions []*plan.Text
	for _, use := range page.Uses {
		// The uses that open no temporary table share one definition.
		if name := g.cteName(use); !slices.Contains(names, name) {
			names = append(names, name)
			definitions = append(definitions, g.finalDefinition(use, name))
		}
	}
	query := new(plan.Text)
	if len(definitions) > 0 {
		query.AddClause("WITH ", ", ", definitions)
		query.AddFixed(" ")
	}
	query.Add(g.finalText(block.Unit, block.Node))
	if page.SharesLimit {
		query.AddFixed(limitClause(uint64(page.Count)))
	}
	return query
}

// pageKeys returns the keys by which the gateway merges the driving route, and the select items
// that they need at the end of its rows. ok is false if the gateway cannot compare the values.
func (g *gatherer) pageKeys(page *logical.Page) (keys []plan.Key, items []*plan.Text, ok bool) {
	m := &merger{analysis: g.analysis}
	unit := page.Select.Unit
	for _, term := range page.Order {
		key := plan.Key{Weight: plan.NoColumn, Number: -1, Desc: term.Desc}
		var text *plan.Text
		needsWeight := false
		if c := term.Column; c != nil {
			text = plan.FixedText(columnName(c))
			key.Name = c.Name
			if sortsAsEncoded(c) {
				text = transferText(text, c.Type)
			} else {
				needsWeight = m.columnNeedsWeight(c)
			}
		} else {
			text = g.shardText(page.Route, unit, term.Expr)
			key.Name = text.String()
			needsWeight = m.exprNeedsWeight(unit, term.Expr)
		}
		key.Col = m.hide(text)
		if needsWeight {
			noPad := term.Column != nil && term.Column.Type.Collation != "" && !term.Column.Type.PadSpace()
			key.Number = len(keys)
			key.Weight = m.hide(plan.WeightText(key.Number, text, noPad))
		}
		keys = append(keys, key)
	}
	// Hidden columns are numbered from the end of the row.
	slices.Reverse(m.hidden)
	return keys, m.hidden, !m.inexact
}

// sortsAsEncoded reports whether transferText turns c into a number that sorts like the column,
// where its ordinary text does not.
func sortsAsEncoded(c *semantics.Column) bool {
	switch c.Type.Kind {
	case value.KindFloat, value.KindDouble, value.KindEnum, value.KindSet, value.KindBit:
		return true
	}
	return c.Type.Base == "timestamp"
}

// drivesPage reports whether the executor chooses the limit of r.
func (g *gatherer) drivesPage(r *logical.Route) bool {
	return slices.ContainsFunc(g.parts.Pages, func(page *logical.Page) bool { return page.Route == r })
}

// combineOrSeek is combine, but skips the rows of a large OFFSET by their keys if it can.
func (a *analysis) combineOrSeek(stmt parse.Statement, shards *routing, ed *editor) (*plan.Plan, error) {
	// The skipped rows must be locked too, and a ranking depends on them. Generated queries
	// are narrow already.
	var seek *logical.Seek
	needsAllRows := props.TakesRowLocks(stmt) || len(a.Whole) > 0 || len(a.implicitRankings()) > 0
	if !needsAllRows && !a.hasInto() && a.b.client == nil {
		seek = a.FindSeek()
	}
	p, err := a.combine(shards, ed)
	if err != nil || seek == nil {
		return p, err
	}
	// A lookup finds the only shard, which applies the OFFSET itself.
	if _, isRoute := p.Root.(*plan.Route); isRoute {
		return p, nil
	}

	keys, err := a.b.subplan(a.keyQuery(seek))
	if err != nil {
		return nil, err
	}
	// Combining has changed the tree, so the second step needs a fresh one.
	located, err := a.b.analyze(stmt)
	if err != nil {
		return nil, err
	}
	located.requestSizes()
	located.Located = located.Tables[seek.Table.Node]
	rows, err := located.combine(located.routeSystem(located.route()))
	if err != nil {
		return nil, err
	}
	op := &plan.Seek{Keys: keys.Root, Offset: seek.Offset, Rows: rows.Root, Fallback: p.Root}
	for _, c := range seek.Key {
		op.Columns = append(op.Columns, plan.KeyFilter{Column: columnName(c), Type: *c.Type})
	}
	p.Root = op
	return p, nil
}

// keyQuery returns the query for plan.Seek.Keys.
func (a *analysis) keyQuery(seek *logical.Seek) *plan.Text {
	block := a.Root.Block
	var items, order []*plan.Text
	addItem := func(e *plan.Text) (alias string) {
		alias = "_pelorus_k" + strconv.Itoa(len(items)+1)
		items = append(items, plan.Wrap("", e, " AS "+alias))
		return alias
	}
	for _, c := range seek.Key {
		addItem(transferText(plan.FixedText(columnName(c)), c.Type))
	}
	for _, term := range block.Order {
		key := a.qualifiedTerm(term)
		if seek.Distinct { // MySQL then sorts only by what is selected
			key = plan.FixedText(addItem(key))
		}
		if term.Desc {
			key.AddFixed(" DESC")
		}
		order = append(order, key)
	}

	keyword := "SELECT "
	if seek.Distinct {
		keyword = "SELECT DISTINCT "
	}
	query := new(plan.Text).AddClause(keyword, ", ", items)
	sel := block.Select
	source := parse.Span{Start: sel.FromSpan.Start, End: max(sel.FromSpan.End, sel.WhereSpan.End)}
	query.Add(plan.Wrap(" ", (&editor{b: a.b}).compile(source), ""))
	query.AddClause(" ORDER BY ", ", ", order)
	query.AddFixed(limitClause(uint64(seek.Count)) + " OFFSET " + strconv.FormatInt(seek.Offset, 10))
	return query
}

// qualifiedTerm returns a sort key of the statement in a form that needs no alias of its select
// list.
func (a *analysis) qualifiedTerm(term semantics.Term) *plan.Text {
	if term.Column != nil {
		return plan.FixedText(columnName(term.Column))
	}
	ed := &editor{b: a.b}
	a.b.walk(term.Expr, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			ed.substitute(ref.Span, plan.FixedText(columnName(a.Refs[ref].Column)))
		}
		return true
	})
	return ed.compile(term.Expr.Range())
}

// restrictToLocated edits a query that each shard runs so that it is plan.Seek.Rows.
func (a *analysis) restrictToLocated(ed *editor, sel *parse.SelectStmt) {
	ed.replace(logical.OffsetSpan(a.Root.Limit), "")
	if sel.Where == nil {
		end := sel.FromSpan.End
		ed.put(parse.Span{Start: end, End: end}, plan.Wrap(" WHERE ", plan.LocatedText(), " "))
		return
	}
	where := sel.Where.Range()
	ed.insert(where.Start, "(")
	ed.put(parse.Span{Start: where.End, End: where.End}, plan.Wrap(") AND ", plan.LocatedText(), " "))
}

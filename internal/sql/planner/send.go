package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The first versions whose JSON_TABLE reads a JSON null as NULL and is known to be reliable.
const minSendingMySQL, minSendingMariaDB = 80023, 101100

func (g *gatherer) hasJSONTable() bool {
	mode := g.b.env.Mode
	return mode.Version >= minSendingMySQL && (!mode.MariaDB || mode.Version >= minSendingMariaDB)
}

// sending returns a Gather that replaces the finished one by sending small tables to the shards of
// a large one, or nil. See docs/design/large-queries.md.
func (g *gatherer) sending() (*plan.Gather, error) {
	mode := g.b.env.Mode
	query, isQuery := g.Root.Node.(parse.Query)
	if !g.hasJSONTable() || !isQuery {
		return nil, nil
	}
	proposal := g.parts.FindSending()
	if proposal == nil || g.op.Session || !g.mayReorderRows() {
		return nil, nil
	}

	// Decomposing has changed the tree, so the alternative needs a fresh one.
	a, err := g.b.analyze(query)
	if err != nil {
		return nil, err
	}
	for _, table := range proposal.Tables {
		a.Sent = append(a.Sent, a.Sources[slices.Index(g.Sources, table)])
	}
	other, err := a.decompose()
	if err != nil {
		return nil, err
	}
	host := other.parts.CompleteHost()
	hasType := func(c *semantics.Column) bool { return exact.InlineType(c.Type, mode.MariaDB) != "" }
	if host == nil || !all(host.Sent, func(r *logical.Route) bool { return all(r.Columns, hasType) }) {
		return nil, nil
	}
	other.findJoinColumns()
	other.writeQueries()
	other.op.Origins = g.op.Origins

	table := other.op.Tables[slices.Index(other.parts.Routes, host)]
	for _, r := range host.Sent {
		table.Sent = append(table.Sent, other.sentTable(r))
	}
	if proposal.MinRows > 0 {
		table.MinRows = proposal.MinRows
		table.Probe = g.countUpTo(proposal.Host, proposal.MinRows)
	}
	return other.op, other.err
}

// countUpTo returns a route on which each shard counts the rows that pass r's own filters, and
// stops at limit.
func (g *gatherer) countUpTo(r *logical.Route, limit int64) *plan.Route {
	// The texts of conditions depend on the identity of the route, so a copy would not do.
	original := *r
	defer func() { *r = original }()
	r.Grouped = false
	r.Limit = limit
	route := g.fetch(r, []*plan.Text{plan.FixedText("1")}, false)
	route.Text = plan.Wrap("SELECT COUNT(*) FROM (", route.Text, ") AS counted"+g.b.noLimit())
	return route
}

func (g *gatherer) sentTable(r *logical.Route) *plan.SentTable {
	out := &plan.SentTable{Label: r.Inputs[0].Name, MaxRows: logical.MaxSentRows}
	var items []*plan.Text
	for _, c := range r.Columns {
		out.Types = append(out.Types, *c.Type)
		items = append(items, transferText(plan.FixedText(columnName(c)), c.Type))
	}
	out.Input = g.fetch(r, items, false)
	return out
}

// sentPosition returns the position of s in host.Sent, or -1.
func sentPosition(host *logical.Route, s *semantics.Source) int {
	return slices.IndexFunc(host.Sent, func(r *logical.Route) bool { return r.Inputs[0] == s })
}

// sentText returns the derived table that stands for host.Sent[n] in the host's query.
func (g *gatherer) sentText(host *logical.Route, n int) *plan.Text {
	r := host.Sent[n]
	var columns []string
	for i, c := range r.Columns {
		columns = append(columns, fmt.Sprintf("%s %s PATH _utf8mb4'$[%d]' ERROR ON ERROR",
			value.Ident(c.Name), exact.InlineType(c.Type, g.b.env.Mode.MariaDB), i))
	}
	// LIMIT makes the server materialize the table, and only then can it build an index for the
	// join.
	return plan.Wrap("(SELECT * FROM JSON_TABLE(", plan.SentText(n), ", _utf8mb4'$[*]' COLUMNS ("+
		strings.Join(columns, ", ")+")) AS sent"+limitClause(allRows)+") AS "+value.Ident(r.Inputs[0].Name))
}

// sentHints returns the optimizer hints that the sent tables of r need.
func (g *gatherer) sentHints(r *logical.Route) (hints []string) {
	if len(r.Sent) == 0 || g.b.env.Mode.MariaDB {
		return nil
	}
	for _, sent := range r.Sent {
		// MySQL expects two rows from JSON_TABLE, and would build a hash table of the large side.
		// An alias that would end the comment does without the hint.
		if name := sent.Inputs[0].Name; !strings.Contains(name, "*/") {
			hints = append(hints, "NO_BNL("+value.Ident(name)+")")
		}
	}
	// Above 16 MiB the copy would move into InnoDB, and compete with the scan for the buffer pool.
	return append(hints, "SET_VAR(tmp_table_size = 134217728)")
}

package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file lets the shards of a large route, the host, join it with copies of the other tables of
// its block. See docs/design/large-queries.md.

const (
	// MaxSentRows limits the rows that one statement sends. Each shard keeps them in memory.
	MaxSentRows = 1_000_000
	// minHostFactor is how many times as many rows as are sent the host must be expected to read.
	minHostFactor = 2
	// scanFactor is the ratio of sizes above which a table's keys are assumed to select few rows of
	// a larger one.
	scanFactor = 200
	// maxSentKeyLength is the length in characters up to which both flavors index a column of a
	// derived table.
	maxSentKeyLength = 240
)

// Sending proposes to send tables to the shards of a route.
type Sending struct {
	Host *Route
	// Tables is the value for Tree.Sent. Each is joined by an equality with the host or with an
	// earlier one.
	Tables []*semantics.Source
	// MinRows, unless it is 0, is the number of rows that must pass the host's filters for sending
	// to pay. No statistics tell that.
	MinRows int64
}

// FindSending returns the proposal with the largest host, or nil.
func (d *Decomposition) FindSending() (best *Sending) {
	// An attempt may be abandoned, and must then leave nothing behind.
	if d.Effect != Pure || len(d.Recursions) > 0 {
		return nil
	}
	for _, b := range d.Blocks {
		found := d.sendingIn(d.Selects[b])
		if found != nil && (best == nil || found.Host.expectedRows() > best.Host.expectedRows()) {
			best = found
		}
	}
	return best
}

func (d *Decomposition) sendingIn(s *Select) *Sending {
	host := d.largestOf(s)
	if host == nil || !d.IsLarge(host) {
		return nil
	}
	if !d.mergeable(s) || !all(s.Sources, (*semantics.Source).Stored) {
		return nil
	}
	out := &Sending{Host: host, Tables: d.sendingOrder(host)}
	if out.Tables == nil {
		return nil
	}
	sentRows := 1.0
	if !d.declaredLarge() {
		for _, table := range out.Tables {
			sentRows += tableSize(table) * d.selectivity(d.routeOfSent(table))
		}
		if !d.paysToSend(host, sentRows) {
			return nil
		}
	}
	if d.selectivity(host) < 1 {
		out.MinRows = int64(sentRows)
	}
	return out
}

// paysToSend compares sending with the scheduled routes.
func (d *Decomposition) paysToSend(host *Route, sentRows float64) bool {
	if sentRows > MaxSentRows || sentRows*minHostFactor > host.expectedRows() {
		return false
	}
	if host.Grouped && !d.HasManyGroups(host) { // it returns few rows as it is
		return false
	}
	// A host takes no key filters, and so scans the rows that their index would skip.
	return !slices.ContainsFunc(host.KeyFilters, func(f KeyFilter) bool {
		if !f.joinsRoute() || f.After[0].Select != host.Select {
			return true
		}
		input := f.After[0]
		return Indexed(f.Column) && (input.share < 1 || input.size()*scanFactor < host.size())
	})
}

// sendingOrder returns the other tables of the host's block in an order in which a server can look
// each up by a key. It returns nil if there is none.
func (d *Decomposition) sendingOrder(host *Route) (order []*semantics.Source) {
	s := host.Select
	// The shards join the host's own outer joins after the inner ones that are sent.
	earlier := slices.Clone(host.Inputs)
	hasKey := func(table *semantics.Source) bool {
		d.Meter.Scan(len(d.home[table].Conds) * len(earlier))
		return slices.ContainsFunc(d.home[table].Conds, func(cond *Cond) bool {
			pair := cond.Equality()
			if pair[0] == nil {
				return false
			}
			if pair[1].Source == table {
				pair = reversed(pair)
			}
			isKey := semantics.Comparable(pair[0].Type, pair[1].Type) && pair[0].Type.Length <= maxSentKeyLength
			return isKey && pair[0].Source == table && slices.Contains(earlier, pair[1].Source)
		})
	}
	inHost := func(table *semantics.Source) bool { return d.RouteOf[table] == host }
	for pending := slices.DeleteFunc(slices.Clone(s.Join.Inputs), inHost); len(pending) > 0; {
		at := slices.IndexFunc(pending, hasKey)
		if at < 0 {
			return nil
		}
		order = append(order, pending[at])
		earlier = append(earlier, pending[at])
		pending = slices.Delete(pending, at, at+1)
	}
	for _, table := range s.Sources {
		j := d.home[table]
		if j == s.Join {
			continue
		}
		if !inHost(table) {
			isPlainOuterJoin := j.parent == s.Join && len(j.Inputs) == 1
			if !isPlainOuterJoin || !hasKey(table) {
				return nil
			}
			order = append(order, table)
		}
		earlier = append(earlier, table)
	}
	return order
}

// IsSent reports whether the shards read a copy of s that is a part of their query.
func (t *Tree) IsSent(s *semantics.Source) bool { return slices.Contains(t.Sent, s) }

// resident returns the sources that are not sent. Only their keys say on which shard a row is.
func (t *Tree) resident(sources []*semantics.Source) []*semantics.Source {
	if len(t.Sent) == 0 {
		return sources
	}
	return slices.DeleteFunc(slices.Clone(sources), t.IsSent)
}

// mergeSent adds the sent tables of r's inner join to r.
func (d *Decomposition) mergeSent(r *Route) {
	for _, table := range d.Sent {
		if d.home[table] != r.within {
			continue
		}
		pairs := d.equalities(r, &Route{Join: Join{Inputs: []*semantics.Source{table}}})
		if !isJoinedByUniqueKey(table, pairs) {
			r.head = nil
		}
		r.Inputs = append(r.Inputs, table)
	}
}

// routeOfSent returns a route for the rows of one table that pass the conditions on it alone.
func (d *Decomposition) routeOfSent(table *semantics.Source) *Route {
	inputs := []*semantics.Source{table}
	r := &Route{Join: Join{Inputs: inputs}, Select: d.Selects[table.Block], within: d.home[table]}
	for _, cond := range r.within.Conds {
		if x := d.inspectCond(cond); x.over(inputs) && !x.subquery && len(x.columns) > 0 {
			r.Conds = append(r.Conds, cond)
		} else {
			d.pushComparison(r, inputs, cond)
		}
	}
	return r
}

// CompleteHost sets Route.Sent for the route that has the tables of Tree.Sent, and returns it. It
// returns nil unless that route evaluates the whole join of its block and reduces the result. The
// decomposition must not be used then.
func (d *Decomposition) CompleteHost() *Route {
	host := d.RouteOf[d.Sent[0]]
	if host == nil || !host.drives() || len(host.Select.Join.Outer) > 0 {
		return nil
	}
	if !host.Grouped && len(host.Order) == 0 {
		return nil
	}
	applied := map[boundNode]bool{}
	for _, table := range d.Sent {
		r := d.routeOfSent(table)
		r.Target = d.target(r.Inputs)
		r.Limit = MaxSentRows + 1 // one more shows that there are too many
		for i, cond := range r.Conds {
			r.Conds[i] = new(*cond)
			cond.BeforeSending = true
			applied[boundNode{cond.Node, cond.Unit}] = true
			// The server no longer sees c.id < 5, from which it would derive o.customer < 5.
			if !r.Optional() {
				d.pushComparison(host, d.resident(host.Inputs), cond)
			}
		}
		host.Sent = append(host.Sent, r)
	}

	used := map[*semantics.Column]bool{}
	for _, c := range host.Columns {
		used[c] = true
	}
	for _, term := range host.Order {
		used[term.Column] = true
	}
	host.Each(func(j *Join) {
		for _, cond := range j.Conds {
			used[cond.Pair[0]] = true
			used[cond.Pair[1]] = true
		}
	})
	searches := false
	host.Select.Walk(host.Select.Node, func(u *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			used[u.Refs[x].Column] = true
		case *parse.Match:
			searches = true
		}
		return !applied[boundNode{n, u}]
	})
	if searches { // a copy has no full-text index
		return nil
	}
	for _, r := range host.Sent {
		isUnused := func(c *semantics.Column) bool { return !used[c] }
		r.Columns = slices.DeleteFunc(slices.Clone(r.Inputs[0].Columns), isUnused)
	}
	return host
}

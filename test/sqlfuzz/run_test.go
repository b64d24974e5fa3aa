package sqlfuzz

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// stats counts generated statements. It excludes the queries that compare tables, and shrinking.
type stats struct {
	statements, queries, nonEmpty, changes, prepared, differences int
	otherTypes, otherRows                                         int // see cluster.dependsOnPlan
	refusals, errors                                              counts
	operators                                                     counts // see cluster.countOperators

	// These count the events of concurrent scripts.
	waits, interrupted int
	held               int    // queries during which a write committed
	skewed             int    // reads that differ, and that no single state has to explain
	parted             counts // scripts that an allowed difference has ended, by its cause
}

func newStats() *stats {
	return &stats{refusals: counts{}, errors: counts{}, operators: counts{}, parted: counts{}}
}

type counts map[string]int

func (c counts) total() (n int) {
	for _, x := range c {
		n += x
	}
	return n
}

func (c counts) String() string {
	text := fmt.Sprint(c.total())
	for _, key := range slices.Sorted(maps.Keys(c)) {
		text += fmt.Sprintf("\n%8d  %s", c[key], key)
	}
	return text
}

func (s *stats) String() string {
	return fmt.Sprintf("statements: %d (%d prepared, %d queries, %d results with rows, %d writes that changed rows)\n"+
		"differences: %d\nequal only to another plan of the reference server: %d in types, %d in rows\n"+
		"refusals: %s\nerrors on the reference server: %s",
		s.statements, s.prepared, s.queries, s.nonEmpty, s.changes, s.differences, s.otherTypes, s.otherRows,
		s.refusals, s.errors)
}

func (s *stats) concurrency() string {
	return fmt.Sprintf("lock waits: %d, and %d that were interrupted\nwrites in the middle of a query: %d\n"+
		"unchecked reads with read skew: %d\nscripts that ended early: %s",
		s.waits, s.interrupted, s.held, s.skewed, s.parted)
}

func (s *stats) add(st script.Statement, want answer) {
	if st.Query {
		s.queries++
	}
	if st.Prepared {
		s.prepared++
	}
	if want.err != nil {
		s.errors[want.outcome()]++
	}
	s.nonEmpty += min(len(want.rows), 1)
	s.changes += int(min(want.ok.Affected, 1))
}

// tampered returns a statement as a gateway is to receive it.
func (c *cluster) tampered(st script.Statement) script.Statement {
	if c.tamper != nil {
		st.SQL = c.tamper.Replace(st.SQL)
	}
	return st
}

// step runs one statement on both sides. After a write, it also compares the tables that it can
// change.
func (c *cluster) step(line string) *difference {
	ctx, st := c.t.Context(), script.Decode(line)
	sent := c.tampered(st)
	var written []*table
	for _, t := range c.tables {
		if !st.Query && !t.lookup && strings.Contains(st.SQL, t.Name) {
			written = append(written, t)
		}
	}
	if c.hasForeignKeys && written != nil {
		written = c.tables
	}
	for _, t := range written {
		t.written = true
	}
	c.stats.statements++
	// No generated table has an obstacle to a move.
	if got := c.got.run(ctx, sent); got.refusal() != "" && !st.Moves {
		c.stats.refusals[got.refusal()]++
	} else {
		want := c.want.run(ctx, st)
		c.stats.add(st, want)
		if c.want.conn.Broken() {
			c.t.Skipf("the reference server crashed: %s", st.SQL)
		}
		if st.Query && want.outcome() == "1030/HY000" { // an internal error, so there is no answer to compare
			return nil
		}
		if st.AnyViolation && want.violatesKey() && got.violatesKey() {
			got.err = want.err
		}
		if d := compare(want, got, st.Ordered); d != nil && !c.dependsOnPlan(st, d, want, got) {
			return d
		}
	}
	for _, t := range written {
		st := script.Statement{SQL: t.query}
		if d := compare(c.want.run(ctx, st), c.got.run(ctx, st), false); d != nil {
			return &difference{"contents", "table " + t.String() + "\n" + d.detail}
		}
	}
	if st.Moves { // it has committed the transaction
		return c.auditMove(st)
	}
	return nil
}

// run executes statements on empty tables, commits, and audits the shards. It returns the first
// difference and the statements that led to it.
func (c *cluster) run(statements []string) (*difference, []string) {
	c.reset()
	for i, line := range statements {
		if d := c.step(line); d != nil {
			return d, statements[:i+1]
		}
	}
	commit := script.Statement{SQL: "COMMIT"}
	if d := compare(c.want.run(c.t.Context(), commit), c.got.run(c.t.Context(), commit), false); d != nil {
		return d, statements
	}
	return c.audit(), statements
}

// tryQuery is like run for statements that end with a query. It reuses the data of the previous
// call if only that query differs.
func (c *cluster) tryQuery(statements []string) *difference {
	last := len(statements) - 1
	if c.applied == nil || !slices.Equal(c.applied, statements[:last]) || c.got.conn.Broken() {
		c.reset()
		for _, line := range statements[:last] {
			if c.step(line) != nil {
				return nil
			}
		}
		c.applied = slices.Clone(statements[:last])
	}
	return c.step(statements[last])
}

// report fails the test with a script that can be replayed.
func (c *cluster) report(flavor string, d *difference, s script.Script) {
	c.t.Errorf("\n# %s: different %s\n# %s\n%s", flavor, d.kind, strings.ReplaceAll(d.detail, "\n", "\n# "), s)
}

// shrink reduces a script that ends with the difference d. It runs at most about budget statements.
func (c *cluster) shrink(s script.Script, d *difference, budget int) (script.Script, *difference) {
	defer func(counted *stats) { c.stats = counted }(c.stats)
	c.stats = newStats()
	s.Statements = script.Shrink(s.Statements, func(trial []string) bool {
		var found *difference
		switch {
		case c.stats.statements > budget:
		case d.kind != "placement" && script.Decode(trial[len(trial)-1]).Query:
			found = c.tryQuery(trial)
		default:
			found, _ = c.run(trial)
		}
		if found != nil && found.kind == d.kind {
			d = found
		}
		return d == found
	})
	return s.WithoutUnusedTables(), d
}

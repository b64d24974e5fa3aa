package sqlfuzz

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

var (
	optimization = regexp.MustCompile(`\b(semijoin|materialization|derived_merge|\w*condition_pushdown\w*|` +
		`split_materialized|exists_to_in|subquery_cache|table_elimination|derived_with_keys|outer_join_with_cache|block_nested_loop)=on`)
	tableReference = regexp.MustCompile(`((FROM|JOIN|,) \(?(main\.)?t\d( a\d*| b)?)([ ,)]|$)`)
)

// otherPlans returns the reference server's answers to a query under other optimizer settings, with
// and without indexes.
func (c *cluster) otherPlans(st script.Statement) (answers []answer) {
	switches := c.rows(c.reference, "SELECT @@optimizer_switch")[0][0].String()
	switches = strings.ReplaceAll(strings.Join(optimization.FindAllString(switches, -1), ","), "=on", "=off")
	scan := st
	scan.SQL = tableReference.ReplaceAllString(st.SQL, "$1 USE INDEX ()$5")
	for _, setting := range []string{
		"big_tables = 1", "sql_buffer_result = 1",
		"optimizer_switch = '" + switches + "' /*M! , join_cache_level = 0 */",
	} {
		execute(c.t, c.want.conn, "SET "+setting)
		s := &session{conn: c.want.conn, prepared: map[string]*client.Stmt{}, isReference: true}
		answers = append(answers, s.run(c.t.Context(), st), s.run(c.t.Context(), scan))
		execute(c.t, c.want.conn,
			"SET big_tables = 0, sql_buffer_result = 0, optimizer_switch = DEFAULT /*M! , join_cache_level "+
				"= DEFAULT */")
	}
	return answers
}

// dependsOnPlan reports whether the reference server also gives the gateway's answer, with another
// execution plan. Internal temporary tables change type codes, and optimizer bugs change rows.
func (c *cluster) dependsOnPlan(st script.Statement, d *difference, want, got answer) bool {
	if strings.HasPrefix(st.SQL, "DELETE") && d.kind == "names" && len(want.rows)+len(got.rows) == 0 &&
		(want.names == nil || got.names == nil) {
		c.stats.otherTypes++ // MariaDB omits the result of RETURNING if the optimizer finds it empty
		return true
	}
	if !st.Query || got.err != nil || c.want.conn.Broken() {
		return false
	}
	answers := append(c.otherPlans(st), want)
	var declared answer // the types before optimization
	if p, err := c.want.conn.Prepare(c.t.Context(), st.SQL); err == nil {
		for _, col := range p.Columns {
			declared.types = append(declared.types, formatType(col))
		}
	}
	for i, typ := range got.types {
		same := func(a answer) bool { return i < len(a.types) && a.types[i] == typ }
		if !slices.ContainsFunc(answers, same) && !same(declared) &&
			!(i < len(want.columns) && otherWidth(st, want.columns[i], got.columns[i])) {
			return false
		}
	}
	if d.kind == "types" {
		c.stats.otherTypes++
		return true
	}
	for _, a := range answers {
		a.types = got.types
		if compare(a, got, st.Ordered) == nil {
			c.t.Logf("the reference server contradicts itself: %s", st.SQL)
			c.stats.otherRows++
			return true
		}
	}
	return false
}

// otherWidth reports whether two columns are computed and differ only in width. The width
// depends on plans that no setting selects, such as those for an empty input.
func otherWidth(st script.Statement, want, got wire.Column) bool {
	return formatType(widened(want)) == formatType(widened(got)) &&
		(want.OrgTable == "" || got.OrgTable == "" || strings.Contains(st.SQL, "ROLLUP"))
}

func widened(c wire.Column) wire.Column {
	switch {
	case isInteger(c) || c.Type == wire.TypeYear:
		c.Type = wire.TypeLongLong
	case c.Type == wire.TypeFloat:
		c.Type = wire.TypeDouble
	case c.Type >= wire.TypeEnum && c.Type <= wire.TypeString:
		c.Type = wire.TypeBlob
	}
	return c
}

// rareOperators are the words by which EXPLAIN shows the operators that only some queries reach.
var rareOperators = []string{"Page of", "Seek the page", "level by level", "by key, in the order of"}

// largeOperators are the same for the plans for large tables.
var largeOperators = []string{" to the shards", "AS counted", "::keys ORDER BY"}

// countOperators counts operators in the gateway's plans for the text queries of a script.
func (c *cluster) countOperators(statements, operators []string) {
	for _, line := range statements {
		st := script.Decode(line)
		if !st.Query || st.Prepared {
			continue
		}
		// An invalid query has no plan, and so no rows.
		plan := c.got.run(c.t.Context(), script.Statement{SQL: "EXPLAIN FORMAT=PELORUS " + st.SQL})
		text := strings.Join(plan.rows, "\n")
		for _, operator := range operators {
			if strings.Contains(text, operator) {
				c.stats.operators[operator]++
			}
		}
	}
}

package show

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Result is a result set whose values are given as text.
type Result struct {
	Names    []string
	Numeric  []int // positions of INT UNSIGNED columns
	Big      []int // positions of BIGINT UNSIGNED columns
	Rows     [][]Value
	Warnings uint16
}

// Value is one value in a Result.
type Value struct {
	Text string
	Null bool
}

// NewResult creates a Result without NULL values.
func NewResult(names []string, rows ...[]string) *Result {
	t := &Result{Names: names}
	for _, r := range rows {
		cells := make([]Value, len(r))
		for i, v := range r {
			cells[i].Text = v
		}
		t.Rows = append(t.Rows, cells)
	}
	return t
}

// SingleColumn creates a result with one column and one row per value.
func SingleColumn(name string, values ...string) *Result {
	t := &Result{Names: []string{name}}
	for _, v := range values {
		t.Rows = append(t.Rows, []Value{{Text: v}})
	}
	return t
}

// Plan formats a statement's plan. If to is not nil, it adds the single shard that the
// statement is routed to.
func Plan(p *plan.Plan, to *discovery.Shard) *Result {
	lines := strings.Split(strings.TrimRight(p.Explain(), "\n"), "\n")
	if to != nil {
		where := to.Keyspace.Name + "/" + to.Name
		if to.Primary != nil {
			where += " at " + to.Primary.Alias
		}
		lines = append(lines, "to "+where)
	}
	return SingleColumn("plan", lines...)
}

// Columns returns the definitions of the result's columns.
func (t *Result) Columns() []wire.Column {
	cols := make([]wire.Column, len(t.Names))
	for i, n := range t.Names {
		// Character set 45 is utf8mb4, and 63 below is binary.
		cols[i] = wire.Column{Name: n, Charset: 45, Length: 1024, Type: wire.TypeVarString, Decimals: 31}
	}
	for _, i := range t.Numeric {
		cols[i] = wire.Column{Name: t.Names[i], Charset: 63, Length: 5, Type: wire.TypeLong, Flags: wire.FlagUnsigned}
	}
	for _, i := range t.Big {
		cols[i] = wire.Column{
			Name: t.Names[i], Charset: 63, Length: 20, Type: wire.TypeLongLong, Flags: wire.FlagUnsigned,
		}
	}
	return cols
}

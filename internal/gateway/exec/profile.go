package exec

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// measurement is what one operator did. Its time includes that of its inputs.
type measurement struct {
	rows, bytes int64
	queries     int // sent to shards
	keys        int // values in the key filters
	time        time.Duration
}

func (m *measurement) String() string {
	if m == nil { // the operator did not run, like an unused fallback
		return ""
	}
	out := fmt.Sprintf("rows=%d time=%.3fms", m.rows, m.time.Seconds()*1000)
	if m.queries > 0 {
		out += fmt.Sprintf(" queries=%d", m.queries)
	}
	if m.keys > 0 {
		out += fmt.Sprintf(" keys=%d", m.keys)
	}
	if m.bytes > 0 {
		out += fmt.Sprintf(" bytes=%d", m.bytes)
	}
	return out
}

// measure adds to an operator's measurement if the plan is being profiled.
func (e *Executor) measure(op plan.Op, add measurement) {
	if e.measured == nil {
		return
	}
	// An operator can run several times, like a route that is repeated for the order of an ENUM.
	m := e.measured[op]
	if m == nil {
		m = &measurement{}
		e.measured[op] = m
	}
	m.rows += add.rows
	m.bytes += add.bytes
	m.queries += add.queries
	m.keys += add.keys
	m.time += add.time
}

// timed attributes the rows of rows, and the time since began, to op.
func (e *Executor) timed(op plan.Op, began time.Time, rows Stream) Stream {
	if e.measured == nil {
		return rows
	}
	e.measure(op, measurement{time: time.Since(began)})
	return &timedStream{Stream: rows, m: e.measured[op]}
}

type timedStream struct {
	Stream
	m *measurement
}

func (t *timedStream) Next() bool {
	began := time.Now()
	ok := t.Stream.Next()
	t.m.time += time.Since(began)
	if ok {
		t.m.rows++
	}
	return ok
}

// profile runs a query and sends its annotated plan instead of its rows.
func (e *Executor) profile(ctx context.Context, p *plan.Plan, sink Sink) (wire.OK, error) {
	root := rootOf(p)
	// This turns on the measurements in Open and in the operators.
	e.measured = map[plan.Op]*measurement{}
	rows, err := e.OpenConfirmed(ctx, root)
	if err != nil {
		return wire.OK{}, err
	}
	for rows.Next() { // an operator does its work only as its rows are read
	}
	if err := CloseWithError(rows, rows.Err()); err != nil {
		return wire.OK{}, err
	}
	e.countsFound = false // the client gets the lines, not the query's rows
	lines := plan.Annotate(root, func(op plan.Op) string { return e.measured[op].String() })
	return sendLines(&plan.Lines{Name: "plan", Text: lines}, sink)
}
